"""Encodes Arrow record batches as the messages of `COPY ... TO STDOUT`.

As in PostgreSQL, each CopyData message contains exactly one row. Several drivers rely on this.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.syntax.tree import CopyOptions
from accel_dask.sql.frontends.postgres.types import Field
from flightsql_gateway.protocols.postgres.messages import message
from flightsql_gateway.protocols.postgres.values.data_rows import conformed, data_rows
from flightsql_gateway.protocols.postgres.values.text_format import text_cells
from flightsql_gateway.protocols.rows.cells import contiguous, joined

_BINARY_HEADER: Final = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_BINARY_TRAILER: Final = b"\xff\xff"
_ESCAPES: Final = dict(zip("\\\b\f\n\r\t\v", "\\bfnrtv", strict=True))
"""Maps each special character to the letter of its escape sequence, such as `n` for a newline.

The backslash itself must be escaped before the other characters.
"""


class CopyEncoder:
    """Encodes one result. Call `start`, then `rows` for each batch, and then `end`."""

    def __init__(self, options: CopyOptions, columns: Sequence[Field], zone: str) -> None:
        """Create an encoder that shows each timestamptz in the time zone `zone`.

        Raises:
            InvalidQuery: If FORCE_QUOTE names a column that the result does not have.
        """
        self._options, self._zone = options, zone
        self._is_binary = options.format == "binary"
        self._columns = [column._replace(is_binary=self._is_binary) for column in columns]
        self._unsent_header = _BINARY_HEADER if self._is_binary else b""
        """PostgreSQL sends the binary header in the same message as the first row."""
        names = [column.name for column in columns]
        if unknown := set(options.force_quote or ()) - set(names):
            raise State.UNDEFINED_COLUMN.error(
                f'The FORCE_QUOTE column "{min(unknown)}" does not exist.'
            )
        self._always_quoted = frozenset(
            range(len(names))
            if options.force_quote is None
            else map(names.index, options.force_quote)
        )

    def start(self) -> bytes:
        """Return CopyOutResponse, and the line of column names if HEADER was given."""
        count, code = len(self._columns), self._is_binary
        response = message(b"H", code.to_bytes(1), count.to_bytes(2), code.to_bytes(2) * count)
        if not self._options.has_header:
            return response
        names = [pa.array([column.name]) for column in self._columns]
        return response + self._lines(names, frozenset())

    def rows(self, batch: pa.RecordBatch) -> bytes | memoryview:
        """Return one CopyData message for each row of `batch`. The batch must not be empty.

        Raises:
            UnsupportedQuery: If a value cannot be converted to the declared type of its column.
        """
        if not self._is_binary:
            cells = [
                text_cells(conformed(values, column), column.type, self._zone)
                for values, column in zip(batch.columns, self._columns, strict=True)
            ]
            return self._lines(cells, self._always_quoted)
        # A tuple of the binary format has the same layout as the body of a DataRow.
        data = data_rows(batch, self._columns, self._zone, b"d")
        header, self._unsent_header = self._unsent_header, b""
        if not header:
            return data
        return b"d" + (int.from_bytes(data[1:5]) + len(header)).to_bytes(4) + header + data[5:]

    def end(self) -> bytes:
        """Return the messages that mark the result as complete."""
        trailer = message(b"d", self._unsent_header, _BINARY_TRAILER) if self._is_binary else b""
        return trailer + message(b"c")

    def _lines(self, columns: Sequence[pa.Array], always_quoted: frozenset[int]) -> memoryview:
        options = self._options
        cells = (
            self._quoted(column, at in always_quoted)
            if options.format == "csv"
            else self._escaped(column)
            for at, column in enumerate(columns)
        )
        lines = pc.binary_join_element_wise(
            *cells, options.delimiter, null_handling="replace", null_replacement=options.null
        )
        rows = joined(b"d\0\0\0\0", lines, b"\n")
        data = contiguous(rows)
        starts = np.frombuffer(rows.buffers()[1], np.int32, len(rows) + 1)
        np.ndarray((len(data) - 3,), ">i4", data, strides=(1,))[starts[:-1] + 1] = (
            np.diff(starts) - 1
        )
        return data

    def _escaped(self, column: pa.Array) -> pa.Array:
        delimiter = self._options.delimiter
        for character in _present(column, [*_ESCAPES, delimiter]):
            escape = "\\" + _ESCAPES.get(character, character)
            column = pc.replace_substring(column, character, escape)
        return column

    def _quoted(self, column: pa.Array, is_forced: bool) -> pa.Array:
        options = self._options
        needs_quotes = column.is_valid() if is_forced else self._needs_quotes(column)
        if not needs_quotes.true_count:
            return column
        inside = column
        for character in _present(column, [options.escape, options.quote]):
            inside = pc.replace_substring(inside, character, options.escape + character)
        quoted = pc.binary_join_element_wise(options.quote, inside, options.quote, "")
        return pc.if_else(needs_quotes, quoted, column)

    def _needs_quotes(self, column: pa.Array) -> pa.Array:
        options = self._options
        found = pc.equal(column, options.null)
        if len(self._columns) == 1:  # A line with only this value would end the data.
            found = pc.or_(found, pc.equal(column, "\\."))
        for character in _present(column, [options.delimiter, options.quote, "\n", "\r"]):
            found = pc.or_(found, pc.match_substring(column, character))
        return found


def _present(column: pa.Array, characters: Sequence[str]) -> list[str]:
    """Return those of `characters` that might occur in `column`, in order and without repeats.

    Most columns contain none of them. Searching the column's whole buffer once is much faster than
    searching each value.
    """
    data = bytes(contiguous(column)) if column.null_count < len(column) else b""
    return [character for character in dict.fromkeys(characters) if ord(character) in data]
