"""Epoch sets on a real cluster: atomic switches, `AS OF`, rollbacks and bulk publishes."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pymysql
import pytest
from adbc_driver_flightsql import dbapi
from typer.testing import CliRunner
from waiting import wait_until

from accel_dask import admin
from accel_dask.cli.main import app
from accel_dask.client import connect
from accel_dask.errors import ConfigError, LoadError, SchemaUnsupported
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.mirror import Mirror
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.tenant import MIB, Quota

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PROTOCOLS = ("flight", "postgres", "mysql")
ERRORS = (dbapi.Error, psycopg.Error, pymysql.Error)
ROWS = 1000
JOIN = "SELECT min(o.batch), max(i.batch), count(*) FROM orders o JOIN items i ON o.id = i.id"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster(LocalOptions(workers=2, postgres=True, mysql=True)) as running:
        yield running


class Shop:
    """A tenant whose rows record the batch that wrote them."""

    def __init__(self, cluster: LocalAccelCluster, lake: Path, tenant: str) -> None:
        self.cluster, self.lake, self.tenant = cluster, lake, TenantId(tenant)
        self.token = cluster.create_tenant(tenant, Quota(executor_memory_bytes=256 * MIB))

    def write(self, batch: float, *names: str) -> None:
        for name in names or ("orders", "items"):
            pq.write_table(
                pa.table({"id": range(ROWS), "batch": [batch] * ROWS}), self.lake / "new"
            )
            (self.lake / "new").replace(self.lake / f"{name}.parquet")

    def declare(self, name: str, *settings: str) -> None:
        self.write(1, name)
        source = SourceSpec(connector="parquet", options=(("path", f"{self.lake}/{name}.parquet"),))
        self.cluster.create_dataset(Dataset(tenant=self.tenant, name=name, source=source))
        if settings:
            self.command("dataset", "set", f"{self.tenant}.{name}", *settings)

    def declare_set(self, *settings: str) -> None:
        self.declare("orders", "epoch_set=sales", "watermark=batch", *settings)
        self.declare("items", "epoch_set=sales", "watermark=batch", "spread=spread", *settings)
        self.publish()

    def publish(self) -> None:
        self.cluster.publish(self.tenant, "orders")

    def command(self, *words: str) -> str:
        config = ("--config", str(self.cluster.directory / "accel.toml"))
        result = CliRunner().invoke(app, [*words, *config], catch_exceptions=False)
        assert not result.exit_code
        return result.output

    def connect(self, protocol: str = "flight") -> Any:
        if protocol == "flight":
            login = {"username": self.tenant, "password": self.token}
            return dbapi.connect(self.cluster.gateway_urls[0], db_kwargs=login, autocommit=True)
        port = int(self.cluster.protocol_urls[protocol].rpartition(":")[2])
        login = {"host": "127.0.0.1", "port": port, "user": self.tenant, "password": self.token}
        if protocol == "postgres":
            return psycopg.connect(**login, dbname="accel", autocommit=True)
        return pymysql.connect(**login, database=self.tenant, autocommit=True, ssl_disabled=True)


def fetch_row(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


def test_set_supports_as_of_and_rollback_without_source(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = Shop(cluster, tmp_path, "retaining")
    shop.declare_set("retain_epochs=1")
    with (
        shop.connect() as reader,
        connect(cluster.gateway_urls[0], user=shop.tenant, token=shop.token) as notebook,
        notebook.snapshot(),
    ):
        fetch_row(reader, "BEGIN")
        fetch_row(reader, "SELECT batch FROM orders")
        shop.write(2, "items")
        with pytest.raises(LoadError, match=r"items.batch is at 2, orders.batch is at 1"):
            shop.publish()
        shop.write(2, "orders")
        shop.publish()
        assert fetch_row(reader, "SELECT batch FROM items") == (1,)
        assert fetch_row(reader, f"{JOIN} AS OF orders@2") == (2, 2, ROWS)
        assert fetch_row(reader, JOIN) == (1, 1, ROWS)
        assert notebook.table("items").batch.max() == 1
    for protocol in PROTOCOLS:
        with shop.connect(protocol) as reader:
            assert fetch_row(reader, JOIN) == (2, 2, ROWS)
            assert fetch_row(reader, f"{JOIN} AS OF orders@1;") == (1, 1, ROWS)
            with pytest.raises(ERRORS, match=r"Epoch 9\b.*\(retained: 1\)"):
                fetch_row(reader, "SELECT batch FROM orders AS OF orders@9")
            with pytest.raises(ERRORS, match="no table 'oders'"):
                fetch_row(reader, f"{JOIN} AS OF oders@1")
    with shop.connect() as reader:
        shop.command("rollback", "retaining.items")
        assert "retaining.items is held" in shop.command("publish", "retaining.*")
        with pytest.raises(SchemaUnsupported, match="'bach'"):
            shop.command("dataset", "set", "retaining.items", "watermark=bach")
        assert fetch_row(reader, JOIN) == (1, 1, ROWS)
        with pytest.raises(ConfigError, match="retain_epochs=1"):
            shop.command("rollback", "retaining.items")
        shop.command("dataset", "release", "retaining.orders")
        wait_until(lambda: fetch_row(reader, JOIN) == (2, 2, ROWS), 60)


def test_cold_executors_measure_the_watermark(cluster: LocalAccelCluster, tmp_path: Path) -> None:
    shop = Shop(cluster, tmp_path, "measuring")
    for name in ("orders", "items"):
        shop.declare(name, "epoch_set=sales", "watermark=batch", "cold=allow", "hot_shards=0")
    shop.write(2, "items")
    with pytest.raises(LoadError, match=r"items.batch is at 2, orders.batch is at 1"):
        shop.publish()
    shop.write(2, "orders")
    shop.publish()
    with shop.connect() as reader:
        assert fetch_row(reader, JOIN) == (2, 2, ROWS)


def test_a_snapshot_has_the_columns_of_its_retained_epoch(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = Shop(cluster, tmp_path, "retyping")
    shop.declare("orders", "retain_epochs=1")
    shop.write(1.5, "orders")
    shop.publish()
    with (
        connect(cluster.gateway_urls[0], user=shop.tenant, token=shop.token) as notebook,
        notebook.snapshot(),
    ):
        before = notebook.table("orders")
        shop.write(2, "orders")
        shop.publish()
        for orders in (notebook.table("orders"), notebook.sql("FROM orders"), before):
            assert orders[orders.id < 3].batch.sum() == 4.5
        assert before.to_dask_dataframe().batch.max().compute(scheduler="sync") == 1.5
    with shop.connect() as reader, pytest.raises(ERRORS, match="Epoch 9 "):
        fetch_row(reader, "DESCRIBE orders AS OF orders@9")


@pytest.mark.parametrize(
    "switches", [3, pytest.param(200, marks=[pytest.mark.chaos, pytest.mark.timeout(2400)])]
)
def test_no_join_sees_two_batches(
    cluster: LocalAccelCluster, tmp_path: Path, switches: int
) -> None:
    """This also holds if a notification arrives between the writes, or processes are killed."""
    shop, draw, stop = Shop(cluster, tmp_path, f"joining{switches}"), Random(1), threading.Event()
    shop.declare_set()

    def read(protocol: str) -> list[int]:
        seen = []
        with shop.connect(protocol) as reader:
            while not stop.wait(0.05):
                orders, items, rows = fetch_row(reader, JOIN)
                assert (items, rows) == (orders, ROWS)
                seen.append(orders)
        return seen

    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(read, protocol) for protocol in PROTOCOLS]
        try:
            for batch in range(2, switches + 2):
                first, second = draw.sample(["orders", "items"], 2)
                shop.write(batch, first)
                if batch % 3 == 0:
                    with pytest.raises(LoadError, match="watermarks differ"):
                        shop.publish()
                shop.write(batch, second)
                if batch % 10 == 0:
                    admin.publish(cluster.store, DatasetId(shop.tenant, first))
                    kill_one(cluster, shop.tenant, is_master=batch % 50 == 0)
                shop.publish()
        finally:
            stop.set()
    for seen in (reader.result() for reader in readers):
        print(f"{len(seen)} results from {len(set(seen))} batches")
        assert seen == sorted(seen)
        assert len(set(seen)) > switches // 2


def kill_one(cluster: LocalAccelCluster, tenant: TenantId, *, is_master: bool) -> None:
    """Kill an executor or the master while the set is being published."""
    view = cluster.mirror.wait_for(lambda v: bool(v.open_epoch(DatasetId(tenant, "items"))), 60)
    executor = next(e for e in view.records(Executor) if e.tenant == tenant and e.pid)
    with suppress(ProcessLookupError):
        os.kill(cluster.pids()["scheduler"] if is_master else executor.pid, signal.SIGKILL)


@pytest.mark.parametrize("count", [2, pytest.param(200, marks=pytest.mark.chaos)])
def test_many_datasets_are_published_with_few_generations(
    cluster: LocalAccelCluster, tmp_path: Path, count: int
) -> None:
    shop, generations = Shop(cluster, tmp_path, f"many{count}"), set()
    for number in range(count):
        shop.declare(f"t{number}")

    def note(view: Any) -> None:
        generations.update(p.path for p in view.records(ExecutorPlan) if p.tenant == shop.tenant)

    with Mirror(cluster.store, on_change=note).start():
        shop.command("publish", f"{shop.tenant}.*")
    cluster.wait_routed()
    with shop.connect() as reader:
        assert {fetch_row(reader, f"SELECT sum(batch) FROM t{n}") for n in range(count)} == {
            (ROWS,)
        }
    print(f"{count} datasets, {len(generations)} generations")
    assert len(generations) <= 20
