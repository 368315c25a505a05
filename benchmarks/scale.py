"""Compare web analytics on four hosts with one DuckDB process on the same cores.

    python benchmarks/scale.py [--rows 100000000] [--key string] [--data DIRECTORY] [--generate]

The generated events are distributed by their visitor. The tenant has the default limits on gathered
rows and bytes, and enough memory and time for the data. The result cache and rollups are off, and
every result is compared with DuckDB's. The exit status is 1 if a statement is refused, a result is
wrong or a target is missed. The ratios have targets only from 100 million rows on.
"""

from __future__ import annotations

import argparse
import math
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import web_events
from dashboard_load.database import Database, create_once, open_duckdb, preload
from dashboard_load.report import Measurement, note, report
from gateway_actions import GatewayActions
from query_results import (
    GatewayClient,
    QueryResult,
    Refused,
    difference,
    gateway_client,
    hosts_of,
    result_of,
)

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import SHARD_TARGET_BYTES, Dataset, SourceSpec, Spread
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

HOSTS: Final = 4
FULL_ROWS: Final = 100_000_000
TENANT: Final = TenantId("web")
MEASURED: Final = ("visitors", "top pages", "funnel", "retention", "95th percentile")
_TIMEOUT_SECONDS: Final = 1800


@dataclass(frozen=True)
class Site:
    """A cluster that serves the table `events`."""

    client: GatewayClient
    actions: GatewayActions
    load_seconds: float


@dataclass(frozen=True)
class Sample:
    """The best runs of one statement. The cluster's values are NaN if it refused the statement."""

    seconds: float
    plain_seconds: float
    gathered_bytes: float
    is_right: bool


def generate(options: argparse.Namespace, rows: int) -> Database:
    """Return `rows` events as daily Parquet files and as a DuckDB file, creating them once."""

    def write(draft: Path) -> None:
        (draft / "events").mkdir(parents=True)
        with open_duckdb(":memory:") as engine:
            for day in range(web_events.DAYS):
                sql = web_events.events(
                    rows, options.pages, range(day, day + 1), string_key=options.key == "string"
                )
                engine.sql(sql).write_parquet(f"{draft}/events/{day:02}.parquet")

    name = f"events-{rows}-{options.pages}-{options.key}"
    database = Database(create_once(options.data.absolute() / name, write), {"events": "ts"})
    database.duckdb_file()
    return database


def quota_for(rows: int) -> Quota:
    executor, shards = 384 * MIB + 100 * rows // HOSTS, 64 * MIB + 100 * rows // HOSTS
    return Quota(
        executor_memory_bytes=executor,
        memory_bytes_per_host=executor + shards,
        memory_bytes_on_all_hosts=HOSTS * shards,
        deadline_ms=300_000,
        max_cpu_ms=300_000,
        max_scan_rows=4 * rows,
        max_scan_bytes=4 * HOSTS * shards,
    )


