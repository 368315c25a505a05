"""Interpreter settings that shorten the delays of other threads during a long compilation."""

from __future__ import annotations

import gc
import itertools
import sys
import threading
from typing import Final

_SWITCH_SECONDS: Final = 1e-5
FULL_COLLECTION_INTERVAL: Final = 64
"""The number of long compilations after which all generations are collected."""


class LongCompilations:
    """Counts the long compilations in progress, and tunes the interpreter while there are any.

    A query acquires the GIL dozens of times, and each time waits one switch interval for a thread
    that is computing. The interval is therefore shortened.

    A large syntax tree triggers full garbage collections, which stop all threads for tens of
    milliseconds. Instead, only young objects are collected, before and after each compilation.
    That also keeps Python from ever starting a full collection, which is the only way to free the
    trees that caches have evicted. One is therefore run every `FULL_COLLECTION_INTERVAL` times.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._numbers = itertools.count(1)
        self._saved = sys.getswitchinterval(), gc.isenabled()

    def begin(self) -> None:
        # Free the previous tree, so that trees do not pile up for one long pause.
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
                sys.setswitchinterval(interval + 1e-7)  # It is rounded down to microseconds.
                if was_collecting:
                    gc.enable()


LONG_COMPILATIONS: Final = LongCompilations()
"""There is one instance, because the settings apply to the whole process."""
