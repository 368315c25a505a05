"""Publishing continues, and no query or executor is lost, whatever happens to the leader."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import psutil
import pytest
from store_support import FaultyProxy
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, querying

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.local.current import dask_client
from accel_dask.model.member import Master
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.model.serving.executor import Executor

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(400)]

TABLE = "facts"
SECONDS = 120


class ProxiedCluster(LocalAccelCluster):
    """A cluster in which each master reaches etcd through its own proxies."""

    def __init__(self) -> None:
        super().__init__(LocalOptions(masters=3))
        self.proxies: dict[str, list[FaultyProxy]] = {}
        self._overrides: dict[str, str] = {}

    def _start_scheduler(self, name: str, port: int, dashboard: int) -> None:
        proxies = self.proxies[name] = [FaultyProxy(member) for member in self.etcd.endpoints]
        self._overrides = {"ACCEL_STORE_ENDPOINTS": ",".join(proxy.address for proxy in proxies)}
        super()._start_scheduler(name, port, dashboard)
        self._overrides = {}

    def _environ(self) -> dict[str, str]:
        return super()._environ() | self._overrides

    def close(self) -> None:
        super().close()
        for proxies in self.proxies.values():
            for proxy in proxies:
                proxy.close()


@dataclass
class Site:
    cluster: ProxiedCluster
    lakehouse: Lakehouse
    token: str
    version: int = 0

    @contextmanager
    def publishing_after(self, fault: str) -> Iterator[None]:
        """Run the block, which injects a fault, and then publish. Queries run all the time."""
        cluster = self.cluster
        wait_until(lambda: sum(m.is_reachable for m in cluster.view.records(Master)) == 3, SECONDS)
        self.wait_for_dask_worker()
        nanny, (idle,) = cluster.pids()["worker-0"], cluster.view.records(Executor, "worker-0", "b")
        self.version += 1
        expected = self.lakehouse.write(TABLE, self.version)
        with querying(cluster, "a", self.token, CHECK.format(table=TABLE), clients=1) as load:
            load.wait_more(1)
            started_at = time.monotonic()
            yield
            cluster.publish("a", TABLE, timeout_seconds=SECONDS)
            print(f"{fault}: published after {time.monotonic() - started_at:.1f} s")
            wait_until(lambda: expected in load.results or bool(load.errors), SECONDS)
        assert load.errors == []
        assert len(load.results) == 2
        assert cluster.pids()["worker-0"] == nanny
        assert psutil.pid_exists(idle.pid), "the executor of an unchanged tenant keeps running"

    def wait_for_dask_worker(self) -> None:
        """Wait until the Dask worker runs tasks of the leader, and receives its loads from Dask."""
        with dask_client(self.cluster.directory / "accel.toml", set_as_default=False) as client:
            client.wait_for_workers(1, timeout=SECONDS)
            assert client.submit(sum, (1, 2)).result(timeout=SECONDS) == 3
        wait_until(lambda: not self.cluster.view.of(DirectLoads), SECONDS)

    def leader(self) -> tuple[str, int]:
        name = self.cluster.leader_process()
        return name, self.cluster.pids()[name]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    lakehouse = Lakehouse(tmp_path_factory.mktemp("lakehouse"))
    lakehouse.write(TABLE, 0)
    with ProxiedCluster() as cluster:
        tokens = {tenant: cluster.create_tenant(tenant) for tenant in "ab"}
        for tenant in tokens:
            cluster.create_dataset(lakehouse.dataset(tenant, TABLE))
            cluster.publish(tenant, TABLE)
        cluster.wait_routed()
        yield Site(cluster, lakehouse, tokens["a"])


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM], ids=lambda how: how.name)
def test_standby_takes_over_from_a_leader_that_exits(site: Site, how: signal.Signals) -> None:
    with site.publishing_after(how.name):
        before = site.cluster.view.leader
        os.kill(site.leader()[1], how)
        wait_until(lambda: site.cluster.view.leader not in (None, before), SECONDS)
    site.wait_for_dask_worker()


def test_standby_takes_over_from_a_frozen_leader(site: Site) -> None:
    name, pid = site.leader()
    try:
        with site.publishing_after("frozen"):
            os.kill(pid, signal.SIGSTOP)
        site.wait_for_dask_worker()
    finally:
        os.kill(pid, signal.SIGCONT)
    assert site.leader()[0] != name


def test_standby_takes_over_from_a_leader_that_is_cut_from_etcd(site: Site) -> None:
    name, pid = site.leader()
    try:
        with site.publishing_after("cut from etcd"):
            for proxy in site.cluster.proxies[name]:
                proxy.black_hole = True
        site.wait_for_dask_worker()
    finally:
        for proxy in site.cluster.proxies[name]:
            proxy.black_hole = False
            proxy.cut()
    wait_until(lambda: len(site.cluster.view.of(Master)) == 3, SECONDS)
    assert site.leader()[0] != name
    assert site.cluster.pids()[name] == pid, "the former leader is a standby without a restart"


@pytest.mark.parametrize("library", ["PyDLL", "CDLL"], ids=["interpreter", "event loop"])
def test_standby_takes_over_from_a_blocked_leader(site: Site, library: str) -> None:
    """A call through `PyDLL` blocks all threads, and one through `CDLL` only the event loop."""

    def block(dask_scheduler: object) -> None:
        import ctypes

        dask_scheduler.loop.call_later(0.2, getattr(ctypes, library)(None).sleep, 600)

    name, pid = site.leader()
    try:
        with site.publishing_after(f"blocked by {library}"):
            with site.cluster.dask_client(set_as_default=False) as client:
                client.run_on_scheduler(block)
            wait_until(lambda: site.leader()[0] != name, SECONDS)
        site.wait_for_dask_worker()
    finally:
        os.kill(pid, signal.SIGKILL)
    wait_until(
        lambda: not any(m.master.endswith(f"-{pid}") for m in site.cluster.view.records(Master)),
        SECONDS,
    )


def test_host_whose_dask_worker_is_silent_still_loads(site: Site) -> None:
    nanny = psutil.Process(site.cluster.pids()["worker-0"])
    site.wait_for_dask_worker()
    (worker,) = (p for p in nanny.children() if "multiprocessing.spawn" in " ".join(p.cmdline()))
    try:
        with site.publishing_after("Dask worker frozen"):
            worker.suspend()
        assert site.cluster.view.of(DirectLoads)
    finally:
        worker.resume()
    site.wait_for_dask_worker()
