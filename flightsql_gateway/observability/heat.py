"""Counts how often queries read each shard.

The master uses the counts to decide which shards to keep in memory.

A query only appends its reads to a queue. The registration thread counts and reports them.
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

MAX_REPORTED: Final = 20_000
"""The maximum number of shards in one round of reports.

If a dataset's shards would exceed this limit, that dataset is reported first in the next round.
"""
_MAX_QUEUED: Final = 20_000
_STALE_SECONDS: Final = 600.0
"""The age at which unreported read counts are discarded.

If old counts were reported late, the master would mistake them for a sudden burst of reads.
"""

_Run = tuple[QueryPlan, ExecutorRoute, Measured]


@dataclass(slots=True)
class _Counted:
    since: float
    reads: Counter[ShardId] = field(default_factory=Counter)
    hot_ms: float = 0.0
    hot_bytes: float = 0.0
    cold_ms: float = 0.0
    cold_bytes: float = 0.0


class HeatCounter:
    """The shard read counts of one gateway.

    Any thread may call `ran` and `refused`. Only one thread may call `report`.
    """

    def __init__(self) -> None:
        self._queue: deque[tuple[Sequence[ShardReads], _Run | None, int]] = deque(
            maxlen=_MAX_QUEUED
        )
        self._counted: dict[DatasetId, _Counted] = {}

    def ran(
        self, plan: QueryPlan, executor: ExecutorRoute | None, measured: Measured | None
    ) -> None:
        """Record a finished query. `measured` is None if the query's result was incomplete."""
        reads = [used.reads for used in plan.datasets if used.reads is not None]
        if reads:
            run = (plan, executor, measured) if executor and measured else None
            self._queue.append((reads, run, 1))

    def read(self, reads: Sequence[ShardReads], times: int) -> None:
        """Record `times` cache hits. Each hit counts as one read of the shards in `reads`.

        A cache hit reads no shards. If hits were not counted, the shards behind the most popular
        results would look unused and be evicted.
        """
        if reads:
            self._queue.append((reads, None, times))

    def refused(self, reads: Sequence[ShardReads]) -> None:
        """Record the shards that a rejected query would have read.

        Call this when a query is rejected for reading too much cold data. Shards are loaded into
        memory according to how often they are read. If rejected queries were not counted, their
        shards would never be loaded.
        """
        self._queue.append((reads, None, 1))

    def report(self, now: float, send: Callable[[list[HeatReport]], None]) -> None:
        """Pass the accumulated read counts to `send`. If there are none, do nothing.

        `now` is the monotonic time in seconds.
        """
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
        except StoreError as error:  # The reports may have arrived and must not count twice.
            log.warning("Dropped a heat report: %s", error)
        for report in reports:
            del self._counted[report.dataset_id]

    def _count(self, now: float) -> None:
        repeated: Counter[ShardReads] = Counter()
        for _ in range(len(self._queue)):
            all_reads, run, times = self._queue.popleft()
            rates = _ms_per_byte(all_reads, *run) if run else None
            for reads in all_reads:
                repeated[reads] += times
                counted = self._counted.get(reads.dataset_id)
                if counted is None:
                    counted = self._counted[reads.dataset_id] = _Counted(now)
                if rates is not None:
                    hot_bytes = reads.source_bytes - reads.cold_bytes
                    counted.hot_ms += rates[0] * hot_bytes
                    counted.hot_bytes += hot_bytes
                    counted.cold_ms += rates[1] * reads.cold_bytes
                    counted.cold_bytes += reads.cold_bytes
        for reads, times in repeated.items():
            self._counted[reads.dataset_id].reads.update(dict.fromkeys(reads.shards, times))

    def _reports(self) -> list[HeatReport]:
        reports, room = [], MAX_REPORTED
        for dataset, counted in self._counted.items():
            reads = dict(counted.reads.most_common(MAX_REPORTED))
            room -= len(reads)
            if room < 0:
                break
            hot = Scanned(counted.hot_ms, counted.hot_bytes)
            cold = Scanned(counted.cold_ms, counted.cold_bytes)
            reports.append(HeatReport(dataset_id=dataset, reads=reads, hot=hot, cold=cold))
        return reports


def _ms_per_byte(
    all_reads: Sequence[ShardReads], plan: QueryPlan, executor: ExecutorRoute, measured: Measured
) -> tuple[float, float] | None:
    """Return the query's time per byte as a pair: for data in memory, and for cold data.

    Both values are in milliseconds per byte of source files. Each executor contributes its elapsed
    time or its CPU time, whichever is greater.

    Return None if the query did not run as planned. This happens if shards were unexpectedly read
    from the source. It also happens if the query reached its LIMIT and canceled its remaining
    parts.
    """
    own_ms = max(measured.engine_ms, measured.cpu_ms)
    hot_ms, cold_ms = (0.0, own_ms) if executor.is_cold else (own_ms, 0.0)
    if inputs := plan.fragments[0].inputs:
        parts = [part for source in inputs for part in source.parts]
        if len(measured.parts) < len(parts) and any(one.enough_rows is not None for one in inputs):
            return None
        cold = {peer.address for part in parts for peer in part.candidates if peer.is_cold}
        cold_ms += sum(max(one.ms, one.cpu_ms) for one in measured.parts if one.address in cold)
        hot_ms += sum(max(one.ms, one.cpu_ms) for one in measured.parts if one.address not in cold)
    cold_bytes = sum(reads.cold_bytes for reads in all_reads)
    if cold_ms and not cold_bytes:
        return None
    all_bytes = max(plan.verdict.scan_bytes, sum(reads.source_bytes for reads in all_reads))
    return hot_ms / max(1, all_bytes - cold_bytes), cold_ms / max(1, cold_bytes)
