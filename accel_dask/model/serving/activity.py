"""The summary of recent queries that a gateway reports to operators.

It is written to the metastore every few seconds, so every list is short. It never contains values
from users' queries.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

RECENT_MINUTES: Final = 5
"""The number of minutes for which a slow or failed query stays in the gateway's report. It can stay
up to one minute longer.
"""
FAILURE_SECONDS: Final = 60.0
"""A failure counts as resolved if it has not happened again for this many seconds.

However, a failure stays unresolved if its cause is known to be still present.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuerySample:
    """A query that is running, was slow, or failed."""

    tenant: str
    user: str
    query_id: str
    statement: str
    """The beginning of the statement, without literals. Empty if the query has no plan."""
    started_at_ms: int
    total_ms: float
    rows: int
    outcome: str = ""
    """`OK` or an error code. Empty while the query is running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures:
    """A tenant's recent queries that failed with the same error code."""

    count: int
    last: QuerySample


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetFailure:
    """A group of queries that failed on one dataset because of a problem in the cluster.

    Failures caused by errors in the SQL are not included.
    """

    tenant: str
    dataset: str
    """The dataset's name, or empty if the queries failed before they had a plan."""
    epoch: int
    code: str
    count: int
    query_id: str
    """The ID of the latest failed query."""
    in_a_row: int = 0
    """The number of consecutive failures.

    The count is reset to 0 when an executor successfully runs a query on the dataset.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLatency:
    """The latency of a tenant's queries over the last ten seconds."""

    tenant: str
    p50_ms: float
    p99_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantReuse:
    """How a tenant's recent queries were served, and the size of the tenant's result cache.

    The counts cover the last `RECENT_MINUTES` minutes. They include only successful queries that
    read a dataset.
    """

    tenant: str
    hits: int
    rollups: int
    scans: int
    saved_cpu_seconds: float
    """The CPU time that cache hits saved. Each hit counts the CPU time of the original query."""
    cache_entries: int
    cache_bytes: int
    cache_budget_bytes: int

    @property
    def queries(self) -> int:
        return self.hits + self.rollups + self.scans


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    running_count: int = 0
    running: tuple[QuerySample, ...] = ()
    """The queries that have been running the longest."""
    slowest: tuple[QuerySample, ...] = ()
    failures: tuple[Failures, ...] = ()
    dataset_failures: tuple[DatasetFailure, ...] = ()
