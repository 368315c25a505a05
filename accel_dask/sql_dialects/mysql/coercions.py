"""MySQL's implicit conversions. Lossy conversions, such as 'abc' to 0, are rejected."""

from __future__ import annotations

import contextlib
import datetime as dt
import re
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Final

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.model.names import quoted_text
from accel_dask.sql_dialects.mysql.parse import refused
from accel_dask.sql_dialects.mysql.values import (
    BOOLEAN,
    BYTES,
    DATE,
    DOUBLE,
    INTEGER,
    MOMENTS,
    NUMBERS,
    TEXT,
    Kind,
    Type,
    Value,
    datetime,
    decimal,
    literal,
)

NUMBER: Final = r"[-+]?(?:[0-9]{1,80}(?:\.[0-9]{0,80})?|\.[0-9]{1,80})(?:[eE][-+]?[0-9]{1,3})?"
_CLOCK: Final = r"(?:[01][0-9]|2[0-3]):[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,6})?)?"
MOMENT: Final = rf"[0-9]{{4}}-[0-9][0-9]?-[0-9][0-9]?(?:[ T]{_CLOCK})?"


def _mismatch(value: Value, expected: str, instead: str) -> UnsupportedQuery:
    what = repr(value.constant[:40]) if isinstance(value.constant, str) else value.kind
    return refused(f"{what} where {expected} is expected", instead)


def parse_number(text: str) -> int | Decimal | float:
    """Parse a numeric literal as an integer, decimal or float, depending on its notation."""
    if not re.fullmatch(NUMBER, text):
        raise InvalidQuery(f"{text[:40]!r} is not a valid number.")
    if "e" in text.lower():
        return float(text)
    return Decimal(text) if "." in text else int(text)


def _parsed_if_numeric(value: Value) -> Value:
    if isinstance(value.constant, str) and re.fullmatch(NUMBER, value.constant):
        return literal(parse_number(value.constant))
    return value


def as_number(value: Value) -> Value:
    """Convert `value` to an integer, a decimal or a DOUBLE."""
    if value.kind in {Kind.BOOLEAN, Kind.NULL}:
        return value.cast(INTEGER)
    if value.kind in NUMBERS:
        return value.cast(DOUBLE) if value.type.engine == "FLOAT" else value
    if isinstance(value.constant, str) and re.fullmatch(NUMBER, value.constant):
        return literal(float(value.constant))
    if value.enum:  # MySQL uses the position of the label, even if the label is a number
        raise refused(
            "an ENUM where a number is expected",
            "compare the column with a quoted label instead. For the position of the label, "
            "use FIELD(x, 'first', 'second'). If the label is itself a number, use CAST(CAST(x "
            "AS CHAR) AS DOUBLE)",
        )
    if value.kind in MOMENTS:
        raise _mismatch(value, "a number", "use DATEDIFF, TIMESTAMPDIFF or + INTERVAL 1 DAY")
    raise _mismatch(
        value, "a number", "put the number in quotes to compare strings, or use CAST(x AS DOUBLE)"
    )


def as_double(value: Value) -> Value:
    number = as_number(value)
    if isinstance(number.constant, int | Decimal):
        return literal(float(number.constant))
    if number.double:
        return Value(number.double, DOUBLE)
    return number if number.kind is Kind.DOUBLE else number.cast(DOUBLE)


def as_integer(value: Value) -> Value:
    """Convert `value` to an integer.

    Both MySQL and DuckDB round decimals half away from zero and doubles half to even.
    """
    number = as_number(_parsed_if_numeric(value))
    if value.kind is Kind.TEXT and number.kind is not Kind.INTEGER:
        raise _mismatch(value, "an integer", "use an integer")
    return number if number.type == INTEGER else number.cast(INTEGER)


def as_condition(value: Value) -> Value:
    if value.kind is Kind.BOOLEAN:
        return value
    if value.kind is Kind.TEXT:
        raise _mismatch(
            value,
            "a condition",
            "use a comparison. Note that || means OR; use CONCAT to join strings",
        )
    return Value(f"({as_number(value)} <> 0)", BOOLEAN)


def as_shown(value: Value) -> Value:
    """Round a decimal to the number of places that MySQL displays.

    For example, MySQL computes `1 / 7` as 0.142857142 and displays 0.1429.
    """
    if value.kind is Kind.DECIMAL and value.type.carried != value.type.places:
        kind = decimal(value.type.places)
        return Value(value.shown, kind) if value.shown else value.cast(kind)
    return value


def as_text(value: Value) -> Value:
    if value.kind is Kind.TEXT:
        return value
    if value.kind in {Kind.DATETIME, Kind.TIME}:
        fraction = value.type.places + bool(value.type.places)
        if value.kind is Kind.TIME:
            written = f"strftime(DATE '2000-01-01' + {value}, '%H:%M:%S.%f')"
            return Value(f"left({written}, {8 + fraction})", TEXT)
        return Value(f"left(strftime({value}, '%Y-%m-%d %H:%M:%S.%f'), {19 + fraction})", TEXT)
    if value.kind is Kind.DOUBLE:
        raise _mismatch(
            value, "a string", "specify the decimal places, as in CAST(x AS DECIMAL(18, 2))"
        )
    if value.kind in {Kind.BYTES, Kind.NESTED}:
        raise _mismatch(value, "a string", "select the value without converting it")
    if value.kind is Kind.DECIMAL:
        rounded = as_shown(value)
        return (value.cast(decimal(value.type.places)) if rounded is value else rounded).cast(TEXT)
    return (value if value.kind is Kind.DATE else as_number(value)).cast(TEXT)


