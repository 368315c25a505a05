"""Supervise one executor: keep it running and registered until it is shut down.

The host agent has one supervisor (`ExecutorKeeper`) per planned executor, each with its own thread.
If one tenant's executor is slow to start or stop, or hangs, other tenants are not delayed.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from dataclasses import dataclass, replace
from typing import Final, Protocol

from accel_dask.errors import AccelError, ExecutorUnavailable, StoreError, StoreUnavailable
from accel_dask.executor.spec import ExecutorSecrets
from accel_dask.metastore.base import Lease, StateStore
from accel_dask.metastore.records import commit_records
from accel_dask.model.commit import Commit, Incarnation, Put
from accel_dask.model.ids import Revision, TenantId
from accel_dask.model.member import worker_path
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan, ExecutorState
from accel_dask.system.retry import Backoff
from accel_dask.worker_plugin.desired import LocalExecutor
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
_UNANSWERED_PINGS: Final = 2
"""If an executor misses more than this many pings, its lease is no longer renewed."""
_REPORT_SECONDS: Final = 5.0
_REPORT_BYTES: Final = 8 * 1024 * 1024
"""The smallest change in an executor's resident memory that is written to the metastore."""


class HostContext(Protocol):
    """The services that an `ExecutorKeeper` needs from its host agent."""

    def incarnation(self) -> Revision:
        """Return the etcd revision at which the host registered, or 0 if it is not registered."""

    def is_metastore_reachable(self) -> bool:
        """Return whether the metastore responded recently. If it did not, a request might block."""

    def serve_until(self) -> float:
        """Return the monotonic time at which executors stop, unless the metastore responds."""

    def last_change(self) -> Revision:
        """Return the revision of the latest change that makes older routing tables unsafe."""

    def launch(self, plan: ExecutorPlan) -> RunningExecutor:
        """Start the executor that `plan` describes, and wait until it is READY.

        The host must call `ExecutorKeeper.poke` when the executor exits.
        """

    def secrets(self, tenant: TenantId) -> ExecutorSecrets | None:
        """Return the current keys for the tenant's executors, or None if they are unknown."""

    def start_failed(self, plan: ExecutorPlan) -> None:
        """Handle an executor that failed to start."""

    def keeper_ended(self, keeper: ExecutorKeeper) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class KeeperTimes:
    """The timeouts, in seconds, that an `ExecutorKeeper` uses."""

    lease_seconds: float
    drain_seconds: float


