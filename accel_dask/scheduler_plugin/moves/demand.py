"""Computes the number of hosts that the cluster needs, for Dask's and Kubernetes' autoscalers.

The result must not depend on the current number of hosts or on moves in progress. Otherwise,
scaling the cluster to that number would change the number again.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from dataclasses import dataclass
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.guarantees import files_on
from accel_dask.model.ids import ShardId, TenantId
from accel_dask.model.member import Gateway, Worker
from accel_dask.model.moves import spread_of
from accel_dask.model.serving.placement import Serving
from accel_dask.model.tenant import Tenant
from accel_dask.model.views.indexes import EXECUTORS_BY_TENANT, RUNNING_EXECUTORS
from accel_dask.model.views.view import derived

_LOAD_SECONDS: Final = 60.0
"""The period over which the number of running queries is averaged."""
_HOLD_SECONDS: Final = 300.0
"""The reported number of hosts decreases only after demand has stayed lower for this long."""


@dataclass(frozen=True, slots=True)
class _Needs:
    """What one tenant's serving epochs need. Suspended executors need nothing."""

    memory_bytes: int = 0
    min_hosts: int = 0
    max_hosts: float = 0
    """The maximum number of hosts that the tenant's queries can make use of."""


@derived(Tenant)
def _needs_of(view: ClusterView, tenant: TenantId, /) -> _Needs:
    declared, shard_bytes, replicas, is_together = view.tenant(tenant), 0, 0, True
    for serving in view.records(Serving, tenant):
        epoch = view.epoch(serving.dataset_id, serving.epoch)
        placement = view.placement(serving.dataset_id, serving.epoch)
        if epoch is None or placement is None:
            continue
        sizes: dict[ShardId, int] = {}
        for worker, shards in placement.by_host.items():
            files = files_on(view, worker)
            sizes.update((shard_id, files[shard_id]) for shard_id in shards)
        spread = spread_of(view, placement)
        count = 1 if spread is Spread.EVERYWHERE else epoch.replicas
        shard_bytes += count * sum(sizes.values())
        replicas = max(replicas, count)
        is_together &= spread is Spread.TOGETHER
    if declared is None or not replicas:
        return _Needs()
    quota = declared.quota
    by_quota = 0 if is_together else math.ceil(shard_bytes / max(1, quota.shard_bytes_per_host))
    hosts = max(replicas, by_quota)
    on = view.names(EXECUTORS_BY_TENANT, tenant)
    is_suspended = on and not any(view.names(RUNNING_EXECUTORS, worker, tenant) for worker in on)
    memory_bytes = shard_bytes + (0 if is_suspended else hosts * quota.executor_memory_bytes)
    return _Needs(memory_bytes, hosts, replicas if is_together else math.inf)


def hosts_for_memory(view: ClusterView, utilization: float) -> int:
    """Return how many hosts are needed to hold all replicas at the given memory `utilization`."""
    needs = [_needs_of(view, tenant.tenant) for tenant in view.records(Tenant)]
    sizes = [host.memory_bytes for host in view.records(Worker)]
    fewest = max((one.min_hosts for one in needs), default=0)
    if not sum(sizes):
        return max(1, fewest)
    usable = utilization * sum(sizes) / len(sizes)
    # Count at most `max_hosts` for each tenant. A tenant cannot use more hosts than that, even if
    # its hosts are filled beyond `utilization`.
    hosts = sum(min(one.memory_bytes / usable, one.max_hosts) for one in needs)
    return max(1, fewest, math.ceil(hosts))


def hosts_for_queries(view: ClusterView, utilization: float) -> float:
    """Return how many hosts are needed for the running queries at the given CPU `utilization`.

    Each running query is assumed to use one core. Queued queries do not count. They are waiting
    because of their tenant's `concurrency` limit, and adding hosts does not raise that limit.
    """
    cores = [host.cores for host in view.records(Worker)]
    running = Counter[TenantId]()
    for gateway in view.records(Gateway):
        running.update({load.tenant: load.in_use for load in gateway.admission if load.in_use})
    if not sum(cores):
        return 0.0
    usable = utilization * sum(cores) / len(cores)
    return sum(min(n / usable, _needs_of(view, tenant).max_hosts) for tenant, n in running.items())


class Demand:
    """Smooths the required number of hosts over time. This class is not thread-safe."""

    def __init__(self, utilization: float) -> None:
        self._utilization = utilization
        self._memory: tuple[ClusterView, int] | None = None
        """The result of `hosts_for_memory`, which reads every tenant, and the view that it used."""
        self._loads: deque[tuple[float, float]] = deque()
        self._targets: deque[tuple[float, int]] = deque()

    @property
    def hosts(self) -> int:
        """The number of hosts that the cluster needs."""
        return max((hosts for _, hosts in self._targets), default=1)

    def observe(self, view: ClusterView, now: float) -> None:
        """Take a sample at the monotonic time `now`. Call this at regular intervals."""
        if not self._targets:  # A new master does not know the recent load.
            self._targets.append((now, len(view.workers)))
        self._loads.append((now, hosts_for_queries(view, self._utilization)))
        while self._loads[0][0] <= now - _LOAD_SECONDS:
            self._loads.popleft()
        load = math.ceil(sum(hosts for _, hosts in self._loads) / len(self._loads))
        if self._memory is None or view.differs_from(self._memory[0], ignoring=Gateway):
            self._memory = view, hosts_for_memory(view, self._utilization)
        self._targets.append((now, max(load, self._memory[1])))
        while self._targets[0][0] <= now - _HOLD_SECONDS:
            self._targets.popleft()
