"""The recent load of this gateway: query counts, rates and latencies."""

from __future__ import annotations

import math
import threading
import time
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import accumulate
from operator import attrgetter
from typing import Final

from msgspec import Struct

from accel_dask.model.member import Gateway
from accel_dask.model.serving.activity import QuerySample, TenantLatency
from flightsql_gateway.observability.activity import RecentQueries
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.observability.reuse import CacheUsage, RecentReuse
from flightsql_gateway.tenant_state import TenantStates

_WINDOW_SECONDS: Final = 10.0
_MAX_SAMPLES: Final = 5_000
_MAX_LATENCIES: Final = 32
_REPEATS: Final = attrgetter("repeats")


class _Sample(Struct, gc=False):
    """The query duration from one receipt."""

    total_ms: float
    repeats: int
    tenant: str
    recorded_at: float


class LoadStatistics:
    """Computes load statistics from receipts. Thread-safe."""

    def __init__(
        self,
        running: Callable[[], Sequence[QuerySample]] = tuple,
        tenants: TenantStates | None = None,
        flush: Callable[[], None] = lambda: None,
        cache_usage: CacheUsage = lambda _: (0, 0, 0),
    ) -> None:
        """Create empty statistics.

        `flush` is called before each report. It must add any finished queries that are not recorded
        yet.
        """
        self._flush = flush
        self._running = running
        self._recent = RecentQueries(tenants=tenants)
        self._reuse = RecentReuse(cache_usage, tenants)
        self._lock = threading.Lock()
        self._started_at = time.monotonic()
        self._started_ns = time.time_ns()
        self._queries = 0
        self._failed = 0
        self._samples: deque[_Sample] = deque(maxlen=_MAX_SAMPLES)

    def add(self, receipt: Receipt) -> None:
        """Record a receipt. One receipt can represent several finished queries."""
        self._recent.add(receipt)
        self._reuse.add(receipt)
        with self._lock:
            self._queries += receipt.repeats
            self._failed += receipt.has_failed * receipt.repeats
            self._samples.append(
                _Sample(receipt.total_ms, receipt.repeats, receipt.tenant, time.monotonic())
            )

    def is_active(self, seconds: float) -> bool:
        """Return whether a query is running, or has finished within the last `seconds`."""
        self._flush()
        with self._lock:
            finished_at = self._samples[-1].recorded_at if self._samples else -math.inf
        return time.monotonic() - finished_at < seconds or bool(self._running())

    def shown_in(self, record: Gateway) -> Gateway:
        """Return a copy of `record` with this gateway's statistics filled in.

        Totals cover the time since startup. Rates and latencies cover the last 10 seconds.
        """
        self._flush()
        now = time.monotonic()
        with self._lock:
            recent = [one for one in self._samples if now - one.recorded_at <= _WINDOW_SECONDS]
            queries, failed = self._queries, self._failed
        seconds = max(min(_WINDOW_SECONDS, now - self._started_at), 0.1)
        if recent and len(recent) == _MAX_SAMPLES:
            seconds = max(now - recent[0].recorded_at, 0.1)
        recent.sort(key=attrgetter("total_ms"))
        tenants = defaultdict(list)
        for sample in recent:
            tenants[sample.tenant].append(sample)
        counts = {tenant: sum(map(_REPEATS, own)) for tenant, own in tenants.items()}
        busiest = sorted(counts, key=lambda tenant: -counts[tenant])[:_MAX_LATENCIES]
        return replace(
            record,
            started_ns=self._started_ns,
            queries=queries,
            failed=failed,
            queries_per_second=round(sum(counts.values()) / seconds, 2),
            p50_ms=round(_quantile_ms(recent, 0.5), 2),
            p99_ms=round(_quantile_ms(recent, 0.99), 2),
            per_tenant=tuple(
                (tenant, round(counts[tenant] / seconds, 2)) for tenant in sorted(tenants)
            ),
            latencies=tuple(_latency(tenant, tenants[tenant]) for tenant in busiest),
            reuse=self._reuse.current(),
            activity=self._recent.activity(self._running()),
        )


def _latency(tenant: str, ordered: Sequence[_Sample]) -> TenantLatency:
    return TenantLatency(
        tenant=tenant, p50_ms=_quantile_ms(ordered, 0.5), p99_ms=_quantile_ms(ordered, 0.99)
    )


def _quantile_ms(ordered: Sequence[_Sample], share: float) -> float:
    """Return a quantile of the durations in `ordered`. Each sample counts `repeats` times."""
    if not ordered:
        return 0.0
    totals = list(accumulate(map(_REPEATS, ordered)))
    return ordered[bisect_right(totals, int(share * totals[-1]))].total_ms


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return a quantile of the sorted values, or 0 if there are no values.

    The `share` argument selects the quantile. For example, 0.5 selects the median.
    """
    return ordered[min(int(share * len(ordered)), len(ordered) - 1)] if ordered else 0.0
