"""Batches over HTTP and in the Python client: consistency, admission, limits and cancellation."""

from __future__ import annotations

import datetime as dt
import itertools
import json
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, NamedTuple

import httpx
import pandas as pd
import pyarrow as pa
import pytest
from gateway_world import World, flights
from http_world import add_user, client, client_of, http_world, world
from waiting import LONG_MS, LONG_SECONDS, PROMPT_SECONDS, wait_until
from web_tokens import Signer

from accel_dask.client import Session, connect
from accel_dask.errors import InvalidQuery, InvalidRequest, TextLimit, UnknownTable
from accel_dask.metastore.records import commit_records, put_record, read_view
from accel_dask.model.access.roles import Grant, SqlView
from accel_dask.model.commit import Commit, Put
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.ids import EpochNumber, TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.ticket import Ticket
from accel_dask.model.tenant import Quota, Tenant
from accel_dask.wire.batches import MAX_TICKET_BYTES
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.batch import MAX_WORKERS, Batch
from flightsql_gateway.pipeline.requests.options import EPOCHS

__all__ = ["client", "world"]

ACME = TenantId("acme")
PATH = "/v1/batch"
VERSION = "SELECT max(version) FROM flights"
COUNT = "SELECT count(*) FROM flights"
SLOW = "SELECT count(*) AS slow FROM flights"
ONE_SLOT = Quota(concurrency=1, reserve_concurrency=0, queue_wait_ms=LONG_MS, deadline_ms=LONG_MS)


class Line(NamedTuple):
    name: str
    outcome: Any
    """The rows, or the error's code."""
    query_id: str


Send = Callable[..., AbstractContextManager[Iterator[Line]]]


@contextmanager
def over_http(
    world: World, user: str = "acme", epochs: str = "", /, **statements: str
) -> Iterator[Iterator[Line]]:
    def line_of(line: Any) -> Line:
        if error := line.get("error"):
            return Line(line["id"], error["code"], error["query_id"])
        return Line(line["id"], line["rows"], line["query_id"])

    body = {"statements": {name: {"sql": sql} for name, sql in statements.items()}}
    with (
        client_of(world.url, f"secret-of-{user}") as http,
        http.stream("POST", PATH, json=body, headers={EPOCHS: epochs}) as response,
    ):
        assert response.status_code == 200, response.read()
        yield map(line_of, map(json.loads, response.iter_lines()))


def session_of(world: World, user: str = "acme") -> Session:
    url = world.app.urls[WireProtocol.FLIGHT_SQL]
    return connect(url, user=user, token=f"secret-of-{user}", timeout_ms=LONG_MS)


@contextmanager
def in_python(world: World, user: str = "acme", /, **statements: str) -> Iterator[Iterator[Line]]:
    def line_of(name: str, result: Any) -> Line:
        rows = [] if result.error else result.to_arrow().to_pylist()
        outcome = result.error.code if result.error else [list(row.values()) for row in rows]
        return Line(name, outcome, result.provenance.query_id)

    with session_of(world, user) as session, closing(session.batch(statements)) as results:
        yield itertools.starmap(line_of, results)


both_protocols = pytest.mark.parametrize("send", [over_http, in_python])


def outcomes(lines: Iterator[Line]) -> dict[str, Any]:
    return {line.name: line.outcome for line in lines}


def numbered(count: int, sql: str = COUNT) -> dict[str, str]:
    return {f"t{number}": f"{sql} WHERE id >= {number}" for number in range(count)}


@contextmanager
def blocking_slow(world: World) -> Iterator[tuple[list[Ticket], threading.Event]]:
    """Block the queries that mention `slow`. Yield their tickets, and an event to resume them."""
    blocked, resume = list[Ticket](), threading.Event()

    def before(ticket: Ticket) -> None:
        if "slow" in ticket.sql:
            blocked.append(ticket)
            resume.wait(LONG_SECONDS)

    world.executors[0].before = before
    try:
        yield blocked, resume
    finally:
        resume.set()


def load(world: World) -> tuple[int, int]:
    return world.app.pipeline.admission.load(ACME)


def put(world: World, *records: Any) -> None:
    for record in records:
        put_record(world.store, record)
    world.wait_applied()


