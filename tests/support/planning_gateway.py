"""A gateway that plans statements in any dialect on a fixed catalog, and opens no port.

The catalog has a shop's sales and a service's requests. The plans can be run on `world`.
"""

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from typing import Any, Final

import duckdb
from memory_store import MemoryStore
from planner_spread_world import ACME, SpreadWorld, world_of
from query_results import without_rewrites

from accel_dask.config import GatewaySettings
from accel_dask.model.access.roles import NO_DEFINITIONS, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.frontends.mysql.variables import Variables
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Parameters
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.pipeline.requests.request import Dialect, Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.pipeline.translation.mysql import MySqlDialect
from flightsql_gateway.pipeline.translation.postgres import PostgresDialect

NOW: Final = dt.datetime(2024, 4, 20, 12)  # noqa: DTZ001
"""The time at which each statement starts, in UTC. Every reading advances the clock by a second."""
ADMIN: Final = Principal(user="root", tenant=ACME, roles=("admin",))
TABLES: Final = {
    "sales": (
        """SELECT i AS id, DATE '2024-01-01' + (i // 100)::INTEGER AS sold,
            ['east', 'north', 'west'][i % 3 + 1] AS region, (i % 2 + 1)::INTEGER AS store,
            (i % 7)::INTEGER AS product, (i % 11)::INTEGER AS quantity,
            (i % 400 / 4)::DECIMAL(10, 2) AS price,
            CASE WHEN i % 5 > 0 THEN i % 8 / 8 END AS discount, 'note ' || i % 13 AS note
        FROM range(12100) t(i)""",
        "month(sold)",
    ),
    "requests": (
        """SELECT TIMESTAMP '2024-04-17' + to_seconds(i * 30) AS started,
            (i % 3)::SMALLINT AS service, [200, 500][(i % 7 = 0)::INTEGER + 1] AS status,
            i % 64 / 4 AS latency, CASE WHEN i % 9 > 0 THEN i % 1000 END AS bytes,
            i % 101 AS visitor
        FROM range(11520) t(i)""",
        "day(started)",
    ),
    "products": (
        "SELECT i::INTEGER AS product, ['food', 'toys'][i % 2 + 1] AS category FROM range(7) t(i)",
        "0",
    ),
}
"""The rows of each table, and the expression that assigns them to shards.

`sales` has a shard for each month from January to April 2024. `requests` has one for each day from
April 17 to 20. Every executor has `products`.
"""


@dataclass(frozen=True)
class PlanningGateway:
    app: GatewayApp
    world: SpreadWorld

    def plan(
        self, sql: str, dialect: str = "duckdb", user: Principal = ADMIN, **fields: Any
    ) -> QueryPlan:
        """Translate, authorize and plan a statement, as the gateway does before it runs one.

        `fields` are those of `Request`.
        """
        readings = (NOW + dt.timedelta(seconds=seconds) for seconds in count())
        self.app.pipeline.translation.now = lambda: next(readings)
        request = request_of(sql, dialect, user, **fields)
        with self.app.pipeline.prepared(request, lambda: False) as query:
            return self.app.pipeline.planner.plan(query)


def request_of(sql: str, dialect: str, user: Principal = ADMIN, **fields: Any) -> Request[Any]:
    return Request(principal=user, dialect=_dialect(dialect, user), text=sql, **fields)


def _dialect(name: str, user: Principal) -> Dialect[Any]:
    """Return the dialect `name`, which can be `postgres:ZONE` for a session in a time zone."""
    name, _, zone = name.partition(":")
    if name == "postgres":
        settings = {**initial_settings(user), **({"timezone": zone} if zone else {})}
        return PostgresDialect(settings, Parameters([], ()))
    return {"duckdb": DUCKDB, "mysql": MySqlDialect(Variables(), ACME)}[name]


@contextmanager
def planning_gateway(
    hosts: int,
    rollups: Mapping[str, Sequence[str]],
    access: TenantAccess = NO_DEFINITIONS,
    quota: Quota | None = None,
    *,
    tables: Mapping[str, tuple[str, str]] = TABLES,
    replicated: Set[str] = frozenset(["products"]),
    counts_values: bool = False,
) -> Iterator[PlanningGateway]:
    """Yield a gateway whose executors on `hosts` hosts share the shards of `tables`.

    With `counts_values`, the gateway knows the number of distinct values in each column.
    """
    with duckdb.connect(config={"threads": "1"}) as plain, closing(MemoryStore()) as store:
        without_rewrites(plain)
        shards = {}
        for name, (select, key) in tables.items():
            plain.execute(f"CREATE TABLE {name} AS {select}")
            keys = plain.sql(f"SELECT DISTINCT {key} FROM {name} ORDER BY 1").fetchall()
            shards[name] = [
                plain.sql(f"FROM {name} WHERE {key} = {value}").to_arrow_table()
                for (value,) in keys
            ]
        fields = (field for parts in shards.values() for field in parts[0].schema)
        columns = {field.name for field in fields if not field.type.num_fields}
        declared = {name: tuple(definitions) for name, definitions in rollups.items()}
        world = world_of(
            random.Random(0), plain, shards, replicated, hosts, columns, declared, is_regular=True
        )
        datasets = dict(world.context.routing.datasets)
        for dataset, route in datasets.items() if counts_values else ():
            (counts,) = plain.sql(
                f"SELECT count(DISTINCT COLUMNS(*)) FROM {dataset.name}"
            ).fetchall()
            datasets[dataset] = replace(route, distinct_values=counts)
        table = RoutingTable(1, datasets, {ACME: quota or Quota()}, {}, b"key", datasets)
        table.access = {ACME: access}
        app = GatewayApp(GatewaySettings(port=0, compile_cpu_percent=100), store)
        app.routing.current = lambda: table  # type: ignore[method-assign]
        try:
            with world.sharded:
                yield PlanningGateway(app, world)
        finally:
            app.close(5)
