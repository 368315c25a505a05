"""Tunes the Python interpreter to reduce the delay that compilation causes to other threads."""

from __future__ import annotations

import gc
import itertools
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_SWITCH_SECONDS: Final = 1e-5
MAX_PAUSE_SECONDS: Final = 1.0
"""The limit on the total time that one compilation spends paused."""
_CALLS_PER_CHECK: Final = 64
HEAP_GROWTH: Final = 1.5
"""The factor by which the heap must have grown since the last full garbage collection."""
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
        """Apply the rule to this process from now on."""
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


@contextmanager
def pausing(pause: Callable[[], float]) -> Iterator[None]:
    """Call `pause` regularly while the `with` block runs.

    `pause` must return the number of seconds that it waited.

    The parser cannot be interrupted, so `pause` is called from the thread's trace function. Python
    calls the trace function on entry to every function. If a debugger or a coverage tool has
    already set a trace function, the block is never paused.
    """
    calls, allowance = 0, MAX_PAUSE_SECONDS

    def on_call(*_: object) -> None:
        nonlocal calls, allowance
        calls += 1
        if calls % _CALLS_PER_CHECK == 0 and allowance > 0:
            allowance -= pause()

    previous = sys.gettrace()
    sys.settrace(previous or on_call)
    try:
        yield
    finally:
        sys.settrace(previous)


class LongCompilations:
    """Shortens the thread switch interval while at least one long compilation is in progress.

    A query acquires the GIL dozens of times. Each time, it waits one interval if another thread is
    compiling.

    Garbage collection stays enabled. It then scans a large syntax tree in many short steps, between
    which the compilation can pause.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._interval = sys.getswitchinterval()

    def begin(self) -> None:
        with self._lock:
            if not self._count:
                self._interval = sys.getswitchinterval()
                sys.setswitchinterval(_SWITCH_SECONDS)
            self._count += 1

    def end(self) -> None:
        with self._lock:
            self._count -= 1
            if not self._count:
                sys.setswitchinterval(self._interval + 1e-7)  # Python rounds down to microseconds.


LONG_COMPILATIONS: Final = LongCompilations()
"""The only instance. One is enough, because interpreter settings apply to the whole process."""
