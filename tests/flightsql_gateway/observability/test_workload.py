"""How a gateway counts and reports the rollups that its queries need."""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from itertools import count

import pytest
from msgspec import structs
from routes import executor_route

from accel_dask.errors import CommitConflict
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.rollup_workload import RequirementCount, WorkloadReport
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import compiled, plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan, UsedDataset, Verdict
from accel_dask.sql.cache import CacheBudget, StatementCache
from accel_dask.sql.frontends.duckdb.statement import Statement
from flightsql_gateway.observability.workload import (
    BURST_SECONDS,
    CPU_SHARE,
    RECURRING_ROUNDS,
    WorkloadSampler,
)

ACME, RIVAL = (DatasetId(TenantId(tenant), "sales") for tenant in ("acme", "rival"))
ROWS = 1_000_000
ROUTE = DatasetRoute(
    dataset_id=ACME,
    epoch=EpochNumber(1),
    snapshot_id=None,
    columns=tuple(Column(name=name, type="INTEGER") for name in ("store", "kind", "price")),
    shards=(ShardSummary(shard_id=ShardId("a"), rows=ROWS, source_bytes=1),),
    executors=(),
)
ROUTING = RoutingTable(1, {ACME: ROUTE, RIVAL: replace(ROUTE, dataset_id=RIVAL)}, {}, {}, b"")
CACHE = StatementCache(CacheBudget(100, 2**24))
COPIES: list[object] = []


def plan(
    sql: str, dataset: DatasetId = ACME, rollup: str = "", rows: int = ROWS, *, is_new: bool = False
) -> QueryPlan:
    """Return a plan of `sql`. With `is_new`, its statement looks as if it had never been seen."""
    used = UsedDataset(
        dataset_id=dataset, epoch=EpochNumber(1), snapshot_id=None, shards=1, total_shards=1,
        rollup=rollup,
    )  # fmt: skip
    context = PlanContext(tenant=dataset.tenant, routing=ROUTING)
    statement = compiled(Statement(sql), context, CACHE)[0].names
    if is_new:
        COPIES.append(statement := copy(statement))
    verdict = Verdict(shape="", scan_rows=rows, scan_bytes=1, result_rows=1)
    return QueryPlan(
        tenant=dataset.tenant, sql=sql, datasets=(used,), fragments=(), limits=Quota(),
        verdict=verdict, reasons=(), routes=(), statement=statement,
    )  # fmt: skip


def reported(counter: WorkloadSampler, now: float = 0.0) -> list[WorkloadReport]:
    reports: list[WorkloadReport] = []
    counter.report(now, lambda: ROUTING, reports.extend)
    return reports


def test_queries_with_other_filter_values_have_one_requirement() -> None:
    counter = WorkloadSampler(cpu_time=float)
    for n in range(10):
        sql = f"SELECT store, avg(price) FROM sales WHERE kind = {n} GROUP BY 1 LIMIT 5"
        counter.ran(plan(sql, rollup="auto_1" if n < 4 else ""), 20)
    counter.ran(plan("SELECT price FROM sales"), 20)
    counter.ran(plan("SELECT max(price) FROM sales", rows=1000), 20)
    (report,) = reported(counter)
    (found,) = report.counts
    # The statement is new both among the scans and among the queries that read a rollup.
    assert found == RequirementCount(
        found.requirement, queries=10, scans=6, scan_cpu_ms=120, firsts=2
    )
    assert sorted(map(str, found.requirement.dimensions)) == ["kind", "store"]
    assert found.requirement.measures == {"count(*)", "count(price)", "sum(price)"}
    assert report.read == {"auto_1"}
    assert reported(counter) == []


