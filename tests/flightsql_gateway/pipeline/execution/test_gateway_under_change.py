"""Queries during epoch switches, executor crashes and metastore outages."""

from __future__ import annotations

import socket
import threading
import time
from functools import partial
from typing import Any

import pyarrow as pa
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights
from pyarrow import flight
from shipped_defaults import executes_repeats, streams_results, with_and_without_cache
from waiting import LONG_MS, LONG_SECONDS, PROMPT_SECONDS, wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import (
    ColdStoreUnavailable,
    ExecutorUnavailable,
    NotResident,
    StaleEpoch,
    StoreUnavailable,
)
from accel_dask.model.tenant import Quota
from accel_dask.wire import ticket_calls
from accel_dask.wire.flight_errors import from_flight
from accel_dask.wire.frames import FrameKind, error_frame, frame, send
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = pytest.mark.conformance


def ticket(sql: str) -> flight.Ticket:
    return flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))


def lengthen_timeouts(world: World, deadline_ms: int = LONG_MS) -> None:
    """Make a query that waits for the end of its retries or for its deadline take very long."""
    world.app._execution.retry_seconds = LONG_SECONDS
    world.tenant("acme", Quota(deadline_ms=deadline_ms))
    world.wait_applied()


class QueryLoop:
    """Threads that run the same query in a loop."""

    def __init__(self, world: World, sql: str, threads: int = 3) -> None:
        self.answers: list[tuple[Any, ...]] = []
        self.errors: list[str] = []
        self._stop = threading.Event()
        self._world = world
        self._sql = sql
        self._threads = [threading.Thread(target=self._run) for _ in range(threads)]
        for thread in self._threads:
            thread.start()

    def _run(self) -> None:
        client, options = self._world.client("acme", "secret-of-acme")
        while not self._stop.is_set():
            try:
                table = client.do_get(ticket(self._sql), options).read_all()
                self.answers.append(tuple(column[0].as_py() for column in table.columns))
            except Exception as error:  # noqa: BLE001 - all of them are to be seen
                self.errors.append(repr(from_flight(error)))
                break
        client.close()

    def more(self, count: int = 20) -> None:
        target = len(self.answers) + count
        wait_until(lambda: len(self.answers) >= target or bool(self.errors), 20)

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(20)
            assert not thread.is_alive()


def epoch(version: int) -> list[Any]:
    """Return shards whose values and row count identify the version."""
    rows = flights(version, rows=100 + version)
    return [rows.slice(0, 50), rows.slice(50)]


@with_and_without_cache
def test_no_query_fails_or_mixes_epochs_during_switch(world: World) -> None:
    query_loop = QueryLoop(world, "select count(*), min(version), max(version) from flights")
    query_loop.more(1)  # Read the first epoch.
    old = world.executors[0]
    for version in range(2, 12):
        new = world.serve("acme", {"flights": (version, epoch(version))}, generation=version)
        world.retire("acme", "flights", version - 1)
        retired_at = world.store.read().revision
        wait_until(partial(_has_applied, world, retired_at))
        # The gateway has acknowledged the switch, so the old executor may now reject all queries.
        old.attached = frozenset()
        old = new
        query_loop.more(5)
    query_loop.stop()
    assert query_loop.errors == []
    seen = set(query_loop.answers)
    assert all(count == 100 + low and low == high for count, low, high in seen if low > 1)
    assert {low for _, low, _ in seen} >= {1, 11}


def _has_applied(world: World, revision: int) -> bool:
    record = world.gateway_record()
    return record is not None and record.applied_revision >= revision


