"""Compare query latency and throughput through the gateway with in-process DuckDB on TPC-H.

    python benchmarks/query.py [--scale 1] [--rounds 30] [--seconds 5]

The benchmark starts a cluster with one host and later a second cluster with four. It runs twelve
dashboard queries and three one-row lookups on these targets:

    duckdb   in-process DuckDB, with sorted, compressed tables in one file on tmpfs
    shards   in-process DuckDB, with each table a view over the tenant's shard files
    flight   the gateway, through a pyarrow Flight client in one round trip
    adbc     the gateway, through ADBC
    spread   the gateway of the four-host cluster, through a pyarrow Flight client

With one client, every result is compared with DuckDB's. The output shows P50, P95 and P99 for one
client and for eight. The exit status is 1 if a limit is missed. The limits are relative to
`duckdb`, which is the faster baseline because `shards` binds every shard for every query.

With `repeated` literals, each query uses a few fixed values, like a dashboard that refreshes. With
`fresh` literals, it uses new values each time.
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import date, timedelta
from pathlib import Path
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import duckdb
import pyarrow as pa
from adbc_driver_flightsql import dbapi
from query_results import difference, flight_runner, publish_all, to_result
from tpch_data import FACTS, TABLES, large_tpch_quota, tpch_datasets, tpch_directory

from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.ticket import shard_database, shard_relation
from accel_dask.model.tenant import Quota

ADDED_P50_MS: Final = 2.0
ADDED_P99_MS: Final = 6.0
MIN_THROUGHPUT_RATIO: Final = 0.6
MAX_FOUR_HOST_RATIO: Final = 1.3
SMALL_MS: Final = 10.0
"""A query counts as small if its P50 in DuckDB is below this value."""
CLIENTS: Final = 8
TENANT: Final = "bench"

DASHBOARD: Final = {
    "revenue_by_day": """
        SELECT l_shipdate, sum(l_extendedprice * (1 - l_discount)) AS revenue, count(*) AS lines
        FROM lineitem WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 29
        GROUP BY l_shipdate ORDER BY l_shipdate""",
    "revenue_by_month": """
        SELECT date_trunc('month', l_shipdate) AS month, sum(l_extendedprice) AS revenue
        FROM lineitem WHERE l_shipdate >= DATE '{year}-01-01' AND l_shipdate <= DATE '{year}-12-31'
        GROUP BY 1 ORDER BY 1""",
    "flags_of_a_quarter": """
        SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, avg(l_discount) AS discount
        FROM lineitem WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 90
        GROUP BY l_returnflag, l_linestatus ORDER BY l_returnflag, l_linestatus""",
    "top_parts_of_a_week": """
        SELECT l_partkey, sum(l_extendedprice) AS revenue FROM lineitem
        WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 6
        GROUP BY l_partkey ORDER BY revenue DESC, l_partkey LIMIT 10""",
    "ship_modes_of_a_week": """
        SELECT l_shipmode, count(*) AS lines, sum(l_quantity) AS quantity FROM lineitem
        WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 6
        GROUP BY l_shipmode ORDER BY l_shipmode""",
    "priorities_of_a_month": """
        SELECT o_orderpriority, count(*) AS orders, sum(o_totalprice) AS total FROM orders
        WHERE o_orderdate BETWEEN DATE '{day}' AND DATE '{day}' + 29
        GROUP BY o_orderpriority ORDER BY o_orderpriority""",
    "nations_of_a_week": """
        SELECT n_name, sum(l_extendedprice * (1 - l_discount)) AS revenue
        FROM lineitem JOIN supplier ON l_suppkey = s_suppkey
            JOIN nation ON s_nationkey = n_nationkey
        WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 6
        GROUP BY n_name ORDER BY n_name""",
    "top_customers_of_a_week": """
        SELECT c_custkey, c_name, sum(o_totalprice) AS total
        FROM orders JOIN customer ON o_custkey = c_custkey
        WHERE o_orderdate BETWEEN DATE '{day}' AND DATE '{day}' + 6
        GROUP BY c_custkey, c_name ORDER BY total DESC, c_custkey LIMIT 10""",
    "late_lines_of_a_month": """
        SELECT l_shipmode, count(*) FILTER (WHERE l_receiptdate > l_commitdate) AS late,
            count(*) AS lines
        FROM lineitem WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 29
        GROUP BY l_shipmode ORDER BY l_shipmode""",
    "discounted_year": """
        SELECT sum(l_extendedprice * l_discount) AS revenue FROM lineitem
        WHERE l_shipdate >= DATE '{year}-01-01' AND l_shipdate <= DATE '{year}-12-31'
        AND l_discount BETWEEN 0.05 AND 0.07 AND l_quantity < 24""",
    "segments_of_a_quarter": """
        SELECT c_mktsegment, count(*) AS orders, sum(o_totalprice) AS total
        FROM orders JOIN customer ON o_custkey = c_custkey
        WHERE o_orderdate BETWEEN DATE '{day}' AND DATE '{day}' + 90
        GROUP BY c_mktsegment ORDER BY c_mktsegment""",
    "orders_overview": """
        SELECT count(*) AS orders, sum(o_totalprice) AS total, min(o_orderdate) AS first,
            max(o_orderdate) AS last FROM orders""",
}
LOOKUPS: Final = {
    "one_customer": """
        SELECT c_custkey, c_name, c_acctbal FROM customer WHERE c_custkey = {customer}""",
    "one_order": """
        SELECT o_orderkey, o_totalprice, o_orderstatus FROM orders
        WHERE o_orderdate = DATE '{order_day}' AND o_orderkey = {order}""",
    "one_supplier": "SELECT s_name, s_phone FROM supplier WHERE s_suppkey = {supplier}",
}
QUERIES: Final = {**DASHBOARD, **LOOKUPS}

RunQuery = Callable[[str], pa.Table]


class Literals:
    """A source of query literals: either a few fixed values or new values each time."""

    def __init__(self, plain: duckdb.DuckDBPyConnection, *, fresh: bool, seed: int = 7) -> None:
        self._rng = random.Random(seed)
        self._orders = plain.execute(
            "SELECT o_orderkey, o_orderdate FROM orders ORDER BY hash(o_orderkey) LIMIT 5000"
        ).fetchall()
        (self._customers,) = plain.execute("SELECT max(c_custkey) FROM customer").fetchall()[0]
        (self._suppliers,) = plain.execute("SELECT max(s_suppkey) FROM supplier").fetchall()[0]
        self._fixed = None if fresh else [self._new() for _ in range(3)]

    def sql(self, name: str) -> str:
        values = self._rng.choice(self._fixed) if self._fixed else self._new()
        return " ".join(QUERIES[name].format(**values).split())

    def _new(self) -> dict[str, Any]:
        order, order_day = self._rng.choice(self._orders)
        return {
            "day": date(1992, 3, 1) + timedelta(days=self._rng.randrange(2200)),
            "year": self._rng.randrange(1993, 1998),
            "order": order,
            "order_day": order_day,
            "customer": self._rng.randrange(1, self._customers + 1),
            "supplier": self._rng.randrange(1, self._suppliers + 1),
        }


# Query targets


@contextmanager
def shards_in_duckdb(
    cluster: LocalAccelCluster, threads: int
) -> Iterator[duckdb.DuckDBPyConnection]:
    """Yield an in-process DuckDB with one view per table over the only host's shard files."""
    files = {file.stem: file for file in shard_directory(cluster).rglob("*.duckdb")}
    with duckdb.connect(config={"threads": threads}) as database:
        for table in TABLES:
            epoch = cluster.view.serving_epoch(DatasetId(TenantId(TENANT), table))
            assert epoch is not None
            for shard in epoch.shards:
                database.execute(
                    f"ATTACH '{files[shard.shard_id]}' AS "
                    f"{shard_database(shard.shard_id)} (READ_ONLY)"
                )
            rows = " UNION ALL ".join(
                f"SELECT * FROM {shard_relation(shard.shard_id)}" for shard in epoch.shards
            )
            database.execute(f"CREATE VIEW {table} AS {rows}")
        yield database


