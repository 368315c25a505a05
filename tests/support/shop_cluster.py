"""A real cluster with a year of orders, for tests of BI tools."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import duckdb
from sqllogic_runner import Layout, lay_out

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.member import Gateway
from accel_dask.model.serving.activity import Activity
from accel_dask.model.tenant import Quota

_ORDERS: Final = """
SELECT i AS id, TIMESTAMP '2025-01-01' + to_seconds(floor(sqrt(i / 50000) * 31535000)) AS ordered,
    ordered::DATE AS day, epoch(ordered)::INTEGER AS seconds, epoch_ms(ordered) AS millis,
    ['Lisbon', 'Kyoto', 'Oslo', 'Quito'][1 + floor(sqrt(i % 16))::INTEGER] AS city,
    (hash(i) % 9000 / 100)::DECIMAL(9, 2) AS amount, [day] AS deliveries
FROM range(50000) t(i)
"""
LONG_QUERY: Final = (
    "SELECT max(md5(concat(a.id, b.id))) AS longest FROM orders a JOIN orders b ON a.city = b.city "
    "WHERE a.city <> 'Atlantis'"
)
"""A query that runs for minutes."""


@dataclass(frozen=True)
class Shop:
    """The tenant `acme`, whose `orders` table has one shard per quarter."""

    cluster: LocalAccelCluster
    token: str
    orders: Dataset
    oracle: duckdb.DuckDBPyConnection

    def activities(self) -> list[Activity]:
        return [gateway.activity for gateway in self.cluster.view.records(Gateway)]


@contextmanager
def open_shop(directory: Path, options: LocalOptions | None = None) -> Iterator[Shop]:
    with duckdb.connect() as oracle, LocalAccelCluster(options) as cluster:
        oracle.execute(f"CREATE TABLE orders AS {_ORDERS}")
        token = cluster.create_tenant("acme", Quota(deadline_ms=300_000, max_cpu_ms=600_000))
        layout = Layout(table="orders", split_by="quarter(ordered)", sort_by="ordered")
        orders = lay_out(oracle, "acme", layout, directory / "orders")
        cluster.create_dataset(orders)
        cluster.publish("acme", "orders")
        cluster.wait_routed()
        yield Shop(cluster, token, orders, oracle)
