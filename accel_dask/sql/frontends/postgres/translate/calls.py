"""Translates function calls and operators. The caller must translate the arguments first."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.frontends.constructs import Aggregate, InList, RowCount
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import (
    coerce,
    common_type,
    comparable,
    convert,
    resolved,
    to_decimal,
    unified,
    without_enum,
)
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.datetimes import DATETIME_FUNCTIONS
from accel_dask.sql.frontends.postgres.translate.documents import json_call
from accel_dask.sql.frontends.postgres.translate.non_finite import corrected
from accel_dask.sql.frontends.postgres.translate.number_formats import (
    NUMBER_FORMAT_FUNCTIONS,
    number_to_char,
)
from accel_dask.sql.frontends.postgres.translate.numbers import (
    AGGREGATES,
    NUMERIC_FUNCTIONS,
    WINDOWS,
    arithmetic,
)
from accel_dask.sql.frontends.postgres.translate.series import SERIES_FUNCTIONS
from accel_dask.sql.frontends.postgres.translate.signatures import Signature, choose
from accel_dask.sql.frontends.postgres.translate.strings import STRING_FUNCTIONS
from accel_dask.sql.frontends.postgres.translate.system import system_call
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    array,
    check_repeatable,
    composed,
    constant,
    marked,
    null,
    sql_list,
    with_untyped_nulls,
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
        return _between(context, *operands)
    if operator == "in":
        return equals_any(context, operands[0], _in_list(context, operands[0], operands[1:]))
    if operator in ("and", "or", "not"):
        conditions = joined(
            f" {words} ", (coerce(context, one, types.BOOL).sql for one in operands)
        )
        return Value(Sql("(NOT {})" if operator == "not" else "({})", conditions), types.BOOL)
    if operator.startswith("is "):
        value = (
            operands[0] if operator.endswith("null") else coerce(context, operands[0], types.BOOL)
        )
        return Value(Sql("({} {})", value.sql, words), types.BOOL)
    categories = "".join(value.type.category for value in operands)
    if operator in ("+", "-", "*", "/", "%") and categories in ("NN", "NX", "XN"):
        return arithmetic(context, operator, *operands)
    if operator == "||" and categories in ("AX", "XA"):
        operands = unified(context, operands)
    elif operator == "||" and categories.count("A") == 1:
        operands = [one if one.type.element else array([one], one.type) for one in operands]
    signature = choose(operator, SIGNATURES.get(operator, ()), operands)
    return signature.write(context, signature.converted(context, operands))


def _between(context: Context, value: Value, low: Value, high: Value) -> Value:
    """Translate BETWEEN, which consists of two comparisons that resolve their types separately."""
    first, low = comparable(context, (value, low))
    if value.parameter:  # the first comparison has determined the parameter's type
        value = convert(context, value, context.parameters.kinds[value.parameter - 1])
    second, high = comparable(context, (value, high))
    if _comparison_key(first, low) == _comparison_key(second, high):
        return composed("({0} BETWEEN {1} AND {2})", types.BOOL, first, low, high)
    check_repeatable(value)
    return composed("({0} >= {1} AND {2} <= {3})", types.BOOL, first, low, second, high)


def _in_list(context: Context, value: Value, items: Sequence[Value]) -> Sequence[Value]:
    """Convert the items of an IN list as PostgreSQL does before it compares them with `value`.

    If several items use no columns, these items and `value` determine a common type. The other
    items keep their types.
    """
    fixed = [item for item in items if not item.uses_columns]
    if len(fixed) < 2:
        return items
    kind = common_type(one.type for one in (value, *fixed))
    if kind == types.INEXACT:  # exact numbers must not lose digits
        kind = types.NUMERIC
    converted = [convert(context, item, kind) for item in fixed]
    return converted + [item for item in items if item.uses_columns]


def equals_any(context: Context, value: Value, items: Sequence[Value]) -> Value:
    """Test whether `value` equals one of `items`. Each comparison resolves its types separately."""
    lists: dict[tuple[str, bool], list[Value]] = {}
    for item in items:
        left, right = comparable(context, (value, item))
        lists.setdefault(_comparison_key(left, right), []).append(right)
    if len(lists) > 1:
        check_repeatable(value)
    tests = [InList("({} IN ({}))", left, sql_list(rights)) for (left, _), rights in lists.items()]
    return Value(Sql("({})", joined(" OR ", tests)) if tests[1:] else tests[0], types.BOOL)


def _comparison_key(left: Value, right: Value) -> tuple[str, bool]:
    """Return a key that is equal for comparisons that can share one IN or BETWEEN.

    DuckDB converts all operands to one type, so a single double would round the exact numbers.
    """
    return left.sql, right.type in types.FLOATS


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
        return marked(composed(template, types.INTERVAL, span, tail=clauses[2]), Aggregate)
    if name in ("lag", "lead") and len(arguments) == 3:
        value, default = unified(context, arguments[::2])
        if value.type == types.NUMERIC:  # DuckDB casts the default to the first argument's type
            value = to_decimal(value, value.type)
        arguments = value, arguments[1], with_untyped_nulls([value, default])[1]
    if name == "array_position" and len(arguments) == 2 and arguments[1].type == types.UNKNOWN:
        element = arguments[0].type.element or types.TEXT
        arguments = arguments[0], convert(context, arguments[1], element)
    signature = choose(name, SIGNATURES.get(name, ()), arguments)
    has_floats = any(argument.type in types.FLOATS for argument in arguments)
    given, arguments = arguments, signature.converted(context, arguments)
    before, after, tail = clauses
    inside = sql_list(arguments) or ("*" if name == "count" else "")
    construct = RowCount if inside == "*" else Aggregate if name in OVER_ROWS else Sql
    call = construct("{}({}{}{}){}", name, before, inside, after, tail)
    result = signature.write(context, arguments, call)
    if name == "to_timestamp" and given[0].type == types.NUMERIC and not given[0].type.scale:
        return replace(result, group_key=given[0].group_key)  # whole seconds convert exactly
    return corrected(name, result, arguments, tail) if has_floats else result


def _nullif(context: Context, first: Value, second: Value) -> Value:
    left, right = comparable(context, [first, second])
    if first.type == types.UNKNOWN or (
        first.type in (*types.INTEGERS, types.NUMERIC) and second.type not in types.INTEGERS
    ):
        kind = common_type((first.type, second.type))
        is_mixed = kind == types.FLOAT4 and first.type != types.UNKNOWN
        first = convert(context, first, types.FLOAT8 if is_mixed else kind)
    if first.type == types.VARCHAR:
        first = replace(first, type=types.TEXT)
    template = (
        "nullif({0}, {1})"
        if first.sql == left.sql
        else "CASE WHEN {0} = {1} THEN NULL ELSE {2} END"
    )
    is_zero = right.type.category == "N" and float(right.text or 1) == 0
    value = composed(template, first.type, left, right, first)
    text = first.text if right.type.category == "S" and right.text == "" else None
    return replace(value, is_never_zero=is_zero, constant_text=text)


def _variadic(context: Context, name: str, arguments: Sequence[Value]) -> Value | None:
    match name, arguments:
        case "coalesce" | "greatest" | "least", [_, *_]:
            values = with_untyped_nulls(unified(context, arguments))
            if name != "coalesce" and values[0].type == types.INTERVAL:
                # DuckDB's greatest() ranks 1 day above 36 hours. Its list functions do not, and
                # they return the last of several equal values.
                function = "list_max" if name == "greatest" else "list_min"
                return Value(Sql("{}([{}])", function, sql_list(values[::-1])), types.INTERVAL)
            return Value(Sql("{}({})", name, sql_list(values)), values[0].type)
        case "nullif", [first, second]:
            return _nullif(context, first, second)
        case "concat" | "concat_ws", [_, *_]:
            strings = tuple(_output_text(context, value) for value in arguments)
            return Value(Sql("{}({})", name, sql_list(strings)), types.TEXT, pieces=strings)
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
    return Value(Sql("concat({})", sql_list(pieces)), types.TEXT)
