"""Probes executors in the background. `paths.py` chooses the executors and stores the results."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Final

from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.ids import ExecutorId
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.serving.executor import Executor
from accel_dask.wire.frames import FrameKind, read_error
from accel_dask.wire.ticket_calls import LOST_SECONDS, Connections, TicketCall
from flightsql_gateway.routing.paths import PathReport, Paths, PathState, Target

log = logging.getLogger(__name__)

_INTERVAL_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 0.25
"""The minimum delay before a failed probe is repeated to confirm the failure.

A crashed executor normally restarts within this time.
"""
_THREADS: Final = 64


class Prober:
    """Probes every host once per second, and new executors immediately. Thread-safe."""

    def __init__(
        self, connections: Connections, on_change: Callable[[frozenset[ExecutorId]], None]
    ) -> None:
        """Create a prober. It calls `on_change` whenever a probe has a new result.

        The argument of `on_change` is the set of unreachable executors.
        """
        self._connections = connections
        self._on_change = on_change
        self._lock = threading.Lock()
        self._paths = Paths()
        self._published = 0
        self._unreachable: frozenset[ExecutorId] = frozenset()
        self._wake = threading.Event()
        self._has_settled = threading.Event()
        self._closing = threading.Event()
        self._pool = ThreadPoolExecutor(_THREADS, thread_name_prefix="probe")
        self._thread = threading.Thread(target=self._run, name="prober", daemon=True)

    def start(self, seconds: float) -> None:
        """Start probing, and wait up to `seconds` until every known executor has been probed."""
        self._thread.start()
        self._has_settled.wait(seconds)

    def close(self) -> None:
        self._closing.set()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join(10)
        self._pool.shutdown(wait=False, cancel_futures=True)

    def follow(self, view: ClusterView, lost: Iterable[Executor]) -> None:
        """Update the executors to probe: those in `view`, plus the unregistered ones in `lost`."""
        with self._lock:
            has_changed = self._paths.follow(view, lost)
        if has_changed or not self._has_settled.is_set():
            self._wake.set()

    def suspect(self, address: str) -> None:
        """Probe the executor at `address` now, because a query has failed to reach it."""
        with self._lock:
            self._paths.suspect(address)
        self._wake.set()

    def report(self) -> PathReport:
        """Return the results of the probes, for the gateway's metastore record."""
        with self._lock:
            return self._paths.report()

    def last_change(self) -> int:
        """Return the highest `LastChange` revision that any host has reported."""
        with self._lock:
            return self._paths.last_change

    def clock_offsets_ms(self) -> Mapping[str, int]:
        """Return how far each host's clock is ahead. Synchronized hosts are omitted."""
        return self._paths.clock_offsets_ms

    def is_isolated(self) -> bool:
        """Return True if executors exist but none of them responds."""
        with self._lock:
            return self._paths.is_isolated

    def _run(self) -> None:
        sample_at = time.monotonic() + _INTERVAL_SECONDS
        while not self._closing.is_set():
            self._wake.clear()
            try:
                with self._lock:
                    if time.monotonic() >= sample_at:
                        sample_at = time.monotonic() + _INTERVAL_SECONDS
                        self._paths.schedule_samples()
                    due = self._paths.take_due()
                for target in due:
                    with suppress(RuntimeError):  # At the thread limit, the probe stays queued.
                        self._pool.submit(self._probe, target)
                self._publish()
            except Exception:  # If this thread died, an unreachable host would never recover.
                log.exception("Failed to probe the executors.")
            self._wake.wait(max(sample_at - time.monotonic(), 0))

    def _publish(self) -> None:
        with self._lock:
            version, has_settled = self._paths.version, self._paths.has_settled
            unreachable = self._paths.unreachable()
        if version != self._published:
            _log_changes(self._unreachable, unreachable)
            self._published, self._unreachable = version, unreachable
            self._on_change(unreachable)
        if has_settled:
            self._has_settled.set()

    def _probe(self, target: Target) -> None:
        reply, started, sent_ms = None, time.monotonic(), time.time_ns() // 1_000_000
        try:
            is_routine = target.state is PathState.REACHED
            reply = self._reply_of(target.executor.address, may_reuse=is_routine)
            if reply is None and not target.is_unreachable:
                self._closing.wait(max(started + _RETRY_SECONDS - time.monotonic(), 0))
                reply = self._reply_of(target.executor.address, logging.INFO)
        except Exception:
            log.exception("Failed to probe the executor at %s.", target.executor.address)
        offset_ms = reply.clock_offset_ms(sent_ms, time.time_ns() // 1_000_000) if reply else 0
        with self._lock:
            self._paths.record(target, reply, offset_ms)
        self._wake.set()

    def _reply_of(
        self, address: str, level: int = logging.DEBUG, *, may_reuse: bool = False
    ) -> ProbeReply | None:
        """Probe the executor at `address`. Return its reply, or None if it does not respond.

        The reason for a failure, such as an untrusted certificate, is logged at `level`.
        """
        try:
            with closing(self._open(address, may_reuse)) as call:
                call.send_now(FrameKind.PING, b"")
                deadline = time.monotonic() + LOST_SECONDS
                while (found := call.poll()) is None:
                    if not call.wait(deadline - time.monotonic()):
                        raise ExecutorUnavailable(f"No reply within {LOST_SECONDS:g} s.")
                if found.kind is not FrameKind.PING:  # For example, the executor requires TLS.
                    raise read_error(found.payload)
                return decode(bytes(found.payload) or b"{}", ProbeReply)
        except AccelError as error:
            log.log(level, "The probe of the executor at %s failed: %s", address, error)
            return None

    def _open(self, address: str, may_reuse: bool) -> TicketCall:
        """Return the connection for a probe.

        Every probe opens a new connection, because a firewall can block new connections while
        existing ones still work. However, a TLS handshake takes milliseconds of CPU time. Set
        `may_reuse` to avoid that cost. The new connection is then closed before the handshake, and
        the probe uses a pooled connection.
        """
        connections = self._connections
        call = connections.connect(address)
        if may_reuse and connections.tls is not None and (pooled := connections.idle(address)):
            call.close()
            return pooled
        return call


def _log_changes(before: frozenset[ExecutorId], after: frozenset[ExecutorId]) -> None:
    if failed := sorted({key.worker for key in after - before}):
        log.warning("Cannot reach executors on %s. Queries avoid them.", ", ".join(failed))
    if recovered := sorted({key.worker for key in before} - {key.worker for key in after}):
        log.info("The executors on %s are no longer avoided.", ", ".join(recovered))
