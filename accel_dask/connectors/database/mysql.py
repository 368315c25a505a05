"""Reads a consistent snapshot of a table over the MySQL protocol.

Values arrive as strings and are converted to typed columns in batches. This conversion is exact,
and it is faster than creating a typed Python object for each value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.database.tables import (
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    decimal_type,
    identifier,
    select,
)
from accel_dask.connectors.database.versions import VERSIONED, partition_versions
from accel_dask.connectors.olap.mysql import MySqlEngine
from accel_dask.errors import SourceUnavailable
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions
from accel_dask.sql.types import enum_of, enum_refusal

_BATCH_ROWS: Final = 10_000
_WRITE_TIMEOUT_SQL: Final = "SET SESSION net_write_timeout = 600"
"""SQL that increases the server's write timeout.

By default, the server disconnects a client that stops reading for a minute. The client can pause
that long while it writes to a busy disk.
"""
_BEGIN_SNAPSHOT: Final = (
    _WRITE_TIMEOUT_SQL,
    "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
)
_BEGIN: Final = {"mariadb": _BEGIN_SNAPSHOT, "mysql": _BEGIN_SNAPSHOT, "starrocks": ()}
"""The statements that begin a snapshot transaction, by dialect.

StarRocks has no snapshot transactions, but each statement reads a single version of the table.
"""

_COMMENT_SQL: Final = (
    "SELECT table_comment FROM information_schema.tables "
    "WHERE table_schema = %s AND table_name = %s AND table_type <> 'VIEW'"
)
"""SQL that returns a table's comment. The comment of every view is the word VIEW."""

_TRUNCATED: Final = frozenset({1260, 1301, 1931})
"""The warning codes that indicate a truncated result.

The causes are `group_concat_max_len`, `max_allowed_packet`, and limits on examined rows or
iterations.
"""

_BINARY, _UNSIGNED, _ENUM, _SET = 63, 32, 256, 2048  # protocol charset and column flags
_LABEL: Final = re.compile(r"'((?:[^'\\]|''|\\.)*)'")
_ESCAPE: Final = re.compile(r"''|\\.")
_ESCAPED: Final = {"\\n": "\n", "\\r": "\r", "\\0": "\0"}
_ENUM_NOTICE: Final = (
    "<, >, min and max follow the order of this ENUM's labels, as ORDER BY does. The source "
    "database compares them as strings, and so do CAST(... AS VARCHAR) and queries over the "
    "MySQL protocol."
)
_OTHER_ORDER: Final = (
    "a {} is served as a string, which sorts differently than in the source database"
)
_INTEGERS: Final = {
    1: (pa.int8(), pa.uint8()),
    2: (pa.int16(), pa.uint16()),
    3: (pa.int32(), pa.uint32()),
    8: (pa.int64(), pa.uint64()),
    9: (pa.int32(), pa.uint32()),
    13: (pa.int16(), pa.int16()),
}
_FLOAT, _DOUBLE, _TIMESTAMP, _DATE, _TIME, _DATETIME, _BIT = 4, 5, 7, 10, 11, 12, 16
_NO_SCALE: Final = 31
"""The scale that MySQL reports for a floating-point column that is declared without a scale."""
_DECIMALS: Final = frozenset({0, 246})
_TYPES: Final = {
    _FLOAT: pa.float32(),
    _DOUBLE: pa.float64(),
    _TIMESTAMP: pa.timestamp("us", "UTC"),
    _DATE: pa.date32(),
    _TIME: pa.time64("us"),
    _DATETIME: pa.timestamp("us"),
    _BIT: pa.uint64(),
}
_REMEDIES: Final = {
    "'0000-": "select nullif({0}, 0)",
    "-00": "replace it with a valid date",
    "'1970-01-01 ": "select time_to_sec({0})",
}


