"""The master's control loop.

While this master leads, the loop handles publish requests, applies the commits that `reconcile`
returns, and tells the dispatcher which loads should run. All durable state is in the metastore.

A single thread makes all decisions. It never uses a view that is older than its own last write, so
it cannot allocate the same memory twice.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from accel_dask.config import Settings
from accel_dask.errors import (
    AccelError,
    CommitConflict,
    OutcomeUnknown,
    StoreError,
    StoreMismatch,
    StoreUnavailable,
)
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import delete_blob, get_blob, list_blobs
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.leadership import Campaign
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import commit_records
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.commit import Commit, fencing_token
from accel_dask.model.compatibility import check_compatible
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import EpochState, ShardSummary
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan, LoadTask
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import META_PATH, FencingToken, Leader, Master
from accel_dask.scheduler_plugin.advisor.advisor import Advisor
from accel_dask.scheduler_plugin.ages import ChangeTimes
from accel_dask.scheduler_plugin.benefit.balancer import Balancer
from accel_dask.scheduler_plugin.direct_loads import Disconnections, direct_load_commits
from accel_dask.scheduler_plugin.direct_loads import Load as Load  # noqa: PLC0414 - part of this API
from accel_dask.scheduler_plugin.epochs.cleanup import needed_digests
from accel_dask.scheduler_plugin.epochs.opening import PlannedPublish
from accel_dask.scheduler_plugin.epochs.requests import OpenSource, Publishing
from accel_dask.scheduler_plugin.history import HistoryCheck
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.merges.merging import Merging
from accel_dask.scheduler_plugin.moves.mover import Mover, Rebalancer
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad, WantedLoads
from accel_dask.scheduler_plugin.reconcile import Reconciler, fail_epoch
from accel_dask.scheduler_plugin.round import Round
from accel_dask.scheduler_plugin.store_cleanup import StoreCleanup
from accel_dask.system.health import ProcessHealth, why_stuck
from accel_dask.system.logs import RepeatedErrorFilter

logger = logging.getLogger(__name__)

_MAX_EVENTS: Final = 500
_STUCK_SECONDS: Final = 30.0
"""The control loop is considered stuck if one round takes this long.

