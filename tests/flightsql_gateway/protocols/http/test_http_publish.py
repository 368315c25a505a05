"""Publishing a dataset over HTTP."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gateway_world import World, flights
from http_world import add_user, client_of, http_world
from waiting import wait_until

from accel_dask.errors import StoreUnavailable
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.metastore.records import delete_record, put_record, read_view
from accel_dask.model.audit import AdminEvent
from accel_dask.model.codec import decode
from accel_dask.model.datasets.dataset import Dataset, PublishRequest, SourceSpec
from accel_dask.model.datasets.epoch import EpochEvent, EpochState
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.system_tables import AUDIT
from flightsql_gateway.observability.query_log.rows import admin_rows
from flightsql_gateway.protocols.http import publishing

FLIGHTS = DatasetId(TenantId("acme"), "flights")
URL = "/v1/datasets/flights/publish"
WAIT = {"wait_seconds": 100}
VERSION = {"sql": "SELECT max(version) FROM flights"}


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as made:
        yield made


def pending(world: World) -> PublishRequest | None:
    return read_view(world.store).publish_request(FLIGHTS)


def begin(
    world: World, client: httpx.Client, pool: ThreadPoolExecutor, **fields: object
) -> tuple[Future[httpx.Response], PublishRequest]:
    response = pool.submit(client.post, URL, json=WAIT | fields)
    wait_until(lambda: pending(world) is not None)
    request = pending(world)
    assert request is not None
    return response, request


def test_request_is_accepted_and_audited_with_the_real_user(
    world: World, client: httpx.Client
) -> None:
    add_user(world, "bob", "admin")
    response = client.post("/v1/datasets/Flights/publish", headers={"x-accel-as": "bob"})
    assert (response.status_code, response.json()) == (202, {"dataset": "flights", "held_at": None})
    assert pending(world) is not None
    (item,) = world.store.read(AUDIT_EVENTS).items
    ((tenant, values),) = admin_rows(decode(item.value, AdminEvent))
    row = dict(zip((column.name for column in AUDIT.stored), values, strict=False))
    shown = [row[name] for name in ("user_name", "protocol", "peer", "os_user", "description")]
    assert (tenant, shown) == ("acme", ["acme", "http", "127.0.0.1", None, "publish acme.flights"])


def test_rejected_request_changes_nothing(world: World, client: httpx.Client) -> None:
    with client_of(world.url, add_user(world, "ann", "reader")) as ann:
        assert ann.post(URL).status_code == ann.post("/v1/datasets/no/publish").status_code == 403
    assert client.post(URL, headers={"x-accel-as": "ann"}).status_code == 403
    assert client.post("/v1/datasets/secrets/publish").status_code == 404
    for body in ({"wait": 1}, {"wait_seconds": -1}, {"snapshot": ""}, {"snapshot": "a b"}):
        assert client.post(URL, json=body).status_code == 400
    for dataset in read_view(world.store).records(Dataset, "acme"):
        put_record(world.store, replace(dataset, epoch_set="both"))
    world.wait_applied()
    assert client.post(URL, json={"snapshot": "7"}).json()["code"] == "CONFIG_ERROR"
    assert not world.store.read(AUDIT_EVENTS).items
    assert pending(world) is None


def test_response_ends_a_deferred_switch(
    world: World, client: httpx.Client, pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    routing, warmer = world.app.routing, world.app.pipeline.warmer
    monkeypatch.setattr(warmer, "watched", lambda _: frozenset([FLIGHTS]))
    monkeypatch.setattr(warmer, "begin", lambda _: None)  # The warming never finishes.
    monkeypatch.setattr(world, "wait_applied", lambda: None)
    monkeypatch.setattr(publishing, "SWITCH_SECONDS", 0)
    response, request = begin(world, client, pool)
    world.retire("acme", "flights", 1)
    world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
    wait_until(lambda: routing.latest().datasets[FLIGHTS].epoch == 2)
    assert client.post("/v1/query", json=VERSION).json()["rows"] == [[1]]
    delete_record(world.store, request.path)
    outcome = response.result().json()
    assert (outcome["epoch"], outcome["snapshot"], outcome["is_new"]) == (2, "1002", True)
    assert client.post("/v1/query", json=VERSION).json()["rows"] == [[2]]


def test_failed_load_is_a_problem_with_its_reason(
    world: World, client: httpx.Client, pool: ThreadPoolExecutor
) -> None:
    response, request = begin(world, client, pool)
    epoch = read_view(world.store).serving_epoch(FLIGHTS)
    assert epoch is not None
    story = (EpochEvent(at_ns=0, state=EpochState.FAILED, because="The file is damaged."),)
    failed = replace(epoch, number=EpochNumber(2), state=EpochState.FAILED, story=story)
    put_record(world.store, replace(failed, publish_nonce=request.nonce))
    problem = response.result().json()
    assert (problem["status"], problem["code"]) == (422, "LOAD_ERROR")
    assert "The file is damaged." in problem["detail"]


def test_force_is_part_of_the_request(world: World, client: httpx.Client) -> None:
    assert client.post(URL, json={"force": True}).status_code == 202
    assert client.post(URL).status_code == 202
    request = pending(world)
    assert request is not None
    assert request.next is not None
    assert (request.force, request.next.force) == (True, False)


@pytest.mark.parametrize("is_released", [False, True])
def test_snapshot_holds_the_dataset(
    world: World, client: httpx.Client, pool: ThreadPoolExecutor, *, is_released: bool
) -> None:
    response, request = begin(world, client, pool, snapshot="1001")
    if is_released:
        world.declare("acme", "flights")
    delete_record(world.store, request.path)
    outcome = response.result().json()
    if is_released:
        assert outcome["code"] == "LOAD_ERROR"
    else:
        assert (outcome["held_at"], outcome["is_new"]) == ("1001", False)
        assert client.post(URL).json()["held_at"] == "1001"


def test_timeout_is_not_reported_as_success(client: httpx.Client) -> None:
    problem = client.post(URL, json={"wait_seconds": 0.01}).json()
    assert (problem["status"], problem["code"]) == (504, "WAIT_TIMED_OUT")


def test_request_is_retried_during_an_outage(
    world: World, client: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    get, failures = world.store.get, [StoreUnavailable("The metastore is down.")]

    def failing(key: str) -> Any:
        if "flights" in key and failures:
            raise failures.pop()
        return get(key)

    monkeypatch.setattr(world.store, "get", failing)
    assert (client.post(URL).status_code, failures) == (202, [])


def test_disconnect_ends_the_wait() -> None:
    with http_world(max_tenant_connections=1) as world, client_of(world.url) as client:
        waiting = HTTPConnection("127.0.0.1", world.port)
        token = {"authorization": "Bearer secret-of-acme"}
        waiting.request("POST", URL, '{"wait_seconds": 3600}', token)
        wait_until(lambda: pending(world) is not None)
        assert client.get("/v1/me").status_code == 429
        waiting.close()
        wait_until(lambda: client.get("/v1/me").status_code == 200)


def test_shutdown_ends_the_wait(
    world: World, client: httpx.Client, pool: ThreadPoolExecutor
) -> None:
    response, _ = begin(world, client, pool)
    assert world.app._http is not None
    world.app._http.shutdown()
    assert response.result().json()["code"] == "GATEWAY_SHUTTING_DOWN"


@pytest.mark.cluster
@pytest.mark.slow
def test_pipeline_publishes_on_a_real_cluster(tmp_path: Path) -> None:
    path = tmp_path / "flights.parquet"
    source = SourceSpec(connector="parquet", options=(("path", str(path)),))
    pq.write_table(pa.table({"version": [0]}), path)
    with LocalAccelCluster() as cluster:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(Dataset(tenant=FLIGHTS.tenant, name="flights", source=source))
        cluster.wait_routed()
        with client_of(cluster.protocol_urls["http"], token) as client:
            wait_until(lambda: client.get("/v1/datasets/flights").status_code == 200)
            for version in (1, 2):
                pq.write_table(pa.table({"version": [version] * version}), path)
                outcome = client.post(URL, json=WAIT).json()
                assert (outcome["epoch"], outcome["is_new"]) == (version, True)
                for _ in range(3):  # Repeats make the next publish warm the cache.
                    assert client.post("/v1/query", json=VERSION).json()["rows"] == [[version]]
            assert client.post(URL, json=WAIT).json()["is_new"] is False
            assert client.post(URL, json=WAIT | {"snapshot": "absent"}).status_code == 422
            assert client.post(URL, json=WAIT).json()["held_at"] is None
            path.write_bytes(b"This is not a Parquet file.")
            assert client.post(URL, json=WAIT).json()["code"] == "LOAD_ERROR"
            found = client.get("/v1/datasets/flights").json()
            assert (found["state"], found["epoch"], found["rows"]) == ("ready", 2, 2)
