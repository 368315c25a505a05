"""Directories that another user could have tampered with are rejected by name."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from accel_dask.errors import ConfigError
from accel_dask.local.directories import CLUSTER_NAME, make_cluster_directory
from accel_dask.system.ownership import make_own_directory


@pytest.fixture
def shared(tmp_path: Path) -> Path:
    """Return a world-writable directory like `/tmp`."""
    directory = tmp_path / "shared"
    directory.mkdir()
    directory.chmod(0o1777)
    return directory


def mode_of(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_created_directories_are_private_despite_umask(shared: Path) -> None:
    before = os.umask(0)
    try:
        make_own_directory(shared / "hosts" / "host-1")
    finally:
        os.umask(before)
    assert mode_of(shared / "hosts") == mode_of(shared / "hosts" / "host-1") == 0o700


def test_existing_readable_directory_is_made_private(shared: Path) -> None:
    own = shared / "own"
    own.mkdir()
    own.chmod(0o755)
    make_own_directory(own)
    make_own_directory(own)
    assert mode_of(own) == 0o700


@pytest.mark.parametrize("below", ["", "host-1", "deeper/host-1"])
def test_link_below_shared_directory_is_rejected(shared: Path, tmp_path: Path, below: str) -> None:
    (tmp_path / "elsewhere").mkdir()
    (shared / "link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match=r"shared/link "):
        make_own_directory(shared / "link" / below)
    assert list((tmp_path / "elsewhere").iterdir()) == []


def test_world_writable_directory_is_rejected(shared: Path) -> None:
    with pytest.raises(ConfigError, match="world-writable"):
        make_own_directory(shared)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
@pytest.mark.parametrize("below", ["", "host-1"])
def test_directory_of_another_user_is_rejected(shared: Path, below: str) -> None:
    theirs = shared / "accel-dask-0"
    theirs.mkdir(mode=0o755)
    os.chown(theirs, 12345, 12345)
    with pytest.raises(ConfigError, match=r"accel-dask-0 "):
        make_own_directory(theirs / below)
    assert list(theirs.iterdir()) == []


def test_a_directory_with_other_files_is_not_taken_for_a_cluster(tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir(mode=0o755)
    make_cluster_directory(data)
    assert data.stat().st_mode & 0o777 == 0o700, "an empty one is"
    data.chmod(0o755)
    (data / "orders.parquet").touch()
    with pytest.raises(ConfigError, match=r"data/accel-dask"):
        make_cluster_directory(data)
    assert data.stat().st_mode & 0o777 == 0o755
    (data / CLUSTER_NAME).touch()
    make_cluster_directory(data)  # A cluster directory from before directories were made private.
    assert data.stat().st_mode & 0o777 == 0o700
