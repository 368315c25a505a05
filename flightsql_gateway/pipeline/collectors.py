"""Prometheus collectors for admission control, result caches and fallback engines."""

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
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.upkeep.verification import Verifier
from flightsql_gateway.pipeline.upkeep.warming import Warmer

_GAUGES: Final = {
    "share": "Number of concurrent queries that the tenant can run in this gateway",
    "in_use": "Number of running queries",
    "queued": "Number of queries waiting for a slot",
}
_CACHE_GAUGES: Final = {
    "entries": "Number of entries in the tenant's result cache",
    "bytes": "Size of the tenant's result cache",
    "budget_bytes": "Maximum size of the tenant's result cache",
}
"""The gauges of a result cache. Their order matches the fields of `Usage`."""


class SlotCollector(Collector):
    """A Prometheus collector for the numbers of running, waiting and rejected queries."""

    def __init__(self, admission: AdmissionController) -> None:
        self._admission = admission

    def collect(self) -> Iterator[Metric]:
        loads = self._admission.loads()
        for name, description in _GAUGES.items():
            gauge = GaugeMetricFamily(f"accel_gateway_{name}", description, labels=("tenant",))
            for load in loads:
                gauge.add_metric((load.tenant,), getattr(load, name))
            yield gauge
        shed = CounterMetricFamily(
            "accel_gateway_shed",
            "Number of queries rejected because no slot was free",
            labels=("tenant", "reason"),
        )
        for (tenant, reason), count in sorted(self._admission.shed().items()):
            shed.add_metric((tenant, reason), count)
        yield shed


class ResultCacheCollector(Collector):
    """Reads the sizes of the result caches at scrape time. Empty caches are not listed."""

    def __init__(self, results: ResultCache) -> None:
        self._results = results

    def collect(self) -> Iterator[Metric]:
        usages = {tenant: self._results.usage(tenant) for tenant in self._results.tenants()}
        for index, (name, description) in enumerate(_CACHE_GAUGES.items()):
            gauge = GaugeMetricFamily(
                f"accel_gateway_result_cache_{name}", description, labels=("tenant",)
            )
            for tenant, usage in usages.items():
                gauge.add_metric((tenant,), usage[index])
            yield gauge


class UpkeepCollector(Collector):
    """A Prometheus collector for the outcomes of cache warming and result verification."""

    def __init__(self, warmer: Warmer, verifier: Verifier) -> None:
        self._warmer = warmer
        self._verifier = verifier

    def collect(self) -> Iterator[Metric]:
        warmed = CounterMetricFamily(
            "accel_gateway_warmed_results",
            "Number of popular results that were recomputed, unchanged, skipped or failed when "
            "their datasets switched to new epochs or executors. The outcome is bug if an internal "
            "check failed",
            labels=("tenant", "outcome"),
        )
        for tenant, counts in self._warmer.counts.items():
            for outcome, count in dict(counts).items():
                warmed.add_metric((tenant, outcome), count)
        verified = CounterMetricFamily(
            "accel_gateway_verifications",
            "Number of cached results and rollup results that were sampled for comparison with "
            "the rows. The outcome is match, mismatch or skipped, or bug if an internal check "
            "failed",
            labels=("tenant", "kind", "outcome"),
        )
        for labels, count in self._verifier.counts().items():
            verified.add_metric(labels, count)
        yield from (warmed, verified)


class FallbackCollector(Collector):
    """Reads the statistics of the fallback engines at scrape time."""

    def __init__(self, fallback: Fallback) -> None:
        self._fallback = fallback

    def collect(self) -> Iterator[Metric]:
        labels = ("tenant", "engine")
        queries = CounterMetricFamily(
            "accel_gateway_engine_queries",
            "Number of queries sent to the fallback engine",
            labels=(*labels, "outcome"),
        )
        refused = CounterMetricFamily(
            "accel_gateway_engine_refused",
            "Number of fallback queries rejected because the circuit breaker was open",
            labels=labels,
        )
        running = GaugeMetricFamily(
            "accel_gateway_engine_running",
            "Number of queries running on the fallback engine",
            labels=labels,
        )
        breaker = GaugeMetricFamily(
            "accel_gateway_engine_breaker_open",
            "1 if the circuit breaker is open and blocks queries to the fallback engine, "
            "otherwise 0",
            labels=labels,
        )
        seconds = HistogramMetricFamily(
            "accel_gateway_engine_seconds",
            "Duration of queries on the fallback engine",
            labels=labels,
        )
        for engine in self._fallback.engines():
            key, counts = (engine.tenant, engine.name), engine.counts()
            for outcome, count in counts.outcomes:
                queries.add_metric((*key, outcome), count)
            refused.add_metric(key, counts.refused)
            running.add_metric(key, counts.running)
            breaker.add_metric(key, float(engine.state == "open"))
            cumulative = [*accumulate(counts.histogram)]
            bounds = [*(str(bound) for bound in BUCKETS), "+Inf"]
            seconds.add_metric(key, list(zip(bounds, cumulative, strict=True)), counts.seconds)
        yield from (queries, refused, running, breaker, seconds)
