"""Interpreter settings that shorten the delays of other threads during a long compilation."""

from __future__ import annotations

import gc
import sys
import threading
from typing import Final

_SWITCH_SECONDS: Final = 1e-5


class LongCompilations:
    """Counts the long compilations in progress, and tunes the interpreter while there are any.

    A query acquires the GIL dozens of times, and each time waits one switch interval for a thread
    that is computing. The interval is therefore shortened.

    A large syntax tree triggers full garbage collections, which stop all threads for tens of
    milliseconds. Instead, only young objects are collected, before and after each compilation.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._saved = sys.getswitchinterval(), gc.isenabled()

    def begin(self) -> None:
        gc.collect(1)  # Frees the previous tree, so that trees do not pile up for one long pause.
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
