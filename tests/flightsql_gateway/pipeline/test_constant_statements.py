"""Constant queries that the gateway evaluates return the same results as in DuckDB."""

from __future__ import annotations

import datetime as dt

import duckdb
import pyarrow as pa
import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.statement import Statement
from flightsql_gateway.pipeline.constant_statements import constants

ACME = TenantId("acme")


def evaluate(sql: str) -> pa.Table | None:
    found = constants(Statement(sql), ACME, Quota())
    return None if found is None else pa.Table.from_batches([found[1]])


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1",
        "select 1 as x;",
        "SELECT 1 -- ping",
        "/* pool */ SELECT 1",
        "SELECT 'it''s' , 'b' AS \"B b\", 2147483647, 2147483648, 007",
        "select TRUE, False, null, NULL AS n",
        "SELECT version(), VERSION() AS v",
        "SELECT Current_Date, today()",
        "SELECT 9223372036854775807",
    ],
)
def test_constants_match_duckdb_names_types_and_values(sql: str) -> None:
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'UTC'")
        expected = database.sql(sql).to_arrow_table()
    found = evaluate(sql)
    assert found is not None
    assert found.schema.equals(expected.schema)
    assert found.to_pylist() == expected.to_pylist()


def test_session_functions_return_the_tenant() -> None:
    names = "current_catalog, Current_Schema, CURRENT_USER, session_user, user, current_role"
    with duckdb.connect() as database:
        expected = database.sql(f"SELECT {names}").to_arrow_table().schema
    found = evaluate(f"SELECT {names}")
    assert found is not None
    assert found.schema.equals(expected)
    assert [column[0].as_py() for column in found.columns] == ["accel", *["acme"] * 5]


def test_time_functions_return_current_time() -> None:
    before = dt.datetime.now(dt.UTC)
    found = evaluate("SELECT now(), CURRENT_TIMESTAMP AS t")
    assert found is not None
    assert found.schema.types == [pa.timestamp("us", "UTC")] * 2
    for column in found.columns:
        assert before <= column[0].as_py() <= dt.datetime.now(dt.UTC)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1 FROM flights",
        "SELECT 1 + 1",
        "SELECT -1, (1)",
        "SELECT 1.5",
        "SELECT 9223372036854775808",
        "SELECT 1 WHERE false",
        "SELECT 1 LIMIT 0",
        "SELECT DISTINCT 1",
        "SELECT 1 UNION ALL SELECT 1",
        "WITH a AS (SELECT 1) SELECT 2",
        "SELECT ?",
        "SELECT carrier",
        "SELECT version(1)",
        "SELECT today(1)",
        "SELECT t.user",
        'SELECT "user"',
        "SELECT upper('a')",
        "SELECT 1, random()",
        "SELECT (SELECT 1)",
        "VALUES (1)",
        "DROP TABLE t",
        "SELECT",
        "",
        "SELECT 1; SELECT 2",
        "SELECT " + ", ".join("1" * 400),
    ],
)
def test_other_statements_are_not_evaluated(sql: str) -> None:
    assert evaluate(sql) is None
