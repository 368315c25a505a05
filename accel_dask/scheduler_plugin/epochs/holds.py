"""Removes a hold whose snapshot could not be loaded.

The functions in this module have no side effects.
"""

from __future__ import annotations

from dataclasses import replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, Hold
from accel_dask.model.ids import DatasetId


def without_failed_hold(
    view: ClusterView, dataset: DatasetId, failed: str | None
) -> tuple[Dataset | None, str]:
    """Return the dataset without its hold on the `failed` snapshot, and a note for operators.

    The dataset is None if it has no such hold or already serves that snapshot.

    The operator who placed the hold may no longer be waiting for it. If the hold remained, the
    dataset would stop following its source permanently and unnoticed.
    """
    declared = view.dataset(dataset)
    serving = view.serving_epoch(dataset)
    served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
    if declared is None or failed is None or failed == served:
        return None, ""
    hold = _without(declared.hold, failed)
    if hold == declared.hold:
        return None, ""
    where = f"still held at snapshot {hold.snapshot}" if hold else "no longer held"
    return replace(declared, hold=hold), f" ({dataset} is {where})"


def describe_lost_hold(view: ClusterView, dataset: DatasetId, gone: str | None) -> str:
    """Return advice for operators if a dataset is held at a snapshot that its source has lost.

    The loss is noticed when changed settings require the snapshot to be reloaded. Return an empty
    string unless the dataset both serves and is held at the missing snapshot `gone`.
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
