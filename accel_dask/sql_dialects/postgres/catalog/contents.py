"""Generates the SQL that builds a tenant's pg_catalog and information_schema in DuckDB."""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted, quoted_text
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.type_names import FLOATS
from accel_dask.query_planner.plan import CATALOG
from accel_dask.sql_dialects.postgres import types
from accel_dask.sql_dialects.postgres.catalog.relations import RELATIONS
from accel_dask.sql_dialects.postgres.settings import REPORTED, Settings
from accel_dask.sql_dialects.postgres.syntax.tokens import RESERVED
from accel_dask.sql_dialects.postgres.types import PgType

Row = Mapping[str, object]

DATABASE: Final = '"PostgreSQL catalog"'
"""The name of the DuckDB database that contains the catalog tables. No tenant can have this name.
"""
_OWNER, _PG_CATALOG, _FIRST_SYSTEM_TABLE = 10, 11, 5000
INFORMATION_SCHEMA: Final = 13_000
TENANT_SCHEMA: Final = 16_384
"""The OID of the tenant's schema.

Each schema's tables get OIDs from the range that follows the schema's own OID.
"""
_IO_FUNCTION_SUFFIXES: Final = {
    "typinput": "in",
    "typoutput": "out",
    "typreceive": "recv",
    "typsend": "send",
}
_BITS: Final = {types.INT2: 16, types.INT4: 32, types.INT8: 64, types.FLOAT4: 24, types.FLOAT8: 53}


class _Table(NamedTuple):
    oid: int
    schema: str
    name: str
    columns: Mapping[str, PgType]
    required: frozenset[str] = frozenset()
    is_view: bool = False


def catalog_setup(tenant: TenantId, routes: Sequence[DatasetRoute]) -> Iterator[str]:
    """Yield the statements that create and fill the catalog. See `CatalogFlavor.setup`."""
    rows: dict[str, list[Row]] = {}
    for relation, row in _rows(tenant, routes):
        rows.setdefault(relation, []).append(row)
    yield f"ATTACH ':memory:' AS {DATABASE}"
    names = {
        "kind": types.TEXT,
        "oid": types.OID,
        "name": types.TEXT,
        "spellings": types.array_of(types.TEXT),
    }
    for relation, columns in {**RELATIONS, "names": names}.items():
        table = f"{DATABASE}.{quoted(relation)}"
        declared = ", ".join(f"{quoted(name)} {kind.engine}" for name, kind in columns.items())
        yield f"CREATE TABLE {table} ({declared})"
        if found := rows.get(relation.removeprefix("pg_catalog.")):
            defaults = _zeros(columns) if relation.startswith("pg_") else {}
            query = rows_query(columns, [{**defaults, **row} for row in found])
            yield f"INSERT INTO {table} {query}"


def rows_query(columns: Mapping[str, PgType], rows: Sequence[Row]) -> str:
    """Return a SELECT that produces `rows`, with NULL for missing columns.

    The rows are passed as JSON, which DuckDB parses much faster than VALUES.
    """
    shape = json.dumps([{name: kind.engine for name, kind in columns.items()}])
    return f"SELECT unnest(from_json({quoted_text(json.dumps(rows))}, '{shape}'), max_depth := 2)"


def setting_rows(settings: Settings) -> list[Row]:
    spelled = {name.lower(): name for name in REPORTED}
    return [
        {"name": spelled.get(name, name), "setting": value}
        for name, value in sorted(settings.items())
    ]


def _zeros(columns: Mapping[str, PgType]) -> Row:
    zeros = {"B": False, "N": 0}
    return {
        name: "" if kind == types.CHAR else zeros.get(kind.category)
        for name, kind in columns.items()
    }


