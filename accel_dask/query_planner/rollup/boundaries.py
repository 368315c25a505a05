"""Proves that every value of an expression is the start of a rollup's time bucket.

A comparison such as `ts < x` then has the same result for all rows of a bucket. The values can come
from a series, the clock, a subquery or a joined table, and need not be known.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from sqlglot import exp

from accel_dask.model.datasets.time_grains import GRAIN_SECONDS, UNIFORM_GRAINS, serves
from accel_dask.sql.bind.known_values import (
    RangeCompiler,
    assumed,
    definitions_of,
    series_arguments,
    series_in,
)
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE_TYPES,
    SECOND,
    TIME_TYPES,
    TIMES,
    UNITS,
    Constant,
    is_constant,
    is_plain_type,
    is_whole_string,
    truncated,
)
from accel_dask.sql.nodes import has_only
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.tree import called
from accel_dask.sql.types import DATE

_Aligned = Literal["time", "interval"] | None
"""Whether every value of an expression starts a bucket, or is a whole number of buckets."""


def bucket_start(at: int, grain: str) -> int:
    """Return the start of the bucket that contains the instant `at`."""
    is_uniform = grain in UNIFORM_GRAINS
    return at - at % (GRAIN_SECONDS[grain] * SECOND) if is_uniform else truncated(at, grain)


class Boundaries:
    """Analyzes the expressions of one statement. Its methods can raise RecursionError."""

    def __init__(self, names: Names) -> None:
        self._names, self._ranges = names, RangeCompiler(names)
        self._known: dict[tuple[int, str], _Aligned] = {}

    def is_boundary(self, node: exp.Expr, grain: str) -> bool:
        """Return whether every finite value of `node` starts a bucket of `grain`."""
        return self._of(node, grain) == "time"

    def _of(self, node: exp.Expr, grain: str) -> _Aligned:
        if (key := (id(node), grain)) not in self._known:
            self._known[key] = self._evaluate(node, grain)
        return self._known[key]

    def _evaluate(self, node: exp.Expr, grain: str) -> _Aligned:
        if (grain in UNIFORM_GRAINS and self._names.type_of(node) == DATE) or _rounds(node, grain):
            return "time"
        # DuckDB drops the fraction of a number before a unit above a second, so any value will do.
        months, length = UNITS.get(_counted_unit(node).removesuffix("s"), (0, 1))
        if _aligned(Constant("interval", length, months=months), grain):
            return "interval"
        if call := series_in(node):
            start, _, step = series_arguments(call)
            return self._evaluate(step, grain) and self._of(start, grain)
        if isinstance(node, exp.Add | exp.Sub) or called(node) == "date_add":
            # The step comes first, because it usually decides without an assumption.
            right = self._of(node.expression, grain)
            left = right and self._of(node.this, grain)
            if left and "interval" in (left, right):
                return "time" if "time" in (left, right) else "interval"
        elif sources := self._sources(node):
            first = self._of(sources[0], grain)
            return first if first and all(self._of(x, grain) == first for x in sources) else None
        return assumed(self._names.parsed, node, _aligned, grain) if is_constant(node) else None

    def _sources(self, node: exp.Expr) -> Sequence[exp.Expr]:
        """Return expressions such that `node` is aligned if they all are."""
        match node:
            case exp.Paren() | exp.Subquery() | exp.Alias():
                return [node.this]
            case exp.Select() if len(node.expressions) == 1:
                return node.expressions
            case exp.Cast() if is_plain_type(node.to, DATE_TYPES | TIME_TYPES):
                return [] if node.this.is_string else [node.this]
            case exp.Mul():
                factors = [one for one in node.iter_expressions() if not self._is_integer(one)]
                return factors if len(factors) == 1 else []
            case _:
                return definitions_of(node, self._names)

    def _is_integer(self, node: exp.Expr) -> bool:
        bounds = self._ranges.bounds(node)
        return bounds is not None and any(one.kind == "integer" for one in bounds(()))


def _rounds(node: exp.Expr, grain: str) -> bool:
    is_call = isinstance(node, exp.DateTrunc | exp.TimestampTrunc)
    unit = unit_of(node) if is_call and has_only(node, "this", "unit") else ""
    return unit in GRAIN_SECONDS and serves(grain, unit)


def _counted_unit(node: exp.Expr) -> str:
    """Return the unit of `INTERVAL (n) DAY` or `to_days(n)`."""
    if isinstance(node, exp.Interval):
        return "" if is_whole_string(node) else unit_of(node)
    return called(node)[3:] if called(node).startswith("to_") else ""


def _aligned(value: Constant, grain: str) -> _Aligned:
    if starts_bucket(value, grain):
        return "time"
    return "interval" if _spans_buckets(value, grain) else None


def starts_bucket(time: Constant, grain: str) -> bool:
    return time.kind in TIMES and bucket_start(int(time.value), grain) == time.value


def _spans_buckets(interval: Constant, grain: str) -> bool:
    if interval.kind != "interval" or (grain == "week" and interval.months):
        return False
    if months := UNITS.get(grain, (0, 0))[0]:
        return not interval.value and interval.months % months == 0
    return int(interval.value) % (GRAIN_SECONDS[grain] * SECOND) == 0
