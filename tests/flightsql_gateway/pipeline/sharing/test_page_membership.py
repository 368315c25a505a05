"""Tiles with the same WHERE clause form one page, whichever rollups they read."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, planning_gateway

from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.sharing.tiles import Candidate
from flightsql_gateway.pipeline.sharing.pages import Member, Pages, ScanRun

ROLLUPS = {"sales": ["star: sold, region, products[product = product].category; count(*)"]}
BY_DAY = "SELECT sold, count(*) FROM sales GROUP BY 1"
BY_CATEGORY = "SELECT category, count(*) FROM sales JOIN products USING (product) GROUP BY 1"


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
def test_tile_whose_join_a_rollup_replaces_stays_on_its_page(dialect: str) -> None:
    where = "WHERE sold >= DATE '2024-02-01' AND region IN ('east', 'west') GROUP BY 1"
    tiles = (
        f"SELECT sold, count(*) FROM sales {where}",
        f"SELECT category, count(*) FROM sales JOIN products USING (product) {where}",
    )
    with planning_gateway(1, ROLLUPS) as gateway:
        plain, joined = (gateway.plan(sql, dialect) for sql in tiles)
    assert "JOIN" not in joined.fragments[0].sql
    assert isinstance(plain.candidate, Candidate)
    assert isinstance(joined.candidate, Candidate)
    assert joined.candidate.period == plain.candidate.period
    assert joined.candidate.conditions == plain.candidate.conditions


def start(pages: Pages, context: int, plans: list[QueryPlan]) -> tuple[Member, ScanRun | None]:
    """Let all tiles of a page wait, and return the first one with the scan that it starts."""
    candidates = [plan.candidate for plan in plans if isinstance(plan.candidate, Candidate)]
    first, _ = (pages.join("rights", context, candidate) for candidate in candidates)
    pages.analyze(first, nullcontext)
    return first, pages.start(first, plans[0].fragments[0])[0]


def test_failed_scan_of_tiles_with_and_without_a_join_is_not_repeated() -> None:
    pages = Pages()
    with planning_gateway(1, ROLLUPS) as gateway:
        plans = [gateway.plan(BY_DAY), gateway.plan(BY_CATEGORY)]
    member, run = start(pages, 1, plans)
    assert run is not None
    pages.suspend(member, run)
    assert start(pages, 2, plans)[1] is None


def test_tile_is_not_computed_for_the_hidden_rows_of_a_replaced_join() -> None:
    grants = Grant(table="sales"), Grant(table="products", where="category = 'toys'")
    access = TenantAccess(roles={"clerk": Role(tenant=ACME, name="clerk", grants=grants)})
    with planning_gateway(1, ROLLUPS, access) as gateway:
        for user in (ADMIN, Principal(user="meg", tenant=ACME, roles=("clerk",))):
            plans = [gateway.plan(sql, user=user) for sql in (BY_DAY, BY_CATEGORY)]
            assert all(plan.datasets[-1].rollup for plan in plans)
            assert (start(Pages(), 1, plans)[1] is None) == user.is_restricted
