"""Replicas move between real hosts while clients check every result. No query may fail."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, Load, querying, run_query

from accel_dask import admin
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Rollup, Spread
from accel_dask.model.moves import drain_progress, draining_hosts, tenants_on
from accel_dask.model.serving.executor import ExecutorPlan

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(300)]

SQL = f"{CHECK.format(table='facts')} WHERE part IN (SELECT part FROM parts)"
WORKERS = ("worker-0", "worker-1")


@dataclass
class Site:
    cluster: LocalAccelCluster
    lakehouse: Lakehouse
    token: str
    expected: tuple[int, ...]

    def hosts(self) -> tuple[str, str]:
        """Return the host that has the only replica, and the other host."""
        (used,) = (w for w in WORKERS if "acme" in tenants_on(self.cluster.view, w))
        return used, WORKERS[used == WORKERS[0]]

    def run(self, *arguments: str, code: int = 0) -> str:
        config = str(self.cluster.directory / "accel.toml")
        command = [sys.executable, "-m", "accel_dask.cli", *arguments, "--config", config]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        print(done.stdout + done.stderr)
        return done.stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    lakehouse = Lakehouse(tmp_path_factory.mktemp("lake"))
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("ACCEL_HOST_SHUTDOWN_SECONDS", "100")
        patched.setenv("ACCEL_MASTER_REBALANCE_SECONDS", "2")
        with LocalAccelCluster(LocalOptions(workers=2)) as cluster:
            token, expected = cluster.create_tenant("acme"), lakehouse.write("facts", 1)
            lakehouse.write("parts", 1, rows=4)
            rollup = Rollup(name="by_part", dimensions=("part",), measures=("sum(value)",))
            cluster.create_dataset(lakehouse.dataset("acme", "facts", rollups=(rollup,)))
            cluster.create_dataset(lakehouse.dataset("acme", "parts", retain_epochs=1))
            cluster.publish("acme", "facts")
            cluster.publish("acme", "parts")
            lakehouse.write("parts", 2, rows=4)
            cluster.publish("acme", "parts")
            yield Site(cluster, lakehouse, token, expected)


@pytest.fixture
def load(site: Site) -> Iterator[Load]:
    with querying(site.cluster, "acme", site.token, SQL) as load:
        load.wait_more()
        started = time.monotonic()
        yield load
        load.wait_more()
    assert load.errors == []
    assert set(load.results) == {site.expected}
    print(
        f"{load.total} results in {time.monotonic() - started:.1f} s, slowest "
        f"{load.slowest_seconds * 1000:.0f} ms"
    )


@pytest.mark.usefixtures("load")
def test_drain_moves_the_only_replica_and_refuses_the_last_host(site: Site) -> None:
    source, target = site.hosts()
    site.run("worker", "drain", source)
    assert site.hosts() == (target, source)
    (plan,) = site.cluster.view.records(ExecutorPlan)
    assert len(plan.attachments) == 4, "three epochs and a rollup"
    site.run("worker", "drain", target, code=1)
    rows = json.loads(site.run("worker", "list", "--json"))
    assert {row["name"]: row["state"] for row in rows} == {source: "drained", target: "blocked"}
    site.run("worker", "list")
    site.run("worker", "resume", target, source)


@pytest.mark.usefixtures("load")
def test_sigterm_moves_replicas_and_leaves_no_mark(site: Site) -> None:
    cluster, (source, target) = site.cluster, site.hosts()
    incarnation = cluster.view.workers[source].create_revision
    started = time.monotonic()
    os.kill(cluster.pids()[source], signal.SIGTERM)
    view = cluster.mirror.wait_for(lambda view: source not in view.workers, 100)
    print(f"SIGTERM until the host left: {time.monotonic() - started:.1f} s")
    assert (tenants_on(view, source), tenants_on(view, target)) == ((), ("acme",))
    view = cluster.mirror.wait_for(lambda view: source in view.workers, 100)
    assert view.workers[source].create_revision != incarnation
    assert draining_hosts(view) == frozenset()


@pytest.mark.usefixtures("load")
def test_dask_retires_a_worker_only_after_its_replicas_have_moved(site: Site) -> None:
    cluster, (source, target) = site.cluster, site.hosts()
    with cluster.dask_client() as client:
        client.wait_for_workers(2, timeout=100)
        admin.drain_workers(cluster.store, target)
        assert not client.retire_workers(names=[source])
        admin.resume_workers(cluster.store, target)
        cluster.mirror.wait_for(lambda view: not draining_hosts(view), 30)
        retired = client.retire_workers(names=[source], close_workers=True)
        assert [worker["name"] for worker in retired.values()] == [source]
        wait_until(lambda: drain_progress(cluster.view, source).is_done)
        assert site.hosts() == (target, source)
    cluster.mirror.wait_for(lambda v: len(v.workers) == 2 and not draining_hosts(v), 100)


@pytest.mark.usefixtures("load")
def test_resumed_host_receives_replicas_again(site: Site) -> None:
    cluster, (_, empty) = site.cluster, site.hosts()
    admin.drain_workers(cluster.store, empty)
    token, expected = cluster.create_tenant("other"), site.lakehouse.write("wide", 1)
    cluster.create_dataset(site.lakehouse.dataset("other", "wide", spread=Spread.SPREAD))
    cluster.publish("other", "wide")
    assert tenants_on(cluster.view, empty) == ()
    admin.resume_workers(cluster.store, empty)
    cluster.mirror.wait_for(
        lambda view: sorted(tenants_on(view, w) for w in WORKERS) == [("acme",), ("other",)], 100
    )
    assert run_query(
        cluster.gateway_urls[0], "other", token, CHECK.format(table="wide"), use_cache=False
    ) == [expected]


def test_adaptive_target_follows_the_datasets(site: Site) -> None:
    cluster = site.cluster
    cluster.create_tenant("third")
    cluster.create_dataset(site.lakehouse.dataset("third", "parts", replicas=3))
    cluster.publish("third", "parts")
    with cluster.dask_client() as client:
        wait_until(lambda: client.sync(client.scheduler.adaptive_target) >= 3)
