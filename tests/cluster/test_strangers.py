"""A local user without credentials can get nothing from a cluster."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urljoin

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from distributed.core import connect
from executor_results import query_executor
from pyarrow import flight
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, run_query

from accel_dask.client.connection_file import find_current
from accel_dask.config import Settings, TlsFiles, load_settings
from accel_dask.demo.app.backend import STATIC, is_built
from accel_dask.errors import StoreUnavailable, Unauthenticated
from accel_dask.local.certificates import cluster_certificates
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.local.current import require_current
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.channel import Deadlines
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.metastore.records import read_view
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.member import ClusterMeta
from accel_dask.model.serving.executor import Executor

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(400)]
_BEFORE: set[psutil.Process] = set()
"""Child processes that existed before the cluster started."""

FIND_AS_NOBODY = """
import os, sys, warnings  # which `execvp` imports, and nobody may not be able to read
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
os.execvp("find", ["find", *sys.argv[1:]])
"""
"""Runs in a separate process, because code between fork and exec is unsafe with threads."""
STORE = "weed"
"""The demo's object store, whose public flight data any local user can read."""
PAGES = ("/", "/accel", "/accel/state.json", "/metrics", "/status", "/info/main/workers.html")


@dataclass(frozen=True)
class Started:
    """The processes and files of a cluster that another local user could inspect."""

    roots: Callable[[], list[psutil.Process]]
    """The cluster consists of these processes and their descendants."""
    parent: Path
    """Contains all of the cluster's files except the shards."""
    shards: Path
    tenant: str
    secrets: tuple[str, ...]

    def processes(self) -> list[psutil.Process]:
        return [one for root in self.roots() for one in (root, *root.children(recursive=True))]

    def of_each[T](self, inspect: Callable[[psutil.Process], T]) -> list[T]:
        """Inspect each process, skipping loaders and retired executors that have already exited."""
        found = []
        for process in self.processes():
            with suppress(psutil.NoSuchProcess):
                found.append(inspect(process))
        return found

    def sockets(self, kind: str, excluding: str = "") -> list[Any]:
        found = self.of_each(
            lambda one: one.net_connections(kind) if one.name() != excluding else []
        )
        return [one for sockets in found for one in sockets]

    def listening(self, excluding: str = "") -> dict[int, str]:
        """Return the listening addresses by port."""
        return {
            # gRPC binds IPv4 addresses in their IPv6-mapped form.
            one.laddr.port: one.laddr.ip.removeprefix("::ffff:")
            for one in self.sockets("inet", excluding)
            if one.status == psutil.CONN_LISTEN or one.type == socket.SOCK_DGRAM
        }


@dataclass(frozen=True)
class Site:
    cluster: LocalAccelCluster
    tenants_token: str

    def etcd_ports(self) -> set[int]:
        return {
            connection.laddr.port
            for pid in self.cluster.etcd.pids()
            for connection in psutil.Process(pid).net_connections("inet")
            if connection.status == psutil.CONN_LISTEN
        }

    def dask_workers(self) -> dict[str, Any]:
        """Return the scheduler's information about each worker, by address."""
        with self.cluster.dask_client(set_as_default=False) as client:
            client.wait_for_workers(1, timeout=60)
            return dict(client.scheduler_info()["workers"])

    def dask_addresses(self) -> set[str]:
        """Return the addresses of the scheduler, the nanny and the worker."""
        workers = self.dask_workers()
        nannies = {worker["nanny"] for worker in workers.values()}
        return {self.cluster.scheduler_address, *workers, *nannies}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    _BEFORE.update(psutil.Process().children())
    # Avoid pytest's directory, which is private. The cluster must protect its own files.
    with TemporaryDirectory(prefix="accel-test-") as parent:
        Path(parent).chmod(0o755)
        directory = Path(parent) / "kept"
        directory.mkdir(mode=0o755)
        with LocalAccelCluster(LocalOptions(directory=directory)) as cluster:
            token = cluster.create_tenant("acme")
            lakehouse = Lakehouse(tmp_path_factory.mktemp("lakehouse"))
            expected = lakehouse.write("facts", 1)
            cluster.create_dataset(lakehouse.dataset("acme", "facts"))
            cluster.publish("acme", "facts")
            cluster.wait_routed()
            sql = CHECK.format(table="facts")
            assert run_query(cluster.gateway_urls[0], "acme", token, sql) == [expected]
            yield Site(cluster, token)
        assert cluster._shard_root is not None
        shutil.rmtree(cluster._shard_root)  # A persistent cluster does not delete its shards.


