"""Builds the source distribution and the wheel, and uses the wheel as a new user would."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import date, timedelta
from pathlib import Path
from zipfile import ZipFile

import pyarrow as pa
import pytest
from browser import browser_page, guarded_page
from pyarrow import csv, parquet
from pyiceberg.catalog.sql import SqlCatalog

pytestmark = pytest.mark.tools

ROOT = Path(__file__).parents[2]
STATIC = "flightsql_gateway/protocols/http/static/"
PIP = (sys.executable, "-m", "pip")
Command = Callable[..., subprocess.CompletedProcess[str]]


def copy_source(target: Path) -> Path:
    """Copy the files that Git does not ignore."""
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).splitlines():
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, target / name)
    return target


def build_wheel(
    source: Path, directory: Path, node_version: str, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Build a wheel with a `node` that can only print its version, and an `npm` that fails."""
    for name, script in ("node", f"echo {node_version}"), ("npm", "exit 1"):
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return subprocess.run(
        [*PIP, "wheel", "--no-deps", "--wheel-dir", directory, source],
        env=os.environ | {"PATH": f"{directory}:{os.environ['PATH']}"} | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


def assert_has_console(wheel: Path) -> None:
    with ZipFile(wheel) as archive:
        assert b"preact" in archive.read(f"{STATIC}third-party-notices.txt")
        assets = [one for one in archive.namelist() if one.startswith(f"{STATIC}assets/console-")]
    assert {name.partition(".")[2] for name in assets} == {"js", "js.gz", "css", "css.gz"}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build a source distribution, and then build a wheel from it without a working npm."""
    work = tmp_path_factory.mktemp("dist")
    install = [*PIP, "install", "--quiet", "--no-compile", "--target", work / "tools"]
    subprocess.run([*install, "setuptools>=77"], check=True)
    subprocess.run(
        [sys.executable, "-S", "-c", "import bundle_backend; bundle_backend.build_sdist('..')"],
        cwd=copy_source(work / "source"),
        env=os.environ | {"PYTHONPATH": f"web:{work / 'tools'}"},
        check=True,
    )
    done = build_wheel(next(work.glob("*.tar.gz")), work, "v26.0.0")
    assert done.returncode == 0, done.stdout
    return next(work.glob("*.whl"))


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Command]:
    """Install the wheel in an empty environment, and yield a function that runs `accel-dask`.

    The command's PATH has only that environment, so it finds neither etcd nor Node.js.
    """
    home = tmp_path_factory.mktemp("home")
    programs = home / "venv" / "bin"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", programs.parent], check=True)
    install = [*PIP, "--python", programs / "python", "install", "--quiet", "--no-compile"]
    lock = ["--constraint", ROOT / "requirements.lock"]
    subprocess.run([*install, *lock, f"{wheel}[server]"], check=True)
    network = {k: v for k, v in os.environ.items() if re.search("(?i)_proxy$|^SSL_CERT_", k)}
    environ = network | {"HOME": str(home), "PATH": str(programs), "COLUMNS": "200"}

    def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [programs / "accel-dask", *arguments],
            cwd=home, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            check=False,
        )  # fmt: skip

    yield run
    run("down", "--delete", "--yes")


def test_wheel_has_the_console_and_every_file_but_the_demo(wheel: Path) -> None:
    assert_has_console(wheel)
    listing = ["git", "ls-files", "accel_dask", "flightsql_gateway", ":!accel_dask/demo"]
    tracked = subprocess.check_output(listing, cwd=ROOT, text=True).splitlines()
    with ZipFile(wheel) as archive:
        names = [one for one in archive.namelist() if not one.startswith((STATIC, "accel_dask-"))]
    assert set(names) == set(tracked)


def test_every_listed_command_loads_without_the_demo(installed: Command) -> None:
    listed = re.findall(r"^  ([a-z]+)  ", installed("--help").stdout, re.MULTILINE)
    assert "open" in listed
    assert not {"demo", "drill"} & set(listed)
    assert [name for name in listed if installed(name, "--help").returncode != 0] == []
    assert installed("drill").returncode == 2, "a usage error"


def write_source(kind: str, directory: Path, count: int) -> Path:
    rows = pa.table(
        {
            "day": [date(2025, 1, 1) + timedelta(n % 90) for n in range(count)],
            "city": [("Berlin", "Lyon", "Porto")[n % 3] for n in range(count)],
            "amount": [n % 97 / 4 for n in range(count)],
        }
    )
    path = directory / f"{kind}_orders"
    if kind == "csv":
        csv.write_csv(rows, path := path.with_suffix(".csv"))
    elif kind == "parquet":
        path.mkdir()
        parquet.write_table(rows[:100], path / "1.parquet")
        parquet.write_table(rows[100:], path / "2.parquet")
    else:
        path = directory / "catalog.db"
        catalog = SqlCatalog("lake", uri=f"sqlite:///{path}", warehouse=directory.as_uri())
        catalog.create_namespace("shop")
        catalog.create_table("shop.iceberg_orders", rows.schema).append(rows)
    return path


@pytest.mark.needs("chromium")
@pytest.mark.parametrize(("kind", "per_city"), [("csv", 101), ("parquet", 202), ("iceberg", 303)])
def test_open_shows_charts(installed: Command, tmp_path: Path, kind: str, per_city: int) -> None:
    done = installed("open", "--no-browser", write_source(kind, tmp_path, 3 * per_city))
    assert done.returncode == 0, done.stdout + done.stderr
    link = re.search(r"(http://[\d.:]+)/\S*#/explore/\S+", done.stdout)
    assert link, done.stdout
    with browser_page() as first, guarded_page(first.context.browser, [link[1]]) as page:
        page.goto(link[0])
        page.wait_for_selector(".explore[aria-busy=false]")
        for column in ("day", "amount"):
            bars = page.get_by_role("region", name=column, exact=True).locator(".bars .inside")
            assert bars.bounding_box()["height"] > 0
        cities = page.get_by_role("region", name="city", exact=True).locator(".ranking .count")
        assert cities.all_text_contents() == [str(per_city)] * 3


def test_console_is_built_even_if_node_is_too_old(tmp_path: Path) -> None:
    done = build_wheel(copy_source(tmp_path / "source"), tmp_path, "v12.0.0")
    assert done.returncode == 0, done.stdout
    assert_has_console(next(tmp_path.glob("*.whl")))


def test_failed_web_build_can_be_skipped(tmp_path: Path) -> None:
    source = copy_source(tmp_path / "source")
    failed = build_wheel(source, tmp_path, "v26.0.0")
    assert failed.returncode != 0
    assert "ACCEL_SKIP_WEB=1" in failed.stdout
    skipped = build_wheel(source, tmp_path, "v26.0.0", ACCEL_SKIP_WEB="1")
    assert skipped.returncode == 0, skipped.stdout
