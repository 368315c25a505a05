"""Counts which shards queries read, for the master, which gives memory to those that earn it.

A query only appends to a queue. Counting and reporting happen on the registration's thread.
"""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import CommitConflict, StoreError
from accel_dask.model.heat import HeatReport, Scanned, ShardReads
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import QueryPlan

log = logging.getLogger(__name__)

MOST_REPORTED: Final = 20_000
"""Shards in the reports of one turn; other datasets come first in the next one."""
_MOST_QUEUED: Final = 20_000
_STALE_SECONDS: Final = 600.0
"""Reads that no master has taken for so long are dropped: they would look like a burst."""

_Run = tuple[QueryPlan, ExecutorRoute, Measured]


@dataclass(slots=True)
class _Counted:
    since: float
    reads: Counter[ShardId] = field(default_factory=Counter)
    hot: Scanned = field(default_factory=Scanned)
    cold: Scanned = field(default_factory=Scanned)


class HeatCounter:
    """`ran` and `refused` are for any thread, `report` is for one."""

    def __init__(self) -> None:
        self._queue: deque[tuple[Sequence[ShardReads], _Run | None]] = deque(maxlen=_MOST_QUEUED)
        self._counted: dict[DatasetId, _Counted] = {}

    def ran(
        self, plan: QueryPlan, executor: ExecutorRoute | None, measured: Measured | None
    ) -> None:
        """A query has ended; without `measured`, before its answer was complete."""
        reads = [used.reads for used in plan.datasets if used.reads is not None]
        if reads:
            run = (plan, executor, measured) if executor and measured else None
            self._queue.append((reads, run))

    def refused(self, reads: Sequence[ShardReads]) -> None:
        """A query was refused because too much of it is cold. It counts, or would stay so."""
        self._queue.append((reads, None))

    def report(self, now: float, send: Callable[[list[HeatReport]], None]) -> None:
        """Have `send` deliver what was read, if anything. `now` is in seconds of a steady clock."""
        self._counted = {
            dataset: counted
            for dataset, counted in self._counted.items()
            if now - counted.since < _STALE_SECONDS
        }
        self._count(now)
        reports = self._reports()
        if not reports:
            return
        try:
            send(reports)
        except CommitConflict:
            return
        except StoreError as error:  # they may have arrived, and must not count twice
            log.warning("a heat report is lost: %s", error)
        for report in reports:
            del self._counted[report.dataset_id]

    def _count(self, now: float) -> None:
        repeated: Counter[ShardReads] = Counter()
        for _ in range(len(self._queue)):
            all_reads, run = self._queue.popleft()
            rates = _ms_per_byte(all_reads, *run) if run else None
            repeated.update(all_reads)
            for reads in all_reads:
                counted = self._counted.get(reads.dataset_id)
                if counted is None:
                    counted = self._counted[reads.dataset_id] = _Counted(now)
                if rates is not None:
                    hot_bytes = reads.source_bytes - reads.cold_bytes
                    counted.hot += Scanned(rates[0] * hot_bytes, hot_bytes)
                    counted.cold += Scanned(rates[1] * reads.cold_bytes, reads.cold_bytes)
        for reads, times in repeated.items():
            self._counted[reads.dataset_id].reads.update(dict.fromkeys(reads.shards, times))

    def _reports(self) -> list[HeatReport]:
        reports, room = [], MOST_REPORTED
        for dataset, counted in self._counted.items():
            reads = dict(counted.reads.most_common(MOST_REPORTED))
            room -= len(reads)
            if room < 0:
                break
            reports.append(
                HeatReport(dataset_id=dataset, reads=reads, hot=counted.hot, cold=counted.cold)
            )
        return reports


def _ms_per_byte(
    all_reads: Sequence[ShardReads], plan: QueryPlan, executor: ExecutorRoute, measured: Measured
) -> tuple[float, float] | None:
    """What a source byte took from memory, and cold: the time or the CPU time, whichever is more.
    None: a cold executor stood in, so the plan does not say what was read where, or parts were
    cancelled because a LIMIT was satisfied."""
    inputs = plan.fragments[0].inputs
    parts = [part for source in inputs for part in source.parts]
    if len(measured.parts) < len(parts) and any(one.enough_rows is not None for one in inputs):
        return None
    cold = {peer.address for part in parts for peer in part.candidates if peer.is_cold}
    took = [(executor.is_cold, max(measured.engine_ms, measured.cpu_ms))]
    took += [(part.address in cold, max(part.ms, part.cpu_ms)) for part in measured.parts]
    cold_ms = sum(ms for is_cold, ms in took if is_cold)
    hot_ms = sum(ms for is_cold, ms in took if not is_cold)
    cold_bytes = sum(reads.cold_bytes for reads in all_reads)
    if cold_ms and not cold_bytes:
        return None
    all_bytes = max(plan.verdict.scan_bytes, sum(reads.source_bytes for reads in all_reads))
    return hot_ms / max(1, all_bytes - cold_bytes), cold_ms / max(1, cold_bytes)
