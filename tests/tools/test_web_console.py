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

import pyarrow as pa
import pytest
from browser import browser_page
from gateway_world import World
from http_world import http_world
from pyarrow import csv, parquet

from accel_dask import admin
from accel_dask.errors import InvalidQuery
from accel_dask.metastore.records import put_record
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import User

pytestmark = [pytest.mark.tools, pytest.mark.needs("chromium")]

MARKUP = "<i id=markup>x</i>"
LARGE = "SELECT a.id * 10000 + b.id * 100 + c.id AS n{} FROM flights a, flights b, flights c {}"
_REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation",
    (event) => reportViolation(`${event.violatedDirective} ${event.blockedURI}`))"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with browser_page() as page:
        yield page.context.browser


@pytest.fixture
def world() -> Iterator[World]:
    with http_world() as made:
        yield made


@pytest.fixture
def origins(world: World) -> list[str]:
    """Return the origins to which the browser may send requests."""
    return [world.url]


@pytest.fixture
def page(browser: Any, world: World, origins: list[str]) -> Iterator[Any]:
    """Open the console. Fail on a script error, a CSP violation or a request to another origin."""
    faults: list[str] = []
    requests: list[str] = []
    context = browser.new_context(viewport={"width": 1400, "height": 800}, locale="en-US")
    context.set_default_timeout(60_000)
    context.expose_function("reportViolation", lambda text: faults.append(text))  # noqa: PLW0108
    context.add_init_script(_REPORT_VIOLATIONS)
    page = context.new_page()
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("request", lambda request: requests.append(request.url.removeprefix("blob:")))
    page.goto(world.url)
    yield page
    context.close()
    assert faults == []
    assert [url for url in requests if not url.startswith((*origins, "data:"))] == []


def button(page: Any, name: str) -> Any:
    return page.get_by_role("button", name=name, exact=True)


def wait_for_text(page: Any, role: str, text: str) -> None:
    page.get_by_role(role).filter(has_text=text).first.wait_for()


def sign_in(page: Any, user: str = "acme") -> None:
    page.get_by_label("Access token").fill(f"secret-of-{user}")
    page.keyboard.press("Enter")
    page.get_by_role("button", name=re.compile("^Show rows of")).wait_for()


def write(page: Any, sql: str) -> None:
    page.get_by_label("SQL editor").focus()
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
    page.goto(f"{world.url}/?issuer={issuer}&client_id=accel")
    with page.expect_request(f"{issuer}/auth?*") as request:
        button(page, "Continue to the provider").click()
    assert "code_challenge_method=S256" in request.value.url
    page.locator("[name=login]").fill("ann")
    page.locator("[name=password]").fill("any")
    page.keyboard.press("Enter")
    button(page, "Continue").click()
    wait_for_text(page, "banner", "sso:ann")
    assert page.url == f"{world.url}/"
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
