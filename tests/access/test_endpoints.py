"""Endpoints, and the users who may call nothing else."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any

import duckdb
import httpx
import pyarrow as pa
import pytest
from access_site import ADMIN, FAILURES, PROTOCOLS, AccessSite, access_site, token_of
from executor_builders import TENANT
from http_world import client_of
from starlette.routing import Route
from web_tokens import Signer

from accel_dask.access.endpoints import statement_for
from accel_dask.errors import PermissionDenied
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.access.roles import Grant, Mask, Role
from accel_dask.model.audit import AdminEvent
from accel_dask.model.codec import decode
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.member import WireProtocol

COLUMNS = ("customer", "region", "day", "email", "amount")
OWN_ROWS = Grant(
    table="orders",
    where="customer = claim('customer')",
    columns=COLUMNS,
    masks=(Mask(column="email", expression="left(email, 1)"),),
)
WEB = Role(
    tenant=TENANT,
    name="web",
    grants=(OWN_ROWS,),
    endpoints=("emails", "total"),
    endpoints_only=True,
)
TOTAL = "SELECT sum(amount)::INTEGER AS total FROM orders WHERE "
ENDPOINTS: dict[str, dict[str, Any]] = {
    "total": {"sql": f"{TOTAL} region = $region", "description": "The total of a region."},
    "emails": {"sql": "SELECT DISTINCT email FROM orders ORDER BY 1 LIMIT $rows"},
    "internal": {"sql": "SELECT count(*) FROM orders"},
    "failing": {"sql": "SELECT sum(email::INTEGER) FROM orders"},
}


class Site:
    """Sends HTTP requests as any user."""

    def __init__(self, inner: AccessSite, client: httpx.Client) -> None:
        self.inner, self.client = inner, client

    def send(self, user: str, method: str, path: str, **options: Any) -> httpx.Response:
        headers = {"authorization": f"Bearer {token_of(user)}", **options.pop("headers", {})}
        return self.client.request(method, path, headers=headers, **options)

    def call(self, user: str, target: str, **options: Any) -> httpx.Response:
        return self.send(user, "GET", f"/v1/endpoints/{target}", **options)

    def rows(self, user: str, target: str, **options: Any) -> Any:
        result = self.call(user, target, **options).json()
        return result.get("rows", result)

    def define(self, name: str, sql: str, **fields: Any) -> None:
        body = {"name": name, "sql": sql, "replace": True, **fields}
        response = self.send(ADMIN, "POST", "/v1/endpoints", json=body)
        assert response.status_code == 200, response.text

    def mcp(self, user: str, method: str, **params: Any) -> Any:
        accepted = "application/json, text/event-stream"
        headers = {"accept": accepted, "mcp-protocol-version": "2025-11-25"}
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return self.send(user, "POST", "/mcp", json=body, headers=headers).json()

    def user(self, name: str, *roles: Role) -> str:
        self.inner.put(*roles)
        return self.inner.user(name, *(role.name for role in roles), customer="1")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Serve a shard for each of three regions. Customers 1 and 2 have 100 orders in each."""
    shards = [
        pa.Table.from_pylist(
            [
                dict(zip(COLUMNS, (n, region, dt.date(2026, month, 1), email, n), strict=True))
                for n, email in ((1, "ann@secret"), (2, "bob@secret"))
            ]
            * 100
        )
        for month, region in enumerate(("EU", "UK", "US"), 1)
    ]
    with (
        access_site(tmp_path_factory.mktemp("site")) as inner,
        client_of(inner.app.urls[WireProtocol.HTTP]) as client,
    ):
        rollup = parse_rollup("r: customer, region, day; sum(amount)")
        inner.serve("orders", shards, rollups=(rollup,))
        inner.switch()
        made = Site(inner, client)
        for name, fields in ENDPOINTS.items():
            made.define(name, **fields)
        made.user("browser", WEB)
        yield made


