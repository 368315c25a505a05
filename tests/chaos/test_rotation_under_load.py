"""A cluster with TLS to executors replaces every certificate, token and key without one failure."""

from __future__ import annotations

import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from adbc_driver_flightsql import dbapi
from authorities import Authority, write_pem
from executor_results import query_executor
from query_results import hosts_of, publish_all
from shipped_defaults import executes_repeats
from waiting import wait_until

from accel_dask.client import connect
from accel_dask.errors import ExecutorUnavailable
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.certificate_warnings import CertificateWarnings
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.pem import Pem
from accel_dask.wire.ticket_calls import Connections
from accel_dask.wire.tls import ExecutorTls

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.timeout(600)]

ROWS, SECONDS = 4000, 90
TOTAL = sum(range(ROWS))
PORTS = range(24500, 24532)


def write_cluster_certificate(directory: Path, pem: Pem) -> None:
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name, content in {"ca.pem": pem.ca, "both": pem.cert + pem.key}.items():
        (directory / "new").write_bytes(content)
        (directory / "new").rename(directory / name)
    for name in ("cluster.pem", "cluster.key"):  # etcd must never read half of a pair.
        if not (directory / name).exists():
            (directory / name).symlink_to("both")


def presents(address: str, pem: Pem) -> bool:
    """Return whether the server at `address` presents the certificate in `pem`."""
    host, _, port = address.rpartition("//")[2].rpartition(":")
    context = pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection((host, int(port)), SECONDS) as raw,
        context.wrap_socket(raw, server_hostname=host) as secured,
    ):
        return secured.getpeercert(True) == ssl.PEM_cert_to_DER_cert(pem.cert.decode())


def executors_accept(cluster: LocalAccelCluster, pem: Pem) -> set[bool]:
    with closing(Connections(ExecutorTls(pem))) as pool:
        return {pool.is_responsive(one.address) for one in cluster.view.records(Executor)}


def page_accepts(cluster: LocalAccelCluster, token: str) -> bool:
    url = cluster.dashboard_url.partition("/accel")[0] + "/metrics"
    try:
        urlopen(Request(url, headers={"Authorization": f"Bearer {token}"}), timeout=SECONDS).close()
    except HTTPError:
        return False
    return True


@contextmanager
def checked_queries(url: str, token: str, ca: bytes) -> Iterator[None]:
    """Run distributed queries in one ADBC session, which never logs in again."""
    stop, outcomes = threading.Event(), []

    def run() -> None:
        login = {"username": "acme", "password": token}
        login["adbc.flight.sql.client_option.tls_root_certs"] = ca.decode()
        with dbapi.connect(url, db_kwargs=login, autocommit=True) as connection:
            while not stop.wait(0.02):
                try:
                    with connection.cursor() as cursor:
                        cursor.execute("SELECT sum(id + 0) FROM facts")
                        outcomes.append(cursor.fetchall()[0][0])
                except dbapi.Error as error:
                    outcomes.append(str(error))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        wait_until(lambda: outcomes, SECONDS)
        yield
        count = len(outcomes)
        wait_until(lambda: len(outcomes) > count + 2, SECONDS)
    finally:
        stop.set()
        thread.join()
    print(f"{len(outcomes)} queries")
    assert set(outcomes) == {TOTAL}


