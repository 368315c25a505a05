"""Runs the shard loads that the master requests through the host's `DirectLoads` record.

The master uses that record instead of Dask tasks while the host's Dask worker is disconnected.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, WorkerId
from accel_dask.model.serving.direct_loads import DirectLoad, DirectLoads, direct_loads_path
from accel_dask.system.retry import Backoff

logger = logging.getLogger(__name__)

_AT_ONCE: Final = 2
_BACKOFF: Final = Backoff(1.0, 30.0)


@dataclass(slots=True)
class _Attempts:
    count: int = 0
    not_before: float = 0.0


class HostDirectLoads:
    """Runs a host's direct loads. Each load is retried until the master no longer requests it."""

    def __init__(
        self, store: StateStore, worker: WorkerId, load: Callable[[LoadOrder], object]
    ) -> None:
        self._store = store
        self._worker = worker
        self._load = load
        self._running: set[ShardId] = set()
        self._attempts: dict[tuple[ShardId, EpochNumber], _Attempts] = {}

    @property
    def is_pending(self) -> bool:
        """Whether the master requests any direct load, as of the last call of `follow`."""
        return bool(self._attempts)

    def follow(self, view: ClusterView) -> None:
        """Start the direct loads that are due. Call this method only from the agent's thread."""
        record = view.find(DirectLoads, direct_loads_path(self._worker))
        loads = {(load.shard_id, load.epoch): load for load in record.loads} if record else {}
        self._attempts = {key: self._attempts.get(key) or _Attempts() for key in loads}
        # Loads that keep failing go last, so that they do not block the others.
        for key, attempts in sorted(self._attempts.items(), key=lambda item: item[1].count):
            load = loads[key]
            if len(self._running) >= _AT_ONCE:
                return
            if load.shard_id not in self._running and time.monotonic() >= attempts.not_before:
                thread = threading.Thread(
                    target=self._run, args=(load, attempts, view), name="direct-load", daemon=True
                )
                self._running.add(load.shard_id)
                thread.start()

    def _run(self, load: DirectLoad, attempts: _Attempts, view: ClusterView) -> None:
        try:
            self._load(self._order(load, view))
        except AccelError as error:
            logger.warning("The direct load of shard %s failed: %s", load.shard_id, error)
        finally:
            # Delay the next attempt even after a success, because the master needs time to remove
            # the load from the record.
            attempts.count += 1
            attempts.not_before = time.monotonic() + _BACKOFF.delay(attempts.count)
            self._running.discard(load.shard_id)

    def _order(self, load: DirectLoad, view: ClusterView) -> LoadOrder:
        dataset = view.dataset(DatasetId(load.tenant, load.dataset))
        plan = decode(get_blob(self._store, load.plan_digest), LoadPlan)
        return LoadOrder(
            tenant=load.tenant,
            dataset=load.dataset,
            epoch=load.epoch,
            task=plan.shards[load.index],
            threads=load.threads,
            max_file_bytes=load.max_file_bytes,
            buckets=load.buckets,
            source=dataset.source if dataset else None,
        )
