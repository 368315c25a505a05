"""Writes a database's rows to Parquet files. Each file is named by a hash of its content.

Rows are sorted and split so that a small change to the table affects few files. A file ends either
at the end of its partition or after a *boundary row*. Boundary rows are chosen only by the hash of
their values. Inserting one row therefore usually changes only one file.
"""

from __future__ import annotations

import hashlib
import itertools
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from accel_dask.connectors.partitions import HIVE_NULL
from accel_dask.errors import NotAcceleratable
from accel_dask.model.names import quoted_text

_STEP_ROWS: Final = 2048
"""The smallest number of rows to add to a file between two checks of its size."""
_MAX_STEP_ROWS: Final = 8 * _STEP_ROWS
_GROUP_ROWS: Final = 122_880
_GROUP_BYTES: Final = 64 * 1024 * 1024
_FILE_BYTES: Final = 128 * 1024 * 1024
"""The target size of a file, measured by the in-memory size of its rows.

After reaching this size, a file ends at the next boundary row (see the module's docstring). If no
such row comes, the file ends at 8 times this size.
"""
_BOUNDARY_ROWS: Final = 1024
"""The average distance, in rows, between boundary rows. A file can end after a boundary row."""
_DICTIONARY_BYTES: Final = 64 * 1024
"""A column with more distinct values is smaller, and faster to write, without a dictionary."""
_MAX_PARTITIONS: Final = 20_000
_MEMORY: Final = "1GB"
_MAX_NAME_LENGTH: Final = 200


@dataclass(frozen=True, slots=True)
class Order:
    """How rows are partitioned and sorted."""

    partition_by: str
    """The partition column, or an empty string if there is none. A timestamp column is partitioned
    by day.
    """
    sort_by: tuple[str, ...]
    keeps_rows_in_place: bool = False
    """Whether the rows are written in the order in which they arrive, instead of being sorted."""


def write_files(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], order: Order, directory: Path
) -> tuple[str, ...]:
    """Write all rows to `directory`, and return the relative paths of the files.

    An empty table produces one file without rows. Exceptions from `batches` are propagated.

    Raises:
        NotAcceleratable: If there are too many partitions.
    """
    source = _Rows(batches)
    reader = pa.RecordBatchReader.from_batches(_numbered(schema), source.batches())
    config: dict[str, str | bool | int | float | list[str]] = {
        "memory_limit": _MEMORY,
        "threads": 2,
        "python_enable_replacements": False,
    }
    written: list[str] = []
    partitions: set[str] = set()
    with duckdb.connect(config=config) as engine:
        engine.execute("SET TimeZone = 'UTC'")
        values = (kind.value_type if pa.types.is_list(kind) else kind for kind in schema.types)
        if any(isinstance(kind, (pa.UuidType, pa.JsonType)) for kind in values):
            engine.execute("SET arrow_lossless_conversion = true")  # preserves UUID and JSON
        engine.execute(f"SET temp_directory = {quoted_text(str(directory / 'spill'))}")
        rows: Iterable[pa.RecordBatch]
        try:
            empty = pa.Table.from_batches([], reader.schema)
            kinds = engine.from_arrow(empty).to_arrow_table().schema.types
            stored = pa.schema(
                list(map(pa.field, schema.names, map(_stored_type, kinds), strict=True))
            )
            if order.keeps_rows_in_place and kinds == schema.types:
                rows = (b.append_column("part", pa.repeat("", len(b))) for b in source.batches())
            else:
                engine.register("incoming", reader)
                rows = engine.sql(_sorted_sql(schema, order)).to_arrow_reader(_MAX_STEP_ROWS)
            stream = _Stream(rows, partial(_first_boundary, engine.cursor()))
            while stream.fill():
                partition = stream.partition
                partitions.add(partition)
                written.append(_write(directory, partition, stored, stream.groups()))
                if len(partitions) > _MAX_PARTITIONS:
                    raise NotAcceleratable(
                        f"Column {order.partition_by!r} has more than {_MAX_PARTITIONS:,} "
                        "distinct values. Partition by a column with fewer values, such as a "
                        "date."
                    )
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports late errors.
            if source.error is not None and source.error is not error:
                raise source.error from error
            raise
        return tuple(written) or (_write(directory, "", stored, []),)


