"""Designs the most valuable new rollup by merging the requirements of many queries.

Both the master and `accel-dask suggest` call `propose` repeatedly. A query is assumed to have a
fixed cost plus a cost for each row read. If a query filters on a period, it reads the rollup's rows
for that period. For the partly covered bucket at each end, it reads the dataset's rows.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial, reduce
from itertools import chain, pairwise, repeat
from operator import or_
from typing import Final, NamedTuple

from accel_dask.model.datasets.attributes import attribute_of, joins_of
from accel_dask.model.datasets.measures.bitmaps import bitmaps_in, with_dictionary
from accel_dask.model.datasets.rollup import (
    MAX_PARTS,
    Dimension,
    attributes_in,
    repeating_joins,
    without_implied,
)
from accel_dask.model.datasets.time_grains import UNIFORM_GRAINS
from accel_dask.model.rollup_workload import Demand, RollupRequirement, merged, serves, serves_all
from accel_dask.scheduler_plugin.advisor.sizes import MIN_SPEEDUP, Sizes

CONSTANT_MS: Final = 1.0
"""The fixed part of a query's cost, which no rollup can save.

No rollup is built for a query that costs less than twice this amount.
"""
_MIN_SAVED_MS: Final = 0.3
"""A new rollup counts as useful for a query only if it saves at least this much time."""
_EDGE_MS_PER_ROW: Final = 1e-5
"""The assumed cost of reading one row of an edge (a partly covered time bucket)."""
_MIN_REFINEMENT: Final = 0.05
"""A rollup for queries that already read rollups must save this share of all remaining costs."""
_MAX_WIDENED_FRACTION: Final = 0.05
_SEEDS: Final = 6
_MAX_GROUPS: Final = 128


class Available(NamedTuple):
    """A rollup that exists or is being built."""

    content: RollupRequirement
    fraction: float
    """The rollup's rows divided by the dataset's rows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits within which a new rollup must stay."""

    fraction: float
    """The maximum number of rows, as a fraction of the dataset's rows."""
    bytes: float
    slot_bytes: float
    """The size that a smaller candidate is assumed to have.

    A dataset can have only a few rollups, so a tiny one is as costly as one of this size.
    """
    spare_bytes: float = 0.0
    """The size up to which a rollup may include extra measures that future queries might need."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A rollup that could be added, with its estimated size and benefit."""

    content: RollupRequirement
    fraction: float
    bytes: int
    saved_ms: float
    helped: tuple[Demand, ...]
    """The groups of queries that would read the rollup."""

    @property
    def queries(self) -> float:
        return sum(demand.queries for demand in self.helped)


class _Open(NamedTuple):
    """A group of queries that need the same dimensions, and their total row-dependent cost."""

    requirement: RollupRequirement
    queries: float
    full_ms: float
    """The cost if the queries read no rollup."""
    now_ms: float
    """The cost with the best available rollup."""
    row_cost: float
    """The cost of one row of a rollup, relative to one row of the dataset."""

    def cost_ms(self, fraction: float, edge_ms: float) -> float:
        """Return the cost of these queries if they read a rollup.

        `fraction` is the rollup's size relative to the dataset. `edge_ms` is the cost, per query,
        of reading the partial time buckets at the start and end of the query's time range.
        """
        return min(self.full_ms, self.full_ms * fraction * self.row_cost + self.queries * edge_ms)

    def saved_ms(self, fraction: float, edge_ms: float) -> float:
        """Return the time that a rollup would save, or 0 if the saving is too small to matter.

        The arguments are the same as for `cost_ms`.
        """
        after = self.cost_ms(fraction, edge_ms)
        saved = self.now_ms - after
        is_enough = after * MIN_SPEEDUP <= self.now_ms and saved >= self.queries * _MIN_SAVED_MS
        return saved if is_enough else 0.0


def covers(content: RollupRequirement, requirement: RollupRequirement) -> bool:
    """Return whether a rollup can answer the queries that have the requirements in `requirement`.

    `content` lists the rollup's dimensions and measures.
    """
    return (
        requirement.measures <= content.measures
        and serves_all(content.dimensions, requirement.dimensions)
        and requirement.unique_joins.isdisjoint(repeating_joins(content.dimensions))
    )


