"""Finds the rollups that would have made this gateway's queries faster.

The master uses the reports to choose automatic rollups. Finished queries are added to a queue. The
registration thread analyzes a sample of the queue, and extrapolates the counts. The analysis uses
far less CPU time than the queries do.
"""

from __future__ import annotations

import logging
import random
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter, itemgetter
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary, ref

from accel_dask.errors import AccelError, CommitConflict, StoreError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.rollup_workload import (
    AUTOMATIC_PREFIX,
    MIN_ROWS,
    RequirementCount,
    RollupRequirement,
    WorkloadReport,
    fitting_count,
)
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.conditions import storable_parameters
from accel_dask.query_planner.rollup.suggestions import TableRequirement, bound_requirements
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import Memo
from accel_dask.sql.log_privacy import without_text
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

log = logging.getLogger(__name__)

_MAX_SQL_LENGTH: Final = 16 * 1024
"""The longest compiled statement to analyze in one step. Its IN lists count as one value."""

CPU_SHARE: Final = 0.04
"""The analysis uses at most this fraction of one core, for all tenants together."""
IDLE_SHARE: Final = 0.002
"""The fraction of one core that the analysis can use even if the queries are cheap."""
QUERY_SHARE: Final = 0.005
"""Each query adds this fraction of its own CPU time to the budget for the analysis."""
PROMISING_SHARE: Final = 0.08
"""The fraction that is used instead of `QUERY_SHARE` if a query is worth more analysis.

This is the case if the query reads no rollup, although other queries of its tenant do.
"""
BURST_SECONDS: Final = 0.2
"""The analysis can save up at most this much unused CPU time."""
_SLICE_SECONDS: Final = 0.1
"""The CPU time limit for one round of analysis. A longer round would delay the gateway's next
registration.
"""
MAX_REPORTED: Final = 512
"""The maximum number of entries in one round of reports; see `RollupRequirement.entries`."""
_MAX_QUEUED: Final = 64
_STALE_SECONDS: Final = 600.0
"""A report is discarded if the master has not collected it within this time."""
_MAX_COMBINATIONS: Final = 32
"""The number of combinations of filters for which a statement's requirements are kept."""
RECURRING_ROUNDS: Final = 3
"""A condition can become a dimension once its constant has occurred in this many rounds.

The value of a slider or a search field is the same for all tiles of a page, but rarely recurs.
"""
_MAX_CONSTANTS: Final = 1024
_EPOCH: Final = attrgetter("epoch")

_Filtered = frozenset[tuple[int, str]]
_Epochs = tuple[int, ...]
_Requirements = tuple[TableRequirement, ...]


class _Variant(NamedTuple):
    """What the requirements of a run depend on, apart from its compiled statement."""

    filtered: _Filtered
    constants: tuple[tuple[int, str], ...]
    """The number and the value of each parameter that has a recurring constant."""


class _Analysis(NamedTuple):
    parameters: Mapping[int, str]
    """See `storable_parameters`."""
    requirements: Memo[_Variant, tuple[_Epochs, _Requirements]]
    """They hold only for their epochs, whose statistics determine the bounds of bitmaps."""


class _Run(NamedTuple):
    statement: ref[Names]
    filtered: _Filtered
    epochs: _Epochs
    values: Sequence[str]
    cpu_ms: float
    rollups: tuple[tuple[DatasetId, str], ...]
    """The rollups that the query read, as pairs of a dataset and its rollup names."""


@dataclass(slots=True)
class _Queue:
    """A sample of recent queries of one kind, and the total number of such queries."""

    runs: deque[_Run] = field(default_factory=lambda: deque(maxlen=_MAX_QUEUED))
    count: int = 0
    unpaid_ms: float = 0.0
    """The CPU time of the queries that have finished since the analysis budget was last updated."""

    def take(self) -> tuple[list[_Run], float]:
        """Empty the queue. Return the sampled queries, and how many queries each represents."""
        runs = [self.runs.popleft() for _ in range(len(self.runs))]
        count, self.count = self.count, 0
        return runs, max(1.0, count / max(1, len(runs)))


