"""Health checks for full disks, drains that cannot finish, and replicas that share a zone."""

from __future__ import annotations

from collections.abc import Iterator

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import DatasetId
from accel_dask.model.member import Worker
from accel_dask.model.moves import drain_progress, draining_hosts, without_incoming, zones
from accel_dask.model.serving.placement import Serving
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import Problem


def check_disks(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each host that has a full or read-only directory."""
    for host in view.records(Worker):
        if host.storage_problem:
            effect = "cannot store new shards" if host.is_full else "might fail to load shards"
            yield Condition.HOST_DISK_FULL.problem(
                f"host {host.worker}",
                f"{effect}, because {host.storage_problem}",
                "free space there, or repair the file system; the host then recovers automatically",
                _held_up_by(view, host),
            )


def _held_up_by(view: ClusterView, host: Worker) -> Iterator[DatasetId]:
    """Yield the datasets that are waiting for a host's disk, or whose publish failed on it."""
    for dataset in view.records(Dataset):
        failed = view.last_failure(dataset.dataset_id)
        if failed is not None and host.shard_dir in failed.reason:
            yield dataset.dataset_id
    for placement in view.indexed(PLACEMENTS_BY_HOST, host.worker) if host.is_full else ():
        if not view.ready_shards(host.worker).issuperset(placement.shards_on(host.worker)):
            yield placement.dataset_id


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
