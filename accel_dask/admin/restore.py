"""Prepares a metastore that was restored from a backup for use."""

from __future__ import annotations

import time
from dataclasses import replace

from accel_dask.admin.changes import commit_records, retry_on_conflict
from accel_dask.errors import ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, unchanged
from accel_dask.model.member import LEADER_PATH, META_PATH


def mark_restored(store: StateStore) -> int:
    """Record that the metastore was restored, and return the lowest number of any new epoch.

    A backup does not know which epoch numbers were used after it was taken. New epochs are
    therefore numbered from the current Unix time in seconds. That is above all earlier numbers,
    unless a dataset has averaged more than one epoch per second since an earlier restore.

    Raises:
        ConfigError: If the metastore contains no cluster.
    """

    def attempt(view: ClusterView) -> int:
        meta = view.meta
        if meta is None:
            raise ConfigError(
                "The metastore contains no cluster. Check that the backup was restored, and check "
                "[store] endpoints and prefix."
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
