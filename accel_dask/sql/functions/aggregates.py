"""The rows of the function table for aggregates and window functions."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from accel_dask.sql.functions import results
from accel_dask.sql.functions.records import (
    Accumulation,
    Decomposition,
    Group,
    RowChoice,
    Volatility,
    rows,
)
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    FLOAT,
    HUGEINT,
    TIMESTAMPTZ,
    UNKNOWN,
    VARCHAR,
    Kind,
    Type,
)

_INFALLIBLE: Final = Accumulation.INFALLIBLE
_aggregates = partial(rows, Group.AGGREGATES)
_windows = partial(rows, Group.WINDOWS)
_unordered = partial(_aggregates, ignores_order=True, takes_distinct=True)
_idempotent = partial(_unordered, ignores_duplicates=True)
_extremes = partial(_idempotent, accumulation=_INFALLIBLE)
_sums = partial(_unordered, accumulation=Accumulation.SUM)
_infallible = partial(_aggregates, accumulation=_INFALLIBLE)
_with_options = partial(_aggregates, accumulation=Accumulation.WITH_OPTIONS)
_sketches = partial(_aggregates, is_sketch=True)
_AVERAGED: Final = frozenset(
    ["SMALLINT", "INTEGER", "BIGINT", "TIME", "TIMESTAMP", "TIMESTAMP_NS", TIMESTAMPTZ.name]
)


def _again(name: str) -> Decomposition:
    """Return the decomposition that applies the aggregate `name` to the partial results."""
    return Decomposition(name + "({0}){filter}")


def _of_condition(name: str) -> Decomposition:
    """Return the decomposition that computes an aggregate of booleans as the aggregate `name`."""
    return replace(_again(name), parts=(name + "({x})",), accepts=lambda kind: kind == BOOLEAN)


def _at_extreme(name: str) -> Decomposition:
    """Return the decomposition of `arg_max` or `arg_min`, which ignore rows without a value."""
    best = name + "(CASE WHEN {x} IS NOT NULL THEN {y} END)"
    return Decomposition(f"arg_{name}({{0}}, {{1}}){{filter}}", ("{call}", best))


def _variance(function: str, *, is_sample: bool) -> Decomposition:
    """Return a decomposition into counts, means and variances. `function` is `sqrt` or is empty.

    Suppose that there are k groups with counts n and means m, and that the overall mean is M. The
    sum of squared deviations between the groups is `sum(n * (m - M)^2) = k * (covar_pop(n * m, m) -
    M * covar_pop(n, m))`.

    This formula is as accurate as DuckDB's own variance. The textbook formula, which uses sums of
    squares, would lose all significant digits if the mean were 10^8 times the standard deviation.
    """
    count = "CAST(sum({0}){filter} AS DOUBLE)"
    between = (
        "count({1}){filter} * (covar_pop({0} * {1}, {1}){filter} - "
        "sum({0} * {1}){filter} / " + count + " * covar_pop({0}, {1}){filter})"
    )
    squares = "(sum({0} * {2}){filter} + greatest(" + between + ", 0))"
    rest = f"({count} - 1)" if is_sample else f"{count} WHEN {count} = 1 THEN 0"
    return Decomposition(
        f"{function}(CASE WHEN {count} > 1 THEN {squares} / {rest} END)",
        ("count({x})", "mean_of_variance({x})", "var_pop({x})"),
        lambda kind: kind.is_number,
    )


def _as_double(_: Type) -> Type:
    return DOUBLE


def _averaged_as(kind: Type) -> Type:
    if kind.kind is Kind.FLOAT:
        return DOUBLE
    is_decimal = kind.kind is Kind.DECIMAL and kind.name
    return kind if is_decimal or kind.name in _AVERAGED else UNKNOWN


def _hashed_as(_: Type) -> Type:
    """Return any type, because the state of a HyperLogLog sketch has only hashes."""
    return BIGINT


def _digested_as(kind: Type) -> Type:
    """Return the type to which `approx_quantile` converts its argument."""
    if kind.kind is Kind.FLOAT:
        return DOUBLE
    if kind.name in {"TINYINT", "UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT"}:
        return HUGEINT if kind.name == "UBIGINT" else BIGINT
    return kind if kind.name in {"DATE", "HUGEINT"} else _averaged_as(kind)


def _counted_as(kind: Type) -> Type:
    """Return `kind` if Arrow can transfer its values inside a state without loss."""
    is_simple = kind.kind in {Kind.BOOLEAN, Kind.ENUM, Kind.TEXT} or kind.name == "UUID"
    is_number = kind.is_number and kind.name not in {"HUGEINT", "UHUGEINT"}
    return kind if kind.name and (is_simple or is_number or kind.is_time) else UNKNOWN


TOTAL_COUNT: Final = Decomposition("coalesce(CAST(sum({0}){filter} AS BIGINT), 0)")
# DuckDB uses the same formula when it knows that the sum cannot overflow.
_AVERAGE: Final = Decomposition(
    "(CAST(sum({0}){filter} AS DOUBLE) / nullif(CAST(sum({1}){filter} AS DOUBLE), 0))",
    ("sum({x})", "count({x})"),
    lambda kind: kind.is_number,
)
_GEOMEAN: Final = Decomposition(f"exp({_AVERAGE.formula})", ("sum(ln({x}))", "count({x})"))
_by_argument = partial(RowChoice, is_by_argument=True)
_moments = partial(_unordered, state=_as_double, accumulation=_INFALLIBLE)
_variances = partial(_moments, rounding_error="1e-9 * pow(max({}), 2)")
_deviations = partial(_moments, rounding_error="1e-6 * max({})")

# fmt: off
AGGREGATE_ROWS: Final = (
    *_unordered("count", BIGINT, partial=TOTAL_COUNT, rollup=TOTAL_COUNT, accumulation=_INFALLIBLE),
    # With FILTER, the measure of `count_star` has an argument, as that of `count(*)` has.
    *_infallible("count_star", BIGINT, arity=0, ignores_order=True, partial=TOTAL_COUNT,
        rollup=replace(TOTAL_COUNT, parts=("count({x})",))),
    *_unordered("count_if/countif", HUGEINT, partial=_again("sum"), rollup=_of_condition("sum"),
        accumulation=_INFALLIBLE),
    *_sums("sum", results.summed, partial=_again("sum"), rollup=_again("sum"),
        rounding_error="1e-9 * sum({})"),
    *_sums("avg/mean", results.average, state=_averaged_as, partial=_AVERAGE, rollup=_AVERAGE,
        rounding_error="1e-9 * max({})"),
    *_extremes("min", results.one_or_list(1), partial=_again("min"), rollup=_again("min")),
    *_extremes("max", results.one_or_list(1), partial=_again("max"), rollup=_again("max")),
    *_extremes("bool_and", BOOLEAN, partial=_again("bool_and"), rollup=_of_condition("min")),
    *_extremes("bool_or", BOOLEAN, partial=_again("bool_or"), rollup=_of_condition("max")),
    *_idempotent("bit_and", results.magnitude, partial=_again("bit_and")),
    *_idempotent("bit_or", results.magnitude, partial=_again("bit_or")),
    *_unordered("bit_xor", results.magnitude, partial=_again("bit_xor")),
    *_infallible("product", DOUBLE, partial=_again("product"), takes_distinct=True),
    *_infallible("any_value", results.first, partial=_again("any_value"), ignores_duplicates=True,
        row_choice=RowChoice(skips_nulls=True)),
    *_infallible("arg_max/argmax/max_by", results.one_or_list(2), arity=2,
        partial=_at_extreme("max"), row_choice=_by_argument(is_reversed=True, skips_nulls=True)),
    *_infallible("arg_min/argmin/min_by", results.one_or_list(2), arity=2,
        partial=_at_extreme("min"), row_choice=_by_argument(skips_nulls=True)),
    *_infallible("arg_max_null", results.first, row_choice=_by_argument(is_reversed=True)),
    *_infallible("arg_min_null", results.first, row_choice=_by_argument()),
    *_infallible("first/arbitrary", results.first, row_choice=RowChoice()),
    *_infallible("last", results.first, row_choice=RowChoice(is_reversed=True)),
    *_sketches("approx_count_distinct", BIGINT, state=_hashed_as, accumulation=_INFALLIBLE,
        rollup=_again("approx_count_distinct"), ignores_duplicates=True),
    *_variances("var_samp/variance", DOUBLE, rollup=_variance("", is_sample=True)),
    *_variances("var_pop", DOUBLE, rollup=_variance("", is_sample=False)),
    *_deviations("stddev_samp/stddev", DOUBLE, rollup=_variance("sqrt", is_sample=True)),
    *_deviations("stddev_pop", DOUBLE, rollup=_variance("sqrt", is_sample=False)),
    *_infallible("favg kahan_sum/fsum/sumkahan kurtosis kurtosis_pop sem skewness", DOUBLE,
        state=_as_double),
    *_infallible("""corr covar_pop covar_samp regr_avgx regr_avgy regr_intercept regr_r2 regr_slope
        regr_sxx regr_sxy regr_syy""", DOUBLE, arity=2, state=_as_double),
    *_infallible("regr_count", Type.of("UINTEGER"), arity=2,
        partial=Decomposition("CAST(coalesce(sum({0}){filter}, 0) AS UINTEGER)")),
    *_unordered("median", results.interpolated, accumulation=_INFALLIBLE),
    *_infallible("geomean/geometric_mean", DOUBLE, is_macro=True, partial=_GEOMEAN,
        rollup=_GEOMEAN),
    *_aggregates("weighted_avg/wavg", is_macro=True),
    *_infallible("mode", results.first),
    *_sketches("approx_top_k", results.listed, arity=2, state=_counted_as, constant=BIGINT),
    *_with_options("approx_quantile", is_sketch=True, arity=2, state=_digested_as, constant=FLOAT),
    *_infallible("list/array_agg", results.listed),
    *_with_options("percentile_cont quantile_cont", results.interpolated, ignores_order=True),
    *_with_options("percentile_disc quantile_disc/quantile", results.quantile, ignores_order=True),
    *_with_options("string_agg/group_concat/listagg", VARCHAR),
    *_infallible("entropy", DOUBLE),
    *_infallible("histogram mad"),
    *_aggregates("sum_no_overflow", accumulation=Accumulation.SUM),
    *_infallible("reservoir_quantile", volatility=Volatility.VOLATILE),
    *_infallible("grouping/grouping_id", BIGINT, ignores_order=True),

    *_windows("rank dense_rank/rank_dense", BIGINT, ignores_order=True),
    *_windows("ntile row_number", BIGINT),
    *_windows("cume_dist percent_rank", DOUBLE),
    *_windows("first_value lag last_value lead nth_value", results.first),
)
# fmt: on
