"""Start the servers that the benchmark compares."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from unittest import mock

import psutil
from free_ports import free_port
from gateway_actions import GatewayActions
from query_results import publish_all
from waiting import wait_until

from accel_dask.demo.without_reuse import WITHOUT_REUSE
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from dashboard_load.client import connect, error_of, fetch
from dashboard_load.data import TABLES, Change, Source
from dashboard_load.workload import CLICKHOUSE, DATAFUSION, POSTGRES, TENANTS, Dialect

_SMALL_SERVERS: Final = (sys.executable, "-m", "dashboard_load.small_servers")
_CLICKHOUSE_TABLES: Final = {
    "sales": "(ts DateTime('UTC'), order_id Int64, customer_id Int32, store_id Int32, "
    "product_id Int32, channel LowCardinality(String), status LowCardinality(String), "
    "country LowCardinality(String), quantity Int32, price Decimal(10, 2), "
    "discount Decimal(4, 2)) ORDER BY ts",
    "stores": "(store_id Int32, store String, region String) ORDER BY store_id",
    "products": "(product_id Int32, product String, category String) ORDER BY product_id",
}


class NotInstalled(Exception):
    """A server to compare with is not installed."""


@dataclass(frozen=True)
class Server:
    """A server of PostgreSQL's protocol that has the tables of `source`."""

    source: Source
    uris: dict[str, str]
    """The connection URI of each tenant."""
    dialect: Dialect


@dataclass(frozen=True)
class Accel(Server):
    cluster: LocalAccelCluster
    tokens: dict[str, str]

    def publish(self) -> Change:
        """Change the sales, and wait until every tenant is served the new rows."""
        change = self.source.change()
        for tenant in self.tokens:
            self.cluster.publish(tenant, "sales")
        change.served_at = time.time()
        return change

    def actions(self, tenant: str) -> GatewayActions:
        return GatewayActions(self.cluster.gateway_urls[0], tenant, self.tokens[tenant])

    def cpu_seconds(self) -> float:
        """Return the CPU time of the master, the host, the gateway and all their children."""
        seconds = 0.0
        for parent in map(psutil.Process, self.cluster.pids().values()):
            for process in (parent, *parent.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    seconds += sum(process.cpu_times()[:4])
        return seconds


@contextmanager
def accel(source: Source, tenants: Sequence[str], *, reuse: bool = True) -> Iterator[Accel]:
    """Start a cluster without declared rollups. Only the memory and login quotas are raised."""
    quota = Quota(
        memory_bytes_per_host=Quota().memory_bytes_per_host + 60 * source.rows,
        logins_per_second=1000,
    )
    with (
        mock.patch.dict(os.environ, dict.fromkeys(WITHOUT_REUSE, str(reuse).lower())),
        LocalAccelCluster(LocalOptions(postgres=True)) as cluster,
    ):
        tokens = {tenant: cluster.create_tenant(tenant, quota) for tenant in tenants}
        publish_all(cluster, [_dataset(source, one, table) for one in tenants for table in TABLES])
        address = cluster.protocol_urls["postgres"].partition("//")[2]
        uris = {one: f"postgresql://{one}:{tokens[one]}@{address}/accel" for one in tenants}
        yield Accel(source, uris, POSTGRES, cluster, tokens)


def _dataset(source: Source, tenant: str, table: str) -> Dataset:
    return Dataset(
        tenant=TenantId(tenant),
        name=table,
        source=SourceSpec(connector="parquet", options=(("path", f"{source.directory}/{table}"),)),
        sort_by=("ts",) if table == "sales" else (),
    )


@contextmanager
def _listening(argv: Sequence[Any], port: int, **options: Any) -> Iterator[str]:
    """Run a server process, and yield its URI as soon as it listens on `port`."""
    with subprocess.Popen(list(map(str, argv)), cwd=Path(__file__).parents[1], **options) as server:

        def is_listening() -> bool:
            assert server.poll() is None, f"The server exited with status {server.returncode}."
            sockets = psutil.Process(server.pid).net_connections()
            return any(one.laddr.port == port for one in sockets)

        try:
            wait_until(is_listening, 120)
            yield f"postgresql://viewer@127.0.0.1:{port}/default"
        finally:
            server.kill()


@contextmanager
def fixed_bytes(response: bytes, directory: Path) -> Iterator[str]:
    """Start an asyncio server that sends `response` for every query, and yield its URI."""
    (file := directory / "response").write_bytes(response)
    with _listening([*_SMALL_SERVERS, "fixed", port := free_port(), file], port) as uri:
        yield uri


@contextmanager
def roapi(source: Source) -> Iterator[Server]:
    """Start RoAPI with the sorted rows in memory. All tenants share its tables."""
    program = shutil.which("roapi") or shutil.which("roapi", path=Path(sys.executable).parent)
    if program is None:
        raise NotInstalled("RoAPI is not installed. Install the `bench` extra.")
    port = free_port()
    argv = [program, f"-p127.0.0.1:{port}", "-a127.0.0.1:0", "--addr-flight-sql=127.0.0.1:0"]
    for table in TABLES:
        source.plain.table(table).write_parquet(file := f"{source.directory}/{table}.parquet")
        argv.append(f"--table={table}={file}")
    with _listening(argv, port, stderr=subprocess.DEVNULL) as uri:
        yield Server(source, dict.fromkeys(TENANTS, uri), DATAFUSION)


@contextmanager
def clickhouse(source: Source) -> Iterator[Server]:
    """Start chdb with MergeTree tables and a result cache. All tenants share both."""
    if find_spec("chdb") is None:
        raise NotInstalled("chdb is not installed. Install the `bench` extra.")
    argv = [*_SMALL_SERVERS, "clickhouse", port := free_port(), source.directory]
    with _listening(argv, port) as uri:
        with connect(uri) as connection:
            for table, definition in _CLICKHOUSE_TABLES.items():
                for sql in (
                    f"CREATE TABLE {table} {definition}",
                    f"INSERT INTO {table} SELECT * FROM file('{source.directory}/{table}/*')",
                    f"OPTIMIZE TABLE {table} FINAL",
                ):
                    error = error_of(fetch(connection, sql))
                    assert not error, error
        yield Server(source, dict.fromkeys(TENANTS, uri), CLICKHOUSE)
