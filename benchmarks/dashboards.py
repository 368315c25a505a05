"""Measure what the result cache and automatic rollups do for dashboards.

    python benchmarks/dashboards.py [PART ...] [--rows 6000000] [--data DIRECTORY] [--plot FILE]

    tile     64 pgbench clients on one tile, relative to an asyncio server that returns fixed bytes
    periods  periods that were never queried before, relative to DuckDB in this process, and the
             same with ten times the rows
    viewers  the highest rate of viewers at which a whole dashboard's p99 is below 1 s, relative to
             a cluster with reuse off, and compared with RoAPI and ClickHouse (chdb)
    ceiling  the most CPU time that any cache and any rollups could save on the load of `viewers`,
             measured with DuckDB in this process
    publish  a whole dashboard's p99 in the 5 s after a publish of 1% more rows, relative to at rest
    unique   queries that never repeat, relative to a cluster with reuse off

No rollup is declared. All servers receive queries over PostgreSQL's protocol. Results are compared
with plain DuckDB's outside the measured time. `dashboard_load/workload.py` defines the load. Each
part runs briefly by default, so raise --seconds for more precise results. The exit status is 1 if
a target is missed or a result is wrong.
"""

from __future__ import annotations

import argparse
import itertools
import math
import os
import random
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from dashboard_load import servers, workload
from dashboard_load.client import Pools, Run, connect, error_of, fetch, is_equal, wrong_results
from dashboard_load.data import END, START, Source, open_source
from dashboard_load.plot import plot_viewers
from dashboard_load.servers import Accel, Server
from dashboard_load.workload import TENANTS, TILES, ZONES, Page, Period, Query

TENANT: Final = TENANTS[0]
CLIENTS: Final = 64
MAX_P99_SECONDS: Final = 1.0
SERVERS: Final = {
    "on": ("accel-dask", partial(servers.accel, tenants=TENANTS)),
    "off": ("accel-dask, reuse off", partial(servers.accel, tenants=TENANTS, reuse=False)),
    "roapi": ("RoAPI", servers.roapi),
    "clickhouse": ("ClickHouse (chdb), 60 s cache", servers.clickhouse),
}


@dataclass(frozen=True)
class Measurement:
    label: str
    value: float
    at_least: float | None = None
    at_most: float | None = None

    @property
    def is_missed(self) -> bool:
        is_too_low = self.at_least is not None and not self.value >= self.at_least
        return is_too_low or (self.at_most is not None and not self.value <= self.at_most)

    def __str__(self) -> str:
        line = f"{self.label:72}{self.value:9.4g}"
        if self.at_least is None and self.at_most is None:
            return line
        target = f">= {self.at_least}" if self.at_most is None else f"<= {self.at_most}"
        return f"{line}  target {target}: {'MISSED' if self.is_missed else 'ok'}"


def note(text: str) -> None:
    print(f"{'':10}{text}", flush=True)


def p99(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1] if values else math.nan


def timed(connection: socket.socket, sql: str) -> tuple[bytes, float]:
    """Return the response to a statement and its latency in milliseconds."""
    started = time.perf_counter()
    return fetch(connection, sql), 1000 * (time.perf_counter() - started)


def count_wrong(run: Run, source: Source) -> int:
    """Check all results of a run, print examples of problems, and return the number of wrong."""
    for error, count in run.errors().most_common(2):
        note(f"{count} queries failed: {error[:300]}")
    wrong = wrong_results(run, source)
    for request in wrong[:2]:
        note(f"WRONG RESULT: {request.data[5:-1].decode()}")
    return len(wrong)


def is_right(sql: str, response: bytes, expected: list[Any]) -> bool:
    """Return whether the response has the expected rows, and print the statement if it has not."""
    if (error := error_of(response)) or not is_equal(response, expected):
        note(f"{error or 'WRONG RESULT'}: {sql}")
        return False
    return True


def pgbench(
    uri: str, script: Path, seconds: float, mode: str = "simple", clients: int = CLIENTS
) -> tuple[float, int]:
    """Return the queries per second of pgbench, and the number of its clients that failed."""
    argv = ["pgbench", "-n", f"-M{mode}", f"-c{clients}", f"-T{math.ceil(seconds)}", f"-f{script}"]
    done = subprocess.run(
        [*argv, f"{uri}?sslmode=disable"], capture_output=True, text=True, check=False
    )
    rate = re.search(r"tps = ([\d.]+)", done.stdout)
    assert rate is not None, done.stderr
    return float(rate[1]), len(re.findall(r"client \d+ .*aborted", done.stderr))


