"""The resource limits of one process, enforced by a control group or by polling."""

from __future__ import annotations

import hashlib
import logging
import secrets
import threading
from collections.abc import Callable, Iterable
from enum import StrEnum
from functools import cache
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB
from accel_dask.worker_plugin.enforcement.cgroups import Tree
from accel_dask.worker_plugin.enforcement.cpu_shares import FULL_WEIGHT
from accel_dask.worker_plugin.enforcement.kernel_files import cpu_seconds, private_bytes
from accel_dask.worker_plugin.enforcement.pace import Pace

log = logging.getLogger(__name__)

_NAMING_KEY: Final = secrets.token_bytes(16)
"""A random key for hashing tenant names into control group names.

Without a key, anyone could identify a tenant's group by hashing likely names.
"""
_MAX_THREADS: Final = 4096
"""The maximum number of threads in one process. A busy executor has hundreds."""


class Role(StrEnum):
    """The kind of work that a process does for its tenant."""

    HOT = "hot"
    COLD = "cold"
    LOAD = "load"

    @property
    def weight(self) -> int:
        """The CPU weight relative to the other processes of the same tenant."""
        return {Role.HOT: 100, Role.COLD: 25, Role.LOAD: 10}[self]


@cache
def group_of(tenant: TenantId) -> str:
    """Return the name of the tenant's control group.

    Every user of the machine can see control group names, so the tenant's name is hashed to keep it
    secret.
    """
    return hashlib.blake2b(tenant.encode(), key=_NAMING_KEY, digest_size=6).hexdigest()


class Confinement:
    """The resource limits of one process.

    `Enforcer.confine` creates this object. Close it after the process has exited.
    """

    def __init__(
        self,
        tree: Tree | None,
        tenant: TenantId,
        role: Role,
        name: str,
        limit_bytes: int,
        *,
        parent_group: str = "",
    ) -> None:
        """Create the process's control group.

        `name` must be unique to the process. `parent_group` defaults to the tenant's group.
        """
        self.tenant: Final = tenant
        self.role: Final = role
        self.parent_group: Final = parent_group or group_of(tenant)
        self.path: Final = f"{self.parent_group}/{role}-{name}"
        self.label: Final = f"{tenant}/{role}-{name}"
        """The name that is shown to operators."""
        self.limit_bytes = limit_bytes
        self.join_files: tuple[str, ...] = ()
        """The `cgroup.procs` files of the control group.

        The process's first action must be to join the group, by writing `0` to each file.
        """
        self.pid = 0
        self.pace: Final = Pace()
        """Tracks whether a loader gets its minimum CPU rate. A loader that falls behind gets a
        higher CPU weight.
        """
        self.is_closed = False
        self._tree = tree
        self._lock = threading.Lock()
        self._kill: Callable[[str], None] | None = None
        self._cpu_seconds = 0.0
        if tree is not None:
            try:
                self._make(tree)
            except OSError:
                tree.remove(self.path)
                raise

    def _make(self, tree: Tree) -> None:
        tree.make(self.path)
        tree.set_cpu_weight(self.path, self.role.weight)
        if tree.capabilities.pids:
            tree.set_pids_limit(self.path, _MAX_THREADS)
        tree.set_memory_limit(self.path, self.limit_bytes)
        self.join_files = tree.join_files(self.path)

    @property
    def weight(self) -> int:
        """The current CPU weight within the parent group."""
        if self.role is Role.LOAD:
            return Role.HOT.weight * self.pace.weight // FULL_WEIGHT
        return self.role.weight

    @property
    def bounds_memory(self) -> bool:
        """Whether the kernel enforces the memory limit. If not, the host must poll the usage."""
        return self._tree is not None

    def watch(self, pid: int, kill: Callable[[str], None] | None = None) -> None:
        """Start monitoring the process `pid`.

        `kill(reason)` must terminate the process. Without `kill`, memory use is not monitored.
        """
        self._cpu_seconds = cpu_seconds(pid) or 0.0
        self._kill = kill
        self.pid = pid

    def used_cpu_seconds(self) -> float:
        """Return the CPU time used since the previous call."""
        if self.is_closed:
            return 0.0
        before, self._cpu_seconds = self._cpu_seconds, self._total_cpu_seconds()
        return max(0.0, self._cpu_seconds - before)

    def _total_cpu_seconds(self) -> float:
        pids: Iterable[int] = (self.pid,) if self.pid else ()
        if not self.pid and self._tree is not None:  # The process is still starting.
            pids = self._tree.processes(self.path)
        return sum(cpu_seconds(pid) or 0.0 for pid in pids)

    def set_limit(self, limit_bytes: int) -> None:
        """Change the memory limit of the running process.

        The process is killed if it exceeds the new limit and the kernel cannot reclaim enough
        memory.
        """
        with self._lock:
            if self.is_closed or limit_bytes == self.limit_bytes:
                return
            self.limit_bytes = limit_bytes
            if self._tree is None:
                return
            try:
                self._tree.set_memory_limit(self.path, limit_bytes)
            except OSError as error:
                self._kill_over_limit(
                    f"its limit was lowered to {limit_bytes // MIB} MiB ({error})"
                )

    def check_memory(self) -> None:
        """Kill the process if it exceeds its memory limit. Do nothing if a cgroup enforces the
        limit.
        """
        if self.bounds_memory or self._kill is None or not self.pid or self.is_closed:
            return
        used = private_bytes(self.pid)
        if used is not None and used > self.limit_bytes:
            self._kill_over_limit(
                f"it used {used // MIB} MiB, and its limit is {self.limit_bytes // MIB} MiB"
            )

    def _kill_over_limit(self, reason: str) -> None:
        log.warning("Killing %s because it exceeds its memory limit: %s", self.label, reason)
        if self._kill is not None:
            self._kill(f"it exceeded its memory limit: {reason}")

    def was_killed_for_memory(self) -> bool:
        """Return whether the kernel has killed a process in the group for lack of memory."""
        return self._tree is not None and self._tree.memory_kills(self.path) > 0

    def close(self) -> None:
        """Record that the process has exited."""
        with self._lock:
            self.is_closed = True
