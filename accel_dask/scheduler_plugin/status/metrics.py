"""The master's Prometheus metrics, exposed on the scheduler's `/metrics` endpoint."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    GatewayRow,
    HostRow,
    Summary,
)

_Sample = tuple[tuple[str, ...], float]


class AccelCollector(Collector):
    """Computes gauges from the status summary at each scrape."""

    def __init__(self, summary: Callable[[], Summary]) -> None:
        self._summary = summary

    def describe(self) -> list[Metric]:
        """Return an empty list of metric descriptions.

        Without this method, Prometheus would call `collect` at registration, before a summary
        exists.
        """
        return []

    def collect(self) -> Iterator[Metric]:
        state = self._summary()
        is_leader = state.master is not None and state.master.is_leader
        yield _scalar("accel_master_is_leader", "1 if this master is the leader, else 0", is_leader)
        yield _scalar(
            "accel_view_revision", "Latest metastore revision seen by this master", state.revision
        )
        yield _gauge(
            "accel_condition",
            "Number of problems that accel-dask status reports for the subject. The series is "
            "absent if there is none",
            Counter((one.code, one.severity.value, one.subject) for one in state.problems).items(),
            ("code", "severity", "subject"),
        )
        yield from _datasets(state.datasets)
        yield _gauge(
            "accel_epochs",
            "Number of epochs by state",
            Counter((row.tenant, row.dataset, row.state) for row in state.epochs).items(),
            ("tenant", "dataset", "state"),
        )
        yield _scalar(
            "accel_publish_requests", "Number of pending publish requests", len(state.requests)
        )
        yield from _hosts(state.hosts)
        yield _scalar(
            "accel_hosts_desired",
            "Number of hosts that the datasets and queries need, for autoscalers",
            state.master.desired_hosts if state.master else 0,
        )
        yield _gauge(
            "accel_executors",
            "Number of executors by state",
            Counter((row.tenant, row.host, row.state) for row in state.executors).items(),
            ("tenant", "host", "state"),
        )
        yield from _gateways(state.gateways)
        yield _gauge(
            "accel_tenant_queries_per_second",
            "Queries per second of the tenant across all gateways",
            (((tenant,), rate) for tenant, rate in state.queries_per_second.items()),
            ("tenant",),
        )


def _gauge(name: str, text: str, samples: Iterable[_Sample], labels: Sequence[str]) -> Metric:
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in samples:
        family.add_metric(values, float(value))
    return family


def _scalar(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=float(value))


def _datasets(rows: Sequence[DatasetRow]) -> Iterator[Metric]:
    def gauge(name: str, text: str, value: Callable[[DatasetRow], float | None]) -> Metric:
        samples = (((row.tenant, row.dataset), value(row) or 0) for row in rows)
        return _gauge(f"accel_dataset_{name}", text, samples, ("tenant", "dataset"))

    yield gauge("epoch", "Number of the serving epoch, or 0 if there is none", lambda r: r.epoch)
    yield gauge("rows", "Number of rows in the serving epoch", lambda r: r.rows)
    yield gauge(
        "bytes",
        "Size of the serving epoch's shard files, counting one replica of each",
        lambda r: r.bytes,
    )
    yield gauge("missing_replicas", "Number of missing replicas", lambda r: r.missing_replicas)
    yield gauge(
        "snapshot_rejected",
        "1 if the newest snapshot failed a check and is not served, else 0",
        lambda r: r.failure is not None and r.failure.is_rejected,
    )
    yield gauge("age_seconds", "Time since the epoch began serving", lambda r: r.since_seconds)
    yield gauge(
        "data_age_seconds",
        "Time since the source committed the served snapshot",
        lambda r: r.data_seconds,
    )
    yield gauge(
        "staleness_seconds",
        "How long newer data has been waiting to be served, or 0 if there is none",
        lambda r: r.stale_seconds,
    )
    yield gauge(
        "max_staleness_seconds",
        "The dataset's max_staleness setting",
        lambda r: r.max_staleness_seconds,
    )


def _hosts(rows: Sequence[HostRow]) -> Iterator[Metric]:
    def gauge(name: str, text: str, value: Callable[[HostRow], float]) -> Metric:
        return _gauge(f"accel_host_{name}", text, (((r.host,), value(r)) for r in rows), ("host",))

    yield _scalar("accel_hosts", "Number of live hosts", len(rows))
    yield _gauge(
        "accel_host_enforcement",
        "Always 1. The label names the mechanism that enforces budgets on the host",
        (((row.host, row.enforcement), 1) for row in rows),
        ("host", "enforcement"),
    )
    yield _gauge(
        "accel_host_isolation",
        "Always 1. The label names the mechanism that isolates executors on the host",
        (((row.host, row.isolation), 1) for row in rows),
        ("host", "isolation"),
    )
    yield gauge("memory_bytes", "Memory for shard files and executors", lambda r: r.memory_bytes)
    yield gauge("shard_bytes", "Size of the host's shard files", lambda r: r.shard_bytes)
    yield gauge("executor_bytes", "Resident memory of all executors", lambda r: r.executor_bytes)
    yield gauge("shards", "Number of READY replicas on the host", lambda r: r.shards)
    yield gauge("failed", "Number of FAILED replicas on the host", lambda r: r.failed)


def _gateways(rows: Sequence[GatewayRow]) -> Iterator[Metric]:
    def gauge(name: str, text: str, value: Callable[[GatewayRow], float]) -> Metric:
        samples = (((row.gateway,), value(row)) for row in rows)
        return _gauge(f"accel_gateway_{name}", text, samples, ("gateway",))

    yield _scalar("accel_gateways", "Number of live gateways", len(rows))
    yield gauge("queries_per_second", "Queries per second", lambda r: r.queries_per_second)
    yield gauge("p50_seconds", "Median query latency", lambda r: r.p50_ms / 1000)
    yield gauge("p99_seconds", "99th percentile of query latency", lambda r: r.p99_ms / 1000)
