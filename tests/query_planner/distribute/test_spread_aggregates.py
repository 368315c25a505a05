"""Percentiles, DISTINCT aggregates and sketches on spread tables need no individual rows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of

pytestmark = pytest.mark.property

# Group 3 has only NULLs. Group 4 is in only one shard, and its values hardly repeat.
ROWS: Final = """
SELECT i AS id, CASE WHEN i > 590 THEN 4 ELSE i % 4 END AS k, i % 3 > 0 AS flag,
    CAST(CASE WHEN k <> 3 THEN nullif(i * i % 23, 8) END AS INTEGER) AS n,
    n::TINYINT AS tiny, n::SMALLINT AS small, n * 1234567890123 AS big, n::UINTEGER AS unsigned,
    n::UBIGINT AS ubig, n::HUGEINT AS huge, n / 7 AS wide, (n * n / 7)::FLOAT AS narrow,
    (n / 7)::DECIMAL(9, 2) AS price, DATE '2024-02-20' + n AS day,
    TIMESTAMP '2024-02-20' + to_minutes(n) AS moment, moment::TIMESTAMPTZ AS instant,
    moment::TIMESTAMP_NS AS nanos, moment::TIME AS clock, 'it''s {' || n AS name,
    md5(n::VARCHAR)::UUID AS token, ['a', '{b''s}'][n % 2 + 1]::ENUM('a', '{b''s}') AS label
