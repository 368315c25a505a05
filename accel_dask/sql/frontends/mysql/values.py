"""Translated expressions, their types, and constants."""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Callable
from decimal import Decimal
from enum import IntEnum, StrEnum
from fractions import Fraction
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from accel_dask.errors import InvalidQuery
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql.compose import Sql, joined, number, string, walk
from accel_dask.sql.frontends.constructs import (
    Aggregate,
    NestedQuery,
    Over,
    Reference,
    Volatile,
    contains,
)
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.raised_errors import failing_cast

Constant = int | Decimal | float | str | bytes | dt.date | dt.time | None
MAX_DIGITS: Final = 38
BIGINT_DIGITS: Final = 18
_MAX_REPEATED: Final = 400
_MAX_NARROW_PLACES: Final = 12
"""With more decimal places, few numbers would fit in 64 bits."""
_QUOTE_SUBSTITUTES: Final = {"\u2018": "\u2039", "\u2019": "\u203a", "“": "«_", "”": "«-"}
"""MySQL sorts typographic quotation marks after the plain ones, but DuckDB's keys merge them.

Each substitute is a rare string that sorts in the right place. None has more bytes than its mark,
because a longer replacement would need a barrier under a row policy.
"""


class Conversion(Sql):
    """The CAST that `Value.cast` writes."""

    __slots__ = ()


class Implicit(Sql):
    """A conversion that is not in the statement, and so is no occurrence of a GROUP BY key."""

    __slots__ = ()


class Slot(Sql):
    """An operand that the cache inserts later, in the form that its comparison needs."""

    __slots__ = ()


class Null(str):
    """The keyword NULL. It is not composed, because it counts as syntax."""

    __slots__ = ()


class Kind(StrEnum):
    """The categories of types. MySQL treats all types in one category alike.

    The enum's values appear in error messages.
    """

    NULL = "NULL"
    BOOLEAN = "a condition"
    INTEGER = "an integer"
    DECIMAL = "a decimal"
    DOUBLE = "a floating-point number"
    TEXT = "a string"
    BYTES = "a binary string"
    DATE = "a date"
    DATETIME = "a datetime"
    TIME = "a time"
    NESTED = "a JSON value"


class Collation(IntEnum):
    """How a string is compared. If operands have different collations, the highest one applies."""

    DEFAULT = 0
    """Comparisons are case-sensitive, unless the other operand has a case-insensitive collation."""
    IGNORES_CASE = 1
    """Comparisons ignore case and accents."""
    EXPLICITLY_IGNORES_CASE = 2
    EXPLICITLY_BINARY = 3

    @property
    def ignores_case(self) -> bool:
        return self in {Collation.IGNORES_CASE, Collation.EXPLICITLY_IGNORES_CASE}


NUMBERS: Final = frozenset([Kind.BOOLEAN, Kind.INTEGER, Kind.DECIMAL, Kind.DOUBLE])
MOMENTS: Final = frozenset([Kind.DATE, Kind.DATETIME])


class Type(Struct, frozen=True):
    kind: Kind
    engine: str
    """The name of the DuckDB type that represents this type."""
    places: int = 0
    """The number of digits that MySQL displays after the decimal point, in numbers and in times."""
    carried: int = 0
    """The number of decimal places that MySQL keeps internally. After a division, this is more than
    the displayed `places`.
    """
    ignores_case: bool = False
    """Whether a column of this type ignores case in every session, as in information_schema."""

    @property
    def narrow(self) -> Type:
        """The decimal type of 64 bits that has the same number of decimal places."""
        return replace(self, engine=f"DECIMAL({BIGINT_DIGITS},{self.carried})")

    def value(self, template: str, /, *arguments: object, **named: object) -> Value:
        """Return the expression of this type that results from filling in `template`."""
        return Value(Sql(template, *arguments, **named), self)


BOOLEAN: Final = Type(Kind.BOOLEAN, "BOOLEAN")
INTEGER: Final = Type(Kind.INTEGER, "BIGINT")
DOUBLE: Final = Type(Kind.DOUBLE, "DOUBLE")
FLOAT: Final = Type(Kind.DOUBLE, "FLOAT")
TEXT: Final = Type(Kind.TEXT, "VARCHAR")
BYTES: Final = Type(Kind.BYTES, "BLOB")
DATE: Final = Type(Kind.DATE, "DATE")


