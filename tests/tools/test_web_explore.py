"""Uses the console's Explore page in Chromium, and compares its numbers with DuckDB's."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlencode

import duckdb
import pyarrow as pa
import pytest
from browser import browser_page, guarded_page, screenshot
from gateway_world import World
from http_world import add_user, http_world

from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.names import quoted

pytestmark = [pytest.mark.tools, pytest.mark.needs("chromium")]

MARKUP = "<img id=markup src=x>"
ODD_NAME = f'a"b.c=&{MARKUP}'
ODD_VALUES = ["it's", "') OR 1=1 --", MARKUP, "", None, "NULL", "a\\ $1 ? &#%\u00a0\n\0🙂"]

TABLES = {
    "orders": """
        SELECT i AS order_id, TIMESTAMP '2024-01-01' + to_minutes((sqrt(i) * 1800)::INT) AS placed,
            ['EU', 'US', 'EU', 'Asia', NULL, 'US', 'EU'][1 + i % 7] AS region,
            CASE WHEN i % 1000 = 7 THEN 90000 WHEN i % 50 > 0
                THEN (i * 37 % 101) * (i * 11 % 97) / 26 END::DECIMAL(9, 2) AS amount,
            (i * i % 23 % 9 + 1)::INT AS quantity, i % 5 = 0 AS is_gift,
            (i * 13 % 61 + i % 17 - 48)::DOUBLE AS margin, 'user' || i % 9 || '@x.org' AS email
        FROM range(6000) t(i)""",
    "samples": """
        SELECT CASE i WHEN 0 THEN 'nan' WHEN 1 THEN '-inf' ELSE (i % 30 / 10)::VARCHAR END::DOUBLE
                AS ratio,
            (i * i % 31 / 10)::FLOAT AS weight, 9007199254740993 + i % 3 AS batch_id,
            'Species ' || chr(65 + (i * i % 19)::INT) AS species, 1 AS constant, [i] AS parts,
            NULL::DOUBLE AS missing, md5(i::VARCHAR) AS digest
        FROM range(900) t(i)""",
    "wide": f"""
        SELECT (DATE '2015-01-01' + to_months(i::INT % 60))::DATE AS month, {", ".join(
            f"(i * i + {n}) % {n + 7} AS n{n}" if n % 2 else f"'v' || i * i % {n + 3} AS s{n}"
            for n in range(1, 200)
        )} FROM range(500) t(i)""",
    "empty": "SELECT DATE '2024-01-01' AS day, 1 AS n, 'a' AS s LIMIT 0",
    "odd": f"""
        SELECT $values[1 + (sqrt(i)::INT % 7)] AS {quoted(ODD_NAME)}, i % 4 AS "select",
            'p' || i % 3 AS __proto__, i % 6 * 1000000 AS bin,
            CASE WHEN i % 40 = 0 THEN TIMESTAMPTZ '9999-12-31 00:00:00+00' WHEN i % 9 > 0
                THEN TIMESTAMPTZ '2024-03-01 22:00:00+00' + to_minutes(i * 3) END AS "current_date"
        FROM range(400) t(i)""",
}  # fmt: skip
BINS = {
    "placed": "placed::DATE",
    "amount": "floor(least(amount, 360) / 10)",
    "quantity": "quantity",
    "margin": "floor(margin / 2)",
    "ratio": "round(least(greatest(ratio, -1), 5) * 10)",
    "weight": "floor(weight::DOUBLE * 10)",
    "month": "month",
    **{f"n{n}": f"n{n}" for n in (1, 3, 5, 7, 9)},
    "n199": "n199 // 10",
    "select": '"select"',
    "bin": "bin",
    "current_date": """time_bucket(INTERVAL 5 MINUTE, odd."current_date")""",
}
"""An expression that has one value for each expected bar of a column's histogram."""

