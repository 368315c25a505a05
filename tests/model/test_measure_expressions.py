"""Tests the parser, the types and the keys of measure expressions against DuckDB."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Iterator

import duckdb
import pytest
from random_measures import ExpressionWriter

from accel_dask.errors import ConfigError, SchemaUnsupported
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.measures.measure import Measure
from accel_dask.model.datasets.rollup import check_rollups, resolve_rollups, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId

FORMULAS = int(os.environ.get("ACCEL_MEASURE_FORMULAS", "150"))
SALES = DatasetId(TenantId("acme"), "sales")
VALUES = {
    "tiny": ("TINYINT", "n % 5 - 1"),
    "small": ("SMALLINT", "n * 7 % 11"),
    "qty": ("INTEGER", "nullif(n % 4, 2)"),
    "big": ("BIGINT", "n * 1001 - 4000"),
    "unsigned": ("UINTEGER", "n % 3"),
    "price": ("DECIMAL(12,2)", "nullif(n, 3) * 1.37 - 2"),
    "rate": ("DECIMAL(4,3)", "n * 0.055"),
    "wide": ("DECIMAL(30,5)", "n * 0.10005"),
    "single": ("FLOAT", "n / 7"),
    "x": ("DOUBLE", "nullif(n, 5) / 3 - 1"),
    "s": ("VARCHAR", "['a', 'A', 'b', NULL][n % 4 + 1]"),
    "day": ("DATE", "DATE '2024-01-01' + n::INT"),
    "end": ("BOOLEAN", "nullif(n % 3, 2) = 0"),
}
COLUMNS = tuple(Column(name=name, type=kind) for name, (kind, _) in VALUES.items())
CONDITIONS = [
    "s = 'a'", "lower(s) IN ('a', 'c')", "s NOT LIKE 'A%'", '"end"', "day >= '2024-01-04 10:00:00'",
    "day < DATE '2024-01-06'", "date_diff('day', day, DATE '2024-01-05') > 1", "length(s) = 1",
]  # fmt: skip


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    items = ", ".join(f'CAST({sql} AS {kind}) AS "{name}"' for name, (kind, sql) in VALUES.items())
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute(f"CREATE TABLE sales AS SELECT {items} FROM range(12) t(n)")
        yield connection


def declared(text: str) -> Rollup:
    return Rollup(name="r", dimensions=(), measures=(text,))


def measure(text: str) -> Measure:
    return rollup_table(SALES, declared(text), COLUMNS).measures[-1][0]


def evaluated(database: duckdb.DuckDBPyConnection, sql: str) -> tuple[str, list[object]] | None:
    """Return the type and the values of an expression, or None if it fails for some row."""
    try:
        relation = database.sql(f"SELECT {sql} FROM sales")
        return str(relation.types[0]), [row[0] for row in relation.fetchall()]
    except duckdb.DataError:
        return None


@pytest.mark.property
@pytest.mark.timeout(120 + FORMULAS)
def test_types_are_duckdb_s_and_equal_keys_have_equal_values(
    database: duckdb.DuckDBPyConnection,
) -> None:
    counts: Counter[str] = Counter()
    for seed in range(FORMULAS):
        values: dict[str, tuple[str, list[object]]] = {}
        for variant in range(4):
            spelling = random.Random(f"{seed} {variant}") if variant else None
            writer = ExpressionWriter(random.Random(seed), [*VALUES][:10], CONDITIONS, spelling)
            sql = writer.number(1 + seed % 2)
            try:
                found = measure(f"max({sql})")
            except ConfigError, SchemaUnsupported:
                continue
            assert str(measure(str(found))) == str(found)
            expected = evaluated(database, sql)
            if expected is None:
                continue
            assert found.type.name == expected[0], sql
            assert evaluated(database, found.argument_sql) == expected, sql
            other, other_values = values.setdefault(found.key, (sql, expected[1]))
            assert other_values == expected[1], f"{sql}\n{other}"
            counts.update(["typed", "respelled"] if other != sql else ["typed"])
    assert counts["typed"] > FORMULAS
    assert counts["respelled"] > FORMULAS // 10


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("sum(price * (1 - rate))", 'SUM( ((CAST(1 AS DECIMAL(1,0)) - "RATE")) * Price )'),
        ("sum(x * qty)", "sum(CAST(qty AS DOUBLE PRECISION) * x)"),
        ("sum(x * 0.5)", "sum(x * 0.5e0)"),
        ("sum(single)", "sum(single::DOUBLE)"),
        ("count_if(qty > 1)", "sum(CAST(qty > 1 AS INT))"),
        ("sum(x) FILTER (WHERE s IN ('a', 'b'))", "sum(CASE WHEN s IN ('b', 'a') THEN x END)"),
        ("count(*) FILTER (s = 'a')", "count(CASE s WHEN 'a' THEN 1 ELSE CAST(NULL AS INT) END)"),
        ("sum(if(day < '2024-01-02', 1, 0))", "sum(if(day < DATE '2024-01-02', 1.0, 0))"),
        ("count_if(x > 1)", "count_if(NOT (1 >= x))"),
        ("count_if(qty BETWEEN 1 AND 2)", "count_if(2 >= qty AND qty >= 1)"),
        ("stddev(qty)", "var_samp(qty::DOUBLE)"),
    ],
)
def test_spellings_of_one_measure_are_equal(one: str, other: str) -> None:
    assert measure(one) == measure(other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("sum(price)", "sum(price::INT)"),
        ("sum(price)", "sum(price::DECIMAL(38,1))"),
        ("sum(price)", "sum(price::DOUBLE)"),
        ("sum(big)", "sum(big::SMALLINT)"),
        ("sum(qty / 2)", "sum(qty // 2)"),
        ("sum(single * 3)", "sum(single * 3e0)"),
        ("sum(x + single + 1)", "sum(x + (single + 1))"),
        ("count_if(s = 'a')", "count_if(s = 'A')"),
        ("count_if(qty < 1)", "count_if(1 < qty)"),
        ("count_if(qty < 1)", "count_if(NOT (qty > 1))"),
    ],
)
def test_measures_with_other_values_differ(one: str, other: str) -> None:
    assert measure(one) != measure(other)
    assert measure(one).column.name.lower() != measure(other).column.name.lower()


@pytest.mark.parametrize(
    "text",
    [
        "sum((SELECT 1))",
        "sum(qty IN (FROM 'secret.csv'))",
        "max(read_text('secret'))",
        "max(getenv('HOME'))",
        "max(current_setting('home_directory'))",
        "max(s.read_text())",
        "sum(x * random())",
        "count_if(day < now())",
        "sum(x); COPY sales TO 'out.csv'",
        "sum(x) FROM read_csv('secret.csv')",
        "sum(x -- comment\n)",
        "sum(x /* comment */)",
        "max(E'\\'' || s)",
        "max($$a$$)",
        "sum(?)",
        "sum(COLUMNS(*))",
        "sum(sum(x))",
        "sum(x) OVER ()",
        "sum(DISTINCT x)",
        "max(s COLLATE nocase)",
        "max(s::BLOB)",
        "sum(x",
        "",
        pytest.param(f"sum({'(' * 900}x{')' * 900})", id="deep"),
        pytest.param(f"sum({'x+' * 900}x)", id="long chain"),
    ],
)
def test_declaration_outside_the_allow_list_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError):
        check_rollups(SALES, [declared(text)])
    with pytest.raises(ConfigError):
        rollup_table(SALES, declared(text), COLUMNS)


@pytest.mark.parametrize(
    "text",
    [
        "count_if(day < current_date)",
        "sum(s + 1)",
        "sum(other.x)",
        "count_if(qty)",
        "count_if(icu_sort_key(s, s) = 'a')",
        "sum(coalesce(big::DECIMAL(38,0), price))",  # DuckDB would round the price
    ],
)
def test_declaration_that_does_not_fit_the_columns_is_rejected(text: str) -> None:
    with pytest.raises(SchemaUnsupported):
        rollup_table(SALES, declared(text), COLUMNS)


def test_canonical_declarations_resolve_to_themselves() -> None:
    rollups = resolve_rollups(SALES, [declared('STDDEV(X*(1-Rate)) filter (where "END")')], COLUMNS)
    argument = 'CASE WHEN "end" THEN x * (1 - rate) END'
    assert rollups[0].measures == ("count(*)", f"count({argument})", f"var_pop({argument})")
    assert resolve_rollups(SALES, rollups, COLUMNS) == rollups
