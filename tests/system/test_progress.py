"""Timeouts that distinguish a slow process from one that is stuck or frozen."""

from __future__ import annotations

import itertools
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
from freezing import freeze, thaw, throttled
from waiting import wait_until

from accel_dask.errors import StoreUnavailable
from accel_dask.system import progress
from accel_dask.system.progress import FreezeDetector, StartTimeout, cpu_clock, family_of

Start = Callable[[str], int]
SLEEPS, SPINS = "exec sleep 600", "while :; do :; done"


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    """Return a function that starts a shell script and returns its process ID."""
    monkeypatch.setattr(progress, "CHECK_SECONDS", 0.01)
    with ExitStack() as cleanup:

        def run(script: str) -> int:
            process = cleanup.enter_context(subprocess.Popen(("sh", "-c", script)))
            cleanup.callback(process.kill)
            return process.pid

        yield run


def run_briefly(pid: int) -> None:
    """Let a frozen process use a little CPU time."""
    before = cpu_clock(pid)
    thaw(pid)
    while cpu_clock(pid) == before:
        time.sleep(0)
    freeze(pid)


@pytest.mark.parametrize("state", ["sleeping", "spinning", "frozen"])
def test_start_of_a_stuck_process_times_out(start: Start, state: str) -> None:
    pid = start(SLEEPS if state == "sleeping" else SPINS)
    if state == "frozen":
        freeze(pid)
    assert not StartTimeout("It", 0.1, lambda: (pid,)).wait(time.sleep)


def test_start_of_a_throttled_process_is_awaited_with_a_message(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    pid = start(SPINS)
    with throttled(pid, 0.2):
        timeout = StartTimeout("The zygote", 1.0, lambda: (pid,))
        assert timeout.wait(lambda seconds: time.sleep(seconds) or "The zygote" in caplog.text)


def test_pause_of_the_caller_does_not_count(start: Start) -> None:
    pid = start(SLEEPS)
    freeze(pid)
    timeout, detector = StartTimeout("It", 0.1, lambda: (pid,)), FreezeDetector(0.1, 0.01)
    for _ in range(3):
        assert not timeout.has_expired()
        assert not detector.is_frozen(pid)
        time.sleep(0.1)
    wait_until(lambda: detector.is_frozen(pid))


def test_process_that_runs_between_checks_is_not_frozen(start: Start) -> None:
    idle, slow = start(SLEEPS), start(SPINS)
    freeze(slow)
    detectors = {pid: FreezeDetector(1e-6, 1.0) for pid in (idle, slow)}
    for _ in range(3):
        assert not any(detector.is_frozen(pid) for pid, detector in detectors.items())
        run_briefly(slow)
    detectors[slow].is_frozen(slow)
    assert detectors[slow].is_frozen(slow)


def test_call_is_retried_until_the_timeout_expires(start: Start) -> None:
    pid, attempts = start(SLEEPS), itertools.count(1)

    def succeeds_at(attempt: int) -> int:
        if next(attempts) != attempt:
            raise StoreUnavailable("It is slow.")
        return attempt

    assert (
        StartTimeout("It", 60, lambda: (pid,)).retry(lambda: succeeds_at(3), StoreUnavailable) == 3
    )
    with pytest.raises(StoreUnavailable):
        StartTimeout("It", 0.05, lambda: (pid,)).retry(lambda: succeeds_at(0), StoreUnavailable)


def test_family_includes_grandchildren(start: Start) -> None:
    pid = start("(sleep 2; :); :")
    wait_until(lambda: len(family_of(pid)) == 3)