_READ_BARS = """async (plot) => {
    const { left, width } = plot.getBoundingClientRect();
    const bins = plot.querySelector("svg").viewBox.baseVal.width, values = [];
    for (let bin = 0; bin < bins; bin++) {
        const clientX = left + (width * (bin + 0.5)) / bins;
        plot.dispatchEvent(new PointerEvent("pointermove", { clientX }));
        await new Promise((resolve) => {
            const { port1, port2 } = new MessageChannel();
            port1.onmessage = resolve;
            port2.postMessage(0);
        });
        values.push(plot.querySelector(".readout b")?.textContent);
    }
    plot.dispatchEvent(new PointerEvent("pointerleave"));
    return values.filter(Boolean);
}"""
_READ_CARDS = """() => [...document.querySelectorAll(".charts .card")].map((card) => ({
    name: card.ariaLabel,
    nulls: card.querySelector("footer button")?.lastChild.textContent,
    ranking: card.querySelector(".ranking") && [...card.querySelectorAll(".ranking button")].map(
        (row) => [row.querySelector("b").textContent, row.querySelector(".count").textContent]),
}))"""


@pytest.fixture(scope="module")
def oracle() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        for name, sql in TABLES.items():
            values = {"values": ODD_VALUES} if "$values" in sql else None
            connection.execute(f"CREATE TABLE {name} AS {sql}", values)
        yield connection


@pytest.fixture(scope="module")
def world(oracle: duckdb.DuckDBPyConnection) -> Iterator[World]:
    def shards(name: str) -> list[pa.Table]:
        rows = oracle.table(name).to_arrow_table()
        return [rows.slice(0, 300), rows.slice(300)] if rows else [rows]

    with http_world() as made:
        made.serve("acme", {name: (1, shards(name)) for name in TABLES}, worker="w2")
        yield made


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with browser_page() as first:
        yield first.context.browser


class Explorer:
    """The Explore page, and the table with which its numbers are compared."""

    def __init__(self, page: Any, world: World, oracle: duckdb.DuckDBPyConnection) -> None:
        self.page, self.world, self.oracle = page, world, oracle
        self.table = ""

    def open(self, table: str, *fields: tuple[str, str], user: str = "acme") -> None:
        """Follow a link, and sign in."""
        self.table = table
        self.page.goto(f"{self.world.url}/#/explore/{table}?{urlencode(fields)}")
        self.page.get_by_label("Access token").fill(f"secret-of-{user}")
        self.page.keyboard.press("Enter")

    def button(self, name: str) -> Any:
        return self.page.get_by_role("button", name=name, exact=True)

    def card(self, name: str) -> Any:
        return self.page.get_by_role("region", name=name, exact=True)

    def fields(self) -> list[tuple[str, str]]:
        query = self.page.evaluate("location.hash").partition("?")[2]
        return parse_qsl(query, keep_blank_values=True)

    def wait(self) -> None:
        self.page.wait_for_selector(".explore[aria-busy=false]")

    def drag(self, name: str, first: int, last: int) -> None:
        """Drag between two bars. A negative number counts from the last bar."""
        self.wait()
        plot = self.card(name).locator(".bars")
        plot.scroll_into_view_if_needed()
        box = plot.bounding_box()
        bins = plot.locator("svg").evaluate("svg => svg.viewBox.baseVal.width")
        start, end = (box["x"] + box["width"] * (bar % bins + 0.5) / bins for bar in (first, last))
        self.page.mouse.move(start, box["y"] + 20)
        self.page.mouse.down()
        self.page.mouse.move(end, box["y"] + 20, steps=3)
        self.page.mouse.up()

    def check(self, filters: dict[str, str] | None = None, measure: str = "count(*)") -> list[str]:
        """Compare every number with DuckDB's, and return the names of the charts.

        `filters` has the condition of each column with a selection.
        """

        def rows(items: str, own: str = "", rest: str = "") -> list[Any]:
            others = [f"({sql})" for name, sql in (filters or {}).items() if name != own]
            where = " AND ".join(["true", *others])
            return self.oracle.sql(
                f"SELECT {items} FROM {self.table} WHERE {where} {rest}"
            ).fetchall()

        self.wait()
        assert self.page.locator(".danger").all_text_contents() == []
        titles = self.page.locator("dt > span").all_text_contents()
        for title, text in zip(
            titles, self.page.locator("dd > span").all_text_contents(), strict=True
        ):
            kind, _, name = title.partition(" ")
            total = {"Rows": "count(*)", "Total": "sum({})", "Average": "avg({})"}[kind]
            assert_rounded([text], rows(total.format(quoted(name))))
        cards = self.page.evaluate(_READ_CARDS)
        for card in cards:
            name, column = card["name"], quoted(card["name"])
            if card["ranking"] is None:
                bars = self.card(name).locator(".bars").evaluate(_READ_BARS)
                groups = f"GROUP BY {BINS[name]} HAVING {measure} NOTNULL ORDER BY {BINS[name]}"
                assert_rounded(bars, rows(measure, name, f"AND {column} NOTNULL {groups}"))
                nulls = rows(measure, name, f"AND {column} IS NULL HAVING count(*) > 0")
                assert_rounded([card["nulls"]] if card["nulls"] else [], nulls)
            else:
                top = rows(
                    f"{column}::VARCHAR, {measure}", name, "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 7"
                )
                assert [label for label, _ in card["ranking"]] == [label_of(key) for key, _ in top]
                assert_rounded([text for _, text in card["ranking"]], top)
        return [card["name"] for card in cards]

    def look(self, name: str) -> None:
        """Check that the page fits a phone and a desktop, and save pictures of both themes."""
        for width, height, scheme in (
            (400, 1900, "light"),
            (1400, 1100, "dark"),
            (1400, 1100, "light"),
        ):
            self.page.set_viewport_size({"width": width, "height": height})
            self.page.emulate_media(color_scheme=scheme)
            assert self.page.locator("main").evaluate("main => main.scrollWidth") <= width
            screenshot(self.page, f"explore-{name}-{width}-{scheme}")


