"""Tiles with the same WHERE clause form one page, whichever rollups they read."""

from __future__ import annotations

import pytest
from planning_gateway import planning_gateway

from accel_dask.query_planner.sharing.tiles import Candidate

ROLLUPS = {"sales": ["star: sold, region, products[product = product].category; count(*)"]}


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
