"""One user or token subject cannot hold back the other users of its tenant, on any protocol."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from typing import Any
from urllib.parse import urlsplit

import httpx
import psycopg
import pyarrow as pa
import pymysql
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import FakeExecutor, World, flights
from http_world import client_of
from postgres_wire import RawClient, extended
from waiting import wait_until
from web_tokens import Signer

from accel_dask.config import GatewaySettings
from accel_dask.metastore.records import put_record
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.serving.ticket import Ticket
from accel_dask.model.tenant import Quota, Tenant
from flightsql_gateway.pipeline.admission import slots
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.protocols.postgres.messages import message

pytestmark = pytest.mark.conformance

ACME = TenantId("acme")
CONNECTIONS = 16
LARGE = "SELECT id, padding FROM flights"
"""A result of 40 MB, which exceeds the buffers of every client and socket."""
PATIENT = Quota(queue_wait_ms=30_000, deadline_ms=120_000, client_idle_ms=120_000)
_LITERALS = count(1)


def cheap() -> str:
    return f"SELECT count(*) FROM flights WHERE id > -{next(_LITERALS)}"


def slow() -> str:
    """Return a query that runs until `Site.blocking` ends."""
    return f"SELECT count(*) FROM flights WHERE carrier <> 'slow {next(_LITERALS)}'"


@dataclass
class Site:
    world: World
    executor: FakeExecutor
    signer: Signer

    def url(self, protocol: WireProtocol) -> str:
        return self.world.app.urls[protocol]

    def port(self, protocol: WireProtocol) -> int:
        return urlsplit(self.url(protocol)).port or 0

    def token(self, subject: str) -> str:
        """Return a JWT. The subject `acme` stands for the stored user of that name."""
        return "secret-of-acme" if subject == "acme" else self.signer.token(sub=subject)

    def load(self) -> tuple[int, int]:
        return self.world.app.pipeline.admission.load(ACME)

    def set_quota(self, **limits: int) -> None:
        quota = replace(PATIENT, **limits)
        put_record(self.world.store, Tenant(tenant=ACME, quota=quota))
        self.world.wait_applied()
        admission = self.world.app.pipeline.admission
        wait_until(lambda: admission.share(ACME, quota) == quota.concurrency)

    def query(self, subject: str, sql: str) -> int:
        """Run `sql` over HTTP, and return the status."""
        with client_of(self.url(WireProtocol.HTTP), self.token(subject)) as client:
            return client.post("/v1/query", json={"sql": sql}).status_code

    @contextmanager
    def subscribed(self, subject: str, *statements: str) -> Iterator[httpx.Response]:
        body = {"tiles": {str(n): {"sql": sql} for n, sql in enumerate(statements)}}
        with (
            client_of(self.url(WireProtocol.HTTP), self.token(subject)) as client,
            client.stream("POST", "/v1/subscriptions", json=body) as response,
        ):
            yield response

    def postgres(self, subject: str) -> psycopg.Connection:
        return psycopg.connect(
            host="127.0.0.1", port=self.port(WireProtocol.POSTGRES), dbname="accel",
            user="acme" if subject == "acme" else "jwt", password=self.token(subject),
        )  # fmt: skip

    @contextmanager
    def blocking(self) -> Iterator[ThreadPoolExecutor]:
        """Make the queries from `slow` run until the block ends, and yield threads for clients."""
        release = threading.Event()

        def before(ticket: Ticket) -> None:
            if "slow" in ticket.sql:
                release.wait(100)

        self.executor.before = before
        with ThreadPoolExecutor(16) as pool:
            try:
                yield pool
            finally:
                release.set()


@pytest.fixture(scope="module")
def shared_site() -> Iterator[Site]:
    settings = GatewaySettings(
        port=0, postgres=True, mysql=True, max_tenant_connections=CONNECTIONS,
        max_tenant_subscriptions=CONNECTIONS,
    )  # fmt: skip
    with closing(World(settings=settings, http=True)) as world:
        world.tenant("acme", replace(PATIENT, logins_per_second=1000))
        signer = Signer()
        put_record(world.store, signer.provider())
        rows = flights(rows=40_000).append_column("padding", pa.repeat("x" * 1000, 40_000))
        executor = world.serve("acme", {"flights": (1, [rows])})
        world.start()
        yield Site(world, executor, signer)


@pytest.fixture
def site(shared_site: Site, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(slots, "MAX_REJECTION_DELAY_SECONDS", 0.0)
    yield shared_site
    wait_until(lambda: shared_site.load() == (0, 0))


def first_update(response: httpx.Response) -> list[Any]:
    data = next(line for line in response.iter_lines() if line.startswith("data: "))
    return [tile.get("rows") for tile in json.loads(data.removeprefix("data: "))["tiles"].values()]


# Clients that start a large result as the user `acme`, and do not read it


def unread_http(site: Site, stack: ExitStack) -> None:
    address, body = ("127.0.0.1", site.port(WireProtocol.HTTP)), json.dumps({"sql": LARGE})
    stack.enter_context(socket.create_connection(address)).sendall(
        "POST /v1/query HTTP/1.1\r\nhost: x\r\nauthorization: Bearer secret-of-acme\r\n"
        f"content-length: {len(body)}\r\n\r\n{body}".encode()
    )


def unread_flight(site: Site, stack: ExitStack) -> None:
    connection = stack.enter_context(site.world.connect("acme", "secret-of-acme"))
    cursor: dbapi.Cursor = stack.enter_context(connection.cursor())
    cursor.execute(LARGE)


def raw_postgres(site: Site, stack: ExitStack) -> RawClient:
    client = RawClient(site.port(WireProtocol.POSTGRES), "secret-of-acme")
    return stack.enter_context(closing(client))


def unread_postgres(site: Site, stack: ExitStack, sql: str = LARGE) -> None:
    raw_postgres(site, stack).socket.sendall(message(b"Q", sql))


def unread_copy(site: Site, stack: ExitStack) -> None:
    unread_postgres(site, stack, f"COPY ({LARGE}) TO STDOUT")


def suspended_portal(site: Site, stack: ExitStack) -> None:
    client = raw_postgres(site, stack)
    client.ask(message(b"Q", "BEGIN"))
    assert b"s" in client.kinds(*extended(LARGE, rows=1), message(b"S"))


def unread_mysql(site: Site, stack: ExitStack) -> None:
    port = site.port(WireProtocol.MYSQL)
    connection = pymysql.connect(
        host="127.0.0.1", port=port, user="acme", password="secret-of-acme"
    )
    stack.callback(connection.close)
    connection._execute_command(pymysql.constants.COMMAND.COM_QUERY, LARGE)


UNREAD = [unread_http, unread_flight, unread_postgres, unread_copy, suspended_portal, unread_mysql]


@pytest.mark.parametrize("leave_unread", UNREAD)
def test_unread_result_does_not_block_another_user(
    site: Site, leave_unread: Callable[[Site, ExitStack], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slots, "STALLED_SECONDS", 0.1)
    site.set_quota(concurrency=1)
    with ExitStack() as stack:
        leave_unread(site, stack)
        wait_until(lambda: site.load() == (1, 0))
        assert site.query("ann", cheap()) == 200
        assert site.load() == (1, 0)
        # Without a reserve, the query takes over the slot of the unread result.
        site.set_quota(concurrency=1, reserve_concurrency=0)
        assert site.query("ann", cheap()) == 200
        assert site.load() == (0, 0)


def test_unread_result_is_canceled_only_for_another_user(site: Site) -> None:
    site.set_quota(concurrency=1, reserve_concurrency=0, queue_wait_ms=300)
    with closing(site.postgres("acme")) as connection, ExitStack() as stack:
        client = raw_postgres(site, stack)
        client.ask(message(b"Q", "BEGIN"))
        client.ask(*extended(LARGE, rows=1), message(b"S"))
        with pytest.raises(psycopg.Error) as refused:
            connection.execute(cheap())
        site.set_quota(concurrency=1, reserve_concurrency=0)
        assert site.load() == (1, 0)
        assert site.query("ann", cheap()) == 200
        replies = dict(client.ask(message(b"E", "", bytes(4)), message(b"S")))
        assert b"C" not in replies, "a truncated result must not look complete"
        assert f"C{refused.value.sqlstate}\0".encode() in replies[b"E"]


@pytest.mark.parametrize("concurrency", [1, 2, 4])
def test_slow_queries_of_one_subject_do_not_delay_another(site: Site, concurrency: int) -> None:
    site.set_quota(concurrency=concurrency, queue_length=2)
    sent = len(site.executor.tickets)
    with site.blocking() as pool:
        flood = [pool.submit(site.query, "flood", slow()) for _ in range(concurrency + 2)]
        wait_until(lambda: site.load() == (concurrency, 2))
        assert site.query("flood", cheap()) == 429
        assert site.query("ann", cheap()) == 200
        assert site.query("acme", cheap()) == 200
        users = {ticket.user for ticket in site.executor.tickets[sent:]} - {""}
        assert users == {"app:flood", "app:ann", "acme"}
    assert {one.result() for one in flood} == {200}


def test_full_queue_rejects_the_flooding_subject(site: Site) -> None:
    site.set_quota(concurrency=1, reserve_concurrency=0, queue_length=2)
    with site.blocking() as pool:
        flood = []
        for waiting in range(3):
            flood.append(pool.submit(site.query, "flood", slow()))
            wait_until(lambda: site.load() == (1, waiting))  # noqa: B023
        newcomer = pool.submit(site.query, "ann", cheap())
        assert flood.pop().result(30) == 429
    assert {one.result() for one in (newcomer, *flood)} == {200}


def test_rejection_is_delayed_only_for_a_busy_user_of_a_shared_tenant(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.set_quota(concurrency=1, reserve_concurrency=0, queue_length=0)
    delays: list[float] = []
    monkeypatch.setattr(CancelScope, "wait_until_age", lambda _, seconds: delays.append(seconds))
    monkeypatch.setattr(slots, "_SHARED_SECONDS", 1000.0)
    assert site.world.app.pipeline.admission.forget(ACME)
    with site.blocking() as pool:
        pool.submit(site.query, "flood", slow())
        wait_until(lambda: site.load() == (1, 0))
        for subject, delayed in (("flood", 0), ("ann", 0), ("flood", 1)):
            assert site.query(subject, cheap()) == 429
            assert len(delays) == delayed


def test_query_does_not_wait_for_an_identical_query_in_another_users_backlog(site: Site) -> None:
    site.set_quota(concurrency=1)
    with site.blocking() as pool:
        pool.submit(site.query, "flood", slow())
        wait_until(lambda: site.load() == (1, 0))
        pool.submit(site.query, "flood", sql := cheap())
        wait_until(lambda: site.load() == (1, 1))
        assert site.query("ann", sql) == 200


@pytest.mark.parametrize("concurrency", [1, 4])
def test_tile_does_not_wait_for_the_tiles_of_another_subject(site: Site, concurrency: int) -> None:
    site.set_quota(concurrency=concurrency)
    shared = cheap()
    with site.blocking(), site.subscribed("flood", *(slow() for _ in range(22)), shared):
        wait_until(lambda: site.load() == (max(concurrency // 2, 1), 0))
        with site.subscribed("ann", cheap(), shared) as response:
            assert first_update(response) == [[[40_000]]] * 2


def test_shared_tile_does_not_run_as_a_subscriber_with_a_backlog(site: Site) -> None:
    site.set_quota(concurrency=1)
    names = [f"user{n}" for n in range(2)]
    sql = "SELECT max(version) FROM other"
    site.world.serve("acme", {"other": (1, [flights(1)])}, worker="w2")
    with ExitStack() as stack:
        streams = [stack.enter_context(site.subscribed(name, sql)).iter_lines() for name in names]
        updates = [(line for line in one if line.startswith("data: ")) for one in streams]
        assert all("[[1]]" in next(one) for one in updates)
        for epoch, name in enumerate(names, 2):
            with site.blocking() as pool:
                pool.submit(site.query, name, slow())
                wait_until(lambda: site.load() == (1, 0))
                site.world.serve("acme", {"other": (epoch, [flights(epoch)])}, worker=f"x{epoch}")
                assert all(f"[[{epoch}]]" in next(one) for one in updates)


def test_one_user_cannot_exhaust_the_connections(site: Site) -> None:
    site.set_quota(logins_per_second=1000)
    with ExitStack() as stack:
        for _ in range(CONNECTIONS):
            raw_postgres(site, stack)
        with pytest.raises(psycopg.OperationalError, match="max_tenant_connections"):
            site.postgres("acme")
        with site.postgres("ann") as connection:
            assert connection.execute(cheap()).fetchall() == [(40_000,)]


def test_one_user_cannot_exhaust_the_subscriptions(site: Site) -> None:
    site.set_quota()
    sql = cheap()
    with ExitStack() as stack:
        statuses = [
            stack.enter_context(site.subscribed("acme", sql)).status_code
            for _ in range(CONNECTIONS + 1)
        ]
        assert statuses == [200] * CONNECTIONS + [429]
        with site.subscribed("ann", cheap()) as response:
            assert first_update(response) == [[[40_000]]]
