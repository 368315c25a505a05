"""Measures how long records have been unchanged, on this master's own clock.

The timestamps in records come from the wall clocks of the masters that wrote them, which may differ
by minutes. Timeouts must not depend on them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Path, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.replica import Replica
from accel_dask.model.views.tree import differences

BUSY_HOSTS: Final = ("busy hosts",)
"""The cache key for the set of busy hosts, on which other Dask tasks are blocking shard loads.

The master caches its decisions. When the set of busy hosts changes, pass this key to
`Incremental.touch`. That invalidates every decision that has read `Ages.busy_hosts`.
"""


@dataclass(frozen=True, slots=True)
class Ages:
    """The time for which each record and host has been unchanged.

    An instance is valid until the next call of `ChangeTimes.observe`.

    Use `exceeds` to implement timeouts. The master caches its decisions, and a decision that calls
    `exceeds` stays cached until the timeout is reached. A decision that reads the clock in any
    other way is recomputed in every round of the control loop.
    """

    _view: ClusterView
    _now: float
    _first_observed: float
    _since: Mapping[Path, float]
    _busy_hosts: frozenset[WorkerId]

    def on(self, view: ClusterView) -> Ages:
        """Return a copy of this object that notifies `view` whenever the clock is read.

        The master caches its decisions. The notification tells the cache that a decision depends on
        the time, and when that decision must be recomputed.
        """
        return Ages(view, self._now, self._first_observed, self._since, self._busy_hosts)

    @property
    def now(self) -> float:
        """The master's monotonic clock, in seconds."""
        self._view.expire()
        return self._now

    @property
    def busy_hosts(self) -> frozenset[WorkerId]:
        """The hosts on which other Dask tasks are keeping shard loads from starting."""
        self._view.read(BUSY_HOSTS)
        return self._busy_hosts

    def exceeds(self, path: Path, seconds: float) -> bool:
        """Return whether the record at `path` has been unchanged for at least `seconds`."""
        if self._view.get(path) is None:
            return False
        deadline = self._seen(path) + seconds
        if self._now < deadline:
            self._view.expire(deadline)
        return self._now >= deadline

    def of(self, path: Path) -> float:
        """Return the number of seconds since the record at `path` last changed."""
        return self.now - self._seen(path) if self._view.get(path) else 0.0

    def of_host(self, worker: WorkerId) -> float:
        """Return the seconds since the host was last active.

        A host is active when it joins, writes a replica record or runs other Dask tasks.
        """
        return self.now - max(self._seen(_replicas_of(worker)), self._seen((Worker.KIND, worker)))

    def _seen(self, path: Path) -> float:
        return self._since.get(path, self._first_observed)


def _replicas_of(worker: str) -> Path:
    return (Replica.KIND, worker)


class ChangeTimes:
    """Tracks when this master last saw each metastore record change.

    All replica records of one host share a single timestamp.
    """

    def __init__(self) -> None:
        self._view: ClusterView | None = None
        self._first_observed = 0.0
        self._since: dict[Path, float] = {}

    def observe(
        self, view: ClusterView, now: float, busy_hosts: frozenset[WorkerId] = frozenset()
    ) -> Ages:
        """Note the changes in `view`, and return how long each metastore record has been unchanged.

        `now` is the current monotonic time.
        """
        if self._view is None:
            self._view, self._first_observed = view, now
        for path, previous, entry in differences(self._view.read(()), view.read(())):
            if entry is None:
                self._since.pop(path, None)
                if path[0] == Worker.KIND:
                    self._since.pop(_replicas_of(path[1]), None)
            elif previous is None or previous.mod_revision != entry.mod_revision:
                self._since[_replicas_of(path[1]) if path[0] == Replica.KIND else path] = now
        self._view = view
        self._since.update((_replicas_of(worker), now) for worker in busy_hosts)
        return Ages(view, now, self._first_observed, self._since, busy_hosts)
