"""Embedded etcd members that freeze, crash repeatedly or restart with an older history."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from etcd_health import health_of
from store_support import events_until, eventually, fresh_settings, put, tmpfs_dir

from accel_dask.errors import StoreMismatch
from accel_dask.metastore.etcd.binary import EtcdBinary, find_etcd
from accel_dask.metastore.etcd.channel import Deadlines
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.etcd.store import EtcdStore

pytestmark = pytest.mark.chaos

IMPATIENT = Deadlines(read_attempt=0.5, read=1.5, write_attempt=0.4, write=1.5, bar=0.2)


@pytest.fixture(scope="module")
def binary() -> EtcdBinary:
    return find_etcd(allow_faulty=True)


@pytest.fixture
def data_dir() -> Iterator[Path]:
    with tmpfs_dir() as directory:
        yield directory


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_frozen_member_does_not_block_shutdown(data_dir: Path, binary: EtcdBinary) -> None:
    etcd = EmbeddedEtcd(data_dir, 3, binary=binary).start()
    pids = etcd.pids()
    leader = etcd.leader_index()
    etcd.pause(leader)
    os.kill(pids[(leader + 1) % 3], signal.SIGSTOP)  # The supervisor does not know.
    before = time.monotonic()
    etcd.stop()
    assert time.monotonic() - before < 7
    assert not any(map(is_alive, pids))
    etcd.stop()


def test_crash_looping_member_is_not_restarted(data_dir: Path, binary: EtcdBinary) -> None:
    with EmbeddedEtcd(data_dir, binary=binary) as etcd:
        killed: set[int] = set()

        def kill_and_check() -> bool:
            (member,) = health_of(etcd)
            if member.running and member.pid not in killed:
                killed.add(member.pid)
                os.kill(member.pid, signal.SIGKILL)
            return member.gave_up

        eventually(kill_and_check, 30)
        assert len(killed) == 6
        assert not health_of(etcd)[0].running


def test_restored_older_history_is_detected() -> None:
    """Restart the cluster from an older copy of its data, as when restoring a backup."""
    with tmpfs_dir() as data_dir:
        with EmbeddedEtcd(data_dir, allow_faulty=True) as etcd:
            settings = fresh_settings(*etcd.endpoints)
            with EtcdStore(settings) as store:
                put(store, "old")
        shutil.copytree(data_dir / "m0", data_dir / "backup")
        with EtcdStore(settings, IMPATIENT) as store:
            with EmbeddedEtcd(data_dir, allow_faulty=True):
                for _ in range(5):
                    newest = put(store, "new")
                watch = store.watch("", newest)
                events_until(watch, bool)
            shutil.rmtree(data_dir / "m0")
            (data_dir / "backup").rename(data_dir / "m0")
            with EmbeddedEtcd(data_dir, allow_faulty=True):
                with pytest.raises(StoreMismatch, match="rolled back"):
                    store.read()
                with pytest.raises(StoreMismatch, match="rolled back"):
                    put(store, "new")
                with pytest.raises(StoreMismatch):
                    events_until(watch, lambda _: False, 20)
                with EtcdStore(settings) as witness:
                    assert [item.key for item in witness.read().items] == ["old"]
