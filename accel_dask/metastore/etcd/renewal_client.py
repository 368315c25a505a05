"""Delegates the renewal of this process's leases to a helper; see `renewal_process`."""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.config import StoreSettings
from accel_dask.metastore.etcd.renewal_slots import FreeSlots, LeaseSlot, LeaseSlots
from accel_dask.model.codec import encode
from accel_dask.system.launch import start_helper

logger = logging.getLogger(__name__)

_MODULE: Final = "accel_dask.metastore.etcd.renewal_process"
_HEARTBEAT_TIMEOUT_SECONDS: Final = 30.0
"""How long the renewal process waits for a heartbeat before it considers its parent hung.

The limit is generous, because a busy machine can pause a low-priority process for ten seconds. A
parent that was stopped by a signal is detected immediately.
"""
_RESTART_SECONDS: Final = 5.0
_EXIT_SECONDS: Final = 2.0


class DelegatedLease:
    """A lease that the helper process renews."""

    def __init__(
        self, process: LeaseProcess, slot: LeaseSlot, index: int, lease_id: int, ttl_seconds: float
    ) -> None:
        self._process = process
        self._slot = slot
        self._index = index
        self._lease_id = lease_id
        slot.fill(lease_id, ttl_seconds, process.healthy_until())

    @property
    def renewed_at(self) -> float:
        return self._slot.renewed_at

    @property
    def unanswered(self) -> int:
        return self._slot.unanswered

    def is_lost(self) -> bool:
        return self._slot.is_lost(self._lease_id)

    def heartbeat(self) -> bool:
        """Report that this process is healthy, and return whether the helper is running."""
        self._slot.heartbeat(self._process.healthy_until())
        return self._process.is_running()

    def report_unhealthy(self) -> None:
        """Report that this process is stuck, so that the helper stops renewing the lease."""
        self._slot.heartbeat(0.0)

    def end(self) -> None:
        self._slot.clear()
        self._process.release(self._index)


class LeaseProcess:
    """Starts the helper process, and restarts the helper if it exits. This class is thread-safe."""

    def __init__(
        self, settings: StoreSettings, hang_seconds: Callable[[], float] | None = None
    ) -> None:
        self._hang_seconds = hang_seconds or (lambda: _HEARTBEAT_TIMEOUT_SECONDS)
        self._settings = settings
        self._memory = LeaseSlots.make()
        self._slots = LeaseSlots(self._memory)
        self._free = FreeSlots()
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket | None = None
        self._started_at = float("-inf")
        self._is_closed = False
        self.is_running()

    @property
    def pid(self) -> int:
        """The ID of the helper process, or 0 if there is none."""
        return self._process.pid if self._process else 0

    def healthy_until(self) -> float:
        """Return the monotonic time until which a heartbeat sent now would be valid.

        The helper stops renewing the leases at that time, unless it gets another heartbeat.
        """
        return time.monotonic() + self._hang_seconds()

    def keep(self, lease_id: int, ttl_seconds: float) -> DelegatedLease | None:
        """Start renewing a lease in the helper process.

        Return None if the helper already renews the maximum number of leases.
        """
        with self._lock:
            index = self._free.take()
        if index is None:
            return None
        lease = DelegatedLease(self, self._slots.slot(index), index, lease_id, ttl_seconds)
        with self._lock:
            self._slots.used = max(self._slots.used, index + 1)
        self._wake()
        return lease

    def release(self, index: int) -> None:
        with self._lock:
            self._free.release(index)

    def is_running(self) -> bool:
        """Return whether the helper process is running, starting it if necessary."""
        with self._lock:
            if self._process is not None and self._process.poll() is None:
                return True
            if self._is_closed or time.monotonic() - self._started_at < _RESTART_SECONDS:
                return False
            self._started_at = time.monotonic()
            try:
                self._start()
            except OSError as error:
                logger.error(
                    "Cannot start the lease renewal process; renewing leases in this process: %s",
                    error,
                )
                return False
            return True

    def _start(self) -> None:
        if self._process is not None:
            logger.warning("The lease renewal process exited; restarting it.")
        if self._socket is not None:
            self._socket.close()
        parent_end, child_end = socket.socketpair()
        with child_end:
            self._process = start_helper(_MODULE, (child_end.fileno(), self._memory))
        self._socket = parent_end
        parent_end.sendall(encode(self._settings) + b"\n")

    def _wake(self) -> None:
        with self._lock:
            if self._socket is not None:
                try:
                    self._socket.send(b"w", socket.MSG_DONTWAIT)
                except OSError as error:
                    logger.debug("The lease renewal process is busy or has exited: %s", error)

    def close(self) -> None:
        """Stop the helper process, which ends all renewals."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            if self._socket is not None:
                self._socket.close()
            if self._process is not None:
                try:
                    self._process.wait(_EXIT_SECONDS)
                except subprocess.TimeoutExpired:
                    self._process.kill()
                    self._process.wait()
            os.close(self._memory)
