"""Ordering of groups by first appearance, as pandas does for `sort=False`."""

from __future__ import annotations

from dataclasses import replace

from accel_dask.client.lowering.expressions import Expr, Key, aggregation_of
from accel_dask.client.lowering.nodes import Aggregate, aggregate_columns, order_of


def ordered_by_appearance(source: Aggregate) -> tuple[Aggregate, tuple[Key, ...]]:
    """Order the groups of the aggregation `source` by their first appearance in the input.

    Return a new aggregation and its sort keys. Extra columns hold the sort values from the first
    row of each group.

    If the input has no explicit sort, return `source` unchanged, with no keys. The dataset's
    `sort_by` order is ignored, because rollups do not preserve it.
    """
    order = order_of(source.input, declared=False)
    if not order:
        return source, ()
    taken = {name for name, _ in (*source.keys, *source.values)}
    names = []
    for place in range(len(order)):
        name = f"first {place}"
        while name in taken:
            name += "_"
        names.append(name)
    firsts = [_first(order, place) for place in range(len(order))]
    source = replace(source, values=(*source.values, *zip(names, firsts, strict=True)))
    columns = aggregate_columns(source)
    by_place = [
        Key(columns[name], key.is_ascending, key.nulls_first)
        for name, key in zip(names, order, strict=True)
    ]
    # The group keys break ties, which makes the order deterministic.
    return source, (*by_place, *(Key(columns[name]) for name, _ in source.keys))


def _first(order: tuple[Key, ...], place: int) -> Expr:
    """Return the value of the sort key `order[place]` in the first row of each group."""
    key = order[place]
    if place == 0 and not (key.nulls_first and (key.expr.may_null or key.expr.may_nan)):
        # Prefer min and max to `first`, because each executor can compute them on its own rows.
        func = "min" if key.is_ascending else "max"
        return aggregation_of(func, key.expr.dtype, (key.expr,), (), {})
    return aggregation_of("first", key.expr.dtype, (key.expr,), order, {"with_missing": True})
