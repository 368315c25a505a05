"""Operators between expressions, typed as pandas types them; used by series and frames."""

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

_WORDS: Final = {
    "add": "+", "sub": "-", "mul": "*", "div": "/", "floordiv": "//", "mod": "%", "pow": "**",
    "lt": "<", "le": "<=", "gt": ">", "ge": ">=", "eq": "==", "ne": "!=",
}  # fmt: skip
_DURATION_UNITS: Final = frozenset(["add", "sub"])
_NANOSECONDS: Final = re.compile(r"\.\d{7}")


def arithmetic(op: str, left: Expr, right: Expr) -> Expr:
    """`left op right`.

    Raises:
        UnsupportedOperation: pandas or SQL has no such operation on these types.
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
            f"{_WORDS[op]} of two booleans means something else in SQL; use & and |, or "
            ".astype(int) first"
        )
    return _numeric(op, left, right)


def _numeric(op: str, left: Expr, right: Expr) -> Expr:
    kinds = {left.dtype.kind, right.dtype.kind}
    if op == "pow" and isinstance(right, Literal) and right.value == 0:
        # Of missing values, too.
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
    """The type of decimals combined with others or with integers."""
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
        # By zero pandas' nullable integers give 0.
        by_zero = call("and", dtypes.BOOL, compare("eq", right, literal(0)), _present(left))
        return call("case", dtypes.INT, by_zero, literal(0), call(op, dtypes.INT, left, right))
    if op == "floordiv" and not (is_fixed and value):
        # By zero it is infinite, which integers cannot say.
        return call("floordiv", dtypes.FLOAT, left, right)
    if op == "pow":
        if is_fixed and isinstance(value, int) and 0 <= value <= 8:
            return call("pow", dtypes.INT, left, right)
        return call("pow", dtypes.FLOAT, left, right)
    return call(op, dtypes.INT, left, right)


def as_decimal(expr: Expr) -> Expr:
    """A literal float beside decimals as the decimal that was written."""
    if isinstance(expr, Literal) and isinstance(expr.value, float):
        written = repr(expr.value)
        if "e" not in written and "n" not in written:
            return Literal(DType(Kind.DECIMAL, "DECIMAL"), Decimal(written))
    return expr


def _with_time(op: str, left: Expr, right: Expr) -> Expr:
    kinds = left.dtype.kind, right.dtype.kind
    if left.dtype.is_time and right.dtype.kind is Kind.STRING:
        right = time_literal(right, left.dtype)
        kinds = left.dtype.kind, right.dtype.kind
    if left.dtype.is_time and right.dtype.is_time and op == "sub":
        if Kind.TIMESTAMPTZ in kinds and kinds[0] is not kinds[1]:
            raise UnsupportedOperation(
                "a time with and one without a time zone; use .dt.tz_localize on one of them"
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
    """Two durations, both in nanoseconds if one is."""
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
    """Microseconds since 1970."""
    return call("us", dtypes.INT, expr)


def nanoseconds(expr: Expr) -> Expr:
    """Nanoseconds since 1970."""
    return call("ns", dtypes.INT, expr)


def negative(expr: Expr) -> Expr:
    """`-expr`; of booleans their opposite, as in pandas."""
    if expr.dtype.kind is Kind.BOOL:
        return inverse(expr)
    if expr.dtype.kind not in dtypes.NUMBERS | {Kind.DURATION}:
        raise UnsupportedOperation(f"- is served for numbers only, not for {expr.dtype.kind}")
    if isinstance(expr, Literal) and expr.value is not None:
        return literal(-expr.value)
    return call("neg", dtypes.INT if expr.dtype.kind is Kind.INT else expr.dtype, expr)


def compare(op: str, left: Expr, right: Expr) -> Expr:
    """`left op right`; missing values equal nothing, and `pd.NA` compares as `pd.NA`.

    Raises:
        UnsupportedOperation: the types do not compare.
    """
    kinds = {left.dtype.kind, right.dtype.kind}
    if Kind.NULL in kinds:
        return _with_missing(op, left, right)
    left, right = (_beside(one, other) for one, other in ((left, right), (right, left)))
    is_by_label = op in {"eq", "ne"} and kinds == {Kind.CATEGORY, Kind.STRING}
    if is_by_label and not isinstance(right, Literal):
        left, right = matchable(left, right)
    if Kind.CATEGORY in {left.dtype.kind, right.dtype.kind}:
        if left.dtype != right.dtype and op in {"eq", "ne"} and isinstance(right, Literal):
            return Literal(dtypes.BOOL, op == "ne")  # no label of its categories
        check_alike(left, right, f"{_WORDS[op]}")
    kinds = {left.dtype.kind, right.dtype.kind}
    if kinds <= dtypes.NUMBERS:
        if Kind.BOOL in kinds and len(kinds) > 1:
            left, right = _unbool(left), _unbool(right)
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
    return any(one.dtype.has_na for one in exprs)


def _present(expr: Expr) -> Expr:
    return call("notna", dtypes.BOOL, expr)


def _with_missing(op: str, left: Expr, right: Expr) -> Expr:
    """A comparison with None, NaN or `pd.NA`."""
    missing, other = (right, left) if right.dtype.kind is Kind.NULL else (left, right)
    found = Literal(dtypes.BOOL, op == "ne")
    if not other.dtype.has_na:
        return found
    unknown = call("cast", dtypes.nullable(dtypes.BOOL), Literal(dtypes.NULL, None))
    if missing.dtype == dtypes.NA or other.dtype.kind is Kind.STRING:
        return unknown
    return call("case", dtypes.BOOL, _present(other), found, unknown)


def _unbool(expr: Expr) -> Expr:
    return call("cast", dtypes.INT, expr) if expr.dtype.kind is Kind.BOOL else expr


def _beside(expr: Expr, other: Expr) -> Expr:
    """A literal as it is meant beside `other`."""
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
    """The code of a label of the categories `dtype`; as it is if it is none of them."""
    if label.value in dtype.categories:
        return Literal(dtype, dtype.categories.index(label.value))
    return label


def category_names(expr: Expr) -> Expr:
    """Return the labels of a categorical as strings."""
    return call("label", dtypes.STRING, expr)


def decoded(expr: Expr) -> Expr:
    """Return a categorical of strings as plain strings, and any other expression unchanged."""
    categories = expr.dtype.categories
    is_of_strings = categories and all(isinstance(label, str) for label in categories)
    return category_names(expr) if is_of_strings else expr


def matchable(*exprs: Expr) -> tuple[Expr, ...]:
    """Return columns to be matched or stacked: as strings, unless their categories are the same."""
    categories = {expr.dtype.categories for expr in exprs if expr.dtype.kind is not Kind.NULL}
    return exprs if len(categories) <= 1 else tuple(map(decoded, exprs))


def check_alike(left: Expr, right: Expr, what: str) -> None:
    """
    Raises:
        UnsupportedOperation: values of the two never are the same ones.
    """
    kinds = left.dtype.kind, right.dtype.kind
    if Kind.NULL in kinds or (_compares(*kinds) and Kind.CATEGORY not in kinds):
        return
    if kinds[0] is not kinds[1] or left.dtype.categories != right.dtype.categories:
        names = " and ".join(
            "other categories" if kind is Kind.CATEGORY and one.categories else str(kind)
            for kind, one in zip(kinds, (left.dtype, right.dtype), strict=True)
        )
        raise UnsupportedOperation(
            f"{what} between {names}: convert one of them with .astype (categories: astype(str))"
        )


def time_literal(expr: Expr, beside: DType) -> Expr:
    """The literal `expr` as a time that compares with `beside`.

    Raises:
        UnsupportedOperation: it is no time.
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
                    "a time without a time zone beside times with one; write "
                    f"pd.Timestamp({str(value)!r}, tz={beside.zone!r})"
                )
            value = _localized(value, beside.zone)
        return literal(value)
    if isinstance(value, dt.datetime) and value.tzinfo is not None:
        raise UnsupportedOperation(
            "a time with a time zone beside times without one; use .dt.tz_localize first"
        )
    if beside.kind is Kind.DATE:
        return _day(value)
    if not isinstance(value, dt.datetime):
        value = dt.datetime(value.year, value.month, value.day)  # noqa: DTZ001 - has none
    return literal(value)