def tile(options: argparse.Namespace) -> Iterator[Measurement]:
    """Alternate between the two servers. The gateway's first round starts with an empty cache.

    pgbench discards its results, so the same number of other clients then fetch results to check.
    """
    query, seconds = Query("top countries", Period(START, END)), options.seconds or 3
    with ExitStack() as stack:
        source = stack.enter_context(open_source(options.data, options.rows))
        server = stack.enter_context(servers.accel(source, [TENANT]))
        (script := source.directory / "tile.sql").write_text(query.sql())
        ours = [pgbench(server.uris[TENANT], script, seconds)]
        with connect(server.uris[TENANT]) as connection:
            response = fetch(connection, query.sql())
        fixed = stack.enter_context(servers.fixed_bytes(response, source.directory))
        floor = [pgbench(fixed, script, seconds)]
        for _ in range(2):
            ours.append(pgbench(server.uris[TENANT], script, seconds))
            floor.append(pgbench(fixed, script, seconds))
        pools = stack.enter_context(closing(Pools(server.uris, server.dialect, CLIENTS)))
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


def new_periods(server: Accel, seed: str) -> Iterator[dict[str, Sample]]:
    """Run all tiles again and again, each time for a new period of a week to a year."""
    rng = random.Random(seed)
    with connect(server.uris[TENANT]) as connection, server.actions(TENANT) as actions:
        while True:
            period, zone, samples = workload.arbitrary_period(rng, 7, 365), rng.choice(ZONES), {}
            for name in TILES:
                sql = Query(name, period, zone).sql()
                response, ms = timed(connection, sql)
                receipt = actions.receipt()
                started = time.perf_counter()
                expected = server.source.plain.execute(sql).fetchall()
                plain_ms = 1000 * (time.perf_counter() - started)
                samples[name] = Sample(ms, plain_ms, is_right(sql, response, expected), receipt)
            yield samples


def time_periods(options: argparse.Namespace, rows: int) -> tuple[list[float], list[float], int]:
    """Return each tile's mean milliseconds on the gateway and in DuckDB, and the wrong results."""
    wrong = 0
    with open_source(options.data, rows) as source, servers.accel(source, [TENANT]) as server:
        started = time.monotonic()
        with closing(new_periods(server, "learn")) as rounds:
            while time.monotonic() - started < options.learn_seconds:
                samples = next(rounds)
                wrong += sum(not sample.is_right for sample in samples.values())
        note(f"{rows:,} rows, after {time.monotonic() - started:.0f} s of load:")
        with closing(new_periods(server, "measure")) as rounds:
            measured = list(itertools.islice(rounds, options.periods))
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


def warm_up(server: Server, pools: Pools, rate: float, seconds: float) -> int:
    """Run the realistic load without measuring it, and return the number of wrong results."""
    pages = workload.realistic_load(rate, seconds, "warm", time.time(), list(server.uris))
    return count_wrong(pools.run(pools.prepare(pages), patience=seconds), server.source)


def search_rate(
    server: Server, pools: Pools, options: argparse.Namespace
) -> tuple[dict[float, float], int]:
    """Return the p99 at each rate of viewers that was tried, and the number of wrong results.

    The rate doubles or halves until it crosses the limit, and is then bisected. Each step has new
    viewers. accel-dask publishes before each step and after each minute of a step. The data of the
    other servers never changes, which favors them.
    """
    seconds, rate = options.seconds or 8, options.rate
    tried, wrong, low, high = {}, 0, 0.0, math.inf
    for step in range(options.steps):
        with ThreadPoolExecutor(1) as publisher:
            if isinstance(server, Accel):
                server.publish()
            requests = pools.prepare(workload.realistic_load(rate, seconds, step, time.time()))
            publishes = [
                publisher.submit(publish_at, server, time.time() + at)
                for at in range(60, int(seconds), 60)
                if isinstance(server, Accel)
            ]
            run = pools.run(requests)
            for published in publishes:
                published.result()
        tried[rate] = p99(latencies := run.latencies())
        if run.errors().total() > 0.01 * len(requests):
            tried[rate] = math.inf
        note(
            f"  {rate:6.2f} viewers/s: p99 {1000 * tried[rate]:5.0f} ms of {len(latencies)} "
            f"dashboards, {len(requests) / seconds:.0f} queries/s"
        )
        if isinstance(server, Accel):
            note(f"{'':20}{reuse_summary(server, run.started_at)}")
        wrong += count_wrong(run, server.source)
        if latencies:
            low, high = (rate, high) if tried[rate] < MAX_P99_SECONDS else (low, rate)
            rate = 2 * low if high == math.inf else math.sqrt(low * high) or high / 2
    return tried, wrong


