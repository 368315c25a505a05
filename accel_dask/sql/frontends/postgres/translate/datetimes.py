"""Date and time functions.

DuckDB always runs in UTC, so the generated SQL converts to the session's time zone explicitly.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from accel_dask.errors import InvalidQuery
from accel_dask.sql.compose import Sql, String, joined, listed, string, walk
from accel_dask.sql.frontends.constructs import Digits, Now, Reference, contains
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.literals import unit_name, zone_name
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import convert, in_zone, skips_a_day
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    composed,
    constant,
    null,
    raising,
)
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.frontends.raised_errors import failing_cast

_WITHIN_DAY: Final = ("microsecond", "millisecond", "second", "minute", "hour")
_TRUNCATED: Final = (*_WITHIN_DAY, "day", "week", "month", "quarter", "year", "decade")
_CALENDAR_FIELDS: Final = (
    "week",
    "quarter",
    "dow",
    "isodow",
    "doy",
    "isoyear",
    "decade",
    "century",
    "millennium",
)
_PLACES: Final = {"second": 6, "millisecond": 3, "epoch": 6}
_MONOTONIC: Final = ("epoch", "year", "isoyear", "decade", "century", "millennium")
"""The fields that `extract` reports as infinity for an infinite date or timestamp.

All other fields of such a value are NULL.
"""
_PARSE_CODES: Final = {
    "YYYY": "%Y",
    "MM": "%m",
    "DD": "%d",
    "HH24": "%H",
    "MI": "%M",
    "SS": "%S",
    "US": "%f",
}
_DIGIT_CODES: Final = _PARSE_CODES | {
    "YY": "%y",
    "HH12": "%I",
    "HH": "%I",
    "MS": "%g",
    "DDD": "%j",
    "IW": "%V",
    "IYYY": "%G",
    "ID": "%u",
}
_WORD_CODES: Final = {"MONTH": "%B", "MON": "%b", "DAY": "%A", "DY": "%a", "AM": "%p", "PM": "%p"}
_INPUT_CODES: Final = _DIGIT_CODES | _WORD_CODES
_GREGORIAN: Final = frozenset(["%Y", "%y", "%m", "%b", "%B", "%d", "%j", "%a", "%A"])
_SPAN_CODES: Final = {
    "MM": ("month({0})", 2),
    "DD": ("day({0})", 2),
    "HH24": ("hour({0})", 2),
    **dict.fromkeys(("HH12", "HH"), ("coalesce(nullif(hour({0}) % 12, 0), 12)", 2)),
    "MI": ("minute({0})", 2),
    "SS": ("second({0})", 2),
    "MS": ("(millisecond({0}) % 1000)", 3),
    "US": ("(microsecond({0}) % 1000000)", 6),
}
"""Maps each `to_char` code for a time or an interval to a SQL template and a number of digits."""
_COMPUTED_CODES: Final = {
    "Q": "quarter({0})",
    "D": "(dayofweek({0}) + 1)",
    "W": "((day({0}) + 6) // 7)",
    "WW": "((dayofyear({0}) + 6) // 7)",
}
_CODES: Final = sorted(
    [*_DIGIT_CODES, *_WORD_CODES, *_COMPUTED_CODES, "SSSS", "IDDD"], key=len, reverse=True
)
_FORMAT: Final = re.compile(
    rf'(FM|TM(?=MON|DAY|DY))?({"|".join(_CODES)})|"([^"\\]*)"|([^a-z"\\])|.',
    re.IGNORECASE | re.DOTALL,
)
"""Matches one piece of a format. In English, the prefix TM only removes padding, as FM does."""
_DAY: Final = 86_400_000_000
_JUSTIFIED: Final = (
    "CASE WHEN epoch_us({0}) >= 0 THEN normalized_interval({0}) "
    "ELSE (- normalized_interval(- {0})) END"
)
"""SQL for `justify_interval`, which gives all fields of an interval the same sign."""


def _unit(unit: Value, supported: Sequence[str]) -> str | None:
    text = unit.known("a date or time unit")
    name = text and unit_name(text)
    if name is not None and name not in supported:
        raise not_supported(f"the unit {text} for this type", f"use one of {', '.join(supported)}")
    return name


def _local(context: Context, value: Value) -> Value:
    is_shifted = value.type == types.TIMESTAMPTZ and context.zone != "UTC"
    return in_zone(value, context.zone) if is_shifted else value


def _zone(zone: Value) -> str | None:
    text = zone.known("a time zone")
    try:
        return None if text is None else zone_name(text)
    except ValueError as error:
        raise not_supported(f"the time zone {text}", str(error)) from error


def _at_time_zone(_: Context, zone: Value, value: Value) -> Value:
    name = _zone(zone)
    return in_zone(value if name else null(value.type), name or "UTC")


def _truncated(context: Context, unit: Value, value: Value, zone: Value | None = None) -> Value:
    name, time_zone = _unit(unit, _TRUNCATED), _zone(zone) if zone else context.zone
    if name is None or time_zone is None:
        return null(value.type)
    template = f"date_trunc('{name}', {{0}})"
    is_local = time_zone == context.zone
    day = value.day if is_local and name not in _WITHIN_DAY else None
    if not day and (value.type == types.TIMESTAMP or time_zone == "UTC"):
        return composed(template, value.type, value)
    local = day or in_zone(value, time_zone)
    start = composed(template, types.TIMESTAMP, local)
    if name in _WITHIN_DAY:  # an hour that repeats when clocks go back remains two hours
        template = "CASE WHEN isinf({0}) THEN {0} ELSE {0} - ({1} - {2}) END"
        return composed(template, value.type, value, local, start)
    day = start if is_local and not skips_a_day(time_zone) else None
    return replace(in_zone(start, time_zone), day=day, group_key=start.sql)


def _truncated_span(_: Context, unit: Value, value: Value) -> Value:
    name = _unit(unit, (*_WITHIN_DAY, "day", "month", "year"))
    return composed(f"date_trunc('{name}', {{0}})", value.type, value) if name else null(value.type)


def _extracted(context: Context, unit: Value, value: Value) -> Value:
    has_calendar = value.type not in (types.TIME, types.INTERVAL)
    name = _unit(
        unit, (*_WITHIN_DAY, "epoch", "day", "month", "year", *_CALENDAR_FIELDS * has_calendar)
    )
    if name is None:
        return null(types.NUMERIC)
    places = 0 if value.type == types.DATE else _PLACES.get(name, 0)
    if name in _MONOTONIC and value.text in ("infinity", "-infinity"):
        return constant(value.text, types.NUMERIC)
    is_checked = name in _MONOTONIC and has_calendar and not _is_finite(value)
    if name != "epoch":
        count, value = (
            f"date_part('{'microsecond' if places else name}', {{0}})",
            _local(context, value),
        )
    elif value.type == types.INTERVAL:  # a year has 365.25 days, not 12 months of 30 days
        count = "(epoch_us({0}) + date_part('year', {0}) * 453600000000)"
    else:
        count = "epoch_us({0})" if places else "epoch({0})"
    if not is_checked:
        return _scaled(count, places, value)
    # The check for infinity uses truncated times, so that it also works on a rollup. Its two
    # operands are truncated to different units on purpose. If they were identical, DuckDB would
    # compute the shared expression for every row, and not only when the check needs it.
    source, infinite = (
        "{0}" if name == "epoch" else f"date_trunc('{span}', {{0}})"
        for span in ("decade", "century")
    )
    failure = _failure(
        f"extract({name}) of an infinite value is not supported. Use date_part() instead",
        "BIGINT",
        source,
    )
    divisor = f" / 1e{places}" if places else ""
    infinity = f"CASE WHEN isinf({source}) THEN TRY_CAST(CAST({infinite} AS VARCHAR) AS DOUBLE) END"
    as_double = f"coalesce(CAST({count} AS DOUBLE){divisor}, {infinity})"
    return replace(
        _scaled(f"coalesce({count}, {failure})", places, value),
        as_double=Sql(as_double, value.sql),
    )


def _scaled(count: str, places: int, value: Value) -> Value:
    whole = f"CAST({count} AS DECIMAL(18,0))"
    number = composed(
        f"({whole} * {10**-places:.{places}f})" if places else whole, types.numeric(places), value
    )
    digits = Sql(count, value.sql)
    # The largest field is the epoch of a date, which is below 2e14 seconds.
    return replace(number, group_key=digits, unscaled=digits, magnitude=2e14)


def _is_finite(value: Value) -> bool:
    """Return whether a date or timestamp can be assumed to be finite."""
    if value.is_constant:
        return "infinity" not in (value.text or "")
    if not contains(value.sql, Now) or contains(value.sql, Reference):
        return value.is_volatile
    # A constant can make the result infinite, as in greatest(now(), 'infinity').
    strings = (part for part in walk(value.sql) if isinstance(part, String))
    return value.is_volatile or not any("infinity" in one.lower() for one in strings)


def _failure(message: str, kind: str, *operands: str) -> str:
    """Return a SQL template that raises the error `message` if one of `operands` is infinite.

    Use it as `coalesce(<date function>, <template>)`. DuckDB's date functions return NULL for
    infinite input, and only then does `coalesce` evaluate the template. No error is raised if an
    operand is NULL.
    """
    error = (
        failing_cast(f"{message}: ", kind, *operands)
        if operands[1:]
        else failing_cast(message, kind)
    )
    is_infinite = " OR ".join(f"isinf({one})" for one in operands)
    return f"CASE WHEN {is_infinite} THEN {error} END"


def _days_between(_: Context, end: Value, start: Value) -> Value:
    if _is_finite(end) and _is_finite(start):
        return composed("({0} - {1})", types.INT4, end, start)
    failure = _failure("cannot subtract infinite dates", "BIGINT", "{0}", "{1}")
    template = f"coalesce(date_diff('day', {{1}}, {{0}}), {failure})"
    return Value(Sql(template, end.sql, start.sql), types.INT4)


def _date_part(context: Context, unit: Value, value: Value) -> Value:
    part = _extracted(context, unit, value)
    if part.as_double:
        return Value(part.as_double, types.FLOAT8)
    if part.unscaled and not part.type.scale:
        return Value(Sql("CAST({} AS DOUBLE)", part.unscaled), types.FLOAT8)
    return convert(context, part, types.FLOAT8)


def _has_one_unit(span: Value) -> bool:
    """Return whether the interval `span` is a constant with a single unit, such as '3 days'.

    Adding such an interval to a timestamp gives the same result in DuckDB as in PostgreSQL. With
    several units, the results can differ: PostgreSQL adds the time last, but DuckDB might add the
    time before the months.
    """
    return span.is_constant and (span.text or "").count(" ") <= 1


def _shifted(sign: str, context: Context, value: Value, span: Value) -> Value:
    if value.type == types.INTERVAL:
        value, span = span, value
    template = f"({{0}} {sign} {{1}})"
    if value.type != types.TIMESTAMPTZ or (context.zone == "UTC" and _has_one_unit(span)):
        return composed(
            template, types.TIMESTAMP if value.type == types.DATE else value.type, value, span
        )
    if context.zone == "UTC":
        moved = in_zone(composed(template, types.TIMESTAMP, in_zone(value, "UTC"), span), "UTC")
        if not contains(span.sql, Reference):  # the planner can evaluate only the casts
            return moved
        plain = composed("make_timestamp(epoch_us({0}))", types.TIMESTAMP, value)
        fast = Sql("make_timestamptz(epoch_us({}))", Sql(template, plain.sql, span.sql))
        is_repeatable = value.is_worth_repeating(60) and span.is_worth_repeating(200)
        # The casts are slow, and only infinite values need them.
        sql = Sql("CASE WHEN isfinite({}) THEN {} ELSE {} END", value.sql, fast, moved.sql)
        return Value(sql, moved.type) if is_repeatable else moved
    # Months and days follow the local calendar, while hours are elapsed time.
    if _has_one_unit(span) and (span.text or "").endswith(" seconds"):
        return composed(template, value.type, value, span)
    if _has_one_unit(span) and span.text and not span.text.startswith("0"):
        moved = composed(template, types.TIMESTAMP, _local(context, value), span)
        return in_zone(moved, context.zone)
    days = composed("date_trunc('day', {0})", span.type, span)
    moved = in_zone(composed(template, types.TIMESTAMP, _local(context, value), days), context.zone)
    return composed(
        f"(CASE WHEN {{2}} = to_days(0) THEN {{0}} ELSE {{3}} END {sign} ({{1}} - {{2}}))",
        value.type,
        value,
        span,
        days,
        moved,
    )


def _justified_hours(_: Context, span: Value) -> Value:
    months = composed("date_trunc('month', {0})", span.type, span)
    rest = composed("epoch_us({0} - {1})", types.INT8, span, months)
    days = f"to_days(CAST({{0}} // {_DAY} AS INTEGER))"
    return composed(f"({{1}} + {days} + to_microseconds({{0}} % {_DAY}))", span.type, rest, months)


def _now(kind: PgType, context: Context) -> Value:
    return convert(context, Value(Now("now()"), types.TIMESTAMPTZ), kind)


def _age(context: Context, *moments: Value) -> Value:
    pair = (_now(types.DATE, context), *moments)[-2:]
    failure = _failure("age() of an infinite value is out of range", "INTERVAL", "{0}", "{1}")
    operands = (convert(context, one, types.TIMESTAMP).sql for one in pair)
    return Value(Sql(f"coalesce(age({{0}}, {{1}}), {failure})", *operands), types.INTERVAL)


def _binned(_: Context, stride: Value, value: Value, origin: Value) -> Value:
    if "month" in (stride.known("a date_bin stride") or ""):
        raise InvalidQuery("timestamps cannot be binned into intervals containing months or years")
    rest = "(epoch_us({1}) - epoch_us({2})) % epoch_us({0})"  # negative before the origin
    template = "({1} - to_microseconds((" + rest + " + epoch_us({0})) % epoch_us({0})))"
    if stride.text is not None and not (_is_finite(value) and _is_finite(origin)):
        failure = _failure("origin out of range", value.type.engine, "{1}", "{2}")
        infinite = f"CASE WHEN isinf({{1}}) AND {{2}} IS NOT NULL THEN {{1}} ELSE {failure} END"
        template = f"coalesce({template}, {infinite})"
    return composed(template, value.type, stride, value, origin)


def _to_char(context: Context, value: Value, pattern: Value) -> Value:
    text = pattern.known("a format string")
    if not text:
        return null(types.TEXT)
    local = convert(context, value, types.TIMESTAMP)
    context.spend(len(text) * (len(local.sql) + 100))
    pieces = []
    for is_plain, run in groupby(_FORMAT.finditer(text), lambda one: _layout(one) is not None):
        if is_plain:
            layout = "".join(_layout(found) or "" for found in run)
            pieces.append(_strftime(local.sql, layout) if layout else "''")
        else:
            pieces += (_formatted(found, local.sql) for found in run)
    whole = Sql("concat({})", listed(pieces)) if pieces[1:] or not is_plain else pieces[0]
    found = composed("CASE WHEN isfinite({0}) THEN {whole} END", types.TEXT, local, whole=whole)
    is_number = all(_layout(one) in _DIGIT_CODES.values() for one in _FORMAT.finditer(text))
    return replace(found, sql=Digits("{}", found.sql)) if is_number else found


def _strftime(moment: str, layout: str) -> str:
    return Sql("strftime({}, {})", moment, string(layout))


def _layout(found: re.Match[str]) -> str | None:
    """Return the format of `strftime` for a piece of a format, or None if there is none."""
    if found[3] is not None or found[4]:
        return (found[4] or found[3]).replace("%", "%%")
    written = found[2] or ""
    if written in ("Mon", "Dy", "AM", "PM") or (found[1] and written in ("Month", "Day")):
        return _WORD_CODES[written.upper()]
    is_padded = not found[1] or written.upper() in ("MS", "US")
    is_one_case = written in (written.upper(), written.lower())
    return _DIGIT_CODES.get(written.upper()) if is_padded and is_one_case else None


def _formatted(found: re.Match[str], moment: str) -> str:
    """Translate a piece of a format that `strftime` cannot produce by itself."""
    is_unpadded, written = found[1], found[2] or ""
    code = written.upper()
    if code in _COMPUTED_CODES and written in (code, code.lower()):
        field = Sql(_COMPUTED_CODES[code], moment)
        return Sql("right('0' || {}, 2)", field) if code == "WW" and not is_unpadded else field
    if code in _DIGIT_CODES and written in (code, code.lower()):
        return Sql("CAST({} AS INTEGER)", _strftime(moment, _DIGIT_CODES[code]))
    if code not in _WORD_CODES:
        raise not_supported(
            f"{found[0]} in a format string",
            f"use {', '.join([*_DIGIT_CODES, *_WORD_CODES, *_COMPUTED_CODES])}, or literal text "
            "in double quotes",
        )
    word = _strftime(moment, _WORD_CODES[code])
    if code in ("MONTH", "DAY") and not is_unpadded:
        word = Sql("left({} || '      ', 9)", word)
    case = "upper({})" if written.isupper() else "lower({})" if written.islower() else "{}"
    return Sql(case, word)


def _span_to_char(context: Context, value: Value, pattern: Value) -> Value:
    """Translate `to_char` of a time or an interval."""
    text = pattern.known("a format string")
    if not text:
        return null(types.TEXT)
    if value.type == types.TIME and text in ("HH24:MI", "HH24:MI:SS"):
        return composed(f"left(CAST({{0}} AS VARCHAR), {len(text) - 2})", types.TEXT, value)
    context.spend(len(text) * (3 * len(value.sql) + 100))
    pieces = [_span_field(found, value) for found in _FORMAT.finditer(text)]
    has_fields = any(found[2] for found in _FORMAT.finditer(text))
    # Without CASE, DuckDB computes the parts that the fields share only once.
    template = "({pieces})" if has_fields else "CASE WHEN {0} IS NOT NULL THEN {pieces} END"
    return composed(template, types.TEXT, value, pieces=joined(" || ", pieces))


def _span_field(found: re.Match[str], value: Value) -> str:
    written = found[2] or ""
    code = written.upper()
    if found[3] is not None or found[4]:
        return string(found[4] or found[3])
    if written in ("AM", "PM", "am", "pm"):
        word = composed("CASE WHEN hour({0}) % 24 >= 12 THEN 'PM' ELSE 'AM' END", types.TEXT, value)
        return word.sql if written.isupper() else Sql("lower({})", word.sql)
    is_missing = value.type == types.TIME and code in ("DD", "MM")
    if code not in _SPAN_CODES or written not in (code, code.lower()) or is_missing:
        raise not_supported(
            f"{found[0]} in the format of this {value.type}",
            "use HH24, HH12, MI, SS, MS, US, AM, or literal text in double quotes",
        )
    template, width = _SPAN_CODES[code]
    if found[1] and code not in ("MS", "US"):
        return composed(f"CAST({template} AS VARCHAR)", types.TEXT, value).sql
    if value.type == types.TIME and code in ("HH24", "MI", "SS"):
        start = 1 + 3 * ("HH24", "MI", "SS").index(code)
        return Sql("substr(CAST({} AS VARCHAR), {}, 2)", value.sql, start)
    padded = f"printf('%0{width}d', {template})"
    if value.type == types.INTERVAL and code not in ("DD", "MS", "US"):  # the sign is not a digit
        field = "hour({0})" if code.startswith("HH") else template
        padded = f"CASE WHEN {field} < 0 THEN printf('%03d', {template}) ELSE {padded} END"
    return composed(padded, types.TEXT, value).sql


def _parse_layout(pattern: str) -> str:
    """Translate a format of `to_date` to a format of `strptime`."""
    pieces = [
        _INPUT_CODES.get((found[2] or "").upper()) or found[4] or found[3]
        for found in _FORMAT.finditer(pattern[:100])
    ]
    codes = set(pieces)
    is_mixed = (
        (codes & {"%G", "%V", "%u"} and (not codes >= {"%G", "%V"} or codes & _GREGORIAN))
        or codes >= {"%H", "%p"}
        or ("%p" in codes and "%I" not in codes)
        or ("%j" in codes and not codes & {"%Y", "%y"})
    )
    if not all(pieces) or "%" in pattern or pattern[100:] or is_mixed:
        raise not_supported(
            f"parsing with the format {pattern[:100]}",
            f"use {', '.join(_INPUT_CODES)}. Combine IW only with IYYY and ID, and AM only "
            "with HH12",
        )
    return "".join(pieces)


def _parsed(kind: PgType, context: Context, text: Value, pattern: Value) -> Value:
    known = pattern.known("a format string")
    if known is None:
        return null(kind)
    layout = _parse_layout(known)
    codes = set(re.findall("%.", layout))
    if text.text is not None and "%Y" in codes and codes <= {*_PARSE_CODES.values()}:
        with suppress(ValueError, re.error):  # a constant lets the planner prune shards
            parsed = dt.datetime.strptime(text.text, layout)  # noqa: DTZ007
            return convert(context, constant(str(parsed), types.TIMESTAMP), kind)
    # In PostgreSQL, a missing year is 1 BC (DuckDB's year 0), and a missing AM or PM is AM.
    for is_missing, code, default in (
        (not codes & {"%Y", "%y", "%G"}, "%Y", "0000"),
        ("%I" in codes and "%p" not in codes, "%p", "AM"),
    ):
        if is_missing:
            text, layout = (
                composed(f"('{default} ' || {{0}})", types.TEXT, text),
                f"{code} {layout}",
            )
    moment = composed("strptime({0}, {layout})", types.TIMESTAMP, text, layout=string(layout))
    if "%y" in codes:  # PostgreSQL's two-digit years start in 1970, and DuckDB's in 1969
        template = "CASE WHEN {0} < TIMESTAMP '1970-01-01' THEN {0} + to_years(100) ELSE {0} END"
        moment = composed(template, types.TIMESTAMP, moment)
    return convert(context, moment, kind)


_TIMESTAMPS: Final = "timestamp timestamptz"
DATETIME_FUNCTIONS: Final = (
    *declare("+", "T interval; interval T", partial(_shifted, "+"), f"date time {_TIMESTAMPS}"),
    *declare("-", "T interval", partial(_shifted, "-"), f"date time {_TIMESTAMPS}"),
    *declare("+ -", "date int4 > date", "({0} {name} CAST({1} AS INTEGER))"),
    *declare("+", "int4 date > date", "(CAST({0} AS INTEGER) + {1})"),
    *declare("+", "interval interval > interval; date time > timestamp", "({0} + {1})"),
    *declare("+", "time date > timestamp", "({1} + {0})"),
    *declare("-", "date date", _days_between),
    *declare("-", "T T > interval", "({0} - {1})", f"interval {_TIMESTAMPS}"),
    *declare("-", "time time > interval", "to_microseconds(epoch_us({0}) - epoch_us({1}))"),
    *declare("*", "interval float8 > interval; float8 interval > interval", "({0} * {1})"),
    *declare(
        "/",
        "interval float8 > interval",
        "({0} / " + raising("{1} = 0", "division by zero", "{1}") + ")",
    ),
    *declare(
        "now current_timestamp statement_timestamp transaction_timestamp clock_timestamp",
        "",
        partial(_now, types.TIMESTAMPTZ),
    ),
    *declare("localtimestamp", "", partial(_now, types.TIMESTAMP)),
    *declare("localtime", "", partial(_now, types.TIME)),
    *declare("current_date", "", partial(_now, types.DATE)),
    *declare("timezone", "text T", _at_time_zone, _TIMESTAMPS),
    *declare("date_trunc", "text timestamp; text timestamptz; text timestamptz text", _truncated),
    *declare("date_trunc", "text interval", _truncated_span),
    *declare("extract", "text T", _extracted, f"date time interval {_TIMESTAMPS}"),
    *declare("date_part", "text T", _date_part, f"date time interval {_TIMESTAMPS}"),
    *declare("date_bin", "interval T T", _binned, _TIMESTAMPS),
    *declare("age", "T; T T", _age, _TIMESTAMPS),
    *declare("justify_hours", "interval", _justified_hours),
    *declare("justify_interval", "interval > interval", _JUSTIFIED),
    *declare("isfinite", "T > bool", each=f"date {_TIMESTAMPS}"),
    *declare("make_date", "int4 int4 int4 > date"),
    *declare(
        "make_interval",
        "int4 int4 int4 int4 int4 int4 float8 > interval",
        "(to_years({0}) + to_months({1}) + to_weeks({2}) + to_days({3}) + to_hours({4})"
        " + to_minutes({5}) + to_microseconds(CAST({6} * 1e6 AS BIGINT)))",
    ),
    *declare("make_timestamp", "int4 int4 int4 int4 int4 float8 > timestamp"),
    *declare("to_timestamp", "float8 > timestamptz"),
    *declare("to_timestamp", "text text", partial(_parsed, types.TIMESTAMPTZ)),
    *declare("to_date", "text text", partial(_parsed, types.DATE)),
    *declare("to_char", "T text", _to_char, _TIMESTAMPS),
    *declare("to_char", "T text", _span_to_char, "time interval"),
    *declare("make_time", "int4 int4 float8 > time"),
)
