"""An engine's rows as Parquet files that are named by their content.

Rows are sorted and cut so that a change in a table changes few files: a file ends with its
partition, or after a row that a hash of the row itself picks. Whoever adds a row to a table in
which all files but one stay as they are, gets one new file.
"""

from __future__ import annotations

import hashlib
import itertools
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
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
"""Sizes are looked at after so many rows, counted from where a file begins."""
_GROUP_ROWS: Final = 122_880
_GROUP_BYTES: Final = 64 * 1024 * 1024
_FILE_BYTES: Final = 128 * 1024 * 1024
"""In memory. A file ends at the next picked row; one of eight times the size ends anyway."""
_PICKED: Final = 1024
"""One row of so many is picked."""
_MOST_PARTITIONS: Final = 20_000
_MEMORY: Final = "1GB"
_LONGEST_NAME: Final = 200


@dataclass(frozen=True, slots=True)
class Order:
    """How rows are laid out."""

    partition_by: str
    """A column, whose times count by their days; empty: there are no partitions."""
    sort_by: tuple[str, ...]


def write_files(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], order: Order, directory: Path
) -> tuple[str, ...]:
    """Write all rows to `directory`; the files' paths from there on. An empty table is one file
    without rows.

    Raises:
        NotAcceleratable: there are too many partitions.
        Exception: what `batches` raises.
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
            engine.execute("SET arrow_lossless_conversion = true")  # else they become texts
        engine.execute(f"SET temp_directory = {quoted_text(str(directory / 'spill'))}")
        engine.register("incoming", reader)
        try:
            rows = engine.sql(_sorted_sql(schema, order)).to_arrow_reader(_STEP_ROWS * 8)
            kinds = map(_stored_type, rows.schema.types)
            stored = pa.schema(list(map(pa.field, schema.names, kinds)))
            stream = _Stream(rows)
            while stream.fill():
                partition = stream.partition
                partitions.add(partition)
                written.append(_write(directory, partition, stored, stream.groups()))
                if len(partitions) > _MOST_PARTITIONS:
                    raise NotAcceleratable(
                        f"{order.partition_by!r} has more than {_MOST_PARTITIONS:,} values; "
                        "partition by a column with fewer, such as a day"
                    )
        except duckdb.Error as error:
            if source.error is not None:
                raise source.error from error
            raise
        return tuple(written) or (_write(directory, "", stored, []),)


def _stored_type(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_list(kind):
        return pa.list_(kind.value_field.with_type(_stored_type(kind.value_type)))
    return pa.bool_() if isinstance(kind, pa.Bool8Type) else kind


class _Rows:
    """Remembers why batches ended, which the engine tells as an error of its own."""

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
    """Names that do not differ in case alone."""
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
    return (
        f"SELECT {', '.join(names)}, {partition} AS part, "  # noqa: S608 - numbered names
        f"hash({', '.join(names)}) % {_PICKED} = 0 AS picked FROM incoming ORDER BY part, {by}"
    )


class _Stream:
    """Sorted rows, given out in steps that are counted from where a file begins: what is written
    depends on the file's own rows alone."""

    def __init__(self, rows: Iterable[pa.RecordBatch]) -> None:
        self._rows = iter(rows)
        self._left: pa.RecordBatch | None = None

    def fill(self) -> bool:
        """Whether there are more rows."""
        while self._left is None or not self._left.num_rows:
            self._left = next(self._rows, None)
            if self._left is None:
                return False
        return True

    @property
    def partition(self) -> str:
        assert self._left is not None
        return str(self._left["part"][0])

    def groups(self) -> Iterator[pa.Table]:
        """The row groups of one file."""
        partition, file_bytes, is_over = self.partition, 0, False
        while not is_over:
            group: list[pa.RecordBatch] = []
            size = rows = 0
            while not is_over and rows < _GROUP_ROWS and size < _GROUP_BYTES:
                step, is_over = self._step(partition, file_bytes + size)
                group += step
                rows += sum(part.num_rows for part in step)
                size += sum(part.nbytes for part in step)
            file_bytes += size
            if group:
                yield pa.Table.from_batches(group).drop_columns(["part", "picked"])

    def _step(self, partition: str, file_bytes: int) -> tuple[list[pa.RecordBatch], bool]:
        """The next rows, and whether the file ends behind them."""
        parts: list[pa.RecordBatch] = []
        missing = _STEP_ROWS
        while missing:
            if not self.fill() or self.partition != partition:
                return parts, True
            assert self._left is not None
            part = self._left.slice(0, missing)
            length, is_end = _length(part, partition, file_bytes)
            parts.append(part.slice(0, length))
            self._left = self._left.slice(length)
            missing -= length
            if is_end:
                return parts, True
        return parts, file_bytes >= 8 * _FILE_BYTES


def _length(part: pa.RecordBatch, partition: str, file_bytes: int) -> tuple[int, bool]:
    """How many rows of `part` belong to the file, and whether it ends behind them."""
    length, is_end = part.num_rows, False
    if str(part["part"][-1]) != partition:
        length, is_end = pc.index(pc.not_equal(part["part"], partition), value=True).as_py(), True
    if file_bytes >= _FILE_BYTES:
        picked = pc.index(part["picked"].slice(0, length), value=True).as_py()
        if picked >= 0:
            return picked + 1, True
    return length, is_end


def _write(directory: Path, partition: str, schema: pa.Schema, groups: Iterable[pa.Table]) -> str:
    """A file with these row groups; its path from `directory` on."""
    file = directory / "unnamed.parquet"
    with pq.ParquetWriter(file, schema, compression="zstd") as writer:
        for group in groups:
            table = group.combine_chunks().rename_columns(schema.names)
            writer.write_table(table.cast(schema), row_group_size=table.num_rows)
    with file.open("rb") as content:
        name = hashlib.file_digest(content, "sha256").hexdigest()[:40]
        os.fsync(content.fileno())
    above = f"part={quote(partition, safe='')[:_LONGEST_NAME]}/" if partition else ""
    (directory / above).mkdir(exist_ok=True)
    paths = (f"{above}{name}{f'-{copy}' if copy else ''}.parquet" for copy in itertools.count())
    path = next(path for path in paths if not (directory / path).exists())  # rows may be the same
    file.rename(directory / path)
    return path
