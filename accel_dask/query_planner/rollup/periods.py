"""Finds the time buckets of a rollup that a query's time filters cover only in part.

A comparison such as `ts >= '2025-03-01 10:30'` has the same result for all rows of a bucket, except
in the one bucket that contains the constant. Such a bucket is an *edge*. The query reads the edges
from the dataset's rows, and all other buckets from the rollup. Its conditions are not rewritten, so
the comparisons can be anywhere in the SELECT, such as under OR or in a FILTER clause.

Some groupings, such as local days, can be proven to keep buckets whole only within certain years.
The outliers before and after those years are then edges too. So are all outliers among Unix
times, because a rollup truncates those in another unit, or not at all.
"""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.datasets.time_grains import (
    GRAIN_SECONDS,
    MAX_NANOSECOND_TIME,
    bucket_bounds,
    grains_of,
)
from accel_dask.model.datasets.unix_times import UNIX_TYPES, YEARS
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import bounds_of, unix_ticks, value_range
from accel_dask.query_planner.prune.outliers import split_by, typical_range, whole_shards
from accel_dask.query_planner.rollup.boundaries import Boundaries, bucket_start
from accel_dask.query_planner.rollup.grains import ERA, BucketProof, TimeRange
from accel_dask.query_planner.time_limits import Limit, first_beyond, limits_of
from accel_dask.sql.bind.scans import EdgeBucket, Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import kind_of
from accel_dask.sql.constants import (
    SECOND,
)
from accel_dask.sql.nodes import names_in
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Values
from accel_dask.sql.types import TIMESTAMP, TIMESTAMP_NS, Type

_ASSUMED_SECONDS: Final = 3660 * 86_400
"""The assumed time span of a shard that has no statistics."""
_REGULAR_TIMES: Final = ERA, 32 * ERA
"""The years 1974 to 2097, in which `BucketProof` knows time zones and the rounding of doubles."""
_FLOAT_ERROR_SECONDS: Final = 512
"""A comparison with a FLOAT changes its result within this distance of its Unix time."""
_EPOCH: Final = dt.datetime(1970, 1, 1)  # noqa: DTZ001 - executors run in UTC


class Cut(Struct, frozen=True):
    """The buckets of one time dimension that a query's period covers only in part."""

    edges: tuple[EdgeBucket, ...]
    is_short: bool
    """Whether the period contains no whole bucket. If so, the rollup is of no use."""
    rows: int
    """The estimated number of rows in `edges`, if rows are spread evenly over time."""


_UNCUT: Final = Cut((), is_short=False, rows=0)
"""A dimension that is not truncated has no edges."""


