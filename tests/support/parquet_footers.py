"""Rewrite the statistics in a Parquet footer, to imitate other writers."""

from __future__ import annotations

import io
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

Fields = dict[int, list[Any]]
"""A struct in Thrift's compact protocol: the type and the value of each field, by its id."""

MAX, MIN, NULL_COUNT, MAX_VALUE, MIN_VALUE, MAX_IS_EXACT, MIN_IS_EXACT = 1, 2, 3, 5, 6, 7, 8
"""The fields of Parquet's `Statistics`. Integers are in zigzag encoding."""
TRUE, FALSE, BYTE, BINARY, LIST, STRUCT = 1, 2, 3, 8, 9, 12
_NUM_ROWS: Final = 3
_ROW_GROUPS: Final = 4
_COLUMN_ORDERS: Final = 7


def rewrite_statistics(
    path: Path, change: Callable[[str, Fields], None], *, is_legacy: bool = False
) -> None:
    """Call `change` with the column name and the statistics of each column chunk.

    If `is_legacy` is true, also remove the column orders, which writers before 2018 omitted.
    """
    with _footer(path) as footer:
        for group in footer[_ROW_GROUPS][1][1]:
            for chunk in group[1][1][1]:
                metadata = chunk[3][1]
                if 12 in metadata:
                    change(metadata[3][1][1][0].decode(), metadata[12][1])
        if is_legacy:
            footer.pop(_COLUMN_ORDERS, None)


def rewrite_total_rows(path: Path, rows: int) -> None:
    """Change the file's total number of rows, but not the numbers of its row groups."""
    with _footer(path) as footer:
        footer[_NUM_ROWS][1] = 2 * rows


@contextmanager
def _footer(path: Path) -> Iterator[Fields]:
    data = path.read_bytes()
    start = len(data) - 8 - struct.unpack("<i", data[-8:-4])[0]
    footer = _read(io.BytesIO(data[start:]), STRUCT)
    yield footer
    written = _written(footer, STRUCT)
    path.write_bytes(data[:start] + written + struct.pack("<i", len(written)) + b"PAR1")


def _read(stream: io.BytesIO, kind: int) -> Any:
    if kind == STRUCT:
        fields: Fields = {}
        number = 0
        while head := stream.read(1)[0]:
            number = number + (head >> 4) if head >> 4 else _read_varint(stream) // 2
            fields[number] = [head & 15, _read(stream, head & 15)]
        return fields
    if kind == LIST:
        head = stream.read(1)[0]
        size = head >> 4 if head >> 4 < 15 else _read_varint(stream)
        return head & 15, [_read(stream, head & 15) for _ in range(size)]
    if kind in {BINARY, BYTE}:
        return stream.read(1 if kind == BYTE else _read_varint(stream))
    return None if kind in {TRUE, FALSE} else _read_varint(stream)


def _read_varint(stream: io.BytesIO) -> int:
    byte = stream.read(1)[0]
    return byte if byte < 128 else byte - 128 + 128 * _read_varint(stream)


def _written(value: Any, kind: int) -> bytes:
    if kind == STRUCT:
        fields = (
            bytes([of]) + _varint(2 * number) + _written(content, of)
            for number, (of, content) in sorted(value.items())
        )
        return b"".join(fields) + b"\0"
    if kind == LIST:
        of, items = value
        return bytes([0xF0 | of]) + _varint(len(items)) + b"".join(_written(i, of) for i in items)
    if kind in {BINARY, BYTE}:
        return bytes(value if kind == BYTE else _varint(len(value)) + value)
    return b"" if kind in {TRUE, FALSE} else _varint(value)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number % 128 + 128]) + _varint(number >> 7)
