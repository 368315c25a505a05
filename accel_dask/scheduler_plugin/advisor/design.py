"""Merges the needs of many queries into the one rollup that is most worth adding.

Both the master and `accel-dask suggest` call `propose` repeatedly. The cost of a query is assumed
to be a constant plus a part that is proportional to the rows that it reads.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from accel_dask.model.datasets.rollup import MAX_PARTS, Dimension
from accel_dask.model.rollup_needs import Demand, Need, merged, serves, serves_all
from accel_dask.scheduler_plugin.advisor.sizes import Sizes, is_time

CONSTANT_MS: Final = 1.0
"""The part of a query's cost that no rollup can save. A query needs no further rollup once the rest
of its cost is below this value.
"""
_MIN_SPEEDUP: Final = 2
"""A new rollup helps a query only if it reduces the rows read by at least this factor."""
_SEEDS: Final = 6
_MAX_GROUPS: Final = 128


class Available(NamedTuple):
    """A rollup that exists or is being built."""

    content: Need
    fraction: float
    """The rollup's rows divided by the dataset's rows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits within which a new rollup must stay."""

    fraction: float
    """The maximum number of rows, as a fraction of the dataset's rows."""
    bytes: float
    slot_bytes: float
    """The cost, in bytes, of using up one of the few rollups that a dataset may have. It is added
    to the size of each candidate, so that one wide rollup is preferred to many tiny ones.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A rollup that could be added, with its estimated size and benefit."""

    content: Need
    fraction: float
    bytes: int
    saved_ms: float
    helped: tuple[Demand, ...]
    """The needs whose queries would read the rollup."""

    @property
    def queries(self) -> float:
        return sum(demand.queries for demand in self.helped)


class _Open(NamedTuple):
    """A group of queries (`Demand`), with the fraction of the dataset's rows that they read now."""

    demand: Demand
    fraction: float
    full_ms: float
    """The total row-dependent cost of these queries if they read no rollup."""

    def saved_ms(self, fraction: float) -> float:
        return _saved(self.full_ms, self.fraction, fraction)


def covers(content: Need, need: Need) -> bool:
    """Return whether a rollup that contains `content` meets `need`."""
    return need.measures <= content.measures and serves_all(content.dimensions, need.dimensions)


def contributions(demands: Iterable[Demand], rollups: Sequence[Available]) -> list[float]:
    """Return the CPU time that each rollup saves for `demands`, given the other rollups."""
    saved = [0.0] * len(rollups)
    for demand in demands:
        usable = sorted(
            (rollup.fraction, number)
            for number, rollup in enumerate(rollups)
            if covers(rollup.content, demand.need)
        )
        if usable:
            otherwise = usable[1][0] if len(usable) > 1 else 1.0
            saved[usable[0][1]] += (
                demand.queries * _variable_ms(demand) * (otherwise - usable[0][0])
            )
    return saved


def propose(
    demands: Sequence[Demand],
    rollups: Sequence[Available],
    sizes: Sizes,
    limits: Limits,
    is_allowed: Callable[[Proposal], bool] = lambda _: True,
) -> Proposal | None:
    """Return the rollup that saves the most CPU time per byte, given the existing `rollups`.

    Return None if no rollup within `limits` would help any query.
    """
    pending = []
    for demand in demands:
        usable = (rollup.fraction for rollup in rollups if covers(rollup.content, demand.need))
        fraction = min(usable, default=1.0)
        one = _Open(demand, fraction, demand.queries * _variable_ms(demand))
        smallest = sizes.fraction(demand.need.dimensions)
        is_slow = _variable_ms(demand) * fraction >= CONSTANT_MS
        if is_slow and smallest <= limits.fraction and one.saved_ms(smallest):
            pending.append(one)
    pending.sort(key=lambda one: -one.full_ms * one.fraction)
    proposals = (
        _filled(dimensions, pending, demands, sizes)
        for dimensions in dict.fromkeys(_dimension_sets(pending, sizes, limits))
    )
    return max(
        (one for one in proposals if one.helped and one.bytes <= limits.bytes and is_allowed(one)),
        key=lambda one: one.saved_ms / (one.bytes + limits.slot_bytes),
        default=None,
    )


