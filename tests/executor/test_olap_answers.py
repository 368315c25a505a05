"""Tests that every fallback engine returns the same values, types, names and order as DuckDB."""

from __future__ import annotations

import pytest
from olap_world import EngineWorld, Worlds, compile_sql
from portable_queries import EDGE_QUERIES, OPTIONAL_QUERIES, QUERIES, WIDE_QUERIES
from query_results import QueryResult, difference, plain_result, same_row

from accel_dask.errors import NotPortable, UnsupportedQuery
from accel_dask.executor.engine.batches import SentSchemas, plain_batch

pytestmark = pytest.mark.contract


def check_same(expected: QueryResult, found: QueryResult, sql: str) -> None:
    assert expected.names == found.names
    told = difference(expected, found)
    if (
        not told
        and "order by" in sql.lower()
        and not all(map(same_row, expected.rows, found.rows, strict=True))
    ):
        told = f"order: expected {expected.rows[:10]}, found {found.rows[:10]}"
    assert not told, f"{sql}\n{told}"


def test_fallback_engine_has_the_same_tables(engine_world: EngineWorld, worlds: Worlds) -> None:
    for table in worlds.tables:
        engine_world.check(compile_sql(f"select * from {table}", worlds.tables))


@pytest.mark.parametrize("sql", [*QUERIES, *EDGE_QUERIES])
def test_fallback_engine_returns_the_same_results(
    sql: str, engine_world: EngineWorld, worlds: Worlds
) -> None:
    expected = plain_result(worlds.duckdb, sql)
    query = compile_sql(sql, worlds.tables)
    check_same(expected, engine_world.ask(query), sql)


@pytest.mark.parametrize("sql", OPTIONAL_QUERIES)
def test_optional_construct_matches_duckdb_or_is_refused(
    sql: str, engine_world: EngineWorld, worlds: Worlds
) -> None:
    query = compile_sql(sql, worlds.tables)
    if engine_world.name in OPTIONAL_QUERIES[sql]:
        check_same(plain_result(worlds.duckdb, sql), engine_world.ask(query), sql)
    else:
        with pytest.raises(NotPortable, match=engine_world.server.dialect):
            engine_world.sql(query)


@pytest.mark.parametrize("sql", WIDE_QUERIES)
def test_fallback_engine_rejects_wide_integers_like_duckdb(
    sql: str, engine_world: EngineWorld, worlds: Worlds
) -> None:
    [batch] = worlds.duckdb.sql(sql).to_arrow_table().to_batches()
    with pytest.raises(UnsupportedQuery, match=r"DECIMAL\(38, 0\)") as memory:
        plain_batch(batch, SentSchemas().of(batch.schema, wide=(0,)).schema)
    with pytest.raises(UnsupportedQuery) as refused:
        engine_world.ask(compile_sql(sql, worlds.tables))
    assert str(refused.value) == str(memory.value)


@pytest.mark.parametrize(
    "call",
    [
        "date_trunc(day, d)",
        "date_trunc(t.day, d)",
        "date_trunc(CAST(day AS VARCHAR), d)",
        "date_trunc(replace('day', 'day', 'year'), d)",
        "date_diff(day, d, d)",
    ],
)
def test_only_a_literal_is_read_as_a_time_unit(call: str, worlds: Worlds) -> None:
    source = "FROM (SELECT d, 'year' AS day FROM fact) AS t"
    compile_sql(f"SELECT date_trunc('day', d) AS n {source}", worlds.tables)
    with pytest.raises(NotPortable):
        compile_sql(f"SELECT {call} AS n {source}", worlds.tables)
