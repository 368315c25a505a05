"""On an overloaded machine or with a slow metastore, a cluster slows down but never hangs."""

from __future__ import annotations

import os
import random
import threading
import time
from contextlib import suppress
from typing import Self

import pytest
from busy_loops import busy_loops
from footprint import publish_many
from store_support import FaultyProxy
from whole_cluster import CHECK, Lakehouse, querying

from accel_dask import admin
from accel_dask.errors import LoadError
from accel_dask.local import cluster as local_module
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import DatasetId, Path, Revision, TenantId

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

TABLE = "facts"
SQL = CHECK.format(table=TABLE)
LEASED = ("leader", "worker", "gateway")
BUSY_SECONDS = float(os.environ.get("ACCEL_CHAOS_BUSY_SECONDS", "300"))
BUSY_PUBLISHES = int(os.environ.get("ACCEL_CHAOS_BUSY_PUBLISHES", "10"))
ROUNDS = int(os.environ.get("ACCEL_CHAOS_ROUNDS", "8"))
PUBLISHES = int(os.environ.get("ACCEL_CHAOS_PUBLISHES", "300"))


class SlowEtcd(EmbeddedEtcd):
    """An etcd whose responses a proxy delays by 300 ms, to simulate a slow disk."""

    _proxies: tuple[FaultyProxy, ...] = ()

    def start(self) -> Self:
        super().start()
        self._proxies = tuple(FaultyProxy(endpoint) for endpoint in super().endpoints)
        return self

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(proxy.address for proxy in self._proxies) or super().endpoints

    def slow_down(self) -> None:
        for proxy in self._proxies:
            proxy.delay_seconds = 0.3


def leases_of(view: ClusterView) -> dict[Path, Revision]:
    """Return the revision of each registration. A lost lease appears as a new revision."""
    return {p: e.create_revision for p, e in view.entries.items() if p[0] in LEASED}


@pytest.mark.timeout(3600)
def test_cpu_load_loses_no_lease_or_publish(
    lakehouse: Lakehouse,
) -> None:
    with LocalAccelCluster(LocalOptions()) as cluster:
        cluster.create_tenant("busy")
        lakehouse.write(TABLE, 0)
        cluster.create_dataset(lakehouse.dataset("busy", TABLE))
        cluster.publish("busy", TABLE)
        before = leases_of(cluster.view)
        started_at = time.monotonic()
        with busy_loops(4 * (os.cpu_count() or 1)):
            for version in range(1, BUSY_PUBLISHES + 1):
                lakehouse.write(TABLE, version)
                asked_at = time.monotonic()
                cluster.publish("busy", TABLE, timeout_seconds=600)
                seconds = time.monotonic() - asked_at
                print(f"{version}: {seconds:.0f} s at load {os.getloadavg()[0]:.0f}")
            left = started_at + BUSY_SECONDS - time.monotonic()
            threading.Event().wait(max(0.0, left))
            assert leases_of(cluster.view) == before
            assert left > 0, "loads must not starve"


@pytest.mark.timeout(600)
def test_slow_etcd_loses_no_lease_query_or_publish(
    lakehouse: Lakehouse, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_module, "EmbeddedEtcd", SlowEtcd)
    with LocalAccelCluster(LocalOptions()) as cluster:
        token = cluster.create_tenant("slow")
        expected = {lakehouse.write(TABLE, 0)}
        cluster.create_dataset(lakehouse.dataset("slow", TABLE))
        cluster.publish("slow", TABLE)
        cluster.wait_routed()
        before = leases_of(cluster.view)
        assert isinstance(cluster.etcd, SlowEtcd)
        cluster.etcd.slow_down()
        with querying(cluster, "slow", token, SQL) as load:
            for version in range(1, 6):
                expected.add(lakehouse.write(TABLE, version))
                cluster.publish("slow", TABLE)
            load.wait_more()
        assert load.errors == []
        assert set(load.results) <= expected
        assert leases_of(cluster.view) == before


@pytest.mark.timeout(900)
def test_publishing_recovers_after_etcd_members_are_killed(
    lakehouse: Lakehouse,
) -> None:
    """Interrupted publishes terminate, and later publishes succeed."""
    dice = random.Random(7)
    tenants = ("left", "right")
    with LocalAccelCluster(LocalOptions(masters=3)) as cluster:
        for tenant in tenants:
            cluster.create_tenant(tenant)
            lakehouse.write(tenant, 0)
            cluster.create_dataset(lakehouse.dataset(tenant, tenant))
            cluster.publish(tenant, tenant)
        for version in range(1, ROUNDS + 1):
            for tenant in tenants:
                lakehouse.write(tenant, version)
            requests = [
                admin.publish(cluster.store, DatasetId(TenantId(t), t), by="test") for t in tenants
            ]
            threading.Event().wait(dice.uniform(0, 3))
            for member in dice.sample(range(3), dice.choice([1, 2, 3])):
                cluster.etcd.kill(member)
            for request in requests:
                with suppress(LoadError):  # An epoch may fail, as long as the failure is reported.
                    admin.wait_published(cluster.mirror, request, 90)
        for tenant in tenants:
            lakehouse.write(tenant, 100)
            assert cluster.publish(tenant, tenant).epoch.sequence


@pytest.mark.timeout(3600)
def test_three_hundred_publishes_leave_nothing_behind(lakehouse: Lakehouse) -> None:
    with LocalAccelCluster(LocalOptions()) as cluster:
        begun, grown = publish_many(cluster, lakehouse, TABLE, PUBLISHES)
    assert grown.more_than(begun) == {}
