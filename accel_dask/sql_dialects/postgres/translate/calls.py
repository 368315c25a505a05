"""Translates function calls and operators. The caller must translate the arguments first."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from accel_dask.sql_dialects.postgres import types
from accel_dask.sql_dialects.postgres.sqlstate import not_supported
from accel_dask.sql_dialects.postgres.translate.casts import (
    coerce,
    common_type,
    comparable,
    convert,
    resolved,
    unified,
    without_enum,
)
from accel_dask.sql_dialects.postgres.translate.context import Context
from accel_dask.sql_dialects.postgres.translate.datetimes import DATETIME_FUNCTIONS
from accel_dask.sql_dialects.postgres.translate.documents import json_call
from accel_dask.sql_dialects.postgres.translate.non_finite import corrected
from accel_dask.sql_dialects.postgres.translate.number_formats import (
    NUMBER_FORMAT_FUNCTIONS,
    number_to_char,
)
from accel_dask.sql_dialects.postgres.translate.numbers import (
    AGGREGATES,
    NUMERIC_FUNCTIONS,
    WINDOWS,
    arithmetic,
)
from accel_dask.sql_dialects.postgres.translate.series import SERIES_FUNCTIONS
from accel_dask.sql_dialects.postgres.translate.signatures import Signature, choose
from accel_dask.sql_dialects.postgres.translate.strings import STRING_FUNCTIONS
from accel_dask.sql_dialects.postgres.translate.system import system_call
from accel_dask.sql_dialects.postgres.translate.values import (
    Value,
    array,
    composed,
    constant,
    listed,
    null,
)

SIGNATURES: Final[dict[str, list[Signature]]] = {}
for _signature in (
    *NUMERIC_FUNCTIONS,
    *AGGREGATES,
    *WINDOWS,
    *STRING_FUNCTIONS,
    *DATETIME_FUNCTIONS,
    *NUMBER_FORMAT_FUNCTIONS,
    *SERIES_FUNCTIONS,
):
    SIGNATURES.setdefault(_signature.name, []).append(_signature)
OVER_ROWS: Final = frozenset(signature.name for signature in (*AGGREGATES, *WINDOWS))
COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=", "is distinct from", "is not distinct from")
_INTERVAL_SUM: Final = (
    "(to_months(CAST(sum(12 * year({0}) + month({0})){tail} AS INTEGER))"
    " + to_days(CAST(sum(day({0})){tail} AS INTEGER))"
    " + to_microseconds(CAST(sum(epoch_us({0} - date_trunc('day', {0}))){tail} AS BIGINT)))"
)
"""SQL for the sum of intervals.

