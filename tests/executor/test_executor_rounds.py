"""Queries in several rounds, planned as a gateway plans them and run by real executors."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import duckdb
import pyarrow as pa
import pytest
from executor_builders import (
    EPOCH,
    KEY,
    TENANT,
    make_input,
    make_shard,
    make_source,
    make_spec,
    make_ticket,
)
from executor_results import query_executor
from peer_doubles import WAIT, PeerWorld, batch
from routes import executor_route

from accel_dask.errors import (
    CpuLimit,
    ExecutorUnavailable,
    GatherLimit,
    InvariantViolated,
    QueryCancelled,
    ReadOnly,
)
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.ticket import Step, Ticket, check_inputs, tenant_key
from accel_dask.model.tenant import MIB, Quota
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from flightsql_gateway.pipeline.execution.tickets import ticket_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(90)]

ROWS: Final = """
SELECT i, CASE WHEN i % 41 > 0 THEN md5(floor(pow(9000, hash(i) % 1000 / 1000))::TEXT)::UUID END
    AS page, (hash(i, 1) % 5000)::INT AS visitor, (hash(i, 2) % 90)::INT - 9 AS gain
FROM range(30000) t(i)
"""
SHARDS: Final = 3
QUOTA: Final = Quota(max_gather_rows=4000)
"""The limit is less than the number of groups that the other executors have."""


class Site:
    """Three executors of one tenant, each with a third of the rows."""

    def __init__(self, directory: Path) -> None:
        self.host = ExecutorHost(directory / "run", ping_seconds=1.0, hung_seconds=30.0)
        self.host.start()
        self.plain = duckdb.connect(config={"threads": 1})
        self.plain.execute(f"CREATE TABLE sales AS {ROWS}")
        key = tenant_key(KEY, TENANT).hex()
        shards = [make_shard(directory, f"FROM ({ROWS}) WHERE i % 3 = {n}") for n in range(SHARDS)]
        self.executors: list[RunningExecutor] = []
        routes = []
        for n, shard in enumerate(shards):
            spec = make_spec(directory, shard, ticket_key=key, generation=n + 1, quota=Quota())
            self.executors.append(running := self.host.launch(spec))
            route = executor_route([Attachment("sales", EPOCH, shard)], worker=f"w{n}")
            routes.append(replace(route, address=running.address, incarnation=spec.incarnation))
        table = self.plain.table("sales")
        columns = zip(table.columns, table.types, strict=True)
        dataset = DatasetRoute(
            dataset_id=DatasetId(TENANT, "sales"),
            epoch=EPOCH,
            snapshot_id=None,
            columns=tuple(Column(name=name, type=str(kind)) for name, kind in columns),
            shards=tuple(ShardSummary(shard_id=s, rows=10_000, source_bytes=1) for s in shards),
            executors=tuple(routes),
        )
        routing = RoutingTable(1, {dataset.dataset_id: dataset}, {}, {}, b"")
        self.context = PlanContext(tenant=TENANT, routing=routing, quota=QUOTA)

    def table(self, sql: str, **options: Any) -> pa.Table:
        plan = plan_query(sql, self.context)
        assert plan.fragments[0].steps
        ticket = ticket_of(plan, KEY, 60, "q-1", "ann", **options)
        return query_executor(plan.fragments[0].candidates[0].address, ticket)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    built = Site(tmp_path_factory.mktemp("host"))
    yield built
    built.host.close()
    built.plain.close()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[PeerWorld]:
    built = PeerWorld(tmp_path)
    yield built
    assert built.engine.peers.memory.used_bytes == 0
    built.close()


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT page, count(*) AS n, avg(gain) FROM sales GROUP BY 1 ORDER BY n DESC, 1 LIMIT 9",
        "SELECT page, sum(gain)::INT AS n FROM sales GROUP BY 1 ORDER BY n DESC, 1 LIMIT 150",
        "SELECT count(*) AS n FROM sales WHERE page IN (SELECT page FROM sales WHERE i < 9)",
        "SELECT b.i FROM sales a JOIN sales b ON a.visitor = b.visitor WHERE a.i = 7 ORDER BY 1",
        "SELECT page, max(i) n, count(DISTINCT gain) FROM sales GROUP BY 1 ORDER BY n DESC LIMIT 9",
    ],
)
def test_result_and_schema_equal_duckdb(site: Site, sql: str) -> None:
    expected, found = site.plain.sql(sql).to_arrow_table(), site.table(sql)
    assert found.to_pylist() == expected.to_pylist()
    assert site.table(sql, describe_only=True).schema == found.schema


def two_rounds(
    world: PeerWorld, later: Any, sql: str = "SELECT max(x) AS x FROM input_0", **overrides: Any
) -> Ticket:
    """Return a ticket whose second round, the sources `later`, reads the result of `sql`."""
    inputs = (
        make_input(world.peer(batch(1, 2)).source()),
        make_input(later, name="input_2", round=1, reads=("input_1",)),
    )
    step = Step(name="input_1", sql=sql, round=0, max_rows=100, max_bytes=MIB)
    return make_ticket("FROM input_2", inputs=inputs, steps=(step,), **overrides)


def test_peer_that_dies_between_rounds_is_replaced_or_reported(world: PeerWorld) -> None:
    dead, replica = world.peer(), world.peer(batch(7))
    dead.shutdown()
    rows = world.table(two_rounds(world, (dead.source(), replica.source()))).to_pylist()
    assert rows == [{"x": 7}]
    with pytest.raises(ExecutorUnavailable):
        world.table(two_rounds(world, dead.source()))


def test_later_round_is_canceled_with_its_query(world: PeerWorld) -> None:
    peer = world.peer(WAIT)
    with pytest.raises(QueryCancelled):
        world.engine.run(two_rounds(world, peer.source()), peer.is_asked.is_set)
    assert peer.is_cancelled.wait(30)


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("DROP VIEW input_0", ReadOnly),
        ("SELECT count(*) FROM range(100000000000) WHERE range % 9 = 7", CpuLimit),
        ("FROM range(101)", GatherLimit),
    ],
)
def test_step_is_checked_and_limited(world: PeerWorld, sql: str, error: type[Exception]) -> None:
    peer = world.peer(batch(7))
    with pytest.raises(error):
        world.table(two_rounds(world, peer.source(), sql, max_cpu_ms=200, timeout_ms=60_000))
    assert not peer.asked


@pytest.mark.violates("no earlier round")
def test_input_can_only_read_earlier_rounds() -> None:
    source = make_input(make_source("nowhere", "SELECT 1"), reads=("input_1",))
    step = Step(name="input_1", sql="SELECT 1", round=0, max_rows=1, max_bytes=1)
    with pytest.raises(InvariantViolated):
        check_inputs(make_ticket("SELECT 1", inputs=(source,), steps=(step,)))


def test_executor_that_is_killed_fails_the_query(site: Site) -> None:
    sql = "SELECT visitor, max(i) AS n FROM sales GROUP BY 1 ORDER BY n DESC LIMIT 9"
    coordinator = plan_query(sql, site.context).fragments[0].candidates[0].address
    victim = next(one for one in site.executors if one.address != coordinator)
    os.kill(victim.pid, signal.SIGKILL)
    with pytest.raises(ExecutorUnavailable):
        site.table(sql)
