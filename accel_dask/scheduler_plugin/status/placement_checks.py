"""Health checks for drains that cannot finish, and for replicas that share a zone."""

from __future__ import annotations

from collections.abc import Iterator

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.moves import drain_progress, draining_hosts, without_incoming, zones
from accel_dask.model.serving.placement import Serving
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import Problem


def check_drains(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each draining host whose replicas cannot be moved."""
    for worker in sorted(draining_hosts(view)):
        if because := drain_progress(view, worker).why_stuck:
            yield Condition.DRAIN_BLOCKED.problem(
                f"host {worker}",
                f"cannot be drained: {because}",
                f"fix the cause, for example by adding a host or memory, or cancel the drain: "
                f"accel-dask worker resume {worker}",
            )


def check_zones(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each replicated dataset that would not survive the loss of one zone."""
    known = zones(view)
    for serving in view.records(Serving) if known else ():
        placement = view.placement(serving.dataset_id, serving.epoch)
        groups = without_incoming(view, placement).groups if placement else {}
        exposed = [
            (zone, len(shards))
            for hosts, shards in groups.items()
            if len(hosts) > 1 and (zone := known.get(hosts[0]))
            if all(known.get(worker) == zone for worker in hosts)
        ]
        if exposed:
            shards = counted(sum(count for _, count in exposed), "shard")
            yield Condition.REPLICAS_IN_ONE_ZONE.problem(
                serving.dataset_id,
                f"has all replicas of {shards} in one zone ({min(exposed)[0]})",
                "add a host or memory in another zone; rebalancing then moves replicas there",
            )
