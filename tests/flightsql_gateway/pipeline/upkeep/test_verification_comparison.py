"""Verification accepts every correct result of a statement, and rejects wrong ones."""

from __future__ import annotations

import random
from collections.abc import Iterator
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from accel_dask.access.relations import dataset_relation, names_of, parse_definition
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from flightsql_gateway.pipeline.upkeep.comparison import difference
from flightsql_gateway.pipeline.upkeep.expectations import expectation_of
from flightsql_gateway.pipeline.upkeep.ties import tie_queries

Engines = list[duckdb.DuckDBPyConnection]

# The amounts of each group cancel, so their sums consist of nothing but rounding errors.
ROWS = """
SELECT i, i % 7 AS k, 'g' || (i // 2 % 5) AS g, i // 2 % 10 AS n,
    (i % 13 / 4)::DECIMAL(9, 2) AS price,
    (1 - i % 2 * 2) * sqrt(i // 2) * 1e9 AS amount,
    0.005 * (i // 70 % 2) + 0.1 AS cents, i / 3 AS f,
    CASE i % 4 WHEN 0 THEN 'nan'::DOUBLE WHEN 1 THEN -0.0::DOUBLE WHEN 2 THEN 0 END AS odd,
    CASE i % 2 WHEN 0 THEN INTERVAL 1 MONTH ELSE INTERVAL 30 DAY END AS span,
    CASE i % 3 WHEN 0 THEN 'infinity'::TIMESTAMP ELSE '2026-01-01' END AS ts,
    CASE i % 2 WHEN 0 THEN 'a' ELSE 'A' END AS letter
FROM range(700) AS r(i)
"""

