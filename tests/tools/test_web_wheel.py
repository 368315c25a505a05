"""Builds the package's wheel, which includes the web console."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

pytestmark = pytest.mark.tools

ROOT = Path(__file__).parents[2]
STATIC = "flightsql_gateway/protocols/http/static/"


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build a source distribution from a copy of the files that Git does not ignore."""
    work = tmp_path_factory.mktemp("sdist")
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).splitlines():
        if (ROOT / name).is_file():
            (work / "source" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, work / "source" / name)
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", work / "tools"]
    subprocess.run([*pip, "--no-compile", "setuptools>=77"], check=True)
    subprocess.run(
        [sys.executable, "-S", "-c", "import bundle_backend; bundle_backend.build_sdist('..')"],
        cwd=work / "source",
        env=os.environ | {"PYTHONPATH": f"web:{work / 'tools'}"},
        check=True,
    )
    return next(work.glob("*.tar.gz"))


def build_wheel(
    sdist: Path, directory: Path, node_version: str, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Build a wheel with a `node` that can only print its version, and an `npm` that fails."""
    for name, script in ("node", f"echo {node_version}"), ("npm", "exit 1"):
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return subprocess.run(
        [sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", directory, sdist],
        env=os.environ | {"PATH": f"{directory}:{os.environ['PATH']}"} | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


def test_wheel_has_the_console_even_if_node_is_too_old(sdist: Path, tmp_path: Path) -> None:
    done = build_wheel(sdist, tmp_path, "v12.0.0")
    assert done.returncode == 0, done.stdout
    with ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        assert b"preact" in wheel.read(f"{STATIC}third-party-notices.txt")
        assets = [name for name in wheel.namelist() if name.startswith(f"{STATIC}assets/console-")]
        assert {name.partition(".")[2] for name in assets} == {"js", "js.gz", "css", "css.gz"}


def test_failed_web_build_can_be_skipped(sdist: Path, tmp_path: Path) -> None:
    failed = build_wheel(sdist, tmp_path, "v22.0.0")
    assert failed.returncode != 0
    assert "ACCEL_SKIP_WEB=1" in failed.stdout
    skipped = build_wheel(sdist, tmp_path, "v22.0.0", ACCEL_SKIP_WEB="1")
    assert skipped.returncode == 0, skipped.stdout
