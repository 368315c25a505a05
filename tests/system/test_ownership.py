"""Directories that others could have made or changed are refused, with their name."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from accel_dask.errors import ConfigError
from accel_dask.local.directories import CLUSTER_NAME, make_cluster_directory
from accel_dask.system.ownership import make_own_directory


@pytest.fixture
def shared(tmp_path: Path) -> Path:
    """A directory that all may write into, as `/tmp`."""
    directory = tmp_path / "shared"
    directory.mkdir()
    directory.chmod(0o1777)
    return directory


def mode_of(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_all_that_is_made_is_for_one_user_whatever_the_umask(shared: Path) -> None:
    before = os.umask(0)
    try:
        make_own_directory(shared / "hosts" / "host-1")
    finally:
        os.umask(before)
    assert mode_of(shared / "hosts") == mode_of(shared / "hosts" / "host-1") == 0o700


def test_ones_own_that_others_may_read_is_closed(shared: Path) -> None:
    own = shared / "own"
    own.mkdir()
    own.chmod(0o755)
    make_own_directory(own)
    make_own_directory(own)
    assert mode_of(own) == 0o700


@pytest.mark.parametrize("below", ["", "host-1", "deeper/host-1"])
def test_a_link_is_refused_wherever_it_stands_among_others(
    shared: Path, tmp_path: Path, below: str
) -> None:
    (tmp_path / "elsewhere").mkdir()
    (shared / "link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match=r"shared/link "):
        make_own_directory(shared / "link" / below)
    assert list((tmp_path / "elsewhere").iterdir()) == []


def test_a_directory_that_all_may_write_into_is_refused(shared: Path) -> None:
    with pytest.raises(ConfigError, match="world-writable"):
        make_own_directory(shared)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
@pytest.mark.parametrize("below", ["", "host-1"])
def test_what_another_user_made_beforehand_is_refused(shared: Path, below: str) -> None:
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
    make_cluster_directory(data)  # a cluster's from before its directory was closed to others
    assert data.stat().st_mode & 0o777 == 0o700
