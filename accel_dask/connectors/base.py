"""What a connector offers; one module per outside system implements it."""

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
    """A snapshot that can be published, now or again."""

    snapshot: str
    """The source's own id."""
    committed_at_ms: int
    """Unix time."""
    rows: int | None = None
    """None: the source does not say."""


@dataclass(frozen=True, slots=True)
class PlanMonitor:
    """Who waits for a plan that may take long."""

    is_wanted: Callable[[], bool] = lambda: True
    """Whether it still is. If not, the plan may end with any error."""
    report_rows: Callable[[int], None] = lambda _: None
    """Is told now and then how many rows were read."""


@contextmanager
def errors_prefixed(dataset: Dataset) -> Iterator[None]:
    """Errors with the dataset's name: those of object stores do not know it."""
    try:
        yield
    except AccelError as error:
        if str(error).startswith(str(dataset.dataset_id)):
            raise
        raise type(error)(f"{dataset.dataset_id}: {error}") from error


class SnapshotSource(Protocol):
    """A source of snapshots. Opened for one dataset, used by one thread, then closed. What is not
    said by a connector itself holds for sources that only have their present.

    Every method may raise `SourceUnavailable`; all errors are of the `LoadError` family or
    `ConfigError`, and name the dataset, the table and the way out.
    """

    def current_version(self) -> str:
        """A cheap text that changes whenever there may be a new snapshot; for the poller."""

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        """The files, columns and statistics of `snapshot`, or of the newest one.

        Raises:
            SnapshotGone: there is no such snapshot.
            NotAcceleratable: it uses a feature that would not be read right.
            SchemaUnsupported: a column that the engine cannot hold, or that is not there.
        """

    def set_monitor(self, watch: PlanMonitor) -> None:  # noqa: ARG002
        """Who to ask and to tell while `plan` reads much. What plans at once does neither."""
        return

    def distrust_statistics(self) -> None:
        """Make `plan` choose delete files without statistics, which are known to be wrong."""
        return

    def preview(self, snapshot: str | None) -> SourceSnapshot:
        """The same for who only looks: without files, where finding them means reading all data.

        Raises:
            SnapshotGone, NotAcceleratable, SchemaUnsupported: as `plan`.
        """
        return self.plan(snapshot)

    def history(self) -> tuple[SnapshotInfo, ...]:
        """The snapshots that the source keeps, newest first; none if it has only its present."""
        return ()

    def pin(self, planned: SourceSnapshot, label: str) -> None:  # noqa: ARG002
        """Keep the snapshot's files alive under `label` until `unpin`. Best effort: a source
        that cannot is left alone, and its files may go."""
        return

    def unpin(self, label: str) -> None:  # noqa: ARG002
        """Take back a pin; as `pin`."""
        return

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:  # noqa: ARG002
        """Labels that begin with `prefix` and keep something alive, whoever pinned it."""
        return ()

    def renew_pins(self, held: Collection[str]) -> None:  # noqa: ARG002
        """Prolong the pins under the labels `held`. A pin lasts for days: one that nobody prolongs
        is of a cluster that is gone, and is removed here, whose ever it was."""
        return

    def close(self) -> None:
        """Nothing can be asked any more."""
        return