def in_order(dimensions: Iterable[Dimension], sizes: Sizes) -> tuple[str, ...]:
    """Return `dimensions` as SQL, with time first.

    A rollup is sorted by its dimensions, so a query on a period then skips most of its rows.
    """
    times = {column.name for column in sizes.columns if is_time(column)}
    return tuple(map(str, sorted(dimensions, key=lambda d: (d.column not in times, d.column))))


def _variable_ms(demand: Demand) -> float:
    return max(0.0, demand.scan_ms - CONSTANT_MS)


def _saved(full_ms: float, before: float, after: float) -> float:
    return full_ms * (before - after) if after * _MIN_SPEEDUP <= before else 0.0


def _dimension_sets(
    pending: Sequence[_Open], sizes: Sizes, limits: Limits
) -> Iterator[frozenset[Dimension]]:
    """Yield the dimensions of the candidate rollups.

    A candidate starts with the dimensions of one of the most expensive needs. Adding the dimensions
    of another need makes the rollup larger. They are added if the queries with that need gain more
    time than the candidate's other queries lose.
    """
    costs: dict[tuple[frozenset[Dimension], float], float] = defaultdict(float)
    for one in pending:
        costs[one.demand.need.dimensions, one.fraction] += one.full_ms
    groups = sorted(costs, key=lambda group: -costs[group] * group[1])[:_MAX_GROUPS]
    wanted = list(dict.fromkeys(dimensions for dimensions, _ in groups))
    # Sets of dimensions are compared as bit masks, because this is the innermost loop.
    bits = {dimension: 1 << n for n, dimension in enumerate(frozenset().union(*wanted))}
    masks = [(sum(bits[d] for d in group[0]), costs[group], group[1]) for group in groups]
    dates = {column.name for column in sizes.columns if column.type == "DATE"}
    served: dict[Dimension, int] = {}
    savings: dict[frozenset[Dimension], float] = {}

    def saved_by(dimensions: frozenset[Dimension]) -> float:
        fraction = sizes.fraction(dimensions)
        if fraction > limits.fraction or len(dimensions) > MAX_PARTS // 2:
            return 0.0
        if dimensions not in savings:
            for own in dimensions - served.keys():
                served[own] = sum(bit for other, bit in bits.items() if serves(own, other))
            lacking = ~sum(served[own] for own in dimensions)
            savings[dimensions] = sum(
                _saved(ms, before, fraction) for mask, ms, before in masks if not mask & lacking
            )
        return savings[dimensions]

    for seed in wanted[:_SEEDS]:
        grown = seed
        yield grown
        for other in wanted:
            if saved_by(wider := merged(grown, other, dates)) > saved_by(grown):
                grown = wider
                yield grown


def _filled(
    dimensions: frozenset[Dimension],
    pending: Sequence[_Open],
    demands: Sequence[Demand],
    sizes: Sizes,
) -> Proposal:
    """Return a rollup with `dimensions` and as many of the useful measures as fit."""
    fraction = sizes.fraction(dimensions)
    room = MAX_PARTS - len(dimensions)
    measures: frozenset[str] = frozenset()
    helped = []
    for one in pending:
        need = one.demand.need
        fits = len(measures | need.measures) <= room
        if fits and one.saved_ms(fraction) and serves_all(dimensions, need.dimensions):
            measures |= need.measures
            helped.append(one)
    # Include the measures of needs that are already met by a rollup of about the same size. That
    # rollup then becomes redundant and is dropped.
    for demand in demands:
        need = demand.need
        if (
            not need.measures <= measures
            and len(measures | need.measures) <= room
            and sizes.fraction(need.dimensions) * _MIN_SPEEDUP >= fraction
            and serves_all(dimensions, need.dimensions)
        ):
            measures |= need.measures
    return Proposal(
        content=Need(dimensions, measures),
        fraction=fraction,
        bytes=sizes.bytes(fraction, len(dimensions), len(measures)),
        saved_ms=sum(one.saved_ms(fraction) for one in helped),
        helped=tuple(one.demand for one in helped),
    )
