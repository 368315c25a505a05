"""Leases that a helper process renews while their holder is busy, hung or dead."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import psutil
import pytest
from store_support import etcd_members, eventually, fresh_settings, put

from accel_dask.config import StoreSettings
from accel_dask.metastore.etcd import renewal_client
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.model.codec import encode

pytestmark = [pytest.mark.contract, pytest.mark.slow]

TTL = 2.0
_HOLDER = """
import ctypes, sys, time
from accel_dask.model.codec import decode
from accel_dask.config import StoreSettings
from accel_dask.metastore.base import PutOp, Transaction
from accel_dask.metastore.etcd.store import EtcdStore

store = EtcdStore(decode(sys.argv[1].encode(), StoreSettings), renew_in_subprocess=True)
lease = store.lease(float(sys.argv[2]))
store.commit(Transaction(ops=(PutOp("held", b"", lease.lease_id),)))
granted_at = lease._delegated.renewed_at
while lease._delegated.renewed_at == granted_at:  # The helper starts slowly on a busy machine.
    time.sleep(0.01)
print("held", flush=True)
for line in sys.stdin:
    ctypes.PyDLL(None).sleep(int(line))  # with the interpreter's lock held
    print("worked", flush=True)
"""


@pytest.fixture(scope="module")
def etcd() -> Iterator[EmbeddedEtcd]:
    with etcd_members() as running:
        yield running


@contextmanager
def holder(settings: StoreSettings) -> Iterator[subprocess.Popen[bytes]]:
    """Start a process that holds a lease with the key `held` attached."""
    command = (sys.executable, "-c", _HOLDER, encode(settings).decode(), str(TTL))
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        try:
            yield process
        finally:
            process.kill()


def test_lease_survives_while_holder_hogs_gil(etcd: EmbeddedEtcd) -> None:
    settings = fresh_settings(*etcd.endpoints)
    with EtcdStore(settings) as store, holder(settings) as process:
        assert process.stdin is not None
        process.stdin.write(b"%d\n" % (3 * TTL))
        process.stdin.flush()
        begun_at = time.monotonic()
        eventually(lambda: time.monotonic() > begun_at + 3 * TTL)
        assert store.get("held")
        assert process.stdout is not None
        assert process.stdout.readline() == b"worked\n"


def test_lease_expires_when_holder_is_stopped(etcd: EmbeddedEtcd) -> None:
    settings = fresh_settings(*etcd.endpoints)
    with EtcdStore(settings) as store, holder(settings) as process:
        stopped_at = time.monotonic()
        os.kill(process.pid, signal.SIGSTOP)
        eventually(lambda: store.get("held") is None, 25)
        assert time.monotonic() > stopped_at + TTL / 3


def test_lease_expires_when_holder_is_killed(etcd: EmbeddedEtcd) -> None:
    settings = fresh_settings(*etcd.endpoints)
    with EtcdStore(settings) as store, holder(settings) as process:
        (renewing,) = psutil.Process(process.pid).children()
        process.kill()
        eventually(lambda: store.get("held") is None, 30)
        eventually(lambda: not renewing.is_running())


def test_lease_expires_when_holder_hangs(
    etcd: EmbeddedEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()
    monkeypatch.setattr(renewal_client.DelegatedLease, "heartbeat", lambda _: released.wait(60))
    monkeypatch.setattr(renewal_client, "_HEARTBEAT_TIMEOUT_SECONDS", 1.0)
    with EtcdStore(fresh_settings(*etcd.endpoints), renew_in_subprocess=True) as store:
        put(store, "held", lease_id=store.lease(TTL).lease_id)
        eventually(lambda: store.get("held") is None, 30)
        released.set()


def test_leases_survive_killed_renewal_process(
    etcd: EmbeddedEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal_client, "_RESTART_SECONDS", 0.5)
    with EtcdStore(fresh_settings(*etcd.endpoints), renew_in_subprocess=True) as store:
        leases = [store.lease(TTL) for _ in range(3)]
        renewing = store._renewing
        assert renewing is not None
        for _ in range(2):
            eventually(renewing.is_running)
            os.kill(renewing.pid, signal.SIGKILL)
            killed_at = time.monotonic()
            eventually(lambda at=killed_at: all(lease.valid_until() > at + TTL for lease in leases))
        assert not any(lease.is_lost() for lease in leases)


def test_renewal_process_keeps_normal_priority() -> None:
    """This runs in a separate process, because the priority may not be restorable."""
    code = """
import os, psutil
from accel_dask.config import StoreSettings
from accel_dask.system.priority import lower_priority
from accel_dask.metastore.etcd.store import EtcdStore

store = EtcdStore(StoreSettings(), renew_in_subprocess=True)
lower_priority()
(renewing,) = psutil.Process().children()
assert os.getsid(renewing.pid) == renewing.pid
print(psutil.Process().nice(), renewing.nice())
store.close()
"""
    told = subprocess.run((sys.executable, "-c", code), capture_output=True, text=True, check=True)
    assert told.stdout.split() == ["10", "0"]
