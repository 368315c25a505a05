"""Translates DATE_FORMAT and STR_TO_DATE. Their format specifiers differ from strftime's."""

from __future__ import annotations

import contextlib
import datetime as dt
import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.frontends.mysql.coercions import as_text, checked, read_moment
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.times import from_unixtime, time_of, week, year_week
from accel_dask.sql.frontends.mysql.values import (
    DATE,
    TEXT,
    Value,
    constant_text,
    datetime,
    literal,
    null_of,
)

_MAX_FORMAT: Final = 64
_PIECE: Final = re.compile(r"%?.", re.DOTALL)
_STRFTIME: Final = {
    "%a": "%a", "%b": "%b", "%c": "%-m", "%d": "%d", "%e": "%-d", "%f": "%f", "%H": "%H",
    "%h": "%I", "%I": "%I", "%i": "%M", "%j": "%j", "%k": "%-H", "%l": "%-I", "%M": "%B",
    "%m": "%m", "%p": "%p", "%r": "%I:%M:%S %p", "%S": "%S", "%s": "%S", "%T": "%H:%M:%S",
    "%W": "%A", "%w": "%w", "%Y": "%Y", "%y": "%y", "%%": "%%",
}  # fmt: skip
_ORDINAL: Final = (
    "{0} || CASE WHEN {0} IN (1, 21, 31) THEN 'st' WHEN {0} IN (2, 22) THEN 'nd' "
    "WHEN {0} IN (3, 23) THEN 'rd' ELSE 'th' END"
)
_WEEK_MODES: Final = {"%U": 0, "%u": 1, "%V": 2, "%v": 3, "%X": 2, "%x": 3}
_HALF_DAY_HOURS: Final = frozenset(["%h", "%I", "%l"])
_TIME_SPECIFIERS: Final = _HALF_DAY_HOURS | {"%H", "%k", "%i", "%s", "%S", "%T", "%f", "%p", "%r"}
_PARSE_PATTERNS: Final = {
    **dict.fromkeys(["%m", "%d", "%H", "%i", "%s", "%S"], "[0-9]{1,2}"),
    "%Y": "[0-9]{4}",
    "%T": "[0-9]{2}:[0-9]{2}:[0-9]{2}",
    "%f": "[0-9]{1,6}",
    **{separator: f"[{separator}]" for separator in "-/.: T"},
}
_READ_PATTERNS: Final = {
    **_PARSE_PATTERNS,
    **dict.fromkeys(["%c", "%e", "%k"], "[0-9]{1,2}"),
    **dict.fromkeys(_HALF_DAY_HOURS, "(?:0?[1-9]|1[0-2])"),
    "%p": "[AaPp][Mm]",
    "%r": "(?:0?[1-9]|1[0-2]):[0-9]{2}:[0-9]{2} [AaPp][Mm]",
    "%y": "(?:[0-57-9][0-9]|6[0-8])",  # 69 is 2069 in MySQL, but 1969 in DuckDB
    "%b": "[A-Za-z]{3}",
    "%M": "[A-Za-z]{3,9}",
    ",": ",",
}
"""Maps each format specifier of STR_TO_DATE to a regular expression for the text that it reads.

The specifiers that are not in `_PARSE_PATTERNS` read a varying number of characters.
"""
_DATE_PARTS: Final = ({"%Y", "%y"}, {"%m", "%c", "%b", "%M"}, {"%d", "%e"})
_TRUNCATIONS: Final = {
    ("%Y-01-01", "%Y-%m-%d"): "year",
    ("%Y-%m-01", "%Y-%m-%d"): "month",
    ("%Y-%m-%d", "%Y-%m-%d"): "day",
    ("%Y-%m-%d %H", "%Y-%m-%d %H"): "hour",
    ("%Y-%m-%d %H:%i", "%Y-%m-%d %H:%i"): "minute",
}
"""Maps a pair of date formats to the unit, such as `month`, to which the pair truncates a date.

Metabase truncates a date `d` with `STR_TO_DATE(DATE_FORMAT(d, first), second)`. The keys are the
pairs `(first, second)`.
"""
_WEEK_STARTS: Final = {"%X%V %W": ("Sunday", 7), "%x%v %W": ("Monday", 4)}
"""The format strings that Metabase uses to compute the start of a week. Each maps to a pair: the
weekday on which weeks start, and a day of January that always falls in week 1.
"""


def _format_string(value: Value) -> str:
    written = constant_text(value, "a format string")
    if len(written) > _MAX_FORMAT:
        raise refused(
            f"a format string of more than {_MAX_FORMAT} characters",
            "split the format into shorter parts and join the results with CONCAT",
        )
    return written


def _strftime(written: str) -> str:
    pieces = _PIECE.findall(written)
    for piece in pieces:
        if piece.startswith("%") and piece not in _STRFTIME:
            raise refused(
                f"{piece} in a format string", f"use one of {' '.join([*_STRFTIME, *_WEEK_MODES])}"
            )
    return "".join(_STRFTIME.get(piece, piece) for piece in pieces)


