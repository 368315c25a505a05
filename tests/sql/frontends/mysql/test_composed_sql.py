"""The gate builds the tree of a translated query from its parts, without parsing its names."""

from __future__ import annotations

import datetime as dt

import pytest
from assembled_trees import checked_assemble
from marked_constructs import unmarked
from mysql_cases import T, cases

from accel_dask.sql.compose import Composed, identifier, walk
from accel_dask.sql.frontends.duckdb import patterns
from accel_dask.sql.frontends.duckdb.source import Source
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.parse import parse, statements
from accel_dask.sql.frontends.mysql.queries import translate
from accel_dask.sql.frontends.mysql.scope import Context, Output, Relation

DISTINCTIVE = "zq"
TYPES = ["BIGINT", "INTEGER", "TINYINT", "DECIMAL(12,2)", "DOUBLE", "FLOAT", "BOOLEAN", "VARCHAR",
         "BLOB", "DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE", "TIME"]  # fmt: skip
COLUMNS = tuple(
    Output(name, identifier(DISTINCTIVE + name), sql_type(kind))
    for name, kind in zip(T.column_names, TYPES, strict=True)
)


def table(_: str, name: str) -> Relation:
    columns = [column for column in COLUMNS if name == "t" or column.name in {"s", "id", "k"}]
    return Relation(identifier(DISTINCTIVE + name), tuple(columns))


def translated(sql: str) -> Composed:
    context = Context(
        table=table, variable=lambda _: "utf8mb4_0900_ai_ci", facts={}, now=dt.datetime.now
    )
    composed = translate(parse(*statements(sql)), context).sql
    assert isinstance(composed, Composed)
    return composed


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the text of each pattern that is compiled."""
    inputs: list[str] = []
    monkeypatch.setattr(patterns, "Source", lambda text: inputs.append(text) or Source(text))
    return inputs


def test_names_are_never_syntax():
    for sql in (sql for section in cases().values() for sql in section):
        syntax = (part for part in walk(translated(sql)) if not isinstance(part, Composed))
        assert not any(DISTINCTIVE in part for part in syntax), sql


def test_constructs_are_marked():
    for sql in (sql for section in cases().values() for sql in section):
        assert not [*unmarked(translated(sql))], sql


def test_assembled_trees_equal_those_of_the_parser(parsed):
    for sql in [sql for section in cases().values() for sql in section][::4]:
        assert checked_assemble(translated(sql)), sql
    assert [text for text in parsed if DISTINCTIVE in text] == []


def test_values_are_not_parsed(parsed):
    sql = """SELECT NTH_VALUE(id, 7771) OVER (ORDER BY id), FLOOR(id / 7771), LEFT(s, 7771),
        COALESCE(s, '7771') FROM t
        WHERE x > 7771e-30 AND n IN (7771, -7771.5) AND s = 'a7771' AND d < '7771-01-01'
        LIMIT 7771"""
    assert checked_assemble(translated(sql))
    assert [text for text in parsed if "777" in text] == []