FROM range(600) t(i)
"""
NUMBERS: Final = ("n", "tiny", "small", "big", "unsigned", "wide", "narrow", "price", "n * 2 - k")
TIMES: Final = ("day", "moment", "instant")
GROUPINGS: Final = (
    "",
    "WHERE abs(id) < 0",
    "GROUP BY k ORDER BY k",
    "GROUP BY ROLLUP (k, flag) ORDER BY k, flag",
)


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with duckdb.connect(config={"threads": "1"}) as plain:
        plain.execute(f"CREATE TABLE t AS {ROWS}")
        rows = plain.sql("FROM t").to_arrow_table()
        cuts = {"t": [rows[:200], rows[200:200], rows[200:450], rows[450:]]}
        world = world_of(random.Random(2), plain, cuts, set(), 3, {"id"}, is_regular=True)
        with world.sharded:
            yield world


def selecting(calls: list[str], rest: str = "") -> str:
    return f"SELECT {', '.join(f'{call} AS c{n}' for n, call in enumerate(calls))} FROM t {rest}"


def check(world: SpreadWorld, sql: str) -> int:
    """Check that `sql` is merged from partial results, and return how many rows are sent."""
    plan = world.plan(sql)
    (partial,) = plan.fragments[0].inputs
    assert "partial results" in partial.because
    assert world.run(plan) == world.expected(sql)
    return sum(len(world.sharded.sql(part.sql).fetchnumpy()["accel_k0"]) for part in partial.parts)


@pytest.mark.parametrize("rest", GROUPINGS)
def test_percentiles_equal_duckdb_s_to_the_last_bit(world: SpreadWorld, rest: str) -> None:
    calls = [f"quantile_cont({one}, 0.371)" for one in NUMBERS]
    calls += [f"quantile_disc({one}, 0.9)" for one in TIMES]
    calls += [
        "median(n) FILTER (WHERE flag)",
        "quantile_disc(CASE WHEN n > 9 THEN 'NaN'::DOUBLE ELSE wide END, [0.2, 0.9])",
        "quantile_cont(narrow, [0.013, 0.55, 1]) FILTER (WHERE id % 7 = 1)",
        "percentile_cont(0.95) WITHIN GROUP (ORDER BY wide DESC)",
        "percentile_disc(0.5) WITHIN GROUP (ORDER BY id % 9) FILTER (WHERE n > 3)",
        "(list(n ORDER BY n DESC))[count(*) // 2 + 1]",
        "list(n ORDER BY n)[2]",
        "list_extract(array_agg(n ORDER BY n), CAST(ceil(0.9 * count(*)) AS BIGINT))",
        "count(*)",
        "avg(n)",
        "arg_max(id, id)",
    ]
    check(world, selecting(calls, rest))


def test_percentile_can_filter_and_sort_groups(world: SpreadWorld) -> None:
    check(
        world,
        "SELECT k, rank() OVER (ORDER BY median(n), k) AS r FROM t GROUP BY k "
        "HAVING quantile_cont(n, 0.9) > 3 ORDER BY quantile_disc(id % 50, 0.4) DESC, k LIMIT 3",
    )


@pytest.mark.parametrize("rest", GROUPINGS)
def test_any_number_of_distinct_aggregates_is_merged(world: SpreadWorld, rest: str) -> None:
    calls = [f"count(DISTINCT {one})" for one in ("n", "token", "wide", "(k, name)", "k", "id")]
    calls += [
        "sum(DISTINCT n) FILTER (WHERE id < 20)",
        "count(DISTINCT name) FILTER (WHERE id < 9)",
        "count(DISTINCT name) FILTER (WHERE n > 9)",
        "count(DISTINCT label) FILTER (WHERE n = 1)",
        "count(DISTINCT id) FILTER (WHERE flag)",
        "approx_count_distinct(n)",
        "avg(n)",
    ]
    check(world, selecting(calls, rest))


def test_values_of_two_arguments_are_not_combined(world: SpreadWorld) -> None:
    sql = selecting(["median(id % 10)", "count(DISTINCT id % 11)", "count(*)"])
    assert check(world, sql) <= 2 * (10 + 11)


def test_values_that_fail_the_filter_are_not_sent(world: SpreadWorld) -> None:
    assert check(world, selecting(["median(id) FILTER (WHERE id % 100 = 0)"])) <= 6 + 2


def test_sketches_are_merged_for_arguments_of_any_type(world: SpreadWorld) -> None:
    simple = [*NUMBERS, *TIMES, "ubig", "nanos", "name", "token", "label", "flag"]
    ordered = [*NUMBERS, *TIMES, "ubig", "huge", "nanos", "clock"]
    calls = [f"approx_count_distinct({one})" for one in (*simple, "huge", "clock", "(k, [n])")]
    calls += [f"list_sort(approx_top_k({one}, 99))" for one in simple]
    calls += [f"approx_quantile({one}, 0) FILTER (WHERE id % 70 = 2)" for one in ordered]
    calls += [f"approx_quantile({one}, [0, 1]) FILTER (WHERE id % 70 = 2)" for one in ordered]
    calls += [f"avg({one})" for one in ("moment", "instant", "nanos", "clock")]
    check(world, selecting(calls, "GROUP BY k ORDER BY k"))


@pytest.mark.parametrize(
    "sql",
    [
        "SUMMARIZE t",
        'summarize SELECT n + 1 AS "it\'s", [n] AS l, moment::TIMESTAMP_MS AS ms FROM t WHERE k',
        "SUMMARIZE (SELECT n, name FROM t WHERE abs(id) < 0)",
        "WITH a AS (SELECT wide, day FROM t) SELECT * FROM (SUMMARIZE a) AS s ORDER BY 1",
    ],
)
def test_summarize_merges_partial_results(world: SpreadWorld, sql: str) -> None:
    plan = world.plan(sql)
    assert all("partial results" in source.because for source in plan.fragments[0].inputs)
    found, expected = world.relation(plan), world.plain.sql(sql)
    assert (found.columns, found.types) == (expected.columns, expected.types)
    for row, wanted in zip(found.fetchall(), expected.fetchall(), strict=True):
        assert row[:5] + row[10:] == wanted[:5] + wanted[10:]
        assert [one is None for one in row] == [one is None for one in wanted]
        if wanted[6] is None:
            assert row[5] == wanted[5]
        else:  # The quartiles are estimates.
            assert [*map(float, row[5:7])] == pytest.approx([*map(float, wanted[5:7])])
            spread = float(wanted[6]) / 2
            assert [*map(float, row[7:10])] == pytest.approx(
                [*map(float, wanted[7:10])], abs=spread
            )