@contextmanager
def open_mysql(
    engine: MySqlEngine, dialect: str, table: str, query: str, seconds: float, *, is_empty: bool
) -> Iterator[OpenTable]:
    from pymysql.cursors import SSCursor

    base = base_of(table, query, "`")
    before, descriptions = "", NO_DESCRIPTIONS
    with engine.session() as connection:
        with connection.cursor() as cursor:
            engine.prepare(connection, cursor, seconds)
            for statement in _BEGIN[dialect]:
                cursor.execute(statement)
            cursor.execute(f"SELECT * FROM {base} LIMIT 0")  # noqa: S608 - owner's SQL
            fields = cursor._result.fields  # noqa: SLF001 - `description` lacks their flags
            columns = tuple(map(_column, fields))
            if _BEGIN[dialect]:
                columns = _with_order(cursor, base, fields, columns, is_empty=is_empty)
            if table and _BEGIN[dialect]:
                descriptions = _comments(cursor, table)
            if table and dialect in VERSIONED:
                before = partition_versions(cursor, table)
        connection.decoders = {}  # leave values as strings
        rows = connection.cursor(SSCursor)
        try:
            yield OpenTable(columns, partial(_read, rows, base, dialect), descriptions=descriptions)
            if before and partition_versions(connection.cursor(), table) != before:
                raise SourceUnavailable(
                    "The table's partitions changed while it was being read. Publish again."
                )
        finally:
            engine.release_cursor(rows, is_good=False)  # do not fetch the remaining rows


def _comments(cursor: Any, table: str) -> Descriptions:
    schema, _, name = table.rpartition(".")
    cursor.execute(_COMMENT_SQL, (schema or cursor.connection.db, name))
    (comment,) = cursor.fetchone() or ("",)
    cursor.execute(f"SHOW FULL COLUMNS FROM {base_of(table, '', '`')}")
    return Descriptions.of(comment, ((row[0], row[-1]) for row in cursor.fetchall()))


def _column(field: Any) -> ReadColumn:
    code, sql = field.type_code, identifier(field.name, "`")
    is_unsigned = bool(field.flags & _UNSIGNED)
    if code in _DECIMALS:
        signs = (not is_unsigned) + (field.scale > 0)  # the length includes the sign and the point
        arrow_type = decimal_type(field.length - signs, field.scale)
        why = (
            ""
            if arrow_type
            else (
                f"has {field.length - signs} digits, which exceeds the limit of 38; cast it in a "
                "--query"
            )
        )
        return ReadColumn(field.name, arrow_type or pa.null(), sql, why)
    if code in _INTEGERS:
        return ReadColumn(field.name, _INTEGERS[code][is_unsigned], sql)
    # MySQL rounds a FLOAT(7, 2) to its scale when it displays or compares the value.
    if code == _FLOAT and field.scale < _NO_SCALE:
        return ReadColumn(field.name, pa.float64(), sql)
    if code == _FLOAT:
        sql = f"CAST({sql} AS DOUBLE) AS {sql}"  # FLOAT is sent with only six digits
    if code in _TYPES:
        return ReadColumn(field.name, _TYPES[code], sql)
    return ReadColumn(field.name, pa.binary() if field.charsetnr == _BINARY else pa.string(), sql)


def _with_order(
    cursor: Any, base: str, fields: Sequence[Any], columns: Sequence[ReadColumn], *, is_empty: bool
) -> tuple[ReadColumn, ...]:
    """Add collations and ENUM labels to `columns`, and return the result.

    Collations and labels determine how the database sorts strings.
    """
    items = ", ".join(f"COLLATION(q.{identifier(column.name, '`')})" for column in columns)
    cursor.execute(
        f"SELECT {items} FROM (SELECT 1) AS one "  # noqa: S608 - owner's SQL
        f"LEFT JOIN (SELECT * FROM {base} LIMIT 0) AS q ON TRUE"
    )
    collations = cursor.fetchone()
    declared = {}
    if not base.startswith("("):  # the columns of a query have no declaration
        cursor.execute(f"SHOW COLUMNS FROM {base}")
        declared = {name: kind for name, kind, *_ in cursor.fetchall()}

    def ordered(field: Any, column: ReadColumn, collation: str) -> ReadColumn:
        kind = "set" if field.flags & _SET else declared.get(column.name, "")
        if not pa.types.is_string(column.type):
            return column
        if kind in {"set", "uuid", "inet4", "inet6"}:
            return replace(column, notice=_OTHER_ORDER.format(f"value of type {kind.upper()}"))
        if not collation.endswith("_bin"):
            ignores_case = not collation.endswith("_cs")
            column = replace(column, collation=collation, ignores_case=ignores_case)
        if not field.flags & _ENUM:
            return column
        labels = _labels(cursor, base, column, kind, is_empty=is_empty)
        if labels and (why := enum_refusal(labels)):
            return replace(column, refusal=f"{why}; select CAST({column.sql} AS CHAR) in a --query")
        served = enum_of(labels).name if labels else ""
        return replace(column, served_type=served, notice=_ENUM_NOTICE)

    return tuple(map(ordered, fields, columns, collations, strict=True))


