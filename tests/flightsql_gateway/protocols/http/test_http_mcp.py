"""MCP, as the official client and raw HTTP requests see it."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pyarrow as pa
import pytest
from access_site import access_site, token_of
from gateway_world import World
from http_world import client_of, http_world
from waiting import wait_until

from accel_dask.metastore.records import put_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota, User
from flightsql_gateway.protocols.http.mcp.tools import MAX_BYTES, first_rows

ACME = TenantId("acme")
VERSIONS = ["2026-07-28", "2025-11-25", "2025-06-18", "2025-03-26"]
VALUES = """true, 1::TINYINT, 2::SMALLINT, 3, 4::BIGINT, 9007199254740993, 255::UTINYINT,
    18446744073709551615::UBIGINT, 5::HUGEINT, 0.1::FLOAT, 0.1::DOUBLE,
    1e300::DOUBLE, 'NaN'::DOUBLE, '-Infinity'::DOUBLE, -1.23::DECIMAL(12, 2), '<b>é😀"', 'a'::BLOB,
    DATE '2026-01-02', TIME '03:04:05.6', TIMESTAMP '2026-01-02 03:04:05',
    '2026-01-02 03:04:05.123456789'::TIMESTAMP_NS, TIMESTAMPTZ '2026-01-02 03:04:05+01',
    INTERVAL 3 DAY, '00000000-0000-0000-0000-000000000001'::UUID, '{"a": 1}'::JSON,
    'b'::ENUM('a', 'b'), [1, NULL], {'a': NULL, 'b': [2]}, MAP {'k': 1}, NULL::INTEGER"""


@pytest.fixture(scope="module")
def shared() -> Iterator[World]:
    """Return a gateway for the tests that change nothing."""
    with http_world(http_origins=("https://app.example",), http_max_request_bytes=200_000) as made:
        yield made


@pytest.fixture
def world() -> Iterator[World]:
    """Return a gateway on which only a cancellation can end a blocked query."""
    with http_world(Quota(deadline_ms=600_000, client_idle_ms=600_000)) as made:
        yield made


@contextmanager
def official_client(url: str, mode: str = "auto") -> Iterator[Callable[..., Any]]:
    """Yield a function that calls a method of the official client, and waits for the result."""
    # These imports are slow, and would otherwise delay the collection of all tests.
    import httpx2
    from anyio.from_thread import start_blocking_portal
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    headers = {"authorization": "Bearer secret-of-acme"}
    http = httpx2.AsyncClient(headers=headers, timeout=60, trust_env=False, verify=False)
    client = Client(streamable_http_client(f"{url}/mcp", http_client=http), mode=mode)
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(http),
        portal.wrap_async_context_manager(client),
    ):
        yield lambda method, *arguments: portal.call(getattr(client, method), *arguments)


def message(tool: str, arguments: dict[str, Any], version: str = VERSIONS[1]) -> dict[str, Any]:
    """Return the `json` and the `headers` of a request that calls a tool."""
    params: dict[str, Any] = {"name": tool, "arguments": arguments}
    headers = {"accept": "application/json, text/event-stream", "mcp-protocol-version": version}
    if version == VERSIONS[0]:
        headers |= {"mcp-method": "tools/call", "mcp-name": tool}
        params["_meta"] = {
            "io.modelcontextprotocol/protocolVersion": version,
            "io.modelcontextprotocol/clientCapabilities": {},
        }
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
    return {"json": body, "headers": headers}


def call(client: httpx.Client, tool: str, **arguments: Any) -> Any:
    """Return a tool's structured content, or the text of its error."""
    result = client.post("/mcp", **message(tool, arguments)).json()["result"]
    return result["content"][0]["text"] if result["isError"] else result["structuredContent"]


