"""Groups that stand behind the queries of all tenants: the loaders' and the Dask worker's.

While they keep their pace (`pace.py`) they give way at once to whoever wakes up. A low weight alone
would not do: the kernel lets whoever runs finish its slice.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from accel_dask.worker_plugin.enforcement.cgroups import Tree
from accel_dask.worker_plugin.enforcement.confinement import Confinement
from accel_dask.worker_plugin.enforcement.group_cpu import GroupCpu, GroupShare
from accel_dask.worker_plugin.enforcement.kernel_files import cpu_seconds
from accel_dask.worker_plugin.enforcement.pace import USUAL_WEIGHT, Pace

DASK_WORKER: Final = "dask-worker"
LOADERS: Final = "loaders-of-all"
"""One group, so that any number of loaders weigh no more than one tenant."""


class BehindQueries:
    """Not safe to use from several threads."""

    def __init__(self, tree: Tree, group_cpu: GroupCpu, *, gives_way: bool) -> None:
        """`gives_way`: whether to use the kernel's idle class."""
        self._tree = tree
        self._group_cpu = group_cpu
        self._gives_way = gives_way
        self._worker: Pace | None = None
        self._cpu_seconds: dict[int, float] = {}

    def weigh_loaders(self, loaders: Collection[Confinement]) -> None:
        """Their group weighs what the most urgent one does, and each has its own weight in it."""
        for loader in loaders:
            self._group_cpu.apply(loader.path, GroupShare(weight=loader.weight, limit_percent=0))
        if paces := [loader.pace for loader in loaders if loader.among == LOADERS]:
            self._apply(LOADERS, max(paces, key=lambda pace: pace.weight))

    def begin_worker(self) -> None:
        """Make the Dask worker's group, perhaps not for the first time."""
        self._tree.make(DASK_WORKER)
        self._group_cpu.forget(DASK_WORKER)
        self._worker, self._cpu_seconds = Pace(), self._cpu_seconds_now()
        self.compete()

    def look_at_worker(self, seconds: float) -> None:
        """After `seconds` more."""
        if self._worker is None:
            return
        before, self._cpu_seconds = self._cpu_seconds, self._cpu_seconds_now()
        used = sum(now - before.get(pid, 0.0) for pid, now in self._cpu_seconds.items())
        self._worker.look(used, seconds)
        self._apply(DASK_WORKER, self._worker)

    def compete(self) -> None:
        """There are no queries; nobody will look for a while."""
        if self._worker is not None:
            self._group_cpu.apply(DASK_WORKER, GroupShare(weight=USUAL_WEIGHT, limit_percent=0))

    def _apply(self, group: str, pace: Pace) -> None:
        gives_way = pace.gives_way and self._gives_way
        share = GroupShare(weight=pace.weight, limit_percent=0, gives_way=gives_way)
        self._group_cpu.apply(group, share)

    def _cpu_seconds_now(self) -> dict[int, float]:
        return {pid: cpu_seconds(pid) or 0.0 for pid in self._tree.processes(DASK_WORKER)}
