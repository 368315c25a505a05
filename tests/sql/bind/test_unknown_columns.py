"""The binder rejects a column only if DuckDB does, and with the same message."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import duckdb
import pytest

from accel_dask.access.relations import dataset_relation, names_of, parse_definition
from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.sql.bind.unknown_columns import check_columns

ACME = TenantId("acme")
COLUMNS = {"Amount": "INTEGER", "k": "INTEGER", "s": "STRUCT(a INTEGER)", "l": "INTEGER[]"}
TABLE = dataset_relation(
    DatasetId(ACME, "t"), tuple(Column(name=name, type=kind) for name, kind in COLUMNS.items())
)


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with closing(duckdb.connect(config={"threads": 1})) as connection:
        columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
        connection.execute(f"CREATE SCHEMA acme; USE acme; CREATE TABLE t ({columns})")
        yield connection


def check(sql: str) -> None:
    parsed = parse_definition(sql, ACME)
    check_columns(names_of(parsed, [TABLE] * len(parsed.tables)))


@pytest.mark.parametrize(
    ("sql", "suggestion"),
    [
        ("SELECT amoxnt, other FROM t", '"Amount"'),
        ("SELECT k, sum(amoxnt) AS amoxnt FROM t GROUP BY k", '"Amount"'),
        ("SELECT k FROM t ORDER BY amoxnt", '"Amount"'),
        ("SELECT u.amoxnt FROM t JOIN t AS u USING (k)", '"Amount"'),
        ("WITH c AS (SELECT amoxnt FROM t) FROM c", '"Amount"'),
        ("FROM t WHERE EXISTS (SELECT 1 FROM t AS u WHERE amoxnt > 1)", '"Amount"'),
        ("SELECT amount FROM (SELECT k FROM t)", ""),
        ("SELECT u.k FROM t", ""),
    ],
)
def test_unknown_column_is_rejected(
    database: duckdb.DuckDBPyConnection, sql: str, suggestion: str
) -> None:
    with pytest.raises(InvalidQuery) as ours:
        check(sql)
    problem, _, similar = str(ours.value).partition(" Candidate bindings: ")
    assert similar == suggestion
    with pytest.raises(duckdb.BinderException) as theirs:
        database.execute(sql)
    assert problem.split('"')[1::2] == str(theirs.value).split('"')[1::2][: problem.count('"') // 2]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT t, s.a, t.s.a, acme.t.k, user, current_role, localtime FROM t",
        "SELECT k AS x, x + 1, alias.x FROM t WHERE x > 1 ORDER BY -x",
        "SELECT k AS x, (SELECT x FROM t AS u) FROM t",
        "SELECT * RENAME (k AS x) FROM t ORDER BY x",
        'SELECT "sum(k)", unnamed_subquery FROM (SELECT sum(k) FROM t)',
        "SELECT unnamed_subquery.k, k_1 FROM (SELECT k, k FROM t)",
        "SELECT range, range.range, col0 FROM range(2), (VALUES (1))",
        "SELECT list_transform(l, lambda x: x + 1), {x: 1}, struct_pack(x := 1) FROM t",
        "WITH unused AS (SELECT x FROM t) FROM t",
        "WITH a AS (SELECT x FROM t), unused AS (FROM a) FROM t",
        "SELECT (WITH c AS (SELECT amount FROM range(1) r(i)) FROM c) FROM t",
        "(SELECT k FROM t) ORDER BY (SELECT amount FROM range(1) r(i))",
        "FROM t UNPIVOT (v FOR n IN (k, amount)) WHERE v > 1",
        "FROM t, LATERAL (SELECT amount + i FROM range(1) r(i))",
    ],
)
def test_valid_name_is_accepted(database: duckdb.DuckDBPyConnection, sql: str) -> None:
    database.execute(sql)
    check(sql)
