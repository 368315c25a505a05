"""The part of the master that maintains automatic rollups, based on what queries need.

Each dataset has a ledger, a metastore record of its query counts and chosen rollups. A decision is
first stored in the ledger, and then copied to `Dataset.automatic_rollups`. A new leader continues
from the stored ledgers. Only the control loop may use this module.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final

from accel_dask.metastore import heat
from accel_dask.metastore.base import StateStore
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put
from accel_dask.model.datasets.dataset import Dataset, dataset_path, publish_path
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.rollup_workload import Chosen, RollupLedger, WorkloadReport
from accel_dask.scheduler_plugin.advisor import policy
from accel_dask.scheduler_plugin.advisor.survey import facts_of
from accel_dask.scheduler_plugin.round import Round

_COLLECT_SECONDS: Final = 2.0
_IDLE_SECONDS: Final = 60.0
"""The interval at which a dataset is evaluated if it has no queries and no changes."""
_WRITE_SECONDS: Final = 30.0
"""The minimum time between two writes of a ledger if only its counts have changed."""
_CPU_SHARE: Final = 0.02
"""The maximum fraction of the control loop's time that is spent choosing automatic rollups."""
_BURST_SECONDS: Final = 0.2
_SLICE_SECONDS: Final = 0.02
"""The time limit for evaluating datasets in one round of the control loop. The remaining datasets
wait for the next round.
"""
_MAX_REPORTS: Final = 64
"""The maximum number of gateway reports that are queued for one dataset."""


@dataclass(slots=True)
class _Tracked:
    """A dataset's `RollupLedger`, with the times of its last evaluation and its last write."""

    ledger: RollupLedger
    stored: RollupLedger | None = None
    reports: list[WorkloadReport] = field(default_factory=list)
    evaluated_at: float = float("-inf")
    written_at: float = float("-inf")
    has_new_counts: bool = False


