"""Rollbacks from the shard store, and the deletion of its copies, with a real control loop."""

from __future__ import annotations

import io
import os
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from invariants import check_invariants
from simulated_world import COLUMNS, make_dataset
from stored_copies import copies_in
from test_controller import FLIGHTS, Bench, FakeSource, bench  # noqa: F401 - a fixture
from waiting import wait_until

from accel_dask import admin
from accel_dask.backup.archive import Archive
from accel_dask.backup.create import keep_copies, write_backup
from accel_dask.backup.restore import RestoreOptions, plan_restore, restore
from accel_dask.config import ShardStoreSettings
from accel_dask.errors import LoadError, SourceUnavailable
from accel_dask.metastore import kept_copies
from accel_dask.metastore.blobs import list_blobs
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState, LastEpoch, StoredEpoch
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.controller import Controller
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.scheduler_plugin.store_cleanup import StoreCleanup, Usage, over_limit
from accel_dask.shard_store.store import ShardStore

ORDERS, LINES = (make_dataset(name=name, epoch_set="sales") for name in ("orders", "lines"))
COPY_BYTES = 1000


class Overwritten(FakeSource):
    """A source in which every snapshot has one file of its own."""

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        planned = super().plan(snapshot)
        return replace(planned, files=planned.files[-1:])


@dataclass
class Site:
    bench: Bench
    directory: Path
    master: Controller | None = None

    def start(self, **settings: int | str) -> None:
        """Start a master, in place of the previous one."""
        self.stop()
        store = ShardStoreSettings(**{"store_dir": str(self.directory), **settings})
        self.bench.settings = replace(self.bench.settings, shard_store=store)
        self.master = self.bench.controller()
        self.master.start()

    def stop(self) -> None:
        if self.master is not None:
            self.master.close()
            self.master = None

    @property
    def view(self) -> ClusterView:
        return read_view(self.bench.store)

    def publish(self, dataset: Dataset = FLIGHTS) -> Epoch:
        requested = admin.publish(self.bench.store, dataset.dataset_id)
        epoch = admin.wait_published(self.bench.mirror, requested, 10).epoch
        check_invariants(self.view)
        return epoch

    def serve(self, *snapshots: int, dataset: Dataset = FLIGHTS) -> list[Path]:
        """Publish each snapshot, and return the copies that a host would have written."""
        copies = []
        for snapshot in snapshots:
            self.bench.sources[dataset.name].newest = snapshot
            copies.append(self.copy(self.publish(dataset).shards[0].shard_id, dataset))
        return copies

    def copy(self, shard_id: str, dataset: Dataset = FLIGHTS, age_ns: int = 0) -> Path:
        path = self.directory / dataset.tenant / dataset.name / f"{shard_id}.shard"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(bytes(COPY_BYTES))
        os.utime(path, ns=(time.time_ns() - age_ns,) * 2)
        return path

    def roll_back(self, dataset: Dataset = FLIGHTS, snapshot: str | None = None) -> bool:
        """Roll back as the command does, and return whether an earlier epoch was available."""
        if admin.roll_back(self.bench.store, dataset.dataset_id, snapshot):
            return True
        holds = admin.hold_at_stored(self.bench.store, dataset.dataset_id, snapshot)
        return bool(holds and self.publish(dataset))

    def served(self, *datasets: Dataset) -> list[int]:
        return [self.view.serving_epoch(d.dataset_id).sequence for d in datasets or (FLIGHTS,)]

    def wait_for_stored(self, *snapshots: int) -> None:
        wait_until(lambda: [s.sequence for s in self.view.records(StoredEpoch)] == list(snapshots))

    def wait_for_copies(self, copies: list[Path]) -> None:
        wait_until(lambda: set(copies_in(self.directory)) == set(copies))

    def break_sources(self) -> None:
        for source in self.bench.sources.values():
            source.error = SourceUnavailable("the source is down")


@pytest.fixture
def site(bench: Bench, tmp_path: Path) -> Iterator[Site]:  # noqa: F811
    bench.sources = {name: Overwritten(file_bytes=MIB) for name in ("flights", "orders", "lines")}
    bench.host.removes_files = True
    site = Site(bench, tmp_path)
    site.start()
    yield site
    site.stop()


