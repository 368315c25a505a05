"""Reads a table from an Arrow Flight SQL server with a single statement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import pyarrow as pa

from accel_dask.connectors.database.tables import (
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    identifier,
    select,
)
from accel_dask.connectors.olap.adbc import FlightSqlEngine

_REFUSED: Final = (
    pa.types.is_decimal256,
    pa.types.is_duration,
    pa.types.is_float16,
    pa.types.is_interval,
    pa.types.is_union,
)


@contextmanager
def open_flight_sql(
    engine: FlightSqlEngine, table: str, query: str, seconds: float
) -> Iterator[OpenTable]:
    base = base_of(table, query, "`")
    with engine.session() as connection, connection.cursor() as cursor:
        engine.prepare(connection, cursor, seconds)
        cursor.execute(f"SELECT * FROM {base} LIMIT 0")  # noqa: S608 - owner's SQL
        columns = tuple(_column(field) for field in cursor.fetch_arrow_table().schema)
        yield OpenTable(columns, partial(_read, cursor, base))


def _column(field: pa.Field) -> ReadColumn:
    kind = field.type
    if any(matches(kind) for matches in _REFUSED):
        return ReadColumn(
            field.name, pa.null(), "", f"has the unsupported type {kind}; cast it in a --query"
        )
    if pa.types.is_dictionary(kind) and kind.ordered:
        why = "is an ordered dictionary, whose order would be lost; cast it in a --query"
        return ReadColumn(field.name, pa.null(), "", why)
    return ReadColumn(field.name, kind, identifier(field.name, "`"))


def _read(
    cursor: Any, base: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    cursor.execute(select(columns, base, is_empty=is_empty))
    for batch in cursor.fetch_record_batch():
        yield batch_of(
            columns,
            [cast(column, values, {}) for column, values in zip(columns, batch, strict=True)],
        )
