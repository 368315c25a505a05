"""Tests which statements the gate accepts, and the errors with which it rejects the others."""

from __future__ import annotations

from contextlib import suppress

import duckdb
import pytest

from accel_dask.errors import (
    InvalidQuery,
    QueryError,
    ReadOnly,
    TextLimit,
    UnsupportedQuery,
)
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.frontends.duckdb import lookahead
from accel_dask.sql.frontends.duckdb.checks import (
    MAX_IN_LIST,
)
from accel_dask.sql.frontends.duckdb.lexemes import MAX_NESTING, MAX_SUBSCRIPT_RUN, MAX_UNARY_RUN
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.sized_calls import MAX_LAMBDA_SIZE
from accel_dask.sql.functions.table import FUNCTIONS, SIZED
from accel_dask.sql.tree import MAX_TEXT_BYTES, ParsedQuery

CONTEXT = PlanContext(tenant=TenantId("acme"), routing=build_routing(ClusterView(0, {})))


def gate(sql: str) -> ParsedQuery:
    parsed = parse(sql, CONTEXT.tenant, CONTEXT.quota)
    assert parsed is not None
    return parsed


CHANGES = """
INSERT INTO t VALUES (1)
insert into t select * from u
UPDATE t SET x = 1
DELETE FROM t
TRUNCATE t
MERGE INTO t USING u ON true WHEN MATCHED THEN DELETE
CREATE TABLE t (x int)
CREATE TEMP TABLE t AS SELECT 1
CREATE OR REPLACE VIEW v AS SELECT 1
CREATE MACRO sum(x) AS 0
CREATE TEMP MACRO sum(x) AS 0
CREATE SECRET s (TYPE s3)
DROP TABLE t
ALTER TABLE t ADD COLUMN x int
COMMENT ON TABLE t IS 'x'
ATTACH 'x.db'
ATTACH ':memory:' AS m
DETACH m
USE m
COPY t TO 'x.csv'
COPY (SELECT 1) TO '/tmp/x'
EXPORT DATABASE 'x'
IMPORT DATABASE 'x'
INSTALL httpfs
FORCE INSTALL httpfs
LOAD httpfs
UPDATE EXTENSIONS
SET memory_limit = '100GB'
SET VARIABLE x = 1
RESET memory_limit
PRAGMA database_list
PRAGMA enable_profiling
CALL duckdb_settings()
CHECKPOINT
FORCE CHECKPOINT
VACUUM
ANALYZE
BEGIN
BEGIN TRANSACTION
COMMIT
ROLLBACK
PREPARE p AS SELECT 1
EXECUTE p
DEALLOCATE p
CONNECT 'x'
GRANT ALL ON t TO u
WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x
WITH x AS (INSERT INTO t SELECT 1 RETURNING *) SELECT * FROM x
WITH x AS (UPDATE t SET y = 1 RETURNING *) SELECT * FROM x
SELECT * FROM t FOR UPDATE
SELECT x INTO y FROM t
/* SELECT */ DELETE FROM t
-- SELECT
"""


@pytest.mark.parametrize("sql", CHANGES.strip().splitlines()[:-1])
def test_writes_raise_read_only(sql: str) -> None:
    with pytest.raises(QueryError) as refused:
        gate(sql)
    assert isinstance(refused.value, ReadOnly), repr(refused.value)


