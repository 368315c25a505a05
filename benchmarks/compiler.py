"""Measure what the gateway adds to a statement, as ratios within one run.

    python benchmarks/compiler.py [PART ...] [--baseline OTHER_TREE] [--schema trips] [--rows N]

    viewers    the gateway's CPU time for a tile of `dashboards.py viewers`, relative to --baseline
    spellings  the slowest of ten spellings of one period relative to the fastest, in each dialect
    unseen     a statement that was never seen, with a row policy and a rollup, relative to
               --baseline
    lookup     a lookup with new values over each protocol, relative to DuckDB in this process
    prepared   the throughput of `pgbench -M prepared` on one tile, relative to `-M simple`
    adbc       the gateway's CPU time for a tile over ADBC, with literals or parameters and in
               another time zone, relative to --baseline

OTHER_TREE is another checkout with its environment in `.venv`. Every part also runs there. The
clients alternate, so changes in the machine's speed affect all of them alike. Rollups are declared
unless --learn-seconds is given. A sample of the results is compared with DuckDB's. The exit status
is 1 if this checkout misses a target or returns a wrong result.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import random
import re
import socket
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

HERE: Final = Path(__file__).resolve().parent.parent
sys.path.append(str(HERE / "tests" / "support"))

# ruff: noqa: E402
import duckdb
import psycopg
import pymysql
from adbc_driver_flightsql import dbapi
from dashboard_load import checkouts, workload
from dashboard_load.checkouts import RESTRICTED_USER, Checkout
from dashboard_load.client import Pools, Request, connect, error_of, fetch
from dashboard_load.data import DAYS
from dashboard_load.pages import TODAY, new_periods, random_filters, tile
from dashboard_load.report import Measurement, check_sample, is_right, note, report
from dashboard_load.schemas import SCHEMAS, Tables, open_tables
from dashboard_load.servers import TENANT
from dashboard_load.workload import FILTERS, POSTGRES, TENANTS, Page, Statement
from dashboards import pgbench
from gateway_actions import GatewayActions
from pyarrow import flight

from flightsql_gateway.protocols.flight_sql import messages

THIS, BASELINE = "this checkout", "baseline"
POLICY: Final = "channel <> 'phone'"
REVENUE: Final = "sum(price * (1 - discount))"
MEASURES: Final = f"count(*), {REVENUE}, avg(quantity), max(price)"
DAILY_ROLLUPS: Final = (
    f"by_filters: sold_on, channel, status, country; {MEASURES}",
    f"by_store: sold_on, store_id, channel; {MEASURES}",
)
HOURLY_ROLLUPS: Final = (
    f"by_channel: date_trunc('hour', ts), channel, status; {MEASURES}",
    f"by_filters: date_trunc('day', ts), channel, status, country; {MEASURES}",
    f"by_store: date_trunc('hour', ts), store_id; {MEASURES}",
    f"by_product: date_trunc('day', ts), product_id; {MEASURES}",
)

_COMMON_SPELLINGS: Final = (
    "sold_on >= DATE '{start}' AND sold_on < DATE '{end}'",
    "sold_on BETWEEN '{start}' AND '{last}'",
    "sold_on >= CAST('{start}' AS DATE) AND sold_on <= CAST('{last}' AS DATE)",
    "((DATE '{end}' > (sold_on)) AND (DATE '{start}' <= sold_on))",
)
_POSTGRES_SPELLINGS: Final = (
    *_COMMON_SPELLINGS,
    "sold_on >= DATE '{origin}' + {to_start} AND sold_on < DATE '{origin}' + {to_end}",
    "sold_on >= '{start}'::date AND sold_on < '{start}'::date + INTERVAL '{days} days'",
    "sold_on >= current_date - {start_ago} AND sold_on < current_date - {end_ago}",
    (
        "sold_on > now() - INTERVAL '{start_ago} days' - INTERVAL '1 day' "
        "AND sold_on < date_trunc('day', now()) - INTERVAL '{end_ago} days'"
    ),
    (
        "sold_on >= date_trunc('day', TIMESTAMP '{start} 09:30:00') "
        "AND sold_on < date_trunc('day', TIMESTAMP '{end} 17:00:00')"
    ),
    (
        "sold_on >= make_date({start.year}, {start.month}, {start.day}) "
        "AND sold_on < make_date({end.year}, {end.month}, {end.day})"
    ),
)
SPELLINGS: Final = {
    "DuckDB": _POSTGRES_SPELLINGS,
    "PostgreSQL": _POSTGRES_SPELLINGS,
    "MySQL": (
        *_COMMON_SPELLINGS,
        "sold_on >= ADDDATE('{origin}', {to_start}) AND sold_on < ADDDATE('{origin}', {to_end})",
        "sold_on >= DATE '{start}' AND sold_on < DATE '{start}' + INTERVAL {days} DAY",
        (
            "sold_on >= CURDATE() - INTERVAL {start_ago} DAY "
            "AND sold_on < DATE_SUB(CURDATE(), INTERVAL {end_ago} DAY)"
        ),
        (
            "sold_on > NOW() - INTERVAL {start_ago} DAY - INTERVAL 1 DAY "
            "AND sold_on < DATE(NOW()) - INTERVAL {end_ago} DAY"
        ),
        "sold_on >= DATE('{start} 09:30:00') AND sold_on < DATE('{end} 17:00:00')",
        (
            "sold_on >= STR_TO_DATE('{start:%d.%m.%Y}', '%d.%m.%Y') "
            "AND sold_on < STR_TO_DATE('{end:%d.%m.%Y}', '%d.%m.%Y')"
        ),
    ),
}

Client = Callable[[str], Any]
"""Runs a statement and returns its result."""


@dataclass(frozen=True)
class Setup:
    """The tables, and the clusters that serve them."""

    tables: Tables
    clusters: dict[str, Checkout]
    stack: ExitStack
    options: argparse.Namespace

    def spell(self, sql: str) -> str:
        return self.tables.schema.spell(sql)

    def expected(self, sql: str) -> list[Any]:
        return self.tables.plain.execute(sql).fetchall()

    def rounds(self) -> Iterator[bool]:
        """Yield False for each round of the warm-up, and then True for each measured round."""
        seconds = self.options.seconds
        for is_measured, length in enumerate((self.options.learn_seconds or seconds / 4, seconds)):
            deadline = time.monotonic() + length
            while time.monotonic() < deadline:
                yield bool(is_measured)

    def enter(self, resource: Any) -> Any:
        return self.stack.enter_context(resource)

    def note_rollup_use(self, count: int) -> None:
        for name, cluster in self.clusters.items():
            with GatewayActions(cluster.urls["flight"], TENANT, cluster.tokens[TENANT]) as actions:
                kinds = [receipt["reuse"] for receipt in actions.receipts(count)]
            note(f"{name}: {kinds.count('rollup')} of the last {len(kinds)} queries read a rollup")


@contextmanager
def set_up(
    options: argparse.Namespace, rollups: Sequence[str], tenants: Sequence[str]
) -> Iterator[Setup]:
    schema = SCHEMAS[options.schema]
    trees = {THIS: HERE} | ({BASELINE: options.baseline} if options.baseline else {})
    with ExitStack() as stack:
        tables = stack.enter_context(open_tables(options.data, options.rows, schema))
        start = partial(
            checkouts.start,
            directory=str(tables.directory),
            rows=tables.rows,
            tenants=tenants,
            fact=schema.rename("sales"),
            time_column=schema.rename("ts"),
            rollups=[] if options.learn_seconds else list(map(schema.rename, rollups)),
            policy=schema.rename(POLICY),
        )
        clusters = {name: stack.enter_context(start(tree)) for name, tree in trees.items()}
        for cluster in clusters.values():
            cluster.wait_until_ready()
        yield Setup(tables, clusters, stack, options)


class Timings:
    """The latency of each statement and the gateway's CPU time for each block of statements."""

    def __init__(self) -> None:
        self._latencies: dict[Any, list[float]] = defaultdict(list)
        self._cpu: dict[Any, list[float]] = defaultdict(list)

    def run(
        self, key: Any, client: Client, statements: Sequence[str], cluster: Checkout | None = None
    ) -> list[Any]:
        results, before = [], cluster.gateway_cpu_seconds() if cluster else 0
        for sql in statements:
            started = time.perf_counter()
            results.append(client(sql))
            self._latencies[key].append(time.perf_counter() - started)
        if cluster:
            self._cpu[key].append((cluster.gateway_cpu_seconds() - before) / len(statements))
        return results

    def latency_ms(self, key: Any) -> float:
        return 1000 * statistics.median(self._latencies[key])

    def cpu_ms(self, key: Any) -> float:
        return 1000 * statistics.median(self._cpu[key])

    def mean_cpu_ms(self, key: Any) -> float:
        """Return the mean, which unlike the median includes rare work such as collections."""
        return 1000 * statistics.mean(self._cpu[key])


