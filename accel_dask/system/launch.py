"""Starts child processes, and makes sure that they do not outlive their parent.

There are three kinds of child process:

- A `Job` handles one request and exits. Loaders and database extracts are jobs.
- A helper (`start_helper`) serves its parent until the parent closes their connection.
- A service is restarted whenever it exits; see `accel_dask.system.supervisor`.

The kernel kills a job or service when the *thread* that started it exits (see PR_SET_PDEATHSIG in
prctl(2)). Start them only from a long-lived thread.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import IO, Final, NamedTuple, Self

_POLL_SECONDS: Final = 0.5

# A separate launcher is needed because running code between fork and exec is unsafe in a
# multithreaded process.
_LAUNCH = """
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, int(signal.SIGKILL), 0, 0, 0)
if os.getppid() == int(sys.argv[1]):
    os.execvp(sys.argv[2], sys.argv[2:])
"""


def dying_with_parent(argv: Sequence[str]) -> tuple[str, ...]:
    """Wrap a command line so that the program is killed when its parent process exits."""
    return (sys.executable, "-I", "-S", "-c", _LAUNCH, str(os.getpid()), *argv)


def die_with(parent: int) -> None:
    """Make the kernel kill this process when the process with the ID `parent` exits.

    If the parent has already exited, this process exits immediately.
    """
    ctypes.CDLL(None).prctl(1, int(signal.SIGKILL), 0, 0, 0)
    if os.getppid() != parent:
        os._exit(1)


def start_helper(
    module: str, descriptors: Sequence[int], environ: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a Python module as a helper process, and pass it the given file descriptors.

    The helper receives the numbers of the descriptors as command-line arguments. It runs in its own
    session, so it does not receive the terminal's Ctrl-C. The caller must reap the helper.
    """
    return subprocess.Popen(
        (sys.executable, "-P", "-m", module, *map(str, descriptors)),
        stdin=subprocess.DEVNULL,
        pass_fds=descriptors,
        env=environ,
        start_new_session=True,
    )


class JobOutput(NamedTuple):
    """The output of a job that has exited."""

    returncode: int
    last_line: bytes
    """The last complete line of standard output, or empty if there is none."""
    stderr: bytes


class Job:
    """A child process that reads one request from standard input and writes lines in response.

    Each line supersedes the previous one: progress reports come first and the result last. The
    child runs in its own session. Its last argument is the parent's process ID, which it should
    pass to `die_with`. Leaving the `with` block kills and reaps the child.
    """

    def __init__(self, command: Sequence[str]) -> None:
        """Start the process, which then waits for its request.

        Raises:
            OSError: If the process cannot be started.
        """
        self._process = subprocess.Popen(
            (*command, str(os.getpid())),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
            # Otherwise, importing NumPy starts a spinning thread for each core.
            env={"OPENBLAS_NUM_THREADS": "1", **os.environ},
        )
        self.pid = self._process.pid

    def run(self, request: bytes, on_poll: Callable[[bytes], None]) -> JobOutput:
        """Send the request and wait for the process to exit.

        `on_poll` is called at the start and then twice a second. It receives the last complete line
        of output, or empty bytes if there is none yet. `on_poll` can abort the job by raising an
        exception.
        """
        # A thread writes the request because `communicate` stops sending input after a timeout.
        stdin, self._process.stdin = self._process.stdin, None
        threading.Thread(target=_send, args=(stdin, request), name="job-input", daemon=True).start()
        stdout = b""
        while True:
            on_poll(_last_line(stdout))
            try:
                stdout, stderr = self._process.communicate(timeout=_POLL_SECONDS)
            except subprocess.TimeoutExpired as timeout:
                stdout = timeout.output or b""
            else:
                return JobOutput(self._process.returncode, _last_line(stdout), stderr)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:  # Closes the pipes.
            self._process.kill()
            self._process.wait()


def _send(stdin: IO[bytes], request: bytes) -> None:
    with contextlib.suppress(OSError), stdin:  # If the child exited early, its output says why.
        stdin.write(request)


def _last_line(output: bytes) -> bytes:
    *lines, _incomplete = output.rsplit(b"\n", 2)
    return lines[-1] if lines else b""
