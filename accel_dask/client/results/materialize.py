"""Conversion of Arrow results to pandas, with the dtypes that pandas itself would produce."""

from __future__ import annotations

import math
from collections.abc import Hashable, Sequence
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Column, Expr
from accel_dask.client.lowering.nodes import Scan, Text
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.results.provenance import Provenance
from accel_dask.client.user_lines import warn
from accel_dask.errors import UnsupportedOperation

EXACT: Final = 2**53
"""A float can represent every integer up to this limit exactly."""
DIGITS: Final = 15
"""A decimal with at most this many digits can be converted to a float and back without loss."""
_POWERS: Final = 22
"""The highest power of ten that a float represents exactly."""
_DTYPES: Final = {
    Kind.BOOL: "bool",
    Kind.FLOAT: "float64",
    Kind.DECIMAL: "float64",
    Kind.STRING: "str",
    Kind.DATE: "datetime64[us]",
    Kind.TIMESTAMP: "datetime64[us]",
    Kind.DURATION: "timedelta64[us]",
    **dict.fromkeys([Kind.NULL, *dtypes.WITHOUT_ORDER], "object"),
}


def pandas_dtype(dtype: DType) -> Any:
    """Return the pandas dtype for the client type `dtype`, assuming that no value is missing."""
    import pandas as pd

    if dtype.has_na:
        return pd.api.types.pandas_dtype(dtypes.nullable_name(dtype))
    if dtype.kind is Kind.INT:
        return pd.api.types.pandas_dtype(dtypes.integer_name(dtype))
    if dtype.kind is Kind.CATEGORY:
        return pd.CategoricalDtype(list(dtype.categories), dtype.is_ordered)
    if dtype.sql == "FLOAT":
        return pd.api.types.pandas_dtype("float32")
    if dtype.kind is Kind.TIMESTAMPTZ:
        return pd.DatetimeTZDtype(dtype.unit, dtype.zone)
    if dtype.unit == "ns":
        return pd.api.types.pandas_dtype(_DTYPES[dtype.kind].replace("us", "ns"))
    return pd.api.types.pandas_dtype(_DTYPES[dtype.kind])


def expected_dtype(expr: Expr) -> Any:
    """Predict the pandas dtype of `expr` without running a query.

    Missing values change the dtype of integer and boolean columns. For a plain column, the
    statistics show whether values are missing. A computed column is assumed to have no missing
    values.
    """
    if isinstance(expr, Column) and isinstance(expr.source, Scan | Text):
        field = next(one for one in expr.source.fields if one.name == expr.name)
        is_other = field.dtype.kind in {Kind.INT, Kind.BOOL} and not field.dtype.has_na
        if field.has_missing and is_other:
            return pandas_dtype(dtypes.FLOAT if field.dtype.kind is Kind.INT else dtypes.NULL)
    return pandas_dtype(expr.dtype)


def scalar(value: Any, dtype: DType) -> Any:
    """Convert a value to the scalar type that a pandas reduction returns."""
    if value is None:
        return _missing(dtype)
    if isinstance(value, Decimal):
        if dtype.kind is Kind.INT:
            return _as_numpy(int(value))
        is_short = len(value.as_tuple().digits) <= DIGITS
        return value if dtype.is_exact and not is_short else _as_numpy(float(value))
    if dtype.kind is Kind.CATEGORY:
        return dtype.categories[value]
    if dtype == dtypes.INTERVAL:
        return pa.array([value], pa.month_day_nano_interval()).to_pandas()[0]
    if dtype.is_time or dtype.kind is Kind.DURATION:
        import pandas as pd

        if dtype.kind is Kind.DURATION:
            return pd.Timedelta(value, unit=dtype.unit)
        result = pd.Timestamp(value)
        return result.tz_convert(dtype.zone) if dtype.kind is Kind.TIMESTAMPTZ else result
    return _as_numpy(value)


def _as_numpy(value: Any) -> Any:
    """Convert a number to a NumPy scalar, which has methods such as `.round(2)`."""
    import numpy as np

    if isinstance(value, float):
        return np.float64(value)
    if isinstance(value, bool):
        return np.bool_(value)
    return np.int64(value) if isinstance(value, int) and abs(value) < 2**63 else value


def _missing(dtype: DType) -> Any:
    import pandas as pd

    if dtype.has_na:
        return pd.NA
    return pd.NaT if dtype.is_time or dtype.kind is Kind.DURATION else math.nan


