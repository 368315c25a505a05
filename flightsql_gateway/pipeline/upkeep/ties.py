"""Builds the queries that find out whether the sort keys of a row choice have ties.

`row_number`, DISTINCT ON and aggregates such as `arg_max` have one correct result if no two of
their input rows have the same partition and the same sort keys. A key that cannot be resolved is
left out, which can only add ties.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from sqlglot import exp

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
    text, found = SplicedText(names.parsed), dict[int, str]()
    for select in names.parsed.find_all(exp.Select):
        if not _can_run_alone(scope := SelectScope(select, names)):
            continue
        with suppress(NotMergeable):
            for node, keys in _choices(scope):
                known = [text.cut(*span_of(key, text)) for key in keys if _is_input(key, scope)]
                if known:
                    found[id(node)] = _tie_query(select, known, text)
    return found


def _choices(scope: SelectScope) -> Iterator[tuple[exp.Expr, list[exp.Expr]]]:
    """Yield each row choice of a SELECT, with its partition keys and its sort keys."""
    select = scope.select
    if keys := distinct_keys(select):
        keys = [*keys, *(one.this for one in sort_elements(select))]
        yield select.args["distinct"], [one for key in keys for one in _expressions_of(key, scope)]
    for node in own_nodes(select):
        if isinstance(node, exp.Window) and called(node.this) == "row_number":
            keys = [one.this for order in clauses_of(node, "order") for one in order.expressions]
            yield node.this, [*clauses_of(node, "partition_by"), *keys]
        elif keys := _sort_keys(node):
            groups = (group_keys(group, scope) for group in clauses_of(select, "group"))
            yield node, [*next(groups, ()), *keys]


def _sort_keys(call: exp.Expr) -> list[exp.Expr]:
    """Return the keys by which an aggregate orders the rows of a group."""
    row = row_of(call) if called(call) and not isinstance(call.parent, exp.Dot) else None
    if row is None or not (row.row_choice or row.name == "list") or call.find_ancestor(exp.Window):
        return []
    arguments = [*call.iter_expressions()]
    if row.row_choice and row.row_choice.is_by_argument:
        return [one for one in arguments[1:2] if not isinstance(one, exp.Order)]
    return [key.this for one in arguments if isinstance(one, exp.Order) for key in one.expressions]


def _expressions_of(key: exp.Expr, scope: SelectScope) -> list[exp.Expr]:
    """Return the expression that a key of DISTINCT ON or ORDER BY refers to, if that is certain."""
    items, result = scope.select.expressions, scope.names.columns_of(scope.select)
    positions = ordered_by(key, result.order_names)
    if not result.are_all or positions[1:]:
        return []
    if not positions or (items == [exp.Star()] and not scope.sources[1:]):
        return [key]
    has_star = any(item.is_star or item.find(exp.Columns) for item in items)
    return [] if has_star else [*map(bare, items[positions[0] - 1 : positions[0]])]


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
