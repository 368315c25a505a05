"""Cold reads on a real cluster: shards that are not in memory are read from the source's files."""

from __future__ import annotations

import datetime as dt
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from adbc_driver_flightsql import dbapi
from freezing import frozen
from iceberg_deletes import add_position_deletes
from pyarrow import flight
from pyiceberg.transforms import IdentityTransform
from query_results import difference, gateway_client, plain_result, publish_all
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, adbc, querying, run_query

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, SourceSpec, Spread
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan, ExecutorState
from accel_dask.model.tenant import MIB, Quota
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.scheduler_plugin.status_records import Problem, Severity

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.without(
        "rebalancing", because="The tests kill the executors that they have just looked up."
    ),
]

QUOTA = Quota(executor_memory_bytes=128 * MIB, memory_bytes_per_host=192 * MIB)
DAY = dt.date(2024, 3, 1)


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster(LocalOptions(workers=2)) as running:
        yield running


def executors(view: ClusterView, tenant: str, kind: ExecutorKind) -> list[Executor]:
    """Return the READY executors of the latest plans."""
    plans = [p for p in view.records(ExecutorPlan) if p.tenant == tenant and p.kind is kind]
    paths = {plan.path[1:] for plan in plans}
    return [
        e for e in view.records(Executor) if e.path[1:] in paths and e.state is ExecutorState.READY
    ]


def receipts(
    cluster: LocalAccelCluster, user: str, token: str, last: int = 1
) -> list[dict[str, Any]]:
    with flight.FlightClient(cluster.gateway_urls[0]) as client:
        header = client.authenticate_basic_token(user, token)
        action = flight.Action("accel.receipts", json.dumps({"last": last}).encode())
        (result,) = client.do_action(action, flight.FlightCallOptions(headers=[header]))
        found: list[dict[str, Any]] = json.loads(result.body.to_pybytes())
        return found


# Partly cold datasets


@dataclass
class Mixed:
    """Tables with some cold shards, and the same tables in plain DuckDB."""

    cluster: LocalAccelCluster
    token: str
    plain: duckdb.DuckDBPyConnection


@pytest.fixture(scope="module")
def mixed(cluster: LocalAccelCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mixed]:
    directory = tmp_path_factory.mktemp("mixed")
    lakehouse = Lakehouse(directory / "lake")
    trips = evolved_trips(lakehouse)
    stops = pa.table({"stop": pa.array(range(6), pa.int32()), "label": [f"s{i}" for i in range(6)]})
    events = pa.table(
        {
            "id": pa.array(range(900)),
            "kind": pa.array([f"k{i % 4}" for i in range(900)]),
            "ratio": pa.array([float("nan") if i % 50 == 0 else i / 7 for i in range(900)]),
        }
    )
    for number in range(3):
        folder = directory / "events" / f"part={number}"
        folder.mkdir(parents=True)
        pq.write_table(events.slice(number * 300, 300), folder / "it's [1].parquet")
    (directory / "stops").mkdir()
    pq.write_table(stops, directory / "stops" / "all.parquet")
    small = {"tenant": TenantId("mixed"), "shard_target_bytes": 1}
    fields = {"spread": Spread.SPREAD, "cold": ColdPolicy.ALLOW}
    token = cluster.create_tenant("mixed", QUOTA)
    publish_all(
        cluster,
        (
            lakehouse.dataset("mixed", "trips", shard_target_bytes=1, hot_shards=2, **fields),
            replace(
                _parquet("events", directory / "events", **small, **fields),
                hot_shards=0,
                row_filter="kind <> 'k3'",
            ),
            _parquet("stops", directory / "stops", **small, spread=Spread.EVERYWHERE),
        ),
    )
    with duckdb.connect(config={"threads": 1}) as plain:
        plain.execute("SET TimeZone = 'UTC'")
        for name, rows in (("trips", trips), ("all_events", events), ("stops", stops)):
            plain.register(f"{name}_rows", rows)
            plain.execute(f"CREATE TABLE {name} AS FROM {name}_rows")
        plain.execute(
            "CREATE TABLE events AS SELECT id, kind, "
            "CASE WHEN isnan(ratio) THEN NULL ELSE ratio END AS ratio "
            "FROM all_events WHERE kind <> 'k3'"
        )
        yield Mixed(cluster, token, plain)


