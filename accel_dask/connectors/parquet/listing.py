"""Lists the files below a path on a local or mounted file system."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

PARQUET_SUFFIXES: Final = (".parquet",)


@dataclass(frozen=True, slots=True)
class ListedFile:
    """An entry in a file listing."""

    path: str
    size_bytes: int
    modified_ns: int
    changed_ns: int
    """The file's status change time (ctime). Programs can set a file's modification time, but not
    its ctime.
    """
    inode: int
    version: str
    """A value that changes when the file's content changes."""


@dataclass(frozen=True, slots=True)
class Listing:
    """All files of a source at one point in time."""

    files: tuple[ListedFile, ...]
    """The non-empty files, sorted by path."""
    empty: tuple[str, ...]
    """The paths of empty files."""
    changed_ns: int
    """The last time at which a file was written, added or removed."""
    others: tuple[str, ...] = ()
    """The paths of the skipped entries in the listed directories.

    An entry is skipped if it is hidden, has another suffix, or does not match the pattern.
    """


def list_files(
    root: Path, pattern: str | None, suffixes: tuple[str, ...] = PARQUET_SUFFIXES
) -> Listing:
    """List the files below `root` that end in one of `suffixes`.

    If `pattern` is given, list the matching files instead.

    Raises:
        OSError: If a directory cannot be read.
    """
    times, others = [0], list[str]()
    if pattern is None:
        below = _walk(str(root), suffixes, times, others)
        found = dict(below) if root.is_dir() else {str(root): root.stat()}
    else:
        found = dict(_matching(pattern, root, times, others))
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
    directory: str, suffixes: tuple[str, ...], times: list[int], others: list[str]
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the files below `directory` that end in one of `suffixes`.

    Each directory's modification time is appended to `times`. These times reveal that files were
    added or removed.
    """
    try:
        times.append(os.stat(directory).st_mtime_ns)  # noqa: PTH116 - pathlib is too slow here
        with os.scandir(directory) as scan:
            entries = list(scan)
    except FileNotFoundError:  # removed concurrently
        return
    for entry in entries:
        is_visible = not is_hidden(entry.name)
        if is_visible and entry.is_dir(follow_symlinks=False):
            yield from _walk(entry.path, suffixes, times, others)
        elif is_visible and entry.name.endswith(suffixes):
            yield from _stat(entry.path)
        else:
            others.append(entry.path)


def _matching(
    pattern: str, root: Path, times: list[int], others: list[str]
) -> Iterator[tuple[str, os.stat_result]]:
    matches = {
        path: status
        for match in glob.iglob(pattern, recursive=True)  # noqa: PTH207 - the pattern is absolute
        if not any(map(is_hidden, Path(match).relative_to(root).parts))
        for path, status in _stat(match)
    }
    yield from matches.items()
    parents = {str(root), *(path.rpartition("/")[0] for path in matches)}
    for parent in parents:
        times += [status.st_mtime_ns for _, status in _stat(parent, stat.S_ISDIR)]
    between = {p for parent in parents for p in parents_of(parent) if len(p) > len(str(root))}
    for directory in parents | between:
        others += [path for path in entries_of(directory) if path not in matches]


def entries_of(directory: str, limit: int | None = None) -> tuple[str, ...]:
    """Return the paths of the entries in `directory`.

    The path of a subdirectory ends with a slash. The result is empty if `directory` is missing or
    unreadable.
    """
    try:
        with os.scandir(directory) as scan:
            return tuple(f"{e.path}/" if e.is_dir() else e.path for e in islice(scan, limit))
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return ()


def parents_of(path: str) -> Iterator[str]:
    """Yield the ancestors of `path`, innermost first, up to the bucket or top-level directory."""
    while (path := path.rpartition("/")[0]) and not path.endswith(":/"):
        yield path


def _stat(
    path: str, is_wanted: Callable[[int], bool] = stat.S_ISREG
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield `path` and its `stat` result.

    Yield nothing if the path does not exist or has the wrong file type.
    """
    try:
        status = os.stat(path)  # noqa: PTH116 - pathlib is too slow here
    except FileNotFoundError:
        return
    if is_wanted(status.st_mode):
        yield path, status


def is_hidden(name: str) -> bool:
    """Return whether `name` begins with `.` or `_`, which marks a temporary or metadata file.

    A partition directory such as `_day=5` is not hidden.
    """
    return name.startswith(".") or (name.startswith("_") and "=" not in name)
