"""A column or alias with the name of a keyword costs a statement neither its rollup nor pruning."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, TABLES, PlanningGateway, planning_gateway

from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal

WORDS = """
at current current_date_key date day first group grouping interval is_current_date last left order
range row rows time timestamp year zone
"""
USERS = {
    "none": ADMIN,
    "rows": Principal(user="ann", tenant=ACME, roles=("rows",)),
    "columns": Principal(user="bob", tenant=ACME, roles=("columns",)),
}
APRIL = "FROM sales WHERE sold >= DATE '2024-04-02'"
RUNNING = f"SELECT sold, sum(sum(price)) OVER (ORDER BY sold {{}}) {APRIL} GROUP BY 1"


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    rows, key = TABLES["sales"]
    columns = ", ".join(f'1 AS "{word}"' for word in WORDS.split())
    grants = {
        "rows": Grant(table="sales", where="region <> 'west'"),
        "columns": Grant(table="sales", columns=("sold", "region", "price")),
    }
    roles = (Role(tenant=ACME, name=name, grants=(grant,)) for name, grant in grants.items())
    with planning_gateway(
        1,
        {"sales": ["daily: sold, region; sum(price)"]},
        TenantAccess.of(roles, ()),
        tables={"sales": (f"SELECT *, {columns} FROM ({rows})", key)},
        replicated=frozenset(),
    ) as made:
        yield made


@pytest.mark.parametrize("restriction", USERS)
@pytest.mark.parametrize(
    ("dialect", "sql"),
    [
        ("duckdb", f"SELECT extract(year FROM sold), sum(price) {APRIL} GROUP BY 1 ORDER BY 1"),
        ("duckdb", "SELECT sum(price) FROM sales WHERE sold >= current_date - INTERVAL 7 DAY"),
        ("duckdb", f"SELECT sum(price) {APRIL} AND sold < TIMESTAMP WITH TIME ZONE '2024-04-09'"),
        ("duckdb", f"SELECT sold::TIMESTAMP AT TIME ZONE 'UTC', sum(price) {APRIL} GROUP BY 1"),
        ("duckdb", RUNNING.format("ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW")),
        ("duckdb", RUNNING.format("RANGE UNBOUNDED PRECEDING")),
        ("duckdb", f"SELECT date, sum(price) FROM (SELECT sold AS date, price {APRIL}) GROUP BY 1"),
        ("duckdb", f"SELECT region, sum(price) {APRIL} GROUP BY GROUPING SETS ((region), ())"),
        ("postgres", RUNNING.format("ROWS BETWEEN 6 PRECEDING AND CURRENT ROW")),
        ("postgres", f"SELECT region, sum(price) {APRIL} GROUP BY 1 ORDER BY 2 DESC"),
        ("mysql", f"SELECT region, sum(price) {APRIL} GROUP BY 1 ORDER BY 2 DESC, 1"),
    ],
)
def test_statement_reads_the_rollup_of_one_shard(
    gateway: PlanningGateway, restriction: str, dialect: str, sql: str
) -> None:
    (read,) = gateway.plan(sql, dialect, USERS[restriction]).datasets
    assert (read.rollup, read.shards) == ("daily", 1)
