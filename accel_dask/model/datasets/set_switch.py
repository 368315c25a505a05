"""The record of an epoch set's publish, from the first request to the switch."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import EpochNumber, Path, TenantId

MAX_SET_MEMBERS: Final = 32
"""The maximum size of an epoch set, whose members all switch in one metastore transaction."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetSwitch:
    """A publish in progress of all datasets (members) of an epoch set.

    It covers one publish request of each member. The record is stored under the first member's
    name, and the master completes the publish when it reconciles that member.
    """

    KIND: ClassVar[str] = "set_switch"

    tenant: TenantId
    epoch_set: str
    members: tuple[str, ...]
    unanswered: tuple[str, ...]
    """The members whose sources have not been checked yet."""
    epochs: tuple[tuple[str, EpochNumber], ...] = ()
    """The epochs created so far, including failed ones. A member without new data has none."""

    @property
    def path(self) -> Path:
        return (self.KIND, self.tenant, self.members[0])

    def __str__(self) -> str:
        return f"set {self.tenant}.{self.epoch_set}"
