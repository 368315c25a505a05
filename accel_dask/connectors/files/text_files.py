"""What CSV files and JSON lines have in common: decompression, decoding and directories."""

from __future__ import annotations

import codecs
import glob
import gzip
import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePath
from typing import IO, Any, ClassVar, Final, NamedTuple

import pyarrow as pa

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import OpenTable
from accel_dask.connectors.files.inference import typed_table
from accel_dask.connectors.files.source import READ_BYTES, FileSource, FoundTable
from accel_dask.connectors.files.values import Rows, Values
from accel_dask.connectors.parquet.listing import ListedFile, Listing, is_hidden
from accel_dask.connectors.partitions import key_values
from accel_dask.errors import ConfigError, NotAcceleratable
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import folded

MAX_LINE_CHARACTERS: Final = 64 * 1024 * 1024
_BATCH_CHARACTERS: Final = 4 * 1024 * 1024
_FIRST_BATCH_CHARACTERS: Final = 64 * 1024
"""The first batch is small, because inference tries every type on it."""
_MAX_REPORTS: Final = 4
"""The number of different notices about the files of one source."""
_UTF_16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_MARK_ERRORS: Final = "accel-dask-mark"


def _mark(error: UnicodeError) -> tuple[str, int]:
    """Replace bytes that cannot be decoded with a NUL character, which is not valid either.

    An exception from the decoder would not identify the line, because files are decoded in blocks.
    """
    assert isinstance(error, UnicodeDecodeError)
    return "\0", error.end


codecs.register_error(_MARK_ERRORS, _mark)


class _ReadAhead(io.RawIOBase):
    """Reads a file in large blocks, because each read from an object store costs one request."""

    def __init__(self, file: IO[bytes] | io.RawIOBase) -> None:
        self._file = file
        self._block = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._block.readinto(buffer):
            return count
        self._block = io.BytesIO(self._file.read(READ_BYTES) or b"")
        return self._block.readinto(buffer)


class Block(NamedTuple):
    """Consecutive lines of a file, with their line endings."""

    line: int
    """The number of the first line, counted from 1."""
    text: str

    def line_at(self, offset: int) -> int:
        """Return the number of the line that contains the character at `offset`."""
        return self.line + self.text.count("\n" if "\n" in self.text else "\r", 0, offset)

    def after(self, offset: int) -> Block:
        return Block(self.line_at(offset), self.text[offset:])


@dataclass(frozen=True, slots=True)
class TextFile:
    """An open, decoded file."""

    path: str
    text: io.TextIOBase
    expected_columns: frozenset[str]
    """The columns of the source's first file, or of the previous publish."""
    report: Callable[[str], None]
    """Adds a notice about how the file is read."""

    def blocks(self) -> Iterator[Block]:
        """Yield the text in blocks. Each block ends with a line ending."""
        line, size = 1, min(_FIRST_BATCH_CHARACTERS, _BATCH_CHARACTERS)
        while start := self.text.read(size):
            end = self.text.readline(MAX_LINE_CHARACTERS)
            block = Block(line, start + end)
            if (invalid := block.text.find("\0")) >= 0:
                raise self.error(
                    "The line is not valid text in the file's encoding, which is UTF-8 by "
                    "default. Set the 'encoding' option, as in encoding=cp1252 or "
                    "encoding=utf-16. If the file is compressed in a format other than gzip, "
                    "unpack it first.",
                    block.line_at(invalid),
                )
            if len(end) == MAX_LINE_CHARACTERS:
                raise self.error(
                    f"The line exceeds the limit of {MAX_LINE_CHARACTERS:,} characters. Write "
                    "one row per line.",
                    block.line_at(len(start)),
                )
            yield block if block.text[-1] in "\r\n" else Block(line, block.text + "\n")
            line, size = block.line_at(len(block.text)), _BATCH_CHARACTERS

    def rows(self, count: int, line_of: Callable[[int], int], columns: dict[str, Values]) -> Rows:
        return Rows(f"{self.path}, line", count, line_of, columns)

    def error(self, problem: str, line: int) -> NotAcceleratable:
        return NotAcceleratable(f"{self.path}, line {line}: {problem}")


