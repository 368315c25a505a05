"""Makes a metastore usable after it has been restored from a backup."""

from __future__ import annotations

import time
from dataclasses import replace

from accel_dask.errors import ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import commit_records, retry_on_conflict
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, unchanged
from accel_dask.model.member import LEADER_PATH, META_PATH


def mark_restored(store: StateStore) -> int:
    """Record that the metastore was restored, and return the first number for new epochs.

    Some epoch numbers might have been used since the backup. To avoid reusing them, new epochs are
    numbered from the current Unix time in seconds. This is safe as long as each dataset averages at
    most one epoch per second.

    Raises:
        ConfigError: If the metastore contains no cluster.
    """

    def attempt(view: ClusterView) -> int:
        meta = view.meta
        if meta is None:
            raise ConfigError(
                "The metastore contains no cluster. Check that the backup was restored, and "
                "that the settings store.endpoints and store.prefix are correct."
            )
        first = max(int(time.time()), meta.first_epoch + 1)
        restored = replace(meta, incarnation=meta.incarnation + 1, first_epoch=first)
        commit = Commit(
            requirements=(unchanged(view, META_PATH),),
            # The new incarnation invalidates the leader's fencing token, so elect a leader again.
            changes=(Put(restored), Delete(LEADER_PATH)),
            because="the metastore was restored from a backup",
        )
        commit_records(store, commit)
        return first

    return retry_on_conflict(store, attempt)
