"""Adds up the needs that gateways report, and forecasts the queries with each need.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.rollup_needs import Demand, NeedCount, RollupLedger

HALF_LIFE_NS: Final = 3600 * 1_000_000_000
MAX_DEMANDS: Final = 512
_RECENT_DEMANDS: Final = 128
"""The number of most recent needs that a full ledger keeps, regardless of their cost."""
_MIN_DEMAND: Final = 0.05
"""The decayed query count below which a need is forgotten."""
_MAX_FORECAST: Final = 20
"""A need is expected to have at most this many times as many queries as it has had so far."""
_MAX_TILES: Final = 20
"""The number of different statements with one need that a single view of a dashboard may have."""
_SCAN_MS_PER_ROW: Final = 3e-6
"""The assumed cost of a scan if none has been reported."""


def with_counts(
    ledger: RollupLedger, counts: Sequence[NeedCount], rows: int, now_ns: int
) -> tuple[Demand, ...]:
    """Return the ledger's demands, decayed to `now_ns`, with `counts` added.

    `rows` is the number of rows in the dataset.
    """
    decay = 0.5 ** (max(0, now_ns - ledger.at_ns) / HALF_LIFE_NS)
    demands = {
        demand.need: replace(
            demand,
            queries=demand.queries * decay,
            assumed=demand.assumed * decay,
            firsts=demand.firsts * decay,
        )
        for demand in ledger.demands
        if demand.queries * decay >= _MIN_DEMAND
    }
    for count in counts:
        known = demands.pop(count.need, None) or Demand(count.need, 0.0, 0.0, since_ns=now_ns)
        scan_ms = known.scan_ms
        # If a rollup serves most of these queries, ignore the cost of the remaining scans. They are
        # untypical, for example because they cover short periods.
        if count.scans and (count.scans >= count.queries or not scan_ms):
            weight = known.queries if scan_ms else 0.0
            scan_ms = (scan_ms * weight + count.scan_cpu_ms) / (weight + count.scans)
        demands[count.need] = replace(
            known,
            queries=known.queries + count.queries,
            scan_ms=scan_ms,
            assumed=known.assumed + count.assumed,
            firsts=known.firsts + count.firsts,
        )
    return _trimmed(list(demands.values()), rows)


def _trimmed(demands: list[Demand], rows: int) -> tuple[Demand, ...]:
    if len(demands) <= MAX_DEMANDS:
        return tuple(demands)
    older = priced(demands, rows)[:-_RECENT_DEMANDS]
    older.sort(key=lambda demand: -(demand.queries + demand.assumed) * demand.scan_ms)
    dropped = {demand.need for demand in older[MAX_DEMANDS - _RECENT_DEMANDS :]}
    return tuple(demand for demand in demands if demand.need not in dropped)


def priced(demands: Sequence[Demand], rows: int) -> list[Demand]:
    """Return `demands` with each unknown scan cost replaced by an average.

    The cost is unknown if all queries with that need have read a rollup.
    """
    known = [demand.scan_ms for demand in demands if demand.scan_ms]
    usual = sum(known) / len(known) if known else rows * _SCAN_MS_PER_ROW
    return [demand if demand.scan_ms else replace(demand, scan_ms=usual) for demand in demands]


def first_queries(demand: Demand) -> float:
    """Return how many of the demand's queries may have come from a single view of a dashboard."""
    return min(_MAX_TILES, max(1.0, demand.firsts))


def expected(demand: Demand, now_ns: int, ignored: float) -> Demand:
    """Return `demand` with the number of queries that are expected within the next half-life.

    `ignored` is the number of past queries that do not count, because they may never be repeated.
    The count of a need that is younger than the half-life is extrapolated.
    """
    factor = min(_MAX_FORECAST, max(1.0, HALF_LIFE_NS / max(1, now_ns - demand.since_ns)))
    repeats = max(0.0, demand.queries + demand.assumed - ignored)
    return Demand(demand.need, repeats * factor, demand.scan_ms)
