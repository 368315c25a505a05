"""The master's warning that the metastore is not being compacted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class LongHistory:
    """A warning that the metastore's history is not being compacted.

    The master removes the warning once etcd has discarded the history from before the warning was
    written.
    """

    KIND: ClassVar[str] = "long_history"

    hours: int
    """How many hours of history the metastore had when this warning was written."""

    @property
    def path(self) -> Path:
        return LONG_HISTORY_PATH


LONG_HISTORY_PATH: Final[Path] = (LongHistory.KIND,)
