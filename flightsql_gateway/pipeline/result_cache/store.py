"""Stores one tenant's cached results within a memory budget.

Eviction follows S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP
2023). A new entry joins a small probation queue, and moves to the main queue only if it is used
again. One-time queries therefore cannot push popular results out of the cache. A hit merely
increments a counter, so it needs no lock.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

from flightsql_gateway.pipeline.result_cache.entries import ENTRY_BYTES, CachedResult
from flightsql_gateway.pipeline.result_cache.keys import DataVersion, Statement

MAX_VERSIONS: Final = 3
"""The maximum number of cached results per statement, one for each version of the data.
Transactions and `AS OF` queries read older versions.
"""
_PROBATION_PARTS: Final = 4
"""The size of the probation queue is limited to `budget / _PROBATION_PARTS`."""
_MAX_SHORTCUTS: Final = 16
"""The maximum number of encoded responses per result. Responses differ by user, settings and SQL
text.
"""


class ResultStore[S]:
    """One tenant's cached results and their shortcuts. `S` is the shortcut type. Thread-safe."""

    def __init__(self) -> None:
        self.shortcuts: Final[dict[Hashable, S]] = {}
        """The stored responses. Reading needs no lock. Add entries only through `add_shortcut`."""
        self._lock = threading.Lock()
        self._versions: dict[Statement, tuple[CachedResult, ...]] = {}
        self._probation: OrderedDict[CachedResult, None] = OrderedDict()
        self._main: OrderedDict[CachedResult, None] = OrderedDict()
        self._evicted: OrderedDict[int, None] = OrderedDict()
        """The hashes of the statements that were evicted from the probation queue without a hit."""
        self._probation_bytes = 0
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._probation) + len(self._main)

    def entries(self) -> list[CachedResult]:
        with self._lock:
            return [*self._main, *self._probation]

    def newest(self) -> list[CachedResult]:
        """Return the most recently stored result of each statement."""
        with self._lock:
            return [versions[0] for versions in self._versions.values()]

    def find(self, statement: Statement, version: DataVersion) -> CachedResult | None:
        """Return the result of `statement` for the data version `version`, or None."""
        for entry in self._versions.get(statement, ()):
            if entry.version.matches(version):
                return entry
        return None

    def add(self, entry: CachedResult, budget: int) -> bool:
        """Store `entry`, and evict entries until at most `budget` bytes are in use.

        Return False if `entry` itself was evicted.
        """
        with self._lock:
            earlier = self._versions.get(entry.statement, ())
            if earlier:  # A popular statement stays popular when its data changes.
                entry.hits = entry.hits_when_spared = earlier[0].hits // 2
                for number, other in enumerate(earlier, 2):
                    if number > MAX_VERSIONS or other.version.matches(entry.version):
                        self._remove(other)
                earlier = self._versions.get(entry.statement, ())
            self._versions[entry.statement] = (entry, *earlier)
            self.bytes += entry.size
            if entry.hits or hash(entry.statement) in self._evicted:
                self._main[entry] = None
            else:
                self._probation[entry] = None
                self._probation_bytes += entry.size
            self._evict(budget)
            return entry in self._probation or entry in self._main

    def add_shortcut(
        self, entry: CachedResult, key: Hashable, shortcut: S, size: int, budget: int
    ) -> None:
        """Attach `shortcut` to `entry`, and add `size` bytes to the entry's size.

        The shortcut is removed together with the entry.
        """
        with self._lock:
            if entry not in self._main and entry not in self._probation:
                return
            if key not in entry.shortcuts:
                if len(entry.shortcuts) >= _MAX_SHORTCUTS:
                    return
                entry.shortcuts.add(key)
                entry.size += size
                self.bytes += size
                self._probation_bytes += size if entry in self._probation else 0
            self.shortcuts[key] = shortcut
            self._evict(budget)

    def trim(self, budget: int) -> None:
        """Evict entries until at most `budget` bytes are in use."""
        with self._lock:
            self._evict(budget)

    def discard(self, predicate: Callable[[CachedResult], bool]) -> None:
        """Remove the entries for which `predicate` returns True."""
        for entry in filter(predicate, self.entries()):
            with self._lock:
                self._remove(entry)

    def _evict(self, budget: int) -> None:
        # Limit how many entries are spared. Otherwise concurrent hits could keep this loop running
        # forever.
        reprieves = len(self._probation) + len(self._main)
        while True:
            is_probation_full = self._probation_bytes > budget // _PROBATION_PARTS
            if not is_probation_full and self.bytes <= budget:
                return
            queue = self._probation if is_probation_full or not self._main else self._main
            entry = next(iter(queue))
            if entry.hits > entry.hits_when_spared and reprieves:
                reprieves -= 1
                entry.hits_when_spared = entry.hits
                self._dequeue(entry)
                self._main[entry] = None
                continue
            self._remove(entry)
            if queue is self._probation:
                self._evicted[hash(entry.statement)] = None
                while len(self._evicted) > budget // ENTRY_BYTES:
                    self._evicted.popitem(last=False)

    def _dequeue(self, entry: CachedResult) -> bool:
        """Remove `entry` from its queue, and return whether it was in a queue."""
        if entry in self._probation:
            del self._probation[entry]
            self._probation_bytes -= entry.size
        elif entry in self._main:
            del self._main[entry]
        else:
            return False
        return True

    def _remove(self, entry: CachedResult) -> None:
        if not self._dequeue(entry):
            return
        self.bytes -= entry.size
        for key in entry.shortcuts:
            self.shortcuts.pop(key, None)
        others = tuple(other for other in self._versions[entry.statement] if other is not entry)
        if others:
            self._versions[entry.statement] = others
        else:
            del self._versions[entry.statement]
