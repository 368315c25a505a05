"""The caller's identity and the list of datasets over HTTP."""

from __future__ import annotations

from dataclasses import replace

import httpx
import pytest
from gateway_world import World
from http_world import add_user, client_of

from accel_dask.metastore.notices import notify
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.access.roles import Grant, SqlView
from accel_dask.model.ids import DatasetId, TenantId

ACME = TenantId("acme")


def test_me_names_the_user_that_the_request_runs_as(world: World, client: httpx.Client) -> None:
    add_user(world, "ann", "reader")
    own = {"user": "acme", "tenant": "acme", "roles": ["admin"], "is_admin": True}
    assert client.get("/v1/me").json() == own
    other = {"user": "ann", "tenant": "acme", "roles": ["reader"], "is_admin": False}
    assert client.get("/v1/me", headers={"x-accel-as": "ann"}).json() == other


def test_dataset_has_the_same_version_as_a_query(world: World, client: httpx.Client) -> None:
    epoch = read_view(world.store).serving_epoch(DatasetId(ACME, "flights"))
    assert epoch is not None
    put_record(world.store, replace(epoch, committed_ns=1_700_000_000 * 10**9))
    world.wait_applied()
    found = client.get("/v1/datasets/FLIGHTS").json()
    assert found.pop("columns")[0] == {"name": "id", "type": "BIGINT", "nullable": True}
    version = {"epoch": 1, "data_as_of": "2023-11-14T22:13:20Z"}
    state = {"name": "flights", "kind": "dataset", "state": "ready"}
    assert found == state | version | {"stale_seconds": 0, "rows": 100}
    result = client.post("/v1/query", json={"sql": "SELECT max(id) FROM flights"}).json()
    assert result["datasets"] == [{"dataset": "flights"} | version]


def test_pages_list_every_table_once_with_its_state(world: World, client: httpx.Client) -> None:
    for name in ("broken", "coming", "new"):
        world.declare("acme", name)
    notify(world.store, DatasetId(ACME, "coming"), "test")
    put_record(world.store, SqlView(tenant=ACME, name="ids", sql="SELECT id FROM flights"))
    put_record(world.store, SqlView(tenant=ACME, name="stale", sql="SELECT * FROM gone"))
    world.fail("acme", "broken", "The file is damaged.")
    pages, after = [], ""
    while after is not None:
        page = client.get("/v1/datasets", params={"limit": 3, "after": after}).json()
        pages.append([f"{one['name']} {one['kind']} {one['state']}" for one in page["datasets"]])
        after = page["next"]
    assert pages == [
        ["broken dataset failed", "carriers dataset ready", "coming dataset loading"],
        ["flights dataset ready", "ids view ready", "new dataset unpublished"],
        ["stale view failed"],
    ]
    assert client.get("/v1/datasets?limit=7").json()["next"] is None


def test_restricted_user_learns_nothing_about_hidden_data(world: World) -> None:
    for name in ("broken", "payroll"):
        world.declare("acme", name)
    world.fail("acme", "broken", "The file is damaged.")
    flights = Grant(table="flights", columns=("id",), where="carrier = 'C0'")
    token = add_user(world, "ann", flights, Grant(table="carriers"), Grant(table="broken"))
    with client_of(world.url, token) as ann:
        listed = ann.get("/v1/datasets").json()["datasets"]
        names = ("broken", "payroll", "secrets", "absent")
        errors = {ann.get(f"/v1/datasets/{name}").text.replace(name, "X") for name in names}
        assert ann.get("/v1/datasets/flights").json() == listed[1]
    assert [
        (one["name"], [column["name"] for column in one["columns"]], one["rows"]) for one in listed
    ] == [("carriers", ["carrier", "name"], 3), ("flights", ["id"], None)]
    assert [one["stale_seconds"] for one in listed] == [None, None]
    (error,) = errors
    assert "UNKNOWN_TABLE" in error


def test_listing_counts_against_the_rate_limit(
    world: World, client: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted: list[object] = []
    monkeypatch.setattr(world.app.pipeline, "count_step", counted.append)
    client.get("/v1/datasets")
    client.get("/v1/datasets/flights")
    assert len(counted) == 2


def test_invalid_page_is_rejected(client: httpx.Client) -> None:
    for fields in ("limit=0", "limit=1001", "limit=x", "page=2", "limit=1&limit=2"):
        assert client.get(f"/v1/datasets?{fields}").json()["code"] == "INVALID_REQUEST", fields
