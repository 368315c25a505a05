"""Translated expressions and constants."""

from __future__ import annotations

import datetime as dt
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from typing import Final, Self

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.sql.compose import Composed, Sql, concatenated, listed, number, string
from accel_dask.sql.frontends.constructs import (
    Aggregate,
    NestedQuery,
    Over,
    Reference,
    ScalarQuery,
    Unnest,
    Volatile,
    contains,
)
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.literals import (
    read_array,
    read_boolean,
    read_bytes,
    read_float,
    read_interval,
    read_moment,
    read_number,
    read_time,
    read_uuid,
    trimmed,
)
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.translate.tracing import string_literal, traceable
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.frontends.raised_errors import failing_cast
from accel_dask.sql.time_zones import time_zone

MAX_ITEMS: Final = 10_000
_MAX_SQL: Final = 1_000_000
_ISO: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.0{1,6})?(?:Z|\+00(?::00)?)?)?",
    re.ASCII,
)
"""Matches a date, or a timestamp in whole seconds that is local or in UTC."""
_CHAINED: Final = {"({0} + {1})": " + ", "({0} || {1})": " || "}


class _Chain(Composed):
    """Operands with one operator between them. The first and last parts are parentheses."""

    __slots__ = ()

    def __new__(cls, *parts: str) -> Self:
        return cls._new("".join(parts), parts)


class Value(Struct, frozen=True):
    """A translated expression, consisting of its DuckDB SQL and its PostgreSQL type.

    The SQL can be embedded in a larger expression without adding parentheses. All SQL in the fields
    is composed (see `accel_dask.sql.compose`), unless it is fixed syntax such as `NULL`.
    """

    sql: str
    type: PgType
    is_constant: bool = False
    text: str | None = None
    """The value of a constant in PostgreSQL's text format. It is None for NULL and for a parameter
    that has no value yet.
    """
    parameter: int = 0
    """The parameter's number if the value is a parameter of unknown type, such as 2 for `$2`.

    Otherwise 0.
    """
    items: tuple[Value, ...] | None = None
    """The elements, if the value is an array constructor or an array constant."""
    is_never_zero: bool = False
    """Whether the value is known to be nonzero or NULL. An example is `nullif(x, 0)`."""
    template: str = ""
    """The SQL template of this value, such as `({0} + {1})`. It is set by the function `composed`.
    """
    as_double: str = ""
    """SQL that computes this value as a double.

    This field is set only if the value can be infinite. `sql` computes a decimal, which cannot
    represent infinity.
    """
    group_key: str = ""
    """A cheaper GROUP BY key that forms the same groups as `sql`.

    For `floor(n / 10) * 10`, the key is `floor(n / 10)`. DuckDB then computes the rest of `sql`
    only once per group. If a range check in `sql` is needed for correct grouping, the key must
    include that check.
    """
    unscaled: str = ""
    """SQL that computes a numeric's digits as an integer, such as 1234 for 12.34.

    This field is set only if the integer is cheaper to compute than `sql`.
    """
    magnitude: float = math.inf
    """An upper bound on the absolute value. A small bound can make a range check unnecessary."""
    estimate: str = ""
    """SQL for a fast approximation of a quotient or other inexact numeric. Unlike `sql`, it skips
    the slow rounding to 15 digits. Its relative error is below 1e-12.
    """
    day: Value | None = None
    """The local date, or local timestamp at midnight, from which this timestamptz was converted.

    It is None for all other values.
    """
    constant_text: str | None = None
    """The value of `nullif('x', '')`, which is how applications pass an optional parameter.

    It does not count as a constant, because a cast of it must not fail unless it is evaluated.
    """
    pieces: tuple[Value, ...] = ()
    """The values whose characters make up this string, in any letter case, as in `'%' || $1`."""
    factors: tuple[Value, ...] = ()
    """The constants whose product is this integer, as in `60 * 60`."""
    nested: Value | None = None
    """The column, or the field of a column, from which this json was converted."""

    @property
    def opaque(self) -> Value:
        """A copy of the value without optimization hints such as `group_key` and `estimate`.

        Without the hints, an enclosing expression cannot substitute cheaper SQL, so it always
        contains `sql` unchanged.
        """
        if not (self.group_key or self.estimate or self.nested or self.magnitude < math.inf):
            return self
        return replace(
            self, group_key="", unscaled="", magnitude=math.inf, estimate="", day=None, nested=None
        )

    @property
    def uses_columns(self) -> bool:
        """Whether the value refers to a column, other than as a scalar subquery."""
        return not (self.is_constant or isinstance(self.sql, ScalarQuery)) and contains(
            self.sql, Reference
        )

    def may_contain(self, symbol: str) -> bool:
        """Return whether this string might contain `symbol`, ignoring changes of letter case."""
        if self.pieces:
            return any(one.may_contain(symbol) for one in self.pieces)
        return self.text is None or symbol in self.text

    @property
    def is_volatile(self) -> bool:
        """Whether the value calls `random()`."""
        return contains(self.sql, Volatile)

    def is_worth_repeating(self, max_length: int) -> bool:
        """Return whether `sql` is cheap and safe to repeat in the generated SQL.

        It must be short, and must not contain a subquery, an aggregate, a window function, `unnest`
        or `random()`.
        """
        return len(self.sql) <= max_length and not contains(
            self.sql, NestedQuery, Aggregate, Over, Unnest, Volatile
        )

    def known(self, what: str) -> str | None:
        """Return the value of a constant in text format, or None for NULL.

        `what` names the value in the error message, as in "a time zone".

        Raises:
            UnsupportedQuery: If the value is not a constant.
        """
        if not self.is_constant:
            raise not_supported(f"{what} that is not a constant", "use a constant or a parameter")
        return self.text

    @property
    def bare(self) -> Value:
        """The value without its cast, if it is a constant of an integer or numeric type.

        For example, `CAST(7 AS BIGINT)` becomes `7`. Use it only where the exact type does not
        matter.
        """
        is_exact = self.type in types.INTEGERS or self.type == types.NUMERIC
        return replace(self, sql=_digits(self.text).sql) if self.text and is_exact else self