def test_policies_and_masks_apply_to_the_statement(site: Site) -> None:
    site.inner.user("other", "web", customer="2")
    site.inner.user("claimless", "web")
    for _ in range(3):  # The third round gets stored responses.
        for user, total in ((ADMIN, 300), ("browser", 100), ("other", 200), ("claimless", None)):
            assert site.rows(user, "total?region=EU") == [[total]]
    assert site.rows("browser", "emails?rows=5") == [["a"]]
    assert site.rows(ADMIN, "emails?rows=5", headers={"x-accel-as": "other"}) == [["b"]]


def test_signed_token_supplies_the_claims_and_cannot_send_sql(site: Site) -> None:
    signer = Signer()
    site.inner.put(signer.provider(default_roles=("web",)))
    for customer in (1, 2) * 3:
        headers = {"authorization": f"Bearer {signer.token(customer=customer)}"}
        assert site.rows("", "total?region=UK", headers=headers) == [[100 * customer]]
    denied = site.send("", "POST", "/v1/query", json={"sql": "SELECT 1"}, headers=headers)
    assert denied.status_code == 403


def test_formats_etags_and_changes_of_the_definition(site: Site) -> None:
    site.define("first", f"{TOTAL} customer = 1")
    site.define("second", f"{TOTAL} customer = 2")
    for _ in range(3):
        assert [site.rows(ADMIN, name) for name in ("first", "second")] == [[[300]], [[600]]]
    assert site.call(ADMIN, "first", headers={"accept": "text/csv"}).text.split()[1] == "300"
    known = {"if-none-match": site.call(ADMIN, "first").headers["etag"]}
    assert site.call(ADMIN, "first", headers=known).status_code == 304
    site.define("first", f"{TOTAL} customer > 0")
    assert site.rows(ADMIN, "first") == site.rows(ADMIN, "first", headers=known) == [[900]]
    known = {"if-none-match": site.call("browser", "total?region=UK").headers["etag"]}
    assert site.call("browser", "total?region=UK", headers=known).status_code == 304


@pytest.mark.parametrize(
    ("condition", "query"),
    [
        ("region = $x", "x=US"),
        ("region IN ($x)", "x=US&x=none"),
        ("day >= $x", "x=2026-02-15"),
        ("($x IS NULL OR day IN ($x))", "x=2026-03-01&x=2027-01-01"),
        ("day = '2026-01-01' AND ($x IS NULL OR amount > $x OR amount IN (1, $x))", ""),
    ],
)
def test_values_prune_shards_and_use_rollups_and_the_cache(
    site: Site, condition: str, query: str
) -> None:
    site.define("pruned", TOTAL + condition, parameters=[{"name": "x", "default": []}])
    user = site.user("pruner", replace(WEB, name="pruning", endpoints=("pruned",)))
    for reuse in ("rollup", "hit"):
        assert site.rows(user, f"pruned?{query}") == [[100]]
        receipt = site.inner.receipt()
        assert (receipt["reuse"], receipt["datasets"][0]["shards"]) == (reuse, 1)
        assert (receipt["dialect"], receipt["sql"]) == ("endpoint", "pruned")


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [
        ("VARCHAR", ["", "' OR 1=1 --", "\\'; /* $v ?", "a\n\xa0\u200d😀"], ["\0", "x" * 1001]),
        ("TINYINT", ["-128", "7"], ["128", "1 OR true", "1.0", "", "1\n", "\u0663"]),
        ("DECIMAL(4,2)", ["-1.25"], ["1.255", "100"]),
        ("DOUBLE", ["0.30000000000000004", "-1e-300"], ["1e999", "nan", "1_0"]),
        ("BOOLEAN", ["true"], ["1", "true --"]),
        ("DATE", ["2024-02-29"], ["2026-02-29", "2026-01-01'"]),
        ("TIMESTAMP", ["2026-01-01 12:00:00.5"], ["2026-01-01T12:00:00Z"]),
        ("ENUM('a', 'b''')", ["b'"], ["c"]),
    ],
)
def test_value_arrives_unchanged_or_is_rejected_by_name(
    site: Site, kind: str, valid: list[str], invalid: list[str]
) -> None:
    site.define("echo", "SELECT '$v', $v::VARCHAR -- $w", parameters=[{"name": "v", "type": kind}])
    for value in valid:
        assert site.rows(ADMIN, "echo", params={"v": value}) == [["$v", value]]
    for value in invalid:
        problem = site.rows(ADMIN, "echo", params={"v": value})
        assert (problem["status"], "'v'" in problem["detail"]) == (400, True), value


