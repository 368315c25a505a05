"""Fallback engines get a function's spelling from its row in the function table."""

from __future__ import annotations

import pytest
from olap_world import TENANT, compile_sql

from accel_dask.errors import NotPortable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.sql.fallback.dialects import DIALECTS
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.write import EngineTable

DATASET = DatasetId(TENANT, "t")
COLUMNS = (Column(name="d", type="DATE"), Column(name="s", type="VARCHAR"))


def written(sql: str, dialect: str, row_filter: str | None = None) -> str:
    query = compile_sql(sql, {"t": Table(DATASET, COLUMNS, row_filter=row_filter)}).query
    return DIALECTS[dialect]({DATASET: EngineTable(("t",))}).write(query)


def test_dialect_inherits_the_spellings_that_it_lacks() -> None:
    sql = written("SELECT week(d) AS w, dayofyear(d) AS y, len(s) AS n FROM t", "starrocks")
    assert all(name in sql for name in ("weekofyear(", "DAYOFYEAR(", "CHAR_LENGTH("))


def test_trino_reads_the_snapshot_and_writes_offset_first() -> None:
    query = compile_sql("SELECT s FROM t LIMIT 3 OFFSET 2", {"t": Table(DATASET, COLUMNS)}).query
    sql = DIALECTS["trino"]({DATASET: EngineTable(("lake", "s", "t"), "77")}).write(query)
    assert '"lake"."s"."t" FOR VERSION AS OF 77' in sql
    assert sql.endswith("OFFSET 2 LIMIT 3")


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (r"regexp_matches(s, '^a.\d$')", r"'(?<g0>\Aa[^\n][0-9]\z)'"),
        (r"regexp_matches(s, '[^\w&.-]+?')", r"'(?<g0>[^0-9A-Za-z_\&\.\-]+?)'"),
        (r"regexp_replace(s, '(a)?b', '$\10', 'g')", r"'(?<g0>(?<g1>a)?b)', '\$${g1}0'"),
        ("regexp_replace(s, 'a', '')", r"'\A(?<before>[\s\S]*?)(?<g0>a)', '${before}'"),
    ],
)
def test_regular_expression_is_translated_for_trino(call: str, expected: str) -> None:
    assert expected in written(f"SELECT {call} AS v FROM t", "trino")


@pytest.mark.parametrize(
    "value",
    [
        *(
            f"regexp_matches(s, '{pattern}')"
            for pattern in (
                *("(a+)+", "(?i)a", "(?=a)", r"(a)\1", r"\b", r"\pL", "[[:alpha:]]", "[z-a]"),
                *("a++", "a{2}?", "a{,2}", "a{3,2}", "(a", "a)", "^*", "[^]", "[]a]", "[!-/]"),
            )
        ),
        "regexp_matches(s, s)",
        "regexp_matches(s, 'a', 'i')",
        "regexp_replace(s, 'a*', '', 'g')",
        r"regexp_replace(s, 'a', '\1')",
        "row_number() OVER (PARTITION BY s)",
        "count(*) OVER (ROWS 1 PRECEDING)",
        "count(DISTINCT s) OVER ()",
        "count(*) OVER (ORDER BY d RANGE 1 PRECEDING)",
        "count(*) OVER (ORDER BY d ROWS 1 PRECEDING EXCLUDE TIES)",
        "count(*) OVER (ORDER BY d ROWS BETWEEN 1 PRECEDING AND 2 PRECEDING)",
        "lag(s IGNORE NULLS) OVER (ORDER BY d)",
        "lag(s, -1) OVER (ORDER BY d)",
        "lag(year(d), 1, 0.5) OVER (ORDER BY d)",
        "rank() OVER (ORDER BY avg(year(d)))",
        "sum(year(d)::DOUBLE) OVER (ORDER BY d ROWS 1 PRECEDING)",
        "max(rank() OVER (ORDER BY d))",
        "(SELECT count(t.s) FROM t AS u)",
        "(SELECT u.s FROM t AS u WHERE u.d = t.d LIMIT 1)",
        "count(*) + (SELECT count(*) FROM t AS u WHERE u.d = t.d)",
        "(SELECT count(*) FROM t AS u, t AS v RIGHT JOIN t AS w ON v.d = w.d)",
    ],
)
def test_construct_that_trino_could_evaluate_differently_is_refused(value: str) -> None:
    with pytest.raises(NotPortable):
        written(f"SELECT {value} AS v FROM t", "trino")


def test_only_trino_reads_a_column_with_a_time_zone() -> None:
    tables = {"t": Table(DATASET, (Column(name="at", type="TIMESTAMP WITH TIME ZONE"), *COLUMNS))}
    unread = compile_sql("SELECT s FROM t WHERE 0 < (SELECT count(*) FROM t)", tables).query
    read = compile_sql('SELECT count("at") AS n FROM t', tables).query
    for name in DIALECTS.keys() - {"trino"}:
        writer = DIALECTS[name]({DATASET: EngineTable(("t",))})
        assert writer.quote("at") not in writer.write(unread)
        with pytest.raises(NotPortable, match="TIME ZONE"):
            writer.write(read)


def test_row_filter_can_call_a_function() -> None:
    assert "EXTRACT(YEAR" in written("SELECT s FROM t", "postgres", "year(d) = 2020")


@pytest.mark.parametrize("call", ["hour(d)", "year(s)", "extract(length FROM s)"])
def test_other_argument_types_are_not_sent(call: str) -> None:
    with pytest.raises(NotPortable):
        written(f"SELECT {call} AS v FROM t", "postgres")


@pytest.mark.parametrize(
    ("guarded", "plain"),
    [
        ("coalesce(extract(year FROM d), (CASE WHEN isinf(d) THEN 0 END), NULL)", "year(d)"),
        ("CASE WHEN isinf(date_trunc('century', d)) THEN NULL ELSE -year(d) END", "-year(d)"),
        ("CASE WHEN isfinite(d) THEN year(d) END", "year(d)"),
        ("if(NOT isfinite(d), 0, year(d))", "year(d)"),
        ("CASE WHEN isinf(d) THEN 0 ELSE d - DATE '2020-01-01' END", "d - DATE '2020-01-01'"),
    ],
)
def test_branch_for_infinite_times_is_removed(guarded: str, plain: str) -> None:
    first, second = (written(f"SELECT {one} AS v FROM t", "postgres") for one in (guarded, plain))
    assert first == second


@pytest.mark.parametrize(
    "value",
    [
        "coalesce(month(d), CASE WHEN isinf(d) THEN 0 END)",  # PostgreSQL's month is then NULL.
        "coalesce(year(d), CASE WHEN isinf(d) THEN 0.5 END)",
        "CASE WHEN isinf(d) THEN 0 ELSE year(DATE '2020-01-01') END",
        "CASE WHEN isinf(d) THEN 0 ELSE if(s = '', year(d), 1) END",
        "CASE WHEN NOT isinf(d) THEN year(d) ELSE 0 END",  # NULL has the year 0.
        "CASE WHEN isinf(d) OR s = '' THEN 0 ELSE year(d) END",
    ],
)
def test_branch_that_could_affect_the_result_is_not_removed(value: str) -> None:
    with pytest.raises(NotPortable, match="ISINF"):
        written(f"SELECT {value} AS v FROM t", "postgres")
