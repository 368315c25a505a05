"""A running executor as the host sees it."""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from accel_dask.errors import AccelError
from accel_dask.executor.control import LineBuffer, Message, to_line
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.measurements import InspectionResult
from accel_dask.system.pidfd import kill_pidfd, open_pidfd

log = logging.getLogger(__name__)

_SPEC_SECONDS = 10.0
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class RunningExecutor:
    """Handed out by `ExecutorHost.launch` once READY. Safe to use from several threads."""

    def __init__(self, spec: ExecutorSpec, control: socket.socket, asked_at: float) -> None:
        self.spec = spec
        self.incarnation = spec.incarnation
        cold = "" if spec.cold is None else "cold "
        self.label = f"{cold}executor of tenant {spec.tenant}, generation {spec.generation}"
        self.pid = 0
        self.address = ""
        """`host:port`."""
        self.start_ms = 0
        """From the order to READY."""
        self.limits = ""
        """What the operating system enforces on it, for people."""
        self.is_ready = False
        self.exit_reason = ""
        self.failure: tuple[str, str] | None = None
        """Code and message of what it failed of before READY."""
        self.status: int | None = None
        """The process's exit status; negative: the signal that ended it. None while not known."""
        self.control = control
        self.link_of: Callable[[str], str | None] = lambda _: None
        """Signs a URL for a file of the source whose last one is over."""
        self.settled = threading.Event()
        """READY, or ended."""
        self.unanswered = 0
        self._asked_at = asked_at
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._pidfd = -1
        self._buffer = LineBuffer()
        self.in_flight = 0
        """Queries under way at its last ping."""
        self.unread: tuple[tuple[str, str], ...] = ()
        """See `Executor.unread`."""
        self.inspected: tuple[InspectionResult, ...] = ()
        """See `Executor.inspected`."""
        self._pings = 0

    def __repr__(self) -> str:
        return f"<{self.label}, pid {self.pid}, {self.address or 'not READY'}>"

    # For the host agent.

    def extend_lease(self, deadline: float) -> None:
        """Let the executor serve until `deadline` (monotonic seconds) plus its grace."""
        self._send({"lease": deadline})

    def drain(self, seconds: float = 30.0) -> None:
        """Take no more tickets; end when the last query has, or after `seconds`."""
        self._send({"drain": seconds})

    def kill(self, because: str = "it was killed by its host") -> None:
        """End it at once."""
        with self._lock:
            if self._ended.is_set():
                return
            self.exit_reason = self.exit_reason or because
            with contextlib.suppress(OSError):
                if self._pidfd >= 0:
                    kill_pidfd(self._pidfd)
                self.control.shutdown(socket.SHUT_RDWR)

    def wait_ended(self, timeout: float | None = None) -> bool:
        """Whether it has ended within `timeout` seconds."""
        return self._ended.wait(timeout)

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    def resident_bytes(self) -> int:
        """Zero once it has ended."""
        if self.has_ended:
            return 0
        with contextlib.suppress(OSError):
            return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * _PAGE_BYTES
        return 0

    # For `ExecutorHost`.

    def send_spec(self, line: bytes) -> None:
        """The first thing that it reads. It may be longer than the socket's buffer."""
        self.control.settimeout(_SPEC_SECONDS)
        with contextlib.suppress(OSError):  # its end shows on the reading side
            self.control.sendall(line)
        self.control.setblocking(False)

    def forked_as(self, pid: int) -> None:
        with self._lock:
            if self._pidfd >= 0 or self._ended.is_set():
                return
            self.pid = pid
            with contextlib.suppress(ProcessLookupError):
                self._pidfd = open_pidfd(pid)

    def receive(self) -> list[Message] | None:
        """The executor's next messages; None when its socket has ended."""
        try:
            data = self.control.recv(65536)
        except BlockingIOError:
            return []
        except OSError:
            return None
        return self._buffer.feed(data) if data else None

    def take(self, message: Message) -> None:
        match message:
            case {"ready": ready}:
                self._become_ready(ready)
            case {"failed": {"code": code, "message": text}}:
                self.failure = (code, text)
                self.exit_reason = text
            case {"exiting": because}:
                self.exit_reason = because
            case {"link": str() as location}:
                threading.Thread(
                    target=self._give_link, args=(location,), name="file-link", daemon=True
                ).start()
            case {"pong": _, "in_flight": in_flight, "unread": unread}:
                self.unanswered = 0
                self.in_flight = in_flight
                self.unread = tuple(sorted(unread.items()))
            case _:
                log.error("unexpected message from %s: %s", self.label, message)

    def _give_link(self, location: str) -> None:
        try:
            url = self.link_of(location)
        except AccelError as error:
            log.error("%s gets no new link to %s: %s", self.label, location, error)
        else:
            if url is not None:
                self._send({"link": [location, url]})

    def _become_ready(self, ready: dict[str, Any]) -> None:
        self.forked_as(ready["pid"])
        host = self.spec.host
        self.address = f"{f'[{host}]' if ':' in host else host}:{ready['port']}"
        self.start_ms = round((time.monotonic() - self._asked_at) * 1000)
        self.limits = ready["limits"]
        self.inspected = decode(encode(ready["inspected"]), tuple[InspectionResult, ...])
        self.is_ready = True
        self.settled.set()

    def ping(self) -> None:
        self._pings += 1
        self.unanswered += 1
        self._send({"ping": self._pings})

    def finish(self) -> None:
        """End the process whose socket has ended: it has ended, or is about to, so make sure."""
        with self._lock:
            if not self.exit_reason:
                self.exit_reason = _describe_exit(self.status)
            if self._pidfd >= 0:
                with contextlib.suppress(OSError):
                    kill_pidfd(self._pidfd)
                os.close(self._pidfd)
                self._pidfd = -1
            self.control.close()
            self.is_ready = False
            self._ended.set()
            self.settled.set()

    def _send(self, message: Message) -> None:
        with self._lock:
            if self._ended.is_set():
                return
            with contextlib.suppress(OSError):  # gone or hung: the watching thread sees to it
                self.control.send(to_line(message))


OnExit = Callable[[RunningExecutor, str], None]


def _describe_exit(status: int | None) -> str:
    if status is None:
        return "its process ended"
    if status < 0:
        return f"its process was ended by {signal.Signals(-status).name}"
    return f"its process ended with status {status}"
