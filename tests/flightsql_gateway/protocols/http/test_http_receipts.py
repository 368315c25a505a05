"""The receipts of queries over HTTP."""

from __future__ import annotations

from typing import Any

import httpx
import msgspec
import pytest
from gateway_world import World
from http_world import add_user, client_of

from accel_dask.metastore.records import delete_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.tenant import user_path


def statements(client: httpx.Client, fields: str = "") -> list[str]:
    return [one["sql"] for one in client.get(f"/v1/queries?{fields}").json()["queries"]]


def test_users_see_only_the_receipts_that_they_may(world: World, client: httpx.Client) -> None:
    own, as_ann, of_ann = (f"SELECT {f}(id) FROM flights" for f in ("min", "max", "sum"))
    token = add_user(world, "ann", Grant(table="flights", where="carrier = 'C0'"))
    named = {"x-accel-request": "my-query-1"}
    query_id = client.post("/v1/query", json={"sql": own}, headers=named).headers[
        "x-accel-query-id"
    ]
    client.post("/v1/query", json={"sql": as_ann}, headers={"x-accel-as": "ann"})
    with client_of(world.url, token) as ann, client_of(world.url, "secret-of-rival") as rival:
        ann.post("/v1/query", json={"sql": of_ann})
        (redacted,) = ann.get("/v1/queries").json()["queries"]
        for other in (ann, rival):
            assert other.get(f"/v1/queries/{query_id}").status_code == 404
            assert statements(other, "request=my-query-1") == []
        assert ann.get(f"/v1/queries/{redacted['query_id']}").json() == redacted
    assert (redacted["sql"], redacted["route"], redacted["datasets"][0]["shards"]) == (
        of_ann,
        "",
        0,
    )
    assert client.get(f"/v1/queries/{redacted['query_id']}").json()["route"] == "hot"
    assert statements(client) == [of_ann, as_ann, own]
    assert statements(client, "limit=1") == [of_ann]
    assert statements(client, "mine=true") == statements(client, "request=my-query-1") == [own]


def test_new_user_does_not_see_the_receipts_of_a_deleted_namesake(
    world: World, client: httpx.Client
) -> None:
    old, new = "SELECT min(id) FROM flights", "SELECT max(id) FROM flights"
    with client_of(world.url, add_user(world, "ann", "reader")) as ann:
        ann.post("/v1/query", json={"sql": old})
        delete_record(world.store, user_path("ann"))
        world.wait_applied()
        add_user(world, "ann", "reader")
        ann.post("/v1/query", json={"sql": new})
        assert statements(ann) == [new]
    assert statements(client) == [new, old]


def test_receipts_of_other_processes_are_included(
    world: World, client: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    siblings = world.app._siblings

    def transmitted(value: object) -> Any:
        return msgspec.msgpack.decode(msgspec.msgpack.encode(value))

    def ask(request: str, *arguments: object) -> list[tuple[int, Any]]:
        return [(1, None), (2, transmitted(siblings._handlers[request](*transmitted(arguments))))]

    monkeypatch.setattr(siblings, "ask", ask)
    client.post("/v1/query", json={"sql": "SELECT min(id) FROM flights"})
    local, remote = client.get("/v1/queries").json()["queries"]
    assert local == remote
    assert len(statements(client, "limit=1")) == 1
    with client_of(world.url, add_user(world, "ann", "reader")) as ann:
        assert statements(ann) == []
