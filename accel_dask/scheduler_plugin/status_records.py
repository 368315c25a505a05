"""The records of the status summary, which the dashboard, the CLI and the metrics all read.

The field names are also the JSON keys, which are documented in `docs/reference/status.md`. Ages are
in seconds and sizes in bytes. The summary contains no secrets.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Literal

import msgspec

DatasetState = Literal["served", "lost", "loading", "failed", "declared"]


class Severity(StrEnum):
    """How serious a problem is."""

    ERROR = "error"
    """Some queries cannot be served."""
    WARNING = "warning"
    """Queries are served, but an operator should investigate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One finding of the health check. Create it with `Condition.problem`."""

    code: str
    """The name of the problem's `Condition`."""
    severity: Severity
    subject: str
    """The affected dataset or cluster component."""
    problem: str
    """A description of the problem, phrased to follow `subject`, such as "was never published"."""
    advice: str
    """The remedy: an instruction or a command."""
    affects: tuple[str, ...] = ()
    """The other subjects whose problems this one can explain. `*` stands for all subjects."""
    cause: str = ""
    """The code of the problem that explains this one, or "" if this problem is a root cause."""

    def __str__(self) -> str:
        return f"{self.subject} {self.problem}"


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantScoped:
    """Base class of rows that belong to a tenant."""

    tenant: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetScoped(TenantScoped):
    """Base class of rows that belong to a dataset."""

    dataset: str

    @property
    def qualified_name(self) -> str:
        """The dataset's name in the form `tenant.dataset`."""
        return f"{self.tenant}.{self.dataset}"


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldStatus:
    """Describes a hold, which keeps a dataset at one snapshot instead of following its source."""

    snapshot: str
    since_seconds: float
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishFailure:
    """The failure of a dataset's most recent publish."""

    epoch: int
    age_seconds: float
    reason: str
    is_rejected: bool = False
    """Whether the publish failed because the snapshot failed a check."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetRow(DatasetScoped):
    """A dataset and the epoch that it serves."""

    state: DatasetState
    missing: str
    """Why the dataset cannot be queried, if its state is `lost`."""
    coming: str
    """A description of the running publish, including what it is waiting for."""
    source: str
    epoch: int | None
    snapshot: str
    since_seconds: float | None
    """Time since the epoch began serving."""
    data_seconds: float | None
    """Time since the source committed the snapshot."""
    stale_seconds: float
    """How long newer data has been waiting to be served."""
    max_staleness_seconds: float
    is_late: bool
    rows: int
    shards: int
    shards_ready: int
    shards_merging: int
    shards_cold: int
    replicas: int
    missing_replicas: int
    bytes: int
    held: HoldStatus | None
    poll_seconds: float
    polled_seconds: float | None
    """Time since the last reported poll."""
    failed_polls: int
    poll_error: str
    failure: PublishFailure | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Transition:
    """One state change of an epoch."""

    at_seconds_ago: float
    state: str
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochRow(DatasetScoped):
    """An epoch in any state."""

    epoch: int
    state: str
    age_seconds: float
    snapshot: str
    shards: int
    shards_ready: int
    shards_cold: int
    reason: str
    waiting_for: str
    story: tuple[Transition, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestRow(DatasetScoped):
    """A pending publish request."""

    snapshot: str
    requested_by: str
    age_seconds: float
    waiting_for: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorRow(TenantScoped):
    """A planned executor, whether or not it has started."""

    host: str
    generation: int
    kind: str
    state: str
    reason: str
    pid: int
    start_ms: float
    epochs: tuple[str, ...]
    """The attached epochs, each in the form `dataset@number`."""
    shards: int
    shard_bytes: int
    shard_budget_bytes: int
    resident_bytes: int
    limit_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ResidencyRow(DatasetScoped):
    """The memory use of one dataset. Only datasets with automatic eviction have a row."""

    shards: int
    shards_hot: int
    bytes: int
    hot_bytes: int
    reads_per_hour: float
    hit_ratio: float | None
    saved_seconds_per_hour: float
    more_shards: int
    """The number of cold shards that would be loaded if the tenant had more memory (1 GiB more by
    default).
    """
    more_bytes: int
    more_seconds_per_hour: float
    pinned: int
    pinned_cold: int
    guaranteed_bytes: int
    is_below_guarantee: bool
    is_measured: bool
    """Whether a cold read of the dataset has been timed. If not, the reported time savings are
    estimates.
    """
    held_up: str
    """Why the dataset's shards are not being loaded or evicted, or an empty string."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardRow(DatasetScoped):
    """One shard's read statistics, with an explanation of why the shard is hot or cold."""

    shard: str
    key_column: str
    lower: str | None
    upper: str | None
    is_hot: bool
    is_pinned: bool
    bytes: int
    """The size of all replicas together."""
    reads_per_hour: float
    saved_seconds_per_hour: float
    benefit: float
    why: str
    moved: str
    """A description of the shard's most recent load or eviction, or an empty string."""
    since_seconds: float
    fits_in_more: bool = False
    """Whether the shard would be loaded if the tenant had more memory (1 GiB more by default)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResidencyReport:
    """A report that lists the shards in memory and the recent loads and evictions."""

    residency: tuple[ResidencyRow, ...] = ()
    shards: tuple[ShardRow, ...] = ()
    moves: tuple[ShardRow, ...] = ()

    def for_dataset(self, name: str) -> ResidencyReport:
        """Return the report for a single dataset. `name` does not include the tenant."""
        return ResidencyReport(
            residency=tuple(row for row in self.residency if row.dataset == name),
            shards=tuple(row for row in self.shards if row.dataset == name),
            moves=tuple(row for row in self.moves if row.dataset == name),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterRow:
    """A running master."""

    master: str
    address: str
    is_leader: bool
    version: str
    protocol: int
    dask_version: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HostRow:
    """A live host."""

    host: str
    address: str
    cores: int
    memory_bytes: int
    shard_bytes: int
    executor_bytes: int
    shards: int
    """The number of READY replicas."""
    failed: int
    """The number of FAILED replicas."""
    executors: int
    in_memory: bool
    shard_dir: str
    enforcement: str
    isolation: str
    version: str
    protocol: int


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayRow:
    """A live gateway."""

    gateway: str
    address: str
    endpoints: tuple[str, ...]
    version: str
    protocol: int
    applied_revision: int
    up_seconds: float | None
    queries: int
    failed: int
    running: int
    queries_per_second: float
    p50_ms: float
    p99_ms: float
    per_tenant: Mapping[str, float]
    """Queries per second by tenant."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReuseRow(TenantScoped):
    """How a tenant's recent queries were served, summed over all gateways. See `TenantReuse`."""

    hits: int
    rollups: int
    scans: int
    saved_cpu_seconds: float
    cache_entries: int
    cache_bytes: int
    cache_budget_bytes: int

    @property
    def queries(self) -> int:
        return self.hits + self.rollups + self.scans


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotShareRow(TenantScoped):
    """One gateway's share of a tenant's concurrent query slots."""

    gateway: str
    share: int
    of: int
    """The tenant's slots across all gateways."""
    in_use: int
    queued: int
    shed: int
    """The number of rejected queries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FallbackEngineRow(TenantScoped):
    """Statistics on the queries that one gateway has sent to a tenant's fallback engine."""

    gateway: str
    engine: str
    queries: int
    failed: int
    refused: int
    running: int
    breaker: str
    because: str
    p50_ms: float
    p99_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryRow(TenantScoped):
    """A running or recently finished query."""

    user: str
    query_id: str
    statement: str
    started_at_ms: int
    total_ms: float
    rows: int
    outcome: str
    age_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureRow(QueryRow):
    """A group of recently failed queries. All queries in a group share a tenant and an error code.

    The fields inherited from `QueryRow` describe the latest query in the group.
    """

    count: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterEvent:
    """One action of a master."""

    seconds_ago: float
    sentence: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterStatus:
    """State that exists only in a master's process and not in the metastore."""

    is_leader: bool = False
    desired_hosts: int = 0
    """The number of hosts that the cluster needs for its datasets and queries."""
    loads: tuple[str, ...] = ()
    story: tuple[MasterEvent, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The state of the whole cluster."""

    is_well: bool
    headline: str
    problems: tuple[Problem, ...]
    cluster: str
    revision: int
    leader: str
    leader_address: str
    masters: tuple[MasterRow, ...]
    datasets: tuple[DatasetRow, ...]
    epochs: tuple[EpochRow, ...]
    requests: tuple[RequestRow, ...]
    executors: tuple[ExecutorRow, ...]
    residency: tuple[ResidencyRow, ...]
    moves: tuple[ShardRow, ...]
    hosts: tuple[HostRow, ...]
    gateways: tuple[GatewayRow, ...]
    reuse: tuple[ReuseRow, ...]
    shares: tuple[SlotShareRow, ...]
    engines: tuple[FallbackEngineRow, ...]
    queries_per_second: Mapping[str, float]
    p50_ms: Mapping[str, float]
    p99_ms: Mapping[str, float]
    running: tuple[QueryRow, ...]
    slowest: tuple[QueryRow, ...]
    failures: tuple[FailureRow, ...]
    master: MasterStatus | None
    """The master's status, or None if the summary was built elsewhere, for example by the CLI."""


def to_json(record: object) -> dict[str, Any]:
    """Convert a record to plain values. The fields of `Summary.master` move to the top level."""
    values: dict[str, Any] = msgspec.to_builtins(record)
    if isinstance(record, Summary):
        values.update(values.pop("master") or {})
    return values
