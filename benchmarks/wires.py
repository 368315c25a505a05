"""Compare the cost of each wire protocol with other servers that implement it.

    python benchmarks/wires.py [PART ...] [--before OTHER_TREE]

    small    overhead of a small query through ADBC's DBAPI, compared with a no-op server and,
             with --before, with another checkout that has its own `.venv`
    roapi    twelve TPC-H dashboard queries compared with RoAPI's Flight SQL, at 1, 8 and 32 clients
    rows     100,000 rows of 7 columns compared with PostgreSQL and MariaDB, with the same clients
    copy     1,000,000 rows of 7 columns by COPY compared with PostgreSQL, through psql and ADBC
    idle     memory of 1,000 idle sessions
    slow     latency of other clients while 100 MB is read at 1 MB/s over each protocol
    huge     latency of other clients while the same 100 MB is read at full speed

The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import re
import resource
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

HERE: Final = Path(__file__).resolve().parent.parent
sys.path += [str(HERE / "tests" / "support"), str(HERE / "scripts")]

# ruff: noqa: E402
import duckdb
import psutil
import psycopg
import pyarrow as pa
import pymysql
from adbc_driver_flightsql import dbapi
from adbc_driver_postgresql import dbapi as postgres_dbapi
from compare_gateways import served_by
from executor_builders import make_shard
from free_ports import free_port
from gateway import SQL, TOKEN
from mariadb_server import MariaDbServer
from postgres_server import PostgresServer
from pyarrow import flight
from query import DASHBOARD, TENANT, Literals, many_clients, percentile, tables_in_duckdb
from query_results import publish_all
from tpch_data import large_tpch_quota, tpch_datasets
from waiting import wait_until

from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.tenant import MIB
from flightsql_gateway.protocols.flight_sql import messages

PROTOCOLS: Final = ("flight", "postgres", "mysql")
ROW_COLUMNS: Final = {
    "l_orderkey": "BIGINT", "l_linenumber": "INT", "l_quantity": "DECIMAL(15,2)",
    "l_extendedprice": "DECIMAL(15,2)", "l_shipdate": "DATE", "l_shipmode": "TEXT",
    "l_comment": "TEXT",
}  # fmt: skip
LOOKUP: Final = "SELECT s_name FROM supplier WHERE s_suppkey = 7"

Measurements = Iterator[tuple[str, float, float | None]]
"""Tuples of label, value and upper limit."""


@dataclass(frozen=True)
class Site:
    """A cluster with all protocols and TPC-H at scale 1, and a DuckDB with the same tables."""

    cluster: LocalAccelCluster
    token: str
    plain: duckdb.DuckDBPyConnection
    directory: Path

    def connect(self, protocol: str) -> Any:
        return self.connector(protocol)()

    def connector(self, protocol: str) -> Callable[[], Any]:
        if protocol == "flight":
            return partial(adbc, self.cluster.gateway_urls[0], username=TENANT, password=self.token)
        port = int(self.cluster.protocol_urls[protocol].rpartition(":")[2])
        login = {"host": "127.0.0.1", "port": port, "user": TENANT, "password": self.token}
        if protocol == "postgres":
            return partial(psycopg.connect, **login, dbname="accel", autocommit=True)
        return partial(
            pymysql.connect, **login, database=TENANT, autocommit=True, ssl_disabled=True
        )


def adbc(url: str, **login: str) -> Any:
    return dbapi.connect(url, db_kwargs=login, autocommit=True)


def fetch_all(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetch_arrow_table() if isinstance(cursor, dbapi.Cursor) else cursor.fetchall()


def milliseconds(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def interleaved_medians(
    targets: Mapping[str, Callable[[str], object]], statements: list[str]
) -> dict[str, float]:
    """Run the statements on all targets, interleaved, and return each target's median ms."""
    times: dict[str, list[float]] = {name: [] for name in targets}
    for sql, order in zip(statements, itertools.cycle(itertools.permutations(targets))):
        for name in order:
            times[name].append(milliseconds(partial(targets[name], sql)))
    return {name: statistics.median(taken) for name, taken in times.items()}


