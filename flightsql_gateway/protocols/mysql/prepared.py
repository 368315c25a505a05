"""One connection's prepared statements, and the values that are bound to them."""

from __future__ import annotations

import datetime as dt
import struct
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final

from mysql_mimic.types import ColumnType

from accel_dask.errors import InvalidQuery, ResourceExhausted, TextLimit
from accel_dask.query_planner.gate.lexemes import MAX_TEXT_BYTES
from accel_dask.sql_dialects.mysql.coercions import parse_number
from accel_dask.sql_dialects.mysql.values import Constant
from flightsql_gateway.protocols.mysql.packets import Fields, decoded

MAX_STATEMENTS: Final = 1024
_MAX_CHARACTERS: Final = 1 << 20
"""Of all statements together."""
_LAST: Final = 0xFFFFFFFF
"""MariaDB's drivers send this for the id that they have not been told yet."""
_UNSIGNED: Final = 0x80
_WIDTHS: Final = {
    ColumnType.TINY: 1, ColumnType.SHORT: 2, ColumnType.YEAR: 2, ColumnType.LONG: 4,
    ColumnType.INT24: 4, ColumnType.LONGLONG: 8,
}  # fmt: skip
_FLOATS: Final = {ColumnType.FLOAT: struct.Struct("<f"), ColumnType.DOUBLE: struct.Struct("<d")}
_STRINGS: Final = frozenset([
    ColumnType.VARCHAR, ColumnType.VAR_STRING, ColumnType.STRING, ColumnType.TINY_BLOB,
    ColumnType.BLOB, ColumnType.MEDIUM_BLOB, ColumnType.LONG_BLOB,
])  # fmt: skip


@dataclass(slots=True)
class _Statement:
    sql: str
    count: int
    """Of its parameters."""
    types: bytes = b""
    """As last sent, two bytes for each: clients send them when they change."""
    pieces: dict[int, bytes] = field(default_factory=dict)
    """Values that were sent ahead."""
    piece_bytes: int = 0
    has_lost_pieces: bool = False


class PreparedStatements:
    """Each method takes the fields of its command."""

    def __init__(self) -> None:
        self._statements: dict[int, _Statement] = {}
        self._last = 0

    def next_id(self) -> int:
        """Taken also by a statement that fails, so that no older one runs in its place."""
        self._last = self._last % (_LAST - 1) + 1
        return self._last

    def add(self, number: int, sql: str, count: int) -> None:
        size = len(sql) + sum(len(statement.sql) for statement in self._statements.values())
        if len(self._statements) >= MAX_STATEMENTS or size > _MAX_CHARACTERS:
            raise ResourceExhausted(
                f"a connection keeps at most {MAX_STATEMENTS:,} prepared statements of "
                f"{_MAX_CHARACTERS:,} characters in all; close some"
            )
        self._statements[number] = _Statement(sql, count)

    def close(self, fields: Fields) -> None:
        del self._statements[self._id(fields)]

    def clear(self) -> None:
        self._statements.clear()

    def reset(self, fields: Fields) -> None:
        self._reset(self._id(fields))

    def append(self, fields: Fields) -> None:
        """COM_STMT_SEND_LONG_DATA. It has no answer, so `bind` tells of too much."""
        statement, index = self._statements[self._id(fields)], fields.integer(2)
        size = fields.left + 16
        if size + sum(other.piece_bytes for other in self._statements.values()) > MAX_TEXT_BYTES:
            statement.has_lost_pieces = True
            return
        statement.piece_bytes += size
        statement.pieces[index] = statement.pieces.get(index, b"") + fields.rest()

    def bind(self, fields: Fields) -> tuple[str, list[Constant]]:
        """The statement and the values of COM_STMT_EXECUTE."""
        number = self._id(fields)
        statement = self._statements[number]
        try:
            fields.take(5)  # a cursor may be asked for; without one the client takes all rows
            return statement.sql, _values(statement, fields) if statement.count else []
        finally:
            self._reset(number)

    def _id(self, fields: Fields) -> int:
        number = fields.integer(4)
        number = self._last if number == _LAST else number
        if number not in self._statements:
            raise InvalidQuery(f"unknown prepared statement {number}")
        return number

    def _reset(self, number: int) -> None:
        old = self._statements[number]
        self._statements[number] = _Statement(old.sql, old.count, old.types)


def _values(statement: _Statement, fields: Fields) -> list[Constant]:
    nulls = fields.integer((statement.count + 7) // 8)
    if fields.integer(1):
        statement.types = fields.take(2 * statement.count)
    if statement.has_lost_pieces:
        raise TextLimit(f"the parameters have more than {MAX_TEXT_BYTES:,} bytes, the limit")
    types, values = Fields(statement.types), list[Constant]()
    for index in range(statement.count):
        code, flags = types.take(2)
        if index in statement.pieces:
            values.append(_string(statement.pieces[index]))
        elif nulls >> index & 1 or code == ColumnType.NULL:
            values.append(None)
        else:
            try:
                values.append(_value(ColumnType(code), fields, signed=not flags & _UNSIGNED))
            except (ValueError, OverflowError, struct.error) as error:
                raise InvalidQuery(f"parameter {index + 1} is not valid: {error}") from error
    return values


def _string(data: bytes) -> str | bytes:
    """Drivers send texts as blobs and bytes as strings. Both are compared by their bytes."""
    try:
        return data if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return data


def _value(code: ColumnType, fields: Fields, *, signed: bool) -> Constant:
    if code in _WIDTHS:
        return fields.integer(_WIDTHS[code], signed=signed)
    if code in _FLOATS:
        return float(_FLOATS[code].unpack(fields.take(_FLOATS[code].size))[0])
    data = fields.counted()
    if code in _STRINGS:
        return _string(data)
    if code in {ColumnType.DECIMAL, ColumnType.NEWDECIMAL}:
        parse_number(decoded(data))  # bounds its digits
        return Decimal(decoded(data))
    if code in {ColumnType.DATE, ColumnType.DATETIME, ColumnType.TIMESTAMP}:
        moment = dt.datetime(*struct.unpack("<H5BI", data.ljust(11, b"\0")))  # noqa: DTZ001
        return moment.date() if code is ColumnType.DATE else moment
    if code is ColumnType.TIME and not any(data[:5]):  # its sign and days
        return dt.time(*struct.unpack("<5x3BI", data.ljust(12, b"\0")))
    raise ValueError(f"this {code.name} is not served")
