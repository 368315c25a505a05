"""Arithmetic and mathematical functions.

In MySQL, integers have 64 bits, `/` returns a decimal, and division by zero returns NULL.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction
from functools import partial
from typing import Final

from msgspec.structs import replace

from accel_dask.sql import compose
from accel_dask.sql import types as duckdb_types
from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.constructs import Volatile
from accel_dask.sql.frontends.doubles import ROUND_TO_EVEN
from accel_dask.sql.frontends.mysql.coercions import as_double, as_number, rounded_to
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.values import (
    BIGINT_DIGITS,
    DOUBLE,
    INTEGER,
    MAX_DIGITS,
    MOMENTS,
    TEXT,
    Kind,
    Quotient,
    Value,
    constant_integer,
    decimal,
    if_small,
    literal,
)

DIV_PRECISION_INCREMENT: Final = 4
_WORD: Final = 9
"""MySQL computes decimals in groups of this many digits."""
_ZERO: Final = literal(0)
_EXPONENTS: Final[dict[object, int]] = {10**exponent: exponent for exponent in range(_WORD)}


class _Arithmetic(Sql):
    """An operation that DuckDB computes with at least 64 bits if its result is an integer."""

    __slots__ = ()


def arithmetic(operator: str, left: Value, right: Value) -> Value:
    """Apply `+`, `-`, `*` or `%` to two numbers."""
    a, b, quotient = as_number(left), as_number(right), None
    is_shift = left.kind in MOMENTS and operator in "+-"
    if is_shift and isinstance(a.constant, int) and isinstance(b.constant, int):
        # MySQL reads a constant such as `CURDATE() - 7` as a date again.
        return literal(a.constant + (b.constant if operator == "+" else -b.constant))
    if Kind.DOUBLE in {a.kind, b.kind}:
        a, b, kind = as_double(a), as_double(b), DOUBLE
    elif a.kind is b.kind is Kind.INTEGER:
        a, kind = _wide(a), INTEGER
    elif operator == "*":
        kind = decimal(a.type.places + b.type.places, a.type.carried + b.type.carried)
        quotient = _shifted(a, b) or _shifted(b, a)
        if kind.carried > 4:  # DuckDB limits products of narrow decimals to 18 digits
            a = a.cast(decimal(a.type.places, a.type.carried))
    else:
        kind = decimal(max(a.type.places, b.type.places), max(a.type.carried, b.type.carried))
        if operator == "%":  # DuckDB would use doubles for decimals without a common type
            common = kind
            if max(map(_whole_digits, (a, b))) + kind.carried <= BIGINT_DIGITS:
                common = kind.narrow
            remainder = kind.value("({} % nullif({}, 0))", a.cast(common), b.cast(common))
            if common == kind:
                return remainder
            return replace(remainder.cast(kind), group_key=remainder.sql)
    sql = _Arithmetic("({} {} {})", a, operator, Sql("nullif({}, 0)", b) if operator == "%" else b)
    if quotient:
        return _with_quotient(Value(sql, kind), quotient)
    keeps_groups = operator == "*" and kind.kind is Kind.DECIMAL and right.constant and not a.shown
    return Value(sql, kind, group_key=a.group_key if keeps_groups else "")


def _shifted(number: Value, factor: Value) -> Quotient | None:
    """Return `number * factor`, if `number` is a quotient and `factor` is a power of ten."""
    if number.quotient is None or factor.constant not in _EXPONENTS:
        return None
    return replace(number.quotient, exponent=number.quotient.exponent + _EXPONENTS[factor.constant])


def _wide(number: Value) -> Value:
    """Cast an integer to BIGINT, so that arithmetic on it has MySQL's 64-bit range.

    Without the cast, DuckDB would compute in the operand's own type, which might be narrower.
    """
    is_computed = isinstance(number.sql, _Arithmetic)
    return number.cast(INTEGER) if number.kind is Kind.INTEGER and not is_computed else number


def negative(value: Value) -> Value:
    number = as_number(value)
    if isinstance(number.constant, int | float):
        return literal(-number.constant)
    if isinstance(number.constant, Decimal) and number.constant:
        return literal(number.constant.copy_negate())
    number = _wide(number)
    return Value(_Arithmetic("(- {})", number), number.type)


def divide(left: Value, right: Value) -> Value:
    """Translate the `/` operator.

    DuckDB divides decimals as doubles, which is inexact. Decimals are therefore scaled to integers
    before they are divided.
    """
    a, b = as_number(left), as_number(right)
    if Kind.DOUBLE in {a.kind, b.kind}:
        return DOUBLE.value("({} / nullif({}, 0))", as_double(a), as_double(b))
    upper, lower = a.type.carried, b.type.carried
    carried = max(_words(upper) + _words(lower), _words(upper + lower + DIV_PRECISION_INCREMENT))
    places = a.type.places + DIV_PRECISION_INCREMENT
    carried = min(carried, max(2 * _WORD, upper, places + 2))  # leaves room for the integer part
    kind = decimal(places, carried)
    shift = 10 ** (carried - upper + lower)
    dividend, is_cheap = _unscaled(a), a.is_worth_repeating and b.is_worth_repeating
    division = Sql("* {} // nullif({}, 0)", shift, _unscaled(b))
    digits: str = Sql("CAST({} AS HUGEINT) {}", dividend, division)
    if is_cheap and shift <= 10**_WORD:  # a 128-bit division takes ten times as long
        narrow = Sql("CAST({} AS BIGINT) {}", dividend, division)
        digits = if_small(dividend, (2**63 - 1) // shift, narrow, digits)
    sql = scaled(digits, carried)
    ratio = None
    if isinstance(b.constant, int | Decimal) and b.constant > 0 and a.is_repeatable:
        divisor = Fraction(b.constant) * 10**upper
        # MySQL truncates the quotient to `carried` places. `ratio` gives the same rounded result
        # only if that truncation cannot turn a nonzero remainder into zero.
        if divisor.numerator <= 10**carried and carried > places:
            ratio = dividend, divisor
    # Omit the outer parentheses, because the planner limits their nesting depth.
    shown = Sql("CAST({} AS {})", _product(digits, carried), decimal(places).engine)
    result = Value(sql, kind, unscaled=Sql("({})", digits), shown=shown, ratio=ratio)
    return _with_quotient(result, Quotient(a, b, carried)) if is_cheap else result


def _with_quotient(value: Value, quotient: Quotient) -> Value:
    """Record that `value` is `quotient`, and use that to round the value for display."""
    value = replace(value, quotient=quotient)
    if rounded := _rounded_quotient(quotient, value.type.places):
        return replace(value, shown=rounded.sql, group_key=rounded.group_key)
    return value


def _rounded_quotient(quotient: Quotient, places: int) -> Value | None:
    """Round `quotient` to `places` decimal places, or return None if there is no cheap way.

    Small dividends are divided as doubles, whose error is then too small to reach or cross a tie.
    """
    a, b, kept = quotient.dividend, quotient.divisor, places + quotient.exponent
    # MySQL's truncation cannot change the result if it leaves one more digit than the rounding.
    if kept >= quotient.carried or kept > _WORD + 1:
        return None
    upper, lower = _unscaled(a), Sql("nullif({}, 0)", _unscaled(b))
    exponent = kept - a.type.carried + b.type.carried
    factor, excess = 10 ** max(exponent, 0), 10 ** max(-exponent, 0)
    largest, limit = 10 ** (_whole_digits(a) + a.type.carried), 2**51 // factor
    is_narrow = largest * factor < 10**BIGINT_DIGITS
    divisor = lower if excess == 1 else Sql("({} * {}e0)", lower, excess)
    digits: str = Sql("CAST(round(CAST({} AS DOUBLE) * {} / {}) AS BIGINT)", upper, factor, divisor)
    if largest > limit:
        width = "BIGINT" if is_narrow else "HUGEINT"
        halves: str = Sql("CAST({} AS {}) * {} // {}", upper, width, 2 * factor, lower)
        halves += f" // {excess}" if excess > 1 else ""
        digits = if_small(upper, limit, digits, Sql("{0} - {0} // 2", halves))
    kind = decimal(places)
    if is_narrow and places:
        narrow = Sql("CAST({} AS DECIMAL({},0)) * {}", digits, BIGINT_DIGITS, _unit(places))
        sql: str = Sql("CAST({} AS {})", narrow, kind.engine)
    else:
        sql = scaled(digits, places)
    return Value(sql, kind, group_key=digits)


def _rounded_ratio(function: str, dividend: str, divisor: Fraction) -> str:
    """Return SQL that computes `dividend / divisor` as an integer, using only integer arithmetic.

    `function` selects the rounding: `round`, `trunc`, `floor` or `ceil`. The SQL relies on two
    properties of DuckDB: `//` truncates toward zero, and `%` keeps the sign of the dividend.
    """
    if divisor.denominator > 1:
        narrow, wide = (
            _rounded_ratio(
                function,
                Sql("CAST({} AS {}) * {}", dividend, width, compose.number(divisor.denominator)),
                Fraction(divisor.numerator),
            )
            for width in ("BIGINT", "HUGEINT")
        )
        limit = 10**BIGINT_DIGITS // divisor.denominator
        return if_small(dividend, limit, narrow, wide)
    by, half = map(compose.number, (divisor.numerator, (divisor.numerator + 1) // 2))
    remainder = Sql("{} % {}", dividend, by)
    correction = {
        "trunc": "",
        "floor": Sql(" - CAST({} < 0 AS INTEGER)", remainder),
        "ceil": Sql(" + CAST({} > 0 AS INTEGER)", remainder),
        "round": Sql(" + {} // {}", remainder, half),
    }[function]
    return Sql("({} // {}{})", dividend, by, correction)


def divide_whole(left: Value, right: Value) -> Value:
    """Translate `DIV`."""
    a, b = as_number(left), as_number(right)
    if Kind.DOUBLE in {a.kind, b.kind}:
        raise refused("DIV with a floating-point operand", "use TRUNCATE(x / y, 0)")
    upper = _unscaled(a)
    if isinstance(b.constant, int) and 0 < (divisor := b.constant * 10**a.type.carried) < 2**63:
        return INTEGER.value("CAST({} // {} AS BIGINT)", upper, literal(divisor))
    if b.type.carried:
        upper = Sql("CAST({} AS HUGEINT) * {}", upper, 10**b.type.carried)
    whole = f" // {10**a.type.carried}" if a.type.carried else ""
    return INTEGER.value("CAST({} // nullif({}, 0){} AS BIGINT)", upper, _unscaled(b), whole)


def scaled(digits: str, places: int) -> str:
    """Return SQL that divides the integer expression `digits` by `10 ** places`, as a decimal."""
    return Sql("({})", _product(digits, places)) if places else _product(digits, 0)


def _product(digits: str, places: int) -> str:
    whole = Sql("CAST({} AS DECIMAL(38,0))", digits)
    return Sql("{} * {}", whole, _unit(places)) if places else whole


def _unit(places: int) -> str:
    return f"0.{1:0{places}}"


def _unscaled(number: Value) -> str:
    if number.kind is Kind.INTEGER or number.unscaled:
        return number.unscaled or number.sql
    wide = number.cast(decimal(0, number.type.carried))
    if number.type.carried > _WORD:  # multiplying would need twice as many digits
        return Sql("CAST(replace({}, '.', '') AS HUGEINT)", wide.cast(TEXT))
    scale = number.type.carried
    if not _is_narrow(number):
        return Sql("CAST({} * {} AS HUGEINT)", wide, 10**scale)
    product = Sql("CAST({} * {} AS BIGINT)", number, 10**scale)
    if _precision(number) + scale <= BIGINT_DIGITS:
        return product
    fits = Sql("abs({}) < {}", number, 10 ** (BIGINT_DIGITS - 2 * scale))
    return Sql(
        "CASE WHEN {} THEN {} ELSE CAST({} * {} AS BIGINT) END", fits, product, wide, 10**scale
    )


def _precision(number: Value) -> int:
    found = duckdb_types.Type.of(number.type.engine)
    return found.precision if found.kind is duckdb_types.Kind.DECIMAL else MAX_DIGITS


def _whole_digits(number: Value) -> int:
    """Return the maximum number of digits that `number` can have before the decimal point."""
    if isinstance(number.constant, int | Decimal):
        return len(str(abs(int(number.constant))))
    if number.type.engine in {"TINYINT", "SMALLINT", "INTEGER"}:
        return 10
    return _precision(number) - number.type.carried


def _is_narrow(number: Value) -> bool:
    """Return whether the decimal `number` can be scaled to an integer with 64-bit arithmetic."""
    fits = _precision(number) <= BIGINT_DIGITS and number.type.carried < _WORD
    return fits and number.is_repeatable


def _words(digits: int) -> int:
    return -(-digits // _WORD) * _WORD


def _rounded(name: str, value: Value, digits: Value = _ZERO) -> Value:
    number, places = as_number(value), constant_integer(digits, "a number of decimal places")
    if abs(places) > 18:
        raise refused(f"rounding to {places} decimal places", "use at most 18 places")
    if number.kind is Kind.DOUBLE:
        scale_operator, unscale_operator = "*/" if places >= 0 else "/*"
        shifted = Sql("{} {} 1e{}", number, scale_operator, abs(places))
        whole: str = Sql("round_even({}, 0)" if name == "round" else "trunc({})", shifted)
        if name == "round" and not places and number.is_repeatable:
            return DOUBLE.value(ROUND_TO_EVEN, number)
        return DOUBLE.value("({} {} 1e{})", whole, unscale_operator, abs(places))
    if number.kind is Kind.INTEGER and places >= 0:
        return number.cast(INTEGER)
    wide = number.cast(decimal(0, number.type.carried))
    places = min(places, number.type.places)  # MySQL does not reveal the places that it carries
    kind = INTEGER if number.kind is Kind.INTEGER else decimal(max(places, 0))
    ratio = number.ratio
    if _is_narrow(number) and 0 <= places < number.type.places:
        if name == "round":
            key = number.cast(kind.narrow)
            return replace(key.cast(kind), group_key=key.sql)
        ratio = _unscaled(number), Fraction(10**number.type.carried)
    if ratio and places >= 0:
        whole = _rounded_ratio(name, ratio[0], ratio[1] / 10**places)
        return Value(scaled(whole, places), kind, group_key=whole)
    if name == "round" and 0 <= places < number.type.carried:
        rounded = number.quotient and _rounded_quotient(number.quotient, places)
        return rounded or rounded_to(number, kind)
    return kind.value("{}({}, {})", name, wide, places).cast(kind)


def _to_integral(name: str, value: Value) -> Value:
    number = as_number(value)
    if number.kind is Kind.INTEGER:
        return number
    if number.ratio:
        return Value(_rounded_ratio(name, *number.ratio), INTEGER).cast(INTEGER)
    if number.kind is Kind.DOUBLE:
        return DOUBLE.value("{}({})", name, number)
    return number.narrowly(lambda x: x.type.value("{}({})", name, x).cast(INTEGER))


def _absolute(value: Value) -> Value:
    number = _wide(as_number(value))
    return number.type.value("abs({})", number)


def _unary_function(name: str, domain: str, value: Value) -> Value:
    """Translate a mathematical function of one floating-point argument, such as SQRT.

    `domain` is a SQL condition for valid arguments, such as `>= 0`. An invalid argument gives NULL,
    as in MySQL.
    """
    x = as_double(value)
    valid = Sql("CASE WHEN {0} {1} THEN {0} END", x, domain) if domain else x
    return DOUBLE.value("{}({})", name, valid)


def _logarithm(first: Value, second: Value | None = None) -> Value:
    natural = _unary_function("ln", "> 0", first)
    return natural if second is None else divide(_unary_function("ln", "> 0", second), natural)


def _binary_function(name: str, x: Value, y: Value) -> Value:
    return DOUBLE.value("{}({}, {})", name, as_double(x), as_double(y))


_DOMAINS: Final = {
    **dict.fromkeys(["cos", "degrees", "exp", "radians", "sin", "tan"], ""),
    **dict.fromkeys(["ln", "log10", "log2"], "> 0"),
    **dict.fromkeys(["acos", "asin"], "BETWEEN -1 AND 1"),
    "sqrt": ">= 0",
}
FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **{name.upper(): partial(_unary_function, name, domain) for name, domain in _DOMAINS.items()},
    "ABS": _absolute,
    "ATAN": lambda y, x=None: (
        _unary_function("atan", "", y) if x is None else _binary_function("atan2", y, x)
    ),
    "ATAN2": partial(_binary_function, "atan2"),
    "CEIL": partial(_to_integral, "ceil"),
    "CEILING": partial(_to_integral, "ceil"),
    "FLOOR": partial(_to_integral, "floor"),
    "LOG": _logarithm,
    "MOD": partial(arithmetic, "%"),
    "PI": lambda: Value("pi()", DOUBLE),
    "POW": partial(_binary_function, "pow"),
    "POWER": partial(_binary_function, "pow"),
    "RAND": lambda: Value(Volatile("random()"), DOUBLE),
    "ROUND": partial(_rounded, "round"),
    "SIGN": lambda x: INTEGER.value("sign({})", as_number(x)),
    "TRUNCATE": partial(_rounded, "trunc"),
}
