"""Aggregates as pandas types them, for groups, whole columns and windows."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Aggregation, Expr, Key, aggregation_of
from accel_dask.client.lowering.nodes import Node, described
from accel_dask.client.lowering.view import required_order
from accel_dask.errors import UnsupportedOperation

_SAME: Final = frozenset(["min", "max", "first", "last"])
_WHOLE: Final = frozenset(["count", "size", "nunique"])
_TRUTH: Final = frozenset(["any", "all"])
_REAL: Final = frozenset(["std", "var", "sem", "skew", "kurt", "median", "quantile"])
FUNCTIONS: Final = _SAME | _WHOLE | _TRUTH | _REAL | {"sum", "mean", "prod"}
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
        *(f"builtins.{name}" for name in ("sum", "min", "max", *_TRUTH)),
    ]
)
"""pandas calls these functions as they are, and they do not skip missing values."""


def function_name(func: Any, *values: Expr) -> str:
    """Return the aggregate that `func`, a name or a well-known function, computes for `values`.

    Raises:
        UnsupportedOperation: no SQL aggregate gives the same result.
    """
    if isinstance(func, str):
        module, own_name = "", func
    else:
        module = str(getattr(func, "__module__", "")).partition(".")[0]
        own_name = getattr(func, "__name__", "")
    name = _ALIASES.get(own_name, own_name)
    if module == "numpy" and name in {"std", "var"}:
        raise UnsupportedOperation(
            f"np.{name} is not supported as an aggregate; it means {name}(ddof=0), so write that, "
            f"or pass {name!r} for ddof=1"
        )
    if name not in FUNCTIONS or not (isinstance(func, str) or module in {"numpy", "builtins"}):
        what = repr(func) if isinstance(func, str) else "a Python function"
        raise UnsupportedOperation(
            f"{what} is not an aggregate that SQL has; use {', '.join(sorted(FUNCTIONS))}, or "
            "compute a column first (where/mask) and aggregate that"
        )
    for value in values if f"{module}.{own_name}" in _KEEP_MISSING else ():
        if value.may_null or value.may_nan:
            raise UnsupportedOperation(
                f"the function {own_name} does not skip missing values, which {described(value)} "
                f"may have; pass the string {name!r} to skip them"
            )
    return name


def aggregate(func: str, expr: Expr, rows: Node, **options: Any) -> Expr:
    """The aggregate `func` of `expr`.

    Raises:
        UnsupportedOperation: pandas or SQL has none for the type.
        OrderRequired: first or last of rows without an order.
    """
    if func == "median":
        func, options = "quantile", {**options, "q": 0.5}
    if not 0 <= options.get("q", 0) <= 1:
        raise ValueError(f"quantiles must be between 0 and 1, not {options['q']}")
    if options.get("ddof", 1) not in {0, 1}:
        raise UnsupportedOperation("ddof must be 0 or 1")
    order: tuple[Key, ...] = ()
    if func in {"first", "last"}:
        order = required_order(rows, func)
    dtype = result_type(func, expr.dtype)
    if dtype is None:
        raise UnsupportedOperation(
            f"{func} of {described(expr)} is not served; select the columns to aggregate, or pass "
            "numeric_only=True"
        )
    return aggregation_of(func, dtype, (expr,), order, options)


def result_type(func: str, dtype: DType) -> DType | None:
    """The type of the aggregate `func`; None: it has none for these values."""
    found = _result_type(func, dtype)
    is_count = func == "nunique" or (func in _WHOLE and dtype.kind is Kind.STRING)
    if found is None or not dtype.has_na or is_count:
        return found
    return dtypes.nullable(found)


def _result_type(func: str, dtype: DType) -> DType | None:  # noqa: PLR0911 - a table in words
    kind = dtype.kind
    if func in _WHOLE:
        return dtypes.INT
    if dtype == dtypes.INTERVAL and func in _SAME:
        return dtype
    if kind in dtypes.WITHOUT_ORDER:
        return dtype if func in {"first", "last"} else None
    if func in _SAME:
        return dtype
    if func in _TRUTH:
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
