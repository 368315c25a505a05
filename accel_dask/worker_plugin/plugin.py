"""The Dask edge of a host: what runs in the nanny.

It holds the host agent, so executors outlive the Dask worker and the Dask scheduler.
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
"""Why a Dask worker closes when its scheduler is gone. It would take its nanny with it."""

_SCHEDULER_RETRY_SECONDS: Final = 1.0
_WORKER_LOOK_SECONDS: Final = 10.0
_WORKER_LOOKS: Final = 3

Answer = dict[str, Any]


class HostNanny(Protocol):
    """What we use of `distributed.Nanny`."""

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
    """The host agent of one nanny, with the store it speaks to."""

    def __init__(
        self, store: StateStore, agent: HostAgent, executors: ExecutorHost, *, steps_back: bool
    ) -> None:
        self.store = store
        self.agent = agent
        self._executors = executors
        self._steps_back = steps_back

    def start(self) -> None:
        self.agent.start()
        thread = self._executors.starting_thread
        if self._steps_back and thread is not None:
            run_at_low_priority((thread,), weigh_agent)  # executors inherit its nice value

    def stop(self) -> None:
        try:
            self.agent.stop()
        finally:
            self.store.close()


_HOSTS: weakref.WeakKeyDictionary[HostNanny, _Host] = weakref.WeakKeyDictionary()


async def set_up_nanny(nanny: HostNanny) -> None:
    """Start the host agent of `nanny`; its process ends if that fails, because Dask would go on
    without us."""
    configure_logging_in_dask()
    os.umask(0o077)  # what a host writes is for its user alone; its processes inherit that
    try:
        host = _build_host(nanny)
        try:
            await asyncio.to_thread(host.start)
        except BaseException:
            await asyncio.to_thread(host.stop)
            raise
    except Exception as error:
        if not isinstance(error, AccelError):
            logger.exception("the host agent did not start")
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
    register_though_scheduler_goes(nanny)


async def tear_down_nanny(nanny: HostNanny) -> None:
    """Drain the host's executors and take it off the cluster."""
    host = _HOSTS.pop(nanny, None)
    if host is not None:
        await asyncio.to_thread(host.stop)
    # Dask waits for a worker to be up before it ends it; without a scheduler that is for ever.
    worker = nanny.process
    if worker is not None and worker.status == Status.starting and worker.process is not None:
        await worker.process.kill()


def _build_host(nanny: HostNanny) -> _Host:
    if nanny.name in (None, ""):
        raise ConfigError("it has no name; start it as `dask worker --name <name> ...`")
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
    steps_back = settings.host.enforcement != Enforcement.NONE
    return _Host(store, agent, executors, steps_back=steps_back)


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
    """RPC for the Dask worker and for tools. Answers are plain dicts, whatever happens."""

    async def load(order: bytes) -> Answer:
        return await _answer(lambda: agent.loads.load(decode(zlib.decompress(order), LoadOrder)))

    async def inventory() -> Answer:
        return await _answer(agent.inventory)

    async def background() -> Answer:
        return await _answer(agent.enforcer.background_files)

    nanny.handlers.update(
        {
            "accel_load": load,
            "accel_inventory": inventory,
            "accel_background": background,
        }
    )


async def _answer(work: Callable[[], object]) -> Answer:
    """Do `work` on a thread of its own, as it may take long; `{"ok": <JSON>}`, or
    `{"code": ..., "message": ...}`."""
    answer: Future[object] = Future()
    begin(work, "host-request", answer)
    try:
        return {"ok": encode(await asyncio.wrap_future(answer))}
    except AccelError as error:
        return {"code": error.code, "message": str(error)}
    except Exception:
        logger.exception("a request to the host agent failed")
        return {"code": AccelError.code, "message": "internal error; see the nanny's log"}


def _outlive_scheduler(nanny: HostNanny) -> None:
    """Keep the nanny when only its worker ends for want of a scheduler. It then starts a new
    worker, which waits for the scheduler to come back."""
    close_gracefully, close = nanny.handlers["close_gracefully"], nanny.close

    def keep_or_close_gracefully(reason: str = "nanny-close-gracefully") -> None:
        if reason in SCHEDULER_LOST:
            logger.warning("the scheduler is gone (%s): the host serves on without it", reason)
        else:
            close_gracefully(reason=reason)

    async def keep_or_close(*args: Any, reason: str = "nanny-close", **options: Any) -> str:
        # A worker that lost the scheduler while it was starting: the nanny tries another one.
        if reason == "nanny-instantiate-failed" and nanny in _HOSTS:
            logger.warning("a new Dask worker did not come up; the host serves on")
            return "OK"
        return await close(*args, reason=reason, **options)

    nanny.handlers["close_gracefully"] = keep_or_close_gracefully
    nanny.close = keep_or_close


def _keep_no_samples(nanny: HostNanny) -> None:
    """A nanny samples its own resources and stacks, with lengths that it has read before any
    preload. Nothing can read the samples."""
    nanny.periodic_callbacks.pop("monitor").stop()
    forget = PeriodicCallback(nanny.loop.profile.clear, FORGET_MS)
    nanny.periodic_callbacks["accel-dask-stacks"] = forget


def register_though_scheduler_goes(nanny: HostNanny) -> None:
    """The next connection is the one on which the nanny registers. It tells the scheduler there
    that its first worker is up, seconds later, and would end if that scheduler is gone by then:
    the worker has found the next one."""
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
                logger.warning("the scheduler went while the first Dask worker started")
                return 0

        comm.write = write_if_there
        return comm

    nanny.rpc.connect = connect_to_register


async def _keep_worker(nanny: HostNanny) -> None:
    """Start a Dask worker where Dask has given up, as after its process could not be started:
    without one nothing is loaded here any more."""
    missing = 0
    while nanny in _HOSTS:
        await asyncio.sleep(_WORKER_LOOK_SECONDS)
        process = nanny.process
        is_there = process is None or process.status == Status.starting or process.is_alive()
        missing = 0 if is_there or nanny.status != Status.running else missing + 1
        if missing > _WORKER_LOOKS:
            logger.error("the host has no Dask worker; starting one")
            missing = 0
            try:
                await nanny.instantiate()
            except Exception:  # it is tried again
                logger.exception("no Dask worker could be started")


async def _wait_for_scheduler(nanny: HostNanny) -> None:
    """The host serves while its scheduler is still to come; a nanny alone would give up."""
    told = False
    while True:
        try:
            await nanny.scheduler.identity()
        except OSError as error:
            if not told:
                logger.warning("waiting for the scheduler: %s", error)
            told = True
            await asyncio.sleep(_SCHEDULER_RETRY_SECONDS)
        else:
            return