@pytest.mark.parametrize(
    "condition",
    [
        "($a IS NULL OR n = $a OR n = 3 AND ($b IS NULL OR $b = 0)) AND n > 0",
        "n > 0 AND ($a IS NULL /* ) */ OR n IN ($a, 2) -- )\n) IS NOT TRUE",
        "($a IS NULL OR n = $a, n) = (true, 1)",
        "($a IS NULL OR n + 1) = true",
        "NOT ($a IS NULL OR n = $b) OR $a IS NULL AND n = 1",
    ],
)
def test_optional_filters_keep_their_meaning(condition: str) -> None:
    sql = f"SELECT n FROM (VALUES (0), (1), (2), (3), (NULL)) t(n) WHERE {condition} ORDER BY n"
    parameters = tuple(Parameter(name=name, type="BIGINT", default=()) for name in "ab")
    endpoint = Endpoint(tenant=TENANT, name="e", sql=sql, parameters=parameters)
    for pair in product((None, 1), repeat=2):
        values = {name: one for name, one in zip("ab", pair, strict=True) if f"${name}" in sql}
        arguments = {name: [str(one)] for name, one in values.items() if one is not None}
        expected = duckdb.execute(sql, values).fetchall()
        assert duckdb.execute(statement_for(endpoint, arguments)).fetchall() == expected


@pytest.mark.parametrize(
    ("sql", "kind", "values", "expected"),
    [
        ("SELECT $x::BIGINT * $x", "BIGINT", ["100000"], 10**10),
        ("SELECT 'b' IN ($x, 'US')", "VARCHAR[]", ["a", "b"], True),
        ("SELECT 'b' NOT IN (lower('US'), $x)", "VARCHAR[]", ["a", "b"], False),
        ("SELECT 'b' IN (values, $x) FROM (SELECT 'c' AS values)", "VARCHAR[]", ["a", "b"], True),
        ("SELECT 2 IN (len($x), 7)", "VARCHAR[]", ["a", "b"], True),
        ("SELECT (1, ['a']) IN (SELECT 1, $x)", "VARCHAR[]", ["a"], True),
    ],
)
def test_value_is_written_to_suit_its_position(
    sql: str, kind: str, values: list[str], expected: object
) -> None:
    parameters = (Parameter(name="x", type=kind),)
    endpoint = Endpoint(tenant=TENANT, name="typed", sql=sql, parameters=parameters)
    assert duckdb.execute(statement_for(endpoint, {"x": values})).fetchall() == [(expected,)]


@pytest.mark.parametrize(
    ("sql", "status"),
    [
        ("SELECT k, v FROM orders UNPIVOT (v FOR k IN (region, $x))", 400),
        ("SELECT name, value FROM (UNPIVOT orders ON $x)", 400),
        ("SELECT region, email FROM orders ORDER BY ($x) DESC", 400),
        ("SELECT region, count(*) FROM orders GROUP BY $x", 400),
        ("SELECT DISTINCT ON ($x) region, email FROM orders", 400),
        ("SELECT region FROM orders ORDER BY region = $x", 200),
        ("UNPIVOT (SELECT region FROM orders WHERE email = $x) ON region", 200),
        ("PIVOT orders ON region IN ($x) USING sum(amount) GROUP BY customer", 200),
    ],
)
def test_placeholder_cannot_select_a_column(site: Site, sql: str, status: int) -> None:
    parameters = [{"name": "x", "type": "VARCHAR"}]
    body = {"name": "choosing", "sql": sql, "parameters": parameters, "replace": True}
    response = site.send(ADMIN, "POST", "/v1/endpoints", json=body)
    assert (response.status_code, "only for a value" in response.text) == (status, status == 400)


def test_statement_that_the_gate_rejects_stays_hidden(site: Site) -> None:
    site.inner.put(Endpoint(tenant=TENANT, name="outdated", sql="SELECT secret_function()"))
    user = site.user("late", replace(WEB, name="outdating", endpoints=("outdated",)))
    problem = site.rows(user, "outdated")
    assert problem["status"] == 400
    assert "secret_function" not in f"{problem}"


