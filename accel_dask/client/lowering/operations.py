"""Builds expressions for operators such as `+` and `<`. The result types follow pandas."""

from __future__ import annotations

import datetime as dt
import re
from dataclasses import replace
from decimal import Decimal
from typing import Any, Final
from zoneinfo import ZoneInfo

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, literal, retyped
from accel_dask.errors import UnsupportedOperation

_SYMBOLS: Final = {
    "add": "+", "sub": "-", "mul": "*", "div": "/", "floordiv": "//", "mod": "%", "pow": "**",
    "lt": "<", "le": "<=", "gt": ">", "ge": ">=", "eq": "==", "ne": "!=",
}  # fmt: skip
_DURATION_UNITS: Final = frozenset(["add", "sub"])
_NANOSECONDS: Final = re.compile(r"\.\d{7}")


def arithmetic(op: str, left: Expr, right: Expr) -> Expr:
    """Build the arithmetic expression `left op right`, such as `a + b`.

    Raises:
        UnsupportedOperation: If the operator is not supported for these types.
    """
    kinds = {left.dtype.kind, right.dtype.kind}
    if Kind.NULL in kinds:
        other = right if left.dtype.kind is Kind.NULL else left
        return Literal(other.dtype if op != "div" else dtypes.FLOAT, None)
    if kinds == {Kind.STRING} and op == "add":
        return call("concat", dtypes.STRING, left, right)
    if kinds & (dtypes.TIMES | {Kind.DURATION}):
        return _with_time(op, left, right)
    if not kinds <= dtypes.NUMBERS:
        raise _no_operation(op, left, right)
    if kinds == {Kind.BOOL}:
        raise UnsupportedOperation(
            f"The {_SYMBOLS[op]} operator is not supported for two booleans. Use & and |, or call "
            ".astype(int) first."
        )
    return _numeric(op, left, right)


def _numeric(op: str, left: Expr, right: Expr) -> Expr:
    kinds = {left.dtype.kind, right.dtype.kind}
    if op == "pow" and isinstance(right, Literal) and right.value == 0:
        # x ** 0 is 1 even if x is missing.
        has_na = left.dtype.has_na or right.dtype.has_na
        one = literal(1.0 if Kind.FLOAT in kinds or (left.may_null and not has_na) else 1)
        return retyped(one, has_na)
    if op == "div":
        return call("div", dtypes.FLOAT, left, right)
    if Kind.DECIMAL in kinds:
        left, right = as_decimal(left), as_decimal(right)
        if Kind.FLOAT in {left.dtype.kind, right.dtype.kind} or op not in {"add", "sub", "mul"}:
            return call(op, dtypes.FLOAT, left, right)
        return call(op, _decimal(op, left, right), left, right)
    if Kind.FLOAT in kinds:
        return call(op, dtypes.FLOAT, left, right)
    return _integral(op, left, right)


def _decimal(op: str, left: Expr, right: Expr) -> DType:
    """Return the result type of `left op right`, where one operand is a decimal.

    The other operand is a decimal or an integer.
    """
    exact = [one.dtype for one in (left, right) if one.dtype.is_exact]
    plain = [one for one in (left, right) if one.dtype.kind in {Kind.INT, Kind.BOOL}
             or (isinstance(one, Literal) and op != "mul")]  # fmt: skip
    if exact and len(exact) + len(plain) == 2 and (op != "mul" or plain):
        return exact[0]
    return DType(Kind.DECIMAL, "DECIMAL")


def _integral(op: str, left: Expr, right: Expr) -> Expr:
    is_fixed = isinstance(right, Literal)
    value = right.value if isinstance(right, Literal) else None
    if op in {"floordiv", "mod"} and not (is_fixed and value) and left.dtype.has_na:
        # pandas' nullable integers return 0 for division by zero.
        by_zero = call("and", dtypes.BOOL, compare("eq", right, literal(0)), _present(left))
        return call("case", dtypes.INT, by_zero, literal(0), call(op, dtypes.INT, left, right))
    if op == "floordiv" and not (is_fixed and value):
        # In pandas, division by zero gives infinity, which an integer type cannot represent.
        return call("floordiv", dtypes.FLOAT, left, right)
    if op == "pow":
        if is_fixed and isinstance(value, int) and 0 <= value <= 8:
            return call("pow", dtypes.INT, left, right)
        return call("pow", dtypes.FLOAT, left, right)
    return call(op, dtypes.INT, left, right)