def evolved_trips(lakehouse: Lakehouse) -> pa.Table:
    """Write a four-day table with deletes and renamed and added columns. Return its rows."""

    def rows(first: int, day: int, name: str, **more: Any) -> pa.Table:
        numbers = range(first, first + 50)
        return pa.table(
            {
                name: pa.array(numbers, pa.int32()),
                "stop": pa.array([n % 7 for n in numbers], pa.int32()),
                "fare": pa.array([Decimal(n * 3 % 17) for n in numbers], pa.decimal128(9, 2)),
                "day": pa.array([DAY + dt.timedelta(days=day)] * 50),
                **more,
            }
        )

    first = rows(0, 0, "trip")
    table = lakehouse.catalog.create_table("ns.trips", schema=first.schema)
    with table.update_spec() as update:
        update.add_field("day", IdentityTransform(), "day")
    table.append(first)
    table.append(rows(50, 1, "trip"))
    add_position_deletes(table, lambda n: n % 5 == 0)
    with table.update_schema() as update:
        update.rename_column("trip", "ride")
    table.append(rows(100, 2, "ride"))
    with table.update_schema() as update:
        update.add_column("note", _string())
    table.append(rows(150, 3, "ride", note=pa.array(["ü"] * 50)))
    add_position_deletes(table, lambda n: n == 7)
    found: pa.Table = lakehouse.catalog.load_table("ns.trips").scan().to_arrow()
    return found


def _string() -> Any:
    from pyiceberg.types import StringType

    return StringType()


def _parquet(name: str, directory: Path, **fields: Any) -> Dataset:
    options = (("hive", "false"), ("path", str(directory)))
    return Dataset(name=name, source=SourceSpec(connector="parquet", options=options), **fields)


QUERIES = tuple(
    """
SELECT count(*), sum(fare), min(day), max(ride), count(note) FROM trips
SELECT day, count(*) AS n, avg(fare) AS a FROM trips GROUP BY day ORDER BY day
SELECT ride, stop, note FROM trips WHERE ride % 9 = 0 ORDER BY ride
SELECT ride FROM trips WHERE day = DATE '2024-03-01' ORDER BY ride DESC LIMIT 5
SELECT label, sum(fare) AS f FROM trips JOIN stops USING (stop) GROUP BY label ORDER BY label
SELECT kind, count(ratio) AS r, max(ratio) AS m FROM events GROUP BY kind ORDER BY kind
SELECT count(DISTINCT fare), median(fare), string_agg(DISTINCT note, ',') FROM trips
SELECT ride, kind FROM trips JOIN events ON ride = id WHERE stop = 3 ORDER BY ride
SELECT count(*) FROM trips WHERE ride IN (SELECT id FROM events WHERE ratio > 10)
SELECT ride, row_number() OVER (PARTITION BY stop ORDER BY ride) FROM trips ORDER BY ride
SELECT struct_pack(ride), to_json((ride, stop)) AS j FROM trips ORDER BY ride LIMIT 50%
SELECT ride FROM trips WHERE ride % 9 = 0 LIMIT 100
""".strip().splitlines()
)


@pytest.mark.parametrize("sql", QUERIES)
def test_mixed_hot_and_cold_results_match_duckdb(mixed: Mixed, sql: str) -> None:
    with gateway_client(mixed.cluster, "mixed", mixed.token) as client:
        found = client.ask(sql)
    order = range(len(found.names)) if "ORDER BY" in sql else None
    assert difference(plain_result(mixed.plain, sql), found, order) == ""


def test_limit_that_hot_shards_satisfy_does_not_need_cold_executors(mixed: Mixed) -> None:
    cold = executors(mixed.cluster.view, "mixed", ExecutorKind.COLD)
    with frozen(*(executor.pid for executor in cold)):
        found = run_query(
            mixed.cluster.gateway_urls[0], "mixed", mixed.token, "FROM trips LIMIT 70"
        )
    assert len(found) == len({row[0] for row in found}) == 70


