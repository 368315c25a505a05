"""Parquet files as a shard's source: check them, and say in SQL how to read them right.

Pitfalls that this module is made of (each one is silent in the engine):
a file without field ids, read by field id, gives NULLs; a name that was dropped and added again
finds the dropped column's values; directory names turn into columns; a lossy cast rounds.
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
from accel_dask.model.datasets.snapshot import Column, DataFile, Matching
from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.model.type_names import FLOATS
from accel_dask.object_stores.options import is_remote

_LOCAL_SCHEME = re.compile(r"^file:(//(localhost)?)?(?=/)")

PathOf = Callable[[str], str]
"""Where the engine finds what a table calls by a location; see `local_path`."""

SILENT = "does not answer at"
REPLACED = "was replaced or removed since the snapshot was planned"
"""Stands in the error of an object that is no longer the one that is meant."""

GONE_ROWS = "temp.main.gone_rows"
"""Rows of data files that position deletes removed: (file, position), each once."""
VECTORS = "temp.main.deletion_vectors"
"""The same of deletion vectors: (file, deleted), a row for each file, with a bit for each row."""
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
"""Selects the `rows` and `signed_bounds` of each file that has row groups."""

ByValue = Callable[[Mapping[int, str]], str]
"""Leaves out rows that equality deletes removed: gives the joins to put after a scan of data files,
given SQL for each column's value there, by field id."""


@dataclass(frozen=True, slots=True)
class Footer:
    """What we need of a Parquet file's footer."""

    rows: int = 0
    """The sum over the row groups. Some writers record a wrong total for the file."""
    columns: tuple[FileColumn, ...] = ()
    signed_bounds: frozenset[str] = frozenset()
    """The paths of strings and decimals that have only Parquet's deprecated `min` and `max`. These
    compare bytes as signed numbers, but DuckDB skips row groups as if they were ordinary bounds."""

    def has_signed_bounds(self, name: str) -> bool:
        """Return whether the column `name`, or a part of it, has bounds in the wrong order."""
        return any(path == name or path.startswith(f"{name}, ") for path in self.signed_bounds)


def local_path(location: str) -> str:
    """The path of a file on a mounted file system; a location elsewhere stays as it is."""
    return _LOCAL_SCHEME.sub("", location)


def file_list(paths: Iterable[str]) -> str:
    """Paths as a SQL list for `read_parquet`, which would take `*`, `?` and `[` for patterns."""
    return "[" + ", ".join(quoted_text(glob.escape(path)) for path in paths) + "]"