def composed(template: str, kind: PgType, *operands: Value, **pieces: str) -> Value:
    """Return a value of type `kind` whose SQL is `template`, filled in with the operands' SQL.

    The operands replace `{0}`, `{1}` and so on. A template must never contain text from the client.

    Raises:
        QueryError: If the template would evaluate `random()` twice, or the result is too long.
    """
    fragments = [operand.sql for operand in operands]
    if sum(map(len, fragments)) > _MAX_SQL:
        raise TextLimit(
            "An expression is too large to translate. Move its subexpressions into a WITH clause."
        )
    for at, operand in enumerate(operands):
        if template.count(f"{{{at}}}") > 1:
            check_repeatable(operand)
    if operator := _CHAINED.get(template):
        left, right = fragments[:2]
        # Extend the chain, because the planner limits the depth of parentheses.
        is_chain = operands[0].template == template
        start = left.parts[:-1] if is_chain and isinstance(left, _Chain) else ("(", left)
        return Value(_Chain(*start, operator, right, ")"), kind, template=template)
    return Value(Sql(template, *fragments, **pieces), kind, template=template)


def marked(value: Value, construct: type[Sql]) -> Value:
    """Wrap the SQL of `value` in the class `construct`, unless it already has that class."""
    is_marked = isinstance(value.sql, construct)
    return value if is_marked else replace(value, sql=construct("{}", value.sql))


def check_repeatable(value: Value) -> None:
    """Raise UnsupportedQuery if evaluating `value` twice could give two different results."""
    if value.is_volatile:
        raise not_supported(
            "random() in this expression, because the translated query would draw several "
            "random values instead of one",
            "compute the random value in a subquery",
        )


def with_fast_paths(
    general: Value, operand: Value, paths: Mapping[str, str], **pieces: str
) -> Value:
    """Return `general`, a function of `operand`, with cheaper SQL for common values.

    `paths` maps conditions to SQL templates, in which `{0}` is the operand. If a condition is true,
    its template must have the same result as `general`. The paths are used only if the operand is a
    column, because DuckDB would compute any other operand several times.
    """
    if not isinstance(operand.sql, Reference):
        return general
    branches = " ".join(f"WHEN {condition} THEN {sql}" for condition, sql in paths.items())
    sql = Sql(f"CASE {branches} ELSE {{1}} END", operand.sql, general.sql, **pieces)
    return Value(sql, general.type)


