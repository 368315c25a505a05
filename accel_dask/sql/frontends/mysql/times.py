"""Date and time functions. The session time zone is always UTC."""

from __future__ import annotations

import calendar
import contextlib
import datetime as dt
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.frontends.mysql.coercions import (
    CLOCK,
    as_datetime,
    as_integer,
    as_moment,
    as_number,
    as_text,
    as_time,
    checked,
    has_date_format,
    read_moment,
)
from accel_dask.sql.frontends.mysql.numbers import scaled
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.values import (
    DATE,
    INTEGER,
    MOMENTS,
    NULL,
    TEXT,
    Kind,
    Type,
    Value,
    constant_integer,
    constant_text,
    datetime,
    decimal,
    guarded,
    literal,
)

UTC_NAMES: Final = frozenset(["UTC", "GMT", "ETC/UTC", "SYSTEM", "+00:00", "+0:00", "-00:00"])
_MICROSECONDS: Final = {
    "MICROSECOND": 1, "SECOND": 10**6, "MINUTE": 60 * 10**6, "HOUR": 3600 * 10**6,
    "DAY": 86_400 * 10**6, "WEEK": 7 * 86_400 * 10**6,
}  # fmt: skip
_MONTHS: Final = {"MONTH": 1, "QUARTER": 3, "YEAR": 12}
_DATE_UNITS: Final = frozenset(["DAY", "WEEK", *_MONTHS])
UNITS: Final = (*_MICROSECONDS, *_MONTHS)
_LAST_SECOND: Final = 32_536_771_199
"""The largest Unix time that UNIX_TIMESTAMP and FROM_UNIXTIME support. It is in the year 3001."""
_MAX_DURATION: Final = (839 * 3600 - 1) * 10**6
"""The largest TIME of MySQL, 838:59:59, in microseconds."""
_ZERO: Final = literal(0)
_OFFSET: Final = re.compile(r"([-+])(0?\d|1[0-3]):([0-5]\d)", re.ASCII)


def unit_of(word: str) -> str:
    if word.upper() not in UNITS:
        raise refused(f"the unit {word[:30]!r}", f"use one of {', '.join(UNITS)}")
    return word.upper()


def shifted(value: Value, sign: str, amount: Value, unit: str) -> Value:
    """Translate `value + INTERVAL amount unit`, or the subtraction if `sign` is `-`.

    The result is a date if `value` is a date and the unit is a day or longer.
    """
    count = as_integer(amount)
    # MySQL rounds a decimal amount, except for seconds.
    if amount.kind is Kind.DOUBLE or (amount.type.places and unit == "SECOND"):
        raise refused(
            "a fractional INTERVAL",
            "use a whole number of a smaller unit, converting the number with CAST(x AS "
            "SIGNED) if necessary",
        )
    if value.kind is Kind.TIME and unit in {"HOUR", "MINUTE", "SECOND"}:
        length = Sql(
            "({} {} {} * {})", _microseconds(value), sign, count.cast(INTEGER), _MICROSECONDS[unit]
        )
        return duration(
            Sql("CASE WHEN abs({0}) <= {1} THEN {0} END", length, _MAX_DURATION), value.type.places
        )
    if value.kind is Kind.TEXT and not value.is_constant and not has_date_format(value):
        return _shifted_string(value, sign, amount, unit)
    moment = as_moment(value)
    is_date = moment.kind is Kind.DATE and unit in _DATE_UNITS
    kind = DATE if is_date else datetime(6 if unit == "MICROSECOND" else moment.type.places)
    start = moment if is_date else as_datetime(moment)
    if isinstance(start.constant, dt.date) and isinstance(count.constant, int):
        # a constant lets the planner prune shards
        with contextlib.suppress(ValueError, OverflowError):
            steps = count.constant if sign == "+" else -count.constant
            return replace(literal(_add_units(start.constant, steps, unit)), type=kind)
    interval = Sql("to_{}s({})", unit.lower(), count)
    return kind.value("({} {} {})", start, sign, interval).cast(kind)


def added(unit: str, amount: Value, value: Value) -> Value:
    return shifted(value, "+", amount, unit)


def _shifted_string(text: Value, sign: str, amount: Value, unit: str) -> Value:
    """Add an interval to a string. The result is a string, whose format depends on each row."""
    if unit == "MICROSECOND":
        raise refused("adding microseconds to a string", "use CAST(x AS DATETIME(6))")
    written = as_text(shifted(read_moment(text), sign, amount, unit))
    date = Sql("WHEN NOT contains({}, ':') THEN 10 ", text) if unit in _DATE_UNITS else ""
    length = Sql("CASE {}WHEN regexp_matches({}, '[.]0*[1-9]') THEN 26 ELSE 19 END", date, text)
    return TEXT.value("left({}, {})", written, length)


