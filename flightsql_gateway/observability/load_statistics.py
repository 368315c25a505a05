"""The recent load of this gateway: query counts, rates and latencies."""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.member import Gateway
from accel_dask.model.serving.activity import QuerySample, TenantLatency
from flightsql_gateway.observability.activity import RecentQueries
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.tenant_state import TenantStates

_WINDOW_SECONDS: Final = 10.0
_MAX_SAMPLES: Final = 5_000
_MAX_LATENCIES: Final = 32


class LoadStatistics:
    """Computes load statistics from receipts. Thread-safe."""

    def __init__(
        self,
        running: Callable[[], Sequence[QuerySample]] = tuple,
        tenants: TenantStates | None = None,
        flush: Callable[[], None] = lambda: None,
    ) -> None:
        """Create empty statistics.

        `flush` is called before each report, and must add the finished queries that are not yet
        recorded.
        """
        self._flush = flush
        self._running = running
        self._recent = RecentQueries(tenants=tenants)
        self._lock = threading.Lock()
        self._started_at = time.monotonic()
        self._started_ns = time.time_ns()
        self._queries = 0
        self._failed = 0
        self._samples: deque[tuple[float, str, float]] = deque(maxlen=_MAX_SAMPLES)

    def add(self, receipt: Receipt) -> None:
        """Record a finished query."""
        self._recent.add(receipt)
        with self._lock:
            self._queries += 1
            self._failed += receipt.has_failed
            self._samples.append((time.monotonic(), receipt.tenant, receipt.total_ms))

    def shown_in(self, record: Gateway) -> Gateway:
        """Return a copy of `record` with this gateway's statistics filled in.

        Totals count from startup. Rates and latencies cover the last 10 seconds.
        """
        self._flush()
        now = time.monotonic()
        with self._lock:
            recent = [sample for sample in self._samples if now - sample[0] <= _WINDOW_SECONDS]
            queries, failed = self._queries, self._failed
        seconds = max(min(_WINDOW_SECONDS, now - self._started_at), 0.1)
        if recent and len(recent) == _MAX_SAMPLES:
            seconds = max(now - recent[0][0], 0.1)
        times = sorted(total_ms for _, _, total_ms in recent)
        tenants = defaultdict(list)
        for _, tenant, total_ms in recent:
            tenants[tenant].append(total_ms)
        busiest = sorted(tenants, key=lambda tenant: -len(tenants[tenant]))[:_MAX_LATENCIES]
        return replace(
            record,
            started_ns=self._started_ns,
            queries=queries,
            failed=failed,
            queries_per_second=round(len(recent) / seconds, 2),
            p50_ms=round(quantile(times, 0.5), 2),
            p99_ms=round(quantile(times, 0.99), 2),
            per_tenant=tuple(
                (tenant, round(len(tenants[tenant]) / seconds, 2)) for tenant in sorted(tenants)
            ),
            latencies=tuple(_latency(tenant, sorted(tenants[tenant])) for tenant in busiest),
            activity=self._recent.activity(self._running()),
        )


def _latency(tenant: str, ordered: Sequence[float]) -> TenantLatency:
    return TenantLatency(
        tenant=tenant, p50_ms=quantile(ordered, 0.5), p99_ms=quantile(ordered, 0.99)
    )


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return a quantile of the sorted values, or 0 if there are no values.

    The `share` argument selects the quantile. For example, 0.5 selects the median.
    """
    return ordered[min(int(share * len(ordered)), len(ordered) - 1)] if ordered else 0.0
