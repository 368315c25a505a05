"""Map DuckDB type names to the Arrow types that executors send."""

from __future__ import annotations

import re
from typing import Final

import pyarrow as pa

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.type_names import FLOATS, fields_of, split_arguments

_PLAIN: Final[dict[str, pa.DataType]] = {
    "BOOLEAN": pa.bool_(),
    "TINYINT": pa.int8(),
    "SMALLINT": pa.int16(),
    "INTEGER": pa.int32(),
    "BIGINT": pa.int64(),
    "HUGEINT": pa.decimal128(38, 0),
    "UTINYINT": pa.uint8(),
    "USMALLINT": pa.uint16(),
    "UINTEGER": pa.uint32(),
    "UBIGINT": pa.uint64(),
    "UHUGEINT": pa.decimal128(38, 0),
    "FLOAT": pa.float32(),
    "DOUBLE": pa.float64(),
    "VARCHAR": pa.string(),
    "JSON": pa.string(),
    "UUID": pa.string(),
    "BLOB": pa.binary(),
    "BIT": pa.binary(),
    "DATE": pa.date32(),
    "TIME": pa.time64("us"),
    "TIME WITH TIME ZONE": pa.time64("us"),
    "TIMESTAMP": pa.timestamp("us"),
    "TIMESTAMP_S": pa.timestamp("s"),
    "TIMESTAMP_MS": pa.timestamp("ms"),
    "TIMESTAMP_NS": pa.timestamp("ns"),
    "TIMESTAMP WITH TIME ZONE": pa.timestamp("us", tz="UTC"),
    "INTERVAL": pa.month_day_nano_interval(),
    '"NULL"': pa.null(),
}
_ALIASES: Final = {
    "INT": "INTEGER",
    "LONG": "BIGINT",
    "REAL": "FLOAT",
    "STRING": "VARCHAR",
    "TEXT": "VARCHAR",
    "TIMESTAMPTZ": "TIMESTAMP WITH TIME ZONE",
    "TIMETZ": "TIME WITH TIME ZONE",
}
_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),\s*(\d+)\)", re.IGNORECASE)
_ARRAY: Final = re.compile(r"(.*)\[(\d*)\]", re.DOTALL)


def arrow_type(name: str) -> pa.DataType:
    """Return the Arrow type for the DuckDB type `name`. Unknown types map to string."""
    name = name.strip()
    upper = name.upper()
    plain = _PLAIN.get(_ALIASES.get(upper, upper))
    if plain is not None:
        return plain
    if match := _DECIMAL.fullmatch(name):
        return pa.decimal128(int(match[1]), int(match[2]))
    if match := _ARRAY.fullmatch(name):
        size = int(match[2]) if match[2] else -1
        field = pa.field("l" if size < 0 else "", arrow_type(match[1]))
        return pa.list_(field, size)
    if fields := fields_of(name):
        return pa.struct([pa.field(field, arrow_type(kind)) for field, kind in fields])
    if upper.startswith("MAP(") and name.endswith(")"):
        key, value = split_arguments(name[4:-1])
        return pa.map_(arrow_type(key), arrow_type(value))
    return pa.string()


def result_arrow_type(name: str) -> pa.DataType:
    """Return the Arrow type of a result column that has the DuckDB type `name`.

    This differs from `arrow_type` for 128-bit integers, which executors send as 64-bit integers.
    """
    return pa.int64() if name.strip().upper() == "HUGEINT" else arrow_type(name)


def schema_of(columns: tuple[Column, ...], catalog: str, db_schema: str, table: str) -> pa.Schema:
    """Return a table's Arrow schema, with the column metadata that Flight SQL defines."""
    return pa.schema(
        [
            pa.field(
                column.name,
                result_arrow_type(column.type),
                nullable=column.nullable or column.type in FLOATS,  # NaN is loaded as NULL.
                metadata={
                    "ARROW:FLIGHT:SQL:CATALOG_NAME": catalog,
                    "ARROW:FLIGHT:SQL:DB_SCHEMA_NAME": db_schema,
                    "ARROW:FLIGHT:SQL:TABLE_NAME": table,
                    "ARROW:FLIGHT:SQL:TYPE_NAME": column.type,
                    "ARROW:FLIGHT:SQL:IS_READ_ONLY": "1",
                    "ARROW:FLIGHT:SQL:IS_SEARCHABLE": "1",
                },
            )
            for column in columns
        ]
    )
