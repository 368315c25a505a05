"""Builds the status summary's rows about queries from the reports of all gateways."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from accel_dask.errors import AccelError, error_class
from accel_dask.model.member import Gateway
from accel_dask.model.serving.activity import QuerySample
from accel_dask.scheduler_plugin.status_records import (
    FailureRow,
    QueryRow,
    ReuseRow,
)


def query_rows(samples: Iterable[QuerySample], now_ns: int) -> tuple[QueryRow, ...]:
    """Return a row for each query, slowest first."""
    return tuple(
        QueryRow(**asdict(sample), age_seconds=_age(sample, now_ns))
        for sample in sorted(samples, key=lambda sample: -sample.total_ms)
    )


def failure_rows(gateways: Iterable[Gateway], now_ns: int) -> tuple[FailureRow, ...]:
    """Return the recent failures grouped by tenant and error code, most frequent first."""
    rows: dict[tuple[str, str], FailureRow] = {}
    reported = (failures for gateway in gateways for failures in gateway.activity.failures)
    for failures in sorted(reported, key=lambda failures: failures.last.started_at_ms):
        last = failures.last
        key = (last.tenant, last.outcome)
        rows[key] = FailureRow(
            **asdict(last),
            age_seconds=_age(last, now_ns),
            count=failures.count + (rows[key].count if key in rows else 0),
            reason=_meaning(last.outcome),
        )
    return tuple(sorted(rows.values(), key=lambda row: -row.count))


def reuse_rows(gateways: Iterable[Gateway]) -> tuple[ReuseRow, ...]:
    """Return statistics on how each tenant's queries were served, such as from the result cache.

    The counts are summed over the gateways. The busiest tenant comes first.
    """
    totals: dict[str, dict[str, Any]] = {}
    for reuse in (reuse for gateway in gateways for reuse in gateway.reuse):
        values = asdict(reuse)
        total = totals.setdefault(values.pop("tenant"), {})
        for name, value in values.items():
            total[name] = total.get(name, 0) + value
    rows = (ReuseRow(tenant=tenant, **total) for tenant, total in totals.items())
    return tuple(sorted(rows, key=lambda row: (-row.queries, row.tenant)))


def tenant_statistics(gateways: Iterable[Gateway]) -> dict[str, dict[str, float]]:
    """Return `queries_per_second`, `p50_ms` and `p99_ms`, each as a mapping from tenant to value.

    Percentiles from several gateways cannot be combined exactly, so the highest value is used.
    """
    rates: dict[str, float] = {}
    p50: dict[str, float] = {}
    p99: dict[str, float] = {}
    for gateway in gateways:
        for tenant, rate in gateway.per_tenant:
            rates[tenant] = rates.get(tenant, 0.0) + rate
        for latency in gateway.latencies:
            p50[latency.tenant] = max(p50.get(latency.tenant, 0.0), latency.p50_ms)
            p99[latency.tenant] = max(p99.get(latency.tenant, 0.0), latency.p99_ms)
    return {"queries_per_second": dict(sorted(rates.items())), "p50_ms": p50, "p99_ms": p99}


def _meaning(code: str) -> str:
    """Return a one-sentence explanation of an error code, taken from the error reference."""
    error = error_class(code)
    if error is AccelError:
        return "Internal error; see the gateway's log"
    return " ".join((error.__doc__ or "").split()).partition(". ")[0].rstrip(".")


def _age(sample: QuerySample, now_ns: int) -> float:
    ended_ms = sample.started_at_ms + sample.total_ms
    return round(max(0.0, now_ns / 1e9 - ended_ms / 1e3), 1)
