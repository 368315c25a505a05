"""Evaluates constant expressions as DuckDB does, for pruning, rollups, series and the clock.

An expression evaluates to None unless its value is certain. Executors run in UTC, so a TIMESTAMP
WITH TIME ZONE is computed like a TIMESTAMP, and a day always has 24 hours. This module performs no
I/O and reads no clock.
"""

from __future__ import annotations

import calendar
import math
import operator
import re
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from functools import partial
from itertools import compress
from typing import Any, Final, NamedTuple, NoReturn

from msgspec import Struct
from sqlglot import exp

from accel_dask.sql.functions.table import EXTRACTIONS, FUNCTIONS, TRUNCATIONS, names_of
from accel_dask.sql.lexer.fingerprint import DUCKDB, LiteralType
from accel_dask.sql.lexer.rules import WHITESPACE
from accel_dask.sql.nodes import unparenthesized
from accel_dask.sql.tree import WRITTEN, Values, called, parameter_of, span_of
from accel_dask.sql.zone_rules import ZoneRules, Zones

DATE, TIMESTAMP, TIMESTAMPTZ = "date", "timestamp", "timestamptz"
TIMES: Final = frozenset([DATE, TIMESTAMP, TIMESTAMPTZ])
_INTEGERS: Final = frozenset(["integer"])
_NUMBERS: Final = _INTEGERS | {"decimal", "double"}
_STRINGS: Final = frozenset(["string", "text"])
_ITEM_KINDS: Final[dict[str, str]] = {
    LiteralType.STRING_LIST: "string",
    LiteralType.VARCHAR_LIST: "text",
    LiteralType.UUID_LIST: "uuid",
    LiteralType.SORT_KEY_LIST: "sort key",
}
CLOCK_KINDS: Final = {
    **dict.fromkeys(names_of("current_date"), DATE),
    **dict.fromkeys(["localtimestamp", "current_localtimestamp"], TIMESTAMP),
    **dict.fromkeys(names_of("now"), TIMESTAMPTZ),
}
"""The functions that return the current date or time, with the kind of their result."""
DATE_TYPES: Final = frozenset([exp.DType.DATE])
TIMESTAMP_TYPES: Final = frozenset([exp.DType.TIMESTAMP, exp.DType.TIMESTAMPNTZ])
TIME_TYPES: Final = TIMESTAMP_TYPES | {exp.DType.TIMESTAMPTZ}

SECOND: Final = 1_000_000
"""The length of a second in microseconds, the unit of all times in this module."""
DAY_MICROSECONDS: Final = 86_400 * SECOND
UNITS: Final = {
    "microsecond": (0, 1), "millisecond": (0, 1000), "second": (0, SECOND),
    "minute": (0, 60 * SECOND), "hour": (0, 3600 * SECOND), "day": (0, DAY_MICROSECONDS),
    "week": (0, 7 * DAY_MICROSECONDS), "month": (1, 0), "quarter": (3, 0), "year": (12, 0),
}  # fmt: skip
"""The length of each unit, in months and microseconds."""
ORDERED_FORMATS: Final = {
    "%Y": "year", "%Y%m": "month", "%Y-%m": "month", "%Y/%m": "month", "%Y%m%d": "day",
    "%Y-%m-%d": "day", "%Y/%m/%d": "day", "%Y-%m-%d %H": "hour", "%Y-%m-%d %H:%M": "minute",
    "%Y-%m-%d %H:%M:%S": "second",
}  # fmt: skip
"""The formats whose strings have the order of their times, each with its smallest unit."""
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - executors run in UTC
_EPOCH_DAY: Final = _EPOCH.toordinal()
_MICROSECOND: Final = timedelta(microseconds=1)
_FIRST_INSTANT: Final = (1 - _EPOCH_DAY) * DAY_MICROSECONDS
_END_OF_TIME: Final = (date.max.toordinal() + 1 - _EPOCH_DAY) * DAY_MICROSECONDS
_MAX_MONTHS: Final = 12 * date.max.year

_ISO_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d(?:\.\d{1,6})?)?)?", re.ASCII
)
_TIME: Final = re.compile(
    r"(\d{4})([-/])(\d\d?)\2(\d\d?)(?:[ T](\d\d?):(\d\d)(?::(\d\d)(?:\.(\d{1,6})0{0,3})?)?"
    r"(?:Z| UTC|([+-](?:0\d|1[0-4]))(?::?([0-5]\d))?)?)?",
    re.ASCII,
)
# DuckDB multiplies a fraction as a double, so only fractions that a double holds are exact.
_INTERVAL_PART: Final = re.compile(
    r"(-?\d{1,9}(?:\.(?:0|[27]?5)0?)?) ?([a-z]+)(?: |(?=\d)|$)", re.ASCII
)
_INTERVAL_TIME: Final = re.compile(r"(?<![^ ])(\d{1,4}):([0-5]\d):([0-5]\d)$", re.ASCII)
_ABBREVIATIONS: Final = {
    "s": "second", "sec": "second", "m": "minute", "min": "minute", "h": "hour", "hr": "hour",
    "d": "day", "w": "week", "mon": "month", "y": "year", "yr": "year", "ms": "millisecond",
    "secs": "second", "mins": "minute", "hrs": "hour", "mons": "month", "yrs": "year",
}  # fmt: skip
_ATOM: Final = re.compile(r"[$^]|(?:[\w :-]|\\[dDs.]|\[-?(?:[\w+:.]|\\d)+\])[?*+]?", re.ASCII)
"""An anchor, or one character of a regular expression with its quantifier."""
_GROUP: Final = re.compile(r"\(([^()]*)\)")
_MAX_SEARCHED: Final = 32
"""The most characters in a regular expression, and in the string that it searches."""
_MAX_ATOMS: Final = 8
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_SIGNED_NUMBER: Final = re.compile(r"-?\d+(?:\.(\d+))?", re.ASCII)
_DECIMAL: Final = re.compile(r"(?=.{2,19}$)\d*\.\d*", re.ASCII)
_DOUBLE: Final = re.compile(r"\d+(?:\.\d*)?[eE][+-]?\d+", re.ASCII)
_MAX_DECIMAL_DIGITS: Final = 18
"""Pruning uses a decimal constant only if it has at most this many digits.

With more digits, DuckDB might have to round the values to compare them.
"""
_WIDE: Final = "wide decimal"
_MAX_WIDE_DIGITS: Final = 27
"""Python would round a decimal with more digits. DuckDB's DECIMAL(38, s) has room for these."""
_DOUBLE_SLACK: Final = 1e-12
_FLOAT_SLACK: Final = 1e-6


