"""What asks about the session or the catalog: `current_user`, `'flights'::regclass`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from accel_dask.query_planner.plan import CATALOG
from accel_dask.sql_dialects.postgres import types
from accel_dask.sql_dialects.postgres.catalog.contents import (
    DATABASE,
    INFORMATION_SCHEMA,
    TENANT_SCHEMA,
)
from accel_dask.sql_dialects.postgres.settings import SERVER_VERSION, searches, setting
from accel_dask.sql_dialects.postgres.sqlstate import not_served
from accel_dask.sql_dialects.postgres.translate.context import Context
from accel_dask.sql_dialects.postgres.translate.values import (
    Value,
    array,
    composed,
    constant,
    null,
    raising,
)
from accel_dask.sql_dialects.postgres.types import PgType

NAMED_BY: Final = {
    "regclass": "relation",
    "regtype": "type",
    "regproc": "function",
    "regnamespace": "schema",
}
"""The types of OIDs that are written as names, and what they name."""
_LOOK_UP: Final = f"(SELECT min(_n.{{}}) FROM {DATABASE}.names _n WHERE _n.kind = '{{}}' AND {{}})"
_NAME_OF_TYPE: Final = _LOOK_UP.format("name", "regtype", "_n.oid = {0}")
_FORMAT_TYPE: Final = (
    f"replace({_NAME_OF_TYPE}, 'numeric', CASE WHEN {{1}} >= 4 THEN "
    "'numeric(' || ({1} - 4) // 65536 || ',' || ({1} - 4) % 65536 || ')' ELSE 'numeric' END)"
)
_NOTHING: Final = """
col_description obj_description shobj_description pg_get_constraintdef pg_get_expr
pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_result
pg_get_function_sqlbody pg_get_functiondef pg_get_indexdef pg_get_partkeydef pg_get_ruledef
pg_get_serial_sequence pg_get_triggerdef pg_get_viewdef pg_tablespace_location pg_size_pretty
"""
_SUBJECT_OF: Final = {
    "has_table_privilege": ("regclass", -2),
    "has_any_column_privilege": ("regclass", -2),
    "has_column_privilege": ("regclass", -3),
    "has_schema_privilege": ("regnamespace", -2),
}
"""What each asks about, and which argument that is, counted from the last."""
_SIZES: Final = (
    "pg_database_size pg_indexes_size pg_relation_size pg_table_size pg_total_relation_size"
)
_FIXED: Final[dict[str, tuple[str | None, PgType]]] = {
    **dict.fromkeys(_NOTHING.split(), (None, types.TEXT)),
    **dict.fromkeys(_SIZES.split(), (None, types.INT8)),
    **{f"pg_{what}_is_visible": ("true", types.BOOL) for what in ("type", "function", "collation")},
    **dict.fromkeys(("current_database", "current_catalog"), (CATALOG, types.NAME)),
    **dict.fromkeys(
        ("pg_encoding_to_char", "getdatabaseencoding", "pg_client_encoding"), ("UTF8", types.NAME)
    ),
    **dict.fromkeys(
        ("pg_is_in_recovery", "pg_is_other_temp_schema", "pg_relation_is_publishable"),
        ("false", types.BOOL),
    ),
    "pg_my_temp_schema": ("0", types.OID),
    "pg_advisory_unlock_all": ("", types.TEXT),
    "version": (f"PostgreSQL {SERVER_VERSION} (accel-dask)", types.TEXT),
}
"""Functions with one answer: datasets have no comments, indexes, defaults or sizes on disk."""


def oid_of_name(context: Context, name: Value, kind: PgType, *, must_exist: bool = True) -> Value:
    context.reads_catalog = True
    spelled = "CASE WHEN contains({0}, '\"') THEN {0} ELSE lower({0}) END"
    found = _LOOK_UP.format("oid", kind.name, f"list_contains(_n.spellings, {spelled})")
    if must_exist:
        found = raising(
            f"{{0}} IS NOT NULL AND {found} IS NULL", f"no such {NAMED_BY[kind.name]} exists", found
        )
    return composed(found, kind, name)


def name_of_oid(context: Context, oid: Value) -> Value:
    context.reads_catalog = True
    found = _LOOK_UP.format("name", oid.type.name, "_n.oid = {0}")
    return composed(
        f"coalesce({found}, CAST(nullif({{0}}, 0) AS VARCHAR), CASE WHEN {{0}} = 0 THEN '-' END)",
        types.TEXT,
        oid,
    )


def system_call(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    """None: it is no such function."""
    if name == "pg_size_pretty" and any(not size.is_constant or size.text for size in arguments):
        return None
    if name in _FIXED:
        return constant(*_FIXED[name])
    if re.fullmatch(r"has_(table|schema|database|column|any_column)_privilege", name) and arguments:
        return _has_privilege(context, name, arguments)
    return _of_session(context, name, arguments) or _of_catalog(context, name, arguments)


def _has_privilege(context: Context, name: str, arguments: Sequence[Value]) -> Value:
    """Everybody may read all that the catalog lists. So only a name that is written out is looked
    up: tools compute the others from the catalog's own rows."""
    asked = (arguments[-1].known("a privilege") or "").lower().split(",")
    is_held = any(word.strip() in ("select", "usage", "connect") for word in asked)
    held = constant(str(is_held), types.BOOL)
    kind, at = _SUBJECT_OF.get(name, ("", 0))
    if not kind or len(arguments) < -at:
        return held
    subject = arguments[at]
    if not subject.is_constant or subject.type not in (types.UNKNOWN, types.TEXT):
        return held
    oid = oid_of_name(context, constant(subject.text, types.TEXT), types.BY_NAME[kind])
    return composed("CASE WHEN {0} IS NOT NULL THEN {1} END", types.BOOL, oid, held)


