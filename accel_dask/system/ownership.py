"""Creates private directories, and rejects directories that are open to tampering."""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

from accel_dask.errors import ConfigError


def make_own_directory(directory: Path) -> None:
    """Create `directory` and any missing parents, accessible only to the current user.

    If `directory` already exists, it must belong to the current user.

    The directory can be located under a world-writable directory such as `/tmp`. In that case, all
    directories between `/tmp` and `directory` must belong to the current user or to root. Otherwise
    another user could replace `directory`.

    Raises:
        ConfigError: If the directory belongs to another user, is a link or is world-writable.
        OSError: If the directory cannot be created.
    """
    directory = Path(os.path.abspath(directory))  # noqa: PTH100 - links are not followed
    is_below_shared = False
    for parent in reversed(directory.parents):
        _make(parent)
        status = parent.lstat()
        if is_below_shared and not (stat.S_ISDIR(status.st_mode) and _is_trusted(status)):
            raise _untrusted_error(parent)
        is_below_shared = is_below_shared or bool(parent.stat().st_mode & stat.S_IWOTH)
    _make(directory)
    if not is_own_directory(directory):
        raise _untrusted_error(directory)
    if directory.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        directory.chmod(0o700)


def _make(directory: Path) -> None:
    with contextlib.suppress(FileExistsError):
        if not directory.is_dir():
            directory.mkdir(mode=0o700)


def _is_trusted(status: os.stat_result) -> bool:
    return status.st_uid in {0, os.geteuid()}


def _untrusted_error(directory: Path) -> ConfigError:
    return ConfigError(
        f"The directory {directory} is not safe for the cluster's files, because other users "
        "could read or change them. It belongs to another user, is a symbolic link or is "
        "world-writable. Choose a directory that does not exist yet, such as a subdirectory of "
        "the mount point."
    )


def is_own_directory(directory: Path) -> bool:
    """Return whether `directory` is safe to use.

    It must belong to the current user, must not be a symbolic link, and must not be world-writable.
    """
    status = directory.lstat()
    is_owned = stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid()
    return is_owned and not status.st_mode & stat.S_IWOTH
