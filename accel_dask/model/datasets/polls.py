"""The results of the master's most recent polls of sources."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import DatasetId, Path, TenantId


@dataclass(frozen=True, slots=True, kw_only=True)
class Poll:
    """The polling status of one dataset's source."""

    tenant: TenantId
    dataset: str
    checked_ns: int
    """The time of the latest poll."""
    failures: int = 0
    """The number of consecutive failed polls, including the latest one."""
    error: str = ""
    """The error of the latest poll, or an empty string if it succeeded."""
    failing_since_ns: int = 0
    """The time of the first failure in the current series of failed polls."""

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The progress of a publish request while the master is reading the source."""

    tenant: TenantId
    dataset: str
    rows: int
    """The number of rows extracted from a database so far."""
    waits_for: str = ""
    """What the request is waiting for, if anything."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Polls:
    """The status of all source polls, and the progress of slow publish requests.

    The leading master writes this record periodically.
    """

    KIND: ClassVar[str] = "polls"

    polls: tuple[Poll, ...] = ()
    readings: tuple[Reading, ...] = ()

    @property
    def path(self) -> Path:
        return POLLS_PATH


POLLS_PATH: Final[Path] = (Polls.KIND,)
