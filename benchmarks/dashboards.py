"""Measure what dashboards cost, relative to plain DuckDB and ClickHouse.

    python benchmarks/dashboards.py [PART ...] [--rows 6000000] [--data DIRECTORY] [--plot FILE]

    page     the cluster's CPU time and the latency of pages of twelve tiles that never repeat,
             relative to DuckDB in this process
    rollup   one tile from a daily rollup, relative to DuckDB's scan of TPC-H's sorted `lineitem`
    viewers  the viewers per second of a mixed load, relative to ClickHouse (chdb) and plain DuckDB
    neighbor another tenant's p99 beside the load of `viewers`, relative to that on an idle cluster
    unique   lone queries that nothing can help, relative to a cluster with reuse off
    tile     64 pgbench clients on one tile, relative to an asyncio server that returns fixed bytes
    periods  periods that were never queried before, relative to DuckDB in this process, and the
             same with ten times the rows
    publish  a whole dashboard's p99 in the 5 s after a publish of 1% more rows, relative to at rest

No rollup is declared. All servers receive queries over PostgreSQL's protocol. Results are compared
with plain DuckDB's outside the measured time. `dashboard_load/workload.py` defines the load. Raise
--seconds for more precise results. The exit status is 1 if a target is missed or a result is wrong.
"""

from __future__ import annotations

import argparse
import itertools
import math
import os
import queue
import random
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import duckdb
from dashboard_load import servers, throughput, workload
from dashboard_load.client import Pools, Request, Run, connect, error_of, fetch, wrong_results
from dashboard_load.data import DAY, END, SORT_KEYS, START, Change, Source, generate, open_source
from dashboard_load.database import Database, preload
from dashboard_load.pages import COMPARISONS, PAGE, VARIATIONS, new_pages
from dashboard_load.report import Measurement, check_sample, is_right, note, p99, report
from dashboard_load.schemas import SCHEMAS, converted
from dashboard_load.servers import TENANT, Accel
from dashboard_load.workload import TENANTS, TILES, ZONES, Page, Period, Query, Statement
from tpch_data import tpch_directory

from accel_dask.demo.without_reuse import WITHOUT_REUSE

CLIENTS: Final = 64
PAGE_CONNECTIONS: Final = 6
PAGES_PER_TURN: Final = 20
MAX_LATENCY_SECONDS: Final = 1.0
LINEITEM_TILES: Final = (
    "SELECT sum(l_extendedprice * (1 - l_discount)) AS revenue FROM lineitem WHERE {}",
    (
        "SELECT l_shipmode, count(*) AS lines, sum(l_quantity) AS quantity FROM lineitem "
        "WHERE {} GROUP BY 1 ORDER BY 1"
    ),
    (
        "SELECT CAST(date_trunc('month', l_shipdate) AS DATE) AS month, sum(l_extendedprice) AS "
        "revenue FROM lineitem WHERE {} GROUP BY 1 ORDER BY 1"
    ),
)
LINEITEM_PERIODS: Final = {
    "two dates": "l_shipdate >= DATE '{start}' AND l_shipdate < DATE '{end}'",
    "date arithmetic": (
        "l_shipdate >= DATE '{start}' AND l_shipdate < DATE '{start}' + INTERVAL '{months} months'"
    ),
}


def timed(connection: socket.socket, sql: str) -> tuple[bytes, float]:
    """Return the response to a statement and its latency in milliseconds."""
    started = time.perf_counter()
    return fetch(connection, sql), 1000 * (time.perf_counter() - started)


def ratio(label: str, value: float, base: float, at_most: float | None = None) -> Measurement:
    return Measurement(f"{label}: {value:.2f} / {base:.2f}", value / base, at_most=at_most)


def count_wrong(run: Run, source: Source) -> int:
    """Check all results of a run, print examples of problems, and return the number of wrong."""
    for error, count in run.errors().most_common(2):
        note(f"{count} queries failed: {error[:300]}")
    wrong = wrong_results(run, source)
    for request in wrong[:2]:
        note(f"WRONG RESULT: {request.data[5:-1].decode()}")
    return len(wrong)


def pgbench(
    uri: str, script: Path, seconds: float, mode: str = "simple", clients: int = CLIENTS
) -> tuple[float, int]:
    """Return the queries per second of pgbench, and the number of its clients that failed."""
    argv = ["pgbench", "-n", f"-M{mode}", f"-c{clients}", f"-T{math.ceil(seconds)}", f"-f{script}"]
    done = subprocess.run(
        [*argv, f"{uri}?sslmode=disable"], capture_output=True, text=True, check=False
    )
    rate = re.search(r"tps = ([\d.]+)", done.stdout)
    assert rate is not None, done.stderr or "The logins took longer than the run. Raise --seconds."
    return float(rate[1]), len(re.findall(r"client \d+ .*aborted", done.stderr))


