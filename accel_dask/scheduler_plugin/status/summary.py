"""Builds the status summary from a cluster view.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, PublishRequest
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.freshness import stale_seconds
from accel_dask.model.guarantees import files_on
from accel_dask.model.ids import ShardId
from accel_dask.model.member import Gateway, Worker
from accel_dask.model.memory_limits import cold_limit_bytes, executor_limit_bytes
from accel_dask.model.routing import DatasetRoute, build_routing
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan
from accel_dask.model.serving.merge import Merge, merge_path
from accel_dask.model.serving.replica import Replica
from accel_dask.model.slot_shares import concurrency_of
from accel_dask.scheduler_plugin.round import executor_of
from accel_dask.scheduler_plugin.status.evidence import (
    NO_PROBES,
    Probes,
    is_in_grace_period,
    serving_gateways,
)
from accel_dask.scheduler_plugin.status.health import headline, missing_replicas, problems
from accel_dask.scheduler_plugin.status.members import master_rows
from accel_dask.scheduler_plugin.status.queries import (
    failure_rows,
    query_rows,
    reuse_rows,
    tenant_statistics,
)
from accel_dask.scheduler_plugin.status.waiting import (
    describe_publish,
    request_waits_for,
    waiting_for,
)
from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    DatasetState,
    EpochRow,
    ExecutorRow,
    FallbackEngineRow,
    GatewayRow,
    HoldStatus,
    HostRow,
    MasterStatus,
    PublishFailure,
    RequestRow,
    ResidencyReport,
    SlotShareRow,
    Summary,
    Transition,
)


def summarize(
    view: ClusterView,
    now_ns: int,
    residency: ResidencyReport | None = None,
    master: MasterStatus | None = None,
    probes: Probes = NO_PROBES,
) -> Summary:
    """Return the state of the cluster for operators.

    The optional arguments supply information that `view` does not contain. `residency` reports
    which shards are in memory. `master` is the calling master's own status. `probes` holds
    the results of contacting etcd's members and the gateways directly.
    """
    leader = view.leader
    findings = problems(view, now_ns, probes)
    routes = build_routing(view).datasets
    gateways = serving_gateways(view, probes)
    statistics = tenant_statistics(gateways)
    datasets = tuple(
        _dataset(view, dataset, routes.get(dataset.dataset_id), gateways, now_ns)
        for dataset in view.records(Dataset)
    )
    served = sum(row.state == "served" for row in datasets)
    publishing = sum(bool(row.coming) for row in datasets)
    return Summary(
        is_well=not findings,
        headline=headline(findings, served, publishing),
        problems=findings,
        cluster=view.meta.cluster_id if view.meta else "",
        revision=view.revision,
        leader=leader.master if leader else "",
        leader_address=leader.address if leader else "",
        masters=master_rows(view),
        datasets=datasets,
        epochs=tuple(_epoch(view, epoch, now_ns) for epoch in view.records(Epoch)),
        requests=tuple(_request(view, request, now_ns) for request in view.records(PublishRequest)),
        executors=tuple(_executor(view, plan) for plan in view.records(ExecutorPlan)),
        residency=residency.residency if residency else (),
        moves=residency.moves if residency else (),
        hosts=tuple(_host(view, worker) for worker in view.records(Worker)),
        gateways=tuple(_gateway(gateway, now_ns) for gateway in gateways),
        reuse=reuse_rows(gateways),
        shares=tuple(row for gateway in gateways for row in _shares(view, gateway)),
        engines=tuple(
            FallbackEngineRow(gateway=gateway.gateway, **asdict(load))
            for gateway in gateways
            for load in gateway.engines
        ),
        queries_per_second=statistics["queries_per_second"],
        p50_ms=statistics["p50_ms"],
        p99_ms=statistics["p99_ms"],
        running=query_rows((query for g in gateways for query in g.activity.running), now_ns),
        slowest=query_rows((query for g in gateways for query in g.activity.slowest), now_ns),
        failures=failure_rows(gateways, now_ns),
        master=master,
    )


def _dataset(
    view: ClusterView,
    dataset: Dataset,
    route: DatasetRoute | None,
    gateways: Sequence[Gateway],
    now_ns: int,
) -> DatasetRow:
    if route is not None and is_in_grace_period(view, route, gateways):
        route = replace(route, missing_because="")
    serving = view.serving(dataset.dataset_id)
    epoch = view.serving_epoch(dataset.dataset_id)
    shards = epoch.shards if epoch else ()
    rows = [view.rows_of(shard) or 0 for shard in shards]
    sizes = [_bytes_of(view, shard.shard_id) for shard in shards]
    failed = view.last_failure(dataset.dataset_id)
    merge = view.find(Merge, merge_path(dataset.dataset_id))
    poll = view.polls.get(dataset.dataset_id) if dataset.poll_seconds else None
    stale = stale_seconds(view, dataset.dataset_id, now_ns) if epoch else 0.0
    return DatasetRow(
        tenant=dataset.tenant,
        dataset=dataset.name,
        state=_state(view, dataset, route),
        missing=route.missing_because if route else "",
        coming=describe_publish(view, dataset.dataset_id),
        source=dataset.source.connector,
        epoch=epoch.number if epoch else None,
        snapshot=epoch.snapshot_id.snapshot if epoch and epoch.snapshot_id else "",
        since_seconds=_age(serving.since_ns, now_ns) if serving else None,
        data_seconds=_age(epoch.data_as_of_ns, now_ns) if epoch and epoch.data_as_of_ns else None,
        stale_seconds=round(stale, 1),
        max_staleness_seconds=dataset.max_staleness_seconds,
        is_late=stale > dataset.max_staleness_seconds,
        rows=sum(rows),
        shards=len(shards),
        shards_ready=sum(bool(view.ready_replicas(shard.shard_id)) for shard in shards),
        shards_merging=len(merge.parts) if merge else 0,
        shards_cold=_cold(view, epoch) if epoch else 0,
        replicas=min(epoch.replicas if epoch else dataset.wanted_replicas, len(view.workers)),
        missing_replicas=missing_replicas(view, epoch) if epoch else 0,
        bytes=sum(sizes),
        held=_hold(dataset, now_ns),
        poll_seconds=dataset.poll_seconds,
        polled_seconds=_age(poll.checked_ns, now_ns) if poll else None,
        failed_polls=poll.failures if poll else 0,
        poll_error=poll.error if poll else "",
        failure=(
            PublishFailure(
                epoch=failed.number,
                age_seconds=_age(failed.since_ns, now_ns),
                reason=failed.reason,
                is_rejected=failed.is_rejected,
            )
            if failed
            else None
        ),
    )


def _state(view: ClusterView, dataset: Dataset, route: DatasetRoute | None) -> DatasetState:
    key = dataset.dataset_id
    if route is not None:
        return "lost" if route.missing_because else "served"
    if describe_publish(view, key):
        return "loading"
    return "failed" if view.last_failure(key) is not None else "declared"


def _hold(dataset: Dataset, now_ns: int) -> HoldStatus | None:
    if dataset.hold is None:
        return None
    return HoldStatus(
        snapshot=dataset.hold.snapshot,
        since_seconds=_age(dataset.hold.since_ns, now_ns),
        because=dataset.hold.because,
    )


def _bytes_of(view: ClusterView, shard_id: ShardId) -> int:
    ready = view.ready_replicas(shard_id)
    return ready[0].file_bytes if ready else 0


def _epoch(view: ClusterView, epoch: Epoch, now_ns: int) -> EpochRow:
    ready = sum(bool(view.ready_replicas(shard.shard_id)) for shard in epoch.shards)
    return EpochRow(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        state=epoch.state.value,
        age_seconds=_age(epoch.since_ns, now_ns),
        snapshot=str(epoch.snapshot_id) if epoch.snapshot_id else "",
        shards=len(epoch.shards),
        shards_ready=ready,
        shards_cold=_cold(view, epoch),
        reason=epoch.reason,
        waiting_for=waiting_for(view, epoch),
        story=(
            tuple(
                Transition(
                    at_seconds_ago=_age(line.at_ns, now_ns),
                    state=line.state.value,
                    because=line.because,
                )
                for line in epoch.story
            )
        ),
    )


def _cold(view: ClusterView, epoch: Epoch) -> int:
    placement = view.placement(epoch.dataset_id, epoch.number)
    return len(placement.cold_shards) if placement else 0


def _request(view: ClusterView, request: PublishRequest, now_ns: int) -> RequestRow:
    return RequestRow(
        tenant=request.tenant,
        dataset=request.name,
        snapshot=request.snapshot or "newest",
        requested_by=request.requested_by,
        age_seconds=_age(request.requested_at_ns, now_ns),
        waiting_for=request_waits_for(view, request),
    )


def _executor(view: ClusterView, plan: ExecutorPlan) -> ExecutorRow:
    executor: Executor | None = executor_of(view, plan)
    shards = {attachment.shard_id for attachment in plan.attachments}
    sizes = files_on(view, plan.worker)
    is_cold = plan.kind is ExecutorKind.COLD
    shard_bytes = 0 if is_cold else sum(sizes.get(shard, 0) for shard in shards)
    tenant = view.tenant(plan.tenant)
    quota = tenant.quota if tenant else plan.quota
    is_suspended = executor is not None and executor.is_suspended
    return ExecutorRow(
        tenant=plan.tenant,
        host=plan.worker,
        generation=plan.generation,
        kind=plan.kind.value,
        state="SUSPENDED" if is_suspended else executor.state.value if executor else "STARTING",
        reason=executor.reason if executor else "",
        pid=executor.pid if executor and not is_suspended else 0,
        start_ms=executor.start_ms if executor else 0,
        epochs=tuple(sorted({f"{a.dataset}@{a.epoch}" for a in plan.attachments})),
        shards=len(shards),
        shard_bytes=shard_bytes,
        shard_budget_bytes=0 if is_cold else max(0, quota.shard_bytes_per_host),
        resident_bytes=executor.resident_bytes if executor else 0,
        limit_bytes=cold_limit_bytes(quota)
        if is_cold
        else executor_limit_bytes(quota, shard_bytes),
    )


def _host(view: ClusterView, worker: Worker) -> HostRow:
    replicas = list(view.records(Replica, worker.worker))
    executors = list(view.records(Executor, worker.worker))
    return HostRow(
        host=worker.worker,
        address=worker.host,
        cores=worker.cores,
        memory_bytes=worker.memory_bytes,
        shard_bytes=sum(replica.file_bytes for replica in replicas),
        executor_bytes=sum(executor.resident_bytes for executor in executors),
        shards=sum(r.state.value == "READY" for r in replicas),
        failed=sum(r.state.value == "FAILED" for r in replicas),
        executors=len(executors),
        in_memory=worker.in_memory,
        shard_dir=worker.shard_dir,
        enforcement=worker.enforcement,
        isolation=worker.isolation,
        version=worker.version,
        protocol=worker.protocol,
    )


def _gateway(gateway: Gateway, now_ns: int) -> GatewayRow:
    return GatewayRow(
        gateway=gateway.gateway,
        address=gateway.address,
        endpoints=gateway.endpoints or (gateway.address,),
        version=gateway.version,
        protocol=gateway.protocol,
        applied_revision=gateway.applied_revision,
        up_seconds=_age(gateway.started_ns, now_ns) if gateway.started_ns else None,
        queries=gateway.queries,
        failed=gateway.failed,
        running=gateway.activity.running_count,
        queries_per_second=gateway.queries_per_second,
        p50_ms=gateway.p50_ms,
        p99_ms=gateway.p99_ms,
        per_tenant=dict(gateway.per_tenant),
    )


def _shares(view: ClusterView, gateway: Gateway) -> Iterator[SlotShareRow]:
    """Yield the gateway's share of each tenant's concurrent query slots.

    Only the tenants in `Gateway.admission` are included.
    """
    for load in gateway.admission:
        yield SlotShareRow(
            tenant=load.tenant,
            gateway=gateway.gateway,
            share=load.share,
            of=concurrency_of(view, load.tenant),
            in_use=load.in_use,
            queued=load.queued,
            shed=load.shed,
        )


def _age(at_ns: int, now_ns: int) -> float:
    return round(max(0, now_ns - at_ns) / 1e9, 1)
