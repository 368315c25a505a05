"""A pytest plugin that fails a test during which any process raises `InvariantViolated`.

It makes no difference whether the error is caught, or in which thread or child process it occurs.
A gateway reports a cached result or rollup that fails verification in the same way.
A test that provokes the error declares part of its message, as in
`@pytest.mark.violates("different schemas")`.
"""

from __future__ import annotations

import os
import tempfile
from collections import deque
from collections.abc import Generator
from typing import IO, Final

import pytest

from accel_dask.errors import VIOLATIONS_VARIABLE

_FILE: Final = pytest.StashKey[IO[bytes]]()
_expected: Final = deque[tuple[str, ...]](maxlen=2)
"""What this test and the previous one expect. An executor's report can arrive after its test."""


def pytest_configure(config: pytest.Config) -> None:
    file = config.stash[_FILE] = tempfile.NamedTemporaryFile(prefix="violations-")  # noqa: SIM115
    config.add_cleanup(file.close)
    os.environ[VIOLATIONS_VARIABLE] = file.name


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.when == "setup":
        _expected.append(
            tuple(text for mark in item.iter_markers("violates") for text in mark.args)
        )
    expected = [text for texts in _expected for text in texts]
    lines = item.config.stash[_FILE].read().decode(errors="replace").splitlines()
    if unexpected := [line for line in lines if not any(text in line for text in expected)]:
        message = "\n".join(["An invariant was violated:", *unexpected])
        if report.failed:
            report.sections.append(("violations", message))
        else:
            report.outcome, report.longrepr = "failed", message
    return report
