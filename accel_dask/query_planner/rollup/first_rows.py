"""Recognizes a SELECT of which only the first row of each partition is needed.

There are three spellings: DISTINCT ON, a `row_number` that is compared with 1, and `LIMIT 1` in a
correlated subquery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import sort_elements
from accel_dask.query_planner.distribute.ties import tie_breakers
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.known_values import assumed
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.constants import Constant
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    conditions_of,
    conjuncts_of,
    distinct_keys,
    has_only,
    limit_of,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.rewrites.inlining import outer_sort_keys, readers_of
from accel_dask.sql.tree import called

_FIRST_ONLY: Final[dict[type, int]] = {exp.EQ: 1, exp.LTE: 1, exp.LT: 2}
"""For each comparison of a row number, the constant with which only the first row passes."""


class Sorted(NamedTuple):
    """A sort key."""

    node: exp.Expr
    is_descending: bool = False
    has_nulls_first: bool = False

    @staticmethod
    def of(ordered: exp.Expr) -> Sorted:
        """Return the key of an element of ORDER BY."""
        return Sorted(ordered.this, *(bool(ordered.args.get(n)) for n in ("desc", "nulls_first")))


class RowSelection(NamedTuple):
    """The keys by which a SELECT chooses its rows. Positions are replaced with their items."""

    partition: Sequence[exp.Expr]
    order: Sequence[Sorted]


def row_selection_of(scope: SelectScope) -> RowSelection | None:
    """Return how an ungrouped SELECT chooses its first rows, or None if it needs others too."""
    select, names = scope.select, scope.names
    is_sorted_outside = any(id(x) not in names.bindings.item_names for x in outer_sort_keys(select))
    if is_sorted_outside or any(item.is_star for item in select.expressions):
        return None
    if windows := [x for x in names.parsed.find_all(exp.Window) if x.parent_select is select]:
        return None if windows[1:] else _by_window(windows[0], scope)
    if select.args.get("distinct"):
        return _by_order(keys, scope) if (keys := distinct_keys(select)) else None
    # Without a correlation, the probe in `latest_rows` is as fast as a rollup.
    return _by_order((), scope) if limit_of(select) == 1 and _is_correlated(scope) else None


def _is_correlated(scope: SelectScope) -> bool:
    nodes = (node for where in clauses_of(scope.select, "where") for node in own_nodes(where))
    keys = filter(None, map(scope.names.bindings.find, nodes))
    return any(source not in scope.sources for source, _ in keys)


def _by_order(partition: Sequence[exp.Expr], scope: SelectScope) -> RowSelection | None:
    select, items = scope.select, scope.select.expressions
    order = [*map(Sorted.of, sort_elements(select))]
    if not order or select.args.get("qualify") or any(is_by_all(key.node) for key in order):
        return None
    keys, aliases = [*partition, *(key.node for key in order)], [folded(x.alias) for x in items]
    places = [ordered_by(key, aliases) for key in keys]
    if any(found[1:] or not 0 < found[0] <= len(items) for found in filter(None, places)):
        return None
    keys = [bare(items[at[0] - 1]) if at else key for key, at in zip(keys, places, strict=True)]
    order = [key._replace(node=x) for key, x in zip(order, keys[len(partition) :], strict=True)]
    order += (Sorted(bare(items[at - 1])) for at in tie_breakers(select, scope.names))
    return RowSelection(keys[: len(partition)], order)


def _by_window(window: exp.Window, scope: SelectScope) -> RowSelection | None:
    select, order = scope.select, window.args.get("order")
    is_plain = has_only(window, "this", "partition_by", "order", "over") and has_only(window.this)
    if called(window.this) != "row_number" or not is_plain or order is None:
        return None
    items = (item for item in select.expressions if unparenthesized(bare(item)) is window)
    alias = next((folded(item.alias) for item in items), "")
    results = [folded(item.output_name) for item in select.expressions]
    if results.count(alias) != 1 or any(one.may_have(alias) for one in scope.sources):
        alias = ""

    def is_number(node: exp.Expr) -> bool:
        is_name = isinstance(node, exp.Column) and scope.is_alias(node)
        return node is window or (is_name and folded(node.name) == alias)

    qualify = (x for clause in clauses_of(select, "qualify") for x in conjuncts_of(clause.this))
    uses_all_rows = bool(clauses_of(select, "distinct", "order", "limit", "offset"))
    readers = readers_of(select, scope.names) if alias and not uses_all_rows else []
    is_filtered = readers and all(_is_filtered(one, alias, scope.names) for one in readers)
    if not (is_filtered or _keeps_first(qualify, is_number, scope.names)):
        return None
    return RowSelection(clauses_of(window, "partition_by"), [*map(Sorted.of, order.expressions)])


def _is_filtered(source: exp.Expr, column: str, names: Names) -> bool:
    """Return whether the SELECT around `source` uses only its rows in which `column` is 1."""
    reader, key = own_select(source), (names.bindings.sources.get(id(source)), column)
    assert reader is not None
    joins = reader.args.get("joins") or ()
    clauses = clauses_of(reader, "where")
    clauses += (join for join in joins if join.this is source or join_type_of(join) == "INNER")
    conditions = (one for clause in clauses for one in conditions_of(clause))
    return {*map(join_type_of, joins)} <= {"INNER", "LEFT"} and _keeps_first(
        conditions, lambda node: names.bindings.find(node) == key, names
    )


def _keeps_first(
    conditions: Iterable[exp.Expr], is_number: Callable[[exp.Expr], bool], names: Names
) -> bool:
    """Return whether one of `conditions` is `n = 1`, `n <= 1` or `n < 2` for a row number `n`."""
    return any(
        is_number(unparenthesized(one.this))
        and assumed(names.parsed, one.expression, _equals, _FIRST_ONLY[type(one)])
        for one in conditions
        if type(one) in _FIRST_ONLY
    )


def _equals(value: Constant, number: int) -> bool:
    return (value.kind, value.value) == ("integer", number)
