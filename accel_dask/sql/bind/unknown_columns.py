"""Rejects a column reference that certainly refers to nothing.

Otherwise the planner would send whole tables to one executor, or exceed a limit, only for DuckDB to
report the name. A doubtful name is left to DuckDB. The messages are the same as DuckDB's, because
clients search them for the name.
"""

from __future__ import annotations

import difflib
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import Joined, Source
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.functions.table import CLOCK_WORDS, SESSION_WORDS
from accel_dask.sql.tree import span_of

_BUILT_IN: Final = CLOCK_WORDS | SESSION_WORDS | {"alias", "rowid"}
_GENERATED: Final = ("unnamed_", "unnest", "values")
"""The prefixes of the names that DuckDB gives to tables without an alias."""
_OWN_RULES: Final = (exp.Collate, exp.Columns, exp.Comprehension, exp.Lambda, exp.Pivot, exp.Star)
"""The nodes inside which a name need not refer to a column."""
_ON_INPUT: Final = frozenset(["expressions", "from_", "joins", "where"])
_ON_OUTPUT: Final = frozenset(["distinct", "group", "having", "order", "qualify"])
"""The clauses that can also refer to the result columns of their SELECT."""


def check_columns(names: Names) -> None:
    """Check the column references of a statement, whose tables must have no hidden columns.

    Raises:
        InvalidQuery: If a reference is certainly unknown. The message suggests similar names.
    """
    unknown = [
        (node, scope)
        for key, (node, scope) in names.bindings.columns.items()
        if key == id(node) and scope.find(node) is None and _is_unknown(node, scope, names)
    ]
    if not unknown:
        return
    column, scope = min(unknown, key=lambda pair: span_of(pair[0].this) or (0, 0))
    sources = scope.named(folded(column.table)) if column.table else list(scope.sources())
    if column.table and not sources:  # The qualifier itself is unknown.
        raise InvalidQuery(f'Referenced table "{column.table[:64]}" not found!')
    name = column.name[:64]
    known = {own: one.spelling for source in sources for own, one in source.columns.items()}
    similar = [f'"{known[one] or one}"' for one in difflib.get_close_matches(folded(name), known)]
    problem = (
        f'Table "{column.table}" does not have a column named "{name}"'
        if column.table
        else f'Referenced column "{name}" not found in FROM clause!'
    )
    raise InvalidQuery(
        f"{problem} Candidate bindings: {', '.join(similar)}" if similar else problem
    )


def _is_unknown(column: exp.Column, scope: Joined, names: Names) -> bool:
    if not isinstance(column.this, exp.Identifier) or column.args.get("db") is not None:
        return False
    first, name = folded(column.table or column.name), folded(column.name)
    scopes, sources = [scope, *scope.enclosing()], list(scope.sources())
    if first in _BUILT_IN or name == "rowid" or not all(one.members for one in scopes):
        return False
    if any(_may_supply(source, column) for source in sources):
        return False
    # An item cannot refer to its own alias.
    items = (one for one in names.parsed.find_all(exp.Alias) if folded(one.alias) == first)
    if any(all(node is not column for node in item.walk()) for item in items):
        return False
    return _is_bound_in_scope(column, first, names)


def _may_supply(source: Source, column: exp.Column) -> bool:
    """Return whether `column` might be a column of `source`, a field of one, or its whole row."""
    table, name = folded(column.table), folded(column.name)
    # DuckDB names a column without an alias after its expression.
    if not source.output.is_complete or not (name.isidentifier() or all(source.output.names)):
        return True
    if table:
        return table in source.columns or (source.name in {table, ""} and name in source.columns)
    is_row = name == source.name if source.name else name.startswith(_GENERATED)
    return is_row or name in source.columns


def _is_bound_in_scope(node: exp.Expr, name: str, names: Names) -> bool:
    """Return whether DuckDB looks up the reference `node`, and only in the tables of its scope."""
    while (parent := node.parent) is not None:
        if isinstance(parent, _OWN_RULES) or (
            isinstance(parent, exp.Subquery) and node.arg_key in {"order", "limit", "offset"}
        ):
            return False
        if isinstance(parent, exp.With) and not _has_plain_ctes(parent, names):
            return False
        if isinstance(parent, exp.Select) and node.arg_key not in {*_ON_INPUT, "with_"}:
            output = names.columns_of(parent)
            if node.arg_key not in _ON_OUTPUT or not output.are_all or name in output.names:
                return False
        node = parent
    return True


def _has_plain_ctes(clause: exp.With, names: Names) -> bool:
    """Return whether the CTEs of `clause` are all used, and cannot refer to an outer query."""
    used = {
        id(cte)
        for table in names.parsed.find_all(exp.Table)
        if (cte := cte_of(table)) is not None and all(one is not table for one in cte.walk())
    }
    is_only = len(names.parsed.find_all(exp.With)) == 1 and clause.parent is names.parsed.tree
    return is_only and all(id(cte) in used for cte in clause.expressions)
