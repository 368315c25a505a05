"""A pytest plugin that decides what happens when a test needs a program that is not installed.

A test or fixture reports the missing program by raising `NotInstalled`, or declares it with
`@pytest.mark.needs("psql")`. On a developer's machine the test is skipped. With `CI=true` it fails,
because a run without its oracles would otherwise pass without having compared anything.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from accel_dask.demo.servers.processes import NotInstalled, program


def find_program(name: str) -> str:
    """Return the path of a program on PATH or in the virtual environment.

    Raises:
        NotInstalled: If the program is in neither place.
    """
    return program(name, str(Path(sys.prefix, "bin")), how="CONTRIBUTING.md lists its package")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        for name in marker.args:
            find_program(name)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.excinfo and call.excinfo.errisinstance(NotInstalled) and os.environ.get("CI") != "true":
        path, line, _ = item.location
        report.outcome = "skipped"
        report.longrepr = (path, (line or 0) + 1, f"Skipped: {call.excinfo.value}")
    return report