def _localized(value: dt.date, zone: str) -> dt.datetime:
    if not isinstance(value, dt.datetime):
        value = dt.datetime(value.year, value.month, value.day)  # noqa: DTZ001 - gets one here
    return value.replace(tzinfo=ZoneInfo(zone))


def _day(value: dt.date) -> Expr:
    """A date or time as a literal: a DATE if it has no time of day, so that the planner can prune
    by it."""
    if isinstance(value, dt.datetime):
        clock = (value.hour, value.minute, value.second, value.microsecond)
        if any(clock) or dtypes.nanoseconds_of(value):
            return literal(value)
        value = dt.date(value.year, value.month, value.day)
    return Literal(dtypes.DATE, value)


def _parsed(text: str) -> dt.datetime | dt.date:
    try:
        # It would leave out what is behind the microseconds.
        if not _NANOSECONDS.search(text):
            return dt.datetime.fromisoformat(text)
    except ValueError:
        pass
    import pandas as pd

    try:
        parsed: dt.datetime = pd.Timestamp(text)
    except ValueError as error:
        raise UnsupportedOperation(f"{text!r} cannot be read as a time") from error
    return parsed


def logical(op: str, left: Expr, right: Expr) -> Expr:
    """`left & right`, `left | right` of booleans.

    Raises:
        UnsupportedOperation: one of them is none.
    """
    for one in (left, right):
        if one.dtype.kind not in {Kind.BOOL, Kind.NULL}:
            raise UnsupportedOperation(
                f"& | ^ ~ are served for booleans only, not for {one.dtype.kind}; put comparisons "
                "in parentheses: (df.a > 1) & (df.b < 2)"
            )
    if op == "xor":
        return call(
            "ne", dtypes.BOOL, *(one if _has_na(one) else solid(one) for one in (left, right))
        )
    return call(op, dtypes.BOOL, left, right)


