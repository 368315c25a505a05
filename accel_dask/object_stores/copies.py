"""Partial local copies of Parquet objects.

A copy is a sparse file with the object's full size. Fetched ranges are at their original offsets,
and the rest is a hole that uses no disk space. DuckDB reads a copy like any other file, while only
the required columns are downloaded. A hole is not a valid page, so reading one fails with an error.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from accel_dask.errors import NotAcceleratable, SourceUnavailable
from accel_dask.object_stores.objects import Objects

_REQUESTS: Final = 16
"""The number of concurrent requests. A remote request takes 20 to 100 ms regardless of size."""
_WHOLE_BYTES: Final = 256 * 1024
"""Objects up to this size are fetched in a single request."""
_TAIL_BYTES: Final = 64 * 1024
"""The assumed size of a footer. A larger footer needs a second request."""
_PIECE_BYTES: Final = 1024 * 1024
"""The maximum size of one request. Larger requests use more memory and are no faster."""
_SMALL_HOLE_BYTES: Final = 64 * 1024
"""A gap between two required ranges is also fetched if it is smaller than this."""
_MAGIC: Final = b"PAR1"
_END_BYTES: Final = 8
"""The size of the trailer, which consists of the footer's length and the magic bytes."""

T = TypeVar("T")
R = TypeVar("R")
Part = tuple[int, int]
"""A half-open byte range in an object."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectRef:
    """An object to copy."""

    location: str
    size_bytes: int
    version: str = ""
    """The required version, or an empty string for any version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """A sparse copy of an object."""

    wanted: ObjectRef
    path: str
    version: str
    """The version of the object that was copied."""
    filled_from: int
    """The copy has every byte from this offset to the end. It is 0 for a complete copy."""


class Copies:
    """Creates copies of one source's objects in a dedicated directory, which the caller removes."""

    def __init__(self, objects: Objects, directory: Path, *, only_footers: bool = False) -> None:
        """Pass `only_footers` if no rows will be read. Row data is then not fetched or stored."""
        self._objects = objects
        self._directory = directory
        self._only_footers = only_footers
        self._count = 0

    def footers(self, wanted: Sequence[ObjectRef]) -> tuple[Copy, ...]:
        """Create copies that contain at least the footers of the given Parquet files.

        Raises:
            SnapshotGone: If an object is missing or has changed.
            NotAcceleratable: If an object is not a Parquet file.
            ConfigError, SourceUnavailable: If `Objects.read` fails or the disk is full.
        """
        paths = self._new_paths(len(wanted))
        return self._map_concurrently(
            lambda pair: self._footer(*pair), tuple(zip(wanted, paths, strict=True))
        )

    def whole(self, wanted: Sequence[ObjectRef]) -> Mapping[str, str]:
        """Copy objects of any format completely, and return the local paths by location.

        Raises:
            SnapshotGone, ConfigError, SourceUnavailable: See `footers`.
        """
        copies = tuple(
            Copy(wanted=each, path=path, version=each.version, filled_from=each.size_bytes)
            for each, path in zip(wanted, self._new_paths(len(wanted)), strict=True)
        )
        for copy in copies:
            Path(copy.path).touch()
        self.fill({}, copies)
        return {copy.wanted.location: copy.path for copy in copies}

    def fill(self, without: Mapping[str, Iterable[Part]], copies: Iterable[Copy]) -> None:
        """Download the missing bytes of `copies`.

        `without` maps an object's location to the byte ranges that need not be downloaded.

        Raises:
            SnapshotGone, ConfigError, SourceUnavailable: See `footers`.
        """
        pieces = [
            (copy, piece)
            for copy in copies
            for part in _needed(copy.filled_from, without.get(copy.wanted.location, ()))
            for piece in _pieces(part)
        ]
        self._map_concurrently(lambda piece: self._fetch(*piece), pieces)

    def _new_paths(self, count: int) -> Sequence[str]:
        self._directory.mkdir(parents=True, exist_ok=True)
        first, self._count = self._count, self._count + count
        return [str(self._directory / f"{number}.parquet") for number in range(first, self._count)]

    def _footer(self, wanted: ObjectRef, path: str) -> Copy:
        size = wanted.size_bytes
        is_whole = size <= _WHOLE_BYTES and not self._only_footers
        start = 0 if is_whole else max(0, size - _TAIL_BYTES)
        content, version = self._objects.read(wanted.location, start, size, wanted.version)
        end = bytes(content[-_END_BYTES:])
        if len(end) < _END_BYTES or end[4:] != _MAGIC:
            raise NotAcceleratable(f"{wanted.location} is not a Parquet file, or is encrypted.")
        footer_at = size - _END_BYTES - int.from_bytes(end[:4], "little")
        if self._only_footers and footer_at > start:
            content, start = content[footer_at - start :], footer_at
        _write(wanted.location, path, start, content)
        if 0 <= footer_at < start:
            more, _ = self._objects.read(wanted.location, footer_at, start, version)
            _write(wanted.location, path, footer_at, more)
            start = footer_at
        return Copy(wanted=wanted, path=path, version=version, filled_from=start)

    def _fetch(self, copy: Copy, part: Part) -> None:
        content, _ = self._objects.read(copy.wanted.location, *part, copy.version)
        _write(copy.wanted.location, copy.path, part[0], content)

    @staticmethod
    def _map_concurrently(work: Callable[[T], R], items: Sequence[T]) -> tuple[R, ...]:
        """Apply `work` to all items concurrently, and stop at the first error."""
        if not items:
            return ()
        with ThreadPoolExecutor(min(_REQUESTS, len(items)), "objects") as pool:
            try:
                return tuple(pool.map(work, items))
            except BaseException:
                pool.shutdown(cancel_futures=True)
                raise


def _write(location: str, path: str, offset: int, content: memoryview) -> None:
    """Write all of `content` at `offset`.

    A nearly full disk can accept a partial write without an error, and the zeros left in the rest
    of the range could be mistaken for data.
    """
    try:
        file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            written = 0
            while written < len(content):
                written += os.pwrite(file, content[written:], offset + written)
        finally:
            os.close(file)
    except OSError as error:
        raise SourceUnavailable(
            f"Cannot copy {location} to {path}: {error.strerror}. Check the free space on that "
            "disk."
        ) from error


def _joined(parts: Iterable[Part]) -> Sequence[Part]:
    """Return `parts` in order, with overlapping and adjacent ranges merged."""
    joined: list[Part] = []
    for start, stop in sorted(parts):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], stop)
        else:
            joined.append((start, stop))
    return joined


def _needed(end: int, without: Iterable[Part]) -> Iterable[Part]:
    """Yield the ranges before `end` that are not covered by `without`."""
    at = 0
    for start, stop in _joined(without):
        if start >= end:
            break
        if stop - start < _SMALL_HOLE_BYTES:
            continue
        if start > at:
            yield at, min(start, end)
        at = stop
    if at < end:
        yield at, end


def _pieces(part: Part) -> Iterable[Part]:
    for start in range(part[0], part[1], _PIECE_BYTES):
        yield start, min(start + _PIECE_BYTES, part[1])