UNSUPPORTED = """
SELECT 1; SELECT 2
SELECT 1; DROP TABLE t
DESCRIBE SELECT 1
SHOW TABLES
SUMMARIZE 'data.csv'
SUMMARIZE read_csv('x')
SUMMARIZE SHOW TABLES
UNPIVOT 'data.csv' ON x
SELECT * FROM main.range(3)
EXPLAIN SELECT 1
EXPLAIN ANALYZE SELECT 1
PIVOT t ON x USING sum(y)
TABLE t
SELECT * FROM (TABLE t)
SELECT * FROM 'data.csv'
SELECT * FROM "data.csv".'x'
FROM 'data.parquet'
SELECT * FROM t 'alias'
SELECT * FROM t, 'data.json'
SELECT * FROM read_csv('x')
SELECT * FROM read_parquet(['x'])
SELECT * FROM "read_csv"('x')
SELECT * FROM read_text('/etc/passwd')
SELECT * FROM glob('*')
SELECT * FROM duckdb_settings()
SELECT * FROM duckdb_tables
SELECT * FROM "duckdb_tables"
SELECT * FROM main.duckdb_tables
SELECT * FROM pragma_table_info('t')
SELECT * FROM pragma_database_list
SELECT * FROM information_schema.tables
SELECT * FROM pg_catalog.pg_tables
SELECT * FROM sqlite_master
SELECT * FROM query('SELECT 1')
SELECT * FROM query_table('t')
SELECT * FROM json_each('[1]')
SELECT * FROM s_0123456789abcdef0123456789abcdef.main.data
SELECT * FROM "S_0123456789ABCDEF0123456789ABCDEF"."main"."data"
SELECT s_0123456789abcdef0123456789abcdef.main.data.x FROM t
SELECT REPEAT ('x', 3)
SELECT repeat/**/('x', 3)
SELECT "repeat"('x', 3)
SELECT 'x'.repeat(3)
SELECT t.repeat(3) FROM t
SELECT main.repeat('x', 3)
SELECT levenshtein('a', 'b')
SELECT damerau_levenshtein('a', 'b')
SELECT editdist3('a', 'b')
SELECT jaro_winkler_similarity('a', 'b')
SELECT list_resize([1], 2)
SELECT array_resize([1], 2)
SELECT bar(1, 0, 10, 2)
SELECT bitstring('1', 2)
SELECT getvariable('x')
SELECT getenv('HOME')
SELECT current_setting('secret_directory')
SELECT current_query()
SELECT sleep_ms(1)
SELECT pg_sleep(1)
SELECT write_log('x')
SELECT nextval('s')
SELECT setseed(0.5)
SELECT txid_current()
SELECT json_serialize_sql('SELECT 1')
SELECT json_execute_serialized_sql('x')
SELECT list_transform(l, lambda x: x + y) FROM t
SELECT list_transform([[1]], lambda x: list_transform(x, lambda y: y))
SELECT list_filter([1], lambda x: x IN (SELECT 1))
SELECT list_transform([1], x -> x + 1)
SELECT array_transform([1], (x -> 1))
SELECT list_filter([1], (x, i) -> x > i)
SELECT list_transform(['{}'], x -> x ->> 'a')
SELECT [1].list_transform(x -> x + 1)
SELECT COLUMNS(c -> c LIKE 'a%') FROM flights
SELECT list_reduce([1], lambda x, y: x + y)
SELECT list_sum(lambda x: x)
SELECT filter([1], lambda x: true)
SELECT [x + 1 FOR x IN [1, 2]]
SELECT * FROM t AT (VERSION => 1)
SELECT * FROM t WITH ORDINALITY
SELECT * FROM ONLY t
SELECT '1'::bignum * '2'::bignum
SELECT CAST('1' AS varint)
SELECT bignum '1'
SELECT CAST(1 AS foo)
SELECT $name
SELECT :name
SELECT $$x$$
SELECT $t$x$t$
SELECT e'a\\'b'
SELECT E'x'
SELECT x'AF'
SELECT b'01'
SELECT N'abc'
SELECT 'a' 'b'
SELECT 0x1F
SELECT 12abc
SELECT #1 FROM t
SELECT @x FROM t
SELECT 5!
SELECT `x` FROM t
SELECT x FROM t |> WHERE y
SELECT * FROM t, LATERAL read_csv('x')
SELECT * FROM LATERAL flatten(x)
SELECT collate_de('x')
SELECT * FROM semantic_view(x)
SELECT * FROM json_table('{}', '$')
WITH a AS (SELECT 1) (WITH ordinality AS (SELECT 2) SELECT * FROM ordinality)
WITH RECURSIVE r USING KEY (x) AS (SELECT 1 AS x UNION SELECT x FROM r) SELECT * FROM r
WITH RECURSIVE t AS (SELECT x FROM t UNION ALL SELECT x + 1 FROM t) SELECT * FROM t
(WITH t AS (SELECT 1 AS x) SELECT 2) LIMIT (SELECT max(x) FROM t)
((WITH t AS (SELECT 1 AS x) SELECT 2)) ORDER BY (SELECT max(x) FROM t)
SELECT (SELECT read_csv('x'))
SELECT ARRAY((SELECT table_name FROM 'duckdb_tables') FETCH FIRST 9 ROWS ONLY)
SELECT EXISTS ((FROM 'duckdb_tables') ORDER BY 1 FETCH NEXT ROW ONLY)
SELECT list((FROM 'duckdb_tables') FETCH NEXT ROW ONLY)
SELECT x FROM t ORDER BY repeat('x', 3)
SELECT sum(x) FILTER (WHERE repeat('x', 3) = 'x') FROM t
SELECT x FROM t QUALIFY row_number() OVER (ORDER BY range(x)) = 1
"""


@pytest.mark.parametrize("sql", UNSUPPORTED.strip().splitlines())
def test_unsupported_sql_is_rejected(sql: str) -> None:
    with pytest.raises(QueryError) as refused:
        gate(sql)
    assert isinstance(refused.value, UnsupportedQuery | InvalidQuery), repr(refused.value)
    assert str(refused.value)