class PlainPages:
    """Runs the tiles of a page in this process, on as many threads as a client has connections."""

    def __init__(self, plain: duckdb.DuckDBPyConnection, threads: ThreadPoolExecutor) -> None:
        self._threads = threads
        self._cursors: queue.SimpleQueue[duckdb.DuckDBPyConnection] = queue.SimpleQueue()
        for _ in range(PAGE_CONNECTIONS):
            self._cursors.put(plain.cursor())

    def latency(self, one: Page) -> float:
        started = time.perf_counter()
        list(self._threads.map(self._run, one.queries))
        return time.perf_counter() - started

    def _run(self, statement: Statement) -> None:
        cursor = self._cursors.get()
        cursor.execute(statement.text).fetchall()
        self._cursors.put(cursor)


def page(options: argparse.Namespace) -> Iterator[Measurement]:
    """Send one page after another. The cluster and DuckDB take turns with the same pages."""
    database = converted(options.data, options.rows, options.schema)
    schema, fixed = SCHEMAS[options.schema], options.where
    pages = new_pages(schema, options.seed, others=options.others, fixed=fixed)
    cpu, plain_cpu, latencies, plain_latencies, sent = Counter[str](), 0.0, [], [], []
    with (
        database.open() as plain,
        ThreadPoolExecutor(PAGE_CONNECTIONS) as threads,
        servers.accel(database) as server,
        closing(Pools(server.uri, server.dialect, PAGE_CONNECTIONS)) as pools,
    ):
        preload(plain)
        (plain_pages := PlainPages(plain, threads)).latency(next(pages))

        def send(some: Sequence[Page]) -> Run:
            return pools.run(pools.prepare(some), concurrency=1)

        server.warm_up(lambda _: send([next(pages)]), options.learn_seconds)
        started_at, at_start = time.time(), server.cpu_seconds()
        while time.time() - started_at < (options.seconds or 30):
            turn = list(itertools.islice(pages, PAGES_PER_TURN))
            cpu.subtract(server.cpu_by_role())
            run = send(turn)
            cpu.update(server.cpu_by_role())
            server.settle()
            latencies += run.latencies()
            sent += run.requests
            plain_cpu -= time.process_time()
            plain_latencies += map(plain_pages.latency, turn)
            plain_cpu += time.process_time()
        with_idle = server.cpu_seconds() - at_start
        note(server.reuse_summary(started_at))
        wrong = check_sample(sent, plain)
    note(f"{len(latencies)} pages of {len(PAGE)} tiles, {options.rows:,} rows, {options.schema}")
    ms, is_large = 1000 / len(sent), options.rows >= 60_000_000
    label = "CPU ms for a tile / DuckDB's"
    yield ratio(label, cpu.total() * ms, plain_cpu * ms, 0.12 if is_large else 0.5)
    for role, seconds in cpu.items():
        yield ratio(f"  {role}", seconds * ms, plain_cpu * ms, 0.15 if role == "gateway" else None)
    yield ratio("  with the cluster's CPU time in DuckDB's turns", with_idle * ms, plain_cpu * ms)
    medians = (1000 * statistics.median(one) for one in (latencies, plain_latencies))
    yield ratio("median ms for a page / DuckDB's", *medians, 0.25 if is_large else 0.7)
    yield Measurement("wrong or failed results", wrong, at_most=0)


def lineitem_tiles(seed: object) -> Iterator[list[tuple[str, str]]]:
    """Yield each tile with each spelling of a new period of 3 to 23 months, and that spelling."""
    starts = [date(1992, 2, 1) + timedelta(days) for days in range(1700)]
    unused = [(start, months) for start in starts if start.day <= 28 for months in range(3, 24)]
    random.Random(str(seed)).shuffle(unused)

    def condition(spelling: str) -> str:
        start, months = unused.pop()
        years, month = divmod(start.month - 1 + months, 12)
        end = date(start.year + years, month + 1, start.day)
        return LINEITEM_PERIODS[spelling].format(start=start, end=end, months=months)

    cases = list(itertools.product(LINEITEM_TILES, LINEITEM_PERIODS))
    while len(unused) >= len(cases):
        yield [(sql.format(condition(spelling)), spelling) for sql, spelling in cases]