def _labels(
    cursor: Any, base: str, column: ReadColumn, declared: str, *, is_empty: bool
) -> list[str]:
    """Return the labels of an ENUM column in ascending order.

    Unless `is_empty` is true, the labels are also read from the rows, because the column's
    declaration is not reliable. It shows `?` for characters above U+FFFF. It also omits the empty
    label, which MySQL uses for invalid values.
    """
    labels = {
        number: _ESCAPE.sub(lambda escape: _ESCAPED.get(escape[0], escape[0][1]), label)
        for number, label in enumerate(_LABEL.findall(declared), 1)
    }
    stored = {}
    if not is_empty:
        name = column.sql
        cursor.execute(f"SELECT {name} + 0, min({name}) FROM {base} GROUP BY 1")  # noqa: S608
        stored = {int(number): label for number, label in cursor.fetchall() if label is not None}
    return list(dict.fromkeys(label for _, label in sorted((labels | stored).items())))


def _read(
    cursor: Any, base: str, dialect: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    is_counted = bool(_BEGIN[dialect]) and not is_empty
    modifier = "SQL_CALC_FOUND_ROWS " if is_counted else ""
    cursor.execute(select(columns, base, is_empty=is_empty, modifier=modifier))
    received = 0
    while rows := cursor.fetchmany(_BATCH_ROWS):
        received += len(rows)
        values = zip(*rows, strict=True)
        yield batch_of(columns, list(map(_array, columns, values, strict=True)))
    if is_counted:
        _check_complete(cursor.connection, received)
    if _BEGIN[dialect]:
        cursor.connection.rollback()  # let the server discard old row versions


def _check_complete(connection: Any, received: int) -> None:
    """Check that the last statement's result was not truncated by the server or by a proxy.

    Raises:
        SourceUnavailable: If rows or parts of values are missing.
    """
    with connection.cursor() as cursor:
        cursor.execute("SELECT FOUND_ROWS() LIMIT 1")  # leaves the warnings in place
        found = int(cursor.fetchone()[0])
        cursor.execute("SHOW WARNINGS LIMIT 64")
        problems = [message for _, code, message in cursor.fetchall() if int(code) in _TRUNCATED]
    if found != received:
        problems.append(f"it found {found:,} rows and sent {received:,}")
    if problems:
        raise SourceUnavailable(
            f"The database truncated the result ({problems[0]}). Increase the size or row limit "
            "that caused this, in the database server or its proxy. Then publish again."
        )


def _array(column: ReadColumn, values: Sequence[Any]) -> pa.Array:
    kind = column.type
    if pa.types.is_binary(kind):
        return pa.array(values, kind)
    if kind == _TYPES[_BIT] and any(isinstance(value, bytes) for value in values):
        return pa.array([None if v is None else int.from_bytes(v) for v in values], kind)
    strings = pa.array(values, pa.string())
    if pa.types.is_time(kind):  # Arrow cannot cast strings directly to times
        strings = pc.binary_join_element_wise("1970-01-01", strings, " ")
    if pa.types.is_time(kind) or pa.types.is_timestamp(kind):
        timestamp_column = ReadColumn(column.name, pa.timestamp("us"), "")
        timestamps = cast(timestamp_column, strings, _REMEDIES)
        return timestamps.cast(pa.int64()).cast(kind)
    return cast(column, strings, _REMEDIES)
