"""The steps of `accel-dask demo`, which runs a real cluster on real data.

To check each result, the demo runs the same query in DuckDB, directly on the same snapshot. If a
check fails, the demo exits with code 1.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, SpinnerColumn, TextColumn
from rich.table import Table
from rich.text import Text

from accel_dask import admin
from accel_dask.client.transport import FlightTransport
from accel_dask.config import load_settings
from accel_dask.demo.app.backend import NOT_BUILT, is_built
from accel_dask.demo.app.hosting import POLICY, AppServer, post, register
from accel_dask.demo.app.statements import SAMPLE_PARAMETERS, STATEMENTS
from accel_dask.demo.drill.arrivals import percentile
from accel_dask.demo.lakehouse import (
    DIMENSIONS,
    NAMESPACE,
    Lakehouse,
    refresh_flights,
    write_lakehouse,
)
from accel_dask.demo.reuse import WAIT_SECONDS, TileResult, show_reuse
from accel_dask.demo.servers.processes import NotInstalled
from accel_dask.demo.servers.sail import SailServer
from accel_dask.demo.servers.seaweed import SeaweedServer
from accel_dask.errors import AccelError, EngineUnavailable
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import MIB, Quota

FLIGHTS = ("flights",)
AIRLINE, WEATHER = "skyways", "stormwatch"

DASHBOARD: tuple[tuple[str, str], ...] = (
    ("flights on one day", "SELECT count(*) AS flights FROM flights WHERE day = DATE '2013-06-12'"),
    (
        "delay by carrier in June",
        (
            "SELECT a.name, count(*) AS flights, round(avg(f.dep_delay), 2) AS avg_delay "
            "FROM flights f JOIN airlines a ON f.carrier = a.carrier "
            "WHERE f.day BETWEEN DATE '2013-06-01' AND DATE '2013-06-30' "
            "GROUP BY a.name ORDER BY flights DESC, a.name"
        ),
    ),
    (
        "top destinations",
        (
            "SELECT p.name, count(*) AS flights, sum(f.distance) AS miles "
            "FROM flights f JOIN airports p ON f.dest = p.faa "
            "GROUP BY p.name ORDER BY flights DESC, p.name LIMIT 5"
        ),
    ),
    (
        "cancellations by month",
        (
            "SELECT month(day) AS month, count(*) AS cancelled FROM flights "
            "WHERE dep_time IS NULL GROUP BY month ORDER BY month"
        ),
    ),
    (
        "oldest planes",
        (
            "SELECT pl.manufacturer, min(pl.year) AS oldest, count(*) AS flights "
            "FROM flights f JOIN planes pl USING (tailnum) WHERE pl.year IS NOT NULL "
            "GROUP BY pl.manufacturer ORDER BY oldest, pl.manufacturer LIMIT 5"
        ),
    ),
)

MEMORY_MIB = {AIRLINE: 768, WEATHER: 512}
"""The memory quota that each tenant has on each host."""

CHECKSUM = (
    "SELECT count(*) AS n, sum(coalesce(dep_delay, 0)) AS delay, sum(flight) AS s FROM flights"
)

WHOLE_YEAR = (
    "SELECT carrier, month(day) AS month, count(*) AS flights, sum(distance) AS miles "
    "FROM flights GROUP BY carrier, month(day) ORDER BY carrier, month"
)


class StepFailed(AccelError):
    """A check in the demo failed."""


@dataclass(slots=True)
class _Watcher:
    """The query results that one demo client received during a publish."""

    results: Counter[tuple[Any, ...]] = field(default_factory=Counter)
    errors: list[str] = field(default_factory=list)
    latencies_ms: list[float] = field(default_factory=list)


class Demo:
    """Runs the demo's steps in order and prints their results."""

    def __init__(
        self,
        cluster: LocalAccelCluster,
        console: Console,
        store: SeaweedServer | None = None,
        application: AppServer | None = None,
    ) -> None:
        """Prepare the demo.

        Tables are written to `store` if given, and otherwise to local disk. The example application
        is served only if `application` is given.
        """
        self._application = application
        self._cluster = cluster
        self._store = store
        self._console = console
        self._tokens: dict[str, str] = {}
        self._started = time.monotonic()
        self._step_number = 0

    def run(self) -> None:
        """Run all steps.

        Raises:
            AccelError: If a check or a component fails.
        """
        with ThreadPoolExecutor(1) as pool:
            directory = self._cluster.directory / "lakehouse"
            writing = pool.submit(write_lakehouse, directory, self._store)
            suffix = ", and an object store with an Iceberg catalog" if self._store else ""
            self._step(f"Start the cluster: etcd, Dask scheduler, worker host, gateway{suffix}")
            self._cluster.start(lambda text: self._print(text, "dim"))
            self._step("Write 336,776 real flights to Iceberg tables")
            if self._store is not None and not writing.done():
                self._print(
                    "Waiting for the object store, which can take 15 seconds to start", "dim"
                )
            lakehouse = writing.result()
        self._print(f"Catalog {lakehouse.catalog_uri}, files in {lakehouse.warehouse}")
        self._create_tenants(lakehouse)
        self._publish_all()
        self._query(lakehouse)
        self._refresh_under_load(lakehouse)
        self._isolation()
        self._fall_back(lakehouse)
        self._reuse(lakehouse)
        if self._application is not None:
            self._serve_application(self._application, lakehouse)
        self._summary()

    @property
    def tokens(self) -> dict[str, str]:
        return dict(self._tokens)

    # Steps

    def _create_tenants(self, lakehouse: Lakehouse) -> None:
        self._step("Create two tenants, each with its own quota, executor process and token")
        self._tokens = declare(self._cluster, lakehouse)
        for tenant, memory in MEMORY_MIB.items():
            self._print(f"{tenant}: {memory} MiB per host, half of it reserved for running queries")

    def _publish_all(self) -> None:
        self._step("Publish the datasets, which loads them into memory")
        store = self._cluster.store
        requests = [
            admin.publish(store, dataset.dataset_id, by="demo") for dataset in self._datasets()
        ]
        started = time.monotonic()
        self._show_loading(requests)
        seconds = time.monotonic() - started
        for requested in requests:
            result = admin.wait_published(self._cluster.mirror, requested)
            rows = sum(shard.rows or 0 for shard in result.epoch.shards)
            self._print(
                f"{result.epoch} READY: {counted(len(result.epoch.shards), 'shard')}, {rows:,} rows"
            )
        self._cluster.wait_routed()
        self._print(f"All datasets are READY after {seconds:.1f} s", "green")

    def _query(self, lakehouse: Lakehouse) -> None:
        self._step("Run dashboard queries over ADBC and compare each result with DuckDB")
        table = Table("query", "rows", "first row", "client ms", "server ms", "epoch", "route")
        first_result = 0.0
        with self._adbc(AIRLINE) as connection, _oracle(lakehouse) as oracle:
            for title, sql in DASHBOARD:
                rows, client_ms = _fetch(connection, sql)
                first_result = first_result or time.monotonic()
                _expect(
                    rows == oracle(sql), f"The result of the query '{title}' differs from DuckDB's."
                )
                receipt = self._receipt(AIRLINE)
                table.add_row(
                    title,
                    str(len(rows)),
                    _short(rows[0]),
                    f"{client_ms:.1f}",
                    f"{receipt['total_ms']:.1f}",
                    _epochs(receipt),
                    str(receipt["route"]),
                )
        self._console.print(table)
        seconds = first_result - self._started
        self._print(f"The first query completed {seconds:.1f} s after the demo started")

    def _refresh_under_load(self, lakehouse: Lakehouse) -> None:
        self._step("Publish a new snapshot while both tenants run queries")
        flights = DatasetId(TenantId(AIRLINE), "flights")
        before = self._serving(flights)
        with _oracle(lakehouse, FLIGHTS) as oracle:
            expected = {tuple(oracle(CHECKSUM)[0]): "old"}
        with self._clients() as watchers:
            _wait_until(lambda: all(sum(w.results.values()) > 20 for w in watchers), 30)
            self._print(f"Changed the source table: {refresh_flights(lakehouse)}")
            with _oracle(lakehouse, FLIGHTS) as oracle:
                expected[tuple(oracle(CHECKSUM)[0])] = "new"
            started = time.monotonic()
            for tenant in (AIRLINE, WEATHER):
                self._cluster.publish(tenant, "flights")
            self._print(
                f"Both datasets were READY {1000 * (time.monotonic() - started):.0f} ms after "
                "publishing"
            )
            _wait_until(lambda: self._is_gone(before), 30)
            seen = sum(sum(w.results.values()) for w in watchers)
            _wait_until(lambda: sum(sum(w.results.values()) for w in watchers) > seen + 20, 30)
        self._check_watchers(watchers, expected)
        after = self._serving(flights)
        self._print(f"Switched from {before} to {after} and freed the old epoch's memory")
        shared = {s.shard_id for s in before.shards} & {s.shard_id for s in after.shards}
        self._print(f"{len(shared)} of {len(after.shards)} shards were reused without reloading")

    def _check_watchers(
        self, watchers: list[_Watcher], expected: dict[tuple[Any, ...], str]
    ) -> None:
        counts = Counter[str]()
        for watcher in watchers:
            _expect(not watcher.errors, f"Queries failed during the refresh: {watcher.errors[:3]}")
            for result, count in watcher.results.items():
                _expect(
                    result in expected,
                    f"A query returned {result}, which matches neither the old nor the new "
                    f"snapshot. Expected one of: {expected}",
                )
                counts[expected[result]] += count
        _expect(
            counts["old"] > 0 and counts["new"] > 0,
            f"Expected results from both epochs, but got {counts}.",
        )
        latencies = [ms for watcher in watchers for ms in watcher.latencies_ms]
        self._print(
            f"{counts['old']} results from the old epoch, {counts['new']} from the new one, 0 "
            f"failed, 0 mixed; client p50 {percentile(latencies, 0.5):.1f} ms, p99 "
            f"{percentile(latencies, 0.99):.1f} ms",
            "green",
        )

    def _isolation(self) -> None:
        self._step("Check that a tenant cannot see another tenant's tables")
        with self._adbc(WEATHER) as connection:
            messages = []
            for name in ("planes", "no_such_table"):
                try:
                    _fetch(connection, f"SELECT * FROM {name}")  # noqa: S608
                except connection.Error as error:
                    messages.append(str(error).replace(name, "..."))
            _expect(
                len(messages) == 2,
                "A query on a missing table or on another tenant's table succeeded.",
            )
            _expect(
                messages[0] == messages[1],
                "Another tenant's table and a missing table should cause the same error, but "
                f"the errors differ: {messages}",
            )
        self._print(
            f"{WEATHER} gets the same error for {AIRLINE}.planes as for a table that does not exist"
        )

    def _fall_back(self, lakehouse: Lakehouse) -> None:
        self._step("Send a query that exceeds its limits to a fallback engine (Sail)")
        try:
            engine = SailServer()
        except (NotInstalled, EngineUnavailable) as error:
            self._print(f"Skipped: {error}", "yellow")
            return
        # Sail has our credentials and accepts any local client, so run it only for this step.
        with closing(engine):
            self._query_fallback(engine, lakehouse)

    def _query_fallback(self, engine: SailServer, lakehouse: Lakehouse) -> None:
        engine.register("flights", lakehouse.table("flights").location())
        options = {"uri": engine.uri, "table": "flights", "time_travel": "iceberg"}
        spec = FallbackSpec(
            engine=engine.kind,
            policy=FallbackPolicy.ON_BREACH,
            options=tuple(sorted(options.items())),
        )
        flights = DatasetId(TenantId(AIRLINE), "flights")
        admin.change_fallback(self._cluster.store, flights, spec)
        self._cluster.wait_routed()
        self._print(
            f"Configured Sail as the fallback engine for {flights}, on the same Iceberg table"
        )
        with self._adbc(AIRLINE) as connection:
            expected, memory_ms = _fetch(connection, WHOLE_YEAR)
        with self._adbc(AIRLINE, max_scan_rows=100_000) as connection:
            rows, engine_ms = _fetch(connection, WHOLE_YEAR)
        receipt = self._receipt(AIRLINE)
        _expect(
            receipt["route"] == "olap",
            f"The query did not use the fallback engine: {receipt['reason']}",
        )
        _expect(rows == expected, "The fallback engine's result differs from the in-memory result.")
        _expect(
            receipt["is_pinned"] is True,
            "The fallback engine did not read the same snapshot that is served from memory.",
        )
        self._print(f"From memory: {len(expected)} rows in {memory_ms:.0f} ms")
        self._print("Repeating the query with x-accel-max-scan-rows: 100000")
        self._print(f"Receipt: {receipt['reason']}")
        self._print(f"From Sail: the same rows in {engine_ms:.0f} ms", "green")
        admin.change_fallback(self._cluster.store, flights, None)

    def _reuse(self, lakehouse: Lakehouse) -> None:
        self._step("Watch a dashboard get faster with the result cache and an automatic rollup")
        if not load_settings(self._cluster.directory / "accel.toml").master.automatic_rollups:
            self._print("Skipped: the setting automatic_rollups is turned off.", "yellow")
            return
        gateway = FlightTransport(self._cluster.gateway_urls[0], AIRLINE, self._tokens[AIRLINE])
        with closing(gateway), self._adbc(AIRLINE) as connection, _oracle(lakehouse) as oracle:

            def run_query(sql: str) -> TileResult:
                rows, client_ms = _fetch(connection, sql)
                _expect(rows == oracle(sql), f"The result differs from DuckDB's: {sql}")
                return TileResult(client_ms, gateway.action("accel.receipts", {"last": 1})[0])

            show_reuse(run_query, self._console, WAIT_SECONDS)

    def _serve_application(self, server: AppServer, lakehouse: Lakehouse) -> None:
        self._step("Serve an example application, whose browser queries the gateway over HTTP")
        backend = register(self._cluster, lakehouse, AIRLINE, self._tokens[AIRLINE])
        server.start(backend)
        self._print(f"The application signs a token for each airline. Row policy: {POLICY}")
        for carrier in ("UA", "B6"):
            token = post(f"{server.url}/api/token?carrier={carrier}", {})["token"]
            with _oracle(lakehouse, ("flights", "airports"), carrier) as oracle:
                for name, sql in STATEMENTS.items():
                    body = {"sql": sql, "parameters": SAMPLE_PARAMETERS[name]}
                    rows = post(f"{backend.gateway_url}/v1/query", body, token)["rows"]
                    _expect(
                        list(map(tuple, rows)) == oracle(sql, SAMPLE_PARAMETERS[name]),
                        f"The result of the query '{name}' for {carrier} differs from DuckDB's.",
                    )
            self._print(
                f"{backend.airlines[carrier]}: all {len(STATEMENTS)} results match DuckDB's for "
                "this airline's flights",
                "green",
            )
        if not is_built():
            self._print(NOT_BUILT, "yellow")

    def _summary(self) -> None:
        self._console.rule(Text("All checks passed", "bold green"))
        gateway = self._cluster.gateway_urls[0]
        if self._application is not None and is_built():
            self._print(f"example app     {self._application.url} (pick an airline)", "bold")
        console_url = self._cluster.protocol_urls["http"]
        self._print(f"web console     {console_url} (sign in with one of the tokens below)")
        self._print(f"Dask dashboard  {self._cluster.dashboard_url}")
        self._print(f"gateway         {gateway}")
        for tenant, token in self._tokens.items():
            self._print(f"tenant {tenant:<10} user {tenant}, token {token}")

    # Helpers

    def _datasets(self) -> list[Any]:
        def declared(view: ClusterView) -> bool:
            return len(list(view.records(Dataset))) >= len(DIMENSIONS) + 2

        return list(self._cluster.mirror.wait_for(declared, 10).records(Dataset))

    def _show_loading(self, requests: list[admin.Requested]) -> None:
        columns = (SpinnerColumn(), TextColumn("{task.description}", markup=False), BarColumn())
        with Progress(*columns, MofNCompleteColumn(), console=self._console) as progress:
            tasks = {
                requested: progress.add_task(str(requested.dataset), total=None)
                for requested in requests
            }

            def show(view: ClusterView) -> bool:
                for requested, task in tasks.items():
                    epoch = next(iter(reversed(view.epochs_of(requested.dataset))), None)
                    if epoch is not None:
                        progress.update(
                            task,
                            total=len(epoch.shards),
                            completed=sum(
                                1 for s in epoch.shards if view.ready_replicas(s.shard_id)
                            ),
                            description=f"{requested.dataset} {epoch.state}",
                        )
                return all(admin.publish_result(view, r) is not None for r in requests)

            self._cluster.mirror.wait_for(show, 300, "the publish of all datasets")

    @contextmanager
    def _adbc(self, tenant: str, **limits: int) -> Iterator[Any]:
        """Open an ADBC connection as `tenant`. `limits` can lower the tenant's query limits."""
        from adbc_driver_flightsql import dbapi

        headers = {
            f"adbc.flight.sql.rpc.call_header.x-accel-{name.replace('_', '-')}": str(limit)
            for name, limit in limits.items()
        }

        with dbapi.connect(
            self._cluster.gateway_urls[0],
            db_kwargs={"username": tenant, "password": self._tokens[tenant], **headers},
            autocommit=True,
        ) as connection:
            yield connection

    def _receipt(self, tenant: str) -> dict[str, Any]:
        """Return the gateway's record of how the tenant's latest query ran (its receipt)."""
        gateway = FlightTransport(self._cluster.gateway_urls[0], tenant, self._tokens[tenant])
        with closing(gateway):
            receipt: dict[str, Any] = gateway.action("accel.receipts", {"last": 1})[0]
        return receipt

    @contextmanager
    def _clients(self) -> Iterator[list[_Watcher]]:
        stop = threading.Event()
        watchers = [_Watcher() for _ in range(4)]
        threads = [
            threading.Thread(
                target=self._query_until,
                args=(stop, watcher, (AIRLINE, WEATHER)[index % 2]),
                name=f"demo-client-{index}",
                daemon=True,
            )
            for index, watcher in enumerate(watchers)
        ]
        for thread in threads:
            thread.start()
        try:
            yield watchers
        finally:
            stop.set()
            for thread in threads:
                thread.join(30)

    def _query_until(self, stop: threading.Event, watcher: _Watcher, tenant: str) -> None:
        with self._adbc(tenant) as connection:
            while not stop.is_set():
                try:
                    rows, ms = _fetch(connection, CHECKSUM)
                except connection.Error as error:
                    watcher.errors.append(str(error))
                    return
                watcher.results[tuple(rows[0])] += 1
                watcher.latencies_ms.append(ms)

    def _serving(self, dataset: DatasetId) -> Epoch:
        epoch = self._cluster.view.serving_epoch(dataset)
        assert epoch is not None
        return epoch

    def _is_gone(self, epoch: Epoch) -> bool:
        return self._cluster.view.epoch(epoch.dataset_id, epoch.number) is None

    def _step(self, title: str) -> None:
        self._step_number += 1
        seconds = time.monotonic() - self._started
        heading = (f"\n{self._step_number}. {title}", "bold")
        self._console.print(Text.assemble(heading, (f" ({seconds:.1f} s)", "dim")))

    def _print(self, text: str, style: str = "") -> None:
        self._console.print(Text(f"   {text}", style))


