"""Estimates the CPU time that a query saved by reading a rollup.

The scan that a rollup replaces is not run, so its cost is extrapolated from scans that were.
"""

from __future__ import annotations

import re
import statistics
from typing import Final

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql_text.cache import BoundedCache, CacheBudget
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_BUDGET: Final = CacheBudget(entries=1024, bytes=512 * 1024)
_SAMPLES: Final = 8
_LITERAL: Final = re.compile(r"'[^']*'|[0-9]+")


_Rates = BoundedCache[int, tuple[float, ...]]
"""The CPU time per row of a tenant's latest scans, by a hash of their statement or datasets."""


class RollupSavings:
    """Learns the cost of scans, and compares rollup queries with it. Not thread-safe."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self._tenants = TenantLocal(tenants, lambda _: _Rates(_BUDGET))

    def ran(self, plan: QueryPlan, cpu_ms: float) -> float:
        """Record a completed query, and return the CPU time in milliseconds that rollups saved.

        The cost of a scan is the number of rows in the query's shards times a median CPU time per
        row. The median is that of the latest scans that differ from the query only in literals. If
        there are none, it is that of the latest aggregating scans of the same datasets. If there
        are none of these either, the result is 0.
        """
        is_rollup = any(used.rollup for used in plan.datasets)
        if not is_rollup and not _is_comparable(plan):
            return 0.0
        if not (rows := _rows_of(plan)):
            return 0.0
        rates = self._tenants[plan.tenant]
        statement = hash(_LITERAL.sub("", plan.sql))
        datasets = hash(tuple(used.dataset_id for used in plan.datasets))
        if is_rollup:
            rate = statistics.median_low(rates.get(statement) or rates.get(datasets) or [0.0])
            return max(0.0, rate * rows - cpu_ms)
        for key in (statement, datasets):
            rates.put(key, (*(rates.get(key) or ()), cpu_ms / rows)[-_SAMPLES:])
        return 0.0


def _is_comparable(plan: QueryPlan) -> bool:
    """Return whether `plan` aggregates rows that are in memory."""
    is_aggregate = any(word in plan.verdict.shape for word in ("aggregate", "group by", "distinct"))
    return is_aggregate and not any(used.cold_shards for used in plan.datasets)


def _rows_of(plan: QueryPlan) -> int:
    """Return the number of rows in the shards that remain after pruning."""
    read = {shard for used in plan.datasets for shard in used.content}
    shards = (shard for route in plan.routes for shard in route.shards)
    return sum(shard.rows or 0 for shard in shards if shard.shard_id in read)
