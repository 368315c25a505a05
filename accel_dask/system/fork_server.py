"""Starts jobs by forking a process that has already imported their code.

The imports take longer than a small job does. The server forks a *monitor* for each job, and the
monitor forks the job. It reports the job's process ID, and reaps the job only when the requester
asks for its exit code. The requester can therefore signal that ID as if the job were its own child.
If the requester exits instead, the monitor kills the job.
"""

from __future__ import annotations

import gc
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from accel_dask.system.launch import die_with, job_environment, start_helper

RESPONSE_SECONDS: Final = 30.0
"""The timeout for a response from the server or a monitor. It includes the server's imports."""
_MESSAGE_BYTES: Final = 16


class ForkServer:
    """A handle to the server for one module, which calls `serve` if it gets an argument.

    The server is started on demand, and again if it has failed. Thread-safe.
    """

    def __init__(self, module: str) -> None:
        self._module = module
        self._lock = threading.RLock()
        self._running: tuple[subprocess.Popen[bytes], socket.socket] | None = None

    def start(self) -> socket.socket:
        """Start the server unless it is running, and return its socket without waiting for it."""
        with self._lock:
            if self._running is None or self._running[0].poll() is not None:
                self.close()
                ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                with theirs:
                    process = start_helper(self._module, [theirs.fileno()], job_environment())
                self._running = process, ours
            return self._running[1]

    def launch(self, streams: Sequence[int]) -> ForkedProcess:
        """Fork a job, which gets the calling thread's priority. This method is a `Launcher`.

        Raises:
            OSError: If the job cannot be started.
        """
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(RESPONSE_SECONDS)
        nice = b"%d" % os.getpriority(os.PRIO_PROCESS, 0)
        try:
            with theirs, self._lock:
                socket.send_fds(self.start(), [nice], [theirs.fileno(), *streams])
            if not (pid := ours.recv(_MESSAGE_BYTES)):
                raise ChildProcessError("the fork server has exited or cannot fork. See the log.")
        except OSError:
            ours.close()
            self.close()  # It might be stuck.
            raise
        return ForkedProcess(int(pid), ours)

    def close(self) -> None:
        """Stop the server. The jobs that it has started continue."""
        with self._lock:
            if self._running is not None:
                (process, requests), self._running = self._running, None
                requests.close()
                process.kill()
                process.wait()


class ForkedProcess:
    """A `JobProcess` that is the child of a monitor."""

    def __init__(self, pid: int, monitor: socket.socket) -> None:
        self.pid = pid
        self._monitor = monitor
        self._returncode: int | None = None

    def kill(self) -> None:
        # If the monitor has died, so has the job, and its ID can have been reused.
        if self._returncode is None and not self._has_monitor_died():
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    def _has_monitor_died(self) -> bool:
        poll = select.poll()
        poll.register(self._monitor, select.POLLIN)
        return bool(poll.poll(0))

    def wait(self) -> int:
        """Return the exit code. A job that is not exiting yet is killed."""
        if self._returncode is None:
            self._returncode = -signal.SIGKILL
            with self._monitor, suppress(OSError, ValueError):
                self._monitor.shutdown(socket.SHUT_WR)
                self._returncode = int(self._monitor.recv(_MESSAGE_BYTES))
        return self._returncode


def serve(descriptor: int, job: Callable[[], int]) -> NoReturn:
    """Run `job` in a new process for each request, until the socket `descriptor` is closed.

    This process must have no other threads. `job` returns its exit code.
    """
    requests = socket.socket(fileno=descriptor)
    signal.signal(signal.SIGCHLD, _reap_monitors)
    gc.freeze()  # Otherwise, garbage collection in a child would copy all shared pages.
    while (request := socket.recv_fds(requests, _MESSAGE_BYTES, 4))[0]:
        nice, (requester, *streams) = int(request[0]), request[1]
        if os.fork() == 0:
            requests.close()
            _exit_with(_monitor, socket.socket(fileno=requester), streams, nice, job)
        for one in (requester, *streams):
            os.close(one)
    os._exit(0)


def _reap_monitors(*_: object) -> None:
    # Ignoring the signal would have the same effect, but discard the CPU time of the jobs.
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _monitor(
    requester: socket.socket, streams: Sequence[int], nice: int, job: Callable[[], int]
) -> int:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    monitor = os.getpid()
    if (pid := os.fork()) == 0:
        die_with(monitor)
        requester.close()
        os.setsid()
        with suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, 0, nice)
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
            os.close(stream)
        _exit_with(job)
    for stream in streams:
        os.close(stream)
    with suppress(OSError):
        requester.send(b"%d" % pid)
        requester.recv(1)
    os.kill(pid, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with suppress(OSError):
        requester.send(b"%d" % code)
    return 0


def _exit_with(function: Callable[..., int], *arguments: object) -> NoReturn:
    """End a forked process with the result of `function`. It must never return to the server."""
    code = 1
    try:
        code = function(*arguments)
    except BaseException:  # noqa: BLE001 - printed as the interpreter would
        traceback.print_exc()
        sys.stderr.flush()
    finally:
        os._exit(code)
