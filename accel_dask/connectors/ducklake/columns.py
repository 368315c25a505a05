"""Converts DuckLake's column definitions and statistics."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from accel_dask.connectors.projection import NAMELESS
from accel_dask.connectors.type_text import printed_type
from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.sql.types import FLOATS, Kind, Type, nested_name, part_names_refusal

_TYPES: Final = MappingProxyType(
    {
        "boolean": "BOOLEAN",
        "int8": "TINYINT",
        "int16": "SMALLINT",
        "int32": "INTEGER",
        "int64": "BIGINT",
        "uint8": "UTINYINT",
        "uint16": "USMALLINT",
        "uint32": "UINTEGER",
        "uint64": "UBIGINT",
        "float32": "FLOAT",
        "float64": "DOUBLE",
        "date": "DATE",
        "time": "TIME",
        "timestamp": "TIMESTAMP",
        "timestamp_s": "TIMESTAMP",
        "timestamp_ms": "TIMESTAMP",
        "timestamp_us": "TIMESTAMP",
        "timestamp_ns": "TIMESTAMP_NS",
        "timestamptz": "TIMESTAMP WITH TIME ZONE",
        "varchar": "VARCHAR",
        "json": "JSON",
        "blob": "BLOB",
        "uuid": "UUID",
    }
)
"""The supported scalar types, apart from decimals.

128-bit integers are not supported, because DuckDB rounds them to DOUBLE in Parquet files.
"""
_NESTED: Final = MappingProxyType({"list": Kind.LIST, "map": Kind.MAP, "struct": Kind.STRUCT})


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """A column or nested field, as the catalog defines it in one snapshot."""

    field_id: int
    name: str
    type: str
    """DuckLake's name for the type."""
    initial_default: str | None
    """The value of the field in rows that were written before the field was added."""
    nullable: bool
    parts: tuple[Field, ...]


def refusals(fields: Sequence[Field]) -> Mapping[str, str]:
    """Return the unsupported columns, each with the reason."""
    return {field.name: why for field in fields if (why := _refusal(field))}


def _refusal(field: Field) -> str:
    is_nested = field.type in _NESTED and field.parts
    if not is_nested and _scalar_type(field) is None:
        return f"has the unsupported type {field.type}"
    for name, why in refusals(field.parts).items():
        return f"has a field {name!r}, which {why}"
    if field.type == "struct" and (why := part_names_refusal(part.name for part in field.parts)):
        return why
    return "" if field.name else NAMELESS


def _scalar_type(field: Field) -> str | None:
    kind = Type.of(field.type)
    return kind.name if kind.kind is Kind.DECIMAL else _TYPES.get(field.type)


def column_of(field: Field) -> Column:
    """Convert a supported field to a column."""
    parts = tuple(map(column_of, field.parts))
    kind = _scalar_type(field) or printed_type(
        nested_name(_NESTED[field.type], [(part.name, part.type) for part in parts])
    )
    return Column(
        name=field.name,
        type=kind,
        nullable=field.nullable,
        field_id=field.field_id,
        default=field.initial_default,
        parts=parts,
    )


def reliable_stats(
    column: Column, recorded: tuple[int | None, str | None, str | None], rows: int, is_whole: bool
) -> ColumnStats:
    """Return a file's recorded statistics, omitting any that are invalid for the loaded rows.

    Args:
        recorded: The number of NULLs, the minimum and the maximum.
        is_whole: Whether none of the file's rows are deleted.
    """
    # NaN is served as NULL, and the bounds of a FLOAT are not valid after a change to DOUBLE.
    if column.parts or column.type in FLOATS:
        return ColumnStats(name=column.name)
    nulls, lower, upper = recorded
    if (
        lower is None
        or upper is None
        or None in (bound_key(column.type, b) for b in (lower, upper))
    ):
        lower = upper = None
    if not is_whole and nulls not in {0, rows}:
        nulls = None
    return ColumnStats(name=column.name, null_count=nulls, lower=lower, upper=upper)
