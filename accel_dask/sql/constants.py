"""Evaluates a query's constants as DuckDB does, so that they can be compared with shard bounds.

An expression evaluates to None unless its value is certain. This module performs no I/O.
"""

from __future__ import annotations

import calendar
import math
import re
from collections.abc import Callable, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.nodes import has_only
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.tree import Values, parameter_of

DAY_MICROSECONDS: Final = 86_400_000_000
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - executors run in UTC
_EPOCH_DAY: Final = _EPOCH.toordinal()
_MICROSECOND: Final = timedelta(microseconds=1)

_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_TIMESTAMP: Final = re.compile(
    r"\d{4}-\d\d-\d\d[ T](?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d(?:\.\d{1,6})?)?", re.ASCII
)
_OFFSET: Final = re.compile(
    r"(.*:\d\d:\d\d(?:\.\d+)?)(?:Z|([+-])(0\d|1[0-4])(?::([0-5]\d))?)", re.ASCII
)
_INTEGER: Final = re.compile(r"\d+", re.ASCII)
_SIGNED_NUMBER: Final = re.compile(r"-?\d+(?:\.(\d+))?", re.ASCII)
_DECIMAL: Final = re.compile(r"(\d*)\.(\d*)", re.ASCII)
_DOUBLE: Final = re.compile(r"\d+(?:\.\d*)?[eE][+-]?\d+", re.ASCII)
_MAX_INTEGER: Final = 2**63
_MAX_DECIMAL_DIGITS: Final = 18
"""Pruning uses a decimal constant only if it has at most this many digits.

With more digits, DuckDB might have to round the values to compare them.
"""
_DOUBLE_SLACK: Final = 1e-12
_FLOAT_SLACK: Final = 1e-6


Value = int | float | Decimal | str


class Range(NamedTuple):
    """The range of values that a constant may have after DuckDB converts it for a comparison.

    Usually the conversion is exact, and `low` equals `high`.
    """

    low: Value
    high: Value


class Constant(NamedTuple):
    """A constant value and its kind.

    `kind` is `integer`, `decimal`, `double`, `string` (an untyped literal), `text`, `boolean`,
    `date`, `timestamp` or `null`. Dates and timestamps are in microseconds since 1970.
    """

    kind: str
    value: Value


def day_start(text: str) -> int | None:
    """Convert an ISO date to microseconds since 1970. Return None if `text` is not a valid date."""
    if not _DATE.fullmatch(text):
        return None
    try:
        return (date.fromisoformat(text).toordinal() - _EPOCH_DAY) * DAY_MICROSECONDS
    except ValueError:
        return None


def instant(text: str) -> int | None:
    """Convert an ISO date or timestamp to microseconds since 1970.

    Return None if `text` is invalid or has a time zone.
    """
    if not _TIMESTAMP.fullmatch(text):
        return day_start(text)
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // _MICROSECOND
    except ValueError:
        return None


def _zoned_instant(text: str) -> int | None:
    """Convert the text of a TIMESTAMP WITH TIME ZONE to microseconds since 1970, or return None.

    If `text` has no offset, it is read as UTC. All executors run in UTC.
    """
    match = _OFFSET.fullmatch(text)
    at = instant(match[1] if match else text)
    if at is None or match is None or not match[2]:
        return at
    offset = (int(match[3]) * 60 + int(match[4] or 0)) * 60_000_000
    return at - offset if match[2] == "+" else at + offset


