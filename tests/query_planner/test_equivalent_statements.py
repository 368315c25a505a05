"""Equivalent spellings of a statement get the same rollup, shards and distribution.

`ACCEL_SPELLING_STATEMENTS` sets the number of statements on each table.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from batches import sample_size
from equivalent_statements import (
    DIALECTS,
    SUBJECTS,
    VARIATIONS,
    Statement,
    Subject,
    random_statement,
    random_variations,
)
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.functions.table import FUNCTIONS

pytestmark = pytest.mark.property

COUNT = int(os.environ.get("ACCEL_SPELLING_STATEMENTS", sample_size(75)))


class Decisions(NamedTuple):
    rollups: list[str]
    shards: list[str]
    scanned_rows: int | None
    """This differs if only one of two plans reads the ends of its period from the base rows."""
    inputs: list[str]
    """What the other executors send to the coordinator, such as partial results or rows."""

    @classmethod
    def of(cls, plan: QueryPlan) -> Decisions:
        inputs = (one.because for one in plan.fragments[0].inputs)
        return cls(
            rollups=[used.rollup for used in plan.datasets if used.rollup],
            shards=[shard for used in plan.datasets for shard in used.content],
            scanned_rows=plan.verdict.scan_rows,
            inputs=sorted(re.sub(r"^\w+: | from \d+ executors?$", "", text) for text in inputs),
        )


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(2, {subject.table: subject.rollups for subject in SUBJECTS}) as found:
        yield found


def cases(subject: Subject) -> Iterator[tuple[Statement, dict[str, set[str]]]]:
    """Yield statements, each with its variations for every dialect."""
    rng = random.Random(subject.table)
    for _ in range(COUNT):
        yield random_statement(rng, subject), {one: random_variations(rng) for one in DIALECTS}


@pytest.mark.parametrize("subject", SUBJECTS, ids=lambda subject: subject.table)
def test_spelling_does_not_change_the_plan(gateway: PlanningGateway, subject: Subject) -> None:
    plain, differences = [], {}
    for statement, spellings in cases(subject):
        expected = Decisions.of(gateway.plan(statement.text("duckdb")))
        plain.append(expected)
        for dialect, variations in spellings.items():
            plan = gateway.plan(statement.text(dialect, variations), dialect)
            if Decisions.of(plan) != expected:
                cause, report = reduced(gateway, statement, dialect, variations, expected)
                differences[cause] = report
            if dialect == "duckdb":  # The other dialects have their own types and rounding.
                rows = gateway.world.relation(plan).fetchall()
                oracle = gateway.world.plain.sql(statement.text(dialect)).fetchall()
                assert sorted(rows) == [pytest.approx(row) for row in sorted(oracle)], plan.sql
    if differences:
        pytest.fail("\n\n".join(differences.values()), pytrace=False)
    for decision in zip(*plain, strict=True):
        assert len(set(map(str, decision))) > 1, "The statements do not exercise a decision."


@pytest.mark.parametrize(
    "condition",
    [
        "('a' = 'b')OR(started >= '2024-04-19')",
        "'a' = 'b'\tOR\tstarted >= '2024-04-19'",
        "'a'  =  'b' OR started >= '2024-04-19'",
        "false OR started >= '2024-04-19'",
        "started  +  INTERVAL 1 HOUR >= TIMESTAMP '2024-04-19 01:00'",
        "started\n+ INTERVAL 1 HOUR >= TIMESTAMP '2024-04-19 01:00'",
        "date_add(started, INTERVAL 1 HOUR) >= TIMESTAMP '2024-04-19 01:00'",
        "started::STRING >= '2024-04-19'",
        "CAST( started AS TEXT ) >= '2024-04-19'",
        "started::TIMESTAMP >= '2024-04-19'",
        "started::TIMESTAMPTZ >= '2024-04-19 00:00'",
        "started AT TIME ZONE 'UTC' >= '2024-04-19'",
    ],
)
def test_layout_does_not_hide_a_period(gateway: PlanningGateway, condition: str) -> None:
    tile = "SELECT count(*) FROM requests WHERE service = 1 AND ({})"
    plan, plain = (gateway.plan(tile.format(one)) for one in (condition, "started >= '2024-04-19'"))
    assert Decisions.of(plan) == Decisions.of(plain)
    expected = gateway.world.plain.sql(tile.format(condition))
    assert gateway.world.relation(plan).fetchall() == expected.fetchall()


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    ("shift", "is_whole"),
    [
        ("INTERVAL '1 day' * extract(dow FROM started)::INT", True),
        ("service * INTERVAL '2 hours'", True),
        ("service * INTERVAL '50 minutes'", False),
        ("INTERVAL '1 hour' * (service * 0.5::FLOAT8)", False),
    ],
)
def test_shift_by_whole_buckets_keeps_the_rollup(
    gateway: PlanningGateway, dialect: str, shift: str, is_whole: bool
) -> None:
    sql = f"SELECT (started - {shift})::DATE, count(*) FROM requests GROUP BY 1 ORDER BY 1"
    plan = gateway.plan(sql, dialect)
    assert bool(plan.datasets[0].rollup) == is_whole
    assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()


@pytest.mark.parametrize("kind", ["TIMESTAMP", "TIMESTAMPTZ"])
@pytest.mark.parametrize(
    "test",
    [
        ">= '2024-04-19 02:10:00'",
        "<= '2024-04-19 02:00:00+05'",
        "BETWEEN '2024-04-18 23:30:00-03' AND '2024-04-20'",
    ],
)
def test_string_has_the_type_of_the_cast_beside_it(
    gateway: PlanningGateway, kind: str, test: str
) -> None:
    sql = f"SELECT count(*) FROM requests WHERE started::{kind} {test}"
    plan = gateway.plan(sql)
    assert plan.datasets[0].rollup
    assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()


@pytest.mark.parametrize(
    ("function", "condition"),
    [
        ("date_trunc", "{}('day', started) >= '2024-04-19'"),
        ("date_trunc", "strftime({}('month', started), '%Y-%m-%d') = '2024-04-01'"),
        ("date_trunc", "date_diff('month', {}('month', started), DATE '2024-04-19') = 0"),
        ("date_trunc", "started >= (SELECT {}('day', max(started)) FROM requests)"),
        ("date_trunc", "started >= (SELECT max({}('day', started)) FROM requests)"),
        ("date_part", "{0}('year', started) = 2024 AND {0}('month', started) = 4"),
        ("date_diff", "{}('day', started, TIMESTAMP '2024-04-20') < 2"),
        ("lower", "({}('ALL') = 'none' OR started >= '2024-04-19')"),
        ("upper", "({}('all') = 'NONE' OR started >= '2024-04-19')"),
    ],
)
def test_other_name_of_a_function_does_not_change_the_plan(
    gateway: PlanningGateway, function: str, condition: str
) -> None:
    tile = f"SELECT count(*) FROM requests WHERE {condition}"
    expected = Decisions.of(gateway.plan(tile.format(function)))
    for name in FUNCTIONS[function].aliases:
        plan = gateway.plan(sql := tile.format(name))
        assert Decisions.of(plan) == expected, sql
        assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()


@pytest.mark.parametrize("hosts", [1, 2])
def test_alias_does_not_change_the_plan(hosts: int) -> None:
    items = [
        "percentile_cont(0.5) WITHIN GROUP (ORDER BY quantity)",
        "percentile_disc(ARRAY[0.5, .9]) WITHIN GROUP (ORDER BY quantity DESC) FILTER (store = 1)",
        "quantile_cont(quantity, [0.5, 0.9])",
        "list(quantity ORDER BY quantity)[5]",
        "sum(quantity) // 1e3 ** 2",
        "count(*) FILTER (WHERE store IS DISTINCT FROM 1)",
        "avg(sum(quantity)) OVER (ORDER BY store ROWS BETWEEN 6 PRECEDING AND CURRENT ROW)",
    ]
    with planning_gateway(hosts, {"sales": ["counts: store, quantity; count(*)"]}) as gateway:
        for item in items:
            sql = "SELECT store, {} FROM sales GROUP BY store ORDER BY store"
            plan, named = (gateway.plan(sql.format(one)) for one in (item, f"{item} AS m"))
            assert Decisions.of(plan) == Decisions.of(named), item
            assert Decisions.of(plan).rollups or hosts > 1, item
            assert gateway.world.run(plan) == gateway.world.expected(sql.format(item))


def reduced(
    gateway: PlanningGateway,
    statement: Statement,
    dialect: str,
    variations: set[str],
    expected: Decisions,
) -> tuple[str, str]:
    """Return the dialect and the fewest variations that change the plan, and a full report."""

    def decisions(chosen: set[str]) -> Decisions:
        return Decisions.of(gateway.plan(statement.text(dialect, chosen), dialect))

    for variation in sorted(variations):
        if decisions(variations - {variation}) != expected:
            variations = variations - {variation}
    cause = f"{dialect} with {sorted(variations)}"
    return cause, (
        f"{cause}:\n{statement.text(dialect, variations)}\n  {decisions(variations)}\n"
        f"{statement.text('duckdb')}\n  {expected}"
    )


def test_every_variation_is_exercised() -> None:
    exercised = {
        variation
        for subject in SUBJECTS
        for statement, spellings in cases(subject)
        for dialect, variations in spellings.items()
        for variation in variations
        if statement.text(dialect, variations) != statement.text(dialect, variations - {variation})
    }
    assert exercised == set(VARIATIONS)
