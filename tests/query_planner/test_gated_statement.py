"""The plan cache gives the fallback a gated statement, and applies the tenant's current quota."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
from dashboard_sql import STATEMENTS
from planner_spread_world import plain_database, spread_world
from sqlglot import exp

from accel_dask.errors import TextLimit
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.cache.plans import PlanCache
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.parse import parse

RECURSIVE = """WITH RECURSIVE r AS (SELECT x FROM flights WHERE x = 1 UNION ALL
    SELECT x + 1 FROM r WHERE x < 5) FROM r"""


@pytest.fixture(scope="module")
def context() -> Iterator[PlanContext]:
    with plain_database() as plain:
        world = spread_world(3, plain, hosts=1)
        yield world.context
        world.sharded.close()


def test_statement_equals_a_fresh_parse(context: PlanContext) -> None:
    for sql in (*STATEMENTS, RECURSIVE):
        found = PlanCache().statement(sql, context)
        expected = parse(QueryDraft(sql=sql), context).parsed
        assert (found.text, found.tree) == (expected.text, expected.tree)
        nodes = {id(node) for node in found.tree.walk()}
        assert all(id(table.node) in nodes for table in found.tables)
        ctes = filter(None, map(cte_of, found.tree.find_all(exp.Table)))
        assert all(id(cte) in nodes for cte in ctes)


def test_statement_is_parsed_once_and_keeps_its_own_values(
    context: PlanContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache, sql = PlanCache(), "SELECT x FROM flights WHERE x = {}"
    cache.plan(sql.format(11), context)
    monkeypatch.setattr(Parser, "parse", lambda *_: pytest.fail("parsed again"))
    statements = [cache.statement(sql.format(value), context) for value in (22, 33)]
    cache.plan(sql.format(44), context)
    assert [one.tree.sql() for one in statements] == [sql.format(22), sql.format(33)]


@pytest.mark.parametrize(
    ("setting", "sql"),
    [
        (
            "max_joins",
            "SELECT x FROM hops" + "".join(f" JOIN hops h{n} USING (x)" for n in range(17)),
        ),
        ("max_set_operations", "SELECT 1" + " UNION ALL SELECT 1" * 65),
    ],
    ids=["joins", "set_operations"],
)
def test_cached_statement_follows_the_quota(context: PlanContext, setting: str, sql: str) -> None:
    cache, limit = PlanCache(), getattr(Quota(), setting)
    raised = replace(context, quota=Quota(**{setting: limit + 1}))
    for _ in ("not cached", "cached"):
        for method in (cache.plan, cache.check, cache.statement):
            with pytest.raises(TextLimit, match=rf"{limit + 1}.*{limit}.*{setting}"):
                method(sql, context)
        cache.plan(sql, raised)
