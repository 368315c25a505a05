"""Inject each fault in each state of an epoch, using real processes.

The served epoch must stay available, and new data must load automatically after the fault ends. To
run a single case, use for example `-k "LOADING and host_lost"`.
"""

from __future__ import annotations

import errno
import itertools
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import psutil
import pytest
from freezing import freeze, thaw
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, querying

from accel_dask import admin
from accel_dask.local import cluster as cluster_module
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.replica import Replica
from accel_dask.model.tenant import Quota

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(300)]

TABLE = "facts"
SECONDS = 90
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def memory() -> Iterator[Path]:
    """Yield a directory for shard files, on its own small tmpfs if mounting is permitted."""
    with tempfile.TemporaryDirectory() as directory:
        mount = ("mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "tmpfs", directory)
        is_mounted = subprocess.run(mount, check=False, capture_output=True).returncode == 0
        yield Path(directory)
        if is_mounted:
            subprocess.run(("umount", "--lazy", directory), check=True)


@pytest.fixture(scope="module")
def cluster(memory: Path) -> Iterator[LocalAccelCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster_module, "make_shard_root", lambda *_, **__: memory)
        with LocalAccelCluster(LocalOptions(workers=2, gateways=2)) as running:
            yield running


@dataclass
class Site:
    cluster: LocalAccelCluster
    lakehouse: Lakehouse
    memory: Path
    key: DatasetId
    token: str

    def wait(self, what: str, condition: Callable[[ClusterView], object]) -> ClusterView:
        return self.cluster.mirror.wait_for(lambda view: bool(condition(view)), SECONDS, what)

    def states(self, view: ClusterView) -> list[str]:
        requested = ["requested"] if view.publish_request(self.key) else []
        return [*(epoch.state for epoch in view.epochs_of(self.key)), *requested]

    def on_hosts(self, command: str) -> list[int]:
        nannies = [psutil.Process(self.cluster.pids()[f"worker-{index}"]) for index in (0, 1)]
        pids = []
        for child in (child for nanny in nannies for child in nanny.children()):
            with suppress(psutil.NoSuchProcess):
                pids += [child.pid] if command in " ".join(child.cmdline()) else []
        return pids


@pytest.fixture
def site(cluster: LocalAccelCluster, lakehouse: Lakehouse, memory: Path) -> Iterator[Site]:
    key = DatasetId(TenantId(f"t{next(NUMBERS)}"), TABLE)
    site = Site(cluster, lakehouse, memory, key, cluster.create_tenant(key.tenant))
    site.wait("two empty hosts", lambda view: len(view.workers) == 2 and not view.of(Replica))
    yield site
    admin.delete_tenant(cluster.store, key.tenant)


# For each state: the dataset's records in that state, and the processes needed to leave it.
STATES: dict[str, tuple[list[str], Callable[[Site], list[int]]]] = {
    "requested": (["READY", "requested"], lambda site: [site.cluster.pids()["scheduler"]]),
    "LOADING": (["READY", "LOADING"], lambda site: site.on_hosts("spawn_main")),
    "VALIDATING": (["READY", "VALIDATING"], lambda site: site.on_hosts("executor.zygote")),
    "RETIRING": (["RETIRING", "READY"], lambda site: [site.cluster.pids()["gateway-1"]]),
    "READY": (["READY"], lambda _: []),
}


@contextmanager
def published_until(site: Site, state: str) -> Iterator[admin.Requested]:
    """Start a publish and keep it in `state` while the block executes."""
    records, needed = STATES[state]
    with ExitStack() as thawing:
        for pid in needed(site):
            thawing.callback(thaw, pid)
            freeze(pid)
        requested = admin.publish(site.cluster.store, site.key)
        site.wait(state, lambda v: v.revision >= requested.revision and site.states(v) == records)
        yield requested
        assert site.states(site.cluster.view) == records, (
            "the fault was injected in the wrong state"
        )


@contextmanager
def snapshot_expired(site: Site) -> Iterator[None]:
    """Permanently delete the data files of both snapshots, like a cleanup that ignores tags."""
    for file in site.lakehouse.directory.rglob("*.parquet"):
        file.unlink()
    yield


@contextmanager
def source_down(site: Site) -> Iterator[None]:
    """Make the catalog and the files unavailable, as if their file server were down."""
    away = site.lakehouse.directory.rename(site.lakehouse.directory.with_name("away"))
    yield
    away.rename(site.lakehouse.directory)


@contextmanager
def memory_full(site: Site) -> Iterator[None]:
    if not site.memory.is_mount():
        pytest.skip("cannot mount a tmpfs")
    with tempfile.TemporaryFile(dir=site.memory, buffering=0) as filler:
        filler.write(bytes(64 << 20))
        with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC):
            filler.writelines(itertools.repeat(bytes(4096)))
        yield