def decimal(places: int, carried: int | None = None) -> Type:
    carried = places if carried is None else carried
    if places > 30 or carried >= MAX_DIGITS:
        raise refused(
            f"a decimal with {carried} decimal places",
            "apply ROUND to the operands, or multiply by 1e0 to use floating-point arithmetic",
        )
    return Type(Kind.DECIMAL, f"DECIMAL({MAX_DIGITS},{carried})", places, carried)


def datetime(places: int) -> Type:
    if not 0 <= places <= 6:
        raise InvalidQuery(
            f"The fractional seconds precision must be between 0 and 6, not {places}."
        )
    return Type(Kind.DATETIME, "TIMESTAMP", places)


class Quotient(Struct, frozen=True):
    """The exact number `dividend / divisor * 10 ** exponent`, whose operands can be repeated."""

    dividend: Value
    divisor: Value
    carried: int
    """The number of decimal places after which MySQL truncates `dividend / divisor`."""
    exponent: int = 0


class Value(Struct, frozen=True):
    """A translated expression, consisting of its DuckDB SQL and its MySQL type.

    The SQL can be embedded in a larger expression without adding parentheses.
    """

    sql: str
    type: Type
    constant: Constant = None
    unscaled: str = ""
    """SQL that computes a decimal's digits as an integer, such as 1234 for 12.34. It is empty if
    there is no cheap way to compute them.
    """
    example: str = ""
    """An example of the value as a string, such as "2001-01-01".

    It is set only if every row has the same format.
    """
    enum: str = ""
    """The DuckDB ENUM type, if the value is an ENUM column.

    MySQL sorts such a column by the positions of its labels. For all other purposes, the column is
    a string.
    """
    shown: str = ""
    """SQL for the decimal after rounding for display.

    If this field is empty, the rounded value is obtained by casting `sql`.
    """
    double: str = ""
    """SQL for the value as a double. MySQL usually gets a double by converting the decimal result.
    This field is set only if MySQL computes the double directly instead.
    """
    ratio: tuple[str, Fraction] | None = None
    """The dividend and divisor, if the value is a division by a constant. The dividend is SQL for
    an integer, and the divisor is positive. With this pair, the quotient can be rounded without
    slow 128-bit decimal arithmetic.
    """
    quotient: Quotient | None = None
    """The operands, if the value is a division such as `a / b` or `a / b * 100`. With them, the
    value can be rounded without 128-bit arithmetic.
    """
    formatted: tuple[Value, str] | None = None
    """The date and the format, if this string is the result of DATE_FORMAT. Converting the string
    back to a date can then use the original date instead of parsing the string.
    """
    group_key: str = ""
    """A cheaper GROUP BY key that forms the same groups as `sql`. The key is a subexpression of
    `sql`, so DuckDB computes the rest of `sql` only once per group.
    """
    collation: Collation = Collation.DEFAULT
    has_one_spelling: bool = False
    """Whether the expression never returns two strings that differ only in case or accents.

    For example, a month's name is always spelled 'May', and never 'MAY'.
    """
    decoded: Value | None = None
    """The original string, if this binary string is the result of `BINARY x`."""
    microseconds: str = ""
    """SQL for a TIME value in microseconds. Unlike `sql`, it can be negative or exceed 24 hours."""
    is_function_result: bool = False
    """Whether a function or a cast returns this date or datetime.

    `sql` does not always show this, because the translation omits calls that change nothing.
    """

    def __eq__(self, other: object) -> bool:
        """Compare all fields except for the last, `is_function_result`."""
        return (
            isinstance(other, Value)
            and self.sql == other.sql
            and astuple(self)[:-1] == astuple(other)[:-1]
        )

    def __hash__(self) -> int:
        return hash(self.sql)

    @property
    def kind(self) -> Kind:
        return self.type.kind

    @property
    def is_constant(self) -> bool:
        return self.constant is not None or self.is_null

    @property
    def is_null(self) -> bool:
        """Whether the value is the constant NULL, and not only an expression of its type."""
        return isinstance(self.sql, Null)

    @property
    def is_table_column(self) -> bool:
        """Whether the value is a column of a table, and not of a subquery or a CTE."""
        return isinstance(self.sql, Reference) and self.sql.is_named

    @property
    def has_subquery(self) -> bool:
        return contains(self.sql, NestedQuery)

    @property
    def has_window(self) -> bool:
        return contains(self.sql, Over)

    @property
    def random_calls(self) -> int:
        parts = walk(self.sql) if contains(self.sql, Volatile) else ()
        return sum(isinstance(part, Volatile) for part in parts)

    @property
    def is_repeatable(self) -> bool:
        """Whether the SQL can safely be written several times in a query.

        It must be short, and must not contain a subquery or `random()`.
        """
        return len(self.sql) <= _MAX_REPEATED and not (self.has_subquery or self.random_calls)

    @property
    def is_worth_repeating(self) -> bool:
        """Whether the SQL should be repeated in order to avoid 128-bit arithmetic.

        An aggregate has only one value per group, so longer SQL would only take longer to plan.
        """
        return self.is_repeatable and (self.has_window or not contains(self.sql, Aggregate))

    def narrowly(self, rounding: Callable[[Value], Value]) -> Value:
        """Apply `rounding` to this decimal, with 64-bit arithmetic in the rows where it fits.

        DuckDB takes ten times as long to round a decimal of more than 18 digits.
        """
        wide, carried = rounding(self), self.type.carried
        is_wide = self.type.engine == decimal(0, carried).engine and not self.is_constant
        if not (is_wide and 0 < carried <= _MAX_NARROW_PLACES and self.is_worth_repeating):
            return wide
        narrow = rounding(self.cast(self.type.narrow))
        limit = 10 ** (BIGINT_DIGITS - carried) - 1
        return Value(if_small(self.sql, limit, narrow.sql, wide.sql), wide.type)

    @property
    def lowercase(self) -> Value:
        """The string in lowercase."""
        if self.kind is Kind.NULL:
            return self
        # Python and DuckDB differ for some letters outside ASCII.
        if isinstance(self.constant, str) and self.constant.isascii():
            return literal(self.constant.lower())
        return Value(Implicit("lower({})", self._varchar), TEXT)

    @property
    def collation_key(self) -> Value:
        """The form in which strings are compared if they ignore case and accents."""
        if self.kind is Kind.NULL or self.numeric_example:
            return self.root_key
        if isinstance(self.constant, str):
            return literal(self.constant.translate(str.maketrans(_QUOTE_SUBSTITUTES))).root_key
        sql = self._varchar.sql
        for mark, substitute in _QUOTE_SUBSTITUTES.items():
            sql = Sql(f"replace({{}}, '{mark}', '{substitute}')", sql)
        return Value(sql, TEXT).root_key

    @property
    def root_key(self) -> Value:
        """A cheaper `collation_key`, in which typographic quotation marks equal the plain ones."""
        if self.kind is Kind.NULL or isinstance(self.sql, Slot):
            return self
        # Rollups match constants exactly, so an ASCII constant is always written in lowercase.
        text = self.lowercase if self.lowercase.is_constant else self._varchar
        return TEXT.value("{}({}, '{}')", SORT_KEY, text, COLLATOR)

    @property
    def _varchar(self) -> Value:
        return self if self.type.engine == TEXT.engine else self.cast(TEXT)

    @property
    def distinct_key(self) -> Value:
        """The expression to test for equality, so that DuckDB gives the same answer as MySQL."""
        is_exact = self.has_one_spelling or self.is_constant or self.type.engine == "INTERVAL"
        return self.collation_key if self.collation.ignores_case and not is_exact else self

    @property
    def numeric_example(self) -> str:
        """The `example` of a formatted date whose rows differ only in digits, or else ''."""
        return self.example if self.formatted and "?" not in self.example else ""

    @property
    def comparison_key(self) -> Value:
        """The expression to use for `<`, MIN and MAX, so that DuckDB follows MySQL's order."""
        is_string = self.type.engine == TEXT.engine and not self.numeric_example
        return self.collation_key if self.collation.ignores_case and is_string else self

    @property
    def sort_key(self) -> Value:
        return (
            self.type.value("CAST({} AS {})", self.sql, self.enum)
            if self.enum
            else self.comparison_key
        )

    def cast(self, to: Type) -> Value:
        return Value(Conversion("CAST({} AS {})", self.sql, to.engine), to)

    def __str__(self) -> str:
        return self.sql