def as_decimal(expr: Expr) -> Expr:
    """Convert a float literal to a decimal literal with the same digits.

    Other expressions are returned unchanged.
    """
    if isinstance(expr, Literal) and isinstance(expr.value, float):
        digits = repr(expr.value)
        if "e" not in digits and "n" not in digits:
            return Literal(DType(Kind.DECIMAL, "DECIMAL"), Decimal(digits))
    return expr


def _with_time(op: str, left: Expr, right: Expr) -> Expr:
    kinds = left.dtype.kind, right.dtype.kind
    if left.dtype.is_time and right.dtype.kind is Kind.STRING:
        right = time_literal(right, left.dtype)
        kinds = left.dtype.kind, right.dtype.kind
    if left.dtype.is_time and right.dtype.is_time and op == "sub":
        if Kind.TIMESTAMPTZ in kinds and kinds[0] is not kinds[1]:
            raise UnsupportedOperation(
                "Cannot subtract two timestamps if only one of them has a time zone. Use "
                ".dt.tz_localize() to add or remove a time zone first."
            )
        if "ns" in {left.dtype.unit, right.dtype.unit}:
            return call("sub", dtypes.DURATION_NS, nanoseconds(left), nanoseconds(right))
        return call("sub", dtypes.DURATION, microseconds(left), microseconds(right))
    if left.dtype.is_time and right.dtype.kind is Kind.DURATION and op in _DURATION_UNITS:
        return _shifted(left, right if op == "add" else negative(right))
    if right.dtype.is_time and left.dtype.kind is Kind.DURATION and op == "add":
        return _shifted(right, left)
    if Kind.DURATION in kinds:
        return _with_duration(op, left, right)
    raise _no_operation(op, left, right)


def _with_duration(op: str, left: Expr, right: Expr) -> Expr:
    both = left.dtype.kind is right.dtype.kind
    if both:
        left, right = _of_one_unit(left, right)
    if both and op in _DURATION_UNITS:
        return call(op, left.dtype, left, right)
    if both and op == "div":
        return call("div", dtypes.FLOAT, left, right)
    if op == "mul" and {left.dtype.kind, right.dtype.kind} == {Kind.DURATION, Kind.INT}:
        dtype = left.dtype if left.dtype.kind is Kind.DURATION else right.dtype
        return call("mul", dtype, left, right)
    if op == "div" and right.dtype.is_number:
        quotient = call("div", dtypes.FLOAT, left, right)
        return call("truncated", left.dtype, quotient)
    raise _no_operation(op, left, right)


def _of_one_unit(left: Expr, right: Expr) -> tuple[Expr, Expr]:
    """Convert two durations to a common unit.

    The unit is nanoseconds if either duration is in nanoseconds, and microseconds otherwise.
    """
    if left.dtype.unit == right.dtype.unit:
        return left, right
    return converted(left, dtypes.DURATION_NS), converted(right, dtypes.DURATION_NS)


def _shifted(instant: Expr, distance: Expr) -> Expr:
    is_date = instant.dtype.kind is Kind.DATE
    if distance.dtype.unit == "ns":
        is_zoned = instant.dtype.kind is Kind.TIMESTAMPTZ
        kind = dtypes.TIMESTAMPTZ_NS if is_zoned else dtypes.TIMESTAMP_NS
        moved = call("add", dtypes.INT, nanoseconds(instant), distance)
        return call("of_ns", replace(kind, zone=instant.dtype.zone), moved)
    return call("add_us", dtypes.TIMESTAMP if is_date else instant.dtype, instant, distance)


