"""Chooses the hosts of a rollup's files, and records the outcome of building them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import zip_longest
from typing import Final

from accel_dask.errors import NO_ROOM_CODES
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.dimension_tables import hosts_with
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.moves import draining_hosts
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, replica_path
from accel_dask.model.serving.rollups import (
    MissingCause,
    RollupFailure,
    RollupFile,
    StoredRollup,
    is_given_up,
    rollup_shard_id,
)
from accel_dask.scheduler_plugin.placement.budget import Ledger, ranked
from accel_dask.scheduler_plugin.round import Round, is_intact

_FIRST_RETRY_SECONDS: Final = 10.0
_LAST_RETRY_SECONDS: Final = 3600.0
_MAX_FAILED_FILES: Final = 3
"""After this many files of a rollup have failed, the remaining files are not attempted."""
_SAMPLE_ROWS: Final = 100_000
"""The number of dataset rows that a partly built rollup must cover before its size is judged.

Until then, the rollup is not rejected as too large.
"""
_REASON_CHARACTERS: Final = 600
_NO_HOST: Final = "no host has memory for an executor that could read it; add a host or memory"

_NOT_TOGETHER: Final = (
    "no host of a shard has all rows of {} in memory; set spread=everywhere and cold=refuse "
    "for them, and do not distribute them by a key"
)


def retry_seconds(failure: RollupFailure) -> float:
    """Return the delay between a failure and the next attempt to build the missing files."""
    if failure.cause is MissingCause.NOT_SMALLER:
        return _LAST_RETRY_SECONDS
    return min(_LAST_RETRY_SECONDS, _FIRST_RETRY_SECONDS * 2.0 ** min(failure.count - 1, 16))


@dataclass(frozen=True)
class RollupFiles:
    """Decides how to update the rollups of one epoch. Each method returns an updated rollup."""

    round: Round
    epoch: Epoch
    placement: Placement

    def placed(self, stored: StoredRollup) -> StoredRollup:
        """Assign each of the rollup's files to hosts, and mark the files that cannot be built."""
        if stored.cause is not None and not stored.files:
            return stored
        known = {file.base: file for file in stored.files}
        files = []
        for shard in self.epoch.shards:
            file = known.get(shard.shard_id) or RollupFile(shard.shard_id)
            if not file.is_failed:
                shard_id = rollup_shard_id(file.base, stored.key)
                file = self._with_hosts(shard_id, file)
                joinable = self._joinable(stored, file)
                found = self._failure(shard_id, joinable)
                if file.hosts and not joinable.hosts:
                    tables = ", ".join(table.name for table in stored.rollup.tables)
                    found = MissingCause.FAILED, _NOT_TOGETHER.format(tables)
                file = joinable
                if found:
                    stored = self._failed(stored, *found)
                    file = RollupFile(file.base, is_failed=True)
            files.append(file)
        if stored.failure and stored.cause and not any(file.is_failed for file in files):
            # The shards whose files had failed are not part of this epoch.
            stored = replace(stored, failure=replace(stored.failure, is_retried=True))
        return self._without_hopeless(_with_files(stored, tuple(files)))

    def built_only(self, stored: StoredRollup) -> StoredRollup:
        """Keep only the rollup files that executors already use, and stop building the others.

        This applies to an epoch that has been replaced by a newer one.
        """
        files = []
        for shard_id, file in stored.by_id.items():
            # A rollup file that stayed on a host after its base shard had left would block a drain
            # of that host.
            hosts = self.placement.workers_of(file.base)
            ready = tuple(w for w in self._intact(shard_id, file) if w in hosts or self._stays(w))
            files.append(file._replace(hosts=ready, ready=ready))
        return _with_files(stored, tuple(files))

    def attached(self, stored: StoredRollup) -> StoredRollup:
        """Mark the rollup's finished files as ready.

        An automatic rollup is dropped instead if it is not much smaller than the dataset.
        """
        view, files = self.round.view, []
        for shard_id, file in stored.by_id.items():
            built = [r for r in view.ready_replicas(shard_id) if r.worker in file.hosts]
            if not built:
                files.append(file)
                continue
            counts = zip_longest(stored.distinct_values, built[0].distinct_values, fillvalue=0)
            if (distinct := tuple(map(max, counts))) != stored.distinct_values:
                stored = replace(stored, distinct_values=distinct)
            ready = {*file.ready, *(replica.worker for replica in built)}
            files.append(
                file._replace(
                    ready=tuple(worker for worker in file.hosts if worker in ready),
                    rows=built[0].rows,
                    file_bytes=built[0].file_bytes,
                )
            )
        stored = _with_files(stored, tuple(files))
        if stored.is_automatic and (reason := self._why_too_large(stored)):
            return self.left_out(stored, MissingCause.NOT_SMALLER, reason)
        return stored

    def left_out(self, stored: StoredRollup, cause: MissingCause, reason: str) -> StoredRollup:
        """Remove all of a rollup's files. A later attempt can rebuild them."""
        return replace(self._failed(self.retried(stored), cause, reason), files=())

    def retried(self, stored: StoredRollup) -> StoredRollup:
        """Begin another attempt to build the missing files."""
        failure = stored.failure and replace(stored.failure, is_retried=True)
        files = tuple(file._replace(is_failed=False) for file in stored.files)
        return replace(stored, failure=failure, files=files)

    def pending(self, stored: StoredRollup) -> Iterator[ShardId]:
        """Yield each base shard whose rollup file still has to be built on a live host."""
        return (base for base, is_built in self._unattached(stored) if not is_built)

    def finished(self, stored: StoredRollup) -> Iterator[ShardId]:
        """Yield each base shard whose rollup file is built but not yet marked as ready."""
        return (base for base, is_built in self._unattached(stored) if is_built)

    def _unattached(self, stored: StoredRollup) -> Iterator[tuple[ShardId, bool]]:
        view = self.round.view
        for shard_id, file in stored.by_id.items():
            for worker in file.hosts:
                if worker not in file.ready and worker in view.workers:
                    yield file.base, shard_id in view.ready_shards(worker)

    def _stays(self, worker: WorkerId) -> bool:
        return worker not in draining_hosts(self.round.view)

    def _intact(self, shard_id: ShardId, file: RollupFile) -> tuple[WorkerId, ...]:
        return tuple(w for w in file.ready if is_intact(self.round.view, w, shard_id))

    def _with_hosts(self, shard_id: ShardId, file: RollupFile) -> RollupFile:
        """Assign a rollup file to the hosts of its base shard, from which the file is computed.

        The two share their hosts because a query might need both. A cold shard has no hosts, so its
        rollup file stays where it is, unless those hosts are draining. Moving such a file would
        require another read of the source.
        """
        live, ready = self.round.view.workers, self._intact(shard_id, file)
        hosts = self.placement.workers_of(file.base)
        if not hosts:
            staying = tuple(w for w in file.hosts if w in live and self._stays(w))
            hosts = staying or self._cold_hosts or file.hosts
        if set(hosts).isdisjoint(ready):  # Keep the old replicas until a new one is ready.
            hosts += tuple(worker for worker in ready if worker in live)
        return file._replace(hosts=hosts, ready=tuple(w for w in hosts if w in ready))

    def _joinable(self, stored: StoredRollup, file: RollupFile) -> RollupFile:
        """Remove the hosts that cannot build a file, because they lack a dimension table."""
        if not stored.rollup.tables:
            return file
        names = [table.name for table in stored.rollup.tables]
        able = {*file.ready, *hosts_with(self.round.view, self.epoch.tenant, names, file.hosts)}
        return file._replace(hosts=tuple(worker for worker in file.hosts if worker in able))

    @cached_property
    def _cold_hosts(self) -> tuple[WorkerId, ...]:
        """The hosts for new rollup files of cold shards. Hosts with more hot shards come first."""
        view, tenant, placed = self.round.view, self.epoch.tenant, self.placement.by_host
        hosts = [worker for worker in placed if worker in view.workers and self._stays(worker)]
        hosts.sort(key=lambda worker: (-len(placed[worker]), worker))
        if not hosts:
            ledger = Ledger(view, tenant)
            hosts = [
                w for w in ranked(tenant, ledger.hosts) if self._stays(w) and ledger.room(w) > 0
            ]
            hosts.sort(key=lambda worker: not view.plans_on(worker, tenant))
        return tuple(hosts[: self.epoch.replicas])

    def _failure(self, shard_id: ShardId, file: RollupFile) -> tuple[MissingCause, str] | None:
        """Return why a rollup file cannot be built, or None if building it is still possible."""
        if not file.hosts and self.round.view.workers:
            return MissingCause.MEMORY, _NO_HOST
        for worker in file.hosts:
            replica = self.round.view.find(Replica, replica_path(worker, shard_id))
            if replica is not None and is_given_up(replica):
                is_full = replica.error_code in NO_ROOM_CODES
                reason = f"on host {worker}: {replica.error_code}: {replica.reason}"
                return MissingCause.MEMORY if is_full else MissingCause.FAILED, reason
        return None

    def _failed(self, stored: StoredRollup, cause: MissingCause, reason: str) -> StoredRollup:
        if stored.cause is not None:
            return stored
        last, now_ns = stored.failure, self.round.now_ns
        is_recent = last is not None and now_ns - last.at_ns < 2 * _LAST_RETRY_SECONDS * 1e9
        failure = RollupFailure(
            cause=cause,
            reason=reason[:_REASON_CHARACTERS],
            at_ns=now_ns,
            count=last.count + 1 if last and is_recent else 1,
        )
        return replace(stored, failure=failure)

    def _without_hopeless(self, stored: StoredRollup) -> StoredRollup:
        """Give up on a rollup's remaining files if too many of its files have failed.

        A cold shard's failure might be the source's fault, so it does not stop the files of hot
        shards.
        """
        cold = self.placement.cold_shards
        failed = {file.base for file in stored.files if file.is_failed}
        limit = 1 if stored.cause is MissingCause.MEMORY else _MAX_FAILED_FILES
        if len(failed) < limit:
            return stored
        pending = set(self.pending(stored))
        hopeless = pending if len(failed - cold) >= limit else pending & cold
        files = (
            RollupFile(f.base, is_failed=True) if f.base in hopeless and not f.ready else f
            for f in stored.files
        )
        return _with_files(stored, tuple(files))

    def _why_too_large(self, stored: StoredRollup) -> str:
        """Return a message if the rollup has more than half as many rows as its base shards.

        The comparison uses the totals over all shards. A single small shard often has no repeated
        values. Its rollup file then has as many rows as the shard, even if the rollup as a whole is
        useful.
        """
        view, rows, base_rows = self.round.view, 0, 0
        for shard, file in zip(self.epoch.shards, stored.files, strict=False):
            counts = (shard.rows, *(r.rows for r in view.ready_replicas(shard.shard_id)))
            if file.ready and (count := max(filter(None, counts), default=0)):
                rows, base_rows = rows + file.rows, base_rows + count
        unbuilt = {file.base for file in stored.files if not file.ready}
        is_enough = not unbuilt or (
            unbuilt <= self.placement.cold_shards and base_rows >= _SAMPLE_ROWS
        )
        if is_enough and 2 * rows > base_rows:
            return f"it has {rows:,} rows for {base_rows:,} rows of the dataset"
        return ""


def _with_files(stored: StoredRollup, files: tuple[RollupFile, ...]) -> StoredRollup:
    """Return `stored` with its files replaced by `files`, or `stored` itself if they are equal."""
    return stored if files == stored.files else replace(stored, files=files)