def test_missing_unknown_and_repeated_parameters_are_named(site: Site) -> None:
    for query, name in (("", "region"), ("region=a&sql=b", "sql"), ("region=a&region=b", "region")):
        problem = site.rows("browser", f"total?{query}")
        assert (problem["status"], repr(name) in problem["detail"]) == (400, True)


def test_defaults_apply_and_are_described(site: Site) -> None:
    sql = f"{TOTAL} customer IN ($ids) AND ($day IS NULL OR day = $day)"
    parameters = [{"name": "ids", "default": ["1", "2"]}, {"name": "day", "default": []}]
    site.define("optional", sql, parameters=parameters)
    assert site.rows(ADMIN, "optional") == [[900]]
    assert site.rows(ADMIN, "optional?ids=2&day=2026-01-01") == [[200]]
    paths = site.send(ADMIN, "GET", "/openapi.json").json()["paths"]
    day, ids, *_ = paths["/v1/endpoints/optional"]["get"]["parameters"]
    assert (day["required"], day["schema"]["format"]) == (False, "date")
    assert (ids["schema"]["items"], ids["schema"]["default"]) == ({"type": "integer"}, [1, 2])
    result = site.mcp(ADMIN, "tools/call", name="endpoint_optional", arguments={"ids": [2]})
    assert result["result"]["structuredContent"]["rows"] == [[600]]


def test_only_granted_endpoints_are_visible(site: Site) -> None:
    listed = site.send("browser", "GET", "/v1/endpoints")
    document = site.send("browser", "GET", "/openapi.json")
    tools = site.mcp("browser", "tools/list")["result"]["tools"]
    public = httpx.get(site.client.base_url.join("/openapi.json"), trust_env=False, verify=False)
    added = document.json()["paths"].keys() - public.json()["paths"].keys()
    assert [one["name"] for one in listed.json()["endpoints"]] == ["emails", "total"]
    assert added == {"/v1/endpoints/emails", "/v1/endpoints/total"}
    assert [tool["name"] for tool in tools] == ["endpoint_emails", "endpoint_total"]
    assert "orders" not in listed.text + document.text + repr(tools)
    hidden, absent = (site.call("browser", name) for name in ("internal", "absent"))
    assert (hidden.status_code, hidden.text.replace("internal", "absent")) == (404, absent.text)
    for name in ("endpoint_internal", "run_query", "list_datasets"):
        assert "error" in site.mcp("browser", "tools/call", name=name, arguments={})
    result = site.mcp("browser", "tools/call", name="endpoint_total", arguments={"region": "EU"})
    assert result["result"]["structuredContent"]["rows"] == [[100]]


def test_all_other_routes_are_denied(site: Site) -> None:
    assert site.inner.app._http is not None
    allowed = {
        f"{method} {route.path}"
        for route in site.inner.app._http.application.routes
        if isinstance(route, Route) and route.path != "/mcp"
        for method in (route.methods or set()) - {"HEAD"}
        for user, headers in (("browser", {}), (ADMIN, {"x-accel-as": "browser"}))
        if site.send(user, method, route.path, headers=headers).status_code != 403
    }
    paths = ("/v1/me", "/v1/version", "/v1/endpoints", "/v1/endpoints/{name}", "/openapi.json")
    assert allowed == {f"GET {path}" for path in paths}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_other_protocols_are_denied_even_on_open_connections(site: Site, protocol: str) -> None:
    with pytest.raises(FAILURES, match="endpoints"):
        site.inner.rows("browser", "SELECT 1", protocol)
    role = replace(WEB, name=f"on_{protocol}", endpoints_only=False)
    user = site.user(f"user_of_{protocol}", role)
    for _ in range(5):  # The last responses are stored ones.
        assert site.inner.rows(user, "SELECT count(*) FROM orders", protocol) == [(300,)]
    site.inner.put(replace(role, endpoints_only=True))
    for sql in ("SELECT count(*) FROM orders", "SELECT 1"):
        with pytest.raises(FAILURES):
            site.inner.rows(user, sql, protocol)
    if protocol == "flight":
        with pytest.raises(PermissionDenied):
            site.inner.connection(user).action("accel.datasets", {})
        with pytest.raises(PermissionDenied):
            site.inner.table(ADMIN, "SELECT 1", {"x-accel-as": user})


