"""Chooses the hosts of each shard, for a new epoch or when hosts join or leave.

Shards are placed in units (see `model/serving/units.py`). A unit goes to the hosts that already
have it, for example in another dataset. Otherwise it goes to those with the least of its group.

This module never removes a shard from a live host; the `moves` package does that. A lost host's
replicas are assigned to other hosts. If no other host has room, the replicas stay assigned to the
lost host until it returns. New replicas avoid draining hosts, and zones that already have a
replica, unless no other host has room.

The functions in this module have no side effects.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, islice
from typing import Final

from accel_dask.errors import DiskFull, QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread
from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.epoch import EpochState, ShardSummary
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.moves import (
    Members,
    active_move,
    draining_hosts,
    full_hosts,
    shared_group_of,
    unit_members,
    zone_sharers,
    zones,
)
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import ReplicaState
from accel_dask.model.serving.units import TOGETHER, UnitId, shared_group, units_of
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.placement.budget import Ledger, memory_remedies, ranked

Hosts = tuple[tuple[ShardId, tuple[WorkerId, ...]], ...]
"""The hosts of each shard, as in `Placement.hosts`."""

SAMPLE_HOSTS: Final = 64
"""The number of hosts to compare at a time when searching for free memory."""
_MAX_LISTED_HOSTS: Final = 8
"""The maximum number of hosts that are listed in an error about insufficient memory."""


def place(
    view: ClusterView,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    current: Placement | None = None,
    distribution: Distribution | None = None,
) -> Hosts:
    """Choose `dataset.replicas` hosts for each of `shards`, or fewer if fewer hosts are alive.

    Pass the epoch's existing placement, if any, as `current`. Shards then stay on their live hosts.
    `distribution` is that of the shards' epoch.

    Raises:
        QuotaExceeded: If no host is alive, or the shards do not fit in the tenant's or the hosts'
            memory.
    """
    may_be_cold = dataset.cold is ColdPolicy.ALLOW
    ledger = Ledger(
        view,
        dataset.tenant,
        shards,
        wants_cold=may_be_cold,
        keeps_rollups=may_be_cold and current is None,
    )
    if not ledger.hosts:
        raise QuotaExceeded(
            f"Cannot load {dataset.dataset_id} because no host is alive. Start a worker host."
        )
    if not ledger.open_hosts:
        if full := min(full_hosts(view), default=None):
            raise DiskFull(
                f"Cannot load {dataset.dataset_id} on host {full}, because "
                f"{view.workers[full].record.storage_problem}. Free space there, or add a host."
            )
        raise QuotaExceeded(
            f"Cannot load {dataset.dataset_id} because every host is draining. Start a worker "
            "host, or run `accel-dask worker resume`."
        )
    unit_of = units_of(dataset.name, dataset.spread, distribution, shards)
    by_unit: dict[UnitId, list[ShardId]] = {}
    for shard_id, key in unit_of.items():
        by_unit.setdefault(key, []).append(shard_id)
    group = shared_group(dataset.spread, distribution)
    members = {} if group is None else unit_members(view, _placements(view, dataset.tenant, group))
    hosts = _Placer(view, ledger, dataset, current, members).place(by_unit)
    return tuple((shard.shard_id, hosts[unit_of[shard.shard_id]]) for shard in shards)


def _placements(view: ClusterView, tenant: TenantId, group: str) -> Iterable[Placement]:
    """Yield the placements in a shared group, except those of epochs that have been replaced."""
    for placement in view.records(Placement, tenant):
        epoch = view.epoch(placement.dataset_id, placement.epoch)
        is_current = epoch is not None and epoch.state is not EpochState.RETAINED
        if is_current and shared_group_of(view, placement) == group:
            yield placement


@dataclass(slots=True)
class _Unit:
    """The shards of one placement unit in the epoch that is being placed."""

    key: UnitId
    shards: Sequence[ShardId]
    whole: set[ShardId]
    """These shards, and the unit's shards in other epochs and datasets."""
    previous: tuple[WorkerId, ...]
    """The hosts, live or lost, that have all of `shards` in the epoch's existing placement."""
    hosts: list[WorkerId]
    """The live hosts that have been chosen so far."""
    surplus: WorkerId | None
    """The host of the extra replica, if the unit is being moved. It is the last choice.

    The code that runs the move adds its target to each new epoch.
    """


