"""Avoids sorting all rows when a statement needs only a few of them.

The rewrites apply to statements that a single executor runs. They do not change any result,
except as `quantiles` describes.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.snapshot import Column
from accel_dask.query_planner.distribute.quantiles import quantile_edits
from accel_dask.query_planner.distribute.ranges import editable_span
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.percentiles import subscript_of
from accel_dask.query_planner.prune.bounds import bounds_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, without_filter
from accel_dask.sql.constants import constant_of
from accel_dask.sql.functions.table import RANDOM_FUNCTIONS, names_of
from accel_dask.sql.nodes import unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, called, span_of
from accel_dask.sql.types import BIGINT, FLOAT, INTEGER, NATIVE_TIMES, Type

_LISTS: Final = names_of("list")
_EXTREME_KEYS: Final = (INTEGER, BIGINT, *NATIVE_TIMES)
"""The types that `arg_min_null` compares without converting them."""
_OUTER: Final = (exp.SetOperation, exp.Subquery)


def sort_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> Iterator[Edit]:
    """Yield edits that speed up percentiles, and the first rows of a group or partition."""
    calls = text.parsed.calls
    # The ORDER BY of a set operation can refer to a result column by repeating its expression.
    orders = (one for one in text.parsed.find_all(exp.Order) if isinstance(one.parent, _OUTER))
    if not names.bindings.is_complete or any(one.find(exp.Func) for one in orders):
        return
    yield from quantile_edits(text, names)
    for call in calls.get("row_number", ()):
        yield from _null_order_edits(call, text, names, placeholders)
    if not _LISTS.isdisjoint(calls) and RANDOM_FUNCTIONS.isdisjoint(calls):
        for select in text.parsed.find_all(exp.Select):
            if not select.args.get("distinct"):  # ORDER BY must then repeat an item exactly.
                for call in (one for item in select.expressions for one in calls_in(item)):
                    yield from _first_element_edits(call, text, names, placeholders)


def _null_order_edits(
    call: exp.Expr, text: SplicedText, names: Names, placeholders: Placeholders
) -> Iterator[Edit]:
    """Drop NULLS FIRST from the window of `row_number` if its column has no NULLs.

    DuckDB finds the first rows of each partition without sorting, but only for one key with NULLS
    LAST. NULLS FIRST is the default for DESC in PostgreSQL, and for ASC in MySQL.
    """
    window, select = call.parent, call.parent_select
    order = window.args.get("order") if isinstance(window, exp.Window) else None
    if order is None or len(order.expressions) != 1 or select is None or select.args.get("group"):
        return
    (ordered,) = order.expressions
    whole, key = editable_span(ordered, text), span_of(ordered.this)
    if ordered.args.get("nulls_first") and whole and key and (source := _origin(ordered, names)):
        write = partial(_without_nulls, "", " NULLS FIRST", source[1])
        nulls = placeholders.from_statistics(source[0], write)
        direction = " DESC" if ordered.args.get("desc") else ""
        yield Edit(start=key[1], end=whole[1], replacement=direction + nulls)


def _first_element_edits(
    call: exp.Expr, text: SplicedText, names: Names, placeholders: Placeholders
) -> Iterator[Edit]:
    """Compute `list(x ORDER BY t)[1]` without a list. PostgreSQL has no other way to write it."""
    function, element = without_filter(call), subscript_of(call)
    order = function.this if called(function) in _LISTS else None
    if not (element and isinstance(order, exp.Order) and len(order.expressions) == 1):
        return
    (ordered,), position = order.expressions, constant_of(element[1])
    is_first = position is not None and (position.kind, position.value) == ("integer", 1)
    whole, source = editable_span(element[0], text), _origin(ordered, names)
    if not (is_first and whole and source and isinstance(order.this, exp.Column)):
        return
    kind = names.type_of(order.this)
    if not kind.name or kind.parts or kind == FLOAT:  # These aggregates would turn -0.0 into 0.0.
        return
    nodes = order.this, ordered.this, ordered, function, call
    spans = [*filter(None, map(span_of, nodes))]
    if len(spans) == len(nodes) and Type.of(source[1].type) in _EXTREME_KEYS:
        value, key, by = (text.cut(*span) for span in spans[:3])
        # These functions are four times as fast as `first`, but do not sort NULL keys as asked.
        fast = f"arg_{'max' if ordered.args.get('desc') else 'min'}_null({value}, {key})"
        write = partial(_without_nulls, fast, f"first({value} ORDER BY {by})", source[1])
        sql = placeholders.from_statistics(source[0], write) + text.cut(spans[3][1], spans[4][1])
        yield Edit(start=whole[0], end=whole[1], replacement=f"({sql})")


def _origin(ordered: exp.Expr, names: Names) -> tuple[Scan, Column] | None:
    """Return the dataset column that a sort key copies, unless an outer join can make it NULL."""
    column, select = names.bindings.find(unparenthesized(ordered.this)), ordered.parent_select
    if column is None or select is None:
        return None
    members = names.bindings.scopes[id(select)].members
    origins = next((one.origins(column[1]) for one in members if one.source is column[0]), ())
    return names.at(origins[0].place) if len(origins) == 1 and not origins[0].paddings else None


def _without_nulls(fast: str, general: str, column: Column, scan: Scan) -> str:
    """Return the SQL `fast` if the shards of `scan` have no NULL in `column`, or else `general`."""
    # The statistics of a cold shard come from the source, so they might be wrong.
    if scan.route.cold is ColdPolicy.REFUSE and column in scan.route.columns:
        nulls = bounds_of(scan.route, scan.route.columns.index(column)).nulls
        if not any(nulls >> shard & 1 for shard in scan.shards):
            return fast
    return general
