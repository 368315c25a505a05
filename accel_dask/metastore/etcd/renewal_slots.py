"""Lease state that the lease holder and its renewal process share in memory.

The memory has one slot per lease. Each value is eight bytes long and is written by only one of the
processes, so no locking is needed.
"""

from __future__ import annotations

import mmap
import os
import tempfile
import time
from collections import deque
from typing import Final

MAX_SLOTS: Final = 4096
_SIZE: Final = 64
_BYTES: Final = (MAX_SLOTS + 1) * _SIZE
_REUSE_SECONDS: Final = 60.0
"""The delay before a freed shared-memory slot is reused for another lease. The delay lets any
renewal of the previous lease finish first.
"""

_ID, _TTL, _HEALTHY_UNTIL, _RENEWED, _UNANSWERED, _LOST = range(6)
"""The positions of a slot's fields. The process that holds the lease writes the first three, and
the renewal process writes the others.
"""


class LeaseSlots:
    """The shared memory in which a lease holder and its renewal process exchange lease state."""

    def __init__(self, descriptor: int) -> None:
        self._memory = mmap.mmap(descriptor, _BYTES)
        view = memoryview(self._memory)
        self._integers = view.cast("Q")
        self._floats = view.cast("d")

    @staticmethod
    def make() -> int:
        """Create the shared memory and return its descriptor."""
        try:
            descriptor = os.memfd_create("accel-leases")
        except AttributeError, OSError:  # Python builds for old systems lack `memfd_create`.
            with tempfile.TemporaryFile() as file:
                descriptor = os.dup(file.fileno())
        os.ftruncate(descriptor, _BYTES)
        return descriptor

    @property
    def used(self) -> int:
        """The number of slots that have ever been used. Only the lease holder writes this."""
        return self._integers[MAX_SLOTS * _SIZE // 8]

    @used.setter
    def used(self, count: int) -> None:
        self._integers[MAX_SLOTS * _SIZE // 8] = count

    def slot(self, index: int) -> LeaseSlot:
        return LeaseSlot(self._integers, self._floats, index * _SIZE // 8)


class LeaseSlot:
    """The state of one lease. Times are on the monotonic clock, which all local processes share."""

    def __init__(self, integers: memoryview[int], floats: memoryview[float], offset: int) -> None:
        self._integers = integers
        self._floats = floats
        self._offset = offset

    # Methods for the holder.

    def fill(self, lease_id: int, ttl_seconds: float, healthy_until: float) -> None:
        self._floats[self._offset + _RENEWED] = 0.0
        self._integers[self._offset + _UNANSWERED] = 0
        self._floats[self._offset + _TTL] = ttl_seconds
        self._floats[self._offset + _HEALTHY_UNTIL] = healthy_until
        self._integers[self._offset + _ID] = lease_id

    def heartbeat(self, until: float) -> None:
        """Allow the lease to be renewed until the given time."""
        self._floats[self._offset + _HEALTHY_UNTIL] = until

    def clear(self) -> None:
        self._integers[self._offset + _ID] = 0

    @property
    def renewed_at(self) -> float:
        """The time at which the last successful renewal was sent, or 0 if there was none."""
        return float(self._floats[self._offset + _RENEWED])

    @property
    def unanswered(self) -> int:
        return int(self._integers[self._offset + _UNANSWERED])

    def is_lost(self, lease_id: int) -> bool:
        return bool(self._integers[self._offset + _LOST] == lease_id)

    # Methods for the renewal process.

    @property
    def lease_id(self) -> int:
        """The lease's ID, or 0 if the slot is free."""
        return int(self._integers[self._offset + _ID])

    @property
    def ttl_seconds(self) -> float:
        return float(self._floats[self._offset + _TTL])

    @property
    def healthy_until(self) -> float:
        return float(self._floats[self._offset + _HEALTHY_UNTIL])

    def renewed(self, sent_at: float) -> None:
        self._floats[self._offset + _RENEWED] = sent_at
        self._integers[self._offset + _UNANSWERED] = 0

    def left_unanswered(self) -> None:
        self._integers[self._offset + _UNANSWERED] += 1

    def lose(self, lease_id: int) -> None:
        self._integers[self._offset + _LOST] = lease_id


class FreeSlots:
    """Tracks which shared-memory slots are free for new leases. It is not thread-safe."""

    def __init__(self) -> None:
        self._next = 0
        self._released: deque[tuple[float, int]] = deque()

    def take(self) -> int | None:
        """Return a free slot, or None if there is none.

        A released slot is reused only after `_REUSE_SECONDS`.
        """
        if self._released and time.monotonic() - self._released[0][0] > _REUSE_SECONDS:
            return self._released.popleft()[1]
        if self._next >= MAX_SLOTS:
            return None
        self._next += 1
        return self._next - 1

    def release(self, index: int) -> None:
        self._released.append((time.monotonic(), index))
