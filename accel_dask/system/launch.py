"""Starts child processes, and makes sure that they do not outlive their parent.

There are three kinds of child process:

- A `Job` handles one request and exits. Loaders and database extracts are jobs.
- A helper (`start_helper`) serves its parent until the parent closes their connection.
- A service is restarted whenever it exits; see `accel_dask.system.supervisor`.

The kernel kills a service, or a job that executes a command, when the *thread* that started it
exits (see PR_SET_PDEATHSIG in prctl(2)). Start them only from a long-lived thread.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from io import FileIO
from typing import Final, NamedTuple, Protocol, Self

_POLL_SECONDS: Final = 0.5
_READ_BYTES: Final = 64 * 1024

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


class JobProcess(Protocol):
    """The part of `subprocess.Popen` that a job needs."""

    pid: int

    def kill(self) -> None: ...

    def wait(self) -> int: ...


Launcher = Callable[[Sequence[int]], JobProcess]
"""Starts a process in its own session, given the descriptors of its three standard streams."""


def job_environment() -> dict[str, str]:
    """Return the environment of a job."""
    # Otherwise, importing NumPy starts a spinning thread for each core.
    return {"OPENBLAS_NUM_THREADS": "1", **os.environ}


def executing(command: Sequence[str]) -> Launcher:
    """Return a launcher that runs `command`. See also `accel_dask.system.fork_server`.

    The command gets the parent's process ID as a last argument, which it should pass to `die_with`.
    """
    return lambda streams: subprocess.Popen(
        (*command, str(os.getpid())),
        stdin=streams[0],
        stdout=streams[1],
        stderr=streams[2],
        start_new_session=True,
        env=job_environment(),
    )


class Job:
    """A process that reads one request from standard input and writes lines in response.

    Each line supersedes the previous one: progress reports come first and the result last. Leaving
    the `with` block kills and reaps the process.
    """

    def __init__(self, launch: Launcher) -> None:
        """Start the process, which then waits for its request.

        Raises:
            OSError: If the process cannot be started.
        """
        with contextlib.ExitStack() as ours, contextlib.ExitStack() as theirs:
            stdin, self._stdin = _pipe(theirs, ours)
            self._stdout, stdout = _pipe(ours, theirs)
            self._stderr, stderr = _pipe(ours, theirs)
            self._process = launch([one.fileno() for one in (stdin, stdout, stderr)])
            self._pipes = ours.pop_all()
        self.pid = self._process.pid

    def run(self, request: bytes, on_poll: Callable[[bytes], None]) -> JobOutput:
        """Send the request and wait for the process to exit.

        `on_poll` is called at the start and then twice a second. It receives the last complete line
        of output, or empty bytes if there is none yet. `on_poll` can abort the job by raising an
        exception.
        """
        stdout, stderr, unsent, poll_at = bytearray(), bytearray(), memoryview(request), 0.0
        os.set_blocking(self._stdin.fileno(), False)
        with selectors.PollSelector() as pipes:
            pipes.register(self._stdin, selectors.EVENT_WRITE)
            pipes.register(self._stdout, selectors.EVENT_READ, stdout)
            pipes.register(self._stderr, selectors.EVENT_READ, stderr)
            while pipes.get_map():
                if time.monotonic() >= poll_at:
                    on_poll(_last_line(stdout))
                    poll_at = time.monotonic() + _POLL_SECONDS
                for key, _ in pipes.select(poll_at - time.monotonic()):
                    if key.fileobj is self._stdin:
                        if not (unsent := _send(key.fd, unsent)):
                            pipes.unregister(self._stdin)
                            self._stdin.close()
                    elif data := os.read(key.fd, _READ_BYTES):
                        key.data.extend(data)
                    else:
                        pipes.unregister(key.fd)
        return JobOutput(self._process.wait(), _last_line(stdout), bytes(stderr))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._pipes:
            self._process.kill()
            self._process.wait()


def _pipe(reader: contextlib.ExitStack, writer: contextlib.ExitStack) -> tuple[FileIO, FileIO]:
    """Return the two ends of a new pipe, which `reader` and `writer` will close."""
    output, input_ = os.pipe()
    return reader.enter_context(FileIO(output)), writer.enter_context(FileIO(input_, "w"))


def _send(descriptor: int, data: memoryview) -> memoryview:
    """Write the start of `data` to a pipe that has room, and return the rest."""
    try:
        return data[os.write(descriptor, data) :]
    except BrokenPipeError:  # If the process has exited early, its output says why.
        return data[:0]


def _last_line(output: bytearray) -> bytes:
    *lines, _incomplete = output.rsplit(b"\n", 2)
    return bytes(lines[-1]) if lines else b""
