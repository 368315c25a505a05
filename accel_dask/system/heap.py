"""Limits the unused heap memory that a long-running process retains."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from typing import Final

TRIM_MS: Final = 30_000
"""How often a long-running process should call `trim_heap`."""
_M_ARENA_MAX: Final = -8
_PR_SET_THP_DISABLE: Final = 41


def trim_heap() -> None:
    """Return freed heap memory to the operating system. This has an effect only with glibc."""
    with suppress(AttributeError, OSError):
        ctypes.CDLL(None).malloc_trim(0)


def share_one_arena() -> None:
    """Make all threads share one malloc arena. Call this when the process starts.

    By default, glibc creates up to eight arenas per core, and each arena eventually grows to the
    peak usage of any thread. Separate arenas exist to reduce lock contention. Python threads gain
    nothing from that, because they already take turns under the GIL.
    """
    with suppress(AttributeError, OSError):
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def disable_huge_pages() -> None:
    """Disable transparent huge pages for this process. Call this when the process starts.

    If Linux or an allocator chooses huge pages, a small buffer keeps a whole page of 2 MiB in
    memory. Linux also rebuilds huge pages in the background, which undoes the release of memory.
    """
    with suppress(AttributeError, OSError):
        ctypes.CDLL(None).prctl(_PR_SET_THP_DISABLE, *map(ctypes.c_ulong, (1, 0, 0, 0)))
