"""The record that tracks the progress of publishing an epoch set."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import EpochNumber, Path, TenantId

MAX_SET_MEMBERS: Final = 32
"""The maximum number of datasets in an epoch set. All of them must switch epochs in a single
metastore transaction.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetSwitch:
    """A publish in progress for an epoch set.

    The datasets in the set are called members, and each member has one publish request. The master
    processes datasets one at a time, so the first member represents the whole set. This record is
    stored under that member's name, and the master completes the set's publish while processing
    that member.
    """

    KIND: ClassVar[str] = "set_switch"

    tenant: TenantId
    epoch_set: str
    members: tuple[str, ...]
    unanswered: tuple[str, ...]
    """The members whose sources have not been checked yet."""
    epochs: tuple[tuple[str, EpochNumber], ...] = ()
    """The epoch created for each member so far, including failed epochs. Members without new data
    are not listed.
    """

    @property
    def path(self) -> Path:
        return (self.KIND, self.tenant, self.members[0])

    def __str__(self) -> str:
        return f"set {self.tenant}.{self.epoch_set}"