def ratio(name: str, label: str, value: float, base: float, **target: float) -> Measurement:
    """Return a ratio of two values. The target applies only to this checkout."""
    label = f"{name}: {label}: {value:,.2f} / {base:,.2f}"
    return Measurement(label, value / base, **(target if name == THIS else {}))


def against_baseline(
    label: str, ms: Mapping[str, float], at_most: float | None
) -> Iterator[Measurement]:
    if BASELINE in ms:
        yield ratio(THIS, f"{label} / the baseline's", ms[THIS], ms[BASELINE], at_most=at_most)
    else:
        yield Measurement(f"{label} (the target needs --baseline)", ms[THIS])


def condition(spelling: str, start: date, end: date) -> str:
    origin = TODAY - timedelta(DAYS)
    return spelling.format(
        start=start, end=end, last=end - timedelta(1), days=(end - start).days, origin=origin,
        to_start=(start - origin).days, to_end=(end - origin).days,
        start_ago=(TODAY - start).days, end_ago=(TODAY - end).days,
    )  # fmt: skip


def viewers(setup: Setup) -> Iterator[Measurement]:
    """Send the same viewers to each cluster, in steps that begin with a publish."""
    cpu, tiles, wrong = defaultdict(float), 0, 0
    pools = {
        name: setup.enter(closing(Pools({t: one.postgres_uri(t) for t in TENANTS}, POSTGRES)))
        for name, one in setup.clusters.items()
    }
    length = setup.options.seconds

    def spelled(page: Page) -> Page:
        statements = (setup.spell(query.sql(POSTGRES, page.spelling)) for query in page.queries)
        return replace(page, queries=tuple(map(Statement, statements)))

    def send(name: str, pages: Sequence[Page]) -> tuple[list[Request], float]:
        """Return the requests with their responses, and the gateway's CPU seconds."""
        checkouts.wait_until_idle()
        cluster, requests = setup.clusters[name], pools[name].prepare(list(map(spelled, pages)))
        before = cluster.gateway_cpu_seconds()
        pools[name].run(requests, patience=10 * length)
        return requests, cluster.gateway_cpu_seconds() - before

    steps = [setup.options.learn_seconds or length, length / 2, length / 2]
    for step, seconds in enumerate(steps):
        if step:
            setup.tables.append()
            with ThreadPoolExecutor() as publishers:
                list(publishers.map(Checkout.publish, setup.clusters.values()))
        pages = workload.realistic_load(setup.options.rate, seconds, step, time.time())
        tiles += sum(len(page.queries) for page in pages) * bool(step)
        for name in setup.clusters:
            requests, used = send(name, pages)
            cpu[name] += used * bool(step)
            if failed := sum(bool(error_of(request.response)) for request in requests):
                note(f"{name}: {failed} of {len(requests)} tiles failed in step {step}")
            waits = [1000 * (request.received_at - request.due_at) for request in requests]
            *_, median, _, _, _, slow = statistics.quantiles(waits, n=10)
            note(f"{name}: step {step}: median {median:.0f} ms, 90th percentile {slow:.0f} ms")
            wrong += check_sample(requests, setup.tables.plain) if name == THIS and step else 0
    setup.note_rollup_use(1000)
    ms = {name: 1000 * seconds / tiles for name, seconds in cpu.items()}
    yield from against_baseline(f"CPU ms for each of {tiles} tiles", ms, 0.25)
    requests, used = send(THIS, workload.days_earlier(pages, 3))
    floor = ms | {THIS: 1000 * used / len(requests)}
    yield from against_baseline("floor: the same for tiles that are compiled", floor, None)
    yield Measurement("wrong or failed results", wrong, at_most=0)


