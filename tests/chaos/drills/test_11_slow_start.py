"""Drill 11: processes that start on an overloaded machine are awaited while they make progress."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psutil
import pytest
from drill import Drill
from freezing import throttled

from accel_dask.local import cluster as local_cluster

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

START_SECONDS = 12.0
THROTTLED_SECONDS = 16.0
"""This exceeds both `START_SECONDS` and the timeout for the zygote."""


def throttle_at_start(part: str, done: threading.Event) -> None:
    """Throttle the first new descendant whose command line contains `part`."""
    while not done.wait(0.05):
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                if part in " ".join(process.cmdline()):
                    with throttled(process.pid, 1.0):
                        done.wait(THROTTLED_SECONDS)
                    return


def test_slow_master_and_worker_start_at_the_first_attempt(
    drill: Drill, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(local_cluster, "_START_SECONDS", START_SECONDS)
    done = threading.Event()
    with ThreadPoolExecutor() as threads:
        for part in ("dask scheduler", "executor.zygote"):
            threads.submit(throttle_at_start, part, done)
        try:
            cluster = drill.start()
        finally:
            done.set()
    assert "The master has not started" in caplog.text
    assert "The zygote process has not started" in (
        cluster.directory / "logs" / "worker-0.log"
    ).read_text(encoding="utf-8")
    assert [cluster._running().restarts(name) for name in cluster.pids()] == [0, 0, 0]
    client = drill.client(drill.serve())
    client.wait_for()
    assert client.errors == []
    drill.expect_status()