def contributions(
    demands: Iterable[Demand], rollups: Sequence[Available], sizes: Sizes
) -> list[float]:
    """Return the CPU time that each rollup saves for `demands`, beyond what the others save.

    A tiny advantage over another rollup does not count, because the tiles of a page can share a
    scan only if they read the same rollup.
    """
    saved = [0.0] * len(rollups)
    for one in map(_unserved, demands, repeat(sizes)):
        if usable := _usable(one, rollups, sizes):
            otherwise = usable[1][0] if len(usable) > 1 else one.full_ms
            gain = otherwise - usable[0][0]
            if len(usable) == 1 or 2 * gain >= one.queries * _MIN_SAVED_MS:
                saved[usable[0][1]] += gain
    return saved


def total_saved_ms(demands: Iterable[Demand], rollups: Sequence[Available], sizes: Sizes) -> float:
    """Return the CPU time that `rollups` together save for `demands`."""
    return sum(
        one.full_ms - usable[0][0]
        for one in map(_unserved, demands, repeat(sizes))
        if (usable := _usable(one, rollups, sizes))
    )


def propose(
    demands: Sequence[Demand],
    rollups: Sequence[Available],
    sizes: Sizes,
    limits: Limits,
    is_allowed: Callable[[Proposal], bool] = lambda _: True,
) -> Proposal | None:
    """Return the rollup that saves the most CPU time for its size, given the existing `rollups`.

    Return None if no rollup within `limits` would help any query.
    """
    pending, served, remaining_ms = [], set(), 0.0
    for demand in demands:
        one = _unserved(demand, sizes)
        if usable := _usable(one, rollups, sizes):
            one = one._replace(now_ms=usable[0][0])
            served.add(demand.requirement)
        remaining_ms += one.now_ms + one.queries * CONSTANT_MS
        is_slow = demand.scan_ms >= 2 * CONSTANT_MS and one.saved_ms(0.0, 0.0)
        if is_slow and sizes.fraction(demand.requirement.dimensions) <= limits.fraction:
            pending.append((one, demand))
    pending.sort(key=lambda pair: -pair[0].now_ms)

    def is_acceptable(one: Proposal) -> bool:
        is_new = any(demand.requirement not in served for demand in one.helped)
        is_useful = is_new or one.saved_ms > _MIN_REFINEMENT * remaining_ms
        return is_useful and one.bytes <= limits.bytes and is_allowed(one)

    def value(one: Proposal) -> tuple[float, int]:
        return one.saved_ms / max(1, one.bytes, limits.slot_bytes), -one.bytes

    best = []
    for kind in sorted({_kind(demand) for _, demand in pending}):
        own = [pair for pair in pending if _kind(pair[1]) == kind]
        fill = partial(_filled, pending=own, demands=demands, sizes=sizes, limits=limits)
        candidates = dict.fromkeys(_dimension_sets([one for one, _ in own], sizes, limits))
        found = max(filter(is_acceptable, map(fill, candidates)), key=value, default=None)
        if found is None:
            continue
        for dimension in _likely_filters(demands, found.content, sizes):
            wider = found.content.dimensions | {dimension}
            if _is_as_fast(found, wider, sizes, limits) and is_acceptable(widened := fill(wider)):
                is_small = widened.bytes <= max(found.bytes, limits.slot_bytes)
                found = widened if is_small and covers(widened.content, found.content) else found
        best.append(found)
    return max(best, key=value, default=None)


def _kind(demand: Demand) -> tuple[bool, bool, tuple[str, ...]]:
    """Return whether `demand` has a bitmap and a dictionary, and its joins that repeat rows.

    Different kinds are kept apart. A bitmap is large, and its build fails once a key outgrows it. A
    dictionary is missing for a while after each publish.
    """
    measures, joins = demand.requirement.measures, repeating_joins(demand.requirement.dimensions)
    return bool(bitmaps_in(measures)), bool(with_dictionary(measures)), tuple(sorted(joins))


