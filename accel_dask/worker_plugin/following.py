"""Keeps a host's Dask worker connected to the leading master. This code runs in the nanny process.

A Dask worker cannot change its scheduler, and Dask closes a nanny whose worker loses the scheduler.
This module keeps the nanny running, and replaces only the worker process when the leader changes.
The host agent, its executors and its running loads belong to the nanny, so they are not affected.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from typing import Any, Final

import distributed
from distributed import Status, rpc

from accel_dask.model.cluster import ClusterView
from accel_dask.model.member import Master, Worker, master_path
from accel_dask.system.progress import FreezeDetector

logger = logging.getLogger(__name__)

SCHEDULER_LOST: Final = frozenset(
    {
        "scheduler-close",
        "worker-handle-scheduler-connection-broken",
        "worker-heartbeat-error",
        "worker-heartbeat-missing",
    }
)
"""The reasons that a Dask worker gives for closing when it has lost its scheduler. By default, Dask
then closes the nanny too, and the executors stop.
"""

_POLL_SECONDS: Final = 0.25
_SETTLED_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 1.0
_GREETING_SECONDS: Final = 2.0
"""How often a host contacts each master, so that the master knows that hosts can reach it. See
`scheduler_plugin.candidacy`.
"""
_GREETERS: Final = 50
"""Above this number of hosts, each host contacts the masters less often, to limit their load."""
_TIMEOUT_SECONDS: Final = 10.0
_OPEN: Final = frozenset({Status.init, Status.starting, Status.running})


def scheduler_to_join(view: ClusterView, current: str, dask_version: str) -> str | None:
    """Return the address of the scheduler that a host's Dask worker should connect to.

    This is the leader's scheduler, or `current` while there is no leader. Return None if that
    scheduler runs another version of Dask, because Dask does not support such a connection.
    """
    address = view.leader.address if view.leader else current
    master = view.find(Master, master_path(address))
    return address if master is None or master.dask_version == dask_version else None


def greeting_delay(hosts: int) -> float:
    """Return how many seconds a host waits before it greets a master again.

    `hosts` is the number of hosts in the cluster. In a large cluster, the delay is long and random.
    The randomness spreads the greetings over time. Without it, the master would hear from no host
    between two rounds, and would conclude that it is unreachable.
    """
    spread = 2 * max(0, hosts / _GREETERS - 1)
    return _GREETING_SECONDS * (1 + spread * random.random())  # noqa: S311 - not a secret


class LeaderFollower:
    """Controls when a Dask nanny starts its worker, and which scheduler the worker joins."""

    def __init__(
        self, nanny: Any, view: Callable[[], ClusterView], frozen_seconds: float = 0.0
    ) -> None:
        """Create the follower. `frozen_seconds` is the setting `serve.frozen_seconds`."""
        self._freeze = FreezeDetector(frozen_seconds, _SETTLED_SECONDS) if frozen_seconds else None
        self._nanny = nanny
        self._view = view
        self._instantiate = nanny.instantiate
        self._starting = asyncio.Lock()
        self._changed = asyncio.Event()
        self._greetings: dict[str, asyncio.Task[None]] = {}

    async def start(self) -> None:
        """Start following the leader, and wait until the leader's scheduler responds.

        There is no timeout. While it waits, the host can still serve queries and load shards.
        """
        nanny = self._nanny
        _outlive_scheduler(nanny)
        nanny.instantiate = self._start_worker
        nanny._unregister = _skip_unregistering  # noqa: SLF001 - Dask has no setting for this
        nanny.loop.add_callback(self._follow)
        nanny.loop.add_callback(self._keep_worker)
        await self._wait_for_scheduler()
        tolerate_scheduler_restart(nanny)

    def view_changed(self) -> None:
        """Check the leader and the masters again. Any thread can call this method."""
        self._nanny.loop.add_callback(self._changed.set)

    def _target(self) -> str | None:
        return scheduler_to_join(self._view(), self._nanny.scheduler_addr, distributed.__version__)

    def _point_at(self, address: str) -> None:
        """Make the nanny and its next worker use the scheduler at `address`."""
        nanny = self._nanny
        nanny.scheduler_addr = address
        nanny.scheduler = nanny.rpc(address)
        if nanny.process is not None:
            nanny.process.worker_kwargs["scheduler_ip"] = address

    async def _wait_for_scheduler(self) -> None:
        logged = ""
        while True:
            address = self._target()
            if address is not None and await self._responds(address):
                self._point_at(address)
                return
            if (reason := self._why_waiting(address)) != logged:
                logger.warning("The Dask worker cannot start yet, because %s", reason)
                logged = reason
            await asyncio.sleep(_POLL_SECONDS)

    def _why_waiting(self, address: str | None) -> str:
        if address is None:
            return f"the leader does not run this host's Dask version, {distributed.__version__}"
        leader = self._view().leader
        is_leader = leader is not None and leader.address == address
        return f"{address} does not respond" if is_leader else "there is no leader"

    async def _responds(self, address: str) -> bool:
        """Return whether a scheduler responds. Stop waiting if the leader changes."""

        async def identify() -> None:
            async with rpc(address, connection_args=self._nanny.connection_args) as scheduler:
                await scheduler.identity()

        call = asyncio.create_task(identify())
        while not call.done() and self._target() == address:
            await asyncio.wait([call], timeout=_POLL_SECONDS)
        return not call.cancel() and call.exception() is None

    async def _start_worker(self) -> Status:
        """Start workers until one connects to the leader. This replaces `Nanny.instantiate`."""
        nanny = self._nanny
        async with self._starting:
            while nanny.status in _OPEN:
                status = nanny.process.status if nanny.process else Status.init
                if status == Status.running:
                    return Status.running
                address = self._target()
                if address is None or status == Status.stopping:
                    await asyncio.sleep(_POLL_SECONDS)
                    continue
                self._point_at(address)
                try:
                    if await self._instantiate() == Status.running:
                        return Status.running
                except Exception as error:
                    # If the first worker fails, its options are probably wrong, so do not retry. Do
                    # retry if the scheduler still lists this host's previous worker under the same
                    # name.
                    if nanny.status != Status.running and "name taken" not in str(error):
                        raise
                    logger.warning("A Dask worker failed to start; retrying: %s", error)
                if self._target() == address:
                    await asyncio.sleep(_RETRY_SECONDS)
        return Status.stopped

    async def _keep_worker(self) -> None:
        """Periodically start a Dask worker if none is running.

        Dask restarts a worker that exits, but not if the worker exits during its startup.
        """
        while self._nanny.status in _OPEN:
            await asyncio.sleep(_TIMEOUT_SECONDS)
            if self._nanny.status == Status.running:
                await self._start_worker()

    async def _follow(self) -> None:
        try:
            while self._nanny.status in _OPEN:
                self._changed.clear()
                self._update_greetings()
                await self._stop_misplaced_worker()
                # A failed greeting and a worker that is still starting need another check.
                is_settled = not self._greetings and self._target() == self._nanny.scheduler_addr
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_SETTLED_SECONDS if is_settled else _POLL_SECONDS):
                        await self._changed.wait()
        finally:
            for greeting in self._greetings.values():
                greeting.cancel()

    async def _stop_misplaced_worker(self) -> None:
        """Kill the worker if it is frozen or uses the wrong scheduler. The nanny starts another."""
        worker, target = self._nanny.process, self._target()
        if worker is None or not worker.is_alive():
            return
        if target is None:
            reason = "the leader runs another version of Dask"
        elif target != self._nanny.scheduler_addr:
            reason = f"the leader is now at {target}"
        elif self._freeze is not None and self._freeze.is_frozen(worker.pid):
            reason = "it is frozen"
        else:
            return
        logger.warning("Stopping the Dask worker because %s; the host keeps serving", reason)
        # A graceful close would wait for the old scheduler, which may never respond.
        with contextlib.suppress(ValueError, OSError):  # The process has just exited.
            await worker.process.kill()

    def _update_greetings(self) -> None:
        masters = list(self._view().records(Master))
        wanted = {
            master.address
            for master in masters
            if len(masters) > 1 and master.dask_version == distributed.__version__
        }
        for address in self._greetings.keys() - wanted:
            self._greetings.pop(address).cancel()
        for address in wanted:
            if address not in self._greetings or self._greetings[address].done():
                self._greetings[address] = asyncio.create_task(self._greet(address))

    async def _greet(self, address: str) -> None:
        """Contact a master repeatedly, so that it knows that this host can reach it.

        Stop at the first failure.
        """
        try:
            async with rpc(address, connection_args=self._nanny.connection_args) as scheduler:
                while True:
                    async with asyncio.timeout(_TIMEOUT_SECONDS):
                        await scheduler.accel_greet()
                    await asyncio.sleep(greeting_delay(len(self._view().names(Worker))))
        except Exception as error:  # noqa: BLE001 - Dask raises many classes, and all mean the same
            logger.debug("Could not greet the master at %s: %s", address, error)
            await asyncio.sleep(_RETRY_SECONDS)


async def _skip_unregistering() -> None:
    """Replace `Nanny._unregister`, which waits 10 s if the scheduler is gone.

    Unregistering is unnecessary, because the scheduler removes a worker when its connection closes.
    """


def _outlive_scheduler(nanny: Any) -> None:
    """Keep the nanny running if its worker loses the scheduler and exits.

    The nanny then starts a new worker, which waits for a scheduler.
    """
    close_gracefully, close = nanny.handlers["close_gracefully"], nanny.close

    def keep_or_close_gracefully(reason: str = "nanny-close-gracefully") -> None:
        if reason in SCHEDULER_LOST:
            logger.warning("Lost the scheduler (%s); the host keeps serving", reason)
        else:
            close_gracefully(reason=reason)

    async def keep_or_close(*args: Any, reason: str = "nanny-close", **options: Any) -> Any:
        if reason == "nanny-instantiate-failed":  # `LeaderFollower` decides whether to retry.
            return "OK"
        return await close(*args, reason=reason, **options)

    nanny.handlers["close_gracefully"] = keep_or_close_gracefully
    nanny.close = keep_or_close


def tolerate_scheduler_restart(nanny: Any) -> None:
    """Keep the nanny alive if the scheduler restarts while the nanny is registering.

    Registration has two steps on one connection. First, the nanny announces itself. A few seconds
    later, it confirms that its worker has started. If the scheduler restarts in between, the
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