@pytest.mark.parametrize("mode", ["auto", "legacy"])
def test_official_client_uses_every_tool(shared: World, mode: str) -> None:
    with official_client(shared.url, mode) as run:
        tools = run("list_tools").tools
        assert len(tools) == 4
        assert all(tool.annotations.read_only_hint for tool in tools)
        assert "$ref" not in json.dumps([tool.input_schema for tool in tools])

        def content(tool: str, **arguments: Any) -> Any:
            result = run("call_tool", tool, arguments)  # The client checks the output schema.
            assert not result.is_error, result.content
            assert json.loads(result.content[0].text) == result.structured_content
            return result.structured_content

        listed = content("list_datasets")["datasets"]
        assert [one["name"] for one in listed] == ["carriers", "flights"]
        columns = content("describe_dataset", name="carriers")["columns"]
        assert [one["name"] for one in columns] == ["carrier", "name"]

        query = {"sql": "SELECT count(*) FROM flights WHERE id < ?", "parameters": [7]}
        tickets = len(shared.executors[0].tickets)
        assert "flights" in content("explain_query", **query)["plan"]
        assert all(one.describe_only for one in shared.executors[0].tickets[tickets:])
        result = content("run_query", **query)
        assert (result["rows"], result["truncated"], result["advice"]) == ([[7]], False, None)
        assert [(one["dataset"], one["epoch"]) for one in result["datasets"]] == [("flights", 1)]

        sql = f"SELECT {VALUES} FROM flights WHERE id < 2"
        with client_of(shared.url) as client:
            expected = client.post("/v1/query", json={"sql": sql}).json()
        result = content("run_query", sql=sql)
        assert result["columns"] == expected["columns"]
        assert repr(result["rows"]) == repr(expected["rows"])
        assert run("call_tool", "run_query", {"sql": "FROM secrets"}).is_error


@pytest.mark.parametrize("version", VERSIONS)
def test_request_needs_no_session(shared: World, version: str) -> None:
    with client_of(shared.url) as client:
        response = client.post("/mcp", **message("run_query", {"sql": "SELECT 42"}, version))
    assert json.loads(response.json()["result"]["content"][0]["text"])["rows"] == [[42]]
    assert "mcp-session-id" not in response.headers


@pytest.mark.parametrize(
    ("tool", "arguments", "code"),
    [
        ("run_query", {"sql": "SELEKT"}, "INVALID_QUERY"),
        ("run_query", {"sql": "DELETE FROM flights"}, "READ_ONLY"),
        ("run_query", {"sql": "FROM secrets"}, "UNKNOWN_TABLE"),
        ("run_query", {"query": "SELECT 1"}, "INVALID_REQUEST"),
        ("run_query", {"sql": "SELECT 1", "max_rows": 1001}, "INVALID_REQUEST"),
        ("run_query", {"sql": f"SELECT 1 AS {'x' * MAX_BYTES}"}, "INVALID_QUERY"),
        ("explain_query", {"sql": "ANALYZE FROM flights"}, "UNSUPPORTED_QUERY"),
        ("describe_dataset", {"name": "secrets"}, "UNKNOWN_TABLE"),
    ],
)
def test_failure_is_a_tool_error(shared: World, tool: str, arguments: Any, code: str) -> None:
    with client_of(shared.url) as client:
        assert call(client, tool, **arguments).startswith(f"{code}: ")


def test_invalid_requests_are_rejected(shared: World) -> None:
    with client_of(shared.url) as client:
        assert client.post("/mcp", **message("drop", {})).json()["error"]["code"] == -32602
        assert client.post("/mcp", json="{").status_code == 400
        assert client.post("/mcp", json=" " * 200_000).status_code == 413
        assert client.get("/mcp", headers={"accept": "text/event-stream"}).status_code == 405


def test_only_known_origins_are_accepted(shared: World) -> None:
    request = message("list_datasets", {})
    statuses = {shared.url: 200, "https://app.example": 200, "https://b.example": 403, "null": 403}
    with client_of(shared.url) as client:
        for origin, status in statuses.items():
            request["headers"]["origin"] = origin
            assert client.post("/mcp", **request).status_code == status


def test_revoked_token_is_rejected(world: World, client: httpx.Client) -> None:
    assert call(client, "run_query", sql="SELECT 1")["rows"] == [[1]]
    put_record(world.store, User.with_token("acme", ACME, "another", ("admin",)))
    world.wait_applied()
    assert client.post("/mcp", **message("run_query", {"sql": "SELECT 1"})).status_code == 401


def test_restricted_user_sees_only_the_grant(tmp_path: Path) -> None:
    with access_site(tmp_path) as site:
        site.serve("orders", [pa.table({"id": [1, 2, 3], "card": ["a", "b", "c"]})])
        site.serve("salaries", [pa.table({"amount": [1]})])
        site.switch()
        user = site.grantee(Grant(table="orders", columns=("id",), where="id > 1"))
        url = site.app.urls[WireProtocol.HTTP]
        with client_of(url, token_of("root")) as root, client_of(url, token_of(user)) as client:
            assert call(root, "run_query", sql="FROM orders ORDER BY id")["row_count"] == 3
            result = call(client, "run_query", sql="FROM orders ORDER BY id")
            assert (result["rows"], result["source"]) == ([[2], [3]], None)
            (listed,) = call(client, "list_datasets")["datasets"]
            assert (listed["name"], listed["column_count"], listed["rows"]) == ("orders", 1, None)
            assert "card" not in str(call(client, "describe_dataset", name="orders"))
            assert call(client, "describe_dataset", name="salaries").startswith("UNKNOWN_TABLE")
            assert "> 1" not in call(client, "explain_query", sql="FROM orders")["plan"]


