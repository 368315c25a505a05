"""Builds aggregate expressions, and determines their pandas result types."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Aggregation, Expr, Key, aggregation_of
from accel_dask.client.lowering.nodes import Node, described
from accel_dask.client.lowering.view import required_order
from accel_dask.errors import UnsupportedOperation

_TYPE_PRESERVING: Final = frozenset(["min", "max", "first", "last"])
_COUNTING: Final = frozenset(["count", "size", "nunique"])
_BOOLEAN: Final = frozenset(["any", "all"])
_REAL: Final = frozenset(["std", "var", "sem", "skew", "kurt", "median", "quantile"])
FUNCTIONS: Final = _TYPE_PRESERVING | _COUNTING | _BOOLEAN | _REAL | {"sum", "mean", "prod"}
_ALIASES: Final = {
    "average": "mean",
    "product": "prod",
    "amin": "min",
    "amax": "max",
    "len": "size",
}
_KEEP_MISSING: Final = frozenset(
    [
        "numpy.median",
        "numpy.average",
        *(f"builtins.{name}" for name in ("sum", "min", "max", *_BOOLEAN)),
    ]
)
"""Python functions that do not skip missing values when pandas' `agg` calls them."""


def function_name(func: Any, *values: Expr) -> str:
    """Return the name of the aggregate `func`, given as a string or a function like `np.sum`.

    Raises:
        UnsupportedOperation: If no SQL aggregate matches `func` on the columns in `values`.
    """
    if isinstance(func, str):
        module, own_name = "", func
    else:
        module = str(getattr(func, "__module__", "")).partition(".")[0]
        own_name = getattr(func, "__name__", "")
    name = _ALIASES.get(own_name, own_name)
    if module == "numpy" and name in {"std", "var"}:
        raise UnsupportedOperation(
            f"np.{name} is not supported as an aggregate, because NumPy and pandas use different "
            f"defaults for ddof. To get NumPy's result, call the method {name}(ddof=0). To use "
            f"pandas' default of ddof=1, pass the string {name!r}."
        )
    if name not in FUNCTIONS or not (isinstance(func, str) or module in {"numpy", "builtins"}):
        what = repr(func) if isinstance(func, str) else "a Python function"
        raise UnsupportedOperation(
            f"Cannot aggregate with {what}. The supported aggregates are "
            f"{', '.join(sorted(FUNCTIONS))}. To aggregate only some values, first compute a "
            "column with where() or mask()."
        )
    for value in values if f"{module}.{own_name}" in _KEEP_MISSING else ():
        if value.may_null or value.may_nan:
            raise UnsupportedOperation(
                f"The function {own_name}() does not skip missing values, and "
                f"{described(value)} might contain some. To skip them, pass the string {name!r} "
                "instead of the function."
            )
    return name


def aggregate(func: str, expr: Expr, rows: Node, **options: Any) -> Expr:
    """Return the aggregate `func` of `expr`.

    Raises:
        UnsupportedOperation: If the aggregate is not supported for the type of `expr`.
        OrderRequired: If `func` is `first` or `last` and the rows are unordered.
    """
    if func == "median":
        func, options = "quantile", {**options, "q": 0.5}
    if not 0 <= options.get("q", 0) <= 1:
        raise ValueError(f"Quantiles must be between 0 and 1, not {options['q']}.")
    if options.get("ddof", 1) not in {0, 1}:
        raise UnsupportedOperation("The ddof argument must be 0 (population) or 1 (sample).")
    order: tuple[Key, ...] = ()
    if func in {"first", "last"}:
        order = required_order(rows, func)
    dtype = result_type(func, expr.dtype)
    if dtype is None:
        raise UnsupportedOperation(
            f"{func}() is not supported for {described(expr)}. Select the columns to aggregate, "
            "or pass numeric_only=True."
        )
    return aggregation_of(func, dtype, (expr,), order, options)


def result_type(func: str, dtype: DType) -> DType | None:
    """Return the result type of the aggregate `func` for an input of type `dtype`.

    Return None if the aggregate is not supported for that input type.
    """
    result = _result_type(func, dtype)
    is_count = func == "nunique" or (func == "count" and dtype.kind is Kind.STRING)
    if result is None or not dtype.has_na or is_count:
        return result
    return dtypes.nullable(result)


def _result_type(func: str, dtype: DType) -> DType | None:  # noqa: PLR0911 - one return per case
    kind = dtype.kind
    if func in _COUNTING:
        return dtypes.INT
    if dtype == dtypes.INTERVAL and func in _TYPE_PRESERVING:
        return dtype
    if kind in dtypes.WITHOUT_ORDER:
        return dtype if func in {"first", "last"} else None
    if func in _TYPE_PRESERVING:
        return dtype
    if func in _BOOLEAN:
        return dtypes.BOOL if kind in dtypes.NUMBERS | {Kind.STRING} else None
    if func == "sum":
        if kind in {Kind.BOOL, Kind.INT}:
            return dtypes.INT
        return dtype if kind in {Kind.FLOAT, Kind.DECIMAL, Kind.DURATION} else None
    if func in {"mean", "quantile", "median"} and kind is Kind.DATE:
        return dtypes.TIMESTAMP
    if func in {"mean", "quantile", "median"} and kind in dtypes.TIMES:
        return replace(dtype, sql=dtype.sql.removesuffix("_NS"), unit="us")
    if func in {"mean", "quantile", "median"} and kind is Kind.DURATION:
        return dtype
    return dtypes.FLOAT if kind in dtypes.NUMBERS else None


def count_rows(*, has_na: bool = False) -> Aggregation:
    return aggregation_of("size", dtypes.nullable(dtypes.INT, has_na), (), (), {})