def _date_format(value: Value, form: Value) -> Value:
    moment, written, parts = read_moment(value), _format_string(form), []
    is_plain = bool(written) and set(re.findall("%.?", written)) <= _PARSE_PATTERNS.keys()
    if is_plain and isinstance(moment.constant, dt.date) and moment.constant.year >= 1000:
        # a constant lets the planner prune shards
        return literal(moment.constant.strftime(_strftime(written)))
    for run in re.findall(r"%[DUuVvXx]|(?:[^%]|%[^DUuVvXx]|%\Z)+", written):
        if run == "%D":
            parts.append(Sql(_ORDINAL, Sql("day({})", moment)))
        elif run not in _WEEK_MODES:
            parts.append(Sql("strftime({}, {})", moment, literal(_strftime(run))))
        elif run in {"%X", "%x"}:
            parts.append(
                Sql("right('000' || ({} // 100), 4)", year_week(moment, literal(_WEEK_MODES[run])))
            )
        else:
            parts.append(Sql("right('0' || {}, 2)", week(moment, literal(_WEEK_MODES[run]))))
    example = dt.date(2001, 1, 1).strftime(_strftime(written)) if is_plain else ""
    if not parts:
        return null_of(value)
    sql = Sql("({})", joined(" || ", parts))
    return Value(sql, TEXT, example=example, formatted=(moment, written), has_one_spelling=True)


def _time_format(value: Value, form: Value) -> Value:
    if set(re.findall("%.", _format_string(form))) - _TIME_SPECIFIERS:
        raise refused(
            "this format string in TIME_FORMAT",
            "use only %H, %h, %i, %s, %f and %p, or use DATE_FORMAT",
        )
    return _date_format(datetime(6).value("(DATE '2000-01-01' + {})", time_of(value)), form)


def _str_to_date(value: Value, form: Value) -> Value:
    """Translate STR_TO_DATE.

    A string without digits gives NULL. If another string does not match the format, the query
    fails. MySQL would parse as much of the string as it can.
    """
    text, written = as_text(value), _format_string(form)
    if written in _WEEK_STARTS:
        return _week_start(text, *_WEEK_STARTS[written])
    pieces = _PIECE.findall(written)
    if (
        not all(part.intersection(pieces) for part in _DATE_PARTS)
        or set(pieces) - _READ_PATTERNS.keys()
        or ("%p" in pieces) != bool(_HALF_DAY_HOURS.intersection(pieces))
    ):
        raise refused(
            f"STR_TO_DATE with {written!r}",
            "use a format that has the year (%Y), the month (%m or %M) and the day (%d). It can "
            "also have %H, %i, %s and %f",
        )
    has_time = _TIME_SPECIFIERS.intersection(pieces)
    kind = datetime(6 if "%f" in pieces else 0) if has_time else DATE
    if text.formatted and (unit := _TRUNCATIONS.get((text.formatted[1], written))):
        source = text.formatted[0]
        if source.type.engine != "TIMESTAMP_NS":  # date_trunc would round it to microseconds first
            start = Sql("date_trunc('{}', {})", unit, source)
            return Value(Sql("CAST({} AS {})", start, kind.engine), kind, group_key=start)
    pattern, duckdb_format = "".join(_READ_PATTERNS[piece] for piece in pieces), _strftime(written)
    if isinstance(text.constant, str) and len(pieces) < 16 and re.fullmatch(pattern, text.constant):
        with contextlib.suppress(ValueError, re.error):  # a constant lets the planner prune shards
            moment = dt.datetime.strptime(text.constant, duckdb_format)  # noqa: DTZ007
            return replace(literal(moment.date() if kind == DATE else moment), type=kind)
    text = checked(text, pattern, is_strict=False)
    return kind.value("strptime({}, {})", text, literal(duckdb_format)).cast(kind)


def _week_start(text: Value, weekday: str, january: int) -> Value:
    text = checked(text, f"[0-9]{{4}}(?:0[1-9]|[1-4][0-9]|5[0-3]) {weekday}")
    number = Sql("CAST(left({}, 6) AS INTEGER)", text)
    day = Sql("make_date({} // 100, 1, {})", number, january)
    passed = Sql("dayofweek({})", day) if weekday == "Sunday" else Sql("(isodow({}) - 1)", day)
    return DATE.value("({} + CAST(({} % 100 - 1) * 7 - {} AS INTEGER))", day, number, passed)


def _from_unixtime(value: Value, form: Value | None = None) -> Value:
    moment = from_unixtime(value)
    return moment if form is None else _date_format(moment, form)


FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    "DATE_FORMAT": _date_format,
    "FROM_UNIXTIME": _from_unixtime,
    "STR_TO_DATE": _str_to_date,
    "TIME_FORMAT": _time_format,
}
