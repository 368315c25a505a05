"""Remembers which executors a gateway can reach, and chooses the executors to probe next.

A cluster can have thousands of executors, so the regular probes cover only a few executors on each
host. An executor is also probed when it starts, and when a query fails to reach it.

This module uses no locks, threads or clocks; `prober.py` adds them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import ExecutorId, Revision, WorkerId
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.serving.executor import Executor, ExecutorState

_HOST_FAILURES: Final = 3
"""After this many consecutive probes fail on one host, all of its executors count as failed.

Only failures of previously reachable executors are counted.
"""
_PROBES_PER_HOST: Final = 4
"""The maximum number of probes that run against one host at the same time."""


class PathState(Enum):
    """The result of the latest probe of an executor."""

    PENDING = auto()
    """The executor has not been probed yet."""
    REACHED = auto()
    EXPIRED = auto()
    """The executor responds, but it rejects all queries."""
    FAILED = auto()


@dataclass(slots=True, eq=False)
class Target:
    """An executor process to probe, and whether the gateway can reach it."""

    executor: Executor
    state: PathState = PathState.PENDING

    @property
    def is_unreachable(self) -> bool:
        return self.state in {PathState.EXPIRED, PathState.FAILED}


class PathReport(NamedTuple):
    """The results of the probes. Each field is copied to the gateway's record in the metastore."""

    probed_revision: Revision
    unreachable: tuple[WorkerId, ...]
    unreached: tuple[ExecutorId, ...]


class _Host:
    def __init__(self) -> None:
        self.targets: dict[ExecutorId, Target] = {}
        """The host's executors, least recently probed first."""
        self.due: dict[Target, None] = {}
        self.probing: set[Target] = set()
        self.failures = 0

    def sample(self, *, is_unreachable: bool, count: int = 1) -> Iterable[Target]:
        """Choose up to `count` executors to probe. The least recently probed come first.

        If `is_unreachable` is set, choose unreachable executors. Otherwise choose the others.
        """
        idle = (target for target in self.targets.values() if target not in self.probing)
        return islice((one for one in idle if one.is_unreachable == is_unreachable), count)

    def schedule(self, targets: Iterable[Target]) -> None:
        self.due.update(dict.fromkeys(targets))

    @property
    def is_unreachable(self) -> bool:
        targets = self.targets.values()
        is_reached = any(target.state is PathState.REACHED for target in targets)
        return not is_reached and any(target.is_unreachable for target in targets)


