"""A restricted user cannot tell two tenants apart if they differ only in hidden data.

Each test makes the same requests at two sites, and compares everything that the user receives:
rows, column descriptions, errors and receipts. It also compares the rows with those of DuckDB on
the visible data. The requests avoid what docs/explanation/access-control.md lists as observable.
"""

from __future__ import annotations

import datetime as dt
import json
import random
import re
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from access_site import (
    ADMIN,
    FAILURES,
    PROTOCOLS,
    AccessSite,
    Rows,
    access_site,
    schema_text,
    token_of,
)
from batches import divided, sample_size
from http_world import client_of
from msgspec import structs
from postgres_server import PostgresServer
from query_results import difference, plain_result, to_result
from random_queries import QueryWriter, SeededChoices, as_loaded, make_world

from accel_dask.access import relations
from accel_dask.access.leakproof import Conditions
from accel_dask.errors import AccelError
from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import ColdPolicy, Rollup, Spread
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import WireProtocol
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline import authorization, record
from flightsql_gateway.pipeline.authorization import AuthorizationStage
from flightsql_gateway.pipeline.requests.query import Authorization, Query
from flightsql_gateway.pipeline.result_cache import keys, lookup
from flightsql_gateway.protocols.http.formats.negotiation import FORMATS
from flightsql_gateway.protocols.sessions.shortcuts import Shortcuts

pytestmark = pytest.mark.property

COLUMNS = ("id", "customer", "region", "code", "email", "amount", "day", "kind")
TABLES = ("hot", "cold", "spread")
"""Datasets with the same rows, which are served in different ways.

The dataset `remote` has these rows in a fallback engine, which supports neither ENUM columns nor
masks that could fail.
"""
POLICIES = {
    "ann": "customer = claim('customer')",
    "meg": "customer NOT IN (SELECT customer FROM members WHERE login <> claim('sub'))",
}
"""The users and their row policies. Both see the rows of customer 1.

DuckDB evaluates the second policy late, so it does not protect a user's condition by accident.
"""
SALES = (
    "SELECT o.customer AS buyer, c.name AS buyer_name, o.region AS area, o.amount AS paid "
    "FROM hot o JOIN customers c ON o.customer = c.customer"
)
CUSTOMERS = pa.table({"customer": [0, 1, 2, 3], "name": ["zero", "one", "two", "three"]})
ROLLUP = Rollup(name="r", dimensions=("customer", "region"), measures=("count(*)", "sum(amount)"))
NO_CACHE = {"x-accel-result-cache": "off"}
_VARYING = ("query_id", "request", "started_at_ms", "total_ms")
_VARYING_JSON = re.compile(
    r'(?<=started_at_ms":)\d+|(?<=total_ms":)[\d.e-]+|\d{4}-\d\d-\d\dT[\d:]{8}Z'
    r'|(?<!"version":")\b[0-9a-f]{32}\b'
)
"""Matches times, query IDs and the opaque part of an ETag, but not the version of a tile."""


# The two sites


def orders(seed: int, side: int) -> list[pa.Table]:
    """Return the shards of one side. Side 1 has more of them, and more unusual hidden values."""
    shared, own = random.Random(seed), random.Random(f"{seed}/{side}")

    def row(number: int, draw: random.Random, customer: int | None) -> dict[str, Any]:
        return {
            "id": number,
            "customer": customer,
            "region": draw.choice(["EU", "US"]),
            "code": str(draw.randrange(9)),
            "email": draw.choice("abc") + str(own.random()),
            "amount": draw.randrange(100),
            "day": dt.date(2026, 1, 1) + dt.timedelta(draw.randrange(60)),
            "kind": draw.choice(["new", "old"]),
            f"secret_{side}": own.random(),
        }

    rows = [row(number, shared, 1) for number in range(0, 2 * shared.randint(30, 50), 2)]
    for number in range(own.randint(150, 250) if side else own.randint(1, 9)):
        hidden = row(2 * number - 1, own, own.choice([0, 2, 3, None] if side else [2]))
        odd = {
            "region": own.choice([None, "Atlantis"]), "code": "hidden", "email": None,
            "amount": own.choice([None, -(2**40), 2**40]), "kind": "hidden",
            "day": own.choice([None, dt.date(1999, 1, 1), dt.date(2099, 1, 1)]),
        }  # fmt: skip
        rows.append(hidden | {name: odd[name] for name in odd if side and own.random() < 0.5})
    own.shuffle(rows)
    table, labels = pa.Table.from_pylist(rows), pa.array(["hidden", "new", "old"][1 - side :])
    indexes = pa.array([labels.to_pylist().index(one["kind"]) for one in rows], pa.int8())
    kinds = pa.DictionaryArray.from_arrays(indexes, labels, ordered=True)
    return split(table.set_column(COLUMNS.index("kind"), "kind", kinds), 2 + side)


