"""Queries over HTTP: results, errors, tokens and ETags."""

from __future__ import annotations

import httpx
import pytest
from gateway_world import World, flights
from http_world import add_user, client_of

from accel_dask.metastore.records import put_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import User

COUNT = {"sql": "SELECT count(*) AS n, max(version) AS v FROM flights WHERE id < ?"} | {
    "parameters": [10]
}


def test_result_has_rows_and_provenance(client: httpx.Client) -> None:
    response = client.post("/v1/query", json=COUNT)
    result = response.json()
    assert [column["name"] for column in result["columns"]] == ["n", "v"]
    assert (result["rows"], result["row_count"]) == ([[10, 1]], 1)
    assert [(one["dataset"], one["epoch"]) for one in result["datasets"]] == [("flights", 1)]
    assert result["source"]["kind"] == response.headers["x-accel-source"] == "scan"
    assert response.headers["x-accel-epochs"] == "flights@1"


def test_get_takes_the_statement_from_the_url(client: httpx.Client) -> None:
    response = client.get("/v1/query", params={"sql": COUNT["sql"], "parameters": "[7]"})
    assert response.json()["rows"] == [[7, 1]]


def test_repeated_query_runs_once_until_a_publish(world: World, client: httpx.Client) -> None:
    results = [client.post("/v1/query", json=COUNT).json() for _ in range(4)]
    assert [one["source"]["kind"] for one in results] == ["scan", "cache", "cache", "cache"]
    assert len(world.executors[0].tickets) == 1
    world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
    assert client.post("/v1/query", json=COUNT).json()["rows"] == [[10, 2]]


def test_stored_response_is_not_sent_to_another_tenant(world: World, client: httpx.Client) -> None:
    for _ in range(3):
        client.post("/v1/query", json=COUNT)
    with client_of(world.url, "secret-of-rival") as rival:
        assert rival.post("/v1/query", json=COUNT).json()["code"] == "UNKNOWN_TABLE"


def test_stored_response_is_not_sent_to_another_user(world: World) -> None:
    rights = {"root": "admin", "ann": Grant(table="flights", where="id < 3")}
    tokens = {name: add_user(world, name, one) for name, one in rights.items()}
    tokens["eve"] = add_user(world, "eve")
    requests = [
        ("root", {}, [[10, 1]]),
        ("ann", {}, [[3, 1]]),
        ("eve", {}, None),
        ("root", {"x-accel-as": "ann"}, [[3, 1]]),
        ("root", {}, [[10, 1]]),
    ]
    for name, headers, rows in requests:
        with client_of(world.url, tokens[name]) as client:
            for _ in range(3):
                result = client.post("/v1/query", json=COUNT, headers=headers).json()
                assert result.get("rows") == rows


@pytest.mark.parametrize("is_cached", [False, True])
def test_matching_etag_runs_nothing(world: World, client: httpx.Client, is_cached: bool) -> None:
    headers = {"if-none-match": client.post("/v1/query", json=COUNT).headers["etag"]}
    world.app.pipeline.results.discard(TenantId("acme"), lambda _: not is_cached)
    for _ in range(3):
        response = client.post("/v1/query", json=COUNT, headers=headers)
        assert (response.status_code, response.content) == (304, b"")
        assert response.headers["etag"] == headers["if-none-match"]
    assert len(world.executors[0].tickets) == 1

    other = client.post("/v1/query", json=COUNT | {"parameters": [11]}, headers=headers)
    assert other.json()["rows"] == [[11, 1]]
    world.serve("acme", {"flights": (2, [flights(2)])}, worker="w2")
    assert client.post("/v1/query", json=COUNT, headers=headers).json()["rows"] == [[10, 2]]


@pytest.mark.parametrize(
    "sql", ["SELECT random() FROM flights", "SELECT 1", "EXPLAIN SELECT id FROM flights"]
)
def test_result_that_can_vary_has_no_etag(client: httpx.Client, sql: str) -> None:
    response = client.post("/v1/query", json={"sql": sql})
    assert response.status_code == 200
    assert "etag" not in response.headers


@pytest.mark.parametrize(
    ("body", "status", "code"),
    [
        (b'{"sql": "SELEKT"}', 400, "INVALID_QUERY"),
        (b'{"sql": "FROM secrets"}', 404, "UNKNOWN_TABLE"),
        (b'{"sql": "DELETE FROM flights"}', 400, "READ_ONLY"),
        (b'{"query": "SELECT 1"}', 400, "INVALID_REQUEST"),
        (b"SELECT 1", 400, "INVALID_REQUEST"),
        (b'{"sql": "SELECT $%s"}' % (b"9" * 5000), 400, "INVALID_QUERY"),
        ('{"sql": "SELECT $²"}'.encode(), 400, "INVALID_QUERY"),
        (b" " * 2_000_000, 413, "INVALID_REQUEST"),
    ],
    ids=["syntax", "table", "write", "field", "not JSON", "long number", "superscript", "size"],
)
def test_error_is_a_problem(client: httpx.Client, body: bytes, status: int, code: str) -> None:
    response = client.post("/v1/query", content=body)
    assert response.headers["content-type"] == "application/problem+json"
    assert (response.status_code, response.json()["code"]) == (status, code)


@pytest.mark.parametrize("authorization", ["", "Bearer wrong", "Basic YTpi"])
def test_request_needs_a_valid_token(client: httpx.Client, authorization: str) -> None:
    response = client.post("/v1/query", json=COUNT, headers={"authorization": authorization})
    assert (response.status_code, response.headers["www-authenticate"]) == (401, "Bearer")


def test_invalid_token_is_not_blamed_on_a_user_name(client: httpx.Client) -> None:
    details = {
        client.get("/v1/me", headers={"authorization": f"Bearer {token}"}).json()["detail"]
        for token in ("wrong", "eyJhbGciOiJFZERTQSJ9.e30.AAAA")
    }
    (detail,) = details
    assert detail.startswith("The token is unknown, expired or revoked.")


def test_wrong_method_names_the_allowed_methods(client: httpx.Client) -> None:
    assert client.get("/v1/subscriptions").json()["detail"].endswith("Use POST for this path.")
    assert client.put("/v1/query").json()["detail"].endswith("Use GET or POST for this path.")


def test_revoked_token_gets_no_stored_response(world: World, client: httpx.Client) -> None:
    for _ in range(3):
        client.post("/v1/query", json=COUNT)
    put_record(world.store, User.with_token("acme", TenantId("acme"), "another", ("admin",)))
    world.wait_applied()
    assert client.post("/v1/query", json=COUNT).status_code == 401


def test_large_result_is_streamed_and_compressed(client: httpx.Client) -> None:
    sql = f"SELECT a.id, b.id, '{'x' * 100}' FROM flights a, flights b"
    response = client.post("/v1/query", json={"sql": sql})
    assert response.headers["transfer-encoding"] == "chunked"
    assert response.headers["content-encoding"] == "gzip"
    assert len(response.json()["rows"]) == response.json()["row_count"] == 10_000


def test_offer_of_http_2_does_not_lose_the_body(client: httpx.Client) -> None:
    headers = {"connection": "Upgrade, HTTP2-Settings", "upgrade": "h2c", "http2-settings": "AA"}
    for _ in range(2):
        assert client.post("/v1/query", json=COUNT, headers=headers).json()["rows"] == [[10, 1]]
