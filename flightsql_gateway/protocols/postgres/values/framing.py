"""Joins encoded cells into rows in which each cell is preceded by its length.

DataRow messages, the tuples of binary COPY and the elements of binary arrays all have this layout.

The cost of joining depends on the number of pieces that are copied, and hardly on their size.
One call of Arrow's `take` copies the cells of variable size, and leaves a gap before each. All
fields between two such cells are then written into the gap as one NumPy record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import DTypeLike, NDArray

from accel_dask.errors import LimitExceeded
from flightsql_gateway.protocols.rows.cells import contiguous

_MAX_BYTES: Final = 2**31 - 1
"""The limit of the 32-bit lengths and offsets of PostgreSQL and Arrow."""


class Padded(NamedTuple):
    """A column of encoded cells that are stored in items of equal width."""

    items: NDArray[Any]
    """A contiguous array with one item per cell. A cell consists of the first bytes of its item."""
    sizes: NDArray[Any] | None = None
    """The size of each cell in bytes, or -1 for NULL. None if every cell fills its item."""

    def with_nulls_of(self, column: pa.Array) -> Padded:
        """Return the same cells, but with NULL wherever `column` is NULL."""
        if not column.null_count:
            return self
        sizes = self.items.itemsize if self.sizes is None else self.sizes
        return Padded(self.items, np.where(np.asarray(column.is_null()), -1, sizes))


Cells: TypeAlias = "Padded | pa.Array"
"""A column of encoded cells. An Arrow array must have the type `binary` or `string`."""


class _Pieces(NamedTuple):
    """One piece of each row: a prefix of fixed size, and then a cell of variable size."""

    prefixes: NDArray[Any]
    data: NDArray[np.uint8]
    """The bytes of the cells. Each cell is given by its item in `starts` and in `sizes`."""
    starts: NDArray[Any] | int
    sizes: NDArray[Any] | int


def cell_list(cells: Cells) -> list[bytes | None]:
    """Return the bytes of each cell, or None for NULL."""
    if not isinstance(cells, Padded):
        return list(cells.view(pa.binary()).to_pylist())
    items: list[bytes | None] = cells.items.view(f"V{cells.items.itemsize}").tolist()
    if cells.sizes is None:
        return items
    return [
        item[:size] if item and size >= 0 else None
        for item, size in zip(items, cells.sizes.tolist(), strict=True)
    ]


def records(count: int, *fields: NDArray[Any] | np.generic) -> NDArray[np.void]:
    """Return `count` items that each consist of the bytes of `fields`. A scalar is repeated."""
    items = _empty(count, [("", field.dtype) for field in fields])
    for name, field in zip(items.dtype.names or (), fields, strict=True):
        items[name] = field
    return items.view(f"V{items.itemsize}")


def with_lengths(columns: Sequence[Cells], head: bytes = b"") -> pa.Array:
    """Return a binary array with one value per row. The columns must not be empty.

    A value starts with `head`. Each cell follows, after its four-byte length (-1 for NULL).

    Raises:
        LimitExceeded: If the rows have 2 GiB or more.
    """
    count = len(columns[0].items if isinstance(columns[0], Padded) else columns[0])
    pieces = list(_pieces(columns, head, count))
    _, offsets, data = _with_gaps(pieces, count).buffers()
    starts = np.frombuffer(offsets, np.int32, count * len(pieces) + 1)
    for index, piece in enumerate(pieces):
        _write(data, starts[index : -1 : len(pieces)], piece.prefixes)
    return _binary(starts[:: len(pieces)].copy(), data)


def with_message_lengths(messages: pa.Array) -> memoryview:
    """Write each message's length after its type byte, in place, and return all the bytes."""
    _, offsets, data = messages.buffers()
    starts = np.frombuffer(offsets, np.int32, len(messages) + 1)
    _write(data, starts[:-1] + 1, (starts[1:] - starts[:-1] - 1).astype(">i4"))
    return contiguous(messages)


def _pieces(columns: Sequence[Cells], head: bytes, count: int) -> Iterator[_Pieces]:
    """Yield the pieces of the rows, from left to right. A cell of variable size ends a piece."""
    fields: list[NDArray[Any] | np.generic] = [np.void(head)] if head else []
    for cells in columns:
        if not isinstance(cells, Padded):
            offsets = np.frombuffer(cells.buffers()[1], np.int32, count + 1, cells.offset * 4)
            data = np.frombuffer(cells.buffers()[2] or b"", np.uint8)[offsets[0] : offsets[-1]]
            starts, sizes = offsets[:-1] - offsets[0], offsets[1:] - offsets[:-1]
            if cells.null_count:  # Arrow allows a NULL to occupy bytes.
                sizes[np.asarray(cells.is_null())] = -1
        elif cells.sizes is not None:
            data, sizes = cells.items.view(np.uint8), cells.sizes
            starts = np.arange(count, dtype=np.int32) * cells.items.itemsize
        else:
            fields += [np.void(cells.items.itemsize.to_bytes(4)), cells.items]
            continue
        lengths = sizes.astype(">i4")
        prefixes = records(count, *fields, lengths) if fields else lengths
        yield _Pieces(prefixes, data, starts, np.maximum(sizes, 0))
        fields = []
    if fields:
        yield _Pieces(records(count, *fields), np.empty(0, np.uint8), 0, 0)


def _with_gaps(pieces: Sequence[_Pieces], count: int) -> pa.Array:
    """Return the pieces of all rows in order. Their prefixes still contain arbitrary bytes.

    Each cell is copied together with as many of the preceding bytes as its prefix needs.
    """
    if (total := sum(2 * piece.prefixes.nbytes + len(piece.data) for piece in pieces)) > _MAX_BYTES:
        raise LimitExceeded(
            f"Encoding a part of the result in PostgreSQL's format needs {total:,} bytes, which "
            f"exceeds the limit of {_MAX_BYTES:,} bytes. Select fewer or shorter values."
        )
    base = max(piece.prefixes.itemsize for piece in pieces)
    values = _empty(base + sum(len(piece.data) for piece in pieces), np.uint8)
    values[:base] = 0
    bounds = _empty(2 * len(pieces) * count, np.int32).reshape(count, -1, 2)
    for index, (prefixes, data, starts, sizes) in enumerate(pieces):
        values[base : base + len(data)] = data
        bounds[:, index, 0] = starts + (base - prefixes.itemsize)
        bounds[:, index, 1] = starts + base + sizes
        base += len(data)
    # Only the even positions of this array are valid values. `take` does not read the others.
    source = _binary(bounds.ravel(), values)
    return pc.take(source, np.arange(0, bounds.size, 2, dtype=np.int32), boundscheck=False)


def _write(data: pa.Buffer, positions: NDArray[np.int32], items: NDArray[Any]) -> None:
    """Write each of `items` into `data`, at the corresponding byte position."""
    size = len(data) - items.itemsize + 1
    np.ndarray((size,), items.dtype, data, strides=(1,))[positions.astype(np.intp)] = items


def _empty(count: int, kind: DTypeLike) -> NDArray[Any]:
    """Allocate an array from Arrow's memory pool.

    NumPy's allocator would return the memory to the kernel after each batch. The resulting page
    faults would cost as much as the joining itself.
    """
    kind = np.dtype(kind)
    return np.frombuffer(pa.allocate_buffer(count * kind.itemsize), kind)


def _binary(offsets: NDArray[np.int32], data: object) -> pa.Array:
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.binary(), len(offsets) - 1, buffers)
