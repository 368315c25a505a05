"""Subscriptions: changed tiles, consistency, sharing, access control and limits."""

from __future__ import annotations

import datetime as dt
import itertools
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import gateway_world
import httpx
import pyarrow as pa
import pytest
from gateway_world import World, flights
from http_world import client_of, http_world
from waiting import PROMPT_SECONDS, wait_until
from web_tokens import Signer

from accel_dask.errors import ExecutorUnavailable, StoreUnavailable
from accel_dask.metastore.records import commit_records, delete_record, put_record, read_view
from accel_dask.model.access.roles import Grant, Role, SqlView
from accel_dask.model.commit import Commit, Put
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import EpochNumber, TenantId
from accel_dask.model.serving.placement import Serving
from accel_dask.model.tenant import Quota, Tenant, User
from flightsql_gateway.observability.subscription_metrics import SubscriptionCounts
from flightsql_gateway.protocols.http.subscriptions.stream import CHUNK_BYTES

ACME = TenantId("acme")
PATH = "/v1/subscriptions"
VERSION = "SELECT max(version) FROM flights"
COUNT = "SELECT count(*) FROM flights"
NAMES = "SELECT name FROM carriers ORDER BY name"
LARGE = "SELECT id, carrier FROM flights ORDER BY id"


class Stream:
    """The events of one subscription."""

    def __init__(self, response: httpx.Response) -> None:
        assert response.status_code == 200, response.read()
        self.lines = response.iter_lines()

    def event(self, expected: str = "update") -> Any:
        kind = next(line for line in self.lines if line.startswith("event: "))
        data = json.loads(next(self.lines).removeprefix("data: "))
        assert kind == f"event: {expected}", data
        return data

    def update(self) -> tuple[dict[str, int], dict[str, Any]]:
        """Return the epochs of the next update, and each tile's rows or error code."""
        data = self.event()
        return {one["dataset"]: one["epoch"] for one in data["datasets"]}, {
            name: tile["error"]["code"] if "error" in tile else tile["rows"]
            for name, tile in data["tiles"].items()
        }

    def tiles(self) -> dict[str, Any]:
        return self.update()[1]


def body_of(**tiles: Any) -> dict[str, Any]:
    return {"tiles": {n: {"sql": one} if isinstance(one, str) else one for n, one in tiles.items()}}


@contextmanager
def subscribed(
    world: World, user: str = "acme", /, headers: Any = None, **tiles: Any
) -> Iterator[Stream]:
    with (
        client_of(world.url, f"secret-of-{user}") as client,
        client.stream("POST", PATH, json=body_of(**tiles), headers=headers) as response,
    ):
        yield Stream(response)


@contextmanager
def never_reading(world: World, **tiles: str) -> Iterator[None]:
    body = json.dumps(body_of(**tiles))
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect(("127.0.0.1", world.port))
        client.sendall(
            f"POST {PATH} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer secret-of-acme\r\n"
            f"content-length: {len(body)}\r\n\r\n{body}".encode()
        )
        yield


def publish(world: World, number: int, rows: pa.Table | None = None) -> None:
    table = flights(number) if rows is None else rows
    world.serve("acme", {"flights": (number, [table])}, worker=f"w{number}")


def publish_large(world: World, number: int) -> None:
    """Give `LARGE` a result of 8 MB, which exceeds the kernel's socket buffers."""
    wide = pa.array([str(number) * 80_000] * 100)
    publish(world, number, flights(number).set_column(1, "carrier", wide))


def connections(world: World) -> list[Any]:
    assert world.app._http is not None
    return list(world.app._http._connections.state.connections)


def put(world: World, *records: Any) -> None:
    for record in records:
        put_record(world.store, record)
    world.wait_applied()


def user(name: str, *roles: str, **claims: str) -> User:
    values = tuple((claim, (value,)) for claim, value in sorted(claims.items()))
    return replace(User.with_token(name, ACME, f"secret-of-{name}"), roles=roles, claims=values)


