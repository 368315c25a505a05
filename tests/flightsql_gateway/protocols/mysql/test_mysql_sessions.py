"""MySQL connections: authentication, tenant isolation, cancellation and limits."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pymysql
import pytest
from gateway_world import flights
from mysql_cases import ask, connect
from mysql_wire import PING, RawClient, framed, send_mutations
from mysql_world import HIDDEN, client, gateway
from shipped_defaults import streams_results
from waiting import wait_until

from accel_dask.metastore.records import put_record
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import User
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.mysql.prepared import MAX_STATEMENTS
from flightsql_gateway.protocols.mysql.server import MAX_LOGIN_BYTES

__all__ = ["client", "gateway"]
pytestmark = pytest.mark.conformance


@pytest.fixture
def raw(gateway):
    with RawClient(gateway.port) as connection:
        connection.log_in("secret-of-acme")
        yield connection


@pytest.fixture
def blocked_queries(gateway, monkeypatch):
    """Block the executor, and yield for each query that it receives a check for cancellation."""
    executor, release, got = gateway.executors[0], threading.Event(), []

    def block(ticket):
        got.append(executor.is_gone[ticket.query_id])
        release.wait(60)

    monkeypatch.setattr(executor, "before", block)
    yield got
    release.set()


def refusal(action, *arguments, **options):
    with pytest.raises(pymysql.Error) as raised:
        action(*arguments, **options)
    return raised.value.args


def test_all_rejected_logins_get_the_same_error(gateway):
    logins = [("acme", "secret-of-rival"), ("acme", ""), ("nobody", "x")]
    ((number, _),) = {refusal(connect, gateway.port, u, password=p) for u, p in logins}
    assert number == 1045


def test_oversized_login_packet_is_rejected_immediately(gateway):
    with RawClient(gateway.port) as stranger:
        stranger.socket.sendall(framed(bytes(MAX_LOGIN_BYTES + 1), 1)[:4])
        assert b"TEXT_LIMIT" in stranger.read()
        assert stranger.read() == b""


def test_connection_closes_when_token_becomes_invalid(gateway):
    gateway.tenant("brief")
    gateway.wait_applied()
    connection = connect(gateway.port, "brief")
    put_record(gateway.store, User.with_token("brief", TenantId("brief"), "another", ("admin",)))
    gateway.wait_applied()
    assert refusal(ask, connection, "SELECT 1")[0] in {1045, 2006, 2013}


@pytest.mark.parametrize(
    "sql", ["SELECT * FROM {}.secrets", "USE {}", "SHOW TABLES FROM {}", "DESC {}.secrets"]
)
def test_other_tenant_appears_nonexistent(client, sql):
    told = [str(refusal(ask, client, sql.format(n))).replace(n, "") for n in ("rival", "nobody")]
    assert told[0] == told[1]


def test_user_cannot_see_or_kill_others_connections(gateway, client):
    with connect(gateway.port, "rival") as rival:
        assert [row[0] for row in ask(rival, "SHOW PROCESSLIST")] == [rival.thread_id()]
        assert "no connection" in refusal(ask, rival, f"KILL {client.thread_id()}")[1]
    assert ask(client, "SELECT CONNECTION_ID()") == [(client.thread_id(),)]


def test_kill_query_reaches_executor_and_keeps_connection(gateway, client, blocked_queries):
    with ThreadPoolExecutor(1) as pool, connect(gateway.port) as other:
        running = pool.submit(refusal, ask, client, "SELECT id FROM t")
        wait_until(lambda: blocked_queries)
        ask(other, f"KILL QUERY {client.thread_id()}")
        assert running.result()[0] == 1317
        wait_until(blocked_queries[0])
        assert ask(client, "SELECT 1") == [(1,)]
        ask(other, f"KILL {client.thread_id()}")
        assert refusal(ask, client, "SELECT 1")[0] in {2006, 2013}


def test_max_execution_time_sets_deadline(client, blocked_queries):
    ask(client, "SET max_execution_time = 20")
    number, text = refusal(ask, client, "SELECT id FROM t")
    assert number == 3024
    assert "20 ms" in text


@streams_results
def test_interrupted_result_ends_with_error(gateway, client, monkeypatch):
    executor = gateway.executors[0]
    monkeypatch.setattr(executor, "between", lambda index: index == 2 and executor.break_off())
    assert "EXECUTOR_UNAVAILABLE" in refusal(ask, client, "SELECT * FROM flights")[1]


def test_stalled_client_does_not_block_others(client, raw):
    raw.socket.sendall(framed(b"\x03SELECT LPAD(t.s, 200, 'x') FROM t, flights"))
    assert raw.read() == b"\1"
    assert ask(client, "SELECT COUNT(*) FROM u") == [(12,)]
    assert "LPAD" in str(ask(client, "SHOW PROCESSLIST"))


def test_transaction_pins_epoch_only_for_its_session(gateway):
    sql = "SELECT MAX(version) FROM flights"
    gateway.tenant("moving")
    gateway.serve("moving", {"flights": (1, [flights(1)])})
    with (
        connect(gateway.port, "moving") as pinned,
        connect(gateway.port, "moving", autocommit=False) as plain,
    ):
        pinned.begin()
        assert ask(pinned, sql) == ask(plain, sql) == [(1,)]
        gateway.retire("moving", "flights", 1)
        gateway.serve("moving", {"flights": (2, [flights(2)])}, generation=2)
        assert (ask(pinned, sql), ask(plain, sql)) == ([(1,)], [(2,)])
        pinned.commit()
        assert ask(pinned, sql) == [(2,)]


def test_long_data_and_reused_parameter_types(raw):
    execute, piece = b"\x17\1\0\0\0\0\1\0\0\0\0", b"\x18\1\0\0\0\0\0"
    raw.ask(b"\x16SELECT ?")
    assert b"\4abcd" in raw.ask(piece + b"ab", piece + b"cd", execute + b"\1\xfd\0")
    assert b"TEXT_LIMIT" in raw.ask(*[piece + b"x" * 40_000] * 2, execute + b"\0")
    assert b"\3xyz" in raw.ask(execute + b"\0\3xyz")


def test_prepared_statement_limit_is_freed_by_close(raw):
    prepare = b"\x16COMMIT"
    assert raw.ask(*[prepare] * (MAX_STATEMENTS + 1)).count(b"RESOURCE_EXHAUSTED") == 1
    assert b"RESOURCE_EXHAUSTED" not in raw.ask(b"\x19\1\0\0\0", prepare, PING)


def test_corrupt_packets_are_rejected_without_leaks(gateway):
    send_mutations(gateway.port, "secret-of-acme", 400, HIDDEN.encode())


def test_translation_for_stale_column_types_is_rejected(gateway, monkeypatch):
    gateway.tenant("retyped")
    gateway.serve("retyped", {"t": (1, [pa.table({"v": [1]})])})
    run = gateway.app.pipeline.run

    def switch_first(*arguments):
        monkeypatch.undo()
        gateway.serve("retyped", {"t": (2, [pa.table({"v": [1.5]})])}, generation=2)
        return run(*arguments)

    monkeypatch.setattr(gateway.app.pipeline, "run", switch_first)
    with connect(gateway.port, "retyped") as connection:
        assert "STALE_EPOCH" in refusal(ask, connection, "SELECT v + 1 FROM t")[1]
        assert ask(connection, "SELECT v + 1 FROM t") == [(2.5,)]


def test_stalled_client_reads_an_error_and_keeps_its_connection(client, monkeypatch):
    ask(client, "SET net_write_timeout = 1")
    closed, close = threading.Event(), QueryResult.close
    monkeypatch.setattr(QueryResult, "close", lambda answer: (close(answer), closed.set()))
    cursor = client.cursor(pymysql.cursors.SSCursor)
    cursor.execute(f"SELECT '{'x' * 10_000}' FROM flights")
    assert closed.wait(60)
    with pytest.raises(pymysql.Error, match="net_write_timeout") as raised:
        cursor.fetchall()
    assert raised.value.args[0] == 3024
    assert ask(client, "SELECT 1") == [(1,)]
