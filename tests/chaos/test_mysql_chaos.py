"""A real cluster behind MySQL's protocol: shards on two hosts, damaged messages, idle sessions."""

from __future__ import annotations

from contextlib import ExitStack, closing
from types import SimpleNamespace

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gateway_world import flights
from mariadb_server import MariaDbServer
from mysql_cases import TABLES, ask, cases, connect, differences_in_section, load
from mysql_wire import RawClient, send_mutations
from mysql_world import HIDDEN

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.tenant import MIB, Quota

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]


def publish(cluster, directory, tenant, name, rows, shard_rows=40, **fields):
    for number, batch in enumerate(rows.to_batches(shard_rows)):
        pq.write_table(pa.table(batch), directory / f"{number}.parquet")
    source = SourceSpec(connector="parquet", options=(("path", str(directory)),))
    cluster.create_dataset(
        Dataset(tenant=tenant, name=name, source=source, shard_target_bytes=1, **fields)
    )
    cluster.publish(tenant, name)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    options = LocalOptions(workers=2, gateway_port=0, mysql=True, mysql_port=0)
    with LocalAccelCluster(options) as cluster:
        token = cluster.create_tenant("acme", Quota(logins_per_second=10_000))
        cluster.create_tenant("rival")
        for name, rows in {**TABLES, "flights": flights(rows=30)}.items():
            publish(
                cluster, tmp_path_factory.mktemp(name), "acme", name, rows, spread=Spread.SPREAD
            )
        secrets = pa.table({HIDDEN: [HIDDEN]})
        publish(cluster, tmp_path_factory.mktemp("rival"), "rival", "secrets", secrets)
        yield SimpleNamespace(
            pids=cluster.pids,
            port=int(cluster.protocol_urls["mysql"].rpartition(":")[2]),
            token=token,
            memory=psutil.Process(cluster.pids()["gateway-0"]).memory_info,
        )


def test_two_host_results_match_mariadb(site):
    with (
        closing(MariaDbServer()) as server,
        server.connect() as mariadb,
        connect(site.port, password=site.token) as client,
    ):
        load(mariadb, "utf8mb4_nopad_bin")
        found = [
            difference
            for subject in list(cases())[:-1]
            for difference in differences_in_section(client, mariadb, subject)
        ]
        assert "\n".join(found) == ""


def test_corrupted_messages_cause_no_crash_or_leak(site):
    pids = site.pids()
    send_mutations(site.port, site.token, 1000, HIDDEN.encode(), seed=1)
    before = site.memory().rss
    send_mutations(site.port, site.token, 10_000, HIDDEN.encode(), seed=2)
    assert site.memory().rss - before < 32 * MIB
    assert site.pids() == pids
    with connect(site.port, password=site.token) as client:
        assert ask(client, "SELECT COUNT(*) FROM flights") == [(30,)]


def test_a_thousand_idle_sessions_take_little_memory(site):
    before = site.memory().rss
    with ExitStack() as clients:
        for _ in range(1000):
            client = clients.enter_context(RawClient(site.port))
            client.log_in(site.token)
            client.ask()
        assert site.memory().rss - before < 100 * MIB