# fmt: off
def _rows(tenant: str, routes: Sequence[DatasetRoute]) -> Iterator[tuple[str, Row]]:
    yield "pg_database", {
        "oid": 1, "datname": CATALOG, "datdba": _OWNER, "encoding": 6, "datlocprovider": "c",
        "datallowconn": True, "datconnlimit": -1, "datcollate": "C", "datctype": "C.UTF-8",
        "dattablespace": 1663,
    }
    yield "information_schema.character_sets", {
        "character_set_name": "UTF8", "character_repertoire": "UCS", "form_of_use": "UTF8",
    }
    yield "pg_tablespace", {"oid": 1663, "spcname": "pg_default", "spcowner": _OWNER}
    yield "pg_roles", {"oid": _OWNER, "rolname": tenant, "rolcanlogin": True, "rolconnlimit": -1}
    yield "pg_user", {"usesysid": _OWNER, "usename": tenant}
    for word in sorted(RESERVED):
        yield "pg_get_keywords", {"word": word, "catcode": "R"}
    schemas = {
        "pg_catalog": _PG_CATALOG, "information_schema": INFORMATION_SCHEMA, tenant: TENANT_SCHEMA,
    }
    for name, oid in schemas.items():
        yield "pg_namespace", {"oid": oid, "nspname": name, "nspowner": _OWNER}
        yield "information_schema.schemata", {
            "catalog_name": CATALOG, "schema_name": name, "schema_owner": tenant,
        }
        yield _lookup_row("regnamespace", oid, name)
    yield from _type_rows()
    for table in _tables(tenant, routes):
        yield from _table_rows(table, tenant, schemas[table.schema])


def _type_rows() -> Iterator[tuple[str, Row]]:
    routines: dict[str, int] = {}
    for kind in types.BY_OID.values():
        is_spaced = kind.category in "DT" or kind in (types.NUMERIC, types.UUID, types.JSON)
        stem = "array_" if kind.element else kind.name + "_" * is_spaced
        yield "pg_type", {
            "oid": kind.oid, "typname": kind.name, "typnamespace": _PG_CATALOG, "typowner": _OWNER,
            "typlen": kind.size, "typbyval": 0 < kind.size <= 8, "typisdefined": True,
            "typtype": "p" if kind == types.UNKNOWN else "b", "typcategory": kind.category,
            "typdelim": ",", "typelem": kind.element.oid if kind.element else 0,
            "typarray": kind.array_oid, "typtypmod": -1, "typalign": "i", "typstorage": "p",
            **{
                column: routines.setdefault(stem + verb, len(routines) + 1)
                for column, verb in _IO_FUNCTION_SUFFIXES.items()
            },
        }
        _, row = _lookup_row("regtype", kind.oid, kind.name, ["pg_catalog"], [str(kind)])
        yield "names", {**row, "name": str(kind)}
    for name, oid in routines.items():
        yield "pg_proc", {"oid": oid, "proname": name, "pronamespace": _PG_CATALOG, "prokind": "f"}
        yield _lookup_row("regproc", oid, name, ["pg_catalog"])


