"""Prometheus collectors that read the state of admission and of the fallback engines."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.fallback.engine_metrics import BUCKETS
from flightsql_gateway.pipeline.fallback.governor import Fallback

_GAUGES: Final = {
    "share": "Queries that a tenant may run at once in this gateway",
    "in_use": "Queries that run",
    "queued": "Queries that wait for a slot",
}


class SlotCollector(Collector):
    """Reads the slots when it is asked, so that queries need not count for it."""

    def __init__(self, admission: AdmissionController) -> None:
        self._admission = admission

    def collect(self) -> Iterator[Metric]:
        loads = self._admission.loads()
        for name, told in _GAUGES.items():
            gauge = GaugeMetricFamily(f"accel_gateway_{name}", told, labels=("tenant",))
            for load in loads:
                gauge.add_metric((load.tenant,), getattr(load, name))
            yield gauge
        shed = CounterMetricFamily(
            "accel_gateway_shed",
            "Queries refused because no slot was free",
            labels=("tenant", "reason"),
        )
        for (tenant, reason), count in sorted(self._admission.shed().items()):
            shed.add_metric((tenant, reason), count)
        yield shed


class FallbackCollector(Collector):
    """What tenants' queries at OLAP engines came to, read when it is asked."""

    def __init__(self, fallback: Fallback) -> None:
        self._fallback = fallback

    def collect(self) -> Iterator[Metric]:
        labels = ("tenant", "engine")
        queries = CounterMetricFamily(
            "accel_gateway_engine_queries", "Queries at engines", labels=(*labels, "outcome")
        )
        refused = CounterMetricFamily(
            "accel_gateway_engine_refused",
            "Queries not sent because the breaker was open",
            labels=labels,
        )
        running = GaugeMetricFamily(
            "accel_gateway_engine_running", "Queries that are at an engine", labels=labels
        )
        breaker = GaugeMetricFamily(
            "accel_gateway_engine_breaker_open",
            "1: the circuit breaker is open, and the engine is not asked",
            labels=labels,
        )
        seconds = HistogramMetricFamily(
            "accel_gateway_engine_seconds", "Time of a query at an engine", labels=labels
        )
        for engine in self._fallback.engines():
            of, counts = (engine.tenant, engine.name), engine.counts()
            for outcome, count in counts.outcomes:
                queries.add_metric((*of, outcome), count)
            refused.add_metric(of, counts.refused)
            running.add_metric(of, counts.running)
            breaker.add_metric(of, float(engine.state == "open"))
            below = [*accumulate(counts.histogram)]
            bounds = [*(str(bound) for bound in BUCKETS), "+Inf"]
            seconds.add_metric(of, list(zip(bounds, below, strict=True)), counts.seconds)
        yield from (queries, refused, running, breaker, seconds)
