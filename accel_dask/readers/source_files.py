"""Verify a shard's Parquet source files, and generate the SQL that reads them correctly.

This module guards against several pitfalls for which DuckDB reports no error:

- Reading by field ID from a file without field IDs returns NULLs.
- A column that was dropped and added again under the same name returns the old column's values.
- A directory name such as `year=2025` is read as a column.
- A lossy cast rounds values.
"""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

import glob
import math
import os
import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import duckdb

from accel_dask.errors import NotAcceleratable, SchemaUnsupported, SnapshotGone, ValidationFailed
from accel_dask.model import duckdb_workarounds
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.parquet_columns import (
    NULL_TYPE,
    SCHEMA_SQL,
    WRITERS_SQL,
    FileColumn,
    top_level_columns,
)
from accel_dask.model.datasets.parquet_types import (
    INT96_AS,
    Conversion,
    Find,
    conversion,
    part_by_name,
)
from accel_dask.model.datasets.snapshot import Column, DataFile, Matching, select_nothing
from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.object_stores.options import is_remote
from accel_dask.sql.types import FLOATS

_LOCAL_SCHEME = re.compile(r"^file:(//(localhost)?)?(?=/)")

PathOf = Callable[[str], str]
"""A function that maps a location in table metadata to the path that DuckDB reads."""

NOT_RESPONDING = "is not responding at"
REPLACED = "was replaced or removed after the snapshot was planned"
"""A phrase by which a cold executor recognizes an object store error, like `NOT_RESPONDING`.

When an exception passes through DuckDB, its type is lost and only its message remains.
"""

DELETED_ROWS = "temp.main.gone_rows"
"""The table of rows removed by position deletes, as distinct (file, position) pairs."""
VECTORS = "temp.main.deletion_vectors"
"""The table of deletion vectors. Each row is (file, a bit string that marks the deleted rows)."""
_BY_POSITION = " ANTI JOIN {} AS g ON d.accel_file = g.file AND d.file_row_number = g.position"
_BY_VECTOR = (
    " ANTI JOIN {} AS v ON d.accel_file = v.file"
    " AND get_bit(v.deleted, CAST(d.file_row_number AS INTEGER)) = 1"
)

_CHUNKS_SQL = (
    "SELECT file_name, sum(row_group_num_rows) FILTER (column_id = 0), "
    "list(DISTINCT path_in_schema) FILTER (type LIKE '%BYTE_ARRAY' AND ("
    "(stats_min IS NOT NULL AND stats_min_value IS NULL) OR "
    "(stats_max IS NOT NULL AND stats_max_value IS NULL))) FROM parquet_metadata($1) GROUP BY 1"
)
"""SQL that computes `Footer.rows` and `Footer.signed_bounds` for each Parquet file. Files without
row groups are omitted.
"""

EqualityJoins = Callable[[Mapping[int, str]], str]
"""A function that builds the SQL joins that apply equality deletes.

Its argument maps each field ID to the SQL expression that reads that column from the data files.
"""


@dataclass(frozen=True, slots=True)
class Footer:
    """The relevant contents of a Parquet file's footer."""

    rows: int = 0
    """The number of rows, summed over the row groups.

    The footer also has a total, but some writers record that total incorrectly.
    """
    columns: tuple[FileColumn, ...] = ()
    signed_bounds: frozenset[str] = frozenset()
    """The paths of the string and decimal columns that have unsafe statistics.

    These columns have only Parquet's deprecated `min` and `max` statistics, which compare bytes as
    signed values. DuckDB does not account for this, and can skip the wrong row groups.
    """

    def has_signed_bounds(self, name: str) -> bool:
        """Return whether the column `name` or one of its fields has unsafe legacy statistics.

        See `signed_bounds`.
        """
        return any(path == name or path.startswith(f"{name}, ") for path in self.signed_bounds)


def local_path(location: str) -> str:
    """Strip the `file:` scheme from a location. Other locations are returned unchanged."""
    return _LOCAL_SCHEME.sub("", location)


def file_list(paths: Iterable[str]) -> str:
    """Return `paths` as a SQL list for `read_parquet`, with `*`, `?` and `[` escaped."""
    return "[" + ", ".join(quoted_text(glob.escape(path)) for path in paths) + "]"