def label_of(value: str | None) -> str:
    return "NULL" if value is None else value or "empty string"


def assert_rounded(texts: list[str], rows: list[Any]) -> None:
    """Check that each text is the last value of its row, rounded to the digits that it has."""
    assert len(texts) == len(rows), (texts, rows)
    for text, (*_, value) in zip(texts, rows, strict=True):
        if value is None:
            assert text == "–"
        else:
            digits = len(text.partition(".")[2]) if abs(value) >= 10_000 else 2
            expected = pytest.approx(float(value), abs=0.501 * 10**-digits, rel=0)
            assert float(text.replace(",", "")) == expected, (texts, rows)


@pytest.fixture
def explorer(browser: Any, world: World, oracle: duckdb.DuckDBPyConnection) -> Iterator[Explorer]:
    with guarded_page(browser, [world.url]) as page:
        yield Explorer(page, world, oracle)


def test_charts_filter_each_other_and_the_url_restores_them(explorer: Explorer) -> None:
    page = explorer.page
    explorer.open("orders")
    charts = ["placed", "region", "amount", "is_gift", "quantity", "email", "margin"]
    assert explorer.check() == charts
    explorer.drag("placed", 31, 59)
    assert explorer.fields() == [("from.placed", "2024-02-01"), ("before.placed", "2024-03-01")]
    explorer.drag("amount", 10, -1)  # The last bar has the outliers.
    explorer.card("region").get_by_role("button", name="NULL").click()
    explorer.card("region").get_by_role("button", name="Asia").click()
    filters = {
        "placed": "month(placed) = 2",
        "amount": "amount >= 100",
        "region": "region IS NULL OR region = 'Asia'",
    }
    explorer.check(filters)
    page.get_by_label("Measure").select_option("Average margin")
    page.reload()
    explorer.check(filters, "avg(margin)")
    explorer.look("orders")

    page.go_back()
    explorer.card("amount").locator("footer button").click()
    explorer.card("quantity").get_by_role("slider").last.press("ArrowLeft")
    [(largest,)] = explorer.oracle.sql("SELECT max(quantity) FROM orders").fetchall()
    explorer.check(
        filters | {"amount": "amount >= 100 OR amount IS NULL", "quantity": f"quantity < {largest}"}
    )
    explorer.button("Clear filters").click()
    explorer.check()
    assert explorer.fields() == []


