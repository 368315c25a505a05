"""Schedules a user's Dask task on a host where the task's shard is in memory.

The host is chosen when the task graph is submitted, because shards may have moved since the graph
was built. The choice is only a preference. If no host has the shard, the task runs anywhere and
reads through a gateway.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Revision, WorkerId
from accel_dask.model.routing import executor_routes
from accel_dask.model.serving.shard_ref import ShardRef

_MAX_DEPTH: Final = 8
_MAX_ITEMS: Final = 1000
"""The number of items to examine in each list or dict when searching a task for a `ShardRef`.

Later items can be skipped, because a `ShardRef` is always among a Dask task's first arguments.
"""


class ShardPlaces:
    """A cache that maps each shard to the hosts where it is in memory."""

    def __init__(self) -> None:
        self._revision: Revision | None = None
        self._hosts: Mapping[ShardRef, tuple[WorkerId, ...]] = {}

    def prefer(self, scheduler: Any, tasks: Iterable[Any], view: ClusterView) -> int:
        """Set each Dask task's preferred hosts to those that have the task's shard in memory.

        Return the number of tasks that were given a preference.
        """
        preferred = 0
        for key in tasks:
            state = scheduler.tasks.get(key)
            if state is None or state.run_spec is None or state.worker_restrictions:
                continue
            wanted = shard_of(state.run_spec)
            if wanted is None:
                continue
            names = self._hosts_of(wanted, view)
            addresses = {scheduler.aliases[name] for name in names if name in scheduler.aliases}
            if addresses:
                state.worker_restrictions = addresses
                state.loose_restrictions = True
                preferred += 1
        return preferred

    def _hosts_of(self, wanted: ShardRef, view: ClusterView) -> tuple[WorkerId, ...]:
        if view.revision != self._revision:
            self._hosts, self._revision = shard_hosts(view), view.revision
        return self._hosts.get(wanted, ())


def shard_hosts(view: ClusterView) -> Mapping[ShardRef, tuple[WorkerId, ...]]:
    """Map each shard to the hosts where a READY executor has the shard in memory."""
    hosts: dict[ShardRef, dict[WorkerId, None]] = {}
    for executor in executor_routes(view):
        if executor.is_cold or executor.worker not in view.workers:
            continue
        for attachment in executor.attachments:
            ref = ShardRef(
                executor.tenant, attachment.dataset, attachment.epoch, attachment.shard_id
            )
            hosts.setdefault(ref, {})[executor.worker] = None
    return {ref: tuple(workers) for ref, workers in hosts.items()}


def shard_of(task: Any, depth: int = 0) -> ShardRef | None:
    """Return the shard that a Dask task reads, or None if it reads no shard.

    Nested tasks, which result from Dask's task fusion, are searched too.
    """
    if isinstance(task, ShardRef):
        return task
    if depth >= _MAX_DEPTH:
        return None
    for inside in _inside(task):
        shard_ref = shard_of(inside, depth + 1)
        if shard_ref is not None:
            return shard_ref
    return None


def _inside(task: Any) -> Iterable[Any]:
    if isinstance(task, dict):
        return list(task.values())[:_MAX_ITEMS]
    if isinstance(task, list | tuple):
        return task[:_MAX_ITEMS]
    # Dask's task objects, including its list and dict wrappers, store their arguments here.
    args, kwargs = getattr(task, "args", ()), getattr(task, "kwargs", None)
    inside = list(args[:_MAX_ITEMS]) if isinstance(args, list | tuple) else []
    return [*inside, *(kwargs.values() if isinstance(kwargs, dict) else ())]
