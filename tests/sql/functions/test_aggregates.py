"""Every claim in an aggregate's row of the function table holds in DuckDB."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import SpreadWorld, plain_database, world_of

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.functions.records import Decomposition
from accel_dask.sql.functions.table import FUNCTIONS, names_where

pytestmark = pytest.mark.property

# Group 3 has only NULLs, and group 4 is in only one shard.
ROWS = """
SELECT CASE WHEN i > 56 THEN 4 ELSE i % 4 END AS k, i % 3 > 0 AS flag,
    CAST(CASE WHEN k <> 3 THEN nullif(i * 7 % 61 + 1, 8) END AS INTEGER) AS n,
    CAST(n % 5 + 1 AS UTINYINT) AS tiny, n % 3 = 0 AS b, i * 13 % 61 / 4 AS other
FROM range(60) t(i)
"""
SPLIT = sorted(names_where(lambda row: (row.state and not row.constant) or row.partial))
STORED = sorted(names_where(lambda row: row.rollup))


def call_of(name: str, column: str = "n") -> str:
    row = FUNCTIONS[name]
    first = "b" if row.name in {"bool_and", "bool_or", "count_if"} else column
    if row.name == "any_value":
        first = f"CASE WHEN {column} > 0 THEN k END"
    if row.name.startswith("percentile_"):
        return f"{name}(0.3) WITHIN GROUP (ORDER BY {first})"
    if row.name.startswith("quantile_"):
        return f"{name}({first}, 0.3)"
    return f"{name}({', '.join([first, 'other'][: row.arity])})"


def items_of(names: list[str], column: str = "n") -> str:
    """Return each aggregate alone, with FILTER, and as the operand of a tight operator."""
    calls = [call_of(name, column) for name in names]
    filtered = [
        f"{call_of(name, column)} FILTER (WHERE flag)"
        for name in names
        if not FUNCTIONS[name].is_macro
    ]
    items = [*calls, *filtered, *(f"2 / {call}::DOUBLE" for call in calls)]
    return ", ".join(f"{item} AS c{number}" for number, item in enumerate(items))


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    """Yield the table on three executors, with a rollup for each aggregate that can have one."""
    measures = {FUNCTIONS[name].name: call_of(name) for name in STORED if FUNCTIONS[name].arity}
    rollups = {"t": (f"r: k, flag; {', '.join(measures.values())}",)}
    with plain_database() as plain:
        plain.execute(f"CREATE TABLE t AS {ROWS}")
        rows = plain.sql("FROM t").to_arrow_table()
        cuts = {"t": [rows[:20], rows[20:20], rows[20:45], rows[45:]]}
        world = world_of(random.Random(2), plain, cuts, set(), 3, set(), rollups)
        with world.sharded:
            yield world


def checked_plan(world: SpreadWorld, sql: str) -> QueryPlan:
    """Return the plan of `sql`, after comparing its types and rows with DuckDB's."""
    plan = world.plan(sql)
    found, expected = world.relation(plan), world.plain.sql(sql)
    assert found.types == expected.types
    assert [list(row) for row in found.fetchall()] == [
        [
            pytest.approx(value, rel=1e-9, abs=1e-9, nan_ok=True)
            if isinstance(value, float)
            else value
            for value in row
        ]
        for row in expected.fetchall()
    ]
    return plan


def without_rollups(world: SpreadWorld) -> SpreadWorld:
    return replace(world, context=replace(world.context, use_rollups=False))


@pytest.mark.parametrize("rest", ["GROUP BY k ORDER BY k", "WHERE abs(k) < 0"])
def test_partial_results_merge_to_the_whole(world: SpreadWorld, rest: str) -> None:
    plan = checked_plan(without_rollups(world), f"SELECT {items_of(SPLIT)} FROM t {rest}")
    assert "partial results" in plan.fragments[0].inputs[0].because


def test_one_row_can_have_any_number_of_parts_with_operators(
    world: SpreadWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    formula = "(sum({2}){filter} / sum({1}){filter} - (sum({0}){filter} / sum({1}){filter}) ^ 2)"
    textbook = Decomposition(formula, ("sum({x})", "count({x})", "sum({x} * {x})"))
    row = replace(FUNCTIONS["var_pop"], state=None, partial=textbook)
    monkeypatch.setattr("accel_dask.query_planner.distribute.aggregates.row_of", lambda _: row)
    plan = checked_plan(without_rollups(world), f"SELECT {items_of(['var_pop'], 'n + 1')} FROM t")
    assert "sum((n + 1) * (n + 1))" in plan.fragments[0].inputs[0].parts[0].sql


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT DATE '2026-01-01' + INTERVAL (k) DAY, count(*) FROM t GROUP BY 1",
        "SELECT date(to_timestamp(k) AT TIME ZONE 'Asia/Tokyo'), count(*) FROM t GROUP BY 1",
    ],
)
def test_aliases_are_not_needed_for_partial_results(world: SpreadWorld, sql: str) -> None:
    plan = checked_plan(without_rollups(world), f"{sql} ORDER BY 1, 2")
    assert world.relation(plan).columns == world.plain.sql(sql).columns
    assert "partial results" in plan.fragments[0].inputs[0].because


