"""A plan is marked as repeatable only if its result depends on nothing but its inputs."""

from __future__ import annotations

import re
from collections.abc import Iterator

import duckdb
import pytest
from cut_site import Site, cut_site

from accel_dask.query_planner.pipeline import plan_query
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.functions.table import CLOCK_WORDS, FUNCTIONS, REPEATABLE

EVENTS = """
SELECT i AS k, i % 90 AS age, i % 2 = 0 AS today,
    TIMESTAMP '2026-01-01' + INTERVAL (i) DAY AS ts
FROM range(200) r(i)
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=200) as site:
        yield site


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT age, today, 'now()', 'current_date' FROM events LIMIT 3",
        "SELECT age(ts, coalesce(ts, ts)) FROM events",
        "SELECT ts AT TIME ZONE 'Europe/Berlin' AS time FROM events",
        "SELECT count(*) FILTER (k > 3), approx_count_distinct(k), current_user FROM events",
        "WITH c(n) AS (SELECT max(k) FROM events) SELECT n::DECIMAL(9, 2) FROM c, range(3)",
    ],
)
def test_repeatable(site: Site, sql: str) -> None:
    assert plan_query(sql, site.context).not_repeatable == ""


@pytest.mark.parametrize(
    "item",
    [
        *sorted(CLOCK_WORDS),
        '"CURRENT_DATE"',
        "RANDOM /* 4711 */ ()",
        '"random"()',
        "uuid()",
        "hex(k, random())",
        "log2(k, random())",
        "log2(k, current_date)",
        "now()",
        "today()",
        "version()",
        "ago(INTERVAL 4711 DAY)",
        "age(ts)",
        "ts.age()",
        "age(coalesce(ts, ts))",
        "age([ts, ts][1])",
        "reservoir_quantile(k, 0.5)",
        "(SELECT max(k) FROM events USING SAMPLE 4711)",
        "(SELECT max(k) FROM events TABLESAMPLE 10 PERCENT (bernoulli))",
        "timezone('Europe/Berlin', '12:00:00'::TIMETZ)",
        "make_time(1, 2, 3) AT TIME ZONE 'Europe/Berlin'",
    ],
)
def test_not_repeatable_also_in_cached_plans(site: Site, item: str) -> None:
    cache = StatementCache()
    for limit in range(4711, 4716):  # The later plans come from a template.
        sql = f"SELECT {item} AS x FROM events WHERE k < {limit}"
        reason = plan_query(sql, site.context, cache).not_repeatable
        assert reason
        assert "471" not in reason


def test_duckdb_marks_no_listed_function_as_volatile() -> None:
    rows = duckdb.sql(
        "SELECT function_name, stability, macro_definition FROM duckdb_functions()"
    ).fetchall()
    # CONSISTENT_WITHIN_QUERY is no evidence: it marks every function that uses the time zone.
    volatile = {name for name, stability, _ in rows if stability == "VOLATILE"}
    volatile = (volatile | FUNCTIONS.keys() - REPEATABLE | CLOCK_WORDS) - {"error"}
    volatile |= {name for name, _, body in rows if volatile & set(re.findall(r"\w+", body or ""))}
    # The planner replaces these with the tenant's names.
    assert REPEATABLE & volatile <= {"current_catalog", "current_database", "current_schema"}


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMPTZ", "TIME"])
@pytest.mark.parametrize("word", ["now", "today", "tomorrow", "yesterday"])
def test_duckdb_does_not_read_the_clock_for_strings(word: str, kind: str) -> None:
    assert duckdb.sql(f"SELECT TRY_CAST('{word}' AS {kind}) IS NULL").fetchall() == [(True,)]
