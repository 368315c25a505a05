"""Helpers that build binary columns from numbers, measure them, and join them into rows."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

_SLICE_BYTES: Final = 1 << 20
_MIN_CELL_BYTES: Final = 4
_SMALL_ROWS: Final = 128
_INTEGERS: Final = frozenset(kind.id for kind in (pa.int8(), pa.int16(), pa.int32(), pa.int64()))
_STRING: Final = pa.string().id
_DECIMAL: Final = pa.decimal128(1).id
_DATE: Final = pa.date32().id
_EPOCH_DAY: Final = dt.date(1970, 1, 1).toordinal()


def is_small(batch: pa.RecordBatch) -> bool:
    """Return whether `batch` is so small that plain Python encodes it faster than Arrow.

    Arrow's compute functions have a high fixed cost per call.
    """
    return len(batch) <= _SMALL_ROWS


def python_text(column: pa.Array) -> list[bytes | None] | None:
    """Format each value of `column` as text in Python.

    Return None if the column's type or one of its values needs protocol-specific formatting.
    """
    kind = column.type
    if kind.id == _DATE:  # Arrow converts numbers to Python ten times faster than dates.
        try:
            return list(map(_date, column.view(pa.int32()).to_pylist()))
        except ValueError, OverflowError:
            return None
    if kind.id == _STRING:
        return [None if value is None else value.encode() for value in column.to_pylist()]
    if kind.id in _INTEGERS:
        return [None if value is None else b"%d" % value for value in column.to_pylist()]
    if kind.id == _DECIMAL and kind.scale >= 0:
        return [None if value is None else f"{value:f}".encode() for value in column.to_pylist()]
    return None


@lru_cache(maxsize=4096)
def _date(days: int | None) -> bytes | None:
    return None if days is None else str(dt.date.fromordinal(days + _EPOCH_DAY)).encode()


def slices(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Split `batch` into slices of about 1 MiB.

    The caller can then encode each slice only when the client is ready for it.
    """
    # A Boolean or a NULL takes almost no space in Arrow, but several bytes when it is encoded.
    least = _MIN_CELL_BYTES * batch.num_rows * batch.num_columns
    # The size of the buffers is an upper bound for `nbytes`, and much cheaper to compute.
    if batch.num_rows and max(batch.get_total_buffer_size(), least) <= _SLICE_BYTES:
        yield batch
        return
    step = max(1, batch.num_rows * _SLICE_BYTES // max(batch.nbytes, least, 1))
    for start in range(0, batch.num_rows, step):
        yield batch.slice(start, step)


def packed(values: NDArray[Any], nulls_of: pa.Array | None = None) -> pa.Array:
    """Convert a NumPy array to an Arrow binary column that contains the array's raw bytes.

    Each item of a one-dimensional array becomes one value. Each row of a two-dimensional array
    becomes one value. The dtype determines the width and byte order. The result is NULL wherever
    the column `nulls_of` is NULL.
    """
    width = values.itemsize * (values.shape[1] if values.ndim == 2 else 1)
    offsets = np.arange(len(values) + 1, dtype=np.int32) * width
    valid = None if nulls_of is None or not nulls_of.null_count else nulls_of.is_valid()
    cells = pa.Array.from_buffers(
        pa.binary(), len(values), [None, pa.py_buffer(offsets), pa.py_buffer(values.tobytes())]
    )
    return cells if valid is None else pc.if_else(valid, cells, None)


def lengths(cells: pa.Array, null: int = -1) -> NDArray[np.int32]:
    """Return the length of each cell in bytes. The length of a NULL cell is given by `null`."""
    return np.asarray(pc.binary_length(cells).fill_null(null), dtype=np.int32)


def joined(*parts: pa.Array | bytes) -> pa.Array:
    """Concatenate `parts` row by row, skipping NULLs. At least one part must be a column."""
    columns = [part if isinstance(part, bytes) else part.cast(pa.binary()) for part in parts]
    return pc.binary_join_element_wise(*columns, b"", null_handling="replace")


def contiguous(rows: pa.Array) -> memoryview:
    """Return all values of a binary column as one block of bytes. No data is copied."""
    _, offsets, data = rows.buffers()
    ends = np.frombuffer(offsets, np.int32, len(rows) + 1, rows.offset * 4)
    return memoryview(data).cast("B")[ends[0] : ends[-1]]
