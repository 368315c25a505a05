"""Measure the first publish of a CSV file against DuckDB's CREATE TABLE AS FROM that file.

    python benchmarks/csv_files.py [FILE ...] [--rows 3000000] [--repeat 3]

    orders   numbers, dates and short strings, without quotes
    tickets  semicolons, CRLF, long IDs, timestamps in UTC, missing values, and quoted text with
             accents, quotes and line breaks

A publish is timed from its request until the epoch is READY on a local cluster. It includes the
inference of types, the extraction to Parquet, the load and the validation. DuckDB creates a table
in memory, in a process that is already running. The two alternate, and the medians are compared.
The floor is DuckDB's own time for the same two copies, without checks or new processes.
The exit status is 1 if the limit is missed.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from pathlib import Path
from typing import Final

import duckdb

from accel_dask import admin
from accel_dask.local import LocalAccelCluster
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

MAX_RATIO: Final = 4.0
FILES: Final = {
    "orders": (
        """i AS id, DATE '2020-01-01' + (hash(i) % 2000)::INTEGER AS day,
        hash(i + 1) % 100000 AS customer,
        ['north', 'south', 'east', 'west'][1 + (hash(i + 2) % 4)::INTEGER] AS region,
        'product ' || hash(i + 3) % 500 AS product, 1 + hash(i + 4) % 50 AS quantity,
        (hash(i + 5) % 100000) / 100 AS price, hash(i + 6) % 9 = 0 AS returned""",
        "HEADER",
    ),
    "tickets": (
        """hash(i) // 4 AS id,
        strftime(TIMESTAMP '2025-01-01' + to_seconds(7 * i), '%Y-%m-%d %H:%M:%S UTC') AS opened,
        'user' || hash(i + 1) % 200000 || '@example.com' AS email,
        lpad((hash(i + 2) % 99999)::VARCHAR, 5, '0') AS zip,
        CASE WHEN hash(i + 3) % 3 > 0 THEN (hash(i + 4) % 10000) / 10 END AS hours,
        ['Café closed; refund ', 'Says "urgent": order ', E'Two lines:\\nsee order ', 'Order '][
            1 + (hash(i + 5) % 4)::INTEGER] || hash(i + 6) % 1000 AS subject""",
        r"HEADER, DELIMITER ';', NEW_LINE '\r\n'",
    ),
}


def duckdb_seconds(file: Path) -> float:
    with duckdb.connect() as engine:
        engine.execute("SET enable_progress_bar = false")
        started = time.perf_counter()
        engine.execute(f"CREATE TABLE t AS FROM '{file}'")
        return time.perf_counter() - started


def floor_seconds(file: Path) -> float:
    """Return the time that DuckDB alone needs to write Parquet, and a database file from that."""
    with tempfile.TemporaryDirectory() as directory, duckdb.connect(f"{directory}/t.db") as engine:
        engine.execute("SET enable_progress_bar = false")
        started, extract = time.perf_counter(), f"'{directory}/t.parquet'"
        engine.execute(f"COPY (FROM '{file}') TO {extract} (COMPRESSION zstd, COMPRESSION_LEVEL 1)")
        engine.execute(f"CREATE TABLE t AS FROM {extract}; CHECKPOINT")
        return time.perf_counter() - started


def publish_seconds(cluster: LocalAccelCluster, file: Path, name: str, rows: int) -> float:
    source = SourceSpec(connector="csv", options=(("path", str(file)),))
    dataset = Dataset(tenant=TenantId("bench"), name=name, source=source)
    cluster.create_dataset(dataset)
    started = time.perf_counter()
    requested = admin.publish(cluster.store, dataset.dataset_id)
    epoch = admin.wait_published(cluster.mirror, requested, 1800).epoch
    seconds = time.perf_counter() - started
    assert sum(shard.rows or 0 for shard in epoch.shards) == rows, epoch.reason
    admin.delete_dataset(cluster.store, dataset.dataset_id)
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("files", nargs="*", metavar="FILE", default=list(FILES))
    parser.add_argument("--rows", type=int, default=3_000_000)
    parser.add_argument("--repeat", type=int, default=3)
    args = parser.parse_args()
    ratios = []
    with tempfile.TemporaryDirectory() as directory, LocalAccelCluster() as cluster:
        cluster.create_tenant("bench", Quota(memory_bytes_per_host=2 << 30))
        for name in args.files:
            file, (columns, options) = Path(directory, f"{name}.csv"), FILES[name]
            duckdb.execute("SET enable_progress_bar = false")
            duckdb.execute(
                f"COPY (SELECT {columns} FROM range({args.rows}) r(i)) TO '{file}' ({options})"
            )
            os.sync()
            runs = [
                (
                    duckdb_seconds(file),
                    publish_seconds(cluster, file, f"{name}{run}", args.rows),
                    floor_seconds(file),
                )
                for run in range(args.repeat)
            ]
            plain, ours, floor = map(statistics.median, zip(*runs, strict=True))
            ratios.append(ours / plain)
            print(
                f"{name:8} {args.rows:,} rows, {file.stat().st_size / 1e6:.0f} MB: publish "
                f"{ours:.2f} s / DuckDB {plain:.2f} s = {ratios[-1]:.1f}  <= {MAX_RATIO} "
                f"{'ok' if ratios[-1] <= MAX_RATIO else 'MISSED'} (floor {floor / plain:.1f})"
            )
    return 0 if max(ratios) <= MAX_RATIO else 1


if __name__ == "__main__":
    raise SystemExit(main())