def read_footers(
    connection: duckdb.DuckDBPyConnection, files: Sequence[DataFile], path_of: PathOf = local_path
) -> Mapping[str, Footer]:
    """Check that no file has changed, then return a map from each path to its Parquet footer.

    Raises:
        SnapshotGone: If a file is missing or was replaced.
        ValidationFailed: If a file is not valid Parquet.
    """
    if not files:
        return {}
    check_files(files)
    paths = [[glob.escape(path_of(file.path)) for file in files]]
    try:
        chunks = connection.execute(_CHUNKS_SQL, paths).fetchall()
        columns = top_level_columns(
            connection.execute(SCHEMA_SQL, paths).fetchall(),
            connection.execute(WRITERS_SQL, paths).fetchall(),
        )
    except (duckdb.InvalidInputException, duckdb.IOException, duckdb.SerializationException) as e:
        raise ValidationFailed(f"A data file cannot be read as Parquet: {e}") from e
    for file in files:
        if path_of(file.path) not in columns:
            raise ValidationFailed(f"{file.path} cannot be read as Parquet.")
    return {path: Footer(0, columns[path]) for path in columns} | {
        path: Footer(rows, columns[path], frozenset(signed or ())) for path, rows, signed in chunks
    }


def check_files(files: Iterable[DataFile]) -> None:
    """Check that each local file still has the size and version that the snapshot recorded.

    Files in object stores are skipped here. Each of those files is checked when it is read.

    Raises:
        SnapshotGone: If a file is missing or was replaced.
    """
    for file in files:
        if not is_remote(file.path):
            _check_stat(file.path, file.size_bytes, file.version)
        for delete in file.deletes:
            if not is_remote(delete.path):
                _check_stat(delete.path, delete.size_bytes)


FileIdentity = tuple[int, int, int, int]
"""A file's device, inode, size and modification time."""


def file_identities(files: Iterable[DataFile]) -> Mapping[str, FileIdentity]:
    """Return a `FileIdentity` for each local data or delete file, to pass to `check_unchanged`."""
    return {
        location: _identity(location)
        for file in files
        for location in (file.path, *(delete.path for delete in file.deletes))
        if not is_remote(location)
    }


def check_unchanged(identities: Mapping[str, FileIdentity]) -> None:
    """Check that no file was replaced while it was being read.

    Raises:
        SnapshotGone: If a file was replaced. The rows could then come from two snapshots.
    """
    for location, before in identities.items():
        if _identity(location) != before:
            raise SnapshotGone(
                f"{location} was replaced while it was being read. Publish the newest snapshot."
            )


def _identity(location: str) -> FileIdentity:
    status = _stat(location)
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def _stat(location: str) -> os.stat_result:
    try:
        return Path(local_path(location)).stat()
    except OSError as error:
        raise SnapshotGone(
            f"{location} is no longer available ({error.strerror}). Publish the newest snapshot."
        ) from error


def _check_stat(location: str, size_bytes: int, version: str = "") -> None:
    status = _stat(location)
    if version and (status.st_size, str(status.st_mtime_ns)) != (size_bytes, version):
        raise SnapshotGone(
            f"{location} was replaced after the snapshot's files were listed (it had {size_bytes} "
            f"bytes and now has {status.st_size}). Publish the newest snapshot."
        )
    if status.st_size != size_bytes:  # Files without a version are supposed to be immutable.
        raise SnapshotGone(
            f"{location} has {status.st_size} bytes, but the table's metadata records "
            f"{size_bytes}. Either the file was overwritten or its writer recorded a wrong "
            "size. Compact the table (rewrite its data files) and publish again."
        )


def select_rows(
    task: LoadTask,
    footers: Mapping[str, Footer],
    deleted_rows: str = DELETED_ROWS,
    path_of: PathOf = local_path,
    vectors: str = VECTORS,
    equality_joins: EqualityJoins | None = None,
    *,
    distrusted: Container[str] = (),
    file_column: str = "",
) -> str:
    """Return a SELECT that reads a shard's rows from its files and omits deleted rows.

    The columns are in the order of `task.columns`.

    Args:
        deleted_rows: The relation of position deletes, which must exist if there are any.
        vectors: The relation of deletion vectors, which must exist if there are any.
        equality_joins: Builds the joins for equality deletes.
        distrusted: The columns whose footer statistics DuckDB must not use to skip rows.
        file_column: If given, the name of an additional column with the path of each row's file.

    Raises:
        NotAcceleratable: If the columns of a file cannot be identified.
        SchemaUnsupported: If a column is missing or cannot be read without loss.
    """
    groups: dict[tuple[Reading, ...], dict[str, list[str]]] = {}
    for file in task.files:
        path = path_of(file.path)
        if not footers[path].rows:
            continue  # The column types of an empty file are irrelevant.
        columns = (*task.columns, *(file.equality.columns if file.equality else ()))
        readings = readings_of(columns, file, footers[path], distrusted)
        has_positions = any(delete.equality is None for delete in file.deletes)
        anti_joins = _BY_POSITION.format(deleted_rows) if has_positions else ""
        anti_joins += _BY_VECTOR.format(vectors) if file.deletion_vector is not None else ""
        if file.equality is not None and equality_joins is not None:
            anti_joins += equality_joins(_values(columns, readings))
        groups.setdefault(readings, {}).setdefault(anti_joins, []).append(path)
    more = f"d.accel_file AS {quoted(file_column)}" if file_column else ""
    selects = [
        select_group(task.columns, readings, paths, anti_joins, more)
        for readings, by_deletes in groups.items()
        for anti_joins, paths in by_deletes.items()
    ]
    named = (Column(name=file_column, type="VARCHAR"),) if file_column else ()
    return " UNION ALL ".join(selects) or select_nothing((*task.columns, *named))


