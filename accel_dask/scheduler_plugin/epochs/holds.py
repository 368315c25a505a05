"""Removes a dataset's hold if the held snapshot could not be loaded.

A hold is an operator's instruction to keep a dataset at one snapshot.

The functions in this module have no side effects.
"""

from __future__ import annotations

from dataclasses import replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, Hold
from accel_dask.model.ids import DatasetId
from accel_dask.model.sets import members_of


def without_failed_hold(
    view: ClusterView, dataset: DatasetId, failed: str | None
) -> tuple[tuple[Dataset, ...], str]:
    """Remove a dataset's hold if the held snapshot could not be loaded.

    `failed` is the ID of that snapshot. Return the updated datasets and a note for operators. They
    include the other members of an epoch set that the same rollback holds. Return `((), "")` if the
    dataset is not held at that snapshot or already serves it.

    The hold is removed automatically because the operator might not notice the failure. If the hold
    remained, the dataset would never be refreshed again.
    """
    declared = view.dataset(dataset)
    serving = view.serving_epoch(dataset)
    served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
    if declared is None or failed is None or failed == served:
        return (), ""
    hold = _without(declared.hold, failed)
    if declared.hold is None or hold == declared.hold:
        return (), ""
    others = (
        replace(member, hold=member.hold.before)
        for member in members_of(view, dataset)
        if member != declared and member.hold and member.hold.since_ns == declared.hold.since_ns
    )
    where = f"still held at snapshot {hold.snapshot}" if hold else "no longer held"
    return (replace(declared, hold=hold), *others), f" ({dataset} is {where})"


def describe_lost_hold(view: ClusterView, dataset: DatasetId, gone: str | None) -> str:
    """Return advice for operators if a dataset is held at a snapshot that no longer exists.

    `gone` is the ID of the missing snapshot. Return an empty string unless the dataset is both held
    at the missing snapshot and serving it.
    """
    declared, serving = view.dataset(dataset), view.serving_epoch(dataset)
    served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
    if declared is None or declared.hold is None or not gone == served == declared.hold.snapshot:
        return ""
    return (
        f" {serving} keeps serving that snapshot as it was loaded. To apply the changed "
        f"settings to the newest snapshot, run: accel-dask dataset release {dataset}"
    )


def _without(hold: Hold | None, failed: str) -> Hold | None:
    if hold is None:
        return None
    before = _without(hold.before, failed)
    return before if hold.snapshot == failed else replace(hold, before=before)
