"""Compare accel-dask, ClickHouse (chdb) and plain DuckDB on the Star Schema Benchmark.

    python benchmarks/ssb.py [--scale 1] [--streams 8] [--data DIRECTORY] [--plot FILE]

Concurrent streams run the 13 statements in random order and with random parameters, over
PostgreSQL's protocol. No rollup is declared, and no server caches results. A sample of the results
is compared with DuckDB's. The exit status is 1 if a target is missed or a result is wrong.
"""

from __future__ import annotations

import argparse
import random
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from dashboard_load import star_schema, throughput
from dashboard_load.database import Database
from dashboard_load.report import Measurement, note, report
from dashboard_load.star_schema import STATEMENTS
from dashboard_load.workload import Page, Statement

RUNS_PER_BATCH: Final = 4
"""How often each statement runs in one batch."""


def batch(seed: str) -> list[Page]:
    rng = random.Random(seed)
    names = [
        name for _ in range(RUNS_PER_BATCH) for name in rng.sample([*STATEMENTS], len(STATEMENTS))
    ]
    return [Page(0, "", (Statement(star_schema.statement(name, rng), name),)) for name in names]


def streams(options: argparse.Namespace) -> Iterator[Measurement]:
    directory = star_schema.generate(options.data, options.scale)
    database = Database(directory, star_schema.SORT_KEYS, clickhouse_statistics="basic, uniq")
    load = throughput.Load(
        name=f"star-schema-{options.scale:08.2f}",
        title=f"Star Schema Benchmark, scale factor {options.scale:g}, {options.streams} streams",
        unit="queries",
        units_per_batch=RUNS_PER_BATCH * len(STATEMENTS),
        concurrency=options.streams,
        batch=lambda number: batch(f"{options.seed} {number}"),
        warm_up_batch=lambda number: batch(f"warm-up {number}"),
        target=5 if options.scale >= 10 else None,
    )
    with throughput.open_clients(database, load, options, caches_results=False) as clients:
        yield from throughput.compare(clients, database, load, options)
    note(f"{'median ms':10}{''.join(f'{name:>7}' for name in STATEMENTS)}")
    for client in clients:
        ms = defaultdict(list)
        for request in client.requests:
            ms[request.query.name].append(1000 * (request.received_at - request.sent_at))
        medians = (f"{statistics.median(ms[name]):7.0f}" for name in STATEMENTS)
        note(f"{client.server.name:10}{''.join(medians)}")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1, help="6 million rows for each unit")
    parser.add_argument("--streams", type=int, default=8)
    parser.add_argument("--seconds", type=float, help="minimum length of each server's round")
    throughput.add_options(parser)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-") as directory:
        options.data = options.data or Path(directory)
        return 1 if report("ssb", streams(options)) else 0


if __name__ == "__main__":
    sys.exit(main())
