"""Tunes the Python interpreter to reduce the delay that compilation causes to other threads."""

from __future__ import annotations

import gc
import itertools
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from accel_dask.system.priority import set_timer_slack

_SWITCH_SECONDS: Final = 1e-5
_SLACK_SECONDS: Final = 0.002
MAX_PAUSE_SECONDS: Final = 1.0
"""A compilation regains its normal priority once it has paused or waited for this long."""
HEAP_GROWTH: Final = 1.5
"""The factor by which the heap must have grown since the last full garbage collection."""
_YOUNG_OBJECTS: Final = 700
"""The new objects that start a young collection. Python's default is 2,000."""
_YOUNG_COLLECTIONS: Final = 2
"""The threshold of the middle generation. A freed object offsets a new one, so a young collection
of a gateway with full caches has far more than `_YOUNG_OBJECTS`. With Python's default of 10, each
collection of the middle generation takes 12 ms, and determines the 99th percentile latency.
"""
_COLLECTIONS_PER_CHECK: Final = 10
"""Measuring the heap takes as long as a young collection, so it is not done after each."""
_BYTES_PER_BLOCK: Final = 64
"""A low estimate of the mean size of the allocations that make up a compiled statement."""
_NEVER: Final = 2**31 - 1


class FullCollections:
    """Lets Python run a full garbage collection only after the heap has grown.

    A full collection stops all threads for about a second per million objects, and a tenant's
    cached statements can have that many. By default, Python starts one when enough objects are new,
    even if as many old objects have been freed. The caches and receipts of a busy gateway would
    then cause regular pauses, although they leave no garbage. For the same reason, the growth of
    the statement caches does not count as growth of the heap.
    """

    def __init__(self, cached_bytes: Callable[[], int]) -> None:
        """`cached_bytes` returns the size of all statement caches. It must not take a lock."""
        self._cached_bytes = cached_bytes
        self._limit = 0.0
        self._cached_before = 0
        self._collections = itertools.count(1)

    def install(self) -> None:
        """Apply the rule to this process from now on, and keep the other collections short."""
        gc.set_threshold(_YOUNG_OBJECTS, _YOUNG_COLLECTIONS)
        if sys.getallocatedblocks():  # Without Python's own allocator, the heap's size is unknown.
            gc.callbacks.append(self._on_collection)
            self._on_collection("stop", {"generation": 2})

    def _is_due(self) -> bool:
        excess = (sys.getallocatedblocks() - self._limit) * _BYTES_PER_BLOCK
        return excess >= 0 and excess >= self._cached_bytes() - self._cached_before

    def _on_collection(self, phase: str, details: dict[str, int]) -> None:
        if phase != "stop" or details["generation"] == 0:
            return
        if details["generation"] == 2:
            self._limit = HEAP_GROWTH * sys.getallocatedblocks()
            self._cached_before = self._cached_bytes()
            gc.set_threshold(*gc.get_threshold()[:2], _NEVER)
        elif next(self._collections) % _COLLECTIONS_PER_CHECK == 0 and self._is_due():
            gc.set_threshold(*gc.get_threshold()[:2], 0)


class LongCompilations:
    """Gives other threads priority over those that compile large statements. Thread-safe.

    A query acquires the GIL dozens of times. Each time, it waits one switch interval if another
    thread is compiling. The interval is therefore shortened during a long compilation. Timer slack
    prolongs it again for the compiling thread, which is thus slow to take the GIL back.

    The compiler has no interruption points. However, it allocates many objects, so it can pause
    whenever it starts a garbage collection. A trace function would offer more opportunities, but
    would make compilation three times slower.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pauses: dict[int, tuple[Callable[[], object], float]] = {}
        """For each compiling thread, its `pause` and the `_idle_time` at which its pauses end."""
        self._interval = sys.getswitchinterval()

    @contextmanager
    def at_low_priority(self, pause: Callable[[], object]) -> Iterator[None]:
        """Treat the `with` block as a long compilation, and call `pause` regularly in it.

        `pause` can wait, but must not take a lock, because it interrupts arbitrary code.
        """
        thread = threading.get_ident()
        if thread in self._pauses:
            yield
            return
        with self._lock:
            if not self._pauses:
                self._interval = sys.getswitchinterval()
                sys.setswitchinterval(_SWITCH_SECONDS)
                gc.callbacks.append(self._on_collection)
            self._pauses[thread] = pause, _idle_time() + MAX_PAUSE_SECONDS
        try:
            set_timer_slack(_SLACK_SECONDS)
            yield
        finally:
            set_timer_slack(0)
            with self._lock:
                del self._pauses[thread]
                if not self._pauses:
                    gc.callbacks.remove(self._on_collection)
                    sys.setswitchinterval(self._interval + 1e-7)  # Python rounds down.

    def _on_collection(self, phase: str, _: object) -> None:
        if phase == "start" and (thread := threading.get_ident()) in self._pauses:
            pause, limit = self._pauses[thread]
            if _idle_time() < limit:
                pause()
            else:
                set_timer_slack(0)  # A busy thread would otherwise starve the compilation.


def _idle_time() -> float:
    """Return the seconds on a clock that advances only while this thread is not running."""
    return time.monotonic() - time.thread_time()


LONG_COMPILATIONS: Final = LongCompilations()
"""The only instance. One is enough, because interpreter settings apply to the whole process."""