def _likely_filters(
    demands: Sequence[Demand], content: RollupRequirement, sizes: Sizes
) -> list[Dimension]:
    """Return the columns that any query groups or filters by, those with fewest values first.

    On a dashboard, such a column can soon become a filter of every tile. The columns include the
    attributes of the tables that `content` joins anyway, and the expressions that have been built.
    """
    plain = {Dimension(column.name) for column in sizes.columns if column.name not in sizes.times}
    joins = joins_of(one.column for one in content.dimensions)
    truncated = {one.column for one in content.dimensions if one.grain}
    measured = {name for shard in sizes.profiles for name in shard.distinct}

    def is_likely(one: Dimension) -> bool:
        if not one.grain and (attribute := attribute_of(one.column)):
            return attribute.join in joins and one.column not in truncated
        is_measured = one.expression in measured and {*joins_of(one.inputs)}.issubset(joins)
        return one in plain or is_measured

    used = {one for demand in demands for one in demand.requirement.dimensions if is_likely(one)}
    return sorted(used, key=lambda one: (sizes.fraction(frozenset([one])), one.column))


def _is_as_fast(
    proposal: Proposal, wider: frozenset[Dimension], sizes: Sizes, limits: Limits
) -> bool:
    """Return whether the queries of `proposal` would hardly notice the further dimensions."""
    if wider == proposal.content.dimensions or len(wider) > MAX_PARTS // 2:
        return False
    fraction = sizes.fraction(wider)
    full_ms = sum(
        one.full_ms * one.row_cost for one in map(_unserved, proposal.helped, repeat(sizes))
    )
    is_fast = full_ms * (fraction - proposal.fraction) < proposal.queries * _MIN_SAVED_MS
    largest = max(proposal.fraction, _MAX_WIDENED_FRACTION)
    return is_fast and fraction <= min(limits.fraction, largest)


def in_order(dimensions: Iterable[Dimension], sizes: Sizes) -> tuple[str, ...]:
    """Return `dimensions` as SQL, with time first.

    A rollup is sorted by its dimensions. With time first, a query on a short period can skip most
    of the rollup's rows. Attributes follow, from the coarsest to the finest, because queries tend
    to filter on a region or category and group by a city or brand.
    """

    def rank(one: Dimension) -> tuple[bool, bool, float, str]:
        values, is_own_time = sizes.tables.values(one), one.column in sizes.times
        return not is_own_time, not one.grain, values or math.inf, one.column

    return tuple(map(str, sorted(without_implied([*dimensions]), key=rank)))


def _unserved(demand: Demand, sizes: Sizes) -> _Open:
    full_ms = demand.queries * max(0.0, demand.scan_ms - CONSTANT_MS)
    wanted = demand.requirement
    return _Open(wanted, demand.queries, full_ms, full_ms, sizes.row_cost(wanted))


def _usable(one: _Open, rollups: Sequence[Available], sizes: Sizes) -> list[tuple[float, int]]:
    """Return the cost and the index of each rollup that the queries can read, cheapest first."""
    return sorted(
        (
            one.cost_ms(fraction, _edge_ms(content.dimensions, one.requirement.periods, sizes)),
            number,
        )
        for number, (content, fraction) in enumerate(rollups)
        if covers(content, one.requirement)
    )


def _edge_ms(dimensions: frozenset[Dimension], periods: frozenset[str], sizes: Sizes) -> float:
    """Return the cost of reading the partly covered time buckets of one query.

    `periods` names the time columns that the query filters on.
    """
    rows = sum(sizes.bucket_rows(one) for one in dimensions if one.column in periods)
    return 2 * rows * _EDGE_MS_PER_ROW


def _groups(pending: Iterable[_Open]) -> list[_Open]:
    """Group the queries that differ only in their measures, and return the costliest groups."""
    groups: dict[object, _Open] = {}
    for one in pending:
        wanted, is_unserved = one.requirement, one.now_ms == one.full_ms
        key = wanted.dimensions, wanted.periods, one.row_cost, is_unserved
        known = groups.get(key) or _Open(wanted, 0.0, 0.0, 0.0, 0.0)
        groups[key] = _Open(
            one.requirement,
            known.queries + one.queries,
            known.full_ms + one.full_ms,
            known.now_ms + one.now_ms,
            one.row_cost,
        )
    return sorted(groups.values(), key=lambda group: -group.now_ms)[:_MAX_GROUPS]


