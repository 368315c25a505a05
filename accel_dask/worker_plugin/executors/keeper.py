"""Supervise one executor: start, suspend, resume and restart it until it is shut down.

The host agent has one supervisor (`ExecutorKeeper`) per planned executor. Each has its own thread,
so an executor that is slow to start or stop, or hangs, does not delay other tenants. The thread
ends while the executor is suspended. Only the executor's record and its listening socket remain.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from dataclasses import replace
from typing import Final, Protocol

from accel_dask.errors import (
    AccelError,
    ExecutorUnavailable,
    NoUsableCopy,
    ResourceExhausted,
    StoreUnavailable,
)
from accel_dask.executor.spec import ExecutorSecrets
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.ids import DatasetId, Revision, TenantId
from accel_dask.model.serving.executor import (
    Executor,
    ExecutorKind,
    ExecutorPlan,
    ExecutorState,
)
from accel_dask.model.serving.ticket import key_id
from accel_dask.model.tenant import Quota
from accel_dask.system.retry import Backoff
from accel_dask.worker_plugin.desired import LocalExecutor
from accel_dask.worker_plugin.executors.activator import Activator, Endpoint
from accel_dask.worker_plugin.executors.capacity import Activity, Claim, Resources
from accel_dask.worker_plugin.executors.pool import new_incarnation
from accel_dask.worker_plugin.executors.ports import Listener
from accel_dask.worker_plugin.executors.records import ExecutorRecords
from accel_dask.worker_plugin.executors.room import HostRoom
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor

logger = logging.getLogger(__name__)

_TICK_SECONDS: Final = 1.0
_WINDOW_SECONDS: Final = 30.0
_IMMEDIATE_STARTS: Final = 10
"""How many times an executor is restarted without delay within `_WINDOW_SECONDS`.

Restarts must be fast, because the tenant cannot query its shards on this host until the executor is
back.
"""
_CRASH_LOOP_DELAY_SECONDS: Final = 0.2
"""The delay before restarting an executor that keeps crashing. The delay can be short, because the
crashes and restarts affect only the executor's own tenant. The typical cause of a crash is a query
that uses too much memory.
"""
_BACKOFF: Final = Backoff(0.5, 15.0)
_FIRST_IDLE_SECONDS: Final = 10.0
"""How long a new executor of an idle tenant runs, so that its epoch can be checked and warmed."""
_BUSY_SECONDS: Final = 0.1
"""The delay before a suspension is requested again after the executor has declined one."""
_SERVED: Final = frozenset({EpochState.READY, EpochState.RETAINED, EpochState.RETIRING})


class HostContext(Protocol):
    """The services that an `ExecutorKeeper` needs from its host agent."""

    activator: Activator
    records: ExecutorRecords
    room: HostRoom

    @property
    def view(self) -> ClusterView: ...

    def is_metastore_reachable(self) -> bool: ...

    def serve_until(self) -> float:
        """Return the monotonic time at which executors stop, unless the metastore responds."""

    def last_change(self) -> Revision:
        """Return the revision of the latest change that makes older routing tables unsafe."""

    def listen(self) -> Listener:
        """Open a listening socket for an executor."""

    def launch(self, plan: ExecutorPlan, endpoint: Endpoint, resumptions: int) -> RunningExecutor:
        """Start a process for the executor that `plan` describes, and wait until it is READY.

        The host must call `ExecutorKeeper.poke` when the process exits.
        """

    def secrets(self, tenant: TenantId) -> ExecutorSecrets | None:
        """Return the current keys for the tenant's executors, or None if they are unknown."""

    def start_failed(self, plan: ExecutorPlan) -> None:
        """Handle an executor that failed to start."""

    def keeper_ended(self, keeper: ExecutorKeeper) -> None: ...


