"""Translates `generate_series`.

The planner accepts DuckDB's `generate_series` only if its length does not depend on the data. Any
other series is computed by filtering a fixed range of `MAX_VALUES` numbers. The query fails if the
series is longer than that range.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.sql.compose import Sql, number
from accel_dask.sql.frontends.constructs import (
    Aggregate,
    NestedQuery,
    Over,
    Reference,
    Series,
    Unnest,
    Volatile,
    contains,
)
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.literals import read_interval
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.translate.casts import in_zone
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.values import Value, cast, null, raising, sql_list

MAX_VALUES: Final = 100_000
_DATA: Final = (Reference, NestedQuery, Aggregate, Over)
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
    reads_data = not context.reads_catalog and contains(sql_list(bounds), *_DATA)
    if not (is_local or reads_data):
        arguments = sql_list(one.bare for one in bounds)
        return Value(Series("unnest({})", Sql("generate_series({})", arguments)), start.type)
    if step and step.known("a step of generate_series") is None:
        return Value(Unnest("unnest({})", null(types.array_of(start.type)).sql), start.type)
    if start.type in types.INTEGERS:
        rows = _integers(context, start, stop, int(text or 0))
    else:
        rows = _moments(context, start, stop, text or "", context.zone if is_local else "UTC")
    return Value(Unnest("unnest(ARRAY({}))", rows), start.type)


def _steps(context: Context, start: Value, stop: Value, last: str, fails: str = "false") -> str:
    """Return a query that has one row for each value of a series.

    Its columns are the start (`_1`), the stop (`_2`) and the step number (`_3`), counted from 0.
    `last` is SQL that computes the number of the last step from `_1` and `_2`.
    """
    bounds, counted, numbers = (context.new_alias() for _ in range(3))
    checked = raising(Sql("{} OR {} >= {}", fails, last, MAX_VALUES), _TOO_LONG, last)
    rows = Sql("SELECT {} AS _1, {} AS _2", start.sql, stop.sql)
    rows = Sql("SELECT _1, _2, {} AS _4 FROM ({}) AS {}", checked, rows, bounds)
    template = (
        "SELECT {1}._1, {1}._2, {2}._3 FROM ({0}) AS {1} JOIN range({3}) AS {2}(_3) "
        "ON {2}._3 <= {1}._4"
    )
    return Sql(template, rows, counted, numbers, MAX_VALUES)


def _check_step(size: int) -> None:
    if not size:
        raise State.INVALID_PARAMETER_VALUE.error("step size cannot equal zero")


def _integers(context: Context, start: Value, stop: Value, step: int) -> str:
    _check_step(step)
    steps = _steps(context, start, stop, Sql("(CAST(_2 AS BIGINT) - _1) // ({})", number(step)))
    result = cast(Sql("_1 + _3 * ({})", number(step)), start.type)
    return _up_to_stop(context, result, steps, "_1", step)


def _up_to_stop(context: Context, result: str, rows: str, value: str, step: int) -> str:
    """Return a query of `result` for the `rows` in which `value` has not passed the stop."""
    template = "SELECT {} AS _5 FROM ({}) AS {} WHERE {} {} _2 ORDER BY _3"
    return Sql(template, result, rows, context.new_alias(), value, "<=" if step > 0 else ">=")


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

    first, end, stride = local("_1"), local("_2"), number(months or size)
    if months:
        last = Sql("date_diff('month', {}, {}) // ({})", first, end, stride)
        # PostgreSQL adds each step to the previous value: January 31, February 28, March 28.
        plain = Sql("({} + to_months(CAST(_3 * ({}) AS INTEGER)))", first, stride)
        lost = Sql("day({0}) - min(day({0})) OVER (ORDER BY _3)", plain)
        moment = Sql("{} - to_days(CAST({} AS INTEGER))", plain, lost)
    else:
        # A change of the clocks can make room for one more step.
        extra = int(zone != "UTC")
        last = Sql("(epoch_us({}) - epoch_us({})) // ({}) + {}", end, first, stride, extra)
        moment = Sql("{} + to_microseconds(_3 * ({}))", first, stride)
    value = result = in_zone(Value("_4", types.TIMESTAMP), zone).sql if is_instant else "_4"
    if zone != "UTC":
        value = Sql("CASE WHEN _3 = 0 THEN _1 ELSE {} END", value)
        # After a skipped local time, PostgreSQL shifts all later values.
        message = "the series meets a local time that does not exist. Cast the bounds to timestamp"
        check = raising(local(value) + " <> _4", message, "1")
        result = Sql("CASE WHEN {} = 1 THEN {} END", check, value)
    if not contains(sql_list((start, stop)), *_DATA, Unnest, Volatile):
        # This changes no value, but gives the planner a range with which to prune a joined table.
        low, high = (start, stop) if (months or size) > 0 else (stop, start)
        result = cast(Sql("least(greatest({}, {}), {})", result, low.sql, high.sql), start.type)
    steps = _steps(context, start, stop, last, "isinf(_1) OR isinf(_2)")
    rows = Sql("SELECT _1, _2, _3, {} AS _4 FROM ({}) AS {}", moment, steps, context.new_alias())
    return _up_to_stop(context, result, rows, value, months or size)


SERIES_FUNCTIONS: Final = (
    *declare("generate_series", "T T; T T T", _series, "int4 int8"),
    *declare("generate_series", "T T interval", _series, "timestamp timestamptz"),
)