def as_bytes(value: Value) -> Value:
    return value if value.kind is Kind.BYTES else Value(f"encode({as_text(value)})", BYTES)


def as_moment(value: Value) -> Value:
    """Convert `value` to a date or a datetime."""
    if value.kind in MOMENTS:
        return value
    if value.kind is Kind.NULL:
        return value.cast(DATE)
    text = value.constant or ("" if "." in value.example else value.example)
    if isinstance(text, str) and re.fullmatch(MOMENT, text):
        day, _, clock = text.replace("T", " ").partition(" ")
        kind = datetime(len(clock.partition(".")[2])) if clock else DATE
        if not value.is_constant:
            return checked(value, MOMENT).cast(kind)
        with contextlib.suppress(ValueError):
            date = dt.date(*map(int, day.split("-")))
            moment = dt.datetime.combine(date, dt.time.fromisoformat(clock)) if clock else date
            return replace(literal(moment), type=kind)
    raise _mismatch(value, "a date", "use '2026-01-31 12:00:00', or CAST(x AS DATETIME)")


def read_moment(value: Value) -> Value:
    """Convert `value` to a date or a datetime.

    Unlike `as_moment`, this function parses every non-constant string as DATETIME(6), even if it
    holds only a date. Use it only where that choice does not affect the result's type.
    """
    if value.kind is Kind.TEXT and not value.is_constant:
        return checked(value, MOMENT).cast(datetime(6))
    return as_moment(value)


def as_datetime(value: Value) -> Value:
    """Convert `value` to DuckDB's TIMESTAMP, which has microseconds and no time zone."""
    moment = as_moment(value)
    if moment.type.engine == "TIMESTAMP":
        return moment
    if isinstance(moment.constant, dt.date):
        return literal(dt.datetime.combine(moment.constant, dt.time()))
    return moment.cast(datetime(moment.type.places))


def as_time(value: Value) -> Value:
    if value.kind in {Kind.TIME, Kind.NULL}:
        return value
    if isinstance(value.constant, str) and re.fullmatch(_CLOCK, value.constant):
        with contextlib.suppress(ValueError):
            kind = Type(Kind.TIME, "TIME", len(value.constant.partition(".")[2]))
            return replace(literal(dt.time.fromisoformat(value.constant)), type=kind)
    raise _mismatch(value, "a time of day", "use '12:00:00', or TIME(x)")


def checked(text: Value, pattern: str) -> Value:
    """Return SQL that validates the string `text` against the regular expression `pattern`.

    A matching string is unchanged. Any other string gets the prefix `malformed: `, which makes a
    later cast fail.
    """
    return Value(
        f"CASE WHEN regexp_full_match({text}, {quoted_text(pattern)}) THEN {text} "
        f"ELSE 'malformed: ' || {text} END",
        TEXT,
    )


def comparable(*values: Value) -> list[Value]:
    """Convert `values` so that DuckDB compares them as MySQL does.

    Columns are left uncast where possible, so that the planner can prune shards.
    """
    kinds = {value.kind for value in values} - {Kind.NULL}
    if Kind.NESTED in kinds:
        raise refused("comparing or sorting JSON values")
    if kinds & MOMENTS:
        strings = [value for value in values if value.kind is Kind.TEXT]
        if values[0] in strings and strings[1:] and not all(text.is_constant for text in strings):
            raise refused(
                "a mix of strings and dates, as in x IN ('2026-01-01', CURDATE())",
                "use CAST(x AS DATETIME)",
            )
        return [read_moment(value) for value in values]
    if Kind.TIME in kinds:
        return [as_time(value) for value in values]
    if kinds == {Kind.BOOLEAN}:
        return list(values)
    if kinds & NUMBERS:
        if sum(value.kind is Kind.TEXT for value in values) > 1 and values[0].kind is Kind.TEXT:
            raise refused(
                "comparing a string with both strings and numbers, as in name IN ('a', 1)",
                "put all values in quotes",
            )
        numbers = [as_number(_parsed_if_numeric(value)) for value in values]
        return [as_double(n) for n in numbers] if Kind.DOUBLE in kinds else numbers
    if Kind.BYTES in kinds:
        return [as_bytes(value) for value in values]
    if any(value.type.ignores_case for value in values):
        return [Value(f"lower({value})", TEXT) for value in values]
    return list(values)


def unified(values: Sequence[Value]) -> tuple[list[Value], Type]:
    """Convert the branches of a CASE or UNION to a common type. Return the values and the type."""
    types = {value.type for value in values if value.kind is not Kind.NULL}
    kinds = {kind.kind for kind in types}
    if len(types) <= 1:
        return list(values), next(iter(types), values[0].type)
    places = max(kind.places for kind in types)
    if kinds <= {Kind.BOOLEAN, Kind.INTEGER}:
        common = INTEGER
    elif kinds <= NUMBERS:
        carried = max(kind.carried for kind in types)
        common = DOUBLE if Kind.DOUBLE in kinds else decimal(places, carried)
    elif kinds <= MOMENTS:
        common = datetime(places)
    elif kinds == {Kind.TIME}:
        common = Type(Kind.TIME, "TIME", places)
    elif Kind.TEXT in kinds:
        # If one branch is an ENUM, the planner would also treat the string constants in the other
        # branches as ENUM values.
        enums = {value.type for value in values if value.type.engine.startswith("ENUM(")}
        return [as_text(value) for value in values], enums.pop() if len(enums) == 1 else TEXT
    else:
        raise refused(f"mixing {' and '.join(sorted(kinds))}", "CAST the values to a common type")
    return [value if value.type == common else value.cast(common) for value in values], common
