"""Which datasets are to be looked at for a new snapshot, and what was seen of them. Pure state:
the controller asks the sources."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.polls import Poll, Polls, Reading
from accel_dask.model.ids import DatasetId
from accel_dask.scheduler_plugin.round import is_declared

_REPORT_SECONDS: Final = 15.0
"""Between two reports, at least; more where they are long."""
_REPORTED_PER_SECOND: Final = 20
_ERROR_LENGTH: Final = 300
_WAITS_SECONDS: Final = 2.0
"""In their place, when what a publish waits for has changed."""
_MIN_RETRY_SECONDS: Final = 2.0
_MAX_RETRY_SECONDS: Final = 60.0
"""Or ten polls, if that is longer."""


@dataclass(slots=True)
class _Seen:
    checked_ns: int = 0
    version: str | None = None
    failures: int = 0
    error: str = ""
    failing_since_ns: int = 0


class Poller:
    """Remembers the version that each polled dataset was last published at."""

    def __init__(self) -> None:
        self._seen: dict[DatasetId, _Seen] = {}
        self._reported: Polls | None = None
        self._reported_ns = 0

    def due(self, view: ClusterView, now_ns: int) -> Iterator[Dataset]:
        """Datasets whose source is to be asked now: their time has come and nothing of them
        is on its way."""
        for dataset in view.records(Dataset):
            key = dataset.dataset_id
            is_polled = dataset.poll_seconds > 0 and dataset.hold is None
            if not is_polled or not is_declared(view, key):
                self._seen.pop(key, None)
                continue
            seen = self._seen.setdefault(key, _Seen())
            is_idle = view.publish_request(key) is None and view.open_epoch(key) is None
            # A clock that was set back must not end the polling.
            is_early = 0 <= now_ns - seen.checked_ns < dataset.poll_seconds * 1e9
            if is_idle and not is_early:
                yield dataset

    def is_new(self, view: ClusterView, dataset: Dataset, version: str, now_ns: int) -> bool:
        """Take note of `version`; whether to publish it."""
        seen = self._seen.setdefault(dataset.dataset_id, _Seen())
        seen.checked_ns, seen.failures, seen.error = now_ns, 0, ""
        known, seen.version = seen.version or _published(view, dataset), version
        if version != known:
            return True
        failed = view.last_failure(dataset.dataset_id)
        if failed is None:
            return False
        # As long again as it has been failing: a short fault is soon made good.
        failing = max(_MIN_RETRY_SECONDS, (failed.since_ns - failed.noticed_ns) / 1e9)
        patience = min(failing, max(_MAX_RETRY_SECONDS, 10 * dataset.poll_seconds))
        return abs(now_ns - failed.since_ns) > patience * 1e9

    def seen_version(self, dataset: Dataset) -> str:
        """What was last taken note of; empty: nothing in this term."""
        seen = self._seen.get(dataset.dataset_id)
        return (seen.version if seen else None) or ""

    def not_requested(self, dataset: Dataset) -> None:
        """The version just taken note of could not be published: it is still new."""
        self._seen.setdefault(dataset.dataset_id, _Seen()).version = None

    def could_not_ask(self, dataset: Dataset, now_ns: int, error: str) -> None:
        """The source did not answer: ask again at the next poll."""
        seen = self._seen.setdefault(dataset.dataset_id, _Seen())
        if not seen.failures:
            seen.failing_since_ns = now_ns
        seen.checked_ns, seen.failures, seen.error = now_ns, seen.failures + 1, error

    def report(self, now_ns: int, readings: tuple[Reading, ...] = ()) -> Polls | None:
        """What operators should know by now; None: nothing new, or it is too early."""
        polls = tuple(
            Poll(
                tenant=dataset.tenant,
                dataset=dataset.name,
                checked_ns=seen.checked_ns,
                failures=seen.failures,
                error=seen.error[:_ERROR_LENGTH],
                failing_since_ns=seen.failing_since_ns if seen.failures else 0,
            )
            for dataset, seen in sorted(self._seen.items())
            if seen.checked_ns
        )
        patience = max(_REPORT_SECONDS, len(polls) / _REPORTED_PER_SECOND)
        if _waits(readings) != _waits(self._reported.readings if self._reported else ()):
            patience = _WAITS_SECONDS
        is_early = 0 <= now_ns - self._reported_ns < patience * 1e9
        report = Polls(polls=polls, readings=readings)
        if is_early or report == (self._reported or Polls()):
            return None
        self._reported, self._reported_ns = report, now_ns
        return report


def _waits(readings: tuple[Reading, ...]) -> set[tuple[str, str, str]]:
    return {(reading.tenant, reading.dataset, reading.waits_for) for reading in readings}


def _published(view: ClusterView, dataset: Dataset) -> str | None:
    """The version that the newest epoch was planned at. An operator who went back to an older
    snapshot did so knowing it: a new leader must not undo that."""
    versions = (epoch.source_version for epoch in reversed(view.epochs_of(dataset.dataset_id)))
    return next((version for version in versions if version), None)