def test_status_receipt_and_explain_report_cold_reads(mixed: Mixed) -> None:
    placement = mixed.cluster.view.placement(
        DatasetId(TenantId("mixed"), "trips"),
        mixed.cluster.view.serving(DatasetId(TenantId("mixed"), "trips")).epoch,  # type: ignore[union-attr]
    )
    assert placement is not None
    assert len(placement.cold_shards) == len(placement.hosts) - 2 == 2
    url = mixed.cluster.gateway_urls[0]
    run_query(url, "mixed", mixed.token, "SELECT count(*) FROM trips")
    receipt = receipts(mixed.cluster, "mixed", mixed.token)[0]
    assert receipt["route"] == "hot+cold"
    assert receipt["datasets"][0]["cold_shards"] == 2
    assert "cold: 2 of the 4 shards of mixed.trips@1" in receipt["reason"]
    assert "2 stay at the source: hot_shards is 2" in receipt["reason"]
    lines = run_query(url, "mixed", mixed.token, "EXPLAIN SELECT count(*) FROM trips")
    explained = "\n".join(line for (line,) in lines)
    assert "reads 4 of 4 shards, 2 of them cold" in explained
    assert "part (cold) on" in explained
    run_query(url, "mixed", mixed.token, "SELECT count(*) FROM events")
    receipt = receipts(mixed.cluster, "mixed", mixed.token)[0]
    assert (receipt["route"], receipt["datasets"][0]["cold_shards"]) == ("cold", 3)
    assert receipt["executor"].endswith("(cold)")
    run_query(url, "mixed", mixed.token, "SELECT count(*) FROM stops")
    assert receipts(mixed.cluster, "mixed", mixed.token)[0]["route"] == "hot"


# Executor failures and changed files


def served(
    cluster: LocalAccelCluster, lakehouse: Lakehouse, tenant: str, rows: int = 1000, **fields: Any
) -> tuple[str, tuple[int, ...]]:
    """Publish `facts` with cold reads allowed. Return the token and the expected CHECK result."""
    expected = lakehouse.write("facts", 1, rows=rows)
    token = cluster.create_tenant(tenant, QUOTA)
    dataset = lakehouse.dataset(tenant, "facts", cold=ColdPolicy.ALLOW, **fields)
    publish_all(cluster, [dataset])
    cluster.mirror.wait_for(
        lambda view: len(executors(view, tenant, ExecutorKind.COLD)) == 2,
        30,
        "the cold executors",
    )
    cluster.wait_routed()
    return token, expected