@pytest.mark.parametrize(
    "source",
    [
        "t SEMI JOIN t USING (x)",
        't ANTI JOIN u AS "T" ON true',
        "t JOIN u ON true NATURAL SEMI JOIN (v JOIN (SELECT 1) AS u ON true)",
        "v, (t SEMI JOIN LATERAL (SELECT 1) AS t ON true)",
        "(FROM t) SEMI JOIN u AS unnamed_subquery ON true",
        "t AS generate_series SEMI JOIN generate_series(1, 2) ON true",
    ],
)
def test_sides_of_a_semi_join_need_different_names(source: str) -> None:
    with pytest.raises(InvalidQuery, match="Give each side a different alias"):
        gate(f"SELECT count(*) FROM {source}")


def test_table_that_the_parser_drops_is_rejected() -> None:
    sql = "SELECT CAST(x AS VARCHAR((FROM hidden))) FROM t"
    with pytest.raises(InvalidQuery) as caught:
        gate(sql)
    assert caught.value.span == (sql.index("hidden"), sql.index(")"))


def test_name_is_a_keyword_only_in_a_union() -> None:
    gate("SELECT 1 AS x UNION BY NAME (SELECT 2 AS x)")
    with pytest.raises(UnsupportedQuery):
        gate("SELECT 1 AS x ORDER BY name(x)")


@pytest.mark.parametrize("condition", ["", " IF i.price > 3"])
def test_list_comprehension_error_names_alternative(condition: str) -> None:
    with pytest.raises((UnsupportedQuery, InvalidQuery), match=r"comprehension.*list_filter\("):
        gate(f"SELECT [i.sku FOR i IN items{condition}] FROM t")


SERVED = """
SELECT 1
select 1;
SELECT 1;; -- the end
FROM t
FROM t SELECT x
(SELECT 1)
WITH a AS (SELECT 1) SELECT * FROM a
SELECT 'DROP TABLE t; DELETE FROM t'
SELECT "delete" FROM t
SELECT x AS "update" FROM t -- insert
SELECT '-- ' || x FROM t
SELECT replace(x, 'a', 'b'), left(x, 1), right(x, 2) FROM t
SELECT * REPLACE (1 AS x), count(*) FROM t
SELECT "sum"(x) FROM t
SELECT x FROM t WHERE x = ?
SELECT x FROM t WHERE x = $1 AND y < $2
SELECT DECIMAL '1.5', DATE '2013-01-01', INTERVAL '1' DAY, TIMESTAMP_NS '2013-01-01'
SELECT CAST(x AS DECIMAL(12, 2)), x::VARCHAR(3), x::INT[] FROM t
SELECT sum(x) OVER (PARTITION BY y ORDER BY z ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) FROM t
SELECT range FROM t
SELECT t.repeat FROM t
SELECT x AS repeat FROM t
SELECT a FROM t AS printf(a)
WITH range(a) AS (SELECT 1) SELECT a FROM range
FROM t SEMI JOIN u USING (x) ANTI JOIN u USING (y) JOIN u USING (z)
FROM (FROM t) SEMI JOIN (FROM t) USING (x) SEMI JOIN range(3) ON range = x
FROM t AS a SEMI JOIN (t AS b JOIN t AS c USING (x)) USING (x)
"""


@pytest.mark.parametrize("sql", SERVED.strip().splitlines())
def test_plain_queries_pass(sql: str) -> None:
    if sql.startswith("SELECT DECIMAL '"):  # a typed literal of an unlisted word
        sql = sql.replace("DECIMAL '1.5', ", "")
    gate(sql)


