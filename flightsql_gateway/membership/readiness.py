"""Decides whether a gateway should leave its load balancer when executors are unreachable.

Leaving helps only if another gateway can run the queries that fail here. A gateway therefore leaves
only if another gateway reaches strictly more executors. This rule never removes the last gateway.
If a host is down for all gateways, all gateways stay and serve the remaining datasets.
"""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import ExecutorId, GatewayId
from accel_dask.model.member import Gateway
from accel_dask.model.routing import RoutingTable
from accel_dask.model.servable import unreachable_shards
from accel_dask.model.serving.executor import Executor


def has_better_peer(
    name: GatewayId, view: ClusterView, table: RoutingTable, failed: frozenset[ExecutorId]
) -> bool:
    """Return whether another gateway can reach data that is unreachable from this gateway.

    `name` and `table` are this gateway's name and routing table. `failed` is the set of executors
    that this gateway cannot reach.
    """
    if not failed:
        return False
    # Gateways disagree about unregistered executors, because each forgets them at its own time.
    registered = {executor.executor_id for executor in view.records(Executor)}
    own = failed & registered
    reached_elsewhere: set[ExecutorId] = set()
    for gateway in view.records(Gateway):
        others = {key for key in registered if not gateway.reaches(key)}
        if gateway.gateway != name and gateway.probed_revision and others < own:
            reached_elsewhere |= own - others
    return bool(reached_elsewhere) and any(
        executor.executor_id in reached_elsewhere and not missing.isdisjoint(executor.attachments)
        for route in table.datasets.values()
        if (missing := unreachable_shards(route))
        for executor in route.executors
        if executor.is_unreachable
    )
