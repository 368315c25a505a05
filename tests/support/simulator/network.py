"""Virtual time, and a metastore behind a network that loses, delays and duplicates messages."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count
from random import Random

from accel_dask.errors import CommitConflict
from accel_dask.metastore.base import MAX_TRANSACTION_OPS
from accel_dask.metastore.records import _compares_of
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.commit import Commit, Delete, Put, apply_commit
from accel_dask.model.ids import Path

TIMEOUT_SECONDS = 1.0
"""The timeout for a response, and the delay before a broken watch reconnects."""


class Clock:
    """Runs scheduled actions in order of their time, and then of their scheduling."""

    def __init__(self) -> None:
        self.now = 0.0
        self._due: list[tuple[float, int, Callable[[], object]]] = []
        self._arrivals = count()

    def after(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._due, (self.now + seconds, next(self._arrivals), action))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._due and self._due[0][0] <= end:
            self.now, _, action = heapq.heappop(self._due)
            action()
        self.now = end


@dataclass(frozen=True)
class Faults:
    """The fraction of messages that each fault affects."""

    lost: float = 0.0
    delayed: float = 0.0
    doubled: float = 0.0
    max_delay_seconds: float = 8.0


class Network:
    """The metastore and the connections to it."""

    def __init__(self, view: ClusterView, seed: int) -> None:
        self.view = view
        self.clock = Clock()
        self.random = Random(seed)
        self.faults = Faults()
        self.counts: Counter[str] = Counter()
        self.observers: list[Callable[[ClusterView, Commit, ClusterView], None]] = []

    def write(self, *records: Record, delete: Iterable[Path] = ()) -> None:
        """Apply changes immediately, as for an operator's write or a lease expiry."""
        changes = (*map(Put, records), *map(Delete, delete))
        self.apply(Commit(requirements=(), changes=changes, because="from outside"))

    def apply(self, commit: Commit) -> None:
        compares = sum(len(_compares_of(requirement)) for requirement in commit.requirements)
        assert max(compares, len(commit.changes)) <= MAX_TRANSACTION_OPS, commit.because
        before = self.view
        try:
            self.view = apply_commit(before, commit)
        except CommitConflict:
            self.counts["conflicts"] += 1
            return
        self.counts["commits"] += 1
        for observer in self.observers:
            observer(before, commit, self.view)

    def send(self, commit: Commit, then: Callable[[], object]) -> None:
        """Send a commit and call `then` on response or timeout. It may still arrive later."""
        seconds = TIMEOUT_SECONDS
        if not self._happens("lost"):
            seconds = self._travel_seconds()
            self.clock.after(seconds, lambda: self.apply(commit))
        if self._happens("doubled"):
            self.clock.after(self._delay_seconds(), lambda: self.apply(commit))
        self.clock.after(min(seconds, TIMEOUT_SECONDS), then)

    def watch_seconds(self) -> float:
        """Return the delay of a view. A watch resumes at its revision, so loss only delays it."""
        return TIMEOUT_SECONDS * self._happens("lost") + self._travel_seconds()

    def _travel_seconds(self) -> float:
        if self._happens("delayed"):
            return self._delay_seconds()
        return self.random.uniform(0.001, 0.004)

    def _delay_seconds(self) -> float:
        return self.faults.max_delay_seconds * self.random.random() ** 3

    def _happens(self, fault: str) -> bool:
        happens = self.random.random() < getattr(self.faults, fault)
        self.counts[fault] += happens
        return happens


class Process:
    """Receives a view, decides, sends its commits one by one, and repeats when the view changes."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.paused_until = 0.0
        self._is_busy = False
        self._has_news = False

    def decide(self, view: ClusterView) -> Iterable[Commit]:
        raise NotImplementedError

    def wake(self) -> None:
        self._has_news = True
        if not self._is_busy:
            self._is_busy, self._has_news = True, False
            view = self.network.view
            self.network.clock.after(
                self.network.watch_seconds(),
                lambda: self._unpaused(lambda: self._send([*self.decide(view)])),
            )

    def _unpaused(self, action: Callable[[], None]) -> None:
        clock = self.network.clock
        clock.after(max(0.0, self.paused_until - clock.now), action)

    def _send(self, commits: list[Commit]) -> None:
        if commits:
            self._has_news = True
            self.network.send(commits.pop(0), lambda: self._unpaused(lambda: self._send(commits)))
            return
        self._is_busy = False
        if self._has_news:
            self.wake()
