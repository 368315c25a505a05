"""The rows of the function table for aggregates and window functions."""

from __future__ import annotations

from functools import partial
from typing import Final

from accel_dask.sql.functions import results
from accel_dask.sql.functions.records import Group, Volatility, rows
from accel_dask.sql.types import BIGINT, BOOLEAN, DOUBLE, HUGEINT, VARCHAR, Type

_aggregates = partial(rows, Group.AGGREGATES)
_windows = partial(rows, Group.WINDOWS)

# fmt: off
AGGREGATE_ROWS: Final = (
    *_aggregates("count", BIGINT),
    *_aggregates("count_star", BIGINT),
    *_aggregates("count_if/countif", HUGEINT),
    *_aggregates("sum", results.summed),
    *_aggregates("avg/mean", results.average),
    *_aggregates("min", results.one_or_list(1)),
    *_aggregates("max", results.one_or_list(1)),
    *_aggregates("bool_and", BOOLEAN),
    *_aggregates("bool_or", BOOLEAN),
    *_aggregates("bit_and bit_or", results.magnitude),
    *_aggregates("bit_xor", results.magnitude),
    *_aggregates("product", DOUBLE),
    *_aggregates("any_value", results.first),
    *_aggregates("arg_max/argmax/max_by", results.one_or_list(2)),
    *_aggregates("arg_min/argmin/min_by", results.one_or_list(2)),
    *_aggregates("approx_count_distinct", BIGINT),
    *_aggregates("var_samp/variance", DOUBLE),
    *_aggregates("var_pop", DOUBLE),
    *_aggregates("stddev_samp/stddev", DOUBLE),
    *_aggregates("stddev_pop", DOUBLE),
    *_aggregates("favg kahan_sum/fsum/sumkahan kurtosis kurtosis_pop sem skewness", DOUBLE),
    *_aggregates("""corr covar_pop covar_samp regr_avgx regr_avgy regr_intercept regr_r2 regr_slope
        regr_sxx regr_sxy regr_syy""", DOUBLE),
    *_aggregates("regr_count", Type.of("UINTEGER")),
    *_aggregates("median", results.interpolated),
    *_aggregates("geomean/geometric_mean", DOUBLE),
    *_aggregates("arg_max_null arg_min_null first/arbitrary last mode", results.first),
    *_aggregates("approx_top_k list/array_agg", results.listed),
    *_aggregates("percentile_cont quantile_cont", results.interpolated),
    *_aggregates("percentile_disc quantile_disc/quantile", results.quantile),
    *_aggregates("string_agg/group_concat/listagg", VARCHAR),
    *_aggregates("entropy", DOUBLE),
    *_aggregates("approx_quantile histogram mad sum_no_overflow weighted_avg/wavg"),
    *_aggregates("reservoir_quantile", volatility=Volatility.VOLATILE),
    *_aggregates("grouping/grouping_id", BIGINT),

    *_windows("rank dense_rank/rank_dense", BIGINT),
    *_windows("ntile row_number", BIGINT),
    *_windows("cume_dist percent_rank", DOUBLE),
    *_windows("first_value lag last_value lead nth_value", results.first),
)
# fmt: on
