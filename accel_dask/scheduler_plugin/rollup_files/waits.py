"""Decides whether a new epoch waits for its rollups.

Without this wait, queries would scan all rows after every publish, until the new rollup files were
built. Every wait has a time limit, after which the epoch is served without the missing files.
"""

from __future__ import annotations

from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.measures.bitmaps import with_dictionary
from accel_dask.model.ids import DatasetId
from accel_dask.model.rollup_files import awaited_shards
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import StoredRollup
from accel_dask.scheduler_plugin.round import Round, attachments_of, is_up

_AUTOMATIC_SECONDS: Final = 10.0
"""The longest time for which a publish waits for automatic rollups."""
_STEP_SECONDS: Final = 5.0
"""The time limit for each of two short waits during a publish.

The first wait is for the `EpochRollups` record to be written. The second is for executors to attach
the rollup files.
"""


def waits_for_files(round_: Round, epoch: Epoch, placement: Placement) -> bool:
    """Return whether a fully loaded epoch should wait for its rollup files to be built."""
    view = round_.view
    dataset = view.dataset(epoch.dataset_id)
    if dataset is None or not dataset.all_rollups:
        return False
    record = view.rollups(epoch.dataset_id, epoch.number)
    if record is None:
        # The dictionaries of new rows are built only once those rows are served.
        is_later = all(with_dictionary(rollup.measures) for rollup in dataset.all_rollups)
        if is_later and epoch.same_rows_as is None:
            return False
        return not round_.ages.exceeds(epoch.path, _STEP_SECONDS)
    awaited = awaited_shards(view, epoch, placement)
    unfinished = [
        stored
        for stored in record.rollups
        if any(
            worker not in file.ready and worker in view.workers
            for file in stored.files
            if file.base in awaited
            for worker in file.hosts
        )
    ]
    if not unfinished:
        return False
    seconds = min(round_.settings.validate_seconds, dataset.max_staleness_seconds / 2)
    if epoch.same_rows_as is None and all(stored.is_automatic for stored in unfinished):
        seconds = min(_AUTOMATIC_SECONDS, dataset.max_staleness_seconds / 10)
    # Each change of a dimension table rewrites the record, which must not extend the wait.
    is_restarted = any(_has_newer_table(view, epoch, stored) for stored in unfinished)
    path = epoch.path if is_restarted else record.path
    return not (record.is_loaded and round_.ages.exceeds(path, seconds))


def _has_newer_table(view: ClusterView, epoch: Epoch, stored: StoredRollup) -> bool:
    """Return whether a dimension table of a rollup has changed since `epoch` began to load."""
    tables = (view.serving_epoch(DatasetId(epoch.tenant, one.name)) for one in stored.rollup.tables)
    return any(one and one.since_ns > epoch.since_ns for one in tables)


def waits_for_executors(round_: Round, epoch: Epoch) -> bool:
    """Return whether a VALIDATING epoch should wait for executors to attach its rollup files.

    A host can store rollup files of cold shards without storing any of the epoch's hot shards.
    Without this check, the epoch would not wait for that host's executor.
    """
    view = round_.view
    record = view.rollups(epoch.dataset_id, epoch.number)
    for worker, files in record.ready_by_host.items() if record else ():
        needed = attachments_of(epoch, files & view.ready_shards(worker))
        plans = view.plans_on(worker, epoch.tenant)
        if needed and not any(needed <= plan.attached and is_up(view, plan) for plan in plans):
            return not round_.ages.exceeds(epoch.path, _STEP_SECONDS)
    return False
