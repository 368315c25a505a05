"""Client-side binding of parameters as SQL literals, as in psycopg2 and PyMySQL.

Binding on the client saves a round trip, and lets the planner use the values to prune shards and
choose rollups. It also helps when `date_trunc(?, day)` appears in both SELECT and GROUP BY. DuckDB
would treat each `?` as a different parameter, and so would not see that the two calls are the same.
"""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import singledispatch
from numbers import Integral, Real
from typing import Any
from uuid import UUID

from accel_dask.errors import InvalidQuery
from accel_dask.sql.lexer.placeholders import placeholders, replaced
from accel_dask.sql.lexer.tokens import tokens


def bind(sql: str, values: Sequence[object]) -> str:
    """Replace each `?` in `sql` with the corresponding value, written as a literal.

    Raises:
        InvalidQuery: If the number of values is wrong or a value has an unsupported type.
    """
    if isinstance(values, str | bytes | Mapping):
        raise InvalidQuery(
            "Parameters must be a list or tuple with one value for each `?` placeholder."
        )
    pieces = [text for _, text in tokens(sql)]
    if pieces.count("?") != len(values):
        raise InvalidQuery(
            f"The statement has {pieces.count('?')} parameters, but {len(values)} values were "
            "given."
        )
    literals = map(literal, values)
    # The spaces prevent a literal from merging with an adjacent token.
    return "".join(f" {next(literals)} " if piece == "?" else piece for piece in pieces)


def bind_any_style(sql: str, values: object) -> str:
    """Replace `?` or `$1` with the values of a sequence, or `$name` with those of a mapping.

    Raises:
        InvalidQuery: If a value is missing, is not used or has an unsupported type.
    """
    given: dict[int | str, object]
    if isinstance(values, Mapping):
        given = {str(name).lower(): value for name, value in values.items()}
    elif isinstance(values, Sequence) and not isinstance(values, str | bytes):
        given = dict(enumerate(values, start=1))
    else:
        raise InvalidQuery(
            "Parameters must be a list or tuple if the statement uses `?` or `$1` placeholders, "
            "or a dict if it uses `$name` placeholders."
        )
    if len(given) < len(values):
        raise InvalidQuery("Two parameter names differ only in case. Rename one of them.")
    wanted = dict.fromkeys(one.key for one in placeholders(sql))
    if wanted.keys() != given.keys():
        expected, received = (", ".join(f"${key}" for key in keys) for keys in (wanted, given))
        raise InvalidQuery(
            f"The statement has the parameters ({expected}), but values were given for "
            f"({received}). Pass exactly one value for each parameter."
        )
    return replaced(sql, {key: f" {literal(value)} " for key, value in given.items()})


@singledispatch
def literal(value: object) -> str:
    """Return `value` as a literal in DuckDB's SQL.

    Raises:
        InvalidQuery: If the value has an unsupported type.
    """
    if value is None:
        return "NULL"
    if _numpy_kind(value) == "b":
        return literal(bool(value))
    raise _unsupported(value)


def _numpy_kind(value: Any) -> str:
    """Return the kind of dtype of a NumPy scalar, or an empty string for any other value."""
    is_scalar = type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0
    return str(value.dtype.kind) if is_scalar else ""


def _unsupported(value: object) -> InvalidQuery:
    return InvalidQuery(
        f"A value of type {type(value).__name__} cannot be used as a parameter. Pass a number, "
        "string, bytes, date, time, timedelta or UUID, or a list of these."
    )


@literal.register
def _text(value: str) -> str:
    if "\0" in value:
        return f"({' || chr(0) || '.join(map(_text, value.split(chr(0))))})"
    return "'" + str.replace(value, "'", "''") + "'"  # Subclasses such as Markup override replace.


@literal.register
def _boolean(value: bool) -> str:
    return "TRUE" if value else "FALSE"


@literal.register
def _integer(value: Integral) -> str:
    if _numpy_kind(value) == "m":  # NumPy declares `timedelta64` to be an integer type.
        raise _unsupported(value)
    return _signed(str(int(value)))


@literal.register
def _double(value: Real) -> str:
    text = repr(float(value))
    if not math.isfinite(value):
        return f"CAST('{text}' AS DOUBLE)"
    # A literal without an exponent is a DECIMAL.
    return _signed(text if "e" in text else f"{text}e0")


@literal.register
def _decimal(value: Decimal) -> str:
    return _signed(f"{value:f}") if value.is_finite() else literal(float(value))


@literal.register
def _blob(value: bytes | bytearray | memoryview) -> str:
    escaped = "".join(f"\\x{byte:02X}" for byte in bytes(value))
    return f"CAST('{escaped}' AS BLOB)"


@literal.register
def _date(value: dt.date) -> str:
    return f"DATE '{value.isoformat()}'"


@literal.register
def _timestamp(value: dt.datetime) -> str:
    if value != value:  # noqa: PLR0124 - pandas' NaT
        return "NULL"
    if value.utcoffset() is not None:
        return f"TIMESTAMPTZ '{value.astimezone(dt.UTC).isoformat(' ')}'"
    if getattr(value, "nanosecond", 0):
        return f"CAST('{value.isoformat(' ')}' AS TIMESTAMP_NS)"
    return f"TIMESTAMP '{value.isoformat(' ')}'"


@literal.register
def _time(value: dt.time) -> str:
    return f"CAST('{value.isoformat()}' AS {'TIME' if value.tzinfo is None else 'TIMETZ'})"


@literal.register
def _interval(value: dt.timedelta) -> str:
    micros = value.seconds * 1_000_000 + value.microseconds
    return f"CAST('{value.days} days {micros} microseconds' AS INTERVAL)"


@literal.register
def _uuid(value: UUID) -> str:
    return f"CAST('{value}' AS UUID)"


@literal.register(list)
@literal.register(tuple)
def _list(value: Sequence[object]) -> str:
    return f"[{', '.join(map(literal, value))}]"


def _signed(number: str) -> str:
    """Put a negative number in parentheses, so that it is safe to insert into SQL.

    Without parentheses, `-1::TEXT` would apply the cast before the sign. Also, binding -1 to `-?`
    would produce `--1`, which is a SQL comment.
    """
    return f"({number})" if number.startswith("-") else number