def cursor_client(cursor: Any) -> Client:
    def run(sql: str) -> list[Any]:
        cursor.execute(sql)
        return list(cursor.fetchall())

    return run


def adbc_cursor(setup: Setup, cluster: Checkout) -> Any:
    login = {"username": TENANT, "password": cluster.tokens[TENANT]}
    connection = dbapi.connect(cluster.urls["flight"], db_kwargs=login, autocommit=True)
    return setup.enter(setup.enter(connection).cursor())


def open_clients(setup: Setup, cluster: Checkout) -> dict[str, Client]:
    """Return a client for each dialect. None of them prepares its statements."""
    token, port = cluster.tokens[TENANT], int(cluster.urls["mysql"].rpartition(":")[2])
    postgres = psycopg.connect(
        cluster.postgres_uri(TENANT), autocommit=True, prepare_threshold=None
    )
    mysql = pymysql.connect(
        host="127.0.0.1", port=port, user=TENANT, password=token, autocommit=True, ssl_disabled=True
    )
    client = setup.enter(flight.connect(cluster.urls["flight"]))
    call = flight.FlightCallOptions(headers=[client.authenticate_basic_token(TENANT, token)])

    def by_flight(sql: str) -> list[Any]:
        ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))
        return [tuple(row.values()) for row in client.do_get(ticket, call).read_all().to_pylist()]

    return {
        "DuckDB": by_flight,
        "PostgreSQL": cursor_client(setup.enter(postgres).cursor()),
        "MySQL": cursor_client(setup.enter(mysql).cursor()),
    }