@pytest.fixture(
    scope="module", params=["LocalAccelCluster", "up", pytest.param("demo", marks=pytest.mark.soak)]
)
def started(request: pytest.FixtureRequest) -> Iterator[Started]:
    """Yield a cluster with a tenant's data, started in each of the supported ways."""
    if request.param == "LocalAccelCluster":
        site: Site = request.getfixturevalue("site")
        directory = site.cluster.directory
        secrets = secrets_of(site.cluster.settings, site.tenants_token)
        yield Started(own_processes, directory.parent, shards_of(directory), "acme", secrets)
        return
    with TemporaryDirectory(prefix="accel-test-") as found, pytest.MonkeyPatch.context() as patch:
        parent = Path(found)
        parent.chmod(0o755)
        for name, place in (("ACCEL_HOME", "home"), ("TMPDIR", "tmp")):
            (parent / place).mkdir(mode=0o755)
            patch.setenv(name, str(parent / place))
        ports = ("--gateway-port", "0", "--dashboard-port", "0") if request.param == "up" else ()
        cluster = psutil.Popen([*ACCEL_DASK, request.param, *ports])
        try:
            wait_until(lambda: find_current() is not None or not cluster.is_running(), 200)
            if request.param == "up":
                write_facts(parent / "facts")
                for command in PUBLISH.format(path=parent / "facts").splitlines():
                    subprocess.run([*ACCEL_DASK, *command.split()], check=True)
                shutil.rmtree(parent / "facts")
            current = require_current()
            tenant = next(iter(current.tokens))
            directory = Path(current.directory)
            shards = shards_of(directory)
            secrets = secrets_of(load_settings(current.config_file), *current.tokens.values())
            yield Started(lambda: [cluster], parent, shards, tenant, secrets)
        finally:
            cluster.terminate()
            cluster.wait(60)
        shutil.rmtree(shards, ignore_errors=True)


ACCEL_DASK = (sys.executable, "-m", "accel_dask.cli")
PUBLISH = """tenant create acme
dataset create acme.facts --parquet {path} --publish"""


def own_processes() -> list[psutil.Process]:
    """Return the processes of this process's cluster, excluding clusters that a command started."""
    ours = set(psutil.Process().children()) - _BEFORE
    return [one for one in ours if "accel_dask.cli" not in one.cmdline()]


def write_facts(directory: Path) -> None:
    directory.mkdir()
    pq.write_table(pa.table({"id": range(1000)}), directory / "facts.parquet")


def shards_of(directory: Path) -> Path:
    (found,) = (
        owner.parent
        for owner in Path("/dev/shm").glob("accel-dask-*/owner.json")
        if json.loads(owner.read_text())["directory"] == str(directory)
    )
    return found


def secrets_of(settings: Settings, *tokens: str) -> tuple[str, ...]:
    with open_store(settings.store) as store:
        (meta,) = read_view(store).records(ClusterMeta)
    return (Path(settings.web.token_file).read_text(), meta.ticket_key, "PRIVATE KEY", *tokens)


def test_cluster_listens_only_on_loopback(started: Started) -> None:
    names = started.of_each(psutil.Process.name)
    assert any(name.startswith("ad-") for name in names), "an executor runs"
    assert len(started.listening()) >= 8
    assert set(started.listening().values()) == {"127.0.0.1"}
    named = [one for one in started.sockets("unix", STORE) if one.laddr]
    for one in named:
        if one.type == socket.SOCK_STREAM:  # A liveness marker that does not listen.
            address = one.laddr.replace("@", "\0", 1)
            with socket.socket(socket.AF_UNIX) as caller, pytest.raises(ConnectionRefusedError):
                caller.connect(address)
    # etcd only writes to this socket, for the system journal.
    assert sum(one.type != socket.SOCK_STREAM for one in named) <= 1


def test_every_port_requires_credentials(site: Site) -> None:
    executors = site.cluster.view.records(Executor)
    known = {
        *site.etcd_ports(),
        *(port_of(address) for address in site.dask_addresses()),
        *(port_of(url) for url in site.cluster.gateway_urls),
        port_of(site.cluster.protocol_urls["http"]),
        port_of(site.cluster.dashboard_url),
        *(port_of(executor.address) for executor in executors),
        # For the metrics and pages on these ports, see `test_pages_and_metrics_require_token`.
        *(gateway.http_port for gateway in site.cluster.view.records(KnownGateway)),
        *(port for one in site.dask_workers().values() for port in one["services"].values()),
    }
    directory = site.cluster.directory
    here = Started(own_processes, directory.parent, directory, "acme", ())
    assert known == here.listening().keys()


def test_pages_and_metrics_require_token(started: Started) -> None:
    for port in started.listening(STORE):
        speaks_http = http_get(port, "/metrics")[0] != 0
        is_gateway = speaks_http and http_get(port, "/v1/version")[0] == 200
        for page in PAGES if speaks_http else ():
            status, body = http_get(port, page)
            # The pages of the console and of the demo's application are static, and have no data.
            is_application = is_built() and body == (STATIC / "index.html").read_bytes()
            assert status != 200 or ((is_gateway or is_application) and page == "/"), (port, page)
            assert started.tenant.encode() not in body


