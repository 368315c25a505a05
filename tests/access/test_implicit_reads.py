"""Syntax that makes DuckDB read a column without naming it reveals no hidden or masked value."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.access.roles import Grant, Mask, Role, TenantAccess
from accel_dask.model.principal import Principal

USER = Principal(user="meg", tenant=ACME, roles=("clerk",))
GRANTS = {
    "hidden": Grant(table="staff", columns=("id",)),
    "masked": Grant(table="staff", masks=(Mask(column="salary", expression="id"),)),
}


@pytest.fixture(scope="module", params=GRANTS)
def twins(request: pytest.FixtureRequest) -> Iterator[list[PlanningGateway]]:
    """Yield two gateways whose tables have opposite orders of salaries."""
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(GRANTS[request.param],))], ())
    rows = "SELECT {} AS salary, i AS id FROM range(4) t(i)"
    with ExitStack() as stack:
        yield [
            stack.enter_context(planning_gateway(1, {}, access, tables={"staff": (sql, "0")}))
            for sql in map(rows.format, ("i", "-i"))
        ]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT list(id ORDER BY ALL) FROM staff",
        "SELECT list((SELECT id) ORDER BY ALL DESC) FROM staff",
        "SELECT mode() WITHIN GROUP (ORDER BY ALL) FROM staff",
        "SELECT row_number(ORDER BY ALL) OVER () FROM staff",
        "SELECT ARRAY(SELECT id FROM staff ORDER BY ALL)",
        "SELECT ARRAY((SELECT id FROM staff ORDER BY ALL) LIMIT 3)",
        "SELECT count(*) FROM staff JOIN (SELECT 1 AS salary) USING ('salary')",
    ],
)
def test_implicit_read_is_rejected(twins: list[PlanningGateway], sql: str) -> None:
    with pytest.raises(UnsupportedQuery):
        twins[0].plan(sql, user=USER)


@pytest.mark.parametrize(
    "value",
    [
        "ARRAY(SELECT id AS salary FROM staff ORDER BY salary)",
        "ARRAY(SELECT id AS staff FROM staff ORDER BY staff)",
        "ARRAY((SELECT id AS salary FROM staff ORDER BY salary) LIMIT 4)",
        "ARRAY(SELECT id AS salary FROM (SELECT id FROM staff) AS s GROUP BY id ORDER BY salary)",
        "ARRAY(SELECT id FROM staff ORDER BY 1)",
        "ARRAY(SELECT id FROM staff UNION SELECT 0 ORDER BY ALL)",
        "[(SELECT id FROM staff ORDER BY ALL LIMIT 1), 1, 2, 3]",
    ],
)
def test_sort_key_of_an_array_reads_only_visible_values(
    twins: list[PlanningGateway], value: str
) -> None:
    for gateway in twins:
        plan = gateway.plan(f"SELECT {value} AS ids", user=USER)
        assert gateway.world.relation(plan).fetchall() == [([0, 1, 2, 3],)]
