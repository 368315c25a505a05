"""The zygote, a single-threaded process that forks executors. It preloads DuckDB and Arrow.

`worker_plugin.executors` starts it as `python -m ... <socket> <life line>`. The life line is a pipe
that terminates the zygote when the host exits.

To start an executor, the host sends `{"fork": <incarnation>}` on the SEQPACKET socket, where the
incarnation is the new executor's ID. The executor's control socket and its listening socket are
attached to the message. The zygote responds with `{"forked": ...}`, and sends `{"exited": ...}`
when the executor exits.
"""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import select
import signal
import socket
import sys
import time
from pathlib import Path
from typing import NoReturn

from accel_dask.executor import main as executor_main
from accel_dask.executor.confinement.life_line import die_with
from accel_dask.executor.control import LineBuffer, Message, to_line
from accel_dask.system.logs import configure_logging, inherited_log_settings

log = logging.getLogger(__name__)

MAX_REQUEST_BYTES = 4096


class Zygote:
    """The fork server of one host. It runs until the host exits."""

    def __init__(self, requests: socket.socket, life_line: int, own_life_line: int) -> None:
        self._requests = requests
        self._life_line = life_line
        self._own_life_line = own_life_line
        self._children: set[int] = set()
        self._wake_read, self._wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)

    def run(self) -> NoReturn:
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._wake_write, warn_on_full_buffer=False)
        self._send({"hello": {"pid": os.getpid(), "threads": thread_count()}})
        requests = self._requests.fileno()
        poll = select.poll()  # The host's descriptors can exceed the limit of `select.select`.
        for descriptor in (requests, self._wake_read):
            poll.register(descriptor, select.POLLIN)
        while True:
            readable = dict(poll.poll())
            if self._wake_read in readable:
                os.read(self._wake_read, 4096)
                self._reap()
            if requests in readable:
                self._serve_one()

    def _serve_one(self) -> None:
        try:
            data, fds, _, _ = socket.recv_fds(self._requests, MAX_REQUEST_BYTES, 2)
        except ConnectionError:
            data, fds = b"", []
        if not data:
            self._end()
        for request in LineBuffer().feed(data):
            self._fork(str(request["fork"]), *fds)

    def _fork(self, incarnation: str, control: int, listener: int) -> None:
        requested_at = time.monotonic()
        threads = thread_count()
        if threads != 1:
            log.error("The zygote has %d threads, so a forked executor may deadlock", threads)
        pid = os.fork()
        if pid == 0:
            self._become_executor(control, listener, requested_at)
        self._children.add(pid)
        os.close(control)
        os.close(listener)
        self._send({"forked": {"incarnation": incarnation, "pid": pid}})

    def _become_executor(self, control: int, listener: int, requested_at: float) -> NoReturn:
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.setsid()  # With autogroups, a new session gets its own scheduling group.
            die_with(self._life_line)
            for fd in (self._wake_read, self._wake_write, self._life_line, self._own_life_line):
                os.close(fd)
            self._requests.close()
            executor_main.ExecutorProcess(
                socket.socket(fileno=control), socket.socket(fileno=listener), requested_at
            ).run()
        except BaseException:
            log.exception("An executor exited unexpectedly")
            raise
        finally:
            os._exit(executor_main.EXIT_FAILED)

    def _reap(self) -> None:
        while self._children:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                return
            self._children.discard(pid)
            self._send({"exited": {"pid": pid, "status": os.waitstatus_to_exitcode(status)}})

    def _send(self, message: Message) -> None:
        try:
            self._requests.sendall(to_line(message))
        except OSError:
            self._end()

    def _end(self) -> NoReturn:
        """Kill all executors and exit. This is called when the host has exited."""
        for pid in self._children:
            os.kill(pid, signal.SIGKILL)
        os._exit(0)


def thread_count() -> int:
    return len(list(Path("/proc/self/task").iterdir()))


def main() -> NoReturn:
    requests_fd, life_line = int(sys.argv[1]), int(sys.argv[2])
    own_life_line = die_with(life_line)
    os.umask(0o077)
    layout = "%(asctime)s zygote %(levelname)s %(message)s"
    configure_logging(inherited_log_settings(), "zygote", text_format=layout)
    faulthandler.enable()
    gc.collect()
    gc.freeze()  # Otherwise, garbage collection in a child would copy all shared pages.
    Zygote(socket.socket(fileno=requests_fd), life_line, own_life_line).run()


if __name__ == "__main__":
    main()
