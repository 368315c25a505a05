"""The master predicts the sizes of rollups from the statistics that a loader has sampled."""

from __future__ import annotations

from collections.abc import Iterator

import duckdb
import pytest

from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, Revision, ShardId, TenantId, WorkerId
from accel_dask.model.rollup_workload import content_of
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.scheduler_plugin.advisor.profiles import profile_of
from accel_dask.scheduler_plugin.advisor.sizes import Sizes
from accel_dask.worker_plugin.loader.sampling import sampled_statistics
from accel_dask.worker_plugin.loader.validate import distinct_values

ROWS = 400_000
FLAGS = ", ".join(f"draw(i, 'flag {n}', 3) AS flag_{n}" for n in range(26))
SALES = f"""
SELECT TIMESTAMP '2025-01-01' + to_seconds(i * 20) AS ts, ts::DATE AS sold, month(ts) AS mon,
    {FLAGS},
    draw(i, 'store', 120) AS store, 'Store ' || store AS store_name, store // 4 AS city,
    CASE WHEN draw(i, 'unknown', 50) > 0 THEN store // 12 END AS state, store // 36 AS country,
    draw(i, 'product', 8000) AS product, 'Product ' || product AS title, product % 40 AS brand,
    draw(i, 'browser', if(draw(i, 'rare browser', 20) = 0, 60, 3)) AS browser,
    draw(i, 'currency', if(draw(i, 'rare currency', 20) = 0, 90, 2)) AS currency,
    CASE WHEN draw(i, 'has coupon', 30) = 0 THEN draw(i, 'coupon', 200) END AS coupon
FROM range({ROWS}) t(i)
"""
DAY = "date_trunc('day', ts)"


@pytest.fixture(scope="module")
def shard() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute("CREATE MACRO draw(i, salt, n) AS (hash(i || salt) % n)::INT")
        connection.execute(f"CREATE TABLE data AS {SALES}")
        yield connection


@pytest.fixture(scope="module")
def sizes(shard: duckdb.DuckDBPyConnection) -> Sizes:
    columns = [Column(name=n, type=kind) for n, kind, *_ in shard.sql("DESCRIBE data").fetchall()]
    stats = []
    for name in (column.name for column in columns):
        summary = f"count(*) - count({name}), min({name})::VARCHAR, max({name})::VARCHAR"
        ((nulls, lower, upper),) = shard.sql(f"SELECT {summary} FROM data").fetchall()
        stats.append(ColumnStats(name=name, null_count=nulls, lower=lower, upper=upper))
    replica = Replica(
        worker=WorkerId("a"),
        shard_id=ShardId("a"),
        worker_incarnation=Revision(1),
        state=ReplicaState.READY,
        rows=ROWS,
        stats=tuple(stats),
        **sampled_statistics(shard, columns, ROWS, distinct_values(shard, columns))._asdict(),
    )
    return Sizes(columns, ROWS, 1, [profile_of([replica], columns)])


@pytest.mark.parametrize(
    "dimensions",
    [
        f"{DAY}, flag_1, flag_2, brand",
        f"{DAY}, store, store_name",
        f"{DAY}, country, city, store_name",
        f"{DAY}, country, state",
        "product, title, brand, flag_1",
        f"{DAY}, sold, mon, city",
        "date_trunc('hour', ts), sold, mon",
        "date_trunc('month', sold), city, brand, flag_1",
        f"{DAY}, browser, currency",
        f"{DAY}, coupon, flag_1",
        f"{DAY}, browser, coupon, country",
    ],
)
def test_estimate_is_close(shard: duckdb.DuckDBPyConnection, sizes: Sizes, dimensions: str) -> None:
    rollup = parse_rollup(f"r: {dimensions}; count(*)")
    content = content_of(DatasetId(TenantId("acme"), "sales"), rollup, sizes.columns)
    groups = len(shard.sql(f"SELECT DISTINCT {dimensions} FROM data"))
    assert 0.67 < ROWS * sizes.fraction(content.dimensions) / groups < 1.5
