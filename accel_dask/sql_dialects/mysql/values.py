"""Translated expressions, their types, and constants."""

from __future__ import annotations

import datetime as dt
import math
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from fractions import Fraction
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import quoted_text
from accel_dask.sql_dialects.mysql.parse import refused

Constant = int | Decimal | float | str | bytes | dt.date | dt.time | None
MAX_DIGITS: Final = 38


class Kind(StrEnum):
    """Types that MySQL treats alike, by their name in errors."""

    NULL = "NULL"
    BOOLEAN = "a condition"
    INTEGER = "an integer"
    DECIMAL = "a decimal"
    DOUBLE = "a floating-point number"
    TEXT = "a text"
    BYTES = "a binary string"
    DATE = "a date"
    DATETIME = "a datetime"
    TIME = "a time"
    NESTED = "a JSON value"


NUMBERS: Final = frozenset([Kind.BOOLEAN, Kind.INTEGER, Kind.DECIMAL, Kind.DOUBLE])
MOMENTS: Final = frozenset([Kind.DATE, Kind.DATETIME])


@dataclass(frozen=True, slots=True)
class Type:
    kind: Kind
    engine: str
    """The engine's name for a type that holds it."""
    places: int = 0
    """Digits behind the point that MySQL shows of a decimal, or of seconds."""
    carried: int = 0
    """Those that it computes with: more than it shows of a quotient."""
    ignores_case: bool = False
    """As the texts of information_schema do."""


BOOLEAN: Final = Type(Kind.BOOLEAN, "BOOLEAN")
INTEGER: Final = Type(Kind.INTEGER, "BIGINT")
DOUBLE: Final = Type(Kind.DOUBLE, "DOUBLE")
TEXT: Final = Type(Kind.TEXT, "VARCHAR")
BYTES: Final = Type(Kind.BYTES, "BLOB")
DATE: Final = Type(Kind.DATE, "DATE")


def decimal(places: int, carried: int | None = None) -> Type:
    carried = places if carried is None else carried
    if places > 30 or carried >= MAX_DIGITS:
        raise refused(f"a decimal of {carried} places", "ROUND the operands, or multiply by 1e0")
    return Type(Kind.DECIMAL, f"DECIMAL({MAX_DIGITS},{carried})", places, carried)


def datetime(places: int) -> Type:
    if not 0 <= places <= 6:
        raise InvalidQuery(f"seconds have at most 6 places, not {places}")
    return Type(Kind.DATETIME, "TIMESTAMP", places)


@dataclass(frozen=True, slots=True)
class Value:
    """An expression in the engine's SQL, which needs no parentheses around it."""

    sql: str
    type: Type
    constant: Constant = None
    unscaled: str = ""
    """A decimal's digits as an integer, where there is a cheap way to them."""
    example: str = ""
    """How it may be written, where all of its values are written alike."""
    enum: str = ""
    """For a column that is an ENUM in MySQL: DuckDB's type for it. MySQL sorts such a column in the
    order of its labels, and treats it as a string everywhere else."""
    shown: str = ""
    """A decimal rounded to its displayed places, in place of a cast of `sql`."""
    double: str = ""
    """A decimal as a double, where MySQL does not convert the decimal itself."""
    ratio: tuple[str, Fraction] | None = None
    """For a quotient with a constant divisor: an integer expression, and the positive number to
    divide it by. The quotient can then be rounded without 128-bit decimal arithmetic."""
    formatted: tuple[Value, str] | None = None
    """The arguments of DATE_FORMAT that produce this string, so that it need not be parsed."""
    group_key: str = ""
    """A cheaper subexpression of `sql` that divides the rows into the same groups. When a query
    groups by it, DuckDB computes the rest of `sql` once per group."""

    @property
    def kind(self) -> Kind:
        return self.type.kind

    @property
    def is_constant(self) -> bool:
        return self.constant is not None or self.sql == "NULL"

    @property
    def sort_key(self) -> Value:
        return Value(f"CAST({self.sql} AS {self.enum})", self.type) if self.enum else self

    def cast(self, to: Type) -> Value:
        return Value(f"CAST({self.sql} AS {to.engine})", to)

    def __str__(self) -> str:
        return self.sql


NULL: Final = Value("NULL", Type(Kind.NULL, '"NULL"'))


def literal(value: Constant) -> Value:
    """The one way by which a client's values get into the engine's SQL."""
    match value:
        case None:
            return NULL
        case str():
            return Value(quoted_text(value), TEXT, value)
        case bytes():
            return Value(f"unhex('{value.hex()}')", BYTES, value)
        case dt.datetime():
            return Value(f"TIMESTAMP '{value}'", datetime(6 if value.microsecond else 0), value)
        case dt.date():
            return Value(f"DATE '{value}'", DATE, value)
        case dt.time():
            kind = Type(Kind.TIME, "TIME", 6 if value.microsecond else 0)
            return Value(f"TIME '{value}'", kind, value)
        case _:
            return _number(value)


def _number(value: int | Decimal | float) -> Value:
    if isinstance(value, float):
        if not math.isfinite(value):
            raise InvalidQuery(f"{value} is no number in MySQL")
        return Value(repr(value) if "e" in repr(value) else f"{value!r}e0", DOUBLE, value)
    if isinstance(value, int) and abs(value) < 2**63:
        return Value(str(value), INTEGER, value)
    text = f"{Decimal(value):f}"
    if sum(map(str.isdigit, text)) > MAX_DIGITS:
        raise refused(f"a number of more than {MAX_DIGITS} digits", "write it as in 1.5e40")
    kind = decimal(len(text.partition(".")[2]))
    return Value(text if kind.places else f"CAST({text} AS {kind.engine})", kind, Decimal(value))


def null_of(*operands: object) -> Value:
    """NULL that keeps its operands: an aggregate among them decides how many rows there are."""
    kept = [f"{x} IS NULL" for x in operands if isinstance(x, Value) and not x.is_constant]
    return Value(f"CASE WHEN {' AND '.join(kept)} THEN NULL END", NULL.type) if kept else NULL


def constant_integer(value: Value, what: str) -> int:
    if not isinstance(value.constant, int):
        raise refused(f"{what} that is no constant integer", "write a number")
    return value.constant


def constant_text(value: Value, what: str) -> str:
    if not isinstance(value.constant, str):
        raise refused(f"{what} that is no constant text", "write it in quotes")
    return value.constant
