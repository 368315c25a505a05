"""Tracks a session's open `Session.snapshot()` blocks, and caches their query results."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

import pyarrow as pa
from cachetools import LRUCache

from accel_dask.client.results.provenance import Provenance

Pins = Mapping[str, int]
"""The pinned epoch of each dataset."""


class Snapshots:
    """The open snapshots of a session. This class is thread-safe.

    Each thread uses the last snapshot that it opened itself. Some threads, such as worker threads,
    open no snapshot. They use the session's newest open snapshot.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[tuple[int, Pins]] = []
        """A (thread ID, pinned epochs) pair for each open snapshot.

        The ID identifies the thread that opened the snapshot. An unpickled snapshot has the ID 0.
        """

    def current(self) -> Pins | None:
        """Return the epochs that this thread's queries must read, or None outside a snapshot."""
        thread_id = threading.get_ident()
        with self._lock:
            own = [pins for opener, pins in self._open if opener == thread_id]
            pins_open = own or [pins for _, pins in self._open]
        return pins_open[-1] if pins_open else None

    @contextmanager
    def opened(self, pins: Pins) -> Iterator[None]:
        opening = (threading.get_ident(), pins)
        with self._lock:
            self._open.append(opening)
        try:
            yield
        finally:
            with self._lock:
                # Compare by identity, because another thread may have opened an equal snapshot.
                self._open = [other for other in self._open if other is not opening]

    @property
    def is_any(self) -> bool:
        """Whether any snapshot is open."""
        with self._lock:
            return bool(self._open)

    def __reduce__(self) -> tuple[Callable[..., Snapshots], tuple[Pins | None]]:
        """Pickle the currently pinned epochs, so that another process reads the same data."""
        return _unpickled, (self.current(),)


def _unpickled(pins: Pins | None) -> Snapshots:
    snapshots = Snapshots()
    if pins is not None:
        snapshots._open.append((0, pins))
    return snapshots


_Key = tuple[str, tuple[tuple[str, int], ...]]


class ResultCache:
    """A thread-safe LRU cache for the results of queries inside `Session.snapshot()`.

    The key consists of the SQL and the pinned epochs of all datasets. All datasets are included
    because the client does not always know which datasets a query reads. A pickled copy of the
    cache is empty.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # `put` enforces the size limit, because the option can change at any time.
        self._results: LRUCache[_Key, tuple[pa.Table, Provenance]] = LRUCache(
            math.inf, getsizeof=lambda entry: entry[0].nbytes
        )

    def __reduce__(self) -> tuple[type[ResultCache], tuple[()]]:
        return ResultCache, ()

    def get(self, sql: str, pins: Pins) -> tuple[pa.Table, Provenance] | None:
        with self._lock:
            return self._results.get(_key(sql, pins))

    def put(
        self, sql: str, pins: Pins, table: pa.Table, provenance: Provenance, limit: int
    ) -> None:
        with self._lock:
            self._results[_key(sql, pins)] = table, provenance
            while self._results and self._results.currsize > limit:
                self._results.popitem()

    def clear(self) -> None:
        with self._lock:
            self._results.clear()


def _key(sql: str, pins: Pins) -> _Key:
    return sql, tuple(sorted(pins.items()))