class NoopServer(flight.FlightServerBase):
    """A server that returns one constant row, to measure the cost of the driver and gRPC alone."""

    row = pa.table({"id": [77]})
    prepared = messages.wrap(
        messages.new("ActionCreatePreparedStatementResult", prepared_statement_handle=b"1")
    )

    def do_action(self, _: Any, action: Any) -> list[bytes]:
        return [self.prepared] if action.type == "CreatePreparedStatement" else []

    def get_flight_info(self, _: Any, descriptor: Any) -> Any:
        if b"GetSqlInfo" in descriptor.command:
            raise NotImplementedError
        return flight.FlightInfo(None, descriptor, [flight.FlightEndpoint(b"1", [])], -1, -1)

    def do_get(self, *_: Any) -> Any:
        return flight.RecordBatchStream(self.row)


def run_noop_server(port: int) -> None:
    NoopServer(f"grpc://127.0.0.1:{port}").serve()


def wait_for_url(pid: int, port: int) -> str:
    process = psutil.Process(pid)
    wait_until(lambda: any(c.laddr.port == port for c in process.net_connections()), 120)
    return f"grpc://127.0.0.1:{port}"


def small(directory: Path, before: Path | None) -> Measurements:
    with ExitStack() as stack:
        database = stack.enter_context(
            duckdb.connect(directory / f"{make_shard(directory)}.duckdb")
        )
        server = multiprocessing.get_context("spawn").Process(
            target=run_noop_server, args=(port := free_port(),)
        )
        server.start()
        stack.callback(server.kill)
        targets = {
            "duckdb": lambda sql: database.sql(sql.replace("sales", "data")).to_arrow_table(),
            "idle": partial(fetch_all, stack.enter_context(adbc(wait_for_url(server.pid, port)))),
        }
        for name, tree in {"this": HERE, **({"before": before} if before else {})}.items():
            connection = adbc(stack.enter_context(served_by(tree)), username="ann", password=TOKEN)
            targets[name] = partial(fetch_all, stack.enter_context(connection))
        for kind, values in (("same SQL text", [77] * 960), ("new literals", range(1000, 1960))):
            taken = interleaved_medians(
                targets, [SQL.replace("77", str(value)) for value in values]
            )
            added = taken["this"] - taken["duckdb"]
            yield f"{kind}: ms added to DuckDB's {taken['duckdb']:.2f}", added, None
            yield f"{kind}: ms of a no-op server", taken["idle"], None
            if before:
                earlier = taken["before"] - taken["duckdb"]
                yield f"{kind}: overhead / {earlier:.2f} ms of --before", added / earlier, 0.6


@contextmanager
def query_runner(connect: Callable[[], Any]) -> Iterator[Callable[[str], pa.Table]]:
    with connect() as connection:
        yield partial(fetch_all, connection)


class PlainSql(Literals):
    """Queries rewritten without date arithmetic and FILTER, which RoAPI does not support."""

    def sql(self, name: str) -> str:
        return re.sub(
            r"DATE '([\d-]+)' \+ (\d+)",
            lambda m: f"DATE '{date.fromisoformat(m[1]) + timedelta(int(m[2]))}'",
            re.sub(
                r"\(\*\) FILTER \(WHERE (.*?)\)", r"(CASE WHEN \1 THEN 1 END)", super().sql(name)
            ),
        )


def roapi(site: Site) -> Measurements:
    """Compare dashboard latency with RoAPI, which has the same sorted rows in memory."""
    port = free_port()
    argv = [shutil.which("roapi") or Path(sys.executable).with_name("roapi")]
    argv += [f"--addr-flight-sql=127.0.0.1:{port}", "-a127.0.0.1:0", "-p127.0.0.1:0"]
    for table in ("lineitem", "orders", "customer", "supplier", "nation"):
        site.plain.table(table).write_parquet(file := f"{site.directory}/{table}.parquet")
        argv.append(f"--table={table}={file}")
    literals = PlainSql(site.plain, fresh=True)
    with ExitStack() as stack:
        server = stack.enter_context(subprocess.Popen(argv, stderr=subprocess.DEVNULL))
        stack.callback(server.kill)
        connects = partial(site.connect, "flight"), partial(adbc, wait_for_url(server.pid, port))
        for query, clients in itertools.product(DASHBOARD, (1, 8, 32)):
            medians = []
            for connect in connects:
                with query_runner(connect) as run_query:
                    sql = literals.sql(query)
                    assert run_query(sql).num_rows == len(site.plain.sql(sql)), sql
                _, times = many_clients(
                    partial(query_runner, connect), [query], [literals] * clients, 2
                )
                medians.append(statistics.median(times))
            ours, theirs = medians
            yield f"{query}, {clients} clients: {ours:.1f} vs {theirs:.1f} ms", ours / theirs, 1


