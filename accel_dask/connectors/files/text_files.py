"""What CSV files and JSON lines have in common: decompression, decoding and directories."""

from __future__ import annotations

import codecs
import glob
import gzip
import io
import zlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path, PurePath
from typing import IO, Any, ClassVar, Final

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
_BATCH_CHARACTERS: Final = 2 * 1024 * 1024
_UNDECODABLE: Final = "\udcff"
"""Replaces bytes that cannot be decoded. Valid text never contains this lone surrogate.

The marker is used to find the line with the invalid bytes. An exception from the decoder would not
identify that line, because files are decoded in blocks.
"""
_MARK_ERRORS: Final = "accel-dask-mark"


def _mark(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    return _UNDECODABLE, error.end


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


class Lines:
    """The lines of one file, with their line endings."""

    def __init__(self, path: str, text: io.TextIOBase) -> None:
        self.path = path
        self.number = 0
        """The number of the line that was read last, counted from 1."""
        self._text = text
        self._characters = 0

    def __iter__(self) -> Iterator[str]:
        try:
            while line := self._text.readline(MAX_LINE_CHARACTERS):
                self.number += 1
                self._characters += len(line)
                if _UNDECODABLE in line or "\0" in line:
                    raise self.error(
                        "The line is not valid text in the file's encoding, which is UTF-8 by "
                        "default. Set the 'encoding' option, as in encoding=cp1252 or "
                        "encoding=utf-16. If the file is compressed in a format other than gzip, "
                        "unpack it first."
                    )
                if len(line) == MAX_LINE_CHARACTERS:
                    raise self.error(
                        f"The line exceeds the limit of {MAX_LINE_CHARACTERS:,} characters. Write "
                        "one row per line."
                    )
                yield line
        except (EOFError, gzip.BadGzipFile, zlib.error, UnicodeError) as error:
            raise self.error(
                f"The file is incomplete or damaged. Write it again. Cause: {error}",
                self.number + 1,
            ) from error

    def ends_batch(self) -> bool:
        """Return whether enough text for a batch has been read since the last batch."""
        if self._characters < _BATCH_CHARACTERS:
            return False
        self._characters = 0
        return True

    def rows(self, positions: Sequence[int], columns: dict[str, Values]) -> Rows:
        return Rows(f"{self.path}, line", positions, columns)

    def error(self, problem: str, number: int = 0) -> NotAcceleratable:
        """Return the error for a problem in the line `number`, by default the current line."""
        return NotAcceleratable(f"{self.path}, line {number or self.number}: {problem}")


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

    def parse(self, lines: Lines) -> Iterator[Rows]:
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
        with (
            self._unchanged(listing, is_preview=order.is_empty),
            typed_table(order, lambda: self._batches(listing), is_sparse=self.is_sparse) as table,
        ):
            yield replace(table, notices=(*table.notices, *self._unread(listing)))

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

    def _batches(self, listing: Listing) -> Iterator[Rows]:
        first: tuple[str, set[str]] | None = None
        offset = 0
        for file in listing.files:
            keys = key_values(file.path, self._place.root)
            with self._lines(file) as lines:
                for parsed in self.parse(lines):
                    rows = self._extended(parsed, keys, offset)
                    offset += len(rows.positions)
                    first = first or (file.path, set(rows.columns))
                    if not self.is_sparse and (different := first[1] ^ set(rows.columns)):
                        raise lines.error(
                            f"This file's columns differ from those of {first[0]}. Only one of "
                            f"the two files has {', '.join(map(repr, sorted(different)))}. Use a "
                            "glob pattern that matches only files with the same columns.",
                            1,
                        )
                    yield rows

    def _extended(self, rows: Rows, keys: Sequence[tuple[str, str | None]], offset: int) -> Rows:
        """Add a column to `rows` for each directory name such as `year=2025` in the file's path.

        If the `row_number` option is set, also add a column of row numbers.
        """
        count, names = len(rows.positions), set(map(folded, rows.columns))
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
            numbers = pa.array(range(offset, offset + count), pa.int64())
            columns = {name: Values.fields(numbers.cast(pa.string())), **columns}
        return replace(rows, columns=columns)

    @contextmanager
    def _lines(self, file: ListedFile) -> Iterator[Lines]:
        with ExitStack() as stack:
            raw = stack.enter_context(closing(self._place.open(file)))
            stream: Any = io.BufferedReader(_ReadAhead(raw))
            start = stream.peek(4)[:4]
            if start == b"PAR1" and file.path.endswith(".parquet"):
                raise NotAcceleratable(f"{file.path} is a Parquet file. Use --parquet.")
            if start.startswith(b"\x1f\x8b"):
                stream = stack.enter_context(gzip.GzipFile(fileobj=stream))
            text = io.TextIOWrapper(stream, self._encoding, _MARK_ERRORS, newline="")
            yield Lines(file.path, text)