def rollup(options: argparse.Namespace) -> Iterator[Measurement]:
    """Run one statement at a time. The cluster and DuckDB take turns with the same statements."""
    database = Database(tpch_directory(options.rows / 6_000_000), {"lineitem": "l_shipdate"})
    rounds, ours, theirs = lineitem_tiles(options.seed), defaultdict(list), defaultdict(list)
    wrong = 0
    with (
        database.open() as plain,
        servers.accel(database) as server,
        connect(server.uri) as connection,
    ):
        preload(plain)
        # A fast machine would otherwise use up all periods, of which there are 5,400 rounds.
        early = itertools.cycle(itertools.islice(rounds, 4000))
        server.warm_up(
            lambda _: [fetch(connection, sql) for sql, _ in next(early)], options.learn_seconds
        )
        started_at = time.time()
        while time.time() - started_at < (options.seconds or 10):
            turn = list(itertools.chain(*itertools.islice(rounds, 5)))
            responses = [timed(connection, sql) for sql, _ in turn]
            for (sql, spelling), (response, ms) in zip(turn, responses, strict=True):
                started = time.perf_counter()
                expected = plain.execute(sql).fetchall()
                theirs[spelling].append(1000 * (time.perf_counter() - started))
                ours[spelling].append(ms)
                wrong += not is_right(sql, response, expected)
        note(server.reuse_summary(started_at))
    for spelling in LINEITEM_PERIODS:
        medians = (statistics.median(one[spelling]) for one in (ours, theirs))
        yield ratio(f"{spelling}, median ms of {len(ours[spelling])} / DuckDB's", *medians, 0.5)
    yield Measurement("wrong or failed results", wrong, at_most=0)


@contextmanager
def changing_cluster(options: argparse.Namespace) -> Iterator[tuple[Accel, Source]]:
    """Start a cluster on a private copy of the sales."""
    with (
        open_source(options.data, options.rows) as source,
        servers.accel(Database(source.directory, SORT_KEYS)) as server,
    ):
        yield server, source


def tile(options: argparse.Namespace) -> Iterator[Measurement]:
    """Alternate between the two servers. The gateway's first round starts with an empty cache.

    pgbench discards its results, so the same number of other clients then fetch results to check.
    """
    query, seconds = Query("top countries", Period(START, END)), options.seconds or 3
    with ExitStack() as stack:
        server, source = stack.enter_context(changing_cluster(options))
        (script := source.directory / "tile.sql").write_text(query.sql())
        ours = [pgbench(server.uri, script, seconds)]
        with connect(server.uri) as connection:
            response = fetch(connection, query.sql())
        fixed = stack.enter_context(servers.fixed_bytes(response, source.directory)).uri
        floor = [pgbench(fixed, script, seconds)]
        for _ in range(2):
            ours.append(pgbench(server.uri, script, seconds))
            floor.append(pgbench(fixed, script, seconds))
        pools = stack.enter_context(closing(Pools(server.uri, server.dialect, CLIENTS)))
        run = pools.run(pools.prepare([Page(0, TENANT, (query,) * 100 * CLIENTS)]))
        wrong = count_wrong(run, source)
    rate, best = (statistics.median(rate for rate, _ in rounds) for rounds in (ours, floor))
    yield Measurement(f"{rate:,.0f} queries/s / {best:,.0f} with fixed bytes", rate / best, 0.2)
    refused = sum(failed for _, failed in ours) + run.errors().total()
    yield Measurement("refused queries", refused, at_most=0)
    yield Measurement("wrong results", wrong, at_most=0)


@dataclass(frozen=True)
class Sample:
    """One query of a tile, which ran on the gateway and then in DuckDB."""

    ms: float
    plain_ms: float
    is_right: bool
    receipt: dict[str, Any]

    @property
    def used_rollup(self) -> bool:
        return any(dataset["rollup"] for dataset in self.receipt["datasets"])


def new_periods(
    server: Accel, plain: duckdb.DuckDBPyConnection, seed: str
) -> Iterator[dict[str, Sample]]:
    """Run all tiles again and again, each time for a new period of a week to a year."""
    rng = random.Random(seed)
    with connect(server.uri) as connection, server.actions() as actions:
        while True:
            period, zone, samples = workload.arbitrary_period(rng, 7, 365), rng.choice(ZONES), {}
            for name in TILES:
                sql = Query(name, period, zone).sql()
                response, ms = timed(connection, sql)
                receipt = actions.receipt()
                started = time.perf_counter()
                expected = plain.execute(sql).fetchall()
                plain_ms = 1000 * (time.perf_counter() - started)
                samples[name] = Sample(ms, plain_ms, is_right(sql, response, expected), receipt)
            yield samples


