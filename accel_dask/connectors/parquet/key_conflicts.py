"""Checks that partition directories such as `year=2026` agree with the files' own columns."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.connectors.parquet.files import FileFacts
from accel_dask.connectors.parquet.listing import ListedFile
from accel_dask.connectors.parquet.locations import Place
from accel_dask.connectors.partitions import KeyValues
from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.parquet_columns import FileColumn
from accel_dask.model.datasets.parquet_types import dataset_type
from accel_dask.model.datasets.text_values import value_text
from accel_dask.model.names import folded

_READERS: Final = 8


@dataclass(frozen=True, slots=True)
class KeyConflict:
    """A conflict between two values of a partition column.

    One value comes from a directory name, and the other from a file in that directory. A value of
    None represents NULL.
    """

    path: str
    column: str
    in_directory: str | None
    in_file: str | None


def first_conflict(
    place: Place,
    files: Sequence[ListedFile],
    facts: Mapping[str, FileFacts],
    values: Mapping[str, KeyValues],
    keys: Collection[str],
) -> KeyConflict | None:
    """Find the first file in which a partition column disagrees with the directory name.

    Return None if all files agree. Only the columns in `keys` are checked. A column's values are
    read only if the footer statistics do not already prove a match.

    Raises:
        NotAcceleratable: If a column cannot be read.
    """
    unproven = [
        (file, column, text)
        for file in files
        if facts[file.path].rows
        for key, text in values[file.path]
        if key in keys
        for column in facts[file.path].columns
        if folded(column.name) == folded(key) and not _footer_agrees(facts[file.path], column, text)
    ]

    def check(file: ListedFile, column: FileColumn, text: str | None) -> KeyConflict | None:
        conflicts = (
            KeyConflict(file.path, column.name, text, stored)
            for stored in _distinct_values(place, file, column.name)
            if not _is_equal(column, text, stored)
        )
        return next(conflicts, None)

    pool = ThreadPoolExecutor(_READERS)
    try:
        return next(filter(None, pool.map(lambda one: check(*one), unproven)), None)
    finally:
        pool.shutdown(cancel_futures=True)


def _footer_agrees(facts: FileFacts, column: FileColumn, text: str | None) -> bool:
    stats = facts.stats.get(column.name)
    if stats is None or text is None:
        return stats is not None and stats.null_count == facts.rows
    bounds = (stats.lower, stats.upper)
    return stats.null_count == 0 and all(_is_equal(column, text, bound) for bound in bounds)


def _is_equal(column: FileColumn, text: str | None, stored: str | None) -> bool:
    """Compare two values in the column's type, so that `month=01` equals the integer 1."""
    if text == stored or text is None or stored is None:
        return text == stored
    kind = dataset_type(column) or "VARCHAR"
    # Writers omit the zone of a UTC timestamp in a directory name.
    first, second = (value_text(kind, t) or value_text(kind, f"{t}Z") for t in (text, stored))
    if first is None or second is None:
        return False
    key = bound_key(kind, first)
    return first == second or (key is not None and key == bound_key(kind, second))


def _distinct_values(place: Place, file: ListedFile, name: str) -> Iterator[str | None]:
    try:
        with place.open(file) as content:
            for batch in pq.ParquetFile(content).iter_batches(columns=[name]):
                column = batch.column(0)
                if isinstance(column, pa.ExtensionArray | pa.StructArray | pa.ListArray):
                    yield from map(_text, column.to_pylist())  # `unique` does not support these
                else:
                    yield from map(_text, column.unique().to_pylist())
    except (pa.ArrowException, OSError, OverflowError) as error:
        raise NotAcceleratable(
            f"Cannot read column {name!r} of {file.path} to compare it with the partition value "
            f"in the file's path: {error}. To skip the comparison, set the 'hive_conflict' "
            "option to 'file' or 'directory'."
        ) from error


def _text(value: object) -> str | None:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    if isinstance(value, Decimal):
        return format(value, "f")
    return None if value is None else str(value)