def split(table: pa.Table, count: int) -> list[pa.Table]:
    size = max(1, -(-table.num_rows // count))
    return [table.slice(start, size) for start in range(0, max(1, table.num_rows), size)]


def populate(site: AccessSite, seed: int, side: int, server: PostgresServer) -> None:
    shards = orders(seed, side)
    members = {"login": ["meg", "eve", *["eve", "eve"] * side], "customer": [1, 2, *[0, 3] * side]}
    site.serve("customers", [CUSTOMERS], spread=Spread.EVERYWHERE)
    for _ in range(1 + side):  # Even the epoch of a hidden dataset differs.
        site.serve("members", [pa.table(members)], spread=Spread.EVERYWHERE)
    site.serve("hot", [pa.concat_tables(orders(seed + 1, side))], retain_epochs=1)
    site.serve("hot", shards, retain_epochs=1, rollups=(ROLLUP,))
    site.serve("spread", shards, spread=Spread.SPREAD)
    site.serve("cold", shards, cold=ColdPolicy.ALLOW, hot_shards=0)
    plain = pa.concat_tables(shards).drop_columns("kind")
    server.load(f"orders_{seed}_{side}", plain)
    options = {
        "dialect": server.dialect, "table": f"public.orders_{seed}_{side}", "uri": server.uri,
        "user": "accel",
    }  # fmt: skip
    fallback = FallbackSpec(
        engine=server.kind, policy=FallbackPolicy.ALWAYS, options=tuple(options.items())
    )
    site.serve("remote", [plain], cold=ColdPolicy.ALLOW, hot_shards=0, fallback=fallback)
    site.switch()
    site.define_view("sales", SALES)
    site.define_view(f"hidden_{side}", "FROM members")
    for user, where in POLICIES.items():
        initial, null = (Mask(column="email", expression=one) for one in ("left(email, 1)", "null"))
        grants = [
            *(Grant(table=name, columns=COLUMNS, where=where, masks=(initial,)) for name in TABLES),
            Grant(table="remote", columns=COLUMNS[:-1], where=where, masks=(null,)),
        ]
        on_view = Grant(table="sales", where=where.replace("customer", "buyer", 1))
        site.role(user, *grants, on_view, Grant(table="customers"))
        site.user(user, user, customer="1")


def visible_data(seed: int) -> duckdb.DuckDBPyConnection:
    """Return a database that has only what the users may see."""
    database = duckdb.connect(config={"threads": 1})
    database.register("customers", CUSTOMERS)
    for name, of in (*((name, seed) for name in TABLES), ("earlier", seed + 1)):
        database.register("stored", pa.concat_tables(orders(of, 0)))
        database.execute(
            f"CREATE TABLE {name} AS SELECT id, customer, region, code, left(email, 1) AS email, "
            "amount, day, kind::VARCHAR AS kind FROM stored WHERE customer = 1"
        )
    database.execute(
        "CREATE VIEW remote AS SELECT * EXCLUDE (kind) REPLACE (NULL::VARCHAR AS email) FROM hot"
    )
    database.execute(f"CREATE VIEW sales AS {SALES}")
    return database


@dataclass
class Pair:
    sites: list[AccessSite]
    oracle: duckdb.DuckDBPyConnection


@contextmanager
def pair_of(seed: int, directory: Path, server: PostgresServer) -> Iterator[Pair]:
    with ExitStack() as stack:
        sites = [stack.enter_context(access_site(directory / str(side))) for side in (0, 1)]
        for side, site in enumerate(sites):
            populate(site, seed, side, server)
        yield Pair(sites, stack.enter_context(visible_data(seed)))


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with closing(PostgresServer()) as started:
        yield started


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory, server: PostgresServer) -> Iterator[Pair]:
    with pair_of(1, tmp_path_factory.mktemp("pair"), server) as made:
        yield made


# What a user observes


@dataclass
class Observer:
    """Makes requests at one site, and records what the user receives."""

    site: AccessSite
    oracle: duckdb.DuckDBPyConnection
    side: int
    seen: list[tuple[str, object]] = field(default_factory=list)
    mistakes: list[str] = field(default_factory=list)
    """The results that differ from DuckDB's, and the requests that took an unexpected path."""

    def call(self, label: str, request: Callable[[], object]) -> object:
        """Record and return the response to `request`, or its error."""
        try:
            response = shown = request()
        except FAILURES as error:
            query_id = getattr(error, "query_id", "") or self.site.receipt()["query_id"]
            response, shown = error, (type(error), str(error).replace(query_id, ""))
            if any(sign in str(error) for sign in ("Internal error", "INVARIANT_VIOLATED")):
                self.mistakes.append(f"{label}: {error}")
        self.seen.append((label, shown))
        return response

    def run(
        self,
        sql: str,
        user: str = "ann",
        protocol: str = "flight",
        headers: Mapping[str, str] | None = None,
        **path: object,
    ) -> Rows | None:
        """Run a statement, and return its rows unless it fails.

        `path` lists values that the administrator must find in the statement's receipt.
        """

        def request() -> tuple[str, Rows]:
            columns, rows = self.site.result(user, sql, protocol, headers)
            return columns, rows if "ORDER BY" in sql else sorted(rows, key=repr)

        label = f"{user}, {protocol}: {sql}"
        response = self.call(label, request)
        own = self.site.connection(user).receipt() or {}
        self.seen.append((f"receipt of {label}", {k: own[k] for k in own.keys() - set(_VARYING)}))
        full = self.site.receipt() if path else {}
        if any(full[name] != value for name, value in path.items()):
            found = {name: full[name] for name in (*path, "reason", "not_reused")}
            self.mistakes.append(f"{label}: expected {path}, but the receipt has {found}")
        return response[1] if isinstance(response, tuple) else None

    def check(self, sql: str, *how: Any, like: str = "", **path: object) -> None:
        """Run a statement that must return what it, or `like`, returns on the visible data."""
        found, expected = self.run(sql, *how, **path), self.oracle.sql(like or sql).fetchall()
        if found is None or plain(found, sql) != plain(expected, sql):
            self.mistakes.append(f"{how} {sql}: found {self.seen[-2][1]}, not {expected}")

    def action(self, name: str, **body: str) -> object:
        return self.call(f"{name} {body}", lambda: self.site.connection("ann").action(name, body))

    def client(self, user: str) -> httpx.Client:
        return client_of(self.site.app.urls[WireProtocol.HTTP], token_of(user))

    def http(
        self,
        client: httpx.Client,
        path: str,
        body: object = None,
        status: int = 200,
        **headers: str,
    ) -> httpx.Response:
        """Make a request that must have `status`, and record all of its headers and its body."""
        response = client.request("POST" if body else "GET", path, json=body, headers=headers)
        label = f"{path} {body} {headers}"
        # The length depends on the digits of the times. The body itself is compared.
        shown = [
            one
            for one in response.headers.multi_items()
            if one[0] not in {"date", "content-length"}
        ]
        self.note(label, f"{response.status_code} {shown} {response.content.decode('latin-1')}")
        if response.status_code != status:
            self.mistakes.append(f"{label}: {response.status_code} {response.text}")
        return response

    def note(self, label: str, text: str) -> None:
        self.seen.append((label, _VARYING_JSON.sub("*", text)))

    @contextmanager
    def subscribed(self, user: str, *statements: str) -> Iterator[Callable[[], Any]]:
        """Yield a function that records and returns the data of a subscription's next event."""
        body = {"tiles": {str(number): {"sql": sql} for number, sql in enumerate(statements)}}
        with (
            self.client(user) as client,
            client.stream("POST", "/v1/subscriptions", json=body) as response,
        ):
            events = (line for line in response.iter_lines() if line.startswith("data: "))

            def event() -> Any:
                self.note(f"{user} subscribes to {statements}", line := next(events))
                return json.loads(line.removeprefix("data: "))

            yield event


def plain(rows: Rows, sql: str) -> list[str]:
    """Return `rows` in a form that does not depend on the protocol's numeric types."""
    printed = [repr([float(v) if isinstance(v, int | Decimal) else v for v in row]) for row in rows]
    return printed if "ORDER BY" in sql else sorted(printed)


def findings(pair: Pair, probe: Callable[[Observer], None]) -> tuple[list[str], list[str]]:
    """Run `probe` at both sites, and return the differences between them and the mistakes."""
    one, other = observers = [
        Observer(site, pair.oracle, side) for side, site in enumerate(pair.sites)
    ]
    for observer in observers:
        probe(observer)
    differences = [
        f"{label}\n  {first}\n  {second}"
        for (label, first), (_, second) in zip(one.seen, other.seen, strict=True)
        if first != second
    ]
    return differences, one.mistakes + other.mistakes


# The paths

TOTALS = "SELECT count(*) AS n, min(day) AS lo, max(amount) AS hi, count(email) AS e FROM {t}"
READS = (
    "SELECT * FROM {t}",
    "SELECT email, count(*) AS n FROM {t} WHERE email <> 'a' GROUP BY email ORDER BY email",
    "SELECT id, amount FROM {t} ORDER BY amount DESC, id LIMIT 5",
    "SELECT id FROM {t} WHERE day > '2090-01-01' OR region = 'Atlantis'",
    (
        "SELECT c.name, count(o.id) AS n FROM customers c LEFT JOIN {t} o "
        "ON o.customer = c.customer GROUP BY c.name"
    ),
)
"""Statements that mean the same in all three dialects."""
FALLIBLE = (
    "SELECT count(*) FROM {t} WHERE CAST(code AS INTEGER) > 3",
    "SELECT count(*) FROM (SELECT CAST(amount AS TINYINT) AS a FROM {t}) WHERE a > 3",
    "SELECT sum(CAST(code AS INTEGER)) FROM {t}",
    "SELECT count(*) FROM {t} o JOIN customers c ON CAST(o.code AS INTEGER) = c.customer",
)
"""Statements that would fail on hidden rows of side 1."""
INVALID = (
    "SELECT secret_0 FROM {t}",
    "SELECT secret FROM {t}",
    "SELECT amount + day + day FROM {t}",
    "SELECT CAST(region AS INTEGER) FROM {t} WHERE id = 2",
    "SELECT id FROM {t} WHERE id = -1 AND day = CAST('never' AS DATE)",
)


def reads(table: str, **path: object) -> Callable[[Observer], None]:
    def probe(observer: Observer) -> None:
        observer.check(TOTALS.format(t=table), "ann", "flight", NO_CACHE, **path)
        observer.check(TOTALS.format(t=table), "meg")
        for sql in (*READS, *FALLIBLE[:2]):
            observer.check(sql.format(t=table))
        for sql in INVALID[-2:]:
            observer.run(sql.format(t=table))

    return probe


def dialect(protocol: str) -> Callable[[Observer], None]:
    def probe(observer: Observer) -> None:
        for sql in READS:
            observer.check(sql.format(t="hot"), "ann", protocol)
        for table in (*TABLES, "remote"):
            observer.check(TOTALS.format(t=table), "ann", protocol)
        observer.check("SELECT * FROM sales", "meg", protocol)
        for sql in (*INVALID, FALLIBLE[0], "SELECT * FROM members", "SELECT * FROM hidden_0"):
            observer.run(sql.format(t="hot"), "meg", protocol)

    return probe


def fallible(observer: Observer) -> None:
    for sql in FALLIBLE:
        observer.check(sql.format(t="hot"), "meg", "flight", NO_CACHE)
    for sql in INVALID:
        observer.run(sql.format(t="hot"), "meg")


def partial_aggregates(observer: Observer) -> None:
    """Check that a table in a generated subquery is still aggregated where its shards are."""
    sql = "SELECT r, max(a) FROM spread AS s(i, c, r, o, e, a) GROUP BY r"
    observer.check(sql, "ann", "flight", NO_CACHE, executors=2)
    if "reserved prefix" in (reason := observer.site.receipt()["reason"]):
        observer.mistakes.append(reason)


def fallback(observer: Observer) -> None:
    for sql in (TOTALS, *READS[:-1]):  # The dataset `customers` has no fallback engine.
        observer.check(sql.format(t="remote"), "ann", "flight", NO_CACHE, route="olap")
    for sql in (*FALLIBLE, *INVALID, "SELECT id FROM remote WHERE amount * amount > 5"):
        observer.run(sql.format(t="remote"))
    observer.run(TOTALS.format(t="remote"), "meg")


def rollups(observer: Observer) -> None:
    for sql in (
        "SELECT region, count(*), sum(amount) FROM hot GROUP BY region",
        "SELECT buyer_name, area, sum(paid) FROM sales GROUP BY ALL",
    ):
        observer.check(sql, "ann", "flight", NO_CACHE, reuse="rollup")
        observer.check(sql, "meg", "flight", NO_CACHE)


def cached(observer: Observer) -> None:
    sql = "SELECT max(id), count(*) FROM hot"
    observer.site.rows(ADMIN, sql)
    observer.check(sql)
    observer.check(sql, reuse="hit")


def shortcuts(observer: Observer) -> None:
    sql = "SELECT min(id) AS lo, count(*) AS n FROM hot"
    for protocol in PROTOCOLS[1:]:
        for _ in range(3):
            observer.site.rows(ADMIN, sql, protocol)
        for _ in range(2):
            observer.check(sql, "ann", protocol)
        observer.check(sql, "ann", protocol, reuse="hit", plan_ms=0.0)


def shard_reads(observer: Observer) -> None:
    site, sql = observer.site, "SELECT id FROM hot"
    shard = (
        "hot@2/" + site.connection(ADMIN).action("accel.shards", {"sql": sql})["shards"][0]["shard"]
    )
    responses = (
        observer.action("accel.shards", sql=sql),
        observer.action("accel.shards", sql="FROM sales"),
        observer.action("accel.ticket", sql=sql, shard=shard),
    )
    observer.run(sql, headers={"x-accel-shard": shard}, outcome="PERMISSION_DENIED")
    observer.run("FROM customers", headers={"x-accel-shard": shard})
    if {getattr(response, "code", "") for response in responses} != {"PERMISSION_DENIED"}:
        observer.mistakes.append(f"Shard reads were not denied: {responses}")


def datasets(observer: Observer) -> None:
    observer.action("accel.datasets")
    observer.action("accel.history")


def explain(observer: Observer) -> None:
    for table in ("hot", "cold", "spread", "sales"):
        observer.run(f"EXPLAIN SELECT count(*) FROM {table}", outcome="OK")
        observer.action("accel.explain", sql=f"SELECT count(*) FROM {table}")
    for protocol in PROTOCOLS[1:]:
        observer.run("EXPLAIN SELECT max(id) FROM hot WHERE day > '2090-01-01'", "meg", protocol)


def refusals(observer: Observer) -> None:
    observer.site.set_quota(max_scan_rows=5, max_gather_rows=5)
    try:
        for protocol in PROTOCOLS:
            for table in ("hot", "spread"):
                sql = f"SELECT sum(id) AS s FROM {table}"
                observer.run(sql, "ann", protocol, outcome="SCAN_LIMIT")
        observer.run("EXPLAIN SELECT sum(id) FROM hot")
        observer.action("accel.explain", sql="SELECT sum(id) FROM hot")
        observer.action("accel.shards", sql="SELECT sum(id) FROM hot")
    finally:
        observer.site.set_quota()


def lowered_limits(observer: Observer) -> None:
    for limit in ("scan-rows", "gather-rows", "result-rows"):
        for value in ("10", "100"):
            headers = {f"x-accel-max-{limit}": value, **NO_CACHE}
            observer.run("SELECT id FROM spread", headers=headers)


def summarize(observer: Observer) -> None:
    exact = "column_name, column_type, min, max, count, null_percentage"
    for table in ("hot", "sales"):
        observer.check(f"SELECT {exact} FROM (SUMMARIZE {table})")


def schemas(observer: Observer) -> None:
    client = observer.site.connection("ann")
    observer.call("GetTables", lambda: {k: schema_text(v) for k, v in client.tables().items()})
    observer.call("GetSchema", lambda: schema_text(client.describe("FROM hot")))
    observer.call("GetSchema of a view", lambda: schema_text(client.describe("FROM sales")))
    observer.run("SELECT typeof(kind), enum_range(kind) FROM hot LIMIT 1")
    observer.check("SELECT DISTINCT typeof(kind) FROM hot")


CATALOG_QUERIES = {
    "flight": (
        "SHOW ALL TABLES",
        "DESCRIBE hot",
        "FROM information_schema.columns",
        "SELECT table_name, estimated_size, column_count, sql FROM duckdb_tables()",
        "SELECT view_name, sql FROM duckdb_views() WHERE NOT internal",
        "SELECT type_name, labels FROM duckdb_types() WHERE labels IS NOT NULL",
    ),
    "postgres": (
        "SELECT * FROM pg_class",
        "SELECT * FROM pg_attribute WHERE attrelid > 16384",
        "SELECT * FROM pg_views",
        "SELECT * FROM information_schema.columns WHERE table_schema = 'acme'",
    ),
    "mysql": (
        "SHOW TABLE STATUS",
        "SHOW FULL COLUMNS FROM hot",
        "SHOW CREATE TABLE hot",
        "SELECT * FROM information_schema.columns",
        "SELECT * FROM information_schema.views",
    ),
}


def catalog(protocol: str) -> Callable[[Observer], None]:
    def probe(observer: Observer) -> None:
        for sql in CATALOG_QUERIES[protocol]:
            observer.run(sql, "ann", protocol, outcome="OK")
        hidden = "SELECT 'hidden_0'::regclass" if protocol == "postgres" else "DESCRIBE hidden_0"
        observer.run(hidden, "ann", protocol)

    return probe


def as_of(observer: Observer) -> None:
    for protocol in PROTOCOLS:
        sql = TOTALS.format(t="hot") + " AS OF hot@1"
        observer.check(sql, "meg", protocol, like=TOTALS.format(t="earlier"))
    observer.check("FROM hot", "ann", "flight", {"x-accel-epochs": "hot@1"}, like="FROM earlier")
    observer.run("FROM hot AS OF hot@7", outcome="EPOCH_RETIRED")


def hidden_pins(observer: Observer) -> None:
    for epoch in (1, 2):
        observer.run(f"FROM hot AS OF members@{epoch}", "meg", outcome="UNKNOWN_TABLE")
        headers = {"x-accel-epochs": f"members@{epoch}"}
        observer.check("SELECT count(*) FROM hot", "meg", "flight", headers)
        observer.run("SHOW TABLES", "meg", "flight", headers)


HTTP_READS = (
    TOTALS.format(t="hot"),
    "SELECT * FROM spread ORDER BY id",
    "SELECT id FROM cold WHERE day > '2090-01-01' ORDER BY id",
    "SELECT area, sum(paid) FROM sales GROUP BY ALL ORDER BY area",
)
HTTP_ERRORS = {
    "SELECT secret_0 FROM hot": 400,
    "SELECT CAST(region AS INTEGER) FROM hot WHERE id = 2": 400,
    "FROM members": 404,
    "FROM hidden_0": 404,
}
"""Statements that fail, and their statuses."""


def http_queries(observer: Observer) -> None:
    with observer.client(ADMIN) as admin, observer.client("meg") as client:
        body = {"sql": HTTP_READS[0]}
        for _ in range(3):  # The administrator's response is now stored.
            admin.post("/v1/query", json=body)
        for _ in range(3):
            response = observer.http(client, "/v1/query", body)
        if response.json()["rows"][0][0] != observer.oracle.sql(HTTP_READS[0]).fetchall()[0][0]:
            observer.mistakes.append(response.text)
        observer.http(client, "/v1/query", body, 304, **{"if-none-match": response.headers["etag"]})
        for sql in (*HTTP_READS[1:], "EXPLAIN SELECT max(id) FROM hot"):
            for form in FORMATS:
                observer.http(client, "/v1/query", {"sql": sql}, accept=form.media_type)
        for sql, status in HTTP_ERRORS.items():
            observer.http(client, "/v1/query", {"sql": sql}, status)


def http_datasets(observer: Observer) -> None:
    with observer.client("meg") as client:
        for path in ("", "?limit=1&after=customers", "/hot", "/sales", "/remote"):
            observer.http(client, f"/v1/datasets{path}")
        for name in ("members", "hidden_0"):
            observer.http(client, f"/v1/datasets/{name}", status=404)


def http_receipts(observer: Observer) -> None:
    with observer.client("meg") as client:
        client.get("/v1/queries")  # An undelivered receipt would also cover the next repeat.
        for sql in (*HTTP_READS[:2], *HTTP_ERRORS):
            client.post("/v1/query", json={"sql": sql})
            (receipt,) = observer.http(client, "/v1/queries?limit=1").json()["queries"]
            observer.http(client, f"/v1/queries/{receipt['query_id']}")


def subscriptions(observer: Observer) -> None:
    with observer.subscribed("meg", *HTTP_READS, *HTTP_ERRORS) as event:
        failed = ["error" in tile for tile in event()["tiles"].values()]
    if failed != [False] * len(HTTP_READS) + [True] * len(HTTP_ERRORS):
        observer.mistakes.append(f"The wrong tiles failed: {failed}")


def refreshes(observer: Observer) -> None:
    """Add a shard of hidden rows. The user's query can prune that shard only on side 0."""
    site, sql = observer.site, "SELECT max(id) FROM growing WHERE id < 10"
    site.serve("growing", [pa.table({"id": [1, 2], "customer": [1, 1]})])
    site.switch()
    site.role("gus", Grant(table="growing", where="customer = 1"))
    with (
        observer.client(site.user("gus", "gus")) as client,
        observer.subscribed("gus", sql) as event,
    ):
        event()
        tag = observer.http(client, "/v1/query", {"sql": sql}).headers["etag"]
        dataset = site.view.dataset(DatasetId(TenantId("acme"), "growing"))
        assert dataset is not None
        hidden = pa.table({"id": [5 if observer.side else 500] * 2, "customer": [0, 2]})
        pq.write_table(hidden, f"{dataset.source.option('path')}/more.parquet")
        site.publish_from_source(dataset)
        site.switch()
        event()
        observer.http(client, "/v1/query", {"sql": sql}, **{"if-none-match": tag})


def mcp(observer: Observer) -> None:
    calls = [
        ("list_datasets", {}),
        *(("describe_dataset", {"name": name}) for name in ("hot", "sales", "hidden_0")),
        *(("run_query", {"sql": sql, "max_rows": 20}) for sql in (*HTTP_READS, *HTTP_ERRORS)),
        ("explain_query", {"sql": HTTP_READS[0]}),
    ]
    with observer.client("meg") as client:
        for name, arguments in calls:
            params = {"name": name, "arguments": arguments}
            body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
            response = observer.http(client, "/mcp", body, accept="application/json")
            must_fail = arguments.get("sql") in HTTP_ERRORS or "hidden_0" in arguments.values()
            if response.json()["result"].get("isError", False) != must_fail:
                observer.mistakes.append(response.text)


HTTP_PATHS: dict[str, Callable[[Observer], None]] = {
    "/v1/query": http_queries,
    "/v1/datasets": http_datasets,
    "/v1/queries": http_receipts,
    "subscriptions": subscriptions,
    "refreshes": refreshes,
    "MCP": mcp,
}
PATHS: dict[str, Callable[[Observer], None]] = {
    "hot shards": reads("hot", route="hot", reuse="scan"),
    "cold shards": reads("cold", route="cold"),
    "spread queries": reads("spread", executors=2),
    "partial aggregates": partial_aggregates,
    "conditions that can fail": fallible,
    "PostgreSQL": dialect("postgres"),
    "MySQL": dialect("mysql"),
    "fallback engine": fallback,
    "rollups": rollups,
    "result cache": cached,
    "shortcuts": shortcuts,
    "shard reads": shard_reads,
    "accel.datasets": datasets,
    "EXPLAIN": explain,
    "refusals": refusals,
    "lowered limits": lowered_limits,
    "SUMMARIZE": summarize,
    "Flight SQL's metadata": schemas,
    "AS OF": as_of,
    "pins of hidden datasets": hidden_pins,
    **{f"{protocol} catalog": catalog(protocol) for protocol in PROTOCOLS},
    **HTTP_PATHS,
}


def assert_nothing_found(pair: Pair, probe: Callable[[Observer], None]) -> None:
    differences, mistakes = findings(pair, probe)
    assert not differences, "\n".join(differences)
    assert not mistakes, "\n".join(mistakes)


SLOW_PATHS = (
    "PostgreSQL",
    "MySQL",
    "postgres catalog",
    "mysql catalog",
    "pins of hidden datasets",
    "subscriptions",
    "refreshes",
    "MCP",
)
"""The paths that take longest. `test_enforcement.py` checks their common cases in every run."""


@pytest.mark.parametrize(
    "path", [pytest.param(path, marks=[pytest.mark.slow] * (path in SLOW_PATHS)) for path in PATHS]
)
def test_hidden_data_makes_no_difference(pair: Pair, path: str) -> None:
    assert_nothing_found(pair, PATHS[path])


# The comparison detects a missing guard

Sabotage = Callable[[pytest.MonkeyPatch], None]


def without_policy(is_affected: Callable[[Query], object]) -> Sabotage:
    """Return a change that lets the queries of one path pass the stage without a rewrite."""
    authorize = AuthorizationStage.authorize

    def leaky(stage: AuthorizationStage, query: Query, *more: Any) -> Query:
        if not is_affected(query):
            return authorize(stage, query, *more)
        return structs.replace(query, authorization=Authorization(statement=query.sql, tables=()))

    return setting(AuthorizationStage, "authorize", leaky)


def setting(owner: object, name: str, value: object) -> Sabotage:
    return lambda patch: patch.setattr(owner, name, value)


def without_durations(receipt: Receipt) -> Receipt:
    """Return an unredacted receipt, without the fields that differ between any two queries."""
    durations = ("plan_ms", "queue_ms", "run_ms", "engine_ms", "executor_queue_ms", "cpu_ms")
    return structs.replace(receipt, **dict.fromkeys((*durations, "saved_cpu_ms"), 0.0), executor="")


def keyed_by_original_text(query: Query) -> keys.Statement:
    return keys.statement_of(
        structs.replace(query, sql=query.text or query.sql, authorization=None)
    )


UNFILTERED = setting(AuthorizationStage, "visible", lambda _self, _user, table, *_: table)
UNREDACTED = setting(Receipt, "redacted", without_durations)
SABOTAGES: list[tuple[str, Sabotage]] = [
    ("hot shards", without_policy(lambda query: "FROM hot" in query.sql)),
    ("cold shards", without_policy(lambda query: "FROM cold" in query.sql)),
    ("spread queries", without_policy(lambda query: "FROM spread" in query.sql)),
    ("fallback engine", without_policy(lambda query: "FROM remote" in query.sql)),
    ("rollups", without_policy(lambda query: "FROM hot GROUP BY" in query.sql)),
    ("PostgreSQL", without_policy(lambda query: query.dialect != "duckdb")),
    ("MySQL", without_policy(lambda query: query.dialect == "mysql")),
    ("SUMMARIZE", without_policy(lambda query: "SUMMARIZE hot" in query.sql)),
    ("AS OF", without_policy(lambda query: query.options.pins)),
    ("shard reads", without_policy(lambda query: query.options.shard)),
    ("shard reads", without_policy(lambda query: not query.text and not query.options.shard)),
    ("conditions that can fail", setting(Conditions, "are_all_leakproof", lambda _: True)),
    ("result cache", setting(lookup, "statement_of", keyed_by_original_text)),
    ("result cache", UNREDACTED),
    ("shortcuts", setting(Shortcuts, "_digest_of", lambda self, _: self._protocol.encode())),
    ("EXPLAIN", setting(Query, "is_protected", False)),
    ("refusals", setting(record, "redact", lambda *_, **__: None)),
    ("lowered limits", setting(authorization, "_PROBING_LIMITS", ())),
    ("pins of hidden datasets", setting(AuthorizationStage, "own_pins", lambda *given: given[-1])),
    ("Flight SQL's metadata", setting(relations, "without_enums", lambda kind: kind)),
    ("Flight SQL's metadata", UNFILTERED),
    ("accel.datasets", UNFILTERED),
    *((f"{protocol} catalog", UNFILTERED) for protocol in PROTOCOLS),
    ("/v1/query", setting(Shortcuts, "_digest_of", lambda self, _: self._protocol.encode())),
    *((path, UNREDACTED) for path in ("/v1/query", "/v1/queries", "subscriptions", "MCP")),
    ("/v1/datasets", UNFILTERED),
    ("refreshes", setting(Query, "is_protected", False)),
]  # fmt: skip


def discard_rewrites(pair: Pair) -> None:
    """Change a role, which invalidates cached schemas, rewrites and shortcuts."""
    for site in pair.sites:
        site.role("unused", Grant(table="customers", where=f"name = '{uuid.uuid4()}'"))


@pytest.mark.slow
@pytest.mark.parametrize(("path", "sabotage"), SABOTAGES, ids=[path for path, _ in SABOTAGES])
def test_comparison_fails_without_a_guard(pair: Pair, path: str, sabotage: Sabotage) -> None:
    try:
        with pytest.MonkeyPatch.context() as patch:
            sabotage(patch)
            discard_rewrites(pair)
            differences, _ = findings(pair, PATHS[path])
    finally:
        discard_rewrites(pair)
    assert differences


# Larger samples


@pytest.mark.parametrize("seed", divided([10, 20], quick=0, slow=0))
def test_hidden_data_makes_no_difference_in_other_pairs(
    seed: int, tmp_path: Path, server: PostgresServer
) -> None:
    with pair_of(seed, tmp_path, server) as made:
        for probe in PATHS.values():
            assert_nothing_found(made, probe)


def serve_random_tables(
    site: AccessSite, database: duckdb.DuckDBPyConnection, side: int, rollups: Sequence[str]
) -> None:
    """Serve the tables of the world `w`, mixed with hidden rows from the worlds `h0` and `h1`."""
    for name in ("fact", "more", "dim", "none"):
        hidden = f"SELECT *, {side + 2} AS owner FROM h{side}_{name}"
        if name == "none" and side:
            hidden = "SELECT id, k, s, d, NULL FROM h1_more"
        rows = database.sql(
            f"FROM (SELECT *, 1 AS owner FROM w_{name} UNION ALL {hidden}) ORDER BY k, owner"
        ).to_arrow_table()
        if "s" in rows.column_names and name != "fact":  # The mask hides the suffix.
            masked = database.sql(f"SELECT s || '#{side}' FROM rows").to_arrow_table().column(0)
            rows = rows.set_column(rows.column_names.index("s"), "s", masked)
        settings: dict[str, Any] = {
            "fact": {
                "spread": Spread.SPREAD,
                "rollups": tuple(
                    parse_rollup(one.replace(": ", ": owner, ", 1)) for one in rollups
                ),
            },
            "more": {"cold": ColdPolicy.ALLOW, "hot_shards": 1},
        }.get(name, {"spread": Spread.EVERYWHERE})
        site.serve(
            f"w_{name}", split(rows, 2 + side if name in {"fact", "more"} else 1), **settings
        )
    site.switch()
    mask = (Mask(column="s", expression="split_part(s, '#', 1)"),)
    grants = (
        Grant(
            table=f"w_{name}",
            columns=tuple(database.sql(f"FROM w_{name}").columns),
            where="owner = claim('owner')",
            masks=mask if name in {"more", "none"} else (),
        )
        for name in ("fact", "more", "dim", "none")
    )
    site.role("owner", *grants)
    site.user("ann", "owner", owner="1")


@pytest.mark.slow
def test_random_queries_see_only_visible_data(tmp_path: Path) -> None:
    seed, count = 3, sample_size(120)
    with ExitStack() as stack:
        database = stack.enter_context(duckdb.connect(config={"threads": 1}))
        world = make_world(database, "w", seed)
        sites = [stack.enter_context(access_site(tmp_path / str(side))) for side in (0, 1)]
        for side, site in enumerate(sites):
            make_world(database, f"h{side}", seed + 100 + side)
            serve_random_tables(site, database, side, world.rollups[:1])
        as_loaded(database, world)
        problems, reuses = [], []
        for number in range(count):
            query = QueryWriter(SeededChoices(f"{seed}/{number}"), world).query().in_world(world)
            outcomes: list[object] = []
            for site in sites:
                try:
                    table = site.table("ann", query.sql)
                except AccelError as error:
                    outcomes.append((error.code, str(error).replace(error.query_id, "")))
                    continue
                outcomes.append(schema_text(table.schema))
                reuses.append(site.receipt()["reuse"])
                expected = plain_result(database, query.oracle)
                if found := difference(expected, to_result(table), query.order):
                    problems.append(f"{query.sql}\n  {found}")
            if outcomes[0] != outcomes[1]:
                problems.append(f"{query.sql}\n  {outcomes}")
        assert not problems, "\n".join(problems)
        assert len(reuses) > 1.8 * count
        assert "rollup" in reuses
