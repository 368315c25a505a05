"""Rolls datasets back to earlier snapshots (epochs) that are in memory or in the shard store.

A rollback to an epoch in memory is a single commit to the metastore, and needs no master. A
rollback to a stored epoch is a hold that the next publish completes. Neither needs the source.
"""

from __future__ import annotations

import time
from dataclasses import replace

from accel_dask.access.changes import column_error
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import commit_records, retry_on_conflict
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import (
    Change,
    Commit,
    Delete,
    Put,
    Requirement,
    UnchangedUnder,
    unchanged,
)
from accel_dask.model.datasets.dataset import Dataset, Hold, restriction_digest
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochState, StoredEpoch, advance
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, build_routing
from accel_dask.model.serving.placement import Serving, placement_path
from accel_dask.model.sets import members_of, switch_of


def roll_back(
    store: StateStore, dataset: DatasetId, snapshot: str | None = None, because: str = ""
) -> tuple[Epoch, ...]:
    """Roll back `dataset` and the other datasets in its epoch set.

    An epoch set is a group of datasets that switch snapshots together. Each dataset goes back to
    its previous epoch, and ignores newer snapshots until it is released. If `snapshot` is given,
    each dataset instead goes back to the epoch that it served when `dataset` served that snapshot.

    Return the restored epochs. If the earlier epochs are no longer retained, change nothing and
    return an empty tuple.

    Raises:
        OutcomeUnknown: If the metastore's response was lost. A retry might roll back twice.
        SchemaIncompatible: If the earlier columns would make a view or a grant invalid.
    """

    def attempt(view: ClusterView) -> tuple[Epoch, ...]:
        commit = rollback_commit(view, dataset, snapshot, because, time.time_ns())
        if commit is None:
            return ()
        written = (change.record for change in commit.changes if isinstance(change, Put))
        restored = tuple(e for e in written if isinstance(e, Epoch) and e.state is EpochState.READY)
        if error := column_error(view, dataset.tenant, {e.dataset: e.columns for e in restored}):
            raise error
        commit_records(store, commit)
        return restored

    return retry_on_conflict(store, attempt)


def rollback_commit(
    view: ClusterView, dataset: DatasetId, snapshot: str | None, because: str, now_ns: int
) -> Commit | None:
    """Return the commit that rolls back `dataset` and the other datasets in its epoch set.

    Return None if the earlier epochs are no longer retained in memory.
    """
    table, members = build_routing(view), members_of(view, dataset)
    members = tuple(member for member in members if member.dataset_id in table.datasets)
    if snapshot is None:
        switches = [table.datasets[member.dataset_id].served_from for member in members]
    else:
        routes = table.retained(dataset)
        switches = [
            r.served_until for r in routes if r.snapshot_id and r.snapshot_id.snapshot == snapshot
        ]
    if not switches:
        return None
    changes: list[Change] = []
    requires: list[Requirement] = [UnchangedUnder((Dataset.KIND, dataset.tenant), view.revision)]
    for member in members:
        route = table.served_before(member.dataset_id, max(switches))
        if route is None or route.snapshot_id is None:
            return None
        if snapshot is None and member.hold and _is_newer(view, route):
            return None  # The last switch was itself a rollback, loaded from the source.
        epochs = view.epochs_of(member.dataset_id)
        hold = Hold(
            snapshot=route.snapshot_id.snapshot, since_ns=now_ns, because=because, epoch=route.epoch
        )
        changes.append(Put(replace(member, hold=hold)))
        changes += [
            change for epoch in epochs for change in _rollback_changes(epoch, route.epoch, now_ns)
        ]
        failed = [e for e in epochs if e.state is EpochState.FAILED and e.number > route.epoch]
        # The last failed epoch becomes the newest epoch again, so mark its failure as resolved.
        changes += [Put(replace(epoch, is_made_good=True)) for epoch in failed[-1:]]
        requires += [
            unchanged(view, member.path),
            UnchangedUnder((Epoch.KIND, *member.dataset_id), view.revision),
            *(unchanged(view, epoch.path) for epoch in epochs if epoch.number == route.epoch),
        ]
    return Commit(
        requirements=tuple(requires), changes=tuple(changes), because=f"roll back dataset {dataset}"
    )