def read_footers(
    connection: duckdb.DuckDBPyConnection, files: Sequence[DataFile], path_of: PathOf = local_path
) -> Mapping[str, Footer]:
    """Footers by the engine's path, after each file was found to be the one that was planned.

    Raises:
        SnapshotGone: a file is missing or is another one by now.
        ValidationFailed: a file is not Parquet.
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
        raise ValidationFailed(f"a data file cannot be read as Parquet: {e}") from e
    for file in files:
        if path_of(file.path) not in columns:
            raise ValidationFailed(f"{file.path} cannot be read as Parquet")
    return {path: Footer(0, columns[path]) for path in columns} | {
        path: Footer(rows, columns[path], frozenset(signed or ())) for path, rows, signed in chunks
    }


def check_files(files: Iterable[DataFile]) -> None:
    """Check that each file, as far as its source tells them apart, is still the planned one. In
    object stores, whoever reads one checks it.

    Raises:
        SnapshotGone: one is missing or is another one by now.
    """
    for file in files:
        if not is_remote(file.path):
            _check_stat(file.path, file.size_bytes, file.version)
        for delete in file.deletes:
            if not is_remote(delete.path):
                _check_stat(delete.path, delete.size_bytes)


FileIdentity = tuple[int, int, int, int]
"""Device, inode, size and time of modification."""


def file_identities(files: Iterable[DataFile]) -> Mapping[str, FileIdentity]:
    """What tells each file, and each file of its deletes, from another one under its path."""
    return {
        location: _identity(location)
        for file in files
        for location in (file.path, *(delete.path for delete in file.deletes))
        if not is_remote(location)
    }


def check_unchanged(identities: Mapping[str, FileIdentity]) -> None:
    """Check after reading that the files are those that were there before.

    Raises:
        SnapshotGone: one was replaced meanwhile, so what was read may be of two snapshots.
    """
    for location, before in identities.items():
        if _identity(location) != before:
            raise SnapshotGone(
                f"{location} was replaced while it was read; publish the newest snapshot"
            )


def _identity(location: str) -> FileIdentity:
    status = _stat(location)
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def _stat(location: str) -> os.stat_result:
    try:
        return Path(local_path(location)).stat()
    except OSError as error:
        raise SnapshotGone(
            f"{location} is not there any more ({error.strerror}); publish the newest snapshot"
        ) from error


def _check_stat(location: str, size_bytes: int, version: str = "") -> None:
    status = _stat(location)
    if version and (status.st_size, str(status.st_mtime_ns)) != (size_bytes, version):
        raise SnapshotGone(
            f"{location} was replaced since it was planned ({status.st_size} bytes now, "
            f"{size_bytes} then); publish the newest snapshot"
        )
    if status.st_size != size_bytes:  # such files never change
        raise SnapshotGone(
            f"{location} has {status.st_size} bytes, and the table's metadata says {size_bytes}: "
            "it was overwritten, or its writer noted a wrong size; rewrite the table's data files "
            "(compact it), then publish again"
        )


def select_rows(
    task: LoadTask,
    footers: Mapping[str, Footer],
    gone_rows: str = GONE_ROWS,
    path_of: PathOf = local_path,
    vectors: str = VECTORS,
    by_value: ByValue | None = None,
    *,
    distrusted: Container[str] = (),
    file_column: str = "",
) -> str:
    """A SELECT of all rows of the shard, columns as ordered, deleted rows left out.

    With position deletes, `gone_rows` must have been made before, with deletion vectors `vectors`;
    `by_value` is for equality deletes.

    Args:
        distrusted: the columns by whose footer statistics DuckDB must not skip rows.
        file_column: if given, the name of an additional column with the path of each row's file.

    Raises:
        NotAcceleratable, SchemaUnsupported: a file that would not be read right.
    """
    groups: dict[tuple[Reading, ...], dict[str, list[str]]] = {}
    for file in task.files:
        path = path_of(file.path)
        if not footers[path].rows:
            continue  # what types an empty file has means nothing
        columns = (*task.columns, *(file.equality.columns if file.equality else ()))
        readings = readings_of(columns, file, footers[path], distrusted)
        has_positions = any(delete.equality is None for delete in file.deletes)
        left_out = _BY_POSITION.format(gone_rows) if has_positions else ""
        left_out += _BY_VECTOR.format(vectors) if file.deletion_vector is not None else ""
        if file.equality is not None and by_value is not None:
            left_out += by_value(_values(columns, readings))
        groups.setdefault(readings, {}).setdefault(left_out, []).append(path)
    more = f"d.accel_file AS {quoted(file_column)}" if file_column else ""
    selects = [
        select_group(task.columns, readings, paths, left_out, more)
        for readings, by_deletes in groups.items()
        for left_out, paths in by_deletes.items()
    ]
    named = (Column(name=file_column, type="VARCHAR"),) if file_column else ()
    return " UNION ALL ".join(selects) or _select_nothing((*task.columns, *named))


def columns_read(task: LoadTask, file: DataFile, footer: Footer) -> frozenset[str]:
    """The file's own columns that `select_rows` reads.

    Raises:
        NotAcceleratable, SchemaUnsupported: as `select_rows`.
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
    """Where one column comes from in one file: a field id, a name, or a constant."""

    field_id: int | None = None
    name: str | None = None
    constant: str | None = None
    conversion: Conversion | None = None
    ignores_statistics: bool = False

    def reads(self, stored: FileColumn) -> bool:
        """Return whether the values come from the column `stored` of the file."""
        is_it = stored.field_id == self.field_id if self.name is None else stored.name == self.name
        return is_it and self.conversion is not None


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
            there = by_id.get(column.field_id) if column.field_id is not None else None
            reading = Reading(field_id=column.field_id)
        else:
            name = _name_in_file(column, file)
            there = by_name.get(folded(name)) if name is not None else None
            if there is None and file.names is None and column.name not in constants:
                raise SchemaUnsupported(f"{file.path} has no column {name!r}")
            reading = Reading(name=there.name if there else name)
        if there is None:
            reading = Reading(constant=constants.get(column.name, column.default))
        elif there.type == NULL_TYPE:
            reading = Reading(constant=constants.get(column.name))
        else:
            reading = replace(
                reading,
                conversion=_conversion(column, there, file.path, find),
                ignores_statistics=column.name in distrusted
                or footer.has_signed_bounds(there.name),
            )
        readings.append(reading)
    return tuple(readings)


