"""An engine's table or query, open at one moment: what every kind of engine gives."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.errors import SchemaUnsupported

MAX_DECIMAL_DIGITS: Final = 38
"""Of a decimal."""
_VALUE: Final = re.compile(r"string:? '(?:1970-01-01 )?(.*?)'")
"""In Arrow's words about a cast."""
_KINDS: Final = (
    (pa.types.is_date, "date"),
    (pa.types.is_timestamp, "point in time"),
    (pa.types.is_time, "time of day"),
    (pa.types.is_list, "list"),
)


@dataclass(frozen=True, slots=True)
class ReadColumn:
    """A column, and how it is read without loss."""

    name: str
    type: pa.DataType
    sql: str
    """What to select for it."""
    refusal: str = ""
    """Why it cannot be held, and what to do; empty: it can."""
    notice: str = ""
    """What is otherwise with it here than in its database."""
    served_type: str = ""
    """DuckDB's type for values that Parquet has no type for, and that are stored as strings."""
    collation: str = ""
    """The name of its collation, if that does not compare strings by their bytes."""
    ignores_case: bool = False
    """Whether different strings can be equal under that collation."""


@dataclass(frozen=True, slots=True)
class OpenTable:
    """A table or query whose columns stay as they are for as long as it is open."""

    columns: tuple[ReadColumn, ...]
    read: Callable[[Sequence[ReadColumn], bool], Iterator[pa.RecordBatch]]
    """All rows at one moment, with just the columns that are named, as their types say; or no row.
    To be called once."""

    @property
    def refused(self) -> Mapping[str, str]:
        """Columns that cannot be held, each with the reason."""
        return {column.name: column.refusal for column in self.columns if column.refusal}

    @property
    def held(self) -> Mapping[str, ReadColumn]:
        return {column.name: column for column in self.columns if not column.refusal}


def decimal_type(precision: int, scale: int) -> pa.DataType | None:
    """The type of numbers with so many digits, `scale` of them behind the point, in the engine's
    own count; None: there are too many."""
    scale, precision = max(scale, 0), max(precision - min(scale, 0), scale)
    return pa.decimal128(precision, scale) if precision <= MAX_DECIMAL_DIGITS else None


def collation_notices(columns: Sequence[ReadColumn]) -> Iterator[str]:
    """Yield one notice for each collation among `columns`."""
    names: dict[tuple[str, bool], list[str]] = {}
    for column in columns:
        if column.collation:
            names.setdefault((column.collation, column.ignores_case), []).append(column.name)
    for (collation, ignores_case), found in names.items():
        effect = (
            "case and accents are significant here; compare and group by lower()"
            if ignores_case
            else "ORDER BY, <, min and max can differ; for a closer order use lower()"
        )
        yield (
            f"{', '.join(found)}: strings are compared by their bytes, not by the database's "
            f"collation {collation}, so {effect}"
        )


def cast(column: ReadColumn, values: pa.Array, ways_out: Mapping[str, str]) -> pa.Array:
    """`values`, as an engine sent them, in the column's type.

    Args:
        ways_out: by value that some engines have and no type of ours: what to do about it.

    Raises:
        SchemaUnsupported: one of them would be changed.
    """
    if values.type == column.type:
        return values
    try:
        return values.cast(column.type)
    except pa.ArrowException as error:
        told = str(error).splitlines()[0][:200]
        value = _VALUE.search(told)
        way_out = next((way for part, way in ways_out.items() if part in told), "")
        raise not_held(column, value[1] if value else told, way_out) from error


def not_held(column: ReadColumn, value: str, way_out: str) -> SchemaUnsupported:
    """The error for a value that no type of ours has."""
    kind = next((name for is_it, name in _KINDS if is_it(column.type)), str(column.type))
    way_out = way_out.replace("{0}", column.name) or "cast it"
    return SchemaUnsupported(
        f"column {column.name!r} has the value {value!r}, which is no {kind} here; {way_out} in a "
        "query, or name the dataset's columns without it"
    )


def base_of(table: str, query: str, quote: str) -> str:
    """What to select from.

    Args:
        table: as SCHEMA.NAME, or empty for `query`.
        quote: the character around identifiers.
    """
    if query:
        # On lines of its own, since it may end with a comment.
        return f"(\n{query.strip().rstrip(';')}\n) AS accel_query"
    return ".".join(identifier(part, quote) for part in table.split("."))


def identifier(name: str, quote: str) -> str:
    return quote + name.replace(quote, quote * 2) + quote


def select(columns: Sequence[ReadColumn], base: str, *, is_empty: bool, modifier: str = "") -> str:
    """The statement that reads `columns`."""
    limit = " LIMIT 0" if is_empty else ""
    items = ", ".join(column.sql for column in columns)
    return f"SELECT {modifier}{items} FROM {base}{limit}"  # noqa: S608


def batch_of(columns: Sequence[ReadColumn], arrays: Sequence[pa.Array]) -> pa.RecordBatch:
    return pa.record_batch(list(arrays), schema=schema_of(columns))


def schema_of(columns: Sequence[ReadColumn]) -> pa.Schema:
    return pa.schema([pa.field(column.name, column.type) for column in columns])
