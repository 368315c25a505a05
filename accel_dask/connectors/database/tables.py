"""Types and helpers that are shared by the readers of databases and files."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.connectors.projection import NAMELESS
from accel_dask.errors import SchemaUnsupported
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions

MAX_DECIMAL_DIGITS: Final = 38
"""The maximum supported precision of a decimal."""
QUERY_ALIAS: Final = "accel_query"
_VALUE: Final = re.compile(r"string:? '(?:1970-01-01 )?(.*?)'")
"""Extracts the offending value from Arrow's error message for a failed cast."""
_KINDS: Final = (
    (pa.types.is_date, "date"),
    (pa.types.is_timestamp, "timestamp"),
    (pa.types.is_time, "time of day"),
    (pa.types.is_list, "list"),
)


class SampleMisleading(Exception):
    """Raised by a reader if a row contradicts the columns that it inferred from a sample."""


@dataclass(frozen=True, slots=True)
class ReadColumn:
    """A database column, and how to read it without loss: an SQL expression and an Arrow type."""

    name: str
    type: pa.DataType
    sql: str
    """The expression that selects the column."""
    refusal: str = ""
    """Why the column is not supported, followed by a remedy. Empty if it is supported."""
    notice: str = ""
    """A message for users if the column behaves differently in accel-dask than in the source
    database. Otherwise empty.
    """
    served_type: str = ""
    """The column's DuckDB type, if the values are stored as strings. Otherwise empty.

    Values are stored as strings when Parquet has no matching type.
    """
    collation: str = ""
    """The name of the column's collation. Empty if strings are compared byte by byte."""
    ignores_case: bool = False
    """Whether the column's collation can treat two distinct strings as equal, such as `a` and `A`.
    """


@dataclass(frozen=True, slots=True)
class OpenTable:
    """An open table or query. Its columns cannot change until it is closed."""

    columns: tuple[ReadColumn, ...]
    read: Callable[[Sequence[ReadColumn], bool], Iterator[pa.RecordBatch]]
    """A function `read(columns, is_empty)` that reads the columns from one consistent snapshot.

    Call it only once. If `is_empty` is true, no rows are read.
    """
    notices: Sequence[str] = ()
    """Messages for users about the table as a whole. `read` can add to them."""
    inferred: tuple[tuple[str, str], ...] = ()
    """The columns whose types were inferred from their values, as (name, type) pairs."""
    has_row_order: bool = False
    """Whether the rows have an order of their own, such as the order of a file's lines."""
    descriptions: Descriptions = NO_DESCRIPTIONS

    @property
    def refused(self) -> Mapping[str, str]:
        """The unsupported columns, each with the reason."""
        reasons = ((one.name, one.refusal if one.name else NAMELESS) for one in self.columns)
        return {name: why for name, why in reasons if why}

    @property
    def supported(self) -> Mapping[str, ReadColumn]:
        return {one.name: one for one in self.columns if one.name and not one.refusal}


def decimal_type(precision: int, scale: int) -> pa.DataType | None:
    """Return the Arrow decimal type with the given precision and scale.

    Return None if the type would need more than 38 digits.
    """
    scale, precision = max(scale, 0), max(precision - min(scale, 0), scale)
    return pa.decimal128(precision, scale) if precision <= MAX_DECIMAL_DIGITS else None


def collation_notices(columns: Sequence[ReadColumn]) -> Iterator[str]:
    """Yield one notice for each collation in `columns`. It says that the collation is ignored."""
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


def cast(column: ReadColumn, values: pa.Array, remedies: Mapping[str, str]) -> pa.Array:
    """Cast the raw database values in `values` to the type of `column`.

    Args:
        remedies: Advice for the error message. An entry applies if its key occurs in Arrow's error
            message.

    Raises:
        SchemaUnsupported: If the cast would change a value.
    """
    if values.type == column.type:
        return values
    try:
        return values.cast(column.type)
    except pa.ArrowException as error:
        message = str(error).splitlines()[0][:200]
        value = _VALUE.search(message)
        remedy = next((way for part, way in remedies.items() if part in message), "")
        raise unsupported_value(column, value[1] if value else message, remedy) from error


def unsupported_value(column: ReadColumn, value: str, remedy: str) -> SchemaUnsupported:
    """Return the error for a value that the column's type cannot represent."""
    kind = next((name for matches, name in _KINDS if matches(column.type)), str(column.type))
    remedy = remedy.replace("{0}", column.name) or "cast it"
    return SchemaUnsupported(
        f"Column {column.name!r} contains {value!r}, which is not a supported {kind}. Use "
        f"--query and {remedy}, or omit the column with --columns."
    )


def base_of(table: str, query: str, quote: str) -> str:
    """Return the SQL that refers to a table or query in a FROM clause.

    Args:
        table: The table as SCHEMA.NAME, or an empty string if `query` is given.
        quote: The character that quotes identifiers.
    """
    if query:
        # The query goes on its own lines, because it may end with a comment.
        return f"(\n{query.strip().rstrip(';')}\n) {QUERY_ALIAS}"
    return ".".join(identifier(part, quote) for part in table.split("."))


def identifier(name: str, quote: str) -> str:
    return quote + name.replace(quote, quote * 2) + quote


def select(columns: Sequence[ReadColumn], base: str, *, is_empty: bool, modifier: str = "") -> str:
    """Return the statement that reads `columns`."""
    limit = " LIMIT 0" if is_empty else ""
    items = ", ".join(column.sql for column in columns)
    return f"SELECT {modifier}{items} FROM {base}{limit}"  # noqa: S608


def batch_of(columns: Sequence[ReadColumn], arrays: Sequence[pa.Array]) -> pa.RecordBatch:
    return pa.record_batch(list(arrays), schema=schema_of(columns))


def schema_of(columns: Sequence[ReadColumn]) -> pa.Schema:
    return pa.schema([pa.field(column.name, column.type) for column in columns])