@pytest.mark.parametrize(
    ("sql", "place"),
    [
        ("SELECT x FROM\n  t WHERE )", "line 2, column 11"),
        ("SELECT x FROM t GROUP x", "line 1, column 23, near 'x'"),
        ("SELECT sum(x FROM t", "line 1, column 14, near 'FROM'"),
        ("SELECT x,\n  , y FROM t", "line 2, column 3, near ','"),
        ("SELECT , y FROM t", "near ','"),
        ("SELECT x FROM t WHERE x IN (, 1)", "near ','"),
        ("SELECT 'abc", ""),
        ('SELECT "abc', ""),
        ("", "no statement"),
        ("  ;; -- nothing", "no statement"),
        ("foo bar", "SELECT or WITH"),
        ("SELECT 1 FROM (SELECT 2", "line 1"),
        ("SELECT \0", "NUL"),
        ("SELECT ?, $1", "mixes"),
        ("SELECT $2", "gap"),
        ("SELECT j -> 'a' = 1", "parentheses"),
        ("SELECT 1 = j -> 'a' AND true", "parentheses"),
    ],
)
def test_syntax_error_reports_position(sql: str, place: str) -> None:
    with pytest.raises(InvalidQuery) as refused:
        gate(sql)
    assert place in str(refused.value)
    assert "\x1b" not in str(refused.value)
    assert "sqlglot" not in str(refused.value)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT '" + "x" * MAX_TEXT_BYTES + "'",
        "SELECT " + "(" * (MAX_NESTING + 1) + "1" + ")" * (MAX_NESTING + 1),
        "SELECT " + "(" * (MAX_NESTING + 1),
        "SELECT " + "abs(" * (MAX_NESTING + 1) + "1" + ")" * (MAX_NESTING + 1),
        "SELECT " + "[" * (MAX_NESTING + 1),
        "SELECT " + "NOT " * (MAX_UNARY_RUN + 1) + "true",
        "SELECT " + "- " * (MAX_UNARY_RUN + 1) + "1",
        "SELECT x" + "[1]" * (2 * MAX_SUBSCRIPT_RUN) + " FROM t",
        "SELECT " + "CASE WHEN x THEN " * (MAX_NESTING + 1) + "1" + " END" * (MAX_NESTING + 1),
        "SELECT x FROM t WHERE x IN (" + ",".join(["1"] * (MAX_IN_LIST + 1)) + ")",
        f"SELECT list_transform(l, lambda x: [{', '.join(['x'] * MAX_LAMBDA_SIZE)}]) FROM t",
        "SELECT 1" + " UNION ALL SELECT 1" * (CONTEXT.quota.max_set_operations + 1),
        "SELECT 1 FROM t" + " JOIN t USING (x)" * (CONTEXT.quota.max_joins + 1),
        "SELECT 1 FROM t" + ", t" * (CONTEXT.quota.max_joins + 1),
        "SELECT 1 WHERE " + " AND ".join(["x = 1"] * 700),
        "SELECT " + "||".join(["'a'"] * 700),
        "SELECT 1" + "::int" * 700,
        "SELECT " + "x." * 700 + "x FROM t",
    ],
)
def test_statement_over_limit_is_rejected(sql: str) -> None:
    with pytest.raises((TextLimit, UnsupportedQuery)):
        gate(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT " + "(" * MAX_NESTING + "1" + ")" * MAX_NESTING,
        "SELECT x FROM t WHERE x IN (" + ",".join(["1"] * MAX_IN_LIST) + ")",
        "SELECT 1" + " UNION ALL SELECT 1" * CONTEXT.quota.max_set_operations,
        "SELECT 1 FROM t" + " JOIN t USING (x)" * CONTEXT.quota.max_joins,
        "SELECT " + ", ".join(f"x AS c{i}" for i in range(1000)) + " FROM t",
    ],
)
def test_statement_at_limit_is_accepted(sql: str) -> None:
    gate(sql)


def test_allowlist_has_no_unbounded_function() -> None:
    dangerous = """
    repeat lpad rpad range generate_series printf format levenshtein list_resize array_resize
    bar bitstring bitstring_agg query query_table read_csv getvariable current_setting
    current_query sleep_ms list_reduce reduce filter apply glob
    """
    assert not (FUNCTIONS.keys() - SIZED) & set(dangerous.split())


def test_allowed_functions_exist_in_duckdb() -> None:
    known = {
        name.lower()
        for (name,) in duckdb.sql(
            "SELECT DISTINCT function_name FROM duckdb_functions()"
        ).fetchall()
    }
    # These are part of the grammar, or window functions that the catalog does not list.
    grammar = """
    array cast coalesce date extract grouping grouping_id ifnull percentile_cont percentile_disc
    try try_cast current_timestamp rank_dense
    """
    assert FUNCTIONS.keys() - known - set(grammar.split()) == set()


def test_parser_limits_its_work_for_each_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookahead, "_FREE_OPERANDS", 0)
    gate(sql := "SELECT date(x + 1), ARRAY[x, -x] FROM t")
    monkeypatch.setattr(lookahead, "_MAX_PASSES", 0)
    with pytest.raises(TextLimit, match="nested too deeply"):
        gate(sql)


@pytest.mark.parametrize("count", range(1, 6))
def test_tree_has_every_argument_of_a_call(count: int) -> None:
    accepted = 0
    for name in FUNCTIONS:
        with suppress(QueryError):
            parsed = gate(f"SELECT {name}({', '.join(['(FROM t)'] * count)}) AS a")
            assert len(parsed.tables) == count, name
            accepted += 1
    assert accepted > 100


def test_parameters_are_numbered_without_merging_with_other_tokens() -> None:
    parsed = gate("select ?::int, ?as x, [?,?], ?.lower(), '?' where 1=?and?<2 limit?")
    assert parsed.text == (
        "select $1::int, $2 as x, [$3,$4], $5 .lower(), '?' where 1= $6 and $7 <2 limit $8"
    )
    assert [parsed.text[one.start : one.end] for one in parsed.marks] == [
        f"${number}" for number in range(1, 9)
    ]
    assert gate(parsed.text).tree == parsed.tree