@pytest.mark.parametrize("retain_epochs", [0, 1])
def test_repeated_rollbacks_need_no_source_and_never_move_forward(
    site: Site, retain_epochs: int
) -> None:
    put_record(site.bench.store, replace(FLIGHTS, retain_epochs=retain_epochs))
    copies = site.serve(1, 2, 3, 4)
    site.wait_for_stored(2, 3)
    site.wait_for_copies(copies[1:])
    site.break_sources()
    for snapshot in (3, 2):
        assert site.roll_back()
        assert site.served() == [snapshot]
        assert site.publish().sequence == snapshot
    assert not site.roll_back()
    site.wait_for_stored()
    site.wait_for_copies([copies[1]])
    wait_until(lambda: len(list_blobs(site.bench.store)) == 1)
    wait_until(lambda: [label[-2:] for label in site.bench.sources["flights"].pins] == ["-2"])


def test_rollback_to_a_named_snapshot_can_be_released_and_repeated(site: Site) -> None:
    site.serve(1, 2, 3)
    assert not site.roll_back(snapshot="7")
    assert site.roll_back(snapshot="1")
    admin.release_dataset(site.bench.store, FLIGHTS.dataset_id)
    site.serve(4)
    site.wait_for_stored(1)
    assert site.roll_back()
    assert site.served() == [1]


def test_rollback_through_the_source_is_not_undone_by_the_next_rollback(site: Site) -> None:
    site.serve(1, 3, 4)
    admin.hold_dataset(site.bench.store, FLIGHTS.dataset_id, "2")
    site.publish()
    assert site.roll_back()
    assert site.served() == [1]


def test_other_settings_of_the_same_snapshot_are_not_a_step(site: Site) -> None:
    site.serve(1, 2)
    put_record(site.bench.store, replace(FLIGHTS, sort_by=(COLUMNS[-1].name,)))
    assert site.publish().number == 3
    assert site.roll_back()
    assert site.served() == [1]


@pytest.mark.parametrize("change", [{"row_filter": "delay > 0"}, {"columns": (COLUMNS[0].name,)}])
def test_excluded_rows_and_columns_are_not_revived(site: Site, change: dict[str, object]) -> None:
    site.serve(1, 2)
    put_record(site.bench.store, replace(FLIGHTS, **change))
    assert not site.roll_back(), "the change counts before it is published"
    if "columns" in change:
        site.bench.sources["flights"].columns = COLUMNS[:1]
    site.wait_for_copies(site.serve(3))
    site.wait_for_stored()


def test_epoch_set_returns_to_the_epochs_that_were_served_together(site: Site) -> None:
    for dataset in (ORDERS, LINES):
        put_record(site.bench.store, dataset)
    for orders, lines in ((1, 1), (2, 2), (3, 2)):
        site.bench.sources["lines"].newest = lines
        site.serve(orders, dataset=ORDERS)
    site.break_sources()
    for expected in ([2, 2], [1, 1]):
        assert site.roll_back(LINES)
        assert site.served(ORDERS, LINES) == expected
    assert not site.roll_back(ORDERS)


def test_failed_rollback_removes_the_holds_of_the_whole_set(site: Site) -> None:
    for dataset in (ORDERS, LINES):
        put_record(site.bench.store, dataset)
    site.bench.sources["lines"].newest = 5
    site.serve(3, 4, dataset=ORDERS)
    site.bench.wait(lambda view: len(view.ready_shards("host-1")) == 2)
    site.bench.host.refuses = True
    with pytest.raises(LoadError):
        site.roll_back(LINES)
    assert site.served(ORDERS, LINES) == [4, 5]
    assert [dataset.hold for dataset in site.view.records(Dataset)] == [None] * 3


