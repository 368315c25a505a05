"""Records of which hosts store an epoch's shards, and of which epoch a dataset serves."""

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

_NONE: Final[frozenset[ShardId]] = frozenset()  # shared: each empty frozenset takes 216 bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAdmission:
    """A failed attempt to load a cold shard into memory."""

    shard_id: ShardId
    at_ns: int
    reason: str
    is_too_large: bool = False
    """Whether the load failed only because the shard needs more memory than it was given."""


@dataclass(frozen=True, kw_only=True)
class Placement:
    """The hosts that must store each shard of one epoch. Only the master writes this record."""

    KIND: ClassVar[str] = "placement"

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    hosts: tuple[tuple[ShardId, tuple[WorkerId, ...]], ...]
    """The hosts of each shard. A shard with no hosts is cold: queries read it from the source."""
    cold_because: str = ""
    """A message that explains why some shards are cold."""
    warming: tuple[ShardId, ...] = ()
    """The cold shards that are being loaded into memory while the epoch is serving.

    Until an executor attaches such a shard, queries read its rows from the source.
    """
    failed_admission: FailedAdmission | None = None
    """The most recent failed attempt to load a cold shard into memory, if any."""
    full_hosts: tuple[WorkerId, ...] = ()
    """The hosts that have run out of disk space while loading this epoch."""

    @cached_property
    def groups(self) -> Mapping[tuple[WorkerId, ...], tuple[ShardId, ...]]:
        """The shards grouped by their set of hosts. Most placements have one group."""
        groups: defaultdict[tuple[WorkerId, ...], list[ShardId]] = defaultdict(list)
        for workers, placed in groupby(self.hosts, itemgetter(1)):
            groups[workers] += map(itemgetter(0), placed)
        return {workers: tuple(shards) for workers, shards in groups.items()}

    @cached_property
    def by_host(self) -> Mapping[WorkerId, tuple[ShardId, ...]]:
        """The shards on each host. Hosts without shards are omitted."""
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
    """A dataset's serving pointer, which identifies the epoch that queries read."""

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
