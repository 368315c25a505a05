"""The integration of a host with Dask. This code runs in the nanny process.

The nanny owns the host agent, so executors survive restarts of the Dask worker and scheduler.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import sys
import weakref
import zlib
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Final, Protocol

import psutil
from distributed import Status
from tornado.ioloop import PeriodicCallback

from accel_dask import __version__
from accel_dask.config import HostSettings, load_settings
from accel_dask.errors import AccelError, ConfigError
from accel_dask.executor.confinement.landlock import describe_isolation, landlock_version
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import Worker
from accel_dask.system.dask_history import FORGET_MS
from accel_dask.system.heap import TRIM_MS, trim_heap
from accel_dask.system.interruptible import begin
from accel_dask.system.logs import configure_logging_in_dask
from accel_dask.system.priority import run_at_low_priority
from accel_dask.worker_plugin.agent.agent import HostAgent
from accel_dask.worker_plugin.enforcement.enforcer import Enforcement, make_enforcer
from accel_dask.worker_plugin.enforcement.find_cgroups import weigh_agent
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, default_shard_dir, is_memory_fs

logger = logging.getLogger(__name__)

SCHEDULER_LOST: Final = frozenset(
    {
        "scheduler-close",
        "worker-handle-scheduler-connection-broken",
        "worker-heartbeat-error",
        "worker-heartbeat-missing",
    }
)
"""A Dask worker reports one of these reasons when it closes after losing its scheduler. By default,
Dask would then also close the nanny, which would stop the executors.
"""

_SCHEDULER_RETRY_SECONDS: Final = 1.0
_WORKER_CHECK_SECONDS: Final = 10.0
_WORKER_CHECKS: Final = 3

Response = dict[str, Any]


class HostNanny(Protocol):
    """The subset of `distributed.Nanny` that this module uses."""

    name: object
    loop: Any
    status: Status
    listen_address: str
    handlers: dict[str, Callable[..., Any]]
    periodic_callbacks: dict[str, PeriodicCallback]
    scheduler: Any
    rpc: Any
    process: Any
    close: Callable[..., Awaitable[str]]
    instantiate: Callable[[], Awaitable[object]]


class _Host:
    """The host agent of one nanny, and its metastore connection."""

    def __init__(
        self, store: StateStore, agent: HostAgent, executors: ExecutorHost, *, lowers_priority: bool
    ) -> None:
        self.store = store
        self.agent = agent
        self._executors = executors
        self._lowers_priority = lowers_priority

    def start(self) -> None:
        self.agent.start()
        thread = self._executors.starting_thread
        if self._lowers_priority and thread is not None:
            # The thread that starts executors keeps its normal priority, because executors inherit
            # its nice value.
            run_at_low_priority((thread,), weigh_agent)

    def stop(self) -> None:
        try:
            self.agent.stop()
        finally:
            self.store.close()


_HOSTS: weakref.WeakKeyDictionary[HostNanny, _Host] = weakref.WeakKeyDictionary()


async def set_up_nanny(nanny: HostNanny) -> None:
    """Start the host agent of `nanny`.

    If this fails, the process exits, because Dask would otherwise continue without the agent.
    """
    configure_logging_in_dask()
    os.umask(0o077)  # Make files private to the host's user. Child processes inherit this.
    try:
        host = _build_host(nanny)
        try:
            await asyncio.to_thread(host.start)
        except BaseException:
            await asyncio.to_thread(host.stop)
            raise
    except Exception as error:
        if not isinstance(error, AccelError):
            logger.exception("The host agent did not start")
        sys.stderr.write(f"accel-dask: worker {nanny.name} cannot be a host: {error}\n")
        sys.stderr.flush()
        os._exit(1)
    _HOSTS[nanny] = host
    _add_handlers(nanny, host.agent)
    _outlive_scheduler(nanny)
    _keep_no_samples(nanny)
    nanny.periodic_callbacks["accel-dask-trim"] = PeriodicCallback(trim_heap, TRIM_MS)
    nanny.loop.add_callback(_keep_worker, nanny)
    await _wait_for_scheduler(nanny)
    tolerate_scheduler_restart(nanny)


async def tear_down_nanny(nanny: HostNanny) -> None:
    """Drain the host's executors and deregister the host."""
    host = _HOSTS.pop(nanny, None)
    if host is not None:
        await asyncio.to_thread(host.stop)
    # Dask waits for a worker to start before stopping it, which never happens without a scheduler.
    worker = nanny.process
    if worker is not None and worker.status == Status.starting and worker.process is not None:
        await worker.process.kill()


def _build_host(nanny: HostNanny) -> _Host:
    if nanny.name in (None, ""):
        raise ConfigError("The worker has no name. Start it with `dask worker --name <name> ...`.")
    settings = load_settings()
    worker = WorkerId(str(nanny.name))
    shard_dir = ShardDir(
        Path(settings.host.shard_dir) if settings.host.shard_dir else default_shard_dir(worker)
    )
    store = open_store(settings.store, renew_in_subprocess=True)
    executors = ExecutorHost(
        shard_dir.path / "run", on_exit=lambda executor, _: agent.executor_ended(executor.spec)
    )
    place = hashlib.sha256(str(shard_dir.path).encode()).hexdigest()[:8]
    enforcer = make_enforcer(
        f"{worker}-{place}",
        len(os.sched_getaffinity(0)),
        enforcement=settings.host.enforcement,
        policy=settings.host.cpu_policy,
        parent=settings.host.cgroup,
    )
    record = _worker_record(worker, settings.host, shard_dir, enforcer.describe())
    agent = HostAgent(store, settings.host, record, shard_dir, executors, enforcer)
    lowers_priority = settings.host.enforcement != Enforcement.NONE
    return _Host(store, agent, executors, lowers_priority=lowers_priority)


