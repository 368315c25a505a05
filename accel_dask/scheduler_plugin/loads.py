"""Runs each load as a Dask task on the load's host. This module runs in the scheduler's process.

A load is the work of loading one shard on one host. Dask only delivers the loads to the hosts. Each
load's outcome is stored in its `Replica` record, so a lost task merely delays the next attempt.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from distributed import Client, Status
from distributed.metrics import time as dask_time
from distributed.scheduler import heartbeat_interval

from accel_dask.model.codec import encode
from accel_dask.model.ids import EpochNumber, ShardId, WorkerId
from accel_dask.scheduler_plugin.controller import Load
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad
from accel_dask.system.retry import Backoff

logger = logging.getLogger(__name__)

TASK_PREFIX: Final = "accel-load"
"""The prefix of each load's Dask task key. Dask's task stream displays this prefix. All loads share
one prefix, because Dask keeps each prefix in memory forever.
"""

_RUNS_PER_HOST: Final = 4
"""The maximum number of loads per host that are in Dask at the same time.

Further loads wait in the dispatcher, where they use no Dask resources.
"""
_BACKOFF: Final = Backoff(1.0, 30.0)
_SETTLE_SECONDS: Final = 2.0
"""The delay before the master retries or cancels a load that appears to have ended.

Both the Dask task and the replica record report the end of a load. The delay allows time for
whichever report comes second.
"""
_START_TIMEOUT_SECONDS: Final = 120.0
"""How long a load can wait at the front of its host's queue without starting.

After this time, Dask is assumed to have lost the task.
"""
_BUSY_SECONDS: Final = 10.0
"""A host is reported as busy once other tasks have blocked its loads for this long."""
_STEP_SECONDS: Final = 60.0
"""The timeout for calls to the Dask scheduler. The scheduler runs in this process and normally
responds immediately.
"""
_MISSED_HEARTBEATS: Final = 6
"""A Dask worker counts as disconnected after it has missed this many heartbeats. Dask itself needs
at least 30 s to notice a network partition.
"""
_TICK_SECONDS: Final = 0.5
_IDLE_TICKS: Final = 4
"""The factor by which the polling interval is longer while there are no loads."""
_MAX_SPAN_ENTRIES: Final = 100

Slot = tuple[WorkerId, ShardId]


@dataclass(slots=True)
class _Run:
    """A load that has been submitted to Dask."""

    load: WantedLoad
    address: str
    future: Any
    first_since: float | None = None
    """The time at which this load reached the front of its host's queue, or None if it is not
    waiting there.
    """
    unwanted_since: float | None = None


@dataclass(slots=True)
class _Attempts:
    """The outcome of one host's recent attempts to load one shard of an epoch."""

    epoch: EpochNumber
    failures: int = 0
    lost: int = 0
    """How many times Dask has lost the load's task. The count is included in the key of the next
    task, because the key of a lost task cannot be reused.
    """
    not_before: float = 0.0


