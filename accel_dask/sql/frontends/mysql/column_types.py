"""Maps DuckDB's types to MySQL's, for translation, metadata and the wire protocol."""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

import pyarrow as pa
from mysql_mimic.charset import CharacterSet
from mysql_mimic.packets import make_column_definition_41
from mysql_mimic.types import ColumnDefinition, ColumnType

from accel_dask.sql.frontends.mysql.values import Kind, Type
from accel_dask.wire.arrow_types import result_arrow_type

_TEXT_LENGTH: Final = 16_383
"""The length that is reported for string columns. It is the maximum length of a VARCHAR in MySQL.

Longer strings are still sent in full. The columns are not reported as LONGTEXT, because BI tools
do not group by columns of that type.
"""
_ANY_PLACES: Final = 31
_INTEGERS: Final = {
    8: ("tinyint", ColumnType.TINY, 4),
    16: ("smallint", ColumnType.SHORT, 6),
    32: ("int", ColumnType.LONG, 11),
    64: ("bigint", ColumnType.LONGLONG, 20),
}
_PLACES: Final = {"s": 0, "ms": 3, "us": 6, "ns": 6}


class MySqlType(NamedTuple):
    name: str
    """The type name as written in CREATE TABLE."""
    code: ColumnType
    length: int
    """The length of the longest value, in characters."""
    kind: Kind
    places: int = 0


_PLAIN: Final = {
    pa.bool_(): MySqlType("tinyint(1)", ColumnType.TINY, 1, Kind.BOOLEAN),
    pa.float32(): MySqlType("float", ColumnType.FLOAT, 12, Kind.DOUBLE),
    pa.float64(): MySqlType("double", ColumnType.DOUBLE, 22, Kind.DOUBLE),
    pa.date32(): MySqlType("date", ColumnType.DATE, 10, Kind.DATE),
    **dict.fromkeys(
        [pa.binary(), pa.large_binary(), pa.binary_view()],
        MySqlType("longblob", ColumnType.BLOB, 2**32 - 1, Kind.BYTES),
    ),
}


@lru_cache(maxsize=1024)
def mysql_type(arrow: pa.DataType, places: int | None = None) -> MySqlType:
    """Return the MySQL type for an Arrow type.

    `places` is the fractional seconds precision. By default, it is derived from the time unit of
    the Arrow type.
    """
    if pa.types.is_integer(arrow):
        name, code, length = _INTEGERS[arrow.bit_width]
        sign = " unsigned" if pa.types.is_unsigned_integer(arrow) else ""
        return MySqlType(name + sign, code, length, Kind.INTEGER)
    if pa.types.is_decimal(arrow):
        name = f"decimal({arrow.precision},{arrow.scale})"
        length = arrow.precision + 1 + bool(arrow.scale)
        return MySqlType(name, ColumnType.NEWDECIMAL, length, Kind.DECIMAL, arrow.scale)
    if pa.types.is_timestamp(arrow) or pa.types.is_time(arrow):
        places = _PLACES[arrow.unit] if places is None else places
        fraction = places + bool(places)
        if pa.types.is_time(arrow):
            return MySqlType(f"time({places})", ColumnType.TIME, 8 + fraction, Kind.TIME, places)
        return MySqlType(
            f"datetime({places})", ColumnType.DATETIME, 19 + fraction, Kind.DATETIME, places
        )
    if pa.types.is_nested(arrow):  # MariaDB also sends JSON as a string.
        return MySqlType("json", ColumnType.VAR_STRING, _TEXT_LENGTH, Kind.NESTED)
    text = MySqlType(f"varchar({_TEXT_LENGTH})", ColumnType.VAR_STRING, _TEXT_LENGTH, Kind.TEXT)
    return _PLAIN.get(arrow, text)


@lru_cache(maxsize=1024)
def sql_type(engine: str) -> Type:
    """Map the DuckDB type name `engine` to the translator's `Type`."""
    kind = mysql_type(result_arrow_type(engine))
    return Type(kind.kind, engine, kind.places, kind.places if kind.kind is Kind.DECIMAL else 0)


@lru_cache(maxsize=4096)
def definition(name: str, kind: MySqlType, *, is_listed: bool = False) -> bytes:
    """Return the MySQL protocol packet that describes a column.

    Set `is_listed` when responding to COM_FIELD_LIST. That command uses its own packet format.
    """
    is_text = kind.code is ColumnType.VAR_STRING
    flags = ColumnDefinition(0) if is_text else ColumnDefinition.BINARY_FLAG
    if kind.name.endswith("unsigned"):
        flags |= ColumnDefinition.UNSIGNED_FLAG
    packet: bytes = make_column_definition_41(
        server_charset=CharacterSet.utf8mb4,
        name=name,
        character_set=CharacterSet.utf8mb4 if is_text else CharacterSet.binary,
        column_length=kind.length * 4 if is_text else kind.length,
        column_type=kind.code,
        flags=flags,
        decimals=_ANY_PLACES if kind.kind is Kind.DOUBLE else kind.places,
        is_com_field_list=is_listed,
    )
    return packet
