"""Limits the memory and CPU time that Dask spends on diagnostics in masters and hosts.

Dask's defaults suit a cluster that lives for one computation. An accel-dask cluster runs loads for
months, so every history buffer eventually fills up. Dask is idle for most of that time, but its
timers would still take CPU time from the executors.
"""

from __future__ import annotations

from typing import Any, Final

import dask.config
from dask.utils import key_split

TICK_MS: Final = 500
"""The interval of the timer with which Dask notices an event loop that is blocked for seconds."""
_DEFAULTS: Final = {
    # The length of about a dozen debug logs. Several of these logs store each load request,
    # including the request's list of files.
    "distributed.admin.low-level-log-length": 100,
    # The dashboard's System page shows no more samples than this.
    "distributed.admin.system-monitor.log-length": 1000,
    # Likewise for the Status page. Once it is opened, Dask would retain 100,000 tasks (100 MiB).
    "distributed.scheduler.dashboard.tasks.task-stream-length": 1000,
    "distributed.admin.tick.interval": f"{TICK_MS}ms",
    "distributed.admin.system-monitor.interval": "2s",
    # The profiler wakes a worker 100 times per second. Loads run in other processes anyway.
    "distributed.worker.profile.enabled": False,
}
_UNSET: Final = object()

FORGET_MS: Final = 30_000


def set_dask_defaults() -> None:
    """Reduce Dask's histories and timers, except those that the user has configured.

    Call this while a preload module is being imported. Dask reads the values immediately afterward.
    A worker inherits them from its nanny.
    """
    chosen = dask.config.collect()
    defaults: dict[str, Any] = {}
    for key, value in _DEFAULTS.items():
        # `update_defaults` alone would override a setting that happens to equal Dask's default.
        if dask.config.get(key, _UNSET, config=chosen) is _UNSET:
            dask.config.set({key: value}, config=defaults)
    dask.config.update_defaults(defaults)


def forget_task_keys() -> None:
    """Clear the cache in which Dask maps task keys to their prefixes.

    Dask caches the last 100,000 keys. Every load task has a new key, so the cache only wastes
    memory. Schedulers and workers should call this function every `FORGET_MS`.
    """
    key_split.cache_clear()
