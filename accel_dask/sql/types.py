"""DuckDB's types, and its rules for combining them.

Records store a type as the string that DuckDB prints, and `Type.of` parses it. Every package can
import this module, so it must not import sqlglot.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import lru_cache, reduce
from typing import Final

from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING, unquoted

MAX_DIGITS: Final = 38
"""The maximum precision of a DECIMAL."""
_INT64_DIGITS: Final = 18
FLOATS: Final = frozenset(["FLOAT", "DOUBLE"])
INTEGERS: Final = frozenset(
    ["TINYINT", "SMALLINT", "INTEGER", "BIGINT", "UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT"]
)
"""The names of the integer types of up to 64 bits."""
_DECIMAL: Final = re.compile(r"(?:DECIMAL|NUMERIC) ?\( ?(\d{1,9}) ?, ?(\d{1,9}) ?\)")
_SCIENTIFIC: Final = re.compile(r"-?[\d.]+[eE][+-]?\d+")
_LABEL: Final = re.compile(STRING)
_ENUM: Final = re.compile(
    rf"ENUM ?\(\s*{_LABEL.pattern}(\s*,\s*{_LABEL.pattern})*\s*\)", re.IGNORECASE
)
_MAX_ENUM_CHARACTERS: Final = 32_000
"""The maximum length of an ENUM type's definition. There is a limit because the definition is
stored in etcd and embedded in SQL statements.
"""
_MAX_SHOWN_CHARACTERS: Final = 200


class Kind(Enum):
    """A family of types. The members of a family differ in size, precision or contents."""

    UNKNOWN = auto()
    NULL = auto()
    BOOLEAN = auto()
    INTEGER = auto()
    DECIMAL = auto()
    FLOAT = auto()
    """FLOAT and DOUBLE."""
    NUMBER = auto()
    """One of the previous three, but it is not known which."""
    TEXT = auto()
    ENUM = auto()
    DATE = auto()
    TIMESTAMP = auto()
    """A timestamp of any precision without a time zone."""
    TIMESTAMPTZ = auto()
    LIST = auto()
    """A list, or an array of fixed size."""
    STRUCT = auto()
    MAP = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class Type:
    """A type of DuckDB. `UNKNOWN` is a type too, and is the only one that is false."""

    name: str
    """The type as DuckDB prints it. It is empty if only the `kind` is known."""
    kind: Kind
    bits: int = field(default=0, compare=False)
    """The size of a value in memory, or 0 if the size is not fixed."""
    precision: int = field(default=0, compare=False)
    """The number of digits of a DECIMAL, or of the DECIMAL to which DuckDB converts an integer."""
    scale: int = field(default=0, compare=False)
    labels: tuple[str, ...] = field(default=(), compare=False)
    """The labels of an ENUM, in ascending order."""
    parts: tuple[tuple[str, Type], ...] = field(default=(), compare=False)
    """A struct's fields, a list's `element`, or a map's `key` and `value`."""
    literal: int | str | None = field(default=None, compare=False)
    """The value, if this is the type of an integer or string literal.

    Such a literal takes the type of the other operands if it can.
    """

    @staticmethod
    @lru_cache(maxsize=4096)
    def of(text: str) -> Type:
        """Parse a type name such as `BIGINT` or `STRUCT(a DECIMAL(12,2), b DATE[])`."""
        text = text.strip()
        words = " ".join(text.upper().split())
        if words in _SCALARS:
            return _SCALARS[words]
        if match := _DECIMAL.fullmatch(words):
            return decimal(int(match[1]), int(match[2]))
        if _ENUM.fullmatch(text):
            return enum_of(map(unquoted, _LABEL.findall(text)))
        if text.endswith("]"):
            return Type(text, Kind.LIST, parts=(("element", Type.of(text.rpartition("[")[0])),))
        if words.startswith("STRUCT(") and text.endswith(")"):
            fields = tuple((name, Type.of(kind)) for name, kind in declarations(text[7:-1]))
            return Type(text, Kind.STRUCT, parts=fields)
        if words.startswith("MAP(") and text.endswith(")"):
            key, value = map(Type.of, _split(text[4:-1]))
            return Type(text, Kind.MAP, parts=(("key", key), ("value", value)))
        return Type(text, Kind.OTHER) if text else UNKNOWN

    def __bool__(self) -> bool:
        return self.kind is not Kind.UNKNOWN

    def __str__(self) -> str:
        return self.name

    @property
    def abbreviated(self) -> str:
        """The name for display, in which a long list of labels is cut off."""
        is_long = "ENUM(" in self.name and len(self.name) > _MAX_SHOWN_CHARACTERS
        return f"{self.name[:_MAX_SHOWN_CHARACTERS]}...)" if is_long else self.name

    @property
    def is_exact(self) -> bool:
        """Whether this is an integer or a DECIMAL."""
        return self.kind is Kind.INTEGER or self.kind is Kind.DECIMAL

    @property
    def is_whole(self) -> bool:
        """Whether this is an integer of up to 64 bits, or a DECIMAL with a scale of 0."""
        is_decimal = self.kind is Kind.DECIMAL and bool(self.name)
        return self.name in INTEGERS or (is_decimal and not self.scale)

    @property
    def is_number(self) -> bool:
        return self.is_exact or self.kind is Kind.FLOAT or self.kind is Kind.NUMBER

    @property
    def is_time(self) -> bool:
        """Whether this is a date or a timestamp."""
        return self.kind in {Kind.DATE, Kind.TIMESTAMP, Kind.TIMESTAMPTZ}

    @property
    def is_timestamp(self) -> bool:
        return self.kind in {Kind.TIMESTAMP, Kind.TIMESTAMPTZ}

    @property
    def is_unsigned(self) -> bool:
        return self.kind is Kind.INTEGER and self.name.startswith("U")

    @property
    def integers(self) -> range:
        """The values of an integer type. The range is empty for other types."""
        count = 1 << self.bits if self.kind is Kind.INTEGER and self.name else 0
        return range(count) if self.is_unsigned else range(-count // 2, count // 2)

    @property
    def element(self) -> Type:
        """The type of a list's elements. It is unknown for other types."""
        return self.parts[0][1] if self.kind is Kind.LIST else UNKNOWN

    @property
    def fields(self) -> tuple[tuple[str, Type], ...]:
        """The name and type of each field of a struct. Other types have no fields."""
        return self.parts if self.kind is Kind.STRUCT else ()

    @property
    def plain(self) -> Type:
        """The type that a literal has once it is the result of an expression or a query."""
        return self if self.literal is None else _SCALARS[self.name]

    def includes(self, other: Type) -> bool:
        """Return whether a cast from `other` to this type certainly keeps each value unchanged."""
        if not other.is_whole:
            return bool(self.name) and self == other
        if self.kind is Kind.DECIMAL:
            return other.precision + self.scale <= self.precision <= MAX_DIGITS
        values = other.integers or range(1 - 10**other.precision, 10**other.precision)
        return values[0] in self.integers and values[-1] in self.integers

    def at(self, path: Iterable[str]) -> Type:
        """Return the type of the struct field that the lowercase names in `path` lead to."""
        found = self
        for name in path:
            found = next((kind for part, kind in found.fields if folded(part) == name), UNKNOWN)
        return found

    def walk(self) -> Iterator[Type]:
        """Yield this type and all types that are nested in it."""
        yield self
        for _, part in self.parts:
            yield from part.walk()


UNKNOWN: Final = Type("", Kind.UNKNOWN)
NUMBER: Final = Type("", Kind.NUMBER)
_SOME_INTEGER: Final = Type("", Kind.INTEGER)
SOME_DECIMAL: Final = Type("", Kind.DECIMAL)
NULL: Final = Type('"NULL"', Kind.NULL)
BOOLEAN: Final = Type("BOOLEAN", Kind.BOOLEAN, 8)
INTEGER: Final = Type("INTEGER", Kind.INTEGER, 32, 10)
BIGINT: Final = Type("BIGINT", Kind.INTEGER, 64, 19)
HUGEINT: Final = Type("HUGEINT", Kind.INTEGER, 128, MAX_DIGITS)
FLOAT: Final = Type("FLOAT", Kind.FLOAT, 32)
DOUBLE: Final = Type("DOUBLE", Kind.FLOAT, 64)
VARCHAR: Final = Type("VARCHAR", Kind.TEXT)
DATE: Final = Type("DATE", Kind.DATE, 32)
TIMESTAMP: Final = Type("TIMESTAMP", Kind.TIMESTAMP, 64)
TIMESTAMPTZ: Final = Type("TIMESTAMP WITH TIME ZONE", Kind.TIMESTAMPTZ, 64)
TIMESTAMP_NS: Final = Type("TIMESTAMP_NS", Kind.TIMESTAMP, 64)
NATIVE_TIMES: Final = (DATE, TIMESTAMP, TIMESTAMPTZ)
"""The types that date functions accept directly. Other types need a cast, which could overflow."""
TIME: Final = Type("TIME", Kind.OTHER, 64)
TIMETZ: Final = Type("TIME WITH TIME ZONE", Kind.OTHER, 64)
INTERVAL: Final = Type("INTERVAL", Kind.OTHER, 128)
UUID: Final = Type("UUID", Kind.OTHER, 128)
BLOB: Final = Type("BLOB", Kind.OTHER)
JSON: Final = Type("JSON", Kind.OTHER)
_SCALARS: Final = {
    kind.name: kind
    for kind in (
        NULL, BOOLEAN, INTEGER, BIGINT, HUGEINT, FLOAT, DOUBLE, VARCHAR, DATE, TIMESTAMP,
        TIMESTAMPTZ, TIME, TIMETZ, INTERVAL, UUID, BLOB, JSON,
        Type("TINYINT", Kind.INTEGER, 8, 3), Type("UTINYINT", Kind.INTEGER, 8, 3),
        Type("SMALLINT", Kind.INTEGER, 16, 5), Type("USMALLINT", Kind.INTEGER, 16, 5),
        Type("UINTEGER", Kind.INTEGER, 32, 10), Type("UBIGINT", Kind.INTEGER, 64, 20),
        Type("UHUGEINT", Kind.INTEGER, 128, MAX_DIGITS),
        *(Type(f"TIMESTAMP_{unit}", Kind.TIMESTAMP, 64) for unit in ("S", "MS")), TIMESTAMP_NS,
    )
} | {
    "BOOL": BOOLEAN, "INT": INTEGER, "INT4": INTEGER, "INT8": BIGINT, "LONG": BIGINT, "REAL": FLOAT,
    "STRING": VARCHAR, "TEXT": VARCHAR, "DATETIME": TIMESTAMP, "TIMESTAMPTZ": TIMESTAMPTZ,
    "TIMETZ": TIMETZ,
}  # fmt: skip


def decimal(precision: int, scale: int) -> Type:
    bits = 16 if precision <= 4 else 32 if precision <= 9 else 64 if precision <= 18 else 128
    return Type(f"DECIMAL({precision},{scale})", Kind.DECIMAL, bits, precision, scale)


def enum_of(labels: Iterable[str]) -> Type:
    """Return the ENUM type with the given `labels`, which must be in ascending order."""
    listed = tuple(labels)
    return Type(f"ENUM({', '.join(map(quoted_text, listed))})", Kind.ENUM, labels=listed)


def list_of(element: Type) -> Type:
    return Type(element.name and f"{element}[]", Kind.LIST, parts=(("element", element.plain),))


def nested_name(kind: Kind, parts: Sequence[tuple[str, str]]) -> str:
    """Return the name of a list, map or struct type. `parts` has each child's name and type."""
    if kind is Kind.LIST:
        return f"{parts[0][1]}[]"
    if kind is Kind.MAP:
        return f"MAP({parts[0][1]}, {parts[1][1]})"
    return f"STRUCT({', '.join(f'{quoted(name)} {part}' for name, part in parts)})"


def number_type(text: str) -> Type:
    """Return the type of the number literal `text`, or `NUMBER` for a parameter's marker."""
    whole, point, fraction = text.removeprefix("-").partition(".")
    if not (whole + fraction).isdecimal() or len(whole + fraction) > MAX_DIGITS:
        return DOUBLE if _SCIENTIFIC.fullmatch(text) else NUMBER
    if point:
        return decimal(len(whole + fraction), len(fraction))
    kind = INTEGER if int(whole) < 2**31 else BIGINT if int(whole) < 2**63 else HUGEINT
    return Type(kind.name, kind.kind, kind.bits, kind.precision, literal=int(text))


def common_type(types: Iterable[Type]) -> Type:
    """Return the type to which DuckDB converts the values of a CASE, a `coalesce` or a UNION.

    The order matters, because two integer literals together no longer adapt to a third operand.
    """
    return reduce(_common, types).plain


def _common(left: Type, right: Type) -> Type:
    if left == right and left.name:
        return left.plain
    for one, other in ((left, right), (right, left)):
        if one == NULL:
            return other.plain
        if {one.kind, other.kind} == {Kind.TEXT, Kind.ENUM}:
            return VARCHAR
        if isinstance(one.literal, str) and other != NULL:
            return other.plain
        if one.is_time and (other == DATE or (other, one) == (TIMESTAMP, TIMESTAMPTZ)):
            return one
    return _common_number(left, right) if left.is_number and right.is_number else UNKNOWN


def _common_number(left: Type, right: Type) -> Type:
    if DOUBLE in (left, right):
        return DOUBLE
    kinds = {left.kind, right.kind}
    if Kind.NUMBER in kinds or "UHUGEINT" in (left.name, right.name):
        return NUMBER
    if Kind.FLOAT in kinds:
        return FLOAT
    if kinds == {Kind.INTEGER}:
        for one, other in ((left, right), (right, left)):
            if other.literal is None and one.literal is not None and one.literal in other.integers:
                return other
        return _common_integer(left, right) if left.name and right.name else _SOME_INTEGER
    scale = max(left.scale, right.scale)
    digits = scale + max(left.precision - left.scale, right.precision - right.scale)
    # If the digits do not fit, DuckDB gives up either decimal places or leading digits.
    is_known = left.name and right.name and digits <= MAX_DIGITS
    return decimal(digits, scale) if is_known else SOME_DECIMAL


def _common_integer(left: Type, right: Type) -> Type:
    wider = max(left, right, key=lambda one: (one.bits, one.is_unsigned))
    if left.is_unsigned == right.is_unsigned:
        return wider.plain
    if left.literal is not None or right.literal is not None:
        return _SOME_INTEGER
    # For a narrower unsigned type, arithmetic and `coalesce` choose different types.
    doubled = {32: BIGINT, 64: HUGEINT}.get(wider.bits, _SOME_INTEGER)
    return doubled if wider.is_unsigned else wider


def arithmetic_type(operator: str, left: Type, right: Type) -> Type:
    """Return the result type of `+`, `-`, `*`, `/`, `//` or `%` for two numbers."""
    if not (left.is_number and right.is_number):
        return UNKNOWN
    common = _common_number(left, right)
    if common.is_exact and (operator == "/" or (operator, common.kind) == ("//", Kind.DECIMAL)):
        return DOUBLE
    if common.kind is not Kind.DECIMAL:
        return common
    if operator == "%":
        return common if common.name else NUMBER
    if not (left.name and right.name):
        return common
    if operator == "*":
        scale, digits = left.scale + right.scale, left.precision + right.precision
        if max(left.precision, right.precision) <= _INT64_DIGITS and scale < _INT64_DIGITS:
            digits = min(digits, _INT64_DIGITS)  # DuckDB keeps such a product in 64 bits.
    else:
        scale = max(left.scale, right.scale)
        digits = scale + max(left.precision - left.scale, right.precision - right.scale) + 1
    return decimal(min(digits, MAX_DIGITS), scale) if scale <= MAX_DIGITS else SOME_DECIMAL


def sum_type(argument: Type) -> Type:
    """Return the result type of `sum`."""
    if argument.kind is Kind.DECIMAL:
        return decimal(MAX_DIGITS, argument.scale) if argument.name else argument
    if argument.kind is Kind.FLOAT or argument.name == "UHUGEINT":
        return DOUBLE
    return HUGEINT if argument.kind in {Kind.INTEGER, Kind.BOOLEAN} else NUMBER


def without_enums(kind: str) -> str:
    """Return the type name `kind` with every ENUM, even a nested one, replaced by VARCHAR."""
    return _ENUM.sub("VARCHAR", kind)


def enum_refusal(labels: Sequence[str]) -> str:
    """Return the problem with the ENUM `labels`, or an empty string if they are valid."""
    if len(enum_of(labels).name) > _MAX_ENUM_CHARACTERS:
        return (
            f"has {len(labels):,} ordered labels, which together exceed the limit of "
            f"{_MAX_ENUM_CHARACTERS:,} characters"
        )
    if not labels:
        return "is an enum without labels"
    if len(set(labels)) < len(labels):
        return "has a duplicate label"
    for label in labels:
        # Braces would be mistaken for the placeholders in the SQL of a `Conversion`.
        if any(part in label for part in ("\0", "{0}", "{loss}")):
            return f"has the label {label!r}, which is not supported"
    return ""


def part_names_refusal(parts: Iterable[str]) -> str:
    """Return the problem with a nested column's field names, or "" if they are valid."""
    names = [folded(part) for part in parts]
    if "" in names:
        return "has a field without a name, which SQL cannot refer to; give it a name"
    if len(set(names)) < len(names):
        return (
            "has fields whose names differ only in case, which SQL cannot distinguish; rename one"
        )
    return ""


def declarations(text: str) -> list[tuple[str, str]]:
    """Split a list such as `zip VARCHAR, "the price" DECIMAL(12,2)` into names and type names."""
    return [_named(part) for part in _split(text)]


def _split(text: str) -> list[str]:
    """Split `text` at the commas that are outside brackets and quotes."""
    parts, depth, quote, start = [], 0, "", 0
    for index, character in enumerate(text):
        if quote:
            quote = "" if character == quote else quote
        elif character in "\"'":
            quote = character
        else:
            depth += (character in "([") - (character in ")]")
            if character == "," and depth == 0:
                parts.append(text[start:index])
                start = index + 1
    return [*parts, text[start:]]


def _named(text: str) -> tuple[str, str]:
    text = text.strip()
    if text.startswith('"'):
        match = re.match(rf"({QUOTED_NAME})\s+(.*)", text, re.DOTALL)
        if match:
            return unquoted(match[1]), match[2]
    name, _, kind = text.partition(" ")
    return name, kind
