"""Child processes that handle one request."""

from __future__ import annotations

import os
import sys

import pytest

from accel_dask.system.launch import Job


def python(script: str) -> tuple[str, ...]:
    return (sys.executable, "-S", "-c", f"import sys, time; {script}")


def test_job_returns_its_last_complete_line() -> None:
    script = "print(0); print(len(sys.stdin.read()), sys.argv[1]); print(end='cut'); sys.exit('no')"
    with Job(python(script)) as job:
        output = job.run(b"x" * 1_000_000, lambda _: None)
    assert output == (1, f"1000000 {os.getpid()}".encode(), b"no\n")


def test_job_is_killed_and_reaped_when_the_poll_raises() -> None:
    def abort(line: bytes) -> None:
        if line == b"progress":
            raise InterruptedError

    script = "print('progress', flush=True); time.sleep(600)"
    with pytest.raises(InterruptedError), Job(python(script)) as job:
        job.run(b"", abort)
    with pytest.raises(ProcessLookupError):
        os.kill(job.pid, 0)
