"""Has the leases of this process renewed by another one; see `renewal_process`."""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import threading
import time
from typing import Final

from accel_dask.config import StoreSettings
from accel_dask.metastore.etcd.renewal_slots import FreeSlots, LeaseSlot, LeaseSlots
from accel_dask.model.codec import encode
from accel_dask.system.launch import start_helper

logger = logging.getLogger(__name__)

_MODULE: Final = "accel_dask.metastore.etcd.renewal_process"
_PATIENCE_SECONDS: Final = 30.0
"""A holder that gives no sign for so long is taken for hung. Long, for on a busy machine one with a
low weight may have no turn for ten seconds; one that was stopped is seen at once."""
_RESTART_SECONDS: Final = 5.0
_END_SECONDS: Final = 2.0


class KeptLease:
    """One lease that the other process renews."""

    def __init__(
        self, process: LeaseProcess, slot: LeaseSlot, index: int, lease_id: int, ttl_seconds: float
    ) -> None:
        self._process = process
        self._slot = slot
        self._index = index
        self._lease_id = lease_id
        slot.fill(lease_id, ttl_seconds, time.monotonic() + _PATIENCE_SECONDS)

    @property
    def renewed_at(self) -> float:
        return self._slot.renewed_at

    @property
    def unanswered(self) -> int:
        return self._slot.unanswered

    def is_lost(self) -> bool:
        return self._slot.is_lost(self._lease_id)

    def vouch(self) -> bool:
        """The holder gets on; whether the other process is there to renew its lease."""
        self._slot.vouch(time.monotonic() + _PATIENCE_SECONDS)
        return self._process.is_running()

    def withhold(self) -> None:
        """The holder does not get on: no renewals from now on."""
        self._slot.vouch(0.0)

    def end(self) -> None:
        self._slot.clear()
        self._process.give_back(self._index)


class LeaseProcess:
    """Starts the other process, and again if it ends. Safe to use from several threads."""

    def __init__(self, settings: StoreSettings) -> None:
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
        """Id of the process that renews the leases; 0: there is none."""
        return self._process.pid if self._process else 0

    def keep(self, lease_id: int, ttl_seconds: float) -> KeptLease | None:
        """Have a lease renewed; None: there are too many."""
        with self._lock:
            index = self._free.take()
        if index is None:
            return None
        lease = KeptLease(self, self._slots.slot(index), index, lease_id, ttl_seconds)
        with self._lock:
            self._slots.used = max(self._slots.used, index + 1)
        self._wake()
        return lease

    def give_back(self, index: int) -> None:
        with self._lock:
            self._free.give_back(index)

    def is_running(self) -> bool:
        """Whether it is; starts it if need be."""
        with self._lock:
            if self._process is not None and self._process.poll() is None:
                return True
            if self._is_closed or time.monotonic() - self._started_at < _RESTART_SECONDS:
                return False
            self._started_at = time.monotonic()
            try:
                self._start()
            except OSError as error:
                logger.error("no process renews the leases, so this one does: %s", error)
                return False
            return True

    def _start(self) -> None:
        if self._process is not None:
            logger.warning("the process that renews the leases ended; starting it again")
        if self._socket is not None:
            self._socket.close()
        ours, theirs = socket.socketpair()
        with theirs:
            self._process = start_helper(_MODULE, (theirs.fileno(), self._memory))
        self._socket = ours
        ours.sendall(encode(self._settings) + b"\n")

    def _wake(self) -> None:
        with self._lock:
            if self._socket is not None:
                try:
                    self._socket.send(b"w", socket.MSG_DONTWAIT)
                except OSError as error:
                    logger.debug("the process that renews the leases is busy or gone: %s", error)

    def close(self) -> None:
        """End it; nothing is renewed any more."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            if self._socket is not None:
                self._socket.close()
            if self._process is not None:
                try:
                    self._process.wait(_END_SECONDS)
                except subprocess.TimeoutExpired:
                    self._process.kill()
                    self._process.wait()
            os.close(self._memory)