def microseconds(expr: Expr) -> Expr:
    """Return the timestamp `expr` as microseconds since 1970."""
    return call("us", dtypes.INT, expr)


def nanoseconds(expr: Expr) -> Expr:
    """Return the timestamp `expr` as nanoseconds since 1970."""
    return call("ns", dtypes.INT, expr)


def negative(expr: Expr) -> Expr:
    """Return `-expr`. As in pandas, this inverts a boolean."""
    if expr.dtype.kind is Kind.BOOL:
        return inverse(expr)
    if expr.dtype.kind not in dtypes.NUMBERS | {Kind.DURATION}:
        raise UnsupportedOperation(
            f"The unary - operator is not supported for {expr.dtype.kind} values. It requires "
            "numbers or durations."
        )
    if isinstance(expr, Literal) and expr.value is not None:
        return literal(-expr.value)
    return call("neg", dtypes.INT if expr.dtype.kind is Kind.INT else expr.dtype, expr)


def compare(op: str, left: Expr, right: Expr) -> Expr:
    """Return the comparison `left op right`.

    NaN is unequal to everything, and a comparison with `pd.NA` gives `pd.NA`.

    Raises:
        UnsupportedOperation: If the types are not comparable.
    """
    kinds = {left.dtype.kind, right.dtype.kind}
    if Kind.NULL in kinds:
        return _with_missing(op, left, right)
    left, right = (_coerce_literal(one, other) for one, other in ((left, right), (right, left)))
    is_by_label = op in {"eq", "ne"} and kinds == {Kind.CATEGORY, Kind.STRING}
    if is_by_label and not isinstance(right, Literal):
        left, right = matchable(left, right)
    if Kind.CATEGORY in {left.dtype.kind, right.dtype.kind}:
        if left.dtype != right.dtype and op in {"eq", "ne"} and isinstance(right, Literal):
            return Literal(dtypes.BOOL, op == "ne")  # The literal is not one of the categories.
        check_alike(left, right, f"{_SYMBOLS[op]}")
    kinds = {left.dtype.kind, right.dtype.kind}
    if kinds <= dtypes.NUMBERS:
        if Kind.BOOL in kinds and len(kinds) > 1:
            left, right = _bool_as_int(left), _bool_as_int(right)
        if Kind.DECIMAL in kinds:
            left, right = as_decimal(left), as_decimal(right)
        return call(op, dtypes.BOOL, left, right)
    is_time = kinds <= {Kind.DATE, Kind.TIMESTAMP}
    if kinds == {Kind.DURATION}:
        left, right = _of_one_unit(left, right)
    if len(kinds) == 1 or is_time:
        return call(op, dtypes.BOOL, left, right)
    raise _no_operation(op, left, right)


def _has_na(*exprs: Expr) -> bool:
    return any(expr.dtype.has_na for expr in exprs)


def _present(expr: Expr) -> Expr:
    return call("notna", dtypes.BOOL, expr)


def _with_missing(op: str, left: Expr, right: Expr) -> Expr:
    """Return the comparison `left op right`, where one operand is None, NaN or `pd.NA`."""
    missing, other = (right, left) if right.dtype.kind is Kind.NULL else (left, right)
    result = Literal(dtypes.BOOL, op == "ne")
    if not other.dtype.has_na:
        return result
    unknown = call("cast", dtypes.nullable(dtypes.BOOL), Literal(dtypes.NULL, None))
    if missing.dtype == dtypes.NA or other.dtype.kind is Kind.STRING:
        return unknown
    return call("case", dtypes.BOOL, _present(other), result, unknown)


def _bool_as_int(expr: Expr) -> Expr:
    return call("cast", dtypes.INT, expr) if expr.dtype.kind is Kind.BOOL else expr


