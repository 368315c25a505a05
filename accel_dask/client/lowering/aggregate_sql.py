"""Generates SQL for aggregates over groups or windows, so that the results match pandas."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from accel_dask.client.lowering import dtypes, sql
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Aggregation, Expr, clean

if TYPE_CHECKING:
    from accel_dask.client.lowering.values import Values

Over = Callable[[exp.Expr], exp.Expr]
_MAX_EXACT_SUM_DIGITS: Final = 28
"""The highest decimal precision for which a mean is computed from an exact sum.

At this precision, a sum of ten billion values still fits in DuckDB's limit of 38 digits.
"""


def lower_aggregation(values: Values, call: Aggregation, over: Over | None = None) -> exp.Expr:
    """Return the SQL for the aggregate `call`.

    For a window aggregate, pass a function as `over`. That function adds the OVER clause.
    """
    return _FUNCTIONS[call.func](values, call, over or (lambda found: found))


def _operand(values: Values, call: Aggregation, index: int = 0) -> exp.Expr:
    operand = call.operands[index]
    node = values.cleaned(operand)
    return sql.cast(node, "INTEGER") if operand.dtype.kind is Kind.BOOL else node


def _double(values: Values, call: Aggregation, index: int = 0) -> exp.Expr:
    result = _operand(values, call, index)
    return sql.cast(result, "DOUBLE") if call.operands[index].dtype.kind is Kind.DECIMAL else result


def _option(call: Aggregation, name: str, default: int | float) -> int | float:
    result: int | float = dict(call.options).get(name, default)
    return result


def _sum(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    result = over(sql.func("sum", _operand(values, call)))
    min_count = int(_option(call, "min_count", 0))
    if min_count == 0:
        result = sql.coalesce(result, sql.number(0))
    if call.dtype.kind in {Kind.INT, Kind.DURATION}:
        # DuckDB sums integers as HUGEINT, which pandas does not have.
        result = sql.cast(result, "BIGINT")
    return result if min_count < 2 else _with_min_count(values, call, over, result, min_count)


def _with_min_count(
    values: Values, call: Aggregation, over: Over, node: exp.Expr, min_count: int
) -> exp.Expr:
    """Make the SQL aggregate `node` return NULL if it has fewer than `min_count` input values."""
    count = over(sql.func("count", values.cleaned(call.operands[0])))
    return sql.case([(sql.binary(exp.GTE, count, sql.number(min_count)), node)], None)


def _mean(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    operand = call.operands[0].dtype
    if operand.is_time:
        return _instant(over(sql.func("avg", _epoch(values, call))), operand)
    # Decimals are not cast, so that DuckDB sums them exactly and divides only once. The exception
    # is high-precision decimals, whose sum could overflow.
    value = _operand(values, call)
    is_long = operand.digits > _MAX_EXACT_SUM_DIGITS
    node = over(sql.func("avg", sql.cast(value, "DOUBLE") if is_long else value))
    return sql.cast(sql.func("trunc", node), "BIGINT") if operand.kind is Kind.DURATION else node


def _epoch(values: Values, call: Aggregation) -> exp.Expr:
    operand = call.operands[0]
    result = values.of(operand)
    if operand.dtype.unit == "ns":
        # Nanoseconds are truncated instead of cast, because a cast would round. Losing them is
        # acceptable: pandas also loses them, because it computes means as floats.
        is_zoned = operand.dtype.kind is Kind.TIMESTAMPTZ
        return sql.func("epoch_us", sql.func("timezone", sql.text("UTC"), result) if is_zoned
                        else result)  # fmt: skip
    return sql.func("epoch_us", sql.cast(result, "TIMESTAMP"))


def _instant(microseconds: exp.Expr, dtype: DType) -> exp.Expr:
    result = sql.func("make_timestamp", sql.cast(sql.func("trunc", microseconds), "BIGINT"))
    if dtype.kind is not Kind.TIMESTAMPTZ:
        return result
    return sql.func("timezone", sql.text("UTC"), result)


def _plain(name: str) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        return over(sql.func(name, *(_double(values, call, i) for i in range(len(call.operands)))))

    return lower


def _extreme(name: str) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        return over(sql.func(name, values.cleaned(call.operands[0])))

    return lower


def _count(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    return over(sql.func("count", values.cleaned(call.operands[0])))


def _size(values: Values, call: Aggregation, over: Over) -> exp.Expr:  # noqa: ARG001
    return over(sql.func("count", exp.Star()))


def _nunique(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    distinct = exp.Distinct(expressions=[values.cleaned(call.operands[0])])
    counted = over(sql.func("count", distinct))
    if not dict(call.options).get("with_missing"):
        return counted
    missing = sql.is_null(values.cleaned(call.operands[0]))
    has_missing = over(sql.func("bool_or", missing))
    one = sql.cast(sql.coalesce(has_missing, sql.boolean(False)), "BIGINT")
    return sql.binary(exp.Add, counted, one)


def _spread(sample: str, population: str) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        name = sample if _option(call, "ddof", 1) == 1 else population
        return over(sql.func(name, _double(values, call)))

    return lower


def _standard_error(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    spread = over(sql.func("stddev_samp", _double(values, call)))
    count = over(sql.func("count", _double(values, call)))
    return sql.binary(exp.Div, spread, sql.func("sqrt", count))


def _quantile(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    where = sql.literal(float(_option(call, "q", 0.5)), dtypes.FLOAT)
    operand = call.operands[0].dtype
    if operand.is_time:
        epoch = sql.cast(_epoch(values, call), "DOUBLE")
        return _instant(over(sql.func("quantile_cont", epoch, where)), operand)
    node = over(sql.func("quantile_cont", sql.cast(_operand(values, call), "DOUBLE"), where))
    return sql.cast(sql.func("trunc", node), "BIGINT") if operand.kind is Kind.DURATION else node


def _truth(name: str, empty: bool) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        node = over(sql.func(name, _as_bool(values, call.operands[0])))
        return sql.coalesce(node, sql.boolean(empty))

    return lower


def _as_bool(values: Values, operand: Expr) -> exp.Expr:
    """Convert `operand` to a boolean. Missing values stay NULL, so aggregates skip them."""
    result = values.of(clean(operand))
    match operand.dtype.kind:
        case Kind.BOOL:
            return result
        case Kind.STRING:
            return sql.binary(exp.NEQ, result, sql.text(""))
        case _:
            return sql.binary(exp.NEQ, result, sql.number(0))


def _edge(name: str) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    """Return a function that generates the SQL of the aggregate `first` or `last`.

    The aggregate skips NULLs unless its `with_missing` option is set.
    """

    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        node = values.cleaned(call.operands[0])
        by = exp.Order(this=node, expressions=values.keys(call.order))
        if _option(call, "with_missing", 0):
            return over(sql.func(name, by))
        present = exp.Where(this=sql.is_not_null(node.copy()))
        return over(exp.Filter(this=sql.func(name, by), expression=present))

    return lower


def _product(values: Values, call: Aggregation, over: Over) -> exp.Expr:
    return sql.coalesce(
        over(sql.func("product", _double(values, call))), sql.literal(1.0, call.dtype)
    )


def _window_function(name: str) -> Callable[[Values, Aggregation, Over], exp.Expr]:
    """Return a function that generates the SQL of the window function `name`.

    Unlike an aggregate, a window function does not skip missing values.
    """

    def lower(values: Values, call: Aggregation, over: Over) -> exp.Expr:
        return over(sql.func(name, *map(values.of, call.operands)))

    return lower


_FUNCTIONS: Final[dict[str, Callable[[Values, Aggregation, Over], exp.Expr]]] = {
    "sum": _sum,
    "mean": _mean,
    "min": _extreme("min"),
    "max": _extreme("max"),
    "count": _count,
    "size": _size,
    "nunique": _nunique,
    "std": _spread("stddev_samp", "stddev_pop"),
    "var": _spread("var_samp", "var_pop"),
    "sem": _standard_error,
    "skew": _plain("skewness"),
    "kurt": _plain("kurtosis"),
    "corr": _plain("corr"),
    "cov": _plain("covar_samp"),
    "quantile": _quantile,
    "any": _truth("bool_or", empty=False),
    "all": _truth("bool_and", empty=True),
    "first": _edge("first"),
    "last": _edge("last"),
    "prod": _product,
    "row_number": _window_function("row_number"),
    "rank": _window_function("rank"),
    "dense_rank": _window_function("dense_rank"),
    "lag": _window_function("lag"),
    "lead": _window_function("lead"),
    "first_value": _window_function("first_value"),
    "last_value": _window_function("last_value"),
}