def test_copies_of_a_deleted_dataset_are_deleted_by_the_next_leader(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.serve(1, 2)
    with monkeypatch.context() as patch:
        patch.setattr(StoreCleanup, "commit", lambda *_: None)
        admin.delete_dataset(site.bench.store, FLIGHTS.dataset_id)
        site.bench.wait(lambda view: view.of(LastEpoch) and not view.of(Epoch))
        site.stop()
    site.start()
    site.wait_for_copies([])
    wait_until(lambda: not list_blobs(site.bench.store))


def test_copies_that_the_metastore_cannot_account_for_are_kept(site: Site) -> None:
    put_record(site.bench.store, replace(ORDERS, epoch_set=""))
    obsolete = site.copy("0" * 32)
    others = [
        site.copy("1" * 32, LINES),  # Its dataset is unknown.
        site.copy("2" * 32, ORDERS),  # Its dataset has no epoch.
        site.copy("3" * 32, age_ns=3600 * 10**9),  # An earlier cluster wrote it.
        site.copy("4" * 32, age_ns=-3600 * 10**9),  # It is newer than the serving epoch.
    ]
    site.stop()
    site.start()
    others += site.serve(1)
    wait_until(lambda: not obsolete.exists())
    site.stop()
    site.wait_for_copies(others)


def test_copies_of_the_latest_backup_are_kept(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.start(keep_epochs=0)
    for snapshots in ((1, 2, 3), (4, 5, 6)):
        backed_up = site.serve(snapshots[0])
        site.bench.wait(lambda view: len(view.of(Epoch)) == 1)
        keep_copies(site.bench.store, site.view)
        site.wait_for_copies([*backed_up, site.serve(*snapshots[1:])[-1]])
    monkeypatch.setattr(kept_copies, "KEEP_MS", 0)
    keep_copies(site.bench.store, site.view)
    site.wait_for_copies(site.serve(7))
    monkeypatch.undo()
    keep_copies(site.bench.store, site.view)
    admin.delete_dataset(site.bench.store, FLIGHTS.dataset_id)
    site.wait_for_copies([])


def test_rollback_continues_through_a_restored_history(site: Site) -> None:
    site.serve(1, 2)
    write_backup(site.bench.store, backup := io.BytesIO())
    archive = Archive(backup, "backup")
    plan = plan_restore(site.bench.store, archive, RestoreOptions(may_replace=True))
    restore(site.bench.store, archive, plan)
    site.serve(3)
    site.break_sources()
    for snapshot in (2, 1):
        assert site.roll_back()
        assert site.served() == [snapshot]


def test_size_limit_discards_the_oldest_epoch_but_no_loaded_file(site: Site) -> None:
    copies = site.serve(1, 2, 3)
    site.bench.wait(lambda view: len(view.of(Epoch)) == 1)
    site.start(max_bytes=2 * COPY_BYTES)
    site.wait_for_copies(copies[1:])
    site.wait_for_stored(2)
    site.start(max_bytes=0)
    site.wait_for_copies(copies[2:])


def test_size_limit_takes_from_the_tenant_that_stores_the_most(site: Site) -> None:
    other = replace(FLIGHTS, tenant=TenantId("other"))
    put_record(site.bench.store, Tenant(tenant=other.tenant, quota=Quota()))
    put_record(site.bench.store, other)
    site.serve(1, 2)
    site.serve(3, 4, 5, dataset=other)
    usage = {FLIGHTS.dataset_id: Usage(90, 10), other.dataset_id: Usage(0, 20)}
    assert over_limit(site.view, usage, 120) is None
    chosen = over_limit(site.view, usage, 119)
    assert (chosen.dataset_id, chosen.sequence) == (other.dataset_id, 3)


def test_hung_store_delays_no_publish(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    gate, real = threading.Event(), ShardStore.list

    def hang(store: ShardStore, dataset: DatasetId | None = None) -> object:
        gate.wait(30)
        return real(store, dataset)

    monkeypatch.setattr(ShardStore, "list", hang)
    copies = site.serve(1, 2, 3, 4)
    assert copies[0].exists()
    gate.set()
    site.wait_for_copies(copies[1:])


def test_status_warns_of_the_only_copy_if_there_is_no_store(site: Site) -> None:
    source = replace(FLIGHTS.source, connector="parquet")
    put_record(site.bench.store, replace(FLIGHTS, source=source, retain_epochs=1))
    site.serve(1, 2)
    assert site.roll_back()
    site.bench.wait(lambda v: [e.state for e in v.records(Epoch)] == [EpochState.READY])
    assert "ONLY_COPY_IN_MEMORY" not in {problem.code for problem in problems(site.view, 0)}
    site.start(store_dir="")
    wait_until(lambda: "ONLY_COPY_IN_MEMORY" in {one.code for one in problems(site.view, 0)})
