"""Tests rollups of tables whose numbers all have 38 digits, as some warehouses export them."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.rollup.suggestions import requirements_of

TABLES: Final = {
    "sales": (
        """SELECT i % 2 AS part, (i % 97)::DECIMAL(38, 0) AS store,
            nullif(i % 301 - 5, 0)::DECIMAL(38, 0) AS customer, (i % 203)::UBIGINT AS visitor,
            ((hash(i % 1164)::HUGEINT - (1::HUGEINT << 63)) * 99991 >> i % 97 % 75)::DECIMAL(38, 0)
                * 0.000000001 AS price
        FROM range(93120) t(i)""",
        "part",
    ),
    "stores": ("SELECT i::INTEGER AS id, 'r' || i % 3 AS region FROM range(90) t(i)", "0"),
}
ROLLUPS: Final = [
    "sums: stores[id = store].region; sum(price), avg(customer)",
    "bitmaps: part; bitstring_agg(customer, -5, 300), bitstring_agg(visitor, 0, 300)",
    "counts: store, price; count(*)",
]


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {"sales": ROLLUPS}, tables=TABLES, replicated={"stores"}) as found:
        yield found


@pytest.mark.parametrize(
    ("sql", "rollup"),
    [
        ("sum(price), round(avg(customer), 9) FROM sales", "sums"),
        ("region, sum(customer) FROM sales JOIN stores ON id = store GROUP BY 1", "sums"),
        ("count(DISTINCT customer), count(DISTINCT visitor) FROM sales", "bitmaps"),
        ("store, median(price) FROM sales GROUP BY 1", "counts"),
        ("store, quantile_cont(price, [0, 0.25, 0.3333, 0.917]) FROM sales GROUP BY 1", "counts"),
        ("percentile_cont(0.75) WITHIN GROUP (ORDER BY price DESC) FROM sales GROUP BY store", "counts"),
    ],
)  # fmt: skip
def test_rollup_gives_duckdbs_result(gateway: PlanningGateway, sql: str, rollup: str) -> None:
    plan, world = gateway.plan(f"SELECT {sql}"), gateway.world
    found, expected = world.relation(plan), world.plain.sql(f"SELECT {sql}")
    assert plan.datasets[0].rollup == rollup
    assert (found.types, sorted(found.fetchall())) == (expected.types, sorted(expected.fetchall()))


@pytest.mark.parametrize(
    "value",
    [
        "round(price * 1.19, 2)", "round(price)", "round(price, -1)", "round(price, 5)", "floor(-price)",
        "ceil(price)", "trunc(price, 1)", "round(price::DECIMAL(3, 0), -1)", "trunc(price::DECIMAL(3, 0), -1)",
        "round(price::DECIMAL(3, 0), -4)",
    ],
)  # fmt: skip
def test_rounded_decimal_is_a_measure_and_a_dimension(value: str) -> None:
    rollups = {"sales": [f"rounded: {value}; sum({value})"]}
    sql = f"SELECT {value} AS k, sum({value}) AS n FROM sales GROUP BY 1 ORDER BY 1"
    with planning_gateway(1, rollups) as gateway:
        plan = gateway.plan(sql)
        assert plan.datasets[0].rollup == "rounded"
        assert gateway.world.run(plan) == gateway.world.expected(sql)


@pytest.mark.parametrize(
    ("call", "measure"),
    [
        ("sum(price)", "sum(price)"),
        ("count(DISTINCT customer)", "bitstring_agg(customer, -256, 511)"),
    ],
)
def test_automatic_rollup_has_a_measure(gateway: PlanningGateway, call: str, measure: str) -> None:
    ((_, required, _),) = requirements_of(f"SELECT {call} FROM sales", gateway.world.context)
    assert (measure in required.measures, required.dimensions) == (True, set())