def spellings(setup: Setup) -> Iterator[Measurement]:
    """Give every statement a period of its own, so that none is a cache hit."""
    periods, timings, warm_up, wrong = new_periods(random.Random(0)), Timings(), Timings(), 0
    template = f"SELECT sold_on, count(*), {REVENUE} FROM sales WHERE {{}} GROUP BY 1 ORDER BY 1"

    def statement(spelling: str, period: tuple[date, date]) -> str:
        return setup.spell(template.format(condition(spelling, *period)))

    clients = {name: open_clients(setup, one) for name, one in setup.clusters.items()}
    for number, is_measured in enumerate(setup.rounds()):
        for name, dialect in itertools.product(clients, SPELLINGS):
            for spelling in random.sample(SPELLINGS[dialect], len(SPELLINGS[dialect])):
                block = list(itertools.islice(periods, 3))
                results = (timings if is_measured else warm_up).run(
                    (name, dialect, spelling),
                    clients[name][dialect],
                    [statement(spelling, period) for period in block],
                    setup.clusters[name],
                )
                if number == 0 and name == THIS:
                    plain = statement(_COMMON_SPELLINGS[0], block[-1])
                    wrong += results[-1] != setup.expected(plain)
    for name, dialect in itertools.product(clients, SPELLINGS):
        keys = [(name, dialect, spelling) for spelling in SPELLINGS[dialect]]
        latencies, cpu = list(map(timings.latency_ms, keys)), list(map(timings.cpu_ms, keys))
        for key, latency, used in zip(keys, latencies, cpu, strict=True):
            if setup.options.verbose:
                note(f"{latency:6.2f} ms, gateway CPU {used:6.2f} ms  {key[2][:70]}")
        yield ratio(name, f"{dialect}, ms", max(latencies), min(latencies), at_most=1.2)
        yield ratio(name, f"{dialect}, gateway CPU ms", max(cpu), min(cpu))
    yield Measurement("wrong results", wrong, at_most=0)


def unseen_statements(rng: random.Random) -> Iterator[str]:
    """Yield statements that differ from all earlier ones in more than their literals."""
    measures = ("count(*)", REVENUE, "sum(quantity)", "count(quantity)", "max(price)")
    keys = (*FILTERS, "sold_on", "CAST(date_trunc('month', sold_on) AS DATE)")
    for number, period in enumerate(new_periods(rng)):
        groups = rng.sample(keys, rng.randint(1, 2))
        outputs = [*groups, *rng.sample(measures, rng.randint(1, 3))]
        conditions = [condition(_COMMON_SPELLINGS[0], *period)]
        conditions += random_filters(rng, rng.randint(0, 2))
        yield (
            f"SELECT {', '.join(f'{one} AS c{number}_{at}' for at, one in enumerate(outputs))} "
            f"FROM sales WHERE {' AND '.join(conditions)} GROUP BY {', '.join(groups)} "
            f"ORDER BY {', '.join(groups)} LIMIT {rng.randint(5, 20)}"
        )


