"""The host's handle to a running executor process."""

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

from accel_dask.errors import VIOLATIONS, AccelError
from accel_dask.executor.control import LineBuffer, Message, to_line
from accel_dask.executor.spec import ExecutorSecrets, ExecutorSpec
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.measurements import InspectionResult
from accel_dask.model.serving.ticket import key_id
from accel_dask.system.pidfd import kill_pidfd, open_pidfd

log = logging.getLogger(__name__)

_SPEC_SECONDS = 10.0
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class RunningExecutor:
    """A thread-safe handle to an executor.

    `ExecutorHost.launch` returns the handle once the executor is READY.
    """

    def __init__(
        self, spec: ExecutorSpec, control: socket.socket, requested_at: float, address: str
    ) -> None:
        self.spec = spec
        self.incarnation = spec.incarnation
        cold = "" if spec.cold is None else "cold "
        self.label = f"{cold}executor of tenant {spec.tenant}, generation {spec.generation}"
        self.pid = 0
        self.address = address
        """The address that the executor listens on, as `host:port`."""
        self.start_ms = 0
        """The time from the start request until the executor was READY."""
        self.limits = ""
        """A human-readable summary of the limits that the operating system enforces."""
        self.is_ready = False
        self.exit_reason = ""
        self.failure: tuple[str, str] | None = None
        """The error code and message, if the executor failed during startup."""
        self.status: int | None = None
        """The exit status, or None if it is not known yet. A negative value is a signal number."""
        self.control = control
        self.link_of: Callable[[str], str | None] = lambda _: None
        """A function that returns a new signed URL for a source file. It is called when the
        previous URL has expired.
        """
        self.settled = threading.Event()
        """Set when the executor becomes READY or exits."""
        self.unanswered = 0
        self._requested_at = requested_at
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._pidfd = -1
        self._buffer = LineBuffer()
        self.in_flight = 0
        """The number of queries in flight at the last ping."""
        self.used_at = 0.0
        """The monotonic time of the latest query of a client that the executor reported, or 0."""
        self.busy_at = 0.0
        """The monotonic time at which the executor last reported that it was not idle."""
        self.suspension_seconds: float | None = None
        """The `seconds` of the pending call of `suspend`, or None if there is none."""
        self.is_suspended = False
        """Whether the executor has stopped accepting connections, and exits for that reason."""
        self.on_suspended: Callable[[], None] = lambda: None
        self.unread: tuple[tuple[str, str], ...] = ()
        """The epochs whose source files the executor cannot read. Each entry is a pair of
        `dataset@epoch` and an error message. Only cold executors report such epochs.
        """
        self.inspected: tuple[InspectionResult, ...] = ()
        """The results of checking the source files of new epochs. Only cold executors run these
        checks, and they do so at startup.
        """
        self.key_ids = tuple(key_id(key) for key in spec.secrets.decoded_keys())
        """The IDs of the ticket keys that the executor is known to accept."""
        self._secrets = spec.secrets
        self._pings = 0

    def __repr__(self) -> str:
        return f"<{self.label}, pid {self.pid}, {self.address}>"

    # Methods called by the host agent

    def extend_lease(self, deadline: float, last_change: int = 0) -> None:
        """Allow the executor to serve until `deadline` (monotonic time).

        The executor reports `last_change` to the gateways that probe it; see `ProbeReply`.
        """
        self._send({"lease": deadline, "last_change": last_change})

    def use_secrets(self, secrets: ExecutorSecrets) -> None:
        """Send the executor its keys, unless it already has them."""
        if secrets != self._secrets:
            self._secrets = secrets
            self._send({"secrets": encode(secrets).decode()})

    def drain(self, seconds: float = 30.0) -> None:
        """Tell the executor to reject new queries and exit.

        The executor exits as soon as it is idle. It waits no longer than `seconds` for that.
        """
        self._send({"drain": seconds})

    def suspend(self, seconds: float = 0.0, *, unused_since: float | None = None) -> None:
        """Request that the executor exit without failing any query, unless a request is pending.

        The executor declines if it is not idle within `seconds`, or if a client has used it after
        the monotonic time `unused_since`. Otherwise, `on_suspended` is called.
        """
        with self._lock:
            if self.suspension_seconds is not None:
                return
            self.suspension_seconds = seconds
        self._send({"suspend": seconds, "unused_since": unused_since})

    def kill(self, reason: str = "it was killed by its host") -> None:
        """Kill the executor immediately."""
        with self._lock:
            if self._ended.is_set():
                return
            self.exit_reason = self.exit_reason or reason
            with contextlib.suppress(OSError):
                if self._pidfd >= 0:
                    kill_pidfd(self._pidfd)
                self.control.shutdown(socket.SHUT_RDWR)

    def wait_ended(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the executor to exit, and return whether it has."""
        return self._ended.wait(timeout)

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    def resident_bytes(self) -> int:
        """Return the resident memory in bytes, or 0 if the executor has exited."""
        if self.has_ended:
            return 0
        with contextlib.suppress(OSError):
            return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * _PAGE_BYTES
        return 0

    # Methods called by `ExecutorHost`

    def send_spec(self, line: bytes) -> None:
        """Send the executor its startup configuration. This can block if the message is large."""
        self.control.settimeout(_SPEC_SECONDS)
        with contextlib.suppress(OSError):  # The monitoring thread detects the exit.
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
        """Return the executor's pending messages, or None if its socket has closed."""
        try:
            data = self.control.recv(65536)
        except BlockingIOError:
            return []
        except OSError:
            return None
        return self._buffer.feed(data) if data else None

    def handle_message(self, message: Message) -> None:
        match message:
            case {"ready": ready}:
                self._become_ready(ready)
            case {"failed": {"code": code, "message": text}}:
                self.failure = (code, text)
                self.exit_reason = text
            case {"key_ids": key_ids}:
                self.key_ids = tuple(key_ids)
            case {"exiting": reason}:
                self.exit_reason = reason
            case {"violation": text}:
                VIOLATIONS.report(f"The {self.label} reports: {text}")
            case {"link": str() as location}:
                threading.Thread(
                    target=self._renew_link, args=(location,), name="file-link", daemon=True
                ).start()
            case {"suspended": True, "used_at": used_at}:
                self.used_at, self.is_suspended = used_at, True
                self.exit_reason = "it was suspended"
                self.on_suspended()
            case {"suspended": False, "used_at": used_at}:
                self.used_at, self.busy_at = used_at, time.monotonic()
                self.suspension_seconds = None
            case {"pong": _, "in_flight": in_flight, "used_at": used_at, "unread": unread}:
                self.in_flight, self.used_at = in_flight, used_at
                self.unanswered = 0
                self.unread = tuple(sorted(unread.items()))
            case _:
                log.error("Unexpected message from the %s: %s", self.label, message)

    def _renew_link(self, location: str) -> None:
        try:
            url = self.link_of(location)
        except AccelError as error:
            log.error(
                "Could not sign a new URL for the %s to read %s: %s", self.label, location, error
            )
        else:
            if url is not None:
                self._send({"link": [location, url]})

    def _become_ready(self, ready: dict[str, Any]) -> None:
        self.forked_as(ready["pid"])
        self.start_ms = round((time.monotonic() - self._requested_at) * 1000)
        self.limits = ready["limits"]
        self.inspected = decode(encode(ready["inspected"]), tuple[InspectionResult, ...])
        self.is_ready = True
        self.settled.set()

    def ping(self) -> None:
        self._pings += 1
        self.unanswered += 1
        self._send({"ping": self._pings})

    def finish(self) -> None:
        """Clean up after the control socket has closed. Kill the executor if it still runs."""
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
            with contextlib.suppress(OSError):  # The monitoring thread handles exits and hangs.
                self.control.send(to_line(message))


OnExit = Callable[[RunningExecutor, str], None]


def _describe_exit(status: int | None) -> str:
    if status is None:
        return "its process exited"
    if status < 0:
        return f"its process was killed by {signal.Signals(-status).name}"
    return f"its process exited with status {status}"