Value = int | float | Decimal | str
Range = tuple[Value, Value]
"""The least and greatest value of a constant after DuckDB converts it for a comparison.

Usually the conversion is exact, and the two are equal.
"""


class Constant(Struct, frozen=True, order=True):
    """A constant value and its kind.

    `kind` is `integer`, `decimal`, `double`, `string` (an untyped literal), `text`, `boolean`,
    `date`, `timestamp`, `timestamptz`, `time`, `interval` or `null`. A `wide decimal` has a
    precision of 38. Times are in microseconds since 1970 or midnight, and an interval is in
    microseconds plus `months`. An item of an IN list can also be a `uuid`, or the `sort key` of the
    string `value`.
    """

    kind: str
    value: Value
    bits: int = 0
    """The size of an integer's type."""
    months: int = 0
    days: int = 0
    """The whole days that an interval's `value` includes, apart from its hours."""


NULL: Final = Constant("null", 0)


class _Opaque(Constant, frozen=True):
    """A typed NULL or an infinite time, which CASE and COALESCE can skip.

    `evaluator` returns None instead.
    """

    is_null: bool = True
    like: Constant | None = None
    """A value of the same type, if that is known."""


def instant(text: str, *, has_zone: bool = False) -> int | None:
    """Convert the text of a date or timestamp to microseconds since 1970, or return None.

    A time without an offset is in UTC, as all executors are. An offset other than zero is accepted
    only for a type that `has_zone`.
    """
    try:
        if _ISO_TIME.fullmatch(text):
            return instant_of(datetime.fromisoformat(text))
        if (match := _TIME.fullmatch(text)) is None:
            return 0 if text == "epoch" else None
        year, _, *fields, fraction, hours, minutes = match.groups("0")
        time = datetime(*map(int, (year, *fields, fraction.ljust(6, "0"))))  # type: ignore[arg-type] # noqa: DTZ001
    except ValueError:
        return None
    offset = (60 * int(hours) + (-1 if hours[0] == "-" else 1) * int(minutes)) * 60 * SECOND
    return instant_of(time) - offset if has_zone or not offset else None


def is_in_calendar(at: int) -> bool:
    """Return whether a time in microseconds since 1970 is within the years 1 to 9999."""
    return _FIRST_INSTANT <= at < _END_OF_TIME


