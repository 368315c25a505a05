"""Executors whose records have vanished while they may well be alive.

A store that is slow, not dead, lets leases run out again and again. An executor serves on without
one for a while, and checks by itself what it may answer, ticket by ticket. So the last known one of
a plan that still stands is used where nobody else has its shards, until it does not answer.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Path
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState

GRACE_SECONDS: Final = 300.0


class LastKnown:
    """Safe to use from several threads."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._view = ClusterView(0, {})
        self._lost: dict[Path, tuple[float, Executor]] = {}

    def follow(self, view: ClusterView) -> tuple[Executor, ...]:
        """Take note of `view`; the executors that it has lost."""
        now = self._clock()
        with self._lock:
            for path, was, there in view.changes_since(self._view, Executor):
                if there is not None:
                    self._lost.pop(path, None)
                elif was is not None and was.record.state is ExecutorState.READY:
                    self._lost[path] = (now, was.record)
            self._view = view
            self._lost = {
                path: (since, executor)
                for path, (since, executor) in self._lost.items()
                if view.get((ExecutorPlan.KIND, *path[1:])) and now - since < GRACE_SECONDS
            }
        return self.lost()

    def lost(self) -> tuple[Executor, ...]:
        """Executors whose records had vanished when `follow` was last called."""
        with self._lock:
            return tuple(executor for _, executor in self._lost.values())

    def forget(self, address: str) -> bool:
        """The executor at `address` does not answer; whether it was one of those."""
        with self._lock:
            gone = [path for path, (_, lost) in self._lost.items() if lost.address == address]
            for path in gone:
                del self._lost[path]
            return bool(gone)
