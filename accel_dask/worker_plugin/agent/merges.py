"""The part of the host agent that merges small shards when the master requests it.

Merges do not run as Dask tasks. They would occupy the Dask threads that load new epochs, and so
delay publishes.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Container
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan
from accel_dask.model.ids import ShardId
from accel_dask.model.serving.merge import Merge
from accel_dask.worker_plugin.agent.loads import HostLoads

logger = logging.getLogger(__name__)

_RETRY_SECONDS: Final = 1.0


class HostMerges:
    """Runs a host's merges, one at a time and with a single DuckDB thread."""

    def __init__(self, store: StateStore, loads: HostLoads) -> None:
        self._store = store
        self._loads = loads
        self._thread: threading.Thread | None = None
        self._not_before = 0.0

    def start(self, merge: Merge, shards: Container[ShardId], view: ClusterView) -> None:
        """Start to build `shards`, unless another merge is running or has just failed."""
        if (self._thread and self._thread.is_alive()) or time.monotonic() < self._not_before:
            return
        self._thread = threading.Thread(
            target=self._build, args=(merge, shards, view), name="merge", daemon=True
        )
        self._thread.start()

    def _build(self, merge: Merge, shards: Container[ShardId], view: ClusterView) -> None:
        dataset = view.dataset(merge.dataset_id)
        try:
            plan = decode(get_blob(self._store, merge.plan_digest), LoadPlan)
            tasks = [task for task in plan.shards if task.shard_id in shards]
            order = LoadOrder(
                tenant=merge.tenant,
                dataset=merge.dataset,
                epoch=plan.epoch,
                task=tasks[0],
                buckets=tuple(task.bucket for task in tasks if task.bucket is not None),
                threads=1,
                max_file_bytes=merge.max_file_bytes,
                source=dataset.source if dataset else None,
                is_merge=True,
            )
            self._loads.load(order)
        except AccelError as error:
            logger.info("%s did not produce a shard: %s", merge, error)
            self._not_before = time.monotonic() + _RETRY_SECONDS
