"""Makes Dask's scaling methods take replicas and queries into account.

Replicas and queries are not Dask tasks, so Dask would otherwise ignore them when it adds or removes
workers.

Dask has no plugin hook for `retire_workers` or `adaptive_target`, so this module wraps both methods
on the scheduler object. The scheduler's RPC handlers, HTTP API and metrics then all use the
wrappers.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final

from accel_dask.config import MasterSettings
from accel_dask.errors import StoreError, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.drains import lease_of, unmark_draining
from accel_dask.metastore.records import put_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.guarantees import promises_of
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import master_path, worker_path
from accel_dask.model.moves import drain_progress, draining_hosts, tenants_on
from accel_dask.model.serving.move import Drain, DrainCause
from accel_dask.scheduler_plugin.moves.demand import Demand
from accel_dask.scheduler_plugin.moves.drains import can_drain

logger = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.1
_CANDIDATES: Final = 3
"""The maximum number of non-empty hosts to consider for removal. The emptiest are tried first."""


def removable_hosts(view: ClusterView, names: Collection[str], needed: int) -> set[str]:
    """Return the workers in `names` that Dask can safely remove to scale down to `needed` hosts.

    Return all workers that have no replicas. If every worker has replicas and the cluster is too
    large, return one worker whose replicas fit on the other hosts. This function must check that
    they fit, because Dask's adaptive scaling closes a worker even if its replicas could not be
    moved.
    """
    hosts = [WorkerId(name) for name in names]
    if empty := {str(worker) for worker in hosts if not tenants_on(view, worker)}:
        return empty
    if len(view.workers) <= needed or not draining_hosts(view).isdisjoint(view.workers):
        return set()
    hosts.sort(key=lambda worker: (promises_of(view, worker).resident_bytes, worker))
    return next(({worker} for worker in hosts[:_CANDIDATES] if can_drain(view, worker)), set())


class DaskScaling:
    """Wraps the scaling methods of one Dask scheduler. It runs on the scheduler's event loop."""

    def __init__(
        self,
        scheduler: Any,
        address: str,
        store: StateStore,
        settings: MasterSettings,
        view: Callable[[], ClusterView],
    ) -> None:
        self.demand = Demand(settings.target_utilization)
        self._scheduler = scheduler
        self._address = address
        self._store = store
        self._timeout_seconds = settings.scale_in_seconds
        self._view = view
        self._dask_retire = scheduler.retire_workers
        self._dask_target = scheduler.adaptive_target

    def install(self) -> None:
        """Replace the scheduler's methods with the wrappers."""
        self.sample()
        for method in (self.retire_workers, self.adaptive_target):
            setattr(self._scheduler, method.__name__, method)
            self._scheduler.handlers[method.__name__] = method

    def sample(self) -> None:
        self.demand.observe(self._view(), time.monotonic())

    def adaptive_target(self, target_duration: float | None = None) -> int:
        """Return the number of workers needed for Dask tasks or datasets, whichever is greater."""
        return max(int(self._dask_target(target_duration)), self.demand.hosts)

    async def retire_workers(
        self,
        workers: list[str] | None = None,
        *,
        names: list[object] | None = None,
        close_workers: bool = False,
        remove: bool = True,
        stimulus_id: str | None = None,
        **selection: Any,
    ) -> dict[str, Any]:
        """Move the replicas off the workers, and then let Dask retire the workers.

        If a worker's replicas cannot be moved, the worker keeps running and is omitted from the
        result.
        """
        if (workers is not None) + (names is not None) + bool(selection) > 1:
            raise TypeError(
                "Select the workers to retire in only one way: by address (workers=), by name "
                "(names=), or with other options."
            )
        known = {address: str(state.name) for address, state in self._scheduler.workers.items()}
        if names is not None:
            workers = [address for address, name in known.items() if name in set(map(str, names))]
        elif workers is None:
            workers = self._scheduler.workers_to_close(**selection)
        hosts = {address: WorkerId(known[address]) for address in workers if address in known}
        retired: dict[str, Any] = {}
        leases = {
            host: await asyncio.to_thread(lease_of, self._store, worker_path(host))
            for host in hosts.values()
        }
        try:
            # Mark all hosts before waiting, so that replicas do not move from one to another.
            revisions = [await asyncio.to_thread(self._mark, w) for w in leases if leases[w]]
            empty = await self._wait(set(hosts.values()), max(revisions, default=0))
            retired |= await self._dask_retire(
                [address for address, host in hosts.items() if host in empty],
                close_workers=close_workers,
                remove=remove,
                stimulus_id=stimulus_id,
            )
        finally:
            for address, host in hosts.items():
                await asyncio.to_thread(self._end, host, leases[host] if address in retired else 0)
        return retired

    def _mark(self, host: WorkerId) -> int:
        """Mark a host as draining for as long as this master lives, and return the revision.

        No other process knows about the request, so none would end the drain after a crash.

        Raises:
            StoreUnavailable: If this master is not registered.
        """
        if not (lease_id := lease_of(self._store, master_path(self._address))):
            raise StoreUnavailable(
                f"Cannot retire {host}, because this master is not registered in the metastore. "
                "Retry in a few seconds."
            )
        return put_record(self._store, Drain(worker=host, cause=DrainCause.RETIREMENT), lease_id)

    def _end(self, host: WorkerId, lease_id: int) -> None:
        """Attach a retired host's mark to its lease. Remove the mark if there is no such lease."""
        if lease_id:
            with suppress(StoreError):  # The host has already exited.
                put_record(self._store, Drain(worker=host, cause=DrainCause.RETIREMENT), lease_id)
                return
        unmark_draining(self._store, host, DrainCause.RETIREMENT)

    async def _wait(self, hosts: set[WorkerId], revision: int) -> set[WorkerId]:
        """Wait until each host is empty or cannot be emptied, and return the empty hosts."""
        deadline = time.monotonic() + self._timeout_seconds
        while True:
            view = self._view()
            progress = {host: drain_progress(view, host) for host in hosts & view.workers.keys()}
            left = {host: one for host, one in progress.items() if not one.is_done}
            is_current = view.revision >= revision
            if is_current and all(one.is_stuck for one in left.values()):
                break
            if time.monotonic() >= deadline:
                break
            await asyncio.sleep(_POLL_SECONDS)
        for host, one in left.items():
            limit = f"master.scale_in_seconds ({self._timeout_seconds:g} s) has passed, with {one}"
            logger.warning("Worker %s is not retired: %s", host, one.why_stuck or limit)
        return hosts - left.keys() if is_current else set()
