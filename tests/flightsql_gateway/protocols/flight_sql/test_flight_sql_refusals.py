"""Flight SQL rejects invalid credentials and requests, and its errors leak no internal details."""

from __future__ import annotations

import base64
import re
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import pyarrow as pa
import pytest
from adbc_driver_flightsql import dbapi
from executor_results import query_executor
from gateway_world import World
from pyarrow import flight
from waiting import LONG_SECONDS, wait_until

from accel_dask.errors import Unauthenticated
from accel_dask.metastore.records import delete_record, put_record, read_view
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota, Tenant, User, hash_token
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.protocols.flight_sql import (
    accel_actions,
    messages,
    prepared_statement,
    statement_query,
    updates,
)
from flightsql_gateway.protocols.flight_sql.metadata import get_names, get_tables

pytestmark = pytest.mark.conformance


@pytest.fixture(autouse=True)
def _without_tracebacks() -> Iterator[None]:
    before = getattr(sys, "tracebacklimit", None)
    sys.tracebacklimit = 0
    yield
    if before is None:
        del sys.tracebacklimit
    else:
        sys.tracebacklimit = before


FORBIDDEN = re.compile(r'Traceback|File "|/work|/tmp|/usr|\.py\b|secrets|rival|s_[0-9a-f]{8}')


def ticket(sql: str) -> flight.Ticket:
    return flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))


@pytest.mark.parametrize(
    ("user", "token"),
    [("acme", "wrong"), ("acme", ""), ("nobody", "secret-of-acme"), ("acme", "secret-of-rival")],
)
def test_wrong_user_and_wrong_token_get_same_error(world: World, user: str, token: str) -> None:
    with (
        pytest.raises(dbapi.Error, match="UNAUTHENTICATED") as refused,
        world.connect(user, token) as connection,
    ):
        connection.cursor().execute("select 1")
    assert "UNAUTHENTICATED" in str(refused.value)
    assert user not in str(refused.value).replace("UNAUTHENTICATED", "")
    assert not FORBIDDEN.search(str(refused.value))


@pytest.mark.parametrize("header", [None, "Bearer None", "Bearer abc", "Basic abc", "nonsense"])
def test_calls_without_a_valid_header_are_refused(world: World, header: str | None) -> None:
    client = flight.FlightClient(world.url)
    headers = [(b"authorization", header.encode())] if header else []
    options = flight.FlightCallOptions(headers=headers, timeout=10)
    for call in (
        lambda: client.do_get(ticket("select 1"), options).read_all(),
        lambda: list(client.do_action(flight.Action("accel.receipts", b""), options)),
        lambda: list(client.list_actions(options)),
        lambda: list(client.list_flights(options=options)),
    ):
        with pytest.raises(flight.FlightUnauthenticatedError):
            call()
    client.close()


def test_revoking_user_ends_session(world: World) -> None:
    put_record(
        world.store,
        User(name="guest", tenant=TenantId("acme"), token_sha256=hash_token("t"), roles=("admin",)),
    )
    world.wait_applied()
    client, options = world.client("guest", "t")
    assert client.do_get(ticket("select 1"), options).read_all().num_rows == 1
    delete_record(world.store, ("user", "guest"))
    world.wait_applied()
    with pytest.raises(flight.FlightUnauthenticatedError):
        client.do_get(ticket("select 1"), options).read_all()
    client.close()


def test_connection_rate_limit_throttles_only_that_tenant(world: World) -> None:
    acme = Tenant(tenant=TenantId("acme"), quota=Quota(logins_per_second=2))
    put_record(world.store, acme)
    world.wait_applied()
    waits: list[float] = []
    may_continue = threading.Event()

    def sleep(seconds: float) -> None:
        waits.append(seconds)
        may_continue.wait(LONG_SECONDS)

    limiter = world.app._authenticator._limiter
    limiter._clock, limiter._sleep = lambda: 0.0, sleep
    with ThreadPoolExecutor(8) as pool:  # a burst of five, then two per second
        logins = [pool.submit(world.client, "acme", "secret-of-acme") for _ in range(8)]
        wait_until(lambda: len(waits) == 3 and sum(login.done() for login in logins) == 5)
        rival, _ = world.client("rival", "secret-of-rival")
        assert sum(login.done() for login in logins) == 5
        may_continue.set()
        for login in logins:
            client, options = login.result()
            assert client.do_get(ticket("select 1"), options).read_all().num_rows == 1
            client.close()
    assert sorted(waits) == [0.5, 1.0, 1.5]
    rival.close()


