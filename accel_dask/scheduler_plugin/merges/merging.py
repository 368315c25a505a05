"""Starts shard merges and publishes their results.

Both steps need a load plan in the metastore. The plans are stored on a background thread, one at a
time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice, takewhile
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob, put_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, encode
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import FencingToken
from accel_dask.model.serving.placement import Serving, serving_path
from accel_dask.model.views.incremental import Incremental
from accel_dask.scheduler_plugin.epochs.refresh import merged_task, with_merged
from accel_dask.scheduler_plugin.epochs.sharding import cut_digest
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.merges.steps import Begin, Step, commit_step, next_step, propose
from accel_dask.scheduler_plugin.round import Round

logger = logging.getLogger(__name__)

_JOB: Final = "merge"
_RETRY_TICKS: Final = 5
_MAX_DOUBLINGS: Final = 8
_TRIES_PER_ROUND: Final = 8


@dataclass(frozen=True, slots=True)
class _Stored:
    step: Step
    plan: LoadPlan
    digest: str


@dataclass(frozen=True, slots=True)
class _Attempt:
    """The latest attempt at a merge step, and the earliest time for the next attempt.

    A step either starts a merge or publishes its result. It is repeated if it failed or if there
    was not enough memory. An immediate retry would probably end the same way, so the next attempt
    is delayed.
    """

    step: Step
    count: int
    not_before: float


class Merging:
    """The part of the master that starts shard merges.

    A merged shard normally becomes part of the epoch that the next refresh creates. If no refresh
    comes, this class creates an epoch just to start serving the shard.
    """

    def __init__(self, store: StateStore, jobs: Jobs) -> None:
        self._store = store
        self._jobs = jobs
        self._steps = Incremental[Step]((Serving,), depth=2)
        self._tried: dict[DatasetId, _Attempt] = {}
        self._digests: set[str] = set()

    @property
    def is_storing(self) -> bool:
        """Whether a background job is storing the load plan for a merge.

        No metastore record refers to that plan yet, so the plan appears to be unused.
        """
        return self._jobs.get(_JOB) is not None

    def commits(self, round_: Round) -> Iterator[Commit]:
        """Advance the background merging of shards by one step.

        If a background job has finished storing the load plan for a merge, yield the commit that
        uses that plan. If no job is running, start one for the next merge that is due.
        """
        job = self._jobs.get(_JOB)
        if job is not None:
            if not job.is_done:
                return
            self._jobs.forget(_JOB)
            stored = job.outcome
            if isinstance(stored, AccelError):
                logger.info("Postponing a merge: %s", stored)
            elif isinstance(stored, _Stored):
                self._digests.add(stored.digest)
                commit = commit_step(round_, stored.step, stored.plan, stored.digest)
                if commit is not None and job.is_wanted:
                    yield commit
            return
        for step in self._due(round_):
            self._record_attempt(round_, step)
            if not isinstance(step, Begin) or propose(round_.view, step) is not None:
                store_plan = partial(self._store_plan, step, round_.token)
                self._jobs.start(_JOB, _JOB, step, round_.ages.now, store_plan)
                return

    def take_digests(self) -> frozenset[str]:
        """Return the digests of the load plans stored since the last call.

        The caller deletes the plans that turn out to be unused.
        """
        digests, self._digests = frozenset(self._digests), set()
        return digests

    def _due(self, round_: Round) -> list[Step]:
        def decide(view: ClusterView, tenant: TenantId, name: str) -> Step | None:
            key = DatasetId(tenant, name)
            step, tried = next_step(round_.on(view), key), self._tried.get(key)
            if tried is not None and now < tried.not_before and tried.step == step:
                view.expire(tried.not_before)
                return None
            return step

        now = round_.ages.now
        self._steps.update(round_.view, decide, now)
        return list(islice(self._steps.results.values(), _TRIES_PER_ROUND))

    def _record_attempt(self, round_: Round, step: Step) -> None:
        key, now = step.dataset.dataset_id, round_.ages.now
        before = self._tried.pop(key, None)
        count = min(before.count + 1, _MAX_DOUBLINGS) if before and before.step == step else 0
        pause = _RETRY_TICKS * round_.settings.tick_seconds
        long_ago = now - pause * 2**_MAX_DOUBLINGS
        for old in list(takewhile(lambda k: self._tried[k].not_before <= long_ago, self._tried)):
            del self._tried[old]
        self._steps.touch(serving_path(key))
        self._tried[key] = _Attempt(step, count, now + pause * 2**count)

    def _store_plan(self, step: Step, token: FencingToken) -> _Stored | None:
        """Build the load plan for a merge step and store it. This runs on a background thread.

        Return None if the dataset's settings have changed since its last publish.
        """
        served = decode(get_blob(self._store, step.served_digest), LoadPlan)
        if served.cut != cut_digest(step.dataset, served.tasks[0]):
            return None
        if isinstance(step, Begin):
            plan = replace(served, tasks=(merged_task(served, step.parts),))
        else:
            tasks = with_merged(served.tasks, merged_task(served, step.merge.parts))
            plan = replace(served, epoch=step.number, tasks=tasks)
        return _Stored(step, plan, put_blob(self._store, encode(plan), token))
