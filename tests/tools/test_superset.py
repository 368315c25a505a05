"""Superset, in its own environment and in Chromium, on a real cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd
import pytest
from browser import browser_page, screenshot
from shop_cluster import LONG_QUERY, Shop, open_shop
from superset_server import PLACE, Superset, serving
from waiting import wait_until

from accel_dask.local.cluster import LocalOptions

pytestmark = [pytest.mark.tools, pytest.mark.timeout(900)]
by_each_protocol = pytest.mark.parametrize("protocol", ["accel", "postgres"])

REVENUE = {
    "expressionType": "SIMPLE", "aggregate": "SUM", "column": {"column_name": "amount"},
    "label": "revenue",
}  # fmt: skip
DATES = {
    "expressionType": "SIMPLE", "clause": "WHERE", "subject": "ordered",
    "operator": "TEMPORAL_RANGE", "comparator": "No filter",
}  # fmt: skip
CHARTS = {
    "Orders": {"viz_type": "big_number_total", "metric": "count", "y_axis_format": ",d"},
    "Revenue by month": {
        "viz_type": "echarts_timeseries_bar", "x_axis": "ordered", "time_grain_sqla": "P1M",
        "metrics": [REVENUE], "show_legend": False,
    },
    "Cities": {
        "viz_type": "table", "query_mode": "aggregate", "groupby": ["city"],
        "metrics": [REVENUE, "count"],
    },
}  # fmt: skip
EXPECTED = (
    "count(*)",
    "epoch_ms(date_trunc('month', ordered)), sum(amount)::DOUBLE",
    "city, sum(amount)::DOUBLE, count(*)",
)
FLOORS = {
    "PT1S": "s", "PT5S": "5s", "PT30S": "30s", "PT1M": "min", "PT5M": "5min", "PT10M": "10min",
    "PT15M": "15min", "PT30M": "30min", "PT1H": "h", "PT6H": "6h", "P1D": "D",
}  # fmt: skip
PERIODS = {
    "P1W": "W-SUN", "P1M": "M", "P3M": "Q", "P1Y": "Y",
    "1969-12-28T00:00:00Z/P1W": "W-SAT", "1969-12-29T00:00:00Z/P1W": "W-SUN",
    "P1W/1970-01-03T00:00:00Z": "W-SAT", "P1W/1970-01-04T00:00:00Z": "W-SUN",
}  # fmt: skip


class Added(NamedTuple):
    database: int
    dataset: int


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with open_shop(tmp_path_factory.mktemp("lake"), LocalOptions(postgres=True)) as opened:
        yield opened


@pytest.fixture(scope="module")
def superset(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Superset]:
    with serving(tmp_path_factory.mktemp("superset")) as url, browser_page() as page:
        yield Superset(url, page)


@pytest.fixture
def protocol() -> str:
    return "accel"


@pytest.fixture
def added(
    shop: Shop, superset: Superset, protocol: str, request: pytest.FixtureRequest
) -> Iterator[Added]:
    """Create a Superset database, and add its `orders` table as a dataset."""
    if protocol == "accel":
        url = shop.cluster.gateway_urls[0].replace("grpc", "accel") + "/"
    else:
        url = shop.cluster.protocol_urls[protocol] + "/accel"
    fields = {
        "database_name": request.node.name,
        "sqlalchemy_uri": url.replace("://", f"://acme:{shop.token}@"),
        "extra": json.dumps({"cost_estimate_enabled": True}),
    }
    superset.call("POST", "database/test_connection/", **fields)
    database = superset.call("POST", "database/", **fields)["id"]
    table = {"database": database, "schema": "acme", "table_name": "orders"}
    dataset = superset.call("POST", "dataset/", **table)["id"]
    yield Added(database, dataset)
    superset.call("DELETE", f"dataset/{dataset}")  # In SQLite, dataset names are globally unique.


def test_superset_offers_the_dialect(superset: Superset) -> None:
    offered = superset.call("GET", "database/available/")["databases"]
    assert {one["name"]: one["available_drivers"] for one in offered}["accel-dask"] == ["flightsql"]


@by_each_protocol
def test_tables_and_columns_can_be_browsed(superset: Superset, added: Added) -> None:
    database = f"database/{added.database}"
    assert "acme" in superset.call("GET", f"{database}/schemas/")["result"]
    tables = superset.call("GET", f"{database}/tables/?q=(schema_name:acme)")["result"]
    assert [table["value"] for table in tables] == ["orders"]
    table = superset.call("GET", f"{database}/table_metadata/?name=orders&schema=acme")
    shown = superset.call(
        "POST",
        "sqllab/execute/",
        database_id=added.database,
        sql=table["selectStar"],
        queryLimit=1000,
    )
    assert (len(table["columns"]), len(shown["columns"]), len(shown["data"])) == (8, 8, 100)


@by_each_protocol
def test_a_dashboard_has_duckdbs_numbers_before_and_after_a_date_filter(
    shop: Shop, superset: Superset, added: Added, protocol: str
) -> None:
    page, responses = superset.page, []

    def record_response(response: Any) -> None:
        if "/api/v1/chart/data" in response.url:
            responses.append(response)

    def check(where: str) -> None:
        queries = (f"SELECT {one} FROM orders WHERE {where} GROUP BY ALL" for one in EXPECTED)
        expected = [sorted(shop.oracle.sql(query).fetchall()) for query in queries]
        page.get_by_text(f"{expected[0][0][0]:,}", exact=True).wait_for()
        while len(responses) < len(CHARTS):
            page.wait_for_event("response")
        drawn = [response.json()["result"][0]["data"] for response in responses]
        found = [sorted(tuple(row.values()) for row in rows) for rows in drawn]
        assert sorted(found, key=lambda rows: len(rows[0])) == expected
        page.get_by_text("Kyoto").last.wait_for()
        page.locator(".dashboard-chart canvas").wait_for()
        responses.clear()

    charts = {name: {**form, "adhoc_filters": [DATES]} for name, form in CHARTS.items()}
    page.on("response", record_response)
    page.goto(superset.dashboard("Shop", added.dataset, charts))
    check("true")
    page.get_by_text("No filter").click()
    editor = page.locator(".ant-popover:visible")
    editor.locator(".ant-select").click()
    page.get_by_title("Advanced").click()
    editor.locator("input.ant-input").first.fill("2025-03-15")
    editor.locator("input.ant-input").last.fill("2025-10-01")
    editor.get_by_text("2025-03-15 ≤ col < 2025-10-01").wait_for()
    editor.get_by_role("button", name="Apply").click()
    page.get_by_role("button", name="Apply filters").click()
    check("ordered >= '2025-03-15' AND ordered < '2025-10-01'")
    page.remove_listener("response", record_response)
    screenshot(page, f"superset-{protocol}")


def truncated(times: pd.Series, grain: str) -> pd.Series:
    if grain in FLOORS:
        return times.dt.floor(FLOORS[grain])
    periods = times.dt.to_period(PERIODS[grain]).dt
    return periods.end_time.dt.floor("D") if grain.startswith("P1W/") else periods.start_time


def test_time_grains_match_pandas(shop: Shop, superset: Superset, added: Added) -> None:
    dataset = superset.call("GET", f"dataset/{added.dataset}")["result"]
    columns = {column["column_name"]: column for column in dataset["columns"]}
    assert {name for name in columns if columns[name]["is_dttm"]} == {"ordered", "day"}
    assert {grain for grain, _ in dataset["time_grain_sqla"]} - {None} == {*FLOORS, *PERIODS}
    formats = {"ordered": None, "day": None, "seconds": "epoch_s", "millis": "epoch_ms"}
    changed = [
        {"id": columns[name]["id"], "column_name": name, "is_dttm": True, "python_date_format": to}
        for name, to in formats.items()
    ]
    superset.call("PUT", f"dataset/{added.dataset}", columns=changed)
    orders = shop.oracle.sql("SELECT ordered, day FROM orders").df()
    start, end = "2025-03-25T12:00:00", "2025-04-05"
    for name in formats:
        times = orders["day" if name == "day" else "ordered"]
        times = times[(times >= start) & (times < end)]
        between = {"col": name, "op": "TEMPORAL_RANGE", "val": f"{start} : {end}"}
        axis = {"columnType": "BASE_AXIS", "sqlExpression": name, "label": name}
        for grain in (*FLOORS, *PERIODS):
            found = superset.rows(
                added.dataset,
                columns=[{**axis, "timeGrain": grain}],
                metrics=["count"],
                filters=[between],
            )
            expected = truncated(times, grain).dt.as_unit("ms").astype("int64").value_counts()
            assert sorted(found) == sorted(expected.items()), (name, grain)


def test_sql_lab_speaks_duckdbs_sql(shop: Shop, superset: Superset, added: Added) -> None:
    sql = (
        "SELECT id // 2 AS half, strftime(deliveries[1], '%d.%m') AS due FROM orders "
        "WHERE city LIKE 'K%' ORDER BY nullif(id, 2) NULLS FIRST LIMIT 5"
    )
    rows = superset.call(
        "POST", "sqllab/execute/", database_id=added.database, sql=sql, queryLimit=1000
    )["data"]
    assert [tuple(row.values()) for row in rows] == shop.oracle.sql(sql).fetchall()


def test_sql_lab_estimates_a_cost(shop: Shop, superset: Superset, added: Added) -> None:
    page, sql = superset.page, "SELECT count(*) FROM orders WHERE day >= DATE '2025-10-01'"
    superset.open_sql_lab(added.database, sql)
    # Superset detects support for cost estimates when the list of databases is opened.
    page.locator("[data-test=DatabaseSelector]").click()
    page.get_by_role("button", name="Estimate cost").last.wait_for()
    page.get_by_role("button", name="Cancel", exact=True).click()
    page.get_by_role("button", name="Estimate cost").last.click()
    page.get_by_text("acme.orders: 1 of 4").wait_for()
    page.get_by_text(f"{shop.oracle.sql(sql).fetchall()[0][0]:,}", exact=True).wait_for()
    screenshot(page, "superset-estimate")


@by_each_protocol
def test_stop_in_sql_lab_ends_the_query(
    shop: Shop, superset: Superset, added: Added, protocol: str
) -> None:
    def long_ones(which: str) -> dict[str, str]:
        samples = (one for activity in shop.activities() for one in getattr(activity, which))
        return {one.query_id: one.outcome for one in samples if "md5" in one.statement.lower()}

    page = superset.page
    superset.open_sql_lab(added.database, LONG_QUERY)
    page.get_by_role("button", name="Run").first.click()
    wait_until(lambda: long_ones("running"), 120)
    (query_id,) = long_ones("running")
    page.get_by_role("button", name="square Stop").click()
    wait_until(lambda: query_id in long_ones("slowest"), 60)
    assert long_ones("slowest")[query_id] == "QUERY_CANCELLED"
    screenshot(page, f"superset-stopped-{protocol}")


def test_the_dialect_passes_its_tests_under_sqlalchemy_1_4(tmp_path: Path) -> None:
    (old,) = PLACE.glob("lib/*/site-packages/sqlalchemy")
    (tmp_path / "sqlalchemy").symlink_to(old)
    done = subprocess.run(
        (sys.executable, "-m", "pytest", "-q", "--noconftest", "tests/dialect"),
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout
    assert "needs SQLAlchemy 2" in done.stdout
