"""Checks that joins and ORDER BY, PIVOT, sample and COLLATE clauses have a supported form."""

from __future__ import annotations

import math
import re
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.model.names import folded, quoted
from accel_dask.sql.nodes import clauses_of, is_array_query
from accel_dask.sql.tree import IS_PLUS, called

MAX_PIVOT_COLUMNS: Final = 1000

_COLLATIONS: Final = frozenset(["nocase", "noaccent", "nfc", "c", "posix", "binary"])
IMPLICIT_ALIAS: Final = re.compile(r"_*unnamed_.*|valueslist|range|generate_series|unnest")
"""The names that DuckDB can give to a source that has no name of its own."""


def check_joins(join: exp.Join) -> None:
    """Check the keys of `join`, and the names of the sources in the chain that starts with it.

    After a semi or anti join, DuckDB hides every source with the name of the right side, also on
    the left. A reference to that source, such as one in a row policy, would mean something else.

    Raises:
        InvalidQuery: If both sides of such a join might have the same name.
        UnsupportedQuery: If USING has a string, which DuckDB would take for the name of a column.
    """
    if not all(type(key) is exp.Identifier for key in clauses_of(join, "using")):
        raise UnsupportedQuery("USING accepts only column names. Put each name in double quotes.")
    owner = join.parent
    if owner is not None and not join.index and any(map(_is_filter, clauses_of(owner, "joins"))):
        _visible_names(owner)


def _is_filter(join: exp.Expr) -> bool:
    return isinstance(join, exp.Join) and join.kind in {"SEMI", "ANTI"}


def _visible_names(node: exp.Expr) -> set[str]:
    """Return the names of the sources in a FROM item or a SELECT, with '' for an implicit name."""
    if isinstance(node, exp.Select):
        names = _visible_names(node.args["from_"].this) if node.args.get("from_") else set()
    else:
        is_table = isinstance(node, exp.Table) and isinstance(node.this, exp.Identifier)
        names = {folded(node.alias or (node.name if is_table else ""))}
        names.update(folded(pivot.alias) for pivot in clauses_of(node, "pivots"))
        if isinstance(node.this, exp.Table | exp.Subquery | exp.Unnest):
            names |= _visible_names(node.this)
    for join in clauses_of(node, "joins"):
        right = _visible_names(join.this)
        if not _is_filter(join):
            names |= right
            continue
        for own, other in ((names, right), (right, names)):
            for name in filter(None, own):
                if name in other or ("" in other and IMPLICIT_ALIAS.fullmatch(name)):
                    raise InvalidQuery(
                        f"The name {quoted(name[:40])} can refer to both sides of a SEMI or ANTI "
                        "join. Give each side a different alias."
                    )
    return names


def check_order(order: exp.Order) -> None:
    """Check an ORDER BY clause.

    In a function call, DuckDB reads ALL as `COLUMNS(*)`, and repeats the call for each column of
    the FROM clause. The tree would not show that the statement reads those columns. The same is
    true in `ARRAY(SELECT ...)`.

    Raises:
        UnsupportedQuery: If such a construct has ORDER BY ALL.
    """
    owner = order.parent if order.arg_key == "order" else None
    is_in_query = isinstance(owner, exp.Query | exp.Pivot | exp.Values) and (
        isinstance(owner.unnest(), exp.SetOperation) or not is_array_query(owner)
    )
    if not is_in_query and any(isinstance(one.this, exp.Var) for one in order.expressions):
        raise UnsupportedQuery(
            "ORDER BY ALL is not supported inside a function call or ARRAY(...). List the sort "
            "keys, as in list(x ORDER BY x) or ARRAY(SELECT x FROM t ORDER BY 1)."
        )


def check_pivot(pivot: exp.Pivot) -> None:
    """Check a PIVOT or UNPIVOT clause.

    Raises:
        UnsupportedQuery: If the clause follows a join, or its columns depend on the data.
        TextLimit: If it produces too many columns.
    """
    source = pivot.parent
    # After a join, the parser and DuckDB disagree about which tables are pivoted.
    if source is None or isinstance(source, exp.Join) or isinstance(source.parent, exp.Join):
        raise UnsupportedQuery(
            "PIVOT and UNPIVOT are not supported directly after a join. Use FROM (SELECT ... "
            "FROM a JOIN b ...) PIVOT (...), or JOIN (FROM b PIVOT (...))."
        )
    if pivot.unpivot:
        return
    for field in pivot.fields:
        is_listed = isinstance(field, exp.In) and field.expressions
        if not is_listed or field.find(exp.Query, exp.Values, exp.PivotAny):
            raise UnsupportedQuery(
                "PIVOT requires an explicit list of the values that become columns. For "
                "example, use PIVOT t ON year IN (2025, 2026) USING sum(x)."
            )
        # DuckDB reads `ON x + 1 IN (2, 3)` as one condition, whose values it must look up.
        if _is_operator(field.this):
            raise UnsupportedQuery(
                "An expression with an operator needs parentheses in PIVOT. For example, use "
                "PIVOT t ON (year + 1) IN (2025, 2026) USING sum(x)."
            )
    values = math.prod(len(field.expressions) for field in pivot.fields)
    check_pivot_width(values * max(len(pivot.expressions), 1))


def _is_operator(node: exp.Expr) -> bool:
    if called(node) or isinstance(node, exp.Dot):
        return False
    if isinstance(node, exp.Paren):
        return IS_PLUS in node.meta
    return isinstance(node, exp.Binary | exp.Unary | exp.AtTimeZone)


def check_pivot_width(columns: int) -> None:
    """Check that a PIVOT or UNPIVOT does not produce too many columns.

    Raises:
        TextLimit: If `columns` exceeds the limit.
    """
    if columns > MAX_PIVOT_COLUMNS:
        raise TextLimit(
            f"A PIVOT or UNPIVOT exceeds the limit of {MAX_PIVOT_COLUMNS:,} columns. List fewer "
            "values, or use GROUP BY."
        )


def check_sample(sample: exp.TableSample) -> None:
    """Check a sample clause.

    Raises:
        UnsupportedQuery: If it has a seed, or its size is not a numeric literal.
    """
    if sample.args.get("seed"):
        raise UnsupportedQuery(
            "A sample with a seed is not supported. Shards are read in no fixed order, so a "
            "seed would not make the sample repeatable. For a repeatable sample, use WHERE "
            "hash(id) % 100 < 10, or ORDER BY hash(id) LIMIT 100."
        )
    size = sample.args.get("percent") or sample.args.get("size")
    if not isinstance(size, exp.Literal) or size.is_string:
        raise UnsupportedQuery(
            "The sample size must be a numeric literal, as in USING SAMPLE 100 ROWS. To pass "
            "the size as a parameter, use ORDER BY random() LIMIT ? instead."
        )
    if not isinstance(sample.parent, exp.Select | exp.Table | exp.Subquery):
        raise UnsupportedQuery(
            "A sample clause can apply only to a table, a subquery or a single SELECT. Put the "
            "query in a subquery, as in FROM (...) USING SAMPLE 100."
        )


def check_collation(collate: exp.Collate) -> None:
    """Check a COLLATE clause.

    Raises:
        UnsupportedQuery: If the collation is language-specific or unknown.
    """
    name = collate.expression
    parts = name.parts if isinstance(name, exp.Column) else [name]
    if not all(part.name.lower() in _COLLATIONS for part in parts):
        raise UnsupportedQuery(
            f"COLLATE {name.name[:40]} is not supported. Use COLLATE NOCASE, NOACCENT or "
            "NOCASE.NOACCENT."
        )