The limit is generous, because a round can take several seconds on a busy machine.
"""
_SILENT_SECONDS: Final = 10.0
"""A master is not ready if the metastore has not responded for this long."""
_STUCK_WITH_STANDBY_SECONDS: Final = 10.0
"""The limit that replaces `_STUCK_SECONDS` when a standby master is available."""
_SLOW_ROUND_MEMORY_SECONDS: Final = 600.0
_BLOBS: Final = "blobs"


class Loads(Protocol):
    """The interface through which the control loop starts and cancels shard loads.

    The control loop calls these methods from its own thread.
    """

    def want(self, loads: tuple[Load, ...]) -> None:
        """Run exactly these loads: start any new ones and cancel all others."""

    def busy_hosts(self) -> frozenset[WorkerId]:
        """Return the hosts on which other Dask tasks have blocked loads for some time."""

    def connected_hosts(self) -> Container[WorkerId]:
        """Return the hosts to which the `want` method can currently send shard loads."""


@dataclass(frozen=True, slots=True)
class MasterEvent:
    """One action of the master, described for operators."""

    at_ns: int
    sentence: str


class Controller:
    """Runs the master's control loop, its leader election and its local copy of the metastore."""

    def __init__(
        self,
        store: StateStore,
        settings: Settings,
        *,
        master: str,
        address: str,
        open_source: OpenSource,
        loads: Loads,
        may_lead: Callable[[], bool] = lambda: True,
    ) -> None:
        self._store = store
        self._settings = settings
        self._address = address
        self._loads = loads
        self._wake = threading.Event()
        self._closing = threading.Event()
        self._progress = time.monotonic()
        self._slow_until = 0.0
        self._min_revision = 0
        self._is_uncertain = False
        self._term: FencingToken | None = None
        """The fencing token from this master's most recent election as leader. The token is kept
        while the master cannot tell whether its lease has expired. If the lease turns out to be
        valid, the master resumes its work.
        """
        self._is_suspended = True
        self._plans: dict[str, tuple[LoadTask, ...]] = {}
        self._digests: frozenset[str] = frozenset()
        self._unreadable: set[str] = set()
        self._events: deque[MasterEvent] = deque(maxlen=_MAX_EVENTS)
        self._change_times = ChangeTimes()
        self._reconciler = Reconciler()
        self._mover = Mover()
        self._rebalancer = Rebalancer()
        self._wanted = WantedLoads()
        self._disconnections = Disconnections()
        self._jobs = Jobs(self._wake.set)
        self._publishing = Publishing(
            store, settings.master, self._jobs, open_source, self._makes_room, self._could_evict
        )
        self.balancer = Balancer(store, self._jobs)
        self._advisor = Advisor(store)
        self._merging = Merging(store, self._jobs)
        self._history = HistoryCheck(store)
        self._cleanup = StoreCleanup(store, settings.shard_store, self._jobs, lambda: self.view)
        self._mirror = Mirror(store, on_change=lambda _: self._wake.set())
        self._campaign = Campaign(
            store,
            lambda: Leader(
                master=master,
                address=address,
                elected_at_ns=time.time_ns(),
                has_shard_store=bool(settings.shard_store.store_dir),
            ),
            settings.master.lease_seconds,
            may_renew=self.is_progressing,
            may_lead=may_lead,
            on_elected=lambda _: self._wake.set(),
            on_lost=self._wake.set,
        )
        self._thread = threading.Thread(target=self._run, name="accel-master", daemon=True)

    @property
    def view(self) -> ClusterView:
        """The latest view of the cluster. It is available on standby masters too."""
        return self._mirror.view

    @property
    def is_leader(self) -> bool:
        return self._campaign.token() is not None

    def health(self) -> ProcessHealth:
        """Return the master's health checks. A standby is ready if it could take over."""
        return ProcessHealth(
            role="master",
            why_not_alive=lambda: why_stuck("The control loop", self._progress),
            why_not_ready=self._why_not_ready,
            last_contact=lambda: self._mirror.last_contact,
        )

    def _why_not_ready(self) -> str:
        if self._closing.is_set():
            return "The master is shutting down."
        if not self._thread.is_alive():
            return "The master is starting."
        if (silence := time.monotonic() - self._mirror.last_contact) > _SILENT_SECONDS:
            return f"The metastore has not responded for {silence:.0f} s."
        return ""

    def story(self) -> tuple[MasterEvent, ...]:
        """Return this master's recent actions and their reasons, oldest first."""
        return tuple(self._events)

    def start(self, timeout_seconds: float = 30.0) -> None:
        """Start the metastore's local copy (the mirror), the leader election and the control loop.

        Raises:
            StoreUnavailable: If the records could not be listed in time.
            VersionMismatch: If the cluster runs an incompatible version.
        """
        self._mirror.start(timeout_seconds)
        check_compatible(self._mirror.view)
        self._campaign.start()
        self._thread.start()

    def close(self) -> None:
        """Stop the control loop, resign from leadership and stop mirroring the metastore."""
        self._closing.set()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join(10)
        self._publishing.end_term()
        self._campaign.close()
        self._mirror.close()

    def hang_seconds(self) -> float:
        """Return the time without progress after which this master gives up its lease.

        The limit is shorter if a standby master could take over. However, the longer limit still
        applies if this master's control loop has recently been slow. Otherwise, overloaded masters
        would replace each other again and again.
        """
        # Look for other masters instead of counting all records, because this master's own record
        # expires when the master is stuck.
        has_standby = any(master.address != self._address for master in self.view.records(Master))
        is_replaceable = has_standby and time.monotonic() > self._slow_until
        limit = _STUCK_WITH_STANDBY_SECONDS if is_replaceable else _STUCK_SECONDS
        return max(limit, 3 * self._settings.master.tick_seconds)

    def is_progressing(self) -> bool:
        """Return whether the control loop has made progress recently.

        The leader's lease is renewed only while this is True, so a stuck master loses its
        leadership.
        """
        return time.monotonic() - self._progress < self.hang_seconds()

    def _run(self) -> None:
        # A persistent failure recurs in every round, also if it is logged as a violated invariant.
        loggers, repeats = (logger, logging.getLogger(AccelError.__module__)), RepeatedErrorFilter()
        for one in loggers:
            one.addFilter(repeats)
        while not self._closing.is_set():
            self._wake.clear()
            try:
                self._round()
            except StoreError as error:
                logger.warning("This round of the control loop ended early: %s", error)
            except Exception:  # A bug in one decision must not stop the control loop.
                logger.exception(
                    "This round of the control loop failed; retrying at the next change or tick."
                )
            if not self.is_progressing():
                self._slow_until = time.monotonic() + _SLOW_ROUND_MEMORY_SECONDS
            self._progress = time.monotonic()
            self._wake.wait(self._settings.master.tick_seconds)
        for one in loggers:
            one.removeFilter(repeats)

    def _lead(self, token: FencingToken | None, view: ClusterView) -> bool:
        """Update the leadership state, and return whether this master can make decisions on `view`.

        `token` is the current fencing token:

        - If `token` is None, this master may no longer be the leader, and its work is suspended.
          It is also suspended while a backup is being restored.
        - If `token` has not changed since this master last led, the work resumes.
        - Any other token starts a new term as leader.

        Even the leader must wait until `view` includes its latest writes.
        """
        if token is None or view.is_restoring:
            self._suspend()
            return False
        if token != self._term:  # This includes a term that ended and restarted between two rounds.
            self._suspend()
            self._min_revision = (
                0  # A view that shows the election includes all writes of earlier terms.
            )
        self._resolve_unknown_outcome()
        if view.revision < self._min_revision or fencing_token(view) != token:
            return False
        if token != self._term:
            self._begin_term(token)
        if self._is_suspended:
            self._is_suspended = False
            self._record_event(
                f"this master is the leader, with fencing token {token.create_revision}"
            )
        return True

    def _round(self) -> None:
        token = self._campaign.token()
        view = self._mirror.view
        if not self._lead(token, view):
            return
        assert token is not None
        ages = self._change_times.observe(view, time.monotonic(), self._loads.busy_hosts())
        shard_store = self._settings.shard_store
        keep_epochs = shard_store.keep_epochs if shard_store.store_dir else 0
        round_ = Round(view, time.time_ns(), self._settings.master, token, ages, keep_epochs)
        written = [self._apply(commit) for commit in self._reconciler.commits(round_)]
        if not any(written) and not self._move_replicas(round_):
            for commit in self._publishing.commits(round_):
                if self._apply(commit):
                    return
            direct = self._want_loads(round_)
            self._publishing.run_maintenance(round_)
            # Never merge and delete blobs at the same time. A merge might store a load plan while
            # an identical plan is being deleted.
            if not self._merging.is_storing:
                self._collect_blobs(round_)
            self._merge(round_)
            if not self._is_behind(round_) and not self._is_uncertain:
                any(map(self._apply, self.balancer.commits(round_)))
            if discarded := self._cleanup.commit(round_):
                self._apply(discarded)
            if note := self._history.commit(round_):
                self._apply(note)
            if not self._is_behind(round_) and not self._is_uncertain:
                any(map(self._apply, self._advisor.commits(round_)))
            for commit in direct:
                self._apply(commit)

    def _move_replicas(self, round_: Round) -> bool:
        """Apply the next step of a replica move. Return False if there is nothing to do."""
        return any(
            map(self._apply, self._mover.commits(round_) or self._rebalancer.commits(round_))
        )

    def _makes_room(self, round_: Round, planned: PlannedPublish) -> bool:
        return self.balancer.makes_room(
            round_, planned.dataset, planned.plan.columns, planned.shards
        )

    def _could_evict(
        self, view: ClusterView, dataset: Dataset, shards: tuple[ShardSummary, ...]
    ) -> bool:
        return self.balancer.could_make_room(view, dataset, shards)

    def _merge(self, round_: Round) -> None:
        deleting = self._jobs.get(_BLOBS)
        if deleting is None or deleting.is_done:
            any(map(self._apply, self._merging.commits(round_)))

    def _begin_term(self, token: FencingToken) -> None:
        logger.info("This master is now the leader, with fencing token %s.", token)
        self._publishing.begin_term()
        self._merging = Merging(self._store, self._jobs)
        self._history = HistoryCheck(self._store)
        self._cleanup.begin_term()
        self._sweep_blobs(token)
        self._term = token

    def _suspend(self) -> None:
        """Stop acting as the leader, and discard the results of running background jobs.

        If the leader's lease turns out to be still valid, work resumes later without repeating the
        cleanup that follows an election.
        """
        if self._is_suspended:
            return
        self._is_suspended = True
        logger.warning("this master is no longer the leader")
        self._record_event("this master is no longer the leader")
        self._change_times = ChangeTimes()
        self._reconciler = Reconciler()
        self._mover = Mover()
        self._rebalancer = Rebalancer()
        self._wanted = WantedLoads()
        self._disconnections = Disconnections()
        self._publishing.end_term()
        self.balancer = Balancer(self._store, self._jobs)
        self._advisor = Advisor(self._store)
        self._plans.clear()
        self._loads.want(())

    def _apply(self, commit: Commit) -> bool:
        """Try to write `commit` to the metastore.

        Return True if the commit was applied or might have been applied. The caller's view of the
        cluster is then out of date.
        """
        try:
            self._min_revision = max(self._min_revision, commit_records(self._store, commit))
        except CommitConflict as error:
            logger.info("Discarding a decision that was made on an outdated view: %s", error)
            return False
        except OutcomeUnknown as error:
            logger.warning("%s", error)
            self._is_uncertain = True
            return True
        except StoreUnavailable, StoreMismatch:
            raise
        # This commit can never succeed, but it must not block other decisions.
        except StoreError as error:
            logger.error("Cannot apply a commit: %s", error)
            return False
        self._progress = time.monotonic()
        self._record_event(commit.because)
        logger.info("%s", commit.because)
        return True

    def _resolve_unknown_outcome(self) -> None:
        """If a write's outcome is unknown, postpone decisions until the view has caught up."""
        if self._is_uncertain:
            self._min_revision = max(
                self._min_revision, self._store.read(key_of(META_PATH)).revision
            )
            self._is_uncertain = False

    def _record_event(self, sentence: str) -> None:
        self._events.append(MasterEvent(time.time_ns(), sentence))

    # -- Loads

    def _want_loads(self, round_: Round) -> tuple[Commit, ...]:
        """Send the pending shard loads to Dask, and return commits for disconnected hosts.

        Dask cannot reach a disconnected host. The commits deliver that host's loads through the
        metastore instead.
        """
        loads = []
        for wanted in self._wanted.of(round_.view):
            try:
                order = self._order(round_.view, wanted)
            except StoreUnavailable:
                raise
            except AccelError as error:
                self._fail_unreadable(round_, wanted, error)
            else:
                loads.append(Load(wanted, order))
        direct = self._disconnections.observe(round_, self._loads.connected_hosts(), loads)
        self._loads.want(tuple(load for load in loads if load.wanted.worker not in direct))
        return tuple(direct_load_commits(round_, direct, loads))

    def _order(self, view: ClusterView, wanted: WantedLoad) -> LoadOrder:
        tenant = view.tenant(wanted.dataset_id.tenant)
        dataset = view.dataset(wanted.dataset_id)
        assert tenant is not None, "only declared datasets have loads"
        shards = self._plans.get(wanted.plan_digest)
        if shards is None:
            shards = decode(get_blob(self._store, wanted.plan_digest), LoadPlan).shards
            self._plans[wanted.plan_digest] = shards
        return LoadOrder(
            tenant=wanted.dataset_id.tenant,
            dataset=wanted.dataset_id.name,
            epoch=wanted.epoch,
            task=shards[wanted.index],
            threads=tenant.quota.load_threads,
            max_file_bytes=wanted.max_file_bytes,
            buckets=wanted.buckets,
            source=dataset.source if dataset is not None else None,
        )

    def _fail_unreadable(self, round_: Round, wanted: WantedLoad, error: AccelError) -> None:
        """Mark an epoch as FAILED because its load plan cannot be read."""
        if wanted.plan_digest not in self._unreadable:
            self._unreadable.add(wanted.plan_digest)
            logger.error("Cannot read the load plan of %s: %s", wanted.name, error)
        epoch = round_.view.epoch(wanted.dataset_id, wanted.epoch)
        if epoch is not None and epoch.state is EpochState.LOADING and not self._is_behind(round_):
            self._apply(fail_epoch(round_, epoch, f"its load plan cannot be read: {error}"))

    def _is_behind(self, round_: Round) -> bool:
        return round_.view.revision < self._min_revision

    # -- Garbage collection of load plans

    def _collect_blobs(self, round_: Round) -> None:
        view = round_.view
        job = self._jobs.get(_BLOBS)
        if job is not None:
            if not job.is_done:
                return
            if isinstance(job.outcome, AccelError):
                logger.warning("Could not delete unused load plans: %s", job.outcome)
            self._jobs.forget(_BLOBS)
        needed = needed_digests(view)
        gone = self._publishing.unused_plans(view) | (self._merging.take_digests() - needed)
        if needed is not self._digests:
            self._plans = {digest: plan for digest, plan in self._plans.items() if digest in needed}
            self._unreadable &= needed
            gone |= self._digests - needed
        if gone:
            delete = partial(self._delete_blobs, gone, round_.token)
            self._jobs.start(_BLOBS, "blobs", None, round_.ages.now, delete)
        self._digests = needed

    def _sweep_blobs(self, token: FencingToken) -> None:
        """Delete the unused load plans that earlier leaders left in the metastore.

        This method runs after an election, before the new leader plans anything. Earlier leaders
        may still have background jobs running. Those jobs cannot interfere, because the metastore
        rejects any write with an old fencing token.
        """
        stored = frozenset(list_blobs(self._store))
        self._digests = needed_digests(self._mirror.view)
        self._delete_blobs(stored - self._digests, token)

    def _delete_blobs(self, digests: frozenset[str], token: FencingToken) -> None:
        for digest in digests:
            delete_blob(self._store, digest, token)
