"""The latency of a small query over each protocol, relative to DuckDB in the client's process.

    python benchmarks/lookups.py [--queries 3000] [--before OTHER_TREE]

The query looks up one of 10,000 rows by a number and a string. Both literals are new each time, and
no prepared statement is used except by ADBC, which always prepares. The clients take turns in
blocks of 100 queries, so changes in the machine's speed affect all of them alike. With `--before`,
the same queries also go to the version in OTHER_TREE, which must have its environment in `.venv`.

The baseline reads a DuckDB file, as an executor does. An uncompressed in-memory table, which is
faster, is shown for comparison.

The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import itertools
import json
import multiprocessing
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import duckdb
import psycopg
import pymysql
from adbc_driver_flightsql import dbapi

HERE: Final = Path(__file__).resolve().parent.parent
ROWS: Final = 10_000
BLOCK: Final = 100
POSTGRES_TARGET: Final = 2.5
ADBC_TARGET: Final = 0.6

TABLE: Final = f"""
    SELECT i AS id, 'customer ' || md5(i::VARCHAR)[:8 + i % 9] AS name, (i % 50)::INT AS store,
        (i * 1.25)::DECIMAL(12, 2) AS amount
    FROM range({ROWS}) AS numbers(i)
"""
SERVE: Final = """
import json, sys
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
with LocalAccelCluster(LocalOptions(workers=1, postgres=True, mysql=True)) as cluster:
    token = cluster.create_tenant("acme")
    source = SourceSpec(connector="parquet", options=(("path", sys.argv[1]),))
    dataset = Dataset(tenant="acme", name="sales", source=source)
    cluster.create_dataset(dataset)
    cluster.publish("acme", "sales")
    cluster.wait_routed()
    urls = {"flight": cluster.gateway_urls[0], **cluster.protocol_urls}
    print(json.dumps({"token": token, **urls}), flush=True)
    sys.stdin.read()
"""

Client = Callable[[str], int]
"""Runs a query and returns the number of rows."""


@contextmanager
def cluster_of(tree: Path, source: Path) -> Iterator[dict[str, str]]:
    """Start the version in `tree`, and yield the token and the URL of each protocol."""
    command = [str(tree / ".venv/bin/python"), "-c", SERVE, str(source)]
    with subprocess.Popen(
        command, cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        yield json.loads(process.stdout.readline())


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


def bare_relay(database: Path, stack: ExitStack) -> Client:
    """Return a client of two processes that only forward and run SQL: the floor for any gateway."""
    target: Path | tuple[str, int] = database
    for _ in range(2):
        listening = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        spawn = multiprocessing.get_context("spawn")
        spawn.Process(target=serve_bare, args=(listening, target), daemon=True).start()
        target = listening.getsockname()
    connection = stack.enter_context(socket.create_connection(target))

    def run(sql: str) -> int:
        connection.sendall(sql.encode())
        return int(connection.recv(4096))

    return run


def row_count(cursor: Any) -> Client:
    def run(sql: str) -> int:
        cursor.execute(sql)
        return len(
            cursor.fetch_arrow_table() if isinstance(cursor, dbapi.Cursor) else cursor.fetchall()
        )

    return run


def connect(cluster: dict[str, str], stack: ExitStack) -> dict[str, Client]:
    """Return a client with one open cursor for each protocol."""

    def login(protocol: str) -> dict[str, Any]:
        port = int(cluster[protocol].rpartition(":")[2])
        return {"host": "127.0.0.1", "port": port, "user": "acme", "password": cluster["token"]}

    credentials = {"username": "acme", "password": cluster["token"]}
    connections = {
        "PostgreSQL": psycopg.connect(**login("postgres"), autocommit=True, prepare_threshold=None),
        "MySQL": pymysql.connect(**login("mysql"), autocommit=True, ssl_disabled=True),
        "ADBC": dbapi.connect(cluster["flight"], db_kwargs=credentials, autocommit=True),
    }
    return {
        name: row_count(stack.enter_context(stack.enter_context(connection).cursor()))
        for name, connection in connections.items()
    }


def measure(clients: dict[str, Client], queries: Iterator[str], count: int) -> dict[str, float]:
    """Return the median latency of each client in milliseconds, ignoring the first block."""
    times: dict[str, list[float]] = {name: [] for name in clients}
    for _ in range(1 + count // BLOCK):
        for name, client in clients.items():
            for sql in itertools.islice(queries, BLOCK):
                started = time.perf_counter()
                rows = client(sql)
                times[name].append((time.perf_counter() - started) * 1000)
                assert rows == 1, sql
    return {name: statistics.median(taken[BLOCK:]) for name, taken in times.items()}


def lookups(rows: list[tuple[int, str]]) -> Iterator[str]:
    """Yield a lookup for each row in turn. A query recurs only after it has left every cache."""
    for number, name in itertools.cycle(rows):
        yield f"SELECT id, store, amount FROM sales WHERE id = {number} AND name = '{name}'"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--queries", type=int, default=3000, help="per client")
    parser.add_argument("--before", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    options = parser.parse_args()
    with ExitStack() as stack:
        source = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="accel-benchmark-")))
        local = stack.enter_context(duckdb.connect())
        local.execute(f"CREATE TABLE sales AS {TABLE}")
        with duckdb.connect(source / "sales.duckdb") as writer:
            writer.execute(f"CREATE TABLE sales AS {TABLE}")
        stored = stack.enter_context(duckdb.connect(source / "sales.duckdb", read_only=True))
        local.table("sales").write_parquet(str(source := source / "sales.parquet"))
        rows = local.execute("SELECT id, name FROM sales ORDER BY hash(id)").fetchall()
        clients = {"DuckDB in process": row_count(stored), "DuckDB uncompressed": row_count(local)}
        clients["bare relay"] = bare_relay(source.with_suffix(".duckdb"), stack)
        clients |= connect(stack.enter_context(cluster_of(HERE, source)), stack)
        if options.before:
            before = connect(stack.enter_context(cluster_of(options.before, source)), stack)
            clients |= {f"{name} before": client for name, client in before.items()}
        medians = measure(clients, lookups(rows), options.queries)
    base = medians["DuckDB in process"]
    for name, median in medians.items():
        print(f"{name:22}{median:7.2f} ms{median / base:7.2f} x")
    checks = [("PostgreSQL / DuckDB in process", medians["PostgreSQL"] / base, POSTGRES_TARGET)]
    if options.before:
        checks.append(("ADBC / ADBC before", medians["ADBC"] / medians["ADBC before"], ADBC_TARGET))
    for name, ratio, target in checks:
        print(f"{name}: {ratio:.2f} x, target {target} x{': MISSED' if ratio > target else ''}")
    return int(any(ratio > target for _, ratio, target in checks))


if __name__ == "__main__":
    sys.exit(main())
