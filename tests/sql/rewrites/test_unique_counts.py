"""A distinct count of a unique key is a plain count, and gives DuckDB's result."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import replace

import pytest
from planner_spread_world import ACME
from planning_gateway import TABLES, PlanningGateway, planning_gateway
from query_results import difference, result_of

from accel_dask.model.access.roles import Grant, Mask, Role, TenantAccess
from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.sql.cache import CacheBudget, StatementCache

ROLLUPS = {"sales": ["daily: sold, region, product; count(*), count(id)"]}
ORDERS = """SELECT i AS id, i // 20 AS part, nullif(i % 9, 8)::INTEGER AS product,
    CASE WHEN i % 4 > 0 AND i < 40 THEN i END AS sparse, i % 20 AS per_shard, i // 2 AS pairs,
    i - i // 20 AS touching, printf('n%03d', i) AS name FROM range(60) t(i)"""
"""Only `id`, `sparse` and `name` are unique. `touching` repeats one value in the next shard."""
TAGS = """SELECT (i % 5)::INTEGER AS product, i::INTEGER AS tag, ['1', '01', '001'][i % 3 + 1]
    || repeat(' ', i // 3) AS code FROM range(12) t(i)"""
DAYS = """SELECT DATE '2024-01-01' + i::INTEGER AS "current_date" FROM range(3) t(i)"""
GRANTS = {
    "clerk": Grant(table="sales", where="region = 'east'"),
    "masked": Grant(table="sales", masks=(Mask(column="id", expression="id // 2"),)),
}


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    roles = [Role(tenant=ACME, name=name, grants=(grant,)) for name, grant in GRANTS.items()]
    tables = TABLES | {"orders": (ORDERS, "part"), "tags": (TAGS, "0"), "days": (DAYS, "0")}
    access, replicated = TenantAccess.of(roles, []), {"products", "tags", "days"}
    with planning_gateway(
        request.param, ROLLUPS, access, tables=tables, replicated=replicated
    ) as found:
        yield found


def is_plain(plan: QueryPlan) -> bool:
    return any("needs no DISTINCT" in reason for reason in plan.reasons)


def checked(gateway: PlanningGateway, sql: str) -> QueryPlan:
    plan = gateway.plan(sql)
    expected, found = gateway.world.plain.sql(sql), gateway.world.relation(plan)
    assert found.columns == expected.columns, sql
    assert not difference(result_of(expected), result_of(found)), sql
    return plan


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "source",
    [
        "sales s",
        "(SELECT * FROM sales) s",
        "sales s LEFT JOIN products p ON s.product = p.product",
        "sales s JOIN products USING (product)",
    ],
)
def test_count_of_a_key_reads_a_rollup(gateway: PlanningGateway, dialect: str, source: str) -> None:
    counts = "count(DISTINCT s.id) AS n, count(DISTINCT CASE WHEN s.product = 1 THEN s.id END) AS m"
    sql = f"SELECT {counts} FROM {source} WHERE sold >= '2024-04-01' AND s.product IN (1, 2)"
    plan = gateway.plan(sql, dialect)
    assert (plan.datasets[-1].rollup, plan.datasets[-1].shards) == ("daily", 1)
    assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()


@pytest.mark.parametrize(
    ("argument", "is_unique"),
    [
        *[(one, True) for one in ("id", "sparse", "name", "(o.id)")],
        ("CASE WHEN product = 1 THEN id WHEN product = 2 THEN NULL ELSE id END", True),
        ("CASE WHEN product = 1 THEN id ELSE NULL::FLOAT END", False),
        *[(one, False) for one in ("per_shard", "pairs", "touching", "id // 2", "o")],
        ("id.sign()", False),
        ("CASE WHEN product = 1 THEN id ELSE 0 END", False),
        ("CASE WHEN product = 1 THEN id ELSE sparse END", False),
    ],
)
def test_only_a_unique_column_counts(
    gateway: PlanningGateway, argument: str, is_unique: bool
) -> None:
    for sql in (
        "SELECT count(DISTINCT {0}), count(DISTINCT pairs) FROM orders o",
        "SELECT product, count(DISTINCT {0}) FILTER (id > 3) FROM orders o GROUP BY ROLLUP (1)",
        "SELECT DISTINCT {1} FROM orders o GROUP BY part ORDER BY {1}",
    ):
        plan = checked(gateway, sql.format(argument, f"count(DISTINCT {argument})"))
        assert is_plain(plan) == is_unique


