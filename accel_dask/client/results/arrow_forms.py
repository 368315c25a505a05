"""Converts results to Arrow tables, and restores their categories, durations and time zones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from accel_dask.client.lowering.dtypes import DType, Kind


def as_narwhals(table: pa.Table) -> Any:
    """Wrap `table` in the object that narwhals expects from `__narwhals_dataframe__`."""
    import narwhals as nw

    return nw.from_native(table, eager_only=True)._compliant_frame


def as_arrow(table: pa.Table, dtypes: Sequence[DType]) -> pa.Table:
    """Convert the columns of a fetched table to the Arrow types that match `dtypes`."""
    for index, dtype in enumerate(dtypes):
        column = _shown(table.column(index), dtype)
        if column is not table.column(index):
            table = table.set_column(index, table.column_names[index], column)
    return table


def _shown(column: pa.ChunkedArray, dtype: DType) -> pa.ChunkedArray:
    if dtype.kind is Kind.CATEGORY:
        return _labelled(column, dtype)
    if dtype.kind is Kind.DURATION:
        return column.cast(pa.int64()).cast(pa.duration(dtype.unit))
    if dtype.kind is Kind.TIMESTAMPTZ and dtype.zone != "UTC":
        return column.cast(pa.timestamp(column.type.unit, tz=dtype.zone))
    return column


def _labelled(column: pa.ChunkedArray, dtype: DType) -> pa.ChunkedArray:
    """Convert category codes to a dictionary array. Interval labels become strings."""
    labels = list(dtype.categories)
    if any(not isinstance(label, str | int | float) for label in labels):
        labels = [str(label) for label in labels]
    dictionary = pa.array(labels)
    codes = column.combine_chunks().cast(pa.int32())
    if isinstance(codes, pa.ChunkedArray):
        codes = codes.chunk(0) if codes.num_chunks else pa.array([], pa.int32())
    labelled = pa.DictionaryArray.from_arrays(codes, dictionary, ordered=dtype.is_ordered)
    return pa.chunked_array([labelled])