@contextmanager
def serve(database: Database, rows: int, key: str) -> Iterator[Site]:
    """Start a cluster and load the events. With an empty `key`, they are spread by time."""
    quota, files = quota_for(rows), database.directory / "events"
    size = sum(file.stat().st_size for file in files.iterdir())
    dataset = Dataset(
        tenant=TENANT,
        name="events",
        source=SourceSpec(connector="parquet", options=(("path", str(files)),)),
        sort_by=("ts",),
        spread=Spread.SPREAD,
        distribute_by=key,
        shard_target_bytes=min(SHARD_TARGET_BYTES, size // 16),
        merged_shard_bytes=0,
        allows_automatic_rollups=False,
    )
    memory = quota.memory_bytes_per_host + 1024 * MIB
    with LocalAccelCluster(LocalOptions(workers=HOSTS, host_memory_bytes=memory)) as cluster:
        token = cluster.create_tenant(TENANT, quota)
        cluster.create_dataset(dataset)
        started = time.perf_counter()
        cluster.publish(TENANT, dataset.name, timeout_seconds=_TIMEOUT_SECONDS)
        seconds = time.perf_counter() - started
        cluster.wait_routed()
        assert len(hosts_of(cluster, TENANT, dataset.name)) == HOSTS
        note(f"Loaded {rows:,} rows {'with' if key else 'without'} a key in {seconds:.1f} s.")
        with (
            gateway_client(cluster, TENANT, token) as client,
            GatewayActions(cluster.gateway_urls[0], TENANT, token) as actions,
        ):
            yield Site(client, actions, seconds)


def timed(run: Callable[[], QueryResult]) -> tuple[float, QueryResult]:
    started = time.perf_counter()
    result = run()
    return time.perf_counter() - started, result


def sample(site: Site, plain: Callable[[str], QueryResult], name: str, rounds: int) -> Sample:
    """Run a statement alternately in DuckDB and on the cluster."""
    sql, own, theirs, is_right = web_events.STATEMENTS[name], [], [], True
    for _ in range(rounds):
        seconds, expected = timed(partial(plain, sql))
        theirs.append(seconds)
        try:
            seconds, found = timed(partial(site.client.ask, sql))
        except Refused as refusal:
            note(f"{name}: {refusal}")
            return Sample(math.nan, min(theirs), math.nan, is_right=False)
        own.append(seconds)
        if wrong := difference(expected, found, range(len(expected.names))):
            note(f"{name}: WRONG RESULT: {wrong}")
            is_right = False
    size = site.actions.receipts(1)[0]["gathered_bytes"]
    note(f"{name:20}{min(own):7.2f} s, DuckDB {min(theirs):7.2f} s, {size:12,} bytes gathered")
    return Sample(min(own), min(theirs), size, is_right)


def run_keyed(database: Database, rows: int, rounds: int) -> tuple[float, dict[str, Sample]]:
    """Return the time of a load with the key, and a sample of each statement."""
    with serve(database, rows, web_events.KEY) as site, database.open() as engine:
        preload(engine)
        return site.load_seconds, {
            name: sample(site, lambda sql: result_of(engine.sql(sql)), name, rounds)
            for name in MEASURED
        }


def measure(options: argparse.Namespace, small: Database, large: Database) -> Iterator[Measurement]:
    rows, is_full = options.rows, options.rows >= FULL_ROWS
    small_load, before = run_keyed(small, rows // 10, 1)
    large_load, after = run_keyed(large, rows, options.rounds)
    wrong = sum(not one.is_right for one in (*before.values(), *after.values()))
    yield Measurement("refused statements and wrong results", wrong, at_most=0)
    for name, one in after.items():
        ratio = one.seconds / one.plain_seconds
        yield Measurement(f"{name}: time / DuckDB's time", ratio, at_most=1.5 if is_full else None)
    for name, one in after.items():
        ratio = one.gathered_bytes / before[name].gathered_bytes
        yield Measurement(
            f"{name}: gathered bytes / those at a tenth of the rows",
            ratio,
            at_most=2 if is_full else None,
        )
    database, rows, keyed = (
        (small, rows // 10, small_load) if options.small_load else (large, rows, large_load)
    )
    with serve(database, rows, "") as site:
        label, ratio = f"load of {rows:,} rows: with a key / without", keyed / site.load_seconds
    yield Measurement(label, ratio, at_most=2 if is_full else None)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=FULL_ROWS)
    parser.add_argument("--pages", type=int, default=1_000_000, help="number of different pages")
    parser.add_argument("--key", choices=["integer", "string"], default="integer")
    parser.add_argument(
        "--rounds", type=int, default=2, help="runs per statement; the best is reported"
    )
    parser.add_argument(
        "--small-load", action="store_true", help="compare the loads at a tenth of the rows"
    )
    parser.add_argument("--data", type=Path, help="directory that keeps the generated data")
    parser.add_argument("--generate", action="store_true", help="only generate the data")
    options = parser.parse_args()
    if options.generate and options.data is None:
        parser.error("--generate needs --data")
    os.environ["ACCEL_GATEWAY_RESULT_CACHE"] = "false"
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-") as directory:
        options.data = options.data or Path(directory)
        small, large = generate(options, options.rows // 10), generate(options, options.rows)
        return int(not options.generate and report("scale", measure(options, small, large)) > 0)


if __name__ == "__main__":
    sys.exit(main())