def unseen(setup: Setup) -> Iterator[Measurement]:
    timings, warm_up, wrong = Timings(), Timings(), 0
    statements = unseen_statements(random.Random("unseen"))
    clients = {
        name: partial(fetch, setup.enter(connect(cluster.postgres_uri(RESTRICTED_USER))))
        for name, cluster in setup.clusters.items()
    }
    for is_measured in setup.rounds():
        block = list(itertools.islice(statements, 10))
        for name, cluster in setup.clusters.items():
            responses = (timings if is_measured else warm_up).run(
                name, clients[name], list(map(setup.spell, block)), cluster
            )
            if name == THIS and is_measured:
                earlier = [re.sub(r">= DATE '\d{4}", ">= DATE '2000", sql) for sql in block]
                timings.run("floor", clients[name], list(map(setup.spell, earlier)), cluster)
            filtered = setup.spell(block[0].replace(" WHERE ", f" WHERE {POLICY} AND "))
            wrong += not is_right(filtered, responses[0], setup.expected(filtered))
            wrong += sum(bool(error_of(response)) for response in responses[1:])
    setup.note_rollup_use(100)
    cpu = {name: timings.cpu_ms(name) for name in clients}
    yield from against_baseline("gateway CPU ms", cpu, 0.5)
    means = {name: timings.mean_cpu_ms(name) for name in clients}
    yield from against_baseline("the same as a mean", means, None)
    floor = cpu | {THIS: timings.cpu_ms("floor")}
    yield from against_baseline("floor: the same for a compiled statement", floor, None)
    yield from against_baseline("ms", {name: timings.latency_ms(name) for name in clients}, None)
    yield Measurement("wrong or failed results", wrong, at_most=0)


def serve_bare(listening: socket.socket, target: Path | tuple[str, int]) -> None:
    """Run each message on the DuckDB file `target`, or forward it to the address `target`."""
    client, _ = listening.accept()
    if isinstance(target, Path):
        database = duckdb.connect(target, read_only=True)
        while sql := client.recv(4096):
            client.sendall(b"%d" % len(database.execute(sql.decode()).fetchall()))
    else:
        upstream = socket.create_connection(target)
        while sql := client.recv(4096):
            upstream.sendall(sql)
            client.sendall(upstream.recv(4096))


def bare_relay(setup: Setup, database: Path) -> Client:
    """Return a client of two processes that only forward and run SQL: the floor for any gateway."""
    target: Path | tuple[str, int] = database
    for _ in range(2):
        listening = setup.enter(socket.create_server(("127.0.0.1", 0)))
        spawn = multiprocessing.get_context("spawn")
        spawn.Process(target=serve_bare, args=(listening, target), daemon=True).start()
        target = listening.getsockname()
    connection = setup.enter(socket.create_connection(target))

    def run(sql: str) -> range:
        connection.sendall(sql.encode())
        return range(int(connection.recv(4096)))

    return run