class Advisor:
    """Maintains the automatic rollups of all datasets, for as long as this master leads."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._view: ClusterView | None = None
        self._tracked: dict[DatasetId, _Tracked] = {}
        self._due: dict[DatasetId, None] = {}
        self._unapplied: set[DatasetId] = set()
        """The datasets whose `automatic_rollups` might not match their ledger yet."""
        self._collected_at = self._paid_at = float("-inf")

    def commits(self, round_: Round) -> Iterator[Commit]:
        """Yield the commits that change the automatic rollups of datasets."""
        self._track_changes(round_)
        self._collect(round_)
        self._evaluate_due(round_)
        for name in sorted(self._unapplied):
            if commit := self._commit(round_, name):
                yield commit

    def _track_changes(self, round_: Round) -> None:
        if self._view is None:
            for ledger in heat.read_rollup_ledgers(self._store):
                self._tracked[ledger.dataset_id] = _Tracked(ledger, ledger)
        before, self._view = self._view or ClusterView(0, {}), round_.view
        for (_, tenant, dataset), _, now in round_.view.changes_since(before, Dataset):
            name = DatasetId(TenantId(tenant), dataset)
            is_inherited = now and now.record.automatic_rollups
            if name in self._tracked or (is_inherited and round_.settings.automatic_rollups):
                self._track(round_, name)

    def _track(self, round_: Round, name: DatasetId) -> _Tracked:
        """Return the state of a dataset, creating it if necessary, and schedule its evaluation."""
        self._due[name] = None
        tracked = self._tracked.setdefault(name, _Tracked(RollupLedger(dataset_id=name)))
        declared, dataset = round_.view.get(dataset_path(name)), round_.view.dataset(name)
        if declared and dataset and declared.create_revision != tracked.ledger.created:
            # A dataset can have automatic rollups but no ledger, for example after a restore.
            inherited = tuple(
                Chosen(rollup=rollup, since_ns=round_.now_ns, fraction=0.0, bytes=0)
                for rollup in dataset.automatic_rollups
            )
            tracked.ledger = RollupLedger(
                dataset_id=name, created=declared.create_revision, chosen=inherited
            )
        return tracked

    def _collect(self, round_: Round) -> None:
        now = round_.ages.now
        if now - self._collected_at < _COLLECT_SECONDS:
            return
        self._collected_at = now
        # If the feature is off, leave the reports in etcd. Gateways then prepare no new ones.
        if round_.settings.automatic_rollups:
            for report in heat.take_workload(self._store, round_.token):
                dataset = round_.view.dataset(report.dataset_id)
                if dataset is not None and dataset.allows_automatic_rollups:
                    tracked = self._track(round_, report.dataset_id)
                    tracked.reports = [*tracked.reports, report][-_MAX_REPORTS:]
        for name, tracked in self._tracked.items():
            is_building = not all(one.is_built for one in tracked.ledger.chosen)
            is_waiting = is_building or tracked.ledger.note == policy.WATCHING
            if is_waiting or now - tracked.evaluated_at >= _IDLE_SECONDS:
                self._due[name] = None

    def _evaluate_due(self, round_: Round) -> None:
        now, until = round_.ages.now, time.monotonic() + _SLICE_SECONDS
        while self._due and self._paid_at - now < _BURST_SECONDS / _CPU_SHARE:
            name, started = next(iter(self._due)), time.thread_time()
            tracked = self._track(round_, name)
            # Do this first, so that an exception for one dataset cannot block the others.
            del self._due[name]
            tracked.evaluated_at = now
            self._evaluate(round_, name, tracked)
            self._paid_at = max(self._paid_at, now) + (time.thread_time() - started) / _CPU_SHARE
            if time.monotonic() > until:
                return

    def _evaluate(self, round_: Round, name: DatasetId, tracked: _Tracked) -> None:
        dataset, now = round_.view.dataset(name), round_.ages.now
        reports, tracked.reports = tracked.reports, []
        if dataset is None:
            self._forget(round_, name)
            return
        others = (
            self._tracked.get(one.dataset_id) for one in round_.view.records(Dataset, name.tenant)
        )
        other_bytes = sum(
            one.bytes
            for other in others
            if other and other is not tracked
            for one in other.ledger.chosen
        )
        facts = facts_of(round_, dataset, other_bytes)
        if facts is None:
            return
        ledger = policy.with_reports(tracked.ledger, reports, facts, round_.now_ns)
        ledger = policy.decide(ledger, facts)
        tracked.has_new_counts |= bool(reports)
        is_time = tracked.has_new_counts and now - tracked.written_at >= _WRITE_SECONDS
        if is_time or _outcome(ledger) != _outcome(tracked.stored):
            heat.write_rollup_ledger(self._store, round_.token, ledger)
            tracked.stored, tracked.written_at, tracked.has_new_counts = ledger, now, False
        tracked.ledger = ledger
        self._unapplied.add(name)

    def _forget(self, round_: Round, name: DatasetId) -> None:
        if self._tracked[name].stored is not None:
            heat.delete_rollup_ledger(self._store, round_.token, name)
        del self._tracked[name]
        self._unapplied.discard(name)

    def _commit(self, round_: Round, name: DatasetId) -> Commit | None:
        view, ledger = round_.view, self._tracked[name].ledger
        dataset, wanted = view.dataset(name), tuple(one.rollup for one in ledger.chosen)
        if dataset is None or dataset.automatic_rollups == wanted or name in self._due:
            # If the dataset is due for evaluation, the evaluation adds it to the set again.
            self._unapplied.discard(name)
            return None
        if view.publish_request(name) is not None and view.open_epoch(name) is None:
            return None  # A change of the dataset would restart the planning of its publish.
        names = ", ".join(rollup.name for rollup in wanted) or "none"
        return round_.commit(
            f"the automatic rollups of {name} are now: {names}",
            (dataset.path, publish_path(name)),
            Put(replace(dataset, automatic_rollups=wanted)),
        )


def _outcome(ledger: RollupLedger | None) -> object:
    """Return the fields of `ledger` that record decisions, as opposed to query counts.

    If one of these fields changes, the ledger must be written to the metastore immediately.
    """
    if ledger is None:
        return None
    chosen = [(one.rollup, one.is_built, one.is_read) for one in ledger.chosen]
    return ledger.created, chosen, ledger.decisions
