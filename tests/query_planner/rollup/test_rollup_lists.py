"""A list column can be a dimension, which serves filters on its elements and `unnest`."""

# ruff: noqa: E501 - One query per line.
from __future__ import annotations

from collections.abc import Iterator

import duckdb
import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.model.access.roles import Grant, Mask, Role, TenantAccess
from accel_dask.model.datasets.rollup import is_dimension_type
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.principal import Principal
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.worker_plugin.loader.validate import distinct_values

TICKETS = """
SELECT TIMESTAMP '2024-03-01' + to_minutes(i * 2) AS ts, i % 3 AS agent, nullif(i % 7, 2) AS score,
    [NULL, [], ['a'], ['a', 'b'], ['b', 'a'], ['c', NULL, 'c']][1 + i // 3 % 6] AS tags,
    [i % 2, 5] AS codes, ['x,y', 'y', NULL][1 + i % 3] AS csv
FROM range(9000) t(i)
"""
AGENTS = "SELECT i AS id, 'team ' || i % 2 AS team, [i, 9] AS skills FROM range(2) t(i)"
SITE = {"tables": {"tickets": (TICKETS, "day(ts) // 5"), "agents": (AGENTS, "0")}}
ROLLUPS = {
    "tickets": [
        "lists: date_trunc('day', ts), agent, tags, codes, csv; avg(score)",
        "teams: agents[id = agent].team, agents[id = agent].skills, tags; avg(score)",
    ]
}
PERIOD = "ts >= '2024-03-02 10:00' AND ts < '2024-03-11'"
ROWS = "(SELECT unnest(tags) AS tag, score, agent FROM tickets)"

SERVED = f"""
dp | SELECT tag, count(*), count(tag), avg(score) FROM tickets t, unnest(t.tags) u(tag) WHERE {PERIOD} GROUP BY 1 ORDER BY 1
dp | SELECT tag, count(*) FROM tickets LEFT JOIN LATERAL unnest(tags) u(tag) ON tag <> 'b' GROUP BY 1 ORDER BY 1
dp | SELECT n, count(DISTINCT tag), sum(score) FROM tickets, unnest(tags) WITH ORDINALITY u(tag, n) GROUP BY 1 ORDER BY 1
dp | SELECT tag, code, count(*) FROM tickets, unnest(tags) u(tag), unnest(codes) v(code) GROUP BY 1, 2 ORDER BY 1, 2
dp | SELECT team, tag, count(*) FROM tickets JOIN agents ON id = agent CROSS JOIN unnest(tags) u(tag) GROUP BY 1, 2 ORDER BY 1, 2
dp | SELECT skill, count(*) FROM agents, unnest(skills) u(skill), tickets WHERE id = agent GROUP BY 1 ORDER BY 1
dp | SELECT skill, count(*) FROM tickets, agents, unnest(skills) u(skill) WHERE id = agent GROUP BY 1 ORDER BY 1
dp | SELECT part, count(*) FROM tickets, unnest(string_to_array(csv, ',')) u(part) GROUP BY 1 ORDER BY 1
dp | SELECT unnest(tags) AS tag, count(*) FROM tickets WHERE {PERIOD} GROUP BY 1 ORDER BY 1
dp | SELECT unnest(string_to_array(csv, ',')) AS part, count(*) FROM tickets GROUP BY 1 ORDER BY 1
d  | SELECT unnest({{'n': count(*), 's': sum(score)}}) AS x FROM tickets
dp | SELECT sum(CASE WHEN tag = 'a' THEN score END), avg(code) FROM tickets, unnest(tags) u(tag), unnest(codes) v(code)
dp | SELECT DISTINCT unnest(tags) AS tag FROM tickets ORDER BY 1
dp | SELECT tags, count(*) FROM tickets GROUP BY 1 ORDER BY 1
dp | SELECT count(*), count(tags), count(DISTINCT tags) FROM tickets WHERE ('a' = ANY (tags)) IS NOT TRUE
d  | SELECT count(*) FROM tickets WHERE tags && ['b', 'c'] AND codes @> [1]
dp | SELECT tag, count(*), count(tag), avg(score) FROM {ROWS} x WHERE tag <> 'b' GROUP BY 1 ORDER BY 1
d  | SELECT upper(Tag), count(*) FROM {ROWS} GROUP BY ALL ORDER BY ALL
dp | SELECT DISTINCT tag FROM {ROWS} x ORDER BY tag
dp | WITH x AS {ROWS} SELECT x.tag, team, count(*) FROM x JOIN agents ON id = agent GROUP BY 1, 2 ORDER BY 1, 2
dp | SELECT tags, count(*) FROM (SELECT unnest(tags) AS tags FROM tickets WHERE {PERIOD}) x GROUP BY 1 ORDER BY 1
"""
NOT_SERVED = f"""
d  | SELECT a, b, count(*) FROM (SELECT unnest(tags) AS a, unnest(codes) AS b FROM tickets) GROUP BY ALL ORDER BY ALL
d  | SELECT b, count(*) FROM (SELECT unnest(tags) AS a, len(a) AS b FROM tickets) GROUP BY ALL ORDER BY ALL
d  | SELECT a, count(*) FROM (SELECT unnest([tags], recursive := true) AS a FROM tickets) GROUP BY ALL ORDER BY ALL
d  | SELECT count(*) FROM (SELECT unnest(tags) AS a FROM tickets LIMIT 7)
d  | SELECT x::TEXT, count(*) FROM {ROWS} x GROUP BY 1 ORDER BY 1
d  | SELECT count(*) FROM {ROWS} x JOIN (SELECT 'a' AS tag) y USING (tag)
d  | SELECT count(*) FROM {ROWS} x NATURAL JOIN (SELECT 'a' AS tag) y
d  | WITH x AS {ROWS} SELECT max(tag), (SELECT min(tag) FROM x) FROM x
d  | SELECT unnest({{'n': count(*), 's': sum(score)}}) FROM tickets
"""


