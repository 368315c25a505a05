"""The /accel page of a real cluster, in Chromium."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from browser import browser_page, screenshot
from shop_cluster import LONG_QUERY, open_shop

from accel_dask.client.drivers import dbapi

pytestmark = [pytest.mark.tools, pytest.mark.timeout(600)]

_TOO_WIDE = "all => all.filter(e => e.scrollWidth > e.clientWidth).map(e => e.innerText)"


def section(page: Any, title: str) -> Any:
    return page.locator(".accel", has=page.get_by_role("heading", name=title))


def test_the_page_shows_queries_fits_the_window_and_filters(tmp_path: Path) -> None:
    with (
        ThreadPoolExecutor() as pool,
        open_shop(tmp_path) as shop,
        dbapi.connect(shop.cluster.gateway_urls[0], user="acme", token=shop.token) as connection,
        browser_page() as page,
    ):
        errors: list[Any] = []
        page.on("pageerror", lambda error: errors.append(error))  # noqa: PLW0108
        for number in range(200):
            shop.cluster.create_dataset(replace(shop.orders, name=f"visits_{number:03}"))
        page.goto(shop.cluster.dashboard_url)
        cursor = connection.cursor()
        with pytest.raises(dbapi.ProgrammingError):
            cursor.execute("FROM returns")
        section(page, "Failures").get_by_text("has no dataset with the requested name").wait_for()
        pool.submit(cursor.execute, LONG_QUERY)
        section(page, "Running queries").get_by_text("a.city <> ?").wait_for()
        assert cursor.cancel()
        section(page, "Slowest").get_by_text("QUERY_CANCELLED").wait_for()
        page.locator(".legend").get_by_text("acme").wait_for()
        assert page.get_by_text("Atlantis").count() == 0

        for width in (900, 1400):
            page.set_viewport_size({"width": width, "height": 800})
            page.reload()
            section(page, "Datasets").get_by_text("176 more").wait_for()
            page.get_by_role("button", name="Pause").click()
            page.locator("input:disabled").wait_for()
            screenshot(page, f"accel-{width}", full_page=True)
            assert page.locator("html, .scrolls").evaluate_all(_TOO_WIDE) == []
            menu, top = (page.locator(one).first.bounding_box() for one in (".navbar", ".accel"))
            assert menu["y"] + menu["height"] <= top["y"]

        page.get_by_role("button", name="Pause").click()
        page.get_by_placeholder("Filter").fill("visits_19")
        section(page, "Datasets").get_by_text("acme.visits_199").wait_for()
        assert section(page, "Datasets").locator("tbody tr").count() == 10
        assert errors == []
