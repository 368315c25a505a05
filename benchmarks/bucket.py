"""Compare loading from an object store with loading the same files from disk.

    python benchmarks/bucket.py --rows 6000000 --small 10000

The benchmark starts SeaweedFS and alternates between the two locations. Each run is timed from
planning the snapshot until the last shard file is validated. Shards load sequentially, each in a
loader process, as on a host. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import duckdb
import obstore
import psutil
from load import generate

from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import EpochNumber, TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.run import run_loader
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))
from object_store import ObjectStore

MAX_LARGE_RATIO = 1.25


@dataclass(frozen=True, slots=True)
class Run:
    plan_seconds: float
    load_seconds: float
    peak_bytes: int
    rows: int

    @property
    def seconds(self) -> float:
        return self.plan_seconds + self.load_seconds


def load(path: str, memory: Path, work: Path) -> Run:
    dataset = Dataset(
        tenant=TenantId("bench"),
        name="lineitem",
        source=SourceSpec(connector="parquet", options=(("path", path),)),
    )
    started = time.perf_counter()
    planned = open_source(dataset).plan(None)
    tasks = cut_shards(dataset, planned)
    plan_seconds = time.perf_counter() - started
    manifests = []
    for task in tasks:
        order = LoadOrder(
            tenant=dataset.tenant,
            dataset=dataset.name,
            epoch=EpochNumber(1),
            task=task,
            source=dataset.source,
            shard_dir=str(memory / "shards"),
            spill_dir=str(work / "spill"),
            memory_bytes=2**30,
            threads=2,
            max_file_bytes=2**40,
        )
        manifests.append(run_loader(order))
        ShardDir(Path(order.shard_dir)).remove(task.shard_id)
    return Run(
        plan_seconds,
        time.perf_counter() - started - plan_seconds,
        max(manifest.peak_memory_bytes for manifest in manifests),
        sum(manifest.rows for manifest in manifests),
    )


def small_files(directory: Path, count: int) -> None:
    """Write `count` Parquet files of about 1 to 100 KiB."""
    with duckdb.connect(config={"threads": 2}) as connection:
        for number in range(count):
            connection.execute(
                f"COPY (SELECT i AS id, hash(i) AS h, 'text ' || i AS s "
                f"FROM range({number * 5000}, {number * 5000 + 30 + number % 97 * 40}) r(i)) "
                f"TO '{directory}/{number:05d}.parquet'"
            )


def print_lower_bound(name: str, files: Sequence[Path], store: ObjectStore, memory: Path) -> None:
    """Print the cost that any loader pays: one GET per object, and building a DuckDB table."""
    (server,) = (
        child for child in psutil.Process().children(recursive=True) if child.name() == "weed"
    )
    before, started = sum(server.cpu_times()[:2]), time.perf_counter()
    with ThreadPoolExecutor(16) as pool:
        sum(pool.map(lambda f: len(obstore.get(store.bucket, f"{name}/{f.name}").bytes()), files))
    seconds, cpu = time.perf_counter() - started, sum(server.cpu_times()[:2]) - before
    print(f"  lower bound: one GET per file {seconds:.2f} s, server CPU {cpu:.2f} s")
    before, started = time.process_time(), time.perf_counter()
    with duckdb.connect(memory / "plain.duckdb", config={"threads": 2}) as connection:
        connection.execute("SET enable_progress_bar = false")
        connection.execute("CREATE TABLE data AS FROM read_parquet($1)", [list(map(str, files))])
    seconds, cpu = time.perf_counter() - started, time.process_time() - before
    print(f"  lower bound: plain DuckDB from disk {seconds:.2f} s, CPU {cpu:.2f} s")


def compare(
    name: str, make: Callable[[Path], None], store: ObjectStore, repeat: int
) -> tuple[float, float]:
    """Print each run and return the object store / disk ratios of best time and peak memory."""
    with (
        tempfile.TemporaryDirectory() as plain_dir,
        tempfile.TemporaryDirectory(dir="/dev/shm") as memory_dir,
    ):
        data, memory = Path(plain_dir) / name, Path(memory_dir)
        data.mkdir()
        make(data)
        files = sorted(data.iterdir())
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda f: store.put_bytes(f"{name}/{f.name}", f.read_bytes()), files))
        size = sum(file.stat().st_size for file in files)
        print(f"{name}: {len(files)} files, {size / 1e6:.0f} MB")
        locations = {"disk": str(data), "store": f"s3://lake/{name}"}
        runs: dict[str, list[Run]] = {where: [] for where in locations}
        for _ in range(repeat):
            for where, path in locations.items():
                run = load(path, memory, Path(plain_dir))
                runs[where].append(run)
                print(
                    f"  {where:5} plan {run.plan_seconds:6.2f} s, load {run.load_seconds:6.2f} s, "
                    f"peak {run.peak_bytes / 1e6:4.0f} MB, {run.rows:,} rows"
                )
        print_lower_bound(name, files, store, memory)
    best = {where: min(run.seconds for run in found) for where, found in runs.items()}
    peak = {where: max(run.peak_bytes for run in found) for where, found in runs.items()}
    return best["store"] / best["disk"], peak["store"] / peak["disk"]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=6_000_000)
    parser.add_argument("--files", type=int, default=24)
    parser.add_argument(
        "--small", type=int, default=10_000, help="number of small files (0 skips this part)"
    )
    parser.add_argument("--repeat", type=int, default=3)
    args = parser.parse_args()
    store = ObjectStore()
    os.environ.update(store.environment)
    try:
        large, memory = compare(
            "large", lambda d: generate(d, args.rows, args.files), store, args.repeat
        )
        small = None
        if args.small:
            small, _ = compare("small", lambda d: small_files(d, args.small), store, 1)
    finally:
        store.close()
    print(f"object store / disk: {large:.2f} (limit {MAX_LARGE_RATIO}), peak memory {memory:.2f}")
    if small is not None:
        print(f"object store / disk, small files: {small:.2f}")
    return 0 if large <= MAX_LARGE_RATIO else 1


if __name__ == "__main__":
    raise SystemExit(main())
