"""The rows of the function table for aggregates and window functions."""

from __future__ import annotations

from functools import partial
from typing import Final

from accel_dask.sql.functions.records import Group, Volatility, rows

_aggregates = partial(rows, Group.AGGREGATES)
_windows = partial(rows, Group.WINDOWS)

# fmt: off
AGGREGATE_ROWS: Final = (
    *_aggregates("count"),
    *_aggregates("count_star"),
    *_aggregates("count_if/countif"),
    *_aggregates("sum"),
    *_aggregates("avg/mean"),
    *_aggregates("min"),
    *_aggregates("max"),
    *_aggregates("bool_and"),
    *_aggregates("bool_or"),
    *_aggregates("bit_and bit_or"),
    *_aggregates("bit_xor"),
    *_aggregates("product"),
    *_aggregates("any_value"),
    *_aggregates("arg_max/argmax/max_by"),
    *_aggregates("arg_min/argmin/min_by"),
    *_aggregates("approx_count_distinct"),
    *_aggregates("var_samp/variance"),
    *_aggregates("var_pop"),
    *_aggregates("stddev_samp/stddev"),
    *_aggregates("stddev_pop"),
    *_aggregates("favg kahan_sum/fsum/sumkahan kurtosis kurtosis_pop sem skewness"),
    *_aggregates("""corr covar_pop covar_samp regr_avgx regr_avgy regr_intercept regr_r2 regr_slope
        regr_sxx regr_sxy regr_syy"""),
    *_aggregates("regr_count"),
    *_aggregates("median"),
    *_aggregates("geomean/geometric_mean"),
    *_aggregates("""approx_quantile approx_top_k arg_max_null arg_min_null entropy first/arbitrary
        histogram last list/array_agg mad mode percentile_cont percentile_disc quantile_cont
        quantile_disc/quantile string_agg/group_concat/listagg sum_no_overflow
        weighted_avg/wavg"""),
    *_aggregates("reservoir_quantile", volatility=Volatility.VOLATILE),
    *_aggregates("grouping/grouping_id"),

    *_windows("rank dense_rank/rank_dense"),
    *_windows("ntile row_number"),
    *_windows("cume_dist percent_rank"),
    *_windows("first_value lag last_value lead nth_value"),
)
# fmt: on
