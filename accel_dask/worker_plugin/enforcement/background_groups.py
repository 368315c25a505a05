"""The control groups for background work: the loaders and the Dask worker.

Background work has a minimum CPU rate (see `pace.py`). As long as the rate is met, these groups are
in the kernel's idle scheduling class, so any query preempts them immediately. A low weight would
not be enough, because the kernel lets a running task finish its time slice.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from accel_dask.worker_plugin.enforcement.cgroups import Tree
from accel_dask.worker_plugin.enforcement.confinement import Confinement
from accel_dask.worker_plugin.enforcement.group_cpu import GroupCpu, GroupShare
from accel_dask.worker_plugin.enforcement.kernel_files import cpu_seconds
from accel_dask.worker_plugin.enforcement.pace import DEFAULT_WEIGHT, Pace

DASK_WORKER: Final = "dask-worker"
LOADERS: Final = "loaders-of-all"
"""The name of the control group that contains all loaders.

Because they share this group, the loaders together get no more CPU time than one tenant.
"""


class BackgroundGroups:
    """Sets the CPU priority of the loaders and the Dask worker. Not thread-safe."""

    def __init__(self, tree: Tree, group_cpu: GroupCpu, *, yields_cpu: bool) -> None:
        """Create the controller.

        `yields_cpu` allows background work to be put in the kernel's idle scheduling class.
        """
        self._tree = tree
        self._group_cpu = group_cpu
        self._yields_cpu = yields_cpu
        self._worker: Pace | None = None
        self._cpu_seconds: dict[int, float] = {}

    def weigh_loaders(self, loaders: Collection[Confinement]) -> None:
        """Set the CPU weight of each loader.

        The loaders' shared control group gets the highest of these weights.
        """
        for loader in loaders:
            self._group_cpu.apply(loader.path, GroupShare(weight=loader.weight, limit_percent=0))
        if paces := [loader.pace for loader in loaders if loader.parent_group == LOADERS]:
            self._apply(LOADERS, max(paces, key=lambda pace: pace.weight))

    def begin_worker(self) -> None:
        """Create the Dask worker's group, or reset it if it already exists."""
        self._tree.make(DASK_WORKER)
        self._group_cpu.forget(DASK_WORKER)
        self._worker, self._cpu_seconds = Pace(), self._cpu_seconds_now()
        self.compete()

    def update_worker(self, seconds: float) -> None:
        """Record the Dask worker's CPU use in the last `seconds`, and adjust its CPU weight."""
        if self._worker is None:
            return
        before, self._cpu_seconds = self._cpu_seconds, self._cpu_seconds_now()
        used = sum(now - before.get(pid, 0.0) for pid, now in self._cpu_seconds.items())
        self._worker.update(used, seconds)
        self._apply(DASK_WORKER, self._worker)

    def compete(self) -> None:
        """Restore the Dask worker's normal CPU weight. Call this when no executor is running."""
        if self._worker is not None:
            self._group_cpu.apply(DASK_WORKER, GroupShare(weight=DEFAULT_WEIGHT, limit_percent=0))

    def _apply(self, group: str, pace: Pace) -> None:
        yields_cpu = pace.yields_cpu and self._yields_cpu
        share = GroupShare(weight=pace.weight, limit_percent=0, yields_cpu=yields_cpu)
        self._group_cpu.apply(group, share)

    def _cpu_seconds_now(self) -> dict[int, float]:
        return {pid: cpu_seconds(pid) or 0.0 for pid in self._tree.processes(DASK_WORKER)}
