"""Parses CSV files with Arrow, in blocks of complete records."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from accel_dask.connectors.files.csv_detection import Given, Layout, detect, offset_of_line
from accel_dask.connectors.files.csv_dialect import Dialect, Record
from accel_dask.connectors.files.text_files import (
    MAX_LINE_BYTES,
    Block,
    TextFile,
    TextSource,
)
from accel_dask.connectors.files.values import Rows, Values
from accel_dask.errors import ConfigError, NotAcceleratable
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import folded

_SAMPLE_CHARACTERS: Final = 16 * 1024
"""Detection gets at least this many characters. The first block usually has more."""
_HEAD_CHARACTERS: Final = 2 * 1024 * 1024
"""The header must end within this many characters. This limits the memory that detection uses."""
_CHARACTER_NAMES: Final = {
    "delimiter": {"tab": "\t", r"\t": "\t", "space": " "},
    "quote": {"none": ""},
    "escape": {"none": "", "backslash": "\\"},
    "comment": {"none": ""},
}
"""The options that name a character, each with the words that can stand for one."""
_MAX_QUOTED_LINES: Final = 1000
"""If more lines with quotes follow an unpaired quote, it is probably in a field such as 5"."""
_STAND_IN: Final = "\x1f"
"""Replaces a delimiter that is not ASCII, which Arrow does not support."""


class CsvSource(TextSource):
    """The CSV files at one path."""

    def __init__(self, dataset: Dataset) -> None:
        super().__init__(dataset)
        header, skip = self._option("header").lower(), self._option("skip")
        if header not in {"", "true", "false"}:
            raise self._invalid("header", "'true' or 'false'")
        if skip and not skip.isdecimal():
            raise self._invalid("skip", "a number of lines")
        characters = {
            name: self._character(name) for name in _CHARACTER_NAMES if self._option(name)
        }
        if characters.get("escape") == characters.get("quote", '"'):
            characters["escape"] = ""  # A quote that is written twice is always accepted.
        if "\\" in characters.values():
            characters.setdefault("escape", "")
        special = [one for one in {"quote": '"', **characters}.values() if one]
        if len(set(special)) < len(special):
            raise ConfigError(
                f"{dataset.dataset_id}: The options 'delimiter', 'quote', 'escape' and 'comment' "
                f"must be different characters, but are {special}."
            )
        self._given = Given(
            characters=characters,
            skip=int(skip) if skip else None,
            has_header=header == "true" if header else None,
            nulls=frozenset(["", *self._option("null_values").split(",")]),
        )

    def _character(self, option: str) -> str:
        text, named = self._option(option), _CHARACTER_NAMES[option]
        is_supported = text.isascii() or option == "delimiter"
        if text not in named and (len(text) != 1 or text in "\r\n\0" or not is_supported):
            noun = "character" if option == "delimiter" else "ASCII character"
            raise self._invalid(option, f"one {noun} or the word {next(iter(named))!r}")
        return named.get(text, text)

    def _invalid(self, option: str, expected: str) -> ConfigError:
        return ConfigError(
            f"{self.dataset.dataset_id}: The {option!r} option must be {expected}, not "
            f"{self._option(option)!r}."
        )

    def parse(self, file: TextFile) -> Iterator[Rows]:
        blocks = file.blocks()
        head, layout = self._detect(file, blocks)
        body = Block.of(1, head.encode()).after(offset_of_line(head, layout.skipped))
        file.report(_describe(layout))
        parser = _Parser(file, layout, self._names(layout, file), self._given)
        return parser.parse(itertools.chain([body], blocks))

    def _detect(self, file: TextFile, blocks: Iterator[Block]) -> tuple[str, Layout]:
        """Read the first blocks, and return their text and the layout that it suggests."""
        given = replace(self._given, columns=file.expected_columns)
        if file.path.lower().endswith((".tsv", ".tsv.gz")):
            given = replace(given, characters={"delimiter": "\t", **given.characters})
        head, layout = "", None
        for size in (_SAMPLE_CHARACTERS, _HEAD_CHARACTERS):
            while len(head) < size and (block := next(blocks, None)):
                head += block.text
            end = max(head.rfind(ending, 0, _HEAD_CHARACTERS) for ending in "\r\n") + 1
            layout = detect(head[:end], given)
            if layout and layout.width:
                return head, layout
        if layout:
            raise _quote_error(file, layout.skipped + 1)
        raise file.error(
            f"The first {_HEAD_CHARACTERS:,} characters of the file contain no complete header or "
            "row. Remove the file, or check the 'skip' and 'comment' options.",
            1,
        )

    def _names(self, layout: Layout, file: TextFile) -> list[str]:
        given = layout.header or [""] * layout.width
        if option := self._option("names"):
            given = [name.strip() for name in option.split(",")]
            if len(given) != layout.width:
                raise file.error(
                    f"The row has {counted(layout.width, 'field')}, but the option 'names' has "
                    f"{len(given)}. List one name for each field.",
                    layout.skipped + 1,
                )
        wanted = [name or f"column{number}" for number, name in enumerate(given, 1)]
        reserved = set(map(folded, wanted))
        names: dict[str, str] = {}
        for name in wanted:
            numbered = (f"{name}_{number}" for number in itertools.count(1))
            unique = name
            while folded(unique) in names or (unique != name and folded(unique) in reserved):
                unique = next(numbered)
            names[folded(unique)] = unique
        if renamed := [new for new, old in zip(names.values(), wanted, strict=True) if new != old]:
            file.report(
                f"Added a number to {counted(len(renamed), 'repeated column name')}, as in "
                f"{renamed[0]!r}. To choose the names, set the option 'names'."
            )
        return list(names.values())


