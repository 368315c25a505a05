"""The prepared statements of a connection, and their bound parameter values."""

from __future__ import annotations

import datetime as dt
import struct
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final

from mysql_mimic.types import ColumnType

from accel_dask.errors import InvalidQuery, ResourceExhausted, TextLimit
from accel_dask.sql.frontends.mysql.coercions import parse_number
from accel_dask.sql.frontends.mysql.values import Constant
from accel_dask.sql.tree import MAX_TEXT_BYTES
from flightsql_gateway.protocols.mysql.packets import Fields, decoded

MAX_STATEMENTS: Final = 1024
_MAX_CHARACTERS: Final = 1 << 20
"""Maximum total length of a connection's prepared statements."""
_LAST: Final = 0xFFFFFFFF
"""The statement ID that refers to the most recently prepared statement.

MariaDB drivers use this ID to execute a statement before they have received the real ID.
"""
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
    """The number of parameters."""
    types: bytes = b""
    """The most recent parameter types from the client. Each type takes two bytes.

    Clients send the types again only if they change.
    """
    long_data: dict[int, bytes] = field(default_factory=dict)
    """Values received through COM_STMT_SEND_LONG_DATA, by parameter index."""
    long_data_bytes: int = 0
    has_overflowed: bool = False


class PreparedStatements:
    """The prepared statements of a connection. Methods receive a command packet as `Fields`."""

    def __init__(self) -> None:
        self._statements: dict[int, _Statement] = {}
        self._last = 0

    def next_id(self) -> int:
        """Allocate an ID for a new statement.

        A client can execute its latest prepared statement without naming the ID. If preparing that
        statement failed, the client must not run an older statement by mistake. An ID is therefore
        allocated even for a statement that fails to prepare.
        """
        self._last = self._last % (_LAST - 1) + 1
        return self._last

    def add(self, number: int, sql: str, count: int) -> None:
        size = len(sql) + sum(len(statement.sql) for statement in self._statements.values())
        if len(self._statements) >= MAX_STATEMENTS or size > _MAX_CHARACTERS:
            raise ResourceExhausted(
                "Cannot prepare another statement. A connection is limited to "
                f"{MAX_STATEMENTS:,} prepared statements and {_MAX_CHARACTERS:,} characters of "
                "SQL in total. Close unused statements."
            )
        self._statements[number] = _Statement(sql, count)

    def close(self, fields: Fields) -> None:
        del self._statements[self._id(fields)]

    def clear(self) -> None:
        self._statements.clear()

    def reset(self, fields: Fields) -> None:
        self._reset(self._id(fields))

    def append(self, fields: Fields) -> None:
        """Append the data of a COM_STMT_SEND_LONG_DATA packet to a parameter.

        The protocol has no response to this command. If the data is too large, the error is
        reported later by `bind`.
        """
        statement, index = self._statements[self._id(fields)], fields.integer(2)
        size = fields.remaining + 16
        if (
            size + sum(other.long_data_bytes for other in self._statements.values())
            > MAX_TEXT_BYTES
        ):
            statement.has_overflowed = True
            return
        statement.long_data_bytes += size
        statement.long_data[index] = statement.long_data.get(index, b"") + fields.rest()

    def has_long_data(self, packet: bytes) -> bool:
        """Return whether the statement that `packet` refers to has received long data."""
        statement = self._statements[self._id(Fields(packet[1:5]))]
        return bool(statement.long_data) or statement.has_overflowed

    def bind(self, fields: Fields) -> tuple[str, list[Constant]]:
        """Return the SQL text and the parameter values of a COM_STMT_EXECUTE packet."""
        number = self._id(fields)
        statement = self._statements[number]
        try:
            fields.take(5)  # Ignore any cursor request. The client then reads all rows.
            return statement.sql, _values(statement, fields) if statement.count else []
        finally:
            self._reset(number)

    def _id(self, fields: Fields) -> int:
        number = fields.integer(4)
        number = self._last if number == _LAST else number
        if number not in self._statements:
            raise InvalidQuery(f"Prepared statement {number} does not exist.")
        return number

    def _reset(self, number: int) -> None:
        old = self._statements[number]
        self._statements[number] = _Statement(old.sql, old.count, old.types)


def _values(statement: _Statement, fields: Fields) -> list[Constant]:
    nulls = fields.integer((statement.count + 7) // 8)
    if fields.integer(1):
        statement.types = fields.take(2 * statement.count)
    if statement.has_overflowed:
        raise TextLimit(
            f"The parameters exceed the limit of {MAX_TEXT_BYTES:,} bytes. Send fewer or "
            "smaller values."
        )
    types, values = Fields(statement.types), list[Constant]()
    for index in range(statement.count):
        code, flags = types.take(2)
        if index in statement.long_data:
            values.append(_string(statement.long_data[index]))
        elif nulls >> index & 1 or code == ColumnType.NULL:
            values.append(None)
        else:
            try:
                values.append(_value(ColumnType(code), fields, signed=not flags & _UNSIGNED))
            except (ValueError, OverflowError, struct.error) as error:
                raise InvalidQuery(f"Parameter {index + 1} is not valid: {error}") from error
    return values


def _string(data: bytes) -> str | bytes:
    """Return a parameter value as a string if possible, and otherwise as bytes.

    The value is decoded if it is valid UTF-8 without NUL bytes. The declared type is ignored,
    because drivers often confuse strings and blobs. The choice does not affect comparisons, which
    are always bytewise.
    """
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
        parse_number(decoded(data))  # Enforces the limit on digits.
        return Decimal(decoded(data))
    if code in {ColumnType.DATE, ColumnType.DATETIME, ColumnType.TIMESTAMP}:
        timestamp = dt.datetime(*struct.unpack("<H5BI", data.ljust(11, b"\0")))  # noqa: DTZ001
        return timestamp.date() if code is ColumnType.DATE else timestamp
    if code is ColumnType.TIME and not any(data[:5]):  # The sign and the days must be zero.
        return dt.time(*struct.unpack("<5x3BI", data.ljust(12, b"\0")))
    raise ValueError(f"this {code.name} value is not supported")
