"""Epoch numbers that were used after a backup was taken are not used again after its restore."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest
from memory_store import MemoryStore

from accel_dask.admin.restore import mark_restored
from accel_dask.errors import ConfigError
from accel_dask.local.directories import CLUSTER_NAME, is_copy, mark_original
from accel_dask.metastore.records import ensure_meta, put_record, read_view
from accel_dask.model.datasets.epoch import LastEpoch
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.member import Leader
from accel_dask.scheduler_plugin.epochs.opening import next_number

KNOWN, UNKNOWN = (DatasetId(TenantId("acme"), name) for name in ("known", "unknown"))


def number_after_restore() -> int:
    """Restore a backup in which epoch 7 is the latest, and return the next epoch's number."""
    with MemoryStore() as store:
        before = ensure_meta(store)
        put_record(store, LastEpoch(tenant=KNOWN.tenant, dataset=KNOWN.name, number=EpochNumber(7)))
        put_record(store, Leader(master="m", address="", elected_at_ns=0))
        assert next_number(read_view(store), KNOWN) == 8
        first = mark_restored(store)
        view = read_view(store)
    assert view.leader is None
    assert view.meta is not None
    assert view.meta.incarnation == before.incarnation + 1
    assert next_number(view, KNOWN) == next_number(view, UNKNOWN) == first
    return first


def test_each_restore_of_one_backup_continues_with_higher_numbers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first, an_hour_later = number_after_restore(), time.time() + 3600
    assert first > 10**9
    monkeypatch.setattr(time, "time", lambda: an_hour_later)
    assert number_after_restore() >= first + 3600


def test_empty_metastore_is_rejected() -> None:
    with MemoryStore() as store, pytest.raises(ConfigError):
        mark_restored(store)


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