def test_subscription_ends_when_its_user_may_only_call_endpoints(site: Site) -> None:
    role = replace(WEB, name="subscribing", endpoints_only=False)
    headers = {"authorization": f"Bearer {token_of(site.user('subscriber', role))}"}
    body = {"tiles": {"a": {"sql": "SELECT 1"}}}
    with site.client.stream("POST", "/v1/subscriptions", json=body, headers=headers) as response:
        lines = response.iter_lines()
        assert "event: update" in lines
        site.inner.put(replace(role, endpoints_only=True))
        assert PermissionDenied.code in "".join(lines)


def test_grants_of_such_a_role_apply_only_to_its_own_endpoints(site: Site) -> None:
    everything = Grant(table="orders")
    counting = replace(WEB, name="counting", grants=(everything,), endpoints=("internal",))
    user = site.user("mixed", WEB, counting, Role(tenant=TENANT, name="ordinary"))
    assert site.rows(user, "internal") == [[600]]
    assert site.rows(user, "emails?rows=5") == [["a"]]
    receipts = site.send(user, "GET", "/v1/queries").text
    assert ("emails" in receipts, "SELECT" in receipts) == (True, False)
    assert site.send(user, "GET", "/v1/datasets").json()["datasets"] == []
    for protocol in PROTOCOLS:
        assert site.inner.rows(user, "SELECT 1", protocol) == [(1,)]
        with pytest.raises(FAILURES):
            site.inner.rows(user, ENDPOINTS["internal"]["sql"], protocol)
    assert site.inner.rows(user, "SELECT table_name FROM information_schema.tables") == []
    site.inner.put(replace(counting, endpoints=()))
    assert site.call(user, "internal").status_code == 404


@pytest.mark.parametrize(
    "grants",
    [(), (Grant(table="orders"),), (Grant(table="orders", columns=("day",)),), (OWN_ROWS,)],
    ids=["no grant", "full grant", "hidden column", "policy"],
)
def test_errors_reveal_neither_the_statement_nor_values(
    site: Site, grants: tuple[Grant, ...]
) -> None:
    user = site.user("unlucky", replace(WEB, name="fails", grants=grants, endpoints=("failing",)))
    problem = site.rows(user, "failing")
    assert not any(word in repr(problem) for word in ("secret", "email", "orders", "INT"))
    assert "failing" in problem["detail"]
    assert "failing" not in site.inner.receipt()["reason"], "the administrator gets the cause"


def test_restricted_caller_cannot_probe_with_headers(site: Site) -> None:
    role = replace(WEB, name="probing", grants=(Grant(table="orders"),), endpoints=("internal",))
    user = site.user("prober", role)
    listed = site.inner.connection(ADMIN).action("accel.shards", {"sql": "FROM orders"})
    for headers in (
        {"x-accel-shard": f"orders@1/{listed['shards'][0]['shard']}"},
        {"x-accel-max-scan-rows": "1", "x-accel-rollups": "off"},
    ):
        assert site.rows(ADMIN, "internal", headers=headers) != [[600]]
        assert site.rows(user, "internal", headers=headers) == [[600]]


def test_only_an_administrator_creates_endpoints_and_is_audited(site: Site) -> None:
    body = {"name": "audited", "sql": "SELECT 1"}
    users = (site.inner.user("analyst", "reader"), ADMIN, ADMIN)
    statuses = [site.send(user, "POST", "/v1/endpoints", json=body).status_code for user in users]
    assert statuses == [403, 200, 400]
    assert site.rows("analyst", "audited") == [[1]]
    event = decode(site.inner._store.read(AUDIT_EVENTS).items[-1].value, AdminEvent)
    assert (event.actor and event.actor.user, event.changes[0].record) == (
        ADMIN,
        "endpoint/acme/audited",
    )
