"""Runs the commands and code of the tutorial and the how-to guides, in order, on one cluster."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

import matplotlib as mpl
import pytest
from base_install import register_dialects
from docs_site.wire import scheduler_metrics
from documented import Block, Reader, blocks

from accel_dask.client.connection_file import find_current

DOCS = Path(__file__).parents[2] / "docs"
BACK_UP = DOCS / "how-to" / "back-up.md"
"""This page runs last because it stops the cluster."""
PAGES = [
    *sorted(set((DOCS / "how-to").glob("*.md")) - {BACK_UP}),
    DOCS / "how-to" / "tools" / "sqlalchemy.md",
    *sorted((DOCS / "explanation").glob("*.md")),
    BACK_UP,
]
SLOW = {
    "embed-dashboards",
    "load-files",
    "publish-a-dataframe",
    "query-over-http",
    "restrict-access",
    "serve-endpoints",
}
"""The pages that run too many commands for `make test`."""
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
Seen = list[tuple[Block, str]]


@pytest.fixture(scope="module")
def tutorial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Reader, Seen]]:
    """Run the tutorial, and yield the reader and the output of each block."""
    home = tmp_path_factory.mktemp("home")
    mpl.use("agg")
    register_dialects()
    tools = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environ = {**os.environ, "ACCEL_HOME": str(home), "PATH": tools, "COLUMNS": "200"}
    environ["BROWSER"] = "true"
    other_ports = {"accel-dask up": "accel-dask up --gateway-port 0 --dashboard-port 0"}
    reader = Reader(tmp_path_factory.mktemp("reader"), environ, other_ports)
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("ACCEL_HOME", str(home))
        try:
            seen = [*reader.work_through(DOCS / "tutorial.md")]
            current = find_current()
            assert current is not None
            reader.knows("grpc://127.0.0.1:31337", current.gateways[0])
            reader.knows("@127.0.0.1:31337", current.gateways[0].replace("grpc://", "@"))
            reader.knows("http://127.0.0.1:18080", current.protocols["http"])
            reader.set("ACCEL_USER", "acme")  # as connect-a-tool.md advises
            yield reader, seen
        finally:
            if find_current() is not None:
                reader.type("accel-dask down")


def test_the_tutorial_ends_with_a_chart_and_new_data(tutorial: tuple[Reader, Seen]) -> None:
    _, seen = tutorial
    shown = {str(block): printed for block, printed in seen}
    printed = "\n".join(shown.values())
    assert "Axes" in printed, "the chart"
    assert "2026-01-01" in printed, "the day that was added"


def test_the_status_has_the_keys_that_are_documented(tutorial: tuple[Reader, Seen]) -> None:
    reader, _ = tutorial
    status = json.loads(reader.type("accel-dask status --json"))
    text = (DOCS / "reference" / "status.md").read_text()
    entries = re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", text, re.MULTILINE)
    documented = {name for heading, _ in entries for name in re.findall(r"`(\w+)`", heading)}
    assert {"is_well", "datasets", "hosts", "gateways"} <= documented <= status.keys()
    for heading, description in entries:
        rows = status[heading.strip("`")] if heading.count("`") == 2 else ""
        if isinstance(rows, list) and rows:
            keys = "".join(re.findall(r"^- ([^:\n]+)", description, re.MULTILINE))
            names = set(re.findall(r"`(\w+)`", keys))
            assert names, heading
            assert names <= rows[0].keys(), heading


def test_the_scheduler_has_the_metrics_that_are_documented(tutorial: tuple[Reader, Seen]) -> None:
    current = find_current()
    assert current is not None
    page, _, token = current.dashboard.partition("?token=")
    request = Request(
        f"{page.rsplit('/', 1)[0]}/metrics", headers={"Authorization": f"Bearer {token}"}
    )
    with urlopen(request, timeout=20) as answer:
        served = set(re.findall(r"^# HELP (accel_\w+)", answer.read().decode(), re.MULTILINE))
    suffixes = {"counter": "_total"}
    assert served == {one.name + suffixes.get(one.type, "") for one in scheduler_metrics()}


@pytest.mark.parametrize(
    "page",
    [pytest.param(page, marks=[pytest.mark.slow] * (page.stem in SLOW)) for page in PAGES],
    ids=lambda page: page.stem,
)
def test_blocks_of_page_run(tutorial: tuple[Reader, Seen], page: Path) -> None:
    reader, _ = tutorial
    for _, printed in reader.work_through(page):
        token = re.search(r"user ann.*, token (\S+)", printed)
        if token:
            reader.set("TOKEN", token[1])
        if token := re.search(r"user (webapp|pipeline|shop) .*, token (\S+)", printed):
            reader.set(f"{token[1].upper()}_TOKEN", token[2])


def test_skipped_blocks_are_few_and_give_a_reason() -> None:
    all_blocks = [block for page in (DOCS / "tutorial.md", *PAGES) for block in blocks(page)]
    left_out = [block for block in all_blocks if not block.runs]
    assert 0 < len(left_out) < len(all_blocks) / 3
    assert [str(block) for block in left_out if not block.note.startswith("not run: ")] == []
