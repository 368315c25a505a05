"""Builds the queries that find out whether the sort keys of a row choice have ties.

`row_number`, DISTINCT ON and aggregates such as `arg_max` have one correct result if no two of
their input rows have the same partition and the same sort keys. A key that cannot be resolved is
left out, which can only add ties.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_span,
    group_keys,
    has_sets,
    sort_elements,
    span_of,
)
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in, is_in_aggregate, returns_rows, row_of
from accel_dask.sql.compose import Sql, joined, listed
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.nodes import bare, clauses_of, distinct_keys, own_nodes
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import called


def tie_queries(names: Names) -> dict[int, str]:
    """Return a query for each row choice, by its node's ID. It returns a row if there is a tie.

    A choice has no query if its input depends on a CTE, an outer query or a parameter.
    """
    text, found = SplicedText(names.parsed, ()), dict[int, str]()
    for select in names.parsed.find_all(exp.Select):
        scope = SelectScope(select, names)
        with suppress(NotMergeable):
            for node, keys in _choices(scope):
                known = [text.cut(*span_of(key, text)) for key in keys if _is_input(key, scope)]
                if known and _can_run_alone(scope):
                    found[id(node)] = _tie_query(select, known, text)
    return found


def _choices(scope: SelectScope) -> Iterator[tuple[exp.Expr, list[exp.Expr]]]:
    """Yield each row choice of a SELECT, with its partition keys and its sort keys."""
    select = scope.select
    if keys := distinct_keys(select):
        keys = [*keys, *(one.this for one in sort_elements(select))]
        yield select.args["distinct"], [_item_or(key, select) for key in keys]
    for node in own_nodes(select):
        if isinstance(node, exp.Window) and called(node.this) == "row_number":
            keys = [one.this for order in clauses_of(node, "order") for one in order.expressions]
            yield node.this, [*clauses_of(node, "partition_by"), *keys]
        elif keys := _sort_keys(node):
            groups = (group_keys(group, scope) for group in clauses_of(select, "group"))
            yield node, [*next(groups, ()), *keys]


def _sort_keys(call: exp.Expr) -> list[exp.Expr]:
    """Return the keys by which an aggregate orders the rows of a group."""
    row = row_of(call) if called(call) else None
    if row is None or not (row.row_choice or row.name == "list") or call.find_ancestor(exp.Window):
        return []
    arguments = [*call.iter_expressions()]
    if row.row_choice and row.row_choice.is_by_argument:
        return [one for one in arguments[1:2] if not isinstance(one, exp.Order)]
    return [key.this for one in arguments if isinstance(one, exp.Order) for key in one.expressions]


def _item_or(key: exp.Expr, select: exp.Select) -> exp.Expr:
    """Return the select-list item that `key` refers to by position or alias, or else `key`."""
    items = select.expressions
    positions = ordered_by(key, [folded(item.alias) for item in items])
    is_clear = len(positions) == 1 and not any(item.find(exp.Star, exp.Columns) for item in items)
    return bare(items[positions[0] - 1]) if is_clear and 0 < positions[0] <= len(items) else key


def _is_input(key: exp.Expr, scope: SelectScope) -> bool:
    """Return whether `key` is certainly computed from the columns of the SELECT's sources."""
    columns = [*key.find_all(exp.Column)]
    are_inputs = all(
        scope.resolve(one) and (is_in_aggregate(one) or not scope.names_other_item(one))
        for one in columns
    )
    return bool(columns) and are_inputs and not any(calls_in(key))


def _can_run_alone(scope: SelectScope) -> bool:
    """Return whether the FROM and WHERE clauses, run alone, return all rows to choose from."""
    select, names = scope.select, scope.names
    adds_rows = has_sets(select.args.get("group")) or any(map(returns_rows, own_nodes(select)))
    uses_cte = any(map(cte_of, select.find_all(exp.Table)))
    return not (adds_rows or uses_cte or names.parsed.marks) and names.is_closed(select)


def _tie_query(select: exp.Select, keys: list[str], text: SplicedText) -> str:
    spans = [from_span(select, text), *(span_of(x, text) for x in clauses_of(select, "where"))]
    source = joined(" ", [text.cut(*span) for span in spans])
    return Sql("SELECT 1 {} GROUP BY {} HAVING count(*) > 1 LIMIT 1", source, listed(keys))
