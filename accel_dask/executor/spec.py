"""The startup configuration of an executor, which its host sends to it."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import MIB, Quota

HOOK_VARIABLE = "ACCEL_EXECUTOR_HOOK"
"""The name of the environment variable that sets `ExecutorSpec.statement_hook` on a host. It is
meant for fault injection. For security, it is the only way to enable a hook.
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
    """The columns whose Parquet statistics must not be used, because they were found to be wrong.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The checks that a cold executor runs at startup on the source files of a new epoch."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[tuple[ShardId, str | None], ...]
    """The shards that are not in memory. Each is paired with the maximum of the `watermark` column
    according to the source's statistics, or None if that is unknown.
    """
    watermark: str = ""
    """The column whose maximum is to be measured, if any."""
    samples: tuple[LoadTask, ...] = ()
    """A sample of source files whose rows are compared with their statistics. Each task contains
    one file.
    """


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
    """The failures to read source files that the tenant's earlier executors on this host reported.

    The new executor keeps reporting these failures until they are resolved. See `Executor.unread`.
    """
    inspections: tuple[Inspection, ...] = ()
    quota: Quota
    """The tenant's quota. For a cold executor, this is the result of `Quota.for_cold`."""
    ticket_key: str
    """The tenant's key for verifying ticket signatures, in hexadecimal."""
    host: str = "127.0.0.1"
    """The address to listen on. The operating system chooses the port."""
    grace_seconds: float = 300.0
    """How long the executor keeps serving after the host's lease has expired.

    If the host has not yet reported when its lease expires, this period starts when the executor
    starts.
    """
    stuck_seconds: float = 1.0
    """The executor exits if a query uses this much CPU time after being interrupted."""
    join_files: tuple[str, ...] = ()
    """The `cgroup.procs` files of the control groups that the executor joins at startup."""
    address_space_slack_bytes: int = 512 * MIB
    """Address space allowed in addition to the startup size and DuckDB's memory limit. It covers
    results, threads and allocations that DuckDB does not track.
    """
    statement_hook: str = ""
    """A function, as `module:name`, that is called with the SQL of each query before it runs."""
