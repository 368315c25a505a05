"""A real cluster retains a replaced epoch for an open transaction, for a limited time."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from adbc_driver_flightsql import dbapi
from waiting import wait_until

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster(LocalOptions(workers=1)) as running:
        yield running


class Shop:
    """A tenant whose datasets each have one row that contains their day."""

    def __init__(self, cluster: LocalAccelCluster, lake: Path, hold_ms: int) -> None:
        self.cluster, self.lake, self.tenant = cluster, lake, TenantId(f"shop{hold_ms}")
        quota = Quota(executor_memory_bytes=128 * MIB, transaction_hold_ms=hold_ms)
        login = {"username": self.tenant, "password": cluster.create_tenant(self.tenant, quota)}
        self.connection = dbapi.connect(cluster.gateway_urls[0], db_kwargs=login, autocommit=True)

    def publish(self, name: str, day: int) -> None:
        file = self.lake / f"{name}.parquet"
        is_new = not file.exists()
        pq.write_table(pa.table({"day": [day]}), file)
        if is_new:
            source = SourceSpec(connector="parquet", options=(("path", str(file)),))
            self.cluster.create_dataset(Dataset(tenant=self.tenant, name=name, source=source))
        self.cluster.publish(self.tenant, name)

    def fetch_row(self, sql: str) -> Any:
        with self.connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone()

    def wait_until_retired(self) -> None:
        def is_retired() -> bool:
            epochs = read_view(self.cluster.store).records(Epoch)
            return all(epoch.state is not EpochState.RETIRING for epoch in epochs)

        wait_until(is_retired, 60)
        self.cluster.wait_routed()


def test_transaction_keeps_its_epoch_across_refreshes(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = Shop(cluster, tmp_path, hold_ms=600_000)
    with shop.connection:
        shop.publish("sales", 1)
        shop.fetch_row("BEGIN")
        assert shop.fetch_row("FROM sales") == (1,)
        shop.publish("sales", 2)
        shop.publish("sales", 3)
        shop.publish("stock", 3)
        assert shop.fetch_row("SELECT sales.day, stock.day AS other FROM sales, stock") == (1, 3)
        shop.fetch_row("COMMIT")
        assert shop.fetch_row("FROM sales") == (3,)
        shop.wait_until_retired()


def test_abandoned_transaction_releases_its_epoch(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = Shop(cluster, tmp_path, hold_ms=500)
    with shop.connection:
        shop.publish("sales", 1)
        shop.fetch_row("BEGIN")
        shop.fetch_row("FROM sales")
        shop.publish("sales", 2)
        shop.wait_until_retired()
        with pytest.raises(dbapi.Error, match=r"500 ms \(transaction_hold_ms\)"):
            shop.fetch_row("FROM sales")
