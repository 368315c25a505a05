"""Real PostgreSQL clients connect, browse the catalog and run queries."""

from __future__ import annotations

import asyncio
import datetime as dt
import subprocess
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from typing import Any

import asyncpg
import pandas as pd
import psycopg
import psycopg2
import pyarrow as pa
import pytest
import sqlalchemy as sa
from gateway_world import World
from postgres_world import QUOTA, connect, postgres_world, url_of

pytestmark = pytest.mark.conformance


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with postgres_world() as running:
        yield running


@pytest.mark.needs("psql")
@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (r"\dt", "acme|flights|table|acme\nacme|kinds|table|acme\nacme|nested|table|acme\n"),
        (r"\dt+ *.*", "acme|flights|table|acme|permanent"),
        (r"\d", "acme|kinds|table"),
        (r"\d kinds", "n|numeric(12,3)|"),
        (r"\d+ acme.flights", "delay|double precision|"),
        (r"\l", "accel|acme|UTF8|C|"),
        (r"\dn", "acme|acme"),
        (r"\du", "acme|"),
        (r"\dv \di \df \dx \dT \echo done", "done"),
        (r"SELECT 7 / 2 AS half \gdesc", "half|integer"),
        ("SELECT place, place->>'city', tiny - 201 FROM nested", '{"city":"Bonn"}|Bonn|-1'),
        ("EXPLAIN SELECT * FROM flights", "flights"),
        ("EXPLAIN (ANALYZE, COSTS off) SELECT * FROM flights", "Actual Rows: 2500"),
    ],
)
def test_psql_browses_its_own_tenant(world: World, command: str, shown: str) -> None:
    done = subprocess.run(
        ["psql", "-XAtq", url_of(world)], input=command, capture_output=True, text=True, check=True
    )
    assert "ERROR" not in done.stderr, done.stderr
    assert shown in done.stdout
    assert "hidden" not in done.stdout


@pytest.mark.parametrize("driver", ["psycopg2", "psycopg"])
def test_sqlalchemy_reflects_and_pandas_reads(world: World, driver: str) -> None:
    engine = sa.create_engine(url_of(world).replace(":", f"+{driver}:", 1), poolclass=sa.NullPool)
    with engine.connect() as connection:
        inspector = sa.inspect(connection)
        assert inspector.default_schema_name == "acme"
        assert inspector.get_schema_names() == ["acme", "information_schema"]
        assert sorted(inspector.get_table_names()) == ["flights", "kinds", "nested"]
        assert inspector.get_view_names() == []
        assert not inspector.has_table("hidden", "other")
        kinds = sa.Table("kinds", sa.MetaData(), autoload_with=connection)
        assert [str(kinds.c[name].type) for name in ("b", "n", "Up", "a")] == [
            "BIGINT",
            "NUMERIC(12, 3)",
            "TEXT",
            "ARRAY",
        ]
        late = sa.select(kinds.c.Up).where(kinds.c.d > dt.date(2022, 1, 1)).limit(5)
        assert connection.execute(late).all() == [("12",)]
        assert pd.read_sql_table("flights", connection).shape == (2500, 4)


@pytest.mark.parametrize("driver", [psycopg2, psycopg])
def test_named_cursor_fetches_between_other_queries(world: World, driver: Any) -> None:
    with closing(driver.connect(url_of(world))) as connection, connection.cursor("c") as cursor:
        cursor.execute("SELECT id FROM flights WHERE id >= %s ORDER BY id", [10])
        assert cursor.fetchmany(2) == [(10,), (11,)]
        connection.cursor().execute("SELECT count(*) FROM kinds")
        cursor.scroll(8)
        assert [row[0] for row in cursor] == list(range(20, 2500))


