"""Translates the functions that build JSON documents.

The documents have the same content as PostgreSQL's, but no spaces between their tokens.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import convert, resolved
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.values import Value, composed, raising, sql_list
from accel_dask.sql.frontends.postgres.types import PgType

JSON_AGGREGATES: Final = ("json_agg", "jsonb_agg")
JSON_BUILDERS: Final = (
    *JSON_AGGREGATES, "to_json", "to_jsonb", "row_to_json", "json_build_object",
    "jsonb_build_object", "json_build_array", "jsonb_build_array",
)  # fmt: skip
"""The functions that accept a whole row as an argument."""
_UNCHANGED: Final = (
    *types.INTEGERS, types.NUMERIC, types.BOOL, types.DATE, types.TIME, types.UUID, types.JSON,
    types.JSONB,
)  # fmt: skip


def document_type(function: str) -> PgType:
    return types.JSONB if "jsonb" in function else types.JSON


def member(context: Context, value: Value) -> Value:
    """Convert `value`, so that DuckDB writes it into a document as PostgreSQL would."""
    value = resolved(context, value)
    kind = value.type.element or value.type
    if kind in _UNCHANGED or kind.category == "S":
        return value
    if value.type in types.FLOATS:
        word = "CASE WHEN isnan({0}) THEN 'NaN' WHEN {0} > 0 THEN 'Infinity' ELSE '-Infinity' END"
        # Cast a real through text. A direct cast would turn 0.1 into 0.10000000149011612.
        number = "CAST(CAST({0} AS VARCHAR) AS DOUBLE)" if kind == types.FLOAT4 else "{0}"
        template = f"CASE WHEN NOT isfinite({{0}}) THEN to_json({word}) ELSE to_json({number}) END"
        return composed(template, types.JSON, value)
    if value.type == types.TIMESTAMP or (value.type == types.TIMESTAMPTZ and context.zone == "UTC"):
        text = "replace({0}, ' ', 'T')"
        text = text if kind == types.TIMESTAMP else f"replace({text}, '+00', '+00:00')"
        return composed(text, types.TEXT, convert(context, value, types.TEXT))
    raise not_supported(f"this {value.type} in a JSON document", "format it with to_char()")


def json_object(context: Context, arguments: Sequence[Value], kind: PgType) -> Value:
    """Build an object from alternating keys and values."""
    if len(arguments) % 2:
        raise InvalidQuery("argument list must have even number of elements")
    pieces = []
    for key, value in zip(arguments[::2], arguments[1::2], strict=True):
        name = convert(context, key, types.TEXT)
        if name.text is None:
            check = raising("{0} IS NULL", "a JSON key cannot be null", "1")
            name = composed(f"substr({{0}}, {check})", types.TEXT, name)
        pieces += [name, member(context, value)]
    return Value(Sql("json_object({})", sql_list(pieces)), kind)


def json_call(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    """Translate a call that builds a document. Return None if `name` is another function."""
    kind = document_type(name)
    match name.replace("jsonb", "json"), arguments:
        case "json_build_object", _:
            return json_object(context, arguments, kind)
        case "json_build_array", _:
            members = sql_list(member(context, one) for one in arguments)
            return Value(Sql("json_array({})", members), kind)
        case "to_json", [value] if value.type in types.FLOATS:  # `member` returns a document
            return Value(member(context, value).sql, kind)
        case "to_json" | "row_to_json", [value]:
            return composed("to_json({0})", kind, member(context, value))
        case _:
            return None


def sortable(value: Value) -> Value:
    """Return `value`, which is about to be sorted or grouped.

    Raises:
        UnsupportedQuery: If the value is jsonb, which DuckDB would compare as a string.
    """
    if (value.type.element or value.type) == types.JSONB:
        raise not_supported(
            "sorting, grouping or comparing jsonb", "extract a string with the ->> operator"
        )
    return value
