"""Predicts the size of a rollup, using shard statistics and the sizes of existing rollups.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence, Set
from copy import copy
from dataclasses import replace
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.attributes import attribute_of, unquoted
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.measures.bitmaps import (
    BITMAP,
    HASHED_BITS_PER_ROW,
    bitmaps_in,
    dictionary_size,
    with_dictionary,
)
from accel_dask.model.datasets.rollup import Dimension, is_dimension_type
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import GRAIN_SECONDS
from accel_dask.model.rollup_workload import (
    MAX_ESTIMATED_FRACTION,
    RollupRequirement,
    dimensions_for,
    serves_all,
    with_inputs,
    without_bitmap,
)
from accel_dask.scheduler_plugin.advisor.attributes import DimensionTables, dimension_tables_of
from accel_dask.scheduler_plugin.advisor.profiles import ShardProfile, profile_of, spans_of
from accel_dask.sql.types import Type

MIN_SPEEDUP: Final = 2
"""A new rollup must make a query at least this many times cheaper, ignoring its fixed cost."""
_SAMPLED_SHARDS: Final = 16
_FILE_BYTES: Final = 64 * 1024
"""The approximate size of a rollup file without rows."""
_DIMENSION_BYTES: Final = 2
_MEASURE_BYTES: Final = 4
"""Sums of integers and decimals compress to 1 to 3 bytes, and sums of doubles to about 8."""
_ENTRY_BYTES: Final = 24
"""The size of a UUID string in a dictionary, after compression."""
_FEW_VALUES: Final = 100
"""Such a column is counted as a dimension, so that its rollup can serve other queries too."""
_SPARSE_BITS: Final = 100
"""A bitmap that has this many bits for each value is larger than a row for each value."""
_MAX_COUNT_FORMS: Final = 81
"""The most combinations that are kept for the distinct counts of one SELECT."""
_MIN_KEY_FRACTION: Final = 0.01
"""A column might identify an entity such as a visit if it has this many values for each row."""
_KEY_MARGIN: Final = 1.1
_MAX_EXACT_FRACTION: Final = 0.05
_MIN_REDUCTION: Final = 5
"""An expression becomes a dimension only if its columns have this many times as many values."""


class Sizes:
    """Estimates the size of any rollup of one dataset.

    Dimensions are assumed to be independent, unless a `ShardProfile` shows otherwise. This
    assumption tends to overestimate the size. Once a rollup is built, its measured size is used to
    correct the estimates for similar rollups.
    """

    def __init__(
        self,
        columns: Sequence[Column],
        rows: int,
        shards: int,
        profiles: Sequence[ShardProfile],
        measured: Iterable[tuple[frozenset[Dimension], float]] = (),
        *,
        spans: Mapping[str, float] | None = None,
        tables: DimensionTables | None = None,
    ) -> None:
        """Create an estimator.

        Args:
            profiles: The statistics of a sample of the dataset's shards.
            measured: For each built rollup, its dimensions and its actual row count as a fraction
                of the dataset's row count.
            spans: For each time column, the seconds between its first and its last typical value
                in the whole dataset.
        """
        self.columns: Final = tuple(columns)
        self.rows: Final = rows
        self.shards: Final = shards
        self.profiles = tuple(profile for profile in profiles if profile.rows)
        self.spans: Final = spans or {}
        self.times: Final = {c.name for c in columns if Type.of(c.type).is_time} | {*self.spans}
        """The names of the columns that have dates, timestamps or Unix times."""
        self.tables: Final = tables or DimensionTables()
        self._measured = sorted(measured, key=lambda one: -len(one[0]))
        self._fractions: dict[frozenset[Dimension], float] = {}

    def knowing(self, measured: Iterable[tuple[frozenset[Dimension], float]]) -> Sizes:
        """Return an estimator for the same dataset that uses the given measurements."""
        return Sizes(
            self.columns,
            self.rows,
            self.shards,
            self.profiles,
            measured,
            spans=self.spans,
            tables=self.tables,
        )

    def expecting(self, requirements: Iterable[RollupRequirement]) -> Sizes:
        """Return an estimator that assumes that a subquery's key determines its other dimensions.

        For example, a visit has one country and mostly one day. The assumption applies to a key
        with few rows per value, until a rollup with that key has been measured.
        """
        tried = {one.column for dimensions, _ in self._measured for one in dimensions}
        assumed = {
            requirement.dimensions: _KEY_MARGIN * fraction
            for requirement in requirements
            for key in sorted(requirement.keys - tried)
            if (fraction := self.fraction(frozenset([Dimension(key)]))) >= _MIN_KEY_FRACTION
            and fraction * _KEY_MARGIN < self.fraction(requirement.dimensions)
        }
        return self.knowing([*self._measured, *assumed.items()]) if assumed else self

    def with_distinct(self, distinct: Mapping[str, int]) -> Sizes:
        """Return an estimator that knows the number of values of some expressions, by their SQL."""
        sizes = copy(self)
        profiles = (replace(one, distinct={**distinct, **one.distinct}) for one in self.profiles)
        sizes.profiles, sizes._fractions = tuple(profiles), {}  # noqa: SLF001 - its own copy
        return sizes

    def generalized(
        self, requirement: RollupRequirement, kept: Set[Dimension]
    ) -> RollupRequirement:
        """Replace each expression that is not in `kept` with its columns, if they have few values.

        The columns make a rollup hardly larger, and serve more queries. Likewise, store the exact
        times of an attribute that selects a period if they are few. Its edges would need the join.
        Select a period by months if only that makes a rollup small enough.
        """
        dimensions = requirement.dimensions
        joined = {*filter(attribute_of, requirement.periods)}
        buckets = {one for one in dimensions - kept if one.grain and one.column in joined}
        exact = with_inputs(dimensions, buckets)
        if buckets and self.fraction(exact) <= _MAX_EXACT_FRACTION:
            dimensions = exact
        scalars = {c.name for c in self.columns if is_dimension_type(c.type)} - self.times
        for one in requirement.dimensions - kept:
            if one.expression and scalars.issuperset(one.inputs):
                columns = frozenset(map(Dimension, one.inputs))
                if all(
                    math.prod(map(shard.values, columns)) < _MIN_REDUCTION * shard.values(one)
                    for shard in self.profiles
                ):
                    dimensions = dimensions - {one} | columns
        requirement = replace(requirement, dimensions=dimensions)
        if requirement.monthly and not self._is_small(dimensions):
            months = requirement.by_months()
            requirement = months if self._is_small(months.dimensions) else requirement
        return replace(requirement, monthly=frozenset())

    def _is_small(self, dimensions: frozenset[Dimension]) -> bool:
        return self.fraction(dimensions) <= MAX_ESTIMATED_FRACTION

    def with_best_counts(self, requirement: RollupRequirement) -> RollupRequirement:
        """Choose dimensions, a bitmap or a dictionary for each distinct count of `requirement`.

        The counts are chosen together, because a dimension for one of them multiplies the bitmaps
        of the others. A dictionary is the last resort, because each publish invalidates it.
        """

        def rank(one: RollupRequirement) -> tuple[float, int]:
            fraction = self.fraction(one.dimensions)
            cost = fraction * self.row_cost(one) if bitmaps_in(one.measures) else fraction
            is_useful = self._is_small(one.dimensions) and cost * MIN_SPEEDUP <= 1
            return 0 if is_useful else cost, len(with_dictionary(one.measures))

        options = [requirement]
        for measure in bitmaps_in(requirement.measures):
            forms = [form for one in options for form in self._count_forms(one, measure)]
            options = forms if len(forms) <= _MAX_COUNT_FORMS else [min(forms, key=rank)]
        return min(options, key=rank) if options[1:] else options[0]

    def _count_forms(self, requirement: RollupRequirement, measure: str) -> list[RollupRequirement]:
        """Return `requirement` with each possible form of its bitmap `measure`, the best first."""
        argument, bits = bitmaps_in(requirement.measures)[measure]
        few, counted = max(_FEW_VALUES, len(bits) / _SPARSE_BITS), dimensions_for(argument)
        if bits and any(self._values(one, counted) > few for one in self.profiles):
            return [requirement]
        forms = [without_bitmap(requirement, measure)]
        if bits and self.profiles:
            forms.append(requirement)
        if self.tables.own is not None:
            measures = requirement.measures - {measure} | {f"{BITMAP}({argument})"}
            per_row = max(requirement.bits_per_row, HASHED_BITS_PER_ROW)
            forms.append(replace(requirement, measures=measures, bits_per_row=per_row))
        return forms

    def row_cost(self, requirement: RollupRequirement) -> float:
        """Estimate the cost of one row of a rollup, relative to one row of the dataset."""
        return requirement.row_cost + self.bits(requirement.measures) / requirement.bits_per_row

    def bits(self, measures: frozenset[str]) -> int:
        """Estimate the total length of the bitmaps among `measures`."""
        bitmaps = bitmaps_in(measures).values()
        return sum(len(one.values) or self._dictionary_size(one.argument) for one in bitmaps)

    def _dictionary_size(self, argument: str) -> int:
        shard = max(self.profiles, key=lambda one: one.rows, default=None)
        if shard is None:
            return self.rows
        if values := self.tables.values(Dimension(unquoted(argument))):
            return math.ceil(values)
        return dictionary_size(
            shard.values(Dimension("", expression=argument)), shard.rows, self.rows
        )

    def _values(self, shard: ShardProfile, dimensions: Iterable[Dimension]) -> float:
        return math.prod(self.tables.values(one) or shard.values(one) for one in dimensions)

    def fraction(self, dimensions: frozenset[Dimension]) -> float:
        """Estimate the row count of a rollup with `dimensions`, as a fraction of the dataset's."""
        if dimensions not in self._fractions:
            self._fractions[dimensions] = self._corrected(dimensions) if self.profiles else 1.0
        return self._fractions[dimensions]

    def bucket_rows(self, dimension: Dimension) -> float:
        """Estimate the number of dataset rows per bucket of a time dimension, or 0 if unknown."""
        seconds = self.spans.get(dimension.column) or self.tables.seconds(dimension.column)
        if not dimension.grain or not seconds:
            return 0.0
        return self.rows * min(1.0, GRAIN_SECONDS[dimension.grain] / seconds)

    def bytes(self, fraction: float, dimensions: int, measures: frozenset[str]) -> int:
        """Estimate the size of one copy of a rollup from its row fraction and its columns."""
        width = _DIMENSION_BYTES * dimensions + _MEASURE_BYTES * len(measures)
        width += self.bits(measures) // 8
        dictionaries = _ENTRY_BYTES * self.bits(with_dictionary(measures))
        return round(fraction * self.rows * width) + dictionaries + _FILE_BYTES * self.shards

    def _corrected(self, dimensions: frozenset[Dimension]) -> float:
        narrower = [one for one in self._measured if serves_all(dimensions, one[0])]
        wider = [actual for other, actual in self._measured if serves_all(other, dimensions)]
        factor = narrower[0][1] / self._independent(narrower[0][0], 1.0) if narrower else 1.0
        estimate = max([self._independent(dimensions, factor), *(one[1] for one in narrower)])
        return min([estimate, *wider])

    def _independent(self, dimensions: frozenset[Dimension], factor: float) -> float:
        groups, own = 0.0, [one for one in dimensions if not attribute_of(one.column)]
        joined = self.tables.combinations(dimensions)
        for shard in self.profiles:
            scale = factor * math.prod(one.within(shard.rows, shard.distinct) for one in joined)
            for share, combinations in shard.strata(own):
                rows, possible = share * shard.rows, max(1.0, scale * combinations)
                # This is the expected number of groups that receive at least one of the rows.
                groups += rows if possible >= rows else -possible * math.expm1(-rows / possible)
        return groups / sum(shard.rows for shard in self.profiles)


def sizes_of(view: ClusterView, epoch: Epoch) -> Sizes:
    """Return a `Sizes` estimator, based on the statistics of the epoch's in-memory shards."""
    loaded = [found[0] for s in epoch.shards if (found := view.ready_replicas(s.shard_id))]
    sample = loaded[:: max(1, math.ceil(len(loaded) / _SAMPLED_SHARDS))]
    return Sizes(
        epoch.columns,
        sum(shard.rows or 0 for shard in epoch.shards),
        len(epoch.shards),
        [profile_of([replica], epoch.columns) for replica in sample],
        spans=spans_of(epoch.shards, epoch.columns),
        tables=dimension_tables_of(view, epoch),
    )
