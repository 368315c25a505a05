"""The startup configuration of an executor, which its host sends to it."""

from __future__ import annotations

from dataclasses import dataclass, field

from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.pem import Pem

HOOK_VARIABLE = "ACCEL_EXECUTOR_HOOK"
"""The name of the environment variable that sets `ExecutorSpec.statement_hook` on a host. The hook
is meant for fault injection. For security, only this variable can enable a hook.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ColdShard:
    """A shard that is read directly from its source files."""

    task: LoadTask
    is_needed: bool
    """Whether the executor must fail to start if this shard cannot be read."""
    links: tuple[tuple[str, str], ...] = ()
    """Pairs of a file's location in an object store and its signed URL."""
    distrusted: tuple[str, ...] = ()
    """The columns that have incorrect Parquet statistics. These statistics must not be used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The checks that a cold executor runs at startup on the source files of a new epoch."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[tuple[ShardId, str | None], ...]
    """The shards that are not in memory, as pairs of a shard and its maximum value in the
    `watermark` column. The maximum comes from the source's statistics, and is None if unknown.
    """
    watermark: str = ""
    """The column whose maximum is to be measured, if any."""
    samples: tuple[LoadTask, ...] = ()
    """A sample of the source files, with one file per task. The rows of each file are compared with
    that file's statistics.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorSecrets:
    """The keys of an executor. Its host sends them again whenever they change."""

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
    """Read failures inherited from the tenant's earlier executors on this host. Each is a failure
    to read source files. The new executor keeps reporting a failure until it is resolved. See
    `Executor.unread`.
    """
    inspections: tuple[Inspection, ...] = ()
    quota: Quota
    """The tenant's quota. For a cold executor, this is the result of `Quota.for_cold`."""
    secrets: ExecutorSecrets
    host: str = "127.0.0.1"
    """The address to listen on."""
    port: int = 0
    """The port to listen on. With 0, the operating system chooses the port."""
    grace_seconds: float = 300.0
    """How long the executor keeps serving after the host's lease has expired.

    Until the host reports the lease's expiry time, this period is counted from the start of the
    executor.
    """
    stuck_seconds: float = 1.0
    """The executor exits if a query uses this much CPU time after being interrupted."""
    join_files: tuple[str, ...] = ()
    """The `cgroup.procs` files of the control groups that the executor joins at startup."""
    address_space_slack_bytes: int = 512 * MIB
    """Extra address space for results, threads and allocations that DuckDB does not track. The
    total limit is the sum of this value, the size at startup and DuckDB's memory limit.
    """
    statement_hook: str = ""
    """A function, as `module:name`, that is called with the SQL of each query before it runs."""
