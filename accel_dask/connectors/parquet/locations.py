"""A common interface to Parquet files on a file system and in an object store."""

from __future__ import annotations

import glob
import io
import re
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import islice
from pathlib import Path, PurePath, PurePosixPath
from typing import IO, Final, Protocol

from accel_dask.connectors.parquet.listing import (
    PARQUET_SUFFIXES,
    ListedFile,
    Listing,
    entries_of,
    is_hidden,
    list_files,
)
from accel_dask.errors import ConfigError, SourceUnavailable
from accel_dask.object_stores.copies import Copies, ObjectRef
from accel_dask.object_stores.objects import ListedObject, Objects, split
from accel_dask.object_stores.options import is_remote
from accel_dask.object_stores.ranged import RangedFile

_PATTERN: Final = re.compile(r"[*?\[]")
_SAMPLE_SIZE: Final = 1000
"""The number of objects to list when searching for table metadata.

An object store can return this many objects in a single response.
"""


class Place(Protocol):
    """The location of a source's Parquet files."""

    @property
    def root(self) -> PurePath:
        """The directory that contains all of the files."""

    def list(self) -> Listing:
        """List the current files.

        Raises:
            SourceUnavailable: If the listing fails.
            ConfigError: If the location does not exist or access is denied.
        """

    @property
    def real_directory(self) -> str:
        """The root as an absolute path without symbolic links, or as a URL."""

    def sample(self, directory: str, limit: int | None = _SAMPLE_SIZE) -> tuple[str, ...]:
        """Return the paths of up to `limit` entries in `directory`.

        The directory can be outside `root`. The result is empty if the directory does not exist.
        """

    def read(self, path: str) -> bytes:
        """Return the content of a small file.

        Raises:
            SourceUnavailable: If the file cannot be read.
        """

    def open(self, file: ListedFile) -> IO[bytes] | io.RawIOBase:
        """Open a listed file for random access. The caller must close it."""

    def opened(self, files: Sequence[ListedFile]) -> AbstractContextManager[Mapping[str, str]]:
        """Make the footers of `files` available as local files that DuckDB can read.

        The context manager provides a mapping from each local path to the file's original path.
        """


class LocalPlace:
    """A directory, file or glob pattern on a mounted file system."""

    def __init__(self, path: str, suffixes: tuple[str, ...] = PARQUET_SUFFIXES) -> None:
        """Raise `ConfigError` if `path` does not exist. Glob patterns are not checked."""
        self._suffixes = suffixes
        self._path = Path(path).absolute()
        self._is_pattern = glob.has_magic(path)
        if not self._is_pattern and not self._path.exists():
            raise ConfigError(f"Path {path} does not exist.")

    @property
    def root(self) -> Path:
        if self._is_pattern:
            return Path(fixed_part(str(self._path)))
        return self._path.parent if self._path.is_file() else self._path

    def list(self) -> Listing:
        try:
            if self._is_pattern:
                return list_files(self.root, str(self._path))
            return list_files(self._path, None, self._suffixes)
        except OSError as error:
            raise SourceUnavailable(f"Cannot list {self._path}: {error}") from error

    @property
    def real_directory(self) -> str:
        return str(self.root.resolve())

    def sample(self, directory: str, limit: int | None = _SAMPLE_SIZE) -> tuple[str, ...]:
        return entries_of(directory, limit)

    def read(self, path: str) -> bytes:
        try:
            return Path(path).read_bytes()
        except OSError as error:
            raise SourceUnavailable(f"Cannot read {path}: {error}") from error

    def open(self, file: ListedFile) -> IO[bytes]:
        return Path(file.path).open("rb")

    @contextmanager
    def opened(self, files: Sequence[ListedFile]) -> Iterator[Mapping[str, str]]:
        yield {file.path: file.path for file in files}