def test_failed_hot_executor_falls_back_to_cold_read(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    token, expected = served(cluster, lakehouse, "killed")
    with querying(cluster, "killed", token, CHECK.format(table="facts")) as load:
        load.wait_more()
        for number in range(3):
            (hot,) = executors(cluster.view, "killed", ExecutorKind.HOT)
            os.kill(hot.pid, signal.SIGKILL if number else signal.SIGSTOP)
            load.wait_more()
            cluster.mirror.wait_for(
                lambda view, old=hot.incarnation: any(
                    e.incarnation != old for e in executors(view, "killed", ExecutorKind.HOT)
                ),
                60,
                "another hot executor",
            )
            load.wait_more()
    assert load.errors == []
    assert set(load.results) == {expected}
    routes = Counter(
        one["route"] for one in receipts(cluster, "killed", token, 1000) if one["reuse"] != "hit"
    )
    assert set(routes) == {"hot", "cold"}, routes


def test_failed_cold_executor_fails_over(cluster: LocalAccelCluster, lakehouse: Lakehouse) -> None:
    token, expected = served(cluster, lakehouse, "cold_killed", hot_shards=0)
    assert executors(cluster.view, "cold_killed", ExecutorKind.HOT) == []
    with querying(cluster, "cold_killed", token, CHECK.format(table="facts")) as load:
        load.wait_more()
        for number, cold in enumerate(executors(cluster.view, "cold_killed", ExecutorKind.COLD)):
            os.kill(cold.pid, signal.SIGSTOP if number else signal.SIGKILL)
            load.wait_more()
    assert load.errors == []
    assert set(load.results) == {expected}


def test_cold_executor_killed_mid_result_gives_typed_error(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    token, _ = served(cluster, lakehouse, "midway", rows=600_000, hot_shards=0)
    with (
        adbc(cluster.gateway_urls[0], "midway", token, use_cache=False) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute("SELECT value, version, part, value || 'x' AS t FROM facts")
        reader = cursor.fetch_record_batch()
        assert reader.read_next_batch().num_rows > 0
        for cold in executors(cluster.view, "midway", ExecutorKind.COLD):
            psutil.Process(cold.pid).kill()
        with pytest.raises((dbapi.Error, OSError, pa.ArrowException)) as caught:
            reader.read_all()
    assert "Traceback" not in str(caught.value)


def test_cold_reads_never_mix_epochs(cluster: LocalAccelCluster, lakehouse: Lakehouse) -> None:
    token, first = served(cluster, lakehouse, "refreshed", hot_shards=0)
    expected = {first}
    with querying(cluster, "refreshed", token, CHECK.format(table="facts")) as load:
        for version in range(2, 5):
            load.wait_more(4)
            expected.add(lakehouse.write("facts", version, rows=1000 + version))
            cluster.publish("refreshed", "facts")
        load.wait_more()
    assert load.errors == []
    assert set(load.results) <= expected
    assert len(load.results) >= 3


def test_changed_file_is_reported_until_next_publish(
    cluster: LocalAccelCluster, tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    file = tmp_path / "data" / "one.parquet"
    pq.write_table(pa.table({"x": list(range(100))}), file)
    token = cluster.create_tenant("changed", QUOTA)
    dataset = _parquet(
        "facts",
        tmp_path / "data",
        tenant=TenantId("changed"),
        cold=ColdPolicy.ALLOW,
        hot_shards=0,
    )
    publish_all(cluster, [dataset])
    url, sql = cluster.gateway_urls[0], "SELECT count(*), sum(x) FROM facts"
    assert run_query(url, "changed", token, sql, use_cache=False) == [(100, 4950)]
    pq.write_table(pa.table({"x": list(range(200))}), tmp_path / "new")
    (tmp_path / "new").replace(file)
    with pytest.raises(dbapi.Error, match=r"COLD_READ_FAILED.*changed.facts.*replaced"):
        run_query(url, "changed", token, sql, use_cache=False)

    def reported(view: ClusterView) -> list[Problem]:
        return [one for one in problems(view, time.time_ns()) if one.subject == "changed.facts"]

    (problem,) = reported(cluster.mirror.wait_for(reported, 30))
    assert problem.severity is Severity.ERROR
    assert problem.advice.endswith("accel-dask publish changed.facts")
    cluster.publish("changed", "facts")
    cluster.wait_routed()
    assert reported(cluster.view) == []
    assert run_query(url, "changed", token, sql, use_cache=False) == [(200, 19900)]
    moved = file.rename(tmp_path / "moved")
    with pytest.raises(dbapi.Error, match=r"COLD_READ_FAILED.*changed.facts.*removed"):
        run_query(url, "changed", token, sql, use_cache=False)
    cluster.mirror.wait_for(reported, 30)
    other = _parquet("other", tmp_path / "more", tenant=dataset.tenant, cold=ColdPolicy.ALLOW)
    (tmp_path / "more").mkdir()
    pq.write_table(pa.table({"x": [1]}), tmp_path / "more" / "one.parquet")
    publish_all(cluster, [replace(other, hot_shards=0)])

    def is_reported_by_new_executor(view: ClusterView) -> bool:
        plans = [plan for plan in view.records(ExecutorPlan) if plan.tenant == "changed"]
        newer = {p.path[1:] for p in plans if any(a.dataset == "other" for a in p.attachments)}
        return any(one.unread for one in view.records(Executor) if one.path[1:] in newer)

    cluster.mirror.wait_for(is_reported_by_new_executor, 30)
    moved.rename(file)
    cluster.mirror.wait_for(lambda view: not reported(view), 90, "the end, without any query")
    assert run_query(url, "changed", token, sql, use_cache=False) == [(200, 19900)]


def test_cold_scan_limit_is_enforced(cluster: LocalAccelCluster, lakehouse: Lakehouse) -> None:
    token, expected = served(cluster, lakehouse, "limited", hot_shards=0)
    url, sql = cluster.gateway_urls[0], CHECK.format(table="facts")
    assert run_query(url, "limited", token, sql) == [expected]
    token = cluster.create_tenant("limited", replace(QUOTA, max_cold_scan_bytes=100))

    def refusal() -> str:
        try:
            run_query(url, "limited", token, sql)
        except dbapi.Error as error:
            return str(error)
        return ""

    wait_until(
        lambda: "SCAN_LIMIT" in (receipt := refusal()) and "max_cold_scan_bytes" in receipt, 10
    )
