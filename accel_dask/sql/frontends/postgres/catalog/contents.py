"""Generates the SQL that builds a tenant's pg_catalog and information_schema in DuckDB."""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.compose import Sql, identifier, listed, string
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.catalog.relations import KEYWORDS, RELATIONS
from accel_dask.sql.frontends.postgres.settings import REPORTED, Settings, all_settings
from accel_dask.sql.frontends.postgres.syntax.tokens import RESERVED
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.tree import CATALOG
from accel_dask.sql.types import FLOATS

Row = Mapping[str, object]

DATABASE: Final = '"PostgreSQL catalog"'
"""The name of the DuckDB database that contains the catalog tables. No tenant can have this name.
"""
_OWNER, _PG_CATALOG, _HEAP = 10, 11, 2
_PG_CLASS: Final = RELATIONS["pg_catalog.pg_class"].oid
INFORMATION_SCHEMA: Final = 13_000
TENANT_SCHEMA: Final = 16_384
"""The OID of the tenant's schema.

Each schema's tables get OIDs from the range that follows the schema's own OID.
"""
_DATABASE_OID: Final = 16_384
"""The OID of the database. With a lower OID, pgAdmin would hide it as a system database."""
_IO_FUNCTION_SUFFIXES: Final = {
    "typinput": "in",
    "typoutput": "out",
    "typreceive": "recv",
    "typsend": "send",
}
_PSEUDO_TYPES: Final = {
    "record": 2249, "void": 2278, "trigger": 2279, "internal": 2281, "event_trigger": 3838,
}  # fmt: skip
"""The OIDs of the pseudo-types that tools use to filter functions by result type."""
_NAMES: Final = {
    "kind": types.TEXT,
    "oid": types.OID,
    "name": types.TEXT,
    "spellings": types.array_of(types.TEXT),
}
_BITS: Final = {types.INT2: 16, types.INT4: 32, types.INT8: 64, types.FLOAT4: 24, types.FLOAT8: 53}


class _Table(NamedTuple):
    oid: int
    schema: str
    name: str
    columns: Mapping[str, PgType]
    required: frozenset[str] = frozenset()
    is_view: bool = False
    descriptions: Descriptions = NO_DESCRIPTIONS


def catalog_setup(tenant: TenantId, routes: Sequence[DatasetRoute]) -> Iterator[str]:
    """Yield the statements that create and fill the catalog. See `CatalogFlavor.setup`.

    Only the relations in `FILLED` are created. For any other relation, the translator writes the
    contents directly into the query that reads it.
    """
    rows: dict[str, list[Row]] = {}
    for relation, row in _rows(tenant, routes):
        rows.setdefault(relation, []).append(row)
    yield f"ATTACH ':memory:' AS {DATABASE}"
    tables = {name: RELATIONS[name].columns for name in sorted(FILLED)}
    for relation, columns in {**tables, "pg_get_keywords": KEYWORDS, "names": _NAMES}.items():
        defaults = _zeros(columns) if relation.startswith("pg_") else {}
        query = rows_query(columns, rows.get(relation.removeprefix("pg_catalog."), ()), defaults)
        yield f"CREATE TABLE {DATABASE}.{quoted(relation)} AS {query}"


def rows_query(
    columns: Mapping[str, PgType], rows: Sequence[Row], defaults: Row | None = None
) -> str:
    """Return a SELECT that produces `rows`.

    If a row omits a column, the value is taken from `defaults`, or is NULL.

    Each column is passed as one JSON array, which DuckDB parses much faster than VALUES. A column
    that has the same value in every row is passed as a constant.
    """
    given, items, varies = set[str]().union(*rows), [], False
    for name, kind in columns.items():
        default = defaults.get(name) if defaults else None
        values = [row.get(name, default) for row in rows] if name in given else [default]
        if (kind.element and name in given) or values.count(values[0]) < len(values):
            array, varies = string(json.dumps(values, separators=(",", ":"))), True
            sql = Sql("unnest(from_json({}, '[\"{}\"]'))", array, kind.engine)
        else:
            text = "NULL" if values[0] is None else string(str(values[0]))
            sql = Sql("CAST({} AS {})", text, kind.engine)
        items.append(Sql("{} AS {}", sql, identifier(name)))
    return "SELECT " + listed(items) + ("" if varies else f" FROM range({len(rows)})")


