"""The Dask preload script for a worker. No other accel-dask code runs in the worker process.

Usage: `dask worker --preload accel_dask.worker_plugin.preload_worker`.

The script defines the Dask task for shard loads, so the first load needs no imports. That task
forwards each load to the host agent in the nanny. The script also gives the worker a lower CPU
priority than the executors.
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
from accel_dask.system.dask_certificates import reload_dask_certificates
from accel_dask.system.dask_defaults import FORGET_MS, forget_task_keys, slow_down_timers
from accel_dask.system.logs import configure_logging_in_dask, inherited_log_settings
from accel_dask.system.priority import skip_final_gc
from accel_dask.system.tls_errors import isolate_tls_errors
from accel_dask.worker_plugin.enforcement.lower_priority import lower_priority

logger = logging.getLogger(__name__)


async def dask_setup(worker: Any) -> None:
    """Set up the Dask worker. Exit if the worker has no nanny, because shard loads need one."""
    if not worker.nanny:
        sys.stderr.write("accel-dask: a worker needs its nanny; do not use --no-nanny\n")
        sys.stderr.flush()
        os._exit(1)
    configure_logging_in_dask(inherited_log_settings(), "worker")
    reload_dask_certificates(worker, "worker")
    # Do not await this, because the nanny responds only after the worker has started.
    worker.loop.add_callback(_lower_priority, worker)
    worker.periodic_callbacks["accel-dask-keys"] = PeriodicCallback(forget_task_keys, FORGET_MS)
    slow_down_timers(worker)
    skip_final_gc()


async def _lower_priority(worker: Any) -> None:
    """Lower the CPU priority of the Dask worker, so that Dask tasks do not slow down executors."""
    try:
        files = decode(await _call_host(worker, "accel_background"), tuple[str, ...])
    except AccelError as error:
        logger.warning("Could not lower the CPU priority of the Dask worker: %s", error)
    else:
        lower_priority(files)


async def run_load(packed_order: bytes) -> bytes:
    """Ask the host agent to load a shard, and return the shard's manifest as JSON.

    This is the Dask task for a load. `packed_order` is a `LoadOrder` as zlib-compressed JSON.

    Raises:
        AccelError: If the load failed. The host has already recorded the failure.
    """
    return await _call_host(get_worker(), "accel_load", order=packed_order)


async def _call_host(worker: Any, handler: str, **message: Any) -> bytes:
    """Call an RPC handler of the host agent and return its result.

    Raises:
        AccelError: If the host agent reports an error.
        LoadError: If the nanny does not respond.
    """
    try:
        response = await getattr(worker.rpc(worker.nanny), handler)(**message)
    except OSError as error:
        raise LoadError(f"The nanny of {worker.name} is not responding: {error}") from error
    if "ok" not in response:
        raise error_class(response["code"])(response["message"])
    ok: bytes = response["ok"]
    return ok


# This must run at import time, before the worker opens its connections.
isolate_tls_errors()
