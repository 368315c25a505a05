"""Apply Iceberg's equality deletes, which remove matching rows from older data files.

Both loaders and cold executors use this module.
"""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import duckdb

from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import (
    Column,
    DataFile,
    DeleteFile,
    EqualityDelete,
    Matching,
)
from accel_dask.model.names import quoted_text
from accel_dask.readers.source_files import (
    EqualityJoins,
    Footer,
    PathOf,
    Reading,
    local_path,
    read_footers,
    readings_of,
    select_group,
)

_SEQUENCED = " JOIN (VALUES {}) AS s(file, partition, sequence) ON d.accel_file = s.file"


@dataclass(frozen=True, slots=True)
class _DeletedValues:
    """The deleted key values from a group of equality delete files.

    All files in the group use the same key columns.
    """

    field_ids: tuple[int, ...]
    is_global: bool
    """Whether the deletes apply to all partitions."""
    rows: str
    """A SELECT that returns the deleted keys.

    The columns `k0`, `k1` and so on hold the key values. `partition` identifies the partition.
    `sequence` is the sequence number of the key's latest delete.
    """

    def join(self, name: str, values: Mapping[int, str]) -> str:
        conditions = [
            f"{values[field_id]} IS NOT DISTINCT FROM {name}.k{index}"
            for index, field_id in enumerate(self.field_ids)
        ]
        if not self.is_global:
            conditions.append(f"s.partition = {name}.partition")
        conditions.append(f"s.sequence < {name}.sequence")
        return f" ANTI JOIN ({self.rows}) AS {name} ON {' AND '.join(conditions)}"


def equality_delete_joins(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, path_of: PathOf = local_path
) -> EqualityJoins | None:
    """Return a function that builds the SQL joins for equality deletes.

    The joins exclude the deleted rows. Return None if no joins are needed.

    Raises:
        SnapshotGone: If a delete file is missing or was replaced.
        ValidationFailed: If a delete file is not valid Parquet.
        NotAcceleratable: If the columns of a delete file cannot be identified.
        SchemaUnsupported: If a column of a delete file cannot be read without loss.
    """
    deletes = {
        delete.path: (delete, delete.equality)
        for file in task.files
        for delete in file.deletes
        if delete.equality is not None
    }
    if not deletes:
        return None
    columns = {
        column.field_id: column
        for file in task.files
        for column in (*task.columns, *(file.equality.columns if file.equality else ()))
    }
    footers = read_footers(
        connection, [_as_data(delete) for delete, _ in deletes.values()], path_of
    )
    by_columns: defaultdict[tuple[tuple[int, ...], bool], list[tuple[DeleteFile, EqualityDelete]]]
    by_columns = defaultdict(list)
    for delete, equality in deletes.values():
        by_columns[equality.field_ids, not equality.partition].append((delete, equality))
    deleted = [
        _DeletedValues(
            field_ids,
            is_global,
            _deleted_values([columns[field_id] for field_id in field_ids], found, footers, path_of),
        )
        for (field_ids, is_global), found in by_columns.items()
    ]
    sequenced = ", ".join(
        _row(path_of(file.path), file.equality.partition, file.equality.sequence)
        for file in task.files
        if file.equality is not None
    )

    def joins(values: Mapping[int, str]) -> str:
        parts = (one.join(f"e{number}", values) for number, one in enumerate(deleted))
        return _SEQUENCED.format(sequenced) + "".join(parts)

    return joins


def _deleted_values(
    columns: Sequence[Column],
    deletes: Iterable[tuple[DeleteFile, EqualityDelete]],
    footers: Mapping[str, Footer],
    path_of: PathOf,
) -> str:
    """Return a SELECT of the key values in the given delete files. See `_DeletedValues.rows`."""
    keys = [replace(column, name=f"k{index}") for index, column in enumerate(columns)]
    groups: defaultdict[tuple[Reading, ...], list[tuple[DeleteFile, EqualityDelete]]]
    groups = defaultdict(list)
    for delete, equality in deletes:
        footer = footers[path_of(delete.path)]
        if not {c.field_id for c in columns} <= {c.field_id for c in footer.columns}:
            raise NotAcceleratable(
                f"The equality delete file {delete.path} lacks the columns that identify the "
                "deleted rows. Compact the table (rewrite its data files) and publish again."
            )
        groups[readings_of(keys, _as_data(delete), footer)].append((delete, equality))
    selects = [
        select_group(
            keys,
            readings,
            [path_of(delete.path) for delete, _ in found],
            _SEQUENCED.format(
                ", ".join(_row(path_of(d.path), e.partition, e.sequence) for d, e in found)
            ),
            more="s.partition, s.sequence",
        )
        for readings, found in groups.items()
    ]
    return (
        "SELECT * EXCLUDE (sequence), max(sequence) AS sequence "
        f"FROM ({' UNION ALL '.join(selects)}) GROUP BY ALL"
    )


def _as_data(delete: DeleteFile) -> DataFile:
    return DataFile(
        path=delete.path,
        size_bytes=delete.size_bytes,
        record_count=delete.record_count,
        matching=Matching.FIELD_ID,
    )


def _row(path: str, partition: str, sequence: int) -> str:
    return f"({quoted_text(path)}, {quoted_text(partition)}, {sequence})"
