"""Keeps the heap of a process near what it uses."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from typing import Final

TRIM_MS: Final = 30_000
"""How often a process that lives for months should call `trim_heap`."""
_M_ARENA_MAX: Final = -8


def trim_heap() -> None:
    """Return what the C library keeps of freed memory. Only glibc can."""
    with suppress(AttributeError, OSError):
        ctypes.CDLL(None).malloc_trim(0)


def share_one_arena() -> None:
    """For the start of a process whose threads take turns at the GIL anyway. glibc would give them
    eight arenas for each core, and in time each grows to the most that a thread ever needed."""
    with suppress(AttributeError, OSError):
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)
