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
from functools import cached_property, partial
from pathlib import Path, PurePath
from typing import IO, Any, ClassVar, Final

import numpy as np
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

MAX_LINE_BYTES: Final = 64 * 1024 * 1024
_BATCH_BYTES: Final = 4 * 1024 * 1024
_FIRST_BATCH_BYTES: Final = 64 * 1024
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


@dataclass(frozen=True)
class Block:
    """Consecutive lines of a file, with their line endings."""

    line: int
    """The number of the first line, counted from 1."""
    data: bytes
    """The lines in UTF-8. Most blocks are parsed without being decoded."""
    count: int
    """The number of lines."""

    @classmethod
    def of(cls, line: int, data: bytes) -> Block:
        ending = ord("\n" if b"\n" in data else "\r")
        return cls(line, data, int(np.count_nonzero(np.frombuffer(data, np.uint8) == ending)))

    @cached_property
    def text(self) -> str:
        return self.data.decode()

    def line_at(self, offset: int) -> int:
        """Return the number of the line that contains the character at `offset` of `text`."""
        return self.line + self.text.count("\n" if "\n" in self.text else "\r", 0, offset)

    def after(self, offset: int) -> Block:
        """Return the lines from the character at `offset` of `text` on."""
        return Block.of(self.line_at(offset), self.text[offset:].encode())

    def last(self, size: int) -> Block:
        """Return the lines in the last `size` bytes."""
        lines = Block.of(0, self.data[len(self.data) - size :])
        return replace(lines, line=self.line + self.count - lines.count)

    def followed_by(self, other: Block) -> Block:
        if not self.data:
            return other
        return Block(self.line, self.data + other.data, self.count + other.count)


@dataclass(frozen=True, slots=True)
class TextFile:
    """An open file."""

    path: str
    read: Callable[[int], bytes]
    """Returns about this many more bytes, which should be UTF-8, or none at the end of the file."""
    expected_columns: frozenset[str]
    """The columns of the source's first file, or of the previous publish."""
    report: Callable[[str], None]
    """Adds a notice about how the file is read."""

    def blocks(self) -> Iterator[Block]:
        """Yield the text in blocks. Each block ends with a line ending."""
        line, size, rest = 1, min(_FIRST_BATCH_BYTES, _BATCH_BYTES), b""
        while more := self.read(size):
            # A carriage return at the end can be the first half of a line ending.
            after_line_feed = more.rfind(b"\n") + 1
            end = max(after_line_feed, more.rfind(b"\r", after_line_feed, -1) + 1)
            if end:
                block, rest = self._checked(line, rest + memoryview(more)[:end]), b""
                yield block
                line += block.count
            rest, size = rest + more[end:], _BATCH_BYTES
            if len(rest) > MAX_LINE_BYTES:
                raise self.error(
                    f"The line exceeds the limit of {MAX_LINE_BYTES:,} bytes. Write one row per "
                    "line.",
                    line,
                )
        if rest:
            yield self._checked(line, rest if rest.endswith(b"\r") else rest + b"\n")

    def _checked(self, line: int, data: bytes) -> Block:
        if b"\0" not in data and _is_utf_8(data):
            return Block.of(line, data)
        marked = Block.of(line, data.decode(errors=_MARK_ERRORS).encode())
        raise self.error(
            "The line is not valid text in the file's encoding, which is UTF-8 by default. Set "
            "the 'encoding' option, as in encoding=cp1252 or encoding=utf-16. If the file is "
            "compressed in a format other than gzip, unpack it first.",
            marked.line_at(marked.text.find("\0")),
        )

    def rows(self, count: int, line_of: Callable[[int], int], columns: dict[str, Values]) -> Rows:
        return Rows(f"{self.path}, line", count, line_of, columns)

    def error(self, problem: str, line: int) -> NotAcceleratable:
        return NotAcceleratable(f"{self.path}, line {line}: {problem}")


def _is_utf_8(data: bytes) -> bool:
    """Validate `data` with Arrow, which is ten times as fast as decoding it."""
    offsets = pa.py_buffer(np.array([0, len(data)], np.int32))
    try:
        pa.StringArray.from_buffers(1, offsets, pa.py_buffer(data)).validate(full=True)
    except pa.ArrowInvalid:
        return False
    return True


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
        self._encoding = codecs.lookup(encoding).name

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
            with self._reader(listed) as read:
                file = TextFile(listed.path, read, first or published, partial(report, listed.path))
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
    def _reader(self, file: ListedFile) -> Iterator[Callable[[int], bytes]]:
        """Open a file, and yield its `TextFile.read`."""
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
                if encoding != "utf-8":
                    text = io.TextIOWrapper(stream, encoding, _MARK_ERRORS, newline="")
                    yield lambda size: text.read(size).encode()
                    return
                if stream.peek(3).startswith(codecs.BOM_UTF8):  # Excel writes this mark.
                    stream.read(3)
                yield stream.read
            except (EOFError, gzip.BadGzipFile, zlib.error, UnicodeError) as error:
                raise NotAcceleratable(
                    f"{file.path} is incomplete or damaged. Write it again. Cause: {error}"
                ) from error
