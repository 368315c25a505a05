"""The Prometheus metrics of subscriptions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from flightsql_gateway.tenant_state import TenantLocal, TenantStates


@dataclass(slots=True)
class SubscriptionCounts:
    """The totals of one tenant. Only the HTTP server's event loop changes them."""

    open: int = 0
    bytes: int = 0
    updates: int = 0
    evaluations: int = 0
    dropped: int = 0


_FAMILIES: Final = (
    ("open", GaugeMetricFamily, "subscriptions", "Number of open subscriptions"),
    ("bytes", GaugeMetricFamily, "subscription_bytes", "Memory used by the tiles of subscriptions"),
    ("updates", CounterMetricFamily, "subscription_updates", "Number of update events sent"),
    (
        "evaluations",
        CounterMetricFamily,
        "subscription_evaluations",
        "Number of times that a tile was checked or run, for all of its subscribers together",
    ),
    (
        "dropped",
        CounterMetricFamily,
        "subscriptions_dropped",
        "Number of subscriptions that were closed because the client read too slowly",
    ),
)


class SubscriptionMetrics(Collector):
    """Reports the `SubscriptionCounts` of every tenant."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self.counts: Final = TenantLocal(tenants, lambda _: SubscriptionCounts())

    def collect(self) -> Iterator[Metric]:
        for field, kind, name, description in _FAMILIES:
            family = kind(f"accel_gateway_{name}", description, labels=("tenant",))
            for tenant, counts in self.counts.items():
                family.add_metric((tenant,), getattr(counts, field))
            yield family
