"""A gateway process with real etcd and real executors: queries, crashes and shutdown."""

from __future__ import annotations

import os
import queue
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
from adbc_driver_flightsql import dbapi
from executor_builders import EPOCH, ROWS, TENANT, in_flight, make_shard, make_spec
from pyarrow import flight
from store_support import etcd_members, fresh_settings

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.records import delete_record, ensure_meta, put_record, read_view
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.ticket import tenant_key
from accel_dask.model.tenant import Quota, Tenant, User, hash_token
from accel_dask.wire.flight_errors import FLIGHT_FAILURES, from_flight
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]

TOKEN = "secret-of-acme"
COLUMNS = (
    Column(name="id", type="BIGINT"),
    Column(name="store", type="INTEGER"),
    Column(name="amount", type="DOUBLE"),
    Column(name="code", type="VARCHAR"),
    Column(name="day", type="DATE"),
)


@pytest.fixture(scope="module")
def etcd() -> Iterator[EmbeddedEtcd]:
    with etcd_members() as running:
        yield running


@pytest.fixture(scope="module", autouse=True)
def without_store() -> Iterator[subprocess.Popen[str]]:
    """Start a gateway without a metastore. It fails after 30 s, while the other tests run."""
    with subprocess.Popen(
        [sys.executable, "-m", "flightsql_gateway", "--port", "0"],
        env={**os.environ, "ACCEL_STORE_ENDPOINTS": "127.0.0.1:1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        yield process
        process.kill()


class Cluster:
    """The etcd records that the master and a host agent would write for one tenant."""

    def __init__(self, store_settings: StoreSettings, directory: Path) -> None:
        self.settings = store_settings
        self.store: StateStore = open_store(store_settings)
        cluster_key = bytes.fromhex(ensure_meta(self.store, "test").ticket_key)
        self.key = tenant_key(cluster_key, TENANT).hex()
        self.shard_dir = directory / "shards"
        self.shard_dir.mkdir()
        self.shard: ShardId = make_shard(self.shard_dir)
        self.exits: queue.Queue[RunningExecutor] = queue.Queue()
        self.host = ExecutorHost(
            directory / "run", on_exit=lambda executor, _: self.exits.put(executor)
        )
        self.host.start()
        self.quota = Quota(executor_memory_bytes=192 * 1024 * 1024)
        put_record(self.store, Tenant(tenant=TENANT, quota=self.quota))
        put_record(self.store, User(name="ann", tenant=TENANT, token_sha256=hash_token(TOKEN)))
        self.epoch = Epoch(
            tenant=TENANT,
            dataset="sales",
            number=EPOCH,
            snapshot_id=None,
            sequence=1,
            state=EpochState.READY,
            replicas=1,
            columns=COLUMNS,
            shards=(ShardSummary(shard_id=self.shard, rows=ROWS, source_bytes=0),),
        )
        put_record(self.store, self.epoch)
        hosts = ((self.shard, ("host-1",)),)
        put_record(
            self.store,
            Placement(tenant=TENANT, dataset="sales", epoch=EPOCH, hosts=hosts),  # type: ignore[arg-type]
        )
        put_record(self.store, Serving(tenant=TENANT, dataset="sales", epoch=EPOCH, since_ns=0))

    def launch(self, generation: int = 1) -> RunningExecutor:
        spec = make_spec(
            self.shard_dir,
            self.shard,
            generation=generation,
            ticket_key=self.key,
            quota=self.quota,
        )
        executor = self.host.launch(spec)
        put_record(
            self.store,
            ExecutorPlan(
                worker=spec.worker,
                tenant=TENANT,
                generation=generation,
                attachments=spec.attachments,
                quota=self.quota,
            ),
        )
        put_record(
            self.store,
            Executor(
                worker=spec.worker,
                tenant=TENANT,
                generation=generation,
                incarnation=executor.incarnation,
                state=ExecutorState.READY,
                address=executor.address,
            ),
        )
        return executor

    def gateways(self) -> tuple[Gateway, ...]:
        return tuple(read_view(self.store).records(Gateway))

    def close(self) -> None:
        self.host.close()
        self.store.close()


@pytest.fixture
def cluster(etcd: EmbeddedEtcd, tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(fresh_settings(*etcd.endpoints), tmp_path)
    yield cluster
    cluster.close()


class GatewayProcess:
    def __init__(self, settings: StoreSettings, *arguments: str, **environ: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "flightsql_gateway", "--port", "0", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={
                **os.environ,
                "ACCEL_STORE_ENDPOINTS": ",".join(settings.endpoints),
                "ACCEL_STORE_PREFIX": settings.prefix,
                **environ,
            },
        )
        self.log: list[str] = []
        assert self.process.stderr is not None
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        assert self.process.stdout is not None
        ready = self.process.stdout.readline().split()
        assert ready[:1] == ["READY"], "".join(self.log)
        self.url = ready[1]

    def _read(self) -> None:
        assert self.process.stderr is not None
        self.log.extend(self.process.stderr)

    def stop(self, number: int = signal.SIGTERM, seconds: float = 20) -> int:
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(seconds)

    def client(self) -> tuple[flight.FlightClient, flight.FlightCallOptions]:
        client = flight.FlightClient(self.url)
        header = client.authenticate_basic_token("ann", TOKEN)
        return client, flight.FlightCallOptions(headers=[header], timeout=30)


@contextmanager
def gateway(cluster: Cluster, *arguments: str, **environ: str) -> Iterator[GatewayProcess]:
    running = GatewayProcess(cluster.settings, *arguments, **environ)
    try:
        yield running
    finally:
        if running.process.poll() is None:
            running.process.kill()
            running.process.wait(10)


def until(condition: Callable[[], bool], seconds: float = 15.0) -> float:
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < seconds, "a condition did not hold in time"
        time.sleep(0.01)
    return time.monotonic() - started


def ticket(sql: str) -> flight.Ticket:
    return flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))


def test_adbc_and_pandas_through_real_processes(cluster: Cluster) -> None:
    cluster.launch()
    with (
        gateway(cluster) as running,
        dbapi.connect(
            running.url, db_kwargs={"username": "ann", "password": TOKEN}, autocommit=True
        ) as connection,
    ):
        frame = pd.read_sql(
            "select code, count(*) n, sum(amount) s from sales group by 1 order by 1", connection
        )
        assert frame["n"].sum() == ROWS
        with connection.cursor() as cursor:
            cursor.execute("select id, store from sales where id = ?", [77])
            assert cursor.fetchall() == [(77, 77)]
            cursor.execute("select * from sales")
            assert cursor.fetch_arrow_table().num_rows == ROWS
            schema = connection.adbc_get_table_schema("sales")
            cursor.execute("select * from sales limit 0")
            assert cursor.fetch_arrow_table().schema.equals(schema)
            for sql in (
                "select nope from sales",
                "select 1 from nope",
                "drop table sales",
                "select 1 +",
            ):
                with pytest.raises(dbapi.Error) as refused:
                    cursor.execute(sql)
                for inside in ("Traceback", ".py", str(cluster.shard_dir), "s_" + cluster.shard):
                    assert inside not in str(refused.value)


def test_killed_executor_fails_no_query(cluster: Cluster) -> None:
    executor = cluster.launch()
    with gateway(cluster) as running:
        client, options = running.client()
        slowest = 0.0
        errors: list[str] = []
        counts: set[int] = set()
        stop = threading.Event()
        answered = threading.Semaphore(0)

        def run_queries() -> None:
            nonlocal slowest
            while not stop.is_set():
                started = time.monotonic()
                try:
                    table = client.do_get(ticket("select count(*) n from sales"), options)
                    counts.add(table.read_all()["n"][0].as_py())
                except Exception as error:  # noqa: BLE001 - all of them are to be seen
                    errors.append(repr(from_flight(error)))
                    return
                slowest = max(slowest, time.monotonic() - started)
                answered.release()

        threads = [threading.Thread(target=run_queries) for _ in range(2)]
        for thread in threads:
            thread.start()
        for _ in range(3):
            for _ in range(20):
                assert answered.acquire(timeout=20), errors
            os.kill(executor.pid, signal.SIGKILL)
            assert cluster.exits.get(timeout=10) is executor
            executor = cluster.launch()
        for _ in range(20):
            assert answered.acquire(timeout=20), errors
        stop.set()
        for thread in threads:
            thread.join(20)
        assert errors == []
        assert counts == {ROWS}
        assert slowest < 5
        print(f"slowest answer over three kills: {slowest * 1000:.0f} ms")
        client.close()


def test_new_generation_takes_over_and_gateway_acknowledges_promptly(cluster: Cluster) -> None:
    old = cluster.launch()
    with gateway(cluster) as running:
        client, options = running.client()
        until(lambda: len(cluster.gateways()) == 1)
        cluster.launch(generation=2)
        revision = put_record(cluster.store, replace(cluster.epoch, state=EpochState.RETIRING))
        started = time.monotonic()
        until(lambda: cluster.gateways()[0].applied_revision >= revision)
        assert time.monotonic() - started < 1.5
        put_record(cluster.store, cluster.epoch)
        delete_record(cluster.store, ("executor", "host-1", TENANT, f"{1:020d}"))
        old.drain(5)
        for _ in range(20):
            table = client.do_get(ticket("select count(*) n from sales"), options).read_all()
            assert table["n"][0].as_py() == ROWS
        client.close()


def test_sigterm_drains_queries_and_deregisters_gateway(cluster: Cluster) -> None:
    cluster.launch()
    with gateway(cluster) as running:
        until(lambda: len(cluster.gateways()) == 1)
        client, options = running.client()
        reader = client.do_get(
            ticket("select a.id, b.id from sales a, sales b where a.id < 900 and b.id < 900"),
            options,
        )
        first = reader.read_chunk().data
        running.process.send_signal(signal.SIGTERM)
        rest = reader.read_all()
        assert first.num_rows + rest.num_rows == 810_000
        assert running.process.wait(20) == 0
        assert cluster.gateways() == ()
        client.close()


def test_sigterm_is_handled_on_any_thread(cluster: Cluster) -> None:
    with gateway(cluster) as running:
        until(lambda: len(cluster.gateways()) == 1)
        # Sort by creation. The early threads are permanent, while gRPC's are short-lived.
        _, *threads = Path(f"/proc/{running.process.pid}/task").iterdir()
        listener = next(t for t in threads if f"SigBlk:\t{0:016}" in (t / "status").read_text())
        # Linux delivers a process signal to the thread whose ID it was sent to.
        os.kill(int(listener.name), signal.SIGTERM)
        assert running.process.wait(20) == 0


def test_drain_after_sigterm_is_bounded(cluster: Cluster) -> None:
    cluster.launch()
    with gateway(cluster, "--drain-seconds", "0.5") as running:
        client, options = running.client()
        reader = client.do_get(
            ticket("select a.id, b.id from sales a, sales b where a.id < 900 and b.id < 900"),
            options,
        )
        reader.read_chunk()
        started = time.monotonic()
        assert running.stop() == 0
        assert time.monotonic() - started < 8
        client.close()


def test_queries_continue_during_and_after_etcd_outage(
    cluster: Cluster, etcd: EmbeddedEtcd
) -> None:
    cluster.launch()
    with gateway(cluster, ACCEL_GATEWAY_LEASE_SECONDS="2") as running:
        client, options = running.client()

        def run_queries(seconds: float) -> None:
            ends = time.monotonic() + seconds
            while time.monotonic() < ends:
                table = client.do_get(ticket("select count(*) n from sales"), options).read_all()
                assert table["n"][0].as_py() == ROWS

        etcd.pause(0)
        try:
            run_queries(5)
            client.authenticate_basic_token("ann", TOKEN)
        finally:
            etcd.resume(0)
        run_queries(3)
        client.close()


def test_metrics_are_served(cluster: Cluster) -> None:
    import socket
    import urllib.request

    cluster.launch()
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    with gateway(cluster, "--metrics-port", str(port)) as running:
        client, options = running.client()
        client.do_get(ticket("select 1"), options).read_all()
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as page:
            text = page.read().decode()
        assert 'accel_gateway_queries_total{outcome="OK",tenant="acme"} 1.0' in text
        client.close()


def test_gateway_imports_neither_duckdb_nor_dask() -> None:
    code = (
        "import sys, flightsql_gateway.app, flightsql_gateway.__main__;"
        "print(sorted({'duckdb', 'dask', 'distributed', 'pandas', 'pyiceberg'} & set(sys.modules)))"
    )
    found = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert found.stdout.strip() == "[]"


def test_cancelled_query_stops_on_executor(cluster: Cluster) -> None:
    executor = cluster.launch()
    slow = (
        "select count(*) from sales a, sales b where (a.amount * b.amount + a.id) % 7 = 3 "
        "and a.id + b.id > 5"
    )
    with gateway(cluster) as running:
        client, options = running.client()
        errors: list[Any] = []

        def run() -> None:
            short = flight.FlightCallOptions(
                headers=[client.authenticate_basic_token("ann", TOKEN)], timeout=0.7
            )
            try:
                client.do_get(ticket(slow), short).read_all()
            except FLIGHT_FAILURES as error:
                errors.append(error)

        thread = threading.Thread(target=run)
        thread.start()
        until(lambda: in_flight(executor) == 1)
        thread.join(20)
        assert len(errors) == 1
        took = until(lambda: in_flight(executor) == 0, 8)
        assert took < 1.0
        assert client.do_get(ticket("select 1"), options).read_all().num_rows == 1
        client.close()


def test_gateway_exits_with_error_without_metastore(without_store: subprocess.Popen[str]) -> None:
    output, errors = without_store.communicate(timeout=60)
    assert without_store.returncode == 1
    assert "READY" not in output
    assert "metastore" in errors
    assert "Traceback" not in errors