def to_pandas(
    table: pa.Table,
    view: View,
    *,
    dtype_backend: str,
    is_series: bool,
    provenance: Provenance | None,
) -> Any:
    """Convert a result to a pandas frame or series with its index, labels and provenance."""
    import pandas as pd

    if dtype_backend not in {"numpy", "numpy_nullable", "pyarrow"}:
        raise UnsupportedOperation(
            f"dtype_backend={dtype_backend!r} is invalid. Use numpy, numpy_nullable or pyarrow."
        )
    columns = [
        _column(table.column(i), item.expr.dtype, dtype_backend)
        for i, item in enumerate(view.items)
    ]
    frame = pd.DataFrame(dict(enumerate(columns)), index=pd.RangeIndex(table.num_rows))
    result = _with_labels(frame, view)
    if view.finish is not None:
        result = view.finish.apply(result)
    elif is_series:
        result = result.iloc[:, 0]
        result.name = view.columns[0].label
    if provenance is not None and hasattr(result, "attrs"):
        result.attrs["accel"] = provenance.as_dict()
    return result


def _with_labels(frame: Any, view: View) -> Any:
    import pandas as pd

    count = len(view.index)
    labels = list(view.labels)
    if count:
        index_frame, frame = frame.iloc[:, :count], frame.iloc[:, count:]
        names = [item.label for item in view.index]
        if count == 1:
            frame.index = pd.Index(index_frame.iloc[:, 0].rename(names[0]))
        else:
            made = pd.MultiIndex.from_frame(index_frame, names=names)
            frame.index = _with_missing_keys(made, index_frame, view.index)
    frame.columns = labels_index(labels)
    return frame


def _with_missing_keys(index: Any, keys: Any, items: Sequence[Item]) -> Any:
    """Return a MultiIndex that stores missing group keys as pandas' `groupby` does.

    A MultiIndex normally marks a missing value with the code -1. Here, the missing value is instead
    added to the end of the level's values. `unstack` depends on this representation.
    """
    import pandas as pd

    levels, codes = list(index.levels), list(index.codes)
    for place, item in enumerate(items):
        is_missing = codes[place] < 0
        if item.is_group_key and is_missing.any():
            missing = pd.Index(keys.iloc[:, place][is_missing].iloc[:1])
            codes[place] = codes[place].astype("int64")
            codes[place][is_missing] = len(levels[place])
            levels[place] = levels[place].append(missing)
    return pd.MultiIndex(levels, codes, names=index.names, verify_integrity=False)


def labels_index(labels: Sequence[Hashable]) -> Any:
    """Return column labels as a pandas Index, or as a MultiIndex if they are all tuples."""
    import pandas as pd

    if labels and all(isinstance(label, tuple) for label in labels):
        return pd.MultiIndex.from_tuples(list(labels))
    return pd.Index(list(labels)) if labels else pd.RangeIndex(0)


def dtype_of(kind: pa.DataType, dtype: DType, backend: str) -> Any:
    """Return the pandas dtype for an empty column of the Arrow type `kind`."""
    return _column(pa.chunked_array([], kind), dtype, backend).dtype


def _column(column: pa.ChunkedArray, dtype: DType, backend: str) -> Any:
    import pandas as pd

    column = _typed(column, dtype)
    if dtype.kind is Kind.CATEGORY:
        return _categorical(column, dtype)
    if backend == "pyarrow":
        return pd.Series(column.to_pandas(types_mapper=pd.ArrowDtype))
    if dtype.is_split:
        missing = _missing(dtype)
        lists = [missing if parts is None else parts for parts in column.to_pylist()]
        return pd.Series(lists, dtype=object)
    if pa.types.is_decimal(column.type):
        if (dtype.is_exact or dtype.kind is Kind.INT) and not is_exact_as_float(column):
            # Keep them as Decimal objects, as pandas.read_parquet does.
            return pd.Series(column.to_pandas(), dtype=object)
        column = _nearest_floats(column)
    if backend == "numpy_nullable" or dtype.has_na:
        return pd.Series(_without_nan(column).to_pandas(types_mapper=_NULLABLE.get))
    if dtype.kind is Kind.STRING:
        return pd.Series(column.to_pandas(), dtype="str")
    if column.null_count and dtype.kind is Kind.INT:
        return _integers_with_missing(column)
    result = column.to_pandas()
    return result.dt.tz_convert(dtype.zone) if dtype.kind is Kind.TIMESTAMPTZ else result


