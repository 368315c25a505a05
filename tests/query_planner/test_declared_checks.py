"""Declared checks on randomly sharded tables, compared with DuckDB."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest
from planner_spread_world import ACME, SpreadWorld, plain_database, spread_world

from accel_dask.errors import ColdReadFailed, GatherLimit, QueryError
from accel_dask.model.datasets.checks import CheckValue
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.checks import Check

FLIGHTS = DatasetId(ACME, "flights")


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with plain_database() as plain:
        yield spread_world(1, plain, hosts=3)


def failure(world: SpreadWorld, text: str, **old: Any) -> str:
    """Evaluate a check. The served epoch has the rows of the new one in which `x` is below 40."""
    new = world.context.routing.datasets[FLIGHTS]
    served = replace(new, epoch=1, **old)

    def run(route: DatasetRoute, sql: str) -> Sequence[Any]:
        plan = world.plan(sql if route is new else f"{sql} WHERE x < 40")
        (row,) = world.relation(plan).fetchall()
        if world.received.total() > plan.limits.max_gather_rows:
            raise GatherLimit("The test says so.")
        return row

    check = Check(FLIGHTS, text)
    return check.failure(new, check.previous(served, (), run), run)


@pytest.mark.parametrize(
    ("condition", "aggregate"),
    [
        ("count(gap) = count(*)", "count(gap)"),
        ("count(x) = count(*) -- always filled", ""),
        ("bool_and(price > 0)", "bool_and(price > 0)"),
        ("count(DISTINCT name) > 7", "count(DISTINCT name)"),
        (
            "count(*) FILTER (WHERE note = 'it''s 1') = 0",
            "count(*) FILTER (WHERE note = 'it''s 1')",
        ),
        ("max(day) >= current_date - 1", "max(day)"),
        ('max("at") < now() AND median(x) > 1', ""),
        ("max(x) FILTER (WHERE x < 0) < 5", "max(x) FILTER (WHERE x < 0)"),
    ],
)
def test_a_condition_passes_only_if_it_is_true(
    world: SpreadWorld, condition: str, aggregate: str
) -> None:
    sql = f"SELECT ({condition}\n), ({aggregate or 'NULL'})::VARCHAR FROM acme.flights"
    ((result, value),) = world.plain.sql(sql).fetchall()
    found = failure(world, condition)
    assert (not found) == (result is True) == (not aggregate)
    assert not found or f"{aggregate} = {value or 'NULL'}" in found


@pytest.mark.parametrize(
    "aggregate", ["count(*)", "sum(price)", 'max("at")', "max(note)", "avg(x / 7)", "max(l)"]
)
def test_previous_is_the_exact_value_in_the_served_epoch(
    world: SpreadWorld, aggregate: str
) -> None:
    before = f"{aggregate} FILTER (WHERE x < 40)"
    ((value,),) = world.plain.sql(f"SELECT ({before})::VARCHAR FROM acme.flights").fetchall()
    if not aggregate.startswith("avg"):  # The order of a floating-point sum is unspecified.
        assert not failure(world, f"{before} = PREVIOUS({aggregate})")
    found = failure(world, f"count(*) > 0 AND previous({aggregate}) IS NULL")
    assert f"previous({aggregate}) = {value[:12]}" in found


def test_previous_can_filter_an_aggregate(world: SpreadWorld) -> None:
    assert not failure(world, "count(*) FILTER (WHERE x > previous(max(x))) = 20")


def test_a_comparison_is_skipped_without_an_earlier_value(world: SpreadWorld) -> None:
    text, route = "count(gap) > 9 * previous(count(gap))", world.context.routing.datasets[FLIGHTS]
    assert failure(world, text)
    assert not failure(world, text, columns=tuple(c for c in route.columns if c.name != "gap"))
    assert not Check(FLIGHTS, text).failure(route, (), lambda *_: [False])


def test_stored_values_replace_an_unreadable_epoch(world: SpreadWorld) -> None:
    def unreadable(_route: DatasetRoute, _sql: str) -> Sequence[Any]:
        raise ColdReadFailed("The test says so.")

    check = Check(FLIGHTS, "count(*) > previous(count(*))")
    route, stored = world.context.routing.datasets[FLIGHTS], [CheckValue("count(*)", "7", "BIGINT")]
    assert check.previous(route, stored, unreadable) == stored
    assert check.previous(route, (), unreadable) == []


@pytest.mark.parametrize("key", ["x", "name", "gap", "odd", "carrier, day", '"at", name', "s"])
@pytest.mark.parametrize("gather_rows", [15, 4_000_000])
def test_unique_counts_the_duplicate_keys_of_all_hosts(
    world: SpreadWorld, key: str, gather_rows: int
) -> None:
    present = " AND ".join(f"{column} IS NOT NULL" for column in key.split(","))
    groups = f"SELECT 1 FROM acme.flights WHERE {present} GROUP BY {key} HAVING count(*) > 1"
    expected = len(world.expected(groups).rows)
    limited = world.with_quota(max_gather_rows=gather_rows)
    found = failure(limited, f"unique({key})")
    assert f" {expected} duplicate" in found if expected else not found


@pytest.mark.parametrize(
    "text",
    [
        "",
        "true",
        "x > 0",
        "count(*) > x",
        "count(*) >",
        "count(*) > ?",
        "count(*) > 0; DROP TABLE flights",
        "count(*) > 0, count(*) > 1",
        "count(*) > 0) FROM hops UNION SELECT (true",
        "count(*) > (SELECT count(*) FROM other.secrets)",
        "count(*) > (SELECT count(*) FROM read_csv('/etc/passwd'))",
        "count(*) > (SELECT 1)",
        "max(getenv('HOME')) = ''",
        "count(*) OVER () > 0",
        "count(*) > random()",
        "count(*) > previous(x)",
        "count(*) > previous()",
        "count(*) > previous(1)",
        "count(*) > previous(previous(count(*)))",
        "previous(count(*)) > 0",
        "unique()",
        "unique(*)",
        "unique(x + 1)",
        "unique(x FROM hops)",
        "unique(x) AND count(*) > 0",
    ],
)
def test_invalid_checks_are_rejected(text: str) -> None:
    with pytest.raises(QueryError):
        Check(FLIGHTS, text)
