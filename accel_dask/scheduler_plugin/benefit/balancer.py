"""The part of the master that loads and evicts shards according to how often they are read.

A tenant is evaluated when its shards have been read or its records have changed. A new leader
continues from the statistics (ledgers) in the metastore. `Balancer.report` is thread-safe. The
other methods must be called from the control loop.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore import heat
from accel_dask.metastore.base import StateStore
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, ShardId, TenantId
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.tenant import Tenant
from accel_dask.scheduler_plugin.benefit.account import Account, Batch
from accel_dask.scheduler_plugin.benefit.explain import explain
from accel_dask.scheduler_plugin.benefit.ledgers import Served, pins_of, served
from accel_dask.scheduler_plugin.benefit.source_check import check_source
from accel_dask.scheduler_plugin.benefit.survey import is_changing
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.round import Round
from accel_dask.scheduler_plugin.status_records import (
    ResidencyReport,
)

CheckSource = Callable[[StateStore, Served, Collection[ShardId]], None]

_SLICE_SECONDS: Final = 0.02
"""The maximum time spent on evaluating tenants in one round of the control loop. The remaining
tenants wait for the next round, so that publishes are not delayed.
"""
_MIN_INTERVAL_SECONDS: Final = 1.0
"""The minimum time between two evaluations of one tenant."""
_IDLE_INTERVALS: Final = 20
"""The interval between evaluations of an idle tenant, as a multiple of `residency_seconds`.

A tenant is idle if it has no reads or changes.
"""
_CHECK_SECONDS: Final = 60.0
_WRITES_PER_SECOND: Final = 5
_BYTES_PER_SECOND: Final = 64 * 1024
"""The maximum rate at which shard statistics are written to etcd.