def lookup(setup: Setup) -> Iterator[Measurement]:
    """Look up one of 10,000 rows by a number and a string. DuckDB reads a file, as executors do."""
    timings, warm_up, wrong = Timings(), Timings(), 0
    table, file = setup.spell("customers"), setup.tables.directory.with_name("lookup.duckdb")
    with duckdb.connect(file) as writer:
        writer.execute(f"CREATE TABLE {table} AS FROM '{setup.tables.directory}/{table}/0.parquet'")
    rows = setup.expected(f"SELECT #1, #2 FROM {table} ORDER BY hash(#1)")
    template = setup.spell(
        "SELECT customer_id, store_id, balance FROM customers "
        "WHERE customer_id = {} AND customer = '{}' AND store_id < {}"
    )
    # The third value makes a statement new even after all rows have been looked up.
    statements = (
        template.format(*row, 50 + at // len(rows)) for at, row in enumerate(itertools.cycle(rows))
    )
    plain = cursor_client(setup.enter(duckdb.connect(file, read_only=True)))
    clients = {("DuckDB", "in process"): plain, ("DuckDB", "relayed"): bare_relay(setup, file)}
    for name, cluster in setup.clusters.items():
        found = open_clients(setup, cluster)
        found["Flight"] = found.pop("DuckDB")
        found["ADBC"] = cursor_client(adbc_cursor(setup, cluster))
        clients |= {(name, protocol): client for protocol, client in found.items()}
    for is_measured in setup.rounds():
        for key, client in clients.items():
            block, cluster = list(itertools.islice(statements, 50)), setup.clusters.get(key[0])
            results = (timings if is_measured else warm_up).run(key, client, block, cluster)
            wrong += sum(len(result) != 1 for result in results)
    base = timings.latency_ms(("DuckDB", "in process"))
    for key in list(clients)[1:]:
        cpu = f" (gateway CPU {timings.cpu_ms(key):.2f})" if key[0] in setup.clusters else ""
        measurement = ratio(key[0], f"{key[1]}{cpu}, ms / DuckDB's", timings.latency_ms(key), base)
        yield replace(measurement, at_most=2.5 if key == (THIS, "PostgreSQL") else None)
    yield Measurement("wrong results", wrong, at_most=0)


def prepared(setup: Setup) -> Iterator[Measurement]:
    """Repeat one tile, first with literals only and then with a parameter that has five values."""
    period = condition(_COMMON_SPELLINGS[0], TODAY - timedelta(30), TODAY)
    scripts = {
        "no parameter": ("", [period]),
        "one parameter": ("\\set n random(1, 5)\n", [period, "quantity >= :n"]),
    }
    rates, failed = defaultdict(list), 0
    script = setup.tables.directory.with_name("tile.sql")
    runs = list(itertools.product(scripts, setup.clusters, ("simple", "prepared")))
    for kind, name, mode in runs + runs[::-1]:
        prefix, conditions = scripts[kind]
        script.write_text(f"{prefix}{setup.spell(tile('top countries', conditions))};")
        uri = setup.clusters[name].postgres_uri(TENANT)
        rate, aborted = pgbench(uri, script, max(setup.options.seconds / 8, 2), mode, clients=8)
        rates[kind, name, mode].append(rate)
        failed += aborted if name == THIS else 0
    for kind, name in itertools.product(scripts, setup.clusters):
        best = [max(rates[kind, name, mode]) for mode in ("prepared", "simple")]
        yield ratio(name, f"{kind}, queries/s", *best, at_least=0.6)
    yield Measurement("failed clients", failed, at_most=0)


def adbc(setup: Setup) -> Iterator[Measurement]:
    """Run one tile for new periods, and then repeat it. The driver prepares every statement."""
    periods, timings, warm_up, wrong = new_periods(random.Random("adbc")), Timings(), Timings(), 0
    template = setup.spell(tile("top countries", ["sold_on >= ? AND sold_on < ?"]))
    kinds = (("literals", "UTC"), ("parameters", "UTC"), ("literals", "Europe/Berlin"))

    def with_literals(period: tuple[date, date]) -> str:
        return template.replace("?", "DATE '{}'").format(*period)

    def run(cursor: Any, style: str, period: Any) -> list[Any]:
        cursor.execute(*([with_literals(period)] if style == "literals" else [template, period]))
        return list(cursor.fetchall())

    clients = {}
    for (style, zone), (name, cluster) in itertools.product(kinds, setup.clusters.items()):
        cursor = adbc_cursor(setup, cluster)
        cursor_client(cursor)(f"SET TimeZone = '{zone}'")
        clients[style, zone, name] = partial(run, cursor, style)
    for is_measured in setup.rounds():
        for key, client in clients.items():
            block: list[Any] = list(itertools.islice(periods, 10))
            for age, values in (("new", block), ("repeated", block[-1:] * 10)):
                results = (timings if is_measured else warm_up).run(
                    (age, *key), client, values, setup.clusters[key[-1]]
                )
                wrong += results[-1] != setup.expected(with_literals(block[-1]))
    for age, (style, zone) in itertools.product(("new", "repeated"), kinds):
        cpu = {name: timings.cpu_ms((age, style, zone, name)) for name in setup.clusters}
        yield from against_baseline(f"{age} {style} in {zone}, gateway CPU ms", cpu, None)
    yield Measurement("wrong results", wrong, at_most=0)


PARTS: Final = {one.__name__: one for one in (viewers, spellings, unseen, lookup, prepared, adbc)}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), metavar="PART")
    add("--baseline", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    add("--schema", choices=["sales", "trips"], default="sales", help="names, types and spellings")
    add("--rows", type=int, default=6_000_000)
    add("--data", type=Path, metavar="DIRECTORY", help="keep the generated data here for reuse")
    add("--seconds", type=float, default=16, help="length of each part's measurement")
    add("--learn-seconds", type=float, help="declare no rollups, and warm up for this long")
    add("--rate", type=float, default=1, help="viewers: viewers per second")
    add("--verbose", action="store_true", help="spellings: print the times of each spelling")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"Unknown PART: {', '.join(unknown)}.")
    return options


def main() -> int:
    """Run the parts. All except `viewers` share their clusters, which take long to start."""
    options, missed = parse_options(), 0
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-") as directory:
        options.data = options.data or Path(directory)
        for is_viewers, parts in itertools.groupby(options.parts, "viewers".__eq__):
            layout = (HOURLY_ROLLUPS, TENANTS) if is_viewers else (DAILY_ROLLUPS, [TENANT])
            with set_up(options, *layout) as setup:
                for part in parts:
                    checkouts.wait_until_idle()
                    missed += report(part, PARTS[part](setup))
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
