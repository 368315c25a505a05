"""The record with which the master reports that the metastore is not being compacted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class LongHistory:
    """A warning that the metastore's history is not being compacted.

    The warning is removed once compaction passes the revision at which the warning was written.
    """

    KIND: ClassVar[str] = "long_history"

    hours: int
    """The age, in hours, that the oldest uncompacted revision had when this warning was written."""

    @property
    def path(self) -> Path:
        return LONG_HISTORY_PATH


LONG_HISTORY_PATH: Final[Path] = (LongHistory.KIND,)
