"""`astype`, and what a pandas or NumPy type is called here."""

from __future__ import annotations

import re
from typing import Any, Final

from accel_dask.client.columns.datetimes import local
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, retyped
from accel_dask.client.lowering.frequencies import floored
from accel_dask.client.lowering.operations import category_names, decoded, unless
from accel_dask.client.unsupported import refuse

_NULLABLE: Final = re.compile(r"U?Int\d+|Float\d+|boolean|string")
"""pandas' names of its own types, which differ from NumPy's in their first letter."""

_NARROW: Final = {"int8": "TINYINT", "int16": "SMALLINT", "int32": "INTEGER"}

# Texts that the engine's casts would change, and what the error says of them.
_OFFSET: Final = r":\d\d(\.\d+)? ?([+-]\d\d(:?\d\d)?|[Zz]|UTC)$"
_HAS_OFFSET: Final = "a time with an offset from UTC: write to_datetime(..., utc=True)"
_NANOSECONDS: Final = r":\d\d\.\d{6}\d*[1-9]"
_IS_CUT: Final = "a time with more digits than microseconds have: cut them off with .str[:26]"
_NO_INTEGER: Final = r"[^\d\s_+-]"
_IS_ROUNDED: Final = "a text that is not a whole number: use astype(float) first"


def astype(expr: Expr, dtype: Any) -> Expr:
    """`expr` converted as pandas' `astype(dtype)` converts it.

    Raises:
        UnsupportedOperation: that conversion is none of those that agree with pandas.
    """
    name = _name(dtype)
    if getattr(dtype, "categories", None) is not None or getattr(dtype, "ordered", None) is True:
        raise refuse(
            "astype to given or ordered categories",
            "map the values to numbers to compare or sort them, or convert after .compute()",
        )
    if name.lower() in {"category", "object"}:
        return decoded(expr) if name.lower() == "object" else expr
    found = _converted(expr, name.lower(), dtype)
    return retyped(found, _NULLABLE.fullmatch(name) is not None)


def _converted(expr: Expr, name: str, dtype: Any) -> Expr:
    expr = decoded(expr)
    kind = expr.dtype.kind
    if name.startswith("int") and not name.startswith("interval"):
        found = _to_int(expr)
        return call("cast", DType(Kind.INT, _NARROW[name]), found) if name in _NARROW else found
    if name.startswith("float"):
        found = _to_float(expr)
        is_short = name in {"float32", "float16"}
        return call("cast", DType(Kind.FLOAT, "FLOAT"), found) if is_short else found
    if name in {"str", "string"}:
        return _to_text(expr)
    if name.startswith("bool"):
        return _to_bool(expr)
    if name.startswith("datetime64") and "," in name:
        raise refuse(f"astype({dtype!r}), with a time zone,", "use dt.tz_localize or dt.tz_convert")
    if name.startswith("datetime64"):
        if kind is Kind.TIMESTAMP:
            return _in_unit(expr, name.partition("[")[2].rstrip("]"))
        if kind in {Kind.DATE, Kind.STRING}:
            return times_of(expr)
    raise refuse(f"astype({dtype!r}) of a {kind} column", "use int, float, str, bool or datetime64")


def times_of(expr: Expr) -> Expr:
    """Texts or days as timestamps."""
    if expr.dtype.kind is not Kind.STRING:
        return call("cast", dtypes.TIMESTAMP, expr)
    return unless(exact_times(expr, dtypes.TIMESTAMP), expr, _OFFSET, _HAS_OFFSET)


def exact_times(text: Expr, dtype: DType) -> Expr:
    """Texts as times of `dtype`, none of which is cut."""
    return unless(call("cast", dtype, text), text, _NANOSECONDS, _IS_CUT)


def _in_unit(expr: Expr, unit: str) -> Expr:
    """The timestamp `expr` without what is shorter than `unit`."""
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
            return unless(call("cast", dtypes.INT, expr), expr, _NO_INTEGER, _IS_ROUNDED)
        case Kind.FLOAT | Kind.DECIMAL:
            return call("truncated", dtypes.INT, expr)
        case kind:
            raise refuse(f"astype(int) of a {kind} column", "use dt. fields")


def _to_float(expr: Expr) -> Expr:
    if expr.dtype.kind is Kind.FLOAT and expr.dtype.sql == "DOUBLE":
        return expr
    if expr.dtype.kind in dtypes.NUMBERS | {Kind.STRING}:
        found = call("cast", dtypes.FLOAT, expr)
        # The text 'nan' is one, too.
        return call("nan_guarded", dtypes.FLOAT, found) if expr.dtype.kind is Kind.STRING else found
    raise refuse(f"astype(float) of a {expr.dtype.kind} column", "use dt. fields")


def _to_text(expr: Expr) -> Expr:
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
            raise refuse(f"astype(str) of a {kind} column", "convert what is in it")
        case kind:
            raise refuse(
                f"astype(str) of a {kind} column", "use dt.strftime, or round and int first"
            )


def _to_bool(expr: Expr) -> Expr:
    match expr.dtype.kind:
        case Kind.BOOL:
            return expr
        case Kind.INT | Kind.FLOAT | Kind.DECIMAL:
            # Missing numbers are not 0, so they are true.
            return call("ne", dtypes.BOOL, expr, Literal(dtypes.INT, 0))
        case kind:
            raise refuse(f"astype(bool) of a {kind} column", "write a comparison")