def reuse_summary(server: Accel, since: float) -> str:
    """Summarize the retained receipts since a Unix time, by how the result was produced."""
    queries, cpu_ms = Counter[str](), Counter[str]()
    for tenant in server.uris:
        with server.actions(tenant) as actions:
            for receipt in actions.receipts(1000):
                if receipt["reuse"] and receipt["started_at_ms"] >= 1000 * since:
                    queries[receipt["reuse"]] += receipt["repeats"]
                    cpu_ms[receipt["reuse"]] += receipt["cpu_ms"]
    return ", ".join(
        f"{kind}: {count} queries, {cpu_ms[kind] / 1000:.1f} s of executor CPU"
        for kind, count in sorted(queries.items())
    )


def publish_at(server: Accel, at: float) -> None:
    time.sleep(max(at - time.time(), 0))
    server.publish()


def viewers(options: argparse.Namespace) -> Iterator[Measurement]:
    best = {}
    for key in options.servers:
        name, start = SERVERS[key]
        note(f"{name}:")
        try:
            with (
                open_source(options.data, options.rows) as source,
                start(source) as server,
                closing(Pools(server.uris, server.dialect)) as pools,
            ):
                # A gateway compiles the statements during the warm-up, even with reuse off.
                seconds = options.learn_seconds if isinstance(server, Accel) else 3
                wrong = warm_up(server, pools, options.rate, seconds)
                tried, also_wrong = search_rate(server, pools, options)
        except servers.NotInstalled as error:
            note(f"  Skipped: {error}")
            continue
        passed = [rate for rate, seconds in tried.items() if seconds < MAX_P99_SECONDS]
        best[key] = max(passed, default=0)
        is_bounded = best[key] < max(tried)
        yield Measurement(f"{name}: viewers/s{'' if is_bounded else ', at least'}", best[key])
        limit = 0 if isinstance(server, Accel) else None
        yield Measurement(f"{name}: wrong results", wrong + also_wrong, at_most=limit)
    for key, rate in best.items():
        if key != "on" and "on" in best:
            ratio = best["on"] / rate if rate else math.nan
            target = 20 if key == "off" else None
            yield Measurement(f"viewers/s of accel-dask / {SERVERS[key][0]}", ratio, target)
    if options.plot:
        caption = f"{options.rows:,} rows, {os.cpu_count()} cores shared with the clients"
        plot_viewers({SERVERS[key][0]: rate for key, rate in best.items()}, caption, options.plot)


def ceiling(options: argparse.Namespace) -> Iterator[Measurement]:
    """Compare DuckDB's CPU time for scanning with its CPU time under ideal reuse.

    Under ideal reuse, a repeated query costs nothing, however it is spelled. A query that a rollup
    could serve costs as much as the same statement on one minute of rows. No server overhead and no
    publish is counted, so no server can save more while DuckDB runs its queries.
    """
    pages = workload.realistic_load(options.rate, options.seconds or 60, "ceiling", time.time())
    uses = Counter((page.tenant, query) for page in pages for query in page.queries)
    scanned = on_rows = on_rollups = 0.0
    with open_source(options.data, options.rows) as source:
        source.plain.execute("SET threads = 1")

        def cpu_seconds(query: Query) -> float:
            started = time.process_time()
            source.plain.execute(query.sql()).fetchall()
            return time.process_time() - started

        for (_, query), count in uses.items():
            seconds, minute = cpu_seconds(query), Period(END - 60, END)
            scanned += count * seconds
            if query.needs_rows:
                on_rows += seconds
            else:
                on_rollups += cpu_seconds(replace(query, period=minute))
    total, ideal = uses.total(), on_rows + on_rollups
    yield Measurement(f"share of {total} queries that repeat an earlier one", 1 - len(uses) / total)
    label = f"CPU time of a query: {1000 * scanned / total:.1f} ms scanning"
    yield Measurement(f"{label} / {1000 * ideal / total:.1f} ms with ideal reuse", scanned / ideal)
    yield Measurement("the same, if reading a rollup cost nothing", scanned / on_rows)