def calendar_day(microseconds: int) -> date:
    """Return the date of a timestamp that is given in microseconds since 1970.

    Raises:
        ValueError, OverflowError: If the timestamp is outside the years 1 to 9999.
    """
    return date.fromordinal(_EPOCH_DAY + microseconds // DAY_MICROSECONDS)


def microseconds_of(day: date) -> int:
    return (day.toordinal() - _EPOCH_DAY) * DAY_MICROSECONDS


def constant_of(node: exp.Expr, values: Values = ()) -> Constant | None:
    """Return the value of `node`, or None if it is not a recognized constant.

    `values` has the values of the statement's parameters.
    """
    try:
        return _constant_of(node, values)
    except (ValueError, OverflowError):
        return None


Evaluator = Callable[[Values], Constant | None]
"""A function that computes a constant expression from the values of a statement's parameters."""


def evaluator(node: exp.Expr) -> Evaluator:
    """Return a function that computes `constant_of(node, values)`."""
    return partial(constant_of, node)


def constants_of(items: Sequence[exp.Expr], values: Values) -> list[Constant | None]:
    """Return the values of the items of an IN list, in which one parameter can be many items."""
    found: list[Constant | None] = []
    for item in items:
        if (number := parameter_of(item)) is None:
            found.append(constant_of(item, values))
        else:
            is_string = item.is_string
            texts = DUCKDB.items(values[number])
            found += [literal_constant(text, is_string=is_string) for text in texts]
    return found


def _constant_of(node: exp.Expr, values: Values) -> Constant | None:
    match node:
        case exp.Literal():
            return _literal(node, values)
        case exp.Paren():
            return _constant_of(node.this, values)
        case exp.Boolean():
            return Constant("boolean", int(bool(node.this)))
        case exp.Null():
            return Constant("null", 0)
        case exp.Neg():
            return _negative(_constant_of(node.this, values))
        case exp.Cast() if has_only(node, "this", "to", "safe"):  # includes TRY_CAST
            inner = _constant_of(node.this, values)
            return None if inner is None else cast_constant(inner, node.to)
        case exp.Add() | exp.Sub() if has_only(node, "this", "expression"):
            return _sum(node, values)
        case _:
            return None


def _literal(node: exp.Literal, values: Values) -> Constant | None:
    text = str(node.this)
    if (number := parameter_of(node)) is not None:
        if not values:
            return None
        text = DUCKDB.value(values[number])
    return literal_constant(text, is_string=node.is_string)


def literal_constant(text: str, *, is_string: bool) -> Constant | None:
    """Convert a number or string literal to a `Constant`, or return None if it is not supported.

    For a string, `text` is the content without the quotes.
    """
    if is_string:
        return Constant("string", text)
    if _INTEGER.fullmatch(text):
        return _integer(int(text))
    if _DOUBLE.fullmatch(text):
        return _double(float(text))
    match = _DECIMAL.fullmatch(text)
    if match is None or not 0 < len(match[1]) + len(match[2]) <= _MAX_DECIMAL_DIGITS:
        return None
    return Constant("decimal", Decimal(text))


def _integer(value: int) -> Constant | None:
    return Constant("integer", value) if abs(value) < _MAX_INTEGER else None


def _double(value: float) -> Constant | None:
    return Constant("double", value) if math.isfinite(value) else None


def _negative(constant: Constant | None) -> Constant | None:
    if constant is None or isinstance(constant.value, str):
        return None
    if constant.kind not in {"integer", "decimal", "double"}:
        return None
    return Constant(constant.kind, -constant.value)


_INTEGER_TYPES: Final = frozenset(
    [exp.DType.TINYINT, exp.DType.SMALLINT, exp.DType.INT, exp.DType.BIGINT]
)
DATE_TYPES: Final = frozenset([exp.DType.DATE])
TIMESTAMP_TYPES: Final = frozenset([exp.DType.TIMESTAMP, exp.DType.TIMESTAMPNTZ])
_ZONED_TYPE: Final = frozenset([exp.DType.TIMESTAMPTZ])
_DOUBLE_TYPE: Final = frozenset([exp.DType.DOUBLE])
_TEXT_TYPES: Final = frozenset([exp.DType.VARCHAR, exp.DType.TEXT])


def is_plain_type(to: exp.DataType, kinds: frozenset[exp.DType]) -> bool:
    """Return whether `to` is one of `kinds` and has no length, precision or nesting."""
    return to.this in kinds and not to.expressions and not to.args.get("nested")


def cast_constant(inner: Constant, to: exp.DataType) -> Constant | None:
    """Evaluate `CAST(inner AS to)`, or return None if the cast is not recognized.

    Raises:
        ValueError, OverflowError: If the result is outside the years 1 to 9999.
    """
    if is_plain_type(to, DATE_TYPES):
        return _cast_to_date(inner)
    if is_plain_type(to, TIMESTAMP_TYPES):
        return _cast_to_timestamp(inner, instant)
    if is_plain_type(to, _ZONED_TYPE):  # In UTC, this type behaves like TIMESTAMP.
        return _cast_to_timestamp(inner, _zoned_instant)
    if is_plain_type(to, _TEXT_TYPES) and inner.kind in {"string", "text"}:
        return Constant("text", inner.value)
    if is_plain_type(to, _INTEGER_TYPES) and inner.kind == "integer":
        return inner
    is_number = inner.kind in {"integer", "decimal", "double"}
    return _double(float(inner.value)) if is_number and is_plain_type(to, _DOUBLE_TYPE) else None


def _cast_to_date(inner: Constant) -> Constant | None:
    if isinstance(inner.value, str):
        start = day_start(inner.value)
        return None if start is None else Constant("date", start)
    if inner.kind not in {"date", "timestamp"}:
        return None
    return Constant("date", microseconds_of(calendar_day(int(inner.value))))


def _cast_to_timestamp(inner: Constant, parse: Callable[[str], int | None]) -> Constant | None:
    if isinstance(inner.value, str):
        at = parse(inner.value)
        return None if at is None else Constant("timestamp", at)
    if inner.kind not in {"date", "timestamp"}:
        return None
    return Constant("timestamp", inner.value)


def _sum(node: exp.Add | exp.Sub, values: Values) -> Constant | None:
    left = _constant_of(node.this, values)
    is_interval = isinstance(node.expression, exp.Interval)
    right = None if left is None or is_interval else _constant_of(node.expression, values)
    return sum_constant(node, left, right)


def sum_constant(
    node: exp.Add | exp.Sub, left: Constant | None, right: Constant | None
) -> Constant | None:
    """Evaluate the addition or subtraction `node`, given the values of its two operands.

    If the second operand is an INTERVAL, it is read from `node` and `right` is ignored. Return None
    if the operation is not recognized.

    Raises:
        ValueError, OverflowError: If the result is outside the years 1 to 9999.
    """
    if left is None or isinstance(left.value, str):
        return None
    sign = 1 if isinstance(node, exp.Add) else -1
    if isinstance(node.expression, exp.Interval):
        if left.kind not in {"date", "timestamp"}:
            return None
        return _shifted(int(left.value), sign, node.expression)
    if right is None or isinstance(right.value, str):
        return None
    if left.kind == "date" and right.kind == "integer":
        return Constant("date", int(left.value) + sign * int(right.value) * DAY_MICROSECONDS)
    if left.kind == right.kind == "integer":
        return _integer(int(left.value) + sign * int(right.value))
    if {left.kind, right.kind} <= {"integer", "decimal"}:
        total = Decimal(left.value) + sign * Decimal(right.value)
        return Constant("decimal", total) if _digits(total) <= _MAX_DECIMAL_DIGITS else None
    return None


def _digits(value: Decimal) -> int:
    return max(len(value.as_tuple().digits), _scale(value))


def _scale(value: Value) -> int:
    exponent = value.as_tuple().exponent if isinstance(value, Decimal) else 0
    return -exponent if isinstance(exponent, int) else 0


_UNIT_MONTHS: Final = {"MONTH": 1, "QUARTER": 3, "YEAR": 12}
_UNIT_MICROSECONDS: Final = {
    "SECOND": 1_000_000,
    "MINUTE": 60_000_000,
    "HOUR": 3_600_000_000,
    "DAY": DAY_MICROSECONDS,
    "WEEK": 7 * DAY_MICROSECONDS,
}


def _shifted(at: int, sign: int, interval: exp.Interval) -> Constant | None:
    unit = interval.args.get("unit")
    amount = interval.this
    if not has_only(interval, "this", "unit") or not isinstance(unit, exp.Var):
        return None
    if not isinstance(amount, exp.Literal) or not _INTEGER.fullmatch(str(amount.this)):
        return None
    count = sign * int(str(amount.this))
    name = str(unit.this).upper().removesuffix("S")
    if name in _UNIT_MICROSECONDS:
        return Constant("timestamp", at + count * _UNIT_MICROSECONDS[name])
    if name in _UNIT_MONTHS:
        return Constant("timestamp", _months_later(at, count * _UNIT_MONTHS[name]))
    return None


def least_length(interval: exp.Interval) -> int | None:
    """Return the minimum length of `interval` in microseconds, or None if it is not recognized.

    The length can vary, because months have different numbers of days.
    """
    amount, name = interval.this, interval.text("unit").upper().removesuffix("S")
    if not isinstance(amount, exp.Literal) or not _INTEGER.fullmatch(amount.name):
        return None
    unit = _UNIT_MICROSECONDS.get(name) or _UNIT_MONTHS.get(name, 0) * 28 * DAY_MICROSECONDS
    return unit * int(amount.name) if unit and len(amount.name) <= _MAX_DECIMAL_DIGITS else None


def _months_later(at: int, months: int) -> int:
    """Add `months` to the instant `at`. If that day does not exist, use the month's last day."""
    day = calendar_day(at)
    year, month = divmod(day.year * 12 + day.month - 1 + months, 12)
    last = calendar.monthrange(year, month + 1)[1]
    moved = date(year, month + 1, min(day.day, last))
    return microseconds_of(moved) + at % DAY_MICROSECONDS


def ranges_for(kind: str, scale: int, constants: Sequence[Constant]) -> list[Range] | None:
    """Convert `constants` to ranges that can be compared with a column's minimum and maximum.

    `kind` and `scale` describe the column's type; see `kind_of`. Each range is normally a single
    value. It is wider if DuckDB may round the constant or shift it by a time zone. Return None if
    DuckDB's rules for this comparison are not known.
    """
    if not constants:
        return []
    try:
        if kind in {"integer", "wide", "decimal", "float", "double"}:
            return _numbers(kind, scale, constants)
        if kind == "boolean":
            return _plain(constants, {"boolean"})
        if kind == "text":
            return _plain(constants, {"string", "text"})
        return _instants(kind, constants)
    except (ValueError, OverflowError):
        return None


def _plain(constants: Sequence[Constant], kinds: set[str]) -> list[Range] | None:
    if any(constant.kind not in kinds for constant in constants):
        return None
    return [Range(constant.value, constant.value) for constant in constants]


def _numbers(kind: str, scale: int, constants: Sequence[Constant]) -> list[Range] | None:
    kinds = {constant.kind for constant in constants}
    if kinds == {"string"}:
        return _numbers_of_strings(kind, scale, constants)
    if not kinds <= {"integer", "decimal", "double"}:
        return None
    is_inexact = (
        kind == "double"
        or "double" in kinds
        or (kind == "wide" and "decimal" in kinds)
        or (kind == "decimal" and any(_scale(c.value) > scale for c in constants))
    )
    return [_number(kind, c.value, is_inexact=is_inexact) for c in constants]


def _numbers_of_strings(kind: str, scale: int, constants: Sequence[Constant]) -> list[Range] | None:
    """Convert strings such as '42' to ranges that can be compared with a numeric column.

    Return None if a string is not a number, or would be rounded when cast to the column's type.
    """
    ranges = []
    for constant in constants:
        match = _SIGNED_NUMBER.fullmatch(str(constant.value))
        digits = len(match[1] or "") if match else 0
        if match is None or (digits > scale and kind not in {"float", "double"}):
            return None
        if digits and kind in {"integer", "wide"}:
            return None
        value = Decimal(match[0])
        exact: Value = int(value) if kind in {"integer", "wide"} else value
        ranges.append(_number(kind, exact, is_inexact=kind == "double"))
    return ranges


def _number(kind: str, value: Value, *, is_inexact: bool) -> Range:
    if kind != "float" and not is_inexact:
        return Range(value, value)
    number = float(value)
    if not math.isfinite(number):
        raise OverflowError
    slack = abs(number) * (_FLOAT_SLACK if kind == "float" else _DOUBLE_SLACK)
    least = 1e-44 if kind == "float" else 1e-323
    return Range(number - slack - least, number + slack + least)


_INSTANT_SLACK: Final = {
    "date": 0,
    "truncated": 0,
    "timestamp": 0,
    "timestamp_ns": 2,
    "timestamptz": DAY_MICROSECONDS,  # the value depends on the session's time zone
}


def _instants(kind: str, constants: Sequence[Constant]) -> list[Range] | None:
    slack = _INSTANT_SLACK.get(kind)
    if slack is None:
        return None
    ranges = []
    for constant in constants:
        at: int | None = None
        if constant.kind == "string":
            text = str(constant.value)
            at = day_start(text) if kind in {"date", "truncated"} else instant(text)
            at = _zoned_instant(text) if kind == "timestamptz" else at
        elif constant.kind in {"date", "timestamp"}:
            at = int(constant.value)
        if at is None:
            return None
        ranges.append(Range(at - slack, at + slack))
    return ranges
