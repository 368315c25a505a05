"""The types that can be sent to a fallback engine, with DuckDB's rules for result types."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

MAX_DIGITS: Final = 38
_SMALL_DIGITS: Final = 18
"""The maximum DECIMAL precision that fits in DuckDB's 64-bit storage.

When DuckDB multiplies two decimals of at most this precision, it limits the product to this
precision too.
"""


class TypeKind(StrEnum):
    NULL = "NULL"
    BOOL = "BOOLEAN"
    INT = "INTEGER"
    DECIMAL = "DECIMAL"
    DOUBLE = "DOUBLE"
    TEXT = "VARCHAR"
    DATE = "DATE"
    TIMESTAMP = "TIMESTAMP"


@dataclass(frozen=True, slots=True)
class SqlType:
    """A DuckDB type. `width` is an integer's size in bits, or a DECIMAL's precision."""

    kind: TypeKind
    width: int = 0
    scale: int = 0

    def __str__(self) -> str:
        if self.kind is TypeKind.INT:
            return _INT_NAMES[self.width]
        if self.kind is TypeKind.DECIMAL:
            return f"DECIMAL({self.width},{self.scale})"
        return '"NULL"' if self.kind is TypeKind.NULL else self.kind.value

    @property
    def is_number(self) -> bool:
        return self.kind in {TypeKind.INT, TypeKind.DECIMAL, TypeKind.DOUBLE}


_INT_NAMES: Final = {8: "TINYINT", 16: "SMALLINT", 32: "INTEGER", 64: "BIGINT", 128: "HUGEINT"}
_INT_DIGITS: Final = {8: 3, 16: 5, 32: 10, 64: 19, 128: 38}
_ALIASES: Final = {"TEXT": "VARCHAR", "INT": "INTEGER", "BOOL": "BOOLEAN"}
_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),\s*(\d+)\)")

NULL: Final = SqlType(TypeKind.NULL)
BOOL: Final = SqlType(TypeKind.BOOL)
INTEGER: Final = SqlType(TypeKind.INT, 32)
BIGINT: Final = SqlType(TypeKind.INT, 64)
HUGEINT: Final = SqlType(TypeKind.INT, 128)
DOUBLE: Final = SqlType(TypeKind.DOUBLE)
TEXT: Final = SqlType(TypeKind.TEXT)
DATE: Final = SqlType(TypeKind.DATE)
TIMESTAMP: Final = SqlType(TypeKind.TIMESTAMP)


def decimal(width: int, scale: int) -> SqlType:
    return SqlType(TypeKind.DECIMAL, width, scale)


def type_named(name: str) -> SqlType | None:
    """Return the type that DuckDB calls `name`, or None if fallback queries do not support it."""
    name = name.strip().upper()
    name = _ALIASES.get(name, name)
    for width, spelling in _INT_NAMES.items():
        if name == spelling:
            return SqlType(TypeKind.INT, width)
    match = _DECIMAL.fullmatch(name)
    if match:
        return decimal(int(match[1]), int(match[2]))
    plain = {
        kind.value: SqlType(kind) for kind in TypeKind if kind not in {TypeKind.NULL, TypeKind.INT}
    }
    return plain.get(name) if name != TypeKind.DECIMAL else None


def int_of_bits(bits: int) -> SqlType:
    """Return the type of an integer literal that has `bits` bits, excluding the sign."""
    return SqlType(TypeKind.INT, 32 if bits <= 31 else 64 if bits <= 63 else 128)


def as_decimal(kind: SqlType) -> SqlType:
    """Return the decimal type to which DuckDB converts an integer or decimal type."""
    return decimal(_INT_DIGITS[kind.width], 0) if kind.kind is TypeKind.INT else kind


def common(left: SqlType, right: SqlType) -> SqlType | None:
    """Return the common type of two operands in a CASE, COALESCE, UNION or comparison.

    Return None if the operands have no unambiguous common type.
    """
    if left == right or right.kind is TypeKind.NULL:
        return left
    if left.kind is TypeKind.NULL:
        return right
    kinds = {left.kind, right.kind}
    if kinds == {TypeKind.DATE, TypeKind.TIMESTAMP}:
        return TIMESTAMP
    if not (left.is_number and right.is_number):
        return None
    if TypeKind.DOUBLE in kinds:
        return DOUBLE
    if kinds == {TypeKind.INT}:
        return max(left, right, key=lambda one: one.width)
    one, other = as_decimal(left), as_decimal(right)
    scale = max(one.scale, other.scale)
    whole = max(one.width - one.scale, other.width - other.scale)
    # DuckDB rounds the fraction if the digits do not fit.
    return decimal(whole + scale, scale) if whole + scale <= MAX_DIGITS else None


def common_of(types: Iterable[SqlType]) -> SqlType | None:
    widest: SqlType | None = NULL
    for sql_type in types:
        widest = None if widest is None else common(widest, sql_type)
    return widest


def sum_type(kind: SqlType) -> SqlType:
    """Return the result type of `sum` for an argument of type `kind`."""
    if kind.kind is TypeKind.INT:
        return HUGEINT
    return decimal(MAX_DIGITS, kind.scale) if kind.kind is TypeKind.DECIMAL else DOUBLE


def arithmetic_type(sign: str, left: SqlType, right: SqlType) -> SqlType | None:
    """Return the result type of numeric `+`, `-` or `*`, or None if the scale is too large."""
    if TypeKind.DOUBLE in {left.kind, right.kind}:
        return DOUBLE
    if left.kind is TypeKind.INT and right.kind is TypeKind.INT:
        return max(left, right, key=lambda one: one.width)
    one, other = as_decimal(left), as_decimal(right)
    if sign == "*":
        scale, width = one.scale + other.scale, one.width + other.width
    else:
        scale = max(one.scale, other.scale)
        width = scale + max(one.width - one.scale, other.width - other.scale) + 1
    if scale > MAX_DIGITS:
        return None
    if sign == "*" and width > _SMALL_DIGITS and max(one.width, other.width) <= _SMALL_DIGITS:
        width = _SMALL_DIGITS
    return decimal(min(width, MAX_DIGITS), scale)
