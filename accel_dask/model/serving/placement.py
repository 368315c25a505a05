"""Where an epoch's shards belong, and which epoch a dataset serves."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import ClassVar, Final

from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    Path,
    ShardId,
    TenantId,
    WorkerId,
    epoch_segment,
)

_NONE: Final[frozenset[ShardId]] = frozenset()  # each empty one takes 216 bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAdmission:
    """A cold shard that was to come into memory, and could not be loaded."""

    shard_id: ShardId
    at_ns: int
    reason: str
    is_too_large: bool = False
    """Whether it only needs more room than it was given."""


@dataclass(frozen=True, kw_only=True)
class Placement:
    """The hosts that must hold each shard of one epoch. Written by the master alone."""

    KIND: ClassVar[str] = "placement"

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    hosts: tuple[tuple[ShardId, tuple[WorkerId, ...]], ...]
    """A shard without hosts is cold: it is read from the source's files."""
    cold_because: str = ""
    """Why some shards are cold, for people."""
    warming: tuple[ShardId, ...] = ()
    """Shards that got their hosts while the epoch served, and are read cold until executors have
    them."""
    failed_admission: FailedAdmission | None = None
    """The last one."""

    @cached_property
    def groups(self) -> Mapping[tuple[WorkerId, ...], tuple[ShardId, ...]]:
        """The shards that have the same hosts. Most placements have one group."""
        groups: defaultdict[tuple[WorkerId, ...], list[ShardId]] = defaultdict(list)
        for workers, placed in groupby(self.hosts, itemgetter(1)):
            groups[workers] += map(itemgetter(0), placed)
        return {workers: tuple(shards) for workers, shards in groups.items()}

    @cached_property
    def by_host(self) -> Mapping[WorkerId, tuple[ShardId, ...]]:
        """The shards of each host that has any."""
        by_host: dict[WorkerId, tuple[ShardId, ...]] = {}
        for workers, shards in self.groups.items():
            for worker in workers:
                by_host[worker] = by_host.get(worker, ()) + shards
        return by_host

    @cached_property
    def _by_shard(self) -> Mapping[ShardId, tuple[WorkerId, ...]]:
        return dict(self.hosts)

    @cached_property
    def cold_shards(self) -> frozenset[ShardId]:
        return frozenset(shard for shard, workers in self.hosts if not workers) or _NONE

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return placement_path(self.dataset_id, self.epoch)

    def workers_of(self, shard_id: ShardId) -> tuple[WorkerId, ...]:
        return self._by_shard.get(shard_id, ())

    def shards_on(self, worker: WorkerId) -> tuple[ShardId, ...]:
        return self.by_host.get(worker, ())


@dataclass(frozen=True, slots=True, kw_only=True)
class Serving:
    """A dataset's serving pointer: the one epoch that answers its queries."""

    KIND: ClassVar[str] = "serving"

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    since_ns: int

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return serving_path(self.dataset_id)


def placement_path(dataset: DatasetId, epoch: EpochNumber) -> Path:
    return (Placement.KIND, dataset.tenant, dataset.name, epoch_segment(epoch))


def serving_path(dataset: DatasetId) -> Path:
    return (Serving.KIND, dataset.tenant, dataset.name)
