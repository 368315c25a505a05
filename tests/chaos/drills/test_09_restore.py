"""Drill 9: a backup is restored, into the running cluster and after the loss of everything."""

from __future__ import annotations

import csv
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pandas as pd
import pytest
from adbc_driver_flightsql import dbapi
from drill import Drill, Source
from waiting import wait_until
from whole_cluster import run_query

from accel_dask.backup import restore
from accel_dask.client import connect
from accel_dask.errors import StoreUnavailable
from accel_dask.local.cluster import LocalOptions
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.shard_store.store import ShardStore

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def succeed(drill: Drill, *arguments: object) -> str:
    done = drill.command(*arguments)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stdout


def can_log_in(drill: Drill, user: str, token: str) -> bool:
    try:
        run_query(drill.cluster.gateway_urls[0], user, token, "SELECT 1")
    except dbapi.Error as error:
        if "UNAUTHENTICATED" not in str(error):
            raise
        return False
    return True


def test_restore_reports_or_revokes_the_token_of_a_deleted_user(
    drill: Drill, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, backup = drill.start(), tmp_path / "accel.zip"
    orders = drill.serve()
    client, token = drill.client(orders), cluster.create_user("acme", "leaver", ["reader"])
    succeed(drill, "backup", backup)
    succeed(drill, "user", "delete", "leaver", "--yes")
    assert not can_log_in(drill, "leaver", token)
    assert drill.command("restore", backup).exit_code == 1

    def fail(*_: object) -> None:
        raise StoreUnavailable("The power has failed.")

    with monkeypatch.context() as patched:
        patched.setattr(restore, "_write_uploads", fail)
        assert drill.command("restore", backup, "--replace").exit_code == 1
    assert drill.expect_status("RESTORE_UNFINISHED").exit_code == 2
    wait_until(lambda: any("RESTORE_UNFINISHED" in error for error in client.errors), 60)

    # Without the source, only the files that the host has kept can be served.
    with orders.down():
        shutil.rmtree(cluster.settings.shard_store.store_dir, ignore_errors=True)
        assert "user leaver" in succeed(drill, "restore", backup)
        client.wait_for(orders.results[0])
    assert can_log_in(drill, "leaver", token)

    earlier = drill.tokens["acme"]
    printed = succeed(drill, "restore", backup, "--replace", "--revoke-credentials")
    tokens = {row["user"]: row["token"] for row in csv.DictReader(printed.splitlines())}
    assert not can_log_in(drill, "leaver", token)
    assert not can_log_in(drill, "acme", earlier)
    drill.tokens["acme"] = tokens["acme"]
    row = orders.write()
    assert cluster.publish("acme", "orders").epoch.number > 10**9
    client.wait_for(row)
    drill.expect_status()


def test_cluster_returns_from_a_backup_and_the_shard_store(drill: Drill, tmp_path: Path) -> None:
    cluster, backup = drill.start(LocalOptions(workers=2)), tmp_path / "accel.zip"
    rollup = Rollup(name="by_version", dimensions=("version",), measures=("count(*)",))
    orders = drill.serve(replicas=2, rollups=(rollup,))
    cluster.wait_for_rollups("acme", "orders")
    others = [drill.source(name) for name in ("from_csv", "from_sqlite", "uploaded")]
    rows = [rows_of(source) for source in others]
    files = drill.directory / "sources"
    rows[0].to_csv(files / "rows.csv", index=False)
    with closing(sqlite3.connect(files / "rows.db")) as database:
        rows[1].to_sql("rows", database, index=False)
    create = ("dataset", "create", "--publish")
    succeed(drill, *create, others[0], "--csv", files / "rows.csv")
    succeed(drill, *create, others[1], "--sqlite", files / "rows.db", "--table", "rows")
    with connect(cluster.gateway_urls[0], user="acme", token=drill.tokens["acme"]) as session:
        session.publish("uploaded", rows[2])
    store = ShardStore(cluster.settings.shard_store.store_dir)
    shards = {shard.shard_id for epoch in cluster.view.records(Epoch) for shard in epoch.shards}
    wait_until(lambda: shards <= {c.shard_id for c in store.list(None) if c.is_complete}, 60)
    succeed(drill, "backup", backup)
    # The backup is then older than the store's `keep_epochs`.
    for _ in range(cluster.settings.shard_store.keep_epochs + 2):
        orders.write()
        cluster.publish("acme", "orders")
    client = drill.client(orders)

    drill.cut_power()
    for name in ("etcd", "extracts", "uploads"):
        shutil.rmtree(cluster.directory / name)
    hidden = files.rename(files.with_suffix(".down"))
    drill.restore_power()
    assert drill.expect_status().summary["datasets"] == []
    succeed(drill, "restore", backup)
    client.wait_for(orders.results[0])
    drill.expect_status()
    cluster.wait_routed()
    assert [drill.query(source) for source in others] == [source.results[0] for source in others]

    hidden.rename(files)
    for source in (orders, *others):
        cluster.publish("acme", source.name)
    client.wait_for(orders.results[-1])
    drill.expect_status()


def rows_of(source: Source) -> pd.DataFrame:
    """Write a version of `source`, and return its rows as a pandas frame."""
    source.write()
    return pd.read_parquet(source.directory)
