"""The harness of the fault drills in `chaos/drills/`.

A drill runs on a real cluster. Clients query it throughout, and a wrong result fails the drill.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import duckdb
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from adbc_driver_flightsql import dbapi
from typer.testing import CliRunner, Result
from waiting import wait_until
from whole_cluster import CHECK, is_alive, run_query

from accel_dask.cli.main import app
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import Executor

Row = tuple[Any, ...]
_QUERY_PAUSE_SECONDS = 0.2
_STATUS_PAUSE_SECONDS = 0.5


class Source:
    """A directory of Parquet files with the columns `version`, `value` and `part`."""

    def __init__(self, directory: Path, tenant: str, name: str) -> None:
        self.directory, self.tenant, self.name = directory, tenant, name
        self.results: list[Row] = []
        """DuckDB's result of `CHECK` for each version that was written, oldest first."""
        directory.mkdir(parents=True)

    def __str__(self) -> str:
        return f"{self.tenant}.{self.name}"

    def write(self, rows: int = 1000, *, files: int = 1, null_values: bool = False) -> Row:
        """Replace the files with a new version, and return its result of `CHECK`."""
        version = len(self.results) + 1
        values = [None if null_values else (i * 7919 + version) % 10007 for i in range(rows)]
        columns = {"version": [version] * rows, "value": values, "part": range(rows)}
        table = pa.table({name: pa.array(data, pa.int64()) for name, data in columns.items()})
        with duckdb.connect() as oracle:
            oracle.register("written", table)
            self.results += oracle.execute(CHECK.format(table="written")).fetchall()
        old, step = list(self.directory.iterdir()), -(-rows // files)
        staged = self.directory.with_suffix(".staged")
        for index in range(files):
            pq.write_table(table.slice(index * step, step), staged)
            # With the same names, a poll never sees the rows of one file twice.
            staged.replace(self.directory / f"{index}.parquet")
        for file in old:
            if int(file.stem) >= files:
                file.unlink()
        return self.results[-1]

    def dataset(self, **fields: Any) -> Dataset:
        source = SourceSpec(connector="parquet", options=(("path", str(self.directory)),))
        return Dataset(tenant=TenantId(self.tenant), name=self.name, source=source, **fields)

    @contextmanager
    def down(self) -> Iterator[None]:
        """Make the source unreadable for the duration of the block."""
        hidden = self.directory.rename(self.directory.with_suffix(".down"))
        try:
            yield
        finally:
            hidden.rename(self.directory)


class Client:
    """Queries one dataset continuously, bypassing the result cache, and reconnects after errors."""

    def __init__(self, drill: Drill, source: Source, gateway: int) -> None:
        self.results: list[Row] = []
        self.errors: list[str] = []
        self._drill, self._source, self._gateway = drill, source, gateway
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"client-{source}", daemon=True)
        self._thread.start()

    def wait_for(self, row: Row | None = None, count: int = 3, seconds: float = 90.0) -> None:
        """Wait for `count` more results, which must equal `row` if it is given."""
        first = len(self.results)
        try:
            wait_until(
                lambda: sum(row in (None, r) for r in self.results[first:]) >= count, seconds
            )
        except AssertionError:
            pytest.fail(f"Expected {row}, but got {self.results[-1:]} and {self.errors[-1:]}.")

    def wait_for_error(self, seconds: float = 90.0) -> str:
        """Wait for the next error, and return its message."""
        first = len(self.errors)
        wait_until(lambda: len(self.errors) > first, seconds)
        return self.errors[first]

    def close(self) -> None:
        """Stop querying, and check that every result was that of a version of the source."""
        self._stop.set()
        self._thread.join(60)
        assert not self._thread.is_alive(), "a client hangs"
        assert set(self.results) <= set(self._source.results), "a result was wrong"

    def _run(self) -> None:
        while not self._stop.wait(_QUERY_PAUSE_SECONDS):
            try:
                self.results.append(self._drill.query(self._source, self._gateway))
            except dbapi.Error as error:
                self.errors.append(str(error))


@dataclass(frozen=True)
class Status:
    """The output of `accel-dask status --check --json`."""

    exit_code: int
    summary: dict[str, Any]

    @property
    def problems(self) -> list[dict[str, Any]]:
        return list(self.summary.get("problems", ()))

    @property
    def codes(self) -> list[str]:
        """The conditions, in the order in which the command prints them."""
        return [problem["code"] for problem in self.problems]

    def text(self, code: str) -> str:
        """Return the messages and remedies of one condition."""
        found = (one for one in self.problems if one["code"] == code)
        return "\n".join(f"{one['subject']} {one['problem']} -> {one['advice']}" for one in found)


