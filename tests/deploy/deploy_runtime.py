"""Commands and daemons inside the sandbox that `sandbox.sh` provides."""

from __future__ import annotations

import os
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
DEPLOY: Final = ROOT / "deploy"
TOOLS: Final = Path(os.environ.get("ACCEL_DEPLOY_TOOLS", ""))
LOGS: Final = TOOLS / "logs"
"""The logs of the daemons and containers. They remain after the run."""
SECONDS: Final = 900
"""The time limit for any one step. It is meant to catch hangs, even on a busy machine."""


def run(*command: str | Path, stdin: str = "", check: bool = True) -> str:
    """Run a command and return its standard output. With `check`, fail if the command fails."""
    words = [str(word) for word in command]
    done = subprocess.run(
        words, input=stdin, capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert not (check and done.returncode), (
        f"{shlex.join(words)} exited with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    )
    return done.stdout


def pipe(*command: str | Path, stdin: bytes = b"") -> bytes:
    """Run a command that reads or writes binary data, and return its standard output."""
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=SECONDS, check=False)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stderr.decode()}"
    return done.stdout


def succeeds(*command: str | Path) -> bool:
    done = subprocess.run(command, capture_output=True, timeout=SECONDS, check=False)
    return done.returncode == 0


def poll(condition: Callable[[], object], what: str) -> None:
    """Wait until `condition` is true. It is checked rarely, because a check starts processes."""
    deadline = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}; see {LOGS}"
        time.sleep(1)


def save_log(name: str, *command: str | Path) -> None:
    """Append the output of a command to the log file `name`."""
    with (LOGS / f"{name}.log").open("a") as log:
        subprocess.run(command, stdout=log, stderr=log, timeout=SECONDS, check=False)


@contextmanager
def daemon(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server for the duration of the block, and write its output to a log file."""
    with (LOGS / f"{Path(command[0]).name}.log").open("w") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