def columns_read(task: LoadTask, file: DataFile, footer: Footer) -> frozenset[str]:
    """Return the names of the columns that `select_rows` reads from `file`.

    This raises the same errors as `select_rows`.
    """
    names = {column.field_id: column.name for column in footer.columns}
    columns = (*task.columns, *(file.equality.columns if file.equality else ()))
    return frozenset(
        names[reading.field_id] if reading.name is None else reading.name
        for reading in readings_of(columns, file, footer)
        if reading.conversion is not None
    )


@dataclass(frozen=True, slots=True)
class Reading:
    """How to read one column from one file: by field ID, by name, or as a constant."""

    field_id: int | None = None
    name: str | None = None
    constant: str | None = None
    conversion: Conversion | None = None
    ignores_statistics: bool = False

    def reads(self, stored: FileColumn) -> bool:
        """Return whether `stored` is the column of the Parquet file that supplies the values."""
        matches = (
            stored.field_id == self.field_id if self.name is None else stored.name == self.name
        )
        return matches and self.conversion is not None


def readings_of(
    columns: Sequence[Column], file: DataFile, footer: Footer, distrusted: Container[str] = ()
) -> tuple[Reading, ...]:
    constants = dict(file.constants)
    by_id = _by_field_id(file, footer) if file.matching is Matching.FIELD_ID else None
    by_name = _by_name(columns, file, footer) if by_id is None else {}
    find = _part_finder(file)
    readings = []
    for column in columns:
        if by_id is not None:
            stored_column = by_id.get(column.field_id) if column.field_id is not None else None
            reading = Reading(field_id=column.field_id)
        else:
            name = _name_in_file(column, file)
            stored_column = by_name.get(folded(name)) if name is not None else None
            if stored_column is None and file.names is None and column.name not in constants:
                raise SchemaUnsupported(f"{file.path} has no column {name!r}.")
            reading = Reading(name=stored_column.name if stored_column else name)
        if stored_column is None:
            reading = Reading(constant=constants.get(column.name, column.default))
        elif stored_column.type == NULL_TYPE:
            reading = Reading(constant=constants.get(column.name))
        else:
            reading = replace(
                reading,
                conversion=_conversion(column, stored_column, file.path, find),
                ignores_statistics=column.name in distrusted
                or footer.has_signed_bounds(stored_column.name),
            )
        readings.append(reading)
    return tuple(readings)


def _by_field_id(file: DataFile, footer: Footer) -> Mapping[int, FileColumn]:
    columns = {c.field_id: c for c in footer.columns if c.field_id is not None}
    if not columns and footer.columns:
        raise NotAcceleratable(
            f"The Parquet file {file.path} has no field IDs, so its columns cannot be matched "
            "to the table's columns. Set the table's schema.name-mapping.default property, or "
            "rewrite the file."
        )
    if len(columns) < sum(c.field_id is not None for c in footer.columns):
        raise NotAcceleratable(
            f"{file.path} has two columns with the same field ID. Rewrite the file."
        )
    return columns


def _by_name(columns: Sequence[Column], file: DataFile, footer: Footer) -> Mapping[str, FileColumn]:
    """Index the file's columns by case-folded name.

    Files that were imported into a table may capitalize the column names differently.
    """
    stored_column = [folded(column.name) for column in footer.columns]
    if len(set(stored_column)) < len(stored_column):
        names = (_name_in_file(column, file) for column in columns)
        if any(name is not None and stored_column.count(folded(name)) > 1 for name in names):
            raise NotAcceleratable(
                f"{file.path} has columns whose names differ only in case. Rewrite the file."
            )
    return dict(zip(stored_column, footer.columns, strict=True))


