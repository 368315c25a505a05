"""Create the directories of a local cluster, and clean up after killed clusters."""

from __future__ import annotations

import json
import logging
import os
import shutil
import stat
import tempfile
from pathlib import Path
from typing import Final

from accel_dask.errors import ConfigError
from accel_dask.system.ownership import is_own_directory, make_own_directory
from accel_dask.system.process_start import start_ticks

log = logging.getLogger(__name__)

_SHM = Path("/dev/shm")  # noqa: S108 - a memory file system is required
_PREFIX: Final = "accel-dask-"
CLUSTER_NAME: Final = "cluster-name"
"""The name of a marker file in the cluster's directory. The file is created on the first start."""
_ORIGINAL: Final = "original"


def temporary_directory() -> Path:
    return Path(tempfile.mkdtemp(prefix=_PREFIX))


def make_cluster_directory(directory: Path) -> None:
    """Create the cluster's directory, accessible only to the current user.

    Raises:
        ConfigError: If the directory belongs to another user, or if it is accessible to other users
            and already contains files that do not belong to a cluster.
    """
    is_open = directory.is_dir() and directory.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO)
    if is_open and not (directory / CLUSTER_NAME).exists() and any(directory.iterdir()):
        raise ConfigError(
            f"Cannot use {directory} for the cluster. It contains unrelated files and is "
            "accessible to other users, but a cluster's directory must be private. Use a new "
            f"directory, such as {directory / 'accel-dask'}"
        )
    make_own_directory(directory.resolve())


def is_copy(directory: Path) -> bool:
    """Return whether the cluster's directory is a fresh copy, such as a restored backup.

    A copy is fresh until a cluster runs in it. `mark_original` saves the inode number and ctime of
    a file that is never modified. If the file now has different values, it must have been copied.
    """
    marker = directory / _ORIGINAL
    return marker.exists() and marker.read_text(encoding="ascii") != _identity(directory)


def mark_original(directory: Path) -> None:
    """Record that the cluster runs in `directory`, so that `is_copy` recognizes later copies."""
    (directory / _ORIGINAL).write_text(_identity(directory), encoding="ascii")


def _identity(directory: Path) -> str:
    # A deleted file's inode number may be reused, but no program can copy a file's change time.
    found = (directory / CLUSTER_NAME).stat()
    return f"{found.st_ino} {found.st_ctime_ns}"


def make_shard_root(cluster_name: str, directory: Path, *, is_temporary: bool) -> Path:
    """Create and return the in-memory directory in which all hosts store their shards.

    First remove any shards that remain from killed temporary clusters.

    Raises:
        ConfigError: If the directory belongs to another user.
    """
    remove_orphaned_shards()
    root = _shard_parent() / f"{_PREFIX}{cluster_name}"
    make_own_directory(root)
    owner = {
        "directory": str(directory),
        "is_temporary": is_temporary,
        "pid": os.getpid(),
        "start_ticks": start_ticks(os.getpid()),
    }
    (root / "owner.json").write_text(json.dumps(owner), encoding="utf-8")
    return root


def remove_orphaned_shards() -> None:
    """Remove shard files that no cluster will use again.

    They belong to a temporary cluster that was killed, or to a cluster whose directory was deleted.
    """
    for stale in _shard_parent().glob(f"{_PREFIX}*/owner.json"):
        _remove_if_orphaned(stale)


def _shard_parent() -> Path:
    is_usable = _SHM.is_dir() and os.access(_SHM, os.W_OK)
    return _SHM if is_usable else Path(tempfile.gettempdir())


def _remove_if_orphaned(owner_file: Path) -> None:
    try:
        if not is_own_directory(owner_file.parent):
            return  # Another user's owner file could name any directory for deletion.
        owner = json.loads(owner_file.read_text(encoding="utf-8"))
        directory = Path(owner["directory"])
        was_killed = owner.get("is_temporary") and start_ticks(owner["pid"]) != owner["start_ticks"]
        if was_killed and directory.name.startswith(_PREFIX):
            shutil.rmtree(directory, ignore_errors=True)
        if was_killed or not directory.is_dir():
            shutil.rmtree(owner_file.parent, ignore_errors=True)
    except (OSError, ValueError, KeyError) as error:
        log.debug("Not removing %s: %s", owner_file, error)
