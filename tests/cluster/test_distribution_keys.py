"""Datasets with a distribution key on three real hosts. Every result equals plain DuckDB's.

`ACCEL_KEYED_CLUSTER_QUERIES` sets the number of random statements for each user.
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import Final

import duckdb
import pytest
from iceberg_deletes import add_equality_deletes
from keyed_queries import KEYED_TABLES, KEYS, REPLICATED, KeyedQueryWriter
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table
from pyiceberg.types import LongType
from query_results import (
    GatewayClient,
    Refused,
    difference,
    gateway_client,
    hosts_of,
    plain_result,
    publish_all,
)
from typer.testing import CliRunner
from waiting import wait_until
from whole_cluster import Lakehouse, querying

from accel_dask import admin
from accel_dask.cli.main import app
from accel_dask.errors import AccelError, ExecutorUnavailable, GatherLimit, NotResident, TextLimit
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.ids import DatasetId
from accel_dask.model.moves import active_move, drain_progress
from accel_dask.model.tenant import MIB, Quota
from accel_dask.worker_plugin.copies.exchange import MIN_BYTES

QUERIES: Final = int(os.environ.get("ACCEL_KEYED_CLUSTER_QUERIES", "40"))
HOSTS: Final = 3
POLICY: Final = "v % 4 <> 1"
LARGE: Final = """SELECT (i % 3001 - 1500)::INTEGER AS k, i AS v, i / 2 AS ratio
    FROM range({}, {} + 9000) t(i)"""
JOIN: Final = """SELECT count(*) AS n, count(DISTINCT a.k) AS keys, max(a.v - b.v) AS gap
    FROM clicks a JOIN sales b ON a.k = b.k"""
"""This statement exceeds the tenant's `max_gather_rows` unless the tables are colocated."""

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.timeout(300 + QUERIES),
    pytest.mark.without("result_cache", because="repeated statements must reach the executors"),
]


@dataclass
class Site:
    cluster: LocalAccelCluster
    lakehouse: Lakehouse
    plain: duckdb.DuckDBPyConnection
    token: str
    client: GatewayClient

    def append(self, table: str, select: str) -> None:
        """Add rows to the Iceberg table and to its copy in DuckDB, creating both if necessary."""
        rows = self.plain.sql(select).to_arrow_table()
        self.plain.execute(f"CREATE TABLE IF NOT EXISTS {table} AS FROM ({select}) LIMIT 0")
        self.plain.execute(f"INSERT INTO {table} {select}")
        self.lakehouse.catalog.create_table_if_not_exists(f"ns.{table}", rows.schema)
        self.commit(table, lambda loaded: loaded.append(rows))

    def commit(self, table: str, change: Callable[[Table], object]) -> None:
        """Change the Iceberg table, retrying if the commit conflicts with the master's tag."""

        def has_committed() -> bool:
            with suppress(CommitFailedException):
                change(self.lakehouse.catalog.load_table(f"ns.{table}"))
                return True
            return False

        wait_until(has_committed)

    def set_key(self, table: str, key: str) -> None:
        name = DatasetId("acme", table)
        admin.change_dataset(self.cluster.store, name, lambda one: replace(one, distribute_by=key))
        self.cluster.publish("acme", table)

    def check(self, sql: str) -> None:
        assert not difference(plain_result(self.plain, sql), self.client.ask(sql)), sql


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    lakehouse = Lakehouse(tmp_path_factory.mktemp("lake"))
    with ExitStack() as stack:
        plain = stack.enter_context(duckdb.connect(config={"threads": 1}))
        stack.enter_context(pytest.MonkeyPatch.context()).setenv(
            "ACCEL_MASTER_REBALANCE_SECONDS", "2"
        )
        cluster = stack.enter_context(LocalAccelCluster(LocalOptions(workers=HOSTS)))
        quota = Quota(
            executor_memory_bytes=256 * MIB, memory_bytes_per_host=512 * MIB, max_gather_rows=2000
        )
        token = cluster.create_tenant("acme", quota)
        client = stack.enter_context(gateway_client(cluster, "acme", token))
        site = Site(cluster, lakehouse, plain, token, client)
        tables = KEYED_TABLES | {"clicks": LARGE.format(0, 0), "sales": LARGE.format(7, 7)}
        datasets = []
        for name, select in tables.items():
            site.append(name, select)
            fields = {"spread": Spread.EVERYWHERE if name in REPLICATED else Spread.SPREAD}
            if name in KEYS or name not in KEYED_TABLES:
                fields |= {"distribute_by": "k", "buckets": 6, "replicas": 1 + (name == "users")}
            datasets.append(lakehouse.dataset("acme", name, **fields))
        publish_all(cluster, datasets)
        assert len(hosts_of(cluster, "acme", "clicks")) == HOSTS
        yield site


