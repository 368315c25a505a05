"""Grants, policies, masks and views through a gateway, including the mistakes of other systems."""

from __future__ import annotations

import datetime as dt
import itertools
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import duckdb
import psycopg
import pyarrow as pa
import pytest
import sqlalchemy
from access_site import ADMIN, FAILURES, PROTOCOLS, AccessSite, access_site, token_of
from adbc_driver_flightsql import dbapi
from adbc_driver_manager import Error as AdbcError
from executor_builders import TENANT
from planning_gateway import request_of

from accel_dask.client import connect
from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    EpochRetired,
    PermissionDenied,
    SchemaChanged,
    StaleEpoch,
    UnknownTable,
    UnsupportedQuery,
)
from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from accel_dask.query_planner.rollup.suggestions import requirements_of
from flightsql_gateway.observability.workload import WorkloadSampler
from flightsql_gateway.pipeline.authorization import AuthorizationStage
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.requests.query import Query

ORDERS = """
SELECT i AS id, (i // 100)::INTEGER AS customer, ['EU', 'US', NULL][i % 3 + 1] AS region,
    if(i < 100, (i % 7)::VARCHAR, 'hidden') AS code, 'user' || i AS email, i AS amount,
    (i / 4)::DECIMAL(9, 2) AS price, DATE '2026-01-01' + (i % 4)::INTEGER AS day,
    day + INTERVAL (i % 24) HOUR AS ts, ts::TIMESTAMPTZ AS tz, i % 2 = 0 AS paid
FROM range(300) t(i)
"""
"""Each of three customers has 100 orders, in a shard of its own."""
ROLLUP = parse_rollup("r: customer, region, day; count(*), sum(amount)")
SALES = (
    "SELECT o.customer AS buyer, c.name AS buyer_name, o.region AS area, o.amount AS total "
    "FROM orders o JOIN customers c ON o.customer = c.customer"
)
NO_EMAIL = (Mask(column="email", expression="null"),)
NO_CACHE = {"x-accel-result-cache": "off"}
COUNT = "SELECT count(*) AS n FROM orders"
OF_CUSTOMER = Grant(table="orders", where="customer = claim('customer')")
OF_MEMBER = Grant(
    table="orders", where="customer IN (SELECT customer FROM members WHERE login = claim('login'))"
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    """Serve `orders`, whose epoch 1 lacks `email`, and `members`, in whose epoch 1 eve had more."""
    with duckdb.connect() as database:
        orders = database.execute("SET TimeZone = 'UTC'").sql(ORDERS).to_arrow_table()
    everywhere = {"spread": Spread.EVERYWHERE, "retain_epochs": 1}
    with access_site(tmp_path_factory.mktemp("site")) as site:
        names = pa.table({"customer": pa.array(range(4), pa.int32()), "name": list("abcd")})
        site.serve("customers", [names], **everywhere)
        for customers in ([0, 1, 2], [1]):
            members = pa.table({"login": ["eve"] * len(customers), "customer": customers})
            site.serve("members", [members], **everywhere)
        site.serve("orders", [orders.slice(50, 100).drop_columns("email")], retain_epochs=1)
        shards = [orders.slice(start, 100) for start in (0, 100, 200)]
        site.serve("orders", shards, retain_epochs=1, rollups=(ROLLUP,))
        site.switch()
        site.define_view("sales", SALES)
        site.define_view("renamed", "SELECT customer AS buyer, day AS d, amount AS a FROM orders")
        yield site


def on_orders(where: str | None = None, **fields: Any) -> Grant:
    return Grant(table="orders", where=where, **fields)


def shards_read(site: AccessSite) -> int:
    (shards,) = (one["shards"] for one in site.receipt()["datasets"] if one["dataset"] == "orders")
    return int(shards)


def adbc(site: AccessSite, user: str) -> Any:
    login = {"username": user, "password": token_of(user)}
    return dbapi.connect(site.url, db_kwargs=login, autocommit=True)


def test_session_time_zone_does_not_change_a_row_policy(site: AccessSite) -> None:
    user = site.grantee(on_orders("tz < '2026-01-02'"))
    sql = "SELECT count(*) AS n, min(hour(tz)) AS h FROM orders WHERE tz >= '2026-01-01 09:00'"
    table = site.table(user, sql, {"x-accel-time-zone": "Asia/Tokyo"})
    assert table.to_pylist() == [{"n": 75, "h": 1}]


def test_query_that_timed_out_is_not_checked_again(
    site: AccessSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check on empty tables needs a slot, so it could delay the error beyond the deadline."""
    monkeypatch.delattr(AuthorizationStage, "without_data")
    connection = site.connection(site.grantee(on_orders("id >= 0")))
    tables = ", ".join(f"orders {alias}" for alias in "abcde")
    sql = f"SELECT max(hash(a.id, b.id, c.id, d.id, e.id)) FROM {tables}"
    with pytest.raises(DeadlineExceeded):
        connection.query(sql, timeout_ms=200, headers={}, name="endless-query")


# Every protocol, kind of statement and kind of table reference

REFERENCES = (
    "SELECT count(*) FROM orders",
    "SELECT count(*) FROM acme.orders",
    "SELECT count(o.id) FROM orders AS o",
    "SELECT count(*) FROM (SELECT id FROM orders) AS s",
    "WITH c AS (SELECT id FROM orders) SELECT count(*) FROM c",
    "WITH orders AS (SELECT id FROM acme.orders) SELECT count(*) FROM orders",
    "SELECT (SELECT count(*) FROM orders)",
    "SELECT count(*) FROM customers c JOIN orders o ON o.customer = c.customer",
    "SELECT count(*) FROM orders a JOIN orders b ON a.id = b.id",
    "SELECT count(*) * 100 FROM customers WHERE customer IN (SELECT customer FROM orders)",
    (
        "SELECT count(*) * 100 FROM customers c "
        "WHERE EXISTS (SELECT 1 FROM orders o WHERE o.customer = c.customer)"
    ),
    "SELECT count(*) FROM (SELECT id FROM orders UNION SELECT id FROM orders) AS s",
    "SELECT count(*) FROM orders AS OF orders@2",
    "/* a comment */ SELECT count(*) FROM orders;",
)
DUCKDB_REFERENCES = (
    'FROM accel.acme."ORDERS" SELECT count(*)',
    "SELECT count FROM (SUMMARIZE orders) LIMIT 1",
    "SELECT sum(a + b) FROM (PIVOT orders ON paid IN (true AS a, false AS b) USING count(*))",
    "SELECT count(*) FROM (UNPIVOT orders ON amount)",
    "SELECT count(*) FROM orders USING SAMPLE 200 ROWS",
    "SELECT n FROM (VALUES (1)) v, LATERAL (SELECT count(*) AS n FROM orders)",
    "SELECT count(*) FROM (orders JOIN customers USING (customer))",
)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_policy_applies_to_every_kind_of_table_reference(site: AccessSite, protocol: str) -> None:
    user = site.grantee(OF_CUSTOMER, Grant(table="customers"), customer="1")
    statements = REFERENCES + (DUCKDB_REFERENCES if protocol == "flight" else ())
    counts = {sql: site.rows(user, sql, protocol) for sql in statements}
    assert counts == {sql: [(100,)] for sql in statements}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_table_without_a_grant_is_unknown_in_every_kind_of_statement(
    site: AccessSite, protocol: str
) -> None:
    user = site.grantee(Grant(table="customers"))
    statements = [*REFERENCES, f"EXPLAIN {COUNT}"]
    statements += {
        "flight": [*DUCKDB_REFERENCES, "DESCRIBE orders", "SUMMARIZE orders"],
        "postgres": ["TABLE orders", "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM orders"],
        "mysql": ["DESCRIBE orders", "SHOW CREATE TABLE orders"],
    }[protocol]
    for sql in statements:
        messages = []
        for name in ("orders", "orderz"):
            with pytest.raises(FAILURES) as raised:
                site.rows(user, sql.replace("orders", name).replace("ORDERS", name), protocol)
            query_id = site.receipt()["query_id"]
            messages.append(str(raised.value).replace(name, "").replace(query_id, ""))
        assert messages[0] == messages[1], sql


def test_policy_applies_to_prepared_statements(site: AccessSite) -> None:
    user = site.grantee(OF_CUSTOMER, customer="1")
    with adbc(site, user) as connection, connection.cursor() as cursor:
        cursor.execute(f"{COUNT} WHERE id >= ?", (150,))
        assert cursor.fetchall() == [(50,)]
    postgres = site.connection(user, "postgres")
    assert postgres.execute(f"{COUNT} WHERE id >= %s", (150,), prepare=True).fetchall() == [(50,)]


def test_policy_and_mask_apply_to_whole_rows_samples_and_series(site: AccessSite) -> None:
    user = site.grantee(on_orders("id < 7", masks=NO_EMAIL))
    for sql, expected in {
        "SELECT count(o.*) FROM (SELECT 1) one LEFT JOIN orders o ON true": 7,
        "SELECT count(*) FROM orders TABLESAMPLE BERNOULLI (100)": 7,
        "SELECT count(*) FROM generate_series(0, (SELECT max(id) FROM orders))": 7,
        "SELECT count(row_to_json(o) ->> 'email') FROM orders o": 0,
    }.items():
        assert site.rows(user, sql, "postgres") == [(expected,)], sql


@pytest.mark.parametrize(
    "condition",
    [
        "lower(json_object('EU', id)->region) = '3'",
        "id > 1 AND '3' = json_object('ab', id)->'a'||'b'",
        "coalesce(code->region, email) IS NULL",
        "email IS UNKNOWN AND region = 'EU' IS NOT UNKNOWN",
        "trim(BOTH FROM region, 'E') = 'U'",
        "'Ub' IN region || 'b' OR 'user' IN email || 'b'",
    ],
)
def test_policy_and_mask_apply_to_duckdb_operators(site: AccessSite, condition: str) -> None:
    policy = "id < 20 AND 'true' = json_object('paid', NOT paid)->'paid'"
    user = site.grantee(on_orders(policy, masks=NO_EMAIL))
    visible = f"SELECT * REPLACE (NULL::TEXT AS email) FROM ({ORDERS}) WHERE {policy}"
    sql = f"{COUNT} WHERE {condition}"
    with duckdb.connect() as oracle:
        oracle.execute(f"CREATE TABLE orders AS {visible}")
        assert site.rows(user, sql, "flight") == oracle.execute(sql).fetchall() != [(0,)]


# Caches and revocation


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_cached_plans_and_results_depend_on_policy_and_claims(
    site: AccessSite, protocol: str
) -> None:
    expected = {
        ADMIN: 299,
        site.grantee(OF_CUSTOMER, customer="0"): 99,
        site.user("twin_0", "twins", customer="0"): 99,
        site.user("twin_1", "twins", customer="1"): 199,
        site.grantee(on_orders("customer < claim('customer')"), customer="1"): 99,
        site.grantee(on_orders("id < 7")): 6,
    }
    site.role("twins", OF_CUSTOMER)
    for _ in range(3):
        for user, last in expected.items():
            assert site.rows(user, "SELECT max(id) FROM orders", protocol) == [(last,)]
    assert site.receipt()["reuse"] == "hit"


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_revoke_counts_at_once_for_cached_plans_results_and_shortcuts(
    site: AccessSite, protocol: str
) -> None:
    user = site.grantee(on_orders())
    for grant, count in ((on_orders(), 300), (on_orders("id < 9"), 9), (on_orders("id < 5"), 5)):
        site.role(f"{user}_0", grant)
        assert [site.rows(user, COUNT, protocol) for _ in range(4)] == [[(count,)]] * 4
        receipt = site.receipt()
        assert receipt["reuse"] == "hit"
        assert protocol == "flight" or receipt["plan_ms"] == 0, "no shortcut was used"
    site.role(f"{user}_0")
    with pytest.raises(FAILURES):
        site.rows(user, COUNT, protocol)
    assert site.receipt()["outcome"] == UnknownTable.code


def test_revoke_counts_at_once_for_prepared_statements(site: AccessSite) -> None:
    user, sql = site.grantee(on_orders()), "SELECT email FROM orders WHERE id = "
    postgres = site.connection(user, "postgres")
    with adbc(site, user) as connection, connection.cursor() as cursor:

        def over_flight() -> Any:
            cursor.execute(f"{sql}?", (7,))
            return cursor.fetchall()

        def over_postgres() -> Any:
            return postgres.execute(f"{sql}%s", (7,), prepare=True).fetchall()

        for grant, rows in (
            (on_orders(), [("user7",)]),
            (on_orders(masks=NO_EMAIL), [(None,)]),
            (on_orders("id > 7"), []),
        ):
            site.role(f"{user}_0", grant)
            assert [run() for run in (over_flight, over_postgres) * 3] == [rows] * 6
        site.role(f"{user}_0")
        with pytest.raises(AdbcError):
            over_flight()
        with pytest.raises(psycopg.errors.UndefinedTable):
            over_postgres()


def test_copy_applies_policies_and_masks(site: AccessSite) -> None:
    user = site.grantee(on_orders("id = 7", masks=NO_EMAIL))
    cursor = site.connection(user, "postgres").cursor()
    with cursor.copy("COPY orders (id, email) TO STDOUT") as copy:
        assert list(copy.rows()) == [("7", None)]
    roles = "SELECT rolname FROM pg_roles ORDER BY oid"
    assert site.rows(user, roles, "postgres") == [(TENANT,), (user,)]


@pytest.mark.parametrize("protocol", ["postgres", "mysql"])
def test_revoke_counts_at_once_in_an_open_transaction(site: AccessSite, protocol: str) -> None:
    user = site.grantee(on_orders())
    site.connection(user, protocol).cursor().execute("BEGIN")
    assert site.rows(user, COUNT, protocol) == [(300,)]
    site.role(f"{user}_0", on_orders("id < 9"))
    assert site.rows(user, COUNT, protocol) == [(9,)]
    site.role(f"{user}_0")
    with pytest.raises(FAILURES):
        site.rows(user, COUNT, protocol)
    assert site.receipt()["outcome"] == UnknownTable.code


# Statistics, rollups and errors


def test_no_result_from_statistics_or_rollups_includes_hidden_rows(site: AccessSite) -> None:
    user = site.grantee(on_orders("id BETWEEN 10 AND 19"))
    assert site.rows(user, "SELECT count(*), min(id), max(id) FROM orders") == [(10, 10, 19)]
    totals = "SELECT customer, sum(amount) FROM orders GROUP BY 1"
    site.rows(ADMIN, totals)
    assert site.receipt()["reuse"] == "rollup"
    assert site.rows(user, totals) == [(0, 145)]
    assert site.receipt()["reuse"] == "scan"
    masked = site.grantee(on_orders(masks=(Mask(column="amount", expression="1"),)))
    assert sorted(site.rows(masked, totals)) == [(0, 100), (1, 100), (2, 100)]


def test_customers_share_one_rollup(site: AccessSite) -> None:
    for customer, total in (("0", 4950), ("1", 14950)):
        user = site.grantee(OF_CUSTOMER, customer=customer)
        assert site.rows(user, "SELECT sum(amount) FROM orders", "flight", NO_CACHE) == [(total,)]
        assert [used["rollup"] for used in site.receipt()["datasets"]] == ["r"]


@pytest.mark.parametrize(
    ("grant", "columns"),
    [
        (Grant(table="orders"), set()),
        (Grant(table="orders", columns=("paid", "price")), set()),
        (Grant(table="orders", masks=NO_EMAIL), set()),
        (OF_CUSTOMER, {"customer"}),
        (OF_MEMBER, {"members[customer = customer]", "members[customer = customer].login"}),
        (Grant(table="priced", where="buyer = claim('customer')"), {"customer"}),
    ],
    ids=["full", "columns", "mask", "policy", "mapping", "view"],
)
def test_need_for_an_automatic_rollup_includes_the_column_of_the_policy(
    site: AccessSite, grant: Grant, columns: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site.define_view("priced", "SELECT customer AS buyer, paid, price FROM orders")
    plans: list[QueryPlan] = []
    monkeypatch.setattr(WorkloadSampler, "ran", lambda _self, plan, _cpu_ms: plans.append(plan))
    for customer in "01":
        user = site.grantee(grant, customer=customer, login=customer)
        sql = f"SELECT paid, sum(price) FROM {grant.table} GROUP BY paid"
        site.rows(user, sql, "flight", NO_CACHE)
    site.receipt()  # The gateway processes finished queries before it returns a receipt.
    context = PlanContext(tenant=TENANT, routing=site.app.routing.current())
    one, other = (
        found.requirement
        for plan in plans[-2:]
        for found in requirements_of(plan.sql, context)
        if found.dataset.name == "orders"
    )
    assert one == other
    assert {dimension.column for dimension in one.dimensions} == {"paid", *columns}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_no_error_depends_on_a_hidden_row(site: AccessSite, protocol: str) -> None:
    sql = f"{COUNT} WHERE CAST(code AS DECIMAL(5, 0)) = 6"
    if protocol == "mysql":  # MySQL's cast never fails, but REPEAT has a limit.
        sql = f"{COUNT} WHERE LENGTH(REPEAT('x', IF(code REGEXP '^[0-9]+$', code + 0, 9999))) = 6"
    with pytest.raises(FAILURES):
        site.rows(ADMIN, sql, protocol)
    assert site.rows(site.grantee(on_orders("id * 2 < 200")), sql, protocol) == [(14,)]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(
    ("sql", "hidden"),
    [
        ("SELECT emial FROM orders", "email"),
        ("SELECT o.emial FROM orders AS o", "email"),
        ("SELECT id FROM orders WHERE emial = 'a'", "email"),
        ("SELECT count(*) FROM orders GROUP BY emial", "email"),
        ("SELECT id FROM orders ORDER BY emial", "email"),
        ("SELECT * FROM membres", "members"),
    ],
)
def test_no_error_suggests_a_hidden_name(
    site: AccessSite, protocol: str, sql: str, hidden: str
) -> None:
    for where in (None, "id < 5"):
        with pytest.raises(FAILURES) as raised:
            site.rows(site.grantee(on_orders(where, columns=("id", "amount"))), sql, protocol)
        assert hidden not in str(raised.value)


def test_policy_stays_case_sensitive_over_mysql(site: AccessSite) -> None:
    user = site.grantee(on_orders("id < 5 OR code || 'a' = code || 'A'"))
    sql = f"{COUNT} WHERE CONCAT(code, 'a') = CONCAT(code, 'A')"
    assert site.rows(user, sql, "mysql") == [(5,)]


# The meaning of policies and masks


def test_policy_on_the_optional_side_leaves_an_outer_join_outer(site: AccessSite) -> None:
    user = site.grantee(OF_CUSTOMER, Grant(table="customers"), customer="1")
    for join in (
        "customers LEFT JOIN orders",
        "orders RIGHT JOIN customers",
        "orders FULL JOIN customers",
    ):
        sql = f"SELECT name, count(id) FROM {join} USING (customer) GROUP BY 1 ORDER BY 1"
        assert site.rows(user, sql) == [("a", 0), ("b", 100), ("c", 0), ("d", 0)]


def test_top_n_under_a_policy_has_all_its_rows(site: AccessSite) -> None:
    user = site.grantee(on_orders("id % 100 = 1"))
    assert site.rows(user, "SELECT id FROM orders ORDER BY id DESC LIMIT 3") == [
        (201,),
        (101,),
        (1,),
    ]
    assert len(site.rows(user, "SELECT id FROM orders LIMIT 3")) == 3


def test_value_is_clear_only_in_the_rows_of_the_role_that_does_not_mask_it(
    site: AccessSite,
) -> None:
    user = site.grantee(on_orders("id < 2"), on_orders(masks=NO_EMAIL))
    assert site.rows(user, "SELECT count(*), count(email), max(email) FROM orders") == [
        (300, 2, "user1")
    ]


@pytest.mark.parametrize(
    ("policies", "condition", "rows", "shards"),
    [
        (["customer = claim('customer')"], "true", 100, 1),
        (["customer = 0", "customer = 2"], "true", 200, 2),
        (["customer > 0 AND customer < 2"], "true", 100, 1),
        (["customer > 0"], "customer < 2", 100, 1),
        (["customer > 0"], "customer < 2 AND id % 2 = 0", 50, 1),
    ],
)
def test_policy_prunes_shards_like_any_filter(
    site: AccessSite, policies: list[str], condition: str, rows: int, shards: int
) -> None:
    user = site.grantee(*map(on_orders, policies), customer="1")
    assert (
        len(site.rows(user, f"SELECT id FROM orders WHERE {condition}", "flight", NO_CACHE)) == rows
    )
    assert shards_read(site) == shards


def test_row_policy_sees_unmasked_values(site: AccessSite) -> None:
    user = site.grantee(on_orders("email = 'user7'", masks=NO_EMAIL))
    assert site.rows(user, "SELECT id, email FROM orders") == [(7, None)]


def test_policy_that_is_null_hides_the_row(site: AccessSite) -> None:
    assert site.rows(site.grantee(on_orders("region <> 'EU'")), COUNT) == [(100,)]


def test_mask_holds_in_where_join_group_by_and_order_by(site: AccessSite) -> None:
    user = site.grantee(on_orders(masks=(Mask(column="amount", expression="-(amount // 100)"),)))
    expected = {
        f"{COUNT} WHERE amount = 7": [(0,)],
        f"{COUNT} WHERE amount = -2": [(100,)],
        f"{COUNT} a JOIN orders b ON a.amount = b.id": [(100,)],
        f"{COUNT} GROUP BY amount": [(100,)] * 3,
        "SELECT id FROM orders ORDER BY amount, id LIMIT 1": [(200,)],
    }
    assert {sql: site.rows(user, sql) for sql in expected} == expected


def test_missing_claim_gives_no_rows(site: AccessSite) -> None:
    for where in ("customer = claim('customer')", "claim('customer') IS NULL OR true"):
        assert site.rows(site.grantee(on_orders(where)), COUNT) == [(0,)]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_claims_are_bound_and_never_pasted(site: AccessSite, protocol: str) -> None:
    counts = {"user7": 1, "O'Neil": 0, "user7' OR 'a' = 'a": 0, "ends in \\": 0, "? $1 now()": 0}
    for value, count in counts.items():
        user = site.grantee(on_orders("email = claim('email')"), email=value)
        assert site.rows(user, COUNT, protocol) == [(count,)]


@pytest.mark.parametrize(
    "where", ["price = claim('c')", "id = (claim('c'))", "claim('c') = id + 0"]
)
def test_claim_is_not_rounded_to_another_customer(site: AccessSite, where: str) -> None:
    site.role("exact", on_orders(where))
    for value, count in {"42": 1, "41.999": 0, "042": 0}.items():
        assert site.rows(site.user("exact", "exact", c=value), COUNT) == [(count,)]


def test_grant_that_does_not_fit_the_columns_denies_access(site: AccessSite) -> None:
    with pytest.raises(PermissionDenied):
        site.rows(site.grantee(on_orders("dropped = 1"), on_orders("id < 5")), COUNT)
    user = site.grantee(on_orders("email = 'user77'"))
    assert site.rows(user, COUNT) == [(1,)]
    with pytest.raises(PermissionDenied):
        site.rows(user, f"{COUNT} AS OF orders@1")


def test_old_epochs_get_the_current_policy(site: AccessSite) -> None:
    user, sql = site.grantee(on_orders()), f"{COUNT} AS OF orders@1"
    assert site.rows(user, sql) == [(100,)]
    site.role(f"{user}_0", on_orders("customer = 1"))
    assert site.rows(user, sql) == [(50,)]


def test_mapping_dataset_cannot_be_pinned_to_an_old_epoch(site: AccessSite) -> None:
    header = {"x-accel-epochs": "members@1"}
    user = site.grantee(OF_MEMBER, login="eve")
    assert site.rows(user, COUNT, "flight", header) == [(100,)]
    with pytest.raises(UnknownTable):
        site.rows(user, f"{COUNT} AS OF members@1")
    reader = site.grantee(OF_MEMBER, Grant(table="members"), login="eve")
    assert site.rows(reader, "SELECT count(*) FROM members AS OF members@1") == [(3,)]
    with pytest.raises(EpochRetired):
        site.rows(reader, f"{COUNT} AS OF members@1")
    with pytest.raises(EpochRetired):
        site.rows(reader, COUNT, "flight", header)


# Views


def test_views_are_pruned_and_read_rollups(site: AccessSite) -> None:
    grants = (Grant(table=name, where="buyer = 1") for name in ("renamed", "sales"))
    for user, where in ((ADMIN, "WHERE buyer = 1"), (site.grantee(*grants), "")):
        for sql, rows in {
            f"SELECT d, sum(a) FROM renamed {where} GROUP BY d ORDER BY d LIMIT 1": [
                (dt.date(2026, 1, 1), 3700)
            ],
            f"SELECT buyer_name, sum(total) FROM sales {where} GROUP BY 1": [("b", 14950)],
        }.items():
            assert site.rows(user, sql, "flight", NO_CACHE) == rows
            assert (site.receipt()["reuse"], shards_read(site)) == ("rollup", 1), sql


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("kind", ["view", "policy"])
def test_clock_in_a_definition_is_read_for_each_statement(
    site: AccessSite, monkeypatch: pytest.MonkeyPatch, protocol: str, kind: str
) -> None:
    now = first = dt.datetime.fromisoformat("2026-01-01")
    monkeypatch.setattr(site.app.pipeline.translation, "now", lambda: now)
    condition, name = "day >= current_date", "orders" if kind == "policy" else "recent"
    site.define_view("recent", f"SELECT id FROM orders WHERE {condition}")
    user = site.grantee(Grant(table=name, where=condition if kind == "policy" else None))
    sql = f"SELECT count(id) FROM {name}"
    for day, count in ((1, 300), (4, 75), (5, 0)):
        now = first.replace(day=day)
        assert [site.rows(user, sql, protocol) for _ in range(3)] == [[(count,)]] * 3
        assert site.receipt()["reuse"] == "hit"
    assert shards_read(site) <= 1


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_statement_and_policy_read_the_clock_once(
    site: AccessSite, monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    readings = itertools.cycle(
        map(dt.datetime.fromisoformat, ["2026-01-01", "2026-01-02", "2026-01-03"])
    )
    monkeypatch.setattr(site.app.pipeline.translation, "now", lambda: next(readings))
    user = site.grantee(Grant(table="orders", where="day = current_date"))
    assert site.rows(user, f"{COUNT} WHERE day = current_date", protocol) == [(75,)]


def test_barrier_depends_on_the_value_of_a_computed_constant(
    site: AccessSite, barriers: list[str]
) -> None:
    user = site.grantee(OF_CUSTOMER, customer="1")
    for condition, values in {
        "day > make_date(2026, 2, {})": ("28", "30", "27"),
        "ts > now() - INTERVAL '{}'": ("7 days", "999999999 years", "8 weeks"),
        "ts > to_timestamp({})": ("1700000000", "99999999999999999", "1700000001"),
    }.items():
        for value in values:
            barriers.clear()
            with suppress(AccelError):
                site.rows(user, f"{COUNT} WHERE {condition.format(value)}", "flight")
            assert bool(barriers) == (value == values[1]), (condition, value)


@pytest.fixture(scope="module")
def viewer(site: AccessSite) -> str:
    return site.grantee(Grant(table="customers"), Grant(table="sales", where="buyer = 1"))


def test_flight_sql_lists_views(site: AccessSite, viewer: str) -> None:
    with adbc(site, viewer) as connection:
        assert connection.adbc_get_table_types() == ["table", "view"]
        (catalog,) = connection.adbc_get_objects(depth="tables").read_all().to_pylist()
    tables = catalog["catalog_db_schemas"][0]["db_schema_tables"]
    kinds = {table["table_name"]: table["table_type"] for table in tables}
    assert kinds == {"customers": "table", "sales": "view"}


def test_sqlalchemy_lists_views(site: AccessSite, viewer: str) -> None:
    url = f"accel://{viewer}:{token_of(viewer)}@{site.url.rpartition('/')[2]}/"
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    inspector = sqlalchemy.inspect(engine)
    assert (inspector.get_table_names(), inspector.get_view_names()) == (["customers"], ["sales"])
    assert inspector.has_table("sales")
    assert not inspector.has_table("orders")
    assert inspector.get_columns("sales")[0]["name"] == "buyer"


TABLE_TYPES = (
    "SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = 'acme' "
    "ORDER BY 1"
)
LISTINGS: dict[str, dict[str, list[tuple[Any, ...]]]] = {
    "flight": {
        "SHOW TABLES": [("customers",), ("sales",)],
        "SELECT view_name, sql LIKE '%orders%' FROM duckdb_views": [("sales", False)],
        "SELECT column_name, column_type FROM (DESCRIBE sales) LIMIT 1": [("buyer", "INTEGER")],
    },
    "postgres": {
        "SELECT relkind::text FROM pg_class WHERE oid = 'sales'::regclass": [("v",)],
        "SELECT viewname, definition FROM pg_views": [("sales", None)],
        "SELECT tablename FROM pg_tables WHERE schemaname = 'acme'": [("customers",)],
        "SELECT table_name, view_definition FROM information_schema.views": [("sales", None)],
    },
    "mysql": {
        "SHOW FULL TABLES": [("customers", "BASE TABLE"), ("sales", "VIEW")],
        "SELECT table_name, view_definition FROM information_schema.views": [("sales", "")],
    },
}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_catalog_lists_views_without_their_definitions(
    site: AccessSite, viewer: str, protocol: str
) -> None:
    expected = {TABLE_TYPES: [("customers", "BASE TABLE"), ("sales", "VIEW")], **LISTINGS[protocol]}
    assert {sql: site.rows(viewer, sql, protocol) for sql in expected} == expected
    for source in ("sales", "(SELECT 1 AS one FROM sales LIMIT 0) AS s"):
        with pytest.raises(FAILURES):
            site.rows(viewer, f"SELECT count(*) FROM information_schema.tables, {source}", protocol)
        assert site.receipt()["outcome"] == UnsupportedQuery.code


def test_notebook_client_reads_views_and_restricted_tables(site: AccessSite, viewer: str) -> None:
    customer = site.grantee(OF_CUSTOMER, customer="1")
    for user, name, rows in (
        (ADMIN, "sales", 300),
        (viewer, "sales", 100),
        (customer, "orders", 100),
    ):
        with connect(site.url, user=user, token=token_of(user)) as session:
            frame = session.table(name)
            assert len(frame.compute()) == rows
            with session.snapshot():
                assert len(session.table(name)) == rows
            assert session.last_query is not None
            assert session.last_query.line()
            with pytest.raises(PermissionDenied, match=r"dask\.delayed"):
                frame.to_dask_dataframe()


def test_snapshot_of_a_view_never_reads_a_newer_epoch(site: AccessSite) -> None:
    def publish(value: int) -> None:
        site.serve("counter", [pa.table({"n": [value]})], retain_epochs=1)
        site.switch()

    publish(1)
    site.define_view("current", "SELECT n FROM counter")
    user = site.grantee(Grant(table="current"))
    with (
        connect(site.url, user=ADMIN, token=token_of(ADMIN)) as full,
        connect(site.url, user=user, token=token_of(user)) as restricted,
    ):
        with full.snapshot(), restricted.snapshot() as epochs:
            assert list(epochs) == ["current"]
            assert restricted.table("current").n.min() == 1
            publish(2)
            assert full.table("current").n.max() == 1
            with pytest.raises(EpochRetired):
                restricted.table("current").n.max()
        with restricted.snapshot():
            assert restricted.table("current").n.max() == 2


def test_notebook_client_notices_that_a_view_has_changed(site: AccessSite) -> None:
    site.define_view("changing", "SELECT id AS x FROM orders")
    with connect(site.url, user=ADMIN, token=token_of(ADMIN)) as session:
        frame = session.table("changing")
        assert frame.x.max() == 299
        site.define_view("changing", "SELECT code AS x FROM orders")
        with pytest.raises(SchemaChanged):
            frame.x.max()


def test_column_added_after_authorization_is_not_read(
    site: AccessSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.serve("growing", [pa.table({"id": [1]})])
    site.switch()
    user, authorize = site.grantee(Grant(table="growing", columns=("id",))), Pipeline.authorize

    def publishing(pipeline: Pipeline, query: Query, is_cancelled: Any) -> Query:
        authorized = authorize(pipeline, query, is_cancelled)
        site.serve("growing", [pa.table({"id": [1], "added": ["hidden"]})])
        site.switch()
        return authorized

    monkeypatch.setattr(Pipeline, "authorize", publishing)
    with pytest.raises(StaleEpoch):
        site.table(user, "SELECT COLUMNS('id|added')::INTEGER FROM growing")


@pytest.mark.parametrize("dialect", ["postgres", "mysql"])
def test_type_that_changes_after_translation_is_a_retryable_error(
    site: AccessSite, dialect: str
) -> None:
    pipeline, table = site.app.pipeline, f"retyped_{dialect}"
    site.serve(table, [pa.table({"x": [7]})])
    site.switch()
    user = Principal(user=ADMIN, tenant=TENANT, roles=("admin",))
    request = request_of(f"SELECT x / 2 FROM {table}", dialect, user)
    query, _ = pipeline.translate(request, lambda: False)
    site.serve(table, [pa.table({"x": [7.0]})])
    site.switch()
    with pytest.raises(StaleEpoch, match=table):
        pipeline.run(query, lambda: False)
    pipeline.run(request, lambda: False).close()


def test_view_that_resembles_a_catalog_query_is_described_as_a_view(site: AccessSite) -> None:
    site.define_view(
        "lookalike",
        "SELECT id FROM (SELECT id, amount AS usage FROM orders) AS system "
        "WHERE id IS DISTINCT FROM system.usage",
    )
    user = site.grantee(Grant(table="lookalike"))
    assert site.connection(user).describe("FROM lookalike").names == ["id"]


def test_catalog_query_has_no_plan(site: AccessSite) -> None:
    with pytest.raises(UnsupportedQuery):
        site.connection(site.grantee()).action("accel.explain", {"sql": "SHOW TABLES"})


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_explain_of_a_catalog_query(site: AccessSite, protocol: str) -> None:
    user = site.grantee(Grant(table="orders"))
    sql = "SELECT table_name FROM information_schema.tables WHERE table_schema = 'acme'"
    with pytest.raises(Exception, match="has no query plan"):
        site.rows(user, f"EXPLAIN {sql}", protocol)
    assert ("Actual Rows: 1",) in site.rows(user, f"EXPLAIN ANALYZE {sql}", protocol)


# Dashboards need no barrier

COMMON = (
    "region = 'EU'", "region IN ('EU', 'US')", "region NOT IN ('EU')", "region <> 'EU'",
    "region IS NOT NULL", "region LIKE 'E%'", "region NOT LIKE '%U'", "lower(region) = 'eu'",
    "upper(region) LIKE upper('%e%')", "coalesce(region, 'none') = 'none'", "1 = 1",
    "(region IS NULL OR region IN ('EU'))", "length(code) > 1", "substring(email, 1, 4) = 'user'",
    "amount > 5", "amount BETWEEN 1 AND 10.5", "price >= 2.5", "price < 100", "amount > -1",
    "coalesce(amount, 0) > 5", "paid", "paid = true", "NOT paid", "paid IS NOT TRUE",
    "day = '2026-01-02'", "day >= DATE '2026-01-02'", "day BETWEEN '2026-01-01' AND '2026-01-03'",
    "ts >= '2026-01-01 10:00:00' AND ts < '2026-01-02 00:00:00.000000'",
    "ts >= TIMESTAMP '2026-01-01 10:00:00'", "tz >= '2026-01-01 10:00:00'",
    "CAST(ts AS DATE) = '2026-01-02'", "day <= current_date", "ts < now()", "tz < now()",
    "extract(year FROM day) = 2026", "extract(month FROM ts) IN (1, 2)",
    "CASE WHEN region = 'EU' THEN 'in' ELSE 'out' END = 'in'",
    "customer IN (SELECT customer FROM customers WHERE name = 'b')",
)  # fmt: skip
WITH_INTERVALS = (
    "day >= current_date - 7", "ts >= now() - INTERVAL '30 days'", "region ILIKE '%e%'",
    "tz >= now() - INTERVAL '1 hour'", "day >= date_trunc('month', current_date)",
    "date_trunc('day', ts) = '2026-01-02'",
    "tz BETWEEN '2026-01-01T00:00:00Z' AND '2026-01-02T00:00:00.5Z'",
    "ts >= date_trunc('week', now() - INTERVAL '1 week')", "ts::date >= '2026-01-02'::date",
    "day >= CAST(now() - INTERVAL '7 day' AS DATE)", "date_part('year', ts) = 2026",
    "region IS DISTINCT FROM 'EU'", "tz >= to_timestamp(1767225600)",
    "tz AT TIME ZONE 'Asia/Tokyo' >= '2026-01-02'",
)  # fmt: skip
DASHBOARD_FILTERS = {
    "flight": (
        *COMMON, *WITH_INTERVALS, "year(day) = 2026", "day > today() - INTERVAL 3 DAY",
        "contains(email, '7')", "date(ts) >= date('2026-01-02')",
    ),
    "postgres": (
        *COMMON, *WITH_INTERVALS, "region = ANY (ARRAY['EU', 'US'])",
        "day >= to_date('2026-01-02', 'YYYY-MM-DD')",
        "ts >= to_timestamp('2026-01-01 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')",
    ),
    "mysql": (
        *COMMON, "ts >= now() - INTERVAL 7 DAY", "day >= date_sub(curdate(), INTERVAL 1 MONTH)",
        "date(ts) = '2026-01-02'", "year(day) = 2026", "paid = 1", "region <=> 'EU'",
        "ts BETWEEN from_unixtime(1767225600) AND from_unixtime(1767325600)",
        "day >= str_to_date('2026-01-02', '%Y-%m-%d')", "ifnull(region, '') = ''",
    ),
}  # fmt: skip


@pytest.fixture
def barriers(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Collect the statements that get a barrier."""
    found, authorize = [], Pipeline.authorize

    def recording(pipeline: Pipeline, query: Query, is_cancelled: Any) -> Query:
        result = authorize(pipeline, query, is_cancelled)
        if result.authorization and result.authorization.has_barrier:
            found.append(query.sql)
        return result

    monkeypatch.setattr(Pipeline, "authorize", recording)
    return found


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_dashboard_filters_need_no_barrier(
    site: AccessSite, barriers: list[str], protocol: str
) -> None:
    user = site.grantee(OF_CUSTOMER, Grant(table="customers"), customer="1")
    conditions = DASHBOARD_FILTERS[protocol]
    for start in range(0, len(conditions), 10):
        site.rows(user, f"{COUNT} WHERE {' AND '.join(conditions[start : start + 10])}", protocol)
    assert not barriers, "\n".join(barriers)
    site.rows(user, f"{COUNT} WHERE id + 1 = 5", protocol)
    assert barriers


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_dashboard_statements_read_rollups(site: AccessSite, protocol: str) -> None:
    user = site.grantee(OF_CUSTOMER, Grant(table="customers"), customer="2")
    for sql in (
        (
            "SELECT region, sum(amount) AS s FROM orders WHERE day >= '2026-01-02' GROUP BY "
            "region ORDER BY s DESC LIMIT 5"
        ),
        (
            "SELECT day, count(*) AS n FROM orders WHERE region IN ('EU', 'US') AND day <= "
            "current_date GROUP BY day HAVING count(*) > 1"
        ),
        (
            "SELECT c.name, sum(o.amount) AS s FROM orders o JOIN customers c ON o.customer "
            "= c.customer WHERE c.name = 'c' GROUP BY c.name"
        ),
    ):
        site.rows(user, sql, protocol)
        assert site.receipt()["reuse"] in {"rollup", "hit"}, (sql, site.receipt()["not_reused"])


def test_dashboard_parameters_need_no_barrier(site: AccessSite, barriers: list[str]) -> None:
    user = site.grantee(OF_CUSTOMER, customer="1")
    moment = dt.datetime.fromisoformat("2026-01-02 03:00")
    parameters = {
        "region = ?": "EU", "region LIKE ?": "E%", "amount > ?": 5, "price > ?": 2.5,
        "paid = ?": True, "day >= ?": moment.date(), "ts >= ?": moment,
        "tz >= ?": moment.replace(tzinfo=dt.UTC),
    }  # fmt: skip
    with adbc(site, user) as connection, connection.cursor() as cursor:
        for condition, value in parameters.items():
            sql = f"{COUNT} WHERE {condition}"
            cursor.execute(sql, (value,))
            postgres = site.connection(user, "postgres").execute(sql.replace("?", "%s"), (value,))
            assert postgres.fetchall() == cursor.fetchall()
    assert not barriers, "\n".join(barriers)