class _Placer:
    """Chooses hosts for the units of one epoch, and records the choices in the ledger."""

    def __init__(
        self,
        view: ClusterView,
        ledger: Ledger,
        dataset: Dataset,
        current: Placement | None,
        members: dict[UnitId, Members],
    ) -> None:
        self._view, self._ledger, self._dataset = view, ledger, dataset
        self._current, self._members = current, members
        self._move = active_move(view, dataset.tenant)
        self._open = frozenset(ledger.open_hosts)
        self._wanted = min(dataset.wanted_replicas, len(self._open))
        self._used = Counter[WorkerId]()
        """The size in bytes of the group's units on each host."""
        for hosts in members.values():
            self._used.update({w: ledger.bytes_of(_shards_in(hosts, w)) for w in hosts})

    def place(self, by_unit: dict[UnitId, list[ShardId]]) -> dict[UnitId, tuple[WorkerId, ...]]:
        """Return the hosts of each unit. The largest units are placed first."""
        units = [self._unit(key, shards) for key, shards in by_unit.items()]
        units.sort(key=lambda unit: (-self._ledger.bytes_of(unit.whole), unit.key))
        for unit in units:
            if unit.key in self._members:
                self._join_members(unit)
            else:
                unit.hosts = unit.hosts or self._hosts_with_files(unit)[: self._wanted]
                self._used.update(dict.fromkeys(unit.hosts, self._ledger.bytes_of(unit.shards)))
        for unit in units:
            if self._current is not None and len(unit.hosts) < self._wanted:
                self._add_returning_hosts(unit)
            if len(unit.hosts) < self._wanted:
                self._add_hosts(unit)
        # Keep lost hosts in the placement, except for an EVERYWHERE dataset. The shards of an
        # EVERYWHERE dataset are placed on a returning host anyway.
        at_most = 0 if self._dataset.spread is Spread.EVERYWHERE else self._dataset.replicas
        return {unit.key: _with_absent(unit.hosts, unit.previous, at_most) for unit in units}

    def _unit(self, key: UnitId, shards: Sequence[ShardId]) -> _Unit:
        before = [self._current.workers_of(s) for s in shards] if self._current else [()]
        previous = tuple(w for w in before[0] if all(w in hosts for hosts in before))
        members, move, live = self._members.get(key, {}), self._move, self._view.workers
        target = move.target_of(key, self._dataset.name) if move and move.source in live else None
        return _Unit(
            key=key,
            shards=shards,
            whole=set(shards).union(*(_shards_in(members, worker) for worker in members)),
            previous=previous,
            hosts=[worker for worker in previous if worker in live],
            surplus=move.surplus(target) if move else None,
        )

    def _hosts_with_files(self, unit: _Unit) -> list[WorkerId]:
        """Return the hosts that already store the unit's shards for this tenant, best first."""
        ready = {replica.worker for replica in self._view.ready_replicas(unit.shards[0])}
        stored = self._ledger.of_tenant.items()
        hosts = [w for w, shards in stored if shards.issuperset(unit.shards) and w in self._open]
        return sorted(hosts, key=lambda w: (w == unit.surplus, w not in ready, self._used[w], w))

    def _join_members(self, unit: _Unit) -> None:
        """Add the hosts that have the most of the unit's datasets, as far as they have room.

        Raises:
            QuotaExceeded: If the dataset would be separated from the unit's other datasets. The
                repair of a bucket accepts that, so that its rows become available again.
        """
        ledger, members, name = self._ledger, self._members[unit.key], self._dataset.name

        def rank(w: WorkerId) -> tuple[int, int, bool, int, int, WorkerId]:
            size = ledger.bytes_of(_shards_in(members, w))
            is_short = bool(ledger.shortage(w, unit.whole))
            return -len(members[w]), -size, is_short, self._used[w], -ledger.spare_bytes(w), w

        may_diverge = self._current is not None and unit.key != TOGETHER
        others = self._open.intersection(members) - {unit.surplus, *unit.hosts}
        obstacle, remedies, at_least = "", tuple[str, ...](), 0
        for worker in sorted(others, key=rank) if len(unit.hosts) < self._wanted else ():
            here = members[worker]
            if len(unit.hosts) == self._wanted or (len(here) < at_least and name not in here):
                continue
            shortage, advice = ledger.shortage_and_remedies(worker, unit.shards)
            if not shortage:
                self._assign(unit, worker, set(unit.shards) - _shards_in(members, worker))
            elif not obstacle and not may_diverge and here.keys() - {name}:
                obstacle, remedies, at_least = shortage, advice, len(here)
        if obstacle and len(unit.hosts) < self._wanted:
            sharers = "" if unit.key == TOGETHER else f" that have bucket {unit.key.part}"
            raise _no_room(
                self._dataset,
                f"{obstacle}; this dataset must share that host with the tenant's other "
                f"datasets{sharers}",
                remedies,
            )

    def _add_returning_hosts(self, unit: _Unit) -> None:
        """Add the hosts that still have a file of the unit, although it was assigned elsewhere."""
        replicas = self._view.replicas_of(unit.shards[0])
        for worker in (r.worker for r in replicas if r.state is ReplicaState.READY):
            if (
                len(unit.hosts) < self._wanted
                and worker in self._open
                and worker not in unit.hosts
                and not self._ledger.shortage(worker, unit.shards)
                and not any(self._drawbacks(unit, worker))
            ):
                self._assign(unit, worker, unit.whole)

    def _add_hosts(self, unit: _Unit) -> None:
        """Add the hosts that have the least of the group, until the unit has enough replicas."""
        heap, popped, later = self._heap, list[WorkerId](), list[WorkerId]()
        while len(unit.hosts) < self._wanted:
            if heap:
                while heap[0][2] == -math.inf:
                    heapq.heapreplace(heap, self._rank(heap[0][-1]))
                popped.append(worker := heapq.heappop(heap)[-1])
                if worker in unit.hosts or self._ledger.shortage(worker, unit.shards):
                    continue
                if any(self._drawbacks(unit, worker)):
                    later.append(worker)
                    continue
            elif later:
                later.remove(worker := min(later, key=lambda w: self._drawbacks(unit, w)))
                if self._ledger.shortage(worker, unit.shards):
                    continue
            else:
                raise _no_room(self._dataset, *_shortages(self._ledger, unit.shards, unit.hosts))
            self._assign(unit, worker, unit.whole)  # The unit's other datasets will follow.
        for worker in popped:
            heapq.heappush(heap, self._rank(worker))

    def _assign(self, unit: _Unit, worker: WorkerId, counted_shards: Collection[ShardId]) -> None:
        self._ledger.add(worker, unit.shards)
        self._used[worker] += self._ledger.bytes_of(counted_shards)
        unit.hosts.append(worker)

    @cached_property
    def _sample_of(self) -> dict[WorkerId, int]:
        return {w: number for number, sample in enumerate(_samples(self._ledger)) for w in sample}

    @cached_property
    def _heap(self) -> list[tuple[int, int, float, WorkerId]]:
        # Delay reading a host's free memory until the search reaches the host's sample.
        return sorted(
            (self._used[w], number, -math.inf, w) for w, number in self._sample_of.items()
        )

    def _rank(self, w: WorkerId) -> tuple[int, int, float, WorkerId]:
        return self._used[w], self._sample_of[w], -self._ledger.spare_bytes(w), w

    def _drawbacks(self, unit: _Unit, worker: WorkerId) -> tuple[bool, bool, bool, int]:
        """Return the reasons to prefer another host, with the most important one first.

        The last element counts the unit's other replicas in the host's zone. If every zone already
        has a replica, sharing a zone is unavoidable, so the count is reported as 0.
        """
        view = self._view
        sharers = zone_sharers(view, worker, unit.hosts)
        if sharers and len(set(map(zones(view).get, unit.hosts)) - {None}) == _zone_count(view):
            sharers = 0
        is_short = len(unit.whole) > len(unit.shards) and self._ledger.shortage(worker, unit.whole)
        return worker == unit.surplus, worker in draining_hosts(view), bool(is_short), sharers


