"""Building blocks of the caches of translations and plans."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from cachetools import LRUCache

_K = TypeVar("_K", bound=Hashable)
_V = TypeVar("_V")

Turn = Callable[[], AbstractContextManager[object]]
"""A function that returns a context manager, which a cache enters before expensive work.

The work is parsing, translating or planning, and the cache's caller uses the context manager to
serialize and limit it. A cache hit never calls the function. If it raises an exception, the
exception propagates and the cache lookup can be repeated.
"""

MAX_INLINE_LENGTH: Final = 2048
"""The maximum total length of the literals that a cache hit may analyze without entering its
`Turn`, in characters.
"""
TREE_BYTES_PER_CHARACTER: Final = 200
"""The estimated memory of a syntax tree, per character of its statement."""
_MAX_SHARE: Final = 8
"""The largest allowed entry is the cache's size in bytes divided by this number."""


@dataclass(frozen=True, slots=True)
class CacheBudget:
    """The capacity of a cache."""

    entries: int = 1000
    bytes: int = 32 * 1024 * 1024
    """The limit on the estimated memory of all entries."""

    def split(self, parts: int) -> CacheBudget:
        """Return a budget with the same number of entries and `1 / parts` of the bytes."""
        return CacheBudget(self.entries, self.bytes // parts)


DEFAULT_BUDGET: Final = CacheBudget()


class BoundedCache(Generic[_K, _V]):
    """A thread-safe LRU map that limits both the number and the total size of its entries."""

    def __init__(self, budget: CacheBudget) -> None:
        # Charging every entry a minimum size makes the byte limit enforce the entry limit too.
        self._min_size: Final = max(budget.bytes // budget.entries, 1)
        self._max_size: Final = max(budget.bytes // _MAX_SHARE, self._min_size)
        self._entries: LRUCache[_K, tuple[_V, int]] = LRUCache(
            self._min_size * budget.entries, getsizeof=lambda entry: entry[1]
        )
        self._lock: Final = threading.Lock()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: _K) -> _V | None:
        """Return the value of `key` and mark it as recently used, or None if it is missing."""
        with self._lock:
            return self._entries[key][0] if key in self._entries else None

    def put(self, key: _K, value: _V, size: int = 0) -> None:
        """Store `value`, unless its estimated `size` in bytes would evict too many entries."""
        if size <= self._max_size:
            with self._lock:
                self._entries[key] = value, max(size, self._min_size)
