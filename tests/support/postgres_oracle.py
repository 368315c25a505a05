"""A real PostgreSQL server, the test cases to run on it, and the comparison of results."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
import pytest
from postgres_server import PostgresServer
from postgres_world import KINDS

Pair = tuple[psycopg.Connection, psycopg.Connection]
FLOAT4, FLOAT8, NUMERIC = 700, 701, 1700
JSON, JSONB, NUMERIC_ARRAY = 114, 3802, 1231


def cases(section: str) -> list[str]:
    text = Path(__file__).with_name("postgres_cases.txt").read_text(encoding="utf-8")
    lines = text.partition(f"[{section}]\n")[2].partition("\n\n")[0].splitlines()
    return [case for line in lines if line[0] != "#" for case in line.split(" ; ")]


def query(case: str) -> str:
    is_query = case.startswith(("SELECT", "WITH", "VALUES"))
    return case if is_query else f"SELECT {case} FROM kinds ORDER BY kinds.id"


def assert_same(pair: Pair, sql: str, values: Any = None, *, binary: bool = False) -> None:
    """Assert that both servers return the same column names, types and bytes.

    Numerics may differ in trailing zeros, and JSON in spaces. Floats may differ in their last
    digits, and so may numerics of which PostgreSQL returns more digits than a double has.
    """
    ours, real = (one.execute(sql, values, binary=binary) for one in pair)
    assert [one.name for one in ours.description] == [one.name for one in real.description], sql
    for at in range(len(real.description)):
        kinds = ours.pgresult.ftype(at), real.pgresult.ftype(at)
        assert kinds[0] == kinds[1], sql
        got, wanted = (
            [one.pgresult.get_value(row, at) for row in range(one.rowcount)] for one in (ours, real)
        )
        if got != wanted and kinds[0] in (FLOAT4, FLOAT8, NUMERIC, JSON, JSONB, NUMERIC_ARRAY):
            got, wanted = (decoded(one, at) for one in (ours, real))
            if kinds[0] in (FLOAT4, FLOAT8):
                assert repr(got) != repr(wanted), f"different float formatting: {sql}"
                error = 1e-13 if kinds[0] == FLOAT8 else 1e-6
                wanted = [one and pytest.approx(one, rel=error, abs=0) for one in wanted]
            elif kinds[0] == NUMERIC:
                wanted = (
                    [*map(nearly, got, wanted, strict=True)] if len(got) == len(wanted) else wanted
                )
        assert got == wanted, sql


def decoded(cursor: psycopg.Cursor, at: int) -> list[Any]:
    cursor.scroll(0, "absolute")
    return [row[at] for row in cursor]


def nearly(ours: Decimal | None, real: Decimal | None) -> Decimal | None:
    """Return `ours` if it is `real` with the accuracy of a double, and `real` otherwise."""
    if ours is None or real is None or not real.is_finite():
        return real
    _, digits, exponent = real.as_tuple()
    is_quotient = exponent < -11 or (len(digits) > 15 and ours.as_tuple().exponent > exponent)
    return ours if is_quotient and ours == pytest.approx(real, rel=Decimal("1e-13")) else real


class Parameter(NamedTuple):
    data: bytes
    oid: int = 0
    """The declared type, or 0 to let the server infer the type."""
    is_binary: bool = False


class Outcome(NamedTuple):
    """Either the result of a query, with its rows in a canonical order, or its error."""

    types: list[int] | None = None
    rows: list[tuple[str | None, ...]] | None = None
    sqlstate: str = ""
    message: str = ""


def outcome(
    connection: psycopg.Connection, sql: str, parameters: Sequence[Parameter] = ()
) -> Outcome:
    """Run a query. Values are exact, except that a numeric loses its trailing zeros."""
    data, oids, formats = zip(*parameters, strict=True) if parameters else ((), (), ())
    result = connection.pgconn.exec_params(sql.encode(), data, oids, formats)
    if sqlstate := result.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return Outcome(
            sqlstate=sqlstate.decode(), message=result.get_error_message().split("\n")[0]
        )
    types = [result.ftype(at) for at in range(result.nfields)]

    def cell(row: int, at: int) -> str | None:
        value = result.get_value(row, at)
        if value is not None and types[at] == NUMERIC and b"." in value:
            value = value.rstrip(b"0").rstrip(b".")
        return None if value is None else value.decode()

    rows = (tuple(cell(row, at) for at in range(len(types))) for row in range(result.ntuples))
    return Outcome(types, sorted(rows, key=repr))


@contextmanager
def real_postgres() -> Iterator[psycopg.Connection]:
    """Connect to a new PostgreSQL server that has the table `kinds` and the gateway's collation."""
    server = PostgresServer()
    with closing(server):
        server.execute("CREATE DATABASE accel TEMPLATE template0 LOCALE_PROVIDER libc")
        with psycopg.connect(server.uri, user="accel", dbname="accel", autocommit=True) as real:
            real.execute(f"SET TimeZone = 'UTC'; {KINDS}")
            yield real
