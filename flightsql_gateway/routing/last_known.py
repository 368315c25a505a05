"""Tracks executors whose metastore records have expired, but which might still be running.

A slow metastore can let leases expire repeatedly. An executor keeps serving for a while without a
lease, and it validates every ticket itself. The gateway therefore still uses such an executor for
shards that no other executor has. The gateway stops using the executor after
`frozen_serving_seconds`. It stops sooner if the executor does not respond, or if the master no
longer wants that executor.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Path
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState


class LastKnown:
    """The last known records of executors that are no longer registered. Thread-safe."""

    def __init__(self, grace_seconds: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._grace_seconds = grace_seconds
        self._clock = clock
        self._lock = threading.Lock()
        self._view = ClusterView(0, {})
        self._lost: dict[Path, tuple[float, Executor]] = {}

    def follow(self, view: ClusterView) -> tuple[Executor, ...]:
        """Update the state from a new cluster view.

        Return the unregistered executors that might still be running.
        """
        now = self._clock()
        addresses: dict[str, str] = {}
        with self._lock:
            for path, before, after in view.changes_since(self._view, Executor):
                if after is not None:
                    self._lost.pop(path, None)
                    addresses[after.record.address] = after.record.incarnation
                elif before is not None and before.record.state is ExecutorState.READY:
                    self._lost[path] = (now, before.record)
            self._view = view
            # An executor has certainly exited if another executor has registered with its address.
            self._lost = {
                path: (since, executor)
                for path, (since, executor) in self._lost.items()
                if view.get((ExecutorPlan.KIND, *path[1:]))
                and now - since < self._grace_seconds
                and addresses.get(executor.address, executor.incarnation) == executor.incarnation
            }
        return self.lost()

    def lost(self) -> tuple[Executor, ...]:
        """Return the unregistered executors that might still be running.

        The result is based on the cluster view that was last passed to `follow`.
        """
        with self._lock:
            return tuple(executor for _, executor in self._lost.values())

    def forget(self, address: str) -> bool:
        """Remove the unresponsive executor at `address`. Return whether it was being tracked."""
        with self._lock:
            gone = [path for path, (_, lost) in self._lost.items() if lost.address == address]
            for path in gone:
                del self._lost[path]
            return bool(gone)