@dataclass(slots=True)
class _TenantQueries:
    scans: _Queue = field(default_factory=_Queue)
    """The queries that read no rollup. They have a separate queue, so that frequent rollup queries
    cannot push them out of the sample.
    """
    others: _Queue = field(default_factory=_Queue)
    analyzed: WeakKeyDictionary[Names, _Analysis] = field(default_factory=WeakKeyDictionary)
    """The requirements of each statement, for as long as its compilation is cached."""
    rounds: int = 0
    occurrences: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By the hash of a column and a constant, the number of rounds with it and the latest one."""

    def is_recurring(self, column: str, constant: str) -> bool:
        """Count a condition in the current round, and return whether its constant recurs."""
        key = hash((column, constant))
        count, latest = self.occurrences.pop(key, (0, 0))
        count += latest != self.rounds
        self.occurrences[key] = count, self.rounds
        if len(self.occurrences) > _MAX_CONSTANTS:
            del self.occurrences[next(iter(self.occurrences))]
        return count >= RECURRING_ROUNDS

    def variant(self, statement: Names, run: _Run) -> _Variant:
        """Count the constants of `run`. A statement that was never analyzed has none."""
        known = self.analyzed.get(statement)
        columns = known.parameters.items() if known else ()
        recurring = [
            (n, run.values[n]) for n, one in columns if self.is_recurring(one, run.values[n])
        ]
        return _Variant(run.filtered, tuple(recurring))

    def take_earned_seconds(self) -> float:
        """Return the CPU seconds added to the analysis budget since the last call."""
        share = PROMISING_SHARE if self.others.unpaid_ms else QUERY_SHARE
        earned_ms = share * self.scans.unpaid_ms + QUERY_SHARE * self.others.unpaid_ms
        self.scans.unpaid_ms = self.others.unpaid_ms = 0.0
        return earned_ms / 1000


@dataclass(slots=True)
class _Sample:
    """The sampled statements of one queue that have no current analysis."""

    weight: float
    """Each query in the sample represents this many executed queries."""
    waiting: list[tuple[tuple[Names, _Variant], list[_Run], bool]] = field(default_factory=list)
    """Each group of runs, and whether it is new, as opposed to analyzed for other epochs."""
    analyzed: list[tuple[_Requirements, list[_Run], bool]] = field(default_factory=list)


class WorkloadSampler:
    """Counts how often each rollup would have helped this gateway's queries.

    Any thread may call `ran`. Only one thread may call `report`.
    """

    def __init__(
        self, tenants: TenantStates | None = None, cpu_time: Callable[[], float] = time.thread_time
    ) -> None:
        self._tenants = TenantLocal(tenants, lambda _: _TenantQueries())
        self._cpu_time = cpu_time
        self._credit = BURST_SECONDS
        self._credited_at = self._counted_at = 0.0
        self._counts: dict[tuple[DatasetId, RollupRequirement], RequirementCount] = {}
        self._read: dict[DatasetId, set[str]] = {}

    def ran(self, plan: QueryPlan, cpu_ms: float) -> None:
        """Record a query that executors have run to completion."""
        rollups = tuple((used.dataset_id, used.rollup) for used in plan.datasets if used.rollup)
        is_large = bool(rollups) or (plan.verdict.scan_rows or 0) >= MIN_ROWS
        if is_large and plan.statement and len(plan.statement.parsed.text) <= _MAX_SQL_LENGTH:
            queries = self._tenants[plan.tenant]
            queue = queries.others if rollups else queries.scans
            epochs = tuple(map(_EPOCH, plan.datasets))
            queue.runs.append(
                _Run(ref(plan.statement), plan.filtered, epochs, plan.values, cpu_ms, rollups)
            )
            queue.count += 1
            queue.unpaid_ms += cpu_ms

    def report(
        self,
        now: float,
        routing: Callable[[], RoutingTable],
        send: Callable[[list[WorkloadReport]], None],
    ) -> None:
        """Analyze the recorded queries, and pass any needed rollups to `send`.

        `now` is the monotonic time in seconds. No queries are analyzed until the master has
        accepted the previous reports.
        """
        if not (self._counts or self._read) or now - self._counted_at > _STALE_SECONDS:
            self._counts, self._read, self._counted_at = {}, {}, now
            self._analyze(now, routing)
        if not (self._counts or self._read):
            return
        try:
            send(self._reports())
        except CommitConflict:
            return
        # Do not resend the reports. They may have been stored, and must not count twice.
        except StoreError as error:
            log.warning("Dropped a report on the rollups that queries need: %s", error)
        self._counts, self._read = {}, {}

    def _analyze(self, now: float, routing: Callable[[], RoutingTable]) -> None:
        """Find the rollups that queued queries need. Alternate between the tenants."""
        elapsed = now - self._credited_at
        earned = sum(queries.take_earned_seconds() for _, queries in self._tenants.items())
        earned = min(elapsed * CPU_SHARE, elapsed * IDLE_SHARE + earned)
        self._credit = min(BURST_SECONDS, self._credit + earned)
        self._credited_at, started = now, self._cpu_time()
        until = started + min(self._credit, _SLICE_SECONDS)
        samples: list[_Sample] = []
        steps = deque(
            self._steps(tenant, queries, routing(), samples)
            for tenant, queries in self._tenants.items()
            if queries.scans.runs or queries.others.runs
        )
        random.shuffle(steps)
        while steps and self._cpu_time() < until:
            if next(steps[0], False):
                steps.rotate(-1)
            else:
                steps.popleft()
        for sample in samples:
            self._extrapolate(sample)
        self._credit -= self._cpu_time() - started

    def _steps(
        self,
        tenant: TenantId,
        queries: _TenantQueries,
        routing: RoutingTable,
        samples: list[_Sample],
    ) -> Iterator[bool]:
        """Find the rollups that one tenant's queries need. Yield True after each expensive step.

        A query with a cached analysis is counted immediately. The other queries are added to
        `samples`.
        """
        queries.rounds += 1
        own = [self._sample(queue, queries) for queue in (queries.scans, queries.others)]
        samples += own
        yield True
        while unfinished := [sample for sample in own if sample.waiting]:
            for sample in unfinished:
                key, group, is_new = sample.waiting.pop()
                found = _reportable(*key, group[-1].epochs, tenant, routing, queries.analyzed)
                sample.analyzed.append((found, group, is_new))
                yield True

    def _sample(self, queue: _Queue, queries: _TenantQueries) -> _Sample:
        """Empty `queue`. Count the queries that have a cached analysis, and return the others."""
        runs, weight = queue.take()
        groups: dict[tuple[Names, _Variant], list[_Run]] = {}
        for run in runs:
            if (statement := run.statement()) is not None:
                groups.setdefault((statement, queries.variant(statement, run)), []).append(run)
            for dataset, names in run.rollups:
                if read := [n for n in names.split(", ") if n.startswith(AUTOMATIC_PREFIX)]:
                    self._read.setdefault(dataset, set()).update(read)
        sample = _Sample(weight)
        for (statement, variant), group in groups.items():
            known = queries.analyzed.get(statement)
            epochs, requirements = (known and known.requirements.get(variant)) or (None, ())
            if epochs != group[-1].epochs:
                sample.waiting.append(((statement, variant), group, epochs is None))
            else:
                self._count(requirements, group, weight)
        # Each group's chance to be analyzed next is proportional to its CPU time.
        sample.waiting.sort(key=lambda one: -random.expovariate(_cpu_ms(one[1])))
        return sample

    def _extrapolate(self, sample: _Sample) -> None:
        """Count the analyzed queries, and scale up their counts to cover the skipped queries."""
        left_out_ms = sum(_cpu_ms(group) for _, group, _ in sample.waiting)
        for requirements, group, is_new in sample.analyzed:
            factor = 1 + left_out_ms / len(sample.analyzed) / _cpu_ms(group)
            self._count(requirements, group, sample.weight * factor, firsts=factor * is_new)

    def _count(
        self,
        requirements: _Requirements,
        runs: list[_Run],
        weight: float,
        firsts: float = 0.0,
    ) -> None:
        for dataset, requirement, share in requirements:
            scans = [run.cpu_ms for run in runs if all(dataset != one for one, _ in run.rollups)]
            known = self._counts.get((dataset, requirement)) or RequirementCount(
                requirement, 0.0, 0.0, 0.0
            )
            self._counts[dataset, requirement] = RequirementCount(
                requirement,
                known.queries + len(runs),
                known.scans + len(scans),
                known.scan_cpu_ms + share * sum(scans),
                known.assumed + (weight - 1) * len(runs),
                known.firsts + firsts,
            )

    def _reports(self) -> list[WorkloadReport]:
        """Report the costliest requirement of each dataset, then the second, while they fit."""
        ranks, ranked = Counter[DatasetId](), []
        for (dataset, _), count in sorted(
            self._counts.items(), key=lambda one: (-one[1].scan_cpu_ms, -one[1].queries)
        ):
            ranks[dataset] += 1
            ranked.append((ranks[dataset], dataset, count))
        ranked.sort(key=itemgetter(0))
        fitting = fitting_count((count.requirement for *_, count in ranked), MAX_REPORTED)
        counts: dict[DatasetId, list[RequirementCount]] = {dataset: [] for dataset in self._read}
        for _, dataset, count in ranked[:fitting]:
            counts.setdefault(dataset, []).append(count)
        return [
            WorkloadReport(
                dataset_id=dataset,
                counts=tuple(own),
                read=frozenset(self._read.get(dataset, ())),
            )
            for dataset, own in list(counts.items())[:MAX_REPORTED]
        ]


def _cpu_ms(runs: list[_Run]) -> float:
    """Return the total CPU time of `runs`, counting at least 1 ms for each of them."""
    return sum(max(1.0, run.cpu_ms) for run in runs)


def _reportable(
    names: Names,
    variant: _Variant,
    epochs: _Epochs,
    tenant: TenantId,
    routing: RoutingTable,
    analyzed: MutableMapping[Names, _Analysis],
) -> _Requirements:
    """Return the requirements to report. Add them to `analyzed` if the statement fits `routing`."""
    parameters: dict[int, str] = {}
    requirements: _Requirements = ()
    try:
        routes = resolve(names.parsed, tenant, routing)
        if [one.columns for one in routes] != [one.route.columns for one in names.scans.values()]:
            return ()
        parameters = storable_parameters(names, routes)
        found = bound_requirements(names, routes, variant.filtered, None, dict(variant.constants))
        requirements = tuple(one for one in found if _fits(one, routing))
    except AccelError:  # A dataset has been dropped.
        return ()
    except Exception as error:  # A bug in the analysis must not affect the gateway's registration.
        log.exception("Cannot analyze a query for rollups.", exc_info=without_text(error))
    known = analyzed.setdefault(names, _Analysis(parameters, Memo(_MAX_COMBINATIONS)))
    known.requirements.put(variant, (epochs, requirements))
    return requirements


def _fits(found: TableRequirement, routing: RoutingTable) -> bool:
    """Return whether the dataset is large enough for a rollup, and the requirement is short."""
    rows = sum(shard.rows or 0 for shard in routing.datasets[found.dataset].shards)
    return rows >= MIN_ROWS and not found.requirement.is_too_long
