"""Logins, limits, transactions, portals and cancellation in PostgreSQL's protocol."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pyarrow as pa
import pytest
from certificates import Certificates
from gateway_world import World, flights
from postgres_wire import SYNC, RawClient, extended, send_mutations, startup
from postgres_world import QUOTA, TOKEN, connect, postgres_world
from psycopg import errors
from shipped_defaults import executes_repeats, streams_results
from waiting import wait_until

from accel_dask.admin.tenants import create_user
from accel_dask.metastore.records import put_record
from accel_dask.model.tenant import User, hash_token
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.postgres.messages import message

pytestmark = pytest.mark.conformance

COUNT = "SELECT count(*) FROM flights"


@pytest.fixture
def world() -> Iterator[World]:
    with postgres_world() as running:
        yield running


@pytest.fixture
def client(world: World) -> Iterator[RawClient]:
    with closing(RawClient(world.port, TOKEN)) as connected:
        yield connected


def one(connection: psycopg.Connection, sql: str) -> Any:
    return connection.execute(sql).fetchone()[0]


def put(world: World, user: User) -> None:
    put_record(world.store, user)
    world.wait_applied()


@contextmanager
def held_query(world: World, client: RawClient) -> Iterator[Callable[[], bool]]:
    """Block `client`'s query in the executor, and yield a check for its cancellation."""
    executor, release = world.executors[0], threading.Event()
    executor.before = lambda _: release.wait(100)
    client.socket.sendall(message(b"Q", COUNT))
    wait_until(lambda: executor.is_gone)
    try:
        yield next(iter(executor.is_gone.values()))
    finally:
        release.set()


def cancel(world: World, key: bytes) -> None:
    with closing(RawClient(world.port)) as other:
        assert other.ask(message(b"", (80877102).to_bytes(4), key)) == []


def test_all_rejected_logins_get_the_same_error(world: World) -> None:
    put(world, User(name="old", tenant="acme", token_sha256=hash_token("token"), roles=("admin",)))
    told = set()
    for user in "acme", "nobody", "old":
        with pytest.raises(psycopg.OperationalError, match="UNAUTHENTICATED") as refused:
            connect(world, user, password="token")
        told.add(str(refused.value))
    assert len(told) == 1


def test_a_user_that_an_operator_creates_logs_in(world: World) -> None:
    token = create_user(world.store, "ann", "acme", roles=["admin"])
    world.wait_applied()
    with connect(world, "ann", password=token) as connection:
        assert one(connection, "SELECT current_user || '@' || current_schema") == "ann@acme"


def test_rotated_tokens_overlap_and_expiry_closes_connections(
    world: World, client: RawClient
) -> None:
    rotated = User.with_token("acme", "acme", TOKEN, ("admin",)).rotated(
        "new", int(time.time() * 1000), 10**7
    )
    put(world, rotated)
    with connect(world) as old, connect(world, password="new") as new:
        assert one(old, COUNT) == 2500
        put(world, replace(rotated, old_tokens=()))
        with pytest.raises(psycopg.OperationalError):
            old.execute(COUNT)
        assert client.ask() == []
        assert one(new, COUNT) == 2500


def test_gateway_with_certificate_requires_tls(tmp_path: Path) -> None:
    Certificates(tmp_path)
    with postgres_world(
        tls_cert_file=str(tmp_path / "server.pem"), tls_key_file=str(tmp_path / "server.key")
    ) as world:
        with connect(world, sslmode="verify-full", sslrootcert=tmp_path / "ca.pem") as connection:
            rows = connection.execute("SELECT %s FROM flights LIMIT 20", ["x" * 40_000]).fetchall()
            assert rows == [("x" * 40_000,)] * 20
        with pytest.raises(psycopg.OperationalError, match="requires TLS"):
            connect(world, sslmode="disable")


def test_connections_are_bounded_for_each_tenant() -> None:
    with (
        postgres_world(max_tenant_connections=1) as world,
        connect(world),
        connect(world, "other"),
        pytest.raises(psycopg.OperationalError, match="max_tenant_connections"),
    ):
        connect(world)


def test_connection_without_login_is_closed() -> None:
    with postgres_world(login_seconds=0.01) as world, closing(RawClient(world.port)) as silent:
        assert silent.ask() == []


def test_silent_connections_do_not_block_logins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightsql_gateway.protocols.tcp.connection_limiter.MAX_PENDING", 1)
    with (
        postgres_world(login_seconds=1000) as world,
        closing(RawClient(world.port)) as silent,
        connect(world),
    ):
        assert silent.ask() == []


