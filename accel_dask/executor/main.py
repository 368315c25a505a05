"""The main loop of an executor process, which is forked from the `zygote` process.

An executor attaches its shards, locks its settings, runs a test query and serves tickets. When it
is replaced, it *drains*: it accepts no new tickets, finishes its queries and exits. When it is
*suspended*, it exits too, but its host keeps the listening socket and can start it again.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import sys
import threading
import time
from contextlib import suppress
from typing import NoReturn

from accel_dask.errors import VIOLATIONS, AccelError, ExecutorUnavailable, InvariantViolated
from accel_dask.executor.confinement.landlock import restrict_file_access
from accel_dask.executor.confinement.limits import (
    CONNECTION_STACK_BYTES,
    ENGINE_STACK_BYTES,
    allow_more_open_files,
    apply_limits,
    join_groups,
    set_stack_size,
    virtual_bytes,
)
from accel_dask.executor.control import LineBuffer, Message, to_line
from accel_dask.executor.engine.cold_engine import ColdEngine, source_paths
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.parts.gathered import input_memory_bytes
from accel_dask.executor.spec import ExecutorSecrets, ExecutorSpec
from accel_dask.executor.tickets.handler import LeaseStatus, TicketHandler
from accel_dask.executor.tickets.server import TicketServer
from accel_dask.model.codec import decode
from accel_dask.model.serving.ticket import key_id
from accel_dask.model.tenant import MIB
from accel_dask.system.heap import trim_heap
from accel_dask.system.logs import configure_logging, inherited_log_settings
from accel_dask.system.speedups import Speedup, is_on
from accel_dask.wire.frames import FrameKind
from accel_dask.wire.tls import ExecutorTls

log = logging.getLogger(__name__)

EXIT_OK, EXIT_FAILED, EXIT_STUCK = 0, 1, 70
_DRAIN_POLL_SECONDS = 0.01
_MIN_ADDRESS_SPACE_BYTES = 96 * MIB
_MAX_LOW_SECONDS = 3.0
_LINGER_SECONDS = 2.0
"""How long a suspended executor waits for the first request on a connection that it accepted."""


class ExecutorProcess:
    """The executor's main thread, which handles commands from the host until the process exits."""

    def __init__(self, control: socket.socket, listener: socket.socket, forked_at: float) -> None:
        self._listener = listener
        self._control = control
        self._forked_at = forked_at
        self._buffer = LineBuffer()
        self._inbox: list[Message] = []
        self._engine: Engine | None = None
        self._handler: TicketHandler | None = None
        self._server: TicketServer | None = None
        self._lease_status = LeaseStatus(time.monotonic())
        self._drain_deadline: float | None = None
        self._send_lock = threading.Lock()
        self._address_space_bytes = 0
        self._low_since: float | None = None

    def run(self) -> NoReturn:
        """Start the executor and handle commands until the process exits."""
        VIOLATIONS.forward = lambda message: self._send({"violation": message})
        try:
            self._start()
        except Exception as error:
            log.exception("The executor could not start")
            known = (
                error
                if isinstance(error, AccelError)
                else ExecutorUnavailable(f"The executor could not start: {type(error).__name__}.")
            )
            self._send({"failed": {"code": known.code, "message": str(known)}})
            os._exit(EXIT_FAILED)
        while True:
            self._handle_command(self._next_command())

    def _start(self) -> None:
        message = self._next_command()
        spec = decode(message["spec"].encode(), ExecutorSpec)
        join_groups(spec.join_files)
        _name_process(spec)
        allow_more_open_files()
        _confine_file_access(spec)
        if is_on(Speedup.SHORT_SWITCHES):
            sys.setswitchinterval(0.0005)
        self._lease_status = LeaseStatus(time.monotonic() + spec.grace_seconds)
        set_stack_size(ENGINE_STACK_BYTES)
        engine_class = Engine if spec.cold is None else ColdEngine
        self._engine = engine_class(spec, self._abort, die_frozen=True)
        if isinstance(self._engine, ColdEngine) and self._engine.links is not None:
            self._engine.links.request_renewal = lambda location: self._send({"link": location})
        rows = 0 if spec.resumptions else self._engine.rehearse()
        inspected = self._engine.inspect() if isinstance(self._engine, ColdEngine) else ()
        set_stack_size(CONNECTION_STACK_BYTES)
        handler = self._handler = TicketHandler(self._engine, self._lease_status)
        tls = self._engine.peers.connections.tls = _tls_of(spec.secrets)
        tickets = self._server = TicketServer(
            spec.host,
            handler.start_query,
            {FrameKind.TICKET: self._engine.threads, FrameKind.PART: self._engine.part_threads},
            handler.check,
            listener=self._listener,
            tls=tls,
            probe_reply=self._lease_status.probe_reply,
        )
        limits = apply_limits(
            spec.quota.executor_memory_bytes + input_memory_bytes(spec.quota),
            spec.address_space_slack_bytes,
        )
        self._address_space_bytes = limits.address_space_bytes
        start_ms = (time.monotonic() - self._forked_at) * 1000
        self._send(
            {
                "ready": {
                    "pid": os.getpid(),
                    "start_ms": round(start_ms),
                    "rows": rows,
                    "inspected": inspected,
                    "limits": limits.describe(),
                }
            }
        )
        log.log(
            logging.DEBUG if spec.resumptions else logging.INFO,
            "Executor of tenant %s, generation %d%s: %d shards, %d rows, READY on port %d "
"after %.0f ms; %s",
            spec.tenant, spec.generation, "" if spec.cold is None else " (cold)",
            len(self._engine.shard_ids), rows, tickets.port, start_ms, limits.describe(),
        )  # fmt: skip

    def _next_command(self) -> Message:
        """Wait for the next command from the host and return it.

        An executor that is being replaced exits here when its last query finishes.
        """
        while not self._inbox:
            if self._drain_deadline is not None:
                self._end_if_drained()
                if not select.select([self._control], [], [], _DRAIN_POLL_SECONDS)[0]:
                    continue
            try:
                data = self._control.recv(65536)
            except OSError:
                data = b""
            if not data:
                os._exit(EXIT_OK)  # The host has exited.
            self._inbox.extend(self._buffer.feed(data))
        return self._inbox.pop(0)

    def _handle_command(self, command: Message) -> None:
        assert self._handler is not None
        match command:
            case {"ping": number}:
                unread = {}
                if isinstance(self._engine, ColdEngine):
                    self._engine.read_failures.probe_in_background()
                    unread = self._engine.read_failures.reasons()
                self._send(
                    {
                        "pong": number,
                        "in_flight": self._handler.in_flight,
                        "used_at": self._handler.used_at,
                        "unread": unread,
                    }
                )
                self._check_address_space()
            case {"lease": float() | int() as deadline}:
                self._lease_status.deadline = deadline
                self._lease_status.last_change = command.get("last_change", 0)
            case {"drain": float() | int() as seconds}:
                self._lease_status.is_draining = True
                self._drain_deadline = time.monotonic() + seconds
            case {"suspend": seconds, "unused_since": since}:
                self._begin_suspension(seconds, since)
            case {"link": [str() as location, str() as url]}:
                if isinstance(self._engine, ColdEngine) and self._engine.links is not None:
                    self._engine.links.update(location, url)
            case {"secrets": str() as secrets}:
                self._use_secrets(decode(secrets.encode(), ExecutorSecrets))
            case {"stop": _}:
                os._exit(EXIT_OK)
            case _:
                raise InvariantViolated(
                    f"The executor received an unknown command from its host: {command}."
                )

    def _begin_suspension(self, seconds: float, unused_since: float | None) -> None:
        """Suspend the executor or decline to. See `RunningExecutor.suspend`."""
        assert self._handler is not None
        if unused_since is None or self._handler.used_at <= unused_since:
            with suppress(RuntimeError):  # There is not enough memory for a thread.
                # The main thread must keep responding to pings.
                threading.Thread(target=self._suspend, args=(seconds,), daemon=True).start()
                return
        self._send({"suspended": False, "used_at": self._handler.used_at})

    def _suspend(self, seconds: float) -> None:
        assert self._handler is not None
        assert self._server is not None
        is_suspended = self._server.suspend(seconds)
        self._send({"suspended": is_suspended, "used_at": self._handler.used_at})
        if is_suspended:
            self._server.wait_closed(_LINGER_SECONDS)
            os._exit(EXIT_OK)

    def _use_secrets(self, secrets: ExecutorSecrets) -> None:
        """Switch to new keys, and confirm this to the host. Open connections are not affected."""
        assert self._engine is not None
        assert self._server is not None
        peers = self._engine.peers
        peers.keys = secrets.decoded_keys()
        self._server.tls = peers.connections.tls = _tls_of(secrets)
        self._send({"key_ids": [key_id(key) for key in peers.keys]})

    def _check_address_space(self) -> None:
        """Exit if the address space stays nearly exhausted while the executor is idle.

        In that state, the executor cannot start threads to run queries. The host would not notice
        the problem, because the executor still responds to pings.
        """
        assert self._handler is not None
        left = self._address_space_bytes - virtual_bytes()
        now = time.monotonic()
        if self._handler.in_flight or left > _MIN_ADDRESS_SPACE_BYTES:
            self._low_since = None
            return
        trim_heap()
        self._low_since = self._low_since or now
        if now - self._low_since > _MAX_LOW_SECONDS:
            self._abort(f"only {left // MIB} MiB of its address space remain although it is idle")

    def _end_if_drained(self) -> None:
        """Exit if the executor is draining and its last query has finished.

        The kernel still delivers the responses that were already written to their sockets.
        """
        assert self._handler is not None
        assert self._drain_deadline is not None
        if not self._handler.in_flight or time.monotonic() > self._drain_deadline:
            os._exit(EXIT_OK)

    def _abort(self, reason: str) -> None:
        """Exit immediately after an unrecoverable error. The host starts a replacement."""
        log.error("The executor is exiting because %s", reason)
        self._send({"exiting": reason})
        os._exit(EXIT_STUCK)

    def _send(self, message: Message) -> None:
        try:
            with self._send_lock:
                self._control.sendall(to_line(message))
        except OSError:
            os._exit(EXIT_OK)  # The host has exited.


def _tls_of(secrets: ExecutorSecrets) -> ExecutorTls | None:
    return None if secrets.tls is None else ExecutorTls(secrets.tls)


def _confine_file_access(spec: ExecutorSpec) -> None:
    """Restrict the executor to reading its own data files, using Landlock.

    Call this before any thread starts, because Landlock does not apply to existing threads.
    """
    if spec.cold is not None:
        restrict_file_access(*source_paths(spec.cold))
    else:
        files = (f"{spec.shard_dir}/{a.shard_id}.duckdb" for a in spec.attachments)
        restrict_file_access(files)


def _name_process(spec: ExecutorSpec) -> None:
    layout = f"%(asctime)s executor {spec.tenant}/{spec.generation} %(levelname)s %(message)s"
    configure_logging(inherited_log_settings(), "executor", tenant=spec.tenant, text_format=layout)
    with open("/proc/self/comm", "w", encoding="ascii", errors="replace") as file:  # noqa: PTH123
        # Every user of the machine can read the process name, so it must not reveal the tenant.
        file.write(f"ad-{spec.incarnation}"[:15])