@both_protocols
def test_each_statement_has_its_own_outcome_and_receipt(send: Send) -> None:
    expected = {
        COUNT: [[100]],
        "FROM trains": "UNKNOWN_TABLE",
        "SELECT carrier::INT FROM flights": "INVALID_QUERY",
        "FROM flights": "BYTE_LIMIT",
        f"{COUNT} AS OF flights@1": "UNSUPPORTED_QUERY",
        f"{COUNT} WHERE id > ?": "INVALID_QUERY",
        "DROP TABLE flights": "READ_ONLY",
        "SELECT 1": [[1]],
        "SELECT id FROM flights WHERE id < 0": [],
        VERSION: [[1]],
    }
    if send is in_python:  # The client binds parameters before it sends the batch.
        del expected[f"{COUNT} WHERE id > ?"]
    with http_world(max_tile_bytes=1000) as world, client_of(world.url) as http:
        with send(world, **{sql: sql for sql in expected}) as stream:
            lines = list(stream)
        assert outcomes(iter(lines)) == expected
        assert load(world) == (0, 0)
        for sql, outcome, query_id in lines:
            receipt = http.get(f"/v1/queries/{query_id}").json()
            assert receipt["sql"] == sql
            assert receipt["outcome"] == (outcome if isinstance(outcome, str) else "OK")


def test_line_has_the_members_of_a_query_and_the_version_of_a_tile(client: httpx.Client) -> None:
    good = {"sql": "SELECT DISTINCT carrier FROM flights WHERE id < ?", "parameters": [2]}
    bad = {"sql": "SELECT $x, nothing FROM flights", "parameters": {"x": 123456}}
    response = client.post(PATH, json={"statements": {"good": good, "bad": bad}})
    assert response.headers["content-type"] == "application/x-ndjson"
    lines = {line["id"]: line for line in map(json.loads, response.iter_lines())}
    alone = client.post("/v1/query", json=good).json()
    assert (alone.pop("source")["kind"], lines["good"]["source"]["kind"]) == ("cache", "scan")
    assert alone.items() <= lines["good"].items()
    assert lines["bad"]["error"]["position"] == {"line": 1, "column": 12, "length": 7}
    tiles = {"good": good | {"version": lines["good"]["version"]}}
    with client.stream("POST", "/v1/subscriptions", json={"tiles": tiles}) as events:
        data = next(line for line in events.iter_lines() if line.startswith("data: "))
    assert json.loads(data.removeprefix("data: "))["tiles"] == {}


def test_client_converts_results_as_it_converts_a_frame(world: World) -> None:
    sql = (
        "SELECT carrier, sum(id) AS s, avg(delay) AS a, nullif(min(id), 0) AS i, 1.25 AS d, "
        "DATE '2024-01-02' + count(*)::INT AS day, list(id ORDER BY id) AS l, bool_or(id = 1) AS b "
        "FROM flights WHERE id < $n GROUP BY 1 ORDER BY 1"
    )
    with session_of(world) as session:
        session.options.max_rows = 50
        results = dict(session.batch({"t": (sql, {"n": 9}), "all": "FROM flights", "x": "FROM x"}))
        pd.testing.assert_frame_equal(
            results["t"].to_pandas(), session.sql(sql, {"n": 9}).compute()
        )
        assert results["t"].provenance.epochs == (("flights", 1),)
        assert results["all"].error.code == "RESULT_TOO_LARGE"
        with pytest.raises(UnknownTable):
            results["x"].to_pandas()
        assert dict(session.batch({})) == {}
        with session.snapshot():
            world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
            assert dict(session.batch({"v": VERSION}))["v"].error.code == "EPOCH_RETIRED"


