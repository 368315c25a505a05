"""Invariants that the cluster's records must satisfy at every revision."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from accel_dask.errors import InvariantViolated
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.epoch import HOLDING_STATES, OPEN_STATES, Epoch, EpochState
from accel_dask.model.guarantees import promises
from accel_dask.model.ids import DatasetId
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.placement import Serving
from accel_dask.model.tenant import MIB


def check_invariants(view: ClusterView) -> None:
    """Raise `InvariantViolated`, naming every contradiction among the records."""
    broken = list(_contradictions(view))
    if broken:
        raise InvariantViolated(f"at revision {view.revision}: " + "; ".join(broken))


def dataset_contradictions(view: ClusterView, under: tuple[str, ...] = ()) -> Iterable[str]:
    """Yield the contradictions among the records of the dataset `under`, or of all datasets."""
    for serving in view.records(Serving, *under):
        epoch = view.epoch(serving.dataset_id, serving.epoch)
        if epoch is None:
            yield f"{serving.dataset_id} serves epoch {serving.epoch}, which has no record"
        elif epoch.state is not EpochState.READY:
            yield f"{serving.dataset_id} serves epoch {serving.epoch}, which is {epoch.state}"
    for epoch in view.records(Epoch, *under):
        yield from _epoch_contradictions(view, epoch)
    open_epochs = Counter(
        e.dataset_id for e in view.records(Epoch, *under) if e.state in OPEN_STATES
    )
    for dataset, count in open_epochs.items():
        if count > 1:
            yield f"{dataset} has {count} open epochs"


def _contradictions(view: ClusterView) -> Iterable[str]:
    yield from dataset_contradictions(view)
    for plan in view.records(ExecutorPlan):
        for name, count in Counter(name for name, _ in plan.by_epoch).items():
            dataset = view.dataset(DatasetId(plan.tenant, name))
            if dataset is not None and count > 1 + dataset.max_retained:
                yield f"executor plan {plan.path} has {count} epochs of {name}"


def _epoch_contradictions(view: ClusterView, epoch: Epoch) -> Iterable[str]:
    serving = view.serving(epoch.dataset_id)
    if epoch.state is EpochState.READY and (serving is None or serving.epoch != epoch.number):
        yield f"{epoch} is READY but its dataset does not serve it"
    if epoch.state in OPEN_STATES and serving is not None and epoch.number < serving.epoch:
        yield f"{epoch} is open behind the serving epoch {serving.epoch}"
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None:
        if epoch.state in HOLDING_STATES:
            yield f"{epoch} is {epoch.state} without a placement"
        return
    if epoch.state is EpochState.FAILED:
        yield f"{epoch} FAILED but still holds memory"
    if {shard for shard, _ in placement.hosts} != {shard.shard_id for shard in epoch.shards}:
        yield f"{epoch} and its placement name different shards"
    keyed = epoch.shards if epoch.distribution else ()
    places = {(s.bucket, frozenset(placement.workers_of(s.shard_id))) for s in keyed}
    if len(places) > len(dict(places)):
        yield f"{epoch} has the shards of one bucket on different hosts"
    if epoch.cold is ColdPolicy.REFUSE and placement.cold_shards:
        yield f"{epoch} has cold shards although its cold policy is REFUSE"


def broken_promises(view: ClusterView) -> tuple[str, ...]:
    """Describe each host whose reservations exceed its capacity.

    The only legitimate cause is a host that restarts with less capacity.
    """
    broken = []
    for worker, sums in sorted(promises(view).items()):
        host = view.workers[worker].record
        if sums.memory_bytes > host.memory_bytes:
            broken.append(
                f"host {worker} has promised {sums.memory_bytes / MIB:.1f} MiB and offers "
                f"{host.memory_bytes / MIB:.1f} MiB"
            )
        if sums.cpu_percent > host.cores * 100:
            broken.append(
                f"host {worker} has promised {sums.cpu_percent} % of a core and has "
                f"{host.cores * 100} %"
            )
    return tuple(broken)
