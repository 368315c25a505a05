"""Counts each tenant's recent queries that used the result cache or a rollup."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.model.serving.activity import RECENT_MINUTES, TenantReuse
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

CacheUsage = Callable[[TenantId], tuple[int, int, int]]
"""A function that describes a tenant's result cache. It returns the number of entries, the size and
the budget.
"""

_MAX_TENANTS: Final = 32
_SAVED: Final = "saved_cpu_ms"

_Minute = defaultdict[str, float]
"""One minute's totals: the number of queries for each kind of reuse, and the CPU time saved."""


class RecentReuse:
    """The reuse statistics of the last few minutes. Thread-safe."""

    def __init__(
        self,
        usage: CacheUsage,
        tenants: TenantStates | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._usage = usage
        self._clock = clock
        self._lock = threading.Lock()
        self._minutes = TenantLocal[dict[int, _Minute]](tenants, lambda _: {})

    def add(self, receipt: Receipt) -> None:
        """Count the queries that a receipt represents, if they read a dataset and succeeded."""
        if not receipt.reuse or receipt.outcome != "OK":
            return
        with self._lock:
            now, minutes = int(self._clock() // 60), self._minutes[TenantId(receipt.tenant)]
            if now not in minutes:
                for expired in [at for at in minutes if at < now - RECENT_MINUTES]:
                    del minutes[expired]
                minutes[now] = defaultdict(float)
            minutes[now][receipt.reuse] += receipt.repeats
            minutes[now][_SAVED] += receipt.saved_cpu_ms * receipt.repeats

    def current(self) -> tuple[TenantReuse, ...]:
        """Return the statistics of the busiest tenants.

        Tenants that have neither recent queries nor cached results are omitted.
        """
        rows = (self._of(tenant, minutes) for tenant, minutes in self._minutes.items())
        active = (row for row in rows if row.queries or row.cache_entries)
        return tuple(sorted(active, key=lambda row: -row.queries)[:_MAX_TENANTS])

    def _of(self, tenant: TenantId, minutes: dict[int, _Minute]) -> TenantReuse:
        oldest = int(self._clock() // 60) - RECENT_MINUTES
        with self._lock:
            hits, rollups, scans, saved_ms = (
                sum(minute[name] for at, minute in minutes.items() if at >= oldest)
                for name in ("hit", "rollup", "scan", _SAVED)
            )
        entries, size, budget = self._usage(tenant)
        return TenantReuse(
            tenant=tenant,
            hits=int(hits),
            rollups=int(rollups),
            scans=int(scans),
            saved_cpu_seconds=round(saved_ms / 1000, 3),
            cache_entries=entries,
            cache_bytes=size,
            cache_budget_bytes=budget,
        )
