"""A view of all the cluster's records at one metastore revision. Decisions use this view."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property
from types import MappingProxyType
from typing import Any, Final, get_args

from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Role, SqlView, TenantAccess
from accel_dask.model.certificate_warnings import CertificateWarnings
from accel_dask.model.datasets.dataset import (
    Dataset,
    PublishRequest,
    dataset_path,
    publish_path,
)
from accel_dask.model.datasets.epoch import (
    OPEN_STATES,
    Epoch,
    EpochState,
    LastEpoch,
    ShardSummary,
    StoredEpoch,
    epoch_path,
)
from accel_dask.model.datasets.polls import POLLS_PATH, Poll, Polls
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.history import LongHistory
from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    Path,
    ShardId,
    TenantId,
    WorkerId,
)
from accel_dask.model.member import (
    LEADER_PATH,
    META_PATH,
    ClusterMeta,
    Gateway,
    Leader,
    Master,
    Share,
    Worker,
    worker_path,
)
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.move import Drain, Move
from accel_dask.model.serving.placement import Placement, Serving, placement_path, serving_path
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.serving.rollups import EpochRollups, rollups_path
from accel_dask.model.tenant import Tenant, User, tenant_path
from accel_dask.model.views.indexes import (
    MERGES_BY_HOST,
    PLACEMENTS_BY_HOST,
    REPLICAS_BY_SHARD,
    ROLLUPS_BY_HOST,
    bucket_of,
)
from accel_dask.model.views.mappings import Lookup
from accel_dask.model.views.tree import EMPTY, values_of
from accel_dask.model.views.view import Versioned as Versioned  # noqa: PLC0414 - part of this API
from accel_dask.model.views.view import View, derived

Record = (
    CertificateWarnings
    | ClusterMeta
    | Dataset
    | DirectLoads
    | Drain
    | Endpoint
    | Epoch
    | EpochRollups
    | Executor
    | ExecutorPlan
    | Gateway
    | KnownGateway
    | LastEpoch
    | IdentityProvider
    | Leader
    | LongHistory
    | Master
    | Merge
    | Move
    | Placement
    | Polls
    | PublishRequest
    | Replica
    | Role
    | Serving
    | SetSwitch
    | Share
    | SqlView
    | StoredEpoch
    | Tenant
    | User
    | Worker
)

RECORD_TYPES: Final[Mapping[str, type[Record]]] = MappingProxyType(
    {cls.KIND: cls for cls in get_args(Record)}
)

_FEW_SHARDS: Final = 8


class ClusterView(View):
    """An immutable view of every record of the cluster at `revision`."""

    def get(self, path: Path) -> Versioned[Record] | None:
        entry = self.read(path)
        return entry if isinstance(entry, Versioned) else None

    @property
    def entries(self) -> Mapping[Path, Versioned[Record]]:
        return Lookup(self.get, lambda: [entry.record.path for entry in self.under(())])

    def under(self, prefix: Path) -> tuple[Versioned[Record], ...]:
        """Return the records whose paths begin with `prefix`, in path order."""
        return values_of(self.read(prefix))

    # Lookups that several decisions share.

    @property
    def meta(self) -> ClusterMeta | None:
        return self.find(ClusterMeta, META_PATH)

    def access_of(self, tenant: TenantId) -> TenantAccess:
        """Return the tenant's roles, views and endpoints."""
        roles, views = self.records(Role, tenant), self.records(SqlView, tenant)
        return TenantAccess.of(roles, views, self.records(Endpoint, tenant))

    @property
    def is_restoring(self) -> bool:
        """Whether a restore is unfinished. Nothing may then be served, changed or deleted."""
        return (meta := self.meta) is not None and meta.is_restoring

    @property
    def leader(self) -> Leader | None:
        return self.find(Leader, LEADER_PATH)

    def tenant(self, tenant: TenantId) -> Tenant | None:
        return self.find(Tenant, tenant_path(tenant))

    def dataset(self, dataset: DatasetId) -> Dataset | None:
        return self.find(Dataset, dataset_path(dataset))

    def publish_request(self, dataset: DatasetId) -> PublishRequest | None:
        return self.find(PublishRequest, publish_path(dataset))

    def epoch(self, dataset: DatasetId, number: EpochNumber) -> Epoch | None:
        return self.find(Epoch, epoch_path(dataset, number))

    def placement(self, dataset: DatasetId, number: EpochNumber) -> Placement | None:
        return self.find(Placement, placement_path(dataset, number))

    def rollups(self, dataset: DatasetId, number: EpochNumber) -> EpochRollups | None:
        return self.find(EpochRollups, rollups_path(dataset, number))

    @cached_property
    def polls(self) -> Mapping[DatasetId, Poll]:
        """The latest poll of each dataset whose source is polled."""
        polls = self.find(Polls, POLLS_PATH)
        return {poll.dataset_id: poll for poll in polls.polls} if polls else {}

    def rows_read(self, dataset: DatasetId) -> int:
        """Return how many rows the dataset's current publish has extracted so far."""
        polls = self.find(Polls, POLLS_PATH)
        readings = polls.readings if polls else ()
        return next((r.rows for r in readings if (r.tenant, r.dataset) == dataset), 0)

    def serving(self, dataset: DatasetId) -> Serving | None:
        return self.find(Serving, serving_path(dataset))

    def serving_epoch(self, dataset: DatasetId) -> Epoch | None:
        serving = self.serving(dataset)
        return self.epoch(dataset, serving.epoch) if serving else None

    def epochs_of(self, dataset: DatasetId) -> tuple[Epoch, ...]:
        """Return the dataset's epochs, ordered by number."""
        return tuple(self.records(Epoch, *dataset))

    def stored_epochs(self, dataset: DatasetId) -> tuple[StoredEpoch, ...]:
        """Return the stored epochs that precede the dataset's serving epoch, oldest first."""
        stored = tuple(self.records(StoredEpoch, *dataset))
        serving = self.serving_epoch(dataset) if stored else None
        if serving is None:
            return ()
        origin = serving.restored_from or serving.same_rows_as or serving.number
        return tuple(one for one in stored if one.number < origin)

    def open_epoch(self, dataset: DatasetId) -> Epoch | None:
        """Return the epoch that is loading or validating, or None if there is none."""
        return next((e for e in self.epochs_of(dataset) if e.state in OPEN_STATES), None)

    def last_failure(self, dataset: DatasetId) -> Epoch | None:
        """Return the dataset's latest epoch if that epoch failed. Otherwise return None.

        Also return None if a later publish succeeded without creating an epoch, because the
        requested snapshot was already being served. The failure then no longer matters.
        """
        epochs = self.epochs_of(dataset)
        if not epochs or epochs[-1].state is not EpochState.FAILED or epochs[-1].is_made_good:
            return None
        return epochs[-1]

    @property
    def workers(self) -> Mapping[WorkerId, Versioned[Worker]]:
        """The live hosts.

        Each host has an incarnation, which is the metastore revision that created the host's
        record. The incarnation changes whenever the host registers again.
        """
        return Lookup(lambda worker: self.read(worker_path(worker)), lambda: self.names(Worker))

    def replicas_of(self, shard_id: ShardId) -> tuple[Replica, ...]:
        """Return all replicas of the shard, whatever their state, ordered by host."""
        bucket = self.indexed(REPLICAS_BY_SHARD, *bucket_of(shard_id))
        return tuple(replica for replica in bucket if replica.shard_id == shard_id)

    def ready_replicas(self, shard_id: ShardId) -> tuple[Replica, ...]:
        """Return the shard's READY replicas.

        A replica is excluded if its host has registered again since reporting the replica.
        """
        return tuple(filter(self.is_ready, self.replicas_of(shard_id)))

    def rows_of(self, shard: ShardSummary) -> int | None:
        """Return the number of rows in a shard, or None if it is unknown."""
        ready = self.ready_replicas(shard.shard_id)
        return ready[0].rows if ready else shard.rows

    def is_ready(self, replica: Replica) -> bool:
        """Return whether `replica` is READY.

        The result is False if the host has registered again since it reported the replica.
        """
        host = self.get(worker_path(replica.worker))
        is_current = host is not None and host.create_revision == replica.worker_incarnation
        return is_current and replica.state is ReplicaState.READY

    @derived(Worker)
    def ready_shards(self, worker: WorkerId, /) -> frozenset[ShardId]:
        """Return the shards for which `worker` has a ready replica."""
        host = self.workers.get(worker)
        if host is None:
            return frozenset()
        ready, incarnation = ReplicaState.READY, host.create_revision
        replicas: Any = self.read((Replica.KIND, worker)) or EMPTY  # unsorted, for speed
        return frozenset(
            shard_id
            for shard_id, entry in replicas.children.items()
            if entry.record.state is ready and entry.record.worker_incarnation == incarnation
        )

    def are_ready(self, worker: WorkerId, shards: Collection[ShardId]) -> bool:
        """Return whether `worker` has a ready replica of each of `shards`.

        For a few shards, only their own records are read. The decisions about a host's small
        tenants are then not repeated whenever another tenant loads a shard there.
        """
        if len(shards) > _FEW_SHARDS:
            return self.ready_shards(worker).issuperset(shards)
        replicas = (self.find(Replica, replica_path(worker, shard_id)) for shard_id in shards)
        return all(replica is not None and self.is_ready(replica) for replica in replicas)

    @property
    def wanted_shards(self) -> Mapping[WorkerId, frozenset[ShardId]]:
        """The shards that each host must store.

        This includes the shards and rollup files that are placed on the host. It also includes any
        merged shards that the host is building.
        """
        indexes = (PLACEMENTS_BY_HOST, MERGES_BY_HOST, ROLLUPS_BY_HOST)
        return Lookup(
            lambda w: self._placed_on(w) or None,
            lambda: sorted({worker for index in indexes for worker in self.names(index)}),
        )

    @derived(Worker)
    def _placed_on(self, worker: WorkerId, /) -> frozenset[ShardId]:
        placements = self.indexed(PLACEMENTS_BY_HOST, worker)
        merges = self.indexed(MERGES_BY_HOST, worker)
        merged = frozenset(shard_id for merge in merges for shard_id in merge.shards_on(worker))
        rollups = self.indexed(ROLLUPS_BY_HOST, worker)
        return merged.union(*rollups, *(placement.by_host[worker] for placement in placements))

    def plans_on(
        self, worker: WorkerId, tenant: TenantId, kind: ExecutorKind = ExecutorKind.HOT
    ) -> tuple[ExecutorPlan, ...]:
        """Return the `ExecutorPlan` records of a tenant on one host, oldest generation first."""
        return tuple(p for p in self.records(ExecutorPlan, worker, tenant) if p.kind is kind)
