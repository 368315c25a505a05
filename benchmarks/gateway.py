"""Measure the latency of a one-row query: on an executor, through a gateway and through ADBC.

    python benchmarks/gateway.py [--queries 2000]

The benchmark starts etcd, one executor and one gateway process. It prints p50 and p99 in
milliseconds and the gateway's overhead. Absolute times depend on the machine, so compare only the
lines of one run.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import duckdb
from adbc_driver_flightsql import dbapi
from executor_builders import EPOCH, SALES, TENANT, make_shard, make_spec, make_ticket, signed
from pyarrow import flight

from accel_dask.config import StoreSettings
from accel_dask.demo.without_reuse import WITHOUT_REUSE
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.records import ensure_meta, put_record
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.ticket import shard_relation, tenant_key
from accel_dask.model.tenant import Tenant, User, hash_token
from accel_dask.wire.ticket_calls import Connections
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from flightsql_gateway.protocols.flight_sql import messages

SQL = "SELECT id, store, amount FROM sales WHERE id = 77"
TOKEN = "benchmark"


@contextmanager
def processes(directory: Path) -> Iterator[tuple[RunningExecutor, ShardId, bytes, str]]:
    """Start the processes and yield the executor, its shard, the ticket key and the gateway URL."""
    shard_dir = directory / "shards"
    shard_dir.mkdir()
    shard, rows = make_shard(shard_dir), duckdb.sql(SALES)
    columns = tuple(Column(name=name, type=str(kind)) for name, kind, *_ in rows.description)
    with EmbeddedEtcd(directory / "etcd", 1, allow_faulty=True) as etcd:
        settings = StoreSettings(endpoints=etcd.endpoints, prefix="/accel/benchmark/v1")
        with open_store(settings) as store:
            cluster_key = bytes.fromhex(ensure_meta(store, "benchmark").ticket_key)
            key = tenant_key(cluster_key, TENANT).hex()
            host = ExecutorHost(directory / "run")
            host.start()
            try:
                spec = make_spec(shard_dir, shard, ticket_key=key)
                executor = host.launch(spec)
                for record in (
                    Tenant(tenant=TENANT),
                    User(
                        name="ann", tenant=TENANT, token_sha256=hash_token(TOKEN), roles=("admin",)
                    ),
                    Epoch(
                        tenant=TENANT,
                        dataset="sales",
                        number=EPOCH,
                        snapshot_id=None,
                        sequence=1,
                        state=EpochState.READY,
                        replicas=1,
                        columns=columns,
                        shards=(ShardSummary(shard_id=shard, rows=None, source_bytes=0),),
                    ),
                    Serving(tenant=TENANT, dataset="sales", epoch=EPOCH, since_ns=0),
                    ExecutorPlan(
                        worker=spec.worker,
                        tenant=TENANT,
                        generation=1,
                        attachments=spec.attachments,
                        quota=spec.quota,
                    ),
                    Executor(
                        worker=spec.worker,
                        tenant=TENANT,
                        generation=1,
                        incarnation=executor.incarnation,
                        state=ExecutorState.READY,
                        address=executor.address,
                    ),
                ):
                    put_record(store, record)
                with gateway(settings) as url:
                    yield executor, shard, bytes.fromhex(key), url
            finally:
                host.close()


@contextmanager
def gateway(settings: StoreSettings) -> Iterator[str]:
    process = subprocess.Popen(
        [sys.executable, "-m", "flightsql_gateway", "--port", "0", "--log-level", "WARNING"],
        stdout=subprocess.PIPE,
        text=True,
        env={
            **os.environ,
            **WITHOUT_REUSE,
            "ACCEL_GATEWAY_HTTP": "false",
            "ACCEL_STORE_ENDPOINTS": ",".join(settings.endpoints),
            "ACCEL_STORE_PREFIX": settings.prefix,
        },
    )
    assert process.stdout is not None
    try:
        yield process.stdout.readline().split()[1]
    finally:
        process.terminate()
        process.wait(20)


def measure(name: str, run_query: Callable[[], int], count: int) -> float:
    """Run `count` queries sequentially, print their latency and return the p50 in milliseconds."""
    for _ in range(max(count // 20, 5)):
        assert run_query() == 1
    times = []
    for _ in range(count):
        started = time.perf_counter()
        rows = run_query()
        times.append((time.perf_counter() - started) * 1000)
        assert rows == 1
    times.sort()
    p50, p99 = times[len(times) // 2], times[int(len(times) * 0.99)]
    print(f"{name:46} p50 {p50:7.2f} ms   p99 {p99:7.2f} ms   ({count} queries)", flush=True)
    return p50


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--queries", type=int, default=2000)
    count = parser.parse_args().queries
    with (
        tempfile.TemporaryDirectory(prefix="accel-benchmark-", dir="/dev/shm") as directory,
        processes(Path(directory)) as (executor, shard, key, url),
    ):
        print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
        sql = SQL.replace("sales", f"{shard_relation(shard)} AS sales")
        with closing(Connections()) as executors:

            def directly() -> int:
                ticket = signed(make_ticket(sql, shard), key)
                return int(executors.read_all(executor.address, ticket, 60).num_rows)

            direct = measure("executor, 1 call", directly, count)
        with flight.connect(url) as client:
            options = flight.FlightCallOptions(
                headers=[client.authenticate_basic_token("ann", TOKEN)]
            )
            command = messages.wrap(messages.new("CommandStatementQuery", query=SQL))
            through = measure(
                "gateway, Flight, 1 call",
                lambda: client.do_get(flight.Ticket(command), options).read_all().num_rows,
                count,
            )
            descriptor = flight.FlightDescriptor.for_command(command)

            def info_and_get() -> int:
                info = client.get_flight_info(descriptor, options)
                return int(client.do_get(info.endpoints[0].ticket, options).read_all().num_rows)

            measure("gateway, Flight SQL, 2 calls", info_and_get, count)
        with dbapi.connect(
            url, db_kwargs={"username": "ann", "password": TOKEN}, autocommit=True
        ) as connection:
            with connection.cursor() as reused:

                def same_cursor() -> int:
                    reused.execute(SQL)
                    return int(reused.fetch_arrow_table().num_rows)

                measure("gateway, ADBC, same cursor", same_cursor, count // 2)

            def new_cursor() -> int:
                with connection.cursor() as cursor:
                    cursor.execute(SQL)
                    return int(cursor.fetch_arrow_table().num_rows)

            measure("gateway, ADBC, new cursor (4 calls)", new_cursor, count // 2)
        print(f"gateway overhead per call: {through - direct:.2f} ms at p50")


if __name__ == "__main__":
    main()
