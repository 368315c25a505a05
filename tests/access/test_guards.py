"""A condition that can fail sees only visible rows, and its statement still reads a rollup."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.model.access.roles import Grant, Role, SqlView, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner.pipeline import explain
from accel_dask.sql.functions.table import FUNCTIONS

TABLES = {
    "t": (
        """SELECT i AS id, DATE '2024-01-01' + (i // 200)::INTEGER AS day, i % 3 AS owner,
            owner + 1 AS team, if(owner = 2, (i % 2)::VARCHAR, 'hidden') AS code
        FROM range(24000) t(i)""",
        "month(day)",
    ),
    "products": ("SELECT i AS k FROM range(3) t(i)", "0"),
}
POLICIES = {
    "claim": "owner IN (claim('owners'))",
    "range": "owner >= 2",
    "columns": "owner = 2 OR team = 3",  # DuckDB cannot evaluate this policy in the scan.
    "code": "code <> 'hidden'",
}
"""Each policy selects the rows whose code is a number."""
ACCESS = TenantAccess.of(
    [
        Role(tenant=ACME, name=name, grants=(grant, Grant(table="products")))
        for name, grant in {
            **{name: Grant(table="t", where=policy) for name, policy in POLICIES.items()},
            "view": Grant(table="v"),
        }.items()
    ],
    [SqlView(tenant=ACME, name="v", sql=f"SELECT * FROM t WHERE {POLICIES['columns']}")],
)
FAILS_IF_HIDDEN = [
    "code::INTEGER = 1",
    "code::INTEGER BETWEEN 1 AND 13",
    "(code::INTEGER * team > 0 OR code::INTEGER * team < -9)",
    "owner >= 2 AND code::INTEGER = 1 AND day > current_date - 50",
    "(code::INTEGER = 1 AND team = 3 OR code::INTEGER = 1 AND owner = 0)",
    "(9223372036854775807 - owner) + 2 > team AND team % 2 = 1",
]


def user(role: str, *owners: int) -> Principal:
    claims = (("owners", tuple(map(str, (2, *owners)))),)
    return Principal(user="ann", tenant=ACME, roles=(role,), claims=claims)


@pytest.fixture(scope="module", params=[1, 2])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    rollups = {"t": ["daily: day, owner, team, code; count(*)"]}
    with planning_gateway(request.param, rollups, ACCESS, tables=TABLES) as started:
        yield started


def visible_result(gateway: PlanningGateway, sql: str) -> object:
    sql = sql.replace("current_date", "DATE '2024-04-20'")
    return gateway.world.expected(sql.format("(FROM t WHERE owner = 2 OFFSET 0)")).rows


@pytest.mark.parametrize("role", ACCESS.roles)
@pytest.mark.parametrize(
    "select",
    [
        "SELECT count(*) FROM {}",
        "SELECT max(id) FROM {}",
        "SELECT k, count(*) FROM {} JOIN products ON k = owner",
    ],
)
def test_condition_sees_only_visible_rows(gateway: PlanningGateway, role: str, select: str) -> None:
    for condition in FAILS_IF_HIDDEN:
        sql = f"{select} WHERE {condition} GROUP BY ALL"
        plan = gateway.plan(sql.format("v" if role == "view" else "t"), user=user(role))
        assert gateway.world.run(plan).rows == visible_result(gateway, sql), sql
        assert "OFFSET 0" not in explain(plan), sql
        assert any(one.rollup for one in plan.datasets) == ("count" in select), sql


@pytest.mark.parametrize("role", POLICIES)
@pytest.mark.parametrize("condition", ["team = 'x'", "code LIKE 'a' ESCAPE 'too long'"])
def test_invalid_constant_reveals_no_hidden_row(
    gateway: PlanningGateway, role: str, condition: str
) -> None:
    plan = gateway.plan(f"SELECT id FROM t WHERE id = 1 AND {condition}", user=user(role))
    assert gateway.world.relation(plan).fetchall() == []


def test_condition_still_fails_on_a_visible_row(gateway: PlanningGateway) -> None:
    plan = gateway.plan("SELECT count(*) FROM t WHERE code::INTEGER = 1", user=user("claim", 0))
    with pytest.raises(duckdb.ConversionException):
        gateway.world.relation(plan).fetchall()


@pytest.mark.parametrize(
    "source",
    [
        "t WHERE code ~ '[0-9]' AND code::INTEGER = 1",
        "t WHERE code::INTEGER = 1 AND code ~ '[0-9]'",
        "t WHERE day > DATE '2020-01-01' AND code::INTEGER = 1 AND code GLOB '?'",
        "t WHERE code::INTEGER = 1 AND team IN (3, 9)",
        "(SELECT * FROM t WHERE code::INTEGER = 1) WHERE team IN (3, 9)",
    ],
)
def test_other_condition_excludes_the_rows_that_would_fail(
    gateway: PlanningGateway, source: str
) -> None:
    plan = gateway.plan(f"SELECT count(*) FROM {source}", user=user("claim", 0))
    assert gateway.world.relation(plan).fetchall() == [(4000,)]


def test_duckdb_keeps_the_policy_and_the_condition_inside_the_guard() -> None:
    with planning_gateway(1, {}, ACCESS, tables=TABLES) as gateway:
        sql = "SELECT id FROM t WHERE md5(code) IN ('a', 'b', 'c', 'd', 'e', 'f', 'g')"
        (fragment,) = gateway.plan(sql, user=user("range")).fragments
        ((_, plan),) = gateway.world.sharded.sql(f"EXPLAIN (FORMAT JSON) {fragment.sql}").fetchall()
    uses = [line.partition("md5")[0] for line in plan.splitlines() if "md5" in line]
    assert uses
    assert all("CASE" in before and ">= 2" in before for before in uses)


def test_no_allowed_function_expands_to_a_subquery() -> None:
    with duckdb.connect() as database:
        sql = "SELECT function_name FROM duckdb_functions() WHERE macro_definition ILIKE '%select%'"
        macros = database.sql(f"{sql} AND function_type = 'macro'").fetchall()
    assert macros
    assert FUNCTIONS.keys().isdisjoint(name for (name,) in macros)


@pytest.mark.parametrize(
    "rest",
    [
        "WHERE code::INTEGER = ANY ([1])",
        "WHERE code::INTEGER = SOME ([1])",
        "WHERE code::INTEGER <> ALL ([1])",
        "WHERE code::INTEGER IN (VALUES (1))",
        "WHERE code::INTEGER IN (SELECT 1)",
        "WHERE id % 2 = 1 GROUP BY code HAVING code::INTEGER = 1",
        "WHERE id % 2 = 1 AND owner IN (SELECT k FROM products WHERE k % 2 = 0)",
        "JOIN products ON k = owner AND id IN (5, 900) WHERE code::INTEGER = 1",
        ", products WHERE code::INTEGER = 1 AND (id = 5 AND k = 1 OR id = 900 AND k = 2)",
        "WHERE code::INTEGER = 1 GROUP BY id HAVING id IN (5, 900)",
        ", products WHERE code::INTEGER = k",
        "a JOIN {0} b USING (id) WHERE a.code::INTEGER = 1",
    ],
)
def test_other_statements_get_a_subquery(gateway: PlanningGateway, rest: str) -> None:
    sql = f"SELECT count(*) FROM {{0}} {rest}"
    plan = gateway.plan(sql.format("t"), user=user("columns"))
    assert "OFFSET 0" in explain(plan)
    assert gateway.world.run(plan).rows == visible_result(gateway, sql)


def test_long_list_gets_a_subquery_whichever_statement_came_first(gateway: PlanningGateway) -> None:
    for values, owners in [(50, 2), (2, 2), (50, 2), (2, 50), (2, 2)]:
        sql = f"SELECT count(*) FROM t WHERE id % 99 IN {tuple(range(values))}"
        plan = gateway.plan(sql, user=user("claim", *range(9, 9 + owners)))
        assert ("OFFSET 0" in explain(plan)) == (50 in {values, owners})


def test_commas_in_a_string_are_no_list(gateway: PlanningGateway) -> None:
    sql = f"SELECT count(*) FROM t WHERE code::INTEGER = 1 AND code <> '{',' * 50}'"
    assert "OFFSET 0" not in explain(gateway.plan(sql, user=user("columns")))


def test_user_without_the_claim_sees_no_row(gateway: PlanningGateway) -> None:
    nobody = replace(user("claim"), claims=())
    plan = gateway.plan("SELECT count(*) FROM t WHERE code::INTEGER = 1", user=nobody)
    assert gateway.world.relation(plan).fetchall() == [(0,)]