def _typed(column: pa.ChunkedArray, dtype: DType) -> pa.ChunkedArray:
    """Cast the Arrow `column` so that pandas converts it to the equivalent of `dtype`."""
    kind = column.type
    if dtype.kind is Kind.DATE:
        return column.cast(pa.timestamp("us"))
    if pa.types.is_decimal(kind):
        return _as_int64(column) if dtype.kind is Kind.INT else column
    if dtype.kind is Kind.DURATION:
        return column.cast(pa.duration(dtype.unit))
    if dtype.kind is Kind.TIMESTAMPTZ:
        return column.cast(pa.timestamp(kind.unit, tz="UTC"))
    if dtype.kind is Kind.INT and dtype.sql in {"BIGINT", "INTEGER", "UINTEGER"}:
        # Some integers, such as timestamp fields, arrive wider than they are in pandas.
        return column.cast(pa.type_for_alias(dtypes.integer_name(dtype)))
    if dtype.kind is Kind.FLOAT and not pa.types.is_float32(kind):
        return column.cast(pa.float64())
    return column


def _nearest_floats(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Convert decimals to the nearest floats.

    Arrow's own cast is often off by one bit. For example, it turns 114.32 into 114.32000000000001
    (findings/pyarrow-decimals-become-other-floats.sh).
    """
    scale = column.type.scale
    bounds = pc.min_max(column).as_py()
    largest = max(abs(bounds["min"] or Decimal(0)), abs(bounds["max"] or Decimal(0)))
    is_small = largest < Decimal(EXACT).scaleb(-scale) and scale <= _POWERS
    if not (is_small and pa.types.is_decimal128(column.type)):
        return column.cast(pa.string()).cast(pa.float64())
    # Dividing two exact floats rounds only once.
    whole = pa.decimal128(column.type.precision, 0)
    digits = [
        pa.Array.from_buffers(whole, len(chunk), chunk.buffers(), offset=chunk.offset)
        for chunk in column.chunks
    ]
    numbers = pa.chunked_array(digits, whole).cast(pa.int64()).cast(pa.float64())
    return pc.divide(numbers, 10.0**scale)


def _without_nan(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Replace NaN with null, as pandas' nullable dtypes do."""
    if not pa.types.is_floating(column.type):
        return column
    return pc.if_else(pc.is_nan(column), pa.scalar(None, column.type), column)


def _as_int64(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Convert decimals of scale 0 to int64. If a value does not fit, leave the column unchanged."""
    bounds = pc.min_max(column).as_py()
    largest = max(abs(bounds["min"] or 0), abs(bounds["max"] or 0))
    return column.cast(pa.int64()) if largest < 2**63 else column


def is_exact_as_float(column: pa.ChunkedArray) -> bool:
    """Return whether all decimals in `column` keep their digits when converted to floats."""
    if column.type.precision <= DIGITS:
        return True
    bounds = pc.min_max(column).as_py()
    largest = max(abs(bounds["min"] or Decimal(0)), abs(bounds["max"] or Decimal(0)))
    return bool(largest < Decimal(10) ** (DIGITS - column.type.scale))


def _integers_with_missing(column: pa.ChunkedArray) -> Any:
    """Convert an integer column that has missing values to floats, as pandas does.

    If that would lose digits, warn and return a nullable integer column instead.
    """
    import pandas as pd

    bounds = pc.min_max(column).as_py()
    least, greatest = bounds["min"] or 0, bounds["max"] or 0
    if max(abs(least), abs(greatest)) <= EXACT:
        return column.cast(pa.float64()).to_pandas()
    warn(
        "An integer column with missing values is returned as Int64 instead of float64. It has "
        "values above 2**53, which float64 cannot represent exactly."
    )
    return pd.Series(column.to_pandas(types_mapper=_NULLABLE.get))


def _categorical(column: pa.ChunkedArray, dtype: DType) -> Any:
    import pandas as pd

    codes = column.fill_null(-1).to_pandas()
    categories = pd.Index(list(dtype.categories))
    result = pd.Categorical.from_codes(codes, categories=categories, ordered=dtype.is_ordered)
    return pd.Series(result)


class _Nullable(dict[pa.DataType, Any]):
    """A mapping from Arrow types to pandas' nullable dtypes. It imports pandas on first use."""

    def get(self, kind: pa.DataType, default: Any = None) -> Any:
        import pandas as pd

        names: Sequence[tuple[str, Any]] = (
            ("int8", pd.Int8Dtype()), ("int16", pd.Int16Dtype()), ("int32", pd.Int32Dtype()),
            ("int64", pd.Int64Dtype()), ("uint8", pd.UInt8Dtype()), ("uint16", pd.UInt16Dtype()),
            ("uint32", pd.UInt32Dtype()), ("uint64", pd.UInt64Dtype()),
            ("bool", pd.BooleanDtype()), ("double", pd.Float64Dtype()),
            ("float", pd.Float32Dtype()), ("string", pd.StringDtype()),
        )  # fmt: skip
        return dict(names).get(str(kind), default)


_NULLABLE: Final = _Nullable()
