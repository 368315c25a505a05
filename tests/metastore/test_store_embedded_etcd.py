"""The embedded etcd: starting, surviving kills, rejecting foreign data and stopping."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from etcd_health import health_of
from store_support import eventually, fresh_settings, put, tmpfs_dir

from accel_dask.config import TlsFiles
from accel_dask.errors import ConfigError, StoreMismatch, StoreUnavailable
from accel_dask.local.certificates import cluster_certificates
from accel_dask.metastore.etcd import server as etcd_server
from accel_dask.metastore.etcd.binary import EtcdBinary, find_etcd
from accel_dask.metastore.etcd.channel import Deadlines
from accel_dask.metastore.etcd.cluster_file import load_cluster, new_cluster, save_cluster
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.etcd.store import EtcdStore

pytestmark = [pytest.mark.contract, pytest.mark.slow]


@pytest.fixture(scope="module")
def binary() -> EtcdBinary:
    return find_etcd(allow_faulty=True)


@pytest.fixture
def data_dir() -> Iterator[Path]:
    with tmpfs_dir() as directory:
        yield directory


def made_without_and_started_with_certificates(data_dir: Path, members: int, tls: TlsFiles) -> None:
    binary = find_etcd(allow_faulty=True)
    with EmbeddedEtcd(data_dir, members, binary=binary):
        pass
    with EmbeddedEtcd(data_dir, members, binary=binary, tls=tls) as etcd:
        assert health_of(etcd)[0].answers


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_three_members_start_survive_kills_and_stop(data_dir: Path, binary: EtcdBinary) -> None:
    with EmbeddedEtcd(data_dir, 3, binary=binary) as etcd:
        assert len(set(etcd.endpoints)) == 3
        health = health_of(etcd)
        assert all(member.running and member.answers for member in health)
        leader = etcd.leader_index()
        with EtcdStore(fresh_settings(*etcd.endpoints)) as store:
            revision = put(store, "k")
            before = etcd.pids()
            etcd.kill(leader)
            eventually(lambda: health_of(etcd)[leader].answers, 20)
            assert etcd.pids()[leader] != before[leader]
            found = store.get("k")
            assert found is not None
            assert found.mod_revision == revision
            pids = etcd.pids()
        started = time.monotonic()
    assert time.monotonic() - started < 6
    assert not any(map(is_alive, pids))
    assert {f.name for f in data_dir.iterdir()} >= {"cluster.json", "m0", "m0.log", "m1", "m2"}


def test_data_and_ports_survive_restart(data_dir: Path, binary: EtcdBinary) -> None:
    with EmbeddedEtcd(data_dir, binary=binary) as etcd:
        settings = fresh_settings(*etcd.endpoints)
        with EtcdStore(settings) as store:
            revision = put(store, "k", b"kept")
    with EmbeddedEtcd(data_dir, binary=binary) as etcd, EtcdStore(settings) as store:
        assert etcd.endpoints == settings.endpoints
        found = store.get("k")
        assert found is not None
        assert found.mod_revision == revision


def test_a_directory_in_use_is_refused(data_dir: Path, binary: EtcdBinary) -> None:
    with (
        EmbeddedEtcd(data_dir, binary=binary),
        pytest.raises(ConfigError, match=f"process {os.getpid()}"),
    ):
        EmbeddedEtcd(data_dir, binary=binary).start()


def test_etcd_environment_variables_are_ignored(
    data_dir: Path, binary: EtcdBinary, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCD_NAME", "somebody")
    monkeypatch.setenv("ETCD_DATA_DIR", "/nowhere")
    with EmbeddedEtcd(data_dir, binary=binary) as etcd:
        assert health_of(etcd)[0].answers


def test_tls_members_require_certificates(data_dir: Path, binary: EtcdBinary) -> None:
    tls = cluster_certificates(data_dir / "tls")
    for _ in range(2):  # The second start must find the data of the first.
        with EmbeddedEtcd(data_dir / "etcd", 3, binary=binary, tls=tls) as etcd:
            plain = fresh_settings(*etcd.endpoints)
            settings = replace(
                plain, ca_file=tls.ca_file, cert_file=tls.cert_file, key_file=tls.key_file
            )
            with EtcdStore(settings) as store:
                put(store, "k")
            for stranger in (plain, replace(settings, cert_file="", key_file="")):
                with (
                    EtcdStore(stranger, Deadlines(read=1.0)) as store,
                    pytest.raises(StoreUnavailable),
                ):
                    store.get("k")


def test_existing_member_can_enable_tls_on_restart(data_dir: Path) -> None:
    tls = cluster_certificates(data_dir / "tls")
    made_without_and_started_with_certificates(data_dir / "one", 1, tls)
    with pytest.raises(StoreMismatch, match="without certificates"):
        made_without_and_started_with_certificates(data_dir / "three", 3, tls)


def test_new_cluster_avoids_port_in_use(
    data_dir: Path, binary: EtcdBinary, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        made = [new_cluster(1, binary), new_cluster(1, binary)]
        clash = replace(made[0].members[0], client_port=port)
        clusters = iter((replace(made[0], members=(clash,)), made[1]))
        monkeypatch.setattr(etcd_server, "new_cluster", lambda *_: next(clusters))
        with EmbeddedEtcd(data_dir, binary=binary) as etcd:
            assert etcd.endpoints == (made[1].members[0].client_address,)


def test_existing_cluster_keeps_its_ports(data_dir: Path, binary: EtcdBinary) -> None:
    with EmbeddedEtcd(data_dir, binary=binary) as etcd:
        port = int(etcd.endpoints[0].rpartition(":")[2])
    with (
        socket.create_server(("127.0.0.1", port)),
        pytest.raises(ConfigError, match="port"),
    ):
        EmbeddedEtcd(data_dir, binary=binary).start()
    with EmbeddedEtcd(data_dir, binary=binary) as etcd:
        assert health_of(etcd)[0].answers


def test_data_of_another_cluster_is_refused(data_dir: Path, binary: EtcdBinary) -> None:
    ours, other, bare = data_dir / "ours", data_dir / "other", data_dir / "bare"
    for directory in (ours, other):
        with EmbeddedEtcd(directory, binary=binary):
            pass
    shutil.copytree(other / "m0", bare / "m0")
    with pytest.raises(StoreMismatch, match=r"cluster\.json is missing"):
        EmbeddedEtcd(bare, binary=binary).start()
    shutil.rmtree(ours / "m0")
    with pytest.raises(StoreMismatch, match="member m0"):
        EmbeddedEtcd(ours, binary=binary).start()
    shutil.copytree(other / "m0", ours / "m0")
    with pytest.raises(StoreMismatch, match=r"cluster\.json describes"):
        EmbeddedEtcd(ours, binary=binary).start()
    with pytest.raises(StoreMismatch, match=r"1 member.* 3 "):
        EmbeddedEtcd(other, 3, binary=binary).start()
    cluster = load_cluster(other, 1, binary)
    assert cluster is not None
    save_cluster(other, replace(cluster, etcd_version="9.9.0"))
    with pytest.raises(StoreMismatch, match=r"etcd 9\.9\.0"):
        EmbeddedEtcd(other, binary=binary).start()
    (other / "cluster.json").write_text("{")
    with pytest.raises(StoreMismatch, match="damaged"):
        EmbeddedEtcd(other, binary=binary).start()


def test_start_failure_includes_log(data_dir: Path) -> None:
    fake = data_dir / "etcd"
    fake.write_text("#!/bin/sh\necho the disk is on fire >&2\nexit 3\n")
    fake.chmod(0o755)
    etcd = EmbeddedEtcd(data_dir / "data", binary=EtcdBinary(fake, (3, 4, 23)))
    with pytest.raises(StoreUnavailable, match=r"code 3(.|\n)*the disk is on fire"):
        etcd.start()
    silent = data_dir / "silent"
    silent.write_text("#!/bin/sh\nexec sleep 60\n")
    silent.chmod(0o755)
    etcd = EmbeddedEtcd(
        data_dir / "data2", binary=EtcdBinary(silent, (3, 4, 23)), start_seconds=0.5
    )
    with pytest.raises(StoreUnavailable, match=r"0\.5 s"):
        etcd.start()
    assert not any(map(is_alive, etcd.pids()))


def test_members_exit_with_parent(data_dir: Path) -> None:
    program = (
        "import sys, threading\n"
        "from pathlib import Path\n"
        "from accel_dask.metastore.etcd.server import EmbeddedEtcd\n"
        "etcd = EmbeddedEtcd(Path(sys.argv[1]), 3, allow_faulty=True).start()\n"
        "print(*etcd.pids(), flush=True)\n"
        "threading.Event().wait(60)\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(data_dir)], stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        pids = [int(pid) for pid in process.stdout.readline().split()]
        assert len(pids) == 3
        assert all(map(is_alive, pids))
        process.kill()
        process.wait(5)
    eventually(lambda: not any(map(is_alive, pids)), 10)


def test_only_one_or_three_members(data_dir: Path, binary: EtcdBinary) -> None:
    with pytest.raises(ConfigError, match="not 2"):
        EmbeddedEtcd(data_dir, 2, binary=binary)
