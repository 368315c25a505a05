"""Session and catalog information functions, such as `current_user` and `'flights'::regclass`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from accel_dask.sql.compose import Sql, joined, string
from accel_dask.sql.frontends.constructs import Unnest
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.catalog.contents import (
    DATABASE,
    INFORMATION_SCHEMA,
    TENANT_SCHEMA,
)
from accel_dask.sql.frontends.postgres.catalog.relations import EXPANDING_FUNCTIONS
from accel_dask.sql.frontends.postgres.settings import SERVER_VERSION, is_setting, searches, setting
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import Call, Expression, Name
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    array,
    composed,
    constant,
    null,
    raising,
)
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.tree import CATALOG

NAMED_BY: Final = {
    "regclass": "relation",
    "regtype": "type",
    "regproc": "function",
    "regnamespace": "schema",
}
"""The OID types whose values are displayed as names. Each maps to the kind of object that it
identifies.
"""
_LOOKUP: Final = f"(SELECT min(_n.{{}}) FROM {DATABASE}.names _n WHERE _n.kind = '{{}}' AND {{}})"
_NAME_OF_TYPE: Final = _LOOKUP.format("name", "regtype", "_n.oid = {0}")
_FORMAT_TYPE: Final = (
    f"replace({_NAME_OF_TYPE}, 'numeric', CASE WHEN {{1}} >= 4 THEN "
    "'numeric(' || ({1} - 4) // 65536 || ',' || ({1} - 4) % 65536 || ')' ELSE 'numeric' END)"
)
_DESCRIPTION: Final = (
    f'(SELECT min(_d.description) FROM {DATABASE}."pg_catalog.pg_description" _d '
    "WHERE _d.objoid = {0} AND _d.objsubid = {1})"
)
_NULL_FUNCTIONS: Final = """
shobj_description pg_get_constraintdef pg_get_expr
pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_result
pg_get_function_sqlbody pg_get_functiondef pg_get_indexdef pg_get_partkeydef pg_get_ruledef
pg_get_serial_sequence pg_get_triggerdef pg_get_viewdef pg_tablespace_location pg_size_pretty
pg_get_function_arg_default pg_get_partition_constraintdef pg_get_statisticsobjdef
pg_get_statisticsobjdef_columns pg_relation_filepath inet_client_addr inet_server_addr
"""
_PRIVILEGE_OBJECTS: Final = {
    "has_table_privilege": ("regclass", -2),
    "has_any_column_privilege": ("regclass", -2),
    "has_column_privilege": ("regclass", -3),
    "has_schema_privilege": ("regnamespace", -2),
}
"""Maps each privilege function to the `(type, index)` of the argument that names an object.

The index is negative: it counts from the end of the argument list.
"""
_SIZES: Final = (
    "pg_database_size pg_indexes_size pg_relation_size pg_table_size pg_total_relation_size "
    "pg_tablespace_size"
)
_FIXED: Final[dict[str, tuple[str | None, PgType]]] = {
    **dict.fromkeys(_NULL_FUNCTIONS.split(), (None, types.TEXT)),
    **dict.fromkeys(_SIZES.split(), (None, types.INT8)),
    **{f"pg_{what}_is_visible": ("true", types.BOOL) for what in ("type", "function", "collation")},
    **dict.fromkeys(("current_database", "current_catalog"), (CATALOG, types.NAME)),
    **dict.fromkeys(
        ("pg_encoding_to_char", "getdatabaseencoding", "pg_client_encoding"), ("UTF8", types.NAME)
    ),
    **dict.fromkeys(
        (
            "pg_is_in_recovery",
            "pg_is_other_temp_schema",
            "pg_relation_is_publishable",
            "pg_is_wal_replay_paused",
        ),
        ("false", types.BOOL),
    ),
    **dict.fromkeys(("inet_client_port", "inet_server_port"), (None, types.INT4)),
    "acldefault": (None, types.array_of(types.TEXT)),
    "pg_my_temp_schema": ("0", types.OID),
    "pg_advisory_unlock_all": ("", types.TEXT),
    "version": (f"PostgreSQL {SERVER_VERSION} (accel-dask)", types.TEXT),
}
"""Maps each constant system function to its value and type.