class ExecutorKeeper:
    """The supervisor of one generation of a tenant's executor on this host."""

    def __init__(
        self, plan: ExecutorPlan, host: HostContext, store: StateStore, times: KeeperTimes
    ) -> None:
        self.plan = plan
        self._host = host
        self._store = store
        self._times = times
        self._wake = threading.Event()
        self._retry = threading.Event()
        self._draining = threading.Event()
        self._ended = threading.Event()
        self._running: RunningExecutor | None = None
        self._failure = ""
        self._lease: Lease | None = None
        self._registered: Executor | None = None
        self._report_at = float("-inf")
        self._last_store_error = ""
        # The name omits the tenant, because Python 3.14 exposes thread names to all local users.
        self._thread = threading.Thread(target=self._run, name="executor-keeper", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def drain(self) -> None:
        """Start deregistering and draining the executor, without waiting for it to exit."""
        self._draining.set()
        self._wake.set()

    def poke(self) -> None:
        """Wake the supervising thread.

        Call this when the executor has exited, or when the host has registered again.
        """
        self._wake.set()

    def file_arrived(self) -> None:
        """Retry starting the executor now, because a missing shard file might have arrived."""
        self._retry.set()
        self._wake.set()

    def join(self, timeout_seconds: float) -> bool:
        """Wait for the executor to exit, and return False on timeout."""
        return self._ended.wait(max(0.0, timeout_seconds))

    def facts(self) -> LocalExecutor:
        return LocalExecutor(
            tenant=self.plan.tenant,
            generation=self.plan.generation,
            attachments=frozenset(self.plan.attachments),
            kind=self.plan.kind,
            is_draining=self._draining.is_set(),
        )

    def describe(self) -> dict[str, object]:
        """Return the executor's state, for operators."""
        running = self._running
        return {
            "tenant": self.plan.tenant,
            "generation": self.plan.generation,
            "kind": self.plan.kind.value,
            "pid": running.pid if running else 0,
            "address": running.address if running else "",
            "is_draining": self._draining.is_set(),
            "failure": self._failure,
        }

    def __str__(self) -> str:
        cold = "cold " if self.plan.kind is ExecutorKind.COLD else ""
        return (
            f"{cold}executor of tenant {self.plan.tenant}, generation {self.plan.generation}, "
            f"on worker {self.plan.worker}"
        )

    # Methods that run on the keeper's thread

    def _run(self) -> None:
        try:
            self._supervise()
        except Exception:
            logger.exception("The keeper of the %s failed", self)
        try:
            self._end()
        except Exception:
            logger.exception("The %s could not be shut down cleanly", self)
        self._ended.set()
        self._host.keeper_ended(self)

    def _supervise(self) -> None:
        failures = 0
        exits: deque[float] = deque()
        while not self._draining.is_set():
            if self._launch():
                failures = 0
                self._serve()
                if self._is_crash_looping(exits):
                    self._back_off(_CRASH_LOOP_DELAY_SECONDS)
            else:
                failures += 1
                self._back_off(_BACKOFF.delay(failures))

    def _is_crash_looping(self, exits: deque[float]) -> bool:
        """Record that the executor exited, and return whether it is in a crash loop."""
        now = time.monotonic()
        exits.append(now)
        while exits[0] < now - _WINDOW_SECONDS:
            exits.popleft()
        if len(exits) <= _IMMEDIATE_STARTS or self._draining.is_set():
            return False
        self._failure = f"it exited {len(exits)} times within {_WINDOW_SECONDS:g} s"
        return True

    def _back_off(self, seconds: float) -> None:
        seconds = min(_BACKOFF.max_seconds, seconds)
        if not self._draining.is_set():
            logger.warning("Restarting the %s in %.1f s", self, seconds)
        until = time.monotonic() + seconds
        self._retry.clear()
        while not self._draining.is_set() and not self._retry.is_set():
            self._wake.clear()
            self._register_if_needed()
            if (left := until - time.monotonic()) <= 0:
                return
            self._wake.wait(min(left, _TICK_SECONDS))

    def _launch(self) -> bool:
        try:
            running = self._host.launch(self.plan)
        except StoreUnavailable as error:  # Recording a failure would fail the epoch.
            logger.warning("The %s cannot read its load plans yet: %s", self, error)
            return False
        except Exception as error:
            expected = isinstance(error, AccelError)
            logger.error("The %s could not be started: %s", self, error, exc_info=not expected)
            self._failure = (
                str(error) if expected else "Internal error. See the host's log for details."
            )
            self._register_if_needed()
            self._host.start_failed(self.plan)
            return False
        self._failure = ""
        self._running = running
        logger.info("The %s has started (pid %d, %d ms)", self, running.pid, running.start_ms)
        return True

    def _serve(self) -> None:
        """Keep the executor registered until it exits or is told to drain."""
        running = self._running
        assert running is not None
        while not self._draining.is_set():
            self._wake.clear()
            if running.wait_ended(0):
                logger.warning("The %s exited unexpectedly: %s", self, running.exit_reason)
                self._running = None
                return
            if (secrets := self._host.secrets(self.plan.tenant)) is not None:
                running.use_secrets(secrets)
            self._register_if_needed()
            running.extend_lease(self._host.serve_until(), self._host.last_change())
            self._wake.wait(_TICK_SECONDS)

    def _may_renew(self) -> bool:
        """Return whether the lease should be renewed. This runs on the metastore's thread."""
        if self._failure:
            return not self._ended.is_set()
        running = self._running
        return (
            running is not None
            and not running.has_ended
            and running.unanswered <= _UNANSWERED_PINGS
        )

    def _register_if_needed(self) -> None:
        wanted = self._record()
        if wanted is None or self._is_registered(wanted):
            return
        if not self._host.is_metastore_reachable():
            return  # A request would only block this thread. The executor keeps serving.
        try:
            self._register(wanted)
            self._last_store_error = ""
        except StoreError as error:
            if str(error) != self._last_store_error:
                logger.warning("The %s could not be registered: %s", self, error)
            self._last_store_error = str(error)

    def _record(self) -> Executor | None:
        """Return the `Executor` record to store in the metastore.

        Return None if the host is not registered, or if the executor is still starting.
        """
        running, incarnation = self._running, self._host.incarnation()
        if incarnation == 0 or (running is None and not self._failure):
            return None
        blank = Executor(
            worker=self.plan.worker,
            tenant=self.plan.tenant,
            generation=self.plan.generation,
            incarnation="",
            state=ExecutorState.FAILED,
            worker_incarnation=incarnation,
            reason=self._failure,
        )
        if running is None:
            return blank
        return replace(
            blank,
            state=ExecutorState.READY,
            incarnation=running.incarnation,
            address=running.address,
            pid=running.pid,
            start_ms=running.start_ms,
            resident_bytes=self._resident_bytes(running),
            unread=running.unread,
            inspected=running.inspected,
            key_ids=running.key_ids,
        )

    def _resident_bytes(self, running: RunningExecutor) -> int:
        """Return the executor's resident memory in bytes.

        The value is refreshed only every few seconds, because each change causes a metastore write.
        """
        registered = self._registered
        if registered is not None and time.monotonic() < self._report_at:
            return registered.resident_bytes
        self._report_at = time.monotonic() + _REPORT_SECONDS
        return running.resident_bytes()

    def _is_registered(self, wanted: Executor) -> bool:
        registered = self._registered
        if registered is None or self._lease is None or self._lease.is_lost():
            return False
        if replace(registered, resident_bytes=wanted.resident_bytes) != wanted:
            return False
        return abs(registered.resident_bytes - wanted.resident_bytes) < _REPORT_BYTES

    def _register(self, record: Executor) -> None:
        if self._lease is None or self._lease.is_lost():
            self._registered = None
            self._lease = self._store.lease(
                self._times.lease_seconds, self._may_renew, self._wake.set
            )
        commit = Commit(
            requirements=(Incarnation(worker_path(record.worker), record.worker_incarnation),),
            changes=(Put(record, self._lease.lease_id),),
            because=f"{self} is {record.state}",
        )
        commit_records(self._store, commit, idempotent=True)
        self._registered = record

    def _end(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            self._stop(running)
        self._deregister()

    def _stop(self, running: RunningExecutor) -> None:
        seconds = self._times.drain_seconds
        running.drain(seconds)
        self._deregister()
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

    def _deregister(self) -> None:
        lease, self._lease, self._registered = self._lease, None, None
        if lease is not None:
            lease.close()


def key_of(keeper: ExecutorKeeper) -> tuple[TenantId, int]:
    return (keeper.plan.tenant, keeper.plan.generation)
