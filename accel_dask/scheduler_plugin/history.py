"""Warns if etcd never compacts its history, which would eventually fill its database.

etcd's API does not show whether compaction is enabled. The master does not compact etcd itself,
because other applications may share the same etcd.
"""

from __future__ import annotations

import math
from typing import Final

from accel_dask.metastore.base import StateStore
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.history import LONG_HISTORY_PATH, LongHistory
from accel_dask.scheduler_plugin.round import Round

CHECK_SECONDS: Final = 300.0
MAX_HOURS: Final = 3
"""The master warns if etcd still has revisions that are this many hours old.

The value must be greater than 2. With the usual retention period of one hour, an etcd that compacts
correctly can still have revisions that are two hours old.
"""


class HistoryCheck:
    """Detects an etcd that does not compact its history.

    The check remembers one revision and periodically tests whether etcd still has it.
    """

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._checked_at = -math.inf
        self._revision = 0
        self._revision_at = 0.0

    def commit(self, round_: Round) -> Commit | None:
        """Return a commit that sets or clears the warning about uncompacted etcd history.

        The warning is stored as a `LongHistory` record. Return None if nothing has changed.

        Raises:
            StoreError: If the metastore could not be read.
        """
        now = round_.ages.now
        if now - self._checked_at < CHECK_SECONDS:
            return None
        self._checked_at = now
        if (noted := round_.view.get(LONG_HISTORY_PATH)) is not None:
            if self._has_history_before(noted.mod_revision):
                return None
            return round_.commit("etcd has compacted", (), Delete(LONG_HISTORY_PATH))
        if not self._revision or not self._has_history_before(self._revision):
            self._revision, self._revision_at = round_.view.revision, now
        if now - self._revision_at < MAX_HOURS * 3600:
            return None
        because = f"etcd retains more than {MAX_HOURS} hours of history"
        return round_.commit(because, (), Put(LongHistory(hours=MAX_HOURS)))

    def _has_history_before(self, revision: int) -> bool:
        """Return whether etcd still has the revision just before `revision`.

        An idle etcd never compacts its newest revision. A check of `revision` itself could
        therefore give a false warning.
        """
        return self._store.has_revision(revision - 1)
