"""Translates `generate_series`.

The planner accepts DuckDB's `generate_series` only if its length does not depend on the data. Any
other series is computed by filtering a fixed range of `MAX_VALUES` numbers. The query fails if the
series is longer than that range.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.literals import read_interval
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.translate.casts import in_zone
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.values import Value, listed, null, raising

MAX_VALUES: Final = 100_000
_READS_DATA: Final = re.compile(r"\b_t\d|\(SELECT |count\(\*\)|OVER \(")
_TOO_LONG: Final = (
    f"generate_series with these bounds is limited to {MAX_VALUES:,} values. Use a larger step or "
    "narrower bounds"
)


def _series(context: Context, start: Value, stop: Value, step: Value | None = None) -> Value:
    bounds = (start, stop, step) if step else (start, stop)
    is_instant = start.type == types.TIMESTAMPTZ
    text = (step.known("this step") if is_instant else step.text) if step else "1"
    if is_instant and text and text.count(" ") > 1:
        raise not_supported(
            "a timestamptz series whose step mixes units, such as '1 day 2 hours'",
            "cast the bounds to timestamp",
        )
    is_local = is_instant and context.zone != "UTC" and bool(re.search("month|day", text or ""))
    # Catalog queries bypass the planner, so its restriction on series does not apply to them.
    reads_data = not context.reads_catalog and _READS_DATA.search(listed(bounds))
    if not (is_local or reads_data):
        return Value(f"unnest(generate_series({listed(one.bare for one in bounds)}))", start.type)
    if step and step.known("a step of generate_series") is None:
        return Value(f"unnest({null(types.array_of(start.type)).sql})", start.type)
    if start.type in types.INTEGERS:
        rows = _integers(context, start, stop, int(text or 0))
    else:
        rows = _moments(context, start, stop, text or "", context.zone if is_local else "UTC")
    return Value(f"unnest(ARRAY({rows}))", start.type)


def _steps(context: Context, start: Value, stop: Value, last: str, fails: str = "false") -> str:
    """Return a query that has one row for each value of a series.

    Its columns are the start (`_1`), the stop (`_2`) and the step number (`_3`), counted from 0.
    `last` is SQL that computes the number of the last step from `_1` and `_2`.
    """
    bounds, counted, numbers = (context.new_alias() for _ in range(3))
    checked = raising(f"{fails} OR {last} >= {MAX_VALUES}", _TOO_LONG, last)
    return (
        f"SELECT {counted}._1, {counted}._2, {numbers}._3 FROM (SELECT _1, _2, {checked} AS _4 "
        f"FROM (SELECT {start.sql} AS _1, {stop.sql} AS _2) AS {bounds}) AS {counted} "
        f"JOIN range({MAX_VALUES}) AS {numbers}(_3) ON {numbers}._3 <= {counted}._4"
    )


def _check_step(size: int) -> None:
    if not size:
        raise State.INVALID_PARAMETER_VALUE.error("step size cannot equal zero")


def _integers(context: Context, start: Value, stop: Value, step: int) -> str:
    _check_step(step)
    steps = _steps(context, start, stop, f"(CAST(_2 AS BIGINT) - _1) // ({step})")
    return (
        f"SELECT CAST(_1 + _3 * ({step}) AS {start.type.engine}) FROM ({steps}) AS "
        f"{context.new_alias()} WHERE _1 {'<=' if step > 0 else '>='} _2 ORDER BY _3"
    )


def _moments(context: Context, start: Value, stop: Value, step: str, zone: str) -> str:
    """Return the query of a series of timestamps. The steps follow the calendar of `zone`."""
    months, days, microseconds = read_interval(step)
    size = days * 86_400_000_000 + microseconds
    if months and (days or microseconds):
        raise not_supported(
            "a step that mixes months with smaller units in this series", "use a step of one unit"
        )
    _check_step(months or size)
    is_instant = start.type == types.TIMESTAMPTZ

    def local(sql: str) -> str:
        return in_zone(Value(sql, types.TIMESTAMPTZ), zone).sql if is_instant else sql

    first, end = local("_1"), local("_2")
    if months:
        last = f"date_diff('month', {first}, {end}) // ({months})"
        # PostgreSQL adds each step to the previous value: January 31, February 28, March 28.
        plain = f"({first} + to_months(CAST(_3 * ({months}) AS INTEGER)))"
        lost = f"day({plain}) - min(day({plain})) OVER (ORDER BY _3)"
        moment = f"{plain} - to_days(CAST({lost} AS INTEGER))"
    else:
        # A change of the clocks can make room for one more step.
        last = f"(epoch_us({end}) - epoch_us({first})) // ({size}) + {int(zone != 'UTC')}"
        moment = f"{first} + to_microseconds(_3 * ({size}))"
    value = result = in_zone(Value("_4", types.TIMESTAMP), zone).sql if is_instant else "_4"
    if zone != "UTC":
        value = f"CASE WHEN _3 = 0 THEN _1 ELSE {value} END"
        # After a skipped local time, PostgreSQL shifts all later values.
        message = "the series meets a local time that does not exist. Cast the bounds to timestamp"
        result = f"CASE WHEN {raising(f'{local(value)} <> _4', message, '1')} = 1 THEN {value} END"
    steps = _steps(context, start, stop, last, "isinf(_1) OR isinf(_2)")
    return (
        f"SELECT {result} FROM (SELECT _1, _2, _3, {moment} AS _4 FROM ({steps}) AS "
        f"{context.new_alias()}) AS {context.new_alias()} "
        f"WHERE {value} {'<=' if (months or size) > 0 else '>='} _2 ORDER BY _3"
    )


SERIES_FUNCTIONS: Final = (
    *declare("generate_series", "T T; T T T", _series, "int4 int8"),
    *declare("generate_series", "T T interval", _series, "timestamp timestamptz"),
)
