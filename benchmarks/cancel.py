"""Measure the time from a cancellation in each client until the executor stops using CPU.

    python benchmarks/cancel.py

Each client is a process that runs a long query and, on SIGINT, cancels it through its own API. The
times include the 30 ms needed to detect that the executor is idle. The Java and npm drivers are
measured if `make tools` has installed them. The exit status is 1 if a cancellation takes more than
200 ms.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psutil
import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import Executor

LIMIT_MS: Final = 200
SQL: Final = "SELECT count(*) FROM numbers a JOIN numbers b ON a.n * b.n = 7"
TOOLS: Final = Path(sys.prefix) / "tools"

# The clients stay connected after canceling, because a disconnect would also stop the query.
PYTHON: Final = """
import os, signal, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
globals().update(os.environ)
{}
threading.Thread(target=run, args=[SQL]).start()
signal.sigwait([signal.SIGINT])
cancel()
time.sleep(60)
"""
DRIVERS: Final = {
    "ADBC": """from adbc_driver_flightsql import dbapi
cursor = dbapi.connect(FLIGHT, db_kwargs=dict(username="bench", password=PGPASSWORD)).cursor()
run, cancel = cursor.execute, cursor.adbc_cancel""",
    "accel://": """from accel_dask.client.drivers import dbapi
cursor = dbapi.connect(FLIGHT, user="bench", token=PGPASSWORD).cursor()
run, cancel = cursor.execute, cursor.cancel""",
    "psycopg": """import psycopg
connection = psycopg.connect()
run, cancel = connection.execute, connection.cancel_safe""",
    "psycopg2": """import psycopg2
connection = psycopg2.connect("")
run, cancel = connection.cursor().execute, connection.cancel""",
    "asyncpg": """import asyncio, asyncpg
loop = asyncio.new_event_loop()
task = loop.create_task(loop.run_until_complete(asyncpg.connect()).fetch(SQL))
run, cancel = lambda _: loop.run_forever(), lambda: loop.call_soon_threadsafe(task.cancel)""",
    "PyMySQL": """import pymysql
login = dict(host=PGHOST, port=int(MYSQL_TCP_PORT), user="bench", password=MYSQL_PWD)
own, other = pymysql.connect(**login), pymysql.connect(**login)
run, cancel = own.query, lambda: other.query(f"KILL QUERY {own.thread_id()}")""",
}
NODE: Final = """
const {Client} = require(process.argv[1]), own = new Client(), other = new Client();
process.on("SIGINT", () => other.query(`SELECT pg_cancel_backend(${own.processID})`));
Promise.all([own.connect(), other.connect()]).then(() => own.query(process.env.SQL)).catch(() => 0);
"""
JAVA: Final = """
class Cancel {
    public static void main(String[] url) throws Exception {
        var statement = java.sql.DriverManager
            .getConnection(url[0], "bench", System.getenv("PGPASSWORD")).createStatement();
        sun.misc.Signal.handle(new sun.misc.Signal("INT"), signal -> {
            try { statement.cancel(); } catch (Exception error) { error.printStackTrace(); }
        });
        try { statement.execute(System.getenv("SQL")); } finally { Thread.sleep(60000); }
    }
}
"""


def tools(urls: dict[str, str], directory: Path) -> Iterator[tuple[str, list[str | Path]]]:
    for name, code in DRIVERS.items():
        yield name, [sys.executable, "-c", PYTHON.format(code)]
    yield "psql", ["psql", "-X", "-c", SQL]
    yield "mariadb", ["mariadb", "--no-defaults", "-h127.0.0.1", "-ubench", "-e", SQL]
    for module in TOOLS.glob("postgres/node_modules/pg"):
        yield "node-postgres", ["node", "-e", NODE, module]
    (source := directory / "Cancel.java").write_text(JAVA)
    for protocol, name in (("postgres", "postgresql.jar"), ("mysql", "mariadb-java-client.jar")):
        for jar in TOOLS.glob(f"{protocol}/java/usr/share/java/{name}"):
            yield name, ["java", "-cp", jar, source, f"jdbc:{urls[protocol]}/bench"]


def is_busy(executor: psutil.Process) -> bool:
    before = sum(executor.cpu_times()[:2])
    time.sleep(0.03)
    return sum(executor.cpu_times()[:2]) - before > 0.015


def cancel_latency_ms(argv: list[str | Path], executor: psutil.Process) -> float:
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as tool:
        try:
            deadline = time.monotonic() + 30
            while not all(is_busy(executor) for _ in range(15)):
                assert time.monotonic() < deadline, f"{argv} did not start a query."
            started = time.perf_counter()
            tool.send_signal(signal.SIGINT)
            while is_busy(executor):
                pass
            return (time.perf_counter() - started) * 1000
        finally:
            tool.kill()


def main() -> int:
    disable_reuse()
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    # Child processes would inherit an ignored SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalAccelCluster(LocalOptions(workers=1, postgres=True, mysql=True)) as cluster,
    ):
        token, urls = cluster.create_tenant("bench"), cluster.protocol_urls
        pq.write_table(pa.table({"n": range(500_000)}), file := f"{directory}/numbers.parquet")
        source = SourceSpec(connector="parquet", options=(("path", file),))
        cluster.create_dataset(Dataset(tenant=TenantId("bench"), name="numbers", source=source))
        cluster.publish("bench", "numbers")
        os.environ.update(
            SQL=SQL, FLIGHT=cluster.gateway_urls[0], PGHOST="127.0.0.1", PGUSER="bench",
            PGPASSWORD=token, PGPORT=urls["postgres"].rpartition(":")[2],
            MYSQL_PWD=token, MYSQL_TCP_PORT=urls["mysql"].rpartition(":")[2],
        )  # fmt: skip
        executor = psutil.Process(next(iter(cluster.view.records(Executor))).pid)
        worst = {}
        for name, argv in tools(urls, Path(directory)):
            worst[name] = max(cancel_latency_ms(argv, executor) for _ in range(3))
            print(f"{name:26}{worst[name]:6.0f} ms (worst of 3)", flush=True)
    return 0 if max(worst.values()) <= LIMIT_MS else 1


if __name__ == "__main__":
    sys.exit(main())
