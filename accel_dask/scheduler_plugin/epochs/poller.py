"""Tracks which datasets are due to be polled for a new snapshot, and what each poll found.

This module does no I/O. The controller contacts the sources.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.polls import Poll, Polls, Reading
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.sets import members_of
from accel_dask.model.views.incremental import Incremental
from accel_dask.scheduler_plugin.epochs.checks import standing_rejection
from accel_dask.scheduler_plugin.round import is_declared

_REPORT_SECONDS: Final = 15.0
"""The minimum interval at which the polling status report is written to the metastore.

The interval is longer if many datasets are polled.
"""
_REPORTED_PER_SECOND: Final = 20
_MAX_REPORTED: Final = 2000
"""The maximum number of datasets in the polling status report. Datasets whose polls fail have
priority. The size is limited because every process in the cluster decodes the report.
"""
_ERROR_LENGTH: Final = 300
_WAITS_SECONDS: Final = 2.0
"""A shorter interval between status reports, which sometimes replaces `_REPORT_SECONDS`.

It applies when the reason why a publish is waiting has changed, so that operators see the new
reason soon.
"""
_MIN_RETRY_SECONDS: Final = 2.0
_MAX_RETRY_SECONDS: Final = 60.0
"""The maximum delay before a failed publish is retried.

If ten of the dataset's poll intervals are longer than this, they are the maximum instead.
"""


@dataclass(slots=True)
class _PollState:
    checked_ns: int = 0
    version: str | None = None
    failures: int = 0
    error: str = ""
    failing_since_ns: int = 0


class Poller:
    """Remembers the last published source version of each polled dataset."""

    def __init__(self) -> None:
        self._seen: dict[DatasetId, _PollState] = {}
        self._reported: Polls | None = None
        self._reported_ns = 0
        self._has_changes = False
        self._due = Incremental[Dataset]((Dataset,), depth=2)
        self._view = ClusterView(0, {})
        self._now_ns = 0

    def due(self, view: ClusterView, now_ns: int) -> Iterator[Dataset]:
        """Return the datasets that are due for a poll, most overdue first.

        Datasets that are being published are skipped.
        """
        if now_ns < self._now_ns:  # Polling must continue if the clock is set back.
            self._due = Incremental((Dataset,), depth=2)
        for _, previous, declared in view.changes_since(self._view, Dataset):
            if previous is not None and declared is None:
                self._forget(previous.record.dataset_id)
        self._view, self._now_ns = view, now_ns
        self._due.update(view, self._if_due, now_ns / 1e9)
        return iter(self._due.results.values())

    def _if_due(self, view: ClusterView, tenant: TenantId, name: str) -> Dataset | None:
        key = DatasetId(tenant, name)
        dataset = view.dataset(key) if is_declared(view, key) else None
        if dataset is None or dataset.poll_seconds <= 0 or dataset.hold is not None:
            self._forget(key)
            return None
        checked_ns = self._seen[key].checked_ns if key in self._seen else 0
        due_ns = checked_ns + int(dataset.poll_seconds * 1e9)
        if checked_ns <= self._now_ns < due_ns:
            view.expire(due_ns / 1e9)
            return None
        is_idle = view.publish_request(key) is None and view.open_epoch(key) is None
        return dataset if is_idle else None

    def _forget(self, dataset: DatasetId) -> None:
        self._has_changes |= self._seen.pop(dataset, None) is not None

    def _mutable_state(self, dataset: Dataset) -> _PollState:
        if self._view.revision and self._view.get(dataset.path) is None:
            return _PollState()  # The dataset was deleted during the poll.
        self._has_changes = True
        self._due.touch(dataset.path)
        return self._seen.setdefault(dataset.dataset_id, _PollState())

    def is_new(self, view: ClusterView, dataset: Dataset, version: str, now_ns: int) -> bool:
        """Record the source version that a poll found, and return whether to publish it."""
        seen = self._mutable_state(dataset)
        seen.checked_ns, seen.failures, seen.error = now_ns, 0, ""
        known, seen.version = seen.version or _published(view, dataset), version
        if version != known:
            return True
        failed = view.last_failure(dataset.dataset_id)
        # Publish anyway if nothing is served: the dataset may have been deleted and created again
        # since this version was seen.
        if failed is None:
            return view.serving(dataset.dataset_id) is None
        # A rejected snapshot would only be rejected again, together with its epoch set.
        if any(standing_rejection(view, one) for one in members_of(view, dataset.dataset_id)):
            return False
        # The retry delay equals the time for which publishing has been failing, so that a brief
        # failure is retried soon.
        failing = max(_MIN_RETRY_SECONDS, (failed.since_ns - failed.noticed_ns) / 1e9)
        delay = min(failing, max(_MAX_RETRY_SECONDS, 10 * dataset.poll_seconds))
        return abs(now_ns - failed.since_ns) > delay * 1e9

    def seen_version(self, dataset: Dataset) -> str:
        """Return the source version that the dataset's last poll found.

        Return an empty string if this master has not polled the dataset since it became the leader.
        """
        seen = self._seen.get(dataset.dataset_id)
        return (seen.version if seen else None) or ""

    def not_requested(self, dataset: Dataset) -> None:
        """Forget the source version that the last poll found.

        Call this if the publish request for that version could not be written. The next poll can
        then request the publish again.
        """
        self._mutable_state(dataset).version = None

    def record_failure(self, dataset: Dataset, now_ns: int, error: str) -> None:
        """Record a failed poll. The source is polled again at the next interval."""
        seen = self._mutable_state(dataset)
        if not seen.failures:
            seen.failing_since_ns = now_ns
        seen.checked_ns, seen.failures, seen.error = now_ns, seen.failures + 1, error

    def report(self, now_ns: int, readings: tuple[Reading, ...] = ()) -> Polls | None:
        """Return the status of all polls and delayed publishes, for operators.

        Return None if nothing has changed or if the previous report is too recent.
        """
        last = self._reported or Polls()
        delay = max(_REPORT_SECONDS, min(len(self._seen), _MAX_REPORTED) / _REPORTED_PER_SECOND)
        if _waits(readings) != _waits(last.readings):
            delay = _WAITS_SECONDS
        is_early = 0 <= now_ns - self._reported_ns < delay * 1e9
        if is_early or not (self._has_changes or readings != last.readings):
            return None
        self._has_changes = False
        by_priority = sorted(self._seen.items(), key=lambda item: (not item[1].failures, item[0]))
        polls = tuple(
            Poll(
                tenant=dataset.tenant,
                dataset=dataset.name,
                checked_ns=seen.checked_ns,
                failures=seen.failures,
                error=seen.error[:_ERROR_LENGTH],
                failing_since_ns=seen.failing_since_ns if seen.failures else 0,
            )
            for dataset, seen in sorted(by_priority[:_MAX_REPORTED])
            if seen.checked_ns
        )
        report = Polls(polls=polls, readings=readings)
        if report == last:
            return None
        self._reported, self._reported_ns = report, now_ns
        return report


def _waits(readings: tuple[Reading, ...]) -> set[tuple[str, str, str]]:
    return {(reading.tenant, reading.dataset, reading.waits_for) for reading in readings}


def _published(view: ClusterView, dataset: Dataset) -> str | None:
    """Return the source version of the dataset's newest epoch, or None.

    A new leader uses this version to decide whether the source has changed. Without it, each new
    leader would publish the newest snapshot, even if an operator had chosen an older one.

    Epochs that were discarded by a rollback or a hold are ignored. Their source version can
    therefore be published again after the hold is released.
    """
    versions = (
        epoch.source_version
        for epoch in reversed(view.epochs_of(dataset.dataset_id))
        if not _is_dropped(view, epoch)
    )
    return next((version for version in versions if version), None)


def _is_dropped(view: ClusterView, epoch: Epoch) -> bool:
    serving = view.serving(epoch.dataset_id)
    is_ahead = serving is not None and epoch.number > serving.epoch
    return is_ahead and (epoch.state is EpochState.RETIRING or epoch.is_made_good)