def declare(cluster: LocalAccelCluster, lakehouse: Lakehouse) -> dict[str, str]:
    """Create the demo's tenants and datasets, and return the tokens by tenant."""
    tokens = {}
    for tenant, memory in MEMORY_MIB.items():
        quota = Quota(memory_bytes_per_host=memory * MIB, executor_memory_bytes=(memory // 2) * MIB)
        tokens[tenant] = cluster.create_tenant(tenant, quota)
    for table in ("flights", "airlines", "airports", "planes"):
        cluster.create_dataset(lakehouse.dataset(AIRLINE, table, shard_target_bytes=MIB))
    for table in ("flights", "weather"):
        cluster.create_dataset(lakehouse.dataset(WEATHER, table, shard_target_bytes=MIB))
    return tokens


@contextmanager
def _oracle(
    lakehouse: Lakehouse, tables: Sequence[str] = (*FLIGHTS, *DIMENSIONS), carrier: str = ""
) -> Iterator[Callable[..., list[tuple[Any, ...]]]]:
    """Yield a function that computes the expected result of a query without accel-dask.

    The function reads the current snapshots with PyIceberg, and runs the SQL in DuckDB. With
    `carrier`, the table `flights` has only that airline's rows.
    """
    import duckdb
    import pyarrow.compute as pc

    catalog = lakehouse.catalog()
    with duckdb.connect() as connection:
        for table in tables:
            rows = catalog.load_table(f"{NAMESPACE}.{table}").scan().to_arrow()
            if carrier and table == "flights":
                rows = rows.filter(pc.field("carrier") == carrier)
            connection.register(table, rows)
        yield lambda sql, parameters=None: connection.execute(sql, parameters).fetchall()


def _fetch(connection: Any, sql: str) -> tuple[list[tuple[Any, ...]], float]:
    started = time.perf_counter()
    with connection.cursor() as cursor:
        cursor.execute(sql)
        rows = cursor.fetchall()
    return rows, 1000 * (time.perf_counter() - started)


def _expect(condition: bool, message: str) -> None:
    if not condition:
        raise StepFailed(message)


def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise StepFailed(f"A demo step timed out after {seconds:.0f} s.")
        time.sleep(0.02)


def _short(row: tuple[Any, ...]) -> str:
    text = ", ".join(str(value) for value in row)
    return text if len(text) <= 40 else text[:39] + "…"


def _epochs(receipt: dict[str, Any]) -> str:
    return ", ".join(f"{e['dataset']}@{e['epoch']}" for e in receipt["datasets"])
