"""`date_trunc` to a month or year is rewritten only where the result is the same."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from cut_site import ACME, Site, cut_site

EVENTS = """
SELECT i AS k, i % 5 AS g, i * 0.5 AS x, i::VARCHAR AS name,
    CASE i WHEN 3 THEN NULL WHEN 7 THEN DATE 'infinity' WHEN 9 THEN DATE '-infinity'
        WHEN 17 THEN DATE '0044-03-15 (BC)' WHEN 19 THEN DATE '1969-12-31'
        WHEN 21 THEN DATE '0001-01-01' WHEN 23 THEN DATE '9999-12-31'
        ELSE DATE '2019-12-28' + (i * 9)::INT END AS d,
    TIMESTAMP '2019-12-28 03:00:00' + INTERVAL (i * 9) DAY AS ts
FROM range(200) r(i)
"""
CHEAPER = "CAST(coalesce("


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=200) as site:
        yield site


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT date_trunc('month', d) AS month, sum(x) AS s FROM events GROUP BY month",
        "SELECT date_trunc('YEAR', e.D) y, count(*) FROM events e GROUP BY 1 ORDER BY 1",
        (
            "SELECT datetrunc('year', \"d\") AS y, g, max(x) FROM events WHERE k > 40 "
            "GROUP BY datetrunc('year', d), g ORDER BY datetrunc('year', d) DESC NULLS LAST, g"
        ),
        (
            "SELECT date_trunc('month', d) AS m, date_trunc('week', d) AS w, min(k) FROM events "
            "GROUP BY ALL HAVING min(k) > 3"
        ),
        "SELECT m, count(*) FROM (SELECT date_trunc('month', d) AS m FROM events) GROUP BY m",
        (
            "WITH a AS (SELECT g, date_trunc('year', d) AS y FROM events WHERE name <> 'y') "
            "SELECT y, count(DISTINCT g) FROM a GROUP BY y ORDER BY y"
        ),
        "SELECT DISTINCT date_trunc('month', d) AS \"date_trunc('month', d)\" FROM events",
        "SELECT date_trunc('month', d) AS m, 'date_trunc(''month'', d)' AS t FROM events",
    ],
)
def test_rewritten_date_trunc_has_same_result(site: Site, sql: str) -> None:
    assert CHEAPER in site.physical(sql)
    assert site.differs(sql) == ""
    names, physical_names = site.names(sql)
    assert physical_names == names


@pytest.mark.parametrize(
    "sql",
    [
        # The argument is not a date, or its type is unknown.
        "SELECT date_trunc('month', ts) AS month, sum(x) AS s FROM events GROUP BY month",
        "SELECT date_trunc('month', d) AS m FROM (SELECT ts AS d FROM events)",
        (
            "SELECT date_trunc('month', d) AS m FROM "
            "(SELECT d FROM events UNION ALL SELECT ts FROM events)"
        ),
        "SELECT date_trunc('month', d) AS m FROM (SELECT ts FROM events) e(d)",
        # DuckDB uses the call to skip row groups, or two occurrences would no longer match.
        "SELECT date_trunc('month', d) AS m FROM events WHERE m = TIMESTAMP '2020-02-01'",
        "SELECT count(*) FROM events WHERE date_trunc('month', d) = TIMESTAMP '2020-02-01'",
        (
            "SELECT date_trunc('month', d) AS m FROM events GROUP BY date_trunc('month', d) "
            "HAVING date_trunc('month', d) > TIMESTAMP '2020-02-01'"
        ),
        (
            "SELECT date_trunc('month', d) + INTERVAL 1 DAY AS m FROM events "
            "GROUP BY date_trunc('month', d)"
        ),
        # The item has no alias, or the unit is another one.
        "SELECT date_trunc('month', d), count(*) FROM events GROUP BY 1",
        "SELECT date_trunc('quarter', d) AS q, date_trunc('day', d) AS day FROM events",
    ],
)
def test_other_date_trunc_calls_are_unchanged(site: Site, sql: str) -> None:
    assert CHEAPER not in site.physical(sql)
    assert site.differs(sql) == ""


def test_plan_reports_date_trunc_rewrite(site: Site) -> None:
    plan = site.plan("SELECT date_trunc('month', d) AS m, count(*) FROM events GROUP BY m")
    assert plan.reasons[-1].startswith("date_trunc of a date")
    assert plan.tenant == ACME