def hold_at_stored(
    store: StateStore, dataset: DatasetId, snapshot: str | None = None, because: str = ""
) -> dict[DatasetId, Hold]:
    """Hold `dataset` and its epoch set at earlier epochs in the shard store, and return the holds.

    The epochs are chosen as in `roll_back`. The caller must then publish `dataset`. If that fails,
    the master removes the holds. If the epochs are not stored, change nothing and return no holds.
    """

    def attempt(view: ClusterView) -> dict[DatasetId, Hold]:
        commit = stored_rollback_commit(view, dataset, snapshot, because, time.time_ns())
        if commit is None:
            return {}
        commit_records(store, commit)
        written = (change.record for change in commit.changes if isinstance(change, Put))
        return {d.dataset_id: d.hold for d in written if isinstance(d, Dataset) and d.hold}

    return retry_on_conflict(store, attempt)


def restorable_epochs(view: ClusterView, dataset: Dataset) -> list[StoredEpoch]:
    """Return the stored epochs that the dataset's current settings permit, newest first."""
    restriction, stored = restriction_digest(dataset), view.stored_epochs(dataset.dataset_id)
    return [one for one in reversed(stored) if one.restriction == restriction]


def stored_rollback_commit(
    view: ClusterView, dataset: DatasetId, snapshot: str | None, because: str, now_ns: int
) -> Commit | None:
    """Return the commit that holds `dataset` and its epoch set at stored epochs, or None."""
    served = {m: e for m in members_of(view, dataset) if (e := view.serving_epoch(m.dataset_id))}
    stored = {member: restorable_epochs(view, member) for member in served}
    switches = [
        one.served_until
        for epochs in stored.values()
        for one in epochs
        if snapshot is None or (one.dataset_id, one.snapshot_id.snapshot) == (dataset, snapshot)
    ]
    if not switches:
        return None
    switch = max(switches)
    changes: list[Change] = []
    requires: list[Requirement] = [UnchangedUnder((Dataset.KIND, dataset.tenant), view.revision)]
    for member, serving in served.items():
        candidates: list[Epoch | StoredEpoch] = [serving, *stored[member]]
        target = next((one for one in candidates if one.served_from < switch), None)
        if target is None or (target is not serving and target.served_until < switch):
            return None
        assert target.snapshot_id is not None
        hold = Hold(
            snapshot=target.snapshot_id.snapshot,
            since_ns=now_ns,
            because=because,
            before=member.hold and replace(member.hold, before=None),
            epoch=target.number,
        )
        changes.append(Put(replace(member, hold=hold)))
        if loading := view.open_epoch(member.dataset_id):
            changes += _rollback_changes(loading, target.number, now_ns)
        requires += [
            unchanged(view, member.path),
            unchanged(view, target.path),
            UnchangedUnder((Epoch.KIND, *member.dataset_id), view.revision),
        ]
    # The canceled epochs of a running switch would fail the rollback.
    if running := switch_of(view, dataset):
        changes.append(Delete(running.path))
    return Commit(
        requirements=tuple(requires), changes=tuple(changes), because=f"roll back dataset {dataset}"
    )


def _is_newer(view: ClusterView, route: DatasetRoute) -> bool:
    """Return whether `route` has a newer snapshot than the one that its dataset is serving."""
    epoch, serving = view.epoch(route.dataset_id, route.epoch), view.serving_epoch(route.dataset_id)
    return epoch is not None and serving is not None and serving.is_older_than(epoch)


def _rollback_changes(epoch: Epoch, target: int, now_ns: int) -> tuple[Change, ...]:
    """Return the changes to the records of `epoch` when its dataset is rolled back.

    `target` is the number of the epoch to restore. If `epoch` is that epoch, it is served again. If
    it is newer, it is abandoned or retired.
    """

    def put(state: EpochState) -> Put:
        return Put(advance(epoch, state, because=f"rolled back to epoch {target}", at_ns=now_ns))

    if epoch.number == target and epoch.state is EpochState.RETAINED:
        pointer = Serving(
            tenant=epoch.tenant, dataset=epoch.dataset, epoch=epoch.number, since_ns=now_ns
        )
        return put(EpochState.READY), Put(pointer)
    if epoch.state in OPEN_STATES:
        epoch = replace(epoch, is_made_good=True)
        return put(EpochState.FAILED), Delete(placement_path(epoch.dataset_id, epoch.number))
    if epoch.number > target and epoch.state in {EpochState.READY, EpochState.RETAINED}:
        return (put(EpochState.RETIRING),)
    return ()