def cases(lines: str, reads_rollup: bool) -> list[tuple[str, str, bool]]:
    pairs = (line.split("|", 1) for line in lines.strip().splitlines())
    dialects = {"d": "duckdb", "p": "postgres"}
    return [(dialects[x], sql.strip(), reads_rollup) for own, sql in pairs for x in own.strip()]


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, **SITE) as gateway:
        yield gateway


@pytest.fixture(scope="module", params=[1, 2])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    with planning_gateway(request.param, ROLLUPS, replicated={"agents"}, **SITE) as found:
        yield found


@pytest.mark.parametrize(
    ("dialect", "sql", "reads_rollup"), cases(SERVED, True) + cases(NOT_SERVED, False)
)
def test_result_equals_that_of_a_scan(
    scanning: PlanningGateway, gateway: PlanningGateway, dialect: str, sql: str, reads_rollup: bool
) -> None:
    plan = gateway.plan(sql, dialect)
    assert any(one.rollup for one in plan.datasets) == reads_rollup, list(plan.rollups)
    assert gateway.world.run(plan) == scanning.world.run(scanning.plan(sql, dialect))
    assert dialect != "duckdb" or gateway.world.run(plan) == gateway.world.expected(sql)


@pytest.mark.parametrize("source", ["tickets, unnest(tags) u(tag)", ROWS])
def test_list_is_a_required_dimension(scanning: PlanningGateway, source: str) -> None:
    (found,) = requirements_of(
        f"SELECT tag, count(*) FROM {source} GROUP BY 1", scanning.world.context
    )
    assert [*map(str, found.requirement.dimensions)] == ["tags"]


@pytest.mark.parametrize("source", ["tickets, unnest(tags) u(tag)", ROWS])
def test_policy_and_mask_apply_to_the_elements(source: str) -> None:
    masks = (Mask(column="tags", expression="CASE WHEN agent = 0 THEN tags END"),)
    grant = Grant(table="tickets", where="agent < 2", masks=masks)
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(grant,))], ())
    user = Principal(user="kim", tenant=ACME, roles=("clerk",))
    with planning_gateway(1, ROLLUPS, access, **SITE) as gateway:
        plan = gateway.plan(f"SELECT tag, count(*) FROM {source} GROUP BY 1 ORDER BY 1", user=user)
        visible = "SELECT tag, count(*) FROM tickets, unnest(tags) u(tag) WHERE agent = 0"
        assert gateway.world.run(plan) == gateway.world.expected(f"{visible} GROUP BY 1 ORDER BY 1")


@pytest.mark.parametrize(
    ("source", "mask", "has_barrier"),
    [
        ("tickets, unnest(tags) u(tag)", "tags", False),
        ("tickets CROSS JOIN LATERAL unnest(tickets.tags) u(tag)", "tags", False),
        ("tickets, unnest(tags) u(tag)", "[csv::INT::TEXT]", False),
        ("tickets, unnest([csv::INT]) u(tag)", "tags", True),
        ("tickets CROSS JOIN LATERAL unnest([csv::INT]) u(tag)", "tags", True),
        ("tickets, unnest(tags) u(tag) WHERE tag::INT > 0", "tags", True),
        ("tickets JOIN unnest(tags) u(tag) ON tag = 1", "tags", True),
        ("(SELECT [csv::INT] AS l FROM tickets), unnest(l) u(tag)", "tags", True),
    ],
)
def test_restricted_user_reads_a_rollup_unless_a_list_can_fail(
    source: str, mask: str, has_barrier: bool
) -> None:
    """The hidden values of `csv` fail a cast to an integer. A mask then gives NULL."""
    masks = (Mask(column="tags", expression=mask),) * (mask != "tags")
    grant = Grant(table="tickets", where="csv IS NULL", masks=masks)
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(grant,))], ())
    user = Principal(user="kim", tenant=ACME, roles=("clerk",))
    with planning_gateway(1, ROLLUPS, access, **SITE) as gateway:
        plan = gateway.plan(f"SELECT tag, count(*) FROM {source} GROUP BY 1", user=user)
        assert ("OFFSET 0" in plan.fragments[0].sql) == has_barrier
        assert has_barrier or plan.datasets[0].rollup


def test_loader_counts_the_values_of_a_list_that_can_be_a_dimension() -> None:
    types = {"tags": "VARCHAR[]", "vector": "DOUBLE[]", "nested": "VARCHAR[][]"}
    assert [*map(is_dimension_type, types.values())] == [True, False, False]
    with duckdb.connect() as shard:
        rows = "SELECT ['a', 't' || i % 4] AS tags, [i / 2] AS vector, [tags] AS nested"
        shard.execute(f"CREATE TABLE data AS {rows} FROM range(999) t(i)")
        columns = [Column(name=name, type=kind) for name, kind in types.items()]
        assert distinct_values(shard, columns) == (pytest.approx(4, abs=1), 0, 0)
