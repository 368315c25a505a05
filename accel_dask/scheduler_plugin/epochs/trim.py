"""Removes the rows of deleted source files from a shard, using the files' statistics.

A shard does not record which file each row came from. However, a column's values can often identify
the rows, for example if each file holds one day. A host can then copy the shard and delete the rows
with those values. This is several times faster than loading and sorting the remaining files again.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.file_stats import file_stats
from accel_dask.model.datasets.load_plan import LoadTask, ValueRange
from accel_dask.model.datasets.snapshot import Column, DataFile
from accel_dask.scheduler_plugin.epochs.sharding import with_files
from accel_dask.sql.types import FLOATS

_MAX_RANGES: Final = 64
_MIN_LIVE_SHARE: Final = 0.75
"""The fraction of a shard's data that must remain for a refresh to trim the shard.

Deleted rows still occupy space in a shard file, so a shard with less remaining data is reloaded.
"""


@dataclass(slots=True)
class _Overlapping:
    """A group of files whose value ranges overlap in one column.

    No file outside the group overlaps these ranges.
    """

    values: ValueRange
    upper_key: Any
    files: list[DataFile]


def trim(shard: LoadTask, unchanged: Container[str]) -> LoadTask | None:
    """Return a task that copies `shard` and deletes the rows of its removed or changed files.

    `unchanged` contains the paths of the files that have not changed. Rows are deleted by their
    values in one column. If an unchanged file overlaps a removed file in that column, their rows
    cannot be told apart, so the rows of both files are deleted.

    Return None if the files' values overlap in every column, or if too little data would remain.
    Also return None if the shard's row count is unknown, because the copy could not be verified.
    """
    if shard.rows is None:
        return None
    min_bytes = _MIN_LIVE_SHARE * (shard.source_bytes + shard.trimmed_bytes)
    if sum(file.size_bytes for file in shard.files if file.path in unchanged) < min_bytes:
        return None
    for column in sorted(shard.columns, key=lambda column: column.name not in shard.sort_by):
        removed = [
            group
            for group in _overlapping(column, shard.files)
            if any(file.path not in unchanged for file in group.files)
        ]
        gone = {file.path: file.size_bytes for group in removed for file in group.files}
        gone_bytes = sum(gone.values())
        if 0 < len(removed) <= _MAX_RANGES and shard.source_bytes - gone_bytes >= min_bytes:
            return replace(
                with_files(shard, [file for file in shard.files if file.path not in gone]),
                made_of=(shard.shard_id,),
                without=tuple(group.values for group in removed),
                trimmed_bytes=shard.trimmed_bytes + gone_bytes,
            )
    return None


def _overlapping(column: Column, files: Sequence[DataFile]) -> list[_Overlapping]:
    """Group together the files whose value ranges in `column` overlap.

    Return an empty list unless every file has a known range that covers all of its rows. A range
    never covers NULL values.
    """
    if column.type in FLOATS:  # Bounds do not cover NaN.
        return []
    spans: list[tuple[Any, _Overlapping]] = []
    for file in files:
        stats = file_stats([column], file).get(column.name)
        if stats is None or stats.null_count != 0 or stats.lower is None or stats.upper is None:
            return []
        lower, upper = bound_key(column.type, stats.lower), bound_key(column.type, stats.upper)
        if lower is None or upper is None:
            return []
        values = ValueRange(column=column.name, lower=stats.lower, upper=stats.upper)
        spans.append((lower, _Overlapping(values, upper, [file])))
    groups: list[_Overlapping] = []
    for lower_key, span in sorted(spans, key=lambda pair: pair[0]):
        if not groups or lower_key > groups[-1].upper_key:
            groups.append(span)
            continue
        last = groups[-1]
        last.files += span.files
        if span.upper_key > last.upper_key:
            last.values = replace(last.values, upper=span.values.upper)
            last.upper_key = span.upper_key
    return groups