def sql_list(values: Iterable[Value]) -> str:
    return listed(value.sql for value in values)


def raising(condition: str, message: str, otherwise: str) -> str:
    """Return a SQL expression that fails with the error `message` if `condition` is true.

    If the condition is not true, the expression evaluates to `otherwise`, which must be SQL for a
    number. If the arguments are templates, the result is a template too.
    """
    failure = failing_cast(message, "SMALLINT")
    return Sql("CASE WHEN {} THEN {} ELSE {} END", condition, failure, otherwise)


def only_if(condition: str, value: Value) -> Value:
    """Return `value` if the SQL `condition` is true, and NULL otherwise."""
    return Value(Sql("CASE WHEN {} THEN {} END", condition, value.sql), value.type)


def cast(sql: str, kind: PgType) -> str:
    return concatenated("CAST(", sql, f" AS {kind.engine})")


def null(kind: PgType) -> Value:
    kind = types.widened(kind)
    return Value("NULL" if kind == types.UNKNOWN else cast("NULL", kind), kind, True)


def with_untyped_nulls(values: Sequence[Value]) -> list[Value]:
    """Remove the cast from each NULL among strings, if another of `values` determines the type.

    That value might be an ENUM, which a NULL of type VARCHAR would turn into a string.
    """
    has_type = any(one.type.category == "S" and not one.is_constant for one in values)
    return [
        replace(one, sql="NULL") if has_type and one.is_constant and one.text is None else one
        for one in values
    ]


@traceable
def numeric_literal(text: str) -> Value:
    """Return a numeric literal with the type that PostgreSQL gives it."""
    if len(text) < 10 and text.isdecimal() and text.isascii():  # the common case
        digits = str(int(text))
        return Value(number(digits), types.INT4, True, digits)
    if re.fullmatch(r"-?\d{1,19}", text):
        for kind in types.INT4, types.INT8:
            if _fits(int(text), kind):
                return constant(text, kind)
    return constant(text, types.NUMERIC)


@traceable
def negated(digits: str) -> Value:
    """Return an untyped constant whose text is `digits` with a minus sign."""
    return constant(f"-{digits}", types.UNKNOWN)


@traceable
def as_iso_time(text: str) -> Value:
    """Return `text` as a timestamp if it is a valid time in ISO format, and else as a string."""
    with suppress(InvalidQuery):
        if _ISO.fullmatch(text):
            return constant(text, types.TIMESTAMP)
    return constant(text, types.TEXT)


@traceable
def counted_interval(count: str, unit: str) -> Value:
    """Return the constant `INTERVAL 'count' unit`."""
    if not count.lstrip("+-").isdecimal():
        raise not_supported("this form of INTERVAL", "use INTERVAL '1 day 2 hours'")
    return constant(f"{count} {unit}", types.INTERVAL)


def array(items: Sequence[Value], element: PgType) -> Value:
    if len(items) > MAX_ITEMS:
        raise TextLimit(f"An array exceeds the limit of {MAX_ITEMS:,} elements.")
    if element == types.NUMERIC:
        element = types.numeric(max((item.type.scale for item in items), default=0))
    kind = types.array_of(types.widened(element))
    sql = Sql("[{}]", sql_list(item.bare for item in items))
    return Value(cast(sql, kind), kind, items=tuple(items))


def constant(text: str | None, kind: PgType, zone: str = "UTC") -> Value:
    """Return a constant of type `kind`, parsing `text` as PostgreSQL would.

    A timestamptz without a UTC offset is interpreted in the time zone `zone`.

    Raises:
        InvalidQuery: If `text` is invalid for the type, or its format is not supported.
    """
    if text is None:
        return null(kind)
    kind = types.widened(kind)
    if kind.engine == "VARCHAR" and kind is not types.CHAR:
        sql = string_literal(text)
        return Value(sql, kind, True, text)
    return _parsed(text, kind, zone)