def _add_units(start: dt.date, count: int, unit: str) -> dt.date:
    if unit in _MICROSECONDS:
        return start + dt.timedelta(microseconds=count * _MICROSECONDS[unit])
    year, month = divmod(start.year * 12 + start.month - 1 + count * _MONTHS[unit], 12)
    return start.replace(year, month + 1, min(start.day, calendar.monthrange(year, month + 1)[1]))


def difference(unit: str, first: Value, last: Value) -> Value:
    """Translate TIMESTAMPDIFF, which counts the complete units between two datetimes."""
    if first.kind is last.kind is Kind.TIME:  # MySQL puts both times on the current date
        first, last = (datetime(6).value("(DATE '2000-01-01' + {})", x) for x in (first, last))
    a, b = as_datetime(read_moment(first)), as_datetime(read_moment(last))
    if unit in _MICROSECONDS:
        return INTEGER.value("((epoch_us({}) - epoch_us({})) // {})", b, a, _MICROSECONDS[unit])
    # Count every month as 32 days, so that one division gives the number of whole months.
    month = 32 * _MICROSECONDS["DAY"]

    def place(x: Value) -> str:
        within = Sql("epoch_us({0}) - epoch_us(date_trunc('month', {0}))", x)
        return Sql("((year({0}) * 12 + month({0})) * {1} + {2})", x, month, within)

    return INTEGER.value("(({} - {}) // {})", place(b), place(a), month * _MONTHS[unit])


def date_of(value: Value) -> Value:
    moment = read_moment(value)
    if isinstance(moment.constant, dt.datetime):
        return literal(moment.constant.date())
    return moment if moment.kind is Kind.DATE else moment.cast(DATE)


def time_of(value: Value) -> Value:
    if value.kind is Kind.TEXT and not value.is_constant:
        # MySQL reads a date without a time as minutes and seconds, so such a string must fail.
        text = checked(value, f"(?:[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}} )?{CLOCK}", is_strict=False)
        return text.cast(Type(Kind.TIME, "TIME", 6))
    if value.kind in MOMENTS or "-" in str(value.constant):
        moment = as_datetime(value)
        return moment.cast(Type(Kind.TIME, "TIME", moment.type.places))
    return as_time(value)


def clock(now: dt.datetime, digits: Value = _ZERO) -> Value:
    kind = datetime(constant_integer(digits, "a precision"))
    cut = now.microsecond % 10 ** (6 - kind.places)
    return replace(literal(now.replace(microsecond=now.microsecond - cut)), type=kind)


def _week_mode(mode: Value) -> int:
    return constant_integer(mode, "a week mode") % 8


def _deciding_day(day: Value, mode: int) -> str:
    """Return SQL for the date that determines the year of a week.

    A week can span two years. MySQL then uses the year of either the first or the fourth day of the
    week, depending on `mode`. `day` is any date in the week.
    """
    passed = Sql("isodow({}) - 1", day) if mode % 2 else Sql("dayofweek({})", day)
    return Sql("({} - CAST({} AS INTEGER) + {})", day, passed, 3 if mode in {1, 3, 4, 6} else 0)


def week(value: Value, mode: Value = _ZERO) -> Value:
    day, number = date_of(value), _week_mode(mode)
    deciding = _deciding_day(day, number)
    if number & 2:  # weeks 1 to 53 of the year to which the week belongs
        return INTEGER.value("((dayofyear({}) + 6) // 7)", deciding)
    return INTEGER.value("(({} - make_date(year({}), 1, 1) + 7) // 7)", deciding, day)


def year_week(value: Value, mode: Value = _ZERO) -> Value:
    deciding = _deciding_day(date_of(value), _week_mode(mode))
    sql = Sql("(year({0}) * 100 + (dayofyear({0}) + 6) // 7)", deciding)
    return Value(sql, INTEGER, group_key=deciding)


def _unix_timestamp(value: Value) -> Value:
    moment = read_moment(value)
    places, micros = moment.type.places, Sql("epoch_us({})", moment)
    # MySQL returns 0 outside this range. A multiplication is cheaper than a CASE.
    is_in_range = Sql("CAST({} BETWEEN 1000000 AND {}999999 AS BIGINT)", micros, _LAST_SECOND)
    division = f" // {10 ** (6 - places)}" if places < 6 else ""
    digits = Sql("({} * {}{})", micros, is_in_range, division)
    if not places:
        return Value(digits, INTEGER)
    return Value(scaled(digits, places), decimal(places), unscaled=digits, group_key=digits)


