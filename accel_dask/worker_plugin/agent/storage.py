"""Measures the free space of a host's directories, which other programs can also use up."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from accel_dask.errors import AccelError, DiskFull
from accel_dask.model.member import Worker
from accel_dask.model.tenant import MIB

_MIN_FREE_BYTES: Final = 64 * MIB
"""A file system with less free space is full. A small one needs only the fraction `_TOLERANCE`."""
_TOLERANCE: Final = 1 / 16
"""Smaller relative differences in capacity are not reported, so that writes to etcd are rare."""
_NO_SPACE: Final = tuple(map(os.strerror, (errno.ENOSPC, errno.EDQUOT, errno.EROFS)))


def with_storage(host: Worker, spill_dir: Path) -> Worker:
    """Return `host` with the current `shard_dir_bytes` and `storage_problem`."""
    capacity, problem = _capacity(host)
    if not problem and (because := _why_unwritable(spill_dir) or _why_full(spill_dir)):
        problem = f"its spill directory {spill_dir} {because}"
    known = host.shard_dir_bytes
    if capacity and known and abs(capacity - known) < known * _TOLERANCE:
        capacity = known
    return replace(host, shard_dir_bytes=capacity, storage_problem=problem)


def rough_space(directory: Path) -> int:
    """Return a cheap value that changes if the directory's free space halves or is read-only."""
    try:
        found = os.statvfs(directory)
    except OSError:
        return 0
    return 0 if found.f_flag & os.ST_RDONLY else (found.f_bavail * found.f_frsize).bit_length()


def as_disk_full(error: AccelError, shard_dir: Path, spill_dir: Path) -> AccelError:
    """Return `DiskFull` if a load failed because it could not write, and otherwise `error`.

    The message is searched, because each library reports such a failure with another exception.
    """
    if isinstance(error, DiskFull) or not (
        any(text in str(error) for text in _NO_SPACE) or _why_unwritable(shard_dir)
    ):
        return error
    return DiskFull(f"The disk of {shard_dir} or of {spill_dir} is full or read-only: {error}")


def _capacity(host: Worker) -> tuple[int | None, str]:
    directory = Path(host.shard_dir)
    if because := _why_unwritable(directory):
        return 0, f"its shard directory {directory} {because}"
    usage, enough = shutil.disk_usage(_existing(directory)), host.memory_bytes * (1 - _TOLERANCE)
    if usage.free >= enough:
        return None, ""
    own = unfinished = 0
    for file in directory.glob("*"):
        with suppress(FileNotFoundError):
            size = file.stat().st_size
            own += size
            unfinished += size if ".tmp." in file.name else 0
    # The host's own files do not make it full: a load that does not fit fails by itself.
    least = _least_free(usage.total)
    if usage.free + unfinished < least < usage.used - own:
        return 0, f"other files have filled the file system of its shard directory {directory}"
    return (None if own + usage.free >= enough else max(own + usage.free, 1)), ""


def _why_unwritable(directory: Path) -> str:
    return "" if os.access(_existing(directory), os.W_OK | os.X_OK) else "is read-only"


def _existing(directory: Path) -> Path:
    """Return `directory` or, if it was deleted, the directory in which loaders create it again."""
    return next(path for path in (directory, *directory.absolute().parents) if os.path.exists(path))  # noqa: PTH110 - never raises


def _why_full(directory: Path) -> str:
    usage = shutil.disk_usage(_existing(directory))
    return "is on a full file system" if usage.free < _least_free(usage.total) else ""


def _least_free(total_bytes: int) -> float:
    return min(_MIN_FREE_BYTES, total_bytes * _TOLERANCE)