def check_random_statements(
    client: GatewayClient, plain: duckdb.DuckDBPyConnection, seed: str
) -> None:
    writer, matched = KeyedQueryWriter(seed), 0
    for sql in (writer.query() for _ in range(QUERIES)):
        try:
            expected, found = plain_result(plain, sql), client.ask(sql)
        except duckdb.BinderException, duckdb.NotImplementedException:
            continue
        except Refused as refused:
            if refused.code != TextLimit.code:  # A few statements have too many joins.
                raise AssertionError(sql) from refused
        else:
            assert not difference(expected, found), sql
            matched += 1
    assert matched > QUERIES // 2


def test_random_statements_equal_duckdb(site: Site) -> None:
    check_random_statements(site.client, site.plain, "administrator")
    site.check(JOIN)


def test_random_statements_of_a_restricted_user_equal_duckdb(site: Site) -> None:
    tables = [*KEYED_TABLES, "clicks", "sales"]
    site.cluster.create_role("acme", "some", *(Grant(table=t, where=POLICY) for t in tables))
    token = site.cluster.create_user("acme", "ann", ["some"])
    with duckdb.connect(config={"threads": 1}) as visible:
        for table in tables:
            visible.from_arrow(
                site.plain.sql(f"FROM {table} WHERE {POLICY}").to_arrow_table()
            ).create(table)
        with gateway_client(site.cluster, "ann", token) as client:
            check_random_statements(client, visible, "restricted")
            assert not difference(plain_result(visible, JOIN), client.ask(JOIN))


def test_key_that_is_widened_stays_colocated_after_a_refresh(site: Site) -> None:
    site.commit("sales", lambda t: t.update_schema().update_column("k", LongType()).commit())
    site.plain.execute("ALTER TABLE sales ALTER k TYPE BIGINT")
    keys = "SELECT unnest([-1500, -1, 5, NULL, 1 << 30]::BIGINT[]) * unnest([1, 1, 1, 1, 64]) AS k"
    site.append("sales", f"SELECT k, -9::BIGINT AS v, 0.5::DOUBLE AS ratio FROM ({keys})")
    site.append("clicks", LARGE.format(20_000, 20_000))
    for table in ("sales", "clicks"):
        site.cluster.publish("acme", table)
    site.check(JOIN)
    site.check(f"SELECT k, count(*) AS n FROM sales WHERE k IN (-1, {2**36}) GROUP BY k")


def test_unsuitable_key_fails_and_another_key_makes_a_new_epoch(site: Site) -> None:
    with pytest.raises(AccelError, match=r"ratio.*DOUBLE"):
        site.set_key("sales", "ratio")
    site.check(JOIN)
    site.set_key("sales", "v")
    site.check("SELECT count(DISTINCT v) AS n FROM sales")
    with pytest.raises(Refused, match="max_gather_rows"):
        site.client.ask(JOIN)
    site.set_key("sales", "k")
    site.check(JOIN)


def test_deleted_rows_leave_their_buckets_and_return_with_a_rollback(site: Site) -> None:
    site.append("refunds", LARGE.format(3, 3))
    publish_all(
        site.cluster, [site.lakehouse.dataset("acme", "refunds", distribute_by="k", buckets=6)]
    )
    queries = (JOIN.replace("sales", "refunds"), "SELECT k, v FROM refunds WHERE k IN (-1497, 8)")
    gone = site.plain.sql("SELECT v FROM refunds WHERE v % 3 = 0").to_arrow_table()
    site.commit("refunds", lambda table: add_equality_deletes(table, gone))
    site.cluster.publish("acme", "refunds")
    site.plain.execute("DELETE FROM refunds WHERE v % 3 = 0")
    for sql in queries:
        site.check(sql)
    config = ["--config", str(site.cluster.directory / "accel.toml")]
    outcome = CliRunner().invoke(app, ["rollback", "acme.refunds", *config])
    assert outcome.exit_code == 0, outcome.output
    assert site.cluster.view.serving_epoch(DatasetId("acme", "refunds")).restored_from == 1
    site.plain.execute(f"CREATE OR REPLACE TABLE refunds AS {LARGE.format(3, 3)}")
    for sql in queries:
        site.check(sql)


