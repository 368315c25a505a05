"""Shards are loaded and evicted on a real cluster while queries run."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb
import pytest
from adbc_driver_flightsql import dbapi
from typer.testing import CliRunner
from waiting import wait_until
from whole_cluster import adbc, querying, run_query

from accel_dask.cli.main import app
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Rollup, SourceSpec, Spread
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.model.tenant import MIB, Quota

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.without(
        "automatic_rollups", because="A rollup would compete with the shards for memory."
    ),
]

DAYS = 6
MOVES = int(os.environ.get("ACCEL_CHAOS_MOVES", "40"))
SUMS = "SELECT count(*), CAST(sum(amount) AS BIGINT) AS total, min(day), max(day) FROM sales"
TIMEOUT_SECONDS = 120


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ACCEL_MASTER_RESIDENCY_SECONDS", "1")
        with LocalAccelCluster(LocalOptions(workers=2)) as running:
            yield running


@dataclass
class Shop:
    """A tenant with one shard per day, and memory for two shards per host."""

    cluster: LocalAccelCluster
    dataset: Dataset
    token: str
    directory: Path

    @property
    def login(self) -> tuple[str, str, str]:
        return self.cluster.gateway_urls[0], self.dataset.tenant, self.token

    def expected(self, sql: str) -> Any:
        return duckdb.sql(f"WITH sales AS (FROM '{self.directory}/*.parquet') {sql}").fetchall()[0]

    def hot_days(self) -> set[int]:
        route = build_routing(self.cluster.view).datasets[self.dataset.dataset_id]
        hot = {a.shard_id for e in route.executors if not e.is_cold for a in e.attachments}
        return {day for day, shard in enumerate(route.shards) if shard.shard_id in hot}

    def run(self, *arguments: str) -> str:
        config = ("--config", str(self.cluster.directory / "accel.toml"))
        result = CliRunner().invoke(app, [*arguments, *config], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.output

    def pin(self, day: int) -> None:
        self.run("dataset", "set", str(self.dataset.dataset_id), f"pin_where=day = {day}")

    def report(self, rows: str) -> str:
        return str(json.loads(self.run("residency", self.dataset.tenant, "--json"))[rows])


def open_shop(cluster: LocalAccelCluster, directory: Path, tenant: str, **fields: Any) -> Shop:
    for day in range(DAYS):
        duckdb.sql(
            f"COPY (SELECT {day} AS day, hash(i, {day}) AS noise, i % ({day} + 2) AS amount "
            "FROM range(300000) t(i)) "
            f"TO '{directory}/{day}.parquet'"
        )
    quota = Quota(executor_memory_bytes=128 * MIB, memory_bytes_per_host=128 * MIB + 13 * MIB // 2)
    token = cluster.create_tenant(tenant, quota)
    dataset = Dataset(
        tenant=TenantId(tenant),
        name="sales",
        source=SourceSpec(connector="parquet", options=(("path", str(directory)),)),
        sort_by=("day",),
        shard_target_bytes=1,
        cold=ColdPolicy.ALLOW,
        **fields,
    )
    cluster.create_dataset(dataset)
    cluster.publish(*dataset.dataset_id)
    return Shop(cluster, dataset, token, directory)


def test_frequently_read_shards_are_loaded_under_queries(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    rollup = Rollup(name="daily", dimensions=("day",), measures=("count(*)",))
    shop = open_shop(cluster, tmp_path, "reads", rollups=(rollup,))
    assert shop.hot_days() == {4, 5}
    first = f"{SUMS} WHERE day = 0"
    with (
        adbc(*shop.login) as connection,
        connection.cursor() as transaction,
        querying(cluster, "reads", shop.token, SUMS, clients=1) as all_days,
        querying(cluster, "reads", shop.token, first, clients=1) as first_day,
    ):
        for sql in ("BEGIN", SUMS):
            transaction.execute(sql)
            transaction.fetchall()
        wait_until(lambda: 0 in shop.hot_days(), TIMEOUT_SECONDS)
        all_days.wait_more(5)
        first_day.wait_more(5)
        transaction.execute(SUMS)
        assert transaction.fetchall() == [shop.expected(SUMS)]
    assert set(all_days.results) == {shop.expected(SUMS)}
    assert set(first_day.results) == {shop.expected(first)}
    name = shop.dataset.dataset_id
    assert [epoch.number for epoch in cluster.view.epochs_of(name)] == [1]
    cluster.wait_for_rollups(*name)
    assert build_routing(cluster.view).datasets[name].rollup_rows == ((1,),) * DAYS
    wait_until(lambda: "admitted at benefit" in shop.report("moves"), TIMEOUT_SECONDS)
    assert "'is_measured': True" in shop.report("residency")
    assert "evicted" in shop.run("residency", "reads.sales")
    with cluster.dask_client() as client:
        assert "evicted" in str(client.sync(client.scheduler.accel_status)["moves"])


def test_query_over_cold_limit_eventually_succeeds(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = open_shop(cluster, tmp_path, "refused")
    shop.run("tenant", "quota", "refused", "max_cold_scan_bytes=1")
    cluster.wait_routed()
    sql = f"{SUMS} WHERE day = 1"
    with pytest.raises(dbapi.Error, match="max_cold_scan_bytes"):
        run_query(*shop.login, sql)

    def succeeds() -> bool:
        with suppress(dbapi.Error):
            assert run_query(*shop.login, sql) == [shop.expected(sql)]
            return True
        return False

    wait_until(succeeds, TIMEOUT_SECONDS)


def test_publish_evicts_shards_unless_they_are_the_only_copy(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    shop = open_shop(cluster, tmp_path, "full")
    one_day = shop.dataset.source.with_options(path=str(tmp_path / "0.parquet"))
    whole = Dataset(tenant=shop.dataset.tenant, name="whole", source=one_day)
    cluster.create_dataset(whole)
    cluster.publish(*whole.dataset_id)
    assert shop.hot_days() == {5}
    sql = f"{SUMS} WHERE day = 5"
    expected = shop.expected(sql)
    (tmp_path / "5.parquet").unlink()
    shop.pin(1)
    wait_until(lambda: "5.parquet" in shop.report("residency"), TIMEOUT_SECONDS)
    assert run_query(*shop.login, sql) == [expected]


@pytest.mark.chaos
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("spread", [Spread.TOGETHER, Spread.SPREAD])
def test_results_stay_correct_through_moves_and_master_kills(
    cluster: LocalAccelCluster, tmp_path: Path, spread: Spread
) -> None:
    shop = open_shop(cluster, tmp_path, spread.value, spread=spread)
    # Memory for one shard only, so each eviction replaces the executor.
    shop.run("tenant", "quota", spread.value, "memory_bytes_per_host=132MiB")
    with querying(cluster, spread.value, shop.token, SUMS) as load:
        for move in range(MOVES):
            before = shop.hot_days()
            day = min(set(range(DAYS)) - before)
            shop.pin(day)
            if move % 8 == 3:
                wait_until(lambda was=before: shop.hot_days() != was, TIMEOUT_SECONDS)
                os.kill(cluster.pids()["scheduler"], 9)
            wait_until(lambda day=day: day in shop.hot_days(), TIMEOUT_SECONDS)
            load.wait_more(3)
    assert set(load.results) == {shop.expected(SUMS)}
