"""Stores the cluster's own files in a directory or below an object store prefix."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from accel_dask.errors import SnapshotGone
from accel_dask.model.tenant import MIB
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote

Chunk = bytes | memoryview

_MIN_FREE_BYTES: Final = 256 * MIB
"""A write must leave this much space on the disk, because etcd may share the disk."""
_REQUEST_BYTES: Final = 8 * MIB


class Entry(NamedTuple):
    """A file in a listing."""

    name: str
    size_bytes: int
    modified_ns: int


class Sink(Protocol):
    """A directory or an object store prefix. Files have names relative to it.

    If a method fails, it raises OSError or AccelError.
    """

    def entries(self, prefix: str) -> Iterator[Entry]:
        """Yield each file below the directory `prefix`."""

    def read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist."""

    def read_chunks(self, name: str, first_bytes: int) -> Iterator[Chunk]:
        """Yield one version of a file in chunks, or nothing if it does not exist.

        The first chunk has `first_bytes` bytes, unless the file is smaller.
        """

    def write(self, name: str, content: bytes) -> None:
        """Create or replace a file atomically. The file must have no other writer."""

    def write_chunks(self, name: str, chunks: Iterable[bytes], size_bytes: int) -> None:
        """Create or replace a file of `size_bytes` atomically. The last of several writers wins.

        In a directory, the file is called `NAME.RANDOM.new` until it is complete.
        """

    def remove(self, names: Sequence[str]) -> None: ...


def open_sink(location: str) -> Sink:
    """Return the sink at `location`. Object store credentials come from the environment."""
    return _Prefix(location.rstrip("/")) if is_remote(location) else _Directory(Path(location))


class _Directory(Sink):
    def __init__(self, root: Path) -> None:
        self._root = root.absolute()

    def entries(self, prefix: str) -> Iterator[Entry]:
        for directory, _, names in os.walk(self._root / prefix, onerror=_raise_unless_harmless):
            for path in (Path(directory, name) for name in names):
                with suppress(FileNotFoundError):  # Another process has removed the file.
                    found = path.stat()
                    yield Entry(str(path.relative_to(self._root)), found.st_size, found.st_mtime_ns)

    def read(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None

    def read_chunks(self, name: str, first_bytes: int) -> Iterator[Chunk]:
        if not (self._root / name).is_file():  # Opening a named pipe would block.
            return
        with suppress(FileNotFoundError), (self._root / name).open("rb") as file:
            yield file.read(first_bytes)
            while chunk := file.read(_REQUEST_BYTES):
                yield chunk

    def write(self, name: str, content: bytes) -> None:
        self._replace(name, ".new", 0o666, [content], len(content))

    def write_chunks(self, name: str, chunks: Iterable[bytes], size_bytes: int) -> None:
        self._replace(name, f".{secrets.token_hex(8)}.new", 0o600, chunks, size_bytes)

    def _replace(
        self, name: str, suffix: str, mode: int, chunks: Iterable[bytes], size_bytes: int
    ) -> None:
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        needed = _MIN_FREE_BYTES + size_bytes
        if (free := shutil.disk_usage(self._root).free) < needed:
            raise OSError(
                f"The disk of {self._root} has {free // MIB} MiB free, but {needed // MIB} MiB "
                "are required. Free some space on that disk."
            )
        temporary = self._root / f"{name}{suffix}"
        temporary.parent.mkdir(parents=True, exist_ok=True)
        try:
            with open(temporary, "wb", opener=lambda at, flags: os.open(at, flags, mode)) as file:
                file.writelines(chunks)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(self._root / name)
        except BaseException:
            self.remove([f"{name}{suffix}"])
            raise

    def remove(self, names: Sequence[str]) -> None:
        for name in map(Path, names):
            (self._root / name).unlink(missing_ok=True)
            with suppress(OSError):  # The directory is not empty.
                for directory in name.parents[:-1][:3]:
                    (self._root / directory).rmdir()


def _raise_unless_harmless(error: OSError) -> None:
    # The top directory of a dedicated volume contains lost+found, which only root can read.
    if not isinstance(error, FileNotFoundError) and Path(error.filename).name != "lost+found":
        raise error


class _Prefix(Sink):
    def __init__(self, root: str) -> None:
        self._root = root
        self._objects = Objects({})

    def entries(self, prefix: str) -> Iterator[Entry]:
        for found in self._objects.list(f"{self._root}/{prefix}"):
            name = found.location.removeprefix(f"{self._root}/")
            yield Entry(name, found.size_bytes, found.modified_ns)

    def read(self, name: str) -> bytes | None:
        try:  # A single request cannot mix two versions of the file.
            return bytes(self._objects.begin(f"{self._root}/{name}", 2**31 - 1)[0])
        except SnapshotGone:
            return None

    def read_chunks(self, name: str, first_bytes: int) -> Iterator[Chunk]:
        found = self._objects.head(f"{self._root}/{name}")
        start, end = 0, first_bytes
        while found is not None and start < found.size_bytes:
            end = min(end, found.size_bytes)
            yield self._objects.read(found.location, start, end, found.version)[0]
            start, end = end, end + _REQUEST_BYTES

    def write(self, name: str, content: bytes) -> None:
        self._objects.write(f"{self._root}/{name}", content)

    def write_chunks(self, name: str, chunks: Iterable[bytes], size_bytes: int) -> None:
        content = b"".join(chunks) if size_bytes <= _REQUEST_BYTES else iter(chunks)
        self._objects.write(f"{self._root}/{name}", content)

    def remove(self, names: Sequence[str]) -> None:
        self._objects.delete([f"{self._root}/{name}" for name in names])