def solid(expr: Expr) -> Expr:
    """A boolean whose missing values are false."""
    if not expr.may_null:
        return expr
    return call("coalesce", dtypes.BOOL, expr, Literal(dtypes.BOOL, False))


def inverse(expr: Expr) -> Expr:
    """`~expr`."""
    if expr.dtype.kind is not Kind.BOOL:
        raise UnsupportedOperation(f"~ is served for booleans only, not for {expr.dtype.kind}")
    return call("not", dtypes.BOOL, expr)


def is_in(expr: Expr, members: list[Any]) -> Expr:
    """Whether `expr` is one of `members`; a missing one finds missing values."""
    literals = [literal(one) for one in members]
    has_times = any(isinstance(one.value, dt.datetime | dt.timedelta) for one in literals)
    with_null = any(
        one.value is None and _finds_missing(expr.dtype, member, has_times=has_times)
        for one, member in zip(literals, members, strict=True)
    )
    beside = [_beside(one, expr) for one in literals if one.value is not None]
    alike = [one for one in beside if _compares(one.dtype.kind, expr.dtype.kind)]
    if expr.dtype.kind is Kind.DECIMAL:
        alike = [as_decimal(one) for one in alike]
    if expr.dtype.kind is Kind.BOOL and any(one.dtype.kind is not Kind.BOOL for one in alike):
        expr = _unbool(expr)
        alike = [_unbool(one) for one in alike]
    return call("isin", dtypes.BOOL, expr, *alike, options=(with_null,))


