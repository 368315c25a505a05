"""How often the gate parses a statement on its way from text to plan."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway

from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.duckdb.grammar import Parser

ROLLUPS = {"sales": ["daily: sold, region, store; count(*), sum(price)"]}
ROLE = Role(tenant=ACME, name="east", grants=(Grant(table="sales", where="region = 'east'"),))
RESTRICTED = Principal(user="ann", tenant=ACME, roles=("east",))
TILE = (
    "SELECT store, sum(price) AS {alias} FROM sales "
    "WHERE sold >= DATE '2024-01-{day}' AND store IN (1, {day}) GROUP BY store"
)


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(1, ROLLUPS, TenantAccess.of([ROLE], [])) as found:
        yield found


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(("user", "parses"), [(ADMIN, 1), (RESTRICTED, 2)], ids=["all", "policy"])
def test_only_a_new_tile_is_parsed(
    gateway: PlanningGateway,
    monkeypatch: pytest.MonkeyPatch,
    dialect: str,
    user: Principal,
    parses: int,
) -> None:
    """A policy costs a second parse, because the gate also checks the rewritten statement."""
    gateway.plan(
        TILE.format(alias="other", day=10).replace("sum(price)", "count(*)"), dialect, user
    )
    parsed, parse = [], Parser.parse

    def recording(*arguments: Any) -> object:
        parsed.append(arguments[-1])
        return parse(*arguments)

    monkeypatch.setattr(Parser, "parse", recording)
    for day in range(11, 20):
        plan = gateway.plan(TILE.format(alias="total", day=day), dialect, user)
        assert plan.datasets[0].rollup == "daily"
        assert len(parsed) == parses, parsed
