"""Usual spellings of web analytics return DuckDB's results, and send no row for each visitor."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from typing import Final

import duckdb
import pytest
import web_events
from planner_spread_world import SpreadWorld, world_of
from query_results import difference, plain_result, result_of

ROWS: Final = 8000
MAX_SENT: Final = 400
"""The limit on the rows that one statement transfers. Three hosts have about 600 visitors."""
TABLES: Final = {
    "events": f"SELECT * REPLACE (latency_ms // 50 * 50 AS latency_ms)"
    f" FROM ({web_events.events(ROWS, pages=20)})",
    "visits": "SELECT *, ts::DATE AS day FROM events",
    "visitors": web_events.visitors(ROWS),
    "pages": "SELECT '/page/' || i AS page, i % 5 AS section FROM range(30) AS t(i)",
    "days": "SELECT DATE '2023-12-30' + i::INT AS day FROM range(35) AS t(i)",
}
_VIEWERS: Final = "(SELECT visitor_id FROM events WHERE event_type = 'view')"
_FIRSTS: Final = "(SELECT visitor_id, min(ts)::DATE AS since FROM events GROUP BY 1)"
_LATEST: Final = "ORDER BY ts DESC LIMIT 5"
SPELLINGS: Final = {
    "alias in WHERE": """SELECT ts::DATE AS day, count(DISTINCT visitor_id) FROM events
        WHERE day > DATE '2024-01-05' GROUP BY day""",
    "aliases in the select list": """SELECT ts::DATE AS day, day + 1, count(*) AS n,
        count(DISTINCT visitor_id) AS v, n / v AS ratio, ratio * 2 FROM events GROUP BY ALL""",
    "alias that a column hides": """SELECT -latency_ms // 100 AS latency_ms, 1 + 1 AS two,
        count(*) FROM events WHERE latency_ms > 100 * two GROUP BY 1, 2""",
    "literal with GROUP BY ALL": "SELECT 'all' AS site, page, count(*) FROM events GROUP BY ALL",
    "share of a total": """SELECT event_type,
        count(DISTINCT visitor_id) / (SELECT count(*) FROM visitors) AS share
        FROM events GROUP BY 1""",
    "calendar": """SELECT day, count(DISTINCT visitor_id) FROM days
        LEFT JOIN events ON ts::DATE = day GROUP BY day""",
    "series": """WITH weeks AS (SELECT week
            FROM range(TIMESTAMP '2023-12-18', TIMESTAMP '2024-02-12', INTERVAL 7 DAY) AS t(week))
        SELECT week, count(*), count(DISTINCT visitor_id), median(latency_ms) FROM weeks
        LEFT JOIN events ON ts >= week AND ts < week + INTERVAL 7 DAY GROUP BY week""",
    "outer join with USING": """SELECT page, count(DISTINCT visitor_id) FROM pages
        LEFT JOIN events USING (page) GROUP BY 1""",
    "right join": "SELECT section, count(ts) FROM events RIGHT JOIN pages USING (page) GROUP BY 1",
    "two outer joins": """SELECT section, count(device) FROM pages AS p
        LEFT JOIN events AS e ON e.page = p.page LEFT JOIN visitors USING (visitor_id)
        WHERE section > 1 GROUP BY 1""",
    "correlated count": """SELECT day, (SELECT count(*) FROM events WHERE ts::DATE = day) AS n
        FROM days""",
    "correlated join": """SELECT page FROM pages AS p WHERE NOT EXISTS (
        SELECT * FROM events AS e JOIN visitors USING (visitor_id)
        WHERE e.page = p.page AND device = 'phone')""",
    "existence of a join": """SELECT EXISTS (
        SELECT * FROM events JOIN visitors USING (visitor_id)) AS found""",
    "USING column with its table": """SELECT p.page, count(*) FROM pages AS p
        JOIN events USING (page) GROUP BY page""",
    "nested WITH": f"""WITH cohorts AS (WITH firsts AS {_FIRSTS} SELECT since FROM firsts)
        SELECT since, count(*) FROM (WITH firsts AS (FROM cohorts) FROM firsts) GROUP BY 1""",
    "subqueries without names": f"""SELECT since, count(*) FROM events
        JOIN {_FIRSTS} USING (visitor_id) JOIN (FROM visitors) USING (visitor_id) GROUP BY 1""",
    "DISTINCT ON": """SELECT page, count(*) FROM (
        SELECT DISTINCT ON (visitor_id) page FROM events ORDER BY visitor_id, ts) GROUP BY 1""",
    "NOT IN": f"SELECT count(*) FROM visitors WHERE visitor_id NOT IN {_VIEWERS}",
    "IN in an aggregate": f"SELECT count(*) FILTER (WHERE visitor_id IN {_VIEWERS}) FROM visitors",
    "IN with a row": """SELECT count(*) FROM events
        WHERE (visitor_id, ts) IN (SELECT visitor_id, min(ts) FROM events GROUP BY 1)""",
    "star over a join": f"SELECT * FROM events JOIN visitors USING (visitor_id) {_LATEST}",
    "star with other columns": f"""SELECT e.* EXCLUDE (page), v.* FROM events AS e
        JOIN visitors AS v ON e.visitor_id = v.visitor_id {_LATEST}""",
    "order by another aggregate": """SELECT visitor_id FROM events GROUP BY ALL
        ORDER BY count(*) DESC, max(ts) LIMIT 5""",
    "age": """SELECT count(*) FROM events
        WHERE age(TIMESTAMP '2024-02-01', ts) > INTERVAL 9 DAY""",
    "list that filters a gathered table": """SELECT day FROM days
        WHERE day IN (SELECT d.day FROM days AS d WHERE d.day = DATE '2024-01-02')
        AND 9 < (SELECT median(latency_ms) FROM visits WHERE visits.day = days.day)""",
}
STATEMENTS: Final = {**web_events.STATEMENTS, **SPELLINGS}


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with duckdb.connect(config={"threads": 1}) as plain:
        for name, select in TABLES.items():
            plain.execute(f"CREATE TABLE {name} AS {select}")
        cuts = {name: [plain.table(name).to_arrow_table()] for name in TABLES}
        keys = dict.fromkeys(["events", "visitors", "visits"], web_events.KEY)
        whole, known = {"pages", "days"}, {web_events.KEY}
        world = world_of(random.Random(0), plain, cuts, whole, 4, known, is_regular=True, keys=keys)
        with closing(world.sharded):
            yield world


@pytest.mark.parametrize("name", STATEMENTS)
def test_statement_transfers_few_rows(world: SpreadWorld, name: str) -> None:
    plan, expected = world.plan(sql := STATEMENTS[name]), plain_result(world.plain, sql)
    found = result_of(world.relation(plan))
    order = range(len(expected.names)) if "ORDER BY" in sql.rpartition(")")[2] else None
    assert not difference(expected, found, order)
    assert found.names == expected.names
    assert 0 < sum(world.received.values()) <= MAX_SENT