# Each statement is listed with the columns in whose first row a wrong value must be noticed.
DETERMINED = {
    "SELECT g, count(*), sum(price * (1 - k)), min(f) FROM t GROUP BY g": (0, 1, 2, 3),
    "SELECT g, sum(amount), avg(amount) FROM t GROUP BY g": (0, 1, 2),
    "SELECT sum(f) AS f, stddev(f), var_pop(f), stddev_pop(f), variance(f) FROM t": (0, 1, 2, 3, 4),
    "SELECT sum(f) FROM t GROUP BY k": (0,),
    "SELECT round(avg(cents), 3), coalesce(sum(f) FILTER (n > 2), 0) FROM t GROUP BY k": (0, 1),
    "SELECT k, sum(f) AS total FROM t GROUP BY k ORDER BY total DESC LIMIT 3": (0, 1),
    "SELECT k, sum(f) FROM t GROUP BY k ORDER BY sum(f) LIMIT 3": (0, 1),
    "SELECT g, sum(amount) AS total FROM t GROUP BY g ORDER BY total, g LIMIT 2": (1,),
    "SELECT g, count(*) FROM t GROUP BY g ORDER BY 2 DESC LIMIT 2": (1,),
    "SELECT g, k, sum(f) FROM t GROUP BY ALL ORDER BY ALL LIMIT 4": (0, 1, 2),
    "SELECT g, count(*) FROM t GROUP BY g LIMIT 100": (0, 1),
    "SELECT i, k FROM t ORDER BY k LIMIT 150": (0, 1),
    "SELECT i, k FROM t ORDER BY k LIMIT 200 OFFSET 50": (1,),
    "SELECT i, k FROM t ORDER BY k OFFSET 650": (1,),
    "SELECT * FROM t ORDER BY i LIMIT 5": (0, 1, 2),
    "SELECT i FROM t ORDER BY k LIMIT 5": (),
    "SELECT i AS k, k AS i FROM t ORDER BY t.k LIMIT 5": (),
    "SELECT i FROM t LIMIT 5": (),
    "SELECT i FROM t LIMIT 1%": (),
    "SELECT k FROM t UNION ALL SELECT n FROM t ORDER BY 1 LIMIT 200": (0,),
    "SELECT odd, span, ts, count(*), max(odd), sum(odd) FROM t GROUP BY ALL": (3,),
    "SELECT k, first(i), list(i), string_agg(g), approx_quantile(f, 0.5) FROM t GROUP BY k": (0,),
    "SELECT k, any_value(i), arg_max(i, n), mode(n), count(DISTINCT g) FROM t GROUP BY k": (0, 4),
    "SELECT median(n), quantile_cont(i, 0.9), quantile_disc(i, 0.1) FROM t": (0, 1, 2),
    "SELECT list(i ORDER BY i)[9], list(i ORDER BY k)[9] FROM t": (0,),
    "SELECT g, sum(amount) > 0, sum(f) / sum(amount), sum(amount)::FLOAT FROM t GROUP BY g": (0,),
    "SELECT i, row_number() OVER (ORDER BY k), rank() OVER (ORDER BY k) FROM t": (0, 2),
    "SELECT g, sum(sum(amount)) OVER (ORDER BY g) FROM t GROUP BY g": (0,),
    "SELECT g, count(*) FROM t GROUP BY g ORDER BY sum(amount) LIMIT 2": (),
    "SELECT max(s) FROM (SELECT sum(price) AS s FROM t GROUP BY k HAVING sum(n) > 1)": (0,),
    # Within one value of k, there are no ties in i // 7.
    "SELECT k, arg_max(g, i // 7), first(n ORDER BY i // 7) FROM t GROUP BY ALL": (0, 1, 2),
    "SELECT k AS key, min_by(g, i), list(n ORDER BY i)[1], max(i) i FROM t GROUP BY 1": (1, 2),
    "SELECT k, last(g ORDER BY i // 7) FROM t GROUP BY ROLLUP (k) ORDER BY 1": (0,),
    "SELECT DISTINCT ON (1) k, i // 7 AS w, g FROM t ORDER BY k, w DESC": (0, 1, 2),
    "SELECT g FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY i // 7) = 1": (0,),
    "SELECT max(n) FROM (SELECT *, row_number() OVER (ORDER BY i) r FROM t) WHERE r = 9": (0,),
    "SELECT DISTINCT ON (k) i FROM t WHERE i < 7": (0,),
    "SELECT DISTINCT ON (k) * FROM t ORDER BY k, i DESC": (0, 1, 2),
    "SELECT s.k FROM (SELECT k, {'k': i} AS s FROM t) ORDER BY k": (0,),
    "SELECT g, row_number() OVER (ORDER BY count(*)) FROM t GROUP BY g": (0,),
}
OPEN = (
    "SELECT g FROM t GROUP BY g HAVING sum(amount) > 0",
    "SELECT g, sum(amount) AS s FROM t GROUP BY g HAVING s > 0",
    "SELECT g, sum(amount) AS s, s > 0 FROM t GROUP BY g",
    "SELECT DISTINCT sum(amount) FROM t GROUP BY g",
    "SELECT count(*) FROM (SELECT sum(i) AS s FROM (SELECT amount AS i FROM t)) WHERE s > 0",
    "SELECT count(*) FROM (SELECT sum(k / 3) AS s FROM t) WHERE s = 700",
    "SELECT sum(i) FROM (SELECT i FROM t ORDER BY k LIMIT 5)",
    "SELECT DISTINCT ON (k) i FROM t",
    "SELECT DISTINCT ON (k) n AS i, f FROM t ORDER BY k, i",
    "SELECT DISTINCT ON (k) * REPLACE (n AS i) FROM t ORDER BY k, i",
    "SELECT DISTINCT ON (a.k) b.i, a.f FROM t a LEFT JOIN (SELECT -1 AS i) b USING (i) ORDER BY i",
    "SELECT DISTINCT ON (k) k, COLUMNS('^n()$') AS 'i\\1', f FROM t ORDER BY k, i",
    "SELECT g, sum(amount) AS s FROM t GROUP BY g HAVING s.abs() > 0",
    "SELECT first(i) AS x, alias.x FROM t",
    "SELECT first(i) AS x, (SELECT max(k + x) FROM t) FROM t",
    "SELECT DISTINCT ON (i) i, unnest([k, n]) FROM t",
    "SELECT DISTINCT ON (a.i) b.i FROM t a JOIN t b USING (k)",
    "WITH t AS (SELECT k AS i, f FROM t) SELECT DISTINCT ON (i) f FROM t",
    "SELECT (SELECT arg_max(b.f, b.n) FROM t b WHERE b.k = a.k) FROM t a",
    "SELECT i FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY span, odd) = 1",
    "SELECT i FROM t QUALIFY row_number() OVER (PARTITION BY k) = 1",
    "SELECT i, sum(n) OVER (ORDER BY k ROWS 1 PRECEDING) FROM t",
    "SELECT letter COLLATE nocase FROM t GROUP BY 1",
    "SELECT ARRAY(SELECT i FROM t)[1]",
    "SELECT k FROM t GROUP BY k HAVING i.first() < 300",
    "SUMMARIZE t",
    "SELECT a.i, b.k FROM t a POSITIONAL JOIN t b",
    "SELECT a.i, b.i FROM t a ASOF JOIN t b ON a.k >= b.k",
    "SELECT i, rowid FROM t",
)