NULL: Final = Value(Null("NULL"), Type(Kind.NULL, '"NULL"'))


def literal(value: Constant) -> Value:
    """Return the SQL literal for a Python value.

    All values from the client enter the generated SQL through this function.
    """
    match value:
        case None:
            return NULL
        case str():
            return Value(string(value), TEXT, value)
        case bytes():
            return Value(Sql("unhex({})", string(value.hex())), BYTES, value)
        case dt.datetime():
            kind = datetime(6 if value.microsecond else 0)
            return Value(Sql("TIMESTAMP {}", string(str(value))), kind, value)
        case dt.date():
            return Value(Sql("DATE {}", string(str(value))), DATE, value)
        case dt.time():
            kind = Type(Kind.TIME, "TIME", 6 if value.microsecond else 0)
            return Value(Sql("TIME {}", string(str(value))), kind, value)
        case _:
            return _number(value)


def _number(value: int | Decimal | float) -> Value:
    if isinstance(value, float):
        if not math.isfinite(value):
            raise InvalidQuery(f"{value} is not a valid number in MySQL.")
        return Value(number(value if "e" in repr(value) else f"{value!r}e0"), DOUBLE, value)
    if isinstance(value, int) and abs(value) < 2**63:
        return Value(number(value), INTEGER, value)
    text = f"{Decimal(value):f}"
    if sum(map(str.isdigit, text)) > MAX_DIGITS:
        raise refused(
            f"a number of more than {MAX_DIGITS} digits", "use scientific notation, as in 1.5e40"
        )
    kind = decimal(len(text.partition(".")[2]))
    sql = number(text) if kind.places else Sql("CAST({} AS {})", number(text), kind.engine)
    return Value(sql, kind, Decimal(value))


