"""Uses the web console in Chromium. scripts/tools/web.sh builds the console."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import duckdb
import pyarrow as pa
import pytest
from browser import browser_page, guarded_page, screenshot
from gateway_world import World
from http_world import add_user, client_of, http_world
from incidents import HOLD_REASON, REJECTION, ROLLUP_PROBLEM, add_incidents
from pyarrow import csv, parquet

from accel_dask import admin
from accel_dask.config import QueryLogSettings
from accel_dask.errors import InvalidQuery
from accel_dask.metastore.records import put_record
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import User

pytestmark = [pytest.mark.tools, pytest.mark.needs("chromium")]

MARKUP = "<i id=markup>x</i>"
LARGE = "SELECT a.id * 10000 + b.id * 100 + c.id AS n{} FROM flights a, flights b, flights c {}"


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with browser_page() as page:
        yield page.context.browser


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with http_world(query_log=QueryLogSettings(log_dir=str(tmp_path))) as made:
        yield made


@pytest.fixture
def origins(world: World) -> list[str]:
    """Return the origins to which the browser may send requests."""
    return [world.url]


@pytest.fixture
def page(browser: Any, world: World, origins: list[str]) -> Iterator[Any]:
    with guarded_page(browser, origins) as made:
        made.goto(world.url)
        yield made


def button(page: Any, name: str) -> Any:
    return page.get_by_role("button", name=name, exact=True)


def wait_for_text(page: Any, role: str, text: str) -> None:
    page.get_by_role(role).filter(has_text=text).first.wait_for()


def sign_in(page: Any, user: str = "acme") -> None:
    page.get_by_label("Access token").fill(f"secret-of-{user}")
    page.keyboard.press("Enter")
    page.get_by_role("button", name=re.compile("^Show rows of")).wait_for()


def editor(page: Any) -> Any:
    """Return the editor of the active tab."""
    return page.get_by_role("textbox", name="SQL editor")


def write(page: Any, sql: str) -> None:
    editor(page).focus()
    page.keyboard.press("Control+a")
    page.keyboard.insert_text(sql)


def start(page: Any, sql: str) -> None:
    write(page, sql)
    page.keyboard.press("Control+Enter")


def run(page: Any, sql: str) -> None:
    """Run `sql`, and wait until the console shows its result or error."""
    with page.expect_response("**/v1/query"):
        start(page, sql)
    button(page, "Run").wait_for()


def cells(page: Any) -> list[str]:
    page.get_by_role("gridcell").first.wait_for()
    return page.get_by_role("gridcell").all_text_contents()


def test_token_is_stored_only_for_the_tab(page: Any) -> None:
    page.get_by_label("Access token").fill("wrong")
    page.keyboard.press("Enter")
    page.get_by_role("alert").wait_for()
    sign_in(page)
    page.reload()
    button(page, "Preview carriers").click()
    assert "Ann" in cells(page)
    assert "secret-of" not in page.evaluate("JSON.stringify(localStorage) + document.cookie")
    button(page, "Sign out").click()
    assert "secret-of" not in page.evaluate("JSON.stringify(sessionStorage)")


def test_rejected_token_returns_to_sign_in_and_keeps_the_query(page: Any, world: World) -> None:
    sign_in(page)
    put_record(
        world.store, User.with_token("acme", TenantId("acme"), "secret-of-renewed", ("admin",))
    )
    world.wait_applied()
    start(page, "SELECT 42")
    wait_for_text(page, "alert", "expired")
    sign_in(page, "renewed")
    assert page.get_by_label("SQL editor").text_content() == "SELECT 42"


def test_search_and_completion_use_the_schema(page: Any) -> None:
    sign_in(page)
    page.get_by_role("searchbox").fill("dela")
    page.get_by_role("button", name="delay DOUBLE").wait_for()
    assert button(page, "Preview carriers").count() == 0
    for before, typed, expected in [
        ("SELECT * FROM ", "fli", "flights"),
        ("FROM flights SELECT ", "dela", "delay"),
        ("SELECT 1 FROM carriers c WHERE c.", "na", "name"),
    ]:
        write(page, before)
        page.keyboard.type(typed)
        page.get_by_role("option", selected=True).filter(has_text=expected).click()
        assert page.get_by_label("SQL editor").text_content() == before + expected


def test_values_are_exact_and_have_provenance(page: Any) -> None:
    sign_in(page)
    sql = (
        "SELECT 9007199254740993 AS a, 1.10::DECIMAL(9,2) AS b, NULL::INT AS c, 'NULL' AS d, "
        "{'k': [1, NULL]} AS e, 0.1::DOUBLE + 0.2 AS f, count(*) AS g FROM flights"
    )
    run(page, sql)
    assert cells(page) == [
        "9007199254740993", "1.10", "NULL", "NULL", '{"k":[1,null]}', "0.30000000000000004", "100",
    ]  # fmt: skip
    assert page.locator(".cell.null").get_attribute("aria-colindex") == "3"
    origin = page.get_by_label("Origin of the result")
    assert re.match("Scan.*flights epoch 1", origin.text_content())
    run(page, sql)
    assert origin.text_content().startswith("Cache")


def test_error_is_underlined_at_its_position(page: Any) -> None:
    sign_in(page)
    run(page, "SELECT 1,\n  '🙂', dealy FROM flights")
    wait_for_text(page, "alert", "Line 2, column 8")
    assert "".join(page.locator(".sql-error").all_text_contents()) == "dealy"
    page.keyboard.type(" ")
    assert page.locator(".sql-error").count() == 0


def test_escape_cancels_the_query_at_the_executor(page: Any, world: World) -> None:
    executor, started, released = world.executors[0], threading.Event(), threading.Event()
    executor.before = lambda _: (started.set(), released.wait(60))
    sign_in(page)
    try:
        start(page, "SELECT * FROM flights LIMIT 5")
        assert started.wait(60)
        page.keyboard.press("Escape")
        wait_for_text(page, "status", "Canceled")
        deadline = time.monotonic() + 60
        while not all(is_gone() for is_gone in executor.is_gone.values()):
            assert time.monotonic() < deadline
            page.wait_for_timeout(20)
    finally:
        released.set()


def test_large_result_is_bounded_and_virtualized(page: Any) -> None:
    sign_in(page)
    run(page, LARGE.format(""", '"],[\\' AS s""", "WHERE a.id < 10 ORDER BY n"))
    assert page.get_by_role("status").text_content().startswith("100,000 rows")
    run(page, LARGE.format(""", '"],[\\' AS s""", "WHERE a.id < 11 ORDER BY n"))
    assert page.get_by_role("status").text_content().startswith("First 100,000 rows")
    assert "flights epoch 1" in page.get_by_label("Origin of the result").text_content()
    page.get_by_role("grid").press("Control+End")
    page.get_by_role("gridcell", name="99999", exact=True).wait_for()
    assert len(cells(page)) < 200

    run(page, f"SELECT {', '.join(f'id + {n} AS c{n}' for n in range(300))} FROM flights")
    page.get_by_role("grid").press("End")
    page.get_by_role("columnheader", name="c299").wait_for()
    assert page.get_by_role("columnheader").count() < 40


def test_markup_is_displayed_as_text(page: Any, world: World) -> None:
    world.serve("acme", {"tags": (1, [pa.table({MARKUP: [MARKUP], "n": [1]})])}, worker="w2")
    sign_in(page)
    page.get_by_role("searchbox").fill("markup")
    wait_for_text(page, "listitem", MARKUP)
    run(page, "SELECT * FROM tags")
    assert cells(page) == [MARKUP, "1"]
    wait_for_text(page, "columnheader", MARKUP)
    assert page.locator("#markup").count() == 0
    button(page, "Chart").click()
    page.get_by_label("Color", exact=True).select_option(MARKUP)
    page.get_by_label("Legend").wait_for()
    page.locator("[aria-label=bar] rect").hover()
    page.locator("[aria-label=tip]").filter(has_text=f"{MARKUP}: {MARKUP}").wait_for()
    assert page.locator("#markup").count() == 0
    run(page, f"SELECT '{MARKUP}'::INT FROM flights")
    wait_for_text(page, "alert", MARKUP)
    assert page.locator("#markup").count() == 0


def test_default_chart_suits_the_result(page: Any) -> None:
    sign_in(page)
    run(page, "SELECT 1")
    button(page, "Chart").click()
    for columns, title, mark, count in [
        ("carrier, count(*) AS n", "Bar chart of n by carrier", "bar", 3),
        ("DATE '2024-01-01' + id::INT // 9 AS d, carrier, count(*) AS n", "Line chart of n by d",
         "line", 3),
        ("id % 7 AS a, delay, count(*)", "Scatter chart of delay by a", "dot", 100),
    ]:  # fmt: skip
        run(page, f"SELECT {columns} FROM flights GROUP BY ALL")
        chart = page.get_by_role("img", name=title)
        chart.wait_for()
        assert chart.locator(f"[aria-label={mark}] > *").count() == count


def test_chart_reports_the_rows_that_it_cannot_draw(page: Any) -> None:
    sign_in(page)
    rows = "(DATE '2024-01-01', 1), (NULL, 2), ('2024-01-03', NULL), ('2024-01-04', 4)"
    run(page, f"SELECT * FROM (VALUES {rows}) AS t(d, n)")
    button(page, "Chart").click()
    page.get_by_text("The chart omits 2 rows").wait_for()


def test_history_belongs_to_one_user(page: Any) -> None:
    sign_in(page)
    run(page, "SELECT 'mine'")
    for user, count in ("rival", 0), ("acme", 1):
        button(page, "Sign out").click()
        sign_in(page, user)
        button(page, "History").click()
        page.get_by_label("Search datasets").wait_for(state="detached")
        assert page.get_by_role("button", name="mine").count() == count
        assert ("mine" in page.get_by_label("SQL editor").text_content()) == bool(count)


def test_downloads_have_all_rows(page: Any) -> None:
    sign_in(page)
    run(page, "SELECT id FROM flights ORDER BY id")
    for name, read in {
        "CSV": csv.read_csv,
        "Parquet": parquet.read_table,
        "Arrow": lambda path: pa.ipc.open_stream(path.read_bytes()).read_all(),
        "JSON": lambda path: pa.table({"id": [n for (n,) in json.loads(path.read_text())["rows"]]}),
    }.items():
        page.get_by_text("Download", exact=True).click()
        with page.expect_download() as download:
            button(page, name).click()
        assert read(Path(download.value.path()))["id"].to_pylist() == list(range(100))


def test_download_that_breaks_off_is_not_saved(page: Any, world: World) -> None:
    def fail_late(batch: int) -> None:
        if batch == 250:
            has_begun.wait(60)
            raise InvalidQuery("The query failed after it had sent rows.")

    downloads: list[Any] = []
    page.on("download", lambda download: downloads.append(download))  # noqa: PLW0108
    sign_in(page)
    run(page, LARGE.format(", random()", "WHERE a.id < 30"))  # The result cannot be cached.
    has_begun, world.executors[0].between = threading.Event(), fail_late
    page.get_by_text("Download", exact=True).click()
    with page.expect_response("**/v1/query") as response:
        button(page, "CSV").click()
    has_begun.set()
    assert response.value.status == 200
    wait_for_text(page, "alert", "no file was saved")
    assert downloads == []


def test_narrow_screen_and_theme(page: Any) -> None:
    page.set_viewport_size({"width": 420, "height": 800})
    page.emulate_media(color_scheme="dark")
    sign_in(page)
    button(page, "Datasets and history").press("Enter")
    button(page, "Preview flights").press("Enter")
    assert cells(page)[:2] == ["0", "C0"]
    assert page.evaluate("document.documentElement.scrollWidth") == 420
    scheme = "getComputedStyle(document.documentElement).colorScheme"
    assert page.evaluate(scheme) == "dark"
    button(page, "Switch between light and dark").press("Enter")
    page.reload()
    assert page.evaluate(scheme) == "light"


def screenshots(page: Any, name: str) -> None:
    """Check that the page fits a narrow screen, and take screenshots if they are requested."""
    for scheme, width in ("dark", 1400), ("light", 400), ("light", 1400):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 800})
        screenshot(page, f"console-{name}-{scheme}-{width}")
        assert page.get_by_role("main").evaluate("main => main.scrollWidth <= main.clientWidth")
        assert page.evaluate("document.documentElement.scrollWidth") == width


def table_rows(page: Any, name: str) -> list[list[str]]:
    """Wait until the report `name` has loaded, and return its rows."""
    report = page.get_by_role("region", name=name).and_(page.locator("[aria-busy=false]"))
    report.wait_for()
    return report.locator("tbody tr").evaluate_all(
        "rows => rows.map(row => [...row.cells].map(cell => cell.textContent))"
    )


def test_tabs_keep_their_text_and_result(page: Any) -> None:
    sign_in(page)
    run(page, "-- Answer\nSELECT 42")
    button(page, "Preview carriers").click()
    assert "Ann" in cells(page)
    button(page, "New tab").click()
    page.keyboard.type("SELECT 7")
    button(page, "Answer").click()
    assert cells(page) == ["42"]
    page.get_by_role("link", name="Administration").click()
    page.get_by_role("heading", name="Tenant acme").wait_for()
    page.go_back()
    assert cells(page) == ["42"]
    button(page, "Close Answer").click()
    assert "Ann" in cells(page)
    page.reload()
    button(page, "Close carriers").click()
    assert editor(page).text_content() == "SELECT 7"
    button(page, "Close Query 3").click()
    button(page, "Query 4").wait_for()


def test_parameters_apply_to_runs_downloads_and_links(page: Any) -> None:
    sign_in(page)
    sql = """SELECT id, '$a?' AS "$b", 1 AS d$e -- $f
    FROM flights /* /* ? */ $g */ WHERE carrier = $Carrier AND id IN $ids AND id > $low"""
    start(page, sql)
    wait_for_text(page, "alert", "$carrier")
    fields = page.get_by_role("group", name="Parameters")
    assert fields.locator("code").all_text_contents() == ["$carrier", "$ids", "$low"]
    page.get_by_label("Value of $carrier").fill("C1")
    page.get_by_label("Type of $ids").select_option("JSON")
    page.get_by_label("Value of $ids").fill("[1, 4, 5]")
    page.get_by_label("Type of $low").select_option("Number")
    for text in "x", "9007199254740993":
        page.get_by_label("Value of $low").fill(text)
        page.keyboard.press("Enter")
        wait_for_text(page, "alert", "2^53" if text.isdigit() else "not a number")
    page.get_by_label("Value of $low").fill("1")
    page.keyboard.press("Enter")
    assert cells(page) == ["4", "$a?", "1"]
    page.get_by_text("Download", exact=True).click()
    with page.expect_download() as download:
        button(page, "CSV").click()
    assert csv.read_csv(download.value.path())["id"].to_pylist() == [4]

    button(page, "Copy a link to the query").click()
    link = page.get_by_label("Link", exact=True).input_value()
    screenshots(page, "parameters")
    button(page, "Close flights").click()
    page.goto(link)
    page.get_by_role("note").wait_for()
    button(page, "Run").click()
    assert cells(page) == ["4", "$a?", "1"]


def test_administrator_saves_a_query_as_an_endpoint(page: Any, world: World) -> None:
    sign_in(page)
    write(page, "SELECT id FROM flights\nWHERE carrier = $Carrier\nORDER BY id LIMIT $rows")
    button(page, "Save as endpoint").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name", exact=True).fill("first")
    dialog.get_by_label("Default of $rows").fill("two")
    button(page, "Save").click()
    wait_for_text(dialog, "alert", "'rows'")
    screenshots(page, "endpoint")
    dialog.get_by_label("Default of $rows").fill("2")
    page.keyboard.press("Enter")
    wait_for_text(dialog, "status", "/v1/endpoints/first?carrier=...")
    headers = {"authorization": "Bearer secret-of-acme"}
    response = page.request.get(f"{world.url}/v1/endpoints/first?carrier=C1", headers=headers)
    assert response.json()["rows"] == [[1], [4]]
    page.keyboard.press("Escape")
    dialog.wait_for(state="detached")


def test_selection_takes_its_own_positional_parameters(page: Any) -> None:
    sign_in(page)
    write(page, "SELECT ? AS a;\nSELECT ? AS b")
    page.get_by_label("Value of $2").fill("second")
    editor(page).press("Control+End")
    page.keyboard.press("Shift+Home")
    page.keyboard.press("Control+Enter")
    assert cells(page) == ["second"]


def test_link_does_not_run_or_replace_a_query(page: Any, world: World) -> None:
    sent: list[str] = []
    page.on("request", lambda request: sent.append(request.post_data or ""))
    sign_in(page)
    write(page, "-- Mine")
    button(page, "Sign out").click()
    fields = {"sql": "SELECT $constructor AS linked", "text.constructor": MARKUP, "bad.x": "1"}
    page.goto(f"{world.url}/#/query?{urlencode(fields)}")
    sign_in(page)
    page.get_by_role("note").wait_for()
    assert page.url == f"{world.url}/#/query"
    page.reload()
    page.get_by_role("note").wait_for()
    button(page, "Mine").click()
    run(page, "SELECT 1")
    assert not any("linked" in body for body in sent)
    button(page, "Query 2").click()
    button(page, "Run").click()
    assert cells(page) == [MARKUP]
    assert page.get_by_role("note").count() == 0


def test_grid_sorts_as_duckdb_does(page: Any) -> None:
    columns = {
        "BIGINT": ["9007199254740993", "9007199254740992", "10", "-9007199254740993", "9"],
        "DECIMAL(30,1)": ["-0.5", "9007199254740992.2", "9007199254740992.1", "10", "9.5"],
        "DOUBLE": ["nan", "inf", "-inf", "10", "9"],
        "TIMESTAMPTZ": ["2024-01-01 00:00:00.5Z", "2024-01-01 00:00:00Z", "infinity",
                        "10000-01-01 00:00:00Z", "-infinity"],
        "INTERVAL": ["10 days", "9 days", "1 month", "-1 second", "300 hours"],
        "VARCHAR": ["a", "B", "9", "10", "a"],
    }  # fmt: skip
    sign_in(page)
    for kind, values in columns.items():
        rows = ", ".join(f"({n}, '{value}')" for n, value in enumerate(values, 1))
        sql = f"SELECT n, v::{kind} AS v FROM (VALUES (0, NULL), {rows}) AS t(n, v)"
        run(page, f"{sql} ORDER BY n")
        for order in "v, n", "v DESC, n", "n":
            page.get_by_role("columnheader").last.click()
            expected = duckdb.sql(f"SELECT n::VARCHAR FROM ({sql}) ORDER BY {order}").fetchall()
            assert cells(page)[::2] == [n for (n,) in expected], (kind, order)
    page.get_by_role("gridcell").last.click()
    page.keyboard.press("s")
    assert page.get_by_role("columnheader").last.get_attribute("aria-sort") == "ascending"


def test_explain_analyze(page: Any) -> None:
    def explain(command: str) -> None:
        page.get_by_text("Explain", exact=True).click()
        with page.expect_response("**/v1/query"):
            page.get_by_role("button", name=command).click()
        button(page, "Run").wait_for()

    sign_in(page)
    write(page, "SELECT id FROM flights WHERE carrier = $carrier")
    page.get_by_label("Value of $carrier").fill("C0")
    plan = page.get_by_role("group", name="Plan")
    explain("Show the plan")
    assert "flights" in plan.text_content()
    assert "Actual Rows" not in plan.text_content()
    explain("Run and measure")
    assert plan.locator("dt:text('Actual Rows') + dd").text_content() == "34"
    screenshots(page, "plan")
    write(page, "SELECT 1,\n dealy FROM flights")
    explain("Run and measure")
    wait_for_text(page, "alert", "Line 2, column 2")
    assert "".join(page.locator(".sql-error").all_text_contents()) == "dealy"


def test_profile_has_each_column_and_its_description(page: Any, world: World) -> None:
    def describe(route: Any) -> None:
        body = route.fetch().json()
        wide = next(one for one in body["datasets"] if one["name"] == "wide")
        wide["description"], wide["columns"][0]["description"] = "One row per order.", MARKUP
        route.fulfill(json=body)

    columns = {'a "b"': [1.5, None, 3.5, 10.0], "select": list("xyzz"), "list": [[1]] * 4}
    columns |= {f"c{n}": [n, n + 1, n + 2, 99] for n in range(20)}
    world.serve("acme", {"wide": (1, [pa.table(columns)])}, worker="w2")
    page.route("**/v1/datasets", describe)
    sign_in(page)
    page.get_by_role("button", name="wide 4 rows").click()
    wait_for_text(page, "complementary", MARKUP)
    page.get_by_role("link", name="Profile the columns").click()
    rows = table_rows(page, "Column profiles")
    assert rows[0][:7] == [f'a "b" DOUBLE{MARKUP}', "25%", "3", "1.5", "3.5", "5", "10.0"]
    assert [row[3] for row in rows[1:]] == ["x", "[1]", *map(str, range(20))]
    wait_for_text(page, "main", "One row per order.")
    screenshots(page, "profile")


def test_restricted_user_profiles_only_granted_data(page: Any, world: World) -> None:
    add_user(world, "gus", Grant(table="flights", columns=("id",), where="id < 10"))
    sign_in(page, "gus")
    page.goto(f"{world.url}/#/profile/flights")
    assert [(row[0], row[6]) for row in table_rows(page, "Column profiles")] == [("id BIGINT", "9")]
    assert page.get_by_role("link", name="Administration").count() == 0
    for route, message in [
        ("profile/carriers", "cannot be profiled"),
        ("admin", "requires the role admin"),
        ("profile/%zz", "cannot be profiled"),
        ("other", "does not exist"),
    ]:
        page.goto(f"{world.url}/#/{route}")
        wait_for_text(page, "heading", message)


def test_administration_page(page: Any, world: World) -> None:
    sql = f"SELECT count(*), '{MARKUP}' FROM flights"
    sign_in(page)
    run(page, sql)
    add_incidents(world)
    page.get_by_role("link", name="Administration").click()
    assert [row[0] for row in table_rows(page, "Usage")] == ["acme"]
    assert {(row[0], row[1], row[4]) for row in table_rows(page, "Held and rejected")} == {
        ("carriers", "HELD", HOLD_REASON),
        ("flights", "REJECTED", REJECTION),
    }
    assert ["memory_bytes_per_host", "67%", "686 MiB", "1 GiB"] in table_rows(page, "Quota")
    assert [row[1:4] for row in table_rows(page, "Slow queries")] == [[sql, "acme", "OK"]]
    assert ["flights", "2", "REJECTED", "just now", "", "2.5 s", REJECTION] in table_rows(
        page, "Refreshes"
    )
    assert [row[-1] for row in table_rows(page, "Rollups")] == [ROLLUP_PROBLEM, ""]
    screenshots(page, "administration")
    page.get_by_role("region", name="Quota").get_by_role("link").click()
    button(page, "Run").click()
    assert cells(page)[0] == "memory_bytes_per_host"


@pytest.fixture
def issuer(world: World, origins: list[str]) -> Iterator[str]:
    """Start a real OIDC provider, register it for `acme`, and return its issuer URL."""
    script, packages = Path(__file__).with_name("oidc_provider.mjs"), f"{sys.prefix}/tools/oidc"
    command = ["node", script, packages, f"{world.url}/"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as node:
        try:
            print("key", file=node.stdin, flush=True)
            url = node.stdout.readline().strip()
            provider = IdentityProvider(
                tenant=TenantId("acme"), name="sso", issuer=url, audience="accel",
                group_roles=(("analysts", "reader"),),
            )  # fmt: skip
            admin.create_provider(world.store, provider)
            world.wait_applied()
            origins += [url, "https://fonts.googleapis.com"]  # The provider's page requests a font.
            yield url
        finally:
            node.kill()


@pytest.mark.needs("node")
def test_single_sign_on_with_renewal(page: Any, world: World, issuer: str) -> None:
    page.goto(f"{world.url}/?issuer={issuer}&client_id=accel#/query?sql=SELECT+42")
    with page.expect_request(f"{issuer}/auth?*") as request:
        button(page, "Continue to the provider").click()
    assert "code_challenge_method=S256" in request.value.url
    page.locator("[name=login]").fill("ann")
    page.locator("[name=password]").fill("any")
    page.keyboard.press("Enter")
    button(page, "Continue").click()
    wait_for_text(page, "banner", "sso:ann")
    wait_for_text(page, "textbox", "SELECT 42")
    assert page.url == f"{world.url}/#/query"
    run(page, "SELECT count(*) FROM flights")
    assert cells(page) == ["100"]

    page.clock.set_system_time(time.time() + 3590)  # The provider's tokens last for an hour.
    with page.expect_response("**/sign-in/token") as renewal:
        run(page, "SELECT count(*) FROM carriers")
    assert renewal.value.status == 200
    assert cells(page) == ["3"]


@pytest.mark.needs("node")
def test_sign_in_response_with_another_state_is_rejected(
    page: Any, world: World, issuer: str
) -> None:
    page.goto(f"{world.url}/?issuer={issuer}&client_id=accel")
    button(page, "Continue to the provider").click()
    page.locator("[name=login]").wait_for()
    page.goto(f"{world.url}/?code=any&state=other")
    wait_for_text(page, "alert", "does not belong")


def test_link_signs_in_once_and_keeps_its_route(page: Any, world: World) -> None:
    with client_of(world.url) as client:
        link = f"{world.url}/?link={client.post('/sign-in/link').json()['code']}#/explore/flights"
    page.goto(link)
    page.wait_for_function("() => sessionStorage.length > 0")
    assert page.url.startswith(f"{world.url}/#/explore/flights")
    page.goto(link)
    wait_for_text(page, "alert", "already used")