def _table_rows(table: _Table, tenant: str, schema_oid: int) -> Iterator[tuple[str, Row]]:
    is_view = table.is_view or schema_oid == INFORMATION_SCHEMA
    place = {"table_catalog": CATALOG, "table_schema": table.schema, "table_name": table.name}
    if schema_oid != INFORMATION_SCHEMA:
        schemas = [tenant, "public"] if table.schema == tenant else [table.schema]
        yield _lookup_row("regclass", table.oid, table.name, schemas)
    if table.is_view:  # The definition is omitted, because it can name hidden tables.
        yield "pg_views", {"schemaname": table.schema, "viewname": table.name, "viewowner": tenant}
        yield "information_schema.views", {
            **place, "check_option": "NONE", "is_updatable": "NO", "is_insertable_into": "NO",
            "is_trigger_updatable": "NO", "is_trigger_deletable": "NO",
            "is_trigger_insertable_into": "NO",
        }
    elif not is_view:
        yield "pg_tables", {
            "schemaname": table.schema, "tablename": table.name, "tableowner": tenant,
        }
    yield "pg_class", {
        "oid": table.oid, "relname": table.name, "relnamespace": schema_oid, "relowner": _OWNER,
        "relkind": "v" if is_view else "r", "relpersistence": "p", "relnatts": len(table.columns),
        "reltuples": -1, "relispopulated": True, "relreplident": "d",
    }
    yield "information_schema.tables", {
        **place, "table_type": "VIEW" if is_view else "BASE TABLE", "is_insertable_into": "NO",
        "is_typed": "NO",
    }
    for at, (name, kind) in enumerate(table.columns.items(), 1):
        yield "pg_attribute", {
            "attrelid": table.oid, "attname": name, "atttypid": kind.oid, "attlen": kind.size,
            "attnum": at, "attndims": int(kind.element is not None), "attstattarget": -1,
            "atttypmod": (kind.element or kind).modifier, "attnotnull": name in table.required,
            "attislocal": True, "attstorage": "p", "attalign": "i",
        }
        yield "information_schema.columns", {
            **place, **_precision(kind), "column_name": name, "ordinal_position": at,
            "is_nullable": "NO" if name in table.required else "YES",
            "data_type": "ARRAY" if kind.element else str(kind), "udt_catalog": CATALOG,
            "udt_schema": "pg_catalog", "udt_name": kind.name, "is_identity": "NO",
            "is_generated": "NEVER", "is_updatable": "NO", "is_self_referencing": "NO",
        }
# fmt: on


def _precision(kind: PgType) -> Row:
    if kind.category in "DT":
        return {"datetime_precision": 0 if kind == types.DATE else 6}
    if not kind.precision and kind not in _BITS:
        return {}
    return {
        "numeric_precision": kind.precision or _BITS[kind],
        "numeric_precision_radix": 10 if kind.precision else 2,
        "numeric_scale": None if kind in (types.FLOAT4, types.FLOAT8) else kind.scale,
    }


def _tables(tenant: str, routes: Sequence[DatasetRoute]) -> Iterator[_Table]:
    for at, (relation, columns) in enumerate(RELATIONS.items(), 1):
        schema, name = relation.split(".")
        yield _Table(
            at + (_FIRST_SYSTEM_TABLE if schema == "pg_catalog" else INFORMATION_SCHEMA),
            schema,
            name,
            columns,
        )
    taken = set()
    for route in routes:
        # The OID is derived from the name. Tools cache OIDs, so a table's OID must not change when
        # other datasets are added or removed.
        name = route.dataset_id.name
        oid = TENANT_SCHEMA + 1 + zlib.crc32(name.encode()) % 2**30
        while oid in taken:
            oid += 1
        taken.add(oid)
        columns = {column.name: types.of_engine(column.type) for column in route.columns}
        # Float columns are always nullable, because NaN is loaded as NULL.
        required = (
            one.name for one in route.columns if not one.nullable and one.type not in FLOATS
        )
        yield _Table(oid, tenant, name, columns, frozenset(required), route.is_view)


def _lookup_row(
    kind: str, oid: int, name: str, schemas: Sequence[str] = (), others: Sequence[str] = ()
) -> tuple[str, Row]:
    """Return a row for the lookup table that implements casts such as `'flights'::regclass`."""
    prefixes = ["", *(f"{spelled}." for schema in schemas for spelled in _spellings(schema))]
    spellings = [prefix + spelled for prefix in prefixes for spelled in _spellings(name)]
    return "names", {
        "kind": kind,
        "oid": oid,
        "name": spellings[0],
        "spellings": [*spellings, *others],
    }


def _spellings(name: str) -> list[str]:
    return [name, quoted(name)] if re.fullmatch(r"[a-z_][a-z0-9_]*", name) else [quoted(name)]


FILLED: Final = frozenset(
    name if "." in name else f"pg_catalog.{name}"
    for name, _ in [*_rows("", ()), ("pg_settings", {})]
) | {"pg_catalog.pg_views", "information_schema.views"}
"""The catalog tables that have rows. The others are empty, because datasets have no indexes,
constraints, triggers or comments.
"""
