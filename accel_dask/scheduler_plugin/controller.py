"""The master's control loop: leads if elected, takes up publish requests, carries out what
`reconcile` decides, and says which loads are wanted. All of its state is in the store.

One thread decides. It never decides on a view older than its own last write, so that what it
has just given away is not given away twice.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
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
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import EpochState, ShardSummary
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import META_PATH, FencingToken, Leader
from accel_dask.scheduler_plugin.ages import Sightings
from accel_dask.scheduler_plugin.benefit.balancer import Balancer
from accel_dask.scheduler_plugin.epochs.cleanup import needed_digests
from accel_dask.scheduler_plugin.epochs.opening import PlannedPublish
from accel_dask.scheduler_plugin.epochs.requests import OpenSource, Publishing
from accel_dask.scheduler_plugin.history import HistoryCheck
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.merges.merging import Merging
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad, WantedLoads
from accel_dask.scheduler_plugin.reconcile import Reconciler, fail_epoch
from accel_dask.scheduler_plugin.round import Round

logger = logging.getLogger(__name__)

_STORY_LINES: Final = 500
_STUCK_SECONDS: Final = 30.0
"""A round takes so long only if it is stuck; on a busy machine some take several seconds."""
_BLOBS: Final = "blobs"


@dataclass(frozen=True, slots=True)
class Load:
    """A wanted load and its order."""

    wanted: WantedLoad
    order: LoadOrder


class Loads(Protocol):
    """Runs the loads that are wanted; called by the control loop, from its thread."""

    def want(self, loads: tuple[Load, ...]) -> None:
        """Have exactly these under way: start what is new, cancel what is not named."""

    def busy_hosts(self) -> frozenset[WorkerId]:
        """Where other tasks have long kept the Dask worker from the loads that wait there."""


@dataclass(frozen=True, slots=True)
class MasterEvent:
    """One sentence of the master, for operators."""

    at_ns: int
    sentence: str


class Controller:
    """Owns the mirror, the campaign and the loop's thread."""

    def __init__(
        self,
        store: StateStore,
        settings: Settings,
        *,
        master: str,
        address: str,
        open_source: OpenSource,
        loads: Loads,
    ) -> None:
        self._store = store
        self._settings = settings
        self._loads = loads
        self._wake = threading.Event()
        self._closing = threading.Event()
        self._progress = time.monotonic()
        self._floor = 0
        self._is_uncertain = False
        self._term: FencingToken | None = None
        """The latest term that was begun. It is suspended while its lease is in doubt."""
        self._is_suspended = True
        self._plans: dict[str, LoadPlan] = {}
        self._digests: frozenset[str] = frozenset()
        self._unreadable: set[str] = set()
        self._events: deque[MasterEvent] = deque(maxlen=_STORY_LINES)
        self._sightings = Sightings()
        self._reconciler = Reconciler()
        self._wanted = WantedLoads()
        self._jobs = Jobs(self._wake.set)
        self._publishing = Publishing(
            store, settings.master, self._jobs, open_source, self._makes_room, self._could_evict
        )
        self.balancer = Balancer(store, self._jobs)
        self._merging = Merging(store, self._jobs)
        self._history = HistoryCheck(store)
        self._mirror = Mirror(store, on_change=lambda _: self._wake.set())
        self._campaign = Campaign(
            store,
            lambda: Leader(master=master, address=address, elected_at_ns=time.time_ns()),
            settings.master.lease_seconds,
            may_renew=self._makes_progress,
            on_elected=lambda _: self._wake.set(),
            on_lost=self._wake.set,
        )
        self._thread = threading.Thread(target=self._run, name="accel-master", daemon=True)

    @property
    def view(self) -> ClusterView:
        """The newest view of the cluster, leader or not."""
        return self._mirror.view

    @property
    def is_leader(self) -> bool:
        return self._campaign.token() is not None

    def story(self) -> tuple[MasterEvent, ...]:
        """What this master did and why, oldest first."""
        return tuple(self._events)

    def start(self, timeout_seconds: float = 30.0) -> None:
        """Begin.

        Raises:
            StoreUnavailable: the store gave no view in time.
        """
        self._mirror.start(timeout_seconds)
        self._campaign.start()
        self._thread.start()

    def close(self) -> None:
        """Stop deciding, give up leadership, stop watching."""
        self._closing.set()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join(10)
        self._publishing.end_term()
        self._campaign.close()
        self._mirror.close()

    def _makes_progress(self) -> bool:
        """The lease's watchdog: leadership must not outlive a loop that is stuck."""
        patience = max(_STUCK_SECONDS, 3 * self._settings.master.tick_seconds)
        return time.monotonic() - self._progress < patience

    def _run(self) -> None:
        while not self._closing.is_set():
            self._wake.clear()
            try:
                self._round()
            except StoreError as error:
                logger.warning("this round ended early: %s", error)
            except Exception:  # a fault in one decision must not end all others
                logger.exception("this round failed; the next one begins at the next change")
            self._progress = time.monotonic()
            self._wake.wait(self._settings.master.tick_seconds)

    def _lead(self, token: FencingToken | None, view: ClusterView) -> bool:
        """Begin, suspend or resume the term of `token`; return whether to decide on `view`."""
        if token is None:
            self._suspend()
            return False
        if token != self._term:  # also if one term ended and the next began between two rounds
            self._suspend()
            self._floor = 0  # a view that shows the election includes all earlier terms
        self._find_floor()
        if view.revision < self._floor or fencing_token(view) != token:
            return False
        if token != self._term:
            self._begin_term(token)
        if self._is_suspended:
            self._is_suspended = False
            self._tell(f"this master leads, with fencing token {token.create_revision}")
        return True

    def _round(self) -> None:
        token = self._campaign.token()
        view = self._mirror.view
        if not self._lead(token, view):
            return
        assert token is not None
        ages = self._sightings.look(view, time.monotonic(), self._loads.busy_hosts())
        round_ = Round(view, time.time_ns(), self._settings.master, token, ages)
        written = [self._carry_out(commit) for commit in self._reconciler.commits(round_)]
        if not any(written):
            for commit in self._publishing.answers(round_):
                if self._carry_out(commit):
                    return
            self._want_loads(round_)
            self._publishing.look_after(round_)
            # Either waits for the other: a merge may store the very load plan that is deleted.
            if not self._merging.is_storing:
                self._collect_blobs(round_)
            self._merge(round_)
            if not self._is_behind(round_) and not self._is_uncertain:
                any(map(self._carry_out, self.balancer.commits(round_)))
            if note := self._history.commit(round_):
                self._carry_out(note)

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
            any(map(self._carry_out, self._merging.commits(round_)))

    def _begin_term(self, token: FencingToken) -> None:
        logger.info("this master leads now, with fencing token %s", token)
        self._publishing.begin_term()
        self._merging = Merging(self._store, self._jobs)
        self._history = HistoryCheck(self._store)
        self._sweep_blobs(token)
        self._term = token

    def _suspend(self) -> None:
        """Stop all work of the current term and discard the results of its jobs.

        If the lease turns out to have survived, the same term resumes, without a second sweep.
        """
        if self._is_suspended:
            return
        self._is_suspended = True
        logger.warning("this master leads no longer")
        self._tell("this master leads no longer")
        self._sightings = Sightings()
        self._reconciler = Reconciler()
        self._wanted = WantedLoads()
        self._publishing.end_term()
        self.balancer = Balancer(self._store, self._jobs)
        self._plans.clear()
        self._loads.want(())

    def _carry_out(self, commit: Commit) -> bool:
        """Try `commit`; whether the view is out of date now."""
        try:
            self._floor = max(self._floor, commit_records(self._store, commit))
        except CommitConflict as error:
            logger.info("decided on a view that has moved on: %s", error)
            return False
        except OutcomeUnknown as error:
            logger.warning("%s", error)
            self._is_uncertain = True
            return True
        except (StoreUnavailable, StoreMismatch):
            raise
        except StoreError as error:  # no store takes it; all other decisions must go on
            logger.error("cannot be carried out: %s", error)
            return False
        self._progress = time.monotonic()
        self._tell(commit.because)
        logger.info("%s", commit.because)
        return True

    def _find_floor(self) -> None:
        """After a write whose outcome is not known: wait until the view shows all that was
        written before now."""
        if self._is_uncertain:
            self._floor = max(self._floor, self._store.read(key_of(META_PATH)).revision)
            self._is_uncertain = False

    def _tell(self, sentence: str) -> None:
        self._events.append(MasterEvent(time.time_ns(), sentence))

    # -- loads

    def _want_loads(self, round_: Round) -> None:
        loads = []
        for wanted in self._wanted.of(round_.view):
            try:
                order = self._order(round_.view, wanted)
            except StoreUnavailable:
                raise
            except AccelError as error:
                self._give_up(round_, wanted, error)
            else:
                loads.append(Load(wanted, order))
        self._loads.want(tuple(loads))

    def _order(self, view: ClusterView, wanted: WantedLoad) -> LoadOrder:
        tenant = view.tenant(wanted.dataset_id.tenant)
        dataset = view.dataset(wanted.dataset_id)
        assert tenant is not None, "loads are wanted of declared datasets only"
        plan = self._plans.get(wanted.plan_digest)
        if plan is None:
            plan = decode(get_blob(self._store, wanted.plan_digest), LoadPlan)
            self._plans[wanted.plan_digest] = plan
        return LoadOrder(
            tenant=wanted.dataset_id.tenant,
            dataset=wanted.dataset_id.name,
            epoch=wanted.epoch,
            task=plan.tasks[wanted.index],
            threads=tenant.quota.load_threads,
            max_file_bytes=wanted.max_file_bytes,
            source=dataset.source if dataset is not None else None,
        )

    def _give_up(self, round_: Round, wanted: WantedLoad, error: AccelError) -> None:
        """Without its load plan an epoch cannot be loaded."""
        if wanted.plan_digest not in self._unreadable:
            self._unreadable.add(wanted.plan_digest)
            logger.error("the load plan of %s cannot be read: %s", wanted.name, error)
        epoch = round_.view.epoch(wanted.dataset_id, wanted.epoch)
        if epoch is not None and epoch.state is EpochState.LOADING and not self._is_behind(round_):
            self._carry_out(fail_epoch(round_, epoch, f"its load plan cannot be read: {error}"))

    def _is_behind(self, round_: Round) -> bool:
        return round_.view.revision < self._floor

    # -- load plans that no epoch needs

    def _collect_blobs(self, round_: Round) -> None:
        view = round_.view
        job = self._jobs.get(_BLOBS)
        if job is not None:
            if not job.is_done:
                return
            if isinstance(job.outcome, AccelError):
                logger.warning("load plans were not removed: %s", job.outcome)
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
        """Delete the load plans that earlier terms left unused, before this term plans anything.

        Jobs of earlier terms may still run, here or in another master. The store refuses their
        writes and deletions, which require their term's token.
        """
        stored = frozenset(list_blobs(self._store))
        self._digests = needed_digests(self._mirror.view)
        self._delete_blobs(stored - self._digests, token)

    def _delete_blobs(self, digests: frozenset[str], token: FencingToken) -> None:
        for digest in digests:
            delete_blob(self._store, digest, token)
