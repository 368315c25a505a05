"""A pytest plugin that records how long each test takes, and a command that summarizes the record.

Usage: durations.py FILE

The plugin appends to the file that `ACCEL_DURATIONS` names, so that several runs share one record.
"""

from __future__ import annotations

import json
import os
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import pytest
from areas import AREAS, area_of
from scheduling import group_of

LIMIT_SECONDS: Final = 120
_START_SECONDS: Final = 10
"""An allowance for starting pytest's two processes and collecting the tests."""
_NOT_IN_AREAS: Final = frozenset(["slow", "soak", "chaos", "tools", "deploy"])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    # Some tests run pytest on files of their own, which belong to no area.
    if (path := os.environ.get("ACCEL_DURATIONS")) and item.nodeid.startswith("tests/"):
        is_in_area = _NOT_IN_AREAS.isdisjoint(marker.name for marker in item.iter_markers())
        with Path(path).open("a", encoding="utf-8") as file:
            file.write(json.dumps([item.nodeid, round(call.duration, 3), is_in_area]) + "\n")


def summary(lines: Iterable[str]) -> Iterator[str]:
    """Yield the slowest tests, each file's total, and the estimated time of each area's target."""
    tests, files = defaultdict[str, float](float), defaultdict[str, float](float)
    groups = {area: defaultdict[str, float](float) for area in AREAS}
    for test, seconds, is_in_area in map(json.loads, lines):
        file = test.split("::")[0]
        tests[test] += seconds
        files[file] += seconds
        groups[area_of(file)][group_of(test)] += seconds if is_in_area else 0
    for title, totals, count in (("Slowest tests", tests, 30), ("Files", files, None)):
        yield f"{title}, with setup and teardown:"
        slowest = sorted(totals, key=totals.__getitem__, reverse=True)[:count]
        yield from (f"{totals[name]:7.1f} s  {name}" for name in slowest)
    yield "Areas, estimated for two processes:"
    for area, totals in groups.items():
        seconds = _START_SECONDS + _in_two_processes(totals.values())
        excess = f"  EXCEEDS {LIMIT_SECONDS} s" if seconds > LIMIT_SECONDS else ""
        yield f"{seconds:7.1f} s  make test-{area}{excess}"


def _in_two_processes(groups: Iterable[float]) -> float:
    """Return the time that groups take if each runs in whichever process is free first."""
    busy = [0.0, 0.0]
    for seconds in groups:
        busy[busy.index(min(busy))] += seconds
    return max(busy)


if __name__ == "__main__":
    print(*summary(Path(sys.argv[1]).read_text(encoding="utf-8").splitlines()), sep="\n")
