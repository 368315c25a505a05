"""Reads a table from Trino with a single statement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import pyarrow as pa

from accel_dask.connectors.database.tables import (
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    identifier,
    select,
    unsupported_value,
)
from accel_dask.connectors.olap.dbapi import OlapEngine, describe_error
from accel_dask.connectors.olap.trino import Cursor, array_of, arrow_type, split_type
from accel_dask.errors import SourceUnavailable


@contextmanager
def open_trino(engine: OlapEngine, table: str, query: str, seconds: float) -> Iterator[OpenTable]:
    base = base_of(table, query, '"')
    with engine.session() as connection, connection.cursor() as cursor:
        engine.prepare(connection, cursor, seconds)
        cursor.execute(f"SELECT * FROM {base} LIMIT 0")  # noqa: S608 - owner's SQL
        cursor.fetchall()
        columns = tuple(_column(name, kind) for name, kind in cursor.columns)
        yield OpenTable(columns, partial(_read, cursor, base))


def _column(name: str, declared: str) -> ReadColumn:
    sql = identifier(name, '"')
    base, _, _ = split_type(declared)
    if base == "timestamp with time zone":
        sql = f"at_timezone({sql}, 'UTC')"
    if base == "char":
        return ReadColumn(name, pa.string(), f"rtrim(CAST({sql} AS VARCHAR), ' ')")
    if base == "uuid":
        return ReadColumn(name, pa.string(), f"CAST({sql} AS VARCHAR)", served_type="UUID")
    if base == "real":  # the shortest digits of a REAL could be rounded twice
        sql = f"CAST({sql} AS DOUBLE)"
    kind = arrow_type(declared)
    if kind is None:
        why = f"has the unsupported type {declared}; cast it in a --query"
        return ReadColumn(name, pa.null(), "", why)
    return ReadColumn(name, kind, sql)


def _read(
    cursor: Cursor, base: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    cursor.execute(select(columns, base, is_empty=is_empty))
    for page in cursor.pages:
        sent = (kind for _, kind in cursor.columns)
        yield batch_of(
            columns, list(map(_array, columns, sent, zip(*page, strict=True), strict=True))
        )


def _array(column: ReadColumn, sent: str, values: Sequence[Any]) -> pa.Array:
    kind = arrow_type(sent)
    if kind is None:
        raise SourceUnavailable(
            f"The type of column {column.name!r} changed to {sent} while the table was being "
            "read. Publish again."
        )
    try:
        array = array_of(values, kind)
    except pa.ArrowException as error:
        raise unsupported_value(column, describe_error(error), "") from error
    return cast(column, array, {})
