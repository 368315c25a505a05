"""ENUM columns keep their order in every kind of plan and through every gateway.

The oracles are PostgreSQL and MariaDB with the same rows.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import duckdb
import psycopg
import pymysql
import pytest
from gateway_world import World
from mysql_cases import connect as connect_mysql
from olap_world import Worlds
from planner_spread_world import SpreadWorld, world_of
from postgres_world import QUOTA
from postgres_world import connect as connect_postgres

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.member import WireProtocol

# ruff: noqa: E501 - one statement per line
pytestmark = pytest.mark.property

PRIORITY = "ENUM('low', 'medium', 'it''s (a, b)', 'high')"
ROWS = """INSERT INTO tickets VALUES (1, 'high', 'a', 0), (2, 'low', 'low', 1), (3, NULL, 'z', 0),
    (4, 'medium', 'high', 1), (5, 'low', NULL, 0), (6, 'high', 'medium', 1), (7, 'medium', 'b', 2)"""

PORTABLE = """
SELECT id FROM tickets WHERE p >= 'medium' ORDER BY id
SELECT id FROM tickets WHERE 'it''s (a, b)' > (p) AND p <> 'low' ORDER BY id
SELECT id FROM tickets WHERE p NOT BETWEEN 'medium' AND 'high' OR s >= 'medium' ORDER BY id
SELECT id, p FROM tickets WHERE p IS NOT NULL ORDER BY p DESC, id LIMIT 5
SELECT min(p), max(p), count(DISTINCT p) FROM tickets
SELECT p, count(*) FROM tickets WHERE p > 'low' GROUP BY p ORDER BY p
SELECT k, max(p) FROM tickets GROUP BY k HAVING max(p) > 'medium' ORDER BY k
SELECT k FROM (SELECT k, max(p) AS m FROM tickets GROUP BY k) g WHERE m > 'medium' ORDER BY k
WITH g(a, b) AS (SELECT k, min(p) FROM tickets GROUP BY k) SELECT a FROM g WHERE b > 'low' ORDER BY a
SELECT id, rank() OVER (ORDER BY p, id) FROM tickets WHERE p IS NOT NULL ORDER BY id
SELECT id, max(p) OVER (PARTITION BY k) > 'medium' FROM tickets ORDER BY id
SELECT id, greatest(p, 'medium'), least(p, 'medium') FROM tickets WHERE id <> 3 ORDER BY id
SELECT id FROM tickets ORDER BY coalesce(p, 'medium'), id
SELECT max(CASE WHEN id = 1 THEN 'medium' ELSE p END) FROM tickets
SELECT max(CASE WHEN k = 0 THEN p ELSE NULL END) FROM tickets
SELECT count(*) FROM tickets WHERE p > (NULL)
SELECT max(coalesce(NULL, p)), max(CASE WHEN k = 0 THEN p END) FROM tickets
SELECT count(*) FROM tickets WHERE p NOT BETWEEN NULL AND 'medium' OR NULL < p
SELECT max(x) FROM (SELECT NULL AS x UNION ALL SELECT p FROM tickets) u
SELECT max(nullif(NULL, s)), max(nullif(p, NULL)) FROM tickets
SELECT a.id, b.id FROM tickets a JOIN tickets b ON a.p < b.p ORDER BY 1, 2
SELECT id FROM tickets WHERE p < (SELECT max(p) FROM tickets) ORDER BY id
SELECT id FROM tickets t WHERE (SELECT min(p) FROM tickets u WHERE u.k = t.k) > 'low' ORDER BY id
SELECT p FROM tickets WHERE k = 1 UNION SELECT 'medium' ORDER BY 1
SELECT id FROM tickets WHERE p IN ('low', 'high') ORDER BY id
""".strip().splitlines()
POSTGRES = """
SELECT max(p::text), min(coalesce(p, 'low')::text) FROM tickets
SELECT id FROM tickets WHERE p::text >= 'low' ORDER BY id
SELECT id FROM (SELECT id, p::text AS p FROM tickets) t WHERE p > 'low' ORDER BY id
SELECT id, lag(p, 1, 'high') OVER (ORDER BY id) >= 'medium' FROM tickets ORDER BY id
SELECT max(x) FROM (SELECT lag(p, 1, NULL) OVER (ORDER BY id) AS x FROM tickets) u
SELECT max(greatest(p, NULL)) FROM tickets
SELECT string_agg(id::text, ',' ORDER BY p, id), count(*) FILTER (WHERE p < 'high') FROM tickets
SELECT (array_agg(p ORDER BY id))[1] > 'medium' FROM tickets
SELECT max(x) FROM (SELECT unnest(ARRAY[p, 'medium', NULL]) AS x FROM tickets) u
SELECT x FROM (SELECT unnest(array_agg(p)) AS x FROM tickets) u WHERE x > 'low' ORDER BY x
""".strip().splitlines()
DUCKDB_ONLY = """
SELECT id FROM tickets WHERE (p, id) > ('medium', 4) AND id <> 3 ORDER BY id
SELECT id FROM tickets WHERE 'medium' < ANY (SELECT p FROM tickets) AND p >= 'medium' ORDER BY id
SELECT percentile_disc(0.9) WITHIN GROUP (ORDER BY p) > 'medium' FROM tickets
""".strip().splitlines()
MARIADB = """
SELECT id FROM tickets ORDER BY p, id
SELECT p AS q, count(*) FROM tickets GROUP BY p ORDER BY q DESC
SELECT DISTINCT p FROM tickets ORDER BY 1
SELECT * FROM (SELECT id, p AS q FROM tickets) t ORDER BY q, id
SELECT id FROM tickets WHERE p >= 'low' ORDER BY CAST(p AS CHAR), id
SELECT min(p), max(p), GROUP_CONCAT(id ORDER BY p, id), GROUP_CONCAT(DISTINCT p), GROUP_CONCAT(DISTINCT p ORDER BY p DESC) FROM tickets
SELECT k, max(p) AS m FROM tickets GROUP BY k ORDER BY m, k
SELECT id, RANK() OVER (ORDER BY p) FROM tickets ORDER BY COALESCE(p, 'low'), id
SELECT p, count(*) FROM tickets WHERE id <> 3 GROUP BY p WITH ROLLUP
""".strip().splitlines()


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(f"CREATE TABLE tickets (id int, p {PRIORITY}, s text, k int); {ROWS}")
        yield connection


@pytest.fixture(scope="module")
def postgres(worlds: Worlds) -> Iterator[psycopg.Connection]:
    uri = worlds.start("postgresql").server.uri
    with psycopg.connect(uri, user="accel") as connection:
        connection.execute(f"CREATE TYPE priority AS {PRIORITY}")
        connection.execute(f"CREATE TABLE tickets (id int, p priority, s text, k int); {ROWS}")
        yield connection
        connection.rollback()


@pytest.fixture(scope="module")
def layouts(plain: duckdb.DuckDBPyConnection) -> list[SpreadWorld]:
    """Return the table on one executor and spread over three."""
    rows = plain.sql("FROM tickets").to_arrow_table()
    cuts = {"tickets": [rows.slice(start, 2) for start in range(0, 7, 2)]}
    return [
        world_of(random.Random(1), plain, cuts, {"tickets"}, 1, {"p"}),
        world_of(random.Random(2), plain, cuts, set(), 3, {"p"}),
    ]


@contextmanager
def gateway(
    plain: duckdb.DuckDBPyConnection, protocol: WireProtocol, *, is_ordered: bool = True
) -> Iterator[World]:
    with closing(World(protocol=protocol)) as world:
        world.tenant("acme", QUOTA)
        rows = plain.sql("FROM tickets").to_arrow_table()
        column = Column(name="p", type=PRIORITY, is_ordered=is_ordered)
        world.serve("acme", {"tickets": (1, [rows])}, retyped=(column,))
        world.start()
        yield world


def fetched(connection: Any, sql: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall())


@pytest.mark.parametrize("sql", [*PORTABLE, *POSTGRES, *DUCKDB_ONLY])
def test_results_equal_those_of_postgresql(
    layouts: list[SpreadWorld], postgres: psycopg.Connection, sql: str
) -> None:
    expected = fetched(postgres, sql)
    for world in layouts:
        found = world.answer(sql)
        assert found.rows == list(map(repr, expected))
        assert not any("ENUM" in name for name in found.names)


def test_parameters_and_aliases(layouts: list[SpreadWorld]) -> None:
    counted = "SELECT count(*) FROM tickets WHERE p BETWEEN ? AND ?"
    aliased = "SELECT k, max(p) AS p2 FROM tickets GROUP BY k HAVING p2 > 'medium' ORDER BY k"
    generated = "SELECT min(p) FROM tickets, range(3) r(n) WHERE n > ? AND s.upper() > ?"
    for world in layouts:
        assert world.answer(generated, [1, "A"]).rows == ["('low',)"]
        assert world.answer(counted, ["medium", "high"]).rows == ["(4,)"]
        assert world.answer(aliased).rows == ["(0, 'high')", "(1, 'high')"]
        typed = "SELECT max(coalesce(p, NULL::VARCHAR)) FROM tickets"
        assert world.answer(typed).rows == ["('medium',)"]
        assert world.answer("SELECT max(coalesce(p, 'none')) FROM tickets").rows == ["('none',)"]


def test_rollups_keep_the_order(plain: duckdb.DuckDBPyConnection) -> None:
    cuts = {"tickets": [plain.sql("SELECT t.* FROM tickets t, range(20)").to_arrow_table()] * 3}
    rollups = {"tickets": ("by_priority: p, k; count(*)", "by_k: k; min(p), max(p)")}
    world = world_of(random.Random(3), plain, cuts, set(), 3, {"p"}, rollups)
    for sql, rollup, expected in (
        ("SELECT count(*) FROM tickets WHERE p >= 'medium'", "by_priority", (240,)),
        ("SELECT min(p), max(p) > 'medium' FROM tickets", "by_k", ("low", True)),
    ):
        assert world.plan(sql).datasets[0].rollup == rollup
        assert world.answer(sql).rows == [repr(expected)]


@pytest.mark.parametrize(
    ("condition", "error", "named"),
    [
        ("p > 'urgent'", InvalidQuery, "'urgent'"),
        ("p > s", InvalidQuery, "ENUM"),
        pytest.param(
            " OR ".join(["p > 'low'"] * 10) + f" OR s = '{'x' * 65_000}'",
            TextLimit,
            "ENUM",
            id="too long",
        ),
        ("p > CAST('low' AS ENUM('high', 'low'))", InvalidQuery, "ENUM"),
        ("{'a': p}.a > 'low'", UnsupportedQuery, "'low'"),
        ("list_filter([p], lambda x: x > 'low') = []", UnsupportedQuery, "'low'"),
        ("p.list_value()[1] > 'low'", UnsupportedQuery, "'low'"),
        ("p > CAST('low' AS ENUM(SELECT s FROM tickets))", (InvalidQuery, UnsupportedQuery), ""),
    ],
)
def test_comparisons_without_a_certain_order_are_refused(
    layouts: list[SpreadWorld], condition: str, error: Any, named: str
) -> None:
    with pytest.raises(error) as refused:
        layouts[0].plan(f"SELECT id FROM tickets WHERE {condition}")
    assert named in str(refused.value)


def test_postgres_gateway(plain: duckdb.DuckDBPyConnection, postgres: psycopg.Connection) -> None:
    with gateway(plain, WireProtocol.POSTGRES) as world, connect_postgres(world) as ours:
        for sql in (*PORTABLE, *POSTGRES):
            assert fetched(ours, sql) == fetched(postgres, sql), sql
        assert ours.execute("SELECT count(*) FROM tickets WHERE p > %s", ["low"]).fetchone() == (4,)


def test_mysql_gateway_over_an_ordered_source(
    plain: duckdb.DuckDBPyConnection, postgres: psycopg.Connection
) -> None:
    with gateway(plain, WireProtocol.MYSQL) as world, connect_mysql(world.port) as ours:
        for sql in PORTABLE:
            assert fetched(ours, sql) == fetched(postgres, sql), sql
        as_string = "SELECT max(CAST(COALESCE(p, 'low') AS CHAR)) FROM tickets"
        assert fetched(ours, as_string) == [("medium",)]


def test_mysql_gateway_over_mariadb(plain: duckdb.DuckDBPyConnection, worlds: Worlds) -> None:
    with (
        worlds.start("mariadb").server.connect() as mariadb,
        gateway(plain, WireProtocol.MYSQL, is_ordered=False) as world,
        connect_mysql(world.port) as ours,
    ):
        fetched(mariadb, f"CREATE OR REPLACE TABLE tickets (id int, p {PRIORITY}, s text, k int)")
        fetched(mariadb, ROWS)
        for sql in (*PORTABLE, *MARIADB):
            assert fetched(ours, sql) == fetched(mariadb, sql), sql
        # MariaDB returns the position of the label, not the number that the label may spell.
        with pytest.raises(pymysql.NotSupportedError, match=r"ENUM.*FIELD"):
            fetched(ours, "SELECT CAST(p AS SIGNED) FROM tickets")
        position = "FIELD(p, 'low', 'medium', 'it''s (a, b)', 'high')"
        numbered = "SELECT {} FROM tickets WHERE id <> 3 ORDER BY id"
        assert fetched(ours, numbered.format(position)) == fetched(mariadb, numbered.format("p+0"))
