"""Shard loads that reach a host through the metastore instead of as Dask tasks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import EpochNumber, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectLoad:
    """One shard to load. The host reads the shard's source files from the epoch's load plan."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    shard_id: ShardId
    plan_digest: str
    index: int
    """The shard's zero-based position in the load plan."""
    threads: int
    max_file_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectLoads:
    """The next loads of a host whose Dask worker is not connected to the leader's scheduler.

    The record exists for as long as the Dask worker is disconnected, even if there is nothing to
    load. Only the master writes it.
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