def test_other_tenants_dataset_appears_nonexistent(world: World) -> None:
    texts = []
    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        for name in ("secrets", "sikrets", "rival.secrets", "rival.sikrets", "other.sikrets"):
            with pytest.raises(dbapi.ProgrammingError) as refused:
                cursor.execute(f"select * from {name}")
            texts.append(str(refused.value).replace("sikrets", "secrets"))
    assert texts[0] == texts[1]
    assert texts[2] == texts[3] == texts[4].replace("other", "rival")


BAD_STATEMENTS = [
    "delete from flights",
    "select * from read_csv('/etc/passwd')",
    "select",
    "select nope from flights",
    "select 1 +",
    "select * from flights where id = 'x'",
    "select cast('abc' as int) from flights",
    "select sum(carrier) from flights",
    "select * from flights f join carriers c on f.nope = c.nope",
    "select (select id, carrier from flights) from flights",
    "select f.id from flights",
    "set memory_limit = '1TB'",
    "select 1; select 2",
]


@pytest.mark.parametrize("sql", BAD_STATEMENTS)
def test_errors_have_code_and_no_internal_details(world: World, sql: str) -> None:
    with (
        world.connect("acme", "secret-of-acme") as connection,
        connection.cursor() as cursor,
        pytest.raises(dbapi.Error) as refused,
    ):
        cursor.execute(sql).fetchall()
    assert re.search(r"\[[A-Z_]+\] \S", str(refused.value))
    assert not FORBIDDEN.search(str(refused.value))
    client, options = world.client("acme", "secret-of-acme")
    with pytest.raises(Exception, match=r"\[[A-Z_]+\] ") as raised:
        client.do_get(ticket(sql), options).read_all()
    assert not FORBIDDEN.search(str(raised.value))
    client.close()


class Boom(Exception):
    """An exception whose message contains every kind of detail that must not leak."""

    def __str__(self) -> str:
        return "/srv/rival/secrets.py exploded: rival"


HANDLERS: list[tuple[Any, str, Any]] = [
    (statement_query, "ticket", "info"),
    (statement_query, "run", "get"),
    (statement_query, "run", "get_ticket"),
    (statement_query, "annotated_schema", "schema"),
    (get_names, "schema", "catalogs_info"),
    (get_names, "result", "catalogs_get"),
    (get_tables, "schema", "tables_schema"),
    (prepared_statement, "_one_row", "bind"),
    (updates, "refuse_update", "update"),
    (accel_actions, "read_body", "action"),
]


@pytest.mark.parametrize(("module", "function", "call"), HANDLERS)
def test_handlers_hide_unexpected_errors(
    world: World, monkeypatch: pytest.MonkeyPatch, module: Any, function: str, call: str
) -> None:
    client, options = world.client("acme", "secret-of-acme")
    query = messages.wrap(messages.new("CommandStatementQuery", query="select 1"))
    info = client.get_flight_info(flight.FlightDescriptor.for_command(query), options)
    prepared = messages.new("ActionCreatePreparedStatementRequest", query="select ?")
    (result,) = client.do_action(
        flight.Action("CreatePreparedStatement", messages.wrap(prepared)), options
    )
    _, created = messages.unwrap(result.body.to_pybytes())
    bind = messages.new(
        "CommandPreparedStatementQuery",
        prepared_statement_handle=created.prepared_statement_handle,
    )

    def explode(*_: Any) -> None:
        raise Boom

    monkeypatch.setattr(module, function, explode)
    catalogs = messages.wrap(messages.new("CommandGetCatalogs"))
    tables = messages.wrap(messages.new("CommandGetTables"))
    update = messages.wrap(messages.new("CommandStatementUpdate", query="drop table t"))
    calls: dict[str, Any] = {
        "info": lambda: client.get_flight_info(_descriptor(query), options),
        "schema": lambda: client.get_schema(_descriptor(query), options),
        "get": lambda: client.do_get(flight.Ticket(query), options).read_all(),
        "get_ticket": lambda: client.do_get(info.endpoints[0].ticket, options).read_all(),
        "catalogs_info": lambda: client.get_flight_info(_descriptor(catalogs), options),
        "catalogs_get": lambda: client.do_get(flight.Ticket(catalogs), options).read_all(),
        "tables_schema": lambda: client.get_schema(_descriptor(tables), options),
        "bind": lambda: _put(client, options, messages.wrap(bind)),
        "update": lambda: _put(client, options, update),
        "action": lambda: list(client.do_action(flight.Action("accel.receipts", b"{}"), options)),
    }
    # Flight does not preserve the status of errors from get_schema.
    with pytest.raises((flight.FlightError, pa.ArrowException)) as raised:
        calls[call]()
    assert "Internal error" in str(raised.value)
    assert not FORBIDDEN.search(str(raised.value))
    client.close()