@executes_repeats
def test_epoch_acknowledgment_covers_queued_queries(world: World) -> None:
    """A query planned before an epoch switch and admitted after it must use the new epoch."""
    world.tenant("acme", Quota(concurrency=1, queue_wait_ms=5000))
    world.wait_applied()
    old = world.executors[0]
    blocked, release = threading.Event(), threading.Event()

    def block(_: Any) -> None:
        blocked.set()
        release.wait(10)

    old.before = block
    first = QueryLoop(world, "select min(version) from flights", threads=1)
    assert blocked.wait(10)
    second = QueryLoop(world, "select max(version) from flights", threads=1)
    wait_until(lambda: world.app.pipeline.admission.load("acme") == (1, 1))
    world.serve("acme", {"flights": (2, epoch(2))}, generation=2)
    old.attached = frozenset()
    old.before = lambda _: None
    release.set()
    second.more(1)
    first.stop()
    second.stop()
    assert first.errors == second.errors == []
    assert second.answers[0] == (2,)


def test_query_waits_for_replacement_of_killed_executor(world: World) -> None:
    lengthen_timeouts(world)
    rows = flights(rows=100)
    client, options = world.client("acme", "secret-of-acme")
    world.executors[0].leave()
    world.forget_executor("acme")
    world.wait_applied()
    restarted = threading.Timer(
        0.3,
        lambda: world.serve(
            "acme", {"flights": (1, [rows.slice(0, 60), rows.slice(60)])}, generation=1
        ),
    )
    started = time.monotonic()
    restarted.start()
    table = client.do_get(ticket("select count(*) n from flights"), options).read_all()
    assert table.to_pydict() == {"n": [100]}
    assert 0.25 < time.monotonic() - started < PROMPT_SECONDS
    restarted.join()
    client.close()


def test_query_that_crashes_executors_has_limited_retries(world: World) -> None:
    lengthen_timeouts(world)
    rows = flights(rows=100)
    epoch = {"flights": (1, [rows.slice(0, 60), rows.slice(60)])}
    for worker in ("w2", "w3", "w4", "w5"):
        world.serve("acme", epoch, worker=worker)

    mine = [executor for executor in world.executors if executor.tenant == "acme"]
    for executor in mine:
        executor.before = lambda _, executor=executor: executor.break_off()
    client, options = world.client("acme", "secret-of-acme")
    started = time.monotonic()
    with pytest.raises(flight.FlightUnavailableError) as failed:
        client.do_get(ticket("select count(*) n from flights"), options).read_all()
    assert isinstance(from_flight(failed.value), ExecutorUnavailable)
    assert time.monotonic() - started < PROMPT_SECONDS
    assert sum(len(executor.tickets) for executor in mine) == 3
    client.close()


def test_executor_restarted_at_same_address_is_used(world: World) -> None:
    """The routing table does not change, as during a metastore outage."""
    executor = world.executors[0]
    calls = []

    def fail_twice(_: Any) -> None:
        calls.append(time.monotonic())
        if len(calls) < 3:
            raise ExecutorUnavailable("restarting")

    executor.before = fail_twice
    client, options = world.client("acme", "secret-of-acme")
    table = client.do_get(ticket("select count(*) n from flights"), options).read_all()
    assert table.to_pydict() == {"n": [100]}
    assert len(calls) == 3
    client.close()


@executes_repeats
def test_executor_with_expired_lease_is_used_until_it_exits(world: World) -> None:
    """A slow metastore can expire the leases of running executors."""
    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        world.forget_executor("acme")
        world.wait_applied()
        for _ in range(3):
            cursor.execute("SELECT count(*) FROM flights")
            assert cursor.fetchall() == [(100,)]
        world.executors[0].leave()
        for _ in range(2):
            with pytest.raises(dbapi.Error, match="NOT_RESIDENT"):
                cursor.execute("SELECT count(*) FROM flights")