def time_periods(options: argparse.Namespace, rows: int) -> tuple[list[float], list[float], int]:
    """Return each tile's mean milliseconds on the gateway and in DuckDB, and the wrong results."""
    database, wrong = generate(options.data, rows), 0
    with database.open() as engine, servers.accel(database) as server:
        with closing(new_periods(server, engine, "learn")) as rounds:
            server.warm_up(lambda _: next(rounds), options.learn_seconds)
        with closing(new_periods(server, engine, "measure")) as rounds:
            measured = list(itertools.islice(rounds, options.periods))
    note(f"{rows:,} rows:")
    ours, plain = [], []
    for name in TILES:
        samples = [one[name] for one in measured]
        wrong += sum(not sample.is_right for sample in samples)
        ours.append(statistics.mean(sample.ms for sample in samples))
        plain.append(statistics.mean(sample.plain_ms for sample in samples))
        reasons = Counter(one.receipt["not_reused"] for one in samples if not one.used_rollup)
        note(
            f"  {name:28}{ours[-1]:7.1f} ms, DuckDB {plain[-1]:7.1f} ms, rollup in "
            f"{len(samples) - reasons.total():2} of {len(samples)}  "
            f"{max(reasons, key=reasons.get, default='')}"
        )
    return ours, plain, wrong


def periods(options: argparse.Namespace) -> Iterator[Measurement]:
    """Compare geometric means over all tiles, including those that no rollup can serve."""
    mean = statistics.geometric_mean
    ours, plain, wrong = time_periods(options, options.rows)
    label = f"typical tile: {mean(ours):.1f} ms / {mean(plain):.1f} ms in DuckDB"
    yield Measurement(label, mean(ours) / mean(plain), at_most=0.5)
    label = f"all tiles: {sum(ours):.0f} ms / {sum(plain):.0f} ms in DuckDB"
    yield Measurement(label, sum(ours) / sum(plain))
    if options.growth > 1:
        large, _, also_wrong = time_periods(options, options.rows * options.growth)
        wrong += also_wrong
        label = f"with {options.growth} times the rows"
        yield Measurement(
            f"typical tile {label}: {mean(large):.1f} ms / {mean(ours):.1f} ms",
            mean(large) / mean(ours),
            at_most=1.5,
        )
        yield Measurement(
            f"all tiles {label}: {sum(large):.0f} ms / {sum(ours):.0f} ms", sum(large) / sum(ours)
        )
    yield Measurement("wrong or failed results", wrong, at_most=0)


def arrivals(rate: float, seconds: float, seed: str, days: int) -> list[Page]:
    return workload.days_earlier(workload.realistic_load(rate, seconds, seed, END), days)


def viewers(options: argparse.Namespace) -> Iterator[Measurement]:
    """Measure each server's capacity, and then its latency for random arrivals at half that rate.

    Every batch has the same viewers, but other days. All batches therefore cost the same, and none
    is served from the cached results of another. The warm-up has different viewers.
    """
    database = generate(options.data, options.rows, has_outliers=options.outliers)
    visits = workload.whole_visits(options.viewers, options.seed)
    pages = sum(one.is_dashboard for one in visits)
    queries = [query for one in visits for query in one.queries]
    note(
        f"A batch has {options.viewers} viewers, {pages} dashboards and {len(queries)} queries, "
        f"of which {1 - len(set(queries)) / len(queries):.0%} repeat an earlier one."
    )

    caches = not options.no_cache
    variant = ", no caches" * options.no_cache + ", outliers" * options.outliers
    load = throughput.Load(
        name=f"dashboards-{options.rows:012}{variant.replace(',', '').replace(' ', '-')}",
        title=f"Dashboards, {options.rows / 1e6:g} million rows{variant}",
        unit="viewers",
        units_per_batch=options.viewers,
        concurrency=4,
        batch=lambda number: workload.days_earlier(visits, 2 + number % 240),
        warm_up_batch=lambda number: arrivals(2, 10, f"warm-up {number}", 250 + number % 25),
        target=2,
    )
    with throughput.open_clients(database, load, options, caches_results=caches) as clients:
        yield from throughput.compare(clients, database, load, options)
        for client in clients if options.arrival_seconds else ():
            rate = client.rate / 2
            due = arrivals(rate, options.arrival_seconds, f"arrivals {options.seed}", 245)
            if taken := client.pools.run(client.pools.prepare(due), patience=5).latencies():
                label = (
                    f"{client.server.name}: share of {len(taken)} dashboards within 1 s at "
                    f"{rate:.2f} viewers/s (p99 {p99(taken):.2f} s)"
                )
                yield Measurement(label, statistics.mean(s < MAX_LATENCY_SECONDS for s in taken))


