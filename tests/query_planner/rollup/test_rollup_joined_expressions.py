"""A rollup can store a truncated time of a joined table, or an expression over its columns."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.rollup.conditions import storable_parameters
from accel_dask.query_planner.rollup.suggestions import bound_requirements

ORDERS = """
SELECT i AS id, 'c' || i % 2 AS channel,
    CASE WHEN i % 50 > 0 THEN TIMESTAMP '2024-03-27' + to_minutes(i * 13) END AS placed,
    timezone('UTC', placed) AS placed_at, DATE '2020-01-01' + i::INTEGER AS joined,
    CASE WHEN i = 7 THEN TIMESTAMPTZ '9999-12-31 23:30+00' ELSE placed_at END AS due_at,
    nullif(i % 400, 9) AS total, 'u' || i || ['@test.com', '@a.org', '@b.org'][i % 3 + 1] AS email
FROM range(1100) t(i)
"""
LINES = """
SELECT i // 4000 AS part, nullif(i // 10, 3) AS order_id, i % 7 AS items,
    TIMESTAMP '2024-03-28' + to_minutes(i) AS packed
FROM range(12000) t(i)
"""
"""Some lines have no order, and some orders have no time."""
SITE = {"tables": {"lines": (LINES, "part"), "orders": (ORDERS, "0")}, "replicated": {"orders"}}
CASES = [
    ("day", "channel", "placed >= '2024-03-28' AND placed < '2024-04-02'"),
    ("day", "channel", "placed >= '2024-03-28 10:30' AND placed < '2024-04-02 07:00'"),
    ("day", "channel", "placed < '2024-03-28 10:30' OR placed IS NULL"),
    ("day", "placed::date", "placed > '2024-03-28 09:00' AND packed < '2024-04-03 11:11'"),
    ("day", "placed >= '2024-03-30 12:00'", "true"),
    ("hour", "extract(hour FROM placed)", "placed BETWEEN '2024-03-29' AND '2024-04-01 00:10'"),
    ("hour", "(placed_at AT TIME ZONE 'Europe/Berlin')::date", "placed_at > '2024-03-28 05:05Z'"),
    ("hour", "(due_at AT TIME ZONE 'America/New_York')::date", "true"),
    ("quarter", "date_trunc('quarter', joined)::date", "true"),
    ("year", "extract(year FROM joined)", "packed >= '2024-03-29 08:00'"),
    ("", "joined - packed::date", "true"),
]


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, **SITE) as gateway:
        yield gateway


@pytest.mark.parametrize(
    ("dialect", "join", "hosts"), [("duckdb", "LEFT JOIN", 2), ("postgres", "JOIN", 1)]
)
@pytest.mark.parametrize(("grain", "key", "condition"), CASES)
def test_required_rollup_gives_the_result_of_a_scan(
    scanning: PlanningGateway,
    dialect: str,
    join: str,
    hosts: int,
    grain: str,
    key: str,
    condition: str,
) -> None:
    sql = (
        f"SELECT {key} AS k, count(*) AS n, sum(items) AS items FROM lines {join} orders "
        f"ON id = order_id WHERE {condition} GROUP BY 1 ORDER BY 1"
    )
    scan = scanning.plan(sql, dialect)
    routes = sorted(scan.routes, key=lambda route: route.dataset_id.name)
    (_, required, _), *_ = bound_requirements(scan.statement, routes, scan.filtered)
    assert max(one.grain for one in required.dimensions if "orders[" in one.column) == grain
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(hosts, {"lines": [rollup]}, **SITE) as gateway:
        plan = gateway.plan(sql, dialect)
        assert plan.datasets[0].rollup, list(plan.rollups)
        assert gateway.world.run(plan) == scanning.world.run(scan)


@pytest.mark.parametrize(
    ("items", "is_read"),
    [
        ("count(*), sum(items)", True),
        ("count(placed), count(DISTINCT placed::DATE)", True),
        ("max(placed)", False),
        ("sum(items * hour(placed))", False),
        ("arg_max(channel, placed)", False),
    ],
)
def test_rollup_is_read_only_if_days_suffice(items: str, is_read: bool) -> None:
    attributes = "date_trunc('day', orders[id = order_id].placed), orders[id = order_id].channel"
    with planning_gateway(1, {"lines": [f"r: {attributes}; sum(items)"]}, **SITE) as gateway:
        for sql, reads_rollup in (
            (f"SELECT {items} FROM lines JOIN orders ON id = order_id", is_read),
            ("SELECT sum(items) FROM lines", True),
        ):
            plan = gateway.plan(sql)
            assert bool(plan.datasets[0].rollup) == reads_rollup
            assert gateway.world.run(plan) == gateway.world.expected(sql)


@pytest.mark.parametrize(
    ("dialect", "join", "hosts"), [("duckdb", "LEFT JOIN", 2), ("postgres", "JOIN", 1)]
)
@pytest.mark.parametrize(
    ("key", "value", "condition"),
    [
        ("channel", "sum(items)", "coalesce(email, '') NOT LIKE '%@test.com'"),
        ("split_part(email, '@', 2)", "count(*)", "packed >= '2024-03-29 08:00'"),
        ("CASE WHEN total < 50 THEN 'small' ELSE 'large' END", "count(*)", "true"),
        ("channel", "sum(CASE WHEN total > 100 THEN items END)", "placed < '2024-03-30 01:00'"),
        ("channel", "count(*) FILTER (WHERE items * 50 > total)", "packed < '2024-04-01 01:00'"),
    ],
)
def test_required_rollup_stores_an_expression_of_an_attribute(
    dialect: str, join: str, hosts: int, key: str, value: str, condition: str
) -> None:
    sql = f"SELECT {key} AS k, {value} AS v FROM lines {join} orders ON id = order_id "
    sql += f"WHERE {condition} GROUP BY 1 ORDER BY 1"
    with planning_gateway(1, {}, counts_values=True, **SITE) as scanning:
        scan = scanning.plan(sql, dialect)
        routes = sorted(scan.routes, key=lambda route: route.dataset_id.name)
        constants = {n: scan.values[n] for n in storable_parameters(scan.statement, routes)}
        (_, required, _), *_ = bound_requirements(
            scan.statement, routes, scan.filtered, None, constants
        )
        expected = scanning.world.run(scan)
    assert not any(one.column.endswith(("email", "total")) for one in required.dimensions)
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(hosts, {"lines": [rollup]}, counts_values=True, **SITE) as gateway:
        plan = gateway.plan(sql, dialect)
        assert plan.datasets[0].rollup, list(plan.rollups)
        assert gateway.world.run(plan) == expected


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    ("value", "source"),
    [
        ("sum(items * total), max(placed)", "JOIN orders ON id = order_id"),
        ("max(packed::date - joined)", "LEFT JOIN orders ON id = order_id"),
        ("count(DISTINCT total)", "LEFT JOIN orders ON id = order_id AND channel = 'c1'"),
        ("count(DISTINCT email)", "JOIN orders ON order_id = id"),
        ("count(*)", "LEFT JOIN orders ON id = order_id AND placed IS NULL WHERE channel IS NULL"),
        ("count(*)", "JOIN orders ON total = items AND id = order_id"),
        ("count(*)", "WHERE order_id IN (SELECT id FROM orders WHERE placed IS NOT NULL)"),
        ("count(*)", "WHERE NOT EXISTS (SELECT 1 FROM orders WHERE id = order_id AND id > 90)"),
    ],
)
def test_required_rollup_has_no_row_for_each_order(dialect: str, value: str, source: str) -> None:
    sql = f"SELECT {value} FROM lines {source}"
    with planning_gateway(1, {}, counts_values=True, **SITE) as scanning:
        scan = scanning.plan(sql, dialect)
        routes = sorted(scan.routes, key=lambda route: route.dataset_id.name)
        constants = {n: scan.values[n] for n in storable_parameters(scan.statement, routes)}
        (_, required, _), *_ = bound_requirements(
            scan.statement, routes, scan.filtered, None, constants
        )
        expected = scanning.world.run(scan)
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(1, {"lines": [rollup]}, counts_values=True, **SITE) as gateway:
        plan = gateway.plan(sql, dialect)
        assert [one.dataset for one in plan.fragments[0].tokens] == ["lines"], rollup
        assert sum(rows for (rows,) in plan.routes[0].rollup_rows) < 30, rollup
        assert gateway.world.run(plan) == expected


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    "condition", ["day = packed::date", "packed::date >= day AND packed::date < day + 1"]
)
def test_join_on_a_part_of_a_key_remains(dialect: str, condition: str) -> None:
    """No rollup can store the attributes of `rates`, because each `part` has many rows."""
    rates = "SELECT i % 3 AS part, DATE '2024-03-01' + (i // 3)::INT AS day, i AS rate"
    tables = {"lines": (LINES, "part"), "rates": (f"{rates} FROM range(180) t(i)", "0")}
    site = {"tables": tables, "replicated": {"rates"}, "counts_values": True}
    sql = f"SELECT sum(items * rate) FROM lines l JOIN rates r ON r.part = l.part AND {condition}"
    with planning_gateway(1, {}, **site) as scanning:
        scan = scanning.plan(sql, dialect)
        routes = sorted(scan.routes, key=lambda route: route.dataset_id.name)
        (_, required, _), *_ = bound_requirements(scan.statement, routes, scan.filtered)
        expected = scanning.world.run(scan)
    assert {*map(str, required.dimensions)} == {"part", "date_trunc('day', packed)"}
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(1, {"lines": [rollup]}, **site) as gateway:
        plan = gateway.plan(sql, dialect)
        assert plan.datasets[0].rollup, list(plan.rollups)
        assert gateway.world.run(plan) == expected


@pytest.fixture(scope="module", params=[1, 2])
def by_store(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    measures = "sum(price), min(price), max(price), avg(quantity), sum(-quantity)"
    with planning_gateway(request.param, {"sales": [f"r: store, product; {measures}"]}) as gateway:
        yield gateway


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
@pytest.mark.parametrize(
    "rates",
    [
        "(VALUES (1, 2), (2, 3)) r(k, rate)",
        "(VALUES (1, 1.5), (2, 3)) r(k, rate)",
        "(VALUES (1, 1.125), (2, 30000000000)) r(k, rate)",
        "(VALUES (1, 0.5e0), (1, 2)) r(k, rate)",
        "(SELECT product AS k, count(*) AS rate FROM products GROUP BY 1) r",
        "(SELECT DISTINCT ON (category) product AS k, k / 2 AS rate FROM products ORDER BY k) r",
    ],
)
def test_aggregate_can_read_a_joined_subquery(
    by_store: PlanningGateway, join: str, rates: str
) -> None:
    items = "sum(price * Rate), sum(CASE WHEN rate > 1 THEN quantity END), avg(rate)"
    sql = f"SELECT store, {items} FROM sales {join} {rates} ON k = store"
    plan = by_store.plan(sql := f"{sql} GROUP BY 1 ORDER BY 1")
    assert any(one.rollup for one in plan.datasets), list(plan.rollups)
    assert by_store.world.run(plan) == by_store.world.expected(sql)


@pytest.mark.parametrize("item", ["-quantity", "-1", "NULL", "CASE WHEN store = 1 THEN 2 END"])
def test_later_branch_of_a_union_needs_no_alias(by_store: PlanningGateway, item: str) -> None:
    rows = f"SELECT store, quantity AS n FROM sales UNION ALL SELECT product, {item} FROM sales"
    plan = by_store.plan(sql := f"SELECT store, sum(n) FROM ({rows}) GROUP BY 1 ORDER BY 1")
    assert plan.datasets[0].rollup, list(plan.rollups)
    assert by_store.world.run(plan) == by_store.world.expected(sql)


@pytest.mark.parametrize(
    "nested",
    [
        "SELECT DATE '2024-01-02', -1 UNION ALL SELECT DATE '2024-03-12', 1",
        "SELECT DATE '2024-01-02' AS d, 1 AS n UNION BY NAME SELECT DATE '2024-03-12' AS d",
    ],
)
def test_every_branch_of_a_nested_union_counts(by_store: PlanningGateway, nested: str) -> None:
    days = f"SELECT DATE '2024-01-01' AS d, 1 AS n UNION ALL ({nested})"
    sql = f"SELECT count(*) FROM sales JOIN ({days}) x ON sold = d"
    assert by_store.world.run(by_store.plan(sql)) == by_store.world.expected(sql)
