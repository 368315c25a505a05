"""The real control loop over many idle datasets, driven one round at a time."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from types import SimpleNamespace

from simulator.population import SOURCE_VERSION, Shape, records_at_rest, worker_of
from store_support import eventually

from accel_dask.config import Settings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import commit_records, put_record
from accel_dask.model.cluster import Record
from accel_dask.model.commit import Commit, Put
from accel_dask.scheduler_plugin.controller import Controller

_SOURCE = SimpleNamespace(
    current_version=lambda: SOURCE_VERSION,
    renew_pins=lambda _: None,
    pinned_labels=lambda _: (),
    close=lambda: None,
)


class _EveryHost:
    def __contains__(self, _: object) -> bool:
        return True


_NO_LOADS = SimpleNamespace(want=lambda _: None, busy_hosts=frozenset, connected_hosts=_EveryHost)


def store_at_rest(store: StateStore, shape: Shape) -> None:
    def write(records: Iterable[Record]) -> int:
        changes = tuple(map(Put, records))
        return commit_records(store, Commit(requirements=(), changes=changes, because=""))

    incarnation = write(worker_of(shape, shape.host(number)) for number in range(shape.hosts))
    records = records_at_rest(shape, incarnation)
    while batch := list(islice(records, 400)):
        write(batch)


class DrivenController(Controller):
    @classmethod
    def without_sources(cls, store: StateStore) -> DrivenController:
        """Return a controller whose sources never change and that loads nothing."""
        return cls(
            store,
            Settings(),
            master="m",
            address="",
            open_source=lambda _: _SOURCE,
            loads=_NO_LOADS,
        )

    def _run(self) -> None:
        """Do nothing, because the caller runs the rounds."""

    def round(self) -> None:
        self._round()
        self._progress = time.monotonic()

    def receive(self, record: Record) -> None:
        revision = put_record(self._store, record)
        self._mirror.wait_for(lambda view: view.revision >= revision, 30)


@contextmanager
def resting_master(store: StateStore) -> Iterator[DrivenController]:
    """Yield a leader that has completed its initial checks of all sources."""
    master = DrivenController.without_sources(store)
    with closing(master):
        master.start(120)
        eventually(lambda: master.is_leader and master.view.leader is not None, 60)
        master.round()
        while jobs := master._jobs.values():
            for job in jobs:
                job.returned.wait()
            master.round()
        yield master
        assert len(master.story()) == 1, f"the idle master made a change: {master.story()[-1]}"