def test_average_without_a_state_is_one_operand(world: SpreadWorld) -> None:
    sql = f"SELECT {items_of(['avg'], 'tiny')}, 2 / avg(tiny) AS c FROM t GROUP BY k ORDER BY k"
    (partial,) = checked_plan(without_rollups(world), sql).fragments[0].inputs
    assert "count(tiny)" in partial.parts[0].sql


def test_average_of_any_number_is_split(world: SpreadWorld) -> None:
    arguments = ["coalesce(n, 0)", "length(n::VARCHAR)", "n::FLOAT", "abs(n) * 0.5", "n::HUGEINT"]
    items = ", ".join(f"avg({argument}) AS c{n}" for n, argument in enumerate(arguments))
    plan = checked_plan(without_rollups(world), f"SELECT {items} FROM t")
    assert "partial results" in plan.fragments[0].inputs[0].because


@pytest.mark.parametrize("rest", ["GROUP BY k ORDER BY k", "WHERE abs(k) < 0"])
def test_rollup_formulas_give_the_whole(world: SpreadWorld, rest: str) -> None:
    plan = checked_plan(world, f"SELECT {items_of(STORED)} FROM t {rest}")
    assert plan.datasets[0].rollup, plan.rollups


def test_distinct_values_suffice(world: SpreadWorld) -> None:
    names = sorted(names_where(lambda row: row.takes_distinct))
    calls = [call_of(name, "k").replace("(b)", "(flag)") for name in names]
    items = ", ".join(f"{call.replace('(', '(DISTINCT ')} AS c{n}" for n, call in enumerate(calls))
    assert checked_plan(world, f"SELECT {items} FROM t").datasets[0].rollup
    plan = checked_plan(without_rollups(world), f"SELECT {items} FROM t")
    assert "partial results" in plan.fragments[0].inputs[0].because


def test_duplicates_and_order_have_no_effect_where_claimed(world: SpreadWorld) -> None:
    def results(names: frozenset[str], source: str) -> tuple[object, ...]:
        calls = ", ".join(map(call_of, sorted(names - {"grouping", "grouping_id"})))
        return world.plain.sql(f"SELECT {calls} FROM {source}").fetchall()[0]

    names = names_where(lambda row: row.ignores_duplicates)
    assert results(names, "(FROM t UNION ALL FROM t WHERE n < 30)") == results(names, "t")
    names = names_where(lambda row: row.ignores_order and row.is_aggregate)
    assert results(names, "(FROM t ORDER BY other OFFSET 0)") == pytest.approx(results(names, "t"))


def test_macros_and_aliases_are_duckdb_s() -> None:
    rows = duckdb.sql(
        "SELECT DISTINCT function_name, function_type, alias_of FROM duckdb_functions()"
    ).fetchall()
    aggregates = names_where(lambda row: row.is_aggregate)
    macros = {name for name, kind, _ in rows if kind == "macro"}
    assert names_where(lambda row: row.is_macro) == macros & aggregates
    pairs = [(name, other) for name, _, other in rows if name in FUNCTIONS and other in FUNCTIONS]
    assert [pair for pair in pairs if FUNCTIONS[pair[0]] is not FUNCTIONS[pair[1]]] == []


def test_geometric_mean_of_zeros_negatives_and_nulls() -> None:
    groups = "[2, 8, 4], [0, 3, 5], [-1, 3, 5], [NULL, 9, NULL], [NULL, NULL, NULL], [0, -1, NULL]"
    items = "geomean(n) AS a, geometric_mean(price) AS b, 2 ^ geomean(n / 2) AS c"
    with plain_database() as plain:
        plain.execute(
            f"CREATE TABLE t AS SELECT k, [{groups}][k][i] AS n, (n * 0.25)::DECIMAL(9, 2) AS price"
            " FROM range(1, 7) a(k), range(1, 4) b(i), range(2) ORDER BY i, k"
        )
        rows = plain.sql("FROM t").to_arrow_table()
        cuts = {"t": [rows[:12], rows[12:24], rows[24:]]}
        rollups = {"t": ("r: k; geomean(n), geomean(price), geometric_mean(n / 2)",)}
        stored = world_of(random.Random(2), plain, cuts, set(), 3, set(), rollups)
        with stored.sharded:
            for rest in ("GROUP BY k ORDER BY k", "WHERE k IN (1, 4, 5)", "WHERE abs(k) < 0"):
                sql = f"SELECT {items} FROM t {rest}"
                assert checked_plan(stored, sql).datasets[0].rollup
                plan = checked_plan(without_rollups(stored), sql)
                assert "partial results" in plan.fragments[0].inputs[0].because


@pytest.mark.parametrize("call", ["geomean(n) FILTER (WHERE flag)", "geomean(DISTINCT k)"])
def test_geometric_mean_rejects_what_duckdb_rejects(world: SpreadWorld, call: str) -> None:
    for run in (world.expected, world.answer, without_rollups(world).answer):
        with pytest.raises(duckdb.InvalidInputException, match="geomean"):
            run(f"SELECT {call} AS c FROM t")
