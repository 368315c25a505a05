"""Limits the memory and CPU time that Dask spends on diagnostics in masters and hosts.

Dask's defaults suit a cluster that lives for one computation. An accel-dask cluster runs loads for
months, so every history buffer eventually fills up. Dask is idle for most of that time, but its
timers would still take CPU time from the executors.
"""

from __future__ import annotations

from functools import wraps
from typing import Any, Final

import dask.config
from dask.utils import key_split, parse_timedelta

IDLE_HEARTBEAT_SECONDS: Final = 2.5
"""The interval between the heartbeats of a Dask worker that has no tasks."""
_DEFAULTS: Final = {
    # The length of about a dozen debug logs. Several of these logs store each load request,
    # including the request's list of files.
    "distributed.admin.low-level-log-length": 100,
    # The dashboard's System page shows no more samples than this.
    "distributed.admin.system-monitor.log-length": 1000,
    # Likewise for the Status page. Once it is opened, Dask would retain 100,000 tasks (100 MiB).
    "distributed.scheduler.dashboard.tasks.task-stream-length": 1000,
    # With this timer, Dask notices an event loop that is blocked for three seconds.
    "distributed.admin.tick.interval": "2s",
    "distributed.admin.tick.cycle": "10s",
    "distributed.admin.system-monitor.interval": "5s",
    "distributed.scheduler.dashboard.bokeh-application.keep_alive_milliseconds": 10_000,
    "distributed.scheduler.dashboard.bokeh-application.check_unused_sessions_milliseconds": 10_000,
    "distributed.scheduler.active-memory-manager.interval": "10s",
    # The master's own client runs in the scheduler, and does not read this information.
    "distributed.client.scheduler-info-interval": "60s",
    "distributed.worker.memory.monitor-interval": "1s",
    # The profiler wakes a worker 100 times per second. Loads run in other processes anyway.
    "distributed.worker.profile.enabled": False,
}
_UNSET: Final = object()
_TIMERS_MS: Final = {
    "idle-timeout": 5000,
    "no-workers-timeout": 2000,
    "find-missing": 5000,
    "shift_counters": 30_000,
}
"""The intervals of the timers for which Dask has no setting."""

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


def memory_check_ms() -> float:
    """Return the configured interval at which a Dask worker's memory use is checked."""
    interval = dask.config.get("distributed.worker.memory.monitor-interval")
    return 1000 * float(parse_timedelta(interval))


def slow_down_timers(server: Any) -> None:
    """Lengthen the intervals of the fixed timers of a Dask scheduler, nanny or worker."""
    for name in _TIMERS_MS.keys() & server.periodic_callbacks.keys():
        server.periodic_callbacks[name].callback_time = _TIMERS_MS[name]


def slow_down_idle_heartbeats(scheduler: Any) -> None:
    """Make the scheduler request fewer heartbeats from the workers that have no tasks."""
    handle = scheduler.handlers["heartbeat_worker"]

    @wraps(handle)  # Dask inspects the signatures of handlers.
    def handle_heartbeat(**heartbeat: Any) -> Any:
        response = handle(**heartbeat)
        worker = scheduler.workers.get(heartbeat["address"])
        if response["status"] == "OK" and worker is not None and not worker.processing:
            response["heartbeat-interval"] = max(
                response["heartbeat-interval"], IDLE_HEARTBEAT_SECONDS
            )
        return response

    scheduler.handlers["heartbeat_worker"] = handle_heartbeat


def forget_task_keys() -> None:
    """Clear the cache in which Dask maps task keys to their prefixes.

    Dask caches the last 100,000 keys. Every load task has a new key, so the cache only wastes
    memory. Schedulers and workers should call this function every `FORGET_MS`.
    """
    key_split.cache_clear()