@traceable
def _parsed(text: str, kind: PgType, zone: str) -> Value:
    try:
        if kind.element:
            items = islice(read_array(text), MAX_ITEMS + 1)
            return array([constant(item, kind.element, zone) for item in items], kind.element)
        if kind.category == "N":
            return _number(trimmed(text), kind)
        text = _canonical(text, kind, zone)
    except (ValueError, ArithmeticError) as error:
        raise State.INVALID_TEXT_REPRESENTATION.error(
            f'Invalid input syntax for type {kind}: "{text[:60]}" ({error}).'
        ) from error
    sql = string(text)
    if kind is types.BOOL:
        sql = text
    elif kind is types.BYTEA:
        sql = Sql("unhex({})", string(text[2:]))
    elif kind is types.INTERVAL and text.count(" ") == 1:  # the form that the planner can evaluate
        sql = Sql("INTERVAL {}", sql)
    elif kind.engine != "VARCHAR":
        sql = cast(sql, kind)
    return Value(sql, kind, True, text)


def _canonical(text: str, kind: PgType, zone: str) -> str:
    match kind.name:
        case "bool":
            return str(read_boolean(text)).lower()
        case "date" | "timestamp" | "timestamptz":
            return _canonical_datetime(text, kind, zone)
        case "time":
            return read_time(text)
        case "interval":
            return str(read_interval(text))
        case "bytea":
            return f"\\x{read_bytes(text).hex()}"
        case "uuid":
            return str(read_uuid(text))
        case _:
            return text[:1] if kind == types.CHAR else text


def _canonical_datetime(text: str, kind: PgType, zone: str) -> str:
    if _ISO.fullmatch(text):  # the common case
        is_utc = dt.datetime.fromisoformat(text).tzinfo or zone == "UTC"  # validates the date
        if kind is types.DATE:
            return text[:10]
        if kind is types.TIMESTAMP or is_utc:
            offset = "" if kind is types.TIMESTAMP else "+00:00"
            return f"{text[:10]} {text[11:19] or '00:00:00'}{offset}"
    word = trimmed(text).lower()
    if word in ("infinity", "-infinity"):
        return word
    day, time = read_moment("1970-01-01Z" if word == "epoch" else text)
    if kind == types.DATE:
        return str(day.date())
    moment = day + time
    if kind == types.TIMESTAMP:
        return str(moment.replace(tzinfo=None))
    if moment.tzinfo:
        return str(moment.astimezone(dt.UTC))
    # For a local time that is ambiguous or skipped, PostgreSQL chooses the later instant.
    place = time_zone(zone)
    return str(max(moment.replace(tzinfo=place, fold=fold).astimezone(dt.UTC) for fold in (0, 1)))


def _number(text: str, kind: PgType) -> Value:
    if kind == types.NUMERIC:
        value = read_number(text)
        return _decimal(value) if value.is_finite() else _number(text, types.INEXACT)
    if kind.engine in ("FLOAT", "DOUBLE"):
        text = read_float(text, is_real=kind == types.FLOAT4)
        is_short = (
            kind.engine == "DOUBLE" and text != "-0.0" and re.fullmatch(r"-?\d{1,9}\.\d{1,6}", text)
        )
        return Value(cast(number(text) if is_short else string(text), kind), kind, True, text)
    if not re.fullmatch(r"[-+]?[0-9]{1,30}", text) or not _fits(int(text), kind):
        raise ValueError("expected an integer within the range of the type")
    text = str(int(text))
    is_plain = kind == types.INT4 and int(text) != -(2**31)
    return Value(_signed(text) if is_plain else cast(number(text), kind), kind, True, text)


def _decimal(value: Decimal) -> Value:
    text = f"{value:f}"
    whole, _, places = text.lstrip("-").partition(".")
    if len(whole + places) > types.MAX_DIGITS:
        if Decimal(repr(float(value))) != value:
            raise ValueError(f"expected at most {types.MAX_DIGITS} digits")
        return _number(text, types.INEXACT)
    sql = _signed(text) if places else Sql("CAST({} AS DECIMAL({},0))", number(text), len(whole))
    return Value(sql, types.numeric(len(places)), True, text)


@traceable
def _digits(text: str) -> Value:
    return Value(_signed(text), types.NUMERIC, True, text)


def _signed(digits: str) -> str:
    return Sql("({})", number(digits)) if digits.startswith("-") else number(digits)


def _fits(value: int, kind: PgType) -> bool:
    half = 1 << (8 * kind.size - 1)
    return 0 <= value < 2 * half if kind in types.OIDS else -half <= value < half