@pytest.mark.parametrize("is_retained", [True, False])
@pytest.mark.parametrize("user", ["acme", "ann"])
def test_publish_in_the_middle_never_mixes_epochs(user: str, is_retained: bool) -> None:
    later = {"dataset": VERSION, "view": "SELECT min(version) FROM recent", "constant": "SELECT 7"}
    with http_world(ONE_SLOT) as world, blocking_slow(world) as (blocked, resume):
        put(world, SqlView(tenant=ACME, name="recent", sql="FROM flights WHERE id > 1"))
        add_user(world, "ann", Grant(table="flights", where="id < 50"), Grant(table="recent"))
        slow = "SELECT max(version) AS slow FROM flights"
        with over_http(world, user, first=slow, **later) as lines:
            wait_until(lambda: blocked)
            world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
            if is_retained:
                world.retire("acme", "flights", 1)
                world.wait_applied()
                assert world.app.pipeline.transactions.held()
            resume.set()
            old = [[1]] if is_retained else "EPOCH_RETIRED"
            assert outcomes(lines) == {
                "first": [[1]], "dataset": old, "view": old, "constant": [[7]],
            }  # fmt: skip
        assert not world.app.pipeline.transactions.held()
        with over_http(world, user, **later) as lines:
            assert outcomes(lines) == {"dataset": [[2]], "view": [[2]], "constant": [[7]]}


@pytest.mark.parametrize("is_retained", [True, False])
@pytest.mark.parametrize("epochs", ["flights@1", "carriers@1"])
def test_header_that_names_a_current_epoch_changes_nothing(epochs: str, is_retained: bool) -> None:
    with http_world(ONE_SLOT) as world, blocking_slow(world) as (blocked, resume):
        members = [replace(one, epoch_set="all") for one in read_view(world.store).records(Dataset)]
        put(world, *members)
        slow = "SELECT max(version) AS slow FROM flights"
        with over_http(world, "acme", epochs, first=slow, second=VERSION) as lines:
            wait_until(lambda: blocked)
            world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
            put(world, *members)  # `serve` has declared the dataset again.
            if is_retained:
                world.retire("acme", "flights", 1)
                world.wait_applied()
            resume.set()
            old = [[1]] if is_retained else "EPOCH_RETIRED"
            assert outcomes(lines) == {"first": [[1]], "second": old}


def test_header_that_names_a_deferred_epoch_ends_the_deferral_first(world: World) -> None:
    def switch(number: int, *more: Put) -> None:
        servings = (
            Put(Serving(tenant=ACME, dataset=name, epoch=EpochNumber(number), since_ns=0))
            for name in ("carriers", "flights")
        )
        changes = (*servings, *more)
        commit_records(world.store, Commit(requirements=(), changes=changes, because="A test."))

    routing, first = world.app.routing, read_view(world.store).records(Epoch)
    world.serve("acme", {"flights": (2, [flights(2)]), "carriers": (2, [flights(2)])}, worker="w2")
    switch(1)
    world.wait_applied()
    watched = frozenset(routing.current().datasets.of(ACME))
    routing.preparation = SimpleNamespace(watched=lambda _: watched, begin=lambda _: None)
    switch(2, *[Put(replace(e, state=EpochState.RETIRING)) for e in first if e.tenant == ACME])
    wait_until(routing.deferred)
    with over_http(
        world, "acme", "carriers@2", named="SELECT max(version) FROM carriers", other=VERSION
    ) as lines:
        assert outcomes(lines) == {"named": [[2]], "other": [[2]]}


@pytest.mark.parametrize(
    ("name", "number", "epochs"), [("flights", 2, "flights@2"), ("cars", 1, "")]
)
def test_epoch_that_is_newer_than_the_batch_is_never_read(
    name: str, number: int, epochs: str
) -> None:
    with http_world(ONE_SLOT) as world, blocking_slow(world) as (blocked, resume):
        slow = "SELECT sum(i) AS slow FROM range(9) t(i)"
        later = f"SELECT max(version) FROM {name}"
        with over_http(world, "acme", epochs, first=slow, later=later) as lines:
            wait_until(lambda: blocked)
            world.serve("acme", {name: (number, [flights(2)])}, worker="w2")
            resume.set()
            assert outcomes(lines) == {"first": [[36]], "later": "EPOCH_RETIRED"}


def test_cached_result_of_a_newer_epoch_is_not_used() -> None:
    with (
        http_world(Quota(concurrency=1, queue_wait_ms=LONG_MS)) as world,
        blocking_slow(world) as (blocked, resume),
    ):
        add_user(world, "ben", "reader")
        with over_http(world, first=SLOW, version=VERSION) as lines:
            wait_until(lambda: blocked)
            world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
            world.retire("acme", "flights", 1)
            world.wait_applied()
            with over_http(world, "ben", version=VERSION) as newer:
                assert outcomes(newer) == {"version": [[2]]}
            resume.set()
            assert outcomes(lines) == {"first": [[100]], "version": [[1]]}


