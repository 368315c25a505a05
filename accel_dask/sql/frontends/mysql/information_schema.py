"""MySQL's information_schema for one tenant.

Its tables are queried in the tenant's catalog process, which contains only metadata. Every system
relation of MySQL 8 exists. A relation is empty if it has no counterpart in accel-dask.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final

from msgspec.structs import replace

from accel_dask.errors import UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.compose import identifier
from accel_dask.sql.frontends.mysql.column_types import mysql_type
from accel_dask.sql.frontends.mysql.scope import Output, Relation
from accel_dask.sql.frontends.mysql.strings import COLLATION
from accel_dask.sql.frontends.mysql.system_catalog import relation_columns
from accel_dask.sql.frontends.mysql.values import (
    INTEGER,
    NUMBERS,
    TEXT,
    Constant,
    Kind,
    datetime,
    literal,
)
from accel_dask.sql.types import FLOATS
from accel_dask.wire.arrow_types import result_arrow_type

Row = Mapping[str, Constant]
"""One row of a table, as a mapping from lowercase column name to value. Omitted columns are NULL.
"""

_SCHEMA: Final = 'accel."mysql metadata"'  # not a valid tenant name
METADATA: Final = "information_schema"
SYSTEM_SCHEMAS: Final = (METADATA, "mysql", "performance_schema", "sys")
_MOVED: Final = frozenset(["global_variables", "session_status", "session_variables"])
"""The tables that MySQL 8 has in performance_schema, and older versions in information_schema."""
_TYPES: Final = {"#": INTEGER, "@": datetime(0), "": replace(TEXT, ignores_case=True)}
_FIXED: Final[dict[str, list[Row]]] = {
    "character_sets": [{
        "character_set_name": "utf8mb4", "default_collate_name": COLLATION,
        "description": "UTF-8 Unicode", "maxlen": 4,
    }],
    "collations": [{
        "collation_name": COLLATION, "character_set_name": "utf8mb4", "id": 255,
        "is_default": "Yes", "is_compiled": "Yes", "sortlen": 1, "pad_attribute": "NO PAD",
    }],
    "engines": [{
        "engine": "MEMORY", "support": "DEFAULT", "comment": "accel-dask", "transactions": "YES",
        "xa": "NO", "savepoints": "NO",
    }],
}  # fmt: skip
_BASE_TABLE: Final[Row] = {
    "table_type": "BASE TABLE", "engine": "MEMORY", "version": 10, "row_format": "Dynamic",
    "table_collation": COLLATION, "create_options": "",
}  # fmt: skip
_VIEW: Final[Row] = {"table_type": "VIEW", "table_comment": "VIEW"}


@cache
def _outputs(columns: str) -> tuple[Output, ...]:
    return tuple(
        Output(name, identifier(name.lower()), _TYPES[mark])
        for name, mark in re.findall(r"([^ #@]+)([#@]?)", columns)
    )


def _columns(schema: str, name: str) -> tuple[Output, ...]:
    is_moved = schema == METADATA and name in _MOVED
    columns = relation_columns("performance_schema" if is_moved else schema, name)
    if columns is None:
        raise UnknownTable(f"Table {name[:64]!r} does not exist in {schema}.")
    return _outputs(columns)


def metadata_table(name: str, session_rows: Iterable[Row], schema: str = METADATA) -> Relation:
    """Return the system relation `schema.name`. Both names must be lowercase.

    If the table's contents depend on the session, the rows are taken from `session_rows`. The
    catalog process stores only `schemata`, `tables`, `columns` and `views`. For any other table,
    the rows are written into the generated SQL as constants.
    """
    columns = _columns(schema, name)
    if schema != METADATA:
        rows = session_rows if name in _MOVED else ()
    elif name in {"schemata", "tables", "columns", "views"}:
        return Relation(f"{_SCHEMA}.{quoted(name)}", columns)
    else:
        rows = _FIXED.get(name, session_rows)
    return Relation(f"({_select(name, rows, schema)})", columns)


def _select(table: str, rows: Iterable[Row], schema: str = METADATA) -> str:
    columns = _columns(schema, table)
    typed = ", ".join(f"CAST(NULL AS {c.type.engine}) AS {c.engine_name}" for c in columns)
    values = ", ".join(
        f"({', '.join(literal(row.get(c.name.lower())).sql for c in columns)})" for row in rows
    )
    return f"SELECT {typed} WHERE false" + (values and f" UNION ALL VALUES {values}")


def column_row(column: Column) -> Row:
    """Describe `column` as a row of information_schema.columns.

    The caller must add the table's name and the column's position.
    """
    kind = mysql_type(result_arrow_type(column.type))
    row: dict[str, Constant] = {
        **dict.fromkeys(["column_key", "extra", "generation_expression"], ""),
        "column_name": column.name,
        "is_nullable": "YES" if column.nullable or column.type in FLOATS else "NO",
        "data_type": re.split("[( ]", kind.name)[0],
        "column_type": kind.name,
        "privileges": "select",
    }
    if kind.kind is Kind.TEXT:
        row |= {"character_set_name": "utf8mb4", "collation_name": COLLATION}
        row |= {"character_maximum_length": kind.length, "character_octet_length": kind.length * 4}
    elif kind.kind is Kind.DOUBLE:
        row["numeric_precision"] = kind.length
    elif kind.kind in NUMBERS:
        digits = 3 if kind.kind is Kind.BOOLEAN else kind.length - 1 - bool(kind.places)
        row |= {"numeric_precision": digits, "numeric_scale": kind.places}
    elif kind.kind in {Kind.DATETIME, Kind.TIME}:
        row["datetime_precision"] = kind.places
    return row


def catalog_setup(tenant: TenantId, routes: Sequence[DatasetRoute]) -> Iterator[str]:
    """Yield the SQL statements that create and fill a tenant's information_schema in DuckDB."""
    schema: Row = {
        "catalog_name": "def", "schema_name": tenant, "default_character_set_name": "utf8mb4",
        "default_collation_name": COLLATION, "default_encryption": "NO",
    }  # fmt: skip
    yield f"CREATE SCHEMA {_SCHEMA}"
    # The definition of a view is omitted, because it can name hidden tables.
    views: list[Row] = [
        {
            "table_catalog": "def", "table_schema": tenant, "table_name": route.dataset_id.name,
            "view_definition": "", "check_option": "NONE", "is_updatable": "NO",
            "security_type": "DEFINER",
        }
        for route in routes
        if route.is_view
    ]  # fmt: skip
    for name, rows in (("schemata", [schema]), ("tables", []), ("columns", []), ("views", views)):
        yield f"CREATE TABLE {_SCHEMA}.{quoted(name)} AS {_select(name, rows)}"
    tables: list[Row] = [
        {
            "table_catalog": "def", "table_schema": tenant, "table_name": route.dataset_id.name,
            "table_comment": route.descriptions.table, **(_VIEW if route.is_view else _BASE_TABLE),
        }
        for route in routes
    ]  # fmt: skip
    yield f'INSERT INTO {_SCHEMA}."tables" {_select("tables", tables)}'
    for table, route in zip(tables, routes, strict=True):
        comments = dict(route.descriptions.columns)
        columns: list[Row] = [
            {
                **table,
                **column_row(column),
                "ordinal_position": position,
                "column_comment": comments.get(column.name, ""),
            }
            for position, column in enumerate(route.columns, 1)
        ]
        yield f'INSERT INTO {_SCHEMA}."columns" {_select("columns", columns)}'
