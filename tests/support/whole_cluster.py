"""Helpers for whole-cluster tests: a small lakehouse and clients that query continuously."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
from adbc_driver_flightsql import dbapi
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from waiting import wait_until

from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

_NO_CACHE = {"adbc.flight.sql.rpc.call_header.x-accel-result-cache": "off"}


@dataclass
class Lakehouse:
    """An Iceberg catalog in whose tables every row records the version that wrote it."""

    directory: Path

    def __post_init__(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.catalog_uri = f"sqlite:///{self.directory}/catalog.db"
        self.warehouse = f"file://{self.directory}"
        self.catalog = SqlCatalog("test", uri=self.catalog_uri, warehouse=self.warehouse)
        self.catalog.create_namespace_if_not_exists("ns")

    def write(self, table: str, version: int, rows: int = 1000) -> tuple[int, int, int, int]:
        """Replace `table` with `rows` rows of `version` and return the expected result of CHECK."""
        data = pa.table(
            {
                "version": pa.array([version] * rows, pa.int64()),
                "value": pa.array([(i * 7919 + version) % 10007 for i in range(rows)], pa.int64()),
                "part": pa.array([i % 4 for i in range(rows)], pa.int64()),
            }
        )
        name = f"ns.{table}"
        if not self.catalog.table_exists(name):
            self.catalog.create_table(name, schema=data.schema).append(data)
        else:
            self._overwrite(name, data)
        return (rows, sum(data["value"].to_pylist()), version, version)

    def _overwrite(self, name: str, data: pa.Table) -> None:
        """Overwrite a table, retrying if the commit conflicts with the master's tag."""
        for _ in range(20):
            try:
                self.catalog.load_table(name).overwrite(data)
            except CommitFailedException:
                continue
            return
        raise AssertionError(f"every commit to {name} conflicted")

    def data_files(self, table: str) -> list[Path]:
        """Return the data files of the table's latest snapshot."""
        tasks = self.catalog.load_table(f"ns.{table}").scan().plan_files()
        return [Path(task.file.file_path.removeprefix("file://")) for task in tasks]

    def dataset(self, tenant: str, table: str, **fields: Any) -> Dataset:
        options = {
            "catalog_uri": self.catalog_uri,
            "warehouse": self.warehouse,
            "table": f"ns.{table}",
        }
        source = SourceSpec(connector="iceberg", options=tuple(sorted(options.items())))
        return Dataset(tenant=TenantId(tenant), name=table, source=source, **fields)


CHECK = "SELECT count(*), CAST(sum(value) AS BIGINT), min(version), max(version) FROM {table}"


@dataclass
class Load:
    """The results and errors that continuously querying clients have received."""

    results: Counter[tuple[Any, ...]] = field(default_factory=Counter)
    errors: list[str] = field(default_factory=list)
    slowest_seconds: float = 0.0
    stop: threading.Event = field(default_factory=threading.Event)

    @property
    def total(self) -> int:
        return sum(self.results.values())

    def wait_more(self, count: int = 20, seconds: float = 30.0) -> None:
        """Wait until `count` more results have arrived."""
        target = self.total + count
        wait_until(lambda: self.total >= target or bool(self.errors), seconds)
        assert self.errors == [], self.errors


@contextmanager
def adbc(url: str, user: str, token: str, *, use_cache: bool = True) -> Iterator[Any]:
    options = {"username": user, "password": token, **({} if use_cache else _NO_CACHE)}
    with dbapi.connect(url, db_kwargs=options, autocommit=True) as connection:
        yield connection


def run_query(
    url: str, user: str, token: str, sql: str, *, use_cache: bool = True
) -> list[tuple[Any, ...]]:
    """Run one statement. Pass `use_cache=False` if a repeat must show that executors respond."""
    with adbc(url, user, token, use_cache=use_cache) as connection, connection.cursor() as cursor:
        cursor.execute(sql)
        rows: list[tuple[Any, ...]] = cursor.fetchall()
        return rows


@contextmanager
def querying(
    cluster: LocalAccelCluster, user: str, token: str, sql: str, clients: int = 2
) -> Iterator[Load]:
    """Run `sql` in a closed loop on persistent connections for the duration of the block.

    Every second query of each client bypasses the result cache, so that the load reaches the
    executors as well as the cache.
    """
    load = Load()
    lock = threading.Lock()

    def run() -> None:
        with adbc(cluster.gateway_urls[0], user, token) as connection:
            turns = cycle((_NO_CACHE, {}))
            while not load.stop.is_set():
                started = time.monotonic()
                try:
                    with connection.cursor(adbc_stmt_kwargs=next(turns)) as cursor:
                        cursor.execute(sql)
                        rows = cursor.fetchall()
                except dbapi.Error as error:
                    with lock:
                        load.errors.append(str(error))
                    return
                with lock:
                    load.results[tuple(rows[0])] += 1
                    load.slowest_seconds = max(load.slowest_seconds, time.monotonic() - started)

    threads = [threading.Thread(target=run, name=f"client-{i}") for i in range(clients)]
    for thread in threads:
        thread.start()
    try:
        yield load
    finally:
        load.stop.set()
        for thread in threads:
            thread.join(30)
            assert not thread.is_alive(), "a client hangs"


def is_alive(process: psutil.Process) -> bool:
    """Return whether a process is running and is not a zombie."""
    try:
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