def test_advice_of_a_refusal_makes_the_query_run(site: Site) -> None:
    tables = {"taps": LARGE.format(1, 1), "swipes": LARGE.format(2, 2), "few": "FROM loose"}
    for name, select in tables.items():
        for part in range(HOSTS):
            site.append(name, f"FROM ({select}) WHERE v % {HOSTS} = {part}")
    fields = {"spread": Spread.SPREAD, "shard_target_bytes": 1, "merged_shard_bytes": 0}
    publish_all(site.cluster, [site.lakehouse.dataset("acme", name, **fields) for name in tables])
    config = ["--config", str(site.cluster.directory / "accel.toml")]
    sql = "SELECT count(*) AS n FROM taps JOIN swipes USING (k) JOIN few ON few.v = taps.v"
    with pytest.raises(Refused) as raised:
        site.client.ask(sql)
    assert raised.value.code == GatherLimit.code
    commands = str(raised.value).split("`")[1::2]
    login = ["--user", "acme", "--token", site.token]
    suggested = CliRunner().invoke(app, ["suggest", "acme.taps", *login, *config]).output
    for command in commands:
        assert command in suggested
        outcome = CliRunner().invoke(app, [*shlex.split(command)[1:], *config])
        assert outcome.exit_code == 0, outcome.output
    site.check(sql)


def test_hosts_exchange_the_rows_of_large_files(site: Site) -> None:
    rows = 1 + MIN_BYTES // (16 * HOSTS)  # A hash takes at least 16 bytes in any file.
    for first in range(0, HOSTS * rows, rows):
        numbers = f"range({first}, {first + rows}) t(i)"
        site.append("wide", f"SELECT i % 997 AS k, md5(i::TEXT) AS v FROM {numbers}")
    wide = site.lakehouse.dataset("acme", "wide", spread=Spread.SPREAD, distribute_by="k")
    publish_all(site.cluster, [wide])
    site.check("SELECT k, count(*) AS n, bit_xor(hash(v)) AS v FROM wide GROUP BY k ORDER BY k")
    with site.cluster.dask_client() as dask:
        hosts = dask.sync(dask.scheduler.broadcast, msg={"op": "accel_inventory"}, nanny=True)
    assert any(json.loads(one["ok"])["splits"]["downloaded"] for one in hosts.values())
    admin.delete_dataset(site.cluster.store, wide.dataset_id)


@pytest.mark.chaos
def test_no_query_fails_while_buckets_leave_a_host_and_return(site: Site) -> None:
    cluster = site.cluster
    with querying(cluster, "acme", site.token, JOIN, clients=1) as load:
        load.wait_more(3)
        admin.drain_workers(cluster.store, "worker-0")
        cluster.mirror.wait_for(lambda view: drain_progress(view, "worker-0").is_done, 120)
        load.wait_more(3)
        admin.resume_workers(cluster.store, "worker-0")
        cluster.mirror.wait_for(lambda view: "worker-0" in hosts_of(cluster, "acme", "sales"), 120)
        cluster.mirror.wait_for(lambda view: active_move(view, "acme") is None, 120)
        load.wait_more(3)
    assert load.errors == []
    assert set(load.results) == set(site.plain.sql(JOIN).fetchall())


@pytest.mark.chaos
def test_queries_are_right_or_unavailable_until_a_killed_host_is_replaced(site: Site) -> None:
    cluster = site.cluster
    assert "worker-1" in hosts_of(cluster, "acme", "sales")
    cluster.stop_process("worker-1", kill=True)

    def is_repaired() -> bool:
        is_replaced = "worker-1" not in hosts_of(cluster, "acme", "sales")
        try:
            site.check(JOIN)
        except Refused as refused:
            assert refused.code == NotResident.code  # noqa: PT017
            return False
        except AssertionError as error:
            assert ExecutorUnavailable.code in str(error)  # noqa: PT017
            return False
        return is_replaced

    wait_until(is_repaired, 120)
    site.check(JOIN)