def test_large_messages_and_queries_are_rejected_before_login(world: World) -> None:
    for sent, kinds in (
        ((20_000).to_bytes(4), b"E"),
        (startup() + message(b"Q", COUNT), b"RE"),
        (startup(version=196_610) + SYNC, b"vRE"),
    ):
        with closing(RawClient(world.port)) as stranger:
            assert stranger.kinds(sent) == kinds


def test_a_portal_is_suspended_and_ends_with_its_transaction(client: RawClient) -> None:
    *opening, execute = extended("SELECT id FROM kinds", rows=2)
    assert client.kinds(*opening, execute, message(b"H"), until=b"s") == b"12TDDs"
    assert client.kinds(execute, execute, SYNC) == b"DDsDCZ"
    assert client.kinds(execute, SYNC) == b"EZ"
    for _ in range(10):  # more than the tenant has slots
        assert client.kinds(*opening, execute, SYNC) == b"12TDDsZ"


@pytest.mark.parametrize("rows_before", [0, 1])
def test_portal_of_a_fetch_fails_once_its_cursor_is_closed(
    client: RawClient, rows_before: int
) -> None:
    client.ask(message(b"Q", "BEGIN; DECLARE c CURSOR FOR TABLE flights"))
    bind, execute = message(b"B", "p", "", bytes(6)), message(b"E", "p", (1).to_bytes(4))
    client.ask(message(b"P", "", "FETCH ALL c", bytes(2)), bind, execute * rows_before, SYNC)
    assert client.kinds(message(b"Q", "CLOSE c; DECLARE c CURSOR FOR TABLE kinds")) == b"CCZ"
    assert b"C34000" in dict(client.ask(execute, SYNC))[b"E"]


def test_cursor_survives_a_fetch_that_reaches_the_row_limit(client: RawClient) -> None:
    client.ask(message(b"Q", "BEGIN; DECLARE c CURSOR FOR SELECT id FROM kinds ORDER BY id"))
    for expected in (1, 2, 3):
        replies = dict(client.ask(*extended("FETCH 1 c", rows=1), SYNC))
        assert int.from_bytes(replies[b"D"][-4:]) == expected


def test_error_skips_messages_until_sync(client: RawClient) -> None:
    assert client.kinds(*extended("SELECT x"), *extended("SELECT 1"), SYNC) == b"EZ"
    assert client.kinds(*extended(""), SYNC) == b"12nIZ"
    assert client.kinds(message(b"Q", "SELECT 1; SELECT x; SELECT 2")) == b"TDCEZ"


@streams_results
def test_interrupted_result_is_not_reported_as_complete(world: World) -> None:
    executor = world.executors[0]
    executor.between = lambda index: index == 2 and executor.break_off()
    with connect(world) as connection:
        connection.execute("BEGIN; DECLARE c CURSOR FOR TABLE flights; SAVEPOINT s")
        with pytest.raises(psycopg.OperationalError):
            connection.execute("FETCH ALL c")
        with pytest.raises(errors.InvalidCursorName):
            connection.execute("ROLLBACK TO s; FETCH ALL c")


def test_failed_transaction_reverts_its_settings(world: World) -> None:
    with connect(world, options="-c TimeZone=Asia/Tokyo") as connection:
        connection.execute("BEGIN; SELECT set_config('TimeZone', 'europe/berlin', false)")
        assert connection.info.parameter_status("TimeZone") == "Europe/Berlin"
        with pytest.raises(errors.InvalidParameterValue, match=r"datestyle.*ISO"):
            connection.execute("SET DateStyle = German")
        with pytest.raises(errors.InFailedSqlTransaction):
            connection.execute("SELECT 1")
        assert connection.execute("COMMIT").statusmessage == "ROLLBACK"
        assert one(connection, "SHOW TIME ZONE") == "Asia/Tokyo"


@executes_repeats
def test_a_transaction_keeps_its_epoch_unless_it_reads_committed(world: World) -> None:
    with connect(world) as pinned, connect(world) as committed:
        pinned.execute(f"BEGIN; {COUNT}")
        committed.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED; {COUNT}")
        world.serve("acme", {"flights": (2, [flights(2, 7)])}, generation=2)
        world.retire("acme", "flights", 1)
        world.wait_applied()
        assert (one(pinned, COUNT), one(committed, COUNT)) == (2500, 7)
        world.forget_executor("acme")
        world.executors[0].leave()
        world.wait_applied()
        with pytest.raises(errors.SerializationFailure):
            pinned.execute(COUNT)


