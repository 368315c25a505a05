"""Size-limited LRU caches for translated and compiled statements."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final, cast

from accel_dask.sql.lexer.fingerprint import Fingerprint

LockProvider = Callable[[], AbstractContextManager[object]]
"""A function that returns a context manager for limiting expensive work.

A cache enters the context manager before it parses, translates or compiles. The caller can thus
limit how much of that work runs at once. A cache hit never calls the function. If the function
raises an exception, the lookup fails with that exception and can be retried.
"""

MAX_INLINE_LENGTH: Final = 2048
"""The length above which a statement's literals count as expensive to analyze.

The length is the total number of characters in all literals. Above it, the analysis counts against
the caller's limit on concurrent work (see `LockProvider`).
"""
_MAX_SHARE: Final = 8
"""One entry can use at most `1 / _MAX_SHARE` of the cache's bytes. Larger ones are skipped."""
_ABSENT: Final = None, 0


@dataclass(frozen=True, slots=True)
class CacheBudget:
    """The capacity of a cache."""

    entries: int = 1000
    bytes: int = 32 * 1024 * 1024
    """The limit on the estimated memory of all entries."""

    def split(self, parts: int, taken: int = 1) -> CacheBudget:
        """Return a budget whose byte limit is scaled by `taken / parts`.

        The entry limit is kept.
        """
        return CacheBudget(self.entries, self.bytes * taken // parts)


DEFAULT_BUDGET: Final = CacheBudget()


class BoundedCache[K: Hashable, V]:
    """A thread-safe LRU map that limits both the number and the total size of its entries."""

    def __init__(self, budget: CacheBudget) -> None:
        # Charging every entry a minimum size makes the byte limit enforce the entry limit too.
        self._min_size: Final = max(budget.bytes // budget.entries, 1)
        self._max_size: Final = max(budget.bytes // _MAX_SHARE, self._min_size)
        self._capacity = self._free = self._min_size * budget.entries
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._lock: Final = threading.Lock()

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def used_bytes(self) -> int:
        """The estimated size of all entries."""
        return self._capacity - self._free

    def get(self, key: K) -> V | None:
        """Return the value of `key`, or None if it is missing. A hit counts as a recent use."""
        with self._lock:
            entry = self._entries.get(key)
            if entry is None:
                return None
            self._entries.move_to_end(key)
            return entry[0]

    def discard(self, key: K) -> None:
        """Remove the entry of `key`, if there is one."""
        with self._lock:
            self._free += self._entries.pop(key, _ABSENT)[1]

    def put(self, key: K, value: V, size: int = 0) -> bool:
        """Store `value`, whose estimated memory use is `size` bytes.

        Return False, and store nothing, if the value is too large for this cache.
        """
        if size > self._max_size:
            return False
        size = max(size, self._min_size)
        with self._lock:
            self._free += self._entries.pop(key, _ABSENT)[1] - size
            self._entries[key] = value, size
            while self._free < 0:
                self._free += self._entries.popitem(last=False)[1][1]
        return True


class Memo[K: Hashable, V](dict[K, V]):
    """The few latest results of a function, kept by a compiled statement. Thread-safe."""

    __slots__ = ("_capacity",)

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity

    def put(self, key: K, value: V) -> V:
        """Store and return `value`. If the memo is full, its oldest entry is dropped."""
        self[key] = value
        for old in list(self)[: -self._capacity]:
            self.pop(old, None)
        return value

    def compute(self, key: K, compile_lock: LockProvider, function: Callable[[], V]) -> V:
        """Return the value of `key`, which `function` computes inside `compile_lock` if necessary.

        The tiles of several pages often wait for the lock together. Only the first one computes.
        """
        if (known := self.get(key, _ABSENT)) is _ABSENT:
            with compile_lock():
                if (known := self.get(key, _ABSENT)) is _ABSENT:
                    known = self.put(key, function())
        return cast("V", known)


class StatementCache:
    """The translated, authorized and compiled statements of one tenant. Thread-safe.

    An entry serves all statements that have the same fingerprint and the same fixed literals. Each
    step of compilation stores its own type of entry, and all steps share one budget.
    """

    def __init__(self, budget: CacheBudget = DEFAULT_BUDGET) -> None:
        # A statement takes two entries. The first one says which of its literals are fixed.
        self.entries: Final = BoundedCache[Any, Any](CacheBudget(2 * budget.entries, budget.bytes))
        """All entries. A translator uses its own keys, each of which starts with its lexicon."""

    def get[V](self, kind: type[V], inputs: Hashable, statement: Fingerprint) -> V | None:
        """Return the entry of type `kind` for `statement`, or None if there is none.

        `inputs` stands for everything else that the entry depends on, such as the user's roles.
        """
        key = kind, inputs, statement.key
        fixed = self.entries.get(key)
        if fixed is None:
            return None
        return self.entries.get((key, fixed, *map(statement.literals.__getitem__, fixed)))

    def put(
        self,
        entry: object,
        inputs: Hashable,
        statement: Fingerprint,
        fixed: Iterable[int],
        size: int,
    ) -> None:
        """Store `entry`, which takes about `size` bytes.

        `fixed` has the indexes of the literals of `statement` on whose values the entry depends.
        """
        key, fixed = (type(entry), inputs, statement.key), tuple(fixed)
        key_size, values = 2 * len(statement.text), [statement.literals[n] for n in fixed]
        if self.entries.put((key, fixed, *values), entry, size + key_size):
            self.entries.put(key, fixed, key_size)
