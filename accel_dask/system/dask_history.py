"""Limits the history that Dask retains in masters and hosts.

Dask's defaults suit a cluster that lives for one computation. An accel-dask cluster runs loads for
months, so every history buffer eventually fills up.
"""

from __future__ import annotations

from typing import Any, Final

import dask.config
from dask.utils import key_split

_LENGTHS: Final = {
    # The length of about a dozen debug logs. Several of these logs store each load request,
    # including the request's list of files.
    "distributed.admin.low-level-log-length": 100,
    # The dashboard's System page shows no more samples than this.
    "distributed.admin.system-monitor.log-length": 1000,
    # Likewise for the Status page. Once it is opened, Dask would retain 100,000 tasks (100 MiB).
    "distributed.scheduler.dashboard.tasks.task-stream-length": 1000,
}
_UNSET: Final = object()

FORGET_MS: Final = 30_000


def shorten_history() -> None:
    """Reduce the size of Dask's history buffers, except those that the user has configured.

    Call this while a preload module is being imported. Dask reads the sizes immediately afterward.
    A worker inherits them from its nanny.
    """
    chosen = dask.config.collect()
    defaults: dict[str, Any] = {}
    for key, length in _LENGTHS.items():
        # `update_defaults` alone would override a setting that happens to equal Dask's default.
        if dask.config.get(key, _UNSET, config=chosen) is _UNSET:
            dask.config.set({key: length}, config=defaults)
    dask.config.update_defaults(defaults)


def forget_task_keys() -> None:
    """Clear the cache in which Dask maps task keys to their prefixes.

    Dask caches the last 100,000 keys. Every load task has a new key, so the cache only wastes
    memory. Schedulers and workers should call this function every `FORGET_MS`.
    """
    key_split.cache_clear()