def _finds_missing(dtype: DType, member: Any, *, has_times: bool) -> bool:
    """Whether `isin` finds missing values of `dtype` by `member`, which is missing, too: pandas
    finds those of numbers and times by their own kind of missing value alone, which among times
    every missing one is."""
    name = type(member).__name__
    if dtype.is_time or dtype.kind is Kind.DURATION:
        return has_times or name == "NaTType"
    if not dtype.is_number:
        return True
    return name == "NAType" if dtype.has_na else name not in {"NAType", "NaTType", "NoneType"}


def _compares(one: Kind, other: Kind) -> bool:
    return one is other or {one, other} <= dtypes.NUMBERS or {one, other} <= dtypes.TIMES


def unless(found: Expr, text: Expr, pattern: str, why: str) -> Expr:
    """`found`; the query fails, and says `why`, at a `text` that has the engine's `pattern`."""
    has = call("matches", dtypes.BOOL, text, literal(pattern), options=("regexp_matches",))
    return call("checked", found.dtype, found, has, Literal(dtypes.BOOL, False), options=(why,))


def common(*exprs: Expr) -> DType:
    """The type that holds the values of all `exprs`: pandas' nullable one if it is that of any.

    Raises:
        UnsupportedOperation: there is none.
    """
    found = _common(*exprs)
    return dtypes.nullable(found) if _has_na(*exprs) else found


def _common(*exprs: Expr) -> DType:
    kinds = {one.dtype.kind for one in exprs} - {Kind.NULL}
    if not kinds:
        return dtypes.NULL
    if len(kinds) == 1:
        found = next(one.dtype for one in exprs if one.dtype.kind is not Kind.NULL)
        if found.kind is Kind.CATEGORY:
            for one in exprs:
                check_alike(Literal(found, None), one, "one column")
        if found.kind is Kind.INT:
            return found if all(one.dtype.sql == found.sql for one in exprs) else dtypes.INT
        if found.kind is Kind.FLOAT:
            return dtypes.FLOAT
        return next((one.dtype for one in exprs if one.dtype.unit == "ns"), found)
    if kinds == {Kind.INT, Kind.DECIMAL}:
        return next(one.dtype for one in exprs if one.dtype.kind is Kind.DECIMAL)
    if kinds <= {Kind.INT, Kind.FLOAT, Kind.DECIMAL}:
        return dtypes.FLOAT
    if kinds == {Kind.DATE, Kind.TIMESTAMP}:
        has_ns = any(one.dtype.unit == "ns" for one in exprs)
        return dtypes.TIMESTAMP_NS if has_ns else dtypes.TIMESTAMP
    names = " and ".join(sorted(kinds))
    raise UnsupportedOperation(f"{names} values in one column; convert one of them with .astype")


def converted(expr: Expr, dtype: DType) -> Expr:
    """`expr` as `dtype`, which holds its values."""
    if dtype.kind is Kind.DURATION and expr.dtype.kind is dtype.kind:
        return _in_unit(expr, dtype)
    if expr.dtype.kind is dtype.kind or expr.dtype.kind is Kind.NULL:
        return expr
    if dtype.kind is Kind.DECIMAL:
        return expr  # the engine finds a decimal that holds both
    if isinstance(expr, Literal):
        if dtype.kind is Kind.FLOAT:
            return Literal(dtype, float(expr.value))
        if dtype.is_time:
            return time_literal(expr, dtype)
    return call("cast", dtype, expr)


def _in_unit(expr: Expr, dtype: DType) -> Expr:
    """The duration `expr` as `dtype`, whose unit is not longer."""
    if expr.dtype.unit == dtype.unit:
        return expr
    if isinstance(expr, Literal):
        return Literal(dtype, expr.value)
    return call("mul", dtype, expr, literal(1000))


def _no_operation(op: str, left: Expr, right: Expr) -> UnsupportedOperation:
    return UnsupportedOperation(
        f"{left.dtype.kind} {_WORDS[op]} {right.dtype.kind} is not served; convert one of them "
        "with .astype, or compare like with like"
    )
