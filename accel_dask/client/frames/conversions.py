"""`astype`, and the mapping from pandas and NumPy dtypes to SQL types."""

from __future__ import annotations

import re
from typing import Any, Final

from accel_dask.client.columns.datetimes import local
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, retyped
from accel_dask.client.lowering.frequencies import floored
from accel_dask.client.lowering.operations import category_names, decoded, fail_if_matches
from accel_dask.client.unsupported import refuse

_NULLABLE: Final = re.compile(r"U?Int\d+|Float\d+|boolean|string")
"""Matches the names of pandas' nullable dtypes, such as `Int64` (NumPy's is `int64`)."""

_NARROW: Final = {"int8": "TINYINT", "int16": "SMALLINT", "int32": "INTEGER"}

# Each pattern below detects strings that DuckDB would cast incorrectly. The constant after a
# pattern is the error message for those strings.
_OFFSET: Final = r":\d\d(\.\d+)? ?([+-]\d\d(:?\d\d)?|[Zz]|UTC)$"
_HAS_OFFSET: Final = (
    "The column contains a timestamp string with a UTC offset. Convert it with "
    "to_datetime(..., utc=True)."
)
_NANOSECONDS: Final = r":\d\d\.\d{6}\d*[1-9]"
_LOSES_PRECISION: Final = (
    "The column contains a timestamp string that is more precise than microseconds. Truncate "
    "the strings with .str[:26] first."
)
_NO_INTEGER: Final = r"[^\d\s_+-]"
_NOT_AN_INTEGER: Final = (
    "The column contains a string that is not an integer. Use astype(float) first."
)


def astype(expr: Expr, dtype: Any) -> Expr:
    """Convert `expr` as pandas' `astype(dtype)` does.

    Raises:
        UnsupportedOperation: If the conversion cannot match the result of pandas.
    """
    name = _name(dtype)
    if getattr(dtype, "categories", None) is not None or getattr(dtype, "ordered", None) is True:
        raise refuse(
            "Calling astype() with explicit or ordered categories",
            "To compare or sort the values in a custom order, map them to numbers. "
            "Alternatively, call .compute() first and convert the result in pandas.",
        )
    if name.lower() in {"category", "object"}:
        return decoded(expr) if name.lower() == "object" else expr
    result = _converted(expr, name.lower(), dtype)
    return retyped(result, _NULLABLE.fullmatch(name) is not None)


def _converted(expr: Expr, name: str, dtype: Any) -> Expr:
    expr = decoded(expr)
    kind = expr.dtype.kind
    if name.startswith("int") and not name.startswith("interval"):
        result = _to_int(expr)
        return call("cast", DType(Kind.INT, _NARROW[name]), result) if name in _NARROW else result
    if name.startswith("float"):
        result = _to_float(expr)
        is_short = name in {"float32", "float16"}
        return call("cast", DType(Kind.FLOAT, "FLOAT"), result) if is_short else result
    if name in {"str", "string"}:
        return _to_string(expr)
    if name.startswith("bool"):
        return _to_bool(expr)
    if name.startswith("datetime64") and "," in name:
        raise refuse(
            f"Calling astype({dtype!r}) with a time zone", "Use dt.tz_localize or dt.tz_convert."
        )
    if name.startswith("datetime64"):
        if kind is Kind.TIMESTAMP:
            return _in_unit(expr, name.partition("[")[2].rstrip("]"))
        if kind in {Kind.DATE, Kind.STRING}:
            return times_of(expr)
    raise refuse(
        f"Calling astype({dtype!r}) on a column of type {kind}",
        "Use int, float, str or bool. Only strings, dates and timestamps without a time zone can "
        "be converted to datetime64.",
    )


def times_of(expr: Expr) -> Expr:
    """Convert strings or dates to timestamps."""
    if expr.dtype.kind is not Kind.STRING:
        return call("cast", dtypes.TIMESTAMP, expr)
    return fail_if_matches(exact_times(expr, dtypes.TIMESTAMP), expr, _OFFSET, _HAS_OFFSET)


def exact_times(text: Expr, dtype: DType) -> Expr:
    """Convert the string expression `text` to timestamps of type `dtype`.

    The query fails if a string has more than microsecond precision.
    """
    return fail_if_matches(call("cast", dtype, text), text, _NANOSECONDS, _LOSES_PRECISION)


def _in_unit(expr: Expr, unit: str) -> Expr:
    """Truncate the timestamp `expr` to `unit`."""
    if unit in {"s", "ms"}:
        return floored(local(expr), unit)
    return local(expr) if unit == "us" else expr


def _name(dtype: Any) -> str:
    name = dtype if isinstance(dtype, str) else getattr(dtype, "__name__", str(dtype))
    return str(name)


def _to_int(expr: Expr) -> Expr:
    match expr.dtype.kind:
        case Kind.INT if expr.dtype.sql == "BIGINT":
            return expr
        case Kind.INT | Kind.BOOL:
            return call("cast", dtypes.INT, expr)
        case Kind.STRING:
            return fail_if_matches(
                call("cast", dtypes.INT, expr), expr, _NO_INTEGER, _NOT_AN_INTEGER
            )
        case Kind.FLOAT | Kind.DECIMAL:
            return call("truncated", dtypes.INT, expr)
        case kind:
            raise refuse(
                f"Calling astype(int) on a column of type {kind}",
                "For timestamps and durations, use an attribute of .dt, such as .dt.year or "
                ".dt.days.",
            )


def _to_float(expr: Expr) -> Expr:
    if expr.dtype.kind is Kind.FLOAT and expr.dtype.sql == "DOUBLE":
        return expr
    if expr.dtype.kind in dtypes.NUMBERS | {Kind.STRING}:
        result = call("cast", dtypes.FLOAT, expr)
        # The string 'nan' converts to NaN.
        return (
            call("nan_guarded", dtypes.FLOAT, result) if expr.dtype.kind is Kind.STRING else result
        )
    raise refuse(
        f"Calling astype(float) on a column of type {expr.dtype.kind}",
        "For timestamps and durations, use an attribute of .dt, such as .dt.year or .dt.days.",
    )


def _to_string(expr: Expr) -> Expr:
    match expr.dtype.kind:
        case Kind.STRING:
            return expr
        case Kind.INT:
            return call("cast", dtypes.STRING, expr)
        case Kind.BOOL:
            return call("bool_text", dtypes.STRING, expr)
        case Kind.CATEGORY:
            return category_names(expr)
        case kind if kind in dtypes.WITHOUT_ORDER:
            raise refuse(
                f"Calling astype(str) on a column of type {kind}",
                "Select a single field or element of the column, and convert that instead.",
            )
        case kind:
            raise refuse(
                f"Calling astype(str) on a column of type {kind}",
                "For timestamps, use dt.strftime(). For numbers, round them and convert them "
                "to int first.",
            )


def _to_bool(expr: Expr) -> Expr:
    match expr.dtype.kind:
        case Kind.BOOL:
            return expr
        case Kind.INT | Kind.FLOAT | Kind.DECIMAL:
            # NaN is not 0, so missing numbers convert to True.
            return call("ne", dtypes.BOOL, expr, Literal(dtypes.INT, 0))
        case kind:
            raise refuse(
                f"Calling astype(bool) on a column of type {kind}",
                "Use a comparison that gives booleans, such as column != 0.",
            )