def _descriptor(data: bytes) -> flight.FlightDescriptor:
    return flight.FlightDescriptor.for_command(data)


def _put(client: flight.FlightClient, options: flight.FlightCallOptions, data: bytes) -> None:
    row = pa.record_batch([pa.array([1])], names=["0"])
    writer, reader = client.do_put(_descriptor(data), row.schema, options)
    with writer:
        writer.write_batch(row)
        writer.done_writing()
        reader.read()


def test_unexpected_executor_error_is_hidden(world: World) -> None:
    def explode(ticket: Any) -> None:
        raise Boom

    world.executors[0].before = explode
    client, options = world.client("acme", "secret-of-acme")
    with pytest.raises(flight.FlightError) as raised:
        client.do_get(ticket("select 1 from flights"), options).read_all()
    assert not FORBIDDEN.search(str(raised.value))
    client.close()


def test_malformed_requests_are_rejected(world: World) -> None:
    client, options = world.client("acme", "secret-of-acme")
    garbage = [
        b"",
        b"\xff" * 100,
        messages.wrap(messages.new("CommandStatementQuery")),
        messages.new("Any", type_url="type.googleapis.com/x.Y", value=b"z").SerializeToString(),
        messages.wrap(messages.new("TicketStatementQuery", statement_handle=b"short")),
        messages.wrap(messages.new("TicketStatementQuery", statement_handle=b"x" * 5000)),
        messages.wrap(
            messages.new("CommandPreparedStatementQuery", prepared_statement_handle=b"y" * 99)
        ),
        messages.wrap(messages.new("CommandStatementSubstraitPlan")),
        messages.wrap(messages.new("CommandStatementUpdate", query="x")),
    ]
    for data in garbage:
        for call in (
            lambda data=data: client.do_get(flight.Ticket(data), options).read_all(),
            lambda data=data: client.get_flight_info(_descriptor(data), options),
            lambda data=data: client.get_schema(_descriptor(data), options),
            lambda data=data: list(
                client.do_action(flight.Action("CreatePreparedStatement", data), options)
            ),
        ):
            with pytest.raises(Exception) as raised:  # noqa: PT011 - of several classes
                call()
            assert not FORBIDDEN.search(str(raised.value))
    for name in ("BeginTransaction", "accel.unknown", ""):
        with pytest.raises(Exception) as raised:  # noqa: PT011
            list(client.do_action(flight.Action(name, b""), options))
        assert not FORBIDDEN.search(str(raised.value))
    path = flight.FlightDescriptor.for_path("a", "b")
    with pytest.raises(Exception, match="no command"):
        client.get_flight_info(path, options)
    client.close()


def test_ticket_cannot_be_altered_or_repurposed(world: World) -> None:
    client, options = world.client("acme", "secret-of-acme")
    query = messages.wrap(messages.new("CommandStatementQuery", query="select 1"))
    info = client.get_flight_info(_descriptor(query), options)
    _, command = messages.unwrap(info.endpoints[0].ticket.ticket)
    handle = bytearray(command.statement_handle)
    handle[-10] ^= 1
    altered = messages.wrap(messages.new("TicketStatementQuery", statement_handle=bytes(handle)))
    with pytest.raises(Exception, match="statement handle"):
        client.do_get(flight.Ticket(altered), options).read_all()
    with pytest.raises(Unauthenticated):
        query_executor(world.executors[0].address, command.statement_handle)
    client.close()


@pytest.mark.parametrize(
    ("sql", "parameters", "reason"),
    [
        ("select read_text(?)", ["x"], "UNSUPPORTED_QUERY"),
        ("delete from flights where id = ?", [1], "READ_ONLY"),
        ("select nope from flights where id = ?", [1], "INVALID_QUERY"),
        ("select * from nope where id = ?", [1], "UNKNOWN_TABLE"),
        ("select id from flights where id = ?", [1, 2], "INVALID_QUERY"),
        ("select getenv(1)", None, "UNSUPPORTED_QUERY"),
    ],
)
def test_adbc_error_contains_message_once(
    world: World, sql: str, parameters: list[Any] | None, reason: str
) -> None:
    with (
        world.connect("acme", "secret-of-acme") as connection,
        connection.cursor() as cursor,
        pytest.raises(dbapi.Error) as refused,
    ):
        cursor.execute(sql, parameters)
    text = str(refused.value)
    assert text.count(f"[{reason}]") == 1
    assert "Detail" not in text
    assert "Ingest" not in text