def role(where: str) -> Role:
    return Role(tenant=ACME, name="own", grants=(Grant(table="flights", where=where),))


def counts(world: World) -> SubscriptionCounts:
    return world.app._subscription_metrics.counts[ACME]


def tickets(world: World) -> int:
    return sum(len(executor.tickets) for executor in world.executors)


def test_publish_sends_only_the_tiles_whose_rows_changed(world: World) -> None:
    with subscribed(world, version=VERSION, count=COUNT, names=NAMES) as stream:
        assert stream.update() == (
            {"carriers": 1, "flights": 1},
            {"version": [[1]], "count": [[100]], "names": [["Ann"], ["Ben"], ["Cat"]]},
        )
        before = tickets(world)
        publish(world, 2)
        assert stream.update() == ({"carriers": 1, "flights": 2}, {"version": [[2]]})
        assert tickets(world) - before <= 2
        publish(world, 3, flights(2))
        assert stream.update() == ({"carriers": 1, "flights": 3}, {})
        put(world, Serving(tenant=ACME, dataset="flights", epoch=EpochNumber(1), since_ns=1))
        assert stream.update() == ({"carriers": 1, "flights": 1}, {"version": [[1]]})
    wait_until(lambda: counts(world).open == 0)


def test_order_of_rows_counts_only_with_order_by(world: World) -> None:
    rows = 'SELECT id AS "order" FROM flights WHERE id < 2'
    with subscribed(world, plain=rows, ordered=f"{rows} ORDER BY delay") as stream:
        stream.update()
        publish(world, 2, flights().set_column(0, "id", pa.array(range(99, -1, -1))))
        assert stream.tiles() == {"ordered": [[1], [0]]}


@pytest.mark.parametrize("is_retained", [True, False])
def test_publish_during_an_evaluation_never_mixes_epochs(is_retained: bool) -> None:
    with http_world(Quota(concurrency=2)) as world:
        running, resume = block_executor(world)
        with subscribed(world, a=VERSION, b="SELECT min(version) FROM flights") as stream:
            assert running.wait(60)
            publish(world, 2)
            if is_retained:
                world.retire("acme", "flights", 1)
                world.wait_applied()
                assert world.app.pipeline.transactions.held()
            resume.set()
            if is_retained:
                assert stream.update() == ({"flights": 1}, {"a": [[1]], "b": [[1]]})
            assert stream.update() == ({"flights": 2}, {"a": [[2]], "b": [[2]]})
            assert not world.app.pipeline.transactions.held()


def block_executor(world: World) -> tuple[threading.Event, threading.Event]:
    """Return an event that is set when a query starts, and an event that lets queries continue."""
    running, resume = threading.Event(), threading.Event()
    world.executors[0].before = lambda _: (running.set(), resume.wait(60))  # type: ignore[assignment, func-returns-value]
    return running, resume


def test_members_of_an_epoch_set_change_in_one_update() -> None:
    names = ("carriers", "flights")

    def switch(number: int) -> None:
        servings = (
            Serving(tenant=ACME, dataset=name, epoch=EpochNumber(number), since_ns=0)
            for name in names
        )
        changes = tuple(map(Put, servings))
        commit_records(world.store, Commit(requirements=(), changes=changes, because="A test."))
        world.wait_applied()

    with http_world(Quota(concurrency=2)) as world:
        carriers = pa.table({"carrier": ["C0"], "name": ["Zoe"]})
        world.serve(
            "acme", {"flights": (2, [flights(2)]), "carriers": (2, [carriers])}, worker="w2"
        )
        declared = read_view(world.store).records(Dataset, ACME)
        put(world, *(replace(one, epoch_set="daily") for one in declared))
        switch(1)
        running, resume = block_executor(world)
        old = dict.fromkeys(names, 1), {"version": [[1]], "name": [["Ann"]]}
        new = dict.fromkeys(names, 2), {"version": [[2]], "name": [["Zoe"]]}
        with subscribed(world, version=VERSION, name="SELECT min(name) FROM carriers") as stream:
            assert running.wait(60)
            switch(2)  # The second tile has not started, and can no longer read epoch 1.
            resume.set()
            assert stream.update() == new
            switch(1)
            assert stream.update() == old