class TextSource(FileSource):
    """The text files at one path, which together form a table."""

    is_sparse: ClassVar[bool] = False
    """Whether rows can have different columns."""

    def __init__(self, dataset: Dataset) -> None:
        super().__init__(dataset)
        encoding = self._option("encoding") or "utf-8"
        try:
            "".encode(encoding)
        except LookupError as error:
            raise ConfigError(
                f"{dataset.dataset_id}: The encoding {encoding!r} is unknown. Use a name such as "
                "utf-8, cp1252, latin-1 or utf-16."
            ) from error
        # Excel starts UTF-8 files with a byte order mark.
        self._encoding = "utf-8-sig" if codecs.lookup(encoding).name == "utf-8" else encoding

    def parse(self, file: TextFile) -> Iterator[Rows]:
        """Yield the rows of one file, or raise `NotAcceleratable` at the first malformed line."""
        raise NotImplementedError

    def tables(self) -> Sequence[FoundTable]:
        """Return a table for each file and each subdirectory in the directory."""
        groups: dict[str, list[ListedFile]] = {}
        for file in self.listing().files:
            below = PurePath(file.path).parts[len(self._place.root.parts) :]
            # A pattern can select some files of a subdirectory, so each match is a table.
            depth = 1 if glob.has_magic(self._path) else len(below) or 1
            path = file.path.rsplit("/", depth - 1)[0]
            is_partition = depth > 1 and "=" in below[0]
            groups.setdefault(self._path if is_partition else path, []).append(file)
        tables = (
            FoundTable(
                self._label(path),
                {"path": glob.escape(path)},
                len(files),
                sum(file.size_bytes for file in files),
            )
            for path, files in groups.items()
        )
        return sorted(tables, key=lambda table: table.label)

    def _label(self, path: str) -> str:
        name = PurePath(path).name
        suffix = next((suffix for suffix in self._suffixes if name.endswith(suffix)), "")
        return name.removesuffix(suffix).replace(".", "_")

    @contextmanager
    def open_table(self, order: ExtractOrder, scratch: Path) -> Iterator[OpenTable]:  # noqa: ARG002
        listing = self.listing()
        notices = list(self._unread(listing))
        reported: dict[str, str] = {}

        def report(path: str, notice: str) -> None:
            if notice not in reported and len(reported) < _MAX_REPORTS:
                reported[notice] = path
                is_first = path == listing.files[0].path
                notices.insert(len(reported) - 1, notice if is_first else f"{path}: {notice}")

        batches = partial(self._batches, listing, frozenset(dict(order.inferred)), report)
        with (
            self._unchanged(listing, is_preview=order.is_empty),
            typed_table(order, batches, is_sparse=self.is_sparse) as table,
        ):
            notices += table.notices
            yield replace(table, notices=notices)

    def _unread(self, listing: Listing) -> Iterator[str]:
        if listing.empty:
            count = counted(len(listing.empty), "empty file")
            yield f"Skipped {count}, such as {listing.empty[0]}."
        root = self._place.root
        others = [
            path
            for path in (() if glob.has_magic(self._path) else listing.others)
            if not any(map(is_hidden, PurePath(path).relative_to(root).parts))
        ]
        if others:
            yield (
                f"Skipped {counted(len(others), 'file')} with another suffix, such as {others[0]}. "
                "Use a glob pattern to read such files."
            )

    def _batches(
        self, listing: Listing, published: frozenset[str], report: Callable[[str, str], None]
    ) -> Iterator[Rows]:
        first: frozenset[str] = frozenset()
        offset = 0
        for listed in listing.files:
            keys = key_values(listed.path, self._place.root)
            with self._decoded(listed) as text:
                file = TextFile(listed.path, text, first or published, partial(report, listed.path))
                for parsed in self.parse(file):
                    rows = self._extended(parsed, keys, offset)
                    offset += rows.count
                    first = first or frozenset(rows.columns)
                    if not self.is_sparse and (different := first ^ set(rows.columns)):
                        raise file.error(
                            f"This file's columns differ from those of {listing.files[0].path}. "
                            f"Only one of the two files has "
                            f"{', '.join(map(repr, sorted(different)))}. Use a glob pattern that "
                            "matches only files with the same columns, or set the option 'header'.",
                            1,
                        )
                    yield rows

    def _extended(self, rows: Rows, keys: Sequence[tuple[str, str | None]], offset: int) -> Rows:
        """Add a column to `rows` for each directory name such as `year=2025` in the file's path.

        If the `row_number` option is set, also add a column of row numbers.
        """
        count, names = rows.count, set(map(folded, rows.columns))
        columns = dict(rows.columns)
        for key, text in keys:
            if folded(key) not in names:
                columns[key] = Values.fields(pa.repeat(pa.scalar(text, pa.string()), count))
        if name := self._option("row_number"):
            if folded(name) in map(folded, columns):
                raise ConfigError(
                    f"Cannot add the row numbers as {name!r}, because that column exists already. "
                    "Set the 'row_number' option to another column name."
                )
            numbers = pa.arange(offset, offset + count)
            columns = {name: Values.fields(numbers.cast(pa.string())), **columns}
        return replace(rows, columns=columns)

    @contextmanager
    def _decoded(self, file: ListedFile) -> Iterator[io.TextIOBase]:
        with ExitStack() as stack:
            raw = stack.enter_context(closing(self._place.open(file)))
            stream: Any = io.BufferedReader(_ReadAhead(raw))
            start = stream.peek(4)[:4]
            if start == b"PAR1" and file.path.endswith(".parquet"):
                raise NotAcceleratable(f"{file.path} is a Parquet file. Use --parquet.")
            if start.startswith(b"\x1f\x8b"):
                stream = stack.enter_context(gzip.GzipFile(fileobj=stream))
            try:
                is_utf_16 = not self._option("encoding") and stream.peek(2)[:2] in _UTF_16_MARKS
                encoding = "utf-16" if is_utf_16 else self._encoding
                yield io.TextIOWrapper(stream, encoding, _MARK_ERRORS, newline="")
            except (EOFError, gzip.BadGzipFile, zlib.error, UnicodeError) as error:
                raise NotAcceleratable(
                    f"{file.path} is incomplete or damaged. Write it again. Cause: {error}"
                ) from error
