"""Makes statistical aggregates treat NaN and infinity as PostgreSQL does.

The corrections need additional aggregates, which are costly. They are therefore applied only to
calls with a floating-point argument.
"""

from __future__ import annotations

from typing import Final

from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.postgres.translate.values import Value

_NAN: Final = "CAST('nan' AS DOUBLE)"
# For a single row, DuckDB returns 0 regardless of the value. Zero times a non-finite value is NaN.
_SXX: Final = "(regr_sxx({0}, {1}){tail} + 0 * regr_avgx({0}, {1}){tail})"
_SYY: Final = "(regr_syy({0}, {1}){tail} + 0 * regr_avgy({0}, {1}){tail})"
# For infinite input, the translated call is NULL or infinite. PostgreSQL returns NaN.
_DEFINED: Final = f"coalesce({{call}} + 0 * {{call}}, {_NAN})"
_CORRECTIONS: Final = {
    **dict.fromkeys(("var_pop", "stddev_pop"), "({call} + 0 * max({0}){tail})"),
    "regr_sxx": _SXX,
    "regr_syy": _SYY,
    **dict.fromkeys(("regr_slope", "regr_intercept"), f"CASE WHEN {_SXX} <> 0 THEN {_DEFINED} END"),
    "corr": f"CASE WHEN {_SXX} <> 0 AND {_SYY} <> 0 THEN {_DEFINED} END",
    "regr_r2": f"CASE WHEN {_SXX} = 0 THEN NULL WHEN {_SYY} = 0 THEN 1 "
    f"WHEN {_SYY} <> 0 THEN {_DEFINED} END",
}


def corrected(name: str, result: Value, arguments: list[Value], tail: str) -> Value:
    """Adjust a call of the function `name` to treat NaN and infinity as PostgreSQL does.

    `result` is the translated call, and `tail` contains the call's FILTER and OVER clauses.
    """
    if name not in _CORRECTIONS:
        return result
    operands = (argument.sql for argument in arguments)
    return Value(Sql(_CORRECTIONS[name], *operands, call=result.sql, tail=tail), result.type)
