"""The routes of a dataset of events with rollups. The shards have statistics but no data."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from routes import executor_route

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.rollup import parse_rollup, resolve_rollups, rollup_key, rollup_table
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.query_planner.pipeline import explain, plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from accel_dask.query_planner.rollup.advice import RollupStatus, why_no_rollup
from accel_dask.sql.cache import StatementCache

ACME: Final = TenantId("acme")
EVENTS: Final = DatasetId(ACME, "events")
FIRST: Final = dt.datetime.fromisoformat("2025-01-01")
SHARD_DAYS: Final = 10
TYPES: Final = {"ts": "TIMESTAMP", "d": "DATE", "kind": "INTEGER", "x": "INTEGER", "s": "VARCHAR"}
HOURS: Final = "a: date_trunc('hour', ts), kind, d; count(*), sum(x), count(x)"
_UNKNOWN: Final = RollupStatus()


def events_context(
    epoch: int, shards: int, rollups: Sequence[str], hosts: int = 1, **types: str
) -> PlanContext:
    """Return a context that consists of new objects, as it does after a publish."""
    columns = tuple(Column(name=name, type=kind) for name, kind in (TYPES | types).items())
    declared = resolve_rollups(EVENTS, [*map(parse_rollup, rollups)], columns)
    keys = [rollup_key(rollup_table(EVENTS, rollup, columns)) for rollup in declared]
    summaries, attached = [], [list[Attachment]() for _ in range(hosts)]
    for number in range(shards):
        lower, upper = (str(FIRST + dt.timedelta(SHARD_DAYS * n)) for n in (number, number + 1))
        shard = ShardId(f"{epoch:016x}{number:016x}")
        stats = (ColumnStats(name="ts", lower=lower, upper=upper),)
        summaries.append(ShardSummary(shard_id=shard, rows=10**6, source_bytes=10**7, stats=stats))
        files = (shard, *(rollup_shard_id(shard, key) for key in keys))
        attached[number % hosts] += [Attachment("events", EpochNumber(epoch), f) for f in files]
    route = DatasetRoute(
        dataset_id=EVENTS,
        epoch=EpochNumber(epoch),
        snapshot_id=None,
        columns=columns,
        shards=tuple(summaries),
        executors=tuple(
            executor_route(own, worker=f"w{n}", generation=epoch) for n, own in enumerate(attached)
        ),
        rollups=tuple(declared),
        rollup_rows=(tuple(100_000 // 10**n for n in range(len(declared))),) * shards,
    )
    return PlanContext(tenant=ACME, routing=RoutingTable(epoch, {EVENTS: route}, {}, {}, b""))


def rollup_advice(sql: str, context: PlanContext, status: RollupStatus = _UNKNOWN) -> str:
    """Return the sentence in which EXPLAIN says why `sql` reads no rollup."""
    cache = StatementCache()

    def replan(routes: Mapping[DatasetId, DatasetRoute]) -> QueryPlan:
        return plan_query(
            sql, replace(context, routing=RoutingTable(1, routes, {}, {}, b"")), cache
        )

    plan = plan_query(sql, context, cache)
    sentence = why_no_rollup(plan, lambda _: status, replan)
    assert explain(plan, sentence).count("\nrollup: ") == len(plan.rollup_tables) + bool(sentence)
    assert plan_query(sql, context, cache).fragments == plan.fragments
    return sentence
