"""Records which replaced epochs the shard store keeps for rollbacks.

A `StoredEpoch` is written by the switch that replaces its epoch. A rollback holds the dataset at
the stored epoch, and the next publish then opens a new epoch from the stored load plan.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterator

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Change, Commit, Delete, Put
from accel_dask.model.datasets.dataset import Dataset, restriction_digest
from accel_dask.model.datasets.epoch import Epoch, StoredEpoch
from accel_dask.model.ids import DatasetId
from accel_dask.scheduler_plugin.epochs.opening import declaration_digest
from accel_dask.scheduler_plugin.round import Round, has_restricted_data, is_declared


def stored_changes(round_: Round, old: Epoch, new: Epoch) -> Iterator[Change]:
    """Yield the changes to the dataset's stored epochs when `new` replaces `old`."""
    view = round_.view
    dataset = view.dataset(old.dataset_id)
    if dataset is None or new.same_rows_as is not None or new.restored_from is not None:
        return
    restriction = restriction_digest(dataset)

    def is_undone(other: Epoch | StoredEpoch) -> bool:
        """Return whether the operator has rolled back to a source snapshot before `other`."""
        is_same_table = _snapshot(other)[0] == _snapshot(new)[0]
        return dataset.hold is not None and is_same_table and other.sequence >= new.sequence

    for stored in view.records(StoredEpoch, *old.dataset_id):
        if stored.restriction != restriction or is_undone(stored):
            yield Delete(stored.path)
    is_step = _snapshot(old) != _snapshot(new) and not is_undone(old)
    if round_.keep_epochs and is_step and _is_permitted(dataset, old, new):
        yield Put(_stored(round_, old, restriction))


def _snapshot(epoch: Epoch | StoredEpoch) -> tuple[str, str]:
    assert epoch.snapshot_id is not None, "only failed epochs have no snapshot"
    return epoch.snapshot_id.table_uuid, epoch.snapshot_id.snapshot


def _is_permitted(dataset: Dataset, old: Epoch, new: Epoch) -> bool:
    """Return whether the dataset's current settings certainly permit all of the data of `old`."""
    is_current = new.declaration == declaration_digest(dataset)
    return is_current and not has_restricted_data(dataset, old, new)


def _stored(round_: Round, epoch: Epoch, restriction: str) -> StoredEpoch:
    assert epoch.snapshot_id is not None
    record = round_.view.rollups(epoch.dataset_id, epoch.number)
    rows = [shard.rows for shard in epoch.shards]
    return StoredEpoch(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        number=epoch.number,
        snapshot_id=epoch.snapshot_id,
        sequence=epoch.sequence,
        rows=None if None in rows else sum(filter(None, rows)),
        plan_digest=epoch.plan_digest,
        merged_rows=epoch.merged_rows,
        rollup_keys=tuple(one.key for one in record.rollups if one.files) if record else (),
        restriction=restriction,
        declaration=epoch.declaration,
        source_query=epoch.source_query,
        contradictions=epoch.contradictions,
        served_from=epoch.served_from,
        served_until=round_.view.revision,
        replaced_ns=round_.now_ns,
    )


def stored_commits(round_: Round, dataset: DatasetId) -> Iterator[Commit]:
    """Yield a commit for each of the dataset's stored epochs that is no longer needed."""
    for stored, because in expired(round_.view, dataset, round_.keep_epochs):
        yield discard(round_, stored, because)


def expired(
    view: ClusterView, dataset: DatasetId, keep_epochs: int
) -> Iterator[tuple[StoredEpoch, str]]:
    """Yield the dataset's stored epochs that should be discarded, each with the reason."""
    earlier = view.stored_epochs(dataset)
    for stored in view.records(StoredEpoch, *dataset):
        if not is_declared(view, dataset):
            yield stored, "its dataset was deleted"
        elif stored not in earlier:
            yield stored, "its dataset was rolled back"
        elif len(earlier) - earlier.index(stored) > keep_epochs and not is_held(view, stored):
            yield stored, f"shard_store.keep_epochs is {keep_epochs}"


def is_held(view: ClusterView, stored: StoredEpoch) -> bool:
    """Return whether a rollback to `stored` is in progress."""
    dataset = view.dataset(stored.dataset_id)
    return bool(dataset and dataset.hold and dataset.hold.epoch == stored.number)


def discard(round_: Round, stored: StoredEpoch, because: str) -> Commit:
    """Return the commit that deletes the record of a stored epoch. Its copies are deleted later."""
    return round_.commit(
        f"{stored} is no longer stored: {because}",
        (stored.path, (Dataset.KIND, *stored.dataset_id)),
        Delete(stored.path),
    )
