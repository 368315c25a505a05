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
"""The number of long compilations between two full garbage collections."""
MAX_PAUSE_SECONDS: Final = 1.0
"""The limit on the total time that one compilation spends paused."""
_CALLS_PER_CHECK: Final = 64
_YOUNG_COLLECTIONS: Final = 50
"""Python must collect the middle generation at least this many times before it starts another full
garbage collection.
"""


def collect_fully_less_often() -> None:
    """Make full garbage collections rarer: one per 400,000 new objects instead of 90,000.

    A full collection stops all threads while it scans every cached syntax tree. The cost of this
    setting is that evicted trees are freed later.
    """
    youngest, middle, _ = gc.get_threshold()
    gc.set_threshold(youngest, middle, _YOUNG_COLLECTIONS)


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
    full collection, although only a full collection frees the trees that caches have evicted. This
    class therefore runs a full collection once every `FULL_COLLECTION_INTERVAL` compilations.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._numbers = itertools.count(1)
        self._saved = sys.getswitchinterval(), gc.isenabled()

    def begin(self) -> None:
        # Free the previous syntax tree now. Freeing many trees at once would cause a long pause.
        gc.collect(1 if next(self._numbers) % FULL_COLLECTION_INTERVAL else 2)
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
