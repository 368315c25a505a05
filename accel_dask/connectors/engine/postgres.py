"""PostgreSQL's tables at one moment.

Why one statement at READ COMMITTED, not a transaction at REPEATABLE READ: the latter chooses its
moment before it waits for a table that is being reloaded (TRUNCATE and INSERT in one transaction),
and then sees an empty table. Here the columns are asked for first, in the same transaction: from
then on nobody can reload or alter the tables, and the statement that reads them chooses its moment
after that.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.engine.tables import (
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    decimal_type,
    identifier,
    not_held,
    select,
)
from accel_dask.connectors.olap.adbc import PostgresEngine

_END_ALONE: Final = (
    "SELECT set_config('client_connection_check_interval', '1s', false) "
    "WHERE current_setting('server_version_num')::int >= 140000"
)
"""Else the server goes on with a long statement although its reader was ended."""
_OTHER: Final = {
    "money": ("numeric", pa.decimal128(22, 3)),
    "oid": ("bigint", pa.int64()),
    "bpchar": ("text", pa.string()),
}
"""Types whose values the driver gives as they are stored, not as they are meant: what to cast them
to. The blanks that fill a `char(n)` count for nothing in PostgreSQL, and would here."""
_CASE_COUNTS: Final = (
    "its database ignores the case of a citext, and here it counts; compare and group by lower()"
)
_ELEMENTS: Final = frozenset(
    {
        b"bool", b"int2", b"int4", b"int8", b"float4", b"float8", b"text", b"varchar", b"bytea",
        b"date", b"time", b"timestamp", b"timestamptz",
    }
)  # fmt: skip
"""Types whose arrays are lists. Arrays of others are texts."""
_FIRST_DAY: Final = -2_440_588
"""4714-11-24 BC, the first that PostgreSQL knows, in days from 1970 on. The driver makes `infinity`
and `-infinity` into moments before it."""
_DAY_US: Final = 86_400_000_000
_WAYS_OUT: Final = {"nan": "select nullif({0}, 'NaN')", "inf": "select nullif({0}, 'infinity')"}


@contextmanager
def open_postgres(
    engine: PostgresEngine, table: str, query: str, seconds: float
) -> Iterator[OpenTable]:
    base = base_of(table, query, '"')
    with engine.session() as connection, connection.cursor() as cursor:
        engine.prepare(connection, cursor, seconds)
        cursor.execute(_END_ALONE)
        cursor.fetchall()
        cursor.execute("BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY")
        cursor.execute(f"SELECT * FROM {base} LIMIT 0")  # noqa: S608 - the owner's
        columns = tuple(map(_column, cursor.fetch_arrow_table().schema))
        yield OpenTable(columns, partial(_read, cursor, base))


def _column(field: pa.Field) -> ReadColumn:
    told = field.metadata or {}
    kind = told.get(b"POSTGRESQL:type", b"").decode()
    sql = _quoted(field.name)
    if kind == "numeric":
        modifier = int(told.get(b"POSTGRESQL:typmod", b"-1")) - 4
        if modifier < 0:
            why = (
                f"is a numeric without a precision; give it one in a --query: {sql}::numeric(38, 6)"
            )
            return ReadColumn(field.name, pa.null(), sql, why)
        precision, scale = modifier >> 16, ((modifier & 0x7FF) ^ 0x400) - 0x400
        held = decimal_type(precision, scale)
        why = "" if held else f"is a numeric({precision}, {scale}), and 38 digits are held"
        return ReadColumn(field.name, held or pa.null(), sql, why)
    if kind in _OTHER:
        as_type, held = _OTHER[kind]
        return ReadColumn(field.name, held, f"{sql}::{as_type} AS {sql}")
    is_list = pa.types.is_list(field.type)
    element = (field.type.value_field.metadata or {}).get(b"POSTGRESQL:type") if is_list else None
    if element == b"bpchar":
        return ReadColumn(field.name, field.type, f"{sql}::text[] AS {sql}")
    if kind == "citext":
        return ReadColumn(field.name, pa.string(), f"{sql}::text AS {sql}", notice=_CASE_COUNTS)
    if (
        element in _ELEMENTS
        or _is_plain(field.type)
        or isinstance(field.type, (pa.UuidType, pa.JsonType))
    ):
        return ReadColumn(field.name, field.type, sql)
    # Ranges, addresses, intervals, rows.
    return ReadColumn(field.name, pa.string(), f"{sql}::text AS {sql}")


def _quoted(name: str) -> str:
    return identifier(name, '"')


def _is_plain(kind: pa.DataType) -> bool:
    is_special = isinstance(kind, pa.BaseExtensionType) or pa.types.is_interval(kind)
    return not (is_special or pa.types.is_nested(kind))


def _read(
    cursor: Any, base: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    lists = [column for column in columns if pa.types.is_list(column.type)]
    # The driver makes one list of an array with several dimensions.
    checks = [ReadColumn(c.name, pa.bool_(), f"array_ndims({_quoted(c.name)}) > 1") for c in lists]
    cursor.execute(select([*columns, *checks], base, is_empty=is_empty))
    for batch in cursor.fetch_record_batch():
        for column, is_matrix in zip(lists, batch.columns[len(columns) :], strict=True):
            if pc.any(is_matrix).as_py():
                raise not_held(column, "an array of several dimensions", "select {0}::text")
        yield batch_of(columns, list(map(_exact, columns, batch.columns)))
    cursor.execute("ROLLBACK")  # others may alter the table while its rows are written to files


def _exact(column: ReadColumn, values: pa.Array) -> pa.Array:
    if isinstance(values, pa.ExtensionArray) and values.type != column.type:
        values = values.storage  # numeric: text
    elements = values.flatten() if pa.types.is_list(column.type) else values
    is_date = pa.types.is_date(elements.type)
    if is_date or pa.types.is_timestamp(elements.type):
        least = pc.min(elements.cast(pa.int32() if is_date else pa.int64())).as_py()
        if least is not None and least < _FIRST_DAY * (1 if is_date else _DAY_US):
            raise not_held(column, "infinity", _WAYS_OUT["inf"])
    return cast(column, values, _WAYS_OUT)
