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
FULL_COLLECTION_INTERVAL: Final = 64
"""The minimum number of long compilations between two full garbage collections."""
MAX_PAUSE_SECONDS: Final = 1.0
"""The limit on the total time that one compilation spends paused."""
_CALLS_PER_CHECK: Final = 64
HEAP_GROWTH: Final = 1.5
"""The factor by which the heap must have grown since the last full garbage collection."""
_COLLECTIONS_PER_CHECK: Final = 10
"""Measuring the heap takes as long as a young collection, so it is not done after each."""
_NEVER: Final = 2**31 - 1


class FullCollections:
    """Lets Python run a full garbage collection only after the heap has grown.

    A full collection stops all threads for about a second per million objects, and a tenant's
    cached statements can have that many. By default, Python starts one when enough objects are new,
    even if as many old objects have been freed. The caches and receipts of a busy gateway would
    then cause regular pauses, although they leave no garbage.
    """

    def __init__(self) -> None:
        self._limit = 0.0
        self._collections = itertools.count(1)

    def install(self) -> None:
        """Apply the rule to this process from now on."""
        if sys.getallocatedblocks():  # Without Python's own allocator, the heap's size is unknown.
            gc.callbacks.append(self._on_collection)
            self._on_collection("stop", {"generation": 2})

    def is_due(self) -> bool:
        return sys.getallocatedblocks() >= self._limit

    def _on_collection(self, phase: str, details: dict[str, int]) -> None:
        if phase != "stop" or details["generation"] == 0:
            return
        if details["generation"] == 2:
            self._limit = HEAP_GROWTH * sys.getallocatedblocks()
            gc.set_threshold(*gc.get_threshold()[:2], _NEVER)
        elif next(self._collections) % _COLLECTIONS_PER_CHECK == 0 and self.is_due():
            gc.set_threshold(*gc.get_threshold()[:2], 0)


FULL_COLLECTIONS: Final = FullCollections()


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
    """Tunes the interpreter while at least one long compilation is in progress.

    The thread switch interval is shortened. A query acquires the GIL dozens of times. Each time, it
    waits one interval if another thread is compiling.

    Automatic garbage collection is disabled. Otherwise, a large syntax tree would trigger full
    collections, and each would stop all threads for tens of milliseconds. Young objects are
    collected before and after each compilation instead. As a side effect, Python never starts a
    full collection, so this class runs one if the heap has grown; see `FullCollections`.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._numbers = itertools.count(1)
        self._saved = sys.getswitchinterval(), gc.isenabled()

    def begin(self) -> None:
        # Free the previous syntax tree now. Freeing many trees at once would cause a long pause.
        is_full = next(self._numbers) % FULL_COLLECTION_INTERVAL == 0 and FULL_COLLECTIONS.is_due()
        gc.collect(2 if is_full else 1)
        with self._lock:
            if not self._count:
                self._saved = sys.getswitchinterval(), gc.isenabled()
                sys.setswitchinterval(_SWITCH_SECONDS)
                gc.disable()
            self._count += 1

    def end(self) -> None:
        gc.collect(0)
        with self._lock:
            self._count -= 1
            if not self._count:
                interval, was_collecting = self._saved
                sys.setswitchinterval(interval + 1e-7)  # Python rounds down to microseconds.
                if was_collecting:
                    gc.enable()


LONG_COMPILATIONS: Final = LongCompilations()
"""The only instance. One is enough, because interpreter settings apply to the whole process."""