def _coerce_literal(expr: Expr, other: Expr) -> Expr:
    """If `expr` is a literal, convert it to a type that can be compared with `other`."""
    if other.dtype.kind is Kind.CATEGORY and isinstance(expr, Literal):
        return code_of(expr, other.dtype)
    if other.dtype.is_time and isinstance(expr, Literal):
        return time_literal(expr, other.dtype)
    if other.dtype.kind is Kind.DURATION and isinstance(expr, Literal):
        if not isinstance(expr.value, str):
            return expr
        import pandas as pd

        return literal(pd.Timedelta(expr.value).to_pytimedelta())
    return expr


def code_of(label: Literal, dtype: DType) -> Literal:
    """Convert the literal `label` to its integer code in the categorical type `dtype`.

    If `label` is not one of the categories, it is returned unchanged.
    """
    if label.value in dtype.categories:
        return Literal(dtype, dtype.categories.index(label.value))
    return label


def category_names(expr: Expr) -> Expr:
    """Return the labels of a categorical as strings."""
    return call("label", dtypes.STRING, expr)


def decoded(expr: Expr) -> Expr:
    """If `expr` is a categorical with string labels, convert it to a plain string expression.

    Any other expression is returned unchanged.
    """
    categories = expr.dtype.categories
    is_of_strings = categories and all(isinstance(label, str) for label in categories)
    return category_names(expr) if is_of_strings else expr


def matchable(*exprs: Expr) -> tuple[Expr, ...]:
    """Prepare columns for a join or a concatenation.

    Categoricals become strings if their categories differ.
    """
    categories = {expr.dtype.categories for expr in exprs if expr.dtype.kind is not Kind.NULL}
    return exprs if len(categories) <= 1 else tuple(map(decoded, exprs))


def check_alike(left: Expr, right: Expr, what: str) -> None:
    """Check that the values of `left` and `right` can be compared.

    Raises:
        UnsupportedOperation: If the types or the categories differ.
    """
    kinds = left.dtype.kind, right.dtype.kind
    if Kind.NULL in kinds or (_compares(*kinds) and Kind.CATEGORY not in kinds):
        return
    if kinds[0] is not kinds[1] or left.dtype.categories != right.dtype.categories:
        names = " and ".join(
            "categorical" if kind is Kind.CATEGORY and one.categories else str(kind)
            for kind, one in zip(kinds, (left.dtype, right.dtype), strict=True)
        )
        raise UnsupportedOperation(
            f"Cannot combine {names} values in {what}, because their types or categories "
            "differ. Convert one side with .astype(). For a categorical, use astype(str)."
        )


def time_literal(expr: Expr, beside: DType) -> Expr:
    """Convert a literal to a date or timestamp that is comparable with the type `beside`.

    Raises:
        UnsupportedOperation: If the literal is not a valid time, or only one side has a time zone.
    """
    value = expr.value if isinstance(expr, Literal) else None
    if isinstance(value, str):
        value = _parsed(value)
    if value is None or not isinstance(value, dt.date):
        return expr
    if beside.kind is Kind.TIMESTAMPTZ:
        if (isinstance(value, dt.datetime) and value.tzinfo is None) or not isinstance(
            value, dt.datetime
        ):
            if isinstance(expr, Literal) and not isinstance(expr.value, str):
                raise UnsupportedOperation(
                    "The column has a time zone, but the timestamp has no time zone. "
                    f"Use pd.Timestamp({str(value)!r}, tz={beside.zone!r})."
                )
            value = _localized(value, beside.zone)
        return literal(value)
    if isinstance(value, dt.datetime) and value.tzinfo is not None:
        raise UnsupportedOperation(
            "The timestamp has a time zone, but the column has no time zone. "
            "Call .dt.tz_localize() on the column first."
        )
    if beside.kind is Kind.DATE:
        return _day(value)
    if not isinstance(value, dt.datetime):
        value = dt.datetime(value.year, value.month, value.day)  # noqa: DTZ001 - the value has no time zone
    return literal(value)


def _localized(value: dt.date, zone: str) -> dt.datetime:
    if not isinstance(value, dt.datetime):
        value = dt.datetime(value.year, value.month, value.day)  # noqa: DTZ001 - the time zone is attached here
    return value.replace(tzinfo=ZoneInfo(zone))