@pytest.mark.parametrize("change", ["view", "user"])
def test_change_of_access_fails_the_remaining_statements(change: str) -> None:
    with http_world(ONE_SLOT) as world, blocking_slow(world) as (blocked, resume):
        put(world, SqlView(tenant=ACME, name="v", sql=VERSION))
        add_user(world, "ben", "reader")
        with over_http(world, "ben", first=SLOW, view="FROM v") as lines:
            wait_until(lambda: blocked)
            if change == "view":
                put(world, SqlView(tenant=ACME, name="v", sql=COUNT))
            else:
                add_user(world, "ben")
            resume.set()
            assert outcomes(lines) == {"first": [[100]], "view": "STALE_EPOCH"}


def test_statements_read_the_clock_once(world: World) -> None:
    days = (dt.datetime(2030, 1, 1) + dt.timedelta(days=n) for n in itertools.count())  # noqa: DTZ001
    world.app.pipeline.translation.now = lambda: next(days)
    put(world, SqlView(tenant=ACME, name="v", sql="SELECT max(day(now())) AS d FROM flights"))
    statements = {
        "alone": "SELECT day(current_date) AS d",
        "item": "SELECT day(now()) AS d FROM flights LIMIT 1",
        "condition": f"{COUNT} WHERE id < day(current_date)",
        "view": "FROM v",
    }
    with over_http(world, **statements) as lines:
        assert outcomes(lines) == {name: [[1]] for name in statements}


@both_protocols
def test_cached_results_come_first_and_a_slow_statement_delays_no_other(
    world: World, send: Send
) -> None:
    with send(world, cached=VERSION) as lines:
        assert outcomes(lines) == {"cached": [[1]]}
    with (
        blocking_slow(world) as (_, resume),
        send(world, slow=SLOW, new=COUNT, cached=VERSION) as lines,
    ):
        assert [next(lines).name, next(lines).name] == ["cached", "new"]
        resume.set()
        assert outcomes(lines) == {"slow": [[100]]}


@pytest.mark.parametrize(
    "slow", [f"EXPLAIN ANALYZE {SLOW}", "SELECT sum(i) AS slow FROM range(9) t(i)"]
)
def test_slow_statement_that_is_not_planned_ahead_delays_no_other(slow: str) -> None:
    with (
        http_world(Quota(deadline_ms=LONG_MS)) as world,
        blocking_slow(world) as (blocked, resume),
        over_http(world, slow=slow, new=COUNT) as lines,
    ):
        wait_until(lambda: blocked and len(world.executors[0].tickets) == 2, PROMPT_SECONDS)
        assert next(lines).name == "new"
        resume.set()
        assert next(lines).name == "slow"


def test_order_does_not_show_a_restricted_user_what_is_cached() -> None:
    with http_world(ONE_SLOT) as world:
        add_user(world, "ann", Grant(table="flights", where="id < 50"))
        for statements in ({"cached": VERSION}, {"new": COUNT, "cached": VERSION}):
            with over_http(world, "ann", **statements) as lines:
                assert list(outcomes(lines)) == list(statements)


def test_statements_of_a_known_page_share_a_scan() -> None:
    sql = "SELECT {}(id) FROM flights WHERE id < {}"
    with http_world(ONE_SLOT) as world, client_of(world.url) as http:
        world.app.pipeline.sharing.pages[ACME]._clock = lambda: 0.0  # No page ends.
        for end in (10, 20):
            expected = {"count": [[end]], "min": [[0]], "max": [[end - 1]]}
            with over_http(world, **{name: sql.format(name, end) for name in expected}) as stream:
                lines = list(stream)
            assert outcomes(iter(lines)) == expected
        receipts = [http.get(f"/v1/queries/{line.query_id}").json() for line in lines]
        assert [receipt["shared_by"] for receipt in receipts] == [0, 2, 2]