def test_replica_replaces_lost_executor(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    lengthen_timeouts(world)
    for name in ("PATIENCE_SECONDS", "LOST_SECONDS"):
        monkeypatch.setattr(f"flightsql_gateway.pipeline.execution.execute.{name}", LONG_SECONDS)
    rows = flights()
    world.serve("acme", {"flights": (1, [rows.slice(0, 60), rows.slice(60)])}, worker="w2")
    world.executors[0].leave()
    client, options = world.client("acme", "secret-of-acme")
    for number in range(10):
        sql = f"select count(*) n from flights where id >= 0 and {number} = {number}"
        started = time.monotonic()
        assert client.do_get(ticket(sql), options).read_all().to_pydict() == {"n": [100]}
        assert time.monotonic() - started < PROMPT_SECONDS
    client.close()


@pytest.mark.parametrize("is_replaced", [False, True])
def test_wait_for_a_resumption_on_a_slow_host_fails_no_query(
    world: World, monkeypatch: pytest.MonkeyPatch, is_replaced: bool
) -> None:
    lengthen_timeouts(world)
    world.app._execution.retry_seconds = 0.5 * is_replaced
    monkeypatch.setattr("flightsql_gateway.pipeline.execution.execute.LOST_SECONDS", 0.3)
    monkeypatch.setattr(ticket_calls, "_WAITING_TOLERANCE", 1000)
    monkeypatch.setattr(ticket_calls, "PATIENCE_SECONDS", 0.0)
    executor, clients = world.executors[0], world.app._execution._clients
    monkeypatch.setattr(clients, "_ping", lambda _: False)
    outcome = error_frame(StaleEpoch("replaced")) if is_replaced else frame(FrameKind.RESEND, b"")
    server, try_mark_busy = executor.ticket_server, executor.ticket_server.try_mark_busy

    def wait_once(connection: socket.socket, _: FrameKind) -> bool:
        monkeypatch.setattr(server, "try_mark_busy", try_mark_busy)
        send(connection, frame(FrameKind.WAIT, b""))
        time.sleep(0.8)
        monkeypatch.setattr(clients, "silence", lambda *_: 0.0)
        send(connection, outcome)
        raise ConnectionError

    monkeypatch.setattr(server, "try_mark_busy", wait_once)
    client, options = world.client("acme", "secret-of-acme")
    table = client.do_get(ticket("select count(*) n from flights"), options).read_all()
    assert table.to_pydict() == {"n": [100]}
    assert server.try_mark_busy is try_mark_busy
    client.close()


def test_missing_executor_fails_query_in_bounded_time(world: World) -> None:
    lengthen_timeouts(world, deadline_ms=700)
    world.executors[0].leave()
    world.forget_executor("acme")
    world.wait_applied()
    client, options = world.client("acme", "secret-of-acme")
    started = time.monotonic()
    with pytest.raises(flight.FlightUnavailableError) as raised:
        client.do_get(ticket("select count(*) from flights"), options).read_all()
    assert isinstance(from_flight(raised.value), NotResident)
    assert 0.5 < time.monotonic() - started < PROMPT_SECONDS
    client.close()


@streams_results
def test_executor_crash_mid_stream_fails_instead_of_truncating(
    world: World,
) -> None:
    executor = world.executors[0]

    def die(index: int) -> None:
        if index == 2:
            executor.break_off()

    rows = flights(rows=10_000)
    executor = world.serve("acme", {"big": (1, [rows])}, worker="w5")
    executor.between = die
    client, options = world.client("acme", "secret-of-acme")
    reader = client.do_get(ticket("select * from big"), options)
    with pytest.raises(flight.FlightUnavailableError, match="result was complete"):
        reader.read_all()
    client.close()


@executes_repeats
def test_queries_continue_during_metastore_outage(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def away(*_: Any, **__: Any) -> Any:
        raise StoreUnavailable("no member answers")

    monkeypatch.setattr(world.store, "read", away)
    monkeypatch.setattr(world.store, "watch", away)
    monkeypatch.setattr(world.store, "commit", away)
    client, options = world.client("acme", "secret-of-acme")
    for _ in range(20):
        table = client.do_get(ticket("select count(*) n from flights"), options).read_all()
        assert table.to_pydict() == {"n": [100]}
    client.close()


def test_hung_executor_times_out_at_deadline(world: World) -> None:
    world.tenant("acme", Quota(deadline_ms=400))
    world.wait_applied()
    release = threading.Event()
    world.executors[0].before = lambda _: release.wait(LONG_SECONDS) and None
    client, options = world.client("acme", "secret-of-acme")
    started = time.monotonic()
    with pytest.raises(flight.FlightTimedOutError, match=" 400 ms"):
        client.do_get(ticket("select count(*) from flights"), options).read_all()
    assert time.monotonic() - started < PROMPT_SECONDS
    release.set()
    wait_until(lambda: world.app.pipeline.admission.load("acme") == (0, 0))
    client.close()


def test_object_store_failure_is_reported_instead_of_deadline(
    world: World,
) -> None:
    rows = flights()
    world.serve("acme", {"flights": (1, [rows.slice(0, 60), rows.slice(60)])}, worker="w2")
    world.tenant("acme", Quota(deadline_ms=400))
    world.wait_applied()
    asked, release = [], threading.Event()

    def fail(order: Any) -> None:
        asked.append(order)
        if len(asked) > 1:
            release.wait(10)
        raise ColdStoreUnavailable("the store of acme.flights does not answer")

    for executor in world.executors:
        executor.before = fail
    client, options = world.client("acme", "secret-of-acme")
    with pytest.raises(flight.FlightUnavailableError, match="COLD_STORE_UNAVAILABLE"):
        client.do_get(ticket("select count(*) from flights"), options).read_all()
    release.set()
    assert len(asked) == 2
    client.close()


def test_client_that_stops_reading_loses_its_slot(world: World) -> None:
    # More data than gRPC and the kernel buffer for a client that does not read.
    rows = pa.table({"id": range(200_000), "text": ["x" * 400] * 200_000})
    world.serve("acme", {"wide": (1, [rows])}, worker="w2")
    world.tenant("acme", Quota(client_idle_ms=2000))
    world.wait_applied()
    client, options = world.client("acme", "secret-of-acme")
    started = time.monotonic()
    reader = client.do_get(ticket("select * from wide"), options)
    reader.read_chunk()
    assert world.app.pipeline.admission.load("acme") == (1, 0)
    wait_until(lambda: world.app.pipeline.admission.load("acme") == (0, 0))
    assert 2 < time.monotonic() - started < PROMPT_SECONDS
    with pytest.raises(flight.FlightTimedOutError, match=r"2000 ms.*client_idle_ms"):
        reader.read_all()
    client.close()


def test_prepared_statement_has_one_deadline_for_queue_and_execution(world: World) -> None:
    world.tenant("acme", Quota(concurrency=1, deadline_ms=3000, queue_wait_ms=5000))
    world.wait_applied()
    turns = threading.Semaphore(0)

    def release_after_queuing() -> None:
        wait_until(lambda: world.app.pipeline.admission.load("acme") == (1, 1))
        threading.Timer(0.5, turns.release).start()

    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        cursor.adbc_prepare("select count(*) from flights where id > ?")
        world.executors[0].before = lambda _: turns.acquire(timeout=10) and None
        first = QueryLoop(world, "select 1 from flights limit 1", threads=1)
        wait_until(lambda: world.app.pipeline.admission.load("acme") == (1, 0))
        threading.Thread(target=release_after_queuing).start()
        with pytest.raises(dbapi.Error, match="3000 ms"):
            cursor.execute("select count(*) from flights where id > ?", (1,))
    for _ in range(20):
        turns.release()
    first.stop()
    (sent,) = (one for one in world.executors[0].tickets if "id > 1" in one.sql)
    assert sent.timeout_ms <= 2500, "the time in the queue counts against the deadline"


def test_overload_error_includes_retry_delay(world: World) -> None:
    world.tenant("acme", Quota(concurrency=1, queue_length=0))
    world.wait_applied()
    blocked, release = threading.Event(), threading.Event()

    def block(_: Any) -> None:
        blocked.set()
        release.wait(10)

    world.executors[0].before = block
    query_loop = QueryLoop(world, "select 1 from flights limit 1", threads=1)
    assert blocked.wait(10)
    client, options = world.client("acme", "secret-of-acme")
    with pytest.raises(flight.FlightUnavailableError, match=r"EXHAUSTED\].*retry after 1000 ms"):
        client.do_get(ticket("select 2 from flights"), options).read_all()
    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        with pytest.raises(dbapi.Error) as told:
            cursor.execute("select 3 from flights")
        details = dict(told.value.details)
        assert details[b"x-accel-code"] == b"RESOURCE_EXHAUSTED"
        assert details[b"x-accel-retry-after-ms"] == b"1000"
    release.set()
    query_loop.stop()
    client.close()


def test_gateway_record_is_maintained_and_removed(world: World) -> None:
    wait_until(lambda: world.gateway_record() is not None)
    record = world.gateway_record()
    assert record is not None
    assert record.address == world.url
    world.app.close(5)
    assert world.gateway_record() is None


def test_gateways_accept_each_others_tokens_tickets_and_handles(world: World) -> None:
    other = GatewayApp(GatewaySettings(port=0, http=False), world.store)
    url = other.start(10)
    try:
        client, options = world.client("acme", "secret-of-acme")
        query = messages.wrap(messages.new("CommandStatementQuery", query="select 7 as n"))
        info = client.get_flight_info(flight.FlightDescriptor.for_command(query), options)
        prepared = messages.new("ActionCreatePreparedStatementRequest", query="select 8 as n")
        (result,) = client.do_action(
            flight.Action("CreatePreparedStatement", messages.wrap(prepared)), options
        )
        _, created = messages.unwrap(result.body.to_pybytes())
        client.close()
        elsewhere = flight.FlightClient(url)
        table = elsewhere.do_get(info.endpoints[0].ticket, options).read_all()
        assert table.to_pydict() == {"n": [7]}
        command = messages.new(
            "CommandPreparedStatementQuery",
            prepared_statement_handle=created.prepared_statement_handle,
        )
        info = elsewhere.get_flight_info(
            flight.FlightDescriptor.for_command(messages.wrap(command)), options
        )
        table = elsewhere.do_get(info.endpoints[0].ticket, options).read_all()
        assert table.to_pydict() == {"n": [8]}
        elsewhere.close()
    finally:
        other.close(5)


def test_gateway_stops_serving_after_long_partition(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, options = world.client("acme", "secret-of-acme")
    monkeypatch.setattr(world.app.routing, "frozen_serving_seconds", -1.0)
    with pytest.raises(flight.FlightUnavailableError, match="frozen_serving_seconds"):
        client.do_get(ticket("select 1"), options).read_all()
    client.close()


def test_schema_is_fetched_once_per_epoch(world: World) -> None:
    sql = "select * from flights"
    with world.connect("acme", "secret-of-acme") as connection:

        def described() -> list[str]:
            with connection.cursor() as cursor:
                names: list[str] = cursor.adbc_execute_schema(sql).names
                return names

        for _ in range(3):
            assert described() == ["id", "carrier", "delay", "version"]
        assert len([t for t in world.executors[0].tickets if t.describe_only]) == 1
        kept = connection.cursor()
        assert len(kept.execute(sql).fetchall()) == 100
        wider = flights(2).append_column("extra", [[1] * 100])
        world.serve("acme", {"flights": (2, [wider])}, generation=2)
        assert described() == ["id", "carrier", "delay", "version", "extra"]
        # A statement prepared before the switch reads the epoch that is current when it runs.
        assert kept.execute(sql).fetch_arrow_table().num_columns == 5
        kept.close()
