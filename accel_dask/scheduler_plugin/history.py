"""Finds out whether the store compacts, before its database is full.

etcd's API does not tell its flags, and the master does not compact it: others may share it.
"""

from __future__ import annotations

import math
from typing import Final

from accel_dask.metastore.base import StateStore
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.history import LONG_HISTORY_PATH, LongHistory
from accel_dask.scheduler_plugin.round import Round

LOOK_SECONDS: Final = 300.0
MOST_HOURS: Final = 3
"""Above what a retention of one hour keeps, which is up to two."""


class HistoryCheck:
    """Remembers a revision, and asks now and then whether the store still has it. For one term."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._looked_at = -math.inf
        self._revision = 0
        self._revision_at = 0.0

    def commit(self, round_: Round) -> Commit | None:
        """What writes or deletes the `LongHistory`, if that is due.

        Raises:
            StoreError: the store could not be asked.
        """
        now = round_.ages.now
        if now - self._looked_at < LOOK_SECONDS:
            return None
        self._looked_at = now
        if (noted := round_.view.get(LONG_HISTORY_PATH)) is not None:
            if self._has_history_before(noted.mod_revision):
                return None
            return round_.commit("etcd has compacted", (), Delete(LONG_HISTORY_PATH))
        if not self._revision or not self._has_history_before(self._revision):
            self._revision, self._revision_at = round_.view.revision, now
        if now - self._revision_at < MOST_HOURS * 3600:
            return None
        because = f"etcd keeps more than {MOST_HOURS} hours of history"
        return round_.commit(because, (), Put(LongHistory(hours=MOST_HOURS)))

    def _has_history_before(self, revision: int) -> bool:
        """A store to which nobody writes keeps its newest revision, however it compacts."""
        return self._store.has_revision(revision - 1)
