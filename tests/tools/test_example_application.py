"""The example application in Chromium, on a real cluster with the demo's flights."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb
import httpx
import pyarrow as pa
import pytest
from browser import browser_page, screenshot
from http_world import client_of

from accel_dask.demo.app import backend as backend_module
from accel_dask.demo.app.backend import Backend, is_built
from accel_dask.demo.app.hosting import AppServer, register
from accel_dask.demo.lakehouse import Lakehouse, write_lakehouse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

pytestmark = [pytest.mark.tools, pytest.mark.timeout(600)]

ROOT = Path(__file__).parents[2]
BATCH = "**/v1/batch"
READY = "main.current[aria-busy=false]"


@dataclass(frozen=True)
class Site:
    url: str
    backend: Backend
    lakehouse: Lakehouse

    def flights(self) -> pa.Table:
        return self.lakehouse.table("flights").scan().to_arrow()


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    assert is_built(), "Run web/bundle.py first."
    with (
        closing(AppServer()) as server,
        LocalAccelCluster(LocalOptions(http_origins=server.origins)) as cluster,
    ):
        lakehouse = write_lakehouse(cluster.directory / "lakehouse")
        token = cluster.create_tenant("skyways")
        for table in ("flights", "airports"):
            cluster.create_dataset(lakehouse.dataset("skyways", table))
            cluster.publish("skyways", table)
        backend = register(cluster, lakehouse, "skyways", token)
        server.start(backend)
        yield Site(server.url, backend, lakehouse)


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with browser_page() as first:
        yield first.context.browser


@pytest.fixture
def page(browser: Any) -> Iterator[Any]:
    made = browser.new_page(viewport={"width": 1400, "height": 830}, locale="en-US")
    made.set_default_timeout(60_000)
    errors: list[Any] = []
    made.on("pageerror", lambda error: errors.append(error))  # noqa: PLW0108
    made.on("console", lambda line: "Content Security" in line.text and errors.append(line.text))
    yield made
    made.close()
    assert errors == []


def drag(page: Any, name: str, bins: int, first: int, last: int) -> None:
    """Drag from one bar of a histogram to another. The histogram has `bins` bars."""
    box = page.locator(f".{name} .bars").bounding_box()
    x = [box["x"] + box["width"] * (bar + 0.5) / bins for bar in (first, last)]
    page.mouse.move(x[0], box["y"] + 20)
    page.mouse.down()
    page.mouse.move(x[1], box["y"] + 20, steps=3)
    page.mouse.up()


def wait_for_flights(page: Any, count: int) -> None:
    page.locator(f"{READY} dd").first.get_by_text(f"{count:,}", exact=True).wait_for()


def check(page: Any, flights: pa.Table, carrier: str = "UA", **filters: str) -> None:
    """Compare the page with DuckDB. `filters` has the condition of each chart with a selection."""
    connection = duckdb.connect()
    connection.register("flights", flights)

    def rows(items: str, chart: str = "", rest: str = "") -> list[Any]:
        where = [f"carrier = '{carrier}'", *(sql for one, sql in filters.items() if one != chart)]
        return connection.sql(
            f"SELECT {items} FROM flights WHERE {' AND '.join(where)} {rest}"
        ).fetchall()

    [(count, on_time, delay, canceled)] = rows(
        "count(*), 100 * avg((dep_delay < 15)::INT), avg(dep_delay), count(*) - count(dep_delay)"
    )
    wait_for_flights(page, count)
    expected = [f"{on_time:.1f}%", f"{delay:.1f} min", f"{canceled:,}"]
    assert page.locator("dd").all_inner_texts()[1:4] == expected
    for chart in ("origin", "dest"):
        top = rows(f"{chart}, count(*)", chart, "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 9")
        shown = (page.locator(f".{chart} {part}").all_inner_texts() for part in ("b", ".count"))
        assert list(zip(*shown, strict=True)) == [(code, f"{n:,}") for code, n in top]
    for chart, bar in {
        "day": "day",
        "hour": "hour",
        "delay": "floor(least(greatest(dep_delay, -20), 120) / 5)",
        "distance": "floor(least(distance, 2700) / 100)",
    }.items():
        departed = "AND dep_delay IS NOT NULL" if chart == "delay" else ""
        counts = [
            n for _, n in rows(f"{bar}, count(*)", chart, f"{departed} GROUP BY 1 ORDER BY 1")
        ]
        heights = page.locator(f".{chart} svg").evaluate(
            r"""svg => [...svg.innerHTML.matchAll(/M([\d.]+) 1000h.8v-(\d+)/g)]
                .sort((a, b) => a[1] - b[1]).map(bar => Number(bar[2]))"""
        )
        scale = max(heights) / max(counts)
        assert heights == pytest.approx([scale * n for n in counts], abs=1.01), chart


def screenshots(page: Any, name: str) -> None:
    """Check that the page fits a phone and a desktop, and save a picture of each."""
    for width in (420, 1400):
        page.set_viewport_size({"width": width, "height": 830})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        screenshot(page, f"example-{name}-{width}", full_page=True)


def test_charts_match_duckdb_under_brushes(site: Site, page: Any) -> None:
    flights = site.flights()
    page.goto(site.url)
    check(page, flights)
    requests: list[str] = []
    page.on("request", lambda request: requests.append(request.url))
    drag(page, "day", 365, 151, 242)
    filters = {"day": "day BETWEEN '2013-06-01' AND '2013-08-31'"}
    check(page, flights, **filters)
    assert not [url for url in requests if url.endswith("batch")]
    screenshots(page, "brush")

    for name, bins, first, last, condition in (
        ("delay", 29, 28, 5, "dep_delay >= 5"),
        ("hour", 19, 3, 13, "hour BETWEEN 8 AND 18"),
        ("distance", 28, 0, 24, "distance < 2500"),
    ):
        drag(page, name, bins, first, last)
        filters[name] = condition
        check(page, flights, **filters)
    page.locator(".origin").get_by_role("button", name="EWR").click()
    filters["origin"] = "origin = 'EWR'"
    check(page, flights, **filters)
    page.locator(".hour .handle.end").press("ArrowLeft")
    check(page, flights, **filters | {"hour": "hour BETWEEN 8 AND 17"})
    page.emulate_media(color_scheme="dark")
    screenshots(page, "dark")

    page.get_by_role("button", name="Clear filters").click()
    check(page, flights)
    page.get_by_label("Demo sign-in").select_option("B6")
    check(page, flights, "B6")


def test_token_cannot_read_another_airline(site: Site, page: Any) -> None:
    with page.expect_request(BATCH) as sent:
        page.goto(site.url)
    token = sent.value.headers["authorization"].removeprefix("Bearer ")
    with client_of(site.backend.gateway_url, token) as client:
        carriers = client.post("/v1/query", json={"sql": "SELECT DISTINCT carrier FROM flights"})
        assert carriers.json()["rows"] == [["UA"]]
        assert client.post("/v1/datasets/flights/publish", json={}).status_code == 403


def test_backend_rejects_other_sites_and_unknown_airlines(site: Site) -> None:
    with httpx.Client(base_url=site.url, trust_env=False) as client:
        for path in ("/api/token?carrier=UA", "/api/next-day"):
            assert client.post(path, headers={"origin": "http://example.com"}).status_code == 403
            assert client.post(path, headers={"host": "example.com"}).status_code == 400
        assert client.post("/api/token?carrier=XX").status_code == 404


def test_superseded_request_is_canceled(site: Site, page: Any) -> None:
    flights, waiting = site.flights(), []
    page.goto(site.url)
    page.wait_for_selector(READY)
    page.route(BATCH, lambda route: waiting.append(route), times=1)  # noqa: PLW0108
    with page.expect_request(BATCH):
        page.locator(".origin").get_by_role("button", name="JFK").click()
    page.wait_for_selector("main.outdated")
    with page.expect_event("requestfailed", lambda request: "JFK" in (request.post_data or "")):
        page.locator(".origin").get_by_role("button", name="LGA").click()
    check(page, flights, origin="origin = 'LGA'")


def test_loading_error_and_empty_states(site: Site, page: Any) -> None:
    waiting: list[Any] = []
    page.route(BATCH, lambda route: waiting.append(route), times=1)  # noqa: PLW0108
    with page.expect_request(BATCH):
        page.goto(site.url)
    page.wait_for_selector("main.loading")
    screenshots(page, "loading")

    detail = "The table <b>flights</b> does not exist."
    problem = {"title": "Unknown table", "status": 404, "detail": detail, "retryable": False}
    while not waiting:
        page.evaluate("0")  # Playwright calls route handlers only during a call.
    waiting[0].fulfill(
        status=404,
        content_type="application/problem+json",
        headers={"access-control-allow-origin": site.url},
        body=json.dumps(problem),
    )
    page.get_by_role("alert").get_by_text(detail).wait_for()
    screenshots(page, "error")

    names = {"rows": [["EWR", "<i>Newark</i>"]]}
    cors = {"access-control-allow-origin": site.url}
    page.route("**/v1/query", lambda route: route.fulfill(json=names, headers=cors))
    page.get_by_role("button", name="Retry").click()
    page.get_by_text("<i>Newark</i>").wait_for()
    assert page.get_by_role("alert").count() == 0

    page.locator(".origin").get_by_role("button", name="JFK").click()
    drag(page, "distance", 28, 1, 3)
    page.get_by_text("No flights match these filters.").wait_for()
    assert page.locator("dd").all_inner_texts() == ["0", "–", "–", "0", "0"]
    screenshots(page, "empty")


def test_javascript_of_the_guide_runs(site: Site, page: Any) -> None:
    guide = (ROOT / "docs/how-to/embed-dashboards.md").read_text()
    script = "".join(re.findall(r"^```javascript\n(.*?)^```", guide, re.MULTILINE | re.DOTALL))
    for text, instead in {
        "http://127.0.0.1:18080": site.backend.gateway_url,
        "/api/token": "/api/token?carrier=UA",
        "orders WHERE amount": "flights WHERE dep_delay",
        "eventsource-parser/stream": "/parser/stream.js",
        "console.log": "(id, result) => (window.shown = [rows, result.rows])",
    }.items():
        assert text in script
        script = script.replace(text, instead)
    parser = ROOT / "web/node_modules/eventsource-parser/dist"
    page.route(
        "**/parser/*", lambda route: route.fulfill(path=parser / Path(route.request.url).name)
    )
    page.goto(f"{site.url}/api/config")  # This page has the application's origin and no policy.
    page.add_script_tag(content=script, type="module")
    sql = "SELECT count(*) FROM flights WHERE carrier = 'UA' AND dep_delay > 50"
    [(count,)] = duckdb.from_arrow(site.flights()).query("flights", sql).fetchall()
    assert page.wait_for_function("window.shown").json_value() == [[[count]]] * 2


def test_publish_updates_the_page_after_a_reconnect_and_a_token_expiry(
    site: Site, page: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backend_module, "TOKEN_SECONDS", 2)
    page.route(BATCH, lambda route: route.abort())
    page.goto(site.url)
    page.get_by_text("Reconnecting").wait_for()
    # The subscription sends the versions that the batch has delivered.
    with page.expect_request(lambda r: '"version"' in (r.post_data or ""), timeout=120_000):
        page.unroute(BATCH)
    monkeypatch.undo()

    before = site.flights()
    page.get_by_role("button", name="Publish the next day").click()
    page.get_by_text("Published Jan 1, 2014").wait_for()
    after = site.flights()
    assert len(after) > len(before)
    check(page, after)
    page.get_by_text("Live", exact=True).wait_for()
