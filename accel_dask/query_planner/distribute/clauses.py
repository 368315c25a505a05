"""Reads the clauses of a SELECT for the passes that split it into phases."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.identity import identity, may_add_keys
from accel_dask.sql.bind.scopes import SelectScope
from accel_dask.sql.calls import calls_in
from accel_dask.sql.frontends.duckdb.checks import position_of
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    has_only,
    own_nodes,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import called

_SETS: Final = (exp.Cube, exp.Rollup, exp.GroupingSets, exp.Tuple)


class NotMergeable(Exception):
    """Raised if a SELECT cannot be split across executors. The message gives the reason."""


def span_of(node: exp.Expr, text: SplicedText) -> tuple[int, int]:
    """Return the start and end of `node` in the SQL text.

    Raises:
        NotMergeable: If the parser did not record them.
    """
    span = text.span(node)
    if span is None:
        raise NotMergeable("the query uses syntax that cannot be rewritten")
    return span


def partitioning_columns(table: exp.Table, scope: SelectScope) -> list[set[str]]:
    """Return the lowercase columns of `table` in the GROUP BY and in each window of a SELECT.

    If each set has a column in which no value occurs on two executors, then each group and each
    window partition lies entirely on one executor. An empty list means that this is not known.
    """
    group = scope.select.args.get("group")
    keys = window_keys(scope.select)
    try:
        keys += [] if group is None else [group_keys(group, scope)]
    except NotMergeable:
        return []
    name = folded(table.alias_or_name)
    resolved = (filter(None, (scope.resolve(unparenthesized(key)) for key in one)) for one in keys)
    columns = [{column for source, column in one if source == name} for one in resolved]
    return columns if all(columns) and not has_sets(group) else []


def window_keys(select: exp.Select) -> list[list[exp.Expr]]:
    """Return the PARTITION BY expressions of each window function in `select`."""
    named = {folded(window.name): window for window in clauses_of(select, "windows")}

    def keys(window: exp.Expr | None, depth: int = 0) -> list[exp.Expr]:
        if window is None or depth > len(named):
            return []
        own: list[exp.Expr] | None = window.args.get("partition_by")
        return own or keys(named.get(folded(window.alias)), depth + 1)

    parts = clauses_of(select, "expressions", "having", "qualify", "order", "distinct")
    return [keys(one) for part in parts for one in own_nodes(part) if isinstance(one, exp.Window)]


def has_sets(group: exp.Expr | None) -> bool:
    """Return whether the GROUP BY clause `group` uses GROUPING SETS, ROLLUP or CUBE."""
    return group is not None and any(map(_is_set, group.expressions))


def group_keys(group: exp.Expr, scope: SelectScope) -> list[exp.Expr]:
    """Return the distinct grouping keys, including those of all grouping sets."""
    if not has_only(group, "expressions", "all"):
        raise NotMergeable("the GROUP BY clause uses syntax that cannot be rewritten")
    if group.args.get("all"):
        if group.expressions or scope.select.args.get("qualify"):
            raise NotMergeable("GROUP BY ALL is combined with other keys or with QUALIFY")
        if may_add_keys(scope):
            raise NotMergeable("HAVING might add a key to GROUP BY ALL")
        keys = [bare(item) for item in scope.select.expressions if not any(calls_in(item))]
        if any(key.find(exp.Column) for key in keys):  # DuckDB does not group by literals.
            keys = [key for key in keys if not isinstance(key, exp.Literal | exp.Boolean)]
        if not all(key.find(exp.Column) for key in keys):
            raise NotMergeable("the query groups by a constant")
    else:
        keys = [group_key(element, scope) for element in group_elements(group)]
    return [*{identity(key, scope): key for key in keys}.values()]


def group_key(element: exp.Expr, scope: SelectScope) -> exp.Expr:
    """Return the expression for a GROUP BY element, resolving positions and aliases."""
    items = scope.select.expressions
    position = position_of(element)
    if position is not None or isinstance(element, exp.Literal):
        if position is None or not 1 <= position <= len(items):
            raise NotMergeable("the query groups by a constant")
        return bare(items[position - 1])
    if isinstance(element, exp.Column) and scope.resolve(element) is None:
        named = [i for i in items if folded(i.alias) == folded(element.name)]
        if element.table or len(named) != 1:
            raise NotMergeable(f"{element.name} is not a column of the query's tables")
        return bare(named[0])
    return element


def has_constant_in_sets(scope: SelectScope) -> bool:
    """Return whether a SELECT has grouping sets and a constant grouping key.

    DuckDB replaces every equal constant outside the aggregates with that key, which is NULL in some
    rows. A rewrite of such a SELECT therefore cannot add constants.
    """
    group = scope.select.args.get("group")
    for element in group_elements(group) if group and has_sets(group) else ():
        key = element
        with suppress(NotMergeable):
            key = group_key(element, scope)
        if not key.find(exp.Column):
            return True
    return False


def from_clauses(select: exp.Select) -> list[exp.Expr]:
    """Return the FROM and JOIN clauses of `select`."""
    return clauses_of(select, "from_", "joins")


def from_span(select: exp.Select, text: SplicedText) -> tuple[int, int]:
    """Return the start and end of the FROM clause of `select`, including its joins."""
    spans = [span_of(clause, text) for clause in from_clauses(select)]
    return spans[0][0], max(end for _, end in spans)


def sort_elements(select: exp.Select) -> list[exp.Expr]:
    """Return the elements of the ORDER BY clause of `select`."""
    return [ordered for order in clauses_of(select, "order") for ordered in order.expressions]


def source_parts(select: exp.Select) -> list[exp.Expr]:
    """Return the FROM, JOIN and WHERE clauses of `select`."""
    return clauses_of(select, "from_", "joins", "where")


def value_parts(select: exp.Select) -> list[exp.Expr]:
    """Return the select-list items and the clauses of `select` in which aggregates can occur."""
    return clauses_of(select, "expressions", "having", "qualify", "order")


def subqueries(part: exp.Expr) -> list[exp.Expr]:
    """Return the outermost queries in `part`."""
    if isinstance(part, exp.Query):
        return [part]
    children = (child for node in own_nodes(part) for child in node.iter_expressions())
    return [child for child in children if isinstance(child, exp.Query)]


def _is_set(element: exp.Expr) -> bool:
    """Return whether a GROUP BY element lists keys. DuckDB reads `row(a, b)` as `(a, b)`."""
    return isinstance(element, _SETS) or called(element) == "row"


def group_elements(group: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the elements of GROUP BY, including those inside grouping sets."""
    pending = list(group.expressions)
    while pending:
        element = unparenthesized(pending.pop(0))
        if _is_set(element):
            pending = [*element.expressions, *pending]
        else:
            yield element
