"""Tracks the snapshot pins and stored load plans that must be cleaned up after epochs end.

The cluster view alone shows which pins and plans are still needed. A new leader can therefore
finish the previous leader's cleanup.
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
from accel_dask.model.datasets.epoch import Epoch, EpochState, StoredEpoch
from accel_dask.model.ids import DatasetId
from accel_dask.model.serving.merge import Merge
from accel_dask.model.views.view import Index, derived

_SWEEP_SECONDS: Final = 24 * 3600.0
_SWEEPS_AT_ONCE: Final = 32
"""The maximum number of datasets whose snapshot pins are checked in one round.

Without a limit, a new leader might check thousands of datasets at once.
"""
_NEEDS_SOURCE: Final = frozenset(
    {EpochState.LOADING, EpochState.VALIDATING, EpochState.READY, EpochState.RETAINED}
)
"""The states in which an epoch needs its source files, to reload shards if a host is lost."""


class Pin(NamedTuple):
    """A label that is set on a snapshot at its source, so that the source does not delete it."""

    dataset: DatasetId
    label: str


def pin_label(cluster_id: str, dataset: DatasetId, snapshot: str) -> str:
    """Return the label under which a snapshot is pinned at the dataset's source.

    All epochs of the same snapshot share this label.
    """
    return pin_prefix(cluster_id, dataset) + snapshot


def pin_prefix(cluster_id: str, dataset: DatasetId) -> str:
    """Return the prefix that this cluster uses in the labels of the dataset's snapshot pins.

    The prefix consists of names separated by hyphens. Tenant and dataset names cannot contain
    hyphens, so no other dataset has the same prefix.
    """
    return f"accel-{cluster_id[:8]}-{dataset.tenant}-{dataset.name}-"


def needed_labels(view: ClusterView, dataset: DatasetId) -> frozenset[str]:
    """Return the labels of the snapshot pins that the dataset's epochs still need."""
    if view.meta is None:
        return frozenset()
    return frozenset(
        pin_label(view.meta.cluster_id, dataset, epoch.snapshot_id.snapshot)
        for epoch in view.epochs_of(dataset)
        if epoch.snapshot_id is not None and _needs_source(epoch)
    )


_DIGESTS: Final = Index(Epoch, lambda e: {e.path[1:]: e.plan_digest} if _needs_source(e) else {})
_STORED_DIGESTS: Final = Index(StoredEpoch, lambda stored: {stored.path[1:]: stored.plan_digest})


@derived()
def needed_digests(view: ClusterView) -> frozenset[str]:
    """Return the digests of the load plans that may still be read."""
    merges = (merge.plan_digest for merge in view.records(Merge))
    return frozenset((*view.indexed(_DIGESTS), *view.indexed(_STORED_DIGESTS), *merges))


def _needs_source(epoch: Epoch) -> bool:
    """Return whether the epoch's source files may still be needed, for a reload or a cold read."""
    if epoch.state is EpochState.RETIRING:
        return epoch.cold is ColdPolicy.ALLOW
    return epoch.state in _NEEDS_SOURCE


@dataclass(slots=True)
class _PinState:
    """This master's record of one dataset's snapshot pins, both existing and released."""

    dataset: Dataset | None = None
    """The dataset as it was last declared."""
    pinned: set[str] = field(default_factory=set)
    released: set[str] = field(default_factory=set)


class Pins:
    """Tracks which snapshot pins are no longer needed and should be released at their sources.

    A RETIRING epoch is never reloaded, so it needs its pin only if it allows cold reads.
    """

    def __init__(self) -> None:
        self._view = ClusterView(0, {})
        self._known: defaultdict[DatasetId, _PinState] = defaultdict(_PinState)
        self._unsettled: set[DatasetId] = set()
        """The datasets that have changed or have pins to release."""
        self._sweep_at: OrderedDict[DatasetId, float] = OrderedDict()
        """Maps each dataset to the time of its next snapshot pin check, earliest first."""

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
        """Yield the datasets that are due for a sweep at the monotonic time `now`.

        A sweep renews the snapshot pins that are still needed, and finds unused pins to release.
        Each dataset is swept once a day, because pins expire. Datasets are also swept after an
        election, in case the previous leader left an unused pin behind. Datasets without epochs are
        skipped.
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
        """Yield each snapshot pin that is no longer needed, with the declaration of its dataset.

        If the dataset has been deleted, its last known declaration is used. The datasets in
        `planning` are skipped, because their publishes might still need the pins.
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
        """Record a new snapshot pin, so that it is released even if no epoch uses it."""
        self._known[pin.dataset].pinned.add(pin.label)
        self._known[pin.dataset].released.discard(pin.label)
        self._unsettled.add(pin.dataset)
