"""Converts between the log's rows, Arrow tables and Parquet files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.system_tables import INSTANT, USAGE

Row = tuple[Any, ...]
"""One row of the log, with a value for each stored column.

The first value is the row's time in Unix milliseconds.
"""

_TYPES: Final = {
    "VARCHAR": pa.string(),
    "BIGINT": pa.int64(),
    "DOUBLE": pa.float64(),
    "DATE": pa.date32(),
    INSTANT: pa.timestamp("ms", "UTC"),
}
USAGE_TOTALS: Final = tuple(column.name for column in USAGE.stored if column.type != "VARCHAR")
_FULL_GROUP_BYTES: Final = 256 * 1024
"""The in-memory size at which a row group receives no more rows."""


def schema_of(columns: Sequence[Column]) -> pa.Schema:
    return pa.schema([(column.name, _TYPES[column.type]) for column in columns])


def table_of(rows: Sequence[Row], schema: pa.Schema) -> pa.Table:
    """Convert `rows` to an Arrow table. There must be at least one row."""
    columns = zip(zip(*rows, strict=True), schema, strict=True)
    return pa.table([pa.array(values, field.type) for values, field in columns], schema=schema)


def storable(text: str) -> str:
    """Return `text` without the characters that Parquet or PostgreSQL's clients cannot handle."""
    if not text.isascii():
        text = text.encode(errors="replace").decode()
    return text.replace("\0", "?")


def to_parquet(rows: pa.Table, after: bytes = b"") -> bytes:
    """Return a Parquet file that has the rows of the Parquet file `after`, followed by `rows`.

    `after` is copied one row group at a time, so its rows are never all in memory at once.
    """
    written = pa.BufferOutputStream()
    with pq.ParquetWriter(written, rows.schema, compression="zstd") as writer:
        if after:
            file = pq.ParquetFile(pa.BufferReader(after), pre_buffer=False)
            for number in range(file.num_row_groups):
                group = file.read_row_group(number, use_threads=False)
                if number == file.num_row_groups - 1 and group.nbytes < _FULL_GROUP_BYTES:
                    rows = pa.concat_tables([group, rows])
                else:
                    writer.write_table(group)
        writer.write_table(rows)
    return bytes(written.getvalue())


def from_parquet(content: bytes, schema: pa.Schema) -> pa.Table:
    """Read the columns of `schema` from a Parquet file.

    A column is filled with NULL if the file lacks it, for example because an older version wrote
    the file.

    Raises:
        OSError, pyarrow.ArrowException: If the file is damaged.
    """
    file = pq.ParquetFile(pa.BufferReader(content), pre_buffer=False)
    present = set(file.schema_arrow.names)
    table = file.read([name for name in schema.names if name in present], use_threads=False)
    columns = [
        table[field.name] if field.name in present else pa.nulls(len(table), field.type)
        for field in schema
    ]
    return pa.table(columns, schema=schema)


def usage_of(queries: pa.Table) -> pa.Table:
    """Convert each row of `system.queries` to a row of usage metrics. See also `summed`."""
    repeats = queries["repeats"]
    columns = {
        "user_name": queries["user_name"],
        "user_id": queries["user_id"],
        "impersonator": queries["impersonator"],
        "queries": repeats,
        "failed": pc.if_else(pc.equal(queries["outcome"], "OK"), 0, repeats),
        "cache_hits": pc.if_else(pc.equal(queries["reuse"], "hit"), repeats, 0),
    }
    for name in ("total_ms", "cpu_ms", "result_rows", "result_bytes"):
        columns[name] = pc.multiply(queries[name], repeats)
    return pa.table(columns, schema=schema_of(USAGE.stored))


def summed(usage: pa.Table) -> pa.Table:
    """Sum the `USAGE_TOTALS` columns of `usage`, grouping by all other columns."""
    keys = [name for name in usage.column_names if name not in USAGE_TOTALS]
    totals = usage.group_by(keys, use_threads=False).aggregate(
        [(name, "sum") for name in USAGE_TOTALS]
    )
    names = [name if name in keys else f"{name}_sum" for name in usage.column_names]
    return totals.select(names).rename_columns(usage.column_names)