class Paths:
    """Tracks which executors a gateway can reach. Not thread-safe."""

    def __init__(self) -> None:
        self.last_change = 0
        """The greatest `ProbeReply.last_change` that any executor has reported."""
        self.clock_offsets_ms: dict[str, int] = {}
        """See `Ticket.clock_offsets_ms`. The dictionary is replaced, never mutated."""
        self.version = 0
        """A counter that increases whenever an executor's `PathState` changes."""
        self.has_settled = False
        """Whether the executors that existed at startup have been probed."""
        self._view = ClusterView(0, {})
        self._lost: dict[ExecutorId, Executor] = {}
        self._hosts: dict[WorkerId, _Host] = {}
        self._unreached: dict[ExecutorId, Target] = {}
        self._counts: Counter[PathState] = Counter()

    def follow(self, view: ClusterView, lost: Iterable[Executor] = ()) -> bool:
        """Track the READY executors of `view`, and the unregistered executors in `lost`.

        Return whether the set of executors might have changed.
        """
        before, self._lost = self._lost, {executor.executor_id: executor for executor in lost}
        changed: dict[ExecutorId, Executor | None] = dict.fromkeys(before.keys() - self._lost)
        for _, was, now in view.changes_since(self._view, Executor):
            entry = now or was
            assert entry is not None
            key, is_ready = entry.record.executor_id, entry.record.state is ExecutorState.READY
            changed[key] = entry.record if now and is_ready else self._lost.get(key)
        self._view = view
        for key, executor in changed.items():
            self._replace(key, executor)
        self.has_settled |= not self._counts[PathState.PENDING]
        return bool(changed)

    def _replace(self, key: ExecutorId, executor: Executor | None) -> None:
        host = self._hosts.setdefault(key.worker, _Host())
        old = host.targets.get(key)
        if old and executor and _process_of(old.executor) == _process_of(executor):
            return
        if executor is not None:
            # A new executor on an unreachable host counts as unreachable from the start. Otherwise,
            # each query sent to it before its first probe fails would wait for a timeout.
            new = Target(executor, PathState.FAILED if host.is_unreachable else PathState.PENDING)
            host.targets[key] = self._unreached[key] = new
            host.due = {new: None, **host.due}
            self._counts[new.state] += 1
            self.version += new.is_unreachable
        elif old is not None:
            del host.targets[key]
            self._unreached.pop(key, None)
        if old is not None:
            host.due.pop(old, None)
            self._counts[old.state] -= 1
            self.version += old.state is not PathState.REACHED
        if not host.targets:
            del self._hosts[key.worker]
            self._set_clock(key.worker, 0)

    def _set_clock(self, worker: WorkerId, offset_ms: int) -> None:
        if offset_ms != self.clock_offsets_ms.get(worker, 0):
            offsets = {**self.clock_offsets_ms, worker: offset_ms}
            self.clock_offsets_ms = {name: ms for name, ms in offsets.items() if ms}

    def schedule_samples(self) -> None:
        """On each host, schedule probes for one reachable and one unreachable executor."""
        for host in self._hosts.values():
            host.schedule(host.sample(is_unreachable=False))
            if self._unreached:  # The search would otherwise read every executor.
                host.schedule(host.sample(is_unreachable=True))

    def suspect(self, address: str) -> None:
        """Schedule a probe of the executor at `address`, because a query has failed to reach it."""
        for host in self._hosts.values():
            host.schedule(
                target
                for target in host.targets.values()
                if target.executor.address == address and not target.is_unreachable
            )

    def take_due(self) -> list[Target]:
        """Return the executors to probe now. The caller must pass each result to `record`."""
        taken = []
        for host in self._hosts.values():
            while host.due and len(host.probing) < _PROBES_PER_HOST:
                target = next(iter(host.due))
                del host.due[target]
                if target not in host.probing:
                    host.probing.add(target)
                    taken.append(target)
        return taken

    def record(self, target: Target, reply: ProbeReply | None, clock_offset_ms: int = 0) -> None:
        """Store the result of a probe. `reply` is None if the executor did not respond."""
        state = PathState.FAILED
        if reply is not None:
            self.last_change = max(self.last_change, reply.last_change)
            state = PathState.EXPIRED if reply.has_expired else PathState.REACHED
        key = target.executor.executor_id
        if (host := self._hosts.get(key.worker)) is None:
            return
        host.probing.discard(target)
        if reply is not None:
            self._set_clock(key.worker, clock_offset_ms)
        if host.targets.get(key) is not target:
            return  # The executor was replaced during the probe.
        host.targets[key] = host.targets.pop(key)
        if state is PathState.REACHED:
            if target.is_unreachable:
                host.schedule(host.sample(is_unreachable=True, count=len(host.targets)))
                host.due.pop(target, None)
            host.failures = 0
        # A firewall may block only the ports of new executors. Their failures therefore imply
        # nothing about the executors that the gateway has already reached.
        elif target.state is PathState.REACHED or not self.has_settled:
            host.failures += 1
            if host.failures >= _HOST_FAILURES:
                host.due.clear()
                for other in host.targets.values():
                    self._set(other, state)
            elif host.failures == 1:
                host.schedule(host.sample(is_unreachable=False, count=_HOST_FAILURES - 1))
                host.due.pop(target, None)
        self._set(target, state)
        self.has_settled |= not self._counts[PathState.PENDING]

    def _set(self, target: Target, state: PathState) -> None:
        if state is not target.state:
            self._counts[target.state] -= 1
            self._counts[state] += 1
            target.state = state
            self.version += 1
            if state is PathState.REACHED:
                del self._unreached[target.executor.executor_id]
            else:
                self._unreached[target.executor.executor_id] = target

    @property
    def is_isolated(self) -> bool:
        """True if executors exist but none of them responds."""
        return 0 < self._counts[PathState.FAILED] == self._counts.total()

    def unreachable(self) -> frozenset[ExecutorId]:
        """Return the executors that queries should avoid."""
        return frozenset(key for key, target in self._unreached.items() if target.is_unreachable)

    def report(self) -> PathReport:
        """Return the probe results that go into the gateway's metastore record."""
        if not self.has_settled:
            return PathReport(Revision(0), (), ())
        workers = {key.worker for key in self._unreached}
        hosts = {worker for worker in workers if self._hosts[worker].is_unreachable}
        others = sorted(key for key in self._unreached if key.worker not in hosts)
        return PathReport(self._view.revision, tuple(sorted(hosts)), tuple(others))


def _process_of(executor: Executor) -> tuple[str, str]:
    return executor.address, executor.incarnation
