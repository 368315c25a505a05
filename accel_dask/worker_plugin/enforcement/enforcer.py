"""Enforce the tenants' budgets on a host's processes, using the available kernel facilities.

While any tenant is busy, a thread samples CPU usage and adjusts the weights (see `cpu_shares.py`).
Without control groups, it also kills processes that exceed their memory limit.
"""

from __future__ import annotations

import atexit
import itertools
import logging
import operator
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from accel_dask.errors import ConfigError
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.system import priority
from accel_dask.system.progress import cpu_clock
from accel_dask.worker_plugin.enforcement.background_groups import (
    DASK_WORKER,
    LOADERS,
    BackgroundGroups,
)
from accel_dask.worker_plugin.enforcement.cgroups import Tree
from accel_dask.worker_plugin.enforcement.confinement import Confinement, Role, group_of
from accel_dask.worker_plugin.enforcement.cpu_shares import (
    ACTIVE_CORES,
    FULL_WEIGHT,
    CpuAccount,
    CpuShare,
    kernel_weights,
    settle,
)
from accel_dask.worker_plugin.enforcement.find_cgroups import find_tree
from accel_dask.worker_plugin.enforcement.group_cpu import GroupCpu, GroupShare
from accel_dask.worker_plugin.enforcement.kernel_files import idle_seconds, waited_us
from accel_dask.worker_plugin.enforcement.lifetime import Lifetime

log = logging.getLogger(__name__)

_TICK_SECONDS: Final = 0.1
_WATCH_SECONDS: Final = 0.02
"""The interval for polling memory use. Only processes without a control group are polled."""
_IDLE_TICK_SECONDS: Final = 0.25
"""How often the CPU clocks of idle executors are read, to notice that a query has started."""
_IDLE_ROUND_SECONDS: Final = 10.0
"""The longest time between two rounds while executors are running."""
_CONTENDED: Final = 0.1
"""The threshold for CPU contention, as a fraction of the sampling interval.

The CPU is contended if tasks spent more than this fraction of the interval waiting for a core.
"""


class CpuPolicy(StrEnum):
    """The policy for sharing the CPU among tenants."""

    ADAPTIVE = "adaptive"
    """Share the CPU by weight. In addition, temporarily lower the priority of a tenant that exceeds
    its share while other tenants need the CPU.
    """
    FIXED = "fixed"
    """Share by weight only."""
    NONE = "none"
    """Leave scheduling to the kernel's defaults."""


class Enforcement(StrEnum):
    """The kernel facilities that are used to enforce budgets."""

    AUTO = "auto"
    """Use control groups if available, and otherwise nice values and memory polling."""
    CGROUP = "cgroup"
    """Require control groups. The host fails to start without them."""
    NICE = "nice"
    NONE = "none"


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLimits:
    """The CPU settings from a tenant's quota."""

    share: CpuShare
    limit_percent: int

    @classmethod
    def of(cls, quota: Quota) -> TenantLimits:
        guarantee = quota.cpu_guarantee_percent / 100
        return cls(
            share=CpuShare(weight=quota.cpu_weight, guarantee_cores=guarantee),
            limit_percent=quota.cpu_limit_percent,
        )


_UNKNOWN: Final = TenantLimits.of(Quota())


def make_enforcer(
    name: str,
    cores: float,
    *,
    enforcement: str = "auto",
    policy: str = "adaptive",
    parent: str = "",
) -> Enforcer:
    """Create an `Enforcer` that uses control groups or nice values, as available on this host.

    See `find_tree` for `name` and `parent`.

    Raises:
        ConfigError: If a setting is invalid, or requires a facility that is not available.
    """
    try:
        wanted, mode = Enforcement(enforcement), CpuPolicy(policy)
    except ValueError as error:
        raise ConfigError(f"[host] {error}") from error
    tree, why = None, "disabled by the settings"
    if wanted in {Enforcement.AUTO, Enforcement.CGROUP}:
        tree, why = find_tree(name, parent)
        if tree is None and wanted is Enforcement.CGROUP:
            raise ConfigError(
                f"[host] enforcement is 'cgroup', but control groups are unavailable: {why}. "
                "Set it to 'auto' to run without them."
            )
    return Enforcer(tree, cores, policy=mode, uses_nice=wanted is not Enforcement.NONE, why=why)


