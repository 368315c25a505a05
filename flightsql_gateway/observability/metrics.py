"""A gateway's Prometheus metrics. They are served only if a port is configured for them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate

from prometheus_client import CollectorRegistry
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from accel_dask.model.principal import Principal
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_BUCKETS = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10)


@dataclass(slots=True)
class _Counters:
    """The totals of one tenant."""

    outcomes: dict[str, int] = field(default_factory=dict)
    buckets: list[int] = field(default_factory=lambda: [0] * (len(_BUCKETS) + 1))
    seconds: float = 0.0
    rows: int = 0
    reuse: dict[str, int] = field(default_factory=lambda: {"hit": 0, "rollup": 0, "scan": 0})
    saved_cpu_seconds: float = 0.0
    shared: int = 0


class Metrics(Collector):
    """The Prometheus metrics of finished queries.

    The same endpoint also serves the metrics of other collectors.
    """

    def __init__(
        self,
        collectors: Iterable[Collector] = (),
        flush: Callable[[], None] = lambda: None,
        tenants: TenantStates | None = None,
    ) -> None:
        """Create the metrics.

        `flush` is called before each scrape. It must add any finished queries that are not counted
        yet.
        """
        self._flush = flush
        self._counters = TenantLocal(tenants, lambda _: _Counters())
        self.registry = CollectorRegistry()
        for collector in (self, *collectors):
            self.registry.register(collector)

    def observe(self, principal: Principal, receipt: Receipt) -> None:
        """Add a receipt to the metrics. One receipt can represent several queries.

        Only one thread at a time may call this method.
        """
        counters, seconds = self._counters[principal.tenant], receipt.total_ms / 1000
        count = receipt.repeats
        counters.outcomes[receipt.outcome] = counters.outcomes.get(receipt.outcome, 0) + count
        counters.buckets[bisect_left(_BUCKETS, seconds)] += count
        counters.seconds += seconds * count
        counters.rows += receipt.rows * count
        if receipt.reuse and receipt.outcome == "OK":
            counters.reuse[receipt.reuse] += count
            counters.saved_cpu_seconds += receipt.saved_cpu_ms / 1000 * count
            counters.shared += receipt.shared_by > 0

    def collect(self) -> Iterator[Metric]:
        self._flush()
        queries = CounterMetricFamily(
            "accel_gateway_queries",
            "Number of finished or rejected statements",
            labels=("tenant", "outcome"),
        )
        seconds = HistogramMetricFamily(
            "accel_gateway_query_seconds",
            "Time from the arrival of a statement to the end of its result",
            labels=("tenant",),
        )
        rows = CounterMetricFamily(
            "accel_gateway_rows", "Number of result rows sent to clients", labels=("tenant",)
        )
        reuse = CounterMetricFamily(
            "accel_gateway_reuse_queries",
            "Number of successful queries whose result came from the result cache (hit), from a "
            "rollup (rollup) or from a dataset's rows (scan)",
            labels=("tenant", "reuse"),
        )
        saved = CounterMetricFamily(
            "accel_gateway_result_cache_saved_cpu_seconds",
            "CPU time that the results of all cache hits originally took to compute",
            labels=("tenant",),
        )
        shared = CounterMetricFamily(
            "accel_gateway_shared_scan_queries",
            "Number of successful queries whose result came from a scan shared with other tiles",
            labels=("tenant",),
        )
        bounds = [*(str(float(bound)) for bound in _BUCKETS), "+Inf"]
        for tenant, counters in self._counters.items():
            for outcome, count in counters.outcomes.copy().items():
                queries.add_metric((tenant, outcome), count)
            cumulative = list(zip(bounds, accumulate(counters.buckets), strict=True))
            seconds.add_metric((tenant,), cumulative, counters.seconds)
            rows.add_metric((tenant,), counters.rows)
            for kind, count in counters.reuse.items():
                reuse.add_metric((tenant, kind), count)
            saved.add_metric((tenant,), counters.saved_cpu_seconds)
            shared.add_metric((tenant,), counters.shared)
        yield from (queries, seconds, rows, reuse, saved, shared)


class CountdownCollector(Collector):
    """Reports how long the gateway can continue to serve without the metastore."""

    def __init__(self, seconds_left: Callable[[], float]) -> None:
        self._seconds_left = seconds_left

    def collect(self) -> Iterator[Metric]:
        yield GaugeMetricFamily(
            "accel_gateway_serving_seconds_left",
            "Time until the gateway stops serving if it receives no response from the metastore",
            value=self._seconds_left(),
        )
