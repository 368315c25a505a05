"""Tracks what finished epochs leave outside the records: pinned snapshots and load plan blobs.

Both can be derived from a view alone, so a new leader can finish the previous leader's cleanup.
"""

from __future__ import annotations

import math
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import filterfalse, islice, takewhile
from typing import Final, NamedTuple

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.ids import DatasetId
from accel_dask.model.serving.merge import Merge
from accel_dask.model.views.view import Index, derived

_SWEEP_SECONDS: Final = 24 * 3600.0
_SWEEPS_AT_ONCE: Final = 32
"""The maximum number of datasets whose pins are renewed and listed (swept) in one round. Thousands
may be due when a master becomes the leader.
"""
_NEEDS_SOURCE: Final = frozenset(
    {EpochState.LOADING, EpochState.VALIDATING, EpochState.READY, EpochState.RETAINED}
)
"""An epoch in one of these states may have to be reloaded if a host is lost."""


class Pin(NamedTuple):
    """A label that stops the source from expiring a snapshot."""

    dataset: DatasetId
    label: str


def pin_label(cluster_id: str, dataset: DatasetId, snapshot: str) -> str:
    """Return the label that all epochs of one snapshot of a dataset share."""
    return pin_prefix(cluster_id, dataset) + snapshot


def pin_prefix(cluster_id: str, dataset: DatasetId) -> str:
    """Return the prefix of a dataset's labels. It is unique because names contain no hyphens."""
    return f"accel-{cluster_id[:8]}-{dataset.tenant}-{dataset.name}-"


def needed_labels(view: ClusterView, dataset: DatasetId) -> frozenset[str]:
    """Return the pin labels of the dataset's snapshots that may have to be read again."""
    if view.meta is None:
        return frozenset()
    return frozenset(
        pin_label(view.meta.cluster_id, dataset, epoch.snapshot_id.snapshot)
        for epoch in view.epochs_of(dataset)
        if epoch.snapshot_id is not None and _needs_source(epoch)
    )


_DIGESTS: Final = Index(Epoch, lambda e: {e.path[1:]: e.plan_digest} if _needs_source(e) else {})


@derived()
def needed_digests(view: ClusterView) -> frozenset[str]:
    """Return the digests of the load plans that may still be read."""
    return frozenset((*view.indexed(_DIGESTS), *(m.plan_digest for m in view.records(Merge))))


def _needs_source(epoch: Epoch) -> bool:
    """Return whether the epoch may be reloaded or read cold."""
    if epoch.state is EpochState.RETIRING:
        return epoch.cold is ColdPolicy.ALLOW
    return epoch.state in _NEEDS_SOURCE


@dataclass(slots=True)
class _PinState:
    """This master's knowledge of one dataset's pins."""

    dataset: Dataset | None = None
    """The dataset as it was last declared."""
    pinned: set[str] = field(default_factory=set)
    released: set[str] = field(default_factory=set)


class Pins:
    """Tracks which pins should be released.

    A retiring epoch is never reloaded, so it needs a pin only if it may be read cold.
    """

    def __init__(self) -> None:
        self._view = ClusterView(0, {})
        self._known: defaultdict[DatasetId, _PinState] = defaultdict(_PinState)
        self._unsettled: set[DatasetId] = set()
        """The datasets that have changed or have pins to release."""
        self._sweep_at: OrderedDict[DatasetId, float] = OrderedDict()
        """The time of each dataset's next sweep, earliest first."""

    def _follow(self, view: ClusterView) -> None:
        changes = (
            change for kind in (Dataset, Epoch) for change in view.changes_since(self._view, kind)
        )
        for key in sorted({DatasetId._make(path[1:3]) for path, _, _ in changes}, reverse=True):
            self._unsettled.add(key)
            self._known[key].dataset = view.dataset(key) or self._known[key].dataset
            if view.dataset(key) is None or not view.epochs_of(key):
                self._sweep_at.pop(key, None)
            elif key not in self._sweep_at:
                self._sweep_at[key] = -math.inf
                self._sweep_at.move_to_end(key, last=False)
        self._view = view

    def unswept(
        self, view: ClusterView, is_busy: Callable[[DatasetId], bool], now: float
    ) -> Iterator[Dataset]:
        """Yield the datasets whose pins are due for a sweep at the monotonic time `now`.

        A sweep renews the pins that are needed and lists all pins, so that the others can be
        released. Pins are swept once a day, because they expire. They are also swept when a master
        becomes the leader, because an earlier master may have died between pinning a snapshot and
        opening its epoch. A dataset without epochs has no pins.
        """
        self._follow(view)
        due = takewhile(lambda key: self._sweep_at[key] <= now, self._sweep_at)
        for key in tuple(islice(filterfalse(is_busy, due), _SWEEPS_AT_ONCE)):
            if dataset := view.dataset(key):
                yield dataset

    def swept(self, dataset: DatasetId, now: float) -> None:
        if self._sweep_at.pop(dataset, None) is not None:
            self._sweep_at[dataset] = now + _SWEEP_SECONDS

    def releasable(
        self, view: ClusterView, planning: Iterable[DatasetId]
    ) -> Iterator[tuple[Dataset, Pin]]:
        """Yield each pin that no epoch needs, with its dataset's last declaration.

        The datasets in `planning` are skipped, because a snapshot of them is being planned.
        """
        meta = view.meta
        if meta is None:
            return
        self._follow(view)
        busy = set(planning)
        for key in sorted(self._unsettled):
            known, needed, epochs = self._known[key], needed_labels(view, key), view.epochs_of(key)
            snapshots = (epoch.snapshot_id.snapshot for epoch in epochs if epoch.snapshot_id)
            known.pinned |= needed
            unneeded = (
                known.pinned | {pin_label(meta.cluster_id, key, s) for s in snapshots}
            ) - needed
            known.released &= unneeded
            if key in busy:
                continue
            if known.dataset is not None and unneeded != known.released:
                for label in sorted(unneeded - known.released):
                    yield known.dataset, Pin(key, label)
                continue
            self._unsettled.remove(key)
            if not epochs and view.dataset(key) is None:
                del self._known[key]

    def released(self, pin: Pin) -> None:
        self._known[pin.dataset].pinned.discard(pin.label)
        self._known[pin.dataset].released.add(pin.label)
        self._unsettled.add(pin.dataset)

    def pinned(self, pin: Pin) -> None:
        """Record that a snapshot was pinned, possibly for an epoch that was never opened."""
        self._known[pin.dataset].pinned.add(pin.label)
        self._known[pin.dataset].released.discard(pin.label)
        self._unsettled.add(pin.dataset)
