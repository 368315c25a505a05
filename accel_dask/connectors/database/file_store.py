"""Storage for extracted files: a directory that all hosts can read, or an object store prefix."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Protocol

from accel_dask.connectors.parquet.listing import Listing, listed_file
from accel_dask.connectors.parquet.locations import LocalPlace, ObjectPlace, Place
from accel_dask.errors import ConfigError, SnapshotGone
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote


class FileStore(Protocol):
    """The extracted files of one dataset, identified by their relative names."""

    @property
    def workspace(self) -> Path:
        """An existing directory for files that are being written."""

    def ages(self) -> Mapping[str, float]:
        """Return the age in seconds of every file, by name."""

    def adopt(self, directory: Path, names: Iterable[str]) -> None:
        """Move the files listed in `names` from `directory` into this store.

        `directory` must be inside `workspace`. Files that the store already has are skipped.
        """

    def read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist."""

    def write(self, name: str, content: bytes) -> None: ...

    def remove(self, names: Iterable[str]) -> None: ...

    def place(self, names: Collection[str], read_ns: int) -> Place:
        """Return a `Place` that lists only the files in `names`.

        The `Place` reports `read_ns` as the modification time.
        """

    def name_of(self, path: str) -> str:
        """Return the relative name of the file at `path`."""


def file_store(location: str, options: Mapping[str, str]) -> FileStore:
    """Return the `FileStore` at `location`.

    If `location` is in an object store, `options` are used to connect to it.
    """
    if is_remote(location):
        return _Prefix(location, Objects(options))
    return _Directory(Path(location).absolute())


class _Directory(FileStore):
    def __init__(self, root: Path) -> None:
        self._root = root

    @property
    def workspace(self) -> Path:
        try:
            self._root.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigError(
                f"Cannot create the extract directory {self._root}: {error.strerror}. Check "
                "extract_dir in the [master] settings."
            ) from error
        return self._root

    def ages(self) -> Mapping[str, float]:
        now, ages = time.time(), {}
        for directory, _, names in os.walk(self._root):
            for path in (Path(directory, name) for name in names):
                with suppress(FileNotFoundError):  # removed by another process
                    ages[str(path.relative_to(self._root))] = now - path.stat().st_mtime
        return ages

    def adopt(self, directory: Path, names: Iterable[str]) -> None:
        for name in names:
            if not (self._root / name).exists():
                (self._root / name).parent.mkdir(exist_ok=True)
                (directory / name).rename(self._root / name)

    def read(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None

    def write(self, name: str, content: bytes) -> None:
        file = self._root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        written = self._root / f"{file.name}.new"
        written.write_bytes(content)
        written.rename(file)

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            (self._root / name).unlink(missing_ok=True)
        for directory in (*self._root.glob("*"), self._root):
            with suppress(OSError):  # not empty, or not a directory
                directory.rmdir()

    def place(self, names: Collection[str], read_ns: int) -> Place:
        return _ChosenFiles(self._root, names, read_ns)

    def name_of(self, path: str) -> str:
        return str(Path(path).relative_to(self._root))


class _ChosenFiles(LocalPlace):
    def __init__(self, root: Path, names: Collection[str], read_ns: int) -> None:
        super().__init__(str(root))
        self._names, self._read_ns = names, read_ns

    def list(self) -> Listing:
        paths = sorted(self.root / name for name in self._names)
        try:
            files = tuple(listed_file(str(path), path.stat()) for path in paths)
        except FileNotFoundError as error:
            raise SnapshotGone(
                f"The extracted file {error.filename} was removed. Publish again to recreate it."
            ) from error
        return Listing(files, (), self._read_ns)


class _Prefix(FileStore):
    def __init__(self, location: str, objects: Objects) -> None:
        self._root = location.rstrip("/")
        self._objects = objects

    @property
    def workspace(self) -> Path:
        return Path(tempfile.gettempdir())

    def ages(self) -> Mapping[str, float]:
        now = time.time_ns()
        found = self._objects.list(self._root)
        return {self.name_of(each.location): (now - each.modified_ns) / 1e9 for each in found}

    def adopt(self, directory: Path, names: Iterable[str]) -> None:
        known = self.ages()
        for name in names:
            if name not in known:
                self.write(name, (directory / name).read_bytes())

    def read(self, name: str) -> bytes | None:
        found = self._objects.head(f"{self._root}/{name}")
        if found is None:
            return None
        return bytes(self._objects.read(found.location, 0, found.size_bytes)[0])

    def write(self, name: str, content: bytes) -> None:
        self._objects.write(f"{self._root}/{name}", content)

    def remove(self, names: Iterable[str]) -> None:
        self._objects.delete([f"{self._root}/{name}" for name in names])

    def place(self, names: Collection[str], read_ns: int) -> Place:
        return _ChosenObjects(self._root, self._objects, names, read_ns)

    def name_of(self, path: str) -> str:
        return str(PurePosixPath(path).relative_to(self._root))


class _ChosenObjects(ObjectPlace):
    def __init__(self, root: str, objects: Objects, names: Collection[str], read_ns: int) -> None:
        super().__init__(root, objects)
        self._paths = frozenset(f"{root}/{name}" for name in names)
        self._read_ns = read_ns

    def list(self) -> Listing:
        files = tuple(file for file in super().list().files if file.path in self._paths)
        if len(files) < len(self._paths):
            raise SnapshotGone(
                f"Some extracted files under {self.root} were removed. Publish again to recreate "
                "them."
            )
        return Listing(files, (), self._read_ns)
