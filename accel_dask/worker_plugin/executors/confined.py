"""Start executors within their tenants' budgets, and apply budget changes while they run."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import replace

from accel_dask.errors import ExecutorUnavailable
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.memory_limits import (
    cold_limit_bytes,
    engine_quota,
    executor_limit_bytes,
)
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.worker_plugin.enforcement.confinement import Confinement, Role
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.ports import Listener
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from accel_dask.worker_plugin.known_files import ShardFiles

log = logging.getLogger(__name__)


class ConfinedExecutors:
    """The host agent's executors and their resource limits. Thread-safe."""

    def __init__(
        self,
        executors: ExecutorHost,
        enforcer: Enforcer,
        worker: WorkerId,
        view: Callable[[], ClusterView],
        files: ShardFiles,
    ) -> None:
        self._executors = executors
        self._enforcer = enforcer
        self._tenants: tuple[Versioned[Tenant], ...] = ()
        self._worker = worker
        self._view = view
        self._files = files
        self._lock = threading.Lock()
        self._confinements: dict[tuple[str, int], tuple[ExecutorSpec, Confinement]] = {}

    def launch(
        self, spec: ExecutorSpec, timeout_seconds: float, listener: Listener
    ) -> RunningExecutor:
        """Start an executor. Its memory limit is whatever remains of the tenant's quota.

        Raises:
            ExecutorUnavailable: If the kernel rejects the resource limits.
            AccelError: See `ExecutorHost.launch`.
        """
        limit = self._limit_bytes(self._view(), spec)
        name = f"{spec.generation}-{spec.incarnation[:8]}-{spec.resumptions}"
        try:
            role = Role.HOT if spec.cold is None else Role.COLD
            confinement = self._enforcer.confine(spec.tenant, role, name, limit)
        except OSError as error:
            raise ExecutorUnavailable(
                f"Could not apply resource limits to the executor of tenant {spec.tenant}, "
                f"generation {spec.generation}: {error}."
            ) from error
        spec = replace(
            spec,
            quota=engine_quota(spec.quota, limit),
            join_files=confinement.join_files,
        )
        with self._lock:
            self._confinements[spec.incarnation, spec.resumptions] = (spec, confinement)
        try:
            running = self._executors.launch(spec, timeout_seconds, listener)
        except BaseException:
            self.ended(spec)
            raise
        confinement.watch(running.pid, running.kill)
        if running.has_ended:
            self.ended(spec)
        return running

    def ended(self, spec: ExecutorSpec) -> None:
        """Release the resource limits of an executor that has exited."""
        with self._lock:
            _, confinement = self._confinements.pop(
                (spec.incarnation, spec.resumptions), (spec, None)
            )
        if confinement is None:
            return
        if confinement.was_killed_for_memory():
            log.warning(
                "The kernel killed the executor of tenant %s, generation %d, for exceeding its "
"memory limit of %d MiB",
                spec.tenant, spec.generation, confinement.limit_bytes // MIB,
            )  # fmt: skip
        self._enforcer.release(confinement)

    def running_bytes(self) -> dict[TenantId, int]:
        """Return the executor memory of each tenant that has a process, or is starting one."""
        with self._lock:
            specs = [spec for spec, _ in self._confinements.values()]
        return {spec.tenant: spec.quota.executor_memory_bytes for spec in specs}

    def follow(self, view: ClusterView) -> None:
        """Apply changed quotas to the running executors."""
        tenants = view.of(Tenant)
        if tenants is not self._tenants:
            self._enforcer.set_quotas({t.record.tenant: t.record.quota for t in tenants})
            self._tenants = tenants
        with self._lock:
            running = tuple(self._confinements.values())
        for spec, confinement in running:
            confinement.set_limit(self._limit_bytes(view, spec))

    def _limit_bytes(self, view: ClusterView, spec: ExecutorSpec) -> int:
        tenant = view.tenant(spec.tenant)
        quota = tenant.quota if tenant else Quota()
        if spec.cold is not None:
            return cold_limit_bytes(quota)
        return executor_limit_bytes(quota, self._shard_bytes(view, spec))

    def _shard_bytes(self, view: ClusterView, spec: ExecutorSpec) -> int:
        """Return the total size of the shard files that the tenant is using on this host."""
        shards = {attachment.shard_id for attachment in spec.attachments}
        shards |= attached_shards(view, self._worker, spec.tenant)
        manifests = (self._files.manifest(shard) for shard in shards)
        return sum(manifest.file_bytes for manifest in manifests if manifest is not None)


def attached_shards(view: ClusterView, worker: WorkerId, tenant: TenantId) -> set[ShardId]:
    """Return the shards that the tenant's executors use on `worker`."""
    plans: tuple[ExecutorPlan, ...] = view.plans_on(worker, tenant)
    return {attachment.shard_id for plan in plans for attachment in plan.attachments}
