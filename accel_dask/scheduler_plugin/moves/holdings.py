"""Describes what a tenant stores on a host, as the placement units that can move.

The functions in this module have no side effects.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.moves import draining_hosts, spread_of, units_in, zone_sharers
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.units import UnitId
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.model.views.view import Index

_UNREACHABLE: Final = Index(Gateway, lambda g: {(w, g.gateway): True for w in g.unreachable})
"""Maps each host to the gateways that cannot reach it."""


@dataclass(slots=True)
class Unit:
    """The shards of one placement unit on one host. They must move to the same host."""

    datasets: set[str] = field(default_factory=set)
    shards: set[ShardId] = field(default_factory=set)
    peers: set[tuple[WorkerId, ...]] = field(default_factory=set)
    """The hosts of the shards' other replicas, as one tuple per distinct combination of hosts."""

    def is_on(self, worker: WorkerId) -> bool:
        """Return whether `worker` already has another replica of one of the shards."""
        return any(worker in hosts for hosts in self.peers)

    def zone_conflicts(self, view: ClusterView, worker: WorkerId) -> int:
        """Return how many other replicas would share a zone with a replica on `worker`."""
        return sum(zone_sharers(view, worker, hosts) for hosts in self.peers)


@dataclass(slots=True)
class Holdings:
    """A tenant's replicas on one host. Epochs that are being deleted are excluded."""

    units: dict[UnitId, Unit] = field(default_factory=dict)
    everywhere: list[Placement] = field(default_factory=list)


def holdings(
    view: ClusterView, source: WorkerId, tenant: TenantId, dataset: str | None = None
) -> Holdings:
    """Return the replicas on `source` of the tenant, or only those of one of its datasets."""
    found = Holdings()
    for placement in view.indexed(PLACEMENTS_BY_HOST, source, tenant):
        if dataset not in {None, placement.dataset}:
            continue
        if spread_of(view, placement) is Spread.EVERYWHERE:
            found.everywhere.append(placement)
        units = units_in(view, placement)
        for hosts, shards in placement.groups.items():
            peers = tuple(worker for worker in hosts if worker != source)
            for shard_id in shards if units and source in hosts else ():
                unit = found.units.setdefault(units[shard_id], Unit())
                unit.datasets.add(placement.dataset)
                unit.shards.add(shard_id)
                unit.peers.add(peers)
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