def test_table_without_times_has_exact_bins(explorer: Explorer) -> None:
    explorer.open("samples")
    assert explorer.check() == ["batch_id", "ratio", "species", "weight"]
    explorer.look("samples")
    explorer.drag("ratio", 4, 7)  # In floating-point arithmetic, 0.3 / 0.1 is less than 3.
    explorer.drag("weight", 7, 18)
    explorer.card("batch_id").get_by_role("button", name="9007199254740993").click()
    explorer.check(
        {
            "ratio": "ratio BETWEEN 0.3 AND 0.6",
            "weight": f"{BINS['weight']} BETWEEN 7 AND 18",
            "batch_id": "batch_id = 9007199254740993",
        }
    )
    explorer.page.get_by_label("Add a chart").select_option("missing")
    explorer.card("missing").get_by_text("No values").wait_for()


def test_wide_table_profiles_few_columns_and_can_chart_any(explorer: Explorer) -> None:
    with explorer.page.expect_request("**/v1/batch") as request:
        explorer.open("wide")
    assert len(request.value.post_data_json["statements"]) < 30
    charts = explorer.check()
    assert len(charts) == 10
    explorer.look("wide")
    explorer.page.get_by_label("Add a chart").select_option("n199")
    explorer.button("Remove s2").click()
    explorer.drag("month", 12, 23)
    assert set(explorer.check({"month": "year(month) = 2016"})) == {*charts, "n199"} - {"s2"}


def test_empty_table_and_empty_selection(explorer: Explorer) -> None:
    explorer.open("empty")
    explorer.page.get_by_role("heading", name="No rows").wait_for()
    explorer.look("empty")
    explorer.page.get_by_label("Dataset", exact=True).select_option("orders")
    explorer.card("region").wait_for()
    explorer.page.evaluate("location.hash += '?from.quantity=100'")
    explorer.button("Clear 100 or more").wait_for()
    explorer.table = "orders"
    explorer.check({"quantity": "false"})


def test_odd_names_and_values_are_quoted(explorer: Explorer) -> None:
    explorer.open("odd")
    assert set(explorer.check()) == {ODD_NAME, "select", "__proto__", "bin", "current_date"}
    explorer.look("odd")
    column = quoted(ODD_NAME)
    keys = f"SELECT min(rowid) FROM odd GROUP BY {column} ORDER BY count(*) DESC, {column}"
    for index, (row,) in enumerate(explorer.oracle.sql(keys).fetchall()):
        value = explorer.card(ODD_NAME).locator(".ranking button").nth(index)
        value.click()
        same = f"{column} IS NOT DISTINCT FROM (SELECT {column} FROM odd WHERE rowid = {row})"
        [(count,)] = explorer.oracle.sql(f"SELECT count(*) FROM odd WHERE {same}").fetchall()
        explorer.wait()
        assert explorer.page.locator("dd > span").first.text_content() == str(count)
        value.click()
    explorer.drag("current_date", 24, -1)
    explorer.check({"current_date": """odd."current_date" >= '2024-03-02'"""})
    assert explorer.page.locator("#markup").count() == 0


def test_link_cannot_inject_sql_or_markup(explorer: Explorer) -> None:
    invalid = [
        ("from.amount", "0 OR true"),
        ("before.amount", "1e999"),
        ("from.placed", "2024-01-01' OR true --"),
        ("is.quantity", "1) OR (true"),
        ('is.region" IS NULL OR "region', "EU"),
        ("sum", "amount) FROM carriers --"),
        ("chart", MARKUP),
    ]
    values = [("is.region", value) for value in ("US", "x') OR true --", "\\') OR true --", MARKUP)]
    explorer.open("orders", *invalid, *values)
    explorer.wait()
    warning = explorer.page.get_by_role("alert").text_content()
    assert all("=".join(field) in warning for field in invalid)
    [(count,)] = explorer.oracle.sql("SELECT count(*) FROM orders WHERE region = 'US'").fetchall()
    assert explorer.page.locator("dd > span").first.text_content() == f"{count:,}"
    explorer.button("SQL of Rows").click()
    assert MARKUP in explorer.page.get_by_role("dialog").text_content()
    assert explorer.page.locator("#markup").count() == 0

    explorer.page.evaluate("location.hash = '#/explore/orders?is.order_id=1)+OR+(true'")
    explorer.page.locator("dd").first.get_by_text("Failed").wait_for()
    explorer.page.evaluate("name => location.hash = `#/explore/${name}`", MARKUP)
    explorer.page.get_by_role("heading", name=MARKUP).wait_for()