def test_filters_that_are_compiled_apart_need_dimensions() -> None:
    counter = WorkloadSampler(cpu_time=float)
    route = replace(ROUTE, executors=(executor_route([Attachment("sales", 1, "a")]),))
    context = PlanContext(tenant=ACME.tenant, routing=RoutingTable(1, {ACME: route}, {}, {}, b""))
    plans = [
        plan_query(f"SELECT count(*) FROM sales WHERE kind = 1 AND {column} > 2", context, CACHE)
        for column in ("store", "price")
    ]
    assert plans[0].statement is plans[1].statement
    for one in plans:
        counter.ran(one, 20)
    (report,) = reported(counter)
    found = sorted(sorted(map(str, one.requirement.dimensions)) for one in report.counts)
    assert found == [["kind", "price"], ["kind", "store"]]


@pytest.mark.parametrize(
    ("condition", "dimension"),
    [
        ("price > 0", "price > 0"),
        ("price NOT IN (1, 2)", "NOT (price IN (1, 2))"),
        ("price > {page}", "price"),
        ("price > 0 AND price < {page}", "price"),
        ("price = 7", "price"),
        ("store > 0", "store"),
    ],
)
def test_only_a_recurring_condition_on_many_values_is_a_dimension(
    condition: str, dimension: str
) -> None:
    counter, cache = WorkloadSampler(cpu_time=float), StatementCache()
    executors = (executor_route([Attachment("sales", 1, "a")]),)
    route = replace(ROUTE, executors=executors, distinct_values=(20, 3, 50_000))
    routing = RoutingTable(1, {ACME: route}, {}, {}, b"")
    reports: list[WorkloadReport] = []
    for page in range(RECURRING_ROUNDS + 1):
        for kind in range(12):
            sql = (
                f"SELECT count(*) FROM sales WHERE kind = {kind} AND {condition.format(page=page)}"
            )
            counter.ran(plan_query(sql, PlanContext(tenant=ACME.tenant, routing=routing), cache), 9)
        counter.report(page, lambda: routing, reports.extend)
    *earlier, last = [
        {str(dimension) for one in report.counts for dimension in one.requirement.dimensions}
        for report in reports
    ]
    assert earlier == [{"kind", condition.split(maxsplit=1)[0]}] * RECURRING_ROUNDS
    assert last == {"kind", dimension}


def test_constants_of_measures_distinguish_requirements() -> None:
    counter = WorkloadSampler(cpu_time=float)
    sql = "SELECT sum(price * {}) FILTER (WHERE kind = {}) FROM sales WHERE store = {}"
    for constants in (1, 1, 1), (2, 1, 1), (1, 2, 1), (1, 1, 2):
        counter.ran(plan(sql.format(*constants)), 20)
    (report,) = reported(counter)
    assert sorted(found.queries for found in report.counts) == [1, 1, 2]


def test_analysis_stays_within_its_share_and_alternates_between_tenants() -> None:
    step_seconds, ticks = 0.005, count()
    counter = WorkloadSampler(cpu_time=lambda: next(ticks) * step_seconds)
    analyzed = {ACME: 0.0, RIVAL: 0.0}
    for second in range(0, 20, 2):
        for _ in range(200):
            counter.ran(plan("SELECT count(*) FROM sales GROUP BY store", is_new=True), 20)
        counter.ran(plan("SELECT count(*) FROM sales GROUP BY store", RIVAL), 20)
        for report in reported(counter, second):
            analyzed[report.dataset_id] += sum(found.queries for found in report.counts)
    assert 0 < analyzed[ACME] * step_seconds <= BURST_SECONDS + 20 * CPU_SHARE
    assert analyzed[RIVAL] >= 9


def analyzed_after(seconds: int, rollup: str) -> list[RequirementCount]:
    """Return the last counts of a load with 50 new statements every two seconds."""
    ticks = count()
    counter = WorkloadSampler(cpu_time=lambda: next(ticks) * 0.001)
    counts: list[RequirementCount] = []
    for second in range(0, seconds, 2):
        for _ in range(50):
            counter.ran(plan("SELECT count(*) FROM sales GROUP BY store", is_new=True), 20)
        if rollup:
            counter.ran(plan("SELECT price FROM sales", rollup=rollup), 1)
        counts = [one for report in reported(counter, second) for one in report.counts]
    return counts


