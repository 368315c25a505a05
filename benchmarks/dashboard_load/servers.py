"""Start the servers that the benchmarks compare."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest import mock

import psutil
from free_ports import free_port
from gateway_actions import GatewayActions
from waiting import wait_until

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.heat import read_rollup_ledgers
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.rollups import EpochRollups, StoredRollup
from accel_dask.model.tenant import MIB, Quota
from dashboard_load.database import Database
from dashboard_load.report import note
from dashboard_load.workload import CLICKHOUSE, POSTGRES, TENANTS, Dialect

TENANT: Final = TENANTS[0]
KEYS: Final = ("accel", "clickhouse", "duckdb")
WITHOUT_CACHE: Final = {"ACCEL_GATEWAY_RESULT_CACHE": "false"}
_SMALL_SERVERS: Final = (sys.executable, "-m", "dashboard_load.small_servers")
_LOAD_SECONDS: Final = 900
_STABLE_SECONDS: Final = 65
"""How long the automatic rollups must stay unchanged under load before a warm-up ends.

The master replaces no rollup in its first minute.
"""
_BUFFER_SECONDS: Final = 20


@dataclass(frozen=True)
class Server:
    """A server of PostgreSQL's protocol."""

    name: str
    uri: str
    dialect: Dialect
    pids: Sequence[int]
    """The server's processes, without their descendants."""

    def processes(self) -> Iterator[tuple[psutil.Process, float]]:
        """Yield each process with its CPU seconds, which include those of its exited children."""
        for parent in map(psutil.Process, self.pids):
            for process in (parent, *parent.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    yield process, sum(process.cpu_times()[:4])

    def cpu_seconds(self) -> float:
        return sum(seconds for _, seconds in self.processes())

    def cpu_by_role(self) -> Counter[str]:
        return Counter(server=self.cpu_seconds())

    def settle(self) -> None:
        """Wait for background work, which would slow down the next server's turn."""

    def warm_up(self, step: Callable[[int], object], limit_seconds: float) -> None:
        """Call `step` with increasing numbers for a few seconds."""
        deadline = time.monotonic() + min(limit_seconds, 3)
        for number in itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count()):
            step(number)


@dataclass(frozen=True)
class Accel(Server):
    """A cluster with one tenant."""

    cluster: LocalAccelCluster
    token: str
    _reported: set[tuple[str, str]] = field(default_factory=set)

    def actions(self) -> GatewayActions:
        return GatewayActions(self.cluster.gateway_urls[0], TENANT, self.token)

    def cpu_by_role(self) -> Counter[str]:
        """Return the CPU seconds of the gateway, the executors and all other processes."""
        cpu, gateway = Counter(gateway=0, executors=0, others=0), self.cluster.pids()["gateway-0"]
        for process, seconds in self.processes():
            with suppress(psutil.NoSuchProcess):
                if gateway in (process.pid, process.ppid()):
                    cpu["gateway"] += seconds
                else:
                    # Executors are forked from the zygote, which inherits their times at exit.
                    # An exiting executor has no command line, so its parent is examined first.
                    family = filter(None, (process.parent(), process))
                    is_executor = any("accel_dask.executor.zygote" in p.cmdline() for p in family)
                    cpu["executors" if is_executor else "others"] += seconds
        return cpu

    def reuse_summary(self, since: float) -> str:
        """Describe how the results since a Unix time were produced, from at most 1,000 receipts."""
        queries, reasons, shared = Counter[str](), Counter[str](), 0
        cpu_ms = Counter[str]()
        with self.actions() as actions:
            for receipt in actions.receipts(1000):
                if receipt["reuse"] and receipt["started_at_ms"] >= 1000 * since:
                    queries[receipt["reuse"]] += receipt["repeats"]
                    shared += receipt["shared_by"] > 0
                    cpu_ms[receipt["reuse"]] += receipt["cpu_ms"]
                    why = receipt["not_reused"].rpartition("rollup: none")[2].lstrip()
                    reasons[why] += receipt["reuse"] == "scan"
        shares = [
            f"{kind} {count / queries.total():.0%} ({cpu_ms[kind] / count:.1f} CPU ms each)"
            for kind, count in queries.most_common()
        ]
        shares.append(f"in shared scans {shared / max(queries.total(), 1):.0%}")
        lines = [f"Of the last {queries.total()} queries: {', '.join(shares)}"]
        lines += [f"{count} scans: {why[:200]}" for why, count in (+reasons).most_common(3)]
        return f"\n{'':12}".join(lines)

    def rollups(self) -> dict[tuple[str, str], StoredRollup]:
        """Return the rollups by the names of their dataset and their definition's hash."""
        records = self.cluster.view.records(EpochRollups, TENANT)
        return {(record.dataset, one.declared): one for record in records for one in record.rollups}

    def settle(self) -> None:
        """Wait until the new rollups are built, and print each rollup that has appeared."""
        if (found := self.rollups()).keys() != self._reported:
            for dataset in {dataset for dataset, _ in found}:
                self.cluster.wait_for_rollups(TENANT, dataset, _LOAD_SECONDS)
            found = self.rollups()
            for key in found.keys() - self._reported:
                one = found[key]
                size = f"{one.rows:,} rows, {one.file_bytes / MIB:.0f} MiB"
                state = one.missing_because or size
                note(f"  New rollup of {key[0]} by {', '.join(one.rollup.dimensions)}: {state}")
            if dropped := self._reported - found.keys():
                ledgers = read_rollup_ledgers(self.cluster.store)
                reasons = [one.because for ledger in ledgers for one in ledger.decisions]
                last = [why for why in reasons if why.startswith("dropped")][-len(dropped) :]
                note(f"  Dropped rollups: {len(dropped)}. Last recorded: {'; '.join(last)}")
            self._reported.clear()
            self._reported.update(found)

    def warm_up(self, step: Callable[[int], object], limit_seconds: float) -> None:
        """Call `step` with increasing numbers until the automatic rollups stop changing.

        The load pauses while rollups are built, which gives the builds all cores. After
        `limit_seconds`, the warm-up only lets the cluster settle on the rollups that it has.
        """
        started = changed_at = time.monotonic()
        for number in (numbers := itertools.count()):
            step(number)
            if self.rollups().keys() != self._reported:
                self.settle()
                changed_at = time.monotonic()
                note(f"{len(self._reported)} rollups after {changed_at - started:.0f} s of warm-up")
            is_stable = bool(self._reported) and time.monotonic() - changed_at > _STABLE_SECONDS
            if is_stable or time.monotonic() - started > limit_seconds:
                break
        # New rollups come with a new executor, which starts with empty buffers.
        while time.monotonic() - changed_at < _BUFFER_SECONDS:
            step(next(numbers))
        self.settle()
        outcome = "the rollups were stable" if is_stable else "it reached --learn-seconds"
        note(f"The warm-up ended after {time.monotonic() - started:.0f} s, when {outcome}.")