@contextmanager
def budget_full(site: Site) -> Iterator[None]:
    store, tenant = site.cluster.store, site.key.tenant
    admin.change_quota(store, tenant, memory_bytes_on_all_hosts=1)
    yield
    admin.change_quota(store, tenant, memory_bytes_on_all_hosts=Quota().memory_bytes_on_all_hosts)


@contextmanager
def host_lost(site: Site) -> Iterator[None]:
    """Remove a host with all its processes and shard files."""
    family = psutil.Process(site.cluster.pids()["worker-1"]).children(recursive=True)
    site.cluster.stop_process("worker-1", kill=True)
    for process in family:
        with suppress(psutil.NoSuchProcess):
            if "resource_tracker" not in " ".join(process.cmdline()):  # It cleans up semaphores.
                process.kill()
    shutil.rmtree(site.memory / "worker-1")
    try:
        yield
        site.wait("the end of the host's lease", lambda view: len(view.workers) == 1)
    finally:
        site.cluster.start_worker(1)


Fault = Callable[[Site], AbstractContextManager[None]]

# For each fault: the states in which it fails the publish, with part of the expected reason.
FAULTS: dict[Fault, dict[str, str]] = {
    snapshot_expired: {"requested": "SNAPSHOT_GONE", "LOADING": "SNAPSHOT_GONE"},
    source_down: {"requested": "catalog", "LOADING": ".parquet"},
    memory_full: {"requested": "is full", "LOADING": "is full"},
    budget_full: {"requested": "memory_bytes_on_all_hosts"},
    host_lost: {},
}


def poll_until_fault_is_seen(site: Site, *, has_failed: bool) -> None:
    """Start polling late, so that it does not race with the publish that the test has paused."""
    key, before = site.key, site.cluster.view.last_failure(site.key)
    admin.change_dataset(site.cluster.store, key, lambda was: replace(was, poll_seconds=0.5))
    if has_failed:
        site.wait(
            "a second failure",
            lambda view: (
                view.last_failure(key) not in (None, before)
                or (key in view.polls and view.polls[key].failures)
            ),
        )


@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("fault", FAULTS)
def test_queries_continue_and_refresh_recovers(site: Site, fault: Fault, state: str) -> None:
    cluster, tenant, reason = site.cluster, site.key.tenant, FAULTS[fault].get(state)
    first = site.lakehouse.write(TABLE, 1)
    cluster.create_dataset(site.lakehouse.dataset(tenant, TABLE, replicas=2))
    cluster.publish(tenant, TABLE)
    cluster.wait_routed()
    second = site.lakehouse.write(TABLE, 2)
    with querying(cluster, tenant, site.token, CHECK.format(table=TABLE), clients=1) as load:
        load.wait_more()
        with ExitStack() as faulty:
            with published_until(site, state) as requested:
                faulty.enter_context(fault(site))
                load.wait_more(5)
            view = site.wait("the publish's end", lambda v: admin.publish_result(v, requested))
            epoch = view.epochs_of(site.key)[-1]
            assert epoch.state is (EpochState.FAILED if reason else EpochState.READY), epoch.reason
            poll_until_fault_is_seen(site, has_failed=bool(reason))
            load.wait_more()
            if reason:
                assert reason in epoch.reason
                assert set(load.results) == {first}
        if not (reason and fault is snapshot_expired):
            wait_until(lambda: second in load.results or load.errors, SECONDS)
        third = site.lakehouse.write(TABLE, 3)
        wait_until(lambda: third in load.results or load.errors, SECONDS)
    assert load.errors == []
    assert set(load.results) <= {first, second, third}