def _by_field_id(file: DataFile, footer: Footer) -> Mapping[int, FileColumn]:
    columns = {c.field_id: c for c in footer.columns if c.field_id is not None}
    if not columns and footer.columns:
        raise NotAcceleratable(
            f"{file.path} has no field ids; set the table's schema.name-mapping.default "
            "property, or rewrite the file"
        )
    if len(columns) < sum(c.field_id is not None for c in footer.columns):
        raise NotAcceleratable(f"{file.path} has two columns with one field id; rewrite the file")
    return columns


def _by_name(columns: Sequence[Column], file: DataFile, footer: Footer) -> Mapping[str, FileColumn]:
    """By folded name: files that others added to a table may write its names otherwise."""
    there = [folded(column.name) for column in footer.columns]
    if len(set(there)) < len(there):
        names = (_name_in_file(column, file) for column in columns)
        if any(name is not None and there.count(folded(name)) > 1 for name in names):
            raise NotAcceleratable(
                f"{file.path} has columns whose names differ only in case; rewrite the file"
            )
    return dict(zip(there, footer.columns, strict=True))


def _part_finder(file: DataFile) -> Find:
    """How fields of structs are found in the file."""
    names = dict(file.part_names or ())

    def by_id(there: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
        for part in there:
            if part.field_id is None:
                raise NotAcceleratable(
                    f"{file.path} has field ids for columns, and none for {part.name!r} inside "
                    "of one; rewrite the file"
                )
        return next((part for part in there if part.field_id == wanted.field_id), None)

    def mapped(there: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
        name = names.get(wanted.field_id or 0)
        return next((part for part in there if part.name == name), None)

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
            f"{path}: column {file_column.name!r} is {file_column.type or 'of an unknown type'}, "
            "which cannot "
            f"be held as {column.type} without loss; leave {column.name!r} out of the dataset's "
            "columns, or rewrite the file"
        )
    return exact


def _values(columns: Sequence[Column], readings: Sequence[Reading]) -> Mapping[int, str]:
    return {
        column.field_id: _value(index, column, reading)
        for index, (column, reading) in enumerate(zip(columns, readings, strict=True))
        if column.field_id is not None
    }


def _value(index: int, column: Column, reading: Reading) -> str:
    """SQL for a column's value in a scan of `select_group`."""
    if column.is_padded:
        return f"rtrim({_value(index, replace(column, is_padded=False), reading)}, ' ')"
    if reading.conversion is not None:
        # DuckDB does not push conditions through TRY, which changes no value of a bare column.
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
    """One scan `d` over files that are read alike. Columns get neutral names inside it, so that
    no column's name can meet the engine's own `filename` and `file_row_number`.

    Args:
        readings: of `columns`, and of others that only `joins` want.
        joins: what follows the scan, which then has `accel_file` and `file_row_number` too.
        more: what to select beside `columns`.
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
    """NaN is, as it is in the files."""
    text = constant.constant
    return text is None or (column.type in FLOATS and math.isnan(float(text)))


def _select_nothing(columns: Sequence[Column]) -> str:
    nulls = ", ".join(f"CAST(NULL AS {c.type}) AS {quoted(c.name)}" for c in columns)
    return f"SELECT {nulls} WHERE false"


def filtered(task: LoadTask, rows: str) -> str:
    """A SELECT of those of `rows` that the shard holds."""
    where = ""
    if task.row_filter is not None:
        where = f" WHERE ({duckdb_workarounds.rewritten(task.row_filter)})"
    return f"SELECT * FROM ({rows}){where}"
