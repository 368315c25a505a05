"""The full lifecycle on a real cluster: publish, load, validate, query and retire."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from accounts import ACCOUNTS, make_accounts, transfer, writing
from adbc_driver_flightsql import dbapi
from batches import divided
from footprint import publish_many, shard_files
from freezing import frozen
from olap_world import Worlds
from store_support import wait_compacted
from typer.testing import CliRunner
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, adbc, querying, run_query

from accel_dask import admin
from accel_dask.cli.main import app
from accel_dask.errors import LoadError
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import SourceSpec
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB, Quota, user_path

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster(LocalOptions()) as running:
        yield running


def test_published_table_is_queried_from_memory(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    expected = lakehouse.write("walk", 1)
    token = cluster.create_tenant("walker")
    cluster.create_dataset(lakehouse.dataset("walker", "walk"))
    published = cluster.publish("walker", "walk")
    cluster.wait_routed()
    assert published.is_new
    assert published.epoch.state is EpochState.READY
    check_result = run_query(cluster.gateway_urls[0], "walker", token, CHECK.format(table="walk"))
    assert check_result == [expected]


def test_etcd_of_test_clusters_compacts(cluster: LocalAccelCluster) -> None:
    wait_compacted(cluster.store)


def test_gateway_uses_no_huge_pages(cluster: LocalAccelCluster) -> None:
    status = Path(f"/proc/{cluster.pids()['gateway-0']}/status").read_text()
    assert "THP_enabled:\t0" in status


def test_dask_keeps_a_short_history_in_each_of_its_processes(cluster: LocalAccelCluster) -> None:
    def of_scheduler(dask_scheduler: Any) -> tuple[int, ...]:
        tasks = dask_scheduler.plugins["task-stream"].buffer
        return dask_scheduler.transition_log.maxlen, dask_scheduler.monitor.maxlen, tasks.maxlen

    def of_worker(dask_worker: Any) -> tuple[int, ...]:
        return dask_worker.state.stimulus_log.maxlen, dask_worker.monitor.maxlen

    def samples_of_nanny(dask_worker: Any) -> int:
        return len(dask_worker.monitor.quantities["time"])

    def timers(dask_scheduler: Any = None, dask_worker: Any = None) -> tuple[float | None, bool]:
        callbacks = (dask_scheduler or dask_worker).periodic_callbacks
        tick = callbacks.get("tick")
        return tick and tick.callback_time, "profile" in callbacks

    def keys_left(dask_scheduler: Any = None, dask_worker: Any = None) -> tuple[bool, int]:
        from dask.utils import key_split

        forgetting = (dask_scheduler or dask_worker).periodic_callbacks["accel-dask-keys"]
        key_split(("accel-load", "of long ago"))
        forgetting.callback()
        return forgetting.is_running(), key_split.cache_info().currsize

    with cluster.dask_client(set_as_default=False) as client:
        client.wait_for_workers(1, timeout=60)
        client.get_task_stream()  # As the dashboard does.
        assert client.run_on_scheduler(of_scheduler) == (100, 1000, 1000)
        assert list(client.run(of_worker).values()) == [(100, 1000)]
        assert list(client.run(samples_of_nanny, nanny=True).values()) == [1]
        assert client.run_on_scheduler(timers) == (2000, False)
        assert list(client.run(timers).values()) == [(2000, False)]
        assert list(client.run(timers, nanny=True).values()) == [(None, False)]
        assert client.run_on_scheduler(keys_left) == (True, 0)
        assert list(client.run(keys_left).values()) == [(True, 0)]


def test_publishing_the_same_snapshot_again_makes_no_new_epoch(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    lakehouse.write("same", 1)
    cluster.create_tenant("repeater")
    cluster.create_dataset(lakehouse.dataset("repeater", "same"))
    first = cluster.publish("repeater", "same")
    second = cluster.publish("repeater", "same")
    assert not second.is_new
    assert second.epoch.number == first.epoch.number


def test_epochs_switched_under_load_are_never_mixed_and_no_query_fails(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    expected = [lakehouse.write("busy", 1)]
    token = cluster.create_tenant("busy")
    cluster.create_dataset(lakehouse.dataset("busy", "busy"))
    cluster.publish("busy", "busy")
    cluster.wait_routed()
    sql = CHECK.format(table="busy")
    with querying(cluster, "busy", token, sql, clients=4) as load:
        load.wait_more(4)
        for version in range(2, 9):
            expected.append(lakehouse.write("busy", version, rows=1000 + version))
            cluster.publish("busy", "busy")
            wait_until(lambda newest=expected[-1]: newest in load.results or bool(load.errors))
        load.wait_more(20)
    assert load.errors == []
    assert set(load.results) == set(expected), "clients saw every epoch, and nothing else"


def test_other_tenants_dataset_is_indistinguishable_from_missing(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    lakehouse.write("secret", 1)
    lakehouse.write("own", 1)
    cluster.create_tenant("owner")
    stranger = cluster.create_tenant("stranger")
    cluster.create_dataset(lakehouse.dataset("owner", "secret"))
    cluster.create_dataset(lakehouse.dataset("stranger", "own"))
    cluster.publish("owner", "secret")
    cluster.publish("stranger", "own")
    cluster.wait_routed()
    errors = []
    for name in ("secret", "owner.secret", "missing", "nobody.missing"):
        with pytest.raises(dbapi.Error) as caught:
            run_query(cluster.gateway_urls[0], "stranger", stranger, f"SELECT * FROM {name}")
        text = str(caught.value).replace(name, "...")
        assert "Traceback" not in text
        assert "/" not in text.replace("https://", "")
        errors.append(text)
    assert len(set(errors)) == 1, errors


def test_dataset_lifecycle_through_cli(
    cluster: LocalAccelCluster, lakehouse: Lakehouse, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Create, publish, query, roll back, hold and release a dataset with the CLI alone."""
    monkeypatch.setenv("ACCEL_CONFIG", str(cluster.directory / "accel.toml"))
    monkeypatch.setenv("COLUMNS", "250")

    def run(*command: str) -> str:
        done = CliRunner().invoke(app, command)
        assert done.exit_code == 0, (command, done.output, done.exception)
        return done.output

    token = re.search(r"token (\S+)", run("tenant", "create", "typist"))
    assert token is not None
    monkeypatch.setenv("ACCEL_USER", "typist")
    monkeypatch.setenv("ACCEL_TOKEN", token[1])
    first = lakehouse.write("typed", 1)
    source = ("--table", "ns.typed", "--catalog-uri", lakehouse.catalog_uri)
    assert "1,000 rows in 1 file, " in run(
        "dataset", "create", "typist.typed", *source, "--publish"
    )

    def check_result() -> tuple[int, ...]:
        cluster.wait_routed()
        text = run("query", "--csv", CHECK.format(table="typed"))
        return tuple(int(value) for value in text.splitlines()[1].split(","))

    assert check_result() == first
    run("dataset", "set", "typist.typed", "poll=0.1")
    second = lakehouse.write("typed", 2, rows=2000)
    wait_until(lambda: check_result() == second)
    assert "held" not in run("status")
    run("dataset", "rollback", "typist.typed", "--because", "wrong values")
    assert check_result() == first
    third = lakehouse.write("typed", 3, rows=3000)
    assert "(wrong values)" in run("status")
    assert "already serves" in run("publish", "typist.typed")
    assert check_result() == first
    run("dataset", "release", "typist.typed")
    assert check_result() == third
    assert "typist.typed" not in run("status").splitlines()[0]