def _of_session(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    settings, tenant = context.settings, context.principal.tenant
    match name, arguments:
        case "current_user" | "current_role" | "session_user" | "user", []:
            return constant(context.principal.user, types.NAME)
        case "current_schema", []:
            return constant(tenant if searches(settings, tenant) else None, types.NAME)
        case "current_schemas", [with_implicit]:
            is_asked = constant(with_implicit.known("an argument"), types.BOOL).text == "true"
            path = ["pg_catalog"] * is_asked + [str(tenant)] * searches(settings, tenant)
            return array([constant(schema, types.NAME) for schema in path], types.NAME)
        case "pg_backend_pid", []:
            return constant(str(context.process_id), types.INT4)
        case "current_setting", [key, *may_miss]:
            text = key.known("the name of a setting")
            if text is None or (
                may_miss and may_miss[0].text == "true" and text.lower() not in settings
            ):
                return null(types.TEXT)
            return constant(setting(settings, text), types.TEXT)
        case "set_config", [key, value, _]:
            if not key.text or setting(settings, key.text) != value.text:
                raise not_served("set_config() beside anything else", "write SET")
            return constant(value.text, types.TEXT)
        case _:
            return None


def _of_catalog(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    match name, arguments:
        case "to_regclass" | "to_regtype" | "to_regnamespace", [text]:
            return oid_of_name(context, text, types.BY_NAME[name[3:]], must_exist=False)
        case "format_type", [oid, modifier]:
            context.reads_catalog = True
            return composed(_FORMAT_TYPE, types.TEXT, oid, modifier)
        case "pg_table_is_visible", [oid]:
            is_searched = searches(context.settings, context.principal.tenant)
            return composed(
                f"({{0}} < {INFORMATION_SCHEMA} OR ({is_searched} AND {{0}} > {TENANT_SCHEMA}))",
                types.BOOL,
                oid,
            )
        case "pg_get_userbyid", [_]:
            return constant(context.principal.tenant, types.NAME)
        case "pg_typeof", [value]:
            return constant(str(types.BY_OID[value.type.oid]), types.TEXT)
        case _:
            return None