def test_cursor_with_hold_survives_commit_but_not_rollback(
    world: World,
) -> None:
    """PostgreSQL's ODBC driver reads results through such cursors."""
    held = "CURSOR WITH HOLD FOR SELECT id FROM flights ORDER BY id"
    with connect(world) as connection:
        connection.execute(f"DECLARE alone {held}; BEGIN; DECLARE undone {held}; ROLLBACK")
        connection.execute(f"BEGIN; DECLARE kept {held}; FETCH 10 IN kept; COMMIT; BEGIN; ROLLBACK")
        assert connection.execute("FETCH 2 IN kept").fetchall() == [(10,), (11,)]
        assert len(connection.execute("FETCH ALL IN alone").fetchall()) == 2500
        with pytest.raises(psycopg.errors.InvalidCursorName):
            connection.execute("FETCH undone")
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.execute("DECLARE failed CURSOR WITH HOLD FOR SELECT 1 / (i - 7) FROM kinds")
        connection.execute(f"DECLARE failed {held}; CLOSE ALL")
        with pytest.raises(psycopg.errors.InvalidCursorName):
            connection.execute("FETCH kept")


def test_asyncpg_pools_prepares_and_reads_portals(world: World) -> None:
    async def ask() -> None:
        async with asyncpg.create_pool(url_of(world), min_size=1) as pool, pool.acquire() as one:
            row = await one.fetchrow(
                "SELECT n, a, d FROM kinds WHERE b = ANY($1) AND n < $2", [3, 4], Decimal("0.31")
            )
            assert dict(row) == {"n": Decimal("0.3"), "a": [7], "d": dt.date(2021, 1, 3)}
            async with one.transaction():
                rows = one.cursor("SELECT id FROM flights ORDER BY id", prefetch=700)
                assert [row["id"] async for row in rows] == list(range(2500))
            with pytest.raises(asyncpg.ReadOnlySQLTransactionError):
                await one.execute("DELETE FROM flights")

    asyncio.run(ask())


def test_tenant_without_datasets_can_run_queries(world: World) -> None:
    world.tenant("fresh", QUOTA)
    world.wait_applied()
    with connect(world, "fresh") as connection:
        assert connection.execute("SELECT 7 / 2, current_schema").fetchall() == [(3, "fresh")]


def test_asyncpg_reprepares_when_a_refresh_adds_a_column(world: World) -> None:
    async def read_each_epoch() -> None:
        connection = await asyncpg.connect(url_of(world, "growing"))
        for epoch, row in enumerate([{"a": 1}, {"a": 2, "b": 3}], 1):
            world.serve("growing", {"t": (epoch, [pa.Table.from_pylist([row])])}, generation=epoch)
            assert dict(await connection.fetchrow("SELECT * FROM t")) == row
        await connection.close()

    world.tenant("growing", QUOTA)
    world.wait_applied()
    asyncio.run(read_each_epoch())


def test_a_column_of_nanoseconds_arrives_in_microseconds(world: World) -> None:
    world.tenant("exact", QUOTA)
    world.serve("exact", {"t": (1, [pa.table({"at": pa.array([1999], pa.timestamp("ns"))})])})
    with connect(world, "exact") as connection:
        for binary in False, True:
            (moment,) = connection.execute("SELECT * FROM t", binary=binary).fetchone()
            assert moment.isoformat() == "1970-01-01T00:00:00.000001"


@pytest.mark.parametrize("zone", ["America/Vancouver", "Africa/Casablanca", "Australia/Lord_Howe"])
@pytest.mark.parametrize("year", [2026, 2040])
def test_literals_columns_and_output_follow_the_same_zone_rules(
    world: World, zone: str, year: int
) -> None:
    """The operating system can have older rules than DuckDB, which converts the columns."""
    start = f"TIMESTAMPTZ '{year}-12-01 00:00:00'"
    hours = f"generate_series({start}, {start} + INTERVAL '8760 hours', INTERVAL '5 hours')"
    with connect(world) as connection:
        connection.execute(f"SET TimeZone = '{zone}'")
        sql = f"SELECT t, to_char(t, 'YYYY-MM-DD HH24:MI:SS') FROM {hours} AS t ORDER BY 1"
        result = connection.execute(sql).pgresult
        rows = [(result.get_value(n, 0), result.get_value(n, 1)) for n in range(result.ntuples)]
    assert rows[0][1] == b"%d-12-01 00:00:00" % year
    assert [shown[:19] for shown, _ in rows] == [converted for _, converted in rows]
