"""The grammar of CSV files, as regular expressions.

Arrow's parser accepts malformed quoting and does not report line numbers. These expressions check
the text before Arrow parses it, and find the line of a row for an error message.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

_END: Final = r"(?:\r\n?|\n)"
LINE: Final = re.compile(rf"[^\r\n]*{_END}")


class Record(NamedTuple):
    """A row, a header or a blank line. A record spans several lines if a quoted field does."""

    start: int
    """The offset of the record in the text that was searched."""
    text: str
    """The record with its line ending. If the quoting is malformed, only its first line."""
    is_valid: bool

    @property
    def is_blank(self) -> bool:
        return self.text[0] in "\r\n"


@dataclass(frozen=True)
class Dialect:
    """The special characters of a CSV file. An empty string means that there is no such character.

    The methods take text that starts at a record, ends with a line ending, and has been passed
    through `with_literal_escapes`.
    """

    delimiter: str
    quote: str = '"'
    escape: str = ""
    """Makes a following quote, delimiter or escape literal. A quote can also be written twice."""
    comment: str = ""
    """The character that starts a comment line."""

    def with_literal_escapes(self, text: str) -> str:
        r"""Double each escape character that escapes nothing, as in `C:\temp`, to preserve it."""
        if not self.escape:
            return text
        special = _escaped(self.escape + self.quote + self.delimiter)
        pattern = f"{_escaped(self.escape)}[{special}]?"
        return re.sub(pattern, lambda found: found[0].ljust(2, self.escape), text)

    def is_plain(self, data: bytes) -> bool:
        """Return whether the UTF-8 `data` has only complete records that Arrow can parse as is."""
        if self.comment and self.comment.encode() in data:
            return False
        if not self.quote or self.quote.encode() not in data:
            return True
        if not self.escape and self.delimiter.isascii() and self._are_quotes_at_edges(data):
            return True
        # Arrow's regular expressions are much faster than Python's, but do not report positions.
        pattern = f"^(?:{self._record_pattern(padding='')})*$"
        # Matching bytes is four times as fast as matching characters.
        kind = pa.binary() if pattern.isascii() else pa.string()
        return bool(pc.match_substring_regex(pa.scalar(data, kind), pattern).as_py())

    def _are_quotes_at_edges(self, data: bytes) -> bool:
        """Return whether every quote starts a field, ends a field, or is doubled in between.

        This holds for most files, and is several times faster to check than the grammar.
        """
        codes = np.frombuffer(data, np.uint8)
        quotes = np.flatnonzero(codes == ord(self.quote))
        # The byte before the first one is taken to be the last one, which ends a line.
        outside = np.concatenate((codes[quotes[::2] - 1], codes[quotes[1::2] + 1]))
        edges = f"{self.delimiter}{self.quote}\r\n".encode()
        return len(quotes) % 2 == 0 and not outside.tobytes().translate(None, edges)

    def records(
        self, text: str, on_comment: Callable[[int], None] = lambda _: None
    ) -> Iterator[Record]:
        """Yield the records of `text`, and call `on_comment` with the offset of each comment."""
        start = 0
        while start < len(text):
            is_comment = bool(self.comment) and text[start] == self.comment
            valid = None if is_comment else self._record.match(text, start)
            found = valid or LINE.match(text, start)
            assert found is not None
            if is_comment:
                on_comment(start)
            else:
                yield Record(start, found[0], valid is not None)
            start = found.end()

    def width_at(self, text: str, start: int) -> int:
        """Return the number of fields of the record at offset `start`, or 0 if it is invalid."""
        record = self._record.match(text, start)
        return len(self.fields(record[0])) if record else 0

    def is_unfinished(self, text: str, start: int) -> bool:
        """Return whether `text` ends inside a quoted field of the record at the offset `start`."""
        field = f"{self._field_pattern(self._padding)}{_escaped(self.delimiter)}"
        pattern = f"(?:{field})*{self._padding}{self._open_quoted}"
        return re.compile(pattern).fullmatch(text, start) is not None

    def fields(self, record: str) -> list[str]:
        """Return the fields of a valid record, with their quotes but without spaces around them."""
        return [
            quoted or bare
            for quoted, bare in self._field.findall(record.rstrip("\r\n") + self.delimiter)
        ]

    def unpadded(self, record: str) -> str:
        """Remove the spaces around the quoted fields of a valid record."""
        if self.quote and (f" {self.quote}" in record or f"{self.quote} " in record):
            return self.delimiter.join(self.fields(record)) + "\n"
        return record

    def value(self, field: str) -> str:
        """Return the value of an element of `fields`."""
        if not self.escape and self.quote not in field:
            return field
        escapes = self._escape_sequence
        if self.quote and field.startswith(self.quote):
            field = field[1:-1]
            escapes.append(_escaped(self.quote * 2))
        return re.sub("|".join(escapes), lambda found: found[0][1], field) if escapes else field

    @cached_property
    def _record(self) -> re.Pattern[str]:
        return re.compile(self._record_pattern(self._padding))

    @cached_property
    def _field(self) -> re.Pattern[str]:
        quoted = f"{self._open_quoted}{_escaped(self.quote)}" if self.quote else "(?!)"
        either = f"{self._padding}({quoted}){self._padding}|({self._bare})"
        return re.compile(f"(?:{either}){_escaped(self.delimiter)}")

    # Each text matches the following patterns in only one way, so backtracking takes linear time.

    def _record_pattern(self, padding: str) -> str:
        field = self._field_pattern(padding)
        return f"{field}(?:{_escaped(self.delimiter)}{field})*{_END}"

    def _field_pattern(self, padding: str) -> str:
        if not self.quote:
            return self._bare
        return f"(?:{padding}{self._open_quoted}{_escaped(self.quote)}{padding}|{self._bare})"

    @property
    def _padding(self) -> str:
        return "" if self.delimiter == " " else " *"

    @property
    def _escape_sequence(self) -> list[str]:
        return [f"{_escaped(self.escape)}."] if self.escape else []

    @property
    def _open_quoted(self) -> str:
        """The pattern of a quoted field without its closing quote."""
        others = f"[^{_escaped(self.quote + self.escape)}]*"
        escapes = "|".join([_escaped(self.quote * 2), *self._escape_sequence])
        return f"{_escaped(self.quote)}{others}(?:(?:{escapes}){others})*"

    @property
    def _bare(self) -> str:
        """The pattern of an unquoted field, which can contain a quote but not start with one."""
        special = _escaped(f"{self.delimiter}{self.escape}\r\n")
        first = "|".join([f"[^{special}{_escaped(self.quote)} ]", *self._escape_sequence])
        rest = "".join(f"(?:{escape}[^{special}]*)*" for escape in self._escape_sequence)
        return f"{self._padding}(?:(?:{first})[^{special}]*{rest})?"


def _escaped(characters: str) -> str:
    """Escape characters for the regular expressions of both Python and Arrow."""
    return "".join(rf"\x{ord(one):02x}" if one.isascii() else one for one in characters)