def _dimension_sets(
    pending: Sequence[_Open], sizes: Sizes, limits: Limits
) -> Iterator[frozenset[Dimension]]:
    """Yield the dimensions of the candidate rollups.

    A candidate starts with the dimensions that a group of expensive queries requires. More
    dimensions let it serve more queries, but also make it larger and slower. Dimensions are added
    as long as the total time saved increases.

    The same rule decides whether to use smaller time buckets than any query requires. Smaller
    buckets make the edges cheaper to read.
    """
    groups = _groups(pending)
    wanted = list(dict.fromkeys(group.requirement.dimensions for group in groups))
    periods = {group.requirement.periods for group in groups}
    finer = [
        frozenset({Dimension(column, grain)})
        for column in sorted(frozenset[str]().union(*periods))
        for coarser, grain in pairwise(reversed(UNIFORM_GRAINS))
        if 2 * _edge_ms(frozenset({Dimension(column, coarser)}), frozenset([column]), sizes)
        >= _MIN_SAVED_MS
    ]
    # Sets of dimensions are compared as bit masks, because this is the innermost loop.
    bits = {dimension: 1 << n for n, dimension in enumerate(frozenset().union(*wanted))}
    masks = [(sum(bits[d] for d in group.requirement.dimensions), group) for group in groups]
    dates = {column.name for column in sizes.columns if column.type == "DATE"}
    dates.update(one.column for one in bits if sizes.tables.is_date(one.column))
    served: dict[Dimension, int] = {}
    savings: dict[frozenset[Dimension], float] = {}

    def saved_by(dimensions: frozenset[Dimension]) -> float:
        fraction = sizes.fraction(dimensions)
        if fraction > limits.fraction or len(dimensions) > MAX_PARTS // 2:
            return 0.0
        if dimensions not in savings:
            for own in dimensions - served.keys():
                served[own] = sum(bit for other, bit in bits.items() if serves(own, other))
            lacking = ~reduce(or_, map(served.__getitem__, dimensions), 0)
            edge_ms = {columns: _edge_ms(dimensions, columns, sizes) for columns in periods}
            savings[dimensions] = sum(
                group.saved_ms(fraction, edge_ms[group.requirement.periods])
                for mask, group in masks
                if not mask & lacking
            )
        return savings[dimensions]

    for seed in wanted[:_SEEDS]:
        grown = seed
        yield grown
        for other in (*finer, *wanted, *finer):
            if saved_by(wider := merged(grown, other, dates)) > saved_by(grown):
                grown = wider
                yield grown


def _filled(
    dimensions: frozenset[Dimension],
    pending: Sequence[tuple[_Open, Demand]],
    demands: Sequence[Demand],
    sizes: Sizes,
    limits: Limits,
) -> Proposal:
    """Return a rollup with `dimensions` and as many of the useful measures as fit."""
    fraction = sizes.fraction(dimensions)
    room = MAX_PARTS - len(dimensions)
    measures: frozenset[str] = frozenset()
    helped, saved_ms = [], 0.0
    for one, demand in pending:
        requirement = demand.requirement
        if (
            serves_all(dimensions, requirement.dimensions)
            and len(measures | requirement.measures) <= room
        ):
            saved = one.saved_ms(fraction, _edge_ms(dimensions, requirement.periods, sizes))
            if saved:
                measures |= requirement.measures
                helped.append(demand)
                saved_ms += saved
    # If an existing rollup of about the same size already meets a requirement, include that
    # requirement's measures. The existing rollup then becomes redundant and is dropped. While there
    # is memory to spare, also include the measures of requirements with fewer dimensions, because
    # users add filters to existing queries.
    joins = {*joins_of(one.column for one in dimensions)}
    for demand in demands:
        requirement, wider = demand.requirement, measures | demand.requirement.measures
        if (
            measures < wider
            and not bitmaps_in(wider)
            and len(wider) <= room
            and serves_all(dimensions, requirement.dimensions)
            and joins.issuperset(joins_of(chain(*map(attributes_in, wider - measures))))
        ):
            size = sizes.bytes(fraction, len(dimensions), wider)
            is_similar = sizes.fraction(requirement.dimensions) * MIN_SPEEDUP >= fraction
            if is_similar or size <= min(limits.spare_bytes, limits.bytes):
                measures = wider
    return Proposal(
        content=RollupRequirement(dimensions, measures),
        fraction=fraction,
        bytes=sizes.bytes(fraction, len(dimensions), measures),
        saved_ms=saved_ms,
        helped=tuple(helped),
    )