class ExecutorKeeper:
    """The supervisor of one generation of a tenant's executor on this host. `poke` starts it."""

    def __init__(
        self, plan: ExecutorPlan, host: HostContext, drain_seconds: float, used_at: float
    ) -> None:
        """Create the supervisor. `used_at` is the monotonic time of the tenant's last query."""
        self.plan = plan
        self.is_suspended = False
        """Whether the executor has no process and needs none."""
        self._host = host
        self._drain_seconds = drain_seconds
        self._used_at = used_at
        self._lock = threading.Lock()
        self._has_thread = False
        self._wake = threading.Event()
        self._ended = threading.Event()
        self._is_draining = False
        self._may_retry = False
        self._endpoint: Endpoint | None = None
        self._ready: Executor | None = None
        """The record of the current incarnation, or None until that incarnation is READY."""
        self._resumptions = 0
        self._running: RunningExecutor | None = None
        self._turn_since = 0.0
        self._failure = ""

    def drain(self) -> None:
        """Start deregistering and draining the executor, without waiting for it to exit."""
        self._is_draining = True
        self.poke()

    def poke(self) -> None:
        """Wake the supervising thread, or start it.

        Call this when the executor has exited, when a query needs it, or when its tenant is pinned.
        """
        with self._lock:
            self._wake.set()
            if not self._has_thread:
                # The name omits the tenant, because Python 3.14 exposes it to all local users.
                threading.Thread(target=self._run, name="executor-keeper", daemon=True).start()
                self._has_thread = True

    def file_arrived(self) -> None:
        """Retry starting the executor now, because a missing shard file might have arrived."""
        self._may_retry = True
        self._wake.set()

    def join(self, timeout_seconds: float) -> bool:
        """Wait for the executor to exit, and return False on timeout."""
        return self._ended.wait(max(0.0, timeout_seconds))

    @property
    def used_at(self) -> float:
        """The monotonic time of the tenant's last known query on this host."""
        running = self._running
        return max(self._used_at, running.used_at if running else 0.0)

    @property
    def quota(self) -> Quota:
        """The tenant's current quota. Some of its fields change without a new plan."""
        tenant = self._host.view.tenant(self.plan.tenant)
        return tenant.quota if tenant else self.plan.quota

    def facts(self) -> LocalExecutor:
        return LocalExecutor(
            tenant=self.plan.tenant,
            generation=self.plan.generation,
            attachments=self.plan.attached,
            kind=self.plan.kind,
            is_draining=self._is_draining,
        )

    def describe(self) -> dict[str, object]:
        """Return the executor's state, for operators."""
        running, ready = self._running, self._ready
        return {
            "tenant": self.plan.tenant,
            "generation": self.plan.generation,
            "kind": self.plan.kind.value,
            "pid": running.pid if running else 0,
            "address": ready.address if ready else "",
            "is_suspended": self.is_suspended,
            "is_draining": self._is_draining,
            "failure": self._failure,
        }

    def report(self) -> None:
        """Update the executor's record in the metastore, in the background."""
        with self._lock:
            if self._is_draining:
                self._host.records.delete(self._blank().path)
            elif (record := self._record()) is not None:
                self._host.records.put(record)

    def __str__(self) -> str:
        cold = "cold " if self.plan.kind is ExecutorKind.COLD else ""
        return (
            f"{cold}executor of tenant {self.plan.tenant}, generation {self.plan.generation}, "
            f"on worker {self.plan.worker}"
        )

    # The `Occupant` interface, used by `HostRoom`

    def claim(self, since: float) -> Claim:
        running, quota, planned = self._running, self.quota, self.plan.quota
        is_cold = self.plan.kind is ExecutorKind.COLD
        memory_bytes = planned.cold_memory_bytes if is_cold else planned.executor_memory_bytes
        return Claim(
            tenant=self.plan.tenant,
            kind=self.plan.kind,
            needs=Resources(memory_bytes, quota.cpu_guarantee_percent),
            is_pinned=quota.is_pinned,
            since=max(since, self._turn_since) if running else since,
            used_at=self.used_at,
            activity=_activity(running),
        )

    def suspend(self, seconds: float) -> None:
        if (running := self._running) is None:
            return
        if not seconds:
            running.suspend(unused_since=time.monotonic())
        elif running.suspension_seconds is None:
            # If this executor's queries take too long, the host selects another executor next.
            self._turn_since = time.monotonic()
            running.suspend(seconds)

    # Methods that run on the keeper's thread

    def _run(self) -> None:
        try:
            if not self._supervise():
                return
        except Exception:
            logger.exception("The keeper of the %s failed", self)
        try:
            self._end()
        except Exception:
            logger.exception("The %s could not be shut down cleanly", self)
        self._ended.set()
        self._host.keeper_ended(self)

    def _supervise(self) -> bool:
        """Run the executor while it is needed. Return True if it must be shut down."""
        failures = 0
        exits: deque[float] = deque()
        while True:
            self._wake.clear()
            if self._is_draining:
                return True
            if not self._is_needed():
                if self._end_thread():
                    return False
                continue
            self.is_suspended = False
            if not self._start():
                failures += 1
                self._back_off(_BACKOFF.delay(failures))
            elif self._running is not None:
                failures = 0
                if self._serve(self._running) and self._is_crash_looping(exits):
                    self._back_off(_CRASH_LOOP_DELAY_SECONDS)

    def _is_needed(self) -> bool:
        """Return whether the executor needs a process."""
        if self._is_draining:
            return False
        if self._failure or self._ready is None or self._endpoint is None:
            return True
        if self._endpoint.response is not None:  # The last resumption failed.
            return True
        return bool(self._endpoint.waiting) or self.quota.is_pinned

    def _end_thread(self) -> bool:
        """Record that the executor is suspended. Return False if the keeper was poked meanwhile."""
        self.is_suspended = True
        self.report()
        with self._lock:
            self._has_thread = self._wake.is_set()
            return not self._has_thread

    def _is_crash_looping(self, exits: deque[float]) -> bool:
        """Record that the executor exited, and return whether it is in a crash loop."""
        now = time.monotonic()
        exits.append(now)
        while exits[0] < now - _WINDOW_SECONDS:
            exits.popleft()
        if len(exits) <= _IMMEDIATE_STARTS or self._is_draining:
            return False
        self._failure = f"it exited {len(exits)} times within {_WINDOW_SECONDS:g} s"
        return True

    def _back_off(self, seconds: float) -> None:
        seconds = min(_BACKOFF.max_seconds, seconds)
        self._host.room.release(self)
        self.report()
        if not self._is_draining:
            logger.warning("Restarting the %s in %.1f s", self, seconds)
        until = time.monotonic() + seconds
        self._may_retry = False
        while True:
            self._wake.clear()
            if (
                self._is_draining
                or self._may_retry
                or not self._wake.wait(until - time.monotonic())
            ):
                return

    def _start(self) -> bool:
        """Give the executor a process, if it needs one. Return False on failure."""
        try:
            self._launch()
        except StoreUnavailable as error:  # Recording a failure would fail the epoch.
            logger.warning("The %s cannot read its load plans yet: %s", self, error)
        except (NoUsableCopy, ResourceExhausted) as error:  # Both errors are transient.
            logger.warning("The %s cannot get its files back yet: %s", self, error)
        except Exception as error:
            expected = isinstance(error, AccelError)
            logger.error("The %s could not be started: %s", self, error, exc_info=not expected)
            self._failure = (
                str(error) if expected else "Internal error. See the host's log for details."
            )
            self._host.start_failed(self.plan)
        else:
            return True
        if self._ready is None:
            self._close_endpoint()
        elif self._endpoint is not None:  # Gateways without a metastore know only this address.
            failed = ExecutorUnavailable(f"The {self} could not be resumed. Retry the query.")
            self._host.activator.refuse(self._endpoint, failed)
        return False

    def _launch(self) -> None:
        host, is_resumed = self._host, self._ready is not None
        endpoint = self._endpoint or self._open_endpoint()
        is_first = not (is_resumed or self._failure or self._turn_since)
        if is_first and self._may_start_suspended():
            is_idle = time.monotonic() - self._used_at > self.quota.suspend_after_ms / 1000
            if is_idle or not host.room.acquire(self, lambda: False):
                host.room.release(self)
                self._ready = self._ready_record(endpoint)
                return
        if not host.room.acquire(self, self._is_needed):
            return
        self._resumptions += is_resumed
        running = host.launch(self.plan, endpoint, self._resumptions)
        running.on_suspended = self.poke
        self._update(running)
        with self._lock:
            ready = self._ready or replace(
                self._ready_record(endpoint), inspected=running.inspected
            )
            self._ready = replace(ready, pid=running.pid, start_ms=running.start_ms)
            self._running, self._failure, self._turn_since = running, "", time.monotonic()
            if is_resumed:
                self._used_at = self._turn_since
        host.activator.hand_over(endpoint)
        logger.log(
            logging.DEBUG if is_resumed else logging.INFO,
            "The %s has started (pid %d, %d ms)", self, running.pid, running.start_ms,
        )  # fmt: skip

    def _may_start_suspended(self) -> bool:
        """Return whether the executor can be READY without a test query, as after a host restart.

        Its files are verified, and other executors have already validated its epochs.
        """
        view, tenant = self._host.view, self.plan.tenant
        epochs = (view.epoch(DatasetId(tenant, name), at) for name, at in self.plan.by_epoch)
        return (
            self.plan.kind is ExecutorKind.HOT
            and not self.quota.is_pinned
            and all(epoch is not None and epoch.state in _SERVED for epoch in epochs)
        )

    def _open_endpoint(self) -> Endpoint:
        self._resumptions = 0
        self._endpoint = Endpoint(
            listener=self._host.listen(),
            tenant=self.plan.tenant,
            incarnation=new_incarnation(),
            on_request=self.poke,
            timeout_error=self._timeout_error,
        )
        self._host.activator.hold(self._endpoint)
        return self._endpoint

    def _close_endpoint(self) -> None:
        endpoint, self._endpoint, self._ready = self._endpoint, None, None
        if endpoint is not None:
            self._host.activator.remove(endpoint)

    def _timeout_error(self) -> AccelError:
        subject = f"The executor of tenant {self.plan.tenant} on {self.plan.worker} is suspended"
        if not self._host.room.is_waiting(self):
            return ResourceExhausted(
                f"{subject}, and did not resume within the query's deadline. Retry the query, or "
                "pin the tenant with suspend_after_ms=0."
            )
        return ResourceExhausted(
            f"{subject}, and other tenants' busy executors left no room to resume it within the "
            "query's deadline. Retry the query, pin the tenant with suspend_after_ms=0, lower the "
            "tenants' executor_memory_bytes or cpu_guarantee_percent, raise host.memory_bytes, or "
            "add a host."
        )

    def _serve(self, running: RunningExecutor) -> bool:
        """Supervise the process until it exits or must drain. Return True if it has crashed."""
        assert self._endpoint is not None
        started_at = time.monotonic()
        while True:
            self._wake.clear()
            has_ended = running.wait_ended(0)
            if running.is_suspended:
                self._host.activator.hold(self._endpoint)
            if self._is_draining:
                return False
            if has_ended:
                break
            self._update(running)
            self.report()
            self._wake.wait(min(self._suspend_if_idle(running, started_at), _TICK_SECONDS))
        with self._lock:
            self._used_at, self._running = self.used_at, None
            if self._ready is not None:
                self._ready = replace(self._ready, unread=running.unread)
        if running.is_suspended:
            self._host.room.release(self)
            return False
        logger.warning("The %s exited unexpectedly: %s", self, running.exit_reason)
        if self._host.is_metastore_reachable():
            self._close_endpoint()
        else:  # Gateways could not learn a new address, so the executor counts as suspended.
            self._host.activator.hold(self._endpoint)
            self._host.room.release(self)
        return True

    def _update(self, running: RunningExecutor) -> None:
        if (secrets := self._host.secrets(self.plan.tenant)) is not None:
            running.use_secrets(secrets)
        running.extend_lease(self._host.serve_until(), self._host.last_change())

    def _suspend_if_idle(self, running: RunningExecutor, started_at: float) -> float:
        """Request a suspension if it is due. Return the seconds until the next check."""
        quota, now = self.quota, time.monotonic()
        # Only a running executor notices that its source is readable again.
        if quota.is_pinned or running.unread:
            return math.inf
        seconds = quota.suspend_after_ms / 1000
        due = max(
            self.used_at + seconds,
            started_at + min(seconds, _FIRST_IDLE_SECONDS),
            running.busy_at + _BUSY_SECONDS,
        )
        if now < due:
            return due - now
        running.suspend(unused_since=now - seconds)
        return _BUSY_SECONDS

    def _blank(self) -> Executor:
        return Executor(
            worker=self.plan.worker,
            tenant=self.plan.tenant,
            generation=self.plan.generation,
            incarnation="",
            state=ExecutorState.FAILED,
        )

    def _ready_record(self, endpoint: Endpoint) -> Executor:
        return replace(
            self._blank(),
            state=ExecutorState.READY,
            incarnation=endpoint.incarnation,
            address=endpoint.listener.address,
        )

    def _record(self) -> Executor | None:
        """Return the executor's record, or None while its incarnation has yet to become READY."""
        running, ready = self._running, self._ready
        if self._failure:
            return replace(self._blank(), reason=self._failure)
        if ready is None:
            return None
        if running is not None:
            return replace(
                ready,
                resident_bytes=running.resident_bytes(),
                unread=running.unread,
                key_ids=running.key_ids,
            )
        secrets = self._host.secrets(self.plan.tenant)  # A resumed executor gets these keys.
        keys = secrets.decoded_keys() if secrets else ()
        return replace(ready, is_suspended=True, key_ids=tuple(map(key_id, keys)))

    def _end(self) -> None:
        self._is_draining = True
        try:
            running = self._running
            if running is not None:
                running.drain(self._drain_seconds)
            self.report()
            if running is not None:
                self._wait_drained(running)
        finally:
            self._running = None
            self._close_endpoint()
            self._host.room.release(self)

    def _wait_drained(self, running: RunningExecutor) -> None:
        seconds = self._drain_seconds
        if not running.wait_ended(seconds + _TICK_SECONDS):
            logger.warning(
                "The %s did not drain within %g s; killing pid %d", self, seconds, running.pid
            )
            running.kill("it did not finish draining in time")
            if not running.wait_ended(10):
                raise ExecutorUnavailable(
                    f"The {self} did not exit after being killed (pid {running.pid})."
                )
        logger.info("The %s has exited", self)


def _activity(running: RunningExecutor | None) -> Activity:
    if running is None:
        return Activity.STARTING
    if running.suspension_seconds:
        return Activity.LEAVING if running.is_suspended else Activity.FINISHING
    if running.suspension_seconds is not None:
        return Activity.LEAVING
    is_busy = time.monotonic() - running.busy_at < _BUSY_SECONDS
    return Activity.BUSY if is_busy else Activity.IDLE


def key_of(keeper: ExecutorKeeper) -> tuple[TenantId, int]:
    return (keeper.plan.tenant, keeper.plan.generation)
