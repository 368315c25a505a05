"""How long records have been as they are, as this master itself has seen it.

The times in records are from the wall clocks of the masters that wrote them, which may differ by
minutes. Whether something takes too long must not depend on that.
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
"""The address of `Ages.busy_hosts`, for `Incremental.touch`."""


@dataclass(frozen=True, slots=True)
class Ages:
    """Ages of records and hosts, good until the next `Sightings.look`.

    A decision that asks `exceeds` rests until that time. One that reads the clock in any other way
    is made again in every round.
    """

    _view: ClusterView
    _now: float
    _first_look: float
    _since: Mapping[Path, float]
    _busy_hosts: frozenset[WorkerId]

    def on(self, view: ClusterView) -> Ages:
        """These ages, telling `view` what is read of them."""
        return Ages(view, self._now, self._first_look, self._since, self._busy_hosts)

    @property
    def now(self) -> float:
        """Seconds of the master's own steady clock."""
        self._view.expire()
        return self._now

    @property
    def busy_hosts(self) -> frozenset[WorkerId]:
        """Where other tasks keep the Dask worker from the loads that wait there."""
        self._view.read(BUSY_HOSTS)
        return self._busy_hosts

    def exceeds(self, path: Path, seconds: float) -> bool:
        """Whether this master has seen the record at `path` unchanged for `seconds` or longer."""
        if self._view.get(path) is None:
            return False
        deadline = self._seen(path) + seconds
        if self._now < deadline:
            self._view.expire(deadline)
        return self._now >= deadline

    def of(self, path: Path) -> float:
        """Seconds for which this master has seen the record at `path` unchanged."""
        return self.now - self._seen(path) if self._view.get(path) else 0.0

    def of_host(self, worker: WorkerId) -> float:
        """Seconds since this master last saw the host come or write a replica, or its Dask worker
        busy with other tasks."""
        return self.now - max(self._seen(_replicas_of(worker)), self._seen((Worker.KIND, worker)))

    def _seen(self, path: Path) -> float:
        return self._since.get(path, self._first_look)


def _replicas_of(worker: str) -> Path:
    return (Replica.KIND, worker)


class Sightings:
    """When this master saw each record change. Replicas are too many: they count by host."""

    def __init__(self) -> None:
        self._view: ClusterView | None = None
        self._first_look = 0.0
        self._since: dict[Path, float] = {}

    def look(
        self, view: ClusterView, now: float, busy_hosts: frozenset[WorkerId] = frozenset()
    ) -> Ages:
        """Take note of `view` at `now`, in seconds of a steady clock."""
        if self._view is None:
            self._view, self._first_look = view, now
        for path, was, entry in differences(self._view.read(()), view.read(())):
            if entry is None:
                self._since.pop(path, None)
                if path[0] == Worker.KIND:
                    self._since.pop(_replicas_of(path[1]), None)
            elif was is None or was.mod_revision != entry.mod_revision:
                self._since[_replicas_of(path[1]) if path[0] == Replica.KIND else path] = now
        self._view = view
        self._since.update((_replicas_of(worker), now) for worker in busy_hosts)
        return Ages(view, now, self._first_look, self._since, busy_hosts)
