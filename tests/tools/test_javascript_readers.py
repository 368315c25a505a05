"""Reads results over HTTP with Node's `fetch` and with apache-arrow for JavaScript."""

from __future__ import annotations

import json
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from gateway_world import World
from http_samples import LONG_SQL, SAMPLE_ROWS, SAMPLES, SAMPLES_SQL, batch_of, fail_midway
from http_world import http_world

pytestmark = [pytest.mark.tools, pytest.mark.needs("node")]


@pytest.fixture
def world() -> Iterator[World]:
    with http_world() as made:
        yield made


def read_in_node(world: World, sql: str) -> Any:
    script, packages = Path(__file__).with_name("http_reader.mjs"), f"{sys.prefix}/tools/arrow"
    return json.loads(subprocess.check_output(["node", script, packages, world.url, sql]))


def test_javascript_reads_every_type(world: World) -> None:
    found = read_in_node(world, SAMPLES_SQL)
    assert found["json"] == SAMPLE_ROWS
    batch, columns = batch_of(SAMPLES_SQL), found["arrow"]
    # apache-arrow returns dates and timestamps as floats of milliseconds.
    ticks_per_ms = {"seconds": 1e-3, "millis": 1, "timestamp": 1e3, "zoned": 1e3, "far": 1e3}
    for name, ticks in (ticks_per_ms | {"nanos": 1e6}).items():
        assert columns.pop(name) == [pytest.approx(batch[name][0].value / ticks, rel=1e-15), None]
    expected = {name: SAMPLES[name].value for name in columns} | {
        **{name: batch[name][0].value * 86_400_000 for name in ("date", "bc", "last_day")},
        "safe": "-9007199254740991",
        "hugeint": "7",
        "float": batch["float"][0].as_py(),
        "decimal": "-120e-2",
        "tiny": "-100e-12",
        "wide": f"{'9' * 28}{'1' * 10}e-10",
        "time": "3730500000",
        "midnight": "0",
        "last_nanosecond": pytest.approx(2**63 / 1e6),
        "interval": [14, 2, *struct.unpack("ii", struct.pack("q", -500_000_000))],
        "intervals": [[0, 1, 0, 0]],
        "struct": {"a b": "9007199254740993", "c": [1769817600000], "d": {"e": "15e-1"}},
    }
    # The library raises an error for a timestamp that has no exact number of milliseconds.
    assert columns == {name: [one, None] for name, one in expected.items()} | {
        "first_instant": "error"
    }
    assert found["savedRows"] == 2


def test_javascript_rejects_a_result_that_fails_midway(world: World) -> None:
    fail_midway(world)
    found = read_in_node(world, LONG_SQL)
    assert found.pop("savedBytes") > 256 * 1024
    assert found == dict.fromkeys(["json", "csv", "arrow", "savedRows"], "error")
