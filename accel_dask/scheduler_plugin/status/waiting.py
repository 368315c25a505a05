"""Explains to operators what an epoch or a publish request is waiting for.

Each description is a sentence fragment that can be inserted into a table or a message.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from accel_dask.model.checking import check_report, checking_gateway, declared_checks
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy, PublishRequest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.polls import POLLS_PATH, Polls
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.moves import without_incoming
from accel_dask.model.rollup_files import awaited_shards
from accel_dask.model.serving.executor import ExecutorState
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.scheduler_plugin.epochs.sets import has_turn, placed_before, set_waits_for
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.reach import describe_unreached
from accel_dask.scheduler_plugin.round import (
    attachments_of,
    cold_plans_of,
    cold_serving_plans,
    executor_of,
    executors_of,
    gateways_behind,
    is_declared,
    is_loaded,
    live_pairs,
    lost_hosts,
    missing_pairs,
    shards_on,
    transaction_grace_seconds,
)
from accel_dask.scheduler_plugin.status.tables import age, mib

_LOADING: Final = ReplicaState.LOADING
_SHOWN_WAITS: Final = 3
_NO_CHECKER: Final = "no gateway is running to evaluate its checks"


def waiting_for(view: ClusterView, epoch: Epoch) -> str:
    """Describe what `epoch` is waiting for, or return an empty string if it is not waiting."""
    if epoch.state is EpochState.RETIRING:
        return _for_gateways(view, epoch)
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None or epoch.state in {EpochState.FAILED, EpochState.RETAINED}:
        return ""
    if epoch.state is EpochState.READY:  # Replicas that a move is adding are not missing.
        placement = without_incoming(view, placement)
    reasons = []
    if epoch.state is EpochState.VALIDATING:
        reasons.append(_for_executors(view, epoch, placement))
        reasons.append(describe_unreached(view, epoch, executors_of(view, epoch) or ()))
        if declared_checks(epoch) and not any(reasons) and not check_report(view, epoch):
            gateway = checking_gateway(view)
            reasons.append(f"{gateway} is evaluating its checks" if gateway else _NO_CHECKER)
    elif epoch.state is EpochState.LOADING and is_loaded(view, epoch):
        others = set_waits_for(view, epoch) or "it will switch with its tenant's next batch"
        reasons.append(f"loaded; {others}")
    else:
        reasons.append(_for_loads(view, epoch, placement))
        reasons.append(_for_threads(epoch))
    if epoch.state is EpochState.READY and epoch.cold is ColdPolicy.ALLOW:
        reasons.append(_for_standby(view, epoch))
    lost = lost_hosts(view, placement)
    if lost:
        reasons.append(f"host {', '.join(lost)} is lost and no other host can take its shards")
    return "; ".join(text for text in reasons if text)


def request_waits_for(view: ClusterView, request: PublishRequest) -> str:
    """Describe why `request` is still pending."""
    dataset = request.dataset_id
    if not is_declared(view, dataset):
        return f"{dataset} is not declared"
    open_epoch = view.open_epoch(dataset)
    if open_epoch is not None:
        return f"epoch {open_epoch.number} is still being published"
    if not has_turn(view, dataset):
        return "an earlier publish of its epoch set is still running"
    if not view.workers:
        return "no host is alive"
    if view.leader is None:
        return "there is no leading master"
    if (declared := view.dataset(dataset)) and (first := placed_before(view, declared)):
        return (
            f"{', '.join(first)} in its epoch set must load first, and it gets the remaining memory"
        )
    if rows := view.rows_read(dataset):
        return f"its table is being read: {rows:,} rows"
    readings = (view.find(Polls, POLLS_PATH) or Polls()).readings
    waits = (r.waits_for for r in readings if (r.tenant, r.dataset) == dataset)
    return next(waits, "") or "its snapshot is being planned"


def describe_publish(view: ClusterView, dataset: DatasetId) -> str:
    """Describe the dataset's publish in progress, or return an empty string if there is none."""
    epoch = view.open_epoch(dataset)
    if epoch is not None:
        return f"epoch {epoch.number} {epoch.state}: {waiting_for(view, epoch)}"
    request = view.publish_request(dataset)
    return request_waits_for(view, request) if request else ""


def loaded_fraction(view: ClusterView, dataset: DatasetId) -> float:
    """Return the fraction of the replicas that the dataset's publish in progress has loaded."""
    epoch = view.open_epoch(dataset)
    placement = view.placement(dataset, epoch.number) if epoch else None
    if placement is None:
        return 0.0
    replicas = sum(len(workers) for _, workers in placement.hosts)
    return 1 - len(frozenset(missing_pairs(view, placement))) / max(1, replicas)


