"""The time of a brush step in the example application, measured in Chromium.

    python benchmarks/brush.py [--rows 6000000]

The benchmark opens the real page with an airline's token, on the demo's flights repeated up to
`--rows`. It drags a brush across each histogram with the mouse.

- A *step* lasts from the pointer event until the DOM of all charts is updated. The page computes
  steps from cubes, so a step runs no query. The benchmark also reports the time that includes the
  browser's layout. Neither time includes painting.
- An *activation* loads those cubes. It lasts from focusing a histogram until the page has the
  results. Each activation has new filters, so the cubes are not in the result cache.
- The *cheapest query* has a new literal and reads one small table on an executor. It is sent over
  HTTP from Python, on an open connection.

The benchmark needs Chromium (scripts/tools/browser.sh). The exit status is 1 if the target is
missed.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

import duckdb
from playwright.sync_api import sync_playwright

from accel_dask.demo.app.hosting import AppServer, register
from accel_dask.demo.drill.arrivals import percentile
from accel_dask.demo.lakehouse import Lakehouse, write_lakehouse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

TENANT: Final = TenantId("skyways")
TARGET: Final = 2.0
HISTOGRAMS: Final = ("hour", "delay", "distance", "day")
ROUNDS: Final = 4
READY: Final = "main.current[aria-busy=false]"

# The observer runs after the page has rendered. Reading `offsetHeight` forces the layout.
TIMERS: Final = """() => {
    const main = document.querySelector("main");
    const times = (window.times = { pointermove: [], focusin: [], layout: [] });
    let last = null;
    const start = (event) => (last = { type: event.type, at: performance.now() });
    addEventListener("pointermove", (event) => event.buttons && start(event), true);
    addEventListener("focusin", start, true);
    new MutationObserver(() => {
        if (!last || main.ariaBusy === "true") return;
        times[last.type].push(performance.now() - last.at);
        main.offsetHeight;
        if (last.type === "pointermove") times.layout.push(performance.now() - last.at);
        last = null;
    }).observe(main, { subtree: true, childList: true, attributes: true, characterData: true });
}"""


def publish(cluster: LocalAccelCluster, lakehouse: Lakehouse, rows: int) -> None:
    flights, file = lakehouse.table("flights").scan().to_arrow(), cluster.directory / "big.parquet"
    with duckdb.connect() as connection:
        connection.register("flights", flights)
        connection.execute(
            f"COPY (SELECT * FROM (SELECT flights.* FROM flights, range({-(-rows // len(flights))})"
            f" LIMIT {rows}) ORDER BY day) TO '{file}'"
        )
    source = SourceSpec(connector="parquet", options=(("path", str(file)),))
    cluster.create_dataset(Dataset(tenant=TENANT, name="flights", source=source))
    cluster.create_dataset(lakehouse.dataset(TENANT, "airports"))
    for name in ("flights", "airports"):
        cluster.publish(TENANT, name, timeout_seconds=600)


def cheapest_queries(url: str, token: str) -> Iterator[float]:
    """Run an uncached query for each item, and yield its time in milliseconds."""
    headers = {"authorization": f"Bearer {token}"}
    with closing(http.client.HTTPConnection(url.removeprefix("http://"))) as connection:
        for number in itertools.count():
            body = json.dumps({"sql": f"SELECT count(*) FROM airports WHERE alt > {number}"})
            started = time.perf_counter()
            connection.request("POST", "/v1/query", body, headers)
            result = json.load(connection.getresponse())
            taken = 1000 * (time.perf_counter() - started)
            assert result["source"]["kind"] == "scan", result
            yield taken


def drag(page: Any, name: str, round_number: int) -> None:
    """Activate a histogram, and draw a brush that ends at a new position in each round."""
    page.locator(f".{name} .handle.start").focus()
    page.wait_for_selector(READY)
    page.locator(f".{name} .handle.start").press("Escape")
    box = page.locator(f".{name} .bars").bounding_box()
    y = box["y"] + box["height"] / 4
    page.mouse.move(box["x"] + 2, y)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] * (0.95 - 0.07 * round_number), y, steps=24)
    page.mouse.up()


def measure(url: str, queries: Iterator[float]) -> dict[str, list[float]]:
    """Return the times in milliseconds. The first round only warms up the browser and gateway."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1400, "height": 900})
        page.goto(url)
        page.locator(".origin .name").first.get_by_text("Newark").wait_for(timeout=120_000)
        page.evaluate(TIMERS)
        cheapest: list[float] = []
        for round_number in range(ROUNDS + 1):
            for name in HISTOGRAMS:
                drag(page, name, round_number)
                page.wait_for_timeout(200)  # The browser's painting must not slow the queries.
                cheapest += itertools.islice(queries, 20)
            if round_number == 0:
                cheapest.clear()
                page.evaluate("Object.values(times).forEach((list) => list.splice(0))")
        times = page.evaluate("times")
        browser.close()
    assert len(times["focusin"]) == ROUNDS * len(HISTOGRAMS), times
    return {
        "cheapest query": cheapest,
        "step": times["pointermove"],
        "with layout": times["layout"],
        "activation": times["focusin"],
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rows", type=int, default=6_000_000, help="the number of flights")
    rows = parser.parse_args().rows
    subprocess.run([sys.executable, Path(__file__).parents[1] / "web/bundle.py"], check=True)
    with ExitStack() as stack:
        server = stack.enter_context(closing(AppServer()))
        cluster = stack.enter_context(LocalAccelCluster(LocalOptions(http_origins=server.origins)))
        quota = Quota(memory_bytes_per_host=2048 * MIB, executor_memory_bytes=768 * MIB)
        token = cluster.create_tenant(TENANT, quota)
        lakehouse = write_lakehouse(cluster.directory / "lakehouse")
        publish(cluster, lakehouse, rows)
        backend = register(cluster, lakehouse, TENANT, token)
        server.start(backend)
        times = measure(server.url, cheapest_queries(backend.gateway_url, token))
    print(f"{rows:,} flights")
    for name, values in times.items():
        p50, p95 = statistics.median(values), percentile(values, 0.95)
        print(f"{name:<15} p50 {p50:7.1f} ms   p95 {p95:7.1f} ms   ({len(values)} samples)")
    ratio = percentile(times["step"], 0.95) / statistics.median(times["cheapest query"])
    print(f"p95 of a step / p50 of the cheapest query: {ratio:.2f} (target: at most {TARGET})")
    return int(ratio > TARGET)


if __name__ == "__main__":
    sys.exit(main())
