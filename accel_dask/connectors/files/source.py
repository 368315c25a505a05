"""The base classes of file sources: listing, change detection and access to the files."""

from __future__ import annotations

import hashlib
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import ClassVar, Final

from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.source import ExtractedSource
from accel_dask.connectors.file_formats import SUFFIXES
from accel_dask.connectors.parquet.listing import Listing
from accel_dask.connectors.parquet.locations import Place, place_of
from accel_dask.errors import ConfigError, NotAcceleratable, SourceUnavailable
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import did_you_mean, folded
from accel_dask.object_stores.options import is_remote

READ_BYTES: Final = 8 * 1024 * 1024
"""The size of one read from a file or an object store."""
_QUIET_SECONDS: Final = 1.0
"""How long a local file must be unchanged before its rows are accepted.

Another program may still be writing the file. Without this wait, a small file could be read between
two writes, and its incomplete content would be accepted.
"""
_PARSING_OPTIONS: Final = (
    "path", "table", "query", "encoding", "delimiter", "quote", "header", "names", "null_values",
    "date_format", "timestamp_format", "escape", "comment", "skip", "decimal", "thousands",
)  # fmt: skip
"""The options that affect which values are read. If one changes, types are inferred again."""


@dataclass(frozen=True, slots=True)
class FoundTable:
    """A table at the path of a source."""

    label: str
    options: Mapping[str, str]
    """The options that select the table."""
    files: int | None = None
    size_bytes: int | None = None


class FileSource(ExtractedSource):
    """A source whose files are converted to Parquet. See `ExtractedSource`."""

    def __init__(self, dataset: Dataset) -> None:
        self._path = dataset.source.option("path") or ""
        if not self._path:
            raise ConfigError(
                f"{dataset.dataset_id}: The {dataset.source.connector} connector requires the "
                "option 'path'."
            )
        table = dataset.source.option("table")
        options = [dataset.source.option(name) or "" for name in _PARSING_OPTIONS]
        name = f"{table} in {self._path}" if table else self._path
        super().__init__(dataset, name, _hash((dataset.source.connector, options)))
        self._suffixes = SUFFIXES[dataset.source.connector]

    def _option(self, name: str) -> str:
        return self.dataset.source.option(name) or ""

    @cached_property
    def _place(self) -> Place:
        # The path is resolved on first use, so that pins can be released even if the files are
        # gone.
        return place_of(self._path, dict(self.dataset.source.options), self._suffixes)

    def tables(self) -> Sequence[FoundTable]:
        """Return the tables at the path, sorted by label."""
        raise NotImplementedError

    def listing(self) -> Listing:
        """List the files, or raise `ConfigError` if there are none."""
        with translated(self._where):
            listing = self._place.list()
            if listing.files:
                return listing
            if listing.empty:
                raise ConfigError(f"{listing.empty[0]} is empty. Publish again when it has data.")
            raise ConfigError(
                "No files were found. Check the path. If the file names do not end in "
                f"{self._suffixes[0]}, use a glob pattern."
            )

    def current_version(self) -> str:
        listing = self.listing()
        return _hash((listing.files, listing.empty))

    @contextmanager
    def _unchanged(self, listing: Listing, *, is_preview: bool) -> Iterator[None]:
        """Raise `SourceUnavailable` if one of the listed files changes during the block.

        This error replaces any error from the block, because the change probably caused that error.
        """
        try:
            yield
        except Exception:
            self._check_unchanged(listing)
            raise
        if not is_preview and not is_remote(self._path):
            age = time.time() - max(file.modified_ns for file in listing.files) / 1e9
            time.sleep(max(0.0, _QUIET_SECONDS - abs(age)))
        self._check_unchanged(listing)

    def _check_unchanged(self, listing: Listing) -> None:
        current = set(self._place.list().files)
        for file in listing.files:
            if file not in current:
                raise SourceUnavailable(
                    f"{file.path} changed while it was being read. Publish again when the file is "
                    "complete. To avoid this error, write each file under a temporary name and "
                    "then rename it."
                )


class DatabaseFileSource(FileSource):
    """A table or query in a database that consists of one file."""

    product: ClassVar[str]
    signature: ClassVar[tuple[int, bytes]]
    """The magic bytes that identify the file format, as (offset in the file, bytes)."""
    log_suffix: ClassVar[str]
    """The suffix of the write-ahead log, which has the commits that are not yet in the file."""

    def __init__(self, dataset: Dataset) -> None:
        super().__init__(dataset)
        if self._option("table") and self._option("query"):
            raise ConfigError(
                f"{dataset.dataset_id}: Set either the 'table' option or the 'query' option, but "
                "not both."
            )

    def table_names(self, file: Path) -> Sequence[str]:
        """Return the sorted names of the tables and views in `file`."""
        raise NotImplementedError

    def tables(self) -> Sequence[FoundTable]:
        with translated(self._where), tempfile.TemporaryDirectory(prefix="accel-file-") as scratch:
            names = self.table_names(self._local_file(self.listing(), Path(scratch)))
        return [FoundTable(name, {"table": name}) for name in names]

    def current_version(self) -> str:
        version = super().current_version()
        with suppress(OSError):  # there is no log
            file = Path(self.listing().files[0].path).resolve()
            log = Path(f"{file}{self.log_suffix}").stat()
            if log.st_size:  # readers create empty logs
                return f"{version}/{log.st_size}/{log.st_mtime_ns}"
        return version

    def _local_file(self, listing: Listing, scratch: Path) -> Path:
        """Return the database file. A file in an object store is downloaded to `scratch`."""
        file, *others = listing.files
        if others:
            raise ConfigError(f"The path matches {len(listing.files)} files. Specify one file.")
        offset, expected = self.signature
        with self._place.open(file) as stream:
            if (stream.read(offset + len(expected)) or b"")[offset:] != expected:
                raise NotAcceleratable(
                    f"{file.path} is not a {self.product} database, or it is encrypted. For other "
                    "formats, see `accel-dask dataset create --help`."
                )
            if not is_remote(file.path):
                return Path(file.path)
            stream.seek(0)
            # DuckDB names the catalog after the file, and views can refer to that name.
            local = scratch / "download" / file.path.rpartition("/")[2]
            local.parent.mkdir()
            with local.open("wb") as copy:
                shutil.copyfileobj(stream, copy, READ_BYTES)
        return local

    def _chosen_table(self, names: Sequence[str]) -> str:
        """Return the element of `names` that the `table` option selects."""
        wanted = self._option("table")
        for name in names:
            if folded(wanted) == folded(name) or (not wanted and len(names) == 1):
                return name
        available = f"Available tables: {', '.join(names) or 'none'}."
        if wanted:
            raise ConfigError(
                f"The table does not exist{did_you_mean(wanted, names) or '.'} {available}"
            )
        raise ConfigError(
            f"Choose a table with --table. {available} To create a dataset for each table, run: "
            f"accel-dask dataset discover TENANT --{self.dataset.source.connector} {self._path} "
            "--all"
        )


def _hash(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:32]
