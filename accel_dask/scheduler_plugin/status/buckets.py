"""Health checks for datasets with a distribution key: skew, and obstacles to colocation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.distribution import MAX_BUCKETS, NULL_BUCKET, Distribution
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.moves import draining_hosts, strays, unit_members, without_incoming
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.scheduler_plugin.round import lost_hosts
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import Problem

_MIN_ROWS: Final = 100_000
"""Smaller datasets are scanned quickly on one host, so their balance is not reported."""
_BUCKET_SKEW: Final = 3.0
"""A bucket is reported if it has this many times the average number of rows."""
_HOST_SKEW: Final = 2.0
"""A host is reported if it has this many times the average of the dataset's hosts."""


class _Keyed(NamedTuple):
    epoch: Epoch
    distribution: Distribution
    placement: Placement
    rows: int


def check_buckets(view: ClusterView, *under: str) -> Iterator[Problem]:
    """Yield warnings about the buckets of all serving epochs, or of the tenant `under`."""
    hosts = len(view.workers.keys() - draining_hosts(view))
    by_group: dict[tuple[TenantId, str], list[_Keyed]] = {}
    for serving in view.records(Serving, *under) if hosts > 1 else ():
        epoch = view.epoch(serving.dataset_id, serving.epoch)
        placement = view.placement(serving.dataset_id, serving.epoch)
        if epoch and placement and (key := epoch.distribution):
            rows = sum(shard.rows or 0 for shard in epoch.shards)
            one = _Keyed(epoch, key, without_incoming(view, placement), rows)
            by_group.setdefault((epoch.tenant, key.colocation_group), []).append(one)
    for datasets in by_group.values():
        for one in datasets:
            if one.rows >= _MIN_ROWS:
                yield from _check_balance(one, hosts)
        yield from _check_hosts(view, datasets)


def _check_balance(dataset: _Keyed, hosts: int) -> Iterator[Problem]:
    epoch, key, placement, rows = dataset
    name, by_bucket, by_host = epoch.dataset_id, Counter[int | None](), Counter[WorkerId]()
    for shard in epoch.shards:
        by_bucket[shard.bucket] += shard.rows or 0
        by_host.update(dict.fromkeys(placement.workers_of(shard.shard_id), shard.rows or 0))
    ((bucket, in_bucket),), ((host, on_host),) = by_bucket.most_common(1), by_host.most_common(1)
    if (factor := in_bucket * key.buckets / rows) >= _BUCKET_SKEW:
        nulls = ", which includes NULL" if bucket == NULL_BUCKET else ""
        yield Condition.BUCKETS_SKEWED.problem(
            name,
            f"has {in_bucket:,} of its {rows:,} rows in bucket {bucket} of {key.column}{nulls}, "
            f"{factor:.1f} times the average of its {key.buckets} buckets",
            f"choose a key without very frequent values: accel-dask dataset set {name} "
            "distribute_by=COLUMN",
        )
    elif (factor := on_host * len(by_host) / by_host.total()) >= _HOST_SKEW:
        yield Condition.BUCKETS_SKEWED.problem(
            name,
            f"has {on_host:,} of its {rows:,} rows on host {host}, {factor:.1f} times the average "
            f"of its {len(by_host)} hosts (distribute_by={key.column})",
            "wait for rebalancing, add memory to the other hosts, or raise buckets",
        )
    if key.buckets < min(hosts, MAX_BUCKETS):
        yield Condition.TOO_FEW_BUCKETS.problem(
            name,
            f"has {counted(key.buckets, 'bucket')} of {key.column}, so a query cannot use all "
            f"{hosts} hosts",
            "raise the number, also for the datasets that it is joined with, and publish them: "
            f"accel-dask dataset set {name} buckets={min(4 * hosts, MAX_BUCKETS)}",
        )


def _check_hosts(view: ClusterView, datasets: Sequence[_Keyed]) -> Iterator[Problem]:
    """Yield a warning for each dataset whose buckets are not on the other datasets' hosts."""
    # Other conditions report a lost host, whose buckets are repaired one dataset at a time.
    placements = [one.placement for one in datasets if not lost_hosts(view, one.placement)]
    apart = Counter[str]()
    for members in unit_members(view, placements).values() if len(placements) > 1 else ():
        apart.update({name for name, _, _ in strays(members)})
    for epoch, key, _, _ in datasets:
        if count := apart[epoch.dataset]:
            yield Condition.BUCKETS_NOT_COLOCATED.problem(
                epoch.dataset_id,
                f"has {counted(count, 'bucket')} of {key.column} on other hosts than the tenant's "
                "other datasets, so a join with them transfers rows",
                "rebalancing (master.rebalance_seconds) moves the buckets if their hosts have "
                "room; otherwise add memory or raise memory_bytes_per_host",
            )
