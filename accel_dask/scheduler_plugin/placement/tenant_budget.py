"""Checks that a new epoch fits in its tenant's budget before hosts are chosen.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset, Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.moves import active_move, full_hosts
from accel_dask.model.serving.move import move_path
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.placement.budget import Ledger, memory_remedies, mib


def admit(view: ClusterView, dataset: Dataset, shards: Sequence[ShardSummary]) -> None:
    """Check that `shards` fit alongside the tenant's existing shards.

    The old and the new epoch are both in memory during a refresh, so both are counted. A shard that
    belongs to both epochs is counted once.

    Raises:
        QuotaExceeded: If the shards do not fit. The message gives the sizes and the remedies.
    """
    tenant = view.tenant(dataset.tenant)
    if tenant is None:
        raise QuotaExceeded(
            f"Cannot load {dataset.dataset_id} because tenant {dataset.tenant} is not declared. "
            "Create the tenant first."
        )
    ledger = Ledger(view, dataset.tenant, shards)
    new = {shard.shard_id for shard in shards}
    if dataset.spread is Spread.TOGETHER:
        used = _colocated_shards(view, dataset)
        used_bytes = ledger.bytes_of(used)
        new_bytes = ledger.bytes_of(new - used)
        hosts, scope = 1, "on one host"
    else:
        anywhere = set().union(*ledger.of_tenant.values())
        used_bytes = sum(ledger.tenant_bytes(host) for host in ledger.open_hosts)
        new_bytes = ledger.bytes_of(new - anywhere) * min(
            dataset.wanted_replicas, len(ledger.open_hosts)
        )
        hosts = len(ledger.open_hosts)
        scope = f"on {counted(hosts, 'host')}"
    budget = tenant.quota.shard_bytes_per_host * hosts
    if used_bytes + new_bytes <= budget or not new_bytes:
        return
    raise QuotaExceeded(
        f"{dataset.dataset_id} needs {mib(used_bytes + new_bytes)} for shards {scope}, but the "
        f"tenant's quota allows {mib(budget)}. The new shards take {mib(new_bytes)}. Tenant "
        f"{dataset.tenant} already uses {mib(used_bytes)}, including any data that this publish "
        "will replace. On each host, the quota for shards is memory_bytes_per_host minus "
        f"executor_memory_bytes. Raise memory_bytes_per_host, {memory_remedies(dataset)}"
    )


def is_memory_being_freed(view: ClusterView, dataset: Dataset) -> bool:
    """Return whether memory will soon be freed.

    Memory is freed when a RETIRING epoch or unused shards are deleted, and when a move ends.
    """
    if active_move(view, dataset.tenant) is not None:
        return True
    for worker in full_hosts(view):  # A move is about to begin, unless it is recorded as blocked.
        is_placed = view.names(PLACEMENTS_BY_HOST, worker, dataset.tenant)
        if is_placed and view.get(move_path(dataset.tenant, worker)) is None:
            return True
    if any(epoch.state is EpochState.RETIRING for epoch in view.records(Epoch, dataset.tenant)):
        return True
    return any(_has_unwanted_files(view, worker) for worker in view.workers)


@derived(Worker)
def _has_unwanted_files(view: ClusterView, worker: WorkerId, /) -> bool:
    wanted = view.wanted_shards.get(worker, frozenset())
    return any(r.file_bytes > 0 and r.shard_id not in wanted for r in view.records(Replica, worker))


def _colocated_shards(view: ClusterView, dataset: Dataset) -> set[ShardId]:
    """Return the in-memory shards of the tenant's `spread=together` datasets."""
    used: set[ShardId] = set()
    for placement in view.records(Placement, dataset.tenant):
        other = view.dataset(placement.dataset_id)
        if other and other.spread is Spread.TOGETHER:
            used.update(shard_id for shard_id, workers in placement.hosts if workers)
    return used