def _day(value: dt.date) -> Expr:
    """Return `value` as a literal for comparison with a DATE column.

    A timestamp at midnight becomes a DATE literal, which the planner can use to skip shards.
    """
    if isinstance(value, dt.datetime):
        clock = (value.hour, value.minute, value.second, value.microsecond)
        if any(clock) or dtypes.nanoseconds_of(value):
            return literal(value)
        value = dt.date(value.year, value.month, value.day)
    return Literal(dtypes.DATE, value)


def _parsed(text: str) -> dt.datetime | dt.date:
    try:
        # fromisoformat would drop the nanoseconds.
        if not _NANOSECONDS.search(text):
            return dt.datetime.fromisoformat(text)
    except ValueError:
        pass
    import pandas as pd

    try:
        parsed: dt.datetime = pd.Timestamp(text)
    except ValueError as error:
        raise UnsupportedOperation(
            f"Cannot parse {text!r} as a timestamp. Use ISO 8601 format, such as '2025-01-31 "
            "18:40:30'."
        ) from error
    return parsed


def logical(op: str, left: Expr, right: Expr) -> Expr:
    """Return `left & right`, `left | right` or `left ^ right`.

    Raises:
        UnsupportedOperation: If an operand is not boolean.
    """
    for one in (left, right):
        if one.dtype.kind not in {Kind.BOOL, Kind.NULL}:
            raise UnsupportedOperation(
                "The operators &, |, ^ and ~ require boolean operands, but an operand has type "
                f"{one.dtype.kind}. Put each comparison in parentheses: (df.a > 1) & (df.b < 2)."
            )
    if op == "xor":
        return call(
            "ne",
            dtypes.BOOL,
            *(one if _has_na(one) else missing_as_false(one) for one in (left, right)),
        )
    return call(op, dtypes.BOOL, left, right)


def missing_as_false(expr: Expr) -> Expr:
    """Return the boolean `expr` with missing values replaced by false."""
    if not expr.may_null:
        return expr
    return call("coalesce", dtypes.BOOL, expr, Literal(dtypes.BOOL, False))


def inverse(expr: Expr) -> Expr:
    """Return `~expr`."""
    if expr.dtype.kind is not Kind.BOOL:
        raise UnsupportedOperation(
            "The ~ operator requires a boolean operand, but the operand has type "
            f"{expr.dtype.kind}."
        )
    return call("not", dtypes.BOOL, expr)


def is_in(expr: Expr, members: list[Any]) -> Expr:
    """Return an expression that tests whether `expr` is in the list `members`.

    A missing value in the list, such as None, is matched according to pandas' rules.
    """
    literals = [literal(one) for one in members]
    has_times = any(isinstance(one.value, dt.datetime | dt.timedelta) for one in literals)
    with_null = any(
        one.value is None and _finds_missing(expr.dtype, member, has_times=has_times)
        for one, member in zip(literals, members, strict=True)
    )
    beside = [_coerce_literal(one, expr) for one in literals if one.value is not None]
    comparable = [one for one in beside if _compares(one.dtype.kind, expr.dtype.kind)]
    if expr.dtype.kind is Kind.DECIMAL:
        comparable = [as_decimal(one) for one in comparable]
    if expr.dtype.kind is Kind.BOOL and any(one.dtype.kind is not Kind.BOOL for one in comparable):
        expr = _bool_as_int(expr)
        comparable = [_bool_as_int(one) for one in comparable]
    return call("isin", dtypes.BOOL, expr, *comparable, options=(with_null,))


def _finds_missing(dtype: DType, member: Any, *, has_times: bool) -> bool:
    """Return whether `isin([member])` matches the missing values in a column of type `dtype`.

    `member` is a missing value, such as None or NaN. In a numeric or timestamp column, it matches
    only if the column uses the same marker for missing values: NaN or `pd.NA` for numbers, and NaT
    for timestamps.

    `has_times` is true if the list passed to `isin` also contains timestamps. In that case, pandas
    converts `member` to NaT.
    """
    name = type(member).__name__
    if dtype.is_time or dtype.kind is Kind.DURATION:
        return has_times or name == "NaTType"
    if not dtype.is_number:
        return True
    return name == "NAType" if dtype.has_na else name not in {"NAType", "NaTType", "NoneType"}