def quiet_tenant(uri: str, seconds: float, seed: str) -> list[float]:
    """Send 30 short queries a second at random times, and return their latencies in ms."""
    with suppress(PermissionError):  # This approximates a client on another machine.
        os.setpriority(os.PRIO_PROCESS, 0, -10)
    rng, due, pages = random.Random(seed), 0.0, []
    while (due := due + rng.expovariate(30)) < seconds:
        query = Query(rng.choice(PAGE[:4]), workload.arbitrary_period(rng, 1, 2))
        pages.append(Page(due, "", (query,)))
    with closing(Pools(uri, workload.POSTGRES, 8)) as pools:
        requests = pools.run(pools.prepare(pages), patience=math.inf).requests
    # The client's timer has a resolution of 1 ms, so the times start when a query is sent.
    assert not any(error_of(one.response) for one in requests)
    return [1000 * (one.received_at - one.sent_at) for one in requests]


def neighbor(options: argparse.Namespace) -> Iterator[Measurement]:
    """Alternate between an idle cluster and one that a tenant's viewers saturate."""
    database, seconds = generate(options.data, options.rows), options.seconds or 10
    visits, days = workload.whole_visits(options.viewers, options.seed), itertools.count()
    alone, beside = list[float](), list[float]()
    with (
        servers.accel(database) as server,
        closing(Pools(server.uri, server.dialect, 64)) as pools,
        ProcessPoolExecutor(1) as client,
    ):
        uri = servers.add_tenant(server.cluster, TENANTS[1], database)[0]

        def load(until: Callable[[], bool]) -> None:
            while not until():
                pages = workload.days_earlier(visits, 2 + next(days) % 240)
                pools.run(pools.prepare(pages), until=until, concurrency=4)

        def measure(seed: str, *, is_busy: bool) -> list[float]:
            latencies = client.submit(quiet_tenant, uri, seconds, seed)
            load(lambda: latencies.done() or not is_busy)
            return latencies.result()

        server.warm_up(lambda n: measure(f"warm-up {n}", is_busy=True), options.learn_seconds)
        for number in range(3 * options.rounds):
            alone += measure(f"alone {number}", is_busy=False)
            beside += measure(f"beside {number}", is_busy=True)
    yield ratio("median ms / on an idle cluster", *map(statistics.median, (beside, alone)))
    yield ratio(f"p99 of {len(beside)} queries / on an idle cluster", p99(beside), p99(alone), 1.3)


def change_and_publish(server: Accel, source: Source) -> Change:
    """Change the sales, and wait until the new rows are served."""
    change = source.change()
    server.cluster.publish(TENANT, "sales")
    change.served_at = time.time()
    return change


def publish(options: argparse.Namespace) -> Iterator[Measurement]:
    """Run one tenant's realistic load, with a burst of viewers at rest and after each publish.

    Both windows have the same burst, so that they differ only by the publish before them. The
    load continues while the publish is in progress.
    """
    seconds, latencies = options.seconds or 5, defaultdict(list)
    with (
        changing_cluster(options) as (server, source),
        closing(Pools(server.uri, server.dialect)) as pools,
        ThreadPoolExecutor(1) as publisher,
    ):

        def warm_up(number: int) -> None:
            pages = workload.realistic_load(
                options.rate, 5, f"warm {number}", time.time(), [TENANT]
            )
            pools.run(pools.prepare(pages), concurrency=2)

        server.warm_up(warm_up, options.learn_seconds)

        def window(seed: str) -> list[Any]:
            pages = workload.realistic_load(options.rate, seconds, seed, time.time(), [TENANT])
            return pools.prepare(pages + workload.burst(0, options.burst, TENANT, time.time()))

        runs = [pools.run(window("first burst"), patience=10)]
        for number in range(options.publishes):
            runs.append(pools.run(window(f"rest {number}"), patience=10))
            latencies["rest"] += runs[-1].latencies()
            requests = window(f"after {number}")
            pages = workload.realistic_load(options.rate, 120, number, time.time(), [TENANT])
            meanwhile = pools.prepare(pages)
            published = publisher.submit(change_and_publish, server, source)
            runs.append(pools.run(meanwhile, patience=10, until=published.done))
            change = published.result()
            note(f"The publish took {change.served_at - change.requested_at:.1f} s.")
            runs.append(pools.run(requests, patience=10))
            latencies["after"] += runs[-1].latencies()
        requests = [request for run in runs for request in run.requests]
        wrong = count_wrong(Run(0, requests), source)
    after, rest = p99(latencies["after"]), p99(latencies["rest"])
    note(f"{len(latencies['after'])} dashboards after publishes, {len(latencies['rest'])} at rest")
    label = f"p99 after a publish: {1000 * after:.0f} ms / {1000 * rest:.0f} ms at rest"
    yield Measurement(label, after / rest if rest < math.inf else math.nan, at_most=1.5)
    yield Measurement("wrong results", wrong, at_most=0)


