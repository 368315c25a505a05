"""A PostgreSQL gateway with two tenants and a table of edge-case values."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import duckdb
import psycopg
import pyarrow as pa
from gateway_world import World, flights

from accel_dask.config import GatewaySettings
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota

TOKEN = "secret-of-acme"
QUOTA = Quota(logins_per_second=10_000, deadline_ms=100_000, queue_wait_ms=100_000)
KINDS = r"""
CREATE TABLE kinds (
    id int4, s int2, i int4, b int8, n numeric(12, 3), r float4, f float8, t text, "Up" text,
    y bool, d date, c time, ts timestamp, tz timestamptz, v interval, x bytea, a int4[], w text[]
);
INSERT INTO kinds VALUES
(1, 7, 7, 9007199254740993, 2.5, 0.1, 2.5, 'Straße 1', '12', true, '2024-02-29', '12:30:45.5',
 '2024-03-31 02:30:00', '2024-10-27 00:30:10.25+00', '14 months 3 days 04:05:06.5', 'ab',
 ARRAY[1, 2, NULL], ARRAY['a b', '', 'NULL', NULL, 'q"\']),
(2, -3, -7, -5, -1.005, -2.5, -0.5, 'a_b%c\d', '-3', false, '1969-12-28', '00:00:00',
 '1969-12-31 23:59:59.999999', '2024-10-27 01:30:00+00', '-1 days 02:00:00', '',
 ARRAY[]::int4[], ARRAY['x']),
(3, 300, 2, 3, 0.3, 1000.5, 1.005, '', ' 4 ', true, '2021-01-03', '23:59:59.999999',
 '2024-10-27 02:30:00', '2024-03-30 23:15:00+00', '36 hours', 'z', ARRAY[7], ARRAY[]::text[]),
(4, 2, 3, 100000, 10000, 3.5, 123456789012.5, ' Éa' || chr(10) || 'b ', '0', false, '2000-01-31',
 '01:00:00', '2000-01-31 00:00:00', '1960-01-01 00:00:00+00', '-1 months', 'z', ARRAY[3, 3], NULL);
INSERT INTO kinds (id) VALUES (5);
"""
"""These statements mean the same in PostgreSQL and DuckDB."""


@contextmanager
def postgres_world(**settings: Any) -> Iterator[World]:
    """Start a gateway where `acme` has `kinds`, `flights` and `nested`, and `other` has `hidden`.

    The gateway runs in this process, so a libpq call that holds the GIL while it waits, such as
    `pgconn.prepare`, deadlocks.
    """
    with duckdb.connect() as engine:
        kinds = engine.execute(KINDS).sql("FROM kinds").to_arrow_table()
    nested = pa.table({"place": [{"city": "Bonn"}], "tiny": pa.array([200], pa.uint8())})
    world = World(settings=GatewaySettings(**settings), protocol=WireProtocol.POSTGRES)
    with closing(world):
        world.tenant("acme", QUOTA)
        world.tenant("other", QUOTA)
        tables = {"kinds": kinds, "flights": flights(rows=2500), "nested": nested}
        executor = world.serve("acme", {name: (1, [rows]) for name, rows in tables.items()})
        executor.database.execute("SET GLOBAL TimeZone = 'UTC'")
        world.serve("other", {"hidden": (1, [pa.table({"classified": ["classified"]})])})
        world.start()
        yield world


def url_of(world: World, user: str = "acme") -> str:
    return f"postgresql://{user}:secret-of-{user}@127.0.0.1:{world.port}/accel"


def connect(world: World, user: str = "acme", **options: Any) -> psycopg.Connection:
    return psycopg.connect(url_of(world, user), **{"autocommit": True, **options})
