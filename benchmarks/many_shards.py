"""Measure how refreshes and partitions affect query latency, as ratios within one run.

    python benchmarks/many_shards.py [PART ...] [--before OTHER_TREE]

    history      dashboard queries after 200 refreshes of one day each, relative to the same rows
                 loaded at once: immediately after the last refresh, and after merging
    partitions   full scans over a year of daily partitions, relative to OTHER_TREE: with the
                 default shard size, and with 1 MiB as in the demo
    changes      seconds until a 1% change is READY, relative to OTHER_TREE: for added days and
                 for rewritten days

OTHER_TREE is a checkout of another version with its own `.venv`. The table has 6 million rows over
365 days. Merging starts after 3 s without a refresh instead of five minutes. The compared tables
are queried alternately and must return the same results. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import duckdb
import pyarrow as pa
from load import ROWS_SQL
from pyarrow import flight

from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.model.tenant import MIB
from flightsql_gateway.protocols.flight_sql import messages

HERE: Final = Path(__file__).resolve().parent.parent
DAYS: Final = 365
DAY_ROWS: Final = 6_000_000 // DAYS
MERGE_AFTER_SECONDS: Final = 3

_LAST: Final = "FROM facts WHERE shipdate > DATE '2025-12-31' -"
DASHBOARD: Final = (
    f"SELECT count(*), sum(quantity) {_LAST} 1",
    f"SELECT shipmode, count(*), sum(quantity) {_LAST} 7 GROUP BY 1 ORDER BY 1",
    f"SELECT partkey, sum(quantity) {_LAST} 7 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    f"SELECT shipdate, sum(quantity * discount) {_LAST} 30 GROUP BY 1 ORDER BY 1",
    f"SELECT returnflag, linestatus, sum(quantity) {_LAST} 90 GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT count(*), sum(tax) FROM facts WHERE shipdate BETWEEN '2025-08-01' AND '2025-08-07'",
    "SELECT date_trunc('month', shipdate), sum(quantity) FROM facts GROUP BY 1 ORDER BY 1",
)
SCANS: Final = (
    "SELECT count(*), sum(quantity) FROM facts",
    "SELECT shipmode, sum(quantity) FROM facts GROUP BY 1 ORDER BY 1",
    "SELECT sum(tax) FROM facts WHERE discount BETWEEN 0.05 AND 0.07 AND quantity < 24",
)

# This script runs in either version. It starts a cluster and exchanges one line of JSON per call
# and per result.
SERVE: Final = """
import json, sys, time
from accel_dask.demo.drill.site import Dataset, DatasetId, SourceSpec, admin
from accel_dask.local import LocalAccelCluster

def declare(tenant, path, fields):
    token = cluster.create_tenant(tenant)
    source = SourceSpec(connector="parquet", options=(("hive", "true"), ("path", path)))
    cluster.create_dataset(Dataset(tenant=tenant, name="facts", source=source,
                                   sort_by=("shipdate",), **fields))
    cluster.publish(tenant, "facts", timeout_seconds=600)
    return cluster.gateway_urls[0], token

def publish(tenant):
    started = time.perf_counter()
    requested = admin.publish(cluster.store, DatasetId(tenant, "facts"))
    admin.wait_published(cluster.mirror, requested, 600)
    return time.perf_counter() - started

def shards(tenant):
    cluster.wait_routed()
    return len(cluster.view.serving_epoch(DatasetId(tenant, "facts")).shards)

def is_merging():
    return any(path[0] == "merge" for path in cluster.view.entries)