def unique(options: argparse.Namespace) -> Iterator[Measurement]:
    """Send each query to both clusters, in alternating order.

    Background work of one cluster delays both, so their CPU time is compared as well. A fixed
    overhead shows most in the queries with short periods.
    """
    database, rng = generate(options.data, options.rows), random.Random(options.seed)
    sent, ms, short_ms = [], [0.0, 0.0], [0.0, 0.0]
    with ExitStack() as stack:
        both = [stack.enter_context(servers.accel(database, one)) for one in ({}, WITHOUT_REUSE)]
        pools = [stack.enter_context(closing(Pools(one.uri, one.dialect, 1))) for one in both]

        def send(index: int, query: Query) -> Request:
            requests = pools[index].prepare([Page(0, TENANT, (query,))])
            return pools[index].run(requests).requests[0]

        for _ in range(10 * len(TILES)):
            query = workload.unique_query(rng, max_days=2)
            send(0, query), send(1, query)
        started_at, before = time.time(), [one.cpu_seconds() for one in both]
        while time.time() - started_at < (options.seconds or 30):
            query = workload.unique_query(rng)
            for index in rng.sample((0, 1), 2):
                sent.append(request := send(index, query))
                taken = 1000 * (request.received_at - request.sent_at)
                ms[index] += taken
                short_ms[index] += taken * (query.period.end - query.period.start < 7 * DAY)
        cpu = [one.cpu_seconds() - start for one, start in zip(both, before, strict=True)]
        note(both[0].reuse_summary(started_at))
    yield ratio(f"total ms of {len(sent) // 2} queries / with reuse off", *ms, 1.05)
    yield ratio("  only periods of less than a week", *short_ms, 1.05)
    yield ratio("CPU seconds / with reuse off", *cpu)
    with database.open() as plain:
        yield Measurement("wrong or failed results", check_sample(sent, plain), at_most=0)


PARTS: Final = {
    one.__name__: one for one in (page, rollup, viewers, neighbor, unique, tile, periods, publish)
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), metavar="PART")
    add("--rows", type=int, default=6_000_000)
    add("--seconds", type=float, help="length of each measurement, round or window")
    throughput.add_options(parser)
    add("--schema", choices=SCHEMAS, default="sales", help="page: names, types and spellings")
    replacing = partial(add, dest="others", action="store_const", default={})
    replacing("--compare", const=COMPARISONS, help="page: five tiles compare periods or fill gaps")
    replacing("--varied", const=VARIATIONS, help="page: five tiles add conditions or outer queries")
    add("--where", nargs="+", default=(), help="page: conditions for all tiles, as in 'price > 5'")
    add("--viewers", type=int, default=60, help="viewers: size of a batch, a multiple of 12")
    add("--outliers", action="store_true", help="viewers: add sales in the years 1970 and 9999")
    add("--no-cache", action="store_true", help="viewers: turn off all result caches")
    add("--arrival-seconds", type=float, default=15, help="viewers: length of the random arrivals")
    add("--periods", type=int, default=8, help="periods: number of measured periods")
    add("--growth", type=int, default=10, help="periods: factor of the larger table; 1 skips it")
    add("--rate", type=float, default=2, help="publish: viewers per second")
    add("--publishes", type=int, default=10, help="publish: number of publishes")
    add("--burst", type=int, default=200, help="publish: number of viewers in a burst")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"Unknown PART: {', '.join(unknown)}.")
    return options


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-") as directory:
        options.data = options.data or Path(directory)
        missed = sum(report(part, PARTS[part](options)) for part in options.parts)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
