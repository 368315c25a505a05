"""Arithmetic: integers have 64 bits, quotients are decimals, and division by zero gives NULL."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Final

from accel_dask.sql_dialects.mysql.coercions import as_double, as_number
from accel_dask.sql_dialects.mysql.parse import refused
from accel_dask.sql_dialects.mysql.values import (
    DOUBLE,
    INTEGER,
    TEXT,
    Kind,
    Value,
    constant_integer,
    decimal,
    literal,
)

DIV_PRECISION_INCREMENT: Final = 4
_WORD: Final = 9
"""MySQL computes decimals in groups of this many digits."""
_ZERO: Final = literal(0)


def arithmetic(operator: str, left: Value, right: Value) -> Value:
    """`+`, `-`, `*` or `%`."""
    a, b = as_number(left), as_number(right)
    if Kind.DOUBLE in {a.kind, b.kind}:
        a, b, kind = as_double(a), as_double(b), DOUBLE
    elif a.kind is b.kind is Kind.INTEGER:
        a, kind = _wide(a), INTEGER
    elif operator == "*":
        kind = decimal(a.type.places + b.type.places, a.type.carried + b.type.carried)
        if kind.carried > 4:  # the engine keeps products of short decimals to 18 digits
            a = a.cast(decimal(a.type.places, a.type.carried))
    else:
        kind = decimal(max(a.type.places, b.type.places), max(a.type.carried, b.type.carried))
        if operator == "%":  # the engine takes doubles for operands that do not fit each other
            a, b = a.cast(kind), b.cast(kind)
    return Value(f"({a} {operator} {f'nullif({b}, 0)' if operator == '%' else b})", kind)


def _wide(number: Value) -> Value:
    """The engine computes integers in the width of the operands. Results of arithmetic, which
    stand in parentheses, have all 64 bits."""
    is_computed = number.sql.startswith("(") and not number.sql.startswith("(SELECT")
    return number.cast(INTEGER) if number.kind is Kind.INTEGER and not is_computed else number


def negative(value: Value) -> Value:
    number = as_number(value)
    if isinstance(number.constant, int | float):
        return literal(-number.constant)
    if isinstance(number.constant, Decimal) and number.constant:
        return literal(number.constant.copy_negate())
    number = _wide(number)
    return Value(f"(- {number})", number.type)


def divide(left: Value, right: Value) -> Value:
    """`/`. The engine divides in doubles, so decimals are divided as integers."""
    a, b = as_number(left), as_number(right)
    if Kind.DOUBLE in {a.kind, b.kind}:
        return Value(f"({as_double(a)} / nullif({as_double(b)}, 0))", DOUBLE)
    upper, lower = a.type.carried, b.type.carried
    carried = max(_words(upper) + _words(lower), _words(upper + lower + DIV_PRECISION_INCREMENT))
    places = a.type.places + DIV_PRECISION_INCREMENT
    carried = min(carried, max(2 * _WORD, upper, places + 2))  # more leave no room for whole digits
    kind = decimal(places, carried)
    shift = 10 ** (carried - upper + lower)
    digits = f"CAST({_unscaled(a)} AS HUGEINT) * {shift} // nullif({_unscaled(b)}, 0)"
    sql = scaled(digits, carried)
    shown = f"CAST({sql[1:-1]} AS {decimal(places).engine})"  # the gate limits nested parentheses
    return Value(sql, kind, unscaled=f"({digits})", shown=shown)


def divide_whole(left: Value, right: Value) -> Value:
    """`DIV`."""
    a, b = as_number(left), as_number(right)
    if Kind.DOUBLE in {a.kind, b.kind}:
        raise refused("DIV of a floating-point number", "write FLOOR(x / y)")
    upper = _unscaled(a)
    if b.type.carried:
        upper = f"CAST({upper} AS HUGEINT) * {10**b.type.carried}"
    whole = f" // {10**a.type.carried}" if a.type.carried else ""
    return Value(f"CAST({upper} // nullif({_unscaled(b)}, 0){whole} AS BIGINT)", INTEGER)


def scaled(digits: str, places: int) -> str:
    """The decimal that has the integer `digits` with so many of them behind the point."""
    return f"(CAST({digits} AS DECIMAL(38,0)) * 0.{1:0{places}})"


def _unscaled(number: Value) -> str:
    if number.kind is Kind.INTEGER or number.unscaled:
        return number.unscaled or number.sql
    wide = number.cast(decimal(0, number.type.carried))
    if number.type.carried > _WORD:  # the product would have its places twice
        return f"CAST(replace({wide.cast(TEXT)}, '.', '') AS HUGEINT)"
    return f"CAST({wide} * {10**number.type.carried} AS HUGEINT)"


def _words(digits: int) -> int:
    return -(-digits // _WORD) * _WORD


def _rounded(name: str, value: Value, digits: Value = _ZERO) -> Value:
    number, places = as_number(value), constant_integer(digits, "a number of places")
    if abs(places) > 18:
        raise refused(f"rounding to {places} places", "ask for 18 at most")
    if number.kind is Kind.DOUBLE:
        there, back = "*/" if places >= 0 else "/*"
        shifted = f"{number} {there} 1e{abs(places)}"
        whole = f"round_even({shifted}, 0)" if name == "round" else f"trunc({shifted})"
        return Value(f"({whole} {back} 1e{abs(places)})", DOUBLE)
    wide = number.cast(decimal(0, number.type.carried))
    kind = (
        INTEGER if number.kind is Kind.INTEGER else decimal(min(max(places, 0), number.type.places))
    )
    return Value(f"{name}({wide}, {places})", kind).cast(kind)


def _whole(name: str, value: Value) -> Value:
    number = as_number(value)
    if number.kind is Kind.INTEGER:
        return number
    whole = Value(f"{name}({number})", DOUBLE)
    return whole if number.kind is Kind.DOUBLE else whole.cast(INTEGER)


def _absolute(value: Value) -> Value:
    number = _wide(as_number(value))
    return Value(f"abs({number})", number.type)


def _real(name: str, domain: str, value: Value) -> Value:
    """Outside of its `domain` MySQL gives NULL, where the engine fails."""
    x = as_double(value)
    return Value(f"{name}({f'CASE WHEN {x} {domain} THEN {x} END' if domain else x})", DOUBLE)


def _logarithm(first: Value, second: Value | None = None) -> Value:
    natural = _real("ln", "> 0", first)
    return natural if second is None else divide(_real("ln", "> 0", second), natural)


def _of_two(name: str, x: Value, y: Value) -> Value:
    return Value(f"{name}({as_double(x)}, {as_double(y)})", DOUBLE)


_DOMAINS: Final = {
    **dict.fromkeys(["atan", "cos", "degrees", "exp", "radians", "sin", "tan"], ""),
    **dict.fromkeys(["ln", "log10", "log2"], "> 0"),
    **dict.fromkeys(["acos", "asin"], "BETWEEN -1 AND 1"),
    "sqrt": ">= 0",
}
FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **{name.upper(): partial(_real, name, domain) for name, domain in _DOMAINS.items()},
    "ABS": _absolute,
    "ATAN2": partial(_of_two, "atan2"),
    "CEIL": partial(_whole, "ceil"),
    "CEILING": partial(_whole, "ceil"),
    "FLOOR": partial(_whole, "floor"),
    "LOG": _logarithm,
    "MOD": partial(arithmetic, "%"),
    "PI": lambda: Value("pi()", DOUBLE),
    "POW": partial(_of_two, "pow"),
    "POWER": partial(_of_two, "pow"),
    "RAND": lambda: Value("random()", DOUBLE),
    "ROUND": partial(_rounded, "round"),
    "SIGN": lambda x: Value(f"sign({as_number(x)})", INTEGER),
    "TRUNCATE": partial(_rounded, "trunc"),
}
