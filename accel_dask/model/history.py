"""The master's note that the state store does not compact."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class LongHistory:
    """There until the store has compacted the revision that wrote it."""

    KIND: ClassVar[str] = "long_history"

    hours: int
    """The store had revisions that were so old."""

    @property
    def path(self) -> Path:
        return LONG_HISTORY_PATH


LONG_HISTORY_PATH: Final[Path] = (LongHistory.KIND,)
