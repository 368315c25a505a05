"""Defines how each PostgreSQL type is read. Types that are not listed here are rejected."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

import pyarrow as pa

from accel_dask.connectors.database.tables import ReadColumn, decimal_type, identifier
from accel_dask.sql.types import enum_of, enum_refusal


@dataclass(frozen=True, slots=True, kw_only=True)
class PostgresColumn:
    """A column's description from PostgreSQL's catalog, with domains resolved to base types."""

    name: str
    type: str
    """The column's type name (`pg_type.typname`). For an array, this is the type of its elements.
    """
    category: str = "b"
    """The category of `type` (`pg_type.typtype`), such as `b` for a base type or `e` for an enum.
    """
    is_array: bool = False
    modifier: int = -1
    """The type modifier (`typmod`) of a numeric column. It encodes the precision and scale."""
    labels: tuple[str, ...] = ()
    """The labels of an enum, in ascending order."""
    collation: str = ""
    """The column's collation, or empty if strings are compared by their bytes."""
    is_deterministic: bool = True


_NATIVE: Final = {
    "bool": pa.bool_(),
    "int2": pa.int16(),
    "int4": pa.int32(),
    "int8": pa.int64(),
    "float4": pa.float32(),
    "float8": pa.float64(),
    "bytea": pa.binary(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "uuid": pa.uuid(),
    "json": pa.json_(),
    "jsonb": pa.json_(),
}
"""The PostgreSQL types that the driver returns unchanged. Each maps to the Arrow type in which its
values are stored.
"""
_STRINGS: Final = (
    "text", "varchar", "name", "char", "citext", "xml", "bit", "varbit", "macaddr", "macaddr8",
    "bpchar",  # the cast removes its padding, which PostgreSQL ignores in comparisons
)  # fmt: skip
"""The PostgreSQL types that are loaded as strings. The strings compare and sort like the original
values, except that collations are ignored.
"""
_CAST: Final = {
    **{name: (name, kind) for name, kind in _NATIVE.items()},
    **dict.fromkeys(_STRINGS, ("text", pa.string())),
    "money": ("numeric", pa.decimal128(22, 3)),
    "oid": ("bigint", pa.int64()),
}
"""The PostgreSQL types that must be cast before they are read.

Each type maps to a pair: the target type of the cast, and the resulting Arrow type.
"""
_INTERVAL: Final = (
    "CASE WHEN isfinite({0}) THEN "
    "(extract(year FROM {0})::bigint * 12 + extract(month FROM {0})::bigint) || ' months ' "
    "|| extract(day FROM {0})::bigint || ' days ' "
    "|| (extract(hour FROM {0})::bigint * 3600000000 + extract(minute FROM {0})::bigint * 60000000 "
    "+ extract(microseconds FROM {0})::bigint) || ' microseconds' ELSE {0}::text END"
)
"""SQL that formats an interval as a string. Parquet's interval type cannot be used, because it
cannot store microseconds or negative values.
"""
_ALTERNATIVES: Final = {
    "c": "its fields, ({0}).*",
    "r": "its bounds, lower({0}) and upper({0})",
    "m": "its bounds, lower({0}) and upper({0})",
    "timetz": "({0} AT TIME ZONE 'UTC')::time",
    "inet": "host({0})",
    "hstore": "hstore_to_jsonb({0})",
    "vector": "{0}::real[]",
}
"""Suggested replacements for unsupported types, by `typname` or `typtype`."""


def read_column(column: PostgresColumn) -> ReadColumn:
    """Return the SQL expression that reads `column`, and the resulting Arrow type.

    If the column's type is not supported, the result's `refusal` contains the reason.
    """
    name = identifier(column.name, '"')
    found = _read_values(column, name, "[]" if column.is_array else "")
    if found.refusal:
        return found
    is_citext = column.type == "citext"
    return replace(
        found,
        type=pa.list_(found.type) if column.is_array else found.type,
        sql=f"{found.sql} AS {name}",
        served_type=found.served_type and found.served_type + "[]" * column.is_array,
        collation="citext" if is_citext else column.collation,
        ignores_case=is_citext or not column.is_deterministic,
    )


def _read_values(column: PostgresColumn, name: str, array: str) -> ReadColumn:
    def refused(why: str) -> ReadColumn:
        return ReadColumn(column.name, pa.null(), name, why)

    if column.category == "e":
        if why := enum_refusal(column.labels):
            return refused(f"{why}; to compare it as a string, select {name}::text in a --query")
        served = enum_of(column.labels).name
        return ReadColumn(column.name, pa.string(), f"{name}::text{array}", served_type=served)
    if column.category == "b" and column.type in _CAST:
        cast, kind = _CAST[column.type]
        return ReadColumn(column.name, kind, f"{name}::{cast}{array}")
    if column.type == "numeric":
        return _read_numeric(column, name, array)
    if column.type == "interval":
        sql = _INTERVAL.format("e" if array else name)
        if array:
            elements = f"unnest({name}) WITH ORDINALITY AS u(e, n)"
            sql = f"ARRAY(SELECT {sql} FROM {elements} ORDER BY n)"  # noqa: S608 - quoted
            sql = f"CASE WHEN {name} IS NOT NULL THEN {sql} END"
        return ReadColumn(column.name, pa.string(), sql, served_type="INTERVAL")
    other = "" if array else _ALTERNATIVES.get(column.type, _ALTERNATIVES.get(column.category, ""))
    return refused(
        f"has the type {column.type}{array}, which is not supported; in a --query, select "
        f"{other.format(name) + ', or ' if other else ''}{name}::text{array} to compare it as a "
        "string"
    )


def _read_numeric(column: PostgresColumn, name: str, array: str) -> ReadColumn:
    modifier = column.modifier - 4
    remedy = f"in a --query: {name}::numeric(38, 6){array}"
    if modifier < 0:
        why = f"is a numeric without a precision; specify one {remedy}"
        return ReadColumn(column.name, pa.null(), name, why)
    precision, scale = modifier >> 16, ((modifier & 0x7FF) ^ 0x400) - 0x400
    kind = decimal_type(precision, scale)
    if kind is None:
        why = (
            f"is a numeric({precision}, {scale}), which exceeds the limit of 38 digits; cast it "
            f"{remedy}"
        )
        return ReadColumn(column.name, pa.null(), name, why)
    function = "array_replace({0}, 'NaN', NULL)" if array else "nullif({0}, 'NaN')"
    return ReadColumn(column.name, kind, function.format(f"{name}::numeric{array}"))