class Enforcer:
    """The enforcer of CPU and memory budgets on one host. Thread-safe."""

    def __init__(
        self,
        tree: Tree | None,
        cores: float,
        *,
        policy: CpuPolicy = CpuPolicy.ADAPTIVE,
        uses_nice: bool = True,
        why: str = "",
    ) -> None:
        """Create the enforcer.

        If control groups are not available, `tree` is None and `why` gives the reason.
        """
        self._tree = tree
        self._cores = cores
        self._policy = policy
        self._why = why
        self._watches_memory = tree is None and uses_nice
        self._autogroups = priority.has_autogroups()
        self._nices_threads = priority.may_lower()
        self._uses_nice = tree is None and uses_nice
        self._lock = threading.Lock()
        self._confinements: list[Confinement] = []
        self._exited: list[Confinement] = []
        self._leftover_groups: set[str] = set()
        """The control groups from a previous run that could not be removed yet.

        They still contained processes.
        """
        self._groups: set[str] = set()
        self._lifetime = Lifetime(tree) if tree is not None else None
        self._limits: dict[TenantId, TenantLimits] = {}
        self._group_cpu = GroupCpu(tree) if tree is not None else None
        self._background: BackgroundGroups | None = None
        if tree is not None and self._group_cpu is not None:
            yields_cpu = policy is CpuPolicy.ADAPTIVE
            self._background = BackgroundGroups(tree, self._group_cpu, yields_cpu=yields_cpu)
        self._weights: dict[TenantId, int] = {}
        self._nices: dict[int, int] = {}
        self._accounts: dict[TenantId, CpuAccount] = {}
        self._wake = threading.Event()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name="enforcer", daemon=True)

    # Methods called by the host agent

    def start(self) -> None:
        """Remove the groups of previous runs and start monitoring."""
        if self._lifetime is not None:
            self._leftover_groups = self._lifetime.begin()
        self._thread.start()

    def close(self) -> None:
        """Stop monitoring and remove the groups. Call this after all processes have exited."""
        self._stopping = True
        self._wake.set()
        if self._thread.ident is not None:
            self._thread.join(5.0)
        if self._lifetime is not None and not self._lifetime.end():
            atexit.register(self._lifetime.end)  # The Dask worker exits after the host agent.

    def describe(self) -> str:
        """Return a one-line, human-readable summary of the limits that are actually enforced."""
        always = "DuckDB memory_limit and threads; address-space limit per executor"
        if self._tree is not None:
            pids = ", thread limit" if self._tree.capabilities.pids else ""
            cpu = f"CPU weight ({self._policy})" if self._policy is not CpuPolicy.NONE else "no CPU"
            return f"cgroup v{self._tree.version}: {cpu}, memory limit{pids} per process; {always}"
        if self._uses_nice and self._policy is not CpuPolicy.NONE:
            mode = "per session" if self._autogroups else "per thread"
            if not (self._autogroups or self._nices_threads):
                return f"no cgroups ({self._why}), memory watched by the host; {always}"
            return (
                f"nice {mode} ({self._policy}), memory watched by the host, "
                f"no cgroups ({self._why}); {always}"
            )
        return f"no cgroups ({self._why}); {always}"

    def confine(self, tenant: TenantId, role: Role, name: str, limit_bytes: int) -> Confinement:
        """Create the limits for a process that is about to start.

        Raises:
            OSError: If the kernel rejects the limits.
        """
        with self._lock:  # Prevent the group from being removed while it is still empty.
            parent_group = self._group_for(tenant, role)
            confinement = Confinement(
                self._tree, tenant, role, name, limit_bytes, parent_group=parent_group
            )
            self._confinements.append(confinement)
            self._groups.add(confinement.parent_group)
            self._leftover_groups -= {confinement.parent_group, confinement.path}
            if self._group_cpu is not None:
                self._group_cpu.forget(confinement.parent_group)
        self._apply_weights()
        self._wake.set()
        return confinement

    def pace_load(self, loader: Confinement, pid: int, urgency: float | None) -> None:
        """Set a loader's urgency, which determines its CPU weight. See `Pace`.

        `pid` is the loader's process ID. The process must run in its own session (see `setsid`).
        """
        loader.pace.urgency = urgency
        if loader.pid != pid:
            loader.watch(pid)
            self._apply_weights()

    def _group_for(self, tenant: TenantId, role: Role) -> str:
        """Return the parent control group for a new process, or "" for the tenant's own group.

        The loaders of all tenants normally share one group. If a tenant has a hard CPU limit, its
        loaders stay in the tenant's group so that the limit covers them.
        """
        is_limited = self._tree is not None and self._limits_of(tenant).limit_percent > 0
        if self._policy is CpuPolicy.NONE or is_limited:
            return ""
        return LOADERS if role is Role.LOAD else ""

    def release(self, confinement: Confinement) -> None:
        """Release the limits of a process that has exited."""
        confinement.close()
        with self._lock:
            if confinement in self._confinements:
                self._confinements.remove(confinement)
                self._exited.append(confinement)
            self._nices.pop(confinement.pid, None)
            if self._group_cpu is not None:
                self._group_cpu.forget(confinement.path)
        self._wake.set()

    def set_quotas(self, quotas: Mapping[TenantId, Quota]) -> None:
        """Apply the current quotas of all tenants immediately."""
        limits = {tenant: TenantLimits.of(quota) for tenant, quota in quotas.items()}
        with self._lock:
            if limits == self._limits:
                return
            self._limits = limits
        self._apply_weights()
        self._wake.set()

    def background_files(self) -> tuple[str, ...]:
        """Create the Dask worker's low-priority control group, and return its `cgroup.procs` files.

        The worker joins the group by writing `0` to each file.
        """
        if self._tree is None:
            return ()
        assert self._background is not None
        with self._lock:
            self._leftover_groups.discard(DASK_WORKER)
            self._background.begin_worker()
        return self._tree.join_files(DASK_WORKER)

    def report(self) -> dict[str, Any]:
        """Return each tenant's CPU usage and each process's memory limit, for operators."""
        with self._lock:
            return {
                "what": self.describe(),
                "tenants": {
                    tenant: {
                        "used_cores": round(account.used_cores, 3),
                        "debt_seconds": round(account.debt, 3),
                        "is_demoted": account.is_demoted,
                        "gives_way": account.yields_cpu,
                        "weight": self._weights.get(tenant, 0),
                    }
                    for tenant, account in self._accounts.items()
                },
                "processes": {c.label: c.limit_bytes for c in self._confinements},
            }

    # Methods that run on the enforcer's thread

    def _run(self) -> None:
        at = time.monotonic()
        waited, idle = waited_us(), idle_seconds()
        while not self._stopping:
            if self._is_idle():
                self._wait_for_activity()
                at, waited, idle = time.monotonic(), waited_us(), idle_seconds()
            self._wake.clear()
            self._pause()
            now, waited_now, idle_now = time.monotonic(), waited_us(), idle_seconds()
            seconds = max(now - at, 1e-3)
            is_contended = (
                (waited_now - waited) / 1e6 > _CONTENDED * seconds
                if waited is not None and waited_now is not None
                else idle_now - idle < _CONTENDED * seconds * self._cores
            )
            idle_cores = max(0.0, idle_now - idle) / seconds
            at, waited, idle = now, waited_now, idle_now
            try:
                self._update(seconds, idle_cores, is_contended=is_contended)
            except Exception:  # The thread must keep running.
                log.exception("An enforcement round failed and will be retried")

    def _is_idle(self) -> bool:
        """Return whether another round would change nothing, as long as no executor gets busy."""
        return not (
            self._exited
            or self._leftover_groups
            or (self._groups and not self._confinements)
            or any(c.role is Role.LOAD or not c.pid for c in tuple(self._confinements))
            or any(a.debt or a.used_cores >= ACTIVE_CORES for a in self._accounts.values())
        )

    def _wait_for_activity(self) -> None:
        """Wait until a process starts or exits, a quota changes or an executor uses the CPU."""
        if self._background is not None:
            with self._lock:
                self._background.compete()
        confinements = tuple(self._confinements)
        used = [cpu_clock(c.pid) for c in confinements]
        for tick in itertools.count(1):
            if self._stopping or self._wake.wait(_IDLE_TICK_SECONDS if confinements else None):
                break
            before, used = used, [cpu_clock(c.pid) for c in confinements]
            if (
                max(map(operator.sub, used, before, strict=True))
                >= ACTIVE_CORES * _IDLE_TICK_SECONDS
            ):
                break
            if tick * _IDLE_TICK_SECONDS >= _IDLE_ROUND_SECONDS:
                break
        for confinement in confinements:
            confinement.used_cpu_seconds()  # The next round must not count the idle period.

    def _pause(self) -> None:
        until = time.monotonic() + _TICK_SECONDS
        while (left := until - time.monotonic()) > 0 and not self._stopping:
            if not self._watches_memory:
                time.sleep(left)
                continue
            time.sleep(min(left, _WATCH_SECONDS))
            for confinement in tuple(self._confinements):
                confinement.check_memory()

    def _update(self, seconds: float, idle_cores: float, *, is_contended: bool) -> None:
        self._remove_unused_groups()
        used: dict[TenantId, float] = {}
        loading: dict[TenantId, float] = {}
        for confinement in tuple(self._confinements):
            tenant = confinement.tenant
            totals = used if confinement.parent_group == group_of(tenant) else loading
            taken = confinement.used_cpu_seconds()
            totals[tenant] = totals.get(tenant, 0.0) + taken
            confinement.pace.update(taken, seconds)
        total = sum(used.values()) + sum(loading.values())
        self._accounts = settle(
            self._accounts,
            {tenant: self._limits_of(tenant).share for tenant in used.keys() | loading.keys()},
            used,
            loading,
            seconds=seconds,
            cores=min(self._cores, total / seconds + idle_cores),
            is_contended=is_contended,
        )
        self._apply_weights()
        if self._background is not None:
            with self._lock:
                self._background.update_worker(seconds)

    def _remove_unused_groups(self) -> None:
        for confinement in tuple(self._exited):
            if self._tree is None or self._tree.remove(confinement.path):
                self._exited.remove(confinement)
        with self._lock:
            present = {c.parent_group for c in (*self._confinements, *self._exited)}
            for group in self._groups - present:
                if self._tree is None or self._tree.remove(group):
                    self._groups.discard(group)
                    if self._group_cpu is not None:
                        self._group_cpu.forget(group)
            if self._tree is not None:
                self._leftover_groups -= {
                    path for path in self._leftover_groups if self._tree.remove(path)
                }

    def _limits_of(self, tenant: TenantId) -> TenantLimits:
        return self._limits.get(tenant, _UNKNOWN)

    def _apply_weights(self) -> None:
        with self._lock:
            self._weigh_loaders()
            if self._policy is CpuPolicy.NONE:
                return
            tenants = {c.tenant for c in self._confinements if c.parent_group == group_of(c.tenant)}
            shares = {tenant: self._limits_of(tenant).share for tenant in tenants}
            accounts = self._accounts if self._policy is CpuPolicy.ADAPTIVE else {}
            demoted = {t for t in tenants & accounts.keys() if accounts[t].is_demoted}
            self._weights = kernel_weights(shares, demoted, self._cores)
            if self._group_cpu is not None:
                for tenant, weight in self._weights.items():
                    share = GroupShare(
                        weight=weight,
                        limit_percent=self._limits_of(tenant).limit_percent,
                        yields_cpu=tenant in demoted and accounts[tenant].yields_cpu,
                    )
                    self._group_cpu.apply(group_of(tenant), share)
            if self._uses_nice:
                self._apply_nice(self._weights)

    def _weigh_loaders(self) -> None:
        loaders = [c for c in self._confinements if c.role is Role.LOAD]
        if self._background is not None:
            self._background.weigh_loaders(loaders)
        elif self._uses_nice:
            for loader in loaders:
                self._set_nice(loader.pid, priority.nice_of(loader.pace.weight, FULL_WEIGHT))

    def _apply_nice(self, weights: Mapping[TenantId, int]) -> None:
        full = FULL_WEIGHT * Role.HOT.weight
        for confinement in self._confinements:
            if confinement.role is not Role.LOAD:
                weight = weights[confinement.tenant] * confinement.weight
                self._set_nice(confinement.pid, priority.nice_of(weight, full))

    def _set_nice(self, pid: int, nice: int) -> None:
        if not pid or self._nices.get(pid) == nice:
            return
        if priority.set_nice(pid, nice, autogroup=self._autogroups, threads=self._nices_threads):
            self._nices[pid] = nice