with LocalAccelCluster() as cluster:
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(globals()[name](*arguments)), flush=True)
"""

RunQuery = Callable[[str], pa.Table]
Measurements = Iterator[tuple[str, float, float]]
"""Tuples of label, ratio and limit."""


class Version:
    """A cluster that runs the version checked out in `tree`."""

    def __init__(self, tree: Path, stack: ExitStack) -> None:
        python = sys.executable if tree == HERE else str(tree / ".venv/bin/python")
        settings = {
            "PYTHONPATH": str(tree),
            "ACCEL_MASTER_MERGE_AFTER_SECONDS": str(MERGE_AFTER_SECONDS),
        }
        self._stack = stack
        self._process = stack.enter_context(
            subprocess.Popen(
                [python, "-c", SERVE],
                cwd=tree,
                env=os.environ | settings,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )

    def call(self, *request: object) -> Any:
        assert self._process.stdout is not None
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def serve(self, tenant: str, table: Path, **fields: int) -> RunQuery:
        url, token = self.call("declare", tenant, str(table), fields)
        client = self._stack.enter_context(flight.connect(url))
        options = flight.FlightCallOptions(headers=[client.authenticate_basic_token(tenant, token)])

        def run_query(sql: str) -> pa.Table:
            command = messages.wrap(messages.new("CommandStatementQuery", query=sql))
            return client.do_get(flight.Ticket(command), options).read_all()

        return run_query

    def wait_for_merges(self) -> None:
        """Wait until merging has finished."""
        until = time.monotonic() + MERGE_AFTER_SECONDS + 2
        while time.monotonic() < until:
            time.sleep(0.1)
            if self.call("is_merging"):
                until = max(until, time.monotonic() + 2)


def write_days(table: Path, days: Iterable[int]) -> None:
    with duckdb.connect() as connection:
        for day in days:
            directory = table / f"day={day:04d}"
            directory.mkdir(parents=True, exist_ok=True)
            shipped = f"DATE '2025-01-01' + {day}"
            rows = ROWS_SQL.format(first=day * DAY_ROWS, last=(day + 1) * DAY_ROWS)
            connection.execute(
                f"COPY (SELECT * REPLACE ({shipped} AS shipdate) FROM ({rows})) "
                f"TO '{directory}/0.parquet'"
            )


def compare(queries: Sequence[str], one: RunQuery, other: RunQuery, rounds: int) -> float:
    """Return the geometric mean over `queries` of the median time ratio `one` / `other`."""
    ratios = []
    for sql in queries:
        assert one(sql).to_pylist() == other(sql).to_pylist(), sql
        times: dict[RunQuery, list[float]] = {one: [], other: []}
        for run_query in [one, other, other, one] * (rounds // 2):
            started = time.perf_counter()
            run_query(sql)
            times[run_query].append((time.perf_counter() - started) * 1000)
        first, second = map(statistics.median, times.values())
        print(f"  {first:6.2f} ms {second:6.2f} ms  {sql[:100]}")
        ratios.append(first / second)
    return statistics.geometric_mean(ratios)


def history(table: Path, this: Version, refreshes: int) -> Measurements:
    whole = table.with_name("whole")
    write_days(whole, range(DAYS))
    at_once = this.serve("once", whole)
    write_days(table, range(DAYS - refreshes))
    refreshed = this.serve("refreshed", table)
    for day in range(DAYS - refreshes, DAYS):
        write_days(table, [day])
        this.call("publish", "refreshed")
    for when, rounds in (("right after", 20), ("merged, after", 60)):
        shards = f"{this.call('shards', 'refreshed')} vs {this.call('shards', 'once')} shards"
        ratio = compare(DASHBOARD, refreshed, at_once, rounds)
        yield f"dashboard {when} {refreshes} refreshes, {shards}", ratio, 1.15
        this.wait_for_merges()


def partitions(table: Path, this: Version, before: Version) -> Measurements:
    write_days(table, range(DAYS))
    for mib in (64, 1):
        tenant = f"mib{mib}"
        new, old = (v.serve(tenant, table, shard_target_bytes=mib * MIB) for v in (this, before))
        this.wait_for_merges()
        shards = f"{this.call('shards', tenant)} vs {before.call('shards', tenant)} shards"
        yield f"full scans, target {mib} MiB, {shards}", compare(SCANS, new, old, 40), 0.5


def changes(table: Path, this: Version, before: Version) -> Measurements:
    write_days(table, range(DAYS))
    for version in (this, before):
        version.serve("changed", table)
    for label, firsts in (
        ("added", range(DAYS, DAYS + 12, 4)),
        ("rewritten", range(60, DAYS, 120)),
    ):
        times: dict[Version, list[float]] = {this: [], before: []}
        for first in firsts:
            write_days(table, range(first, first + 4))
            for version in (before, this):
                times[version].append(version.call("publish", "changed"))
            print(f"  {times[this][-1]:6.2f} s  {times[before][-1]:6.2f} s", flush=True)
            this.wait_for_merges()  # Its merges must not slow down the other version.
        new, old = map(statistics.median, times.values())
        yield f"four days {label}: READY in {new:.2f} s vs {old:.2f} s", new / old, 0.5


def main() -> int:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--before", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    parser.add_argument("--refreshes", type=int, default=200)
    args = parser.parse_args()
    parts: dict[str, Callable[..., Measurements]] = {
        "history": partial(history, refreshes=args.refreshes)
    }
    if args.before:
        parts |= {"partitions": partitions, "changes": changes}
    if not parts.keys() >= set(args.parts):
        parser.error("PART must be history or, with --before, partitions or changes.")
    is_missed = False
    for part in args.parts or parts:
        with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
            trees = [HERE] if part == "history" else [HERE, args.before]
            versions = [Version(tree, stack) for tree in trees]
            for label, ratio, limit in parts[part](Path(directory) / "facts", *versions):
                is_missed |= ratio > limit
                verdict = "MISSED" if ratio > limit else "ok"
                print(f"{label:70} {ratio:5.2f} x <= {limit} {verdict}", flush=True)
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
