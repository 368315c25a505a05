"""The part of the host agent that builds rollup files.

There are two threads. One builds the files that a new epoch is waiting for. The other builds the
remaining files at background priority. A publish therefore never waits behind a long background
build.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan, LoadTask
from accel_dask.model.ids import WorkerId
from accel_dask.model.rollup_files import rollup_room
from accel_dask.worker_plugin.agent.loads import HostLoads
from accel_dask.worker_plugin.rollup_builds import BuildRollups

logger = logging.getLogger(__name__)

_RETRY_SECONDS: Final = 1.0


class HostRollups:
    """The rollup builds of one host."""

    def __init__(
        self, store: StateStore, worker: WorkerId, loads: HostLoads, on_end: Callable[[], None]
    ) -> None:
        self._store = store
        self._worker = worker
        self._loads = loads
        self._on_end = on_end
        self._running = {True: threading.Lock(), False: threading.Lock()}
        """One lock per priority (`BuildRollups.is_awaited`). A running build holds its lock."""

    def start(self, build: BuildRollups, view: ClusterView) -> None:
        """Start `build`, unless a build of the same priority is running."""
        if self._running[build.is_awaited].acquire(blocking=False):
            threading.Thread(
                target=self._run, args=(build, view), name="rollups", daemon=True
            ).start()

    def _run(self, build: BuildRollups, view: ClusterView) -> None:
        try:
            self._loads.load_rollups(self._order(build, view), is_awaited=build.is_awaited)
        except AccelError as error:
            logger.info("Could not build rollups of %s: %s", build.epoch, error)
            time.sleep(_RETRY_SECONDS)
        finally:
            self._running[build.is_awaited].release()
        self._on_end()

    def _order(self, build: BuildRollups, view: ClusterView) -> LoadOrder:
        epoch = build.epoch
        dataset, tenant = view.dataset(epoch.dataset_id), view.tenant(epoch.tenant)
        task = LoadTask(shard_id=build.base, columns=epoch.columns, files=())
        if build.is_cold:
            plan = decode(get_blob(self._store, epoch.plan_digest), LoadPlan)
            task = next(one for one in plan.tasks if one.shard_id == build.base)
        return LoadOrder(
            tenant=epoch.tenant,
            dataset=epoch.dataset,
            epoch=epoch.number,
            task=task,
            threads=tenant.quota.load_threads if tenant and build.is_awaited else 1,
            max_file_bytes=rollup_room(view, epoch.tenant).get(self._worker, 0),
            source=dataset.source if dataset and build.is_cold else None,
            rollups=build.rollups,
            is_resident=not build.is_cold,
        )