def test_many_datasets_are_paged_and_filtered(world: World, client: httpx.Client) -> None:
    names = [f"t{number:03}" for number in range(250)]
    for name in names:
        world.declare("acme", name)
    world.wait_applied()
    pages = [call(client, "list_datasets")]
    while pages[-1]["next"]:
        pages.append(call(client, "list_datasets", after=pages[-1]["next"]))
    assert [len(page["datasets"]) for page in pages] == [100, 100, 52]
    assert [one["name"] for page in pages for one in page["datasets"]][2:] == names
    page = call(client, "list_datasets", name_contains="T24", limit=10)
    assert ([one["name"] for one in page["datasets"]], page["next"]) == (names[240:], None)


def test_wide_dataset_is_described_in_part(world: World, client: httpx.Client) -> None:
    wide = pa.table({f"c{number:0100}": [1] for number in range(400)})
    world.serve("acme", {"wide": (1, [wide])}, worker="w2")
    found = call(client, "describe_dataset", name="wide")
    assert found["truncated"]
    assert 300 < len(found["columns"]) < 400


def test_long_result_is_truncated_and_canceled(world: World, client: httpx.Client) -> None:
    assert not call(client, "run_query", sql="FROM flights")["truncated"]  # Exactly 100 rows.
    client.headers["x-accel-result-cache"] = "off"  # The cache would read this result to its end.
    release = threading.Event()
    world.executors[0].between = lambda index: index < 5 or release.wait(100)
    try:
        result = call(client, "run_query", sql="SELECT a.id, b.id FROM flights a, flights b")
        assert (result["truncated"], result["row_count"], len(result["rows"])) == (True, 100, 100)
        assert "max_rows" in result["advice"]
        wait_until(world.executors[0].is_gone[result["query_id"]])
    finally:
        release.set()


def test_huge_value_is_omitted_with_its_row(world: World, client: httpx.Client) -> None:
    notes = pa.table({"id": [1, 2, 3], "note": ["short", "x" * 5_000_000, "short"]})
    world.serve("acme", {"notes": (1, [notes])}, worker="w2")
    response = client.post("/mcp", **message("run_query", {"sql": "FROM notes ORDER BY id"}))
    result = response.json()["result"]["structuredContent"]
    assert (result["rows"], result["truncated"]) == ([[1, "short"]], True)
    assert "Row 2" in result["advice"]
    assert len(response.content) < 5000


def test_first_rows_are_the_longest_prefix_that_fits() -> None:
    rows = [["x" * (number % 7)] for number in range(20)]
    table = pa.table({"text": [text for (text,) in rows]})
    for max_rows in (1, 8, 16, 19, 20, 21):
        for max_bytes in range(0, 170, 7):
            count = min(max_rows, 20)
            while sum(len(json.dumps(row)) + 1 for row in rows[:count]) > max_bytes:
                count -= 1
            found = first_rows(table.to_batches(8), max_rows, max_bytes)
            assert found == (rows[:count], count < 20)


@pytest.mark.parametrize("version", VERSIONS[:2])
def test_disconnect_cancels_the_query(world: World, version: str) -> None:
    executor, release = world.executors[0], threading.Event()
    executor.before = lambda _: release.wait(100)
    with client_of(world.url) as client:
        parts = message("run_query", {"sql": "FROM flights"}, version)
        request = client.build_request("POST", "/mcp", **parts)
    head = b"".join(b"%s: %s\r\n" % header for header in request.headers.raw)
    try:
        with closing(socket.create_connection(("127.0.0.1", world.port))) as raw:
            raw.sendall(b"POST /mcp HTTP/1.1\r\n%s\r\n%s" % (head, request.content))
            wait_until(lambda: executor.is_gone)
        (is_gone,) = executor.is_gone.values()
        wait_until(is_gone)
    finally:
        release.set()


@pytest.mark.slow
def test_gateway_starts_without_importing_the_sdk() -> None:
    script = "import sys, flightsql_gateway.app; sys.exit('mcp' in sys.modules)"
    subprocess.run([sys.executable, "-c", script], check=True)