class Drill:
    """A real cluster with generated sources and checked clients. Use the `drill` fixture."""

    cluster: LocalAccelCluster

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory = directory
        self.tokens: dict[str, str] = {}
        """The token of each tenant's administrator, who has the same name as the tenant."""
        self._monkeypatch = monkeypatch
        self._cleanup = ExitStack()
        self._clients = ExitStack()

    def configure(self, **settings: object) -> None:
        """Override settings, such as `host_lease_seconds=3`, for processes that start later."""
        for name, value in settings.items():
            text = str(value).lower() if isinstance(value, bool) else str(value)
            self._monkeypatch.setenv(f"ACCEL_{name.upper()}", text)

    def start(self, options: LocalOptions | None = None, **settings: object) -> LocalAccelCluster:
        """Start the cluster. `settings` are passed to `configure`."""
        self.configure(**settings)
        options = replace(options or LocalOptions(), directory=self.directory / "cluster")
        self.cluster = self._cleanup.enter_context(LocalAccelCluster(options))
        return self.cluster

    def close(self) -> None:
        with self._cleanup, self._clients:
            if hasattr(self, "cluster"):
                self._cleanup.callback(shutil.rmtree, self.shard_dir(""), ignore_errors=True)
                self._cleanup.callback(self.cluster.close)

    def source(self, name: str = "orders", tenant: str = "acme") -> Source:
        """Return an empty source, and create its tenant if necessary."""
        if tenant not in self.tokens:
            self.tokens[tenant] = self.cluster.create_tenant(tenant)
        return Source(self.directory / "sources" / tenant / name, tenant, name)

    def serve(
        self, name: str = "orders", tenant: str = "acme", rows: int = 1000, **fields: Any
    ) -> Source:
        """Write a source, declare it as a dataset with `fields`, and publish it."""
        source = self.source(name, tenant)
        source.write(rows)
        self.cluster.create_dataset(source.dataset(**fields))
        self.cluster.publish(tenant, name)
        return source

    def query(self, source: Source, gateway: int = 0) -> Row:
        """Run `CHECK` once, on a new connection and without the result cache."""
        url, sql = self.cluster.gateway_urls[gateway], CHECK.format(table=source.name)
        return run_query(url, source.tenant, self.tokens[source.tenant], sql, use_cache=False)[0]

    def client(self, source: Source, gateway: int = 0) -> Client:
        """Start a client that runs until the drill ends, when its results are checked."""
        client = Client(self, source, gateway)
        self._clients.callback(client.close)
        return client

    def command(self, *arguments: object) -> Result:
        """Run an `accel-dask` command on the cluster, in this process."""
        config = str(self.cluster.directory / "accel.toml")
        return CliRunner().invoke(app, [*map(str, arguments), "--config", config])

    def status(self) -> Status:
        done = self.command("status", "--check", "--json")
        return Status(done.exit_code, json.loads(done.stdout or "{}"))

    def expect_status(self, *codes: str, seconds: float = 90.0) -> Status:
        """Wait until the status has exactly these conditions, with `codes[0]` in first place."""
        deadline = time.monotonic() + seconds
        while True:
            status = self.status()
            is_same = set(status.codes) == set(codes) and status.codes[:1] == list(codes[:1])
            if status.summary and is_same:
                return status
            assert time.monotonic() < deadline, f"Expected {codes}, but got {status.problems}."
            time.sleep(_STATUS_PAUSE_SECONDS)

    def shard_dir(self, worker: str) -> Path:
        """Return the shard directory of a host such as `worker-0`."""
        assert self.cluster._shard_root is not None
        return self.cluster._shard_root / worker

    def lose_host(self, worker: str) -> None:
        """Kill all processes of a host, and empty its memory. `start_worker` starts it again."""
        self._kill([worker])
        shutil.rmtree(self.shard_dir(worker), ignore_errors=True)

    def cut_power(self) -> None:
        """Kill every process with SIGKILL, and empty the shard directories."""
        self._kill(list(self.cluster.pids()))
        for name in self.cluster.etcd.supervisor.pids():
            self.cluster.etcd.supervisor.stop(name, 0)
        self.cluster.close()
        shutil.rmtree(self.shard_dir(""))

    def restore_power(self) -> None:
        """Start the cluster again, with the same directory and ports."""
        self.cluster.start()

    def _kill(self, names: list[str]) -> None:
        roots = [pid for name, pid in self.cluster.pids().items() if name in names]
        # An executor that has survived a restart of its host agent is no descendant of it.
        running = (e for e in self.cluster.view.records(Executor) if not e.is_suspended)
        roots += [e.pid for e in running if e.pid and e.worker in names]
        victims: list[psutil.Process] = []
        for pid in roots:
            with suppress(psutil.NoSuchProcess, ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)  # It must not react to the death of the others.
                victims += [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
        for name in names:
            self.cluster.stop_process(name, kill=True)
        for victim in victims:
            with suppress(psutil.NoSuchProcess):
                victim.kill()
        wait_until(lambda: not any(map(is_alive, victims)))
