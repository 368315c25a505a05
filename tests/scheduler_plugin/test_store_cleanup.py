"""The cleanup of the shard store when a name is reused or a backup is restored."""

from __future__ import annotations

import io
import os
from dataclasses import replace

import pytest
from test_controller import FLIGHTS, bench  # noqa: F401 - a fixture
from test_stored_epochs import Site, site  # noqa: F401 - a fixture

from accel_dask import admin
from accel_dask.backup.archive import Archive
from accel_dask.backup.create import keep_copies, write_backup
from accel_dask.backup.restore import RestoreOptions, plan_restore, restore
from accel_dask.metastore.records import delete_record, put_record
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import GatewayId, Revision
from accel_dask.model.member import Gateway
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.store_cleanup import StoreCleanup


def test_copies_of_a_deleted_dataset_are_deleted_if_its_name_is_reused_at_once(site: Site) -> None:  # noqa: F811
    site.serve(1)
    keep_copies(site.bench.store, site.view)
    # This gateway keeps the deleted dataset's epoch in the state RETIRING.
    slow = Gateway(gateway=GatewayId("slow"), address="grpc://g", applied_revision=Revision(1))
    put_record(site.bench.store, slow)
    admin.delete_dataset(site.bench.store, FLIGHTS.dataset_id)
    site.bench.wait(lambda view: view.serving(FLIGHTS.dataset_id) is None)
    put_record(site.bench.store, FLIGHTS)
    assert site.view.of(Epoch)
    delete_record(site.bench.store, slow.path)
    site.wait_for_copies([])


def test_running_cleanup_deletes_nothing_once_a_restore_has_begun(site: Site) -> None:  # noqa: F811
    (copy,) = site.serve(1)
    site.stop()
    store, key = site.bench.store, FLIGHTS.dataset_id
    put_record(store, replace(site.view.meta, is_restoring=True))
    delete_record(store, site.view.serving_epoch(key).path)
    os.utime(copy, ns=(site.view.serving(key).since_ns - 1,) * 2)
    settings = site.bench.settings.shard_store
    StoreCleanup(store, settings, Jobs(lambda: None), lambda: site.view)._clean([key])
    assert copy.exists()


def test_restore_keeps_the_copies_of_its_backup(
    site: Site,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site.start(keep_epochs=0)
    backed_up = site.serve(1)
    write_backup(site.bench.store, backup := io.BytesIO())
    archive = Archive(backup, "backup")
    plan = plan_restore(site.bench.store, archive, RestoreOptions(may_replace=True))
    monkeypatch.setattr("accel_dask.backup.restore.batches", lambda ops: ((op,) for op in ops))
    restore(site.bench.store, archive, plan)
    site.wait_for_copies([*backed_up, site.serve(2, 3)[-1]])
