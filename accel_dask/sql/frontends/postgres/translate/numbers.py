"""Arithmetic, mathematical functions, aggregates and window functions.

DuckDB differs from PostgreSQL in two main ways. Dividing integers returns a double, and many
invalid operations return infinity or NaN instead of raising an error.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, number
from accel_dask.sql.frontends.constructs import Volatile
from accel_dask.sql.frontends.doubles import ROUND_TO_EVEN
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import (
    common_type,
    convert,
    rounded,
    snapped,
    to_decimal,
)
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    composed,
    constant,
    null,
    raising,
)
from accel_dask.sql.frontends.postgres.types import PgType

_NARROW_DIGITS: Final = 18
"""DuckDB stores decimals of up to this precision in 64 bits."""
_INTEGERS: Final = "int2 int4 int8"
_DOUBLES: Final = "inexact float8"
_SQUARE_ROOT: Final = raising(
    "{0} < 0", "cannot take square root of a negative number", "sqrt({0})"
)
_INVALID_POWER: Final = (
    "{0} < 0 AND {1} <> floor({1}) OR {0} = 0 AND {1} < 0"
    # The CASE avoids a second call of pow() for operands that cannot overflow.
    " OR CASE WHEN abs({1}) > 20 OR abs({0}) NOT BETWEEN 1e-15 AND 1e15"
    " THEN isinf(pow({0}, {1})) AND isfinite({0}) AND isfinite({1}) END"
)


def arithmetic(context: Context, operator: str, left: Value, right: Value) -> Value:
    """Apply `+`, `-`, `*`, `/` or `%` to two numbers."""
    right = _multiplied_out(right) if operator in ("/", "%") else right
    kind = common_type((left.type, right.type))
    if kind == types.FLOAT4 and {left.type, right.type} - {kind, types.UNKNOWN}:
        kind = types.FLOAT8
    is_guarded = right.is_never_zero
    if (
        operator == "/"
        and is_guarded
        and right.type in types.INTEGERS
        and kind not in types.INTEGERS
    ):
        # Change the type without a cast. A cast would prevent the query from running on a fallback
        # engine.
        right = Value(right.sql, types.NUMERIC if kind == types.NUMERIC else kind)
    left, right = convert(context, left, kind), convert(context, right, kind)
    kind = common_type((left.type, right.type))
    template = f"({{0}} {operator} {{1}})"
    if kind in (*types.INTEGERS, *types.OIDS):
        value = composed(
            template.replace("/", "//"), kind, left, right if left.is_constant else right.bare
        )
        factors = (*(left.factors or [left]), *(right.factors or [right]))
        is_product = operator == "*" and all(one.text for one in factors)
        return replace(value, factors=factors) if is_product else value
    if operator == "%":
        return _remainder(left, right, kind)
    if kind == types.NUMERIC and operator != "/":
        scale = left.type.scale + right.type.scale if operator == "*" else kind.scale
        if operator == "*" and scale > 4:  # DuckDB limits products of narrow decimals to 18 digits
            left = to_decimal(left, types.numeric(left.type.scale))
        value = composed(template, types.numeric(scale), left, right)
        return replace(value, group_key=_shared_group_key(operator, left, right))
    if operator == "/" and not is_guarded and not (right.text and float(right.text)):
        fails = "NOT isnan({0})" if kind in types.FLOATS else "{0} IS NOT NULL"
        is_zero = "{1} = 0" if left.is_volatile else "{1} = 0 AND " + fails
        check = raising(is_zero, "division by zero", "{1}")
        digits = right.unscaled and Sql(check, left.sql, right.unscaled)
        right = replace(composed(check, right.type, left, right), unscaled=digits)
    if kind == types.NUMERIC:
        # Both operands are scaled to integers, which doubles represent exactly, so 0.3 / 0.1 is 3.
        value = composed(
            template, types.INEXACT, *(_scaled_to_integer(one, kind.scale) for one in (left, right))
        )
        if right.text and float(right.text):
            return replace(value, magnitude=_magnitude(left) / abs(float(right.text)))
        return value
    value = composed(template, kind, left, right)
    if kind != types.INEXACT:
        return value
    # A sum or difference gets no estimate, because it could amplify the relative error.
    if operator in ("*", "/"):
        estimates = (side.estimate or side.sql for side in (left, right))
        value = replace(value, estimate=Sql(template, *estimates))
    return snapped(value)


def _multiplied_out(divisor: Value) -> Value:
    """Return a divisor such as `60 * 60` as one constant, which needs no check for zero.

    Other products stay as they are, so that one translation serves all values of their factors.
    """
    if not divisor.factors or any(one.type != types.INT4 for one in (divisor, *divisor.factors)):
        return divisor
    product = math.prod(int(str(one.text)) for one in divisor.factors)
    return constant(str(product), types.INT4) if 0 < product < 2**31 else divisor


def _remainder(left: Value, right: Value, kind: PgType) -> Value:
    if kind != types.NUMERIC:
        raise not_supported(
            "the % operator on a float or on the result of a division",
            "cast the operands to numeric(38, 6)",
        )
    # DuckDB would use doubles for decimals that do not fit a common type.
    is_narrow = max(map(_magnitude, (left, right))) < 10 ** (_NARROW_DIGITS - kind.scale)
    common = types.numeric(kind.scale, _NARROW_DIGITS) if is_narrow else kind
    remainder = composed("({0} % {1})", kind, to_decimal(left, common), to_decimal(right, common))
    return replace(to_decimal(remainder, kind), group_key=remainder.sql) if is_narrow else remainder


def _shared_group_key(operator: str, left: Value, right: Value) -> str:
    """Return a cheaper GROUP BY key for an arithmetic result, or "" if there is none.

    Grouping by `x + 1` or by `x * 2` forms the same groups as grouping by `x`. If a constant is
    added to `x`, or `x` is multiplied by a nonzero constant, the result therefore reuses
    `x.group_key`.
    """
    for value, other in (left, right), (right, left):
        if other.text and (operator in ("+", "-") or (operator == "*" and float(other.text))):
            return value.group_key
    return ""


def _magnitude(value: Value) -> float:
    kind = value.type
    if value.text:
        return abs(float(value.text)) + 1
    return 10.0 ** (kind.precision - kind.scale) if kind.precision else value.magnitude


def _scaled_to_integer(value: Value, scale: int) -> Value:
    if value.unscaled and scale:
        shift = scale - value.type.scale
        double = Sql("CAST({} AS DOUBLE)", value.unscaled)
        return Value(Sql("({} * 1e{})", double, shift) if shift else double, types.INEXACT)
    return (
        composed(f"round(CAST({{0}} AS DOUBLE) * 1e{scale})", types.INEXACT, value)
        if scale
        else value
    )


def _round_to_places(name: str, _: Context, value: Value, places: Value | None = None) -> Value:
    text = places.known("a number of decimal places") if places else "0"
    if text is None:
        return null(types.NUMERIC)
    count = int(text)
    kind = types.numeric(max(count, 0))
    if value.type == types.INEXACT and count >= 0:
        return rounded(name, value, kind)
    if name == "round" and count >= 0:
        return to_decimal(value, kind)
    if value.type == types.INEXACT:
        shifted = snapped(composed(f"({{0}} * 1e{count})", value.type, value))
        return to_decimal(composed(f"({name}({{0}}) * 1e{-count})", value.type, shifted), kind)
    operand = value if count >= 0 else to_decimal(value, types.widened(value.type))
    template = name + ("({0}, {places})" if count else "({0})")
    return to_decimal(composed(template, value.type, operand, places=number(count)), kind)


def _round_to_even(_: Context, value: Value) -> Value:
    template = ROUND_TO_EVEN if value.is_worth_repeating(100) else "round_even({0}, 0)"
    return composed(template, types.FLOAT8, value)


def _checked(condition: str, message: str, template: str, value: Value) -> str:
    """Add a check to the SQL `template`. The check raises `message` if `condition` is true.

    The check is omitted if `value` contains `random()`, because it would evaluate that call a
    second time.
    """
    return template if value.is_volatile else raising(condition, message, template)


def _periodic(name: str, _: Context, angle: Value) -> Value:
    template = _checked("isinf({0})", "input is out of range", f"{name}({{0}})", angle)
    return composed(template, types.FLOAT8, angle)


def _sign(_: Context, value: Value) -> Value:
    message = "the sign of a numeric NaN is not supported. Cast the value to double precision"
    sign = composed(_checked("isnan({0})", message, "sign({0})", value), types.INT2, value)
    return Value(Sql("CAST({} AS DECIMAL(1,0))", sign.sql), types.NUMERIC, group_key=sign.sql)


def _modulo(context: Context, left: Value, right: Value) -> Value:
    return arithmetic(context, "%", left, right)


def _width_bucket(context: Context, value: Value, low: Value, high: Value, count: Value) -> Value:
    is_inexact = value.type == types.INEXACT
    if is_inexact:  # rounding each step to 15 digits would be slow
        value, low, high = (Value(one.sql, types.FLOAT8) for one in (value, low, high))
    offset, width = (arithmetic(context, "-", one, low) for one in (value, high))
    share = arithmetic(
        context, "/", arithmetic(context, "*", offset, count), replace(width, is_never_zero=True)
    )
    if is_inexact:  # a binary rounding error must not move a bound into the previous bucket
        share = composed("({0} * CAST('1.000000000000002' AS DOUBLE))", share.type, share)
    message = "width_bucket needs a positive count, two different finite bounds and no NaN"
    is_invalid, last = "{3} <= 0 OR {1} = {2}", "CASE WHEN {4} >= {3} THEN {3} END"
    if value.type in types.FLOATS:
        is_invalid += " OR NOT isfinite({2} - {1})"
        last = raising("isnan({0})", message, last)  # DuckDB sorts NaN after all numbers
    index = "CASE WHEN {4} < {3} THEN CAST(floor(greatest({4}, -1)) AS INTEGER) ELSE " + last
    bucket = raising(is_invalid, message, index + " END + 1")
    return composed(bucket, types.INT4, value, low, high, count, share)


NUMERIC_FUNCTIONS: Final = (
    *declare("width_bucket", "T T T int4", _width_bucket, f"numeric {_DOUBLES}"),
    *declare("-", "T > same", "(- {0})", f"{_INTEGERS} numeric float4 {_DOUBLES} interval"),
    *declare("+", "T > same", "{0}", f"{_INTEGERS} numeric float4 {_DOUBLES}"),
    *declare("abs @", "T > same", "abs({0})", f"{_INTEGERS} numeric float4 {_DOUBLES}"),
    *declare("& |", "T T > T", "({0} {name} {1})", _INTEGERS),
    *declare("#", "T T > T", "xor({0}, {1})", _INTEGERS),
    *declare("~", "T > T", "(~ {0})", _INTEGERS),
    *declare(
        "<< >>",
        "T int4 > T",
        raising(
            "{1} NOT BETWEEN 0 AND 31", "the shift count must be between 0 and 31", "{0} {name} {1}"
        ),
        "int4 int8",
    ),
    *declare("gcd lcm", "T T > T", each="int4 int8"),
    *declare("mod", "T T", _modulo, f"{_INTEGERS} numeric"),
    *declare("round", "T; T int4", partial(_round_to_places, "round"), "numeric inexact"),
    *declare("trunc", "T; T int4", partial(_round_to_places, "trunc"), "numeric inexact"),
    *declare("floor", "T", partial(_round_to_places, "floor"), "numeric inexact"),
    *declare("ceil ceiling", "T", partial(_round_to_places, "ceil"), "numeric inexact"),
    *declare("round", "float8", _round_to_even),
    *declare("sign", "numeric > numeric", "CAST({call} AS DECIMAL(1,0))"),
    *declare("sign", "inexact", _sign),
    *declare("sign", "float8 > float8", "CAST({call} AS DOUBLE)"),
    *declare(
        "trunc floor ceil ceiling cbrt atan sinh cosh tanh degrees radians", "float8 > float8"
    ),
    *(
        signature
        for name in ("sin", "cos", "tan", "cot")
        for signature in declare(name, "float8", partial(_periodic, name))
    ),
    *declare(
        "asin acos",
        "float8 > float8",
        raising("abs({0}) > 1 AND NOT isnan({0})", "input is out of range", "{name}({0})"),
    ),
    *declare("atan2", "float8 float8 > float8"),
    *declare("pi", "> float8"),
    *declare("random", "", lambda _: Value(Volatile("random()"), types.FLOAT8)),
    *declare("exp", "T > T", each=_DOUBLES),
    *declare("sqrt", "T > T", _SQUARE_ROOT, _DOUBLES),
    *declare("|/", "float8 > float8", _SQUARE_ROOT),
    *declare(
        "ln log log10",
        "T > T",
        raising("{0} <= 0", "cannot take logarithm of zero or less", "{name}({0})"),
        _DOUBLES,
    ),
    *declare(
        "log",
        "T T > T",
        raising(
            "least({0}, {1}) <= 0 OR {0} = 1 OR {0} < 1 AND isinf({1})",
            "the logarithm is undefined for these arguments",
            "log({0}, {1})",
        ),
        "inexact",
    ),
    *declare(
        "power pow ^",
        "T T > T",
        raising(_INVALID_POWER, "the power is out of range", "pow({0}, {1})"),
        _DOUBLES,
    ),
)

AGGREGATES: Final = (
    *declare("count", "> int8; any > int8"),
    *declare("sum", "int2 > int8; int4 > int8; float8 > float8; numeric > same; inexact > inexact"),
    *declare("sum", "int8 > numeric", "CAST({call} AS DECIMAL(38,0))"),
    *declare("sum", "float4 > float4", "CAST({call} AS FLOAT)"),
    *declare(
        "avg stddev stddev_pop stddev_samp variance var_pop var_samp",
        "T > inexact",
        each=f"{_INTEGERS} numeric inexact",
    ),
    *declare("avg stddev stddev_pop stddev_samp variance var_pop var_samp", "float8 > float8"),
    *declare("min max any_value", "any > same"),
    *declare("bool_and bool_or", "bool > bool"),
    *declare("bit_and bit_or bit_xor", "T > T", each=_INTEGERS),
    *declare("array_agg", "any > array"),
    *declare("string_agg", "text text > text"),
    *declare(
        "covar_pop covar_samp regr_avgx regr_avgy regr_sxx regr_sxy regr_syy",
        "float8 float8 > float8",
    ),
    *declare(
        "corr regr_slope regr_intercept regr_r2",
        "float8 float8 > float8",
        "nullif({call}, CAST('nan' AS DOUBLE))",
    ),
    *declare("regr_count", "float8 float8 > int8", "CAST({call} AS BIGINT)"),
)

WINDOWS: Final = (
    *declare("row_number rank dense_rank", "> int8"),
    *declare("percent_rank cume_dist", "> float8"),
    *declare("ntile", "int4 > int4"),
    *declare("first_value last_value lag lead", "any > same"),
    *declare("nth_value lag lead", "any int4 > same"),
    *declare("lag lead", "any int4 any > same"),
    *declare("grouping", "any > int4; any any > int4; any any any > int4; any any any any > int4"),
)
