"""Invariants that are checked incrementally after every commit, and once the cluster is idle."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from invariants import dataset_contradictions

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochState
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.guarantees import promises_of
from accel_dask.model.ids import DatasetId
from accel_dask.model.moves import active_move, without_incoming
from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.executor import Attachment, ExecutorPlan
from accel_dask.model.serving.move import ACTIVE_STATES, Move, MoveState
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.replica import Replica
from accel_dask.model.sets import members_of
from accel_dask.model.views.indexes import PLANS_BY_TENANT
from accel_dask.scheduler_plugin.round import is_up


def violations(
    before: ClusterView, after: ClusterView, tables: Iterable[RoutingTable]
) -> Iterator[str]:
    """Yield the invariants that one commit violates while gateways route by `tables`."""
    changes = {kind: [*after.changes_since(before, kind)] for kind in (Epoch, Placement, Serving)}
    for dataset in {DatasetId(*path[1:3]) for kind in changes.values() for path, _, _ in kind}:
        yield from dataset_contradictions(after, dataset)
    for _, was, now in changes[Placement]:
        if now is not None:
            yield from _of_placement(before, after, was and was.record, now.record, tables)
    for _, was, now in changes[Serving]:
        if now is not None:
            yield from _of_switch(after, was and was.record, now.record)
    for ended in (was.record for _, was, now in changes[Epoch] if now is None):
        routes = (table.datasets.get(ended.dataset_id) for table in tables)
        if any(route and route.epoch == ended.number for route in routes):
            yield f"{ended} ends while a gateway routes to it"
    yield from _of_ended_plans(before, after)


def _of_switch(after: ClusterView, was: Serving | None, now: Serving) -> Iterator[str]:
    epoch = after.serving_epoch(now.dataset_id)
    if _answered(after, epoch) != {shard.shard_id for shard in epoch.shards}:
        yield f"{epoch} serves before executors have all of it"
    if was is not None and was.epoch >= epoch.number:
        yield f"{epoch} serves after epoch {was.epoch}"
    if any(after.open_epoch(member.dataset_id) for member in members_of(after, now.dataset_id)):
        yield f"{epoch} switches without the rest of its set"


def _of_placement(
    before: ClusterView,
    after: ClusterView,
    was: Placement | None,
    now: Placement,
    tables: Iterable[RoutingTable],
) -> Iterator[str]:
    move = active_move(before, now.tenant)
    # A move that is canceled takes back the replicas that it has added.
    for worker, shards in without_incoming(before, was).by_host.items() if was else ():
        leaving = set(shards) - now.cold_shards - set(now.shards_on(worker))
        if worker not in after.workers or not leaving:
            continue
        if move is None or move.source != worker or move.state is MoveState.COPYING:
            yield f"shards of {now.dataset_id} leave {worker}, which is alive"
        elif any(not _is_routed(before, table, now, leaving, worker) for table in tables):
            yield f"shards of {now.dataset_id} leave {worker} before gateways have another host"
        elif any(_splits_bucket(table, now, leaving, worker) for table in tables):
            yield f"a bucket of {now.dataset_id} leaves {worker} before another host has all of it"
    for worker in filter(after.workers.__contains__, now.by_host):
        offered = after.workers[worker].record.memory_bytes
        promised = promises_of(after, worker).memory_bytes
        if promised > offered and promised > promises_of(before, worker).memory_bytes:
            yield f"{worker} has promised {promised:,} bytes of {offered:,}"


def _is_routed(
    view: ClusterView, table: RoutingTable, placement: Placement, shards: set[str], source: str
) -> bool:
    """Return whether a gateway that reads the epoch finds `shards` on other hosts than `source`."""
    route = table.datasets.get(placement.dataset_id)
    if route is None or route.epoch != placement.epoch:
        return True
    if view.epoch(placement.dataset_id, placement.epoch).state is EpochState.RETIRING:
        return True
    others = (e for e in route.executors if e.worker != source and not e.is_cold)
    key = (placement.dataset, placement.epoch)
    return shards <= {a.shard_id for e in others for a in e.attachments if a[:2] == key}


def whole_buckets(table: RoutingTable, tenant: str) -> dict[tuple[str, int], set[str]]:
    """Map each colocation group and bucket to the hosts on which one executor has all of it."""
    files: dict[tuple[str, int], set[Attachment]] = {}
    for route in table.datasets.values():
        if route.dataset_id.tenant == tenant and route.distribution:
            for shard in route.shards:
                bucket = files.setdefault(
                    (route.distribution.colocation_group, shard.bucket), set()
                )
                bucket.add(Attachment(route.dataset_id.name, route.epoch, shard.shard_id))
    executors = table.routes_of(tenant).executors if files else ()
    return {
        key: {one.worker for one in executors if needed <= one.attachments}
        for key, needed in files.items()
    }


def _splits_bucket(
    table: RoutingTable, placement: Placement, shards: set[str], source: str
) -> bool:
    """Return whether `source` is a gateway's only host with the whole bucket of one of `shards`."""
    route = table.datasets.get(placement.dataset_id)
    if route is None or route.epoch != placement.epoch or route.distribution is None:
        return False
    hosts, group = whole_buckets(table, placement.tenant), route.distribution.colocation_group
    return any(hosts[group, s.bucket] == {source} for s in route.shards if s.shard_id in shards)


def _of_ended_plans(before: ClusterView, after: ClusterView) -> Iterator[str]:
    for _, was, now in after.changes_since(before, ExecutorPlan):
        for name, _ in was.record.by_epoch if now is None else ():
            epoch = after.serving_epoch(DatasetId(was.record.tenant, name))
            if epoch is not None and _answered(before, epoch) - _answered(after, epoch):
                yield f"{epoch} loses the last executor of a shard"


def _answered(view: ClusterView, epoch: Epoch) -> set[str]:
    plans = (plan for plan in view.indexed(PLANS_BY_TENANT, epoch.tenant) if is_up(view, plan))
    return {s for plan in plans for s in plan.by_epoch.get((epoch.dataset, epoch.number), ())}


def unfinished(view: ClusterView, tables: Iterable[RoutingTable]) -> Iterator[str]:
    """Yield the work and cleanup that a healthy cluster has not finished yet."""
    yield from (f"{r.dataset_id} is to be published" for r in view.records(PublishRequest))
    yield from (f"{switch.path} is under way" for switch in view.records(SetSwitch))
    yield from (f"{m.path} is {m.state}" for m in view.records(Move) if m.state in ACTIVE_STATES)
    for epoch in view.records(Epoch):
        if epoch.state in (*OPEN_STATES, EpochState.RETAINED, EpochState.RETIRING):
            yield f"{epoch} is {epoch.state}"
    for table in tables:
        for serving in view.records(Serving):
            route = table.datasets.get(serving.dataset_id)
            if route is None or route.epoch != serving.epoch or route.missing_because:
                yield f"{serving.dataset_id} is not routed to: {route and route.missing_because}"
    for table in tables:
        for tenant in {key.tenant for key, route in table.datasets.items() if route.distribution}:
            split = [key for key, hosts in whole_buckets(table, tenant).items() if not hosts]
            yield from (f"no executor of {tenant} has all of bucket {key}" for key in split)
    places = [(plan.worker, plan.tenant, plan.kind) for plan in view.records(ExecutorPlan)]
    if len(places) != len(set(places)):
        yield "a tenant has two generations on a host"
    for worker in view.workers:
        if set(view.names(Replica, worker)) != view.wanted_shards.get(worker, set()):
            yield f"{worker} has other replicas than are placed there"
