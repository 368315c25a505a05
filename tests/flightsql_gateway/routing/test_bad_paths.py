"""A gateway that cannot reach some executors, or the metastore."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest
from gateway_world import FakeExecutor, World, flights
from memory_store import MemoryLease
from shipped_defaults import executes_repeats
from spread_site import SpreadSite
from waiting import wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import ExecutorUnavailable, StoreUnavailable
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.member import Gateway, WireProtocol
from accel_dask.model.principal import Principal
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.ticket_calls import Connections, TicketCall
from flightsql_gateway.membership.registration import Registration
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.routing import prober

COUNT = "SELECT count(*) FROM flights"


@pytest.fixture(autouse=True)
def blocked(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return the addresses to which this process cannot open connections."""
    addresses: set[str] = set()
    connect, idle = Connections.connect, Connections.idle

    def filtered(self: Connections, to: str) -> TicketCall:
        if to in addresses:
            raise ExecutorUnavailable("Cannot connect to the executor: timed out")
        return connect(self, to)

    monkeypatch.setattr(Connections, "connect", filtered)
    monkeypatch.setattr(
        Connections, "idle", lambda self, to: None if to in addresses else idle(self, to)
    )
    monkeypatch.setattr(prober, "_INTERVAL_SECONDS", 0.02)
    monkeypatch.setattr(prober, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(prober, "LOST_SECONDS", 60)
    return addresses


@pytest.fixture
def world() -> Iterator[World]:
    settings = GatewaySettings(retry_seconds=0.05)
    with closing(World(settings=settings, protocol=WireProtocol.POSTGRES)) as world:
        world.tenant("acme")
        world.serve("acme", {"flights": (1, [flights(rows=7)])})
        world.start()
        yield world


def count(world: World, sql: str = COUNT) -> int:
    with psycopg.connect(world.url, user="acme", password="secret-of-acme") as connection:
        return connection.execute(sql).fetchone()[0]


def reported(site: World | SpreadSite) -> tuple[str, ...] | None:
    records = read_view(site.store).records(Gateway)
    return next((record.unreachable for record in records if record.gateway != "other"), None)


def replica(world: World) -> FakeExecutor:
    return world.serve("acme", {"flights": (1, [flights(rows=7)])}, worker="w2")


@pytest.mark.cluster
def test_cached_and_distributed_plans_avoid_an_unreachable_host(
    tmp_path: Path, blocked: set[str]
) -> None:
    with closing(SpreadSite(tmp_path, Quota(executor_memory_bytes=192 * MIB))) as site:

        def hosts_in_plans() -> set[str]:
            hosts = set()
            for first in (*range(4), *range(21_000, 21_004)):
                sql = f"select count(*) from sales where id >= {first}"
                query = Query(
                    sql=sql, principal=Principal(user="ann", tenant="acme", roles=("admin",))
                )
                (fragment,) = site.app.pipeline.planner.plan(query).fragments
                parts = [part for source in fragment.inputs for part in source.parts]
                hosts |= {one.worker for step in (fragment, *parts) for one in step.candidates}
            return hosts

        assert hosts_in_plans() == {"w1", "w2", "w3"}
        blocked.add(site.executors["w2"].address)
        wait_until(lambda: reported(site) == ("w2",))
        wait_until(lambda: hosts_in_plans() == {"w1", "w3"})
        assert site.ask("select count(*) as n from sales where store >= 0")["n"][0].as_py() == 30000
        blocked.clear()
        wait_until(lambda: reported(site) == ())
        wait_until(lambda: hosts_in_plans() == {"w1", "w2", "w3"})


def test_new_generation_is_avoided_while_it_is_blocked(world: World, blocked: set[str]) -> None:
    old = world.executors[0]
    new = world.serve("acme", {"flights": (1, [flights(rows=7)])}, generation=2)
    blocked.add(new.address)
    wait_until(lambda: world.app.routing.unreachable)
    assert (count(world), bool(old.tickets), new.tickets) == (7, True, [])


def test_executor_whose_grace_period_has_ended_is_unreachable(world: World) -> None:
    world.executors[0].probe_reply = ProbeReply(has_expired=True)
    wait_until(lambda: reported(world) == ("w1",))


def test_gateway_leaves_the_balancer_only_for_a_better_gateway(
    world: World, blocked: set[str]
) -> None:
    def is_ready(*unreachable_for_other: str) -> bool:
        other = Gateway(gateway="other", address="", applied_revision=1, probed_revision=1)
        put_record(world.store, replace(other, unreachable=unreachable_for_other))
        world.wait_applied()
        return not world.app.why_not_ready()

    blocked.add(replica(world).address)
    wait_until(lambda: reported(world) == ("w2",))
    assert is_ready(), "the other replica has all shards"
    blocked.add(world.executors[0].address)
    wait_until(lambda: reported(world) == ("w1", "w2") and len(world.app.routing.unreachable) == 2)
    assert is_ready("w1", "w2"), "no gateway can do better"
    assert not is_ready("w1")
    assert not is_ready()
    blocked.clear()
    wait_until(is_ready)


def test_gateway_does_not_leave_the_balancer_for_its_own_outdated_record(
    world: World, blocked: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until(lambda: any(g.probed_revision for g in world.app.routing.view.records(Gateway)))
    (record,) = world.app.routing.view.records(Gateway)
    monkeypatch.setattr(Registration, "record", lambda _: record)
    blocked.add(world.executors[0].address)
    wait_until(lambda: world.app.routing.unreachable)
    assert world.app.routing.latest().datasets  # This waits for the table that avoids the executor.
    assert world.app.why_not_ready() == ""


@executes_repeats
def test_failed_queries_do_not_change_the_predicted_wait(world: World, blocked: set[str]) -> None:
    assert count(world) == 7
    line = world.app.pipeline.admission._queue.lines["acme"]
    wait_until(lambda: not line.running)
    before = line.durations.count, line.durations.mean_seconds
    blocked.add(world.executors[0].address)
    with pytest.raises(psycopg.Error):
        count(world)
    assert before[0] > 0
    assert (line.durations.count, line.durations.mean_seconds) == before


class TestWithoutMetastore:
    @pytest.fixture(autouse=True)
    def cut(self, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
        """Make the gateway's watch appear silent, and its lease appear unanswered."""
        monkeypatch.setattr(Mirror, "last_contact", time.monotonic() - 60)
        monkeypatch.setattr(MemoryLease, "valid_until", lambda _: 0.0)
        monkeypatch.setattr(MemoryLease, "is_unanswered", lambda _: True)

    def assert_refuses_everything(self, world: World) -> None:
        wait_until(world.app.why_not_ready)
        for sql in (COUNT, "SELECT 1"):
            with pytest.raises(psycopg.OperationalError):
                count(world, sql)

    def test_gateway_serves_until_a_host_reports_a_change(self, world: World) -> None:
        world.executors[0].probe_reply = ProbeReply(last_change=world.app.routing.view.revision)
        wait_until(lambda: world.app._prober._paths.last_change)
        assert (count(world), world.app.why_not_ready()) == (7, "")
        world.executors[0].probe_reply = ProbeReply(last_change=10**9)
        self.assert_refuses_everything(world)

    @pytest.mark.parametrize("restored", ["lease", "contact"])
    def test_gateway_rejects_queries_until_it_has_the_missed_change(
        self, world: World, monkeypatch: pytest.MonkeyPatch, restored: str
    ) -> None:
        routing = world.app.routing
        monkeypatch.setattr(routing, "_lease_seconds", 600)
        monkeypatch.setattr(Mirror, "last_contact", time.monotonic() - 1200)
        missed = routing.view.revision + 100
        world.executors[0].probe_reply = ProbeReply(last_change=missed)
        wait_until(world.app.why_not_ready)
        monkeypatch.setattr(MemoryLease, "valid_until", lambda _: math.inf)
        if restored == "contact":
            monkeypatch.setattr(Mirror, "last_contact", time.monotonic())
        with pytest.raises(StoreUnavailable):
            routing.current()
        other = Gateway(gateway="other", address="", applied_revision=1)
        while put_record(world.store, other) < missed:
            pass
        world.wait_applied()
        assert routing.current().revision >= missed

    def test_gateway_does_not_leave_the_balancer_for_frozen_records(
        self, world: World, blocked: set[str]
    ) -> None:
        world.tenant("other")
        lost = world.serve("other", {"flights": (1, [flights(rows=7)])}, worker="w2")
        peer = Gateway(gateway="other", address="", applied_revision=1, probed_revision=1)
        put_record(world.store, peer)
        world.wait_applied()
        blocked.add(lost.address)
        wait_until(lambda: reported(world) == ("w2",))
        wait_until(lambda: world.app.routing.unreachable)
        assert world.app.routing.latest().datasets
        assert (count(world), world.app.why_not_ready()) == (7, "")

    def test_gateway_serves_only_while_an_executor_responds(
        self, world: World, blocked: set[str]
    ) -> None:
        blocked.add(world.executors[0].address)
        self.assert_refuses_everything(world)
        blocked.clear()
        wait_until(lambda: not world.app.why_not_ready())
        assert count(world) == 7
