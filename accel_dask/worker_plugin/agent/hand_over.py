"""Asks the master to move a host's replicas to other hosts before the host shuts down."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import StoreError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.drains import mark_draining
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import WorkerId
from accel_dask.model.moves import drain_progress, draining_hosts
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.move import DrainCause, drain_path

logger = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.1
_ELECTION_SECONDS: Final = 10.0
"""How long a host waits for a master to become the leader.

The previous leader might be shutting down on the same machine.
"""


def hand_over(
    store: StateStore,
    latest_view: Callable[[], ClusterView],
    worker: WorkerId,
    timeout_seconds: float,
    is_reachable: Callable[[], bool],
) -> None:
    """Mark the host as draining, and wait until its replicas have moved or cannot move.

    The host must keep serving during the call. `is_reachable` returns whether the metastore
    responds. Errors are logged rather than raised, because the host must shut down anyway.
    """
    if timeout_seconds <= 0:
        return
    started = led_at = time.monotonic()
    marked_at, logged = 0, ""
    while True:
        view, now = latest_view(), time.monotonic()
        led_at = now if view.leader is not None else led_at
        if not is_reachable():
            obstacle = "the metastore is unreachable"
        elif now - led_at > _ELECTION_SECONDS:
            obstacle = "the cluster has no leading master"
        elif now - started >= timeout_seconds:
            obstacle = f"host.shutdown_seconds ({timeout_seconds:g} s) has passed"
        else:
            obstacle = _obstacle(view, worker)
        progress = drain_progress(view, worker)
        if obstacle or (marked_at and view.revision >= marked_at and not progress.tenants):
            break
        # The mark is written again if it was lost with the host's lease.
        if view.revision >= marked_at and not view.get(drain_path(worker, DrainCause.SHUTDOWN)):
            try:
                marked_at = mark_draining(store, worker, DrainCause.SHUTDOWN)
            except StoreError as error:
                logger.warning("Worker %s could not request its drain: %s", worker, error)
        if progress.tenants and str(progress.tenants) != logged:
            logged = str(progress.tenants)
            logger.info("Worker %s is moving its replicas before it stops: %s", worker, progress)
        time.sleep(_POLL_SECONDS)
    if progress.tenants:
        logger.warning("Worker %s stops with %s, because %s", worker, progress, obstacle)


def _obstacle(view: ClusterView, worker: WorkerId) -> str:
    """Return why the host should stop waiting for its replicas to move, or "" to keep waiting."""
    if not view.workers.keys() - draining_hosts(view) - {worker}:
        return "every other host is draining or offline"
    progress = drain_progress(view, worker)
    is_requested = view.get(drain_path(worker, DrainCause.SHUTDOWN)) is not None
    if not is_requested or not progress.is_stuck or _is_peer_loading(view, worker):
        return ""
    return f"its replicas cannot move: {progress.why_stuck}"


def _is_peer_loading(view: ClusterView, worker: WorkerId) -> bool:
    """Return whether another host is about to serve a shard that only `worker` serves now.

    This happens during a rolling restart, while a restarted host reloads its shards.
    """
    staying = view.workers.keys() - draining_hosts(view) - {worker}
    for route in build_routing(view).datasets.values():
        placement = view.placement(route.dataset_id, route.epoch)
        others = [e for e in route.executors if e.worker != worker and not e.is_cold]
        for shard_id in placement.shards_on(worker) if placement else ():
            attachment = Attachment(route.dataset_id.name, route.epoch, shard_id)
            is_served = any(attachment in executor.attachments for executor in others)
            if placement and not is_served and staying.intersection(placement.workers_of(shard_id)):
                return True
    return False
