"""The master reports a real etcd that does not compact, and only such an etcd."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from resting_master import DrivenController
from store_support import etcd_members, eventually, fresh_settings

from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.records import ensure_meta, read_view
from accel_dask.model.member import Gateway
from accel_dask.scheduler_plugin.ages import ChangeTimes
from accel_dask.scheduler_plugin.status.health import problems

pytestmark = pytest.mark.contract

WARNING = (
    "etcd retains more than 3 hours of history: publishing will stop when its database is full "
    "-> start its members with --auto-compaction-retention=10m"
)


class Site:
    """A leading master whose clock the test advances."""

    def __init__(self, store: StateStore, master: DrivenController) -> None:
        self.store, self.master = store, master
        self.seconds = 0.0

    def an_hour_passes(self, *, is_written: bool = True) -> None:
        self.seconds += 3600
        if is_written:
            self.master.receive(Gateway(gateway="g", address="grpc://g", applied_revision=0))
        self.master.round()

    def etcd_compacts(self) -> None:
        self.store.compact(self.store.read().revision)

    def findings(self) -> list[str]:
        found = problems(read_view(self.store), 0)
        return [f"{one} -> {one.advice}" for one in found if one.subject == "etcd"]


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with (
        etcd_members(keeps_history=True) as etcd,
        open_store(fresh_settings(*etcd.endpoints)) as store,
    ):
        ensure_meta(store)
        with closing(DrivenController.without_sources(store)) as master:
            made, observe = Site(store, master), ChangeTimes.observe
            monkeypatch.setattr(
                ChangeTimes,
                "observe",
                lambda self, view, _, busy: observe(self, view, made.seconds, busy),
            )
            master.start()
            eventually(lambda: master.is_leader and master.view.leader is not None, 60)
            master.round()
            yield made


def test_long_history_is_reported_until_compaction(site: Site) -> None:
    for _ in range(2):
        site.an_hour_passes()
        assert site.findings() == []
    for _ in range(2):
        site.an_hour_passes()
        assert site.findings() == [WARNING]
    site.etcd_compacts()
    for _ in range(3):
        site.an_hour_passes()
        assert site.findings() == []


@pytest.mark.parametrize("is_written", [True, False])
def test_compacting_etcd_is_not_reported(site: Site, is_written: bool) -> None:
    for _ in range(5):
        site.etcd_compacts()
        site.an_hour_passes(is_written=is_written)
        assert site.findings() == []