def from_unixtime(value: Value) -> Value:
    seconds = as_number(value)
    if isinstance(seconds.constant, int):
        if not 0 <= seconds.constant <= _LAST_SECOND:
            return NULL
        return literal(dt.datetime.fromtimestamp(seconds.constant, dt.UTC).replace(tzinfo=None))
    places = 6 if seconds.kind is Kind.DOUBLE else min(seconds.type.places, 6)
    exact = seconds.cast(decimal(places) if places else INTEGER)
    return datetime(places).value(
        "CASE WHEN {0} >= 0 AND {0} < {1} THEN make_timestamp(CAST({2} * 1000000 AS BIGINT)) END",
        seconds,
        _LAST_SECOND + 1,
        exact,
    )


def _make_date(year: Value, day: Value) -> Value:
    y, n = as_integer(year), day if day.kind is Kind.INTEGER else as_integer(day)
    century = Sql("CASE WHEN {0} < 70 THEN 2000 WHEN {0} < 100 THEN 1900 ELSE 0 END", y)
    date = Sql("make_date({} + {}, 1, 1) - 1 + CAST({} AS INTEGER)", y, century, n)
    return DATE.value("CASE WHEN {} > 0 AND {} BETWEEN 0 AND 9999 THEN {} END", n, y, date)


def _from_days(value: Value) -> Value:
    # The cast fails where MySQL returns 0000-00-00.
    days = Sql("CAST({} - 366 AS UINTEGER)", as_integer(value))
    return DATE.value("(DATE '0001-01-01' + CAST({} AS INTEGER))", days)


def _period_difference(left: Value, right: Value) -> Value:
    """Translate PERIOD_DIFF, which subtracts two months that are written as YYYYMM."""
    a, b = (as_number(period).cast(INTEGER) for period in (left, right))
    # The notation counts 100 for a year, which is 88 more than its months.
    months = INTEGER.value("({0} - {1} - ({0} // 100 - {1} // 100) * 88)", a, b)
    is_invalid = joined(
        " OR ", (Sql("{0} < 10000 OR {0} % 100 NOT BETWEEN 1 AND 12", x) for x in (a, b))
    )
    return guarded(months, is_invalid, "PERIOD_DIFF requires months in the form YYYYMM")


def _seconds_of_day(value: Value) -> Value:
    return INTEGER.value("({} // 1000000)", _microseconds(value))


def _microseconds(value: Value) -> str:
    return value.microseconds or Sql("epoch_us({})", time_of(value))


def duration(microseconds: str, places: int) -> Value:
    """Return a TIME value, given SQL for a duration in microseconds.

    MySQL's TIME can be negative or exceed 24 hours. DuckDB's cannot, so the query fails for such a
    value. Functions such as TIME_TO_SEC use the microseconds directly, and therefore support
    MySQL's whole range.
    """
    time = Type(Kind.TIME, "TIME", places).value("CAST(make_timestamp({}) AS TIME)", microseconds)
    time = guarded(
        time,
        Sql("{} NOT BETWEEN 0 AND {}", microseconds, _MICROSECONDS["DAY"] - 1),
        "a TIME must be between 00:00:00 and 23:59:59; use TIMESTAMPDIFF or TIME_TO_SEC",
    )
    length = Sql(
        "CASE WHEN abs({0}) > {1} THEN CAST(sign({0}) AS BIGINT) * {1} ELSE {0} END",
        microseconds,
        _MAX_DURATION,
    )
    return replace(time, microseconds=length)


def _seconds_to_time(value: Value) -> Value:
    seconds = as_number(value)
    places = 6 if seconds.kind is Kind.DOUBLE else min(seconds.type.places, 6)
    exact = seconds.cast(decimal(places) if places else INTEGER)
    return duration(Sql("CAST({} * 1000000 AS BIGINT)", exact), places)


def _minutes_east(zone: str) -> int | None:
    if offset := _OFFSET.fullmatch(zone):
        return int(offset[1] + "1") * (int(offset[2]) * 60 + int(offset[3]))
    return 0 if zone.upper() in UTC_NAMES else None


def _convert_zone(value: Value, source: Value, target: Value) -> Value:
    moment = as_datetime(value)
    before, after = (_minutes_east(constant_text(zone, "a time zone")) for zone in (source, target))
    if before is None:  # MySQL and DuckDB resolve a repeated hour differently
        raise refused(
            "CONVERT_TZ from a named time zone",
            "convert from 'UTC', or from an offset such as '+01:00'",
        )
    if before == after:
        return moment
    utc = shifted(moment, "-", literal(before), "MINUTE") if before else moment
    if after is None:
        local: str = Sql("timezone({}, timezone('UTC', {}))", target, utc)
    else:
        local = shifted(utc, "+", literal(after), "MINUTE").sql
    # The planner needs a range of exact numbers to prune shards and to match a rollup.
    inside = Sql("epoch_us({}) BETWEEN 1000000 AND {}", utc, _LAST_SECOND * 10**6)
    return moment.type.value("CASE WHEN {} THEN {} ELSE {} END", inside, local, moment)


