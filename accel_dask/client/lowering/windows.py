"""Window expressions: shifts, cumulative aggregates, ranks and moving windows.

The class `Over` builds these expressions, with or without groups. The corresponding pandas methods
are in `frames.methods` and `groups.moving`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.aggregates import aggregate
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import (
    Aggregation,
    Call,
    Expr,
    Frame,
    Key,
    Literal,
    Window,
    call,
    clean,
    literal,
    retyped,
)
from accel_dask.client.lowering.nodes import Node
from accel_dask.client.lowering.view import required_order
from accel_dask.client.unsupported import refuse

_MAX_TIES: Final = 1 << 32
"""An upper bound on the number of rows that share one timestamp."""
_RANK_METHODS: Final = frozenset(["average", "min", "max", "first", "dense"])


@dataclass(frozen=True, slots=True)
class Extent:
    """The ORDER BY keys of a window function, and its ROWS or RANGE frame."""

    order: tuple[Key, ...]
    frame: Frame


@dataclass(frozen=True, slots=True)
class Over:
    """Builds window functions over a set of rows. The rows can be partitioned into groups."""

    rows: Node
    partition: tuple[Expr, ...] = ()
    keeps_missing: bool = False
    """Whether the rows with a missing key form a group of their own."""

    def window(
        self,
        func: str,
        dtype: DType,
        *operands: Expr,
        order: Sequence[Key] = (),
        frame: Frame | None = None,
        options: tuple[tuple[str, Any], ...] = (),
    ) -> Window:
        aggregation = Aggregation(dtype, func, operands, options)
        return Window(dtype, self.rows, aggregation, self.partition, tuple(order), frame)

    def of(self, expr: Expr, order: Sequence[Key] = (), frame: Frame | None = None) -> Expr:
        """Turn each aggregate in `expr` into a window function, and return the result."""
        if isinstance(expr, Aggregation):
            return Window(expr.dtype, self.rows, expr, self.partition, tuple(order), frame)
        if isinstance(expr, Call):
            inner = [self.of(operand, order, frame) for operand in expr.operands]
            return call(expr.op, expr.dtype, *inner, options=expr.options)
        return expr

    def grouped(self, expr: Expr) -> Expr:
        """Replace `expr` with NULL in the rows that belong to no group, as pandas does.

        A row belongs to no group if one of its group keys is missing. If the grouping keeps such
        rows as a group of their own, `expr` is returned unchanged.
        """
        if not self.partition or self.keeps_missing:
            return expr
        tests = [call("notna", dtypes.BOOL, one) for one in self.partition]
        test = tests[0] if len(tests) == 1 else call("and", dtypes.BOOL, *tests)
        return call("case", expr.dtype, test, expr, Literal(dtypes.NULL, None))

    def order(self, what: str) -> tuple[Key, ...]:
        return required_order(self.rows, what)

    # The window methods of pandas

    def shift(self, expr: Expr, periods: int, fill: Any = None) -> Expr:
        name = "lag" if periods >= 0 else "lead"
        operands: list[Expr] = [expr, literal(abs(periods))]
        if fill is not None:
            beside = operations.common(expr, literal(fill)) if expr.dtype.is_number else expr.dtype
            operands.append(operations.converted(literal(fill), beside))
            expr = operations.converted(expr, beside)
            operands[0] = expr
        window = self.window(name, expr.dtype, *operands, order=self.order("shift"))
        return self.grouped(_plain(window, expr))

    def edge(self, expr: Expr, func: str) -> Expr:
        """Return the partition's first or last non-missing value. `func` is `first` or `last`."""
        keys = self.order(func)
        keys = keys if func == "first" else reversed_keys(keys)
        present = Key(call("isna", dtypes.BOOL, expr))
        everything = Frame(None, None)
        return self.window(
            "first_value", expr.dtype, clean(expr), order=(present, *keys), frame=everything
        )

    def filled(self, expr: Expr, *, backwards: bool) -> Expr:
        """Replace each missing value with the previous non-missing value.

        If `backwards` is true, use the next non-missing value instead.
        """
        keys = self.order("bfill" if backwards else "ffill")
        keys = reversed_keys(keys) if backwards else keys
        # Count the non-missing values up to each row. A value and the missing values that follow it
        # get the same count, so they form a group whose maximum is that value.
        number = self.window("count", dtypes.INT, expr, order=keys, frame=Frame(None, 0))
        peers = Over(self.rows, (*self.partition, number))
        return self.grouped(peers.window("max", expr.dtype, expr))

    def diff(self, expr: Expr, periods: int) -> Expr:
        return operations.arithmetic("sub", expr, self.shift(expr, periods))

    def change(self, expr: Expr, periods: int) -> Expr:
        ratio = operations.arithmetic("div", expr, self.shift(expr, periods))
        return operations.arithmetic("sub", ratio, literal(1))

    def cumulative(self, func: str, expr: Expr) -> Expr:
        if func == "prod" and expr.dtype.kind is Kind.INT:
            raise refuse("Calling cumprod() on integers", "Use .astype(float) first.")
        found = aggregate(func, expr, self.rows)
        everything = self.of(found, self.order(f"cum{func}"), Frame(None, 0))
        return self.grouped(_where_present(expr, everything))

    def count_before(self, *, ascending: bool = True) -> Expr:
        keys = self.order("cumcount")
        keys = keys if ascending else reversed_keys(keys)
        window = self.window("row_number", dtypes.INT, order=keys)
        return operations.arithmetic("sub", window, literal(1))

    def rank(self, expr: Expr, method: str, *, ascending: bool, pct: bool) -> Expr:
        if method not in _RANK_METHODS:
            raise refuse(f"rank(method={method!r})", f"Use {', '.join(sorted(_RANK_METHODS))}.")
        keys: tuple[Key, ...] = (Key(clean(expr), ascending),)
        if method == "first":
            keys = (*keys, *self.order("rank(method='first')"))
        name = {"dense": "dense_rank", "first": "row_number"}.get(method, "rank")
        result: Expr = self.window(name, dtypes.INT, order=keys)
        if method in {"average", "max"}:
            peers = Over(self.rows, (*self.partition, clean(expr)))
            others = operations.arithmetic(
                "sub", peers.window("size", dtypes.INT), literal(1)
            )  # fmt: skip
            if method == "average":
                others = operations.arithmetic("div", others, literal(2))
            result = operations.arithmetic("add", result, others)
        if pct:
            counted = "nunique" if method == "dense" else "count"
            total = self.window(counted, dtypes.INT, expr)
            result = operations.arithmetic("div", result, total)
        elif result.dtype.kind is not Kind.FLOAT:
            result = call("cast", dtypes.FLOAT, result)
        return self.grouped(_where_present(expr, retyped(result, expr.dtype.has_na)))

    def moving(self, func: str, expr: Expr, at: Extent, min_periods: int, **options: Any) -> Expr:
        """Return the aggregate `func` of `expr` over the window `at`.

        The result is NULL if the window has fewer than `min_periods` values.
        """
        result = self.of(aggregate(func, expr, self.rows, **options), at.order, at.frame)
        if result.dtype.kind is not Kind.FLOAT:
            result = call("cast", dtypes.FLOAT, result)
        result = retyped(result, has_na=False)
        if min_periods < 1:
            return self.grouped(result)
        present = self.window("count", dtypes.INT, expr, order=at.order, frame=at.frame)
        has_enough_values = call("ge", dtypes.BOOL, present, literal(min_periods))
        chosen = call("case", result.dtype, has_enough_values, result, Literal(dtypes.NULL, None))
        return self.grouped(chosen)

    def back_in_time(self, time: Expr, microseconds: int) -> Extent:
        """Return a time window that ends at the current row and is `microseconds` long.

        The window must exclude later rows that share the current row's timestamp. A RANGE frame
        over the timestamp alone would include those rows. The window is therefore sorted by a
        unique key, which combines the timestamp and the row's position.
        """
        peers = Over(self.rows, (*self.partition, time))
        number = peers.window("row_number", dtypes.INT, order=self.order("rolling over a duration"))
        place = call("cast", dtypes.HUGE, operations.arithmetic("sub", number, literal(1)))
        is_ns = time.dtype.unit == "ns"
        count = operations.nanoseconds(time) if is_ns else operations.microseconds(time)
        microseconds *= 1000 if is_ns else 1
        instant = call("cast", dtypes.HUGE, count)
        shifted = call("mul", dtypes.HUGE, instant, literal(_MAX_TIES))
        # As in pandas, a row exactly one window length earlier is excluded.
        span = call("add", dtypes.HUGE, literal((microseconds - 1) * _MAX_TIES), place)
        key = Key(call("add", dtypes.HUGE, shifted, place))
        return Extent((key,), Frame(span, 0, is_range=True))


def _plain(found: Expr, expr: Expr) -> Expr:
    """Mark the window function `found` as possibly NaN if its input `expr` can be NaN."""
    if not expr.may_nan:
        return found
    return call("nan_guarded", found.dtype, found)


def _where_present(expr: Expr, value: Expr) -> Expr:
    present = call("notna", dtypes.BOOL, expr)
    return call("case", value.dtype, present, value, Literal(dtypes.NULL, None))


def reversed_keys(keys: Sequence[Key]) -> tuple[Key, ...]:
    """Return the keys for the opposite order."""
    return tuple(Key(key.expr, not key.is_ascending, not key.nulls_first) for key in keys)


def share_of_all(rows: Node, expr: Expr, partition: tuple[Expr, ...] = ()) -> Expr:
    """Divide `expr` by its total. The total covers all `rows`, or one `partition` if given."""
    total = Over(rows, partition).of(aggregate("sum", expr, rows))
    return operations.arithmetic("div", expr, total)
