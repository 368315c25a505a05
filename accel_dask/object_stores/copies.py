"""Downloads parts of Parquet files from an object store into local copies.

A copy is a sparse file with the same size as the object. Only the required columns are downloaded,
and they are written at their original offsets. The rest of the file is empty and uses no disk
space. DuckDB reads a copy like any other Parquet file. If it reads an empty region by mistake, it
fails with an error, because zeros are not a valid Parquet page.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from accel_dask.errors import NotAcceleratable, SourceUnavailable
from accel_dask.object_stores.objects import Objects

_REQUESTS: Final = 16
"""The number of concurrent requests. Even a small remote request takes 20 to 100 ms."""
_WHOLE_BYTES: Final = 256 * 1024
"""Objects up to this size are fetched in a single request."""
_TAIL_BYTES: Final = 64 * 1024
"""The assumed size of a footer. A larger footer needs a second request."""
_PIECE_BYTES: Final = 1024 * 1024
"""The maximum size of one request. Larger requests use more memory and are no faster."""
_SMALL_HOLE_BYTES: Final = 64 * 1024
"""Two byte ranges are downloaded as one range if the gap between them is smaller than this."""
_MAGIC: Final = b"PAR1"
_END_BYTES: Final = 8
"""The size of the trailer, which consists of the footer's length and the magic bytes."""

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
    """A local copy of an object. Some of its byte ranges might not be downloaded yet."""

    wanted: ObjectRef
    path: str
    version: str
    """The version of the object that was copied."""
    filled_from: int
    """The offset at which the downloaded tail of the object begins.

    An offset of 0 means that the whole object has been downloaded.
    """


class Copies:
    """Downloads a source's objects to a directory. The caller must remove the directory."""

    def __init__(self, objects: Objects, directory: Path, *, only_footers: bool = False) -> None:
        """Create a downloader. If `only_footers` is True, only Parquet footers are downloaded."""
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
        """Download entire objects of any format. Return a map from each location to its local path.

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

    def fill(self, skipped: Mapping[str, Iterable[Part]], copies: Iterable[Copy]) -> None:
        """Download the bytes that are still missing from `copies`.

        `skipped` lists the byte ranges that are not needed. Its keys are the objects' locations.

        Raises:
            SnapshotGone, ConfigError, SourceUnavailable: See `footers`.
        """
        pieces = [
            (copy, piece)
            for copy in copies
            for part in _needed(copy.filled_from, skipped.get(copy.wanted.location, ()))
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
    def _map_concurrently[T, R](work: Callable[[T], R], items: Sequence[T]) -> tuple[R, ...]:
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
    """Write all of `content` at `offset`, repeating the write until it is complete.

    On a nearly full disk, a write can be partial without reporting an error. The unwritten bytes
    would then read as zeros and could be mistaken for data.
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
    """Sort the byte ranges in `parts`, and merge those that overlap or touch."""
    joined: list[Part] = []
    for start, stop in sorted(parts):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], stop)
        else:
            joined.append((start, stop))
    return joined


def _needed(end: int, skipped: Iterable[Part]) -> Iterable[Part]:
    """Yield the byte ranges to download: from 0 to `end`, except for the ranges in `skipped`."""
    at = 0
    for start, stop in _joined(skipped):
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
