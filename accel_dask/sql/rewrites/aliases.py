"""Replaces aliases in WHERE and in the select list with the expressions that they name.

DuckDB accepts `SELECT a + 1 AS b, b * 2 FROM t WHERE b > 0`. Pruning needs the columns behind an
alias in WHERE. The select list changes only in a distributed query, whose executors have another
select list, because DuckDB matches grouping keys and sort keys with its items as they are written.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, Literal

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_and_columns, is_aggregate, is_in_aggregate
from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name, is_window_part_of_name
from accel_dask.sql.functions.table import SESSION_WORDS, UNREPEATABLE
from accel_dask.sql.nodes import GROUPING_SETS, clauses_of, opaque_part, own_nodes
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.inlining import Inputs, may_be_key, outer_sort_keys
from accel_dask.sql.rewrites.pull_up import (
    Unsafe,
    is_result_column,
    name_edits,
    require,
    required_span,
)
from accel_dask.sql.tree import MAX_TEXT_BYTES, Edit, called

_NOT_COPIED: Final = (exp.Query, exp.Window, exp.Unnest, exp.Explode, exp.Lambda, exp.Dot)


def alias_edits(names: Names, clause: Literal["where", "expressions"]) -> list[Edit]:
    """Return the edits for each SELECT in which all aliases in `clause` can be replaced."""
    edits: list[Edit] = []
    for select in names.parsed.find_all(exp.Select) if names.bindings.is_complete else ():
        with suppress(Unsafe):
            edits += _edits(SelectScope(select, names), names, clause)
    return edits


def _edits(scope: SelectScope, names: Names, clause: str) -> list[Edit]:
    select, edits, values = scope.select, list[Edit](), dict[str, str]()
    if not any(_references(part, scope) for part in clauses_of(select, clause)):
        return []
    require(scope.is_simple and scope.is_known)
    require(not opaque_part(select) and not is_part_of_name(select) and not may_be_key(select))
    if clause == "expressions":
        _check_items(scope, names)
    text, inputs = SplicedText(names.parsed), Inputs(select, names)
    aliases = [folded(item.alias) for item in select.expressions]
    for part in clauses_of(select, "expressions", "where"):
        own = [*_replaced(part, values, scope, inputs)]
        edits += own
        # Aliases that refer to each other can double the text with each item.
        require(sum(len(edit.replacement) for edit in edits) <= MAX_TEXT_BYTES)
        if clause == "where" and isinstance(part, exp.Where):
            return own
        if isinstance(part, exp.Alias) and aliases.count(name := folded(part.alias)) == 1:
            calls = {name, *map(called, part.walk())}
            if not part.find(*_NOT_COPIED) and calls.isdisjoint(UNREPEATABLE | SESSION_WORDS):
                values[name] = Sql("({})", text.cut(*required_span(part.this), edits))
    return [*edits, *name_edits(select, edits, text, names)]


def _check_items(scope: SelectScope, names: Names) -> None:
    """Raise `Unsafe` if DuckDB might treat an item differently once it has no aliases."""
    select = scope.select
    require(not is_window_part_of_name(select))
    # DuckDB matches the sort keys of a UNION with the items of its branches, as they are written.
    require(all(is_result_column(key, select, names) for key in outer_sort_keys(select)))
    group = select.args.get("group")
    if group and group.args.get("all"):
        # A sort key that no longer matches an item would have to be valid by itself.
        keys = (one.this for order in clauses_of(select, "order") for one in order.expressions)
        require(not any(_references(k, scope) for k in keys if not isinstance(k, exp.Column)))
    if group and group.find(*GROUPING_SETS):
        # An alias and its expression can stand for different keys, which are NULL in other rows.
        items = {folded(item.alias): item for item in select.expressions}
        for column in (one for item in select.expressions for one in _references(item, scope)):
            parts = calls_and_columns(items.get(folded(column.name), column))
            require(is_in_aggregate(column) or all(map(is_aggregate, parts)))


def _references(part: exp.Expr, scope: SelectScope) -> list[exp.Column]:
    nodes = () if isinstance(part, exp.Query) else own_nodes(part)
    columns = (node for node in nodes if isinstance(node, exp.Column))
    return [node for node in columns if scope.is_alias(node) and scope.resolve(node) is None]


def _replaced(
    part: exp.Expr, values: Mapping[str, str], scope: SelectScope, inputs: Inputs
) -> Iterator[Edit]:
    for column in _references(part, scope):
        require((name := folded(column.name)) in values and inputs.can_replace(column))
        require(scope.names.reaches_alias(column, name))
        start, end = required_span(column)
        yield Edit(start=start, end=end, replacement=values[name])