def _describe(layout: Layout) -> str:
    """Return a notice that states the layout as the options that would select it."""
    dialect, line = layout.dialect, layout.skipped + 1
    delimiter = {"\t": "tab", " ": "space"}.get(dialect.delimiter, repr(dialect.delimiter))
    options = {
        "delimiter": delimiter,
        "quote": "" if dialect.quote == '"' else repr(dialect.quote) if dialect.quote else "none",
        "escape": "backslash" if dialect.escape == "\\" else dialect.escape,
        "comment": dialect.comment and repr(dialect.comment),
        "skip": layout.skipped,
        "header": "false" if layout.header is None else "true",
    }
    text = f"Read as CSV with {', '.join(f'{k}={v}' for k, v in options.items() if v)}."
    if layout.skipped:
        text += f" The text above line {line} is not loaded."
    if layout.width == 1:
        text += " There is only one column. If there should be more, set the option 'delimiter'."
    if layout.is_header_short:
        text += " The header has one field fewer than the rows, so check the column names."
    if not layout.is_header_certain and layout.header is None:
        text += f" If line {line} has the column names, set the option header=true."
    elif not layout.is_header_certain:
        text += f" If line {line} is a row of data, set the option header=false."
    return text


def _quote_error(file: TextFile, line: int) -> NotAcceleratable:
    return file.error(
        "A quoted field is not closed correctly. Inside a quoted field, write each quote "
        "character twice. If quotes are escaped with a backslash, set the option "
        "escape=backslash. If the file does not quote fields, set quote=none. Also check the "
        "option 'delimiter'.",
        line,
    )


