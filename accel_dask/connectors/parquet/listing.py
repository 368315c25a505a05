"""The files under a path of a file system, listed cheaply."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ListedFile:
    """A file as it was listed."""

    path: str
    size_bytes: int
    modified_ns: int
    changed_ns: int
    """When its content or its directory entry changed; nobody can set it."""
    inode: int
    version: str
    """Tells its content from another one under the same path."""


@dataclass(frozen=True, slots=True)
class Listing:
    """All files of a source at one moment."""

    files: tuple[ListedFile, ...]
    """By path."""
    empty: tuple[str, ...]
    """Paths of files without a single byte."""
    changed_ns: int
    """When a file was last written, added or removed."""
    others: tuple[str, ...] = ()
    """Paths of what else is in a directory: hidden names, and files that are not `.parquet`."""


def list_files(root: Path, pattern: str | None) -> Listing:
    """The files below `root`, or those that `pattern` matches.

    Raises:
        OSError: the directory cannot be read.
    """
    times, others = [0], list[str]()
    if pattern is None:
        found = dict(_walk(str(root), times, others)) if root.is_dir() else {str(root): root.stat()}
    else:
        found = dict(_matching(pattern, root, times))
    listed = [listed_file(path, entry) for path, entry in sorted(found.items())]
    files = tuple(file for file in listed if file.size_bytes)
    return Listing(
        files,
        tuple(file.path for file in listed if not file.size_bytes),
        max([*times, *(file.modified_ns for file in files)]),
        tuple(sorted(others)),
    )


def listed_file(path: str, status: os.stat_result) -> ListedFile:
    return ListedFile(
        path,
        status.st_size,
        status.st_mtime_ns,
        status.st_ctime_ns,
        status.st_ino,
        str(status.st_mtime_ns),
    )


def _walk(
    directory: str, times: list[int], others: list[str]
) -> Iterator[tuple[str, os.stat_result]]:
    """Files whose names end in `.parquet`; directories remember when entries came and went."""
    try:
        times.append(os.stat(directory).st_mtime_ns)  # noqa: PTH116 - thousands of them
        with os.scandir(directory) as scan:
            entries = list(scan)
    except FileNotFoundError:  # removed meanwhile
        return
    for entry in entries:
        is_visible = not is_hidden(entry.name)
        if is_visible and entry.is_dir(follow_symlinks=False):
            yield from _walk(entry.path, times, others)
        elif is_visible and entry.name.endswith(".parquet"):
            yield from _stat(entry.path)
        else:
            others.append(entry.path)


def _matching(
    pattern: str, root: Path, times: list[int]
) -> Iterator[tuple[str, os.stat_result]]:  # fmt: skip
    parents = set()
    for path in glob.iglob(pattern, recursive=True):  # noqa: PTH207 - of an absolute pattern
        if not any(map(is_hidden, Path(path).relative_to(root).parts)):
            parents.add(os.path.dirname(path))  # noqa: PTH120 - thousands of them
            yield from _stat(path)
    for parent in (str(root), *parents):
        times += [status.st_mtime_ns for _, status in _stat(parent, stat.S_ISDIR)]


def _stat(
    path: str, is_wanted: Callable[[int], bool] = stat.S_ISREG
) -> Iterator[tuple[str, os.stat_result]]:
    """Nothing where there is nothing (any more) of the kind that is wanted."""
    try:
        status = os.stat(path)  # noqa: PTH116 - thousands of them
    except FileNotFoundError:
        return
    if is_wanted(status.st_mode):
        yield path, status


def is_hidden(name: str) -> bool:
    """Writers keep under such names what is not finished, or is no data; `_day=5` is a key."""
    return name.startswith(".") or (name.startswith("_") and "=" not in name)