def _worker_record(
    worker: WorkerId, settings: HostSettings, shard_dir: ShardDir, enforcement: str
) -> Worker:
    memory_bytes: int = settings.memory_bytes or psutil.virtual_memory().total // 2
    return Worker(
        worker=worker,
        host=settings.host,
        memory_bytes=memory_bytes,
        cores=len(os.sched_getaffinity(0)),
        shard_dir=str(shard_dir.path),
        in_memory=is_memory_fs(shard_dir.path),
        enforcement=enforcement,
        isolation=describe_isolation(landlock_version()),
        version=__version__,
    )


def _add_handlers(nanny: HostNanny, agent: HostAgent) -> None:
    """Register the RPC handlers for the Dask worker and tools. They always return a plain dict."""

    async def load(order: bytes) -> Response:
        return await _respond(lambda: agent.loads.load(decode(zlib.decompress(order), LoadOrder)))

    async def inventory() -> Response:
        return await _respond(agent.inventory)

    async def background() -> Response:
        return await _respond(agent.enforcer.background_files)

    nanny.handlers.update(
        {
            "accel_load": load,
            "accel_inventory": inventory,
            "accel_background": background,
        }
    )


async def _respond(work: Callable[[], object]) -> Response:
    """Run the potentially slow `work` on a new thread.

    Return `{"ok": <JSON>}` on success, or `{"code": ..., "message": ...}` on failure.
    """
    future: Future[object] = Future()
    begin(work, "host-request", future)
    try:
        return {"ok": encode(await asyncio.wrap_future(future))}
    except AccelError as error:
        return {"code": error.code, "message": str(error)}
    except Exception:
        logger.exception("A request to the host agent failed")
        return {"code": AccelError.code, "message": "Internal error. See the nanny's log."}


def _outlive_scheduler(nanny: HostNanny) -> None:
    """Keep the nanny running if its worker loses the scheduler and exits.

    The nanny then starts a new worker, which waits for the scheduler to return.
    """
    close_gracefully, close = nanny.handlers["close_gracefully"], nanny.close

    def keep_or_close_gracefully(reason: str = "nanny-close-gracefully") -> None:
        if reason in SCHEDULER_LOST:
            logger.warning("Lost the scheduler (%s); the host keeps serving", reason)
        else:
            close_gracefully(reason=reason)

    async def keep_or_close(*args: Any, reason: str = "nanny-close", **options: Any) -> str:
        # The worker lost the scheduler during startup. The nanny will start another worker.
        if reason == "nanny-instantiate-failed" and nanny in _HOSTS:
            logger.warning("A new Dask worker failed to start; the host keeps serving")
            return "OK"
        return await close(*args, reason=reason, **options)

    nanny.handlers["close_gracefully"] = keep_or_close_gracefully
    nanny.close = keep_or_close


def _keep_no_samples(nanny: HostNanny) -> None:
    """Stop the nanny from accumulating monitoring and profiling samples, which are never read.

    The samples cannot be disabled in Dask's configuration, because the nanny reads the
    configuration before any preload script runs.
    """
    nanny.periodic_callbacks.pop("monitor").stop()
    forget = PeriodicCallback(nanny.loop.profile.clear, FORGET_MS)
    nanny.periodic_callbacks["accel-dask-stacks"] = forget


def tolerate_scheduler_restart(nanny: HostNanny) -> None:
    """Keep the nanny alive if the scheduler restarts while the nanny is registering.

    Registration has two steps on one connection. The nanny first announces itself, and seconds
    later confirms that its worker has started. If the scheduler restarts in between, the
    confirmation fails, and Dask would stop the nanny. This function makes the nanny ignore the
    failure. That is safe, because the worker connects to the new scheduler.
    """
    connect = nanny.rpc.connect

    async def connect_to_register(*args: Any, **options: Any) -> Any:
        nanny.rpc.connect = connect
        comm = await connect(*args, **options)
        write = comm.write

        async def write_if_there(message: object, *args: Any, **options: Any) -> Any:
            try:
                return await write(message, *args, **options)
            except OSError:
                if message != {"status": "ok"}:
                    raise
                logger.warning("The scheduler was lost while the first Dask worker was starting")
                return 0

        comm.write = write_if_there
        return comm

    nanny.rpc.connect = connect_to_register


async def _keep_worker(nanny: HostNanny) -> None:
    """Start a new Dask worker whenever Dask gives up on restarting the worker.

    Dask gives up after a failed spawn, for example. Without a worker, the host cannot load shards.
    """
    missing = 0
    while nanny in _HOSTS:
        await asyncio.sleep(_WORKER_CHECK_SECONDS)
        process = nanny.process
        is_running = process is None or process.status == Status.starting or process.is_alive()
        missing = 0 if is_running or nanny.status != Status.running else missing + 1
        if missing > _WORKER_CHECKS:
            logger.error("The host has no Dask worker; starting one")
            missing = 0
            try:
                await nanny.instantiate()
            except Exception:  # The loop will retry.
                logger.exception("Could not start a Dask worker")


async def _wait_for_scheduler(nanny: HostNanny) -> None:
    """Wait until the Dask scheduler responds, however long that takes.

    Without this, the nanny would time out and exit. The host keeps serving queries in the meantime.
    """
    has_warned = False
    while True:
        try:
            await nanny.scheduler.identity()
        except OSError as error:
            if not has_warned:
                logger.warning("Waiting for the scheduler: %s", error)
            has_warned = True
            await asyncio.sleep(_SCHEDULER_RETRY_SECONDS)
        else:
            return
