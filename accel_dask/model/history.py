"""The record with which the master reports that the metastore is not being compacted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class LongHistory:
    """A warning that the metastore's history is not being compacted.

    The record remains until the revision at which it was written has been compacted.
    """

    KIND: ClassVar[str] = "long_history"

    hours: int
    """The age of the oldest uncompacted revisions when the record was written."""

    @property
    def path(self) -> Path:
        return LONG_HISTORY_PATH


LONG_HISTORY_PATH: Final[Path] = (LongHistory.KIND,)
