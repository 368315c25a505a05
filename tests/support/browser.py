"""Headless Chromium, as installed by scripts/tools/browser.sh."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

_REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation",
    (event) => reportViolation(`${event.violatedDirective} ${event.blockedURI}`))"""


@contextmanager
def browser_page() -> Iterator[Any]:
    """Yield a Playwright page that can reach only localhost."""
    from playwright.sync_api import sync_playwright

    rules = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[rules])
        page = browser.new_page(viewport={"width": 1400, "height": 800}, locale="en-US")
        page.context.set_default_timeout(120_000)
        yield page
        browser.close()


@contextmanager
def guarded_page(browser: Any, origins: Sequence[str]) -> Iterator[Any]:
    """Yield a new page. Fail on a script error, a CSP violation or a request to another origin."""
    faults: list[str] = []
    requests: list[str] = []
    context = browser.new_context(viewport={"width": 1400, "height": 800}, locale="en-US")
    context.set_default_timeout(60_000)
    context.expose_function("reportViolation", lambda text: faults.append(text))  # noqa: PLW0108
    context.add_init_script(_REPORT_VIOLATIONS)
    page = context.new_page()
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("request", lambda request: requests.append(request.url.removeprefix("blob:")))
    yield page
    context.close()
    assert faults == []
    assert [url for url in requests if not url.startswith((*origins, "data:"))] == []


def screenshot(page: Any, name: str, *, full_page: bool = False) -> None:
    """Save a screenshot to the directory in ACCEL_SCREENSHOTS, if that variable is set.

    `full_page` resizes the window, which makes Superset remove and redraw its charts.
    """
    if directory := os.environ.get("ACCEL_SCREENSHOTS"):
        page.evaluate("window.scrollTo(0, 0)")
        page.wait_for_timeout(2000)  # Wait for chart animations.
        page.screenshot(path=Path(directory, f"{name}.png"), full_page=full_page)
