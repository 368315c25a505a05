"""What the master last heard of the sources that it polls."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import DatasetId, Path, TenantId


@dataclass(frozen=True, slots=True, kw_only=True)
class Poll:
    """One dataset's source."""

    tenant: TenantId
    dataset: str
    checked_ns: int
    """When it was last asked."""
    failures: int = 0
    """Polls in a row that failed, up to the last one."""
    error: str = ""
    """The error of the last poll; empty: it was answered."""
    failing_since_ns: int = 0
    """When the first of `failures` was."""

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """A publish request that the master has been at for a while."""

    tenant: TenantId
    dataset: str
    rows: int
    """So many were read, of a database's table."""
    waits_for: str = ""
    """What else keeps it from getting on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Polls:
    """All of them, as the leading master writes them every now and then."""

    KIND: ClassVar[str] = "polls"

    polls: tuple[Poll, ...] = ()
    readings: tuple[Reading, ...] = ()

    @property
    def path(self) -> Path:
        return POLLS_PATH


POLLS_PATH: Final[Path] = (Polls.KIND,)
