"""Measure the planning time that shard pruning adds for a dataset with many shards.

    python benchmarks/pruning.py [--shards 500] [--repeat 200]

For each parsed statement, the benchmark prints the median and 99th percentile in milliseconds with
the epoch's bounds cached, and the median without the cache. The exit status is 1 if the day range
exceeds its limit. Run it on an idle machine.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import date, timedelta
from functools import partial

import sqlglot
from sqlglot import exp

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.shards import prune_shards

LIMIT_MS = 1.0
LIMITED_STATEMENT = "day range"
FIRST = date(2013, 1, 1)
COLUMNS = {
    "day": "DATE",
    "at": "TIMESTAMP",
    "id": "BIGINT",
    "code": "VARCHAR",
    "price": "DECIMAL(9,2)",
}
STATEMENTS = {
    "no filter": "SELECT count(*) FROM flights",
    "day range": "SELECT code, count(*) FROM flights "
    "WHERE day >= DATE '2013-03-01' AND day < DATE '2013-04-01' GROUP BY code",
    "between": "SELECT count(*) FROM flights WHERE day BETWEEN '2013-03-01' AND '2013-03-31'",
    "one day": "SELECT count(*) FROM flights WHERE day = '2013-03-01'",
    "month of a timestamp": "SELECT 1 FROM flights WHERE date_trunc('month', at) = '2013-03-01'",
    "five conditions": "SELECT 1 FROM flights WHERE day > '2013-03-01' AND price < 5 AND "
    "(code LIKE 'c01%' OR id IN (5, 7, 9)) AND at IS NOT NULL",
    "1,000 in a list": f"SELECT 1 FROM flights WHERE id IN ({', '.join(map(str, range(1000)))})",
    "CTE and join on the key": "WITH f AS (SELECT * FROM flights WHERE price > 2) SELECT 1 FROM f "
    "JOIN flights g ON f.day = g.day WHERE g.day BETWEEN '2013-03-01' AND '2013-03-31'",
}


def flights(shards: int) -> DatasetRoute:
    """Return the route of a dataset with one shard per day."""

    def summary(index: int) -> ShardSummary:
        day = FIRST + timedelta(days=index)
        bounds = {
            "day": (f"{day}", f"{day}"),
            "at": (f"{day} 00:00:00", f"{day} 23:59:59.999999"),
            "id": (str(index * 1000), str(index * 1000 + 999)),
            "code": (f"c{index:04d}", f"c{index + 50:04d}"),
            "price": ("0.00", "99.50"),
        }
        stats = tuple(
            ColumnStats(name=name, null_count=0, lower=lower, upper=upper)
            for name, (lower, upper) in bounds.items()
        )
        return ShardSummary(
            shard_id=ShardId(f"{index:032d}"), rows=1000, source_bytes=1, stats=stats
        )

    return DatasetRoute(
        dataset_id=DatasetId(TenantId("acme"), "flights"),
        epoch=EpochNumber(1),
        snapshot_id=None,
        columns=tuple(Column(name=name, type=kind) for name, kind in COLUMNS.items()),
        shards=tuple(summary(index) for index in range(shards)),
        executors=(),
    )


def times_ms(repeat: int, run: Callable[[], object]) -> list[float]:
    found = []
    for _ in range(repeat):
        start = time.perf_counter()
        run()
        found.append((time.perf_counter() - start) * 1000)
    return sorted(found)


def prune_new_epoch(tree: exp.Expr, tables: list[tuple[exp.Table, DatasetRoute]]) -> None:
    """Prune with a copy of the route, whose bounds have not been parsed yet."""
    route = replace(tables[0][1])
    prune_shards(tree, [(node, route) for node, _ in tables])


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--shards", type=int, default=500)
    parser.add_argument("--repeat", type=int, default=200)
    options = parser.parse_args()
    route = flights(options.shards)
    missed = False
    print(f"{options.shards} shards; milliseconds")
    print(f"{'statement':26} {'read':>5} {'p50':>7} {'p99':>7} {'uncached':>11}")
    for name, sql in STATEMENTS.items():
        tree = sqlglot.parse_one(sql, dialect="duckdb")
        tables = [(node, route) for node in tree.find_all(exp.Table) if node.name == "flights"]
        remaining = prune_shards(tree, tables)[0].shards
        warm = times_ms(options.repeat, lambda: prune_shards(tree, tables))  # noqa: B023 - run at once
        cold = times_ms(10, partial(prune_new_epoch, tree, tables))
        p50, p99 = statistics.median(warm), warm[int(len(warm) * 0.99)]
        verdict = ""
        if name == LIMITED_STATEMENT:
            is_missed = p50 > LIMIT_MS
            missed = missed or is_missed
            verdict = f"  limit {LIMIT_MS} ms: {'MISSED' if is_missed else 'ok'}"
        first = statistics.median(cold)
        print(f"{name:26} {len(remaining):5} {p50:7.3f} {p99:7.3f} {first:11.3f}{verdict}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