@contextmanager
def tables_in_duckdb(
    scale: float, directory: Path, threads: int
) -> Iterator[duckdb.DuckDBPyConnection]:
    """Yield an in-process DuckDB with all tables in one file, sorted like the shards."""
    file = directory / "plain.duckdb"
    with duckdb.connect(file, config={"threads": threads}) as database:
        for table in TABLES:
            order = f"ORDER BY {FACTS[table]}" if table in FACTS else ""
            database.execute(
                f"CREATE TABLE {table} AS FROM read_parquet("
                f"'{tpch_directory(scale)}/{table}/**/*.parquet', hive_partitioning=false) {order}"
            )
        database.execute("CHECKPOINT")
    with duckdb.connect(file, read_only=True, config={"threads": threads}) as database:
        yield database


def shard_directory(cluster: LocalAccelCluster) -> Path:
    root = cluster._shard_root
    assert root is not None
    return root / "worker-0"


@contextmanager
def duckdb_runner(database: duckdb.DuckDBPyConnection) -> Iterator[RunQuery]:
    cursor = database.cursor()
    yield lambda sql: cursor.sql(sql).to_arrow_table()
    cursor.close()


@contextmanager
def adbc_runner(cluster: LocalAccelCluster, token: str) -> Iterator[RunQuery]:
    with (
        dbapi.connect(
            cluster.gateway_urls[0],
            db_kwargs={"username": TENANT, "password": token},
            autocommit=True,
        ) as connection,
        connection.cursor() as cursor,
    ):

        def run_query(sql: str) -> pa.Table:
            cursor.execute(sql)
            return cursor.fetch_arrow_table()

        yield run_query


