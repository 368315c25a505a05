"""The process supervisor that local clusters and the embedded etcd use."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from accel_dask.errors import ConfigError
from accel_dask.system.supervisor import ProcessSpec, Supervisor


@pytest.fixture
def supervisor(tmp_path: Path) -> Iterator[Supervisor]:
    running = Supervisor(tmp_path / "logs")
    yield running
    running.close()


def _until(condition: Callable[[], bool], seconds: float = 10.0) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def _alive(pid: int) -> bool:
    try:
        return "Z" not in Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except FileNotFoundError:
        return False


SLEEPER = (sys.executable, "-c", "import time; time.sleep(600)")
STUBBORN = (
    sys.executable,
    "-c",
    (
        "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); "
        "print('up', flush=True); time.sleep(600)"
    ),
)


def test_killed_process_is_restarted(supervisor: Supervisor) -> None:
    supervisor.start(ProcessSpec(name="sleeper", argv=SLEEPER))
    first = supervisor.pids()["sleeper"]
    os.kill(first, signal.SIGKILL)
    _until(lambda: supervisor.pids().get("sleeper", first) != first)
    assert supervisor.restarts("sleeper") == 1


def test_a_stopped_process_stays_stopped(supervisor: Supervisor) -> None:
    supervisor.start(ProcessSpec(name="sleeper", argv=SLEEPER))
    pid = supervisor.pids()["sleeper"]
    supervisor.stop("sleeper")
    assert not _alive(pid)
    assert supervisor.pids() == {}


def test_a_process_that_ignores_sigterm_is_killed(supervisor: Supervisor) -> None:
    supervisor.start(ProcessSpec(name="stubborn", argv=STUBBORN, stop_seconds=0.2))
    pid = supervisor.pids()["stubborn"]
    _until(lambda: "up" in supervisor.log_tail("stubborn"))
    supervisor.stop("stubborn")
    assert not _alive(pid)


def test_supervisor_gives_up_after_restart_limit(supervisor: Supervisor) -> None:
    argv = (sys.executable, "-c", "print('again', flush=True); raise SystemExit(3)")
    supervisor.start(ProcessSpec(name="hopeless", argv=argv, max_restarts=2))
    _until(lambda: supervisor.has_given_up("hopeless"))
    assert supervisor.exit_code("hopeless") == 3
    assert supervisor.restarts("hopeless") == 2
    assert supervisor.log_tail("hopeless").splitlines() == ["again"] * 3
    assert supervisor.pids() == {}


def test_suspended_process_can_be_stopped(supervisor: Supervisor) -> None:
    supervisor.start(ProcessSpec(name="frozen", argv=SLEEPER))
    pid = supervisor.pids()["frozen"]
    supervisor.send("frozen", signal.SIGSTOP)
    begun = time.monotonic()
    supervisor.stop("frozen")
    assert not _alive(pid)
    assert time.monotonic() - begun < 5


def test_frozen_process_is_restarted_but_an_exited_one_is_given_up() -> None:
    given_up = threading.Event()
    with closing(Supervisor(None, frozen_seconds=0.2, on_give_up=given_up.set)) as supervisor:
        for name in ("frozen", "idle"):
            supervisor.start(ProcessSpec(name=name, argv=SLEEPER, max_restarts=0))
        before = supervisor.pids()
        supervisor.send("frozen", signal.SIGSTOP)
        _until(lambda: supervisor.restarts("frozen") == 1)
        assert not _alive(before["frozen"])
        assert supervisor.pids()["idle"] == before["idle"]
        assert not given_up.is_set()
        supervisor.send("frozen", signal.SIGKILL)
        assert given_up.wait(10)


def test_killed_process_restarts_after_delay(supervisor: Supervisor) -> None:
    supervisor.start(ProcessSpec(name="sleeper", argv=SLEEPER))
    begun = time.monotonic()
    supervisor.kill("sleeper", down_seconds=0.5)
    assert supervisor.pids() == {}
    _until(lambda: "sleeper" in supervisor.pids())
    assert time.monotonic() - begun >= 0.5


def test_missing_program_is_named_in_error(supervisor: Supervisor) -> None:
    with pytest.raises(ConfigError, match="no-such-program"):
        supervisor.start(ProcessSpec(name="x", argv=("no-such-program",)))


def test_output_goes_to_the_log(supervisor: Supervisor) -> None:
    argv = (sys.executable, "-c", "print('hello', flush=True); import time; time.sleep(600)")
    supervisor.start(ProcessSpec(name="talker", argv=argv))
    _until(lambda: "hello" in supervisor.log_tail("talker"))


def test_no_process_outlives_a_supervisor_that_is_killed(tmp_path: Path) -> None:
    code = (
        "import sys, time; from pathlib import Path;"
        "from accel_dask.system.supervisor import ProcessSpec, Supervisor;"
        "s = Supervisor(Path(sys.argv[1]));"
        f"s.start(ProcessSpec(name='x', argv={SLEEPER!r}));"
        "print(s.pids()['x'], flush=True); time.sleep(600)"
    )
    parent = subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path)], stdout=subprocess.PIPE, text=True
    )
    assert parent.stdout is not None
    child = int(parent.stdout.readline())
    assert _alive(child)
    parent.kill()
    parent.wait()
    parent.stdout.close()
    _until(lambda: not _alive(child))