def test_new_tenant_can_log_in_immediately(cluster: LocalAccelCluster) -> None:
    token = cluster.create_tenant("newcomer")
    view = read_view(cluster.store)
    (gateway,) = view.records(Gateway)
    assert gateway.latest_revision >= view.entries[user_path("newcomer")].mod_revision
    assert run_query(cluster.gateway_urls[0], "newcomer", token, "SELECT 1")


def test_command_warns_about_a_frozen_gateway_and_still_prints_the_token(
    cluster: LocalAccelCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_CONFIG", str(cluster.directory / "accel.toml"))
    monkeypatch.setattr("accel_dask.cli.connection.CONFIRM_SECONDS", 0.0)
    (gateway,) = cluster.view.records(Gateway)
    with frozen(cluster.pids()["gateway-0"]):
        done = CliRunner().invoke(app, ["tenant", "create", "delayed"])
    assert done.exit_code == 0, done.output
    assert gateway.gateway in done.stderr
    cluster.wait_routed()
    assert run_query(cluster.gateway_urls[0], "delayed", done.stdout.split()[-1], "SELECT 1")


def test_a_wrong_token_is_refused(cluster: LocalAccelCluster) -> None:
    cluster.create_tenant("locked")
    for user, token in (("locked", "wrong"), ("nobody", "wrong"), ("locked", "")):
        with (
            pytest.raises(dbapi.Error, match=r"(?i)unauthenticated"),
            adbc(cluster.gateway_urls[0], user, token) as connection,
            connection.cursor() as cursor,
        ):
            cursor.execute("SELECT 1")


def test_failed_publish_keeps_serving_epoch_and_reports_reason(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    expected = lakehouse.write("fragile", 1)
    token = cluster.create_tenant("fragile")
    cluster.create_dataset(lakehouse.dataset("fragile", "fragile"))
    before = cluster.publish("fragile", "fragile").epoch
    files_before = shard_files(cluster)
    lakehouse.write("fragile", 2)
    for file in lakehouse.data_files("fragile"):
        file.write_bytes(b"this is not Parquet")
    with pytest.raises(LoadError, match="FAILED"):
        cluster.publish("fragile", "fragile")
    cluster.wait_routed()
    check_result = run_query(
        cluster.gateway_urls[0], "fragile", token, CHECK.format(table="fragile")
    )
    assert check_result == [expected]
    serving = cluster.view.serving_epoch(before.dataset_id)
    assert serving is not None
    assert serving.number == before.number
    wait_until(lambda: shard_files(cluster) == files_before)


def test_publish_over_quota_fails_and_names_budget(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    lakehouse.write("large", 1, rows=300_000)
    quota = Quota(memory_bytes_per_host=65 * MIB, executor_memory_bytes=64 * MIB + 900_000)
    cluster.create_tenant("small", quota)
    cluster.create_dataset(lakehouse.dataset("small", "large"))
    with pytest.raises(LoadError, match="small") as caught:
        cluster.publish("small", "large")
    assert "memory_bytes_per_host" in str(caught.value) or "budget" in str(caught.value)


def test_missing_source_fails_epoch_with_its_path(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    lakehouse.write("gone", 1)
    cluster.create_tenant("lost")
    options = {"catalog_uri": "sqlite:////no/such/place.db", "table": "ns.gone"}
    dataset = lakehouse.dataset("lost", "gone")
    source = SourceSpec(connector="iceberg", options=tuple(sorted(options.items())))
    cluster.create_dataset(replace(dataset, source=source))
    with pytest.raises(LoadError, match="no/such/place"):
        cluster.publish("lost", "gone")


def test_killed_executor_recovers_and_affects_only_its_tenant(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    expected = lakehouse.write("victim", 1)
    lakehouse.write("other", 1)
    victim = cluster.create_tenant("victim")
    other = cluster.create_tenant("bystander")
    cluster.create_dataset(lakehouse.dataset("victim", "victim"))
    cluster.create_dataset(lakehouse.dataset("bystander", "other"))
    cluster.publish("victim", "victim")
    cluster.publish("bystander", "other")
    cluster.wait_routed()
    sql = CHECK.format(table="victim")
    url = cluster.gateway_urls[0]
    with (
        querying(cluster, "bystander", other, CHECK.format(table="other")) as load,
        adbc(url, "victim", victim, use_cache=False) as connection,
    ):
        load.wait_more(10)
        for _ in range(5):
            pid = _executor(cluster, "victim").pid
            os.kill(pid, signal.SIGKILL)
            with connection.cursor() as cursor:
                cursor.execute(sql)
                assert cursor.fetchall() == [expected]
            wait_until(lambda pid=pid: _executor(cluster, "victim").pid != pid)
        load.wait_more(10)
    assert load.errors == []


@pytest.mark.timeout(400)
def test_changing_database_is_served_as_consistent_snapshot(
    cluster: LocalAccelCluster, worlds: Worlds, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the database is unreadable, the last consistent snapshot is still served."""
    monkeypatch.setenv("ACCEL_CONFIG", str(cluster.directory / "accel.toml"))
    server = worlds.start("postgresql").server
    make_accounts(server.execute)
    token = cluster.create_tenant("bank")
    source = ("--table", "accounts", "--engine", server.uri.replace("//", "//accel@"))
    command = ("dataset", "create", "bank.accounts", *source, "--publish")
    result = CliRunner().invoke(app, command)
    assert result.exit_code == 0, result.output
    cluster.wait_routed()
    sql = "SELECT count(*), CAST(sum(balance) AS BIGINT) FROM accounts"
    with querying(cluster, "bank", token, sql) as load:
        with writing(server.execute, transfer):
            assert cluster.publish("bank", "accounts").is_new
        server.execute("ALTER TABLE accounts RENAME TO moved")
        with pytest.raises(LoadError, match="table does not exist"):
            cluster.publish("bank", "accounts")
        server.execute("ALTER TABLE moved RENAME TO accounts")
        load.wait_more()
    assert load.errors == []
    assert set(load.results) == {(ACCOUNTS, 0)}
    extracts = cluster.directory / "extracts"
    assert (extracts / "bank.accounts").is_dir()
    admin.delete_dataset(cluster.store, DatasetId(TenantId("bank"), "accounts"))
    wait_until(lambda: not (extracts / "bank.accounts").exists())


@pytest.mark.parametrize("count", divided([16, 30], quick=0, slow=1))
def test_many_epochs_leak_no_resources(
    cluster: LocalAccelCluster, lakehouse: Lakehouse, count: int
) -> None:
    begun, grown = publish_many(cluster, lakehouse, f"many{count}", count)
    assert grown.more_than(begun) == {}


def _executor(cluster: LocalAccelCluster, tenant: str) -> Executor:
    view = cluster.mirror.wait_for(
        lambda seen: any(e.tenant == tenant and e.pid for e in seen.records(Executor)), 10
    )
    running = [e for e in view.records(Executor) if e.tenant == tenant]
    return max(running, key=lambda e: e.generation)