class LoadDispatcher:
    """Implements `Loads` on the scheduler's event loop. Any thread may call `want`."""

    def __init__(self, scheduler: Any, run_load: Callable[[bytes], Any]) -> None:
        self._scheduler = scheduler
        self._run_load = run_load
        self._loop: asyncio.AbstractEventLoop | None = None
        self._changed = asyncio.Event()
        self._wanted: tuple[Load, ...] = ()
        self._runs: dict[Slot, _Run] = {}
        self._tried: dict[Slot, _Attempts] = {}
        self._full_since: dict[WorkerId, float] = {}
        """Maps each blocked host to the time when other Dask tasks began to block its loads."""
        self._busy_hosts: frozenset[WorkerId] = frozenset()
        self._connected_hosts: frozenset[WorkerId] = frozenset()
        self._connected_until = 0.0
        self._client: Any = None
        self._anchor: Any = None
        self._closing_client: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_closing = False

    def start(self) -> None:
        """Start the dispatcher as a background task.

        This method cannot wait for a connection, because the Dask scheduler accepts clients only
        after its plugins have started.
        """
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._run())

    async def close(self) -> None:
        """Stop submitting loads. Loads that are already running continue, and record their own
        results.
        """
        self._is_closing = True
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if self._client is not None:
            await self._client.close()

    def want(self, loads: tuple[Load, ...]) -> None:
        """Run exactly these loads: start any new ones and cancel all others."""
        if loads != self._wanted:
            self._wanted = loads
            self.wake()

    def wake(self) -> None:
        """Check the loads and the Dask workers now, instead of at the next tick."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._changed.set)

    def running(self) -> tuple[WantedLoad, ...]:
        """Return the loads that are currently submitted to Dask."""
        return tuple(run.load for run in self._runs.values())

    def busy_hosts(self) -> frozenset[WorkerId]:
        return self._busy_hosts

    def connected_hosts(self) -> frozenset[WorkerId]:
        # If the scheduler's event loop is blocked, the set is outdated and Dask delivers no loads.
        # No host counts as connected in that case.
        return self._connected_hosts if time.monotonic() < self._connected_until else frozenset()

    def _update_connected_hosts(self) -> None:
        workers = self._scheduler.workers.values()
        seconds = _MISSED_HEARTBEATS * heartbeat_interval(len(workers))
        oldest, self._connected_until = dask_time() - seconds, time.monotonic() + seconds
        self._connected_hosts = frozenset(w.name for w in workers if w.last_seen > oldest)

    async def _run(self) -> None:
        while not self._is_closing:
            with contextlib.suppress(TimeoutError):
                ticks = 1 if self._wanted or self._runs else _IDLE_TICKS
                async with asyncio.timeout(ticks * _TICK_SECONDS):
                    await self._changed.wait()
            self._changed.clear()
            try:
                self._update_connected_hosts()
                self._update_busy_hosts(time.monotonic())
                if (self._wanted or self._runs) and await self._is_connected():
                    async with asyncio.timeout(_STEP_SECONDS):
                        await self._step()
            except TimeoutError:
                logger.error("Dask is not responding; resubmitting all loads with a new client.")
                self._closing_client = asyncio.ensure_future(
                    self._client.close()
                )  # Closing may also hang.
                self._client = None
            except Exception:  # A bug that affects one load must not stop all loading.
                logger.exception("Could not submit loads to Dask; retrying.")

    async def _is_connected(self) -> bool:
        if self._client is None or self._client.status != "running":
            if self._client is not None:
                await self._client.close()
            self._runs.clear()
            self._client = await Client(
                self._scheduler.address,
                asynchronous=True,
                set_as_default=False,
                name="accel-dask-master",
            )
            # Dask retains the statistics of every task group, and starts a new group whenever the
            # last one becomes empty. A task that is never released keeps all loads in one group.
            # Its function is a built-in one, so that the worker does not import the master's code.
            self._anchor = self._client.submit(
                int, key=(TASK_PREFIX, "anchor"), pure=False, priority=-1
            )
        return True

    async def _step(self) -> None:
        now = time.monotonic()
        wanted = {(load.wanted.worker, load.wanted.shard_id): load for load in self._wanted}
        for slot in self._tried.keys() - wanted.keys():
            del self._tried[slot]
        for slot, run in tuple(self._runs.items()):
            if run.future.done():
                await self._end(slot, run, now)
            elif self._scheduler.aliases.get(run.load.worker) != run.address:
                await self._cancel(slot, run, "its worker is gone or has a new address")
            elif self._is_lost(run, wanted.get(slot), now):
                self._attempts_of(slot, run).lost += 1
                await self._cancel(slot, run, "Dask lost it before its host started it")
            elif slot in wanted:
                run.unwanted_since = None
            elif run.unwanted_since is None:
                run.unwanted_since = now
            elif now - run.unwanted_since > _SETTLE_SECONDS:
                await self._cancel(slot, run, "it is no longer needed")
        for slot, load in wanted.items():
            if slot not in self._runs and self._may_start(slot, load.wanted, now):
                self._submit(slot, load)

    def _update_busy_hosts(self, now: float) -> None:
        waiting = {run.load.worker: run.address for run in self._runs.values()}
        full = {host for host, address in waiting.items() if self._is_saturated(address)}
        self._full_since = {host: self._full_since.get(host, now) for host in full}
        busy = (host for host, since in self._full_since.items() if now - since >= _BUSY_SECONDS)
        self._busy_hosts = frozenset(busy)

    def _is_saturated(self, address: str) -> bool:
        """Return whether other tasks occupy all threads of a Dask worker, or all of its memory."""
        worker = self._scheduler.workers.get(address)
        if worker is None:
            return False
        if worker.status == Status.paused:
            return True
        # Long-running tasks have given up their threads.
        running = worker.executing.keys() - worker.long_running
        is_loading = any(task.group_key == TASK_PREFIX for task in running)
        return len(running) >= worker.nthreads and not is_loading

    def _is_lost(self, run: _Run, load: Load | None, now: float) -> bool:
        if load is None or load.wanted.is_loading or run.load.worker in self._full_since:
            run.first_since = None
            return False
        first = next(other for other in self._runs.values() if other.load.worker == run.load.worker)
        if first is not run:
            return False
        if run.first_since is None:
            run.first_since = now
        return now - run.first_since > _START_TIMEOUT_SECONDS

    def _attempts_of(self, slot: Slot, run: _Run) -> _Attempts:
        attempts = self._tried.get(slot)
        if attempts is None or attempts.epoch != run.load.epoch:
            attempts = self._tried[slot] = _Attempts(run.load.epoch)
        return attempts

    def _may_start(self, slot: Slot, wanted: WantedLoad, now: float) -> bool:
        if self._scheduler.aliases.get(wanted.worker) is None:
            return False
        if sum(run.load.worker == wanted.worker for run in self._runs.values()) >= _RUNS_PER_HOST:
            return False
        attempts = self._tried.get(slot)
        return attempts is None or attempts.epoch != wanted.epoch or now >= attempts.not_before

    def _submit(self, slot: Slot, load: Load) -> None:
        wanted = load.wanted
        address = self._scheduler.aliases[wanted.worker]
        attempts = self._tried.get(slot)
        again = f" ({attempts.lost + 1})" if attempts and attempts.lost else ""
        future = self._client.submit(
            self._run_load,
            # Compressed, because Dask retains several copies of the last thousand tasks' arguments.
            zlib.compress(encode(load.order)),
            key=(TASK_PREFIX, wanted.name + again),
            workers=[address],
            allow_other_workers=False,
            pure=False,
            retries=0,
            priority=1,  # Run before users' queued tasks, since this task mostly just waits.
        )
        future.add_done_callback(lambda _: self.wake())  # Dask calls this on another thread.
        self._runs[slot] = _Run(wanted, address, future)
        self._trim_span()
        logger.info("Submitted load %s (shard %s) to %s.", wanted.name, wanted.shard_id, address)

    def _trim_span(self) -> None:
        """Discard old metadata entries from the Dask span that groups the load tasks.

        Dask appends an entry for every submitted task, so the metadata would otherwise grow without
        limit.
        """
        group = self._scheduler.task_groups.get(TASK_PREFIX)
        if group is not None and group.span_id is not None:
            notes = self._scheduler.extensions["spans"].spans[group.span_id].metadata
            if notes is not None:
                del notes["collections"][:-_MAX_SPAN_ENTRIES]

    async def _end(self, slot: Slot, run: _Run, now: float) -> None:
        """Record the outcome of a load and release its task."""
        attempts = self._attempts_of(slot, run)
        if run.future.status == "finished":
            attempts.failures = 0
            attempts.not_before = now + _SETTLE_SECONDS
        else:
            error = await self._reason(run)
            attempts.failures += 1
            attempts.not_before = now + _BACKOFF.delay(attempts.failures)
            logger.warning(
                "Load %s failed (attempt %d): %s", run.load.name, attempts.failures, error
            )
        run.future.release()
        del self._runs[slot]

    async def _reason(self, run: _Run) -> str:
        if run.future.status == "cancelled":
            return "Dask lost it"
        error = await run.future.exception()
        return f"{type(error).__name__}: {error}"

    async def _cancel(self, slot: Slot, run: _Run, why: str) -> None:
        logger.info("Canceling load %s: %s", run.load.name, why)
        await self._client.cancel([run.future], force=True)
        run.future.release()
        del self._runs[slot]
