"""A size-limited LRU cache and related definitions, used to cache SQL translations and plans."""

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
"""A function that returns a context manager for limiting expensive work.

A cache enters the context manager before it parses, translates or plans. The caller can thus limit
how much of that work runs at once. A cache hit never calls the function. Any exception from the
function propagates, and the caller can then repeat the lookup.
"""

MAX_INLINE_LENGTH: Final = 2048
"""The maximum total length of a statement's literals, in characters, for a fast cache lookup.

Analyzing longer literals counts as expensive work, so the cache first enters its `Turn`.
"""
TREE_BYTES_PER_CHARACTER: Final = 200
"""The estimated memory of a syntax tree, per character of its statement."""
_MAX_SHARE: Final = 8
"""An entry is not cached if it is larger than `1 / _MAX_SHARE` of the cache's size in bytes."""


@dataclass(frozen=True, slots=True)
class CacheBudget:
    """The capacity of a cache."""

    entries: int = 1000
    bytes: int = 32 * 1024 * 1024
    """The limit on the estimated memory of all entries."""

    def split(self, parts: int, taken: int = 1) -> CacheBudget:
        """Return a budget with the same number of entries and `taken / parts` of the bytes."""
        return CacheBudget(self.entries, self.bytes * taken // parts)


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
        """Return the value of `key`, or None if it is missing. A hit counts as a recent use."""
        with self._lock:
            return self._entries[key][0] if key in self._entries else None

    def update(self, other: BoundedCache[_K, _V]) -> None:
        """Store all entries of `other`, which must have the same budget."""
        with other._lock:
            entries = list(other._entries.items())
        with self._lock:
            self._entries.update(entries)

    def put(self, key: _K, value: _V, size: int = 0) -> None:
        """Store `value`, whose estimated memory use is `size` bytes.

        A value that would occupy too large a part of the cache is not stored.
        """
        if size <= self._max_size:
            with self._lock:
                self._entries[key] = value, max(size, self._min_size)