class TimeUses:
    """The ways in which one SELECT uses the time columns of one of its tables."""

    def __init__(self, scope: SelectScope, scan: Scan, text: SplicedText, names: Names) -> None:
        self._scan = scan
        self._text = text
        self._names = names
        self._scope = scope
        self._boundaries = Boundaries(names)
        self._aliases = names.bindings.item_names
        self._proofs: dict[tuple[str, str, TimeRange | None], BucketProof] = {}
        self._limited: set[tuple[str, str]] = set()
        """The folded column names and grains for which a proof needed the `typical_era`."""
        self._column_limits: dict[str, tuple[Limit, ...]] = {}
        self._limits: dict[int, tuple[Limit, ...] | None] = {}

    def grains(self, name: str) -> tuple[str, ...]:
        """Return the `column_grains` of the column `name`."""
        return column_grains(self._scan.route, self._index(name))

    def allows(self, column: exp.Column, grain: str) -> bool:
        """Return whether `column` can be truncated to `grain` here without changing the result."""
        if column.parent_select is not self._scope.select:  # `limits` does not search subqueries.
            return False
        if grain not in self.grains(column.name):
            return False
        return bool(self._limits_of(column)) or self._needs_no_edge(column, grain)

    def proven(self, name: str, grain: str) -> TimeRange | None:
        """Return the times to which the results of `allows` are limited, if they are."""
        route, index = self._scan.route, self._index(name)
        is_limited = (folded(name), grain) in self._limited
        is_limited |= bool(unix_ticks(route, index) and self.limits(name))
        return typical_era(route, index) if is_limited else None

    def is_compared(self, column: exp.Column) -> bool:
        """Return whether `column` is compared with the start or end of a period."""
        return bool(self._limits_of(column)) or self._is_split_between(column, "minute")

    def limits(self, name: str) -> tuple[Limit, ...]:
        """Return the constants that the SELECT compares the time column `name` with."""
        if name not in self._column_limits:
            key = self._key(name)
            self._column_limits[name] = tuple(
                limit
                for node in names_in(self._scope.select.args.values())
                if isinstance(node, exp.Column) and self._scope.resolve(node) == key
                for limit in self._limits_of(node) or ()
            )
        return self._column_limits[name]

    def _limits_of(self, column: exp.Column) -> tuple[Limit, ...] | None:
        if id(column) not in self._limits:
            self._limits[id(column)] = limits_of(column, self._text, self._names)
        return self._limits[id(column)]

    def _needs_no_edge(self, column: exp.Column, grain: str) -> bool:
        index = self._index(column.name)
        if not unix_ticks(self._scan.route, index) and (
            self._is_split_between(column, grain)
            or self._is_proven(column, grain, era(self._scan, index))
        ):
            return True
        times = typical_era(self._scan.route, index)
        if times is None or not self._is_proven(column, grain, times):
            return False
        self._limited.add((folded(column.name), grain))
        return True

    def _is_proven(self, column: exp.Column, grain: str, times: TimeRange | None) -> bool:
        if (key := (folded(column.name), grain, times)) not in self._proofs:
            is_column = partial(self._is_column, column.name)
            ticks = unix_ticks(self._scan.route, self._index(column.name))
            self._proofs[key] = BucketProof(grain, self._names, is_column, times, ticks)
        return self._proofs[key].covers(column)

    def _is_split_between(self, column: exp.Column, grain: str) -> bool:
        """Return whether `column` is in `ts >= x` or `ts < x`, and `x` starts a bucket."""
        parent = column.parent
        if isinstance(parent, exp.GTE | exp.LT) and parent.this is column:
            limit = parent.expression
        elif isinstance(parent, exp.LTE | exp.GT) and parent.expression is column:
            limit = parent.this
        else:
            return False
        # A comparison within one row makes a smaller rollup if it is stored as an expression.
        table, _ = self._key(column.name)
        parts = limit.walk(prune=lambda node: isinstance(node, exp.Query))
        if any(key and key[0] == table for key in map(self._scope.resolve, parts)):
            return False
        return self._boundaries.is_boundary(limit, grain)

    def _index(self, name: str) -> int:
        return [folded(column.name) for column in self._scan.route.columns].index(folded(name))

    def _is_column(self, name: str, node: exp.Column) -> bool:
        return id(node) not in self._aliases and self._scope.resolve(node) == self._key(name)

    def _key(self, name: str) -> tuple[str, str]:
        return folded(self._scan.reference.node.alias_or_name), folded(name)


