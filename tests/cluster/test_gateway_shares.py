"""Real gateways divide concurrency slots while gateways fail and quotas and tenants change."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from pyarrow import flight
from store_support import FaultyProxy
from waiting import PROMPT_SECONDS, wait_until
from whole_cluster import CHECK, Lakehouse, querying

from accel_dask import admin
from accel_dask.errors import (
    AccelError,
    NotResident,
    ResourceExhausted,
    StoreUnavailable,
    Unauthenticated,
    UnknownTable,
)
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.base import PutEvent
from accel_dask.metastore.keys import RECORDS, path_of
from accel_dask.metastore.records import versioned_of
from accel_dask.model.ids import Path, TenantId
from accel_dask.model.member import Gateway, Share
from accel_dask.model.slot_shares import concurrency_of
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.wire.flight_errors import FLIGHT_FAILURES, from_flight
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(180)]

LEASE_SECONDS = 4.0
SMALL = Quota(
    memory_bytes_per_host=256 * MIB,
    executor_memory_bytes=128 * MIB,
    concurrency=4,
    queue_wait_ms=10_000,
    deadline_ms=30_000,
)
MID_QUERY_ERRORS = (UnknownTable, NotResident)
"""The errors that a query may get if its tenant is deleted while it runs."""
SQL = CHECK.format(table="sales")


@pytest.fixture(scope="module")
def lakehouse(tmp_path_factory: pytest.TempPathFactory) -> Lakehouse:
    lakehouse = Lakehouse(tmp_path_factory.mktemp("lake"))
    lakehouse.write("sales", 1)
    return lakehouse


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with pytest.MonkeyPatch.context() as environ:
        environ.setenv("ACCEL_GATEWAY_LEASE_SECONDS", str(LEASE_SECONDS))
        environ.setenv("ACCEL_ETCD_RETENTION", "1h")  # `check_history` replays every revision.
        with LocalAccelCluster(LocalOptions(gateways=3)) as running:
            yield running


@pytest.fixture(scope="module")
def acme(cluster: LocalAccelCluster, lakehouse: Lakehouse) -> str:
    """Return the token of a tenant whose table is served."""
    return serve(cluster, lakehouse, "acme")


def serve(cluster: LocalAccelCluster, lakehouse: Lakehouse, tenant: str) -> str:
    token = cluster.create_tenant(tenant, SMALL)
    cluster.create_dataset(lakehouse.dataset(tenant, "sales"))
    cluster.publish(tenant, "sales")
    cluster.wait_routed()
    return token


def slots(cluster: LocalAccelCluster, tenant: str) -> dict[str, int]:
    return {s.gateway: s.slots for s in cluster.view.records(Share) if s.tenant == tenant}


def division(cluster: LocalAccelCluster) -> list[int]:
    return sorted(slots(cluster, "acme").values())


def check_history(cluster: LocalAccelCluster, tenant: str) -> int:
    """Replay the metastore's history and return how often the shares changed.

    Asserts that their sum never exceeds the concurrency, and never grows after the concurrency was
    lowered below it.
    """
    shares_by_path: dict[Path, int] = {}
    concurrency, before, changes = 0, 0, 0
    last = cluster.store.read().revision
    watch = cluster.store.watch(RECORDS, 1)
    try:
        reached = 0
        while reached < last:
            batch = watch.next(5)
            assert batch is not None, "the history is incomplete"
            reached = batch.revision
            for event in batch.events:
                path = path_of(event.item.key if isinstance(event, PutEvent) else event.key)
                assert path is not None
                if path[0] not in {Share.KIND, Tenant.KIND} or path[1] != tenant:
                    continue
                found = versioned_of(event.item) if isinstance(event, PutEvent) else None
                if path[0] == Tenant.KIND:
                    assert found is None or isinstance(found.record, Tenant)
                    concurrency = found.record.quota.concurrency if found else 0
                    continue
                assert found is None or isinstance(found.record, Share)
                shares_by_path[path] = found.record.slots if found else 0
                total = sum(shares_by_path.values())
                assert total <= max(concurrency, before), (tenant, total, concurrency)
                before, changes = total, changes + 1
    finally:
        watch.close()
    return changes


@dataclass
class QueryLog:
    served: int = 0
    errors: list[AccelError] = field(default_factory=list)


@contextmanager
def running_clients(url: str, user: str, token: str, clients: int = 3) -> Iterator[QueryLog]:
    """Run clients against one gateway. The clients continue after errors."""
    log, stop, lock = QueryLog(), threading.Event(), threading.Lock()
    ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=SQL)))

    def run() -> None:
        client = flight.FlightClient(url)
        header = client.authenticate_basic_token(user, token)
        no_cache = (b"x-accel-result-cache", b"off")  # A cache hit needs no slot.
        options = flight.FlightCallOptions(headers=[header, no_cache], timeout=60)
        while not stop.is_set():
            try:
                client.do_get(ticket, options).read_all()
                with lock:
                    log.served += 1
            except FLIGHT_FAILURES as error:
                with lock:
                    log.errors.append(from_flight(error))
                stop.wait(0.05)
        client.close()

    threads = [threading.Thread(target=run, daemon=True) for _ in range(clients)]
    for thread in threads:
        thread.start()
    try:
        yield log
    finally:
        stop.set()
        for thread in threads:
            thread.join(60)
            assert not thread.is_alive(), "a client hangs"


def wait_more(log: QueryLog, count: int = 20) -> None:
    target = log.served + count
    wait_until(lambda: log.served >= target, 60)


def test_all_of_the_concurrency_is_divided_among_the_gateways(
    cluster: LocalAccelCluster, acme: str
) -> None:
    cluster.mirror.wait_for(lambda _: division(cluster) == [1, 1, 2], 20)
    assert acme


def test_busy_gateway_borrows_and_returns_idle_slots(cluster: LocalAccelCluster, acme: str) -> None:
    with running_clients(cluster.gateway_urls[0], "acme", acme, clients=8) as first:
        cluster.mirror.wait_for(lambda _: max(slots(cluster, "acme").values()) == 4, 30)
        with running_clients(cluster.gateway_urls[1], "acme", acme, clients=8) as second:
            wait_more(second)
            cluster.mirror.wait_for(lambda _: division(cluster)[1:] == [2, 2], 30)
            wait_more(first)
    assert first.errors == second.errors == []
    cluster.mirror.wait_for(lambda _: division(cluster) == [1, 1, 2], 30)


def test_quotas_change_under_load(cluster: LocalAccelCluster, acme: str) -> None:
    with (
        running_clients(cluster.gateway_urls[0], "acme", acme) as first,
        running_clients(cluster.gateway_urls[1], "acme", acme) as second,
    ):
        for concurrency in (1, 6, 2, 4):
            admin.change_quota(cluster.store, "acme", concurrency=concurrency)
            cluster.mirror.wait_for(
                lambda _, n=concurrency: sum(slots(cluster, "acme").values()) == n, 30
            )
            wait_more(first)
            wait_more(second)
    assert first.errors == second.errors == []
    assert check_history(cluster, "acme") > 10


def test_tenant_churn_does_not_affect_others(
    cluster: LocalAccelCluster, acme: str, lakehouse: Lakehouse
) -> None:
    with querying(cluster, "acme", acme, SQL) as load:
        load.wait_more(20)
        token = serve(cluster, lakehouse, "guest")
        cluster.mirror.wait_for(lambda _: sum(slots(cluster, "guest").values()) == 4, 30)
        with running_clients(cluster.gateway_urls[1], "guest", token) as guest:
            wait_more(guest)
            assert guest.errors == []
            admin.delete_tenant(cluster.store, "guest")
            wait_until(lambda: len(guest.errors) > 3, 30)
        cluster.mirror.wait_for(lambda _: not slots(cluster, "guest"), 30)
        load.wait_more(20)
    kinds = Counter(type(error) for error in guest.errors)
    assert kinds.keys() <= {Unauthenticated, *MID_QUERY_ERRORS}, guest.errors
    assert Unauthenticated in kinds
    assert load.errors == []


def test_frozen_gateway_loses_its_share_and_rejoins(cluster: LocalAccelCluster, acme: str) -> None:
    pid = cluster.pids()["gateway-1"]
    with running_clients(cluster.gateway_urls[1], "acme", acme) as log:
        wait_more(log)
        os.kill(pid, signal.SIGSTOP)
        try:
            cluster.mirror.wait_for(lambda view: len(list(view.records(Gateway))) == 2, 30)
            cluster.mirror.wait_for(lambda _: division(cluster) == [2, 2], 30)
        finally:
            os.kill(pid, signal.SIGCONT)
        cluster.mirror.wait_for(lambda _: len(slots(cluster, "acme")) == 3, 30)
        wait_more(log)
    # A query accepted before the gateway saw its renewed lease fails with StoreUnavailable.
    assert {type(error) for error in log.errors} <= {StoreUnavailable}
    assert len(log.errors) <= 3
    assert check_history(cluster, "acme") > 10


@contextmanager
def gateway_behind(proxy: FaultyProxy, cluster: LocalAccelCluster) -> Iterator[str]:
    """Start another gateway that reaches the metastore through `proxy`, and yield its URL."""
    process = subprocess.Popen(
        [sys.executable, "-m", "flightsql_gateway", "--port", "0", "--no-http"],
        stdout=subprocess.PIPE,
        text=True,
        env={
            **os.environ,
            "ACCEL_CONFIG": str(cluster.directory / "accel.toml"),
            "ACCEL_STORE_ENDPOINTS": proxy.address,
        },
    )
    try:
        assert process.stdout is not None
        yield process.stdout.readline().split()[1]
    finally:
        process.kill()
        process.wait(10)


def test_partitioned_gateway_stops_at_a_change(cluster: LocalAccelCluster, acme: str) -> None:
    with (
        FaultyProxy(cluster.etcd.endpoints[0]) as proxy,
        gateway_behind(proxy, cluster) as url,
        running_clients(url, "acme", acme) as log,
    ):
        cluster.mirror.wait_for(lambda _: len(slots(cluster, "acme")) == 4, 30)
        wait_more(log)
        assert log.errors == []
        proxy.black_hole = True
        cluster.mirror.wait_for(lambda _: len(slots(cluster, "acme")) == 3, 30)
        cluster.create_tenant("missed", SMALL)
        wait_until(lambda: len(log.errors) > 3, 30)
        error_types = {type(error) for error in log.errors}
        assert error_types <= {StoreUnavailable, ResourceExhausted}, log.errors
        assert StoreUnavailable in error_types
        assert "another gateway" in str(log.errors[-1])
        proxy.black_hole = False
        proxy.cut()
        cluster.mirror.wait_for(lambda _: len(slots(cluster, "acme")) == 4, 60)
        wait_more(log)
    assert check_history(cluster, "acme") > 10


def test_killed_gateway_share_is_reassigned(cluster: LocalAccelCluster, acme: str) -> None:
    with (
        running_clients(cluster.gateway_urls[0], "acme", acme) as alive,
        running_clients(cluster.gateway_urls[2], "acme", acme) as killed,
    ):
        wait_more(alive)
        wait_more(killed)
        gateways = {g.address: g.gateway for g in cluster.view.records(Gateway)}
        dead = gateways[cluster.gateway_urls[2]]
        assert slots(cluster, "acme")[dead] > 0
        cluster.stop_process("gateway-2", kill=True)
        started = time.monotonic()
        cluster.mirror.wait_for(
            lambda view: (
                dead not in slots(cluster, "acme")
                and sum(slots(cluster, "acme").values()) == concurrency_of(view, TenantId("acme"))
            ),
            30,
        )
        took = time.monotonic() - started
        wait_more(alive)
    assert alive.errors == []
    assert not [error for error in killed.errors if isinstance(error, ResourceExhausted)]
    assert took < LEASE_SECONDS + PROMPT_SECONDS
    assert check_history(cluster, "acme") > 10