@executes_repeats
@pytest.mark.without("rebalancing", because="A move would restart executors.")
def test_everything_is_rotated_without_a_failed_query_or_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    control, old, new = Authority("control"), Authority("old").issue(), Authority("new").issue()
    write_cluster_certificate(tmp_path / "cluster" / "tls", control.issue("localhost", 800))
    (tmp_path / "cluster").chmod(0o700)
    files = write_pem(tmp_path / "executor", old)
    for name in ("ca_file", "cert_file", "key_file"):
        monkeypatch.setenv(f"ACCEL_EXECUTOR_TLS_{name.upper()}", getattr(files, name))
    monkeypatch.setenv("ACCEL_HOST_EXECUTOR_PORTS", f"{PORTS[0]}-{PORTS[-1]}")
    public = write_pem(tmp_path / "gateway", control.issue())
    monkeypatch.setenv("ACCEL_GATEWAY_TLS_CERT_FILE", public.cert_file)
    monkeypatch.setenv("ACCEL_GATEWAY_TLS_KEY_FILE", public.key_file)
    (source := tmp_path / "facts").mkdir()
    for start in range(0, ROWS, 1000):
        pq.write_table(pa.table({"id": range(start, start + 1000)}), source / f"{start}.parquet")
    facts = Dataset(
        tenant=TenantId("acme"),
        name="facts",
        source=SourceSpec(connector="parquet", options=(("path", str(source)),)),
        spread=Spread.SPREAD,
        shard_target_bytes=1,
        merged_shard_bytes=0,
    )
    with LocalAccelCluster(LocalOptions(workers=2, directory=tmp_path / "cluster")) as cluster:
        quota = Quota(executor_memory_bytes=128 * MIB, memory_bytes_per_host=192 * MIB)
        token = cluster.create_tenant("acme", quota)
        url = cluster.gateway_urls[0].replace("grpc:", "grpc+tls:")
        publish_all(cluster, [facts])
        assert len(hosts_of(cluster, "acme", "facts")) == 2
        addresses = {one.address for one in cluster.view.records(Executor)}
        assert {int(address.rpartition(":")[2]) for address in addresses} <= set(PORTS)
        with pytest.raises(ExecutorUnavailable, match="executor_tls"):
            query_executor(min(addresses), b"ticket")
        pids = cluster.pids()

        with (
            checked_queries(url, token, control.ca),
            cluster.dask_client(set_as_default=False) as dask,
        ):
            worker_pids = dask.run(os.getpid)
            for pid in (*pids.values(), *worker_pids.values()):
                os.kill(pid, signal.SIGHUP)

            def warned() -> set[str]:
                return {one.process for one in cluster.view.records(CertificateWarnings)}

            # A half-written file is reported by both hosts and the gateway, and changes nothing.
            write_pem(tmp_path / "executor", replace(old, key=old.key[:99]))
            wait_until(lambda: len(warned()) == 3, SECONDS)
            write_pem(tmp_path / "executor", replace(old, ca=old.ca + new.ca))
            wait_until(lambda: not warned(), SECONDS)
            both = replace(new, ca=old.ca + new.ca)
            wait_until(lambda: executors_accept(cluster, both) == {True}, SECONDS)
            write_pem(tmp_path / "executor", both)
            wait_until(lambda: executors_accept(cluster, new) == {True}, SECONDS)

            renewed = control.issue("localhost", 900)
            write_cluster_certificate(tmp_path / "cluster" / "tls", renewed)
            write_pem(tmp_path / "gateway", renewed)
            nannies = [one["nanny"] for one in dask.scheduler_info()["workers"].values()]
            servers = [url, cluster.scheduler_address, *worker_pids, *nannies]
            wait_until(lambda: all(presents(one, renewed) for one in servers), SECONDS)

            token_file = Path(cluster.settings.web.token_file)
            old_token = token_file.read_text().strip()
            token_file.write_text("a new token")
            wait_until(lambda: page_accepts(cluster, "a new token"), SECONDS)
            assert not page_accepts(cluster, old_token)

            write_pem(tmp_path / "executor", new)
            command = ["cluster", "rotate-key", "--yes", "--keep-old", "10s", "--config"]
            config = str(cluster.directory / "accel.toml")
            subprocess.run([sys.executable, "-m", "accel_dask.cli", *command, config], check=True)

            def key_counts() -> set[int]:
                return {len(one.key_ids) for one in cluster.view.records(Executor)}

            wait_until(lambda: key_counts() == {1}, SECONDS)
            assert {one.address for one in cluster.view.records(Executor)} == addresses
            assert executors_accept(cluster, both) == {True}
            assert executors_accept(cluster, replace(old, ca=new.ca)) == {False}

            # New executors and new connections use the new files.
            publish_all(cluster, [replace(facts, name="more", sort_by=("id",))])

        with cluster.dask_client(set_as_default=False) as dask:
            with connect(url, user="acme", token=token, tls_ca_file=public.ca_file) as session:
                partitions = session.table("more").to_dask_dataframe()
                assert dask.compute(partitions["id"].sum()).result() == TOTAL
                receipts = session._transport.action("accel.receipts", {"last": 20})
            reads = [one["reason"] for one in receipts if "narrowed to the shard" in one["reason"]]
            tickets = [reason for reason in reads if "ticket" in reason]
            assert len(tickets) > len(reads) - len(tickets), "shards are read without the gateway"
            assert dask.run(os.getpid) == worker_pids
        assert cluster.pids() == pids
