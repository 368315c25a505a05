"""Proves that an expression on a time column is constant within each bucket of a rollup.

In a rollup, the time column keeps its name but holds the start of each bucket. An expression that
is constant within a bucket gives the same result on the rollup, so it needs no rewrite. An example
is `year(ts)` with monthly buckets.

The proof evaluates the expression for an arbitrary bucket. Each subexpression is classified as
constant, advancing or unknown. An advancing value, such as `ts` itself, increases with the row's
time in a known way. Rounding it down to a multiple of the bucket's length gives a value that is
constant within the bucket. These rules cover any combination of shifts, time zones and arithmetic
on Unix times. The timestamps `infinity` and `-infinity` have buckets of their own, so the proof
considers only finite times. The column can itself be a Unix time.

Executors run in UTC, so a cast between TIMESTAMP and TIMESTAMP WITH TIME ZONE changes nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from fractions import Fraction
from itertools import permutations
from typing import Final, Literal

from sqlglot import exp

from accel_dask.model.datasets.time_grains import GRAIN_SECONDS, GRAINS, UNIFORM_GRAINS, serves
from accel_dask.query_planner.rollup.boundaries import bucket_start, starts_bucket
from accel_dask.query_planner.rollup.zones import is_zone_aligned
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.known_values import assumed
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE_TYPES,
    DAY_MICROSECONDS,
    ORDERED_FORMATS,
    SECOND,
    TIME_TYPES,
    TIMES,
    UNITS,
    Constant,
    constant_of,
    conversion_of,
    instant,
    is_in_calendar,
    is_plain_type,
    unix_conversion_of,
)
from accel_dask.sql.functions.table import EXTRACTIONS, TRUNCATIONS, names_of
from accel_dask.sql.nodes import has_only
from accel_dask.sql.rewrites.monotonic import Inverter
from accel_dask.sql.rewrites.time_ranges import time_text
from accel_dask.sql.time_zones import zone_names
from accel_dask.sql.tree import called
from accel_dask.sql.types import BIGINT, DOUBLE, NATIVE_TIMES, TIMESTAMP, TIMESTAMPTZ, Kind, Type

_TRUNCATED: Final = {
    **{grain: grain for grain in GRAINS},
    **dict.fromkeys(["decade", "century", "millennium"], "year"),
}
_DIFFERENCES: Final = {**_TRUNCATED, "week": "day", "quarter": "month"}
"""The grain that each unit of `date_diff` needs.

It counts weeks as seven days from any weekday, and its quarters are shifted in negative years.
"""
_PARTS: Final = {
    "minute": "minute",
    "hour": "hour",
    **dict.fromkeys([*names_of("day", "dayofweek", "isodow"), "dow"], "day"),
    **dict.fromkeys(["doy", "dayofyear", "dayname", "date"], "day"),
    **dict.fromkeys(names_of("week", "yearweek", "isoyear"), "week"),
    **dict.fromkeys(["month", "monthname", "last_day"], "month"),
    "quarter": "quarter",
    **dict.fromkeys(["year", "decade", "century", "millennium"], "year"),
}
"""Maps each date part or function to the coarsest grain that is sufficient to compute it.

For example, the day of the week can be computed from daily buckets, but not from monthly ones.
"""
_FORMATS: Final = {
    **dict.fromkeys("Yy", "year"),
    **dict.fromkeys("mbB", "month"),
    **dict.fromkeys("GV", "week"),
    **dict.fromkeys("djaAwuUW", "day"),
    **dict.fromkeys("HIp", "hour"),
    "M": "minute",
}
"""The grain that each strftime code needs. For example, `%m` needs only the month."""
_EXACT_IN_DOUBLE: Final = 4_102_444_800 * SECOND
"""The start of the year 2100, in microseconds since 1970.