def test_join_that_can_repeat_rows_keeps_distinct(gateway: PlanningGateway) -> None:
    unique = [
        "products x ON o.product = x.product",
        "products x ON x.product = o.id % 7 AND x.category <> 'toys'",
        "products x USING (product)",
        "tags x ON x.product < 4 AND (x.tag) = o.product",
    ]
    repeating = [
        "tags x ON o.product = x.product",
        "tags x USING (product)",
        "tags x ON x.code = o.product",
        "tags x ON x.tag = x.tag + o.product - 1",
        "tags x ON o.id = x.product",
        "tags x ON x.tag >= o.product",
        "orders x ON x.sparse IS NOT DISTINCT FROM o.product",
        "tags x ON x.tag = o.product OR x.tag = 1",
        "tags x ON x.tag // 2 = o.product",
        "tags x ON tag.sign() = o.product",
        "tags x ON x.tag = x.tag.abs()::INTEGER",
        "tags x ON x.tag = [tag].list_max()::INTEGER",
        "days x ON x.current_date = current_date::DATE",
        "(SELECT product AS tag FROM tags) x ON x.tag = o.product",
        "products x ON o.product = x.product JOIN tags y ON y.product = x.product",
    ]
    for kind, join in itertools.product(["", "LEFT", "RIGHT", "FULL"], unique + repeating):
        sql = f"SELECT count(DISTINCT o.id) FROM orders o {kind} JOIN {join}"
        assert is_plain(checked(gateway, sql)) == (join in unique and kind in {"", "LEFT"}), sql


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(DISTINCT id) FROM orders, tags",
        "SELECT count(DISTINCT id) FROM orders NATURAL JOIN tags",
        "SELECT count(DISTINCT id) FROM orders, unnest([1, 2])",
        "SELECT count(DISTINCT p.product) FROM orders JOIN products p USING (product)",
        "SELECT count(DISTINCT id) FROM (FROM orders UNION ALL FROM orders)",
        "SELECT count(DISTINCT id) FROM (SELECT id, unnest([1, 2]) FROM orders)",
        "SELECT count(DISTINCT id) FROM orders t(a, b, c, d, id)",
        "SELECT count(DISTINCT tag) FROM tags UNPIVOT (v FOR k IN (product, tag)) u(c, k, tag)",
        "SELECT (SELECT count(DISTINCT tag) + sum(p.product) FROM products p) FROM tags",
        "SELECT unnest([1, 1]), count(DISTINCT tag) FROM tags GROUP BY 1",
        pytest.param(f"SELECT {'count(DISTINCT id), ' * 65} FROM orders", id="too many counts"),
    ],
)
def test_other_sources_keep_distinct(gateway: PlanningGateway, sql: str) -> None:
    assert not is_plain(gateway.plan(sql))


@pytest.mark.parametrize("key", ["count(DISTINCT id)", "1"])
def test_union_can_be_sorted_by_the_count(gateway: PlanningGateway, key: str) -> None:
    sql = f"SELECT count(DISTINCT id) FROM orders UNION SELECT 1 ORDER BY {key}"
    assert is_plain(checked(gateway, sql)) == (key == "1")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT to_json(struct_pack(count(DISTINCT tag))) AS j FROM tags",
        "SELECT count(distinct tag) + max(tag.abs()) FROM tags",
        "SELECT to_json(t) AS j FROM (SELECT count(DISTINCT tag) + max(tag.abs()) FROM tags) t",
    ],
)
def test_count_in_an_unpredictable_name_keeps_distinct(gateway: PlanningGateway, sql: str) -> None:
    assert not is_plain(checked(gateway, sql))


def test_semi_join_repeats_no_rows(gateway: PlanningGateway) -> None:
    sql = "SELECT count(DISTINCT id) FROM orders SEMI JOIN tags USING (product)"
    assert is_plain(checked(gateway, sql))


@pytest.mark.parametrize(("role", "count"), [("clerk", 4034), ("masked", 6050)])
def test_restricted_user_counts_the_visible_keys(
    gateway: PlanningGateway, role: str, count: int
) -> None:
    user = Principal(user="ann", tenant=ACME, roles=(role,))
    plan = gateway.plan("SELECT count(DISTINCT id) FROM sales", user=user)
    assert gateway.world.relation(plan).fetchall() == [(count,)]
    assert is_plain(plan) == (role == "clerk")


def test_one_compilation_follows_the_statistics(gateway: PlanningGateway) -> None:
    sql, context = "SELECT count(DISTINCT id) FROM sales", gateway.world.context
    cache, sales = StatementCache(CacheBudget(100, 2**24)), DatasetId(ACME, "sales")
    *shards, last = (route := context.routing.datasets[sales]).shards
    unmeasured = replace(last, stats=tuple(replace(one, is_unique=False) for one in last.stats))
    routes = {**context.routing.datasets, sales: replace(route, shards=(*shards, unmeasured))}
    later = replace(context, routing=RoutingTable(2, routes, {}, {}, b"key", routes))
    contexts = context, later, context, replace(context, use_rollups=False)
    assert [is_plain(plan_query(sql, one, cache)) for one in contexts] == [True, False, True, False]


def test_automatic_rollup_needs_only_a_count(gateway: PlanningGateway) -> None:
    sql = "SELECT region, count(DISTINCT id) FROM sales GROUP BY 1"
    (found,) = requirements_of(sql, gateway.world.context)
    assert found == requirements_of(sql.replace("DISTINCT", ""), gateway.world.context)[0]