# Measurement


@dataclass
class Times:
    """The latencies of one target in milliseconds, by query."""

    by_query: dict[str, list[float]] = field(default_factory=dict)

    def add(self, query: str, milliseconds: float) -> None:
        self.by_query.setdefault(query, []).append(milliseconds)

    def all(self, names: Sequence[str]) -> list[float]:
        return sorted(one for name in names for one in self.by_query.get(name, ()))


def percentile(values: Sequence[float], share: float) -> float:
    return (
        sorted(values)[min(int(len(values) * share), len(values) - 1)] if values else float("nan")
    )


def one_client(
    targets: dict[str, RunQuery], literals: Literals, rounds: int, *, interleaved: bool
) -> tuple[dict[str, Times], dict[str, Times]]:
    """Return each target's latencies, and their excess over DuckDB's in the same round.

    All targets run the same queries in each round. By default, a target runs all queries before the
    next target starts, like a client that sends queries back to back. If `interleaved` is true, all
    targets run one query before the next query starts, so each target is idle between its queries.
    """
    times = {name: Times() for name in targets}
    added = {name: Times() for name in targets}
    order = list(targets)
    for number in range(rounds + 2):
        statements = {query: literals.sql(query) for query in QUERIES}
        order = order[1:] + order[:1]
        turns = [(name, query) for query in statements for name in order]
        if not interleaved:
            turns = [(name, query) for name in order for query in statements]
        taken: dict[str, dict[str, float]] = {query: {} for query in statements}
        tables: dict[str, dict[str, pa.Table]] = {query: {} for query in statements}
        for name, query in turns:
            started = time.perf_counter()
            tables[query][name] = targets[name](statements[query])
            taken[query][name] = (time.perf_counter() - started) * 1000
        for query, sql in statements.items():
            check(query, sql, tables[query])
            if number < 2:
                continue  # The first two rounds are warm-up.
            for name, milliseconds in taken[query].items():
                times[name].add(query, milliseconds)
                added[name].add(query, milliseconds - taken[query]["duckdb"])
    return times, added


def check(query: str, sql: str, tables: dict[str, pa.Table]) -> None:
    expected = to_result(tables["duckdb"])
    for name, table in tables.items():
        mismatch = difference(expected, to_result(table))
        if mismatch:
            raise AssertionError(f"{name} returned a wrong result for {query}: {mismatch}\n{sql}")


