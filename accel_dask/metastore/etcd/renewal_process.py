"""A small process that renews the leases of another one, for as long as that one lives.

A master and a host agent do heavy work at a low weight, and Python runs one thread at a time: a
renewal in the same process could come too late while all is well. The holder vouches for its
leases in shared memory (`renewal_slots`); what it has not vouched for lately is not renewed.

    python -m accel_dask.metastore.etcd.renewal_process <socket> <memory>
"""

from __future__ import annotations

import logging
import os
import select
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from accel_dask.config import StoreSettings
from accel_dask.errors import LeaseLost
from accel_dask.metastore.etcd.channel import EtcdChannel
from accel_dask.metastore.etcd.renewal import RENEWALS, Renewals
from accel_dask.metastore.etcd.renewal_slots import MOST, LeaseSlots
from accel_dask.model.codec import decode

_LONGEST_PAUSE: Final = 0.5
_RETRY: Final = 30
"""An unanswered renewal is repeated after this part of the lease's life."""
_BYTES: Final = 65536


class _Keeper:
    """Renews whatever is in the slots, one after the other."""

    def __init__(
        self, slots: LeaseSlots, renewals: Renewals, is_held: Callable[[], bool] = lambda: True
    ) -> None:
        """`is_held`: whether the holder lives. It is asked before each renewal, as one may take
        seconds where the store is slow."""
        self._is_held = is_held
        self._memory = slots
        self._slots = [slots.slot(index) for index in range(MOST)]
        self._renewals = renewals
        self._due: dict[int, float] = {}
        """By lease."""

    def turn(self) -> float:
        """Renew what is due; seconds until the next is."""
        kept: dict[int, float] = {}
        for slot in self._slots[: self._memory.used]:
            lease_id, ttl = slot.lease_id, slot.ttl_seconds
            if not lease_id or slot.is_lost(lease_id):
                continue
            now = time.monotonic()
            due = self._due.get(lease_id, now + ttl / RENEWALS)
            if now >= due and slot.vouched_until > now and self._is_held():
                due = now + ttl / RENEWALS
                try:
                    sent_at = self._renewals.renew(lease_id)
                except LeaseLost:
                    slot.lose(lease_id)
                    continue
                if sent_at is None:
                    slot.left_unanswered()
                    due = time.monotonic() + min(0.1, ttl / _RETRY)
                else:
                    slot.renewed(sent_at)
            kept[lease_id] = due
        self._due = kept
        pause = min(kept.values(), default=float("inf")) - time.monotonic()
        return min(max(pause, 0.02), _LONGEST_PAUSE)


def _is_stopped(pid: int) -> bool:
    """By a signal, as a debugger or an operator does: it will not answer for what it holds."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] in {"T", "t"}


def main() -> int:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    with suppress(OSError):  # whoever started it may have stepped back
        os.setpriority(os.PRIO_PROCESS, 0, 0)
    holder = socket.socket(fileno=int(sys.argv[1]))
    told = b""
    while b"\n" not in told:
        if not (more := holder.recv(_BYTES)):
            return 0
        told += more
    settings = decode(told.split(b"\n", 1)[0], StoreSettings)
    holder_pid = os.getppid()
    keeper = _Keeper(
        LeaseSlots(int(sys.argv[2])),
        Renewals(EtcdChannel(settings)),
        is_held=lambda: os.getppid() == holder_pid,
    )
    while True:
        pause = _LONGEST_PAUSE if _is_stopped(holder_pid) else keeper.turn()
        if select.select([holder], [], [], pause)[0] and not holder.recv(_BYTES):
            return 0  # the holder has ended: its leases run out


if __name__ == "__main__":
    sys.exit(main())
