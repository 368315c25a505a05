"""What a host reports about the space in its directories."""

from __future__ import annotations

import os
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulated_world import World

from accel_dask.errors import DiskFull, LoaderCrashed
from accel_dask.model.member import Worker
from accel_dask.model.tenant import MIB
from accel_dask.worker_plugin.agent.storage import as_disk_full, with_storage


def test_only_the_files_of_others_make_a_host_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (host,) = World().begin(memory_bytes=1024 * MIB).view.records(Worker)
    host = replace(host, shard_dir=str(tmp_path))

    def measured(known: Worker, *, own: int, foreign: int, name: str = "a.duckdb") -> Worker:
        """Measure a file system of 1,024 MiB. The sizes are in MiB."""
        used = (own + foreign) * MIB
        usage = SimpleNamespace(total=1024 * MIB, used=used, free=1024 * MIB - used)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        (file := tmp_path / name).touch()
        os.truncate(file, own * MIB)
        try:
            return with_storage(known, tmp_path / "deleted-spill")
        finally:
            file.unlink()

    assert measured(host, own=500, foreign=10) == host
    assert measured(host, own=1020, foreign=0).shard_dir_bytes is None
    limited = measured(host, own=100, foreign=524)
    assert limited == replace(host, shard_dir_bytes=500 * MIB)
    assert measured(limited, own=200, foreign=530) == limited, "a small change causes no write"
    assert not measured(host, own=500, foreign=524, name="a.7.tmp.duckdb").is_full
    full = measured(limited, own=100, foreign=920)
    assert full.is_full
    assert str(tmp_path) in full.storage_problem
    assert measured(full, own=100, foreign=0) == host


def test_failures_to_write_are_recognized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OSError, match="Errno") as raised:
        Path("/dev/full").write_bytes(b"x")
    assert isinstance(as_disk_full(LoaderCrashed(str(raised.value)), tmp_path, tmp_path), DiskFull)
    other = LoaderCrashed("The loader was killed.")
    assert as_disk_full(other, tmp_path, tmp_path) is other
    monkeypatch.setattr(os, "access", lambda *_: False)  # Root ignores permissions.
    assert isinstance(as_disk_full(other, tmp_path, tmp_path), DiskFull)
