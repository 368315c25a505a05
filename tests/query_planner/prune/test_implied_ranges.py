"""A condition on a function of a time gets a range of the column, which changes no result."""

# ruff: noqa: E501 - One query per line.
from __future__ import annotations

import random
import re
from collections.abc import Iterator

import pytest
from cut_site import cut_site
from planner_spread_world import SpreadWorld, plain_database, world_of

ROWS = 180_000
EVENTS = f"""
SELECT i AS k, i % 9001 AS g,
    CASE WHEN i % 997 > 0 THEN TIMESTAMP '2024-11-20 07:00' + to_seconds(i * 110) END AS ts,
    ts::TIMESTAMPTZ AS instant, ts::DATE AS day, ts::TIMESTAMP_NS AS precise
FROM range({ROWS}) t(i)
"""
ROLLUPS = ("monthly: date_trunc('month', ts), g; sum(k)",)
RANGE = re.compile(r'''WHERE "(\w+)" (?:>= CAST\('([\d-]+)'[^)]+\)(?: AND "\w+" )?)?(?:< CAST\('([\d-]+)')?''')  # fmt: skip


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    """Yield the table on one executor and on two."""
    with plain_database() as plain:
        plain.execute(f"CREATE TABLE events AS {EVENTS}")
        rows = plain.sql("FROM events").to_arrow_table()
        cuts, known = {"events": [rows[:120_000], rows[120_000:]]}, set(rows.column_names)
        rollups = {"events": ROLLUPS}
        found = [
            world_of(random.Random(2), plain, cuts, set(), hosts, known, rollups, is_regular=True)
            for hosts in (1, 2)
        ]
        yield found
        for world in found:
            world.sharded.close()


CASES = """
ts 2025-03-01 2025-03-08 | select min(k) from events where ts::date between '2025-03-01' and '2025-03-07'
instant 2025-03-01 2025-03-08 | select min(k) from events where date_trunc('day', instant)::date between '2025-03-01' and '2025-03-07'
day 2025-02-01 2025-03-01 | select min(k) from events where year(day) = 2025 and month(day) = 2
ts 2025-01-03 2025-06-06 | select min(k) from events where ts::date in ('2025-06-05', '2025-01-03')
ts 2025-02-02 2025-02-03 | select min(k) from events where ts::timestamptz between '2025-02-02 01:00+00' and '2025-02-02 09:00+00'
ts 2025-06-01 - | select min(k) from events where year(ts) * 100 + month(ts) >= 202506
ts - 2024-12-01 | select min(k) from events where month(ts) = 11
ts 2025-01-06 2025-01-13 | select min(k) from (select k, date_trunc('week', ts) w from events) t where w = '2025-01-06'
day 2025-02-01 2025-03-01 | select k from events where month(day) = 2 and k % 1000 = 0 order by day desc, k limit 5
ts 2025-02-01 2025-03-01 | select i, min(k) from (values (1), (-1)) t(i) left join events on g = i and month(ts) = 2 group by 1 order by 1
ts 2025-02-01 2025-03-01 | select sum(k) from events where year(ts) = 2025 and month(ts) = 2
 | select min(k) from events where ts >= '2025-03-01' and ts < '2025-03-08'
 | select min(k) from events where month(ts) = 2 or g = 5
 | select count(*) from events where k > 0 and (month(ts) = 2 or ts is null)
 | select count(*) from events where k > 0 and (month(ts) > 1 and month(ts) < 12) is not true
 | select min(k) from events where year(ts) = 2020
 | select min(k) from events where precise::date = '2025-03-01'
 | select i, min(k) from (values (1), (-1)) t(i) right join events on g = i and month(ts) = 2 group by 1 order by 1
 | with e as (from events) select (select min(k) from e where month(ts) = 2) a, (select min(k) from e where month(ts) = 3) b
"""


def range_of(sql: str) -> str:
    found = RANGE.search(sql)
    return " ".join(part or "-" for part in found.groups()) if found else ""


@pytest.mark.parametrize("case", CASES.strip().splitlines())
def test_range_has_all_rows_that_the_statement_needs(worlds: list[SpreadWorld], case: str) -> None:
    implied, sql = map(str.strip, case.split("|"))
    assert range_of(worlds[0].plan(sql).fragments[0].sql) == implied
    expected = worlds[0].expected(sql)
    assert [world.answer(sql) for world in worlds] == [expected, expected]


def test_range_of_a_rollup_starts_with_a_whole_bucket() -> None:
    rollups = {"events": ("days: date_trunc('month', ts), CAST(ts AS DATE), g % 500; sum(k)",)}
    with plain_database() as plain:
        plain.execute(f"CREATE TABLE events AS {EVENTS}")
        cuts = {"events": [plain.sql("FROM events").to_arrow_table()]}
        world = world_of(random.Random(2), plain, cuts, set(), 1, {"ts"}, rollups, is_regular=True)
        sql = "select sum(k) from events where cast(ts as date) = '2025-03-09'"
        plan = world.plan(sql)
        assert plan.datasets[0].rollup == "days"
        assert range_of(plan.fragments[0].sql) == "ts 2025-03-01 2025-03-10"
        assert world.answer(sql) == world.expected(sql)
        world.sharded.close()


@pytest.mark.parametrize(
    ("outlier", "implied"),
    [("2031-01-01", "ts 2025-02-03 2025-02-08"), ("infinity", "")],
)
def test_long_span_is_divided_into_longer_periods(outlier: str, implied: str) -> None:
    rows = f"SELECT k, if(k = 9, '{outlier}', ts) AS ts FROM ({EVENTS})"
    with cut_site(rows, rows=ROWS) as site:
        sql = "SELECT count(*) AS n FROM events WHERE ts::DATE = '2025-02-03'"
        assert range_of(site.physical(sql)) == implied
        assert not site.differs(sql)
