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
from dataclasses import replace
from pathlib import Path
from typing import Any, Protocol

import distributed
import psutil
from distributed import Status
from tornado.ioloop import PeriodicCallback

from accel_dask import __version__
from accel_dask.config import HostSettings, Settings, load_settings, port_range
from accel_dask.errors import AccelError, ConfigError
from accel_dask.executor.confinement.landlock import describe_isolation, landlock_version
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.certificate_reports import CertificateReporter
from accel_dask.metastore.connect import open_store
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.versions import PROTOCOL
from accel_dask.shard_store.store import ShardStore
from accel_dask.system.dask_certificates import reload_dask_certificates
from accel_dask.system.dask_defaults import FORGET_MS, memory_check_ms
from accel_dask.system.health_server import HealthServer
from accel_dask.system.heap import TRIM_MS, trim_heap
from accel_dask.system.interruptible import begin
from accel_dask.system.logs import configure_logging_in_dask
from accel_dask.system.priority import run_at_low_priority
from accel_dask.system.reloading import WatchedToken
from accel_dask.worker_plugin.agent.agent import HostAgent
from accel_dask.worker_plugin.agent.executor_tls import HostTls
from accel_dask.worker_plugin.copies import peers
from accel_dask.worker_plugin.enforcement.enforcer import Enforcement, make_enforcer
from accel_dask.worker_plugin.enforcement.find_cgroups import weigh_agent
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.following import LeaderFollower
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, default_shard_dir, is_memory_fs
from accel_dask.worker_plugin.monitoring import host_server

logger = logging.getLogger(__name__)

Response = dict[str, Any]


class HostNanny(Protocol):
    """The subset of `distributed.Nanny` that this module uses."""

    name: object
    loop: Any
    status: Status
    address: str
    listen_address: str
    handlers: dict[str, Callable[..., Any]]
    periodic_callbacks: dict[str, PeriodicCallback]
    security: Any
    process: Any
    close: Callable[..., Awaitable[str]]


class _Host:
    """The host agent of one nanny, and its metastore connection."""

    def __init__(
        self, store: StateStore, agent: HostAgent, executors: ExecutorHost, *, lowers_priority: bool
    ) -> None:
        self.store = store
        self.agent = agent
        self._executors = executors
        self._lowers_priority = lowers_priority
        self._server: HealthServer | None = None
        self._certificates = CertificateReporter(store, f"host {agent.worker}")

    def serve_health(self, settings: Settings) -> None:
        """Open `host.http_port`, if it is set. Call this on the nanny's event loop."""
        if settings.host.http_port:
            token = WatchedToken("web.token_file", settings.web.token_file)
            self._server = host_server(self.agent, asyncio.get_running_loop(), token)
            self._server.start(settings.host.host, settings.host.http_port, "host.http_port")

    def start(self) -> None:
        self.agent.start()
        self.agent.loads.fork_server.start()  # The first load need not wait for its imports.
        self._certificates.start()
        thread = self._executors.starting_thread
        if self._lowers_priority and thread is not None:
            # The thread that starts executors keeps its normal priority, because executors inherit
            # its nice value. So does the thread that responds to probes of suspended executors.
            run_at_low_priority((thread, self.agent.activator.thread.native_id or 0), weigh_agent)

    def stop(self) -> None:
        self._certificates.close()
        try:
            self.agent.stop()
        finally:
            self.store.close()
            if self._server is not None:
                self._server.close()


_HOSTS: weakref.WeakKeyDictionary[HostNanny, _Host] = weakref.WeakKeyDictionary()


async def set_up_nanny(nanny: HostNanny) -> None:
    """Start the host agent of `nanny`.

    If the agent cannot start, exit the process. Otherwise, Dask would keep running without the
    agent.
    """
    os.umask(0o077)  # Make files private to the host's user. Child processes inherit this.
    try:
        configure_logging_in_dask(load_settings().log, "worker")
        reload_dask_certificates(nanny, "worker")
        host = _build_host(nanny)
        try:
            host.serve_health(load_settings())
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
    _keep_no_samples(nanny)
    nanny.periodic_callbacks["accel-dask-trim"] = PeriodicCallback(trim_heap, TRIM_MS)
    follower = LeaderFollower(nanny, lambda: host.agent.view, load_settings().serve.frozen_seconds)
    host.agent.on_change = follower.view_changed
    await follower.start()


async def tear_down_nanny(nanny: HostNanny) -> None:
    """Move the host's replicas to other hosts, drain its executors and deregister the host."""
    host = _HOSTS.pop(nanny, None)
    if host is not None:
        try:
            await asyncio.to_thread(host.agent.hand_over)
        finally:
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
    tls = HostTls(settings.executor_tls, (settings.store.ca_file, nanny.security.tls_ca_file))
    store = open_store(settings.store, renew_in_subprocess=True)
    executors = ExecutorHost(
        shard_dir.path / "run",
        on_exit=lambda executor, _: agent.executor_ended(executor.spec),
        ports=port_range(settings.host.executor_ports, "host.executor_ports"),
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
    location = settings.shard_store.store_dir
    agent = HostAgent(
        store,
        settings.host,
        replace(record, nanny_address=nanny.address, has_shard_store=bool(location)),
        shard_dir,
        executors,
        enforcer,
        tls,
        shard_store=ShardStore(location) if location else None,
        read_peer=peers.dask_reader(nanny),
    )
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
        zone=settings.zone,
        isolation=describe_isolation(landlock_version()),
        version=__version__,
        protocol=PROTOCOL,
        dask_version=distributed.__version__,
    )


def _add_handlers(nanny: HostNanny, agent: HostAgent) -> None:
    """Register the RPC handlers that the Dask worker, other hosts and tools call."""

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
            peers.HANDLER: peers.dask_handler(agent.read_for_peer),
        }
    )


async def _respond(work: Callable[[], object]) -> Response:
    """Run `work` on a new thread, because it can be slow.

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


def _keep_no_samples(nanny: HostNanny) -> None:
    """Stop the nanny from collecting monitoring and profiling samples. Nothing reads them.

    Changing Dask's configuration here would have no effect, because the nanny has already read it.
    """
    for name in ("monitor", "tick", "ticks", "shift_counters"):
        nanny.periodic_callbacks.pop(name).stop()
    if (memory_check := nanny.periodic_callbacks.get("memory_monitor")) is not None:
        memory_check.callback_time = memory_check_ms()
    forget = PeriodicCallback(nanny.loop.profile.clear, FORGET_MS)
    nanny.periodic_callbacks["accel-dask-stacks"] = forget