class ObjectPlace:
    """A prefix, object or glob pattern in an object store."""

    def __init__(
        self, location: str, objects: Objects, suffixes: tuple[str, ...] = PARQUET_SUFFIXES
    ) -> None:
        self._suffixes = suffixes
        self._location = location.rstrip("/")
        self._objects = objects
        self._pattern = None
        if glob.has_magic(self._location):
            from fsspec.utils import glob_translate  # It takes a tenth of a second to import.

            self._pattern = re.compile(glob_translate(self._location))

    @property
    def root(self) -> PurePosixPath:
        if self._pattern is not None:
            return PurePosixPath(fixed_part(self._location))
        is_file = self._location.endswith(self._suffixes)
        whole = PurePosixPath(self._location)
        return whole.parent if is_file else whole

    def list(self) -> Listing:
        prefix = self._location if self._pattern is None else fixed_part(self._location)
        found, others = [], []
        for listed in self._objects.list(prefix):
            if self._is_data_file(listed.location):
                found.append(_listed(listed))
            elif listed.size_bytes or is_hidden(listed.location.rpartition("/")[2]):
                # Other empty objects are directory markers.
                others.append(listed.location)
        if self._pattern is None and not found:
            # Listing a prefix returns only the objects below it. An object whose name equals the
            # prefix must be looked up separately.
            single = self._objects.head(self._location) if split(self._location)[1] else None
            found = [_listed(single)] if single else []
        files = tuple(sorted((f for f in found if f.size_bytes), key=lambda file: file.path))
        # Object stores do not record when objects were deleted. Use the current time as the time of
        # the last change.
        now = max([time.time_ns(), *(file.modified_ns for file in files)])
        empty = tuple(sorted(file.path for file in found if not file.size_bytes))
        return Listing(files, empty, now, tuple(sorted(others)))

    @property
    def real_directory(self) -> str:
        return str(self.root).replace(":/", "://", 1)

    def sample(self, directory: str, limit: int | None = _SAMPLE_SIZE) -> tuple[str, ...]:
        listed = islice(self._objects.list(directory), limit)
        # Empty objects are directory markers.
        return tuple(found.location + ("" if found.size_bytes else "/") for found in listed)

    def read(self, path: str) -> bytes:
        found = self._objects.head(path)
        if found is None:
            raise SourceUnavailable(f"{path} was removed while it was being read. Publish again.")
        return bytes(self._objects.read(path, 0, found.size_bytes)[0]) if found.size_bytes else b""

    def open(self, file: ListedFile) -> RangedFile:
        return RangedFile(
            lambda start, end: bytes(self._objects.read(file.path, start, end, file.version)[0]),
            file.size_bytes,
        )

    def _is_data_file(self, location: str) -> bool:
        below = PurePosixPath(location).relative_to(self.root)
        if any(map(is_hidden, below.parts)):
            return False
        if self._pattern is not None:
            return self._pattern.fullmatch(location) is not None
        return location.endswith(self._suffixes)

    @contextmanager
    def opened(self, files: Sequence[ListedFile]) -> Iterator[Mapping[str, str]]:
        with tempfile.TemporaryDirectory(prefix="accel-footers-") as directory:
            copies = Copies(self._objects, Path(directory), only_footers=True).footers(
                [
                    ObjectRef(location=f.path, size_bytes=f.size_bytes, version=f.version)
                    for f in files
                ]
            )
            yield {copy.path: copy.wanted.location for copy in copies}


def _listed(found: ListedObject) -> ListedFile:
    return ListedFile(found.location, found.size_bytes, found.modified_ns, 0, 0, found.version)


def fixed_part(pattern: str) -> str:
    """Return the directory part of `pattern` before the first wildcard."""
    return _PATTERN.split(pattern, maxsplit=1)[0].rpartition("/")[0] or "/"


def place_of(
    path: str, options: Mapping[str, str], suffixes: tuple[str, ...] = PARQUET_SUFFIXES
) -> Place:
    """Return the `Place` that lists and reads the files at `path`.

    If `path` is in an object store, `options` are used to connect to it. In a directory, only
    the files that end in one of `suffixes` are listed.

    Raises:
        ConfigError: If a local path does not exist.
    """
    if is_remote(path):
        return ObjectPlace(path, Objects(options), suffixes)
    return LocalPlace(path.removeprefix("file://"), suffixes)