@pytest.mark.parametrize(
    "sql", ["select nope from flights", "select getenv(1)", "drop table flights"]
)
def test_flight_error_contains_message_once(world: World, sql: str) -> None:
    client, options = world.client("acme", "secret-of-acme")
    query = messages.wrap(messages.new("CommandStatementQuery", query=sql))
    for call in (
        lambda: client.get_schema(_descriptor(query), options),
        lambda: client.do_get(flight.Ticket(query), options).schema,
    ):
        with pytest.raises(pa.ArrowException) as refused:
            call()
        text = str(refused.value).partition("gRPC client debug context")[0]  # added by the client
        assert len(re.findall(r"\[[A-Z_]+\] ", text)) == 1
    client.close()


# Login methods


def test_login_with_token_only(world: World) -> None:
    bearer = {"adbc.flight.sql.authorization_header": "Bearer secret-of-acme"}
    with (
        dbapi.connect(world.url, db_kwargs=bearer, autocommit=True) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute("select count(*) from flights")
        assert cursor.fetchall() == [(100,)]
    client = flight.FlightClient(world.url)
    options = flight.FlightCallOptions(headers=[(b"authorization", b"Bearer secret-of-rival")])
    assert client.do_get(ticket("select secret from secrets"), options).read_all().num_rows == 1
    client.close()


def test_idle_connection_is_valid_until_token_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, has_ended = [time.time()], False
    clocked = partial(Authenticator, clock=lambda: now[0])
    monkeypatch.setattr("flightsql_gateway.app.Authenticator", clocked)
    world = World()
    token = world.tenant("acme")
    world.serve("acme", {"t": (1, [pa.table({"a": [1]})])})
    world.start()
    try:
        with (
            suppress(dbapi.Error),  # closing calls the gateway, which rejects the old token
            world.connect("acme", token) as connection,
            connection.cursor() as cursor,
        ):
            for _ in range(3):
                assert cursor.execute("select a from t").fetchall() == [(1,)]
                now[0] += 30 * 86400
            (user,) = read_view(world.store).records(User)
            put_record(world.store, user.rotated("another", int(now[0] * 1000), 3_600_000))
            world.wait_applied()
            now[0] += 3000
            assert cursor.execute("select a from t").fetchall() == [(1,)]
            now[0] += 1000
            with pytest.raises(dbapi.Error, match="UNAUTHENTICATED"):
                cursor.execute("select a from t")
            has_ended = True
        assert has_ended
        with world.connect("acme", "another") as connection, connection.cursor() as cursor:
            assert cursor.execute("select a from t").fetchall() == [(1,)]
    finally:
        world.close()


@pytest.mark.parametrize("kind", ["handshake", "basic", "bearer", "session"])
def test_every_login_method_is_rate_limited(
    world: World, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    waits: list[float] = []
    logins = world.app._authenticator._limiter
    monkeypatch.setattr(logins, "_clock", lambda: 0.0)
    monkeypatch.setattr(logins, "_sleep", waits.append)
    acme = Tenant(tenant=TenantId("acme"), quota=Quota(logins_per_second=1))
    put_record(world.store, acme)
    world.wait_applied()
    first, session = world.client("acme", "secret-of-acme")
    first.do_get(ticket("select 1"), session).read_all()
    plain = base64.b64encode(b"acme:secret-of-acme")
    header = {"basic": b"Basic " + plain, "bearer": b"Bearer secret-of-acme"}.get(kind, b"")
    for _ in range(4):  # five logins in total; the burst limit is three
        if kind == "handshake":
            client, options = world.client("acme", "secret-of-acme")
        else:
            client = flight.FlightClient(
                world.url, generic_options=[("grpc.use_local_subchannel_pool", 1)]
            )
            headers = [(b"authorization", header)]
            options = session if kind == "session" else flight.FlightCallOptions(headers=headers)
        for _ in range(3):
            assert client.do_get(ticket("select 1"), options).read_all().num_rows == 1
        client.close()
    first.close()
    assert waits == [1.0, 2.0]
