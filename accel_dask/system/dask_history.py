"""How much of the past Dask keeps in a master and on a host.

Dask's own lengths suit a cluster that lives for a computation. Ours lives for months, and its loads
never stop, so every history fills up.
"""

from __future__ import annotations

from typing import Any, Final

import dask.config
from dask.utils import key_split

_LENGTHS: Final = {
    # A dozen logs for Dask's developers. Several hold each load's order, with its list of files.
    "distributed.admin.low-level-log-length": 100,
    # The dashboard's System page shows no more.
    "distributed.admin.system-monitor.log-length": 1000,
    # Nor does its Status page. After one look at it, Dask would keep 100,000 tasks: 100 MiB.
    "distributed.scheduler.dashboard.tasks.task-stream-length": 1000,
}
_UNSET: Final = object()

FORGET_MS: Final = 30_000


def shorten_history() -> None:
    """For the import of a preload: Dask reads the lengths right afterwards, and a nanny hands them
    to its worker. A length that is set in Dask's files or environment stays."""
    chosen = dask.config.collect()
    defaults: dict[str, Any] = {}
    for key, length in _LENGTHS.items():
        # `update_defaults` alone would overrule who asks for exactly Dask's default.
        if dask.config.get(key, _UNSET, config=chosen) is _UNSET:
            dask.config.set({key: length}, config=defaults)
    dask.config.update_defaults(defaults)


def forget_task_keys() -> None:
    """For scheduler and worker, every `FORGET_MS`. Dask caches the prefixes of the last 100,000
    keys, and no load's key comes again."""
    key_split.cache_clear()
