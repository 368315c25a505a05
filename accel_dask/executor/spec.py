"""The startup configuration that a host sends to an executor."""

from __future__ import annotations

from dataclasses import dataclass, field

from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.pem import Pem

HOOK_VARIABLE = "ACCEL_EXECUTOR_HOOK"
"""The name of the environment variable that sets `ExecutorSpec.statement_hook` on a host. The hook
is meant for fault injection. For security, there is no other way to enable a hook.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ColdShard:
    """A shard that is read directly from its source files."""

    task: LoadTask
    is_needed: bool
    """Whether the shard is required. If a required shard is unreadable, the executor fails to
    start.
    """
    links: tuple[tuple[str, str], ...] = ()
    """A pair (location, signed URL) for each file in an object store."""
    distrusted: tuple[str, ...] = ()
    """The columns that have incorrect Parquet statistics. These statistics must not be used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The checks that a cold executor runs at startup on the source files of a new epoch."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[tuple[ShardId, str | None], ...]
    """A pair (shard, maximum) for each shard that is not in memory.

    `maximum` is the shard's largest value in the `watermark` column, according to the source's
    statistics. It is None if unknown.
    """
    watermark: str = ""
    """The column whose maximum is to be measured, if any."""
    samples: tuple[LoadTask, ...] = ()
    """A sample of the source files, with one file per task. The rows of each file are compared with
    that file's statistics.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorSecrets:
    """An executor's keys. The host sends new values whenever the keys change."""

    ticket_keys: tuple[str, ...] = field(repr=False)
    """The tenant's keys for verifying ticket signatures, in hexadecimal."""
    tls: Pem | None = None
    """The contents of the files in `[executor_tls]`, or None if connections are not encrypted."""

    def decoded_keys(self) -> tuple[bytes, ...]:
        return tuple(map(bytes.fromhex, self.ticket_keys))


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorSpec:
    """The tenant, shards and limits of one executor."""

    tenant: TenantId
    worker: WorkerId
    generation: int
    incarnation: str
    """A random hexadecimal ID that identifies this start of the executor. See `new_incarnation`."""
    attachments: tuple[Attachment, ...]
    shard_dir: str
    """The directory of the shard files, which are named `<shard id>.duckdb`."""
    cold: tuple[ColdShard, ...] | None = None
    """For a cold executor, the source files of each attached shard. None for an executor that reads
    shard files in memory.
    """
    unread: tuple[tuple[str, str], ...] = ()
    """Failures to read source files, inherited from the tenant's earlier executors on this host.

    The new executor keeps reporting each failure until it is resolved. See `Executor.unread`.
    """
    inspections: tuple[Inspection, ...] = ()
    quota: Quota
    """The tenant's quota. For a cold executor, this is the result of `Quota.for_cold`."""
    secrets: ExecutorSecrets
    host: str = "127.0.0.1"
    """The address to listen on."""
    resumptions: int = 0
    """How often this incarnation has been resumed, including this start.

    The first start runs the test query. A resumption skips it.
    """
    grace_seconds: float = 300.0
    """How long the executor serves after its start, unless the host sets another deadline."""
    stuck_seconds: float = 1.0
    """The CPU time that a query may still use after an interrupt.

    A query that uses more is considered stuck, and the executor exits.
    """
    join_files: tuple[str, ...] = ()
    """The `cgroup.procs` files of the control groups that the executor joins at startup."""
    address_space_slack_bytes: int = 512 * MIB
    """Extra address space for results, threads and allocations that DuckDB does not track. The
    total limit is the address space at startup, plus DuckDB's memory limit, plus this value.
    """
    statement_hook: str = ""
    """A function to call before each query, given as `module:name`. It receives the query's SQL."""
