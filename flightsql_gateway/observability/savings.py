"""Estimates the CPU time that a query saved by reading a rollup.

A query that reads a rollup does not scan the dataset. The cost of the avoided scan is estimated
from the scans that other queries ran.
"""

from __future__ import annotations

import re
import statistics
from typing import Final

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import BoundedCache, CacheBudget
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_BUDGET: Final = CacheBudget(entries=1024, bytes=512 * 1024)
_SAMPLES: Final = 8
_LITERAL: Final = re.compile(r"'[^']*'|[0-9]+")


_Rates = BoundedCache[int, tuple[float, ...]]
"""The CPU time per row of a tenant's latest scans.

Each scan is stored under two keys: a hash of its statement and a hash of its datasets.
"""


class RollupSavings:
    """Estimates how much CPU time rollups save, compared with measured scans. Not thread-safe."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self._tenants = TenantLocal(tenants, lambda _: _Rates(_BUDGET))

    def ran(self, plan: QueryPlan, cpu_ms: float) -> float:
        """Record a completed query, and return how many CPU milliseconds it saved by using rollups.

        The estimated cost of a scan is the number of rows in the query's shards times a cost per
        row. The cost per row is the median of recent scans for the same statement, ignoring
        literals. If there are no such scans, other aggregations on the same datasets are used. If
        there are none of those either, the result is 0.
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
