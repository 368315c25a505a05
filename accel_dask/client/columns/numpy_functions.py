"""NumPy ufuncs on lazy columns and frames, such as `np.log(df.amount)`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import call, clean
from accel_dask.client.lowering.nodes import described
from accel_dask.client.unsupported import refuse

if TYPE_CHECKING:
    from accel_dask.client.frames.series import Series

_FLOAT_UFUNCS: Final = {
    "log": "log", "log2": "log", "log10": "log", "log1p": "log", "sqrt": "sqrt", "exp": "exp",
}  # fmt: skip
"""Maps each NumPy ufunc that returns floats to the name of the equivalent operation."""
_INTEGER_UFUNCS: Final = frozenset(["floor", "ceil", "sign"])
"""The ufuncs that return integers for integer input."""
_METHODS: Final = {"absolute": "abs", "negative": "__neg__", "invert": "__invert__",
                   "isnan": "isna"}  # fmt: skip
_ADVICE: Final = {
    "maximum": "Use column.clip(lower=value), or a.where(a > b, b) for two columns.",
    "minimum": "Use column.clip(upper=value), or a.where(a < b, b) for two columns.",
}


def is_supported(name: str) -> bool:
    """Return whether the NumPy ufunc `name` can be applied to a lazy column."""
    return name in _FLOAT_UFUNCS or name in _INTEGER_UFUNCS or name in _METHODS


def numeric(column: Series, name: str) -> Series:
    """Apply the NumPy ufunc `name` to each value.

    Raises:
        UnsupportedOperation: If the ufunc is not implemented or the column is not numeric.
    """
    if not is_supported(name):
        supported = ", ".join(sorted({"abs", *_FLOAT_UFUNCS, *_INTEGER_UFUNCS}))
        others = (
            f"The supported NumPy functions are {supported}. For other functions, use "
            "arithmetic operators or call .compute() first."
        )
        raise refuse(f"Calling np.{name}() on a lazy column", _ADVICE.get(name, others))
    if name in _METHODS:
        result: Series = getattr(column, _METHODS[name])()
        return result
    expr = column._expr
    if expr.dtype.kind not in {Kind.INT, Kind.FLOAT, Kind.DECIMAL}:
        raise refuse(f"Calling np.{name}() on {described(expr)}", "Convert it with .astype(float).")
    if name in _FLOAT_UFUNCS:
        return column._with(call(_FLOAT_UFUNCS[name], dtypes.FLOAT, expr, options=(name,)))
    if expr.dtype.kind is not Kind.INT:
        return column._with(call("double_function", dtypes.FLOAT, clean(expr), options=(name,)))
    if name == "sign":
        sign = call("function", dtypes.INT, expr, options=(name,))
        return column._with(call("cast", expr.dtype, sign))
    return column