Many return NULL, because datasets have no indexes, defaults or size on disk.
"""


def oid_of_name(context: Context, name: Value, kind: PgType, *, must_exist: bool = True) -> Value:
    context.reads_catalog = True
    spelled = "CASE WHEN contains({0}, '\"') THEN {0} ELSE lower({0}) END"
    found = _LOOKUP.format("oid", kind.name, f"list_contains(_n.spellings, {spelled})")
    if must_exist:
        found = raising(
            f"{{0}} IS NOT NULL AND {found} IS NULL", f"no such {NAMED_BY[kind.name]} exists", found
        )
    return composed(found, kind, name)


def name_of_oid(context: Context, oid: Value) -> Value:
    context.reads_catalog = True
    found = _LOOKUP.format("name", oid.type.name, "_n.oid = {0}")
    return composed(
        f"coalesce({found}, CAST(nullif({{0}}, 0) AS VARCHAR), CASE WHEN {{0}} = 0 THEN '-' END)",
        types.TEXT,
        oid,
    )


def names_of_types(oids: Value) -> Value:
    """Translate a cast of `regtype[]` to `text[]`."""
    cases = (Sql("WHEN {} THEN {}", oid, string(str(kind))) for oid, kind in types.BY_OID.items())
    return composed(
        "list_transform({0}, lambda _o: CASE _o {cases} ELSE CAST(_o AS VARCHAR) END)",
        types.array_of(types.TEXT),
        oids,
        cases=joined(" ", cases),
    )


def character_of_name(_: Context, name: Value, index: Value) -> Value:
    """Translate `typname[0]`, the first character of a name.

    pg_dump uses this expression to recognize array types.
    """
    if name.type != types.NAME or index.text != "0":
        raise State.DATATYPE_MISMATCH.error(f"A value of type {name.type} cannot be subscripted.")
    return composed("left({0}, 1)", types.CHAR, name)


def _is_from_catalog(argument: Expression) -> bool:
    match argument:
        case Name((*_, column)):
            return column.endswith(("acl", "options", "privs"))
        case Call("coalesce", arguments):
            return all(map(_is_from_catalog, arguments))
        case _:
            return isinstance(argument, Call) and argument.name == "acldefault"


def expands_nothing(node: Expression) -> bool:
    """Return whether `node` is a call, such as `aclexplode(relacl)`, that never returns rows.

    Such a call expands a catalog column that lists privileges or options. These columns are always
    NULL.
    """
    return (
        isinstance(node, Call)
        and node.name in EXPANDING_FUNCTIONS
        and all(map(_is_from_catalog, node.arguments))
    )


def system_call(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    """Translate a call of a system information function, such as `current_user`.

    Return None if `name` is not such a function.
    """
    if name == "pg_size_pretty" and any(not size.is_constant or size.text for size in arguments):
        return None
    if name in _FIXED:
        return constant(*_FIXED[name])
    if (
        re.fullmatch(r"has_(table|schema|database|column|any_column|type|function)_privilege", name)
        and arguments
    ):
        return _has_privilege(context, name, arguments)
    return (
        _session_function(context, name, arguments)
        or _description(context, name, arguments)
        or _catalog_function(context, name, arguments)
    )


def _description(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    """Translate `obj_description` and `col_description`. Only tables and columns have comments."""
    match name, arguments:
        case "col_description", [oid, position]:
            pass
        case "obj_description", [oid]:
            position = constant("0", types.INT4)
        case "obj_description", [oid, catalog]:
            position = composed("CASE WHEN {0} = 'pg_class' THEN 0 END", types.INT4, catalog)
        case _:
            return None
    context.reads_catalog = True
    return composed(_DESCRIPTION, types.TEXT, oid, position)


def _has_privilege(context: Context, name: str, arguments: Sequence[Value]) -> Value:
    """Translate a `has_*_privilege` function.

    Every user is allowed to read every object in the catalog. If the object's name is a constant,
    the SQL also checks that the object exists. A non-constant name is not checked, because tools
    take such names from the catalog.
    """
    privileges = (arguments[-1].known("a privilege name") or "").lower().split(",")
    is_granted = any(
        word.strip() in ("select", "usage", "connect", "execute") for word in privileges
    )
    granted = constant(str(is_granted), types.BOOL)
    kind, at = _PRIVILEGE_OBJECTS.get(name, ("", 0))
    if not kind or len(arguments) < -at:
        return granted
    subject = arguments[at]
    if not subject.is_constant or subject.type not in (types.UNKNOWN, types.TEXT):
        return granted
    oid = oid_of_name(context, constant(subject.text, types.TEXT), types.BY_NAME[kind])
    return composed("CASE WHEN {0} IS NOT NULL THEN {1} END", types.BOOL, oid, granted)


def _schema(context: Context) -> str:
    return "public" if context.schema_name.is_public else str(context.principal.tenant)


def _session_function(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    settings, tenant = context.settings, context.principal.tenant
    match name, arguments:
        case "current_user" | "current_role" | "session_user" | "user", []:
            return constant(context.principal.user, types.NAME)
        case "current_schema", []:
            return constant(_schema(context) if searches(settings, tenant) else None, types.NAME)
        case "current_schemas", [with_implicit]:
            includes_implicit = (
                constant(with_implicit.known("an argument of current_schemas"), types.BOOL).text
                == "true"
            )
            path = ["pg_catalog"] * includes_implicit + [_schema(context)] * searches(
                settings, tenant
            )
            return array([constant(one, types.NAME) for one in path], types.NAME)
        case "pg_backend_pid", []:
            return constant(str(context.process_id()), types.INT4)
        case "current_setting", [key, *missing_ok]:
            text = key.known("a setting name")
            if text is None or (
                missing_ok and missing_ok[0].text == "true" and not is_setting(settings, text)
            ):
                return null(types.TEXT)
            return constant(setting(settings, text), types.TEXT)
        case "set_config", [key, value, _]:
            if not key.text or setting(settings, key.text) != value.text:
                raise not_supported("set_config() as part of a larger query", "use SET")
            return constant(value.text, types.TEXT)
        case _:
            return None


def _catalog_function(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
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
        case "pg_has_role", [*_, role, _]:  # The catalog lists only roles that the user has.
            own = context.principal.user, context.principal.tenant
            is_named = role.text is not None and role.type.category != "N"
            return constant(str(not is_named or role.text in own), types.BOOL)
        case "pg_get_userbyid", [_]:
            return constant(context.principal.tenant, types.NAME)
        case "pg_typeof", [value]:
            return constant(str(types.BY_OID[value.type.oid]), types.TEXT)
        case _:
            return _array_function(name, arguments) if context.reads_catalog else None


def _array_function(name: str, arguments: Sequence[Value]) -> Value | None:
    """Translate the array functions that tools apply to the columns of the catalog."""
    match name, arguments:
        case "array_remove", [items, item] if items.type.element == types.TEXT and item.is_constant:
            kept = "list_filter({0}, lambda _e: _e IS DISTINCT FROM {1})"
            return composed(kept, items.type, items, constant(item.text, types.TEXT))
        case "generate_subscripts", [items, axis] if axis.text == "1":
            rows = Value(Unnest("unnest(generate_series(1, len({})))", items.sql), types.INT8)
            return (
                composed("CAST({0} AS INTEGER)", types.INT4, rows) if items.type.element else None
            )
        case _:
            return None