def _shards_in(members: Members, worker: WorkerId) -> set[ShardId]:
    return set(chain(*members[worker].values()))


@derived()
def _zone_count(view: ClusterView) -> int:
    return len(set(zones(view).values()))


def _samples(ledger: Ledger) -> list[list[WorkerId]]:
    """Divide the live hosts into groups, in a pseudo-random order that is specific to the tenant.

    Placement looks for the emptiest host in the first group, and uses later groups only if the
    first has no room. The result is nearly as good as comparing all hosts.
    """
    hosts = ranked(ledger.tenant, ledger.open_hosts)
    return [hosts[first : first + SAMPLE_HOSTS] for first in range(0, len(hosts), SAMPLE_HOSTS)]


def _with_absent(
    chosen: Sequence[WorkerId], named: Sequence[WorkerId], replicas: int
) -> tuple[WorkerId, ...]:
    """Return a shard's hosts: the `chosen` hosts first, and then hosts that have been lost.

    The `named` argument lists the shard's previous hosts. A previous host counts as lost if it is
    not in `chosen`. Lost hosts are kept in case they return, but they never extend the result
    beyond `replicas` hosts.
    """
    absent = [worker for worker in named if worker not in chosen]
    return (*chosen, *absent[: max(0, replicas - len(chosen))])


def _shortages(
    ledger: Ledger, shards: Iterable[ShardId], taken: Sequence[WorkerId]
) -> tuple[str, Iterable[str]]:
    """Return why `shards` fit on none of the other hosts, and the changes that would make room."""
    shard_ids = tuple(shards)
    hosts = (w for w in ledger.open_hosts if w not in taken)
    found = (ledger.shortage_and_remedies(w, shard_ids) for w in hosts)
    first = list(islice((one for one in found if one[0]), _MAX_LISTED_HOSTS + 1))
    reasons = [reason for reason, _ in first]
    if len(first) > _MAX_LISTED_HOSTS:
        reasons[-1] = "the other hosts have no room either"
    return "; ".join(reasons), dict.fromkeys(chain(*(remedies for _, remedies in first)))


def _no_room(dataset: Dataset, shortages: str, remedies: Iterable[str]) -> QuotaExceeded:
    advice = ", ".join(remedies) or "add a host"
    return QuotaExceeded(
        f"There is no room for {_count(dataset)} of every shard of {dataset.dataset_id}: "
        f"{shortages}. {advice[0].upper()}{advice[1:]}, {memory_remedies(dataset)}"
    )


def _count(dataset: Dataset) -> str:
    if dataset.spread is Spread.EVERYWHERE:
        return "a replica on every host"
    return counted(dataset.replicas, "replica")