def calendar_day(microseconds: int) -> date:
    """Return the date of a timestamp that is given in microseconds since 1970.

    Raises:
        ValueError, OverflowError: If the timestamp is outside the years 1 to 9999.
    """
    return date.fromordinal(_EPOCH_DAY + microseconds // DAY_MICROSECONDS)


def microseconds_of(day: date) -> int:
    return (day.toordinal() - _EPOCH_DAY) * DAY_MICROSECONDS


def instant_of(time: datetime) -> int:
    """Convert a naive datetime in UTC to microseconds since 1970."""
    since = time - _EPOCH  # Dividing it by a microsecond would take three times as long.
    return since.days * DAY_MICROSECONDS + since.seconds * SECOND + since.microseconds


def datetime_of(at: int) -> datetime:
    """Convert microseconds since 1970 to a naive datetime in UTC."""
    return _EPOCH + at * _MICROSECOND


def truncated(at: int, unit: str) -> int:
    """Truncate the instant `at` to the start of a `unit`, such as "hour" or "month".

    Raises:
        ValueError, OverflowError: If the instant is outside the years 1 to 9999.
    """
    months, length = UNITS[unit]
    if not months:  # January 1 of the year 1 was a Monday, so this also works for weeks.
        return at - (at - _FIRST_INSTANT) % length
    day = calendar_day(at)
    return microseconds_of(date(day.year, day.month - (day.month - 1) % months, 1))


def rounded_up(at: int, unit: str) -> int:
    """Return the first start of a `unit` that is not before `at`; see `truncated`."""
    start = truncated(at, unit)
    return at if start == at else units_later(start, 1, unit)


def units_later(at: int, count: int, unit: str) -> int:
    """Return the instant `count` units after `at`; see `truncated`."""
    months, length = UNITS[unit]
    return _months_later(at, count * months) + count * length


# Compiling

Evaluator = Callable[[Values], Constant | None]
"""A function that computes a constant expression from the values of a statement's parameters."""
_Compiled = Callable[[Values], Constant]
_Operation = tuple[Callable[..., Constant], Sequence[exp.Expr]]
"""A function and the nodes of its operands. The function raises one of `_UNKNOWN` if unsure."""
_UNKNOWN: Final = (ValueError, ArithmeticError, RecursionError)


class _Options(NamedTuple):
    with_clock: bool
    zones: Zones | None
    number_of: Callable[[exp.Expr], int | None]


def evaluator(
    node: exp.Expr,
    *,
    with_clock: bool = False,
    zones: Zones | None = None,
    number_of: Callable[[exp.Expr], int | None] = parameter_of,
) -> Evaluator:
    """Compile `node` into a function that returns its value, or None if that is not certain.

    The value is also None if DuckDB would raise an error.

    Args:
        node: Any expression.
        with_clock: Whether to evaluate calls such as `now()`. The last of the values must then be
            the current time, in microseconds since 1970. A subquery that only selects a time, such
            as `(SELECT now())`, is evaluated too.
        zones: The rules with which to convert times to and from zones other than UTC. The caller
            must replace `node` with its value, so that no executor can come to another result.
        number_of: Returns the index of a literal's value, or None if the literal is fixed.
    """
    try:
        compute = _compiled(node, _Options(with_clock, zones, number_of))
    except _UNKNOWN:
        return lambda _: None
    if isinstance(compute, Constant):
        return lambda _: _unless_opaque(compute)

    def evaluate(values: Values) -> Constant | None:
        try:
            return _unless_opaque(compute(values)) if values else None
        except _UNKNOWN:
            return None

    return evaluate


def _unless_opaque(value: Constant) -> Constant | None:
    return None if isinstance(value, _Opaque) else value


def _compiled(node: exp.Expr, options: _Options) -> _Compiled | Constant:
    with_clock, zones, number_of = options
    node = unparenthesized(node)
    if isinstance(node, exp.Literal):
        return _compiled_literal(node, number_of(node))
    if with_clock and (kind := CLOCK_KINDS.get(called(node))) and not any(node.iter_expressions()):
        return lambda values: _as_time(kind, Constant(TIMESTAMPTZ, int(values[-1])))
    function, operands = operation_of(node) or (_selection(node) if with_clock else _unknown())
    parts = [_compiled(operand, options) for operand in operands]
    if zones and (conversion := conversion_of(node)) and conversion[0].upper() != "UTC":
        function = partial(_converted, zones(conversion[0]) or _unknown())
    if all(isinstance(part, Constant) for part in parts):
        return function(*parts)
    first, *others = calls = [_callable(part) for part in parts]
    if not others:
        return lambda values: function(first(values))
    return lambda values: function(*[call(values) for call in calls])


def _selection(node: exp.Expr) -> _Operation:
    """Return how to compute a scalar subquery that selects a time, and has no other clause."""
    children: list[exp.Expr] = [*node.iter_expressions()]
    (inner,) = children if isinstance(node, exp.Subquery) else _unknown()
    if isinstance(inner, exp.Select):
        (item,) = inner.iter_expressions()
        inner = item.unalias() if item.arg_key == "expressions" else _unknown()
    return lambda time: time if time.kind in TIMES else _unknown(), [inner]


def conversion_of(node: exp.Expr) -> tuple[str, exp.Expr] | None:
    """Return the constant zone and the operand of `AT TIME ZONE` or `timezone`, or else None."""
    if isinstance(node, exp.AtTimeZone):
        zone, operand = node.args["zone"], node.this
    elif called(node) == "timezone" and len(node.expressions) == 2:
        zone, operand = node.expressions
    else:
        return None
    return (zone.name, operand) if zone.is_string and parameter_of(zone) is None else None


def unix_conversion_of(node: exp.Expr) -> tuple[int, exp.Expr] | None:
    """Return the unit and the operand of a call with a `Function.unix_unit`, or else None."""
    unit = row.unix_unit if (row := FUNCTIONS.get(called(node))) else 0
    return (unit, operands[0]) if unit and len(operands := _operands(node)) == 1 else None


def _operands(node: exp.Expr) -> list[exp.Expr]:
    # sqlglot adds the argument `scale` to tell `epoch_ms` from `to_timestamp`.
    return [part for part in node.iter_expressions() if part.arg_key != "scale"]


def constant_of(node: exp.Expr, values: Values = ()) -> Constant | None:
    """Return the value of `node`, or None; see `evaluator`, which is faster for repeated use."""
    return evaluator(node)(values)


def list_evaluator(items: Sequence[exp.Expr]) -> Callable[[Values], list[Constant | None]]:
    """Compile the items of an IN list, in which one parameter can stand for many items."""
    parts = [(parameter_of(item), evaluator(item)) for item in items]

    def evaluate(values: Values) -> list[Constant | None]:
        found: list[Constant | None] = []
        for number, compute in parts:
            if number is None:
                found.append(compute(values))
                continue
            try:
                found += _items(values[number])
            except _UNKNOWN:
                found.append(None)
        return found

    return evaluate


def _items(sql: str) -> Iterable[Constant]:
    """Evaluate a literal, or a list that a fingerprint treats as one."""
    kind, texts = DUCKDB.list_type(sql), DUCKDB.items(sql)
    match kind:
        case LiteralType.NUMBER_LIST:
            return map(_numeral, texts)
        case LiteralType.SIGNED_LIST:
            return (_parsed(_string(item.strip(f"(){WHITESPACE}"))) for item in sql.split(","))
        case LiteralType.DATE_LIST | LiteralType.TIMESTAMP_LIST:
            time = DATE if kind == LiteralType.DATE_LIST else TIMESTAMP
            return (_as_time(time, _string(text)) for text in texts)
        case _:
            return map(partial(Constant, _ITEM_KINDS.get(kind) or _unknown()), texts)


def operands_of(node: exp.Expr) -> Sequence[exp.Expr] | None:
    """Return the operands of `node`, or None unless it is an operation that constants can use.

    Units, formats, time zones and types are part of the operation and do not count as operands.
    """
    operation = operation_of(node)
    return None if operation is None else operation[1]


def is_constant(node: exp.Expr, *, with_clock: bool = False) -> bool:
    """Return whether `node` computes one value from literals and parameters.

    `evaluator` might still not know that value, for example if it depends on a time zone.
    """
    pending = [node]
    while pending:
        node = pending.pop()
        is_leaf = isinstance(node, exp.Literal | exp.Placeholder)
        if not is_leaf and not (with_clock and called(node) in CLOCK_KINDS):
            if (operands := operands_of(node)) is None:
                return False
            pending += operands
    return True


def _callable(part: _Compiled | Constant) -> _Compiled:
    return (lambda _: part) if isinstance(part, Constant) else part


def _compiled_literal(node: exp.Literal, number: int | None) -> _Compiled | Constant:
    convert = _string if node.is_string else _numeral
    if number is None:
        return convert(node.meta_get(WRITTEN, node.this))
    return lambda values: convert(DUCKDB.value(values[number]))


def operation_of(node: exp.Expr) -> _Operation | None:
    """Return how to compute `node`, or None if it is not a supported operator or function."""
    operands = _operands(node)
    function = _OPERATORS.get((type(node), len(operands))) or _FUNCTIONS.get(
        (called(node), len(operands))
    )
    if function is not None:
        return None if node.args.get("symmetric") else (function, operands)
    match node:
        case exp.Null() | exp.Boolean():
            value = NULL if isinstance(node, exp.Null) else _boolean(bool(node.this))
            return lambda: value, ()
        case exp.Cast() if len(operands) == 2 and (cast := _cast(node.to)):
            # TRY_CAST differs only where CAST fails.
            return partial(_unless_null, cast), [node.this]
        case exp.Interval() if node.this is not None:
            unit = "" if is_whole_string(node) else _unit(node.args.get("unit"))
            return partial(_interval_of, unit), [node.this]
        case exp.Case():
            parts = [part for one in node.args["ifs"] for part in (one.this, one.args["true"])]
            parts.append(node.args.get("default") or exp.Null())
            return (_simple_case, [node.this, *parts]) if node.this else (_case, parts)
        case exp.Coalesce() | exp.Greatest() | exp.Least():
            return partial(_choice, _CHOICES[type(node)]), operands
        case exp.Is() if isinstance(node.expression, exp.Null) and not node.args.get("negate"):
            return lambda value: _boolean(_is_null(value)), [node.this]
        case _:
            return _operation_with_word(node, operands)


def _operation_with_word(node: exp.Expr, operands: Sequence[exp.Expr]) -> _Operation | None:
    """Return how to compute a function that takes a unit, a time zone or another fixed word."""
    if isinstance(node, exp.Replace) and len(operands) == 3 and all(map(_is_word, operands[1:])):
        old, new = (one.name for one in operands[1:])
        may_grow = not old or len(new) > len(old)
        return None if may_grow else (partial(_replace, old, new), [node.this])
    if called(node) == "regexp_replace" and len(operands) == 3 and all(map(_is_word, operands[1:])):
        return partial(_unless_null, partial(_unmatched, operands[1].name)), [node.this]
    function = _WITH_WORD.get(called(node) or node.key)
    if function is None or len(operands) != 2:
        return None
    if isinstance(node, exp.DateTrunc | exp.TimestampTrunc):
        word, operand = node.args["unit"], node.this
    else:
        word, operand = operands[::-1] if function in {_strptime, _strftime} else operands
        word, operand = (operand, word) if isinstance(node, exp.AtTimeZone) else (word, operand)
    return (partial(function, word.name), [operand]) if _is_word(word) else None


def _is_word(node: exp.Expr) -> bool:
    return isinstance(node, exp.Var) or (node.is_string and parameter_of(node) is None)


def is_whole_string(interval: exp.Interval) -> bool:
    """Return whether the units of an interval are inside its string, as in `INTERVAL '3 days'`."""
    amount, whole = span_of(interval.this), span_of(interval)
    return amount is not None and whole is not None and amount[1] == whole[1]


def _unit(node: exp.Expr | None) -> str:
    return node.name.lower().removesuffix("s") if isinstance(node, exp.Var) else "?"


def _unknown(*_: object) -> NoReturn:
    raise ValueError


# Literals and casts


def _string(text: str) -> Constant:
    return Constant("string", text)


def _numeral(text: str) -> Constant:
    if text.isdigit() and text.isascii():
        value = int(text)
        return _integer(value, 32 if value < 2**31 else 64)
    if _DOUBLE.fullmatch(text):
        return _double(float(text))
    return _decimal(Decimal(text)) if _DECIMAL.fullmatch(text) else _unknown()


def _null(like: Constant | None) -> Constant:
    return _Opaque("opaque", 0, like=like)


def _is_null(value: Constant) -> bool:
    return value is NULL or (isinstance(value, _Opaque) and value.is_null)


def _unless_null(function: Callable[[Constant], Constant], value: Constant) -> Constant:
    """Apply a function that returns NULL for NULL, and has one result type."""
    if not _is_null(value):
        return function(value)
    for example in _EXAMPLES:
        with suppress(*_UNKNOWN):
            return _null(function(_string(example)))
    return _null(None)


def _boolean(value: bool) -> Constant:
    return Constant("boolean", int(value))


def _integer(value: int, bits: int = 64) -> Constant:
    return Constant("integer", value, bits) if abs(value) >> (bits - 1) == 0 else _unknown()


def _double(value: float) -> Constant:
    return Constant("double", value) if math.isfinite(value) else _unknown()


def _decimal(value: Decimal, kind: str = "decimal") -> Constant:
    digits = _MAX_WIDE_DIGITS if kind == _WIDE else _MAX_DECIMAL_DIGITS
    fits = len(value.as_tuple().digits) <= digits and _scale(value) <= _MAX_DECIMAL_DIGITS
    return Constant(kind, value) if fits else _unknown()


def _scale(value: Value) -> int:
    exponent = value.as_tuple().exponent if isinstance(value, Decimal) else 0
    return -exponent if isinstance(exponent, int) else 0


def _time(kind: str, at: int | None) -> Constant:
    return Constant(kind, at) if at is not None and is_in_calendar(at) else _unknown()


def _interval(months: int, length: int, days: int) -> Constant:
    is_valid = (
        abs(months) < _MAX_MONTHS
        and max(abs(length), abs(days) * DAY_MICROSECONDS) < _END_OF_TIME - _FIRST_INSTANT
    )
    return Constant("interval", length, 0, months, days) if is_valid else _unknown()


def _of(kinds: Container[str], constant: Constant) -> Any:
    """Return the value of `constant`, which must be of one of `kinds`."""
    return constant.value if constant.kind in kinds else _unknown()


def _whole(constant: Constant, factor: int = 1) -> int:
    """Return `constant` times `factor`, if that is a whole number whose conversions are exact."""
    value = _of(_NUMBERS, constant)
    if isinstance(value, int):
        return value * factor
    product = Decimal(str(value)) * factor
    is_exact = product == int(product) and abs(value) < (2**53 if value == int(value) else 2**31)
    return int(product) if is_exact else _unknown()


def _int32(constant: Constant) -> int:
    return int(_of(_INTEGERS, constant)) if constant.bits <= 32 else _unknown()


def is_plain_type(to: exp.DataType, kinds: Container[exp.DType]) -> bool:
    """Return whether `to` is one of `kinds` and has no length, precision or nesting."""
    return to.this in kinds and not to.expressions and not to.args.get("nested")


def _cast(to: exp.DataType) -> Callable[[Constant], Constant] | None:
    if to.this is exp.DType.DECIMAL:
        return partial(_as_decimal, [part.name for part in to.expressions])
    return _CASTS[to.this] if is_plain_type(to, _CASTS) else None


def _as_time(kind: str, value: Constant) -> Constant:
    text, has_zone = value.value, kind == TIMESTAMPTZ
    if text in ("infinity", "-infinity") or (isinstance(value, _Opaque) and not value.is_null):
        return _Opaque("opaque", 0, is_null=False, like=Constant(kind, 0))
    at = instant(text, has_zone=has_zone) if isinstance(text, str) else _of(TIMES, value)
    return _time(kind, at - at % DAY_MICROSECONDS if kind == DATE and at is not None else at)


def _as_time_of_day(value: Constant) -> Constant:
    text = f"1970-01-01 {_of(_STRINGS, value)}"
    at = instant(text) if _ISO_TIME.fullmatch(text) else None
    return _unknown() if at is None else Constant("time", at)


def _as_integer(bits: int, value: Constant) -> Constant:
    if isinstance(number := value.value, Decimal):
        return _integer(int(number.to_integral_value(ROUND_HALF_UP)), bits)
    if isinstance(number, float):
        return _integer(round(number), bits)
    return _integer(int(value.value) if value.kind == "boolean" else _whole(_parsed(value)), bits)


def _as_double(value: Constant) -> Constant:
    return _double(float(_of(_NUMBERS, _parsed(value))))


def _as_decimal(sizes: Sequence[str], value: Constant) -> Constant:
    """Cast to DECIMAL without rounding. `sizes` has the type's precision and scale."""
    precision, scale = map(int, sizes)
    number = value.value if isinstance(value.value, Decimal) else Decimal(_whole(_parsed(value)))
    kind = "decimal" if precision <= _MAX_DECIMAL_DIGITS else _WIDE if precision == 38 else ""
    fits = kind and 0 <= scale <= precision and abs(number) < 10 ** (precision - scale)
    fits = fits and (value.kind != "double" or abs(number) * 10**scale < 2**53)
    result = number.quantize(Decimal(1).scaleb(-scale)) if fits else _unknown()
    return _decimal(result, kind) if result == number else _unknown()


def _as_text(value: Constant) -> Constant:
    if value.kind == DATE:
        return _strftime("%Y-%m-%d", value)
    if isinstance(value.value, Decimal) and not _scale(value.value):
        return Constant("text", str(int(value.value)))
    return Constant("text", str(_of({*_STRINGS, "integer"}, value)))


def _parsed(value: Constant) -> Constant:
    """Return the number that a string holds. Return any other constant unchanged."""
    text = value.value
    if not isinstance(text, str):
        return value
    return _negative(_numeral(text[1:])) if text[:1] == "-" else _numeral(text)


def _interval_of(unit: str, amount: Constant) -> Constant:
    """Return `INTERVAL amount unit`. Without a unit, `amount` is a string such as '3 days'."""
    if unit:
        months, length = UNITS.get(unit) or _unknown()
        count = _whole(_parsed(amount))
        return _times(_interval(months, length, length // DAY_MICROSECONDS), count)
    if amount.kind == "interval":
        return amount
    months = length = days = 0
    text = _INTERVAL_TIME.sub(r"\1h\2m\3s", _of(_STRINGS, amount).lower())
    pieces = _INTERVAL_PART.split(text)
    if any(pieces[::3]) or len(pieces) == 1:
        _unknown()
    for number, word in zip(pieces[1::3], pieces[2::3], strict=True):
        each = UNITS.get(_ABBREVIATIONS.get(word, word.removesuffix("s"))) or _unknown()
        quantity = Decimal(number)
        if quantity % 1 and each[1] < SECOND:
            _unknown()  # DuckDB rounds fractions of months, quarters and years.
        months, length = months + int(quantity * each[0]), length + int(quantity * each[1])
        days += int(quantity * (each[1] // DAY_MICROSECONDS))
        _interval(months, length, days)  # DuckDB checks each step for an overflow
    return _interval(months, length, days)


def _times(interval: Constant, count: int) -> Constant:
    length = int(interval.value) * count  # DuckDB might compute this with doubles.
    is_exact = abs(count) < 2**31 and abs(length) < 2**53
    return (
        _interval(interval.months * count, length, interval.days * count)
        if is_exact
        else _unknown()
    )


# Operators


def _negative(value: Constant) -> Constant:
    number = _of({*_NUMBERS, "interval"}, value)
    return Constant(value.kind, -number, value.bits, -value.months, -value.days)


def _arithmetic(function: Callable[[Any, Any], Any], left: Constant, right: Constant) -> Constant:
    if left.kind == right.kind == "integer":
        # A literal takes the type of a narrower operand, so the narrower type could overflow.
        narrow, wide = sorted((left.bits, right.bits))
        return _integer(function(left.value, right.value), narrow if narrow < 32 else wide)
    if "double" in (left.kind, right.kind):
        return _double(function(_to_double(left), _to_double(right)))
    result = function(*[Decimal(_of({*_NUMBERS, _WIDE}, one)) for one in (left, right)])
    return _decimal(result, _WIDE if _WIDE in (left.kind, right.kind) else "decimal")


def _add(left: Constant, right: Constant) -> Constant:
    if right.kind in TIMES:
        left, right = right, left
    if (left.kind, right.kind) == (DATE, "time"):
        return Constant(TIMESTAMP, int(left.value) + int(right.value))
    if left.kind in TIMES:
        return _shifted(left, right, 1)
    if left.kind == right.kind == "interval":
        length = int(left.value) + int(right.value)
        return _interval(left.months + right.months, length, left.days + right.days)
    return _arithmetic(operator.add, left, right)


def _subtract(left: Constant, right: Constant) -> Constant:
    if left.kind == right.kind == DATE:
        return _integer((int(left.value) - int(right.value)) // DAY_MICROSECONDS)
    # Before 1970, the fields of a difference of TIMESTAMPTZ values can have mixed signs.
    if left.kind == right.kind in TIMES and min(int(left.value), int(right.value)) >= 0:
        length = int(left.value) - int(right.value)
        days = abs(length) // DAY_MICROSECONDS
        return _interval(0, length, days if length >= 0 else -days)
    if left.kind in TIMES:
        return _shifted(left, right, -1)
    if left.kind == "interval":
        return _add(left, _negative(right))
    return _arithmetic(operator.sub, left, right)


def _shifted(time: Constant, by: Constant, sign: int) -> Constant:
    at = int(time.value)
    if by.kind != "interval":
        days = _int32(by) if time.kind == DATE else _unknown()
        return _time(DATE, at + sign * days * DAY_MICROSECONDS)
    months, length = sign * by.months, sign * int(by.value)
    moved = _months_later(at, months) + length
    if months and time.kind == TIMESTAMPTZ:
        # With a time zone, the order in which DuckDB adds the parts depends on their signs.
        days = sign * by.days * DAY_MICROSECONDS
        for first in (days, length - days, length):
            if moved != _months_later(at + first, months) + length - first:
                _unknown()
    return _time(TIMESTAMP if time.kind == DATE else time.kind, moved)


def _months_later(at: int, months: int) -> int:
    """Add `months` to the instant `at`. If that day does not exist, use the month's last day."""
    if not months:
        return at
    day = calendar_day(at)
    year, month = divmod(day.year * 12 + day.month - 1 + months, 12)
    moved = date(year, month + 1, min(day.day, calendar.monthrange(year, month + 1)[1]))
    return microseconds_of(moved) + at % DAY_MICROSECONDS


def _multiply(left: Constant, right: Constant) -> Constant:
    if right.kind == "interval":
        left, right = right, left
    if left.kind != "interval":
        return _arithmetic(operator.mul, left, right)
    return _times(left, _whole(right))


def _division(function: Callable[[int, int], int], left: Constant, right: Constant) -> Constant:
    """Compute `//` or `%`, for the operands on which Python and DuckDB agree."""
    is_natural = _of(_INTEGERS, left) >= 0 and _of(_INTEGERS, right) > 0
    return _arithmetic(function, left, right) if is_natural else _unknown()


def _divide(left: Constant, right: Constant) -> Constant:
    return _double(_to_double(left) / _to_double(right))


def _to_double(number: Constant) -> float:
    return float(number.value if number.kind == "double" else _whole(number))


def _floor(number: Constant) -> Constant:
    return _double(float(math.floor(_of({"double", "integer"}, number))))


def _concatenate(*operands: Constant) -> Constant:
    return Constant("text", "".join([f"{_as_text(one).value}" for one in operands]))


def _on_ascii(function: Callable[..., str], *operands: Constant) -> Constant:
    """Apply a string function. Python and DuckDB have other rules for other characters."""
    strings = [_of(_STRINGS, one) for one in operands]
    return Constant("text", function(*strings)) if "".join(strings).isascii() else _unknown()


def _unless_equal(value: Constant, other: Constant) -> Constant:
    """Compute `nullif`."""
    is_integer = value.kind == other.kind == "integer"
    result = value if is_integer else _on_ascii(lambda text, _: text, value, other)
    return _null(result) if value.value == other.value else result


def _replace(old: str, new: str, text: Constant) -> Constant:
    return _on_ascii(lambda value: value.replace(old, new), text)


def _unmatched(pattern: str, text: Constant) -> Constant:
    """Compute `regexp_replace` if `pattern` is a sequence of `_ATOM`s that `text` does not match.

    The search follows all candidates at once, because backtracking can take exponential time.
    """
    value = _of(_STRINGS, text)
    is_short = max(len(pattern), len(value)) <= _MAX_SEARCHED
    atoms = _ATOM.findall(pattern) if is_short and value.isascii() and value.isprintable() else ()
    if not 0 < len(atoms) <= _MAX_ATOMS or "".join(atoms) != _GROUP.sub(r"\1", pattern):
        _unknown()
    ends = {*range(len(value) + 1)}
    for atom in atoms:
        least = 0 if atom[-1] in "$^?*" else 1
        matches = map(partial(re.compile(atom).match, value), ends)
        ends = {end for one in matches if one for end in range(one.start() + least, one.end() + 1)}
    return _unknown() if ends else Constant("text", value)


def _left(text: Constant, length: Constant) -> Constant:
    return _on_ascii(lambda value: value[: _int32(length)], text)


def _compare(function: Callable[[Any, Any], bool], left: Constant, right: Constant) -> Constant:
    if left.kind in _STRINGS:
        return _boolean(function(left.value, _of(_STRINGS, right)))
    if left.kind == right.kind == "boolean":
        return _boolean(function(left.value, right.value))
    if left.kind in TIMES:
        return _boolean(function(int(left.value), _of(TIMES, right)))
    pair = _whole(left), _whole(right)
    is_exact = left.kind == right.kind == "integer" or max(map(abs, pair)) < 2**53
    return _boolean(function(*pair)) if is_exact else _unknown()


def _between(value: Constant, low: Constant, high: Constant) -> Constant:
    return _logical(min, _compare(operator.ge, value, low), _compare(operator.le, value, high))


def _logical(function: Callable[..., int], *operands: Constant) -> Constant:
    return _boolean(bool(function(*[_of({"boolean"}, one) for one in operands])))


def _unified(options: Sequence[Constant]) -> list[Constant]:
    """Convert the possible results of CASE or COALESCE to their common type."""
    typed = [
        one.like or _unknown() if isinstance(one, _Opaque) else one
        for one in options
        if one is not NULL
    ]
    kinds, bits = {one.kind for one in typed}, {one.bits for one in typed}
    convert: Callable[[Constant], Constant]
    # A string that meets NULL or another string before it meets a time becomes a VARCHAR.
    untyped = sum(one is NULL or one.kind == "string" for one in options)
    if kinds & TIMES and kinds <= (TIMES if untyped > 1 else {*TIMES, "string"}):
        convert = partial(_as_time, max(kinds & TIMES, key=(DATE, TIMESTAMP, TIMESTAMPTZ).index))
    elif kinds and kinds <= _STRINGS:
        convert = _as_text
    elif kinds == {"interval"}:
        convert = partial(_interval_of, "")
    elif kinds == _INTEGERS and min(bits) >= 32:
        convert = partial(_as_integer, max(bits))
    else:
        _unknown()
    return [_null(convert(typed[0])) if _is_null(one) else convert(one) for one in options]


def _case(*operands: Constant) -> Constant:
    """Compute a CASE. The operands are pairs of a condition and a result, and then the default."""
    *results, default = _unified([*operands[1::2], operands[-1]])
    truths = [one is not NULL and _of({"boolean"}, one) for one in operands[:-1:2]]
    return next(compress(results, truths), default)


def _simple_case(subject: Constant, *operands: Constant) -> Constant:
    """Compute a CASE that compares `subject` with the first operand of each pair."""
    parts = [*operands]
    parts[:-1:2] = [_compare(operator.eq, subject, one) for one in operands[:-1:2]]
    return _case(*parts)


def _choice(function: Callable[[list[Constant]], Constant], *operands: Constant) -> Constant:
    options = _unified(operands)
    present = [one for one in options if not _is_null(one)]
    if function in {min, max} and any(one.kind in {"interval", "opaque"} for one in present):
        _unknown()
    return function(present) if present else options[0]


# Functions


def _date_trunc(unit: str, time: Constant) -> Constant:
    unit = unit.lower().removesuffix("s")
    at = truncated(_of(TIMES, time), unit) if unit in UNITS else _unknown()
    return _time(TIMESTAMP if time.kind == DATE else time.kind, at)


def _date_part(part: str, time: Constant) -> Constant:
    at, part = _of(TIMES, time), part.lower()
    if part == "epoch":  # With a time zone, DuckDB converts the milliseconds separately.
        rest = at % 1000 if time.kind == TIMESTAMPTZ else 0
        is_known = at % SECOND == 0 or 0 < at < 2**53
        return _double((at - rest) / SECOND + rest / SECOND) if is_known else _unknown()
    return _integer(_PARTS.get(part, _unknown)(datetime_of(at)))


def _in_zone(zone: str, time: Constant) -> Constant:
    """Convert to or from UTC. Any other zone needs its rules; see `_converted`."""
    at = _of(TIMES, time) if zone.upper() == "UTC" else _unknown()
    return Constant(TIMESTAMP if time.kind == TIMESTAMPTZ else TIMESTAMPTZ, at)


def _converted(rules: ZoneRules, time: Constant) -> Constant:
    if time.kind == TIMESTAMPTZ:
        return Constant(TIMESTAMP, rules.local_time(int(time.value)))
    return Constant(TIMESTAMPTZ, rules.instant(_of({TIMESTAMP}, time)))


def _strptime(pattern: str, text: Constant) -> Constant:
    """Parse a time in which every field has its full number of digits."""
    value, at = _of(_STRINGS, text), 0
    fields = dict.fromkeys("mdHMSf", 0) | {"m": 1, "d": 1}
    for number, piece in enumerate(pattern.split("%")):
        code, rest = (piece[:1], piece[1:]) if number else ("", piece)
        if number:
            width = _FIELD_WIDTHS.get(code) or _unknown()
            digits, at = value[at : at + width], at + width
            is_valid = len(digits) == width and digits.isdigit() and pattern.count(f"%{code}") == 1
            fields[code] = int(digits) if is_valid and digits.isascii() else _unknown()
        at += len(rest) if value.startswith(rest, at) else _unknown()
    if at != len(value) or "Y" not in fields:
        _unknown()
    time = datetime(*[fields[code] for code in _FIELD_WIDTHS])  # type: ignore[arg-type] # noqa: DTZ001
    return _time(TIMESTAMP, instant_of(time))


def _make_date(*fields: Constant) -> Constant:
    return Constant(DATE, microseconds_of(date(*[_of(_INTEGERS, one) for one in fields])))


def _make_timestamp(kind: str, *fields: Constant) -> Constant:
    year, month, day, hour, minute = (_of(_INTEGERS, one) for one in fields[:5])
    start = instant_of(datetime(year, month, day, hour, minute))  # noqa: DTZ001
    rest = _whole(fields[5], SECOND)
    return (
        _time(kind, start + rest) if 0 <= rest < 60 * SECOND and not rest % SECOND else _unknown()
    )


def _last_day(time: Constant) -> Constant:
    day = calendar_day(_of(TIMES, time))
    last = day.replace(day=calendar.monthrange(day.year, day.month)[1])
    return Constant(DATE, microseconds_of(last))


def _strftime(pattern: str, time: Constant) -> Constant:
    at = datetime_of(_of(TIMES, time))
    codes = {code[:1] for code in pattern.split("%")[1:]}
    is_known = at.year >= 1000 and codes and codes <= _FIELD_WIDTHS.keys()
    return Constant("text", at.strftime(pattern)) if is_known and pattern.isascii() else _unknown()


def _time_bucket(width: Constant, time: Constant) -> Constant:
    """Compute `time_bucket` for a width that divides a day."""
    length, at = _of({"interval"}, width), _of({TIMESTAMP, TIMESTAMPTZ}, time)
    is_plain = not width.months and width.days * DAY_MICROSECONDS in {0, length}
    is_known = is_plain and length > 0 and not DAY_MICROSECONDS % length
    return _time(time.kind, at - at % length) if is_known else _unknown()


def _from_unix_time(kind: str, unit: int, kinds: Container[str], count: Constant) -> Constant:
    return _time(kind, _whole(count, unit)) if count.kind in kinds else _unknown()


def _epoch_ms(value: Constant) -> Constant:
    if value.kind in TIMES and int(value.value) >= 0:
        return _integer((int(value.value) + 500) // 1000)
    return _from_unix_time(TIMESTAMP, 1000, _INTEGERS, value)


def _to_interval(unit: str, count: Constant) -> Constant:
    return _interval_of(unit, count) if count.kind == "integer" else _unknown()


def _round(number: Constant) -> Constant:
    whole = _whole(number)
    return _decimal(Decimal(whole)) if number.kind == "decimal" else number


def _is_finite(is_wanted: bool, time: Constant) -> Constant:
    return _boolean(is_wanted) if time.kind in TIMES else _unknown()


_EXAMPLES: Final = ("2000-01-01", "1", "1 day")
"""A string for each type that `_unified` supports."""
_FIELD_WIDTHS: Final = {"Y": 4, "m": 2, "d": 2, "H": 2, "M": 2, "S": 2, "f": 6}
_PARTS: Final[dict[str, Callable[[datetime], int]]] = {
    **{part: operator.attrgetter(part) for part in ("year", "month", "day", "hour", "minute")},
    "quarter": lambda time: (time.month + 2) // 3,
    "dow": lambda time: time.isoweekday() % 7,
    "isodow": datetime.isoweekday,
    "isoyear": lambda time: time.isocalendar().year,
    "week": lambda time: time.isocalendar().week,
    "yearweek": lambda time: 100 * time.isocalendar().year + time.isocalendar().week,
}
_CASTS: Final[dict[exp.DType, Callable[[Constant], Constant]]] = {
    exp.DType.DATE: partial(_as_time, DATE),
    **dict.fromkeys(TIMESTAMP_TYPES, partial(_as_time, TIMESTAMP)),
    exp.DType.TIMESTAMPTZ: partial(_as_time, TIMESTAMPTZ),
    exp.DType.TIME: _as_time_of_day,
    exp.DType.INTERVAL: partial(_interval_of, ""),
    exp.DType.TINYINT: partial(_as_integer, 8),
    exp.DType.SMALLINT: partial(_as_integer, 16),
    exp.DType.INT: partial(_as_integer, 32),
    exp.DType.BIGINT: partial(_as_integer, 64),
    exp.DType.DOUBLE: _as_double,
    exp.DType.BOOLEAN: lambda value: _boolean(_of({"boolean"}, value)),
    **dict.fromkeys([exp.DType.VARCHAR, exp.DType.TEXT], _as_text),
    exp.DType.UUID: _unknown,
}
_CHOICES: Final[dict[type[exp.Expr], Callable[[list[Constant]], Constant]]] = {
    exp.Coalesce: operator.itemgetter(0),
    exp.Greatest: max,
    exp.Least: min,
}
_OPERATORS: Final[dict[tuple[type[exp.Expr], int], Callable[..., Constant]]] = {
    (exp.Paren, 1): lambda value: value if value.kind in _NUMBERS else _unknown(),  # unary plus
    (exp.Neg, 1): _negative,
    (exp.Add, 2): _add,
    (exp.Sub, 2): _subtract,
    (exp.Mul, 2): _multiply,
    (exp.Div, 2): _divide,
    (exp.IntDiv, 2): partial(_division, operator.floordiv),
    (exp.Mod, 2): partial(_division, operator.mod),
    (exp.DPipe, 2): _concatenate,
    (exp.EQ, 2): partial(_compare, operator.eq),
    (exp.NEQ, 2): partial(_compare, operator.ne),
    (exp.LT, 2): partial(_compare, operator.lt),
    (exp.LTE, 2): partial(_compare, operator.le),
    (exp.GT, 2): partial(_compare, operator.gt),
    (exp.GTE, 2): partial(_compare, operator.ge),
    (exp.Between, 3): _between,
    (exp.And, 2): partial(_logical, min),
    (exp.Or, 2): partial(_logical, max),
    (exp.Not, 1): partial(_logical, operator.not_),
    (exp.If, 3): _case,
    (exp.DayOfWeek, 1): partial(_date_part, "dow"),
    (exp.DayOfWeekIso, 1): partial(_date_part, "isodow"),
}
"""The operations by node type and number of operands."""
_FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Constant]]] = {
    **{(part, 1): partial(_date_part, part) for part in (*_PARTS, "epoch")},
    **{(f"to_{unit}s", 1): partial(_to_interval, unit) for unit in UNITS},
    ("date", 1): partial(_as_time, DATE),
    ("date_add", 2): lambda time, by: _shifted(time, by, 1) if time.kind in TIMES else _unknown(),
    ("epoch_us", 1): lambda x: _unknown() if x.months else _integer(_of({*TIMES, "interval"}, x)),
    ("round", 1): _round,
    ("isfinite", 1): partial(_is_finite, True),
    ("isinf", 1): partial(_is_finite, False),
    ("last_day", 1): _last_day,
    ("make_date", 3): _make_date,
    ("make_timestamp", 6): partial(_make_timestamp, TIMESTAMP),
    ("make_timestamptz", 6): partial(_make_timestamp, TIMESTAMPTZ),
    ("to_timestamp", 1): partial(_from_unix_time, TIMESTAMPTZ, SECOND, _NUMBERS),
    ("epoch_ms", 1): _epoch_ms,
    ("epoch_ns", 1): lambda time: _integer(1000 * _of(TIMES, time)),
    ("make_timestamp", 1): partial(_from_unix_time, TIMESTAMP, 1, _INTEGERS),
    ("time_bucket", 2): _time_bucket,
    ("time_bucket", 3): _unknown,
    ("floor", 1): _floor,
    **{(name, 1): partial(_on_ascii, str.lower) for name in names_of("lower")},
    **{(name, 1): partial(_on_ascii, str.upper) for name in names_of("upper")},
    **dict.fromkeys([("trim", 1), ("trim", 2)], _unknown),
    ("left", 2): _left,
    ("nullif", 2): _unless_equal,
    **{("concat", count): _concatenate for count in range(2, 7)},
}
"""The functions by name and number of arguments."""
_WITH_WORD: Final[dict[str, Callable[[str, Constant], Constant]]] = {
    **dict.fromkeys(TRUNCATIONS, _date_trunc),
    **dict.fromkeys(EXTRACTIONS, _date_part),
    **dict.fromkeys(["timezone", "attimezone"], _in_zone),
    **dict.fromkeys(["strptime", "try_strptime"], _strptime),
    "strftime": _strftime,
}


# Comparing with columns


def ranges_for(kind: str, scale: int, constants: Sequence[Constant]) -> list[Range] | None:
    """Convert `constants` to ranges that can be compared with a column's minimum and maximum.

    `kind` and `scale` describe the column's type; see `kind_of`. Each range is normally a single
    value. It is wider if DuckDB may round the constant. Return None if DuckDB's rules for this
    comparison are not known.
    """
    if not constants:
        return []
    try:
        if kind in {"integer", "wide", "decimal", "float", "double"}:
            return _numbers(kind, scale, constants)
        if kind == "boolean":
            return _plain(constants, {"boolean"})
        # ENUM and UUID columns have no usable bounds, but they can be distribution keys.
        if kind in {"text", "enum"}:
            return _plain(constants, {"string", "text"})
        if kind == "uuid":
            are_plain = all(_UUID.fullmatch(str(one.value)) for one in constants)
            return _plain(constants, {"string", "text", "uuid"}) if are_plain else None
        return _instants(kind, constants)
    except ValueError, OverflowError:
        return None


def _plain(constants: Sequence[Constant], kinds: set[str]) -> list[Range] | None:
    ranges = [(one.value, one.value) for one in constants if one.kind in kinds]
    return ranges if len(ranges) == len(constants) else None


def _numbers(kind: str, scale: int, constants: Sequence[Constant]) -> list[Range] | None:
    kinds = {constant.kind for constant in constants}
    if kinds == {"string"}:
        return _numbers_of_strings(kind, scale, constants)
    if kind == "integer" and _compare_exactly(kinds, constants):
        return [(one.value, one.value) for one in constants]
    if not kinds <= {"integer", "decimal", "double"}:
        return None
    is_inexact = (
        kind == "double"
        or "double" in kinds
        or (kind == "wide" and "decimal" in kinds)
        or (kind == "decimal" and any(_scale(c.value) > scale for c in constants))
    )
    return [_number(kind, c.value, is_inexact=is_inexact) for c in constants]


def _compare_exactly(kinds: set[str], constants: Sequence[Constant]) -> bool:
    """Return whether no conversion changes the order of an integer and one of `constants`."""
    return kinds <= {"integer", "decimal", _WIDE} or (
        kinds <= {"integer", "double"} and all(abs(float(one.value)) < 2**53 for one in constants)
    )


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
        return (value, value)
    number = float(value)
    if not math.isfinite(number):
        raise OverflowError
    slack = abs(number) * (_FLOAT_SLACK if kind == "float" else _DOUBLE_SLACK)
    least = 1e-44 if kind == "float" else 1e-323
    return (number - slack - least, number + slack + least)


_INSTANT_SLACK: Final = {
    "date": 0,
    "truncated": 0,
    "timestamp": 0,
    "timestamp_ns": 2,
    "timestamptz": 0,
}


def _instants(kind: str, constants: Sequence[Constant]) -> list[Range] | None:
    slack = _INSTANT_SLACK.get(kind)
    if slack is None:
        return None
    ranges: list[Range] = []
    for constant in constants:
        at: int | None = None
        if constant.kind == "string":
            at = instant(str(constant.value), has_zone=kind == TIMESTAMPTZ)
            if at and at % DAY_MICROSECONDS and kind in {DATE, "truncated"}:
                return None  # Whether DuckDB drops the time of day depends on the operand.
        elif constant.kind in TIMES:
            at = int(constant.value)
        if at is None:
            return None
        ranges.append((at - slack, at + slack))
    return ranges