def test_the_printed_link_opens_the_dashboard(site: Site) -> None:
    url = site.cluster.dashboard_url
    path = url.partition("127.0.0.1:")[2].partition("/")[2]
    connection = http.client.HTTPConnection("127.0.0.1", port_of(url), timeout=20)
    connection.request("GET", f"/{path}")
    welcome = connection.getresponse()
    welcome.read()
    assert (welcome.status, urljoin(url, welcome.headers["Location"])) == (
        302,
        urljoin(url, "/accel"),
    )
    cookie = welcome.headers["Set-Cookie"].partition(";")[0]
    for page in ("/accel", "/status", "/accel/state.json"):
        connection.request("GET", page, headers={"Cookie": cookie})
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200
    assert b"acme" in body
    connection.close()


def test_dask_and_etcd_require_cluster_certificate(site: Site, tmp_path: Path) -> None:
    own = site.cluster.settings.dask
    of_another_cluster = cluster_certificates(tmp_path / "tls")
    ports = site.etcd_ports() | {port_of(address) for address in site.dask_addresses()}
    assert len(ports) == 5
    for port in ports:
        assert is_accepted(port, own), "the cluster's own certificate opens the port"
        assert not is_accepted(port, None)
        assert not is_accepted(port, of_another_cluster)


def test_dask_rejects_plaintext(site: Site) -> None:
    addresses = [address.replace("tls://", "tcp://") for address in site.dask_addresses()]

    async def connect_all() -> list[Any]:
        attempts = (connect(address, timeout=2) for address in addresses)
        return await asyncio.gather(*attempts, return_exceptions=True)

    assert [isinstance(response, OSError) for response in asyncio.run(connect_all())] == [True] * 3


def test_etcd_requires_certificate(site: Site) -> None:
    settings = site.cluster.settings.store
    deadlines = Deadlines(read=1.0)
    strangers = (
        replace(settings, ca_file="", cert_file="", key_file=""),
        replace(settings, cert_file="", key_file=""),
    )
    for stranger in strangers:
        with EtcdStore(stranger, deadlines) as store, pytest.raises(StoreUnavailable):
            store.read("record/")


def test_gateway_and_executor_reject_unauthenticated_queries(site: Site) -> None:
    with flight.FlightClient(site.cluster.gateway_urls[0]) as client:
        options = flight.FlightCallOptions(timeout=10)
        with pytest.raises(flight.FlightError):
            client.do_get(flight.Ticket(b"SELECT 1"), options).read_all()
        with pytest.raises((flight.FlightError, NotImplementedError)):
            list(client.list_flights(options=options))
    http_port = port_of(site.cluster.protocol_urls["http"])
    assert http_get(http_port, "/v1/query?sql=SELECT+1")[0] == 401
    (executor,) = site.cluster.view.records(Executor)
    with pytest.raises(Unauthenticated):
        query_executor(executor.address, b"SELECT 1")


def test_no_other_user_reads_a_file_of_a_cluster(started: Started) -> None:
    parent, shards = started.parent, started.shards
    open_to_all = parent / "open-to-all"
    open_to_all.touch()
    open_to_all.chmod(0o644)
    assert files_open_to_others(parent) == [open_to_all]
    assert files_open_to_others(shards) == []
    if os.geteuid() != 0:
        pytest.skip("switching to another user requires root")
    found = subprocess.run(
        [sys.executable, "-c", FIND_AS_NOBODY, str(parent), str(shards), "-type", "f", "-readable"],
        cwd="/",
        capture_output=True,
        text=True,
        check=False,
    )
    assert found.stdout.split() == [str(open_to_all)], found


def test_process_list_contains_no_secret(started: Started) -> None:
    lines = started.of_each(lambda process: " ".join(process.cmdline()))
    assert any("flightsql_gateway" in line for line in lines)
    assert len(started.secrets) >= 4
    for line in lines:
        assert not any(secret in line for secret in started.secrets)
        assert started.tenant not in line, "a command line contains the tenant name"


def files_open_to_others(top: Path) -> list[Path]:
    """Return the files that other users can read, given the modes of all parent directories."""
    found = []
    for directory, directories, files in os.walk(top):
        is_closed = Path(directory).stat().st_mode & 0o011 == 0
        if is_closed:
            directories.clear()
            continue
        paths = (Path(directory, name) for name in files)
        found += [path for path in paths if path.lstat().st_mode & 0o044]
    return found


def port_of(address: str) -> int:
    return int(address.rpartition("://")[2].partition("/")[0].rpartition(":")[2])


def http_get(port: int, page: str) -> tuple[int, bytes]:
    """Return the status and body, or status 0 if the port does not serve HTTP."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2)
    try:
        connection.request("GET", page)
        response = connection.getresponse()
        return response.status, response.read()
    except OSError, http.client.HTTPException:
        return 0, b""
    finally:
        connection.close()


def is_accepted(port: int, presented: TlsFiles | None) -> bool:
    """Return whether a TLS server accepts a connection with the certificate `presented`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if presented is not None:
        context.load_cert_chain(presented.cert_file, presented.key_file)
    try:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=1) as plain,
            context.wrap_socket(plain) as connection,
        ):
            return connection.recv(1) != b""  # Dask sends a greeting first.
    except TimeoutError:
        return True  # The server is waiting for a request.
    except OSError:
        return False