class Period:
    """The time range that one run of a SELECT reads of one time column.

    Times are in microseconds since 1970, except that Unix times keep their unit.
    """

    def __init__(self, scan: Scan, column: int, limits: Sequence[Limit], values: Values) -> None:
        """Evaluate the `limits` of the column number `column`, given the statement's literals."""
        self._scan, self._values = scan, values
        self._name, self._type = scan.route.columns[column].name, scan.route.columns[column].type
        self._bounds = bounds_of(split_by(scan.route, column), column)
        """At the index of each shard, the bounds of its typical times."""
        self._is_unix = self._type in UNIX_TYPES
        self._ticks = unix_ticks(scan.route, column) or SECOND
        self._has_nanoseconds = self._type == TIMESTAMP_NS.name
        # Microseconds suffice, because a rollup keeps the exact times of a bucket's last one.
        self._limit_type = TIMESTAMP.name if self._has_nanoseconds else self._type
        kind = kind_of(Type.of(self._limit_type))
        self._ends = [(limit, first_beyond(kind, limit, values)) for limit in limits]
        self._cuts: dict[tuple[str, TimeRange | None], Cut] = {("", None): _UNCUT}
        start, end = -math.inf, math.inf
        for limit, at in self._ends:
            if at is not None and limit.is_lower is not None:
                start, end = (max(start, at), end) if limit.is_lower else (start, min(end, at))
        self._start, self._end = start, end
        self.share: Final = self._share(start, end)
        """The estimated fraction of the scanned shards' rows that are inside the period."""

    def cut(self, grain: str, proven: TimeRange | None) -> Cut:
        """Return the buckets of `grain` that the period covers only in part.

        If the start or the end of the period is unknown, DuckDB finds that bucket at run time. The
        bucket's rows can then be in any shard. The times outside `proven` count as partial buckets.
        """
        if (known := self._cuts.get((grain, proven))) is not None:
            return known
        edges: dict[str, tuple[EdgeBucket, int]] = {}
        whole_from, whole_until = -math.inf, math.inf
        for limit, first in self._ends:
            try:
                if first is None:
                    raise ValueError
                start, end = self._bucket(first, grain)
                if first != start:
                    edge = self._edge(start, end, limit.is_lower)
                    edges[edge.start] = edge, self._rows_in(edge, grain)
            except ValueError, OverflowError:
                edge = self._computed_edge(limit, grain)
                edges[edge.start] = edge, self._rows_in(edge, grain) // max(len(edge.shards), 1)
                continue
            if limit.is_lower:
                whole_from = max(whole_from, start if first == start else end)
            elif limit.is_lower is not None:
                whole_until = min(whole_until, start)
        for edge, count in self._outliers(grain, proven) if proven else ():
            edges[edge.start + edge.end] = edge, count
        found = tuple([edge for edge, _ in edges.values() if edge.shards]) if edges else ()
        rows = sum([count for _, count in edges.values()]) if found else 0
        cut = self._cuts[grain, proven] = Cut(
            found, bool(found) and whole_from >= whole_until, rows
        )
        return cut

    def _bucket(self, at: int, grain: str) -> tuple[int, int]:
        """Return the start and the end of the bucket that contains the time `at`."""
        length = GRAIN_SECONDS[grain] * self._ticks
        if self._is_unix:
            return at - at % length, at - at % length + length
        start = bucket_start(at, grain)
        return start, bucket_start(start + length, grain)

    def _edge(self, start: float, end: float, is_lower: bool | None) -> EdgeBucket:
        found = whole_shards(self._scan.route, self._bounds.overlapping(start, end - 1))
        if self._has_nanoseconds:  # Some times are not truncated; see `time_grains.bucket_start`.
            found *= start < MAX_NANOSECOND_TIME and end > -MAX_NANOSECOND_TIME
            is_lower = None if is_lower else is_lower
        shards = [index for index in self._scan.shards if found >> index & 1]
        literal = _integer_literal if self._is_unix else _literal
        return EdgeBucket(self._name, literal(start), literal(end), tuple(shards), is_lower)

    def _outliers(self, grain: str, proven: TimeRange) -> Iterator[tuple[EdgeBucket, int]]:
        """Yield an edge and its estimated rows for each end at which the period leaves `proven`."""
        first, last = (bucket_start(at, grain) * self._ticks // SECOND for at in proven)
        for start, end in (-math.inf, first), (last, math.inf):
            if self._start < end and start < self._end:
                share = self._share(max(start, self._start), min(end, self._end))
                yield self._edge(start, end, None), round(share * (self._scan.rows or 0))

    def _computed_edge(self, limit: Limit, grain: str) -> EdgeBucket:
        """Return the bucket that contains `limit`, with bounds that DuckDB computes."""
        value, *partner = (operand.sql.fill(self._values) for operand in limit.operands)
        if self._is_unix:
            length, error = (n * self._ticks for n in (GRAIN_SECONDS[grain], _FLOAT_ERROR_SECONDS))
            start, end = (
                f"TRY((CAST({value} AS BIGINT) {shift:+}) // {length} * {length})"
                for shift in (-error, error + length)
            )
            return EdgeBucket(self._name, start, end, self._scan.shards, None)
        kind = self._limit_type
        if partner:  # BETWEEN converts its three operands to one type, and so does coalesce
            value = f"coalesce({value}, CAST(NULL AS {kind}), {partner[0]})"
        start, end = bucket_bounds(grain, f"CAST({value} AS {kind})", self._type)
        return EdgeBucket(self._name, start, end, self._scan.shards, None)

    def _rows_in(self, edge: EdgeBucket, grain: str) -> int:
        lowers, uppers = self._bounds.lowers, self._bounds.uppers
        rows, length = 0, GRAIN_SECONDS[grain] * self._ticks
        for index in edge.shards:
            first, last = lowers[index], uppers[index]
            span = (
                last - first
                if isinstance(first, int) and isinstance(last, int)
                else _ASSUMED_SECONDS * self._ticks
            )
            rows += (self._scan.route.shards[index].rows or 0) * length // max(span, length)
        return rows

    def _share(self, start: float, end: float) -> float:
        lowers, uppers = self._bounds.lowers, self._bounds.uppers
        selected, total, shards = 0.0, 0, self._scan.route.shards
        for index in self._scan.shards:
            rows, first, last = shards[index].rows or 0, lowers[index], uppers[index]
            total += rows
            if type(first) is int and type(last) is int and (first < start or last >= end):
                selected += (
                    rows * max(0, min(last + 1, end) - max(first, start)) / (last + 1 - first)
                )
            else:
                selected += rows
        return selected / total if total else 1.0


def column_grains(route: DatasetRoute, column: int) -> tuple[str, ...]:
    """Return the grains at which queries can read a column, or none if it has no times."""
    kind = route.columns[column].type
    return grains_of(kind) if kind not in UNIX_TYPES or typical_era(route, column) else ()


def era(scan: Scan, column: int) -> TimeRange | None:
    """Return the range of a time column in the scan's shards, widened to four-year boundaries.

    Because of the rounding, statements that read different shards can share one analysis. A scan
    that has not been pruned yet counts as reading all shards. Unix times have only a `typical_era`.
    """
    if scan.route.columns[column].type in UNIX_TYPES:
        return None
    times = value_range(scan.route, column, scan.shards or range(len(scan.route.shards)))
    return times and _rounded(times)


def typical_era(route: DatasetRoute, column: int) -> TimeRange | None:
    """Return the same as `era` for all shards, but without outliers and irregular years."""
    low, high = _REGULAR_TIMES
    if route.columns[column].type in UNIX_TYPES:
        if not unix_ticks(route, column):
            return None
        low, high = YEARS.start * SECOND, YEARS.stop * SECOND
    if (times := typical_range(route, column)) is None:
        return None
    first, last = _rounded(times)
    first, last = max(first, low), min(last, high)
    return (first, last) if first < last else None


def _rounded(times: TimeRange) -> TimeRange:
    return times[0] // ERA * ERA, (times[1] // ERA + 1) * ERA


def _integer_literal(at: float) -> str:
    """Return a limit for any of `UNIX_TYPES`. An infinite DOUBLE would round the column."""
    return str(min(max(at, -(2**64)), 2**64))


def _literal(at: float) -> str:
    if math.isinf(at):
        return "'infinity'" if at > 0 else "'-infinity'"
    return f"'{(_EPOCH + dt.timedelta(microseconds=at)).isoformat(' ')}'"
