"""MySQL's information_schema for one tenant.

Its tables are queried in the tenant's catalog process, which contains only metadata.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.errors import UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.type_names import FLOATS
from accel_dask.sql_dialects.mysql.column_types import mysql_type
from accel_dask.sql_dialects.mysql.scope import Output, Relation
from accel_dask.sql_dialects.mysql.strings import COLLATION
from accel_dask.sql_dialects.mysql.values import (
    INTEGER,
    NUMBERS,
    TEXT,
    Constant,
    Kind,
    datetime,
    literal,
)
from accel_dask.wire.arrow_types import result_arrow_type

Row = Mapping[str, Constant]
"""One row of a table, as a mapping from lowercase column name to value. Omitted columns are NULL.
"""

_SCHEMA: Final = 'accel."mysql metadata"'  # not a valid tenant name
_TABLE: Final = "table_catalog table_schema table_name"
_CONSTRAINT: Final = "constraint_catalog constraint_schema constraint_name"
_TYPE: Final = """data_type character_maximum_length# character_octet_length# numeric_precision#
    numeric_scale# datetime_precision# character_set_name collation_name"""
_GRANT: Final = "privilege_type is_grantable"
_COLUMNS: Final = {
    "character_sets": "character_set_name default_collate_name description maxlen#",
    "check_constraints": f"{_CONSTRAINT} check_clause",
    "collations": """collation_name character_set_name id# is_default is_compiled sortlen#
        pad_attribute""",
    "column_privileges": f"grantee {_TABLE} column_name {_GRANT}",
    "columns": f"""{_TABLE} column_name ordinal_position# column_default is_nullable {_TYPE}
        column_type column_key extra privileges column_comment generation_expression srs_id#""",
    "engines": "engine support comment transactions xa savepoints",
    "events": "event_catalog event_schema event_name definer event_definition event_type status",
    "global_variables": "variable_name variable_value",
    "key_column_usage": f"""{_CONSTRAINT} {_TABLE} column_name ordinal_position#
        position_in_unique_constraint# referenced_table_schema referenced_table_name
        referenced_column_name""",
    "keywords": "word reserved#",
    "parameters": f"""specific_catalog specific_schema specific_name ordinal_position#
        parameter_mode parameter_name {_TYPE} dtd_identifier routine_type""",
    "partitions": f"""{_TABLE} partition_name subpartition_name partition_ordinal_position#
        subpartition_ordinal_position# partition_method partition_expression table_rows#""",
    "plugins": "plugin_name plugin_status plugin_type plugin_library plugin_license",
    "processlist": "id# user host db command time# state info",
    "referential_constraints": f"""{_CONSTRAINT} unique_constraint_catalog unique_constraint_schema
        unique_constraint_name match_option update_rule delete_rule table_name
        referenced_table_name""",
    "routines": f"""specific_name routine_catalog routine_schema routine_name routine_type {_TYPE}
        dtd_identifier routine_definition created@ last_altered@ routine_comment definer""",
    "schemata": """catalog_name schema_name default_character_set_name default_collation_name
        sql_path default_encryption""",
    "session_status": "variable_name variable_value",
    "session_variables": "variable_name variable_value",
    "statistics": f"""{_TABLE} non_unique# index_schema index_name seq_in_index# column_name
        collation cardinality# sub_part# packed nullable index_type comment index_comment
        is_visible expression""",
    "table_constraints": f"{_CONSTRAINT} table_schema table_name constraint_type enforced",
    "table_privileges": f"grantee {_TABLE} {_GRANT}",
    "tables": f"""{_TABLE} table_type engine version# row_format table_rows# avg_row_length#
        data_length# max_data_length# index_length# data_free# auto_increment# create_time@
        update_time@ check_time@ table_collation checksum# create_options table_comment""",
    "triggers": """trigger_catalog trigger_schema trigger_name event_manipulation
        event_object_schema event_object_table action_statement action_timing created@ definer""",
    "views": f"{_TABLE} view_definition check_option is_updatable definer security_type",
}
"""The columns of each table. The suffix `#` marks a number, and `@` marks a datetime."""
_TYPES: Final = {"#": INTEGER, "@": datetime(0), "": replace(TEXT, ignores_case=True)}
_TABLES: Final = {
    table: tuple(
        Output(name.upper(), quoted(name), _TYPES[mark])
        for name, mark in re.findall(r"(\w+)([#@]?)", columns)
    )
    for table, columns in _COLUMNS.items()
}
_FIXED: Final[dict[str, list[Row]]] = {
    "character_sets": [{
        "character_set_name": "utf8mb4", "default_collate_name": COLLATION,
        "description": "UTF-8 Unicode", "maxlen": 4,
    }],
    "collations": [{
        "collation_name": COLLATION, "character_set_name": "utf8mb4", "id": 309,
        "is_default": "Yes", "is_compiled": "Yes", "sortlen": 1, "pad_attribute": "NO PAD",
    }],
    "engines": [{
        "engine": "MEMORY", "support": "DEFAULT", "comment": "accel-dask", "transactions": "YES",
        "xa": "NO", "savepoints": "NO",
    }],
}  # fmt: skip
_BASE_TABLE: Final[Row] = {
    "table_type": "BASE TABLE", "engine": "MEMORY", "version": 10, "row_format": "Dynamic",
    "table_collation": COLLATION, "create_options": "", "table_comment": "",
}  # fmt: skip
_VIEW: Final[Row] = {"table_type": "VIEW", "table_comment": "VIEW"}


def metadata_table(name: str, session_rows: Iterable[Row]) -> Relation:
    """Return the information_schema table with the lowercase name `name`.

    If the table's contents depend on the session, the rows are taken from `session_rows`.
    """
    if name not in _TABLES:
        raise UnknownTable(
            f"Table {name[:64]!r} does not exist in information_schema. Available tables: "
            f"{', '.join(_TABLES)}."
        )
    if name in {"schemata", "tables", "columns", "views"}:
        return Relation(f"{_SCHEMA}.{quoted(name)}", _TABLES[name])
    return Relation(f"({_select(name, _FIXED.get(name, session_rows))})", _TABLES[name])


def _select(table: str, rows: Iterable[Row]) -> str:
    columns = _TABLES[table]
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
        **dict.fromkeys(["column_key", "extra", "column_comment", "generation_expression"], ""),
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
            **(_VIEW if route.is_view else _BASE_TABLE),
        }
        for route in routes
    ]  # fmt: skip
    yield f'INSERT INTO {_SCHEMA}."tables" {_select("tables", tables)}'
    for table, route in zip(tables, routes, strict=True):
        columns: list[Row] = [
            {**table, **column_row(column), "ordinal_position": position}
            for position, column in enumerate(route.columns, 1)
        ]
        yield f'INSERT INTO {_SCHEMA}."columns" {_select("columns", columns)}'