def _stored_type(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_list(kind):
        return pa.list_(kind.value_field.with_type(_stored_type(kind.value_type)))
    return pa.bool_() if isinstance(kind, pa.Bool8Type) else kind


class _Rows:
    """Wraps a stream of batches, and saves any exception that the stream raises.

    DuckDB wraps such an exception in its own error. The caller can raise the saved exception
    instead.
    """

    def __init__(self, batches: Iterable[pa.RecordBatch]) -> None:
        self._batches = batches
        self.error: Exception | None = None

    def batches(self) -> Iterator[pa.RecordBatch]:
        try:
            for batch in self._batches:
                yield pa.record_batch(batch.columns, schema=_numbered(batch.schema))
        except Exception as error:
            self.error = error
            raise


def _numbered(schema: pa.Schema) -> pa.Schema:
    """Rename the columns to `c0`, `c1` and so on.

    DuckDB would reject original names that differ only in case.
    """
    return pa.schema([pa.field(f"c{n}", field.type) for n, field in enumerate(schema)])


def _sorted_sql(schema: pa.Schema, order: Order) -> str:
    names = [f"c{n}" for n in range(len(schema))]
    partition = "''"
    if order.partition_by:
        number = schema.get_field_index(order.partition_by)
        is_time = pa.types.is_timestamp(schema.field(number).type)
        text = f"CAST({f'CAST(c{number} AS DATE)' if is_time else f'c{number}'} AS VARCHAR)"
        partition = f"coalesce({text}, '{HIVE_NULL}')"
    first = [f"c{schema.get_field_index(name)}" for name in order.sort_by]
    by = ", ".join(dict.fromkeys((*first, *names)))
    order_by = "" if order.keeps_rows_in_place else f" ORDER BY part, {by}"
    return f"SELECT *, {partition} AS part FROM incoming{order_by}"  # noqa: S608 - generated names


def _first_boundary(engine: duckdb.DuckDBPyConnection, rows: pa.RecordBatch) -> int:
    """Return the index of the first boundary row, or -1 if there is none."""
    is_boundary = f"hash({', '.join(rows.schema.names[:-1])}) % {_BOUNDARY_ROWS} = 0"
    found = engine.from_arrow(pa.table(rows)).select(is_boundary).fetchall()
    return next((index for index, (is_found,) in enumerate(found) if is_found), -1)


class _Stream:
    """Splits sorted rows into files and row groups.

    Rows are taken in steps that grow with the file, counted from its start. The content of a file
    therefore depends only on its own rows, and not on the files before it.
    """

    def __init__(
        self, rows: Iterable[pa.RecordBatch], first_boundary: Callable[[pa.RecordBatch], int]
    ) -> None:
        self._first_boundary = first_boundary
        self._rows = iter(rows)
        self._pending: pa.RecordBatch | None = None

    def fill(self) -> bool:
        """Fetch the next batch if necessary, and return whether any rows remain."""
        while self._pending is None or not self._pending.num_rows:
            self._pending = next(self._rows, None)
            if self._pending is None:
                return False
        return True

    @property
    def partition(self) -> str:
        assert self._pending is not None
        return str(self._pending["part"][0])

    def groups(self) -> Iterator[pa.Table]:
        """Yield the row groups of one file."""
        partition, file_bytes, file_rows, is_finished = self.partition, 0, 0, False
        while not is_finished:
            group: list[pa.RecordBatch] = []
            size = rows = 0
            while not is_finished and rows < _GROUP_ROWS and size < _GROUP_BYTES:
                count = min(max(_STEP_ROWS, (file_rows + rows) // 16), _MAX_STEP_ROWS)
                count = min(count, _GROUP_ROWS - rows)
                step, is_finished = self._step(partition, file_bytes + size, count)
                group += step
                rows += sum(part.num_rows for part in step)
                size += sum(part.nbytes for part in step)
            file_bytes, file_rows = file_bytes + size, file_rows + rows
            if group:
                yield pa.Table.from_batches(group).drop_columns("part")

    def _step(
        self, partition: str, file_bytes: int, count: int
    ) -> tuple[list[pa.RecordBatch], bool]:
        """Return up to `count` more rows, and whether the file ends after them."""
        parts: list[pa.RecordBatch] = []
        missing = count
        while missing:
            if not self.fill() or self.partition != partition:
                return parts, True
            assert self._pending is not None
            part = self._pending.slice(0, missing)
            length, is_end = self._length(part, partition, file_bytes)
            parts.append(part.slice(0, length))
            self._pending = self._pending.slice(length)
            missing -= length
            if is_end:
                return parts, True
        return parts, file_bytes >= 8 * _FILE_BYTES

    def _length(self, part: pa.RecordBatch, partition: str, file_bytes: int) -> tuple[int, bool]:
        """Return `(count, is_end)` for the batch `part`.

        `count` is the number of its rows that go into the current file. `is_end` is true if the
        file ends after those rows.
        """
        length, is_end = part.num_rows, False
        if str(part["part"][-1]) != partition:
            length = pc.index(pc.not_equal(part["part"], partition), value=True).as_py()
            is_end = True
        if file_bytes >= _FILE_BYTES:
            picked = self._first_boundary(part.slice(0, length))
            if picked >= 0:
                return picked + 1, True
        return length, is_end


def _write(directory: Path, partition: str, schema: pa.Schema, groups: Iterable[pa.Table]) -> str:
    """Write one file with these row groups, and return its path relative to `directory`."""
    file = directory / "unnamed.parquet"
    with pq.ParquetWriter(
        file,
        schema,
        compression="zstd",
        dictionary_pagesize_limit=_DICTIONARY_BYTES,
        write_batch_size=_MAX_STEP_ROWS,
    ) as writer:
        for group in groups:
            table = group.combine_chunks().rename_columns(schema.names)
            writer.write_table(table.cast(schema), row_group_size=table.num_rows)
    with file.open("rb") as content:
        name = hashlib.file_digest(content, "sha256").hexdigest()[:40]
        os.fsync(content.fileno())
    prefix = f"part={quote(partition, safe='')[:_MAX_NAME_LENGTH]}/" if partition else ""
    (directory / prefix).mkdir(exist_ok=True)
    paths = (f"{prefix}{name}{f'-{copy}' if copy else ''}.parquet" for copy in itertools.count())
    path = next(path for path in paths if not (directory / path).exists())  # files can be identical
    file.rename(directory / path)
    return path
