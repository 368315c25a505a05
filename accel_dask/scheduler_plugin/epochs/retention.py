"""Retains replaced epochs in memory for `AS OF` queries and rollbacks.

When a tenant's replicas move to another host, its retained epochs move too. A retained epoch is not
reloaded after a host is lost. It is retired as soon as a serving epoch needs the memory.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import replace

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, apply_commit
from accel_dask.model.datasets.epoch import Epoch, EpochState, advance
from accel_dask.model.ids import Path, TenantId, WorkerId
from accel_dask.model.moves import without_incoming
from accel_dask.model.serving.executor import MAX_PLAN_BYTES, attachment_bytes
from accel_dask.model.serving.placement import Placement, placement_path
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.round import (
    Round,
    has_restricted_data,
    is_declared,
    missing_pairs,
    retained_behind,
    uncovered_shards,
)


def replaced(round_: Round, old: Epoch, new: Epoch) -> Epoch:
    """Return the epoch `old` with the state that it gets when `new` replaces it.

    The state becomes RETAINED if the dataset's settings keep replaced epochs in memory. Otherwise
    the state becomes RETIRING.
    """
    because = f"epoch {new.number} serves now"
    if all(other.number != old.number for other in retained_behind(round_.view, new)):
        return advance(old, EpochState.RETIRING, because=because, at_ns=round_.now_ns)
    old = replace(old, served_until=round_.view.revision)
    return advance(old, EpochState.RETAINED, because=because, at_ns=round_.now_ns)


def expiry(round_: Round, epoch: Epoch) -> Iterator[Commit]:
    """Yield the commit that retires a RETAINED epoch, if it should no longer be retained."""
    view, key = round_.view, epoch.dataset_id
    dataset, serving = view.dataset(key), view.serving_epoch(key)
    if dataset is None or serving is None or not is_declared(view, key):
        yield retire_retained(round_, epoch, "its dataset was deleted")
    elif has_restricted_data(dataset, epoch, serving):
        yield retire_retained(
            round_, epoch, "the dataset now has a different row filter or query, or fewer columns"
        )
    elif all(other.number != epoch.number for other in retained_behind(view, serving)):
        yield retire_retained(round_, epoch, f"retain_epochs is {dataset.max_retained}")
    elif dataset.retain_seconds and round_.ages.exceeds(epoch.path, dataset.retain_seconds):
        yield retire_retained(round_, epoch, f"retain_for is {dataset.retain_seconds:g} s")
    elif _has_lost_shards(view, epoch):
        yield retire_retained(round_, epoch, "a host has lost some of its shards")


def _has_lost_shards(view: ClusterView, epoch: Epoch) -> bool:
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None:
        return True
    missing = missing_pairs(view, without_incoming(view, placement))
    return bool(missing or uncovered_shards(view, placement))


def retained_of(view: ClusterView, tenant: TenantId) -> list[Epoch]:
    """Return the tenant's RETAINED epochs in the order in which they were replaced."""
    found = (e for e in view.records(Epoch, tenant) if e.state is EpochState.RETAINED)
    return sorted(found, key=lambda epoch: epoch.served_until)


def retire_for_memory(
    round_: Round, tenant: TenantId, beneficiary: str, place: Callable[[ClusterView], object]
) -> Commit | None:
    """Return a commit that retires the tenant's oldest RETAINED epoch to free memory.

    The function `place` tests whether new shards fit. It tries to assign them to hosts in a given
    cluster view, and raises `QuotaExceeded` if memory is short.

    Return None if retiring an epoch is unnecessary, because the new shards will fit once the epochs
    that are already RETIRING are gone. Also return None if it is useless, because the shards would
    not fit even without any RETAINED epochs.
    """
    view = round_.view
    retained = retained_of(view, tenant)

    def fits_without(*states: EpochState) -> bool:
        try:
            place(_without(view, tenant, states))
        except QuotaExceeded:
            return False
        return True

    if not retained:
        return None
    view.expire()  # The reads that `place` makes on the derived views are not tracked.
    if fits_without(EpochState.RETIRING) or not fits_without(
        EpochState.RETIRING, EpochState.RETAINED
    ):
        return None
    return retire_retained(round_, retained[0], f"{beneficiary} needs its memory")


def shrink_generation(round_: Round, tenant: TenantId) -> Commit | None:
    """Return a commit that retires a RETAINED epoch if an executor plan would get too large.

    An executor plan is a metastore record that lists all of a tenant's shards on one host,
    including those of RETAINED epochs. If the plan exceeded the metastore's size limit, none of the
    tenant's datasets could switch epochs again. The oldest RETAINED epoch on an affected host is
    retired first.
    """
    view = round_.view
    retained = retained_of(view, tenant)
    if not retained:
        return None
    sizes = Counter[WorkerId]()
    for epoch in view.records(Epoch, tenant):
        if epoch.state is not EpochState.RETIRING:
            sizes.update(_bytes_by_host(view, epoch))
    for epoch in retained:
        if any(sizes[host] > MAX_PLAN_BYTES for host in _bytes_by_host(view, epoch)):
            return retire_retained(
                round_, epoch, "its tenant's epochs have too many shards on one host"
            )
    return None


def _bytes_by_host(view: ClusterView, epoch: Epoch) -> dict[WorkerId, int]:
    placement = view.placement(epoch.dataset_id, epoch.number)
    return {
        host: attachment_bytes(epoch.dataset, shards)
        for host, shards in (placement.by_host.items() if placement else ())
    }


def _without(view: ClusterView, tenant: TenantId, states: Container[EpochState]) -> ClusterView:
    """Return a hypothetical cluster view in which some of the tenant's epochs use no memory.

    The view omits the placement of each epoch whose state is in `states`. It also omits the shard
    files that only those epochs use.
    """
    epochs = (epoch for epoch in view.records(Epoch, tenant) if epoch.state in states)
    hosts = {host for placement in view.records(Placement, tenant) for host in placement.by_host}
    view = _deleted(view, (placement_path(epoch.dataset_id, epoch.number) for epoch in epochs))
    wanted = view.wanted_shards
    files = (replica for host in hosts for replica in view.records(Replica, host))
    return _deleted(view, (r.path for r in files if r.shard_id not in wanted.get(r.worker, ())))


def _deleted(view: ClusterView, paths: Iterable[Path]) -> ClusterView:
    return apply_commit(
        view, Commit(requirements=(), changes=tuple(map(Delete, paths)), because="")
    )


def retire_retained(round_: Round, epoch: Epoch, because: str) -> Commit:
    """Return the commit that retires a RETAINED epoch."""
    retiring = advance(epoch, EpochState.RETIRING, because=because, at_ns=round_.now_ns)
    return round_.commit(f"{epoch} is no longer retained: {because}", (epoch.path,), Put(retiring))
