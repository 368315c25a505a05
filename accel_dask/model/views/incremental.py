"""Caches a function's results, and recomputes only those whose input records have changed.

The function is called once for each *subject*. For example, if the subjects are datasets, there is
one result per dataset. The code refers to the function as a *decision*.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable
from typing import Any, Final, Generic, TypeVar

from accel_dask.model.ids import Path
from accel_dask.model.views.tree import differences, prefixes
from accel_dask.model.views.view import Address, Index, Reads, View, head_of

V = TypeVar("V")
W = TypeVar("W", bound=View)


class Incremental(Generic[V]):
    """Caches the result of a function for each subject, such as each dataset. Not thread-safe.

    Subjects come from the records in `sources`. The first `depth` parts of a record's path identify
    a subject, for example a tenant name and a dataset name. A subject's result is recomputed when
    any record that the function read has changed. The function can also set an expiration time for
    its result by calling `View.expire`.
    """

    def __init__(self, sources: Iterable[type | Index[Any, Any]], depth: int) -> None:
        self._sources = tuple(map(head_of, sources))
        self._depth = depth
        self.results: Final[dict[Path, V]] = {}
        """The results, in the order in which they were first computed. None results are omitted."""
        self.decided = 0
        """The number of times that a result has been computed."""
        self._roots: dict[object, Any] = {}
        """The root nodes of the previous view, keyed by record kind or index.

        Only the kinds and indexes that have been read are included. Comparing these nodes with the
        new view's root nodes shows what has changed.
        """
        self._own = set(self._sources)
        """The record kinds and indexes in which a subject has read records that belong to it.

        A record belongs to a subject if the record's path begins with the subject's path. Such
        reads need no entry in `_readers`, because the path of a changed record already identifies
        the subject.
        """
        self._read: dict[Path, tuple[Address, ...]] = {}
        self._readers: dict[Address, set[Path]] = {}
        self._deadlines: dict[Path, float] = {}
        self._timers: list[tuple[float, Path]] = []
        """A heap of the entries in `_deadlines`. It can also contain outdated entries."""
        self._stale: set[Path] = set()

    def update(
        self, view: W, decide: Callable[..., V | None], now: float = 0.0
    ) -> dict[Path, V | None]:
        """Recompute the stale results. Return the results that changed, keyed by subject.

        `decide(view, *subject)` is called for each stale subject in sorted order. If it raises an
        exception, all of these subjects remain stale.
        """
        if not self.follow(view, now):
            return {}
        changed: dict[Path, V | None] = {}
        unsettled = set()
        for subject in sorted(self._stale):
            reads, result = Reads(), None
            if any(view.read((source, *subject)) is not None for source in self._sources):
                self.decided += 1
                result = decide(view.tracked(reads), *subject)
            if reads.until <= now:
                unsettled.add(subject)
                reads = Reads()
            self._record_reads(view, subject, reads)
            if result != self.results.get(subject):
                changed[subject] = result
        self._stale = unsettled
        for subject, result in changed.items():
            if result is None:
                del self.results[subject]
            else:
                self.results[subject] = result
        return changed

    def in_order(self) -> list[V]:
        """Return the results, ordered by subject."""
        return [self.results[subject] for subject in sorted(self.results)]

    def follow(self, view: View, now: float = 0.0) -> bool:
        """Mark a result as outdated if it has expired, or if `view` has changed its inputs.

        `now` is the current time. Return whether any result must be recomputed.
        """
        if not self._roots:
            self._roots = {source: view.read((source,)) for source in self._sources}
            self._stale.update(*(prefixes(root, self._depth) for root in self._roots.values()))
        for head, old in self._roots.items():
            new = view.read((head,))
            if new is not old:
                self._touch_changed(head, old, new)
                self._roots[head] = new
        while self._timers and self._timers[0][0] <= now:
            deadline, subject = heapq.heappop(self._timers)
            if self._deadlines.get(subject) == deadline:
                del self._deadlines[subject]
                self._stale.add(subject)
        return bool(self._stale)

    def touch(self, address: Address) -> None:
        """Mark every result that depends on `address` as outdated.

        This lets a result depend on state outside the view. To do so, choose an unused address to
        stand for that state. The cached function must read the address with `View.read`, which
        records the dependency. The code that changes the state must then call `touch` after each
        change.
        """
        self._stale.update(self._readers.get(address, ()))
        if address[0] in self._own and len(address) == self._depth + 1:
            self._stale.add(address[1:])

    def _touch_changed(self, head: object, old: Any, new: Any) -> None:
        paths = (path for path, _, _ in differences(old, new))
        for prefix in {path[:length] for path in paths for length in range(len(path) + 1)}:
            self.touch((head, *prefix))

    def _record_reads(self, view: View, subject: Path, reads: Reads) -> None:
        foreign = []
        for address in reads.seen:
            head = address[0]
            if head not in self._roots:
                self._roots[head] = view.read((head,))
            if address[1 : self._depth + 1] == subject:
                self._own.add(head)
            else:
                foreign.append(address)
        self._subscribe(subject, tuple(foreign))
        if reads.until == math.inf:
            self._deadlines.pop(subject, None)
        elif reads.until != self._deadlines.get(subject):
            self._deadlines[subject] = reads.until
            heapq.heappush(self._timers, (reads.until, subject))
            if len(self._timers) > 2 * len(self._deadlines):
                self._timers = sorted((at, one) for one, at in self._deadlines.items())

    def _subscribe(self, subject: Path, addresses: tuple[Address, ...]) -> None:
        if self._read.get(subject, ()) == addresses:
            return
        for address in self._read.pop(subject, ()):
            self._readers[address].remove(subject)
            if not self._readers[address]:
                del self._readers[address]
        for address in addresses:
            self._readers.setdefault(address, set()).add(subject)
        if addresses:
            self._read[subject] = addresses