@pytest.fixture(scope="module")
def engines() -> Iterator[Engines]:
    """Provide databases that store the same rows in different orders."""
    found = [duckdb.connect() for _ in range(4)]
    for seed, engine in enumerate(found):
        engine.execute(f"CREATE TABLE t AS FROM ({ROWS}) ORDER BY hash(i * 4 + {seed})")
    yield found
    for engine in found:
        engine.close()


def compare(sql: str, found: pa.Table, engine: duckdb.DuckDBPyConnection) -> str | None:
    parsed = parse_definition(sql, TenantId("acme"))
    columns = [Column(name=row[0], type=row[1]) for row in engine.sql("DESCRIBE t").fetchall()]
    table = dataset_relation(DatasetId(TenantId("acme"), "t"), tuple(columns))
    names = names_of(parsed, [table] * len(parsed.tables))
    ties = tie_queries(names)
    has_ties = any(engine.sql(query).fetchall() for query in ties.values())
    expected = expectation_of(names, found.column_names, () if has_ties else ties)
    return expected and difference(found, engine.sql(expected.sql).to_arrow_table(), expected)


def with_wrong_value(table: pa.Table, index: int) -> pa.Table:
    first, *others = table.column(index).to_pylist()
    if isinstance(first, float):
        wrong: object = first * 1.01 + (1e6 if abs(first) < 0.01 else 0.01)
    else:
        wrong = first + {str: "x", int: 1, Decimal: Decimal("0.01")}[type(first)]
    return table.set_column(
        index, table.field(index), pa.array([wrong, *others], table.field(index).type)
    )


@pytest.mark.parametrize("sql", DETERMINED)
def test_correct_results_agree_and_wrong_values_do_not(engines: Engines, sql: str) -> None:
    for engine in engines[1:]:
        found = engine.sql(sql).to_arrow_table()
        assert compare(sql, found, engines[0]) == ""
    for index in DETERMINED[sql]:
        assert compare(sql, with_wrong_value(found, index), engines[0]), index
    assert compare(sql, pa.concat_tables([found, found.slice(0, 1)]), engines[0])


@pytest.mark.parametrize("sql", OPEN)
def test_statement_with_open_rows_is_skipped(engines: Engines, sql: str) -> None:
    assert compare(sql, engines[1].sql(sql).to_arrow_table(), engines[0]) is None


def test_wrong_type_and_wrong_order_are_noticed(engines: Engines) -> None:
    sql = "SELECT k, count(*) FROM t GROUP BY k ORDER BY k"
    found = engines[1].sql(sql).to_arrow_table()
    narrow = found.set_column(1, "count", found.column(1).cast(pa.int32()))
    assert compare(sql, narrow, engines[0])
    assert compare(sql, found.take([1, 0, 2, 3, 4, 5, 6]), engines[0])


def test_random_statements_raise_no_false_alarm(engines: Engines) -> None:
    choose = random.Random(0)
    keys = ("g", "k", "n", "odd", "span", "ts", "price")
    measures = (
        "count(*)", "sum(amount)", "avg(f)", "sum(price)", "round(sum(amount), 4)", "first(i)",
        "min(odd)", "stddev(amount)", "round(avg(cents::DOUBLE), 3)", "avg(n)", "max(span)",
    )  # fmt: skip
    for _ in range(80):
        items = [*choose.sample(keys, choose.randint(0, 2)), *choose.sample(measures, 2)]
        names = [choose.choice((str(n + 1), f"c{n}", item)) for n, item in enumerate(items)]
        order = ", ".join(choose.sample(names, choose.randint(0, 2)))
        selected = ", ".join(f"{item} AS c{n}" for n, item in enumerate(items))
        sql = (
            f"SELECT {selected} FROM t GROUP BY ALL"
            + (f" ORDER BY {order} {choose.choice(('ASC', 'DESC'))}" if order else "")
            + choose.choice(("", " LIMIT 3", " LIMIT 12", " LIMIT 6 OFFSET 2", " OFFSET 1"))
        )
        one, other = choose.sample(engines, 2)
        assert compare(sql, one.sql(sql).to_arrow_table(), other) == "", sql
