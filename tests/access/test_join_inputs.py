"""Tests that a hidden row cannot decide through a join whether a statement fails."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.model.access.roles import Grant, Role, SqlView, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan

TABLES = {
    "t": (
        """SELECT i AS id, (i % 3 + 1)::INTEGER AS team, ['a', 'z', 'm', 'b'][i % 4 + 1] AS code,
            TIMESTAMP '2024-03-01' + to_minutes(i * 20) AS ts, ts::DATE AS day,
            i::DECIMAL(18, 2) AS price, i::DECIMAL(38, 9) AS wide
        FROM range(3000) r(i)""",
        "0",
    ),
    "members": ("FROM (VALUES ('x', 1), ('y', 3), ('q', 2), ('x', 7), ('x', 0)) m(login, k)", "0"),
}
"""Team 1 is visible, so the row 1501 of March 21 is hidden."""
GRANTS = {
    "filter": Grant(table="t", where="team IN (1, 7)"),
    "subquery": Grant(table="t", where="team IN (SELECT k FROM members WHERE login = 'x')"),
    "nested view": Grant(table="w"),
    "view": Grant(table="v", where="login = 'x'"),
}
OTHERS = [Grant(table=name) for name in ("members", "parsed", "renamed")]
ACCESS = TenantAccess.of(
    [Role(tenant=ACME, name=n, grants=(one, *OTHERS)) for n, one in GRANTS.items()],
    [
        SqlView(tenant=ACME, name="v", sql="SELECT t.*, login FROM t JOIN members ON team = k"),
        SqlView(tenant=ACME, name="w", sql="FROM (FROM v WHERE login = 'x') s"),
        SqlView(tenant=ACME, name="parsed", sql="SELECT k, login::INTEGER AS x FROM members"),
        SqlView(tenant=ACME, name="renamed", sql="SELECT k, upper(login) AS x FROM members"),
    ],
)
JOIN = "{} JOIN (SELECT DATE '2024-03-21' AS d, "
FAILS_LATE = "if(i + j = 2, 'x', '1')::INTEGER AS x FROM range(2) a(i), range(2) b(j)"


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, ACCESS, tables=TABLES, replicated={"members"}) as started:
        yield started


def _plan(gateway: PlanningGateway, role: str, sql: str) -> QueryPlan:
    user = Principal(user="ann", tenant=ACME, roles=(role,))
    return gateway.plan(sql.format(GRANTS[role].table), user=user)


@pytest.mark.parametrize("role", GRANTS)
@pytest.mark.parametrize(
    ("rest", "rows"),
    [
        ("max(2147483647) AS x) p ON day = d WHERE id <> 1501 OR x + x > 1", 24),
        (f"{FAILS_LATE}) p ON day = d WHERE id = 1501 AND code = 'z'", 0),
    ],
)
def test_hidden_row_causes_no_error(
    gateway: PlanningGateway, role: str, rest: str, rows: int
) -> None:
    plan = _plan(gateway, role, f"SELECT x FROM {JOIN}{rest}")
    assert len(gateway.world.relation(plan).to_arrow_table()) == rows


MAY_FAIL = [
    "SELECT max((SELECT 1 FROM members)) AS x FROM {}",
    "SELECT (SELECT k FROM members) AS x, count(*) FROM {} GROUP BY 1",
    "FROM {} JOIN failing ON team = k",
    "FROM failing JOIN {} ON team = k",
    "FROM (FROM {}) JOIN (FROM failing) ON team = k",
    "FROM ({} JOIN failing ON team = k) j",
    "FROM (SELECT team, max(id) OVER () AS w FROM {}) JOIN failing ON team = k",
    "FROM {}, (SELECT * REPLACE (login::INTEGER AS login) FROM members) m",
    "FROM {}, (FROM members ORDER BY login::INTEGER LIMIT 2) m",
    "FROM {}, (VALUES (1), ('x'::INTEGER)) m(x)",
    "FROM {} WHERE team IN (SELECT k FROM members GROUP BY k HAVING max(login)::INTEGER > 0)",
    "SELECT (SELECT k FROM members) AS k FROM {}",
    "SELECT (SELECT k FROM members) FROM {}",
    "SELECT count(*) FROM {} JOIN filtered ON team = k",
    "FROM {} JOIN parsed ON team = k",
    "FROM {}, (SELECT unnest(range(DATE '2024-01-01', DATE '2024-02-01', INTERVAL 1 DAY)) AS d) p",
    f"SELECT sum(if(code = 'z', {2**126}, 1)) FROM {{}}",
    f"SELECT sum({2**126}) FROM {{}}",
    "SELECT sum(x) FROM (SELECT id::DECIMAL(38, 19) AS x FROM {})",
    "SELECT avg(INTERVAL 2000000000 DAY) FROM {}",
    f"SELECT ({2**126}).sum() FROM {{}}",
    f"SELECT rank() OVER (PARTITION BY sum({2**126})) FROM {{}}",
    "SELECT sum(wide * wide) FROM {}",
    "SELECT max(id, 0) FROM {}",
]
SAFE = [
    "SELECT coalesce(sum(id) / count(*), 0) AS r FROM {} GROUP BY team HAVING r > 1",
    "FROM {} JOIN renamed ON team = k",
    "SELECT sum(id), avg(team), count(DISTINCT code), quantile_cont(id, 0.9), sum(1) FROM {}",
    "SELECT sum(id) / (SELECT sum(id) FROM {0}) AS share FROM {0}",
    "SELECT code::INTEGER FROM {} JOIN members ON team = k",
    "FROM (SELECT id * 2 AS x FROM {} JOIN members ON team = k)",
    "FROM {} WHERE team IN (SELECT k FROM members WHERE login = 'y')",
    "FROM {}, (SELECT current_date - 7 AS since) p WHERE day > since",
    "FROM (SELECT team, count(*) AS n FROM {} GROUP BY 1) JOIN failing ON team = k",
]


@pytest.mark.parametrize("role", GRANTS)
@pytest.mark.parametrize("sql", [*MAY_FAIL, *SAFE])
def test_barrier_is_used_if_hidden_rows_can_meet_a_failing_input(
    gateway: PlanningGateway, role: str, sql: str
) -> None:
    ctes = "failing AS (SELECT k, login::INTEGER AS x FROM members)"
    if "filtered" in sql:
        ctes += ", filtered AS (FROM members WHERE k IN (SELECT k FROM failing))"
    has_barrier = "OFFSET 0" in explain(_plan(gateway, role, f"WITH {ctes} {sql}"))
    assert has_barrier is (sql in MAY_FAIL and role != "filter")


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "tile",
    [
        "SELECT sum(team * (1 - team * 0.01)) AS n, avg(team) AS m FROM v",
        "SELECT sum(CASE WHEN team = 1 THEN wide ELSE 0 END) AS n, sum(price * id) AS m FROM v",
        "SELECT sum(coalesce(x, 0)) AS n FROM (SELECT wide AS x FROM v) s",
        "SELECT team FROM v GROUP BY 1 HAVING sum(id) / count(*) > 1 OR max(id) > 9",
        "SELECT team FROM v GROUP BY 1 HAVING team = 1 OR coalesce(count(*), 0) > 5",
        "SELECT id FROM (SELECT id, rank() OVER (ORDER BY id) AS r FROM v) s WHERE r <= 3",
    ],
)
def test_ordinary_tile_needs_no_barrier(gateway: PlanningGateway, dialect: str, tile: str) -> None:
    user = Principal(user="ann", tenant=ACME, roles=("view",))
    assert "OFFSET 0" not in explain(gateway.plan(tile, dialect, user))


@pytest.mark.parametrize("role", GRANTS)
@pytest.mark.parametrize(
    "folded",
    [
        "typeof(@)::INT > 0",
        "if(false, @, 'x'::INT) > 0",
        "coalesce(@ + NULL, 'x'::INT) > 0",
        "@ + NULL + 'x'::INT > 'y'::INT",
        "@ + NULL IN (1, 'x'::INT)",
        "@ + NULL IS DISTINCT FROM 'x'::INT",
        "@ BETWEEN 1 AND 'x'::INT",
        "coalesce(@, 'x'::INT) IN (1, 'y'::INT)",
    ],
)
@pytest.mark.parametrize(
    ("clause", "call"),
    [
        ("GROUP BY id, code HAVING code <> 'z' OR", "count(*)"),
        ("GROUP BY id, code HAVING", "count(*)"),
        ("QUALIFY code <> 'z' OR", "count(*) OVER (PARTITION BY id, code)"),
        ("GROUP BY id, code HAVING code <> 'z' OR", "first(NULL)"),
        ("QUALIFY", "count(*) OVER (PARTITION BY id, code)"),
    ],
)
def test_aggregate_that_folds_away_does_not_make_a_condition_leakproof(
    gateway: PlanningGateway, role: str, folded: str, clause: str, call: str
) -> None:
    sql = f"SELECT id FROM {{}} WHERE id = 1501 {clause} {folded.replace('@', call)}"
    assert gateway.world.relation(_plan(gateway, role, sql)).fetchall() == []