def many_clients(
    make: Callable[[], Any], queries: Sequence[str], literals: Sequence[Literals], seconds: float
) -> tuple[float, list[float]]:
    """Run closed-loop clients and return the queries per second and all latencies."""
    stop = time.perf_counter() + seconds
    times: list[list[float]] = [[] for _ in literals]
    failures: list[BaseException] = []
    ready = threading.Barrier(len(literals))

    def run(number: int) -> None:
        nonlocal stop
        try:
            with make() as run_query:
                order = list(queries)
                random.Random(number).shuffle(order)
                run_query(literals[number].sql(order[0]))
                if ready.wait(60) == 0:
                    stop = time.perf_counter() + seconds
                ready.wait(60)
                while time.perf_counter() < stop:
                    query = order[len(times[number]) % len(order)]
                    started = time.perf_counter()
                    run_query(literals[number].sql(query))
                    times[number].append((time.perf_counter() - started) * 1000)
        except BaseException as error:  # noqa: BLE001 - raised again by the caller's thread
            ready.abort()
            failures.append(error)

    threads = [threading.Thread(target=run, args=(i,)) for i in range(len(literals))]
    started = time.perf_counter()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(seconds + 120)
    if failures:
        raise failures[0]
    all_times = [one for some in times for one in some]
    return len(all_times) / min(seconds, time.perf_counter() - started), all_times


# Output


def show(title: str, times: dict[str, Times], names: Sequence[str]) -> None:
    print(f"\n{title}")
    print(f"  {'':14}{'P50':>9}{'P95':>9}{'P99':>9}  ms")
    for name, found in times.items():
        values = found.all(names)
        columns = "".join(f"{percentile(values, share):9.2f}" for share in (0.5, 0.95, 0.99))
        print(f"  {name:14}{columns}  ({len(values)} queries)")


def show_queries(times: dict[str, Times]) -> None:
    print(f"\n  {'P50 by query, ms':28}" + "".join(f"{name:>14}" for name in times))
    for query in QUERIES:
        p50 = [percentile(found.by_query[query], 0.5) for found in times.values()]
        print(f"  {query:28}" + "".join(f"{value:14.2f}" for value in p50))


@dataclass
class Limits:
    """A checker of limits. `passed` becomes False when any limit is missed."""

    passed: bool = True

    def check(self, label: str, value: float, limit: float, *, at_least: bool = False) -> None:
        is_met = value >= limit if at_least else value <= limit
        self.passed = self.passed and is_met
        sign = ">=" if at_least else "<="
        print(f"  {label:58}{value:8.2f}  {sign} {limit:<5} {'ok' if is_met else 'MISSED'}")


def latencies(
    targets: dict[str, RunQuery], plain: duckdb.DuckDBPyConnection, rounds: int
) -> list[Any]:
    """Measure one client with both kinds of literals and both query orders."""
    results: list[Any] = []
    for interleaved, fresh in ((False, False), (False, True), (True, False), (True, True)):
        kind = (
            f"{'fresh' if fresh else 'repeated'}, {'interleaved' if interleaved else 'in blocks'}"
        )
        literals = Literals(plain, fresh=fresh)
        times, added = one_client(targets, literals, rounds, interleaved=interleaved)
        show(f"1 client, dashboard mix, {kind}", times, list(DASHBOARD))
        show(f"1 client, one-row lookups, {kind}", times, list(LOOKUPS))
        show(f"1 client, overhead over DuckDB for the same query, {kind}", added, list(QUERIES))
        if not fresh:
            show_queries(times)
        results.append((kind, times, added))
    return results


def throughputs(
    makers: dict[str, Callable[[], Any]], plain: duckdb.DuckDBPyConnection, seconds: float
) -> dict[str, float]:
    """Measure eight clients per target, in three interleaved slices to even out machine load."""
    rates: dict[str, list[float]] = {name: [] for name in makers}
    times: dict[str, Times] = {name: Times() for name in makers}
    for number in range(3):
        for name, make in makers.items():
            literals = [Literals(plain, fresh=False, seed=number * 100 + i) for i in range(CLIENTS)]
            rate, found = many_clients(make, list(DASHBOARD), literals, seconds)
            rates[name].append(rate)
            times[name].by_query.setdefault("mix", []).extend(found)
    show(f"{CLIENTS} clients, dashboard mix, repeated literals", times, ["mix"])
    for name, found in rates.items():
        print(
            f"  {name:14}{statistics.median(found):9.1f} queries/s  (median of {len(found)} slices)"
        )
    return {name: statistics.median(found) for name, found in rates.items()}


