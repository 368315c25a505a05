"""A small helper process that renews its parent's leases for as long as the parent is alive.

Masters and host agents do heavy work at low priority, and Python runs one thread at a time, so an
in-process renewal could be late even in a healthy process. The parent shows that it is healthy by
writing a heartbeat for each lease to shared memory (`renewal_slots`). A lease without a recent
heartbeat is not renewed.

Usage: python -m accel_dask.metastore.etcd.renewal_process <socket> <memory>
"""

from __future__ import annotations

import os
import select
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from accel_dask.config import StoreSettings
from accel_dask.errors import LeaseLost
from accel_dask.metastore.etcd.channel import EtcdChannel
from accel_dask.metastore.etcd.renewal import RENEWALS, Renewals
from accel_dask.metastore.etcd.renewal_slots import MAX_SLOTS, LeaseSlots
from accel_dask.model.codec import decode
from accel_dask.system.logs import configure_logging, inherited_log_settings
from accel_dask.system.progress import is_stopped

_STOPPED_SECONDS: Final = 0.5
"""How often the helper checks whether a suspended parent has been resumed."""
_MAX_PAUSE_SECONDS: Final = 5.0
_RETRY_DIVISOR: Final = 30
"""A failed renewal is retried after at most `ttl / _RETRY_DIVISOR` seconds."""
_BYTES: Final = 65536


class _Renewer:
    """Renews the leases in the shared slots, one after another."""

    def __init__(
        self, slots: LeaseSlots, renewals: Renewals, is_held: Callable[[], bool] = lambda: True
    ) -> None:
        """Initialize the renewer.

        `is_held` must return whether the parent process is still alive. The parent holds the leases
        and can exit at any time, so `is_held` is called before every renewal.
        """
        self._is_held = is_held
        self._memory = slots
        self._slots = [slots.slot(index) for index in range(MAX_SLOTS)]
        self._renewals = renewals
        self._due: dict[int, float] = {}
        """The time of the next renewal, by lease ID."""

    def turn(self) -> float:
        """Renew the leases that are due, and return the seconds until the next check."""
        next_due: dict[int, float] = {}
        for slot in self._slots[: self._memory.used]:
            lease_id, ttl = slot.lease_id, slot.ttl_seconds
            if not lease_id or slot.is_lost(lease_id):
                continue
            now = time.monotonic()
            due = self._due.get(lease_id, now + ttl / RENEWALS)
            if now >= due and slot.healthy_until > now and self._is_held():
                due = now + ttl / RENEWALS
                try:
                    sent_at = self._renewals.renew(lease_id)
                except LeaseLost:
                    slot.lose(lease_id)
                    continue
                if sent_at is None:
                    slot.left_unanswered()
                    due = time.monotonic() + min(0.1, ttl / _RETRY_DIVISOR)
                else:
                    slot.renewed(sent_at)
            next_due[lease_id] = due
        self._due = next_due
        pause = min(next_due.values(), default=float("inf")) - time.monotonic()
        return min(max(pause, 0.02), _MAX_PAUSE_SECONDS)


def main() -> int:
    configure_logging(inherited_log_settings(), "lease-renewal")
    with suppress(OSError):  # The parent may have lowered its priority.
        os.setpriority(os.PRIO_PROCESS, 0, 0)
    holder = socket.socket(fileno=int(sys.argv[1]))
    received = b""
    while b"\n" not in received:
        if not (more := holder.recv(_BYTES)):
            return 0
        received += more
    settings = decode(received.split(b"\n", 1)[0], StoreSettings)
    holder_pid = os.getppid()
    renewer = _Renewer(
        LeaseSlots(int(sys.argv[2])),
        Renewals(EtcdChannel(settings)),
        is_held=lambda: os.getppid() == holder_pid,
    )
    poll = select.poll()  # The holder's descriptor can exceed the limit of `select.select`.
    poll.register(holder, select.POLLIN)
    while True:
        pause = _STOPPED_SECONDS if is_stopped(holder_pid) else renewer.turn()
        if poll.poll(pause * 1000) and not holder.recv(_BYTES):
            return 0  # The holder has exited, so let its leases expire.


if __name__ == "__main__":
    sys.exit(main())