def test_failed_scan_does_not_make_a_batch_wait_for_its_own_slots(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sql, names = "SELECT {}(id) FROM flights WHERE id < {}", ("count", "min", "max")
    quota = Quota(concurrency=2, queue_length=0, queue_wait_ms=LONG_MS, deadline_ms=LONG_MS)
    has_follower, has_run_alone = threading.Event(), threading.Event()
    poll, polls = Batch.poll, []
    monkeypatch.setattr(Batch, "poll", lambda batch: (polls.append(batch), poll(batch))[1])

    def before(ticket: Ticket) -> None:
        if "accel_sets" in ticket.sql:
            has_follower.wait(LONG_SECONDS)
            polls.clear()  # Each poll could start a worker that takes the follower's slot.
            wait_until(lambda: len(polls) > 3)
            raise InvalidQuery("One tile fails.")
        if "max(id)" in ticket.sql:
            has_run_alone.set()
        elif "slow" in ticket.sql or "min(id)" in ticket.sql:
            has_run_alone.wait(PROMPT_SECONDS)

    with http_world(quota) as world, client_of(world.url) as http:
        pages = world.app.pipeline.sharing.pages[ACME]
        pages._clock, waiter = lambda: 0.0, pages.waiter  # No page ends.
        pages.waiter = lambda run: (has_follower.set(), waiter(run))[1]
        for name in names:
            http.post("/v1/query", json={"sql": sql.format(name, 10)})
        http.post("/v1/query", json={"sql": sql.format("count", 20)})
        world.executors[0].before = before
        tiles = {name: sql.format(name, 20) for name in names[1:]}
        with over_http(world, **tiles, slow=SLOW, last=VERSION) as lines:
            assert outcomes(lines) == {"min": [[0]], "max": [[19]], "slow": [[100]], "last": [[1]]}


def test_batch_is_admitted_once(monkeypatch: pytest.MonkeyPatch) -> None:
    admit, calls = AdmissionController.admit, []
    monkeypatch.setattr(AdmissionController, "admit", lambda *a: calls.append(a) or admit(*a))
    with http_world(ONE_SLOT) as world, over_http(world, **numbered(5)) as lines:
        assert outcomes(lines) == {f"t{n}": [[100 - n]] for n in range(5)}
    assert len(calls) == 1


@both_protocols
@pytest.mark.parametrize("concurrency", [2, MAX_WORKERS + 1])
def test_concurrency_is_limited_and_a_disconnect_cancels_the_rest(
    send: Send, concurrency: int
) -> None:
    most = min(concurrency, MAX_WORKERS)
    with (
        http_world(Quota(concurrency=concurrency, deadline_ms=LONG_MS)) as world,
        blocking_slow(world) as (blocked, _),
    ):
        with send(world, **numbered(6, SLOW), first="SELECT 1") as lines:
            assert next(lines).name == "first"
            wait_until(lambda: len(blocked) >= most)
            assert load(world) == (most, 0)
        wait_until(lambda: load(world) == (0, 0), PROMPT_SECONDS)
        is_gone = world.executors[0].is_gone
        wait_until(lambda: all(is_gone[ticket.query_id]() for ticket in blocked), PROMPT_SECONDS)
        assert len(blocked) == most


def test_timeout_of_one_statement_does_not_affect_the_next() -> None:
    with http_world(ONE_SLOT) as world, blocking_slow(world), client_of(world.url) as http:
        body = {"statements": {"slow": {"sql": SLOW}, "next": {"sql": COUNT}}}
        response = http.post(PATH, json=body, headers={"x-accel-deadline-ms": "1000"})
        slow, following = map(json.loads, response.iter_lines())
        assert (slow["error"]["code"], following["rows"]) == ("DEADLINE_EXCEEDED", [[100]])


def test_long_batch_gives_its_slot_to_a_waiting_user() -> None:
    with (
        http_world(ONE_SLOT) as world,
        blocking_slow(world) as (blocked, resume),
        over_http(world, first=SLOW, second=COUNT) as lines,
    ):
        add_user(world, "ben", "reader")
        wait_until(lambda: blocked)
        (slot,) = world.app.pipeline.admission._queue.lines[ACME].slots.running
        slot.taken_at -= LONG_SECONDS
        with over_http(world, "ben", t=VERSION) as other:
            wait_until(lambda: load(world) == (1, 1))
            resume.set()
            assert len(outcomes(other) | outcomes(lines)) == 3
        assert [ticket.user for ticket in world.executors[0].tickets] == ["acme", "ben", "acme"]


def test_batch_does_not_keep_its_slot_from_an_identical_query() -> None:
    with (
        http_world(ONE_SLOT) as world,
        blocking_slow(world) as (blocked, resume),
        over_http(world, first=SLOW, second=COUNT) as lines,
        client_of(world.url) as http,
        ThreadPoolExecutor(1) as pool,
    ):
        wait_until(lambda: blocked)
        alone = pool.submit(http.post, "/v1/query", json={"sql": COUNT})
        wait_until(lambda: load(world) == (1, 1))
        resume.set()
        assert alone.result(PROMPT_SECONDS).json()["rows"] == outcomes(lines)["second"] == [[100]]
        assert len(world.executors[0].tickets) == 2


def test_overload_rejects_the_uncached_statements_together(world: World) -> None:
    with over_http(world, cached=VERSION) as lines:
        assert outcomes(lines) == {"cached": [[1]]}
    put(world, Tenant(tenant=ACME, quota=Quota(concurrency=1, queue_length=0)))
    with blocking_slow(world) as (blocked, _), over_http(world, slow=SLOW):
        wait_until(lambda: blocked)
        with over_http(world, **numbered(3), cached=VERSION) as lines:
            rejected = dict.fromkeys(numbered(3), "RESOURCE_EXHAUSTED")
            assert outcomes(lines) == {"cached": [[1]], **rejected}
    assert sum(world.app.pipeline.admission.shed().values()) == 1


def test_limits_of_a_request() -> None:
    signer = Signer()
    with http_world(max_tiles=6) as world, session_of(world) as session:
        put(world, signer.provider(statements_per_second=1))
        world.app.pipeline.user_rates._clock = lambda: 0.0
        with client_of(world.url, signer.token()) as http:
            # The burst is five statements, and a rejected batch uses none of them.
            for count, status in [(0, 400), (7, 400), (6, 429), (4, 200), (2, 429), (1, 200)]:
                body = {"statements": {n: {"sql": sql} for n, sql in numbered(count).items()}}
                response = http.post(PATH, json=body)
                assert response.status_code == status, count
                assert status != 200 or response.text.count('"rows"') == count
        with pytest.raises(InvalidRequest, match=r"7 .* 6.*gateway\.max_tiles"):
            dict(session.batch(numbered(7)))
        with pytest.raises(TextLimit, match=f"{MAX_TICKET_BYTES:,}"):
            dict(session.batch({"t": f"SELECT '{'x' * MAX_TICKET_BYTES}'"}))


def test_client_that_does_not_read_has_no_slot_and_is_dropped(world: World) -> None:
    wide = flights(2).set_column(1, "carrier", pa.array(["x" * 9000] * 100))
    tickets = world.serve("acme", {"flights": (2, [wide])}, worker="w2").tickets
    statements = {f"t{n}": {"sql": f"FROM flights WHERE id <> {n}"} for n in range(64)}
    body = json.dumps({"statements": statements})
    assert world.app._http is not None
    connections = world.app._http._connections.state.connections
    with socket.socket() as reader:
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        reader.connect(("127.0.0.1", world.port))
        reader.sendall(
            f"POST {PATH} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer secret-of-acme\r\n"
            f"content-length: {len(body)}\r\n\r\n{body}".encode()
        )
        wait_until(lambda: any(one.flow.write_paused for one in list(connections)))
        wait_until(lambda: not any(one.name == "batch" for one in threading.enumerate()))
        assert load(world) == (0, 0)
        assert len(tickets) < 32  # The kernel's buffers take a few results of 0.9 MB.
        transactions = world.app.pipeline.transactions._open
        assert transactions
        (scope,) = (one for one in world.app.pipeline.monitor.scopes.copy() if one._client_until)
        scope._client_until = 0.0  # `client_idle_ms` has passed.
        wait_until(lambda: not transactions, PROMPT_SECONDS)