def _time_difference(left: Value, right: Value) -> Value:
    """Translate TIMEDIFF, for two datetimes or two times."""
    if all(isinstance(x.constant, dt.datetime) for x in (left, right)) and left.sql == right.sql:
        return literal(dt.time())  # drivers detect the time zone in this way
    a, b = (
        as_time(x)
        if x.kind is Kind.TIME or re.fullmatch(CLOCK, str(x.constant))
        else read_moment(x)
        for x in (left, right)
    )
    if a.kind is not b.kind or a.kind is Kind.DATE:
        raise refused(
            f"TIMEDIFF of {a.kind} and {b.kind}",
            "instead of TIMEDIFF(a, b), use TIMESTAMPDIFF(SECOND, b, a) or DATEDIFF(a, b)",
        )
    return duration(Sql("(epoch_us({}) - epoch_us({}))", a, b), max(a.type.places, b.type.places))


def _add_time(sign: str, value: Value, amount: Value) -> Value:
    """Translate ADDTIME, or SUBTIME if `sign` is `-`."""
    amount = as_time(amount)
    places, length = max(value.type.places, amount.type.places), _microseconds(amount)
    if value.kind is Kind.TIME:
        return duration(Sql("({} {} {})", _microseconds(value), sign, length), places)
    if value.kind not in MOMENTS:
        raise refused(f"adding a time to {value.kind}", "use CAST(x AS DATETIME) or TIME(x)")
    return datetime(places).value("({} {} to_microseconds({}))", as_datetime(value), sign, length)


def _timestamp(value: Value, time: Value | None = None) -> Value:
    moment = as_datetime(read_moment(value))
    return moment if time is None else _add_time("+", moment, time_of(time))


def _name_of(function: str, value: Value) -> Value:
    return Value(Sql("{}({})", function, read_moment(value)), TEXT, has_one_spelling=True)


def _date_function(form: str, kind: Type, value: Value) -> Value:
    return kind.value(form, read_moment(value))


def _year(value: Value) -> Value:
    return replace(_date_function("year({})", INTEGER, value), example="2001")


def _time_function(form: str, of_duration: str, value: Value) -> Value:
    if value.microseconds:
        return INTEGER.value("(abs({}) {})", value.microseconds, of_duration)
    return INTEGER.value(form, value if value.kind is Kind.DATETIME else time_of(value))


FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **{
        name.upper(): partial(_date_function, name + "({})", INTEGER)
        for name in ("quarter", "month", "day", "dayofmonth", "dayofyear")
    },
    "HOUR": partial(_time_function, "hour({})", "// 3600000000"),
    "MINUTE": partial(_time_function, "minute({})", "// 60000000 % 60"),
    "SECOND": partial(_time_function, "second({})", "// 1000000 % 60"),
    "ADDTIME": partial(_add_time, "+"),
    "SUBTIME": partial(_add_time, "-"),
    "CONVERT_TZ": _convert_zone,
    "DATE": date_of,
    "DATEDIFF": lambda a, b: INTEGER.value("({} - {})", date_of(a), date_of(b)),
    "DAYNAME": partial(_name_of, "dayname"),
    "DAYOFWEEK": partial(_date_function, "(dayofweek({}) + 1)", INTEGER),
    "FROM_DAYS": _from_days,
    "LAST_DAY": partial(_date_function, "last_day({})", DATE),
    "MAKEDATE": _make_date,
    "MICROSECOND": partial(_time_function, "(microsecond({}) % 1000000)", "% 1000000"),
    "MONTHNAME": partial(_name_of, "monthname"),
    "PERIOD_DIFF": _period_difference,
    "SEC_TO_TIME": _seconds_to_time,
    "TIME": time_of,
    "TIME_TO_SEC": _seconds_of_day,
    "TIMEDIFF": _time_difference,
    "TIMESTAMP": _timestamp,
    "TO_DAYS": lambda x: INTEGER.value("({} - DATE '0001-01-01' + 366)", date_of(x)),
    "UNIX_TIMESTAMP": _unix_timestamp,
    "WEEK": week,
    "WEEKDAY": partial(_date_function, "(isodow({}) - 1)", INTEGER),
    "WEEKOFYEAR": lambda x: week(x, literal(3)),
    "YEAR": _year,
    "YEARWEEK": year_week,
}
