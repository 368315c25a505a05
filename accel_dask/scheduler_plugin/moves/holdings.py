"""Describes what a tenant stores on a host, as groups of shards that must move together.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.moves import draining_hosts, spread_of, zone_sharers
from accel_dask.model.serving.placement import Placement
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.model.views.view import Index

_UNREACHABLE: Final = Index(Gateway, lambda g: {(w, g.gateway): True for w in g.unreachable})
"""Maps each host to the gateways that cannot reach it."""


@dataclass(slots=True)
class Unit:
    """Shards that must move to the same host."""

    shards: set[ShardId] = field(default_factory=set)
    peers: set[tuple[WorkerId, ...]] = field(default_factory=set)
    """The hosts of the shards' other replicas, as one tuple per distinct combination of hosts."""

    def add(self, source: WorkerId, shards: Iterable[ShardId], hosts: Collection[WorkerId]) -> None:
        self.shards.update(shards)
        self.peers.add(tuple(worker for worker in hosts if worker != source))

    def is_on(self, worker: WorkerId) -> bool:
        """Return whether `worker` already has another replica of one of the shards."""
        return any(worker in hosts for hosts in self.peers)

    def zone_conflicts(self, view: ClusterView, worker: WorkerId) -> int:
        """Return how many other replicas would share a zone with a replica on `worker`."""
        return sum(zone_sharers(view, worker, hosts) for hosts in self.peers)


@dataclass(slots=True)
class Holdings:
    """A tenant's replicas on one host. Epochs that are being deleted are excluded."""

    group: Unit = field(default_factory=Unit)
    """The datasets with `spread=together`. They move together, so that one host can join them."""
    spread: dict[tuple[str, ShardId], Unit] = field(default_factory=dict)
    """The shards of the datasets with `spread=spread`, by dataset name and shard."""
    everywhere: list[Placement] = field(default_factory=list)


def holdings(view: ClusterView, source: WorkerId, tenant: TenantId) -> Holdings:
    """Return the tenant's replicas on `source`."""
    found = Holdings()
    for placement in view.indexed(PLACEMENTS_BY_HOST, source, tenant):
        spread = spread_of(view, placement)
        if spread is Spread.EVERYWHERE:
            found.everywhere.append(placement)
        for hosts, shards in placement.groups.items():
            if spread is Spread.TOGETHER and source in hosts:
                found.group.add(source, shards, hosts)
            elif spread is Spread.SPREAD and source in hosts:
                for shard_id in shards:
                    unit = found.spread.setdefault((placement.dataset, shard_id), Unit())
                    unit.add(source, (shard_id,), hosts)
    return found


def receiving_hosts(view: ClusterView, source: WorkerId | None = None) -> list[WorkerId]:
    """Return the hosts that are eligible to receive replicas.

    A host is eligible if it is not draining and every gateway can reach it. Gateways that cannot
    reach `source`, the replicas' current host, are ignored. They cannot use the replicas now, so
    they lose nothing by the move.
    """
    ignored = set(view.names(_UNREACHABLE, source) if source else ())
    excluded = draining_hosts(view).union(
        w for w in view.names(_UNREACHABLE) if not ignored.issuperset(view.names(_UNREACHABLE, w))
    )
    return [worker for worker in view.workers if worker not in excluded]
