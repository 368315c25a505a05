"""Values of a column replaced by others: where a condition holds, or looked up."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from accel_dask.client.frames.finished import answered
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, literal, retyped
from accel_dask.client.lowering.nodes import described
from accel_dask.client.lowering.view import Item, meeting, not_aligned
from accel_dask.client.unsupported import refuse
from accel_dask.errors import UnsupportedOperation


def chosen(series: Series, cond: Any, other: Any, *, keep: bool, is_strict: bool = False) -> Series:
    """The values of `series` where `cond` holds, else `other`; without `keep` the other way round.
    `is_strict`: what is `pd.NA` in `cond` does not hold."""
    cond = cond(series) if callable(cond) and not isinstance(cond, Lazy) else cond
    if not isinstance(cond, Series):
        if isinstance(cond, Lazy):
            cond._ready("where/mask")
        raise refuse("where/mask with a function or array", "pass a comparison of columns")
    condition, rows = series._operand(cond, "where/mask")
    if condition.dtype.kind is not Kind.BOOL:
        raise refuse(f"where/mask by {described(condition)}", "pass a comparison")
    otherwise, other_rows = series._operand(other, "where/mask")
    if other_rows is not series._view.rows:
        met = meeting(rows, other_rows, otherwise)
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
    made = call("case", dtype, condition, first, second)
    return series._like(replace(series._view, rows=rows, columns=(Item(series.name, made),)))


def replaced(series: Series, to_replace: Any, value: Any) -> Series:
    """Values replaced, by a dict or by a value (or values) and what replaces it."""
    pairs = _pairs(to_replace, value)
    found = series
    for old, new in reversed(pairs):
        test = series.isna() if dtypes.plain(old) is None else series == old
        found = found._put(test, new)
    return found


def mapped(series: Series, arg: Any) -> Any:
    """Values looked up in `arg`, a dict or a pandas series with them as its index."""
    if isinstance(arg, Lazy):
        raise refuse("map with what is not fetched", _instead_of_map(series, arg))
    default = _of_absent(arg)
    if hasattr(arg, "iloc") and hasattr(arg, "items"):
        if not arg.index.is_unique:
            raise ValueError("map with a series that has a label twice")
        arg = dict(arg.items())
    if callable(arg) and not isinstance(arg, Mapping):
        answer = answered(series, "map")
        if answer is not None:
            return answer.map(arg)
    if not isinstance(arg, Mapping):
        raise refuse(
            "map with a function",
            "map a dict, such as {one: function(one) for one in column.dropna().unique()} of few "
            "different values, or write where/mask/case_when, str. and dt.",
        )
    if not arg and default.value is None:
        return series._with(Literal(dtypes.NULL, None))
    dtype = operations.common(*(literal(value) for value in arg.values()), default)
    keys_of: dict[Any, list[Any]] = {}  # by value, which makes shorter SQL of many keys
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
    """How the values of `other`, by their labels, come beside those of `series`."""
    by_few = "or, if it has few labels, fetch it first: map(other.compute())"
    if len(other._view.index) != 1:
        return f"merge the frame that has both columns, {by_few}"
    level = other._view.index[0].label
    keys = (
        f"on={level!r}" if series.name == level else f"left_on={series.name!r}, right_on={level!r}"
    )
    return f"merge it: df.merge(other.reset_index(), how='left', {keys}), {by_few}"


def filled(expr: Expr, value: Expr) -> Expr:
    if not (expr.may_null or expr.may_nan):
        return expr
    value = _like(value, expr)
    dtype = operations.common(expr, value)
    return call(
        "coalesce", dtype, operations.converted(expr, dtype), operations.converted(value, dtype)
    )


def _like(value: Expr, beside: Expr) -> Expr:
    """A literal in the type of the column that it is put into."""
    if not isinstance(value, Literal) or value.value is None:
        return value
    if beside.dtype.kind is Kind.CATEGORY:
        return operations.code_of(value, beside.dtype)
    if beside.dtype.is_time:
        return operations.time_literal(value, beside.dtype)
    if beside.dtype.kind is Kind.DECIMAL:
        return operations.as_decimal(value)
    is_whole = isinstance(value.value, float) and value.value.is_integer()
    if beside.dtype.kind is Kind.INT and (is_whole or value.dtype.kind is Kind.INT):
        whole = int(value.value)
        is_kept = beside.dtype.has_na or not beside.may_null
        if is_kept and dtypes.holds(beside.dtype, whole):
            return Literal(beside.dtype, whole)
        return literal(whole)
    return value


def _of_absent(mapping: Any) -> Literal:
    """What a value that is not in `mapping` becomes.

    Raises:
        UnsupportedOperation: that depends on the value.
    """
    if isinstance(mapping, Counter):
        return literal(0)
    if isinstance(mapping, defaultdict) and mapping.default_factory is not None:
        return literal(mapping.default_factory())
    if hasattr(mapping, "__missing__") and not isinstance(mapping, defaultdict):
        raise refuse("map with a dict that computes values", "write them out: map(dict(...))")
    return Literal(dtypes.NULL, None)


def _pairs(to_replace: Any, value: Any) -> list[tuple[Any, Any]]:
    if isinstance(to_replace, Mapping):
        if value is not None:
            raise refuse("replace with both a dict and a value", "put the new values in the dict")
        return list(to_replace.items())
    if isinstance(to_replace, list | tuple):
        new = value if isinstance(value, list | tuple) else [value] * len(to_replace)
        if len(new) != len(to_replace):
            raise UnsupportedOperation("replace: the two lists are not equally long")
        return list(zip(to_replace, new, strict=True))
    return [(to_replace, value)]