def _for_loads(view: ClusterView, epoch: Epoch, placement: Placement) -> str:
    missing = frozenset(missing_pairs(view, placement))
    if not missing:
        record, awaited = (
            view.rollups(epoch.dataset_id, epoch.number),
            awaited_shards(view, epoch, placement),
        )
        files = (file for stored in (record.rollups if record else ()) for file in stored.files)
        count = sum(1 for file in files if file.base in awaited and file.hosts and not file.ready)
        return f"building {counted(count, 'rollup file')}" if count else ""
    pairs = [(worker, shard) for shard, workers in placement.hosts for worker in workers]
    counts = Counter(worker for worker, _ in missing)
    hosts = ", ".join(f"{count} on {worker}" for worker, count in sorted(counts.items()))
    sizes = {shard.shard_id: shard.source_bytes for shard in epoch.shards}
    records = {pair: view.find(Replica, replica_path(*pair)) for pair in pairs}
    loading = [r for pair in missing if (r := records.get(pair)) and r.state is _LOADING]
    total = sum(sizes.get(shard, 0) for _, shard in pairs)
    left = sum(sizes.get(shard, 0) for _, shard in missing)
    left -= sum(min(r.fetched_bytes, sizes.get(r.shard_id, 0)) for r in loading)
    loaded = [r for pair, r in records.items() if pair not in missing and r is not None]
    waits = sorted({f"{r.worker} is waiting: {r.waits_for}" for r in loading if r.waits_for})
    is_stalled = waits or any(r.failure for pair in missing if (r := records.get(pair)))
    seconds = 0.0 if is_stalled else _seconds_left(left, loaded, sizes, len(loading))
    return "; ".join(
        (
            f"{len(pairs) - len(missing)} of {len(pairs)} replicas are READY "
            f"({mib(total - left)} of {mib(total)}"
            + (f", about {age(seconds)} left)" if seconds else ")"),
            f"to load: {hosts}",
            *waits[:_SHOWN_WAITS],
        )
    )


def _seconds_left(
    left_bytes: int, loaded: Sequence[Replica], sizes: Mapping[ShardId, int], concurrency: int
) -> float:
    """Estimate the remaining load time from the progress so far. Return 0 if it is unknown."""
    done_bytes = sum(sizes.get(replica.shard_id, 0) for replica in loaded)
    if not done_bytes:
        return 0.0
    seconds = sum(replica.load_ms for replica in loaded) / 1000
    return seconds * left_bytes / done_bytes / max(1, concurrency)


def _for_threads(epoch: Epoch) -> str:
    if not epoch.busy_hosts:
        return ""
    return (
        "other tasks are using all threads or memory of the Dask worker on "
        f"{', '.join(epoch.busy_hosts)}: loading resumes when a task ends or is canceled"
    )


def _for_executors(view: ClusterView, epoch: Epoch, placement: Placement) -> str:
    reasons = []
    for worker in sorted({worker for worker, _ in live_pairs(view, placement)}):
        needed = attachments_of(epoch, shards_on(placement, worker))
        plans = [p for p in view.plans_on(worker, epoch.tenant) if needed <= set(p.attachments)]
        if not plans:
            reasons.append(f"{worker}: an earlier executor is still starting")
            continue
        executor = executor_of(view, plans[-1])
        if executor is None:
            reasons.append(f"{worker}: generation {plans[-1].generation} is starting")
        elif executor.state is not ExecutorState.READY:
            reasons.append(f"{worker}: generation {plans[-1].generation} {executor.state}")
    if cold_serving_plans(view, epoch, placement) is None:
        reasons.append(_for_cold(view, epoch, placement))
    return "; ".join(reasons)


def _for_cold(view: ClusterView, epoch: Epoch, placement: Placement) -> str:
    if cold_plans_of(view, epoch.tenant):
        return f"a cold executor for its {len(placement.cold_shards)} cold shards is starting"
    quota = Ledger(view, epoch.tenant).quota
    return (
        "no host has enough memory for the cold executor that its cold shards need "
        f"(cold_memory_bytes, {mib(quota.cold_memory_bytes)})"
    )


def _for_standby(view: ClusterView, epoch: Epoch) -> str:
    ledger = Ledger(view, epoch.tenant)
    if ledger.cold_hosts:
        return ""
    return (
        "no host has enough memory for a standby cold executor (cold_memory_bytes, "
        f"{mib(ledger.quota.cold_memory_bytes)})"
    )


def _for_gateways(view: ClusterView, epoch: Epoch) -> str:
    behind, switch = gateways_behind(view, epoch)
    if not behind and (seconds := transaction_grace_seconds(view, epoch)):
        return f"a transaction is still reading it, for up to {seconds:g} s (transaction_hold_ms)"
    return "; ".join(
        f"gateway {g.gateway} is at revision {g.applied_revision}, but the switch was at {switch}"
        for g in behind
    )