@pytest.mark.parametrize("is_running", [False, True])
def test_merge_changes_only_the_epoch(is_running: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    epoch_of = gateway_world._epoch

    def merged(*arguments: Any) -> Any:
        first = epoch_of(*arguments[:2], 1, *arguments[3:])
        return replace(first, number=arguments[2], same_rows_as=first.number)

    rows = {"version": [[1]], "count": [[100]]}
    with http_world(Quota(concurrency=2)) as world:
        monkeypatch.setattr(gateway_world, "_epoch", merged)
        running, resume = block_executor(world)
        with subscribed(world, version=VERSION, count=f"{COUNT} WHERE id >= 0") as stream:
            assert running.wait(60)
            if not is_running:
                resume.set()
                assert stream.update() == ({"flights": 1}, rows)
            publish(world, 2, flights())
            resume.set()
            assert stream.update() == ({"flights": 2}, rows if is_running else {})
            assert is_running or not world.executors[-1].tickets


def test_lowered_limit_applies_to_an_uncached_tile(world: World) -> None:
    limits = {"result_cache_bytes": 0}
    put(world, Tenant(tenant=ACME, quota=Quota(**limits)))
    with subscribed(world, t=NAMES) as stream:
        stream.update()
        put(world, Tenant(tenant=ACME, quota=Quota(**limits, max_result_rows=50)))
        wait_until(lambda: tickets(world) == 2)
        assert world.executors[0].tickets[-1].max_result_rows == 50


def test_abandoned_tiles_that_have_not_started_never_run() -> None:
    with http_world(Quota(concurrency=2)) as world:
        translated, resume = [], threading.Event()
        translate = world.app.pipeline.translate

        def slowly(request: Any, is_cancelled: Any) -> Any:
            translated.append(request.text)
            resume.wait(60)
            return translate(request, is_cancelled)

        world.app.pipeline.translate = slowly  # type: ignore[method-assign]
        with subscribed(world, a=VERSION, b=COUNT, c=NAMES):
            wait_until(lambda: translated)
        wait_until(lambda: counts(world).open == 0)
        resume.set()
        wait_until(lambda: not world.app._http.application._subscriptions._tasks)
        assert len(translated) == 1


def test_one_signed_user_cannot_use_all_memory() -> None:
    signer = Signer()
    ann, ben = ({"authorization": f"Bearer {signer.token(sub=name)}"} for name in ("ann", "ben"))
    # A user's share is 100,000 bytes, and each result has about 60,000 bytes.
    first, second = (f"SELECT '{letter * 600}' AS s FROM flights" for letter in "ab")
    with http_world(subscription_bytes_per_tenant=400_000) as world, ExitStack() as stack:
        put(world, signer.provider())

        def subscribe(headers: dict[str, str], sql: str) -> Stream:
            return stack.enter_context(subscribed(world, headers=headers, t=sql))

        accepted = subscribe(ann, first)
        assert len(accepted.tiles()["t"]) == 100
        refused = subscribe(ann, second)
        assert refused.tiles() == {"t": "RESOURCE_EXHAUSTED"}
        with client_of(world.url) as client:
            body = body_of(t=f"SELECT '{'x' * 30_000}'")
            assert client.post(PATH, json=body, headers=ann).status_code == 429
        for stream in (subscribe(ben, second), refused):  # A shared result counts for no user.
            while (rows := stream.tiles()["t"]) == "RESOURCE_EXHAUSTED":
                pass
            assert len(rows) == 100


def test_tile_fails_and_recovers_alone(world: World) -> None:
    tiles = {"new": "FROM extra", "old": f"{COUNT} AS OF flights@1", "log": "FROM system.queries"}
    with subscribed(world, count=COUNT, **tiles) as stream:
        assert stream.tiles() == {
            "count": [[100]], "new": "UNKNOWN_TABLE",
            "old": "UNSUPPORTED_QUERY", "log": "UNSUPPORTED_QUERY",
        }  # fmt: skip
        world.serve("acme", {"extra": (1, [pa.table({"n": [7]})])}, worker="w2")
        while (changed := stream.tiles()) != {"new": [[7]]}:
            assert changed.keys() == {"new"}
        delete_record(world.store, Serving(tenant=ACME, dataset="extra", epoch=1, since_ns=0).path)  # type: ignore[arg-type]
        assert stream.update() == ({"flights": 1}, {"new": "NOT_RESIDENT"})


def test_transient_error_is_reported_and_retried(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise ExecutorUnavailable("No executor responds.")

    monkeypatch.setattr(world.app.pipeline, "_execute", fail)
    with subscribed(world, version=VERSION) as stream:
        assert stream.tiles() == {"version": "EXECUTOR_UNAVAILABLE"}
        monkeypatch.undo()
        assert stream.tiles() == {"version": [[1]]}


def test_volatile_tile_runs_on_a_timer_and_idle_stream_has_heartbeats() -> None:
    with http_world(
        subscription_refresh_seconds=0.05, subscription_heartbeat_seconds=0.01
    ) as world:
        with subscribed(world, count=COUNT, dice="SELECT max(random()) FROM flights") as stream:
            stream.update()
            assert stream.tiles().keys() == {"dice"}
        with subscribed(world, count=COUNT) as stream:
            stream.update()
            assert ":" in stream.lines


def test_tiles_of_one_update_read_the_same_time_and_expire_together() -> None:
    start, days = dt.datetime(2030, 1, 1), itertools.count()  # noqa: DTZ001
    tiles = {f"t{n}": f"SELECT max(current_date) AS d{n} FROM flights" for n in range(6)}
    with http_world(subscription_refresh_seconds=0.05) as world:
        world.app.pipeline.translation.now = lambda: start + dt.timedelta(next(days))
        with subscribed(world, **tiles) as stream:
            for _ in range(3):
                update = stream.tiles()
                assert update == dict.fromkeys(tiles, update["t0"])


def test_tile_that_fails_only_at_some_times_recovers() -> None:
    times = [dt.datetime(2030, 1, 20)]  # noqa: DTZ001
    sql = "SELECT CAST(max(id) * 10 AS TINYINT) AS n FROM flights WHERE id < day(current_date)"
    with http_world(subscription_refresh_seconds=0.05) as world:
        world.app.pipeline.translation.now = lambda: times[-1]
        with subscribed(world, t=sql) as stream:
            assert stream.tiles() == {"t": "INVALID_QUERY"}
            times.append(times[0].replace(month=2, day=2))
            wait_until(lambda: counts(world).updates == 2, PROMPT_SECONDS)
            assert stream.tiles() == {"t": [[10]]}


def test_resuming_elsewhere_sends_nothing_that_the_client_has(world: World) -> None:
    with http_world() as other, subscribed(other, count=COUNT, version=VERSION) as stream:
        tiles = stream.event()["tiles"]
        other.app.close(5)
        problem = stream.event("error")
        assert (problem["code"], problem["retryable"]) == ("GATEWAY_SHUTTING_DOWN", True)
    publish(world, 2)
    known = {
        name: {"sql": sql, "version": tiles[name]["version"]}
        for name, sql in {"count": COUNT, "version": VERSION}.items()
    }
    with subscribed(world, **known) as stream:
        assert stream.update() == ({"flights": 2}, {"version": [[2]]})


def test_equal_rights_share_a_tile_and_every_reader_is_logged(world: World) -> None:
    carriers = {"ann": "C0", "amy": "C0", "ben": "C1"}
    users = [user(name, "own", carrier=code, email=name) for name, code in carriers.items()]
    put(world, role("carrier = claim('carrier')"), *users)
    logged: list[tuple[str, int]] = []
    world.app._observations.log = lambda principal, receipt, _: logged.append(
        (principal.user, receipt.datasets[0].epoch)
    )
    sql = "SELECT min(carrier), max(version) FROM flights"
    with ExitStack() as stack:
        streams = {name: stack.enter_context(subscribed(world, name, t=sql)) for name in carriers}
        for epoch in (1, 2):
            if epoch > 1:
                publish(world, epoch)
            for name, stream in streams.items():
                assert stream.tiles() == {"t": [[carriers[name], epoch]]}
            assert counts(world).evaluations == 2 * epoch
    wait_until(lambda: len(logged) >= 6)
    assert sorted(logged) == sorted((name, epoch) for name in carriers for epoch in (1, 2))


def test_changes_of_access_take_effect(world: World) -> None:
    put(world, role("carrier = claim('carrier')"), user("C1", "own", carrier="C0"))
    put(world, user("C2", "own", carrier="C0"))
    sql = "SELECT DISTINCT carrier FROM flights"
    with subscribed(world, "C1", t=sql) as one, subscribed(world, "C2", t=sql) as two:
        assert one.tiles() == two.tiles() == {"t": [["C0"]]}
        put(world, role("carrier = claim('sub')"))
        assert (one.tiles(), two.tiles()) == ({"t": [["C1"]]}, {"t": [["C2"]]})
        put(world, user("C1", "own", sub="C0"), user("C2"))
        assert (one.tiles(), two.tiles()) == ({"t": [["C0"]]}, {"t": "UNKNOWN_TABLE"})
        delete_record(world.store, user("C1").path)
        assert one.event("error")["code"] == "UNAUTHENTICATED"


def test_hidden_datasets_cause_events_only_through_visible_rows(world: World) -> None:
    def members(number: int, **names: str) -> None:
        rows = pa.table({"carrier": list(names), "name": list(names.values())})
        shards = [flights().slice(0, 60), flights().slice(60)]
        both = {"flights": (1, shards), "carriers": (number, [rows])}
        world.serve("acme", both, generation=number)

    policy = "carrier IN (SELECT c.carrier FROM carriers c WHERE c.name = claim('sub'))"
    put(world, role(policy), user("Ann", "own"))
    with subscribed(world, "Ann", t="SELECT DISTINCT carrier FROM flights") as stream:
        assert stream.update() == ({"flights": 1}, {"t": [["C0"]]})
        members(2, C0="Ann", C1="Zoe")
        wait_until(lambda: world.executors[-1].tickets)
        members(3, C2="Ann")
        assert stream.update() == ({"flights": 1}, {"t": [["C2"]]})


def test_changed_view_is_evaluated_again(world: World) -> None:
    put(world, SqlView(tenant=ACME, name="v", sql=COUNT))
    with subscribed(world, t="FROM v") as stream:
        assert stream.tiles() == {"t": [[100]]}
        put(world, SqlView(tenant=ACME, name="v", sql=VERSION))
        assert stream.tiles() == {"t": [[1]]}


def test_impersonation_ends_with_the_admin_role(world: World) -> None:
    put(world, role("id < 3"), user("ann", "own"), user("root", "admin"))
    with subscribed(world, "root", headers={"x-accel-as": "ann"}, t=COUNT) as stream:
        assert stream.tiles() == {"t": [[3]]}
        put(world, user("root", "reader"))
        assert stream.event("error")["code"] == "PERMISSION_DENIED"


def test_untrusted_routing_table_ends_the_stream(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    with subscribed(world, t=COUNT) as stream:
        stream.update()
        monkeypatch.setattr(world.app.routing, "frozen_serving_seconds", -1)
        assert stream.event("error")["code"] == StoreUnavailable.code


def test_limits() -> None:
    limits = {"max_tenant_subscriptions": 1, "max_tiles": 2, "max_tile_bytes": 100}
    with http_world(None, **limits) as world, client_of(world.url) as client:
        for body in (body_of(), body_of(a=COUNT, b=COUNT, c=COUNT)):
            assert client.post(PATH, json=body).status_code == 400
        pinned = {"x-accel-epochs": "flights@1"}
        assert client.post(PATH, json=body_of(a=COUNT), headers=pinned).status_code == 400
        with subscribed(world, all="FROM flights", count=COUNT) as stream:
            assert stream.tiles() == {"all": "BYTE_LIMIT", "count": [[100]]}
            assert client.post(PATH, json=body_of(a=COUNT)).status_code == 429
            assert client.post("/v1/query", json={"sql": COUNT}).status_code == 200


def test_clients_that_never_read_use_bounded_memory_and_delay_nobody() -> None:
    limit = 20_000_000  # Two results fit, but three do not.
    with (
        http_world(max_tile_bytes=limit, subscription_bytes_per_tenant=limit) as world,
        ExitStack() as stack,
    ):
        publish_large(world, 2)
        stream = stack.enter_context(subscribed(world, large=LARGE))
        for epoch in (2, 3):
            assert stream.tiles()["large"][0][1][0] == str(epoch)
            expected = counts(world).updates + 3
            for _ in range(3):
                stack.enter_context(never_reading(world, large=LARGE))
            wait_until(lambda: counts(world).updates == expected)  # noqa: B023
            wait_until(lambda: sum(one.flow.write_paused for one in connections(world)) >= 3)
            buffered = [one.transport.get_write_buffer_size() for one in connections(world)]
            assert max(buffered) < 3 * CHUNK_BYTES
            assert counts(world).dropped == 0
            publish_large(world, epoch + 1)
        while (rows := stream.tiles()["large"]) == "RESOURCE_EXHAUSTED":
            pass
        assert rows[0][1][0] == "4"
        assert counts(world).dropped >= 3


def test_slow_client_skips_to_the_latest_state() -> None:
    with http_world(max_tile_bytes=10**7) as world:
        publish_large(world, 2)
        with subscribed(world, t=LARGE, v=VERSION) as stream:
            wait_until(lambda: counts(world).updates == 1)
            for epoch in (3, 4):
                publish(world, epoch)
            assert [stream.tiles()["v"] for _ in range(2)] == [[[2]], [[4]]]


def test_client_that_never_reads_is_dropped() -> None:
    with http_world(max_tile_bytes=10**7) as world:
        publish_large(world, 2)
        with never_reading(world, t=LARGE):
            wait_until(lambda: counts(world).updates == 1)
            # A short `client_idle_ms` would also limit the time for encoding the result.
            connections(world)[0].write_seconds = 0.05
            wait_until(lambda: counts(world).open == 0)


def test_signed_token_pays_for_the_request_only_and_expires(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    signer = Signer()
    put(world, signer.provider(statements_per_second=1))
    tiles = {f"t{number}": f"{VERSION} WHERE id >= {number}" for number in range(60)}
    first = dict(list(tiles.items())[:5])  # Five statements are the user's whole burst.
    with subscribed(
        world, headers={"authorization": f"Bearer {signer.token()}"}, **first
    ) as stream:
        assert stream.tiles() == {name: [[1]] for name in first}
        with client_of(world.url, signer.token()) as client:
            assert client.post(PATH, json=body_of(**tiles)).status_code == 429
        publish(world, 2)
        assert stream.tiles() == {name: [[2]] for name in first}
        monkeypatch.setattr(world.app._authenticator._users.web_tokens, "_clock", lambda: 2.0**40)
        assert stream.event("error")["code"] == "UNAUTHENTICATED"
