"""Decides whether a gateway with bad network paths should leave its load balancer.

Leaving helps only if another gateway can run the queries that fail here. A gateway therefore leaves
only in favor of a gateway that reaches strictly more executors. This rule never removes the last
gateway: if a host is down for all gateways, they all stay and serve the remaining datasets.
"""

from __future__ import annotations

from collections.abc import Iterator

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import ExecutorId
from accel_dask.model.member import Gateway
from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.executor import Attachment, Executor


def has_better_peer(view: ClusterView, table: RoutingTable, failed: frozenset[ExecutorId]) -> bool:
    """Return whether another gateway reaches data that this gateway cannot reach.

    `failed` is the set of executors that this gateway cannot reach, and `table` is its routing
    table.
    """
    if not failed:
        return False
    # Gateways disagree about unregistered executors, because each forgets them at its own time.
    registered = {executor.executor_id for executor in view.records(Executor)}
    own = failed & registered
    reached_elsewhere: set[ExecutorId] = set()
    for gateway in view.records(Gateway):
        others = {key for key in registered if not gateway.reaches(key)}
        if gateway.probed_revision and others < own:
            reached_elsewhere |= own - others
    return bool(reached_elsewhere) and not reached_elsewhere.isdisjoint(_indispensable(table))


def _indispensable(table: RoutingTable) -> Iterator[ExecutorId]:
    """Yield the unreachable executors that have a shard that no reachable executor has."""
    for dataset, route in table.datasets.items():
        if unreachable := [one for one in route.executors if one.is_unreachable]:
            missing = {Attachment(dataset.name, route.epoch, s.shard_id) for s in route.shards}
            for executor in route.executors:
                if not executor.is_unreachable:
                    missing = missing - executor.attachments
            yield from (one.executor_id for one in unreachable if missing & one.attachments)
