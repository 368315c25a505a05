"""Reads a table through an ADBC connection with a single statement.

The columns are taken from that statement's result, because some drivers infer types from the rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import pyarrow as pa

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import (
    QUERY_ALIAS,
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    identifier,
)
from accel_dask.connectors.olap.adbc import FlightSqlEngine
from accel_dask.model.datasets.arrow_schema import NATIVE_EXTENSIONS
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions, description_in

_REFUSED: Final = (
    pa.types.is_decimal256,
    pa.types.is_duration,
    pa.types.is_float16,
    pa.types.is_interval,
    pa.types.is_union,
)


@contextmanager
def open_flight_sql(engine: FlightSqlEngine, order: ExtractOrder) -> Iterator[OpenTable]:
    with engine.session() as connection, connection.cursor() as cursor:
        engine.prepare(connection, cursor, order.seconds)
        yield open_result(cursor, order, "`")


def open_result(
    cursor: Any, order: ExtractOrder, quote: str, *, infers_types: bool = False
) -> OpenTable:
    """Run the statement that reads the dataset's table or query.

    Args:
        quote: The character that quotes identifiers.
        infers_types: Whether the driver needs rows to determine the types of the columns.
    """
    dataset, option = order.dataset, order.dataset.source.option
    table, query = option("table") or "", option("query") or ""
    base = base_of(table, query, quote) + ("" if query else f" {QUERY_ALIAS}")
    items, descriptions = "*", NO_DESCRIPTIONS
    if dataset.columns and not order.is_empty:
        names = dict.fromkeys(filter(None, (*dataset.columns, option("partition_by"))))
        # Without the alias, a name in the wrong kind of quotes could be read as a string.
        items = ", ".join(f"{QUERY_ALIAS}.{identifier(name, quote)}" for name in names)
    if table and not order.is_empty:
        descriptions = _descriptions(cursor.connection, table)
    where = " WHERE 1 = 0" if order.is_empty and not infers_types else ""
    cursor.execute(f"SELECT {items} FROM {base}{where}")  # noqa: S608 - owner's SQL
    reader = cursor.fetch_record_batch()
    columns = tuple(_column(field, reader.schema) for field in reader.schema)
    return OpenTable(columns, partial(_read, reader), descriptions=descriptions)


def _descriptions(connection: Any, table: str) -> Descriptions:
    """Return the comments in the metadata of the table's schema, if the driver provides them."""
    from adbc_driver_manager import Error

    *_, catalog, schema, name = None, None, *table.split(".")
    try:
        found = connection.adbc_get_table_schema(
            name, catalog_filter=catalog, db_schema_filter=schema
        )
    except Error:  # The call is optional. If the table is unreadable, the statement reports why.
        return NO_DESCRIPTIONS
    columns = ((field.name, description_in(field.metadata)) for field in found)
    return Descriptions.of(description_in(found.metadata), columns)


def _column(field: pa.Field, schema: pa.Schema) -> ReadColumn:
    if schema.get_field_index(field.name) < 0:
        return ReadColumn(field.name, pa.null(), "", "occurs several times; rename it in a --query")
    if _has_zoned_nanoseconds(field.type):  # Snowflake uses this type regardless of the precision.
        return ReadColumn(field.name, pa.timestamp("us", field.type.tz), "")
    if why := next(_refusals(field), ""):
        return ReadColumn(field.name, pa.null(), "", f"{why}; cast it in a --query")
    return ReadColumn(field.name, field.type, "")


def _has_zoned_nanoseconds(kind: pa.DataType) -> bool:
    return bool(pa.types.is_timestamp(kind) and kind.tz and kind.unit == "ns")


def _refusals(field: pa.Field) -> Iterator[str]:
    """Yield the reasons why the values of `field` or of its children cannot be loaded exactly."""
    kind = field.type
    unregistered = (field.metadata or {}).get(b"ARROW:extension:name", b"").decode()
    extension = getattr(kind, "extension_name", unregistered)
    if extension and extension not in NATIVE_EXTENSIONS:
        yield f"has the unsupported type {getattr(kind, 'type_name', extension)}"
    if any(matches(kind) for matches in (*_REFUSED, _has_zoned_nanoseconds)):
        yield f"has the unsupported type {kind}"
    if pa.types.is_dictionary(kind) and kind.ordered:
        yield "is an ordered dictionary, whose order would be lost"
    for index in range(kind.num_fields):
        yield from _refusals(kind.field(index))


def _read(
    reader: pa.RecordBatchReader, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    for batch in () if is_empty else reader:
        yield batch_of(columns, [cast(column, batch[column.name], {}) for column in columns])
