"""Measure planning and translation: uncached, cached, with new literals, and distributed.

`python benchmarks/planner.py` prints medians in milliseconds and fails above the limits.
"""

from __future__ import annotations

import argparse
import datetime as dt
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from routes import executor_route

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.cache.plans import PlanCache
from accel_dask.query_planner.pipeline import plan_query, warm_up
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.scope import Context as MySqlContext
from accel_dask.sql.frontends.mysql.scope import Output, Relation
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Context as PostgresContext
from accel_dask.sql.frontends.postgres.translate.context import Parameters
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator

TENANT, EPOCH = TenantId("acme"), EpochNumber(1)
AGGREGATE: Final = (
    "SELECT carrier, count(*) AS n, sum(delay) AS total, avg(delay) AS mean FROM flights "
    "WHERE day BETWEEN DATE '2013-03-01' AND DATE '2013-03-31' AND cancelled = 0 "
    "GROUP BY carrier ORDER BY n DESC LIMIT 10"
)
JOIN: Final = (
    "WITH late AS (SELECT carrier, day, delay FROM flights WHERE delay > 15) "
    "SELECT a.name, count(*) AS n, max(l.delay) FROM late l JOIN airlines a "
    "ON l.carrier = a.carrier WHERE l.day >= DATE '2013-06-01' GROUP BY a.name ORDER BY 2 DESC"
)
COLD_LIMIT_MS: Final = 4.0
CACHED_LIMIT_MS: Final = 0.15


def context(shards: int, hosts: int) -> PlanContext:
    """Return a context with `flights` distributed over `hosts`, and `airlines` on every host."""
    flights = [ShardId(f"{index:032x}") for index in range(shards)]
    airlines = ShardId("f" * 32)
    executors = tuple(
        executor_route(
            [
                Attachment("airlines", EPOCH, airlines),
                *(Attachment("flights", EPOCH, shard) for shard in flights[host::hosts]),
            ],
            worker=f"w{host}",
            tenant=TENANT,
        )
        for host in range(hosts)
    )
    columns = {
        "flights": {
            "day": "DATE",
            "carrier": "VARCHAR",
            "delay": "INTEGER",
            "cancelled": "INTEGER",
            **{f"extra_{n}": "DOUBLE" for n in range(20)},
        },
        "airlines": {"carrier": "VARCHAR", "name": "VARCHAR"},
    }
    routes = {
        DatasetId(TENANT, name): DatasetRoute(
            dataset_id=DatasetId(TENANT, name),
            epoch=EPOCH,
            snapshot_id=None,
            columns=tuple(Column(name=key, type=kind) for key, kind in found.items()),
            shards=tuple(
                _summary(shard, index)
                for index, shard in enumerate(flights if name == "flights" else [airlines])
            ),
            executors=executors,
        )
        for name, found in columns.items()
    }
    return PlanContext(tenant=TENANT, routing=RoutingTable(1, routes, {}, {}, b""))


def _summary(shard: ShardId, index: int) -> ShardSummary:
    day = f"2013-{index % 12 + 1:02}"
    stats = ColumnStats(name="day", null_count=0, lower=f"{day}-01", upper=f"{day}-28")
    return ShardSummary(shard_id=shard, rows=10_000, source_bytes=100_000, stats=(stats,))


def median_ms(work: Callable[[int], object], runs: int) -> float:
    times = []
    for number in range(runs):
        started = time.perf_counter()
        work(number)
        times.append((time.perf_counter() - started) * 1000)
    return statistics.median(times)


def lookup(number: int) -> str:
    return f"SELECT day, delay FROM flights WHERE delay = {number * 7} AND carrier = 'c{number}'"


def in_list(number: int) -> str:
    items = ", ".join(f"'c{number + item}'" for item in range(1 + number % 10))
    return f"SELECT day, delay FROM flights WHERE carrier IN ({items})"


def date_range(number: int) -> str:
    return AGGREGATE.replace("03-01", f"03-{1 + number % 28:02}").replace("= 0", f"= {number}")


def new_literal_timings(plan_context: PlanContext) -> dict[str, float]:
    """Time statements of a known form with new literals, natively and in each dialect."""
    cache, postgres, mysql = PlanCache(), PostgresTranslator(), MySqlTranslator()
    columns = plan_context.routing.datasets[DatasetId(TENANT, "flights")].columns
    principal = Principal("ann", TENANT, roles=("admin",))
    settings = initial_settings(principal)
    relation = Relation("flights", tuple(Output(c.name, c.name, sql_type(c.type)) for c in columns))
    mysql_context = MySqlContext(
        table=lambda *_: relation, variable=lambda _: None, facts={}, now=dt.datetime.now(dt.UTC)
    )

    def from_postgres(sql: str) -> str:
        session = PostgresContext(
            principal=principal,
            settings=settings,
            process_id=1,
            columns_of=lambda _: columns,
            parameters=Parameters([], ()),
        )
        return postgres.translate(postgres.split(sql)[0].text, session).sql

    def from_mysql(sql: str) -> str:
        return mysql.translate(mysql.split(sql)[0], mysql_context).sql

    def timing(translate: Callable[[str], str], statement: Callable[[int], str]) -> float:
        statements = [statement(number) for number in range(2_000)]
        return median_ms(lambda n: cache.plan(translate(statements[n]), plan_context), 2_000)

    dialects = {"native": str, "PostgreSQL": from_postgres, "MySQL": from_mysql}
    cases = {
        "new number and string": lookup,
        "also a new comment": lambda n: f"/* request {n} */ {lookup(n + 2_000)}",
        "new IN list": in_list,
        "new date": date_range,
    }
    return {
        f"cached, {dialect}, {case}": timing(translate, statement)
        for dialect, translate in dialects.items()
        for case, statement in cases.items()
    }


def main() -> int:
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    warm_up()
    small, spread, many = context(12, 1), context(12, 3), context(500, 4)
    cache = PlanCache()
    cold = median_ms(lambda n: plan_query(f"{AGGREGATE} OFFSET {n}", small), 300)
    cached = median_ms(lambda _: cache.plan(AGGREGATE, small), 2_000)
    timings = {
        "cold, one table, one executor": cold,
        "cached, one table, one executor": cached,
        "cached, other values, one executor": median_ms(
            lambda n: cache.plan(AGGREGATE.replace("= 0", f"= {10_000 + n}"), small), 2_000
        ),
        "cached, one table, 3 executors": median_ms(lambda _: cache.plan(AGGREGATE, spread), 2_000),
        "cold, one table, 3 executors": median_ms(
            lambda n: plan_query(f"{AGGREGATE} OFFSET {n}", spread), 300
        ),
        "cold, one table, 500 shards on 4 executors": median_ms(
            lambda n: plan_query(f"{AGGREGATE} OFFSET {n}", many), 100
        ),
        "cold, CTE and join, one executor": median_ms(
            lambda n: plan_query(f"{JOIN} LIMIT {n}", small), 300
        ),
        "cold, CTE and join, 3 executors": median_ms(
            lambda n: plan_query(f"{JOIN} LIMIT {n}", spread), 300
        ),
        **new_literal_timings(small),
    }
    for name, value in timings.items():
        print(f"{name:<45} {value:8.3f} ms")
    is_good = cold <= COLD_LIMIT_MS and cached <= CACHED_LIMIT_MS
    outcome = "ok" if is_good else "MISSED"
    print(f"limits: cold {COLD_LIMIT_MS} ms, cached {CACHED_LIMIT_MS} ms: {outcome}")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