It adds up months, days and time separately. The average of intervals is computed from this sum too,
because DuckDB's `avg` differs from PostgreSQL's.
"""


def operate(context: Context, operator: str, operands: Sequence[Value]) -> Value:
    """Apply an operator to its operands.

    Raises:
        QueryError: If the operator does not exist for the operand types.
    """
    words = operator.upper()
    if operator in COMPARISONS and len(operands) == 2:
        return composed(f"({{0}} {words} {{1}})", types.BOOL, *comparable(context, operands))
    if operator == "between":
        return composed("({0} BETWEEN {1} AND {2})", types.BOOL, *comparable(context, operands))
    if operator == "in":
        # an IN list is converted to a common type
        if operands[0].type == types.FLOAT4 and len(operands) > 2:
            operands = unified(context, operands)
        left, *items = comparable(context, operands)
        return Value(f"({left.sql} IN ({listed(items)}))", types.BOOL)
    if operator in ("and", "or", "not"):
        conditions = f" {words} ".join(coerce(context, one, types.BOOL).sql for one in operands)
        return Value(f"(NOT {conditions})" if operator == "not" else f"({conditions})", types.BOOL)
    if operator.startswith("is "):
        value = (
            operands[0] if operator.endswith("null") else coerce(context, operands[0], types.BOOL)
        )
        return Value(f"({value.sql} {words})", types.BOOL)
    categories = "".join(value.type.category for value in operands)
    if operator in ("+", "-", "*", "/", "%") and categories in ("NN", "NX", "XN"):
        return arithmetic(context, operator, *operands)
    if operator == "||" and categories.count("A") == 1 and "X" not in categories:
        operands = [one if one.type.element else array([one], one.type) for one in operands]
    signature = choose(operator, SIGNATURES.get(operator, ()), operands)
    return signature.write(context, signature.converted(context, operands))


def invoke(
    context: Context,
    name: str,
    arguments: Sequence[Value],
    clauses: tuple[str, str, str] = ("", "", ""),
) -> Value:
    """Translate a call of the function `name`.

    `clauses` contains three pieces of SQL. The first goes before the arguments (DISTINCT), the
    second after the arguments (ORDER BY), and the third after the closing parenthesis (FILTER and
    OVER).

    Raises:
        QueryError: If the function does not exist for the argument types.
    """
    if any(clauses) and name not in OVER_ROWS:
        raise not_supported(
            f"{name} as an aggregate or window function",
            "if it is an ordinary function, remove DISTINCT, ORDER BY, FILTER and OVER from the "
            "call. Otherwise, use another aggregate, such as array_agg or string_agg",
        )
    if found := system_call(context, name, arguments) or _variadic(context, name, arguments):
        return found
    if (
        name in ("sum", "avg")
        and [one.type for one in arguments] in ([types.INTERVAL], [types.TIME])
        and not clauses[0]
    ):
        template = (
            _INTERVAL_SUM
            if name == "sum"
            else f"({_INTERVAL_SUM} / CAST(count({{0}}){{tail}} AS DOUBLE))"
        )
        span = convert(context, arguments[0], types.INTERVAL)
        return composed(template, types.INTERVAL, span, tail=clauses[2])
    if name in ("lag", "lead") and len(arguments) == 3:
        value, default = unified(context, arguments[::2])
        arguments = value, arguments[1], default
    signature = choose(name, SIGNATURES.get(name, ()), arguments)
    has_floats = any(argument.type in types.FLOATS for argument in arguments)
    given, arguments = arguments, signature.converted(context, arguments)
    before, after, tail = clauses
    inside = listed(arguments) or ("*" if name == "count" else "")
    result = signature.write(context, arguments, f"{name}({before}{inside}{after}){tail}")
    if name == "to_timestamp" and given[0].type == types.NUMERIC and not given[0].type.scale:
        return replace(result, group_key=given[0].group_key)  # whole seconds convert exactly
    return corrected(name, result, arguments, tail) if has_floats else result


def _variadic(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    match name, arguments:
        case "coalesce" | "greatest" | "least", [_, *_]:
            values = unified(context, arguments)
            return Value(f"{name}({listed(values)})", values[0].type)
        case "nullif", [first, second]:
            left, right = comparable(context, arguments)
            if first.type == types.UNKNOWN or (
                first.type in (*types.INTEGERS, types.NUMERIC) and second.type not in types.INTEGERS
            ):
                first = convert(context, first, common_type((first.type, second.type)))
            template = (
                "nullif({0}, {1})"
                if first.sql == left.sql
                else "CASE WHEN {0} = {1} THEN NULL ELSE {2} END"
            )
            is_zero = right.type.category == "N" and float(right.text or 1) == 0
            return replace(
                composed(template, first.type, left, right, first), is_never_zero=is_zero
            )
        case "concat" | "concat_ws", [_, *_]:
            return Value(
                f"{name}({listed(_output_text(context, value) for value in arguments)})", types.TEXT
            )
        case "format", [pattern, *rest]:
            return _format(context, pattern.known("a format string"), rest)
        case "to_char", [value, pattern] if value.type.category == "N":
            return number_to_char(context, value, resolved(context, pattern))
        case "date" | "text" | "int4" | "int8" | "float8", [value]:
            return convert(context, without_enum(context, value), types.BY_NAME[name])
        case _:
            return json_call(context, name, arguments)


def _output_text(context: Context, value: Value) -> Value:
    text = convert(context, value, types.TEXT)
    return composed("left({0}, 1)", types.TEXT, text) if value.type == types.BOOL else text


def _format(context: Context, pattern: str | None, arguments: list[Value]) -> Value:
    if pattern is None:
        return null(types.TEXT)
    pieces = []
    for piece in re.split(r"(%.?)", pattern):
        if piece in ("%s", "%I") and arguments:
            text = _output_text(context, arguments.pop(0))
            pieces.append(text if piece == "%s" else invoke(context, "quote_ident", [text]))
        elif piece == "%%" or "%" not in piece:
            pieces.append(constant(piece.removeprefix("%"), types.TEXT))
        else:
            raise not_supported(
                f"{piece} in this format string",
                "use only %s and %I, and pass one argument for each placeholder",
            )
    return Value(f"concat({listed(pieces)})", types.TEXT)
