"""Leases in memory that a process shares with the one that renews them for it.

Each value is eight bytes and written by one side only, so that neither ever waits for the other.
"""

from __future__ import annotations

import mmap
import os
import tempfile
import time
from collections import deque
from typing import Final

MOST: Final = 4096
_SIZE: Final = 64
_BYTES: Final = (MOST + 1) * _SIZE
_REST_SECONDS: Final = 60.0
"""A slot is used again after this, when no renewal of its former lease is under way any more."""

_ID, _TTL, _VOUCHED, _RENEWED, _UNANSWERED, _LOST = range(6)
"""The first three are the holder's, the others the renewing process's."""


class LeaseSlots:
    """The shared memory, on either side."""

    def __init__(self, descriptor: int) -> None:
        self._memory = mmap.mmap(descriptor, _BYTES)
        view = memoryview(self._memory)
        self._whole = view.cast("Q")
        self._real = view.cast("d")

    @staticmethod
    def make() -> int:
        """A descriptor of new shared memory."""
        try:
            descriptor = os.memfd_create("accel-leases")
        except (AttributeError, OSError):  # Pythons that were built for old systems lack it
            with tempfile.TemporaryFile() as file:
                descriptor = os.dup(file.fileno())
        os.ftruncate(descriptor, _BYTES)
        return descriptor

    @property
    def used(self) -> int:
        """How many slots were ever filled; the holder's to say."""
        return self._whole[MOST * _SIZE // 8]

    @used.setter
    def used(self, count: int) -> None:
        self._whole[MOST * _SIZE // 8] = count

    def slot(self, index: int) -> LeaseSlot:
        return LeaseSlot(self._whole, self._real, index * _SIZE // 8)


class LeaseSlot:
    """One lease. Times are monotonic seconds, which all processes of a machine share."""

    def __init__(self, whole: memoryview[int], real: memoryview[float], at: int) -> None:
        self._whole = whole
        self._real = real
        self._at = at

    # The holder

    def fill(self, lease_id: int, ttl_seconds: float, vouched_until: float) -> None:
        self._real[self._at + _RENEWED] = 0.0
        self._whole[self._at + _UNANSWERED] = 0
        self._real[self._at + _TTL] = ttl_seconds
        self._real[self._at + _VOUCHED] = vouched_until
        self._whole[self._at + _ID] = lease_id

    def vouch(self, until: float) -> None:
        """The lease may be renewed until then."""
        self._real[self._at + _VOUCHED] = until

    def clear(self) -> None:
        self._whole[self._at + _ID] = 0

    @property
    def renewed_at(self) -> float:
        """When the last renewal that was answered was sent; 0: none was."""
        return float(self._real[self._at + _RENEWED])

    @property
    def unanswered(self) -> int:
        return int(self._whole[self._at + _UNANSWERED])

    def is_lost(self, lease_id: int) -> bool:
        return bool(self._whole[self._at + _LOST] == lease_id)

    # The renewing process

    @property
    def lease_id(self) -> int:
        """0: the slot is free."""
        return int(self._whole[self._at + _ID])

    @property
    def ttl_seconds(self) -> float:
        return float(self._real[self._at + _TTL])

    @property
    def vouched_until(self) -> float:
        return float(self._real[self._at + _VOUCHED])

    def renewed(self, sent_at: float) -> None:
        self._real[self._at + _RENEWED] = sent_at
        self._whole[self._at + _UNANSWERED] = 0

    def left_unanswered(self) -> None:
        self._whole[self._at + _UNANSWERED] += 1

    def lose(self, lease_id: int) -> None:
        self._whole[self._at + _LOST] = lease_id


class FreeSlots:
    """Which slots the holder may fill. Not safe to use from several threads."""

    def __init__(self) -> None:
        self._next = 0
        self._given_back: deque[tuple[float, int]] = deque()

    def take(self) -> int | None:
        """The lowest that was never used, else one that has rested; None: all are in use."""
        if self._given_back and time.monotonic() - self._given_back[0][0] > _REST_SECONDS:
            return self._given_back.popleft()[1]
        if self._next >= MOST:
            return None
        self._next += 1
        return self._next - 1

    def give_back(self, index: int) -> None:
        self._given_back.append((time.monotonic(), index))