class _Parser:
    """Parses the records of one file."""

    def __init__(self, file: TextFile, layout: Layout, names: Sequence[str], given: Given) -> None:
        self._file, self._layout, self._names = file, layout, names
        self._may_escape = "escape" not in given.characters
        """Whether the escape character can still become a backslash without changing a value."""
        self._is_comment_given = "comment" in given.characters
        self._convert_options = csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            null_values=list(given.nulls),
            strings_can_be_null=True,
            check_utf8=False,
        )

    @property
    def _dialect(self) -> Dialect:
        return self._layout.dialect

    def parse(self, blocks: Iterable[Block]) -> Iterator[Rows]:
        """Yield at least one batch. `blocks` starts with the header, or with the first row."""
        rest, has_header = Block.of(1, b""), self._layout.header is not None
        for block in blocks:
            rest = rest.followed_by(self._with_literal_escapes(block))
            if has_header:
                header = next(self._dialect.records(rest.text))
                rest, has_header = rest.after(len(header.text)), False
            rows, rest = self._take_or_escape(rest)
            yield rows
        if rest.data:
            yield self._take_or_escape(rest, is_last=True)[0]

    def _with_literal_escapes(self, block: Block) -> Block:
        if not self._dialect.escape:
            return block
        return replace(block, data=self._dialect.with_literal_escapes(block.text).encode())

    def _take_or_escape(self, block: Block, *, is_last: bool = False) -> tuple[Rows, Block]:
        """Call `_take`, and detect backslash escapes that first occur after the sample."""
        dialect = self._dialect
        try:
            rows, rest = self._take(block, is_last=is_last)
        except NotAcceleratable:
            if self._may_escape and not dialect.escape and f"\\{dialect.quote}" in block.text:
                self._layout = replace(self._layout, dialect=replace(dialect, escape="\\"))
                with suppress(NotAcceleratable):
                    taken = self._take(self._with_literal_escapes(block), is_last=is_last)
                    self._file.report("Quotes are escaped with a backslash (escape=backslash).")
                    return taken
            raise
        if self._may_escape and b"\\" in block.data:
            parsed = block.text.removesuffix(rest.text)
            sequences = (f"\\{one}" for one in ("\\", dialect.quote, dialect.delimiter))
            self._may_escape = not any(sequence in parsed for sequence in sequences)
        return rows, rest

    def _take(self, block: Block, *, is_last: bool) -> tuple[Rows, Block]:
        """Parse the complete records at the start of `block`, and return the remaining text too."""
        dialect, data = self._dialect, block.data
        end = 0 if is_last else _end_of_paired_quotes(data, dialect.quote.encode())
        if 0 < end < len(data) and dialect.is_plain(start := data[:end]):
            return self._rows(block, start), block.last(len(data) - end)
        if dialect.is_plain(data):
            return self._rows(block, data), block.last(0)
        text = block.text
        end, plain = len(text), []
        for record in dialect.records(text, partial(self._check_comment, block)):
            if not record.is_valid:
                end = record.start
                is_long = len(text) - end > MAX_LINE_BYTES
                if is_last or is_long or not dialect.is_unfinished(text, end):
                    raise _quote_error(self._file, block.line_at(end))
                break
            plain.append(dialect.unpadded(record.text))
        return self._rows(block, "".join(plain).encode()), block.after(end)

    def _rows(self, block: Block, plain: bytes) -> Rows:
        """Parse `plain`, which has the first records of `block` in the form that Arrow expects."""
        dialect, delimiter = self._dialect, self._dialect.delimiter
        options = csv.ParseOptions(
            delimiter=delimiter if delimiter.isascii() else _STAND_IN,
            quote_char=dialect.quote or False,
            escape_char=dialect.escape or False,
            newlines_in_values=True,
            ignore_empty_lines=len(self._names) > 1,  # With one column, a blank line is a NULL.
        )
        data = (
            plain if delimiter.isascii() else plain.replace(delimiter.encode(), _STAND_IN.encode())
        )
        columns = [pa.array([], pa.string())] * len(self._names)
        try:
            if data:
                read = csv.ReadOptions(
                    column_names=self._names, use_threads=False, block_size=len(data) + 1
                )
                table = csv.read_csv(pa.BufferReader(data), read, options, self._convert_options)
                columns = [
                    column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
                    for column in table.columns
                ]
        except pa.ArrowInvalid:
            self._check_widths(block)
            raise
        if not delimiter.isascii():
            columns = [pc.replace_substring(column, _STAND_IN, delimiter) for column in columns]
        values = dict(zip(self._names, map(Values.fields, columns), strict=True))
        return self._file.rows(len(columns[0]), partial(self._line_of, block), values)

    def _records(self, block: Block) -> Iterator[Record]:
        records = self._dialect.records(block.text)
        return (record for record in records if len(self._names) == 1 or not record.is_blank)

    def _line_of(self, block: Block, index: int) -> int:
        return block.line_at(next(itertools.islice(self._records(block), index, None)).start)

    def _check_comment(self, block: Block, start: int) -> None:
        """Raise an error if a line could be a row, and only detection has made it a comment."""
        dialect = self._dialect
        if not self._is_comment_given and dialect.width_at(block.text, start) == len(self._names):
            raise self._file.error(
                f"The line starts with {dialect.comment!r} like the file's comments, but has as "
                "many fields as a row. If it is a comment, set the option 'comment' to "
                f"{dialect.comment!r}. If it is a row, put its first field in quotes.",
                block.line_at(start),
            )

    def _check_widths(self, block: Block) -> None:
        for record in self._records(block):
            if (width := len(self._dialect.fields(record.text))) != len(self._names):
                raise self._file.error(
                    f"The row has {counted(width, 'field')} instead of {len(self._names)}, with "
                    f"the delimiter {self._dialect.delimiter!r}. Correct the row, or check the "
                    "options 'delimiter', 'quote', 'skip' and 'comment'.",
                    block.line_at(record.start),
                )


def _end_of_paired_quotes(data: bytes, quote: bytes) -> int:
    """Return the last start of a line that follows an even number of quotes, or 0 if it is far.

    A record usually starts there, so this is a fast guess at where an unfinished record starts.
    """
    end, has_quotes = len(data), quote and quote in data
    count = np.count_nonzero(np.frombuffer(data, np.uint8) == quote[0]) if has_quotes else 0
    for _ in range(_MAX_QUOTED_LINES):
        if count % 2 == 0:
            return end
        start = data.rfind(b"\n", 0, data.rfind(quote, 0, end)) + 1
        count -= data.count(quote, start, end)
        end = start
    return 0
