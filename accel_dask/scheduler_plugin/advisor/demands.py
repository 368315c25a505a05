"""Counts the queries that each possible rollup could answer, and forecasts future counts.

A *requirement* is the set of dimensions and measures that a rollup must have to answer a query.
Gateways report how many queries had each requirement. A *demand* is a requirement together with its
query count.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.datasets.measures.bitmaps import Bitmap, bitmaps_in
from accel_dask.model.rollup_workload import (
    Demand,
    RequirementCount,
    RollupLedger,
    RollupRequirement,
    fitting_count,
)

HALF_LIFE_NS: Final = 3600 * 1_000_000_000
MAX_DEMANDS: Final = 512
"""The most entries in a ledger; see `RollupRequirement.entries`."""
_RECENT_DEMANDS: Final = 128
"""The number of most recent demands that are kept when a ledger exceeds `MAX_DEMANDS`.

Of the older demands, only those whose queries cost the most in total are kept.
"""
_MIN_DEMAND: Final = 0.05
"""A demand is removed from the ledger when its query count has decayed below this value."""
_MAX_FORECAST: Final = 20
"""The maximum ratio of a demand's predicted query count to its query count so far."""
_MAX_TILES: Final = 20
"""The assumed maximum number of a dashboard's tiles that need the same rollup contents.

Each tile sends a different statement when the dashboard is opened.
"""
_SCAN_MS_PER_ROW: Final = 3e-6
"""The assumed cost of scanning one row. It is used if no scan cost has been reported."""


def with_counts(
    ledger: RollupLedger, counts: Sequence[RequirementCount], rows: int, now_ns: int
) -> tuple[Demand, ...]:
    """Decay the ledger's demands to the time `now_ns`, add `counts`, and return the result.

    `rows` is the number of rows in the dataset.
    """
    decay = 0.5 ** (max(0, now_ns - ledger.at_ns) / HALF_LIFE_NS)
    current = _with_bounds_of(counts)
    demands = {
        requirement: replace(
            demand,
            requirement=requirement,
            queries=demand.queries * decay,
            assumed=demand.assumed * decay,
            firsts=demand.firsts * decay,
        )
        for demand in ledger.demands
        if demand.queries * decay >= _MIN_DEMAND
        for requirement in [current(demand.requirement)]
    }
    for count in counts:
        requirement = current(count.requirement)
        known = demands.pop(requirement, None) or Demand(requirement, 0.0, 0.0, since_ns=now_ns)
        scan_ms = known.scan_ms
        # If a rollup serves most of these queries, ignore the cost of the remaining scans. Those
        # scans are atypical, for example because they cover short periods.
        if count.scans and (count.scans >= count.queries or not scan_ms):
            weight = known.queries if scan_ms else 0.0
            scan_ms = (scan_ms * weight + count.scan_cpu_ms) / (weight + count.scans)
        demands[requirement] = replace(
            known,
            queries=known.queries + count.queries,
            scan_ms=scan_ms,
            assumed=known.assumed + count.assumed,
            firsts=known.firsts + count.firsts,
        )
    return _trimmed(list(demands.values()), rows)


def _with_bounds_of(
    counts: Sequence[RequirementCount],
) -> Callable[[RollupRequirement], RollupRequirement]:
    """Return a function that gives each bitmap the bounds that its key has in `counts`.

    Once a key has grown, a bitmap with its earlier bounds cannot be built.
    """

    def bounded(requirement: RollupRequirement) -> list[tuple[str, Bitmap]]:
        return [pair for pair in bitmaps_in(requirement.measures).items() if pair[1].values]

    reported = (pair for count in counts for pair in bounded(count.requirement))
    latest = {one.argument: text for text, one in sorted(reported, key=lambda x: x[1].values.stop)}

    def current(requirement: RollupRequirement) -> RollupRequirement:
        moved = {text: latest.get(one.argument, text) for text, one in bounded(requirement)}
        measures = requirement.measures.difference(moved).union(moved.values())
        return replace(requirement, measures=measures) if moved else requirement

    return current


def _trimmed(demands: list[Demand], rows: int) -> tuple[Demand, ...]:
    if sum(demand.requirement.entries for demand in demands) <= MAX_DEMANDS:
        return tuple(demands)
    recent = fitting_count((demand.requirement for demand in reversed(demands)), _RECENT_DEMANDS)
    older = priced(demands, rows)[: len(demands) - recent]
    older.sort(key=lambda demand: -(demand.queries + demand.assumed) * demand.scan_ms)
    kept = fitting_count((demand.requirement for demand in older), MAX_DEMANDS - _RECENT_DEMANDS)
    dropped = {demand.requirement for demand in older[kept:]}
    return tuple(demand for demand in demands if demand.requirement not in dropped)


def priced(demands: Sequence[Demand], rows: int) -> list[Demand]:
    """Return `demands` with each unknown scan cost replaced by an average.

    A demand's scan cost is unknown if all of its queries have read a rollup instead of scanning the
    dataset's rows.
    """
    known = [demand.scan_ms for demand in demands if demand.scan_ms]
    usual = sum(known) / len(known) if known else rows * _SCAN_MS_PER_ROW
    return [demand if demand.scan_ms else replace(demand, scan_ms=usual) for demand in demands]


def first_queries(demand: Demand) -> float:
    """Estimate how many of the demand's queries could come from opening one dashboard once.

    These queries are no evidence that more such queries will follow.
    """
    return min(_MAX_TILES, max(1.0, demand.firsts))


def expected(demand: Demand, now_ns: int, ignored: float) -> Demand:
    """Return `demand` with its query count replaced by a forecast for the next `HALF_LIFE_NS`.

    `ignored` is the number of past queries to leave out, because they might never be repeated. If
    the demand was first reported less than `HALF_LIFE_NS` ago, its count is extrapolated to that
    length of time.
    """
    factor = min(_MAX_FORECAST, max(1.0, HALF_LIFE_NS / max(1, now_ns - demand.since_ns)))
    repeats = max(0.0, demand.queries + demand.assumed - ignored)
    return Demand(demand.requirement, repeats * factor, demand.scan_ms)