def null_of(*operands: object) -> Value:
    """Return an expression that is always NULL but still mentions `operands`.

    If an operand contains an aggregate, a plain NULL would remove that aggregate. The query could
    then return a different number of rows.
    """
    tests = [Sql("{} IS NULL", x) for x in operands if isinstance(x, Value) and not x.is_constant]
    return NULL.type.value("CASE WHEN {} THEN NULL END", joined(" AND ", tests)) if tests else NULL


def if_small(operand: str, limit: int, small: str, large: str) -> str:
    """Return SQL that is `small` if the magnitude of `operand` is at most `limit`, else `large`."""
    template = "CASE WHEN {0} BETWEEN -{1} AND {1} THEN {2} ELSE {3} END"
    return Sql(template, operand, number(limit), small, large)


def clause(keyword: str, body: str) -> str:
    """Return a clause with a space before it, or the empty string if `body` is empty."""
    return body and Sql(" {} {}", keyword, body)


def failure(message: str) -> str:
    """Return a SQL condition that fails the query with `message` when DuckDB evaluates it."""
    return failing_cast(message, "BOOLEAN")


def guarded(value: Value, is_invalid: str, message: str) -> Value:
    """Return `value`, but fail the query with `message` if the SQL `is_invalid` is true."""
    fails = Sql("CASE WHEN {} THEN NULL END", failure(message))
    return value.type.value("CASE WHEN {} THEN {} ELSE {} END", is_invalid, fails, value)


def constant_integer(value: Value, what: str) -> int:
    if not isinstance(value.constant, int):
        raise refused(f"{what} that is not an integer constant", "use a constant such as 2")
    return value.constant


def constant_text(value: Value, what: str) -> str:
    if not isinstance(value.constant, str):
        raise refused(f"{what} that is not a string constant", "use a constant in single quotes")
    return value.constant
