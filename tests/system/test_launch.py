"""Processes that handle one request, started from a command or by a fork server."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from accel_dask.system import fork_server
from accel_dask.system.fork_server import ForkServer
from accel_dask.system.launch import Job, JobOutput, Launcher, executing

SCRIPTS = """
import os, sys, time
from accel_dask.system.fork_server import serve

def job():
    exec(sys.stdin.buffer.readline())
    sys.stdout.flush()
    return 3

sys.exit(job()) if "command" in sys.argv else serve(int(sys.argv[1]), job)
"""
"""A module whose jobs run the first line of their request."""


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ForkServer]:
    (tmp_path / "scripts_of_test.py").write_text(SCRIPTS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with closing(ForkServer("scripts_of_test")) as started:
        yield started


@pytest.fixture(params=["command", "fork"])
def launch(request: pytest.FixtureRequest, server: ForkServer) -> Launcher:
    command = (sys.executable, "-m", "scripts_of_test", "command")
    return server.launch if request.param == "fork" else executing(command)


def run(launch: Launcher, request: str) -> JobOutput:
    with Job(launch) as job:
        return job.run(request.encode(), lambda _: None)


def server_of(job: Job) -> psutil.Process:
    return psutil.Process(job.pid).parent().parent()


def test_job_returns_its_last_complete_line(launch: Launcher) -> None:
    script = "print(0); print(len(sys.stdin.read())); print(end='cut'); os.write(2, b'no')\n"
    assert run(launch, script + "x" * 1_000_000) == (3, b"1000000", b"no")


def test_command_gets_the_process_id_of_its_parent() -> None:
    command = (sys.executable, "-S", "-c", "import sys; print(sys.argv[1])")
    assert run(executing(command), "").last_line == b"%d" % os.getpid()


def test_job_that_fails_before_reading_its_request_says_why(launch: Launcher) -> None:
    output = run(launch, "1 / 0\n" + "x" * 1_000_000)
    assert output.returncode == 1
    assert b"ZeroDivisionError" in output.stderr
    assert run(launch, "os.kill(os.getpid(), 15)").returncode == -signal.SIGTERM


def test_job_is_killed_and_reaped_when_the_poll_raises(launch: Launcher) -> None:
    def abort(line: bytes) -> None:
        if line == b"progress":
            raise InterruptedError

    with pytest.raises(InterruptedError), Job(launch) as job:
        job.run(b"print('progress', flush=True); time.sleep(600)", abort)
    with pytest.raises(ProcessLookupError):
        os.kill(job.pid, 0)


def test_job_has_its_own_session_the_thread_s_priority_and_no_other_files(launch: Launcher) -> None:
    def from_background_thread() -> JobOutput:
        os.setpriority(os.PRIO_PROCESS, 0, 19)
        script = "print(os.getsid(0) == os.getpid(), os.nice(0), len(os.listdir('/dev/fd')))"
        return run(launch, script)

    with Job(launch), ThreadPoolExecutor(1) as thread:
        assert thread.submit(from_background_thread).result().last_line == b"True 19 4"


def test_jobs_survive_their_server_which_is_started_again(server: ForkServer) -> None:
    with Job(server.launch) as job:
        (first := server_of(job)).kill()
        os.waitid(os.P_PID, first.pid, os.WEXITED | os.WNOWAIT)
        assert run(server.launch, "print('new')").last_line == b"new"
        assert job.run(b"print('old')", lambda _: None) == (3, b"old", b"")


def test_frozen_server_fails_one_job(server: ForkServer, monkeypatch: pytest.MonkeyPatch) -> None:
    with Job(server.launch) as job:
        server_of(job).suspend()
    with monkeypatch.context() as patch:
        patch.setattr(fork_server, "RESPONSE_SECONDS", 0.1)
        with pytest.raises(TimeoutError):
            Job(server.launch)
    assert run(server.launch, "print('new')").last_line == b"new"


def test_job_dies_with_its_monitor(server: ForkServer) -> None:
    output = run(server.launch, "os.kill(os.getppid(), 9); time.sleep(600)")
    assert output.returncode == -signal.SIGKILL


def test_server_that_cannot_import_its_module_is_an_error() -> None:
    with closing(ForkServer("no_such_module")) as server, pytest.raises(OSError):  # noqa: PT011
        Job(server.launch)
