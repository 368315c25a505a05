"""Determines and compares the watermarks of the datasets in an epoch set.

A watermark is the maximum value of a chosen column. It is always measured from the rows, not taken
from the source's statistics.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.bounds import BoundKey, bound_key
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch
from accel_dask.model.datasets.measurements import LONG_STRINGS, Watermark, greatest
from accel_dask.model.datasets.snapshot import Column
from accel_dask.scheduler_plugin.round import executors_of, inspection_results, is_loaded
from accel_dask.sql.types import FLOATS, Type


def watermark_of(view: ClusterView, epoch: Epoch, name: str) -> Watermark | None:
    """Return the epoch's watermark, which is the maximum value of the column `name`.

    Return None if the maximum has not been measured for every shard.
    """
    recorded = epoch.watermark
    # Reuse the recorded watermark. If a problem was recorded instead, try again, because the
    # problem may have been temporary.
    if recorded and recorded.column == name and not recorded.problem:
        return recorded
    column, placement = _column(epoch, name), view.placement(epoch.dataset_id, epoch.number)
    if column is None or placement is None:
        return None
    if column.type == "BLOB" or Type.of(column.type).parts:
        return Watermark(column=name, problem=f"it has the type {column.type}; use another column")
    values: list[str | None] = []
    if placement.cold_shards:
        results = inspection_results(view, epoch) if epoch.state in OPEN_STATES else ()
        marks = (r.watermark for r in results if r.shard_count == len(placement.cold_shards))
        cold = next((mark for mark in marks if mark and mark.column == name), None)
        if cold is None or cold.problem:
            return cold
        values.append(cold.value)
    truncated = []
    for shard_id, workers in placement.hosts:
        if not workers:
            continue
        measured = (stats for r in view.ready_replicas(shard_id) for stats in r.stats)
        stats = next((one for one in measured if one.name == name), None)
        if stats is None:
            return None
        values.append(stats.upper)
        if stats.lower is not None and not stats.exact:
            truncated.append(stats.upper)
    found = greatest(column, values)
    if truncated and (None in truncated or found.value in truncated):
        return Watermark(column=name, problem=LONG_STRINGS)
    return found


def lacks_watermark(view: ClusterView, dataset: Dataset, serving: Epoch) -> bool:
    """Return whether the served snapshot must be published again to measure its watermark.

    The watermark is the maximum value of the dataset's `watermark` column.
    """
    is_needed = bool(dataset.epoch_set) and _column(serving, dataset.watermark) is not None
    return is_needed and watermark_of(view, serving, dataset.watermark) is None


def why_watermarks_differ(view: ClusterView, members: Sequence[tuple[str, Epoch]]) -> str:
    """Return an error message if the datasets in an epoch set have different watermarks.

    A watermark is the maximum value of a chosen column. Return an empty string if all watermarks
    measured so far are equal.

    Args:
        members: One tuple per dataset: (name of the watermark column, epoch).
    """
    found: list[tuple[Epoch, Column, str]] = []
    for name, epoch in members:
        column = _column(epoch, name)
        if column is None:
            return f"{epoch.dataset} has no column {name!r} to use as its watermark"
        mark, subject = watermark_of(view, epoch, name), f"the watermark {epoch.dataset}.{name}"
        if mark is None:
            if not _is_being_measured(view, epoch):
                return f"{subject} was not measured; upgrade all hosts, and publish again"
        elif mark.value is None:
            return f"{subject} has no greatest value: {mark.problem or 'write a row that has one'}"
        else:
            found.append((epoch, column, mark.value))
    distinct = {value for _, _, value in found}
    if len(distinct) <= 1 or len({_comparable(column, value) for _, column, value in found}) == 1:
        return ""
    listed = (f"{epoch.dataset}.{column.name} is at {value}" for epoch, column, value in found)
    return f"the watermarks differ: {', '.join(listed)}; publish again when all tables are written"


def _is_being_measured(view: ClusterView, epoch: Epoch) -> bool:
    """Return whether the epoch is still loading shards or waiting for its executors to start."""
    is_complete = is_loaded(view, epoch) and executors_of(view, epoch) is not None
    return epoch.state in OPEN_STATES and not is_complete


def _column(epoch: Epoch, name: str) -> Column | None:
    return next((column for column in epoch.columns if column.name == name), None)


def _comparable(column: Column, value: str) -> BoundKey | None:
    """Return a key for comparing watermark values across columns of different types.

    Equal numbers have equal keys, and a date has the same key as midnight on that date.
    """
    key = Decimal(value) if column.type in FLOATS else bound_key(column.type, value)
    is_timestamp = column.type.startswith("TIMESTAMP")
    return str(key).removesuffix(" 00:00:00") if is_timestamp else key
