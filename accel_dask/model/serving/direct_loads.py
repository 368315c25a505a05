"""Shard loads that the master sends to a host through the metastore, bypassing Dask."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import EpochNumber, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectLoad:
    """One shard to load. The epoch's load plan lists the shard's source files."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    shard_id: ShardId
    plan_digest: str
    index: int
    """The shard's zero-based position in the load plan."""
    threads: int
    max_file_bytes: int
    buckets: tuple[int, ...] = ()
    """See `LoadOrder.buckets`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectLoads:
    """The pending shard loads of a host, sent through the metastore instead of through Dask.

    The record exists whenever the host's Dask worker is disconnected from the leader's scheduler.
    Its list of loads can be empty. Only the master writes it.
    """

    KIND: ClassVar[str] = "direct_loads"

    worker: WorkerId
    since_ns: int
    """The time at which the master began to bypass the host's Dask worker."""
    loads: tuple[DirectLoad, ...] = ()

    @property
    def path(self) -> Path:
        return direct_loads_path(self.worker)


def direct_loads_path(worker: WorkerId) -> Path:
    return (DirectLoads.KIND, worker)
