"""Replacement of column values, by condition or by lookup."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, literal, retyped
from accel_dask.client.lowering.nodes import described
from accel_dask.client.lowering.view import Item, common_rows, not_aligned
from accel_dask.client.unsupported import refuse
from accel_dask.errors import UnsupportedOperation


def chosen(series: Series, cond: Any, other: Any, *, keep: bool, is_strict: bool = False) -> Series:
    """Implement `Series.where` and `Series.mask`, which replace some values with `other`.

    Args:
        keep: If true, replace the values where `cond` is false, as `where` does. Otherwise replace
            the values where `cond` is true, as `mask` does.
        is_strict: Whether `pd.NA` in `cond` counts as false.
    """
    cond = cond(series) if callable(cond) and not isinstance(cond, Lazy) else cond
    if not isinstance(cond, Series):
        if isinstance(cond, Lazy):
            cond._sql_view("where/mask")
        raise refuse(
            "Calling where() or mask() with a condition that is not a lazy series",
            "Pass a comparison of columns, such as df.a > 0.",
        )
    condition, rows = series._operand(cond, "where/mask")
    if condition.dtype.kind is not Kind.BOOL:
        raise refuse(
            f"Calling where() or mask() with {described(condition)} as the condition",
            "Pass a boolean condition, such as df.a > 0.",
        )
    otherwise, other_rows = series._operand(other, "where/mask")
    if other_rows is not series._view.rows:
        met = common_rows(rows, other_rows, otherwise)
        if met is None:
            raise not_aligned("where/mask")
        rows = met
    mine = series._expr
    otherwise = _like(otherwise, mine)
    dtype = operations.common(mine, otherwise)
    mine, otherwise = (operations.converted(one, dtype) for one in (mine, otherwise))
    if condition.dtype.has_na and not keep and not is_strict:
        condition, keep = operations.inverse(condition), True
    first, second = (mine, otherwise) if keep else (otherwise, mine)
    result = call("case", dtype, condition, first, second)
    return series._like(replace(series._view, rows=rows, columns=(Item(series.name, result),)))


def replaced(series: Series, to_replace: Any, value: Any) -> Series:
    """Implement `Series.replace`. `to_replace` is a value, a list or a dict of replacements."""
    pairs = _pairs(to_replace, value)
    result = series
    for old, new in reversed(pairs):
        test = series.isna() if dtypes.plain(old) is None else series == old
        result = result._put(test, new)
    return result


def mapped(series: Series, arg: Any) -> Series:
    """Implement `Series.map`: replace each value with its entry in the dict or Series `arg`."""
    if isinstance(arg, Lazy):
        raise refuse("Calling map() with a lazy series", _instead_of_map(series, arg))
    default = _default_value(arg)
    if hasattr(arg, "iloc") and hasattr(arg, "items"):
        if not arg.index.is_unique:
            raise ValueError(
                "The Series passed to map has duplicate labels. Its index must be unique."
            )
        arg = dict(arg.items())
    if not isinstance(arg, Mapping):
        raise refuse(
            "Calling map() with a function",
            "If the column has few distinct values, pass a dict such as {value: "
            "function(value) for value in column.dropna().unique()}. Otherwise use where(), "
            "mask(), case_when(), .str or .dt.",
        )
    if not arg and default.value is None:
        return series._with(Literal(dtypes.NULL, None))
    dtype = operations.common(*(literal(value) for value in arg.values()), default)
    keys_of: dict[Any, list[Any]] = {}  # Grouping keys by value shortens the SQL.
    operands: list[Expr] = []
    for key, value in arg.items():
        if dtypes.plain(key) is None:
            operands += (series.isna()._expr, operations.converted(literal(value), dtype))
        else:
            keys_of.setdefault(dtypes.plain(value), []).append(key)
    for value, keys in keys_of.items():
        test = operations.is_in(series._expr, keys)
        operands += (test, operations.converted(literal(value), dtype))
    made = call("case", dtype, *operands, operations.converted(default, dtype))
    has_na = series._expr.dtype.has_na and dtype.kind is not Kind.STRING
    return series._with(retyped(made, has_na))


def _instead_of_map(series: Series, other: Lazy) -> str:
    """Suggest an alternative to `Series.map(other)`, which is unsupported if `other` is lazy."""
    fetch_first = "If the mapping is small, you can fetch it first instead: map(other.compute())."
    if len(other._view.index) != 1:
        return (
            "Use merge() with a frame that has the keys and the new values as columns. "
            f"{fetch_first}"
        )
    level = other._view.index[0].label
    keys = (
        f"on={level!r}" if series.name == level else f"left_on={series.name!r}, right_on={level!r}"
    )
    return f"Use df.merge(other.reset_index(), how='left', {keys}). {fetch_first}"


def filled(expr: Expr, value: Expr) -> Expr:
    if not (expr.may_null or expr.may_nan):
        return expr
    value = _like(value, expr)
    dtype = operations.common(expr, value)
    return call(
        "coalesce", dtype, operations.converted(expr, dtype), operations.converted(value, dtype)
    )


def _like(value: Expr, column: Expr) -> Expr:
    """Convert `value` to the type of `column`, if it is a suitable literal or both are strings."""
    if column.dtype.kind is value.dtype.kind is Kind.STRING and not isinstance(value, Literal):
        return retyped(value, column.dtype.has_na)
    if not isinstance(value, Literal) or value.value is None:
        return value
    if column.dtype.kind is Kind.CATEGORY:
        return operations.code_of(value, column.dtype)
    if column.dtype.is_time:
        return operations.time_literal(value, column.dtype)
    if column.dtype.kind is Kind.DECIMAL:
        return operations.as_decimal(value)
    is_integer = isinstance(value.value, float) and value.value.is_integer()
    if column.dtype.kind is Kind.INT and (is_integer or value.dtype.kind is Kind.INT):
        whole = int(value.value)
        keeps_type = column.dtype.has_na or not column.may_null
        if keeps_type and dtypes.fits(column.dtype, whole):
            return Literal(column.dtype, whole)
        return literal(whole)
    return value


def _default_value(mapping: Any) -> Literal:
    """Return the value that `Series.map` uses for keys that are not in `mapping`.

    Raises:
        UnsupportedOperation: If `mapping` has a custom `__missing__` method. Its result could
            depend on the key.
    """
    if isinstance(mapping, Counter):
        return literal(0)
    if isinstance(mapping, defaultdict) and mapping.default_factory is not None:
        return literal(mapping.default_factory())
    if hasattr(mapping, "__missing__") and not isinstance(mapping, defaultdict):
        raise refuse(
            "Calling map() with a dict that defines __missing__",
            "Pass a plain dict with an entry for each value that you want to map: map(dict(...)).",
        )
    return Literal(dtypes.NULL, None)


def _pairs(to_replace: Any, value: Any) -> list[tuple[Any, Any]]:
    if isinstance(to_replace, Mapping):
        if value is not None:
            raise refuse(
                "Calling replace() with both a dict and a value", "Put the new values in the dict."
            )
        return list(to_replace.items())
    if isinstance(to_replace, list | tuple):
        new = value if isinstance(value, list | tuple) else [value] * len(to_replace)
        if len(new) != len(to_replace):
            raise UnsupportedOperation(
                "In replace(), the lists to_replace and value must have the same length."
            )
        return list(zip(to_replace, new, strict=True))
    return [(to_replace, value)]
