"""Translates CAST and CONVERT.

If a value does not fit the target type, the query fails. MySQL would truncate the value with a
warning.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.mysql.coercions import (
    as_bytes,
    as_datetime,
    as_number,
    as_text,
    leading_number,
    read_moment,
)
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.strings import CHARACTER_SETS
from accel_dask.sql.frontends.mysql.times import date_of, duration, time_of
from accel_dask.sql.frontends.mysql.values import (
    DOUBLE,
    FLOAT,
    INTEGER,
    MAX_DIGITS,
    TEXT,
    Kind,
    Type,
    Value,
    datetime,
    decimal,
    literal,
)

_EPOCH: Final = 719_528 * 86_400 * 10**6
"""The microseconds from the year 0 to 1970. Adding them makes `//` round down, not toward 1970."""


def cast(value: Value, to: exp.Expr) -> Value:
    name = to.this.name if isinstance(to.this, exp.DType) else ""
    if not all(size.name.isdecimal() and len(size.name) < 10 for size in to.expressions):
        raise refused(f"the given length or precision of {name}", "use integer constants")
    sizes = [int(size.name) for size in to.expressions]
    if name in {"CHAR", "NCHAR", "VARCHAR"} or (
        name == "CHARACTER_SET" and to.text("kind").lower() in CHARACTER_SETS
    ):
        if value.kind is Kind.TEXT and (value.enum or value.type.engine != TEXT.engine):
            value = value.cast(TEXT)  # drops the order of an ENUM
        text = as_text(value)
        return TEXT.value("left({}, {})", text, literal(sizes[0])) if sizes else text
    if name == "BINARY" and not sizes:
        return as_bytes(value)
    if name == "DATE":
        return date_of(value)
    if name == "DATETIME":
        return _to_datetime(value, sizes[0] if sizes else 0)
    if name == "TIMESTAMPTZ" and value.is_constant:  # a TIMESTAMP '...' literal
        return as_datetime(value)
    if name == "TIME":
        return _to_time(time_of(value), sum(sizes))
    return _to_number(value, _number_type(name, sizes))


def _number_type(name: str, sizes: list[int]) -> Type:
    if name in {"BIGINT", "UBIGINT"}:
        return replace(INTEGER, engine=name)
    if name == "INT":
        return INTEGER
    if name == "DOUBLE":
        return DOUBLE
    if name == "FLOAT" and not sizes:
        return FLOAT
    if name == "DECIMAL":
        digits, places, *_ = *(sizes or [10]), 0
        return replace(decimal(places), engine=f"DECIMAL({min(digits, MAX_DIGITS)},{places})")
    raise refused(
        f"this CAST to {name}",
        "cast to SIGNED, DECIMAL, DOUBLE, FLOAT, CHAR, DATE, DATETIME or TIME",
    )


def _to_number(value: Value, to: Type) -> Value:
    if value.type.engine == TEXT.engine and not value.enum and to.kind is not Kind.DOUBLE:
        return leading_number(value, to)
    number = as_number(value)
    if number.kind is Kind.DOUBLE and to.kind is Kind.DECIMAL:
        # MySQL rounds the printed digits, so 1.005 becomes 1.01. This matters only near a tie.
        printed, shifted = number.cast(TEXT).cast(to), Sql("{} * 1e{}", number, to.places)
        if not number.is_repeatable or to.places > 9:
            return printed
        is_small, more = Sql("abs({}) < 1e{}", number, 11 - to.places), to.places + 1
        is_clear = Sql("abs({0} - floor({0}) - 0.5) > 1e-3 AND {1}", shifted, is_small)
        is_tie = Sql("round({0} * 1e{1}) / 1e{1} = {0} AND {2}", number, more, is_small)
        tie = Sql("CAST(CAST({} AS DECIMAL(18,{})) AS {})", number, more, to.engine)
        cases = Sql("WHEN {} THEN {} WHEN {} THEN {}", is_clear, number.cast(to), is_tie, tie)
        return to.value("CASE {} ELSE {} END", cases, printed)
    return number.cast(to)


def _to_time(time: Value, places: int) -> Value:
    kind = Type(Kind.TIME, "TIME", places)
    if time.type.places <= places:
        return replace(time, type=kind)
    step = 10 ** (6 - places)
    steps = Sql("((epoch_us({}) + {}) // {})", time, step // 2, step)
    return replace(duration(Sql("({} * {})", steps, step), places), group_key=steps)


def _to_datetime(value: Value, places: int) -> Value:
    moment, kind = as_datetime(read_moment(value)), datetime(places)
    if moment.type.places <= places:
        return replace(moment, type=kind)
    step = 10 ** (6 - places)
    steps = Sql("((epoch_us({}) + {}) // {})", moment, _EPOCH + step // 2, step)
    return Value(Sql("make_timestamp({} * {} - {})", steps, step, _EPOCH), kind, group_key=steps)