def _compares(one: Kind, other: Kind) -> bool:
    return one is other or {one, other} <= dtypes.NUMBERS or {one, other} <= dtypes.TIMES


def fail_if_matches(found: Expr, text: Expr, pattern: str, message: str) -> Expr:
    """Return an expression that has the same value as `found`, but also checks `text`.

    The query fails with `message` if `text` matches the RE2 regular expression `pattern`.
    """
    has = call("matches", dtypes.BOOL, text, literal(pattern), options=("regexp_matches",))
    return call("checked", found.dtype, found, has, Literal(dtypes.BOOL, False), options=(message,))


def common(*exprs: Expr) -> DType:
    """Return a type that can store the values of all `exprs`.

    The type is nullable if any of the expressions has a nullable type.

    Raises:
        UnsupportedOperation: If there is no such type.
    """
    result = _common(*exprs)
    return dtypes.nullable(result) if _has_na(*exprs) else result


def _common(*exprs: Expr) -> DType:
    kinds = {expr.dtype.kind for expr in exprs} - {Kind.NULL}
    if not kinds:
        return dtypes.NULL
    if len(kinds) == 1:
        result = next(expr.dtype for expr in exprs if expr.dtype.kind is not Kind.NULL)
        if result.kind is Kind.CATEGORY:
            for expr in exprs:
                check_alike(Literal(result, None), expr, "one column")
        if result.kind is Kind.INT:
            return result if all(expr.dtype.sql == result.sql for expr in exprs) else dtypes.INT
        if result.kind is Kind.FLOAT:
            return dtypes.FLOAT
        return next((expr.dtype for expr in exprs if expr.dtype.unit == "ns"), result)
    if kinds == {Kind.INT, Kind.DECIMAL}:
        return next(expr.dtype for expr in exprs if expr.dtype.kind is Kind.DECIMAL)
    if kinds <= {Kind.INT, Kind.FLOAT, Kind.DECIMAL}:
        return dtypes.FLOAT
    if kinds == {Kind.DATE, Kind.TIMESTAMP}:
        has_ns = any(expr.dtype.unit == "ns" for expr in exprs)
        return dtypes.TIMESTAMP_NS if has_ns else dtypes.TIMESTAMP
    names = " and ".join(sorted(kinds))
    raise UnsupportedOperation(
        f"A column cannot contain a mix of {names} values. Use .astype() to convert them to the "
        "same type."
    )


def converted(expr: Expr, dtype: DType) -> Expr:
    """Convert `expr` to `dtype`. The type must be able to store every value of the expression."""
    if dtype.kind is Kind.DURATION and expr.dtype.kind is dtype.kind:
        return _in_unit(expr, dtype)
    if expr.dtype.kind is dtype.kind or expr.dtype.kind is Kind.NULL:
        return expr
    if dtype.kind is Kind.DECIMAL:
        return expr  # DuckDB chooses a decimal type that fits both.
    if isinstance(expr, Literal):
        if dtype.kind is Kind.FLOAT:
            return Literal(dtype, float(expr.value))
        if dtype.is_time:
            return time_literal(expr, dtype)
    return call("cast", dtype, expr)


def _in_unit(expr: Expr, dtype: DType) -> Expr:
    """Convert the duration `expr` to `dtype`, which must have the same or a finer unit."""
    if expr.dtype.unit == dtype.unit:
        return expr
    if isinstance(expr, Literal):
        return Literal(dtype, expr.value)
    return call("mul", dtype, expr, literal(1000))


def _no_operation(op: str, left: Expr, right: Expr) -> UnsupportedOperation:
    return UnsupportedOperation(
        f"The operation {left.dtype.kind} {_SYMBOLS[op]} {right.dtype.kind} is not supported. "
        "Convert one operand with .astype."
    )
