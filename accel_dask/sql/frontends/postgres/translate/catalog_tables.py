"""Generates the SQL that reads a system relation. Its rows can vary by session and statement."""

from __future__ import annotations

from typing import Final

from accel_dask.sql.compose import Sql, identifier, string
from accel_dask.sql.frontends.postgres.catalog.contents import (
    DATABASE,
    FILLED,
    rows_query,
    setting_rows,
)
from accel_dask.sql.frontends.postgres.catalog.relations import RELATIONS
from accel_dask.sql.frontends.postgres.translate.context import Context

_SCHEMA_COLUMNS: Final = ("nspname", "schemaname", "schema_name", "table_schema", "object_schema")
_ROLE_COLUMNS: Final = {
    "pg_catalog.pg_roles": ("oid", "rolname"),
    "pg_catalog.pg_user": ("usesysid", "usename"),
}
_USER_OID: Final = 16_384
_TIME_ZONES: Final = (
    "(SELECT name, CAST(NULL AS VARCHAR) AS abbrev, utc_offset, is_dst FROM pg_timezone_names())"
)


def relation_sql(context: Context, key: str) -> str | None:
    """Return a FROM item for the system relation `key`, or None if the relation has no rows."""
    columns = RELATIONS[key].columns
    tenant, user = string(context.principal.tenant), string(context.principal.user)
    if key == "pg_catalog.pg_settings":
        return Sql("({})", rows_query(columns, setting_rows(context.settings)))
    if key == "pg_catalog.pg_timezone_names":
        return _TIME_ZONES
    if key not in FILLED:
        return None
    table = Sql("{}.{}", DATABASE, identifier(key))
    if key in _ROLE_COLUMNS and user != tenant:  # The users of a tenant share the stored rows.
        oid, name = _ROLE_COLUMNS[key]
        own = Sql("{} AS {}, {} AS {}", _USER_OID, oid, user, name)
        return Sql("(SELECT * FROM {0} UNION ALL SELECT * REPLACE ({1}) FROM {0})", table, own)
    schema = next((name for name in _SCHEMA_COLUMNS if name in columns), None)
    if schema and context.schema_name.is_public:
        renamed = Sql("CASE {0} WHEN {1} THEN 'public' ELSE {0} END", schema, tenant)
        return Sql("(SELECT * REPLACE ({} AS {}) FROM {})", renamed, schema, table)
    return table