def publish(options: argparse.Namespace) -> Iterator[Measurement]:
    """Run one tenant's realistic load, with a burst of viewers at rest and after each publish.

    Both windows have the same burst, so that they differ only by the publish before them. The
    load continues while the publish is in progress.
    """
    seconds, latencies = options.seconds or 5, defaultdict(list)
    with (
        open_source(options.data, options.rows) as source,
        servers.accel(source, [TENANT]) as server,
        closing(Pools(server.uris, server.dialect)) as pools,
        ThreadPoolExecutor(1) as publisher,
    ):
        wrong = warm_up(server, pools, options.rate, options.learn_seconds / 3)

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
            published = publisher.submit(server.publish)
            runs.append(pools.run(meanwhile, patience=10, until=published.done))
            change = published.result()
            note(f"The publish took {change.served_at - change.requested_at:.1f} s.")
            runs.append(pools.run(requests, patience=10))
            latencies["after"] += runs[-1].latencies()
        requests = [request for run in runs for request in run.requests]
        wrong += count_wrong(Run(0, requests, server.dialect), source)
    after, rest = p99(latencies["after"]), p99(latencies["rest"])
    note(f"{len(latencies['after'])} dashboards after publishes, {len(latencies['rest'])} at rest")
    label = f"p99 after a publish: {1000 * after:.0f} ms / {1000 * rest:.0f} ms at rest"
    yield Measurement(label, after / rest if rest < math.inf else math.nan, at_most=1.5)
    yield Measurement("wrong results", wrong, at_most=0)


def unique(options: argparse.Namespace) -> Iterator[Measurement]:
    """Send each query to both clusters, in alternating order.

    Background work of one cluster delays both, so their CPU time is compared as well.
    """
    rng, responses, ms = random.Random("unique"), [], [0.0, 0.0]
    with ExitStack() as stack:
        source = stack.enter_context(open_source(options.data, options.rows))
        both = [
            stack.enter_context(servers.accel(source, [TENANT], reuse=reuse))
            for reuse in (True, False)
        ]
        connections = [stack.enter_context(connect(one.uris[TENANT])) for one in both]
        for name, connection in itertools.product(TILES, connections):
            fetch(connection, Query(name, Period(START, END)).sql())
        before = [one.cpu_seconds() for one in both]
        deadline = time.monotonic() + (options.seconds or 20)
        while time.monotonic() < deadline:
            sql = workload.unique_query(rng).sql()
            for index in rng.sample((0, 1), 2):
                response, taken = timed(connections[index], sql)
                responses.append((sql, response))
                ms[index] += taken
        cpu = [one.cpu_seconds() - start for one, start in zip(both, before, strict=True)]
        expected = {sql: source.plain.execute(sql).fetchall() for sql in dict(responses)}
    on, off = (total / len(expected) for total in ms)
    label = f"mean of {len(expected)} queries: {on:.2f} ms / {off:.2f} ms with reuse off"
    yield Measurement(label, on / off, at_most=1.05)
    yield Measurement(f"CPU time: {cpu[0]:.1f} s / {cpu[1]:.1f} s with reuse off", cpu[0] / cpu[1])
    wrong = sum(not is_right(sql, response, expected[sql]) for sql, response in responses)
    yield Measurement("wrong or failed results", wrong, at_most=0)


PARTS: Final = {part.__name__: part for part in (tile, periods, viewers, ceiling, publish, unique)}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), metavar="PART")
    add("--rows", type=int, default=6_000_000)
    add("--data", type=Path, metavar="DIRECTORY", help="keep the generated data here for reuse")
    add("--seconds", type=float, help="length of each measured round, step or window")
    add(
        "--learn-seconds",
        type=float,
        default=90,
        help="load before `periods` and `viewers` measure; `publish` runs a third",
    )
    add("--periods", type=int, default=8, help="periods: number of measured periods")
    add("--growth", type=int, default=10, help="periods: factor of the larger table; 1 skips it")
    add("--servers", nargs="+", choices=SERVERS, default=list(SERVERS), help="viewers: servers")
    add("--steps", type=int, default=5, help="viewers: number of rates to try on each server")
    add("--plot", type=Path, metavar="FILE", help="viewers: write a chart")
    add("--rate", type=float, default=2, help="viewers/s; `viewers` starts at this rate")
    add("--publishes", type=int, default=10, help="publish: number of publishes")
    add("--burst", type=int, default=200, help="publish: number of viewers in a burst")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"Unknown PART: {', '.join(unknown)}.")
    return options


def report(part: str, measurements: Iterator[Measurement]) -> int:
    """Print the measurements of a part, and return the number of missed targets."""
    started, missed = time.monotonic(), 0
    for measurement in measurements:
        missed += measurement.is_missed
        print(f"{part:10}{measurement}", flush=True)
    note(f"({part} took {time.monotonic() - started:.0f} s)")
    return missed


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-") as directory:
        options.data = options.data or Path(directory)
        missed = sum(report(part, PARTS[part](options)) for part in options.parts)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
