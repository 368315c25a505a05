"""`dask worker --preload accel_dask.worker_plugin.preload_worker`: all that runs in a Dask worker.

It asks the host agent, in its nanny. It has the load task, which thus is there before the first
load arrives, and puts executors before the worker's own tasks.
"""

from __future__ import annotations

import logging
import os
import sys
from typing import Any

from distributed import get_worker
from tornado.ioloop import PeriodicCallback

from accel_dask.errors import AccelError, LoadError, error_class
from accel_dask.model.codec import decode
from accel_dask.system.dask_history import FORGET_MS, forget_task_keys
from accel_dask.system.priority import skip_final_gc
from accel_dask.worker_plugin.enforcement.lower_priority import step_back

logger = logging.getLogger(__name__)


async def dask_setup(worker: Any) -> None:
    """Refuse a worker without a nanny: nobody would load for it."""
    if not worker.nanny:
        sys.stderr.write("accel-dask: a worker needs its nanny; do not use --no-nanny\n")
        sys.stderr.flush()
        os._exit(1)
    # The nanny answers once the worker is up, so nothing may wait for this.
    worker.loop.add_callback(_step_back, worker)
    worker.periodic_callbacks["accel-dask-keys"] = PeriodicCallback(forget_task_keys, FORGET_MS)
    skip_final_gc()


async def _step_back(worker: Any) -> None:
    """Let the Dask worker's tasks disturb no executor."""
    try:
        files = decode(await _ask_host(worker, "accel_background"), tuple[str, ...])
    except AccelError as error:
        logger.warning("the Dask worker keeps its CPU weight: %s", error)
    else:
        step_back(files)


async def run_load(packed_order: bytes) -> bytes:
    """The load task: the host agent loads; the `ShardManifest` as JSON. `packed_order` is a
    `LoadOrder` as JSON, compressed by zlib.

    Raises:
        AccelError: why the load failed; the host has recorded it.
    """
    return await _ask_host(get_worker(), "accel_load", order=packed_order)


async def _ask_host(worker: Any, what: str, **message: Any) -> bytes:
    """What the host agent answers.

    Raises:
        AccelError: what it reports.
        LoadError: the nanny does not answer.
    """
    try:
        answer = await getattr(worker.rpc(worker.nanny), what)(**message)
    except OSError as error:
        raise LoadError(f"the nanny of {worker.name} does not answer: {error}") from error
    if "ok" not in answer:
        raise error_class(answer["code"])(answer["message"])
    ok: bytes = answer["ok"]
    return ok