def _part_finder(file: DataFile) -> Find:
    """Return a function that looks up a struct field in `file` by field ID or by name."""
    names = dict(file.part_names or ())

    def by_id(stored_column: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
        for part in stored_column:
            if part.field_id is None:
                raise NotAcceleratable(
                    f"{file.path} has field IDs for its columns, but none for the nested field "
                    f"{part.name!r}. Rewrite the file."
                )
        return next((part for part in stored_column if part.field_id == wanted.field_id), None)

    def mapped(stored_column: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
        name = names.get(wanted.field_id or 0)
        return next((part for part in stored_column if part.name == name), None)

    if file.matching is Matching.FIELD_ID:
        return by_id
    return part_by_name if file.part_names is None else mapped


def _name_in_file(column: Column, file: DataFile) -> str | None:
    if file.names is not None:
        return dict(file.names).get(column.name)
    return column.source_name or column.name


def _conversion(column: Column, file_column: FileColumn, path: str, find: Find) -> Conversion:
    exact = conversion(file_column, column.type, column.parts, find)
    if exact is None:
        raise SchemaUnsupported(
            f"{path}: column {file_column.name!r} is "
            f"{file_column.type or 'of an unknown type'}, which cannot be converted to "
            f"{column.type} without loss. Exclude {column.name!r} from the dataset's columns, "
            "or rewrite the file."
        )
    return exact


def _values(columns: Sequence[Column], readings: Sequence[Reading]) -> Mapping[int, str]:
    return {
        column.field_id: _value(index, column, reading)
        for index, (column, reading) in enumerate(zip(columns, readings, strict=True))
        if column.field_id is not None
    }


def _value(index: int, column: Column, reading: Reading) -> str:
    """Return the SQL expression for `column` in the SELECT that `select_group` builds."""
    if column.is_padded:
        return f"rtrim({_value(index, replace(column, is_padded=False), reading)}, ' ')"
    if reading.conversion is not None:
        # TRY prevents filter pushdown, and does not change the value of a plain column.
        stored = f"TRY(c{index})" if reading.ignores_statistics else f"c{index}"
        return reading.conversion.sql(stored, column.name)
    value = "NULL" if _is_missing(column, reading) else quoted_text(reading.constant or "")
    return f"CAST({value} AS {column.type})"


def select_group(
    columns: Sequence[Column],
    readings: Sequence[Reading],
    paths: Sequence[str],
    joins: str,
    more: str = "",
) -> str:
    """Return a SELECT that reads several Parquet files with the same layout in one scan.

    The scan has the alias `d`. Inside the scan, columns have generated names, so that they cannot
    collide with DuckDB's `filename` and `file_row_number` columns.

    Args:
        readings: How to read each of `columns`, followed by any columns that only `joins` uses.
        joins: SQL to append to the scan. It can refer to `accel_file` and `file_row_number`.
        more: Additional expressions to select.
    """
    fields = []
    expressions = []
    arguments = []
    for index, reading in enumerate(readings):
        if reading.conversion is None:
            continue
        key = str(reading.field_id) if reading.name is None else quoted_text(reading.name)
        kind = reading.conversion.read_as
        fields.append(
            f"{key}: {{name: 'c{index}', type: {quoted_text(kind)}, default_value: NULL}}"
        )
        if reading.conversion.is_int96:
            arguments = [INT96_AS]
    for index, column in enumerate(columns):
        value = _value(index, column, readings[index])
        if column.type in FLOATS and readings[index].conversion is not None:
            value = f"CASE WHEN isnan({value}) THEN NULL ELSE {value} END"
        expressions.append(f"{value} AS {quoted(column.name)}")
    schema = f"schema=MAP {{{', '.join(fields)}}}" if fields else "hive_partitioning=false"
    schema = ", ".join([schema, *arguments])
    listed = ", ".join([*expressions, *([more] if more else [])])
    select = f"SELECT {listed} FROM read_parquet({file_list(paths)}, {schema}"
    if not joins and not more:
        return select + ")"
    return f"{select}, filename='accel_file', file_row_number=true) AS d{joins}"


def _is_missing(column: Column, constant: Reading) -> bool:
    """Return whether `constant`, a column's value in every row of a file, is NULL or NaN.

    Both are loaded as NULL.
    """
    text = constant.constant
    return text is None or (column.type in FLOATS and math.isnan(float(text)))


def filtered(task: LoadTask, rows: str) -> str:
    """Return a SELECT that applies the task's row filter to the query `rows`."""
    where = ""
    if task.row_filter is not None:
        where = f" WHERE ({duckdb_workarounds.rewritten(task.row_filter)})"
    return f"SELECT * FROM ({rows}){where}"
