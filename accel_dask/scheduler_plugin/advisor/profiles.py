"""Predicts how many combinations of values some columns have, from the statistics of a shard.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.outliers import Span, typical_times
from accel_dask.model.datasets.rollup import Dimension
from accel_dask.model.datasets.snapshot import Column, Skew
from accel_dask.model.datasets.time_grains import GRAIN_SECONDS, serves
from accel_dask.model.datasets.unix_times import ticks_of_column
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.advisor.expressions import guessed_values
from accel_dask.sql.types import Type

_MIN_SPREAD_SECONDS: Final = 10 * 86_400
_MAX_SKEWS: Final = 4
"""Each skewed column that is taken into account doubles the number of strata."""


class Stratum(NamedTuple):
    """Some of a shard's rows, whose combinations of values are about equally frequent."""

    share: float
    """The fraction of the shard's rows."""
    combinations: float


@dataclass(frozen=True, slots=True)
class ShardProfile:
    """The statistics of one shard that determine the size of its rollups."""

    rows: int
    distinct: Mapping[str, int]
    """Maps each column and expression to its number of distinct values, if that number is known."""
    seconds: Mapping[str, float]
    """For each time column, the time between its first and its last typical value."""
    dependents: Mapping[str, Set[str]] = field(default_factory=dict)
    """The columns that each column determines, as a city determines its region and its nation."""
    timestamps: Set[str] = frozenset()
    """The columns that stand for their day in `dependents`."""
    skews: Mapping[str, Skew] = field(default_factory=dict)

    def values(self, dimension: Dimension) -> float:
        """Return the number of distinct values of `dimension` in the shard."""
        if text := dimension.expression:
            return self.distinct.get(text) or guessed_values(
                dimension, lambda name: self.values(Dimension(name))
            )
        distinct = self.distinct.get(dimension.column, self.rows)
        seconds = self.seconds.get(dimension.column)
        if not dimension.grain or seconds is None:
            return distinct
        return min(distinct, seconds / GRAIN_SECONDS[dimension.grain] + 1)

    def is_determined(self, dimension: Dimension, by: Iterable[Dimension]) -> bool:
        """Return whether one of the dimensions `by` determines `dimension`."""
        name = dimension.column
        if name in self.timestamps and not serves("day", dimension.grain):
            return False
        return any(
            name in self.dependents.get(one.column, ())
            and (serves(one.grain, "day") if one.column in self.timestamps else not one.grain)
            for one in by
        )

    def strata(self, dimensions: Collection[Dimension]) -> list[Stratum]:
        """Divide the rows by whether their values of the skewed `dimensions` are frequent."""
        values = self._independent(dimensions)
        strata = [Stratum(1.0, math.prod(values.values()))]
        skewed = [one for one in values if one.column in self.skews and not one.grain]
        for one in skewed[:_MAX_SKEWS]:
            skew = self.skews[one.column]
            part = min(1.0, skew.values / values[one])
            strata = [
                Stratum(share * rows, combinations * fraction)
                for share, combinations in strata
                for rows, fraction in ((skew.share, part), (1 - skew.share, 1 - part))
            ]
        return strata

    def _independent(self, dimensions: Collection[Dimension]) -> dict[Dimension, float]:
        """Return the factor that each dimension adds to the combinations, the largest first.

        The times of a row are assumed to be close, as the dates of an order and its delivery are.
        Their distance then varies by about as much as the lengths of their ranges differ.
        """
        counts = {one: self.values(one) for one in dimensions}
        factors = dict(sorted(counts.items(), key=lambda pair: (-pair[1], pair[0].column)))
        for one in reversed([*factors]):
            if self.is_determined(one, factors.keys() - {one}):
                del factors[one]
        times = [(one, seconds) for one in factors if (seconds := self.seconds.get(one.column))]
        for one, seconds in times[1:]:
            spread = max(abs(seconds - times[0][1]), _MIN_SPREAD_SECONDS)
            factors[one] = min(factors[one], factors[one] * spread / seconds + 1)
        return factors


def profile_of(replicas: Sequence[Replica], columns: Sequence[Column]) -> ShardProfile:
    """Return the profile of one shard, or of all shards of a dimension table.

    The shards are assumed to repeat each other's values.
    """
    names, distinct = [column.name for column in columns], dict[str, int]()
    for replica in replicas:
        has_nulls = {s.name for s in replica.stats if 0 < (s.null_count or 0) < replica.rows}
        for name, count in zip(names, replica.distinct_values, strict=False):
            if count:
                distinct[name] = max(distinct.get(name, 0), count + (name in has_nulls))
    largest, dependents = max(replicas, key=lambda one: one.rows), defaultdict[str, set[str]](set)
    for first, second in largest.dependencies:
        dependents[names[first]].add(names[second])
    for middle in dependents:  # This is Warshall's algorithm for the transitive closure.
        for own in dependents.values():
            own.update(dependents[middle] if middle in own else ())
    return ShardProfile(
        sum(replica.rows for replica in replicas),
        distinct,
        spans_of(replicas, columns),
        dependents,
        {one.name for one in columns if Type.of(one.type).is_timestamp},
        {names[skew.column]: skew for skew in largest.skews},
    )


def spans_of(
    shards: Sequence[ShardSummary | Replica], columns: Sequence[Column]
) -> dict[str, float]:
    """Return the seconds between the first and the last typical time of each time column."""
    by_name = defaultdict(list)
    for shard in shards:
        for stats in shard.stats:
            by_name[stats.name].append((stats, shard.rows))
    seconds = {}
    for column in columns:
        ticks, spans = ticks_of_column(column.type, own := by_name[column.name]), []
        for stats, rows in own if ticks or Type.of(column.type).is_time else ():
            bounds = stats.outliers or stats
            with suppress(ValueError):  # A bound is unknown, or outside the years 1 to 9999.
                first, last = (_microseconds(x or "", ticks) for x in (bounds.lower, bounds.upper))
                spans.append(Span(first, last, rows or 1))
        if spans:
            first, last = typical_times(spans)
            seconds[column.name] = (last - first) / 1e6
    return seconds


def _microseconds(bound: str, ticks: int) -> int:
    if ticks:
        return int(bound) * 10**6 // ticks
    return round(datetime.fromisoformat(bound).replace(tzinfo=UTC).timestamp() * 1e6)