def add_tenant(cluster: LocalAccelCluster, name: str, database: Database) -> tuple[str, str]:
    """Create a tenant with the tables of `database`, and return its PostgreSQL URI and its token.

    The other servers have no limits on memory, logins or waiting, so these quotas are raised.
    """
    files = [(database.directory / table).rglob("*.parquet") for table in database.sort_keys]
    size = sum(file.stat().st_size for file in itertools.chain(*files))
    quota = Quota(
        executor_memory_bytes=2048 * MIB,
        memory_bytes_per_host=3072 * MIB + 2 * size,
        logins_per_second=1000,
        queue_length=256,
        queue_wait_ms=30_000,
        deadline_ms=60_000,
    )
    token = cluster.create_tenant(name, quota)
    for table, key in database.sort_keys.items():
        path = str(database.directory.absolute() / table)
        source = SourceSpec(connector="parquet", options=(("path", path),))
        cluster.create_dataset(
            Dataset(tenant=TenantId(name), name=table, source=source, sort_by=(key,))
        )
    with ThreadPoolExecutor(len(database.sort_keys)) as threads:
        publish = partial(cluster.publish, name, timeout_seconds=_LOAD_SECONDS)
        list(threads.map(publish, database.sort_keys))
    address = cluster.protocol_urls["postgres"].partition("//")[2]
    return f"postgresql://{name}:{token}@{address}/accel", token


@contextmanager
def accel(database: Database, environment: Mapping[str, str] | None = None) -> Iterator[Accel]:
    """Start a cluster without declared rollups."""
    started = time.monotonic()
    with (
        mock.patch.dict(os.environ, environment or {}),
        LocalAccelCluster(LocalOptions(postgres=True)) as cluster,
    ):
        uri, token = add_tenant(cluster, TENANT, database)
        note(f"accel-dask started and loaded the tables in {time.monotonic() - started:.0f} s.")
        pids = [*cluster.pids().values(), *cluster.etcd.pids()]
        yield Accel("accel-dask", uri, POSTGRES, pids, cluster, token)


@contextmanager
def _small_server(name: str, dialect: Dialect, kind: str, *arguments: Any) -> Iterator[Server]:
    """Run one of `small_servers`, and yield it as soon as it listens."""
    argv = map(str, (*_SMALL_SERVERS, kind, port := free_port(), *arguments))
    with subprocess.Popen(list(argv), cwd=Path(__file__).parents[1]) as server:

        def is_listening() -> bool:
            assert server.poll() is None, f"The server exited with status {server.returncode}."
            sockets = psutil.Process(server.pid).net_connections()
            return any(one.laddr.port == port for one in sockets)

        try:
            wait_until(is_listening, 120)
            yield Server(name, f"postgresql://viewer@127.0.0.1:{port}/main", dialect, [server.pid])
        finally:
            server.kill()


@contextmanager
def fixed_bytes(response: bytes, directory: Path) -> Iterator[Server]:
    """Start an asyncio server that sends `response` for every query."""
    (file := directory.absolute() / "response").write_bytes(response)
    with _small_server("fixed bytes", POSTGRES, "fixed", file) as server:
        yield server


@contextmanager
def start(key: str, database: Database, *, caches_results: bool) -> Iterator[Server]:
    """Start one of `KEYS`. Plain DuckDB never caches results."""
    if key == "accel":
        server = accel(database, {} if caches_results else WITHOUT_CACHE)
    elif key == "duckdb":
        server = _small_server("DuckDB", POSTGRES, key, database.duckdb_file().absolute())
    else:
        directory = database.clickhouse_directory().absolute()
        server = _small_server("ClickHouse", CLICKHOUSE, key, directory, 60 * caches_results)
    with server as started:
        yield started