def rows(site: Site) -> Measurements:
    sql = f"SELECT {', '.join(ROW_COLUMNS)} FROM lineitem LIMIT 100000"
    table = site.plain.sql(sql).to_arrow_table()
    with closing(PostgresServer()) as postgres, closing(MariaDbServer()) as mariadb:
        postgres.load("lineitem", table)
        mariadb.load("lineitem", list(ROW_COLUMNS.items()), site.plain.sql(sql).fetchall())
        for protocol, real, limit in (
            ("postgres", psycopg.connect(postgres.uri, user="accel", autocommit=True), 1.5),
            ("mysql", mariadb.connect(), 2),
        ):
            with real, site.connect(protocol) as own:
                assert len(fetch_all(own, sql)) == len(fetch_all(real, sql)) == table.num_rows
                targets = {"own": partial(fetch_all, own), "real": partial(fetch_all, real)}
                ours, theirs = interleaved_medians(targets, [sql] * 12).values()
            yield (
                f"{protocol}: {ours:.0f} ms vs {theirs:.0f} ms on the native server",
                ours / theirs,
                limit,
            )


def copy_with_psql(kind: str, url: str, sql: str) -> None:
    command = f"COPY ({sql}) TO STDOUT (FORMAT {kind})"
    subprocess.run(["psql", "-Xq", url, "-c", command], stdout=subprocess.DEVNULL, check=True)


def copy_with_adbc(url: str, sql: str) -> None:
    with postgres_dbapi.connect(url, autocommit=True) as connection:
        assert fetch_all(connection, sql).num_rows == 1_000_000


def copy(site: Site) -> Measurements:
    sql = f"SELECT {', '.join(ROW_COLUMNS)} FROM lineitem LIMIT 1000000"
    port = site.cluster.protocol_urls["postgres"].rpartition(":")[2]
    with closing(PostgresServer()) as postgres:
        postgres.load("lineitem", site.plain.sql(sql).to_arrow_table())
        postgres.execute("VACUUM ANALYZE lineitem")
        urls = {
            "own": f"postgresql://{TENANT}:{site.token}@127.0.0.1:{port}/accel",
            "real": f"{postgres.uri}?user=accel",
        }
        readers: list[tuple[str, Callable[[str, str], None], float | None]] = [
            ("binary, ADBC", copy_with_adbc, 1.5),
            ("binary, psql", partial(copy_with_psql, "binary"), 1.5),
            ("text, psql", partial(copy_with_psql, "text"), None),
            ("CSV, psql", partial(copy_with_psql, "csv"), None),
        ]
        for label, read, limit in readers:
            targets = {name: partial(read, url) for name, url in urls.items()}
            ours, theirs = interleaved_medians(targets, [sql] * 5).values()
            yield f"{label}: {ours:.0f} ms vs {theirs:.0f} ms on PostgreSQL", ours / theirs, limit


def idle(site: Site) -> Measurements:
    for protocol in PROTOCOLS:
        gateway = psutil.Process(site.cluster.pids()["gateway-0"])
        with ExitStack() as stack:
            fetch_all(stack.enter_context(site.connect(protocol)), LOOKUP)
            before = gateway.memory_info().rss
            for _ in range(1000):
                fetch_all(stack.enter_context(site.connect(protocol)), LOOKUP)
            yield f"{protocol}: MiB", (gateway.memory_info().rss - before) / MIB, 100


WIDE: Final = (
    "SELECT o_orderkey, o_comment, o_comment AS b, o_comment AS c FROM orders "
    "WHERE o_orderkey < 2800000"
)