def test_queries_that_are_not_analyzed_are_extrapolated() -> None:
    (found,) = analyzed_after(20, "")
    assert found.queries < 15
    assert found.queries + found.assumed == pytest.approx(50)
    assert found.firsts == pytest.approx(50)
    assert found.scan_cpu_ms == 20 * found.scans


def test_scans_get_more_analysis_if_other_queries_read_rollups() -> None:
    (found,) = analyzed_after(20, "auto_1")
    assert found.queries == 50


def test_nothing_is_analyzed_while_the_master_does_not_collect() -> None:
    def refuse(_: object) -> None:
        raise CommitConflict("The previous report is still there.")

    counter = WorkloadSampler(cpu_time=float)
    for _ in range(3):
        counter.ran(plan("SELECT count(*) FROM sales GROUP BY store"), 20)
        counter.report(0.0, lambda: ROUTING, refuse)
    assert [reported(counter)[0].counts[0].queries for _ in range(2)] == [1, 2]


def sums(count: int, first: int = 0) -> str:
    """Return a query whose requirement has about 50 bytes for each of `count` measures."""
    items = (f"sum(CASE WHEN kind = {first + n} THEN price ELSE 0 END)" for n in range(count))
    return f"SELECT {', '.join(items)} FROM sales"


def test_long_requirement_is_reported_unless_one_measure_is_too_long() -> None:
    counter = WorkloadSampler(cpu_time=float)
    counter.ran(plan(sums(25)), 20)
    counter.ran(
        plan(f"SELECT max(CASE WHEN kind IN {(*range(300),)} THEN price END) FROM sales"), 20
    )
    (report,) = reported(counter)
    (found,) = report.counts
    assert (len(found.requirement.measures), found.requirement.entries) == (26, 2)


def test_statement_with_a_long_list_is_analyzed() -> None:
    counter, stores = WorkloadSampler(cpu_time=float), ", ".join(map(str, range(5000)))
    counter.ran(plan(f"SELECT sum(price) FROM sales WHERE store IN ({stores})"), 20)
    (report,) = reported(counter)
    assert [[*map(str, one.requirement.dimensions)] for one in report.counts] == [["store"]]


def test_long_requirements_count_as_several_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightsql_gateway.observability.workload.MAX_REPORTED", 5)
    counter = WorkloadSampler(cpu_time=float)
    for first in range(4):
        counter.ran(plan(sums(25, first)), 20)
    (report,) = reported(counter)
    assert [count.requirement.entries for count in report.counts] == [2, 2]


def test_long_requirement_is_reported_beside_other_datasets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("flightsql_gateway.observability.workload.MAX_REPORTED", 3)
    counter = WorkloadSampler(cpu_time=float)
    for first in range(4):
        counter.ran(plan(sums(25, first)), 20)
    counter.ran(plan(sums(1), RIVAL), 1)
    entries = {
        report.dataset_id: [count.requirement.entries for count in report.counts]
        for report in reported(counter)
    }
    assert entries == {ACME: [2], RIVAL: [1]}


def test_requirements_follow_the_statistics_of_a_new_epoch() -> None:
    counter = WorkloadSampler(cpu_time=float)
    first = plan("SELECT count(DISTINCT store) FROM sales")
    for epoch, highest, bounds in (1, 20_000, "0, 24575"), (2, 30_000, "0, 32767"):
        stats = (ColumnStats(name="store", lower="0", upper=str(highest)),)
        route = replace(ROUTE, shards=(replace(ROUTE.shards[0], stats=stats),))
        routing, reports = RoutingTable(epoch, {ACME: route}, {}, {}, b""), list[WorkloadReport]()
        used = structs.replace(first.datasets[0], epoch=EpochNumber(epoch))
        counter.ran(replace(first, datasets=(used,)), 20)
        counter.report(0, lambda routing=routing: routing, reports.extend)
        (found,) = reports[0].counts
        assert f"bitstring_agg(store, {bounds})" in found.requirement.measures
        assert found.firsts == (epoch == 1)