def test_chart_shows_the_sql_that_it_sent(explorer: Explorer) -> None:
    explorer.open("orders")
    with explorer.page.expect_request(lambda sent: "IN (true)" in (sent.post_data or "")) as sent:
        explorer.card("is_gift").get_by_role("button", name="true").click()
    explorer.button("SQL of region").click()
    sql = explorer.page.get_by_role("dialog").locator("pre").text_content()
    batch = [one["sql"] for one in sent.value.post_data_json["statements"].values()]
    assert sql in batch
    # A shared scan needs equal clauses. Only the chart with the selection differs.
    assert sum('FROM "orders"\nWHERE "is_gift" IN (true)' not in one for one in batch) == 1
    screenshot(explorer.page, "explore-sql")
    explorer.button("Open in the editor").click()
    explorer.button("Run").click()
    explorer.page.get_by_role("gridcell").first.wait_for()
    cells = [
        label_of(cell and str(cell)) for row in explorer.oracle.sql(sql).fetchall() for cell in row
    ]
    assert explorer.page.get_by_role("gridcell").all_text_contents() == cells


def test_restricted_user_gets_the_page_of_a_table_without_the_hidden_data(
    explorer: Explorer,
) -> None:
    page, world, oracle = explorer.page, explorer.world, explorer.oracle
    policy = "region = 'US' AND placed < TIMESTAMP '2024-03-01' AND amount < 200"
    columns = ("placed", "region", "amount", "quantity", "email")
    mask = Mask(column="email", expression="right(email, 5)")
    add_user(world, "ann", Grant(table="orders", columns=columns, where=policy, masks=(mask,)))
    oracle.execute(
        f"CREATE TABLE visible AS SELECT {', '.join(columns[:-1])}, {mask.expression} AS email "
        f"FROM orders WHERE {policy}"
    )
    world.serve("rival", {"orders": (1, [oracle.table("visible").to_arrow_table()])}, worker="w2")
    sent: list[str] = []
    page.on("request", lambda one: one.url.endswith("/batch") and sent.append(one.post_data))
    seen = []
    for user in "rival", "ann":
        sent.clear()
        fields = (
            ("from.quantity", "2"),
            ("is.email", "x.org"),
            ("avg", "margin"),
            ("null.is_gift", ""),
        )
        explorer.open("orders", *fields, user=user)
        explorer.wait()
        parts = page.locator(".explore > :not(.heading), .settings")
        html = parts.evaluate_all("parts => parts.map((part) => part.outerHTML)")
        seen.append((html, [json.loads(body) for body in sent]))
        if user == "rival":
            explorer.button("Sign out").click()
    assert seen[0] == seen[1]
    [(count, filtered)] = oracle.sql(
        "SELECT count(*), count_if(quantity >= 2) FROM visible"
    ).fetchall()
    assert re.match(f"{count:,} rows5 columns", page.locator(".facts").text_content())
    assert page.locator("dd > span").first.text_content() == f"{filtered:,}"
    assert page.get_by_label("Dataset", exact=True).text_content() == "orders"
    explorer.look("restricted")
    page.evaluate("location.hash = '#/explore/wide'")
    page.get_by_role("heading", name="wide is not available").wait_for()


def test_failed_batch_is_retried_and_new_data_gets_new_bins(explorer: Explorer) -> None:
    def publish(epoch: int, rows: int) -> None:
        table = pa.table({"quantity": range(rows)})
        explorer.oracle.register("growing", table)
        explorer.world.serve("acme", {"growing": (epoch, [table])}, worker=f"growing{epoch}")

    publish(1, 10)
    explorer.page.route("**/v1/batch", lambda route: route.abort(), times=1)
    explorer.open("growing")
    explorer.button("Retry").click()
    explorer.check()
    publish(2, 30)
    explorer.drag("quantity", 2, 4)
    explorer.page.get_by_text("30 rows").wait_for()
    explorer.check({"quantity": "quantity BETWEEN 2 AND 4"})