def test_a_prepared_statement_is_refused_when_its_types_have_changed(
    world: World, client: RawClient
) -> None:
    parse, *rest = extended("SELECT id / 2 FROM flights")
    assert client.kinds(parse, SYNC) == b"1Z"
    world.serve("acme", {"flights": (2, [pa.table({"id": [1.0]})])}, generation=2)
    assert b"must not change result type" in dict(client.ask(*rest, SYNC))[b"E"]


@pytest.mark.parametrize("way", ["key", "function", "superset", "hang-up"])
def test_a_cancel_reaches_the_executor(world: World, client: RawClient, way: str) -> None:
    process = int.from_bytes(client.key[:4])
    with held_query(world, client) as is_given_up, connect(world) as other:
        match way:
            case "key":
                cancel(world, client.key)
            case "function":
                assert one(other, f"SELECT pg_cancel_backend({process})")
            case "superset":
                assert one(
                    other,
                    f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid='{process}'",
                )
            case _:
                client.close()
        wait_until(is_given_up)
    if way in ("key", "function"):
        assert b"C57014" in dict(client.ask())[b"E"]
        assert client.kinds(message(b"Q", COUNT)) == b"TDCZ"


def test_invalid_early_and_foreign_cancel_requests_are_ignored(
    world: World, client: RawClient
) -> None:
    cancel(world, client.key)
    with held_query(world, client), connect(world, "other") as other:
        cancel(world, client.key[:-1] + bytes([client.key[-1] ^ 1]))
        assert not one(other, f"SELECT pg_terminate_backend({int.from_bytes(client.key[:4])})")
    assert client.kinds() == b"TDCZ"


def test_statement_timeout_ends_a_query(world: World) -> None:
    release = threading.Event()
    world.executors[0].before = lambda _: release.wait(50)
    with connect(world) as connection, pytest.raises(errors.QueryCanceled):
        connection.execute(f"SET statement_timeout = '20ms'; {COUNT}")
    release.set()


def test_a_gateway_that_drains_ends_idle_connections_and_finishes_queries(
    world: World, client: RawClient
) -> None:
    with closing(RawClient(world.port, TOKEN)) as idle, ThreadPoolExecutor() as threads:
        with held_query(world, client):
            threads.submit(world.app._listener.shutdown)
            ((kind, error),) = idle.ask()
            assert (kind, b"SFATAL" in error, b"C57P01" in error) == (b"E", True, True)
        assert client.kinds(until=b"") == b"TDCZE"


def test_stalled_client_does_not_block_other_clients(world: World, client: RawClient) -> None:
    client.ask(message(b"Q", f"SELECT '{'x' * 10_000}' FROM flights"), until=b"T")
    with connect(world) as other:
        assert one(other, COUNT) == 2500
    assert client.kinds() == b"D" * 2500 + b"CZ"


def stall(world: World, client: RawClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """Start a large result and leave it unread until the gateway has ended the query."""
    world.tenant("acme", replace(QUOTA, client_idle_ms=200))
    world.wait_applied()
    closed, close = threading.Event(), QueryResult.close
    monkeypatch.setattr(QueryResult, "close", lambda answer: (close(answer), closed.set()))
    client.ask(message(b"Q", f"SELECT '{'x' * 10_000}' FROM flights"), until=b"T")
    assert closed.wait(60)


def test_stalled_client_reads_an_error_and_keeps_its_connection(
    world: World, client: RawClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    stall(world, client, monkeypatch)
    *rows, (kind, error), _ = client.ask()
    assert {(kind, len(row)) for kind, row in rows} == {(b"D", 10_006)}
    assert kind == b"E"
    assert b"C57014" in error
    assert b"client_idle_ms" in error
    assert client.kinds(message(b"Q", "SELECT 1")) == b"TDCZ"


def test_stalled_client_does_not_delay_shutdown(
    world: World, client: RawClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    stall(world, client, monkeypatch)
    world.app._listener.shutdown()
    assert b"C" not in client.kinds()


def test_session_input_and_state_are_limited(client: RawClient) -> None:
    for sent in (
        message(b"Q", "SELECT " + "(" * 5000 + "1" + ")" * 5000),
        message(b"Q", "SELECT " + "sqrt(" * 40 + "2" + ")" * 40),
        message(b"Q", " " * 100_000),
        b"".join(message(b"P", f"s{at}", "", bytes(2)) for at in range(1025)) + SYNC,
    ):
        assert b"C54000" in dict(client.ask(sent))[b"E"]


def test_corrupted_messages_get_a_response_or_disconnect(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    send_mutations(world.port, TOKEN, 400)
    assert "unexpectedly" not in caplog.text
