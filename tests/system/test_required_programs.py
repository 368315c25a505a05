"""A missing server or program skips its tests on a developer's machine and fails them in CI."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from scheduling import ROOT

TESTS = """
import pytest
from accel_dask.demo.servers.processes import program

@pytest.fixture(scope="session")
def server():
    return program("no-such-server", how="install it")

def test_first_use_of_fixture(server): pass
def test_second_use_of_fixture(server): pass
def test_body(): program("no-such-server", how="install it")

@pytest.mark.needs("sh", "no-such-client")
def test_marker(): pass

@pytest.mark.needs("sh")
def test_installed(): pass
"""


@pytest.mark.parametrize(
    ("ci", "status", "summary"),
    [("", 0, "1 passed, 4 skipped"), ("true", 1, "1 failed, 1 passed, 3 errors")],
)
def test_missing_program(ci: str, status: int, summary: str, tmp_path: Path) -> None:
    (tmp_path / "test_example.py").write_text(TESTS)
    options = ["-c", ROOT / "pyproject.toml", "-p", "no:cacheprovider"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, tmp_path],
        env=os.environ | {"CI": ci}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == status, done.stdout
    assert summary in done.stdout
    assert "no-such-server" in done.stdout
    assert "no-such-client" in done.stdout
