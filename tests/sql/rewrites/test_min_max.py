"""A condition on a column's minimum or maximum prunes shards, and gives DuckDB's result."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import ACME
from planning_gateway import TABLES, PlanningGateway, planning_gateway
from query_results import difference, result_of

from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import CacheBudget, StatementCache
from flightsql_gateway.pipeline.result_cache.keys import version_of

ROLLUPS = {"requests": ["hourly: date_trunc('hour', started), service; count(*)"]}
POLICY = Grant(table="sales", where="id < 5000")
GAPS = """SELECT i // 2 AS part, [NULL, NULL, -120, NULL, 100, 7][i + 1]::TINYINT AS small,
    NULL::DATE AS never FROM range(6) t(i)"""
LAST = "(SELECT max(sold) FROM sales)"
COUNT = "SELECT count(*) AS n FROM "


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    access = TenantAccess.of([Role(tenant=ACME, name="early", grants=(POLICY,))], [])
    tables = TABLES | {"gaps": (GAPS, "part")}
    with planning_gateway(request.param, ROLLUPS, access, tables=tables) as found:
        yield found


def checked(gateway: PlanningGateway, sql: str) -> QueryPlan:
    plan = gateway.plan(sql)
    expected, found = gateway.world.plain.sql(sql), gateway.world.relation(plan)
    assert found.columns == expected.columns
    assert not difference(result_of(expected), result_of(found))
    return plan


def uses_statistics(plan: QueryPlan) -> bool:
    return any("from statistics" in reason for reason in plan.reasons)


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "source",
    [
        f"sales WHERE sold = {LAST}",
        f"sales WHERE sold IN {LAST}",
        f"sales WHERE sold > {LAST} - INTERVAL '7' DAY",
        f"sales WHERE sold BETWEEN {LAST} - INTERVAL '7' DAY AND {LAST}",
        "sales WHERE sold <= (SELECT min(s.sold) + INTERVAL '7' DAY FROM sales s)",
        "sales WHERE id > (SELECT max(id) FROM sales) - 100",
        "sales, (SELECT max(sold) AS newest FROM sales) m WHERE sold = m.newest",
        "sales JOIN (SELECT max(sold) AS newest FROM sales) m ON sold = m.newest",
        "sales, (SELECT max(sold) AS d FROM sales HAVING (COUNT(1) > 0)) m WHERE sold = m.d",
        "sales WHERE sold = (SELECT max(sold) FROM sales HAVING count(*) > 0)",
        "requests WHERE started > (SELECT max(started) FROM requests) - INTERVAL '5' HOUR",
        "requests WHERE CAST(started AS DATE) = (SELECT max(CAST(started AS DATE)) FROM requests)",
        "requests WHERE started >= (SELECT CAST(max(started) AS DATE) FROM requests)",
    ],
)
def test_each_dialect_reads_one_shard(gateway: PlanningGateway, dialect: str, source: str) -> None:
    plan = gateway.plan(COUNT + source, dialect)
    expected = gateway.world.plain.sql(COUNT + source).fetchall()
    assert gateway.world.relation(plan).fetchall() == expected
    (used,) = plan.datasets
    assert (used.shards, used.rollup) == (1, "hourly" * source.startswith("requests"))


@pytest.mark.parametrize(
    "sql",
    [
        f"{COUNT}sales WHERE sold >= date_trunc('month', {LAST})",
        f"{COUNT}sales WHERE sold >= (FROM sales SELECT max(date_trunc('month', (sold))))",
        f"SELECT count(*), {LAST} AS newest FROM sales WHERE sold = {LAST}",
        "SELECT * FROM sales, (SELECT max(sold) AS d, min(id) FROM sales) m WHERE sold = d",
        f"WITH m(d) AS {LAST} {COUNT}sales WHERE sold > (SELECT d FROM m) - 3",
        f"WITH m(d) AS {LAST} SELECT d, count(*) FROM m, sales WHERE sold > d - 3 GROUP BY d",
        f"{COUNT}sales WHERE sold = (SELECT max(id) FROM sales s(sold, id))",
        "FROM gaps WHERE small = (SELECT min(small) FROM gaps)",
        "FROM gaps WHERE small = (SELECT max(small) FROM gaps)",
    ],
)
def test_other_forms_read_one_shard(gateway: PlanningGateway, sql: str) -> None:
    assert checked(gateway, sql).datasets[0].shards == 1


def test_integer_keeps_its_type(gateway: PlanningGateway) -> None:
    """A literal would take the type TINYINT, and the product would overflow."""
    sql = "FROM gaps WHERE small * (SELECT max(part) FROM gaps) > 150"
    assert uses_statistics(checked(gateway, sql))


@pytest.mark.parametrize(
    "source",
    [
        "sales WHERE sold = (SELECT max(sold) FROM sales WHERE id < 500)",
        "sales WHERE sold = (SELECT max(sold) FILTER (WHERE id < 500) FROM sales)",
        "sales WHERE sold = (SELECT max(sold) FROM sales HAVING count(*) < 5)",
        "sales WHERE sold = (SELECT max(sold) FROM sales HAVING count(*) > 99999)",
        "gaps WHERE small = (SELECT max(small) FROM gaps HAVING count(never) > 0)",
        "sales WHERE sold = (SELECT max(sold) FROM sales LIMIT 0)",
        "sales WHERE sold = (SELECT max(sold) FROM sales JOIN gaps ON id = small)",
        "sales WHERE id = (SELECT max(id) - count(*) + 5 FROM sales)",
        "sales WHERE id = (SELECT max(day(sold)) FROM sales)",
        "sales WHERE id = (SELECT max(-id) FROM sales)",
        "sales WHERE product = (SELECT max(product) FROM products)",
        "gaps WHERE small = (SELECT max(small) FROM gaps TABLESAMPLE 0 ROWS)",
        "gaps g WHERE small = (SELECT max(small) - g.part + 2 FROM gaps)",
        "gaps g WHERE small IN (SELECT max(small) FROM gaps GROUP BY part)",
        "gaps LEFT JOIN (SELECT max(small) AS m FROM gaps) ON part = 1 WHERE small <= m",
        "gaps WHERE never IS NOT DISTINCT FROM (SELECT max(never) FROM gaps)",
    ],
)
def test_other_subqueries_run(gateway: PlanningGateway, source: str) -> None:
    assert not uses_statistics(checked(gateway, COUNT + source))


def test_having_is_checked_for_each_value(gateway: PlanningGateway) -> None:
    sql = COUNT + "sales WHERE sold = (SELECT max(sold) FROM sales HAVING count(1) > {})"
    plans = [checked(gateway, sql.format(limit)) for limit in (0, 99999, 0)]
    assert [*map(uses_statistics, plans)] == [True, False, True]


def test_expression_that_fails_for_the_actual_value_stays(gateway: PlanningGateway) -> None:
    plan = gateway.plan("FROM gaps WHERE small < (SELECT max(small) * 2 FROM gaps)")
    assert not uses_statistics(plan)
    with pytest.raises(duckdb.OutOfRangeException):
        gateway.world.relation(plan).fetchall()


def test_maximum_excludes_hidden_rows(gateway: PlanningGateway) -> None:
    user = Principal(user="ann", tenant=ACME, roles=("early",))
    plan = gateway.plan("SELECT id FROM sales WHERE id = (SELECT max(id) FROM sales)", user=user)
    assert gateway.world.relation(plan).fetchall() == [(4999,)]


def test_one_compilation_follows_the_statistics(gateway: PlanningGateway) -> None:
    context, cache = gateway.world.context, StatementCache(CacheBudget(100, 2**24))
    route = context.routing.datasets[DatasetId(ACME, "sales")]
    *others, last = route.shards

    def plan(name: str, **changes: object) -> QueryPlan:
        stats = (replace(one, **changes) if one.name == "sold" else one for one in last.stats)
        shard = replace(last, shard_id=name or last.shard_id, stats=tuple(stats))
        datasets = {route.dataset_id: replace(route, shards=(*others, shard))}
        routing = RoutingTable(1, datasets, {}, {}, b"", datasets)
        sql = f"SELECT min(id) FROM sales WHERE sold = {LAST} - 100"
        return plan_query(sql, replace(context, routing=routing), cache)

    before, after = plan(""), plan("f" * 32, upper="2024-05-01")
    assert before.statement is after.statement
    assert gateway.world.relation(before).fetchall() == [(2000,)]
    assert gateway.world.relation(after).fetchall() == [(2100,)]
    # Both plans read only January, but the result cache must tell them apart.
    assert version_of(before).content != version_of(after).content
    assert not uses_statistics(plan("", exact=False))
    assert not uses_statistics(plan("", upper=None))
    assert not uses_statistics(plan_query(before.sql, replace(context, use_rollups=False), cache))
