"""What an executor is told at its start; written by the host, read by the executor."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import MIB, Quota

HOOK_VARIABLE = "ACCEL_EXECUTOR_HOOK"
"""The variable in a host's environment that sets `ExecutorSpec.statement_hook`. It is meant for
fault injection. No setting, record, ticket or SQL statement can enable a hook."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ColdShard:
    """A shard that is read from its source's files."""

    task: LoadTask
    is_needed: bool
    """The executor is of no use if it cannot be read."""
    links: tuple[tuple[str, str], ...] = ()
    """URLs that open its files in an object store, by their locations."""
    distrusted: tuple[str, ...] = ()
    """The columns whose statistics in the files' footers must not be used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """What a cold executor reads of an epoch that is being validated, before it is READY."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[tuple[ShardId, str | None], ...]
    """The cold shards, each with the source's upper bound of `watermark`."""
    watermark: str = ""
    """The column whose greatest value is to be measured, if any."""
    samples: tuple[LoadTask, ...] = ()
    """Single files whose rows are compared with their statistics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorSpec:
    """One executor: whose it is, what it attaches, what bounds it."""

    tenant: TenantId
    worker: WorkerId
    generation: int
    incarnation: str
    """Random hex, new at each start; `worker_plugin.executors.pool.new_incarnation` makes one."""
    attachments: tuple[Attachment, ...]
    shard_dir: str
    """Holds `<shard id>.duckdb` of every attachment."""
    cold: tuple[ColdShard, ...] | None = None
    """The sources of every attachment of a cold executor; None: the executor is hot."""
    unread: tuple[tuple[str, str], ...] = ()
    """`Executor.unread` of the tenant's executors on this host when this one was started."""
    inspections: tuple[Inspection, ...] = ()
    quota: Quota
    """A cold executor's as `Quota.for_cold` has it."""
    ticket_key: str
    """Hex of the tenant's key, which its tickets must be signed with."""
    host: str = "127.0.0.1"
    """Address to listen on; the port is the system's choice."""
    grace_seconds: float = 300.0
    """How long to serve on after the last lease deadline heard of (at first: the start)."""
    stuck_seconds: float = 1.0
    """A query that uses so much CPU time after it was interrupted ends the executor."""
    join_files: tuple[str, ...] = ()
    """Files of the control group that the executor joins before anything else."""
    address_space_slack_bytes: int = 512 * MIB
    """Address space beyond what is in use after the start and DuckDB's memory limit: results,
    threads and what DuckDB does not count."""
    statement_hook: str = ""
    """A function, as `module:name`, that is called with the SQL of each query before it runs."""
