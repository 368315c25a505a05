"""A condition in an aggregate can combine the dataset's columns with those of a joined table.

PostgreSQL's division has such a condition: it fails for a zero only if the dividend is a number.
"""

from __future__ import annotations

from collections.abc import Iterator

import duckdb
import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import bound_requirements

SALES = """
SELECT i // 1000 AS part, i % 5 AS currency, (i % 4)::INTEGER AS items,
    CASE WHEN currency <> 3 THEN nullif(i % 97, 5) / 4 END AS amount,
    amount::DECIMAL(10, 2) AS price
FROM range(2000) t(i)
"""
RATES = """
SELECT i AS currency, [1.25, 8, NULL, 0, 0][i + 1]::DECIMAL(9, 4) AS rate, rate::DOUBLE AS real_rate
FROM range(5) t(i)
"""
"""The sales in currency 3 have no amounts. Those in currency 4 cause a division by zero."""
SITE = {"tables": {"sales": (SALES, "part"), "rates": (RATES, "0")}, "replicated": {"rates"}}


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, **SITE) as gateway:
        yield gateway


def outcome(gateway: PlanningGateway, plan: QueryPlan) -> tuple[str, float]:
    """Return the type and the value of the result, or the error and 0."""
    try:
        relation = gateway.world.relation(plan)
        return str(relation.types[0]), float(relation.fetchall()[0][0])
    except duckdb.ConversionException:
        return "division by zero", 0


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
@pytest.mark.parametrize(
    "aggregate",
    [
        "sum(amount / real_rate)",
        "sum(price / rate)",
        "avg(price * items / rate)",
        "count(amount / rate)",
        "sum(CASE WHEN rate > items THEN price ELSE 0 END)",
    ],
)
def test_required_rollup_gives_the_result_or_the_error_of_a_scan(
    scanning: PlanningGateway, aggregate: str, join: str
) -> None:
    sql = f"SELECT {aggregate} FROM sales {join} rates USING (currency) WHERE currency < "
    scan = scanning.plan(sql + "4", "postgres")
    routes = sorted(scan.routes, key=lambda route: route.dataset_id.name != "sales")
    (_, required, _), *_ = bound_requirements(scan.statement, routes, scan.filtered)
    assert {"amount", "price"}.isdisjoint(map(str, required.dimensions))
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(1, {"sales": [rollup]}, **SITE) as gateway:
        for end in "45":
            plan = gateway.plan(sql + end, "postgres")
            assert any(one.rollup for one in plan.datasets), list(plan.rollups)
            kind, value = outcome(scanning, scanning.plan(sql + end, "postgres"))
            assert (kind == "division by zero") == (end == "5" and "/" in aggregate)
            assert outcome(gateway, plan) == (kind, pytest.approx(value, rel=1e-12))