This limit and `_WRITES_PER_SECOND` keep etcd's database from filling up. etcd stores every version
of a key until the next compaction.
"""


class Balancer:
    """Decides which shards of each tenant stay in memory, for as long as this master leads."""

    def __init__(self, store: StateStore, jobs: Jobs, check: CheckSource = check_source) -> None:
        self._store = store
        self._jobs = jobs
        self._check_source = check
        self._view: ClusterView | None = None
        self._accounts: dict[TenantId, Account] = {}
        self._explanations: dict[TenantId, tuple[int, ResidencyReport]] = {}
        self._due: dict[TenantId, float] = {}
        """Maps each tenant that is due for evaluation to the time when it became due."""
        self._evaluated_at: dict[TenantId, float] = {}
        self._moving: set[TenantId] = set()
        self._unwritten: dict[DatasetId, None] = {}
        self._collected_at = self._written_at = float("-inf")

    def report(self, now_ns: int) -> ResidencyReport:
        """Return a report of the shards in memory and of recent loads and evictions.

        The report reflects the last evaluation of each tenant.
        """
        reports = [entry for _, entry in sorted(self._explanations.copy().items())]
        return ResidencyReport(
            residency=tuple(row for _, report in reports for row in report.residency),
            moves=tuple(
                replace(row, since_seconds=row.since_seconds + (now_ns - at_ns) / 1e9)
                for at_ns, report in reports
                for row in report.moves
            ),
        )

    def commits(self, round_: Round) -> Iterator[Commit]:
        """Yield commits that load or evict shards.

        The caller should apply at most one of them. All are based on the same cluster state, so
        applying one makes the others outdated.
        """
        if round_.settings.residency_seconds <= 0:
            return
        self._track_changes(round_)
        self._collect(round_)
        self._decide(round_)
        self._write(round_)
        for tenant in sorted(self._moving):
            account = self._accounts[tenant]
            if account.batch and not account.batch.is_checked:
                self._check(round_, account, account.batch)
            if account.batch and account.batch.is_checked and (commit := account.step(round_)):
                yield commit
            if account.batch is None:
                self._moving.discard(tenant)
                self._due.setdefault(tenant, round_.ages.now)

    def makes_room(
        self,
        round_: Round,
        dataset: Dataset,
        columns: tuple[Column, ...],
        shards: tuple[ShardSummary, ...],
    ) -> bool:
        """Return whether a publish should wait while shards are evicted to make room for it."""
        if round_.settings.residency_seconds <= 0:
            return False
        self._track_changes(round_)
        account = self._accounts.get(dataset.tenant)
        if account is None:
            return False
        if dataset.cold is ColdPolicy.ALLOW:
            pinned, _ = pins_of(dataset, columns, shards)
            shards = tuple(shard for shard in shards if shard.shard_id in pinned)
        if not shards:
            return False
        if not (account.batch and account.batch.is_for_publish):
            self._follow(round_, account)
            account.make_room(round_, dataset, shards)
        if account.batch and account.batch.is_for_publish:
            self._moving.add(account.tenant)
            return True
        return False

    def could_make_room(
        self, view: ClusterView, dataset: Dataset, shards: tuple[ShardSummary, ...]
    ) -> bool:
        """Return whether evictions would make room for `shards` in a hypothetical cluster state.

        `view` describes a cluster with more free memory than the real one. Call this method only
        after `makes_room` has returned False for the real cluster.
        """
        account = self._accounts.get(dataset.tenant)
        if account is None or dataset.cold is ColdPolicy.ALLOW:
            return False
        return account.evictions(view, dataset, shards) is not None

    def _track_changes(self, round_: Round) -> None:
        view, now = round_.view, round_.ages.now
        if self._view is None:
            for ledger in heat.read_ledgers(self._store):
                self._account(ledger.dataset_id.tenant, now).ledgers[ledger.dataset_id] = ledger
        before, self._view = self._view or ClusterView(0, {}), view
        for kind in (Tenant, Dataset, Serving, Placement):
            for (_, name, *below), _, _ in view.changes_since(before, kind):
                tenant = TenantId(name)
                if tenant in self._accounts or (
                    below and served(view, DatasetId(tenant, below[0]))
                ):
                    self._account(tenant, now)

    def _account(self, tenant: TenantId, now: float) -> Account:
        """Return the tenant's `Account`, creating it if necessary, and schedule its evaluation."""
        self._due.setdefault(tenant, now)
        if tenant not in self._accounts:
            self._accounts[tenant] = Account(tenant)
        return self._accounts[tenant]

    def _collect(self, round_: Round) -> None:
        now, interval = round_.ages.now, round_.settings.residency_seconds
        if not self._accounts or now - self._collected_at < interval:
            return
        self._collected_at = now
        for report in heat.take_reports(self._store, round_.token):
            if served(round_.view, report.dataset_id):
                self._account(report.dataset_id.tenant, now).add_report(report)
        for tenant, evaluated_at in self._evaluated_at.items():
            is_paused = any(one.held_up for one in self._accounts[tenant].ledgers.values())
            if is_paused or now - evaluated_at >= _IDLE_INTERVALS * interval:
                self._due.setdefault(tenant, now)

    def _decide(self, round_: Round) -> None:
        now, until = round_.ages.now, time.monotonic() + _SLICE_SECONDS
        for tenant, since in tuple(self._due.items()):
            if now - self._evaluated_at.get(tenant, float("-inf")) < _MIN_INTERVAL_SECONDS:
                continue
            account = self._accounts[tenant]
            # Do this first, so that an exception for one tenant cannot block the others.
            del self._due[tenant]
            self._follow(round_, account)
            may_defer = now - since < round_.settings.residency_seconds
            if tenant in self._moving:
                pass
            elif not account.ledgers:
                del self._accounts[tenant], self._evaluated_at[tenant], self._explanations[tenant]
            elif may_defer and is_changing(round_.view, tenant):
                self._due[tenant] = since
            else:
                account.decide(round_)
                self._moving |= {tenant} if account.batch else set()
            if time.monotonic() > until:
                return

    def _follow(self, round_: Round, account: Account) -> None:
        self._unwritten |= dict.fromkeys(account.follow(round_))
        self._evaluated_at[account.tenant] = round_.ages.now
        report = explain(account.ledgers.values(), round_.now_ns)
        self._explanations[account.tenant] = (round_.now_ns, replace(report, shards=()))

    def _write(self, round_: Round) -> None:
        if not self._unwritten or round_.ages.now - self._written_at < 1:
            return
        self._written_at = round_.ages.now
        for name in list(islice(self._unwritten, _WRITES_PER_SECOND)):
            del self._unwritten[name]
            account = self._accounts.get(name.tenant)
            if account is not None and name in account.ledgers:
                size = heat.write_ledger(self._store, round_.token, account.ledgers[name])
                self._written_at += size / _BYTES_PER_SECOND
            else:
                heat.delete_ledger(self._store, round_.token, name)

    def _check(self, round_: Round, account: Account, batch: Batch) -> None:
        key, now = account.tenant, round_.ages.now
        job = self._jobs.get(key)
        if job is None:
            self._jobs.start(key, "check", batch, now, partial(self._check_sources, batch))
            return
        if not job.is_done and now - job.started > _CHECK_SECONDS:
            self._jobs.abandon(key, f"its source did not respond within {_CHECK_SECONDS:g} s")
        if job.is_done:
            self._jobs.forget(key)
            if job.subject is batch:
                all_failed = dict.fromkeys(batch.decided_on, str(job.outcome))
                account.checked(
                    round_, job.outcome if isinstance(job.outcome, dict) else all_failed
                )

    def _check_sources(self, batch: Batch) -> dict[DatasetId, str]:
        """Check that the files of the batch's shards still exist at their sources.

        Return an error message for each dataset that fails the check. This runs on a background
        thread.
        """
        failures = {}
        for name, now in batch.decided_on.items():
            try:
                self._check_source(self._store, now, batch.shards(name))
            except AccelError as error:
                failures[name] = f"its files cannot be read: {error}"
        return failures