For earlier times, the rounding errors of two DOUBLE divisions cannot move a time to another bucket.
"""
_BUCKET_ORIGIN: Final = 10_959 * DAY_MICROSECONDS
"""2000-01-03, from which `time_bucket` counts by default."""
_MINUTE: Final = 60 * SECOND
_SMALL: Final = 2**15
"""A whole number below this limit, such as a minute, keeps its value in a cast."""
_SMALLINT: Final = Type.of("SMALLINT")
_NANOSECOND: Final = Fraction(1, 1000)
ERA: Final = 1461 * DAY_MICROSECONDS
"""Times are rounded to this length, so that one proof serves many statements."""

TimeRange = tuple[int, int]
"""The earliest and the latest time, in microseconds since 1970."""


@dataclass(frozen=True, slots=True)
class _Constant:
    """A value that is the same for all rows of a bucket."""

    number: int | None = None
    """The value, if it is a known whole number or boolean."""
    is_integer: bool = False
    """Whether the value has an integer type, so that arithmetic with it is exact."""


@dataclass(frozen=True, slots=True)
class _Advancing:
    """A value that equals the row's time plus a constant offset.

    The offset is a whole number of buckets, such as three days if each bucket is one day long.
    """

    form: Literal["time", "integer", "double", "interval"]
    """The type of the value.

    If the type is `interval`, the value's offset from the row's time can be any constant. It need
    not be a whole number of buckets.
    """
    range: TimeRange | None
    """The bounds of the value in all buckets, or None if they are unknown."""
    unit: int | Fraction = 1
    """If the value is a number, the length of its unit in microseconds."""
    step: int | Fraction = 0
    """If the time was rounded down, the length to which. It divides the length of a bucket."""
    roundings: int = 0
    """The number of inexact divisions that led to a DOUBLE."""

    @property
    def is_precise(self) -> bool:
        """Whether rounding errors of a DOUBLE cannot move the value to another bucket."""
        return self.range is not None and max(map(abs, self.range)) < _EXACT_IN_DOUBLE


@dataclass(frozen=True, slots=True)
class _Congruent:
    """An integer that differs from an advancing one by a multiple of `modulus`.

    An example is `epoch_us(ts) % modulus`, which is negative before 1970.
    """

    modulus: int
    lowest: int


_Value = _Constant | _Advancing | _Congruent | None
_CONSTANT: Final = _Constant()


class BucketProof:
    """Analyzes the expressions of one SELECT for one time column and one grain."""

    def __init__(
        self,
        grain: str,
        names: Names,
        is_column: Callable[[exp.Column], bool],
        times: TimeRange | None,
        ticks: int,
    ) -> None:
        """Create the analyzer.

        `is_column` tests whether a column reference refers to the time column. `times` is the range
        of the time column's values, or None if the range is unknown. `ticks` is the unit of a
        column of Unix times, and 0 for another column.
        """
        self._grain = grain
        self._length = GRAIN_SECONDS[grain] * SECOND
        self._names = names
        self._is_column = is_column
        self._time = _Advancing("time", _widened(times, self._length))
        if ticks:
            self._time = replace(self._time, form="integer", unit=Fraction(SECOND, ticks))
        self._values: dict[int, _Value] = {}

    def covers(self, column: exp.Column) -> bool:
        """Return whether `column` is inside an expression that is constant within each bucket."""
        node = column.parent
        while node is not None and not isinstance(node, exp.Query):
            if isinstance(self._of(node), _Constant):
                return True
            node = node.parent
        return False

    def _of(self, node: exp.Expr) -> _Value:
        if id(node) not in self._values:
            unix = unix_conversion_of(node) or _since_epoch(node)
            time = unix and _from_unix_time(unix[0], self._of(unix[1]))
            self._values[id(node)] = time or self._evaluate(node)
        return self._values[id(node)]

    def _evaluate(self, node: exp.Expr) -> _Value:
        match node:
            case exp.Column():
                return self._time if self._is_column(node) else _CONSTANT
            case exp.Query() | exp.DataType() | exp.Identifier() | exp.Var():
                return _CONSTANT  # the caller has checked that subqueries are not correlated
            case exp.Paren():
                return self._of(node.this)
            case exp.Is() if isinstance(node.expression, exp.Null) and self._of(node.this):
                return _CONSTANT
            case exp.Case() if has_only(node, "ifs", "default"):
                return self._case(node)
        values = [self._of(child) for child in node.iter_expressions()]
        if all(isinstance(value, _Constant) for value in values):
            return self._folded(node)
        if any(isinstance(value, _Congruent) for value in values):
            return _congruence(node, *values)
        is_known = None not in values
        return self._apply(node) if is_known else self._prefix(node) or self._time_of_day_test(node)

    def _apply(self, node: exp.Expr) -> _Value:
        """Evaluate an operator or function call that has an `_Advancing` operand."""
        match node:
            case exp.Cast() if has_only(node, "this", "to", "safe"):
                return self._cast(self._of(node.this), node.to)
            case exp.Add() | exp.Sub():
                return self._sum(node)
            case exp.Mul() | exp.Div() | exp.IntDiv() | exp.Mod():
                return self._product(node)
            case exp.Between() | exp.LT() | exp.LTE() | exp.GT() | exp.GTE():
                return self._range_test(node)
            case exp.Coalesce():
                return self._coalesce(node)
            case _ if conversion := conversion_of(node):
                return self._in_zone(conversion[0], self._of(conversion[1]))
            case exp.DateBin():
                return self._time_bucket(node)
            case _:
                return self._call(node)

    def _is_multiple(self, microseconds: int | Fraction) -> bool:
        return self._grain in UNIFORM_GRAINS and microseconds % self._length == 0

    def _rounded(self, grain: str | None) -> _Value:
        """Evaluate a time function whose result depends only on the time truncated to `grain`."""
        return _CONSTANT if grain and serves(self._grain, grain) else None

    # Functions

    def _call(self, node: exp.Expr) -> _Value:
        name, arguments = called(node), list(node.iter_expressions())
        word = node.args.get("unit") or arguments[0]
        unit = word.name.lower() if word.is_string or isinstance(word, exp.Var) else ""
        if isinstance(node, exp.DayOfWeek):  # also the node of `extract(dow FROM ...)`
            name = "dow"
        value, *others = (one for one in map(self._of, arguments) if isinstance(one, _Advancing))
        if name in names_of("date_diff") and value.form == "time" and not others:
            return self._rounded(_DIFFERENCES.get(unit))
        if others or len(arguments) > 2:
            return None
        if len(arguments) == 1:
            return (self._of_time if value.form == "time" else self._of_number)(name, value)
        if value.form != "time":
            return None
        if name in TRUNCATIONS:
            return self._rounded(_TRUNCATED.get(unit))
        if name in EXTRACTIONS and unit in {*_PARTS, "epoch"}:
            return self._of_time(unit, value)
        if name == "strftime" and arguments[1].is_string:
            codes = re.findall(r"%(.?)", arguments[1].name.replace("%%", ""))
            return _CONSTANT if all(self._rounded(_FORMATS.get(c)) for c in codes) else None
        return None

    def _prefix(self, node: exp.Expr) -> _Value:
        """Evaluate a prefix of a time's text, such as `left(ts::text, 10)`."""
        is_prefix = isinstance(node, exp.Left | exp.Substring)
        text = time_text(node, Inverter(self._names, None)) if is_prefix else None
        if text is None or text.guards or not isinstance(time := self._of(text.time), _Advancing):
            return None
        # strftime can write a negative year with fewer characters, so that more fields fit.
        is_padded = time.range is not None and is_in_calendar(time.range[0])
        return self._rounded(_TRUNCATED.get(ORDERED_FORMATS[text.pattern])) if is_padded else None

    def _of_number(self, name: str, number: _Advancing) -> _Value:
        if name == "floor" and number.form == "double":
            return self._floor(number) if number.is_precise else None
        is_interval = (name, number.form, number.unit) == ("to_microseconds", "integer", 1)
        return _Advancing("interval", None, step=number.step) if is_interval else None

    def _floor(self, number: _Advancing) -> _Value:
        """Evaluate the rounding of a number down to a whole number of its unit."""
        if self._is_multiple(number.unit):
            return _CONSTANT
        if SECOND % number.unit or (number.step and number.unit % number.step):
            return None
        return replace(number, step=number.unit, roundings=0)

    def _of_time(self, name: str, time: _Advancing) -> _Value:
        if name in {"isinf", "isfinite"}:
            return _Constant(int(name == "isfinite"))
        if name == "epoch":
            return replace(time, form="double", unit=SECOND, roundings=1)
        if name == "epoch_us":
            return replace(time, form="integer")
        if name == "minute" and self._grain != "minute" and serves(self._grain, "hour"):
            return _Advancing("integer", (0, 60 * _MINUTE), unit=_MINUTE, step=_MINUTE)
        return self._rounded(_PARTS.get(name))

    def _cast(self, value: _Value, to: exp.DataType) -> _Value:
        if not isinstance(value, _Advancing) or value.form == "interval":
            return None
        if value.form == "time":
            if is_plain_type(to, DATE_TYPES):
                return self._rounded("day")
            return value if is_plain_type(to, TIME_TYPES) else None
        bounds = None if value.roundings else _bounds(value)
        is_small = bounds is not None and max(map(abs, bounds)) < _SMALL
        # Like a DOUBLE, a DECIMAL has no integer division, and its quotient is a DOUBLE.
        is_decimal = (kind := declared_type(to)).kind is Kind.DECIMAL and kind.includes(_SMALLINT)
        if to.this is exp.DType.DOUBLE or (is_small and is_decimal):
            return _as_double(value)
        if is_small and is_plain_type(to, {exp.DType.INT}):
            return replace(value, form="integer")
        return value if to.this is exp.DType.BIGINT and value.form == "integer" else None

    def _in_zone(self, zone: str, time: _Value) -> _Value:
        """Evaluate a conversion to or from the local time of `zone`."""
        if not isinstance(time, _Advancing) or time.form != "time":
            return None
        if zone.upper() == "UTC":
            return time
        times = _widened(time.range, DAY_MICROSECONDS)
        # Python's and DuckDB's time zone rules can differ by an hour. That difference matters only
        # for buckets of a day or longer.
        if times is None or not serves(self._grain, "hour"):
            return None
        seconds, first, last = (one // SECOND for one in (self._length, *times))
        is_aligned = is_zone_aligned(zone, seconds, first, last)
        return replace(time, range=times) if is_aligned else None

    def _time_bucket(self, node: exp.DateBin) -> _Value:
        time, width = self._of(node.expression), _interval(node.this)
        if node.this.is_string:
            width = _interval(exp.cast(node.this, "INTERVAL"))
        if not isinstance(time, _Advancing) or time.form != "time" or width is None:
            return None
        if called(node) != "time_bucket" or not has_only(node, "this", "expression", "unit"):
            return None
        months, length = width
        origin = node.args.get("unit")
        if isinstance(origin, exp.Var):  # A string is a time zone, which sqlglot has capitalized.
            if origin.name != "UTC" and not self._has_local_buckets(origin.name, time):
                return None
            origin = None
        if months:
            return self._rounded("month") if origin is None and not length else None
        # The default origin is a midnight.
        is_aligned = self._is_multiple(length) and (
            origin is None or assumed(self._names.parsed, origin, starts_bucket, self._grain)
        )
        return _CONSTANT if is_aligned else None

    def _has_local_buckets(self, name: str, time: _Advancing) -> bool:
        """Return whether the local times from which `time_bucket` counts all start a bucket.

        Hours are counted from the origin, so the zone's offset at that time matters too. Before the
        origin, DuckDB can split an hour if a clock change skips the next midnight.
        """
        zone = next((one for one in zone_names() if one.upper() == name), "")
        origin = replace(time, range=(_BUCKET_ORIGIN, _BUCKET_ORIGIN))
        is_later = time.range is not None and time.range[0] > _BUCKET_ORIGIN + DAY_MICROSECONDS
        return is_later and all(self._in_zone(zone, one) for one in (time, origin))

    # Arithmetic

    def _folded(self, node: exp.Expr) -> _Constant:
        """Evaluate a node whose operands are all constant within a bucket.

        The result is then constant too. Its exact value matters in divisors and CASE conditions. A
        number is unknown if it depends on a parameter, because the proof must hold for all values.
        """
        numbers = [self._number(one).number for one in node.iter_expressions()]
        if isinstance(node, exp.And | exp.Or):
            truths = {None if number is None else bool(number) for number in numbers}
            if (deciding := isinstance(node, exp.Or)) in truths:
                return _Constant(int(deciding))
            return _CONSTANT if None in truths else _Constant(int(not deciding))
        if isinstance(node, exp.Not) and numbers[0] is not None:
            return _Constant(int(not numbers[0]))
        is_cast = isinstance(node, exp.Cast) and node.to.this in {exp.DType.INT, exp.DType.BIGINT}
        if is_cast and numbers[0] in {0, 1}:  # such as the result of a comparison
            return _Constant(numbers[0], is_integer=True)
        known = None if node.is_string else constant_of(node)
        if known is None and called(node) in {"isinf", "isfinite"}:
            known = assumed(self._names.parsed, node, _truth)
        if known is None or known.kind not in {"boolean", "integer", "decimal", "double"}:
            return _CONSTANT
        number = int(known.value)
        is_exact = number == known.value and (known.kind == "integer" or abs(number) < 10**15)
        return _Constant(number, known.kind == "integer") if is_exact else _CONSTANT

    def _number(self, node: exp.Expr) -> _Constant:
        value = self._of(node)
        return value if isinstance(value, _Constant) else _CONSTANT

    def _sum(self, node: exp.Add | exp.Sub) -> _Value:
        left, right, operand = self._of(node.this), self._of(node.expression), node.expression
        if isinstance(node, exp.Add) and isinstance(left, _Constant):
            left, right, operand = right, left, node.this
        if not isinstance(left, _Advancing):
            return None
        if isinstance(right, _Advancing):  # both advance equally, so their difference does not
            is_exact = (left.form, right.form) in {("time", "interval"), ("integer", "integer")}
            is_exact &= (left.unit, left.step) == (right.unit, right.step)
            is_exact &= not any(map(self._keeps_nanoseconds, node.find_all(exp.Column)))
            return _CONSTANT if is_exact and isinstance(node, exp.Sub) else None
        if left.form == "integer":
            if shift := self._shift(operand, left.unit):
                low, high = shift if isinstance(node, exp.Add) else (-shift[1], -shift[0])
                times = left.range and (left.range[0] + low, left.range[1] + high)
                return replace(left, range=times)
        elif left.form == "time":
            if isinstance(node, exp.Sub) and self._names.type_of(operand) in {
                TIMESTAMP,
                TIMESTAMPTZ,
            }:
                return _Advancing("interval", None, step=left.step)
            return self._shifted(left, operand.unnest())
        return None

    def _keeps_nanoseconds(self, column: exp.Column) -> bool:
        """Return whether the time has digits that operations keep, round or drop as they choose."""
        is_cast = isinstance(cast := column.parent, exp.Cast) and is_plain_type(cast.to, TIME_TYPES)
        is_native = self._time.form == "integer" or self._names.type_of(column) in NATIVE_TIMES
        return self._is_column(column) and not (is_cast or is_native)

    def _shift(self, node: exp.Expr, unit: int | Fraction) -> TimeRange | None:
        """Return the bounds of a constant number of `unit`, if it is a whole number of buckets."""
        known = self._number(node)
        if known.number is not None:
            by = known.number * unit
            return (int(by), int(by)) if known.is_integer and self._is_multiple(by) else None
        is_uniform = self._grain in UNIFORM_GRAINS and unit == 1
        return (
            assumed(self._names.parsed, node, _whole_buckets, self._length) if is_uniform else None
        )

    def _shifted(self, time: _Advancing, interval: exp.Expr) -> _Value:
        """Evaluate `time` plus or minus the constant `interval`."""
        if (known := _interval(interval)) is not None:
            months, length = known
        else:
            unit = called(interval)[3:] if called(interval).startswith("to_") else ""
            if isinstance(interval, exp.Interval) and isinstance(interval.this, exp.Paren):
                unit = interval.text("unit").lower()
            months, length = self._factor(interval) or UNITS.get(unit.removesuffix("s"), (0, 0))
            if not months and length <= SECOND:
                return None  # only a number of seconds or less can have a fraction
            time = replace(time, range=None)  # any whole number of these units
        if not self._is_multiple(length):
            return None
        reach = abs(length) + abs(months) * 31 * DAY_MICROSECONDS
        return replace(time, range=_widened(time.range, reach))

    def _factor(self, node: exp.Expr) -> tuple[int, int] | None:
        """Return the `_interval` that `node` multiplies by an integer, if it is such a product."""
        operands = [*node.iter_expressions()] if isinstance(node, exp.Mul) else []
        for interval, factor in permutations(operands, 2):
            number = factor.unnest()
            if isinstance(number, exp.Cast) and declared_type(number.to) == DOUBLE:
                number = number.this
            if self._names.type_of(number).kind is Kind.INTEGER:
                return _interval(interval)
        return None

    def _product(self, node: exp.Binary) -> _Value:
        value, factor = self._of(node.this), self._number(node.expression)
        if not isinstance(value, _Advancing) or value.form in {"time", "interval"}:
            return None
        if factor.number is None or factor.number <= 0:
            return None
        if isinstance(node, exp.Div):
            return _quotient(value, factor.number)
        is_integer = value.form == "integer" and factor.is_integer
        if isinstance(node, exp.Mul):
            product = replace(value, unit=Fraction(value.unit, factor.number))
            is_whole = value.form == "double" and not value.roundings
            fits = product.unit >= (_NANOSECOND if is_integer else 1)
            return product if fits and (is_integer or is_whole) else None
        return self._divided(node, value, factor.number * value.unit) if is_integer else None

    def _divided(self, node: exp.Binary, value: _Advancing, length: int | Fraction) -> _Value:
        """Evaluate `//` or `%`, whose divisor stands for `length` microseconds."""
        # These operators round toward zero, which splits the buckets before 1970.
        is_positive = value.range is not None and value.range[0] >= 0
        if isinstance(node, exp.IntDiv):
            return self._floor(replace(value, unit=length)) if is_positive else None
        if not self._is_multiple(length):
            return None
        if is_positive:
            return replace(value, range=(0, int(length)))
        return _Congruent(int(length), -int(length)) if (value.unit, value.step) == (1, 0) else None

    # Conditional expressions

    def _range_test(self, node: exp.Expr) -> _Value:
        """Evaluate a comparison such as `x < 0`, where `x` is a number derived from the time.

        Return None unless the shard statistics prove that the result is the same for all rows.
        """
        if not has_only(node, "this", "expression", "low", "high"):
            return None
        if isinstance(node, exp.Between):
            low, high = node.args["low"], node.args["high"]
            outside = {self._is_less(node.this, low), self._is_less(high, node.this)}
            return None if None in outside else _Constant(int(True not in outside))
        sides = [node.this, node.expression]
        is_less = self._is_less(*sides if isinstance(node, exp.LT | exp.GTE) else sides[::-1])
        is_strict = isinstance(node, exp.LT | exp.GT)
        return None if is_less is None else _Constant(int(is_less == is_strict))

    def _time_of_day_test(self, node: exp.Expr) -> _Value:
        """Evaluate `ts::TIME >= x` or `ts::TIME < x`, which is constant if `x` starts a bucket."""
        if not isinstance(node, exp.LT | exp.LTE | exp.GT | exp.GTE):
            return None
        sides = [node.this.unnest(), node.expression.unnest()]
        left, right = sides if isinstance(node, exp.LT | exp.GTE) else sides[::-1]
        time = self._of(left.this) if _is_time_of_day(left) else None
        if getattr(time, "form", "") != "time" or self._grain not in UNIFORM_GRAINS:
            return None
        limit = right.this if _is_time_of_day(right) else right
        is_aligned = assumed(self._names.parsed, limit, _starts_bucket_of_day, self._grain)
        return _CONSTANT if is_aligned else None

    def _is_less(self, left: exp.Expr, right: exp.Expr) -> bool | None:
        """Return whether `left` is less than `right`, or None if that depends on the row."""
        first, second = _bounds(self._of(left)), _bounds(self._of(right))
        if first is None or second is None:
            return None
        return True if first[1] < second[0] else False if first[0] >= second[1] else None

    def _case(self, node: exp.Case) -> _Value:
        """Evaluate a CASE, ignoring the branches that apply only to infinite times."""
        reached: list[exp.Expr] = []
        for branch in node.args["ifs"]:
            truth = self._number(branch.this).number
            if truth is None:
                reached += (branch.this, branch.args["true"])
            elif truth:
                reached.append(branch.args["true"])
                break
        else:
            reached += filter(None, [node.args.get("default")])
        values = [self._of(one) for one in reached]
        if all(isinstance(value, _Constant) for value in values):
            return _CONSTANT
        # The ignored branches could change the type of a number, but not the value of a time.
        return values[0] if len(values) == 1 and getattr(values[0], "form", "") == "time" else None

    def _coalesce(self, node: exp.Coalesce) -> _Value:
        """Evaluate a COALESCE whose first operand is NULL only if the time is NULL or infinite.

        Such times have buckets of their own, so the other operands affect only the result's type.
        """
        value, kind = self._of(node.this), self._names.type_of(node)
        if not isinstance(value, _Advancing) or value.form in {"time", "interval"}:
            return None
        if kind == DOUBLE:
            return _as_double(value)
        return value if kind == BIGINT and value.form == "integer" else None


def _as_double(number: _Advancing) -> _Advancing | None:
    """Convert a number to a DOUBLE, which has too few digits for nanoseconds."""
    return replace(number, form="double") if number.unit >= 1 else None


def _quotient(number: _Advancing, divisor: int) -> _Advancing | None:
    """Evaluate a division of doubles. The dividend must be whole at the start of each second."""
    double = _as_double(number)
    if double is None or (double.roundings and SECOND % double.unit) or double.roundings > 1:
        return None
    return replace(double, unit=double.unit * divisor, roundings=double.roundings + 1)


def _since_epoch(node: exp.Expr) -> tuple[int, exp.Expr] | None:
    """Return the unit and the number in a sum such as `TIMESTAMP 'epoch' + n * INTERVAL '1 s'`."""
    product = node.expression.unnest() if isinstance(node, exp.Add) else None
    if not isinstance(product, exp.Mul):
        return None
    origin, unit = constant_of(node.this), _interval(product.expression)
    is_epoch = origin is not None and origin.kind in TIMES and not origin.value
    return (unit[1], product.this) if is_epoch and unit and not unit[0] else None


def _from_unix_time(unit: int, number: _Value) -> _Value:
    """Evaluate the conversion of a number of `unit` microseconds to a time."""
    if not isinstance(number, _Advancing) or number.form not in {"integer", "double"}:
        return None
    is_exact = number.unit == unit <= SECOND and number.is_precise and number.roundings <= 1
    return _Advancing("time", number.range, step=number.step) if is_exact else None


def _congruence(node: exp.Expr, *operands: _Value) -> _Value:
    """Evaluate a sum or remainder that has a `_Congruent` operand."""
    match node, operands:
        case exp.Add(), [_Congruent() as value, _Constant(int(number), True)] | [
            _Constant(int(number), True),
            _Congruent() as value,
        ] if number % value.modulus == 0:
            return replace(value, lowest=value.lowest + number)
        case exp.Mod(), [_Congruent(modulus, lowest), _Constant(number, True)] if number == modulus:
            return _Advancing("integer", (0, modulus)) if lowest >= 0 else None
        case _:
            return None


def _bounds(value: _Value) -> tuple[Fraction, Fraction] | None:
    """Return the smallest and the largest value of a number, or None if they are unknown."""
    match value:
        case _Constant(int(number)):
            return Fraction(number), Fraction(number)
        case _Advancing("integer" | "double", (first, last), unit):
            return Fraction(first, unit), Fraction(last, unit)
        case _:
            return None


def _widened(times: TimeRange | None, by: int) -> TimeRange | None:
    return None if times is None else (times[0] - by, times[1] + by)


def _is_time_of_day(node: exp.Expr) -> bool:
    return isinstance(node, exp.Cast) and is_plain_type(node.to, {exp.DType.TIME})


def _starts_bucket_of_day(time: Constant, grain: str) -> bool:
    """Return whether a string such as '07:00' is a time of day at which a bucket starts."""
    at = instant(f"1970-01-01 {time.value}") if time.kind == "string" else None
    return at is not None and bucket_start(at, grain) == at


def _truth(value: Constant) -> Constant | None:
    return value if value.kind == "boolean" else None


def _whole_buckets(shift: Constant, length: int) -> TimeRange | None:
    """Return rough bounds of an integer if it is a multiple of `length`, and else None."""
    if shift.kind != "integer" or (number := int(shift.value)) % length:
        return None
    return number - number % ERA, number + -number % ERA


def _interval(node: exp.Expr) -> tuple[int, int] | None:
    """Return the months and microseconds of a constant interval."""
    known = constant_of(node)
    return (known.months, int(known.value)) if known and known.kind == "interval" else None
