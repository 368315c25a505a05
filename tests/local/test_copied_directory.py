"""A copy of a local cluster's directory is recognized, so that it reuses no epoch numbers."""

from __future__ import annotations

import shutil
from pathlib import Path

from accel_dask.local.directories import CLUSTER_NAME, is_copy, mark_original


def test_copy_of_a_local_cluster_is_recognized_once(tmp_path: Path) -> None:
    original = tmp_path / "cluster"
    original.mkdir()
    (original / CLUSTER_NAME).write_text("name")
    assert not is_copy(original)
    mark_original(original)
    copy = shutil.copytree(original, tmp_path / "backup")
    assert is_copy(copy)
    assert not is_copy(original.rename(tmp_path / "moved"))
    mark_original(copy)
    assert not is_copy(copy)
