"""COPY sends the same messages as a real PostgreSQL server, and the catalogs have its columns."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest
from gateway_world import World
from postgres_oracle import Pair, real_postgres
from postgres_wire import SYNC, RawClient, startup
from postgres_world import TOKEN, connect, postgres_world

from accel_dask.sql.frontends.postgres.catalog.relations import RELATIONS
from flightsql_gateway.protocols.postgres.messages import message

pytestmark = pytest.mark.conformance

KINDS = "(SELECT * FROM kinds ORDER BY id)"
MANY = "(SELECT k.* FROM kinds k, kinds a, kinds b ORDER BY k.id)"
STRINGS = r"""(SELECT s AS "a,""b" FROM (VALUES (1, E'\b\f\n\r\t' || chr(11) || chr(1)), (2, '\.'),
    (3, ''), (4, NULL), (5, 'x"y''z|\'), (6, 'nil'), (7, '\N'), (8, 'é, ü')) v(n, s) ORDER BY n)"""
NO_ROWS = "(SELECT id, t FROM kinds WHERE id < 0)"
NUMBERS = """(SELECT CASE WHEN n % 7 > 0 THEN n END, CASE WHEN n % 5 > 0 THEN v END::numeric(15, 2),
    (v / 100)::numeric(15, 4), CASE WHEN n % 3 > 0 THEN v END::numeric(38, 9), NULL::text, n
    FROM (SELECT n, ((n % 4 - 1) * 101 * power(10, n % 11)::bigint)::numeric(15, 0) * 0.01 AS v
        FROM generate_series(0, 131) n) s ORDER BY n)"""
"""Numerics with leading and trailing zeros, between columns with different patterns of NULLs."""
LARGE_FLOATS = """(SELECT v::real, -v::real, v * 1e10, -v * 1e12, n * 1e23::float8
    FROM (SELECT n, (n * 1000003::bigint * n)::float8 AS v FROM generate_series(1, 500) n) s
    ORDER BY n)"""
"""The shortest digits of some of these values are exactly halfway between two floats."""
SAME = [
    f"COPY {LARGE_FLOATS} TO STDOUT",
    f"COPY {NUMBERS} TO STDOUT BINARY",
    *(
        f"COPY {source} TO STDOUT {options}"
        for source in (KINDS, MANY, STRINGS, NO_ROWS)
        for options in ("", "(FORMAT csv, HEADER)", '(FORMAT "binary")')
    ),
    f"COPY {STRINGS} TO STDOUT (DELIMITER '|', NULL 'nil', HEADER on, ENCODING 'utf-8')",
    f"COPY {STRINGS} TO STDOUT WITH CSV QUOTE AS '''' ESCAPE '\\' NULL 'nil' DELIMITER '|'",
    f"COPY {KINDS} TO STDOUT (FORMAT csv, FORCE_QUOTE *, HEADER true)",
    f"COPY {KINDS} TO STDOUT (FORMAT csv, DELIMITER '.', NULL '7', FORCE_QUOTE (d, \"Up\"))",
    f"COPY {KINDS} TO STDOUT CSV HEADER FORCE QUOTE t, id",
    f"COPY {KINDS} TO STDOUT DELIMITER '-'",
    "COPY kinds TO STDOUT WITH BINARY",
    'COPY BINARY public.kinds ("Up", id) TO STDOUT',
    "COPY (SELECT 1, true, NULL, 'a') TO STDOUT",
    "COPY (SELECT 1, true, NULL, 'a') TO STDOUT (FORMAT binary, HEADER false)",
]
INVALID = [
    "COPY nothing TO STDOUT",
    "COPY kinds (nothing) TO STDOUT",
    "COPY kinds (id, id) TO STDOUT",
    "COPY (SELECT $1) TO STDOUT",
    "COPY kinds TO STDOUT (FORMAT json)",
    "COPY kinds TO STDOUT CSV BINARY",
    "COPY kinds TO STDOUT (FORMAT binary, HEADER)",
    "COPY kinds TO STDOUT (QUOTE '*')",
    "COPY kinds TO STDOUT (DELIMITER 'ab')",
    "COPY kinds TO STDOUT (DELIMITER 'n')",
    "COPY kinds TO STDOUT (FORMAT csv, DELIMITER '\"')",
    "COPY kinds TO STDOUT (FORMAT csv, FORCE_QUOTE (nothing))",
]


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with postgres_world() as running:
        yield running


@pytest.fixture(scope="module")
def pair(world: World) -> Iterator[Pair]:
    with real_postgres() as real, connect(world) as ours:
        yield ours, real


@pytest.fixture(scope="module")
def clients(world: World, pair: Pair) -> Iterator[tuple[RawClient, RawClient]]:
    with (
        closing(RawClient(world.port, TOKEN)) as ours,
        closing(RawClient(pair[1].info.port)) as real,
    ):
        real.ask(startup("accel"))
        yield ours, real


@pytest.mark.parametrize("sql", SAME, ids=range(len(SAME)))
def test_copy_sends_the_messages_of_postgresql(clients: tuple[RawClient, ...], sql: str) -> None:
    ours, real = (client.ask(message(b"Q", sql)) for client in clients)
    assert real[0][0] == b"H"
    assert ours == real


def test_extended_protocol_ignores_the_row_limit(clients: tuple[RawClient, ...]) -> None:
    sent = (
        message(b"P", "", f"COPY {KINDS} TO STDOUT BINARY", bytes(2)),
        message(b"D", b"S", ""),
        message(b"B", "", "", struct.pack("!4h", 0, 0, 1, 1)),
        message(b"D", b"P", ""),
        message(b"E", "", (5).to_bytes(4)),
        SYNC,
    )
    ours, real = (client.ask(*sent) for client in clients)
    assert (b"C", b"COPY 5\0") in real
    assert ours == real


@pytest.mark.parametrize("sql", INVALID)
def test_invalid_copy_fails_as_in_postgresql(clients: tuple[RawClient, ...], sql: str) -> None:
    (ours, _), (real, _) = (client.ask(message(b"Q", sql)) for client in clients)
    assert ours[0] == real[0] == b"E"
    assert ours[1].partition(b"\0C")[2][:5] == real[1].partition(b"\0C")[2][:5]


@pytest.mark.parametrize(
    ("sql", "state"),
    [
        ("COPY kinds FROM STDIN", "25006"),
        ("COPY kinds TO 'kinds.csv'", "0A000"),
        ("COPY kinds TO PROGRAM 'true'", "0A000"),
        ("COPY kinds TO STDOUT (ENCODING 'latin1')", "0A000"),
        ("COPY other.hidden TO STDOUT", "42P01"),
        ("LOCK TABLE kinds", "25006"),
        ("SET transform_null_equals = on", "22023"),
        ("SET enable_seqscan = sometimes", "22023"),
        ("SET search_path = $1", "42601"),
        ("SET nothing = 1", "42704"),
    ],
)
def test_statement_is_rejected(pair: Pair, sql: str, state: str) -> None:
    with pytest.raises(psycopg.Error) as raised:
        pair[0].execute(sql)
    assert raised.value.sqlstate == state


@pytest.mark.parametrize("kind", ["text", "binary"])
def test_failure_midway_is_an_error(
    world: World, clients: tuple[RawClient, ...], monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    executor = world.executors[0]
    monkeypatch.setattr(executor, "between", lambda index: index == 2 and executor.break_off())
    with closing(RawClient(world.port, TOKEN)) as client:
        client.ask(message(b"Q", "SET accel.result_cache = off"))  # The cache reads ahead.
        replies = client.ask(message(b"Q", f"COPY flights TO STDOUT (FORMAT {kind})"))
    assert b"".join(dict(replies)) == b"HdEZ"
    assert (b"d", b"\xff\xff") not in replies


@pytest.mark.slow
def test_every_system_relation_has_the_columns_of_postgresql(pair: Pair) -> None:
    sql = """SELECT table_schema || '.' || table_name, column_name, ordinal_position
        FROM information_schema.columns
        WHERE table_schema IN ('pg_catalog', 'information_schema')"""
    ours, real = (sorted(connection.execute(sql)) for connection in pair)
    assert ours == real
    assert {name for name, _, _ in real} == RELATIONS.keys()


def test_settings_without_an_effect_are_stored(world: World) -> None:
    sql = "SELECT setting, current_setting('row_security') FROM pg_settings WHERE name = 'work_mem'"
    with connect(world, options="-c row_security=off") as connection:
        connection.execute("SET work_mem = '1GB'; SET array_nulls = true")
        assert connection.execute(sql).fetchall() == [("1GB", "off")]
        connection.execute("RESET work_mem")
        assert connection.execute("SHOW work_mem").fetchall() == [("4MB",)]
