"""Local copies of Parquet objects that have just the parts that are wanted.

A copy is a sparse file of the object's full size: what was fetched stands where it stands in the
object, and the rest is a hole that takes no space. So the engine reads it as it reads any file, and
only the columns that are needed travel. A hole that is read all the same is no valid page, and an
error.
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
"""At once. A request to a distant store takes 20 to 100 ms, whatever its size."""
_WHOLE_BYTES: Final = 256 * 1024
"""Objects up to this size are fetched by one request."""
_TAIL_BYTES: Final = 64 * 1024
"""Guess of a footer's size; the rest of a larger one takes another request."""
_PIECE_BYTES: Final = 1024 * 1024
"""Of one request, so that what is under way at once stays small: larger ones are no faster."""
_SMALL_HOLE_BYTES: Final = 64 * 1024
"""Less than this between two wanted parts travels with them."""
_MAGIC: Final = b"PAR1"
_END_BYTES: Final = 8
"""The footer's length, and the magic."""

T = TypeVar("T")
R = TypeVar("R")
Part = tuple[int, int]
"""Offsets in an object: from, and to (not included)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectRef:
    """An object to copy."""

    location: str
    size_bytes: int
    version: str = ""
    """Empty: whatever is there."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """A sparse copy and what is in it."""

    wanted: ObjectRef
    path: str
    version: str
    """Of the object that it is a copy of."""
    filled_from: int
    """All bytes from here on are there; 0: the copy is whole."""


class Copies:
    """Copies of one source's objects, in a directory of their own that the caller removes."""

    def __init__(self, objects: Objects, directory: Path, *, only_footers: bool = False) -> None:
        """`only_footers`: nobody will read rows, so none are fetched or kept ahead of time."""
        self._objects = objects
        self._directory = directory
        self._only_footers = only_footers
        self._count = 0

    def footers(self, wanted: Sequence[ObjectRef]) -> tuple[Copy, ...]:
        """Copies that have at least the footers of Parquet files.

        Raises:
            SnapshotGone: an object is not there, or not as it is wanted.
            NotAcceleratable: it is not Parquet.
            ConfigError, SourceUnavailable: as `Objects.read`, or the disk is full.
        """
        places = self._places(len(wanted))
        return self._each(lambda pair: self._footer(*pair), tuple(zip(wanted, places, strict=True)))

    def whole(self, wanted: Sequence[ObjectRef]) -> Mapping[str, str]:
        """Paths of whole copies, by location, whatever the objects are.

        Raises:
            SnapshotGone, ConfigError, SourceUnavailable: as `footers`.
        """
        copies = tuple(
            Copy(wanted=each, path=path, version=each.version, filled_from=each.size_bytes)
            for each, path in zip(wanted, self._places(len(wanted)), strict=True)
        )
        for copy in copies:
            Path(copy.path).touch()
        self.fill({}, copies)
        return {copy.wanted.location: copy.path for copy in copies}

    def fill(self, without: Mapping[str, Iterable[Part]], copies: Iterable[Copy]) -> None:
        """Fetch all that `copies` lack, but for the parts `without`, by location.

        Raises:
            SnapshotGone, ConfigError, SourceUnavailable: as `footers`.
        """
        pieces = [
            (copy, piece)
            for copy in copies
            for part in _needed(copy.filled_from, without.get(copy.wanted.location, ()))
            for piece in _pieces(part)
        ]
        self._each(lambda piece: self._fetch(*piece), pieces)

    def _places(self, count: int) -> Sequence[str]:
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
            raise NotAcceleratable(f"{wanted.location} is not Parquet, or is encrypted")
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
    def _each(work: Callable[[T], R], items: Sequence[T]) -> tuple[R, ...]:
        """`work` on all items, several at once; the first error ends it."""
        if not items:
            return ()
        with ThreadPoolExecutor(min(_REQUESTS, len(items)), "objects") as pool:
            try:
                return tuple(pool.map(work, items))
            except BaseException:
                pool.shutdown(cancel_futures=True)
                raise


def _write(location: str, path: str, offset: int, content: memoryview) -> None:
    """Write all of `content`. A disk that fills up takes a part without an error, and the zeros
    in place of the rest could pass for values."""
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
            f"{location} cannot be copied to {path}: {error.strerror}; is there room on that disk?"
        ) from error


def _joined(parts: Iterable[Part]) -> Sequence[Part]:
    """`parts` in order, those that touch as one."""
    joined: list[Part] = []
    for start, stop in sorted(parts):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], stop)
        else:
            joined.append((start, stop))
    return joined


def _needed(end: int, without: Iterable[Part]) -> Iterable[Part]:
    """What of the bytes before `end` lies outside of `without`."""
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