def setting_rows(settings: Settings) -> list[Row]:
    spelled = {name.lower(): name for name in REPORTED}
    return [
        {"name": spelled.get(name, name), "setting": value}
        for name, value in all_settings(settings).items()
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
        "oid": _DATABASE_OID, "datname": CATALOG, "datdba": _OWNER, "encoding": 6,
        "datallowconn": True, "datconnlimit": -1, "datcollate": "C", "datctype": "C.UTF-8",
        "dattablespace": 1663, "datlocprovider": "c",
    }
    yield "information_schema.character_sets", {
        "character_set_name": "UTF8", "character_repertoire": "UCS", "form_of_use": "UTF8",
    }
    yield "information_schema.information_schema_catalog_name", {"catalog_name": CATALOG}
    yield "pg_am", {"oid": _HEAP, "amname": "heap", "amtype": "t"}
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
        yield _lookup_row("regnamespace", oid, name, others=["public"] * (name == tenant))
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
        aliases = [name for name, other in types.BY_NAME.items() if other.oid == kind.oid]
        _, row = _lookup_row("regtype", kind.oid, kind.name, ["pg_catalog"], aliases)
        yield "names", {**row, "name": str(kind)}
    for name, oid in _PSEUDO_TYPES.items():
        yield _lookup_row("regtype", oid, name, ["pg_catalog"])
    for name, oid in routines.items():
        yield "pg_proc", {"oid": oid, "proname": name, "pronamespace": _PG_CATALOG, "prokind": "f"}
        yield _lookup_row("regproc", oid, name, ["pg_catalog"])


def _table_rows(table: _Table, tenant: str, schema_oid: int) -> Iterator[tuple[str, Row]]:
    is_view = table.is_view
    place = {"table_catalog": CATALOG, "table_schema": table.schema, "table_name": table.name}
    if schema_oid == INFORMATION_SCHEMA:  # This schema is not on the search path.
        name = f"{table.schema}.{table.name}"
        yield "names", {"kind": "regclass", "oid": table.oid, "name": name, "spellings": [name]}
    else:
        schemas = [tenant, "public"] if table.schema == tenant else [table.schema]
        yield _lookup_row("regclass", table.oid, table.name, schemas)
    # A view's definition is omitted, because it can name hidden tables.
    if is_view and table.schema == tenant:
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
    comments = dict(table.descriptions.columns)
    for at, text in enumerate([table.descriptions.table, *map(comments.get, table.columns)]):
        if text:
            yield "pg_description", {
                "objoid": table.oid, "classoid": _PG_CLASS, "objsubid": at, "description": text,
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
            "dtd_identifier": str(at),
        }
        if kind.element:
            yield "information_schema.element_types", {
                "object_catalog": CATALOG, "object_schema": table.schema, "object_name": table.name,
                "object_type": "TABLE", "collection_type_identifier": str(at),
                "data_type": str(kind.element), "udt_catalog": CATALOG, "udt_schema": "pg_catalog",
                "udt_name": kind.element.name, "dtd_identifier": f"a{at}",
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
    for relation, (oid, is_view, kinds) in RELATIONS.items():
        schema, name = relation.split(".")
        yield _Table(oid, schema, name, kinds, is_view=is_view)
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
        yield _Table(
            oid, tenant, name, columns, frozenset(required), route.is_view, route.descriptions
        )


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


FILLED: Final = frozenset([
    *(f"pg_catalog.pg_{name}" for name in (
        "am", "attribute", "class", "database", "description", "namespace", "proc", "roles",
        "tables", "tablespace", "type", "user", "views",
    )),
    *(f"information_schema.{name}" for name in (
        "character_sets", "columns", "element_types", "information_schema_catalog_name",
        "schemata", "tables", "views",
    )),
])  # fmt: skip
"""The system relations that `_rows` fills.

Nearly all others are empty, because datasets have no indexes, constraints or triggers.
"""