def check_limits(
    results: list[Any], over_hosts: list[Any], rates: dict[str, float], hosts: int
) -> bool:
    limits = Limits()
    print("\nLimits")
    for kind, _, added in results:
        extra = added["flight"].all(list(QUERIES))
        limits.check(
            f"gateway overhead, Flight, P50 ms ({kind})", percentile(extra, 0.5), ADDED_P50_MS
        )
        limits.check(
            f"gateway overhead, Flight, P99 ms ({kind})", percentile(extra, 0.99), ADDED_P99_MS
        )
    for kind, times, _ in over_hosts:
        small = [
            query
            for query in QUERIES
            if percentile(times["duckdb"].by_query[query], 0.5) < SMALL_MS
        ]
        ratios = [
            percentile(times["spread"].by_query[query], 0.5)
            / percentile(times["flight"].by_query[query], 0.5)
            for query in small
        ]
        limits.check(
            f"{hosts} hosts / 1, geomean of {len(small)} small queries ({kind})",
            statistics.geometric_mean(ratios),
            MAX_FOUR_HOST_RATIO,
        )
    print(
        f"  for comparison, {CLIENTS} clients through the gateway / DuckDB over the shard files: "
        f"{rates['flight'] / rates['shards']:.2f}"
    )
    limits.check(
        f"{CLIENTS} clients through the gateway / DuckDB, queries/s",
        rates["flight"] / rates["duckdb"],
        MIN_THROUGHPUT_RATIO,
        at_least=True,
    )
    return limits.passed


def start(
    stack: ExitStack, hosts: int, scale: float, quota: Quota
) -> tuple[LocalAccelCluster, str]:
    cluster = stack.enter_context(LocalAccelCluster(LocalOptions(workers=hosts)))
    token = cluster.create_tenant(TENANT, quota)
    publish_all(cluster, tpch_datasets(TENANT, scale))
    return cluster, token


def main() -> int:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=30, help="runs of each query with one client")
    parser.add_argument(
        "--seconds", type=float, default=5.0, help="duration of each throughput slice"
    )
    parser.add_argument(
        "--hosts", type=int, default=4, help="hosts of the second cluster (1 skips it)"
    )
    args = parser.parse_args()
    tpch_directory(args.scale)
    quota = large_tpch_quota(args.scale)
    with ExitStack() as stack:
        cluster, token = start(stack, 1, args.scale, quota)
        makers: dict[str, Callable[[], Any]] = {
            "flight": lambda: flight_runner(cluster, TENANT, token),
            "adbc": lambda: adbc_runner(cluster, token),
        }
        directory = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="accel-benchmark-", dir="/dev/shm")
        )
        plain = stack.enter_context(tables_in_duckdb(args.scale, Path(directory), quota.threads))
        shards = stack.enter_context(shards_in_duckdb(cluster, quota.threads))
        makers = {
            "duckdb": lambda: duckdb_runner(plain),
            "shards": lambda: duckdb_runner(shards),
            **makers,
        }
        print(
            f"TPC-H SF {args.scale:g}, load average {os.getloadavg()[0]:.1f} "
            f"on {os.cpu_count()} cores"
        )
        targets = {name: stack.enter_context(make()) for name, make in makers.items()}
        results = latencies(targets, plain, args.rounds)
        rates = throughputs(makers, plain, args.seconds)
        over_hosts: list[Any] = []
        if args.hosts > 1:
            # Start the second cluster last, because its background work would disturb the
            # measurements above on a machine with few cores.
            others, other_token = start(stack, args.hosts, args.scale, quota)
            spread = stack.enter_context(flight_runner(others, TENANT, other_token))
            subset = {"duckdb": targets["duckdb"], "flight": targets["flight"], "spread": spread}
            print(f"\n{args.hosts} hosts")
            over_hosts = latencies(subset, plain, args.rounds)
        return 0 if check_limits(results, over_hosts, rates, args.hosts) else 1


if __name__ == "__main__":
    sys.exit(main())