def read_slowly(site: Site, protocol: str) -> tuple[int, int]:
    """Read a large result at 1 MB/s and return the sum of its keys and the size of its strings."""
    keys = size = 0
    with site.connect(protocol) as own:
        cursor = own.cursor(pymysql.cursors.SSCursor) if protocol == "mysql" else own.cursor()
        if protocol == "postgres":
            stream = cursor.stream(WIDE)
        else:
            cursor.execute(WIDE)
            stream = iter(cursor.fetchone, None)
        started = time.perf_counter()
        while some := list(itertools.islice(stream, 100)):
            keys += sum(row[0] for row in some)
            size += sum(len(text) for row in some for text in row[1:])
            time.sleep(max(size / 1e6 - (time.perf_counter() - started), 0))
        cursor.close()
    return keys, size


def slow(site: Site) -> Measurements:
    [expected] = site.plain.sql(f"SELECT sum(o_orderkey), 3 * sum(len(b)) FROM ({WIDE})").fetchall()
    times: dict[str, list[float]] = {protocol: [] for protocol in PROTOCOLS}
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        others = {protocol: stack.enter_context(site.connect(protocol)) for protocol in PROTOCOLS}
        readers = {protocol: pool.submit(read_slowly, site, protocol) for protocol in PROTOCOLS}
        while not all(reader.done() for reader in readers.values()):
            for protocol, other in others.items():
                times[protocol].append(milliseconds(partial(fetch_all, other, LOOKUP)))
            time.sleep(0.1)
    for protocol, reader in readers.items():
        assert reader.result() == expected
        yield f"{protocol}: MB received (complete)", reader.result()[1] / 1e6, None
        yield f"{protocol}: p99 ms of concurrent lookups", percentile(times[protocol], 0.99), None


def read_fast(connect: Callable[[], Any]) -> None:
    with connect() as connection:
        for _ in range(5):
            fetch_all(connection, WIDE)


def huge(site: Site) -> Measurements:
    """Time lookups during a fast read, which runs in another process to avoid sharing the GIL."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(int).result()
        for protocol in PROTOCOLS:
            with site.connect(protocol) as other:
                reader, times = pool.submit(read_fast, site.connector(protocol)), []
                while not reader.done():
                    times.append(milliseconds(partial(fetch_all, other, LOOKUP)))
                    time.sleep(0.01)
            reader.result()
            yield f"{protocol}: p99 ms of concurrent lookups", percentile(times, 0.99), None


PARTS: Final = {part.__name__: part for part in (idle, rows, copy, roapi, slow, huge)}


def measure(
    parts: list[str], before: Path | None, directory: Path
) -> Iterator[tuple[str, Measurements]]:
    if "small" in parts:
        yield "small", small(directory, before)
    if parts == ["small"]:
        return
    quota = replace(
        large_tpch_quota(1), logins_per_second=1000, concurrency=8, queue_wait_ms=30_000
    )
    print("Generating and loading TPC-H at scale 1. This can take minutes.", file=sys.stderr)
    with (
        LocalAccelCluster(LocalOptions(workers=1, postgres=True, mysql=True)) as cluster,
        tables_in_duckdb(1, directory, quota.threads) as plain,
    ):
        site = Site(cluster, cluster.create_tenant(TENANT, quota), plain, directory)
        publish_all(cluster, tpch_datasets(TENANT, 1))
        yield from ((name, part(site)) for name, part in PARTS.items() if name in parts)


def main() -> int:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=["small", *PARTS], metavar="PART")
    parser.add_argument("--before", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    args = parser.parse_args()
    if unknown := set(args.parts) - {"small", *PARTS}:
        parser.error(f"Unknown PART: {', '.join(unknown)}.")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # Stop the servers and remove the files in /dev/shm even if `timeout` ends the benchmark.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    missed = 0
    with tempfile.TemporaryDirectory(prefix="accel-benchmark-", dir="/dev/shm") as directory:
        for part, measurements in measure(args.parts, args.before, Path(directory)):
            for label, value, limit in measurements:
                missed += (is_missed := limit is not None and value > limit)
                verdict = f"limit {limit}{': MISSED' if is_missed else ''}" if limit else ""
                print(f"{part:7}{label:64}{value:8.2f}  {verdict}", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
