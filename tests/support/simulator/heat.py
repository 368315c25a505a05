"""The master's balancer, without threads or real time."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from dataclasses import replace
from itertools import islice
from unittest.mock import patch

from memory_store import MemoryStore

from accel_dask.metastore.base import Transaction
from accel_dask.model.commit import Commit
from accel_dask.scheduler_plugin.benefit import balancer
from accel_dask.scheduler_plugin.jobs import Job, Jobs
from accel_dask.scheduler_plugin.round import Round


class HeatStore(MemoryStore):
    """Stores reports and ledgers. It has no leader record, so any master may write to it."""

    def commit(self, transaction: Transaction) -> int:
        return super().commit(replace(transaction, compares=()))


class _JobsAtOnce(Jobs):
    def start(
        self, key: Hashable, kind: str, subject: object, now: float, run: Callable[[], object]
    ) -> bool:
        self._running[key] = Job(kind, subject, now, run(), is_done=True)
        return True


class VirtualBalancer(balancer.Balancer):
    def __init__(self, store: HeatStore) -> None:
        super().__init__(store, _JobsAtOnce(lambda: None), check=lambda *_: None)

    def next_move(self, round_: Round) -> tuple[Commit, ...]:
        with patch.object(balancer, "_SLICE_SECONDS", math.inf):
            return tuple(islice(self.commits(round_), 1))
