"""A publish of all datasets of an epoch set, from its first request to its switch."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import EpochNumber, Path, TenantId

MAX_SET_MEMBERS: Final = 32
"""One transaction of the store switches them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetSwitch:
    """Exists while the set is being published; each member has one request answered in it. It is
    filed under the first member, whose decisions end it."""

    KIND: ClassVar[str] = "set_switch"

    tenant: TenantId
    epoch_set: str
    members: tuple[str, ...]
    unanswered: tuple[str, ...]
    """Members whose sources are still to be looked at."""
    epochs: tuple[tuple[str, EpochNumber], ...] = ()
    """What the answers made, FAILED ones too. A member with nothing new has none."""

    @property
    def path(self) -> Path:
        return (self.KIND, self.tenant, self.members[0])

    def __str__(self) -> str:
        return f"set {self.tenant}.{self.epoch_set}"
