"""What a gateway tells operators of its queries. It is written to the store every few seconds, so
each list is short, and nothing in it has a value that a user wrote."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

RECENT_MINUTES: Final = 5
"""How long a slow or failed query is told of, up to a minute more."""
FAILURE_SECONDS: Final = 60.0
"""A failure that has not recurred for this long is over, unless it is known to persist."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuerySample:
    """One query that runs or was slow."""

    tenant: str
    user: str
    query_id: str
    statement: str
    """Its beginning, without values; empty: it has no plan."""
    started_at_ms: int
    total_ms: float
    rows: int
    outcome: str = ""
    """`OK`, or the error's code; empty: it runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures:
    """A tenant's recent queries that failed with one code."""

    count: int
    last: QuerySample


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetFailure:
    """Queries of one dataset that currently fail because of the cluster, not of their SQL."""

    tenant: str
    dataset: str
    """Empty if the queries failed without a plan."""
    epoch: int
    code: str
    count: int
    query_id: str
    """Of the latest failed query."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLatency:
    """Of a tenant's queries in the last ten seconds."""

    tenant: str
    p50_ms: float
    p99_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    running_count: int = 0
    running: tuple[QuerySample, ...] = ()
    """Those that have run for longest."""
    slowest: tuple[QuerySample, ...] = ()
    failures: tuple[Failures, ...] = ()
    dataset_failures: tuple[DatasetFailure, ...] = ()
