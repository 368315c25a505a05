"""The `SnapshotSource` interface, which every connector implements."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Protocol

from accel_dask.errors import AccelError
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotInfo:
    """A publishable snapshot from a source's history."""

    snapshot: str
    """The snapshot's ID at the source."""
    committed_at_ms: int
    """The Unix time of the commit."""
    rows: int | None = None
    """The row count, or None if the source does not report it."""


@dataclass(frozen=True, slots=True)
class PlanMonitor:
    """Callbacks that a source uses during `plan` to report progress and detect cancellation."""

    is_wanted: Callable[[], bool] = lambda: True
    """Returns whether the plan is still needed. If not, `plan` can stop by raising any error."""
    report_rows: Callable[[int], None] = lambda _: None
    """Called periodically with the number of rows read so far."""


@contextmanager
def errors_prefixed(dataset: Dataset) -> Iterator[None]:
    """Prefix the message of an error raised in the block with the dataset's name."""
    try:
        yield
    except AccelError as error:
        if str(error).startswith(str(dataset.dataset_id)):
            raise
        raise type(error)(f"{dataset.dataset_id}: {error}") from error


class SnapshotSource(Protocol):
    """Provides the snapshots of one dataset. Each instance is used by one thread, then closed.

    Only `current_version` and `plan` are required. The defaults of the other methods suit a source
    that has no history.

    Any method can raise `SourceUnavailable`. Every error must be a `LoadError` or a `ConfigError`,
    and its message should name the dataset, the table and a remedy.
    """

    def current_version(self) -> str:
        """Return a string that changes whenever there may be a new snapshot.

        The master calls this for every poll, so it should be cheap.
        """

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        """Return the files, columns and statistics of `snapshot`. None means the latest snapshot.

        Raises:
            SnapshotGone: If the snapshot does not exist.
            NotAcceleratable: If the snapshot uses a feature that would be read incorrectly.
            SchemaUnsupported: If a requested column is missing or has an unsupported type.
        """

    def set_monitor(self, monitor: PlanMonitor) -> None:  # noqa: ARG002
        """Set the callbacks for a long-running `plan`. A source that plans quickly ignores them."""
        return

    def distrust_statistics(self) -> None:
        """Make `plan` apply every delete file, regardless of statistics.

        A delete file lists rows that were deleted from the table. Normally, `plan` can skip such a
        file if the statistics show that it matches no rows. This method is called after the
        source's statistics have been found to be wrong.
        """
        return

    def preview(self, snapshot: str | None) -> SourceSnapshot:
        """Describe a snapshot for display. This is like `plan`, but may do less work.

        A source can omit the files if it would have to read all the data to list them.

        Raises:
            SnapshotGone, NotAcceleratable, SchemaUnsupported: See `plan`.
        """
        return self.plan(snapshot)

    def history(self) -> tuple[SnapshotInfo, ...]:
        """Return the available snapshots, newest first.

        The result is empty if the source keeps no history.
        """
        return ()

    def pin(self, planned: SourceSnapshot, label: str) -> None:  # noqa: ARG002
        """Protect the snapshot's files from deletion until `unpin` is called with `label`.

        This is best effort. A source that does not support pins does nothing.
        """
        return

    def unpin(self, label: str) -> None:  # noqa: ARG002
        """Remove the pin with `label`. Like `pin`, this is best effort."""
        return

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:  # noqa: ARG002
        """Return the pin labels that begin with `prefix`, including those of other clusters."""
        return ()

    def renew_pins(self, labels: Collection[str]) -> None:  # noqa: ARG002
        """Renew the pins with the given labels, and remove all expired pins.

        A pin expires if it is not renewed for several days. By then, the cluster that created the
        pin has presumably been shut down.
        """
        return

    def close(self) -> None:
        """Close the source."""
        return
