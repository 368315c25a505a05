"""The documentation has valid links, works offline, and has a complete and current reference."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
import tomllib
from dataclasses import asdict
from functools import partial
from pathlib import Path

import pytest
from docs_site.reference import PAGES, PARTS, SECTION, fill
from docs_site.source import constants

import flightsql_gateway
from accel_dask import errors
from accel_dask.client import DataFrame, Session
from accel_dask.config import Settings, settings_to_toml
from accel_dask.model.tenant import Quota
from accel_dask.sql.functions.table import FUNCTIONS, SIZED

ROOT = Path(__file__).parents[2]
CODE = ("accel_dask", "flightsql_gateway")
FETCHED = re.compile(
    r"""<(?:script|img|link|iframe)\b[^>]*?\b(?:src|href)="((?:https?:)?//[^"]+)"""
)


@pytest.fixture(scope="module")
def reference() -> dict[str, str]:
    return {name: write() for name, write in PARTS.items()}


def build(source: Path, site: Path) -> subprocess.CompletedProcess[str]:
    """Build the site as `make docs` does."""
    options = ["--fail-on-warning", "--keep-going", "--quiet"]
    return subprocess.run(
        [sys.executable, "-m", "sphinx", *options, str(source), str(site)],
        capture_output=True, text=True, timeout=280, check=False,
    )  # fmt: skip


@pytest.mark.soak  # For each change, `make docs` builds the site and checks its links.
@pytest.mark.timeout(300)
def test_site_builds_without_broken_links_or_external_resources(tmp_path: Path) -> None:
    done = build(ROOT / "docs", tmp_path)
    assert done.returncode == 0, done.stderr
    pages = {path: path.read_text() for path in tmp_path.rglob("*.html")}
    assert len(pages) > 30
    assert {url for text in pages.values() for url in FETCHED.findall(text)} == set()
    styles = "".join(path.read_text() for path in tmp_path.rglob("*.css"))
    assert re.findall(r"url\(['\"]?(?:https?:)?//", styles) == []
    assert "date_trunc(" in pages[tmp_path / "reference" / "sql.html"], "DuckDB's signatures"


def test_every_error_says_what_to_do(reference: dict[str, str]) -> None:
    names = re.findall(r"^class (\w+)\(", inspect.getsource(errors), re.MULTILINE)
    assert len(names) > 40
    for error in (getattr(errors, name) for name in names if name != "AccelError"):
        assert f"### {error.code}\n" in reference["errors"]
        assert error.advice != errors.AccelError.advice, error


def test_every_setting_is_explained(reference: dict[str, str]) -> None:
    for section, values in tomllib.loads(settings_to_toml(Settings())).items():
        text = reference["settings"].split(f"## [{section}]")[1].partition("\n## ")[0]
        for name in values:
            assert f"- **`{name}`**" in text


def test_every_field_of_a_quota_is_explained(reference: dict[str, str]) -> None:
    assert [name for name in asdict(Quota()) if f"`{name}`" not in reference["quota"]] == []


def test_every_function_and_method_is_listed(reference: dict[str, str]) -> None:
    assert [
        name for name in FUNCTIONS.keys() - SIZED if f"`{name}`" not in reference["sql-functions"]
    ] == []
    public = [name for cls in (DataFrame, Session) for name in vars(cls) if name[0] != "_"]
    missing = [name for name in public if f".{name}\n" not in reference["client-classes"]]
    assert set(missing) <= {"fetch", "stream", "explain", "options"}, "these are internal"


def test_every_header_is_explained() -> None:
    found = constants(flightsql_gateway, "x-accel-")
    assert len(found) >= 7
    assert [name for name, text in found.items() if not text] == []


def test_headers_and_trailers_are_listed_separately(reference: dict[str, str]) -> None:
    assert "x-accel-code" in reference["trailers"]
    assert "x-accel-code" not in reference["headers"]
    assert "x-accel-epochs" in reference["headers"]


def test_every_part_is_on_a_page() -> None:
    pages = "".join(page.read_text() for page in PAGES)
    assert sorted(SECTION.findall(pages)) == sorted(PARTS)


def test_generated_sections_are_up_to_date(reference: dict[str, str]) -> None:
    parts = {name: partial(str, text) for name, text in reference.items()}
    stale = [page.name for page in PAGES if fill(page.read_text(), parts) != page.read_text()]
    assert stale == [], "Run `make reference` and commit the result."


def test_paths_in_pages_exist() -> None:
    pages = [*(ROOT / "docs").rglob("*.md"), ROOT / "CONTRIBUTING.md", ROOT / "README.md"]
    named = re.compile(r"(?:accel_dask|flightsql_gateway|tests|benchmarks|scripts)/[\w/.]*\w")
    found = {path for page in pages for path in named.findall(page.read_text())}
    assert len(found) > 20
    assert [path for path in sorted(found) if not (ROOT / path).exists()] == []


def test_functions_that_the_architecture_names_are_in_their_files() -> None:
    text = (ROOT / "docs" / "explanation" / "architecture.md").read_text()
    rows = re.findall(r"\| `([\w.]+)` in `([\w/.]+)` \|$", text, re.MULTILINE)
    assert len(rows) >= 10
    for names, file in rows:
        for name in names.split("."):
            assert re.search(rf"^ *(?:def|class) {name}\b", (ROOT / file).read_text(), re.MULTILINE)


def test_the_architecture_names_every_folder() -> None:
    text = (ROOT / "docs" / "explanation" / "architecture.md").read_text()
    packages = [path.parent.name for path in (ROOT / "accel_dask").glob("*/__init__.py")]
    around = ["flightsql_gateway", "tests", "benchmarks", "examples", "docs", "scripts", "findings"]
    assert len(packages) > 10
    assert [name for name in (*packages, *around) if f"`{name}/`" not in text] == []


def test_packages_name_an_existing_entry_module() -> None:
    files = [file for root in CODE for file in (ROOT / root).rglob("__init__.py")]
    entries = [
        (
            file,
            re.search(
                r"(?:Start\s+reading\s+at|Start at|Start with|Begin at)\s+`(\w+)", file.read_text()
            ),
        )
        for file in files
    ]
    named = [(file, entry[1]) for file, entry in entries if entry]
    assert len(named) > 20
    for file, name in named:
        places = (file.with_name(f"{name}.py"), file.parent / name / "__init__.py")
        assert any(place.exists() for place in places), f"{file}: {name}"


def test_every_entry_has_a_description(reference: dict[str, str]) -> None:
    empty = [
        f"{page}: {name}"
        for page, text in reference.items()
        for name in re.findall(r"^- (.+): +$", text, re.MULTILINE)
    ]
    assert empty == []
    client = reference["client-classes"] + reference["client-functions"]
    assert re.findall(r"^### (.+)\n\n(?:`.*`\n\n)?\n\n", client, re.MULTILINE) == []
