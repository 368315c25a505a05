"""The percentiles of one value are taken from one aggregate, which does not sort."""

from __future__ import annotations

import math
import random
import re
import time
from collections.abc import Iterator
from fractions import Fraction

import pytest
from cut_site import Site, cut_site
from planning_gateway import planning_gateway

from accel_dask.executor.engine.statement import MAX_TEXT
from accel_dask.query_planner.distribute.quantiles import MAX_ROWS, TOLERANCE

ROWS = 24_000
EVENTS = f"""
SELECT i AS k, i % 5 AS g, nullif(hash(i) % 7, 0)::INT AS few, hash(i) % 1_000_003 / 7 AS y,
    [hash(i) % 99_991 / 7, NULL, 'nan', 'inf', '-inf'][greatest(1, i % 200 - 194)] AS x
FROM range({ROWS}) r(i)
"""
GROUPINGS = ("", "WHERE k < 0", "GROUP BY ROLLUP (g)", "GROUP BY floor(sqrt(2 * k + 0.25) - 0.5)")
"""The last grouping has one group of each size from 1 to 218."""
POSITIONS = (
    "CAST({round}(CAST({f} AS DOUBLE) * ({n} - 1)) + 1 AS BIGINT)",
    "1 + {round}(({n} - 1) * {f})::BIGINT",
    "{round}(({n}::DOUBLE - 1) * {f} + 1)::BIGINT",
)
_LIST = re.compile(r"CAST\('\[([^]]*)\]' AS DOUBLE\[\]\)")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=ROWS) as site:
        yield site


def position(fraction: object, rounding: str, count: str, spelling: str = POSITIONS[0]) -> str:
    return spelling.format(f=fraction, round=rounding, n=count)


def row(fraction: object, rounding: str = "floor", value: str = "x", tail: str = "") -> str:
    at = position(fraction, rounding, f"count({value.removesuffix(' DESC')}){tail}")
    return f"(list({value.removesuffix(' DESC')} ORDER BY {value}){tail})[{at}]"


def lists(site: Site, sql: str) -> int:
    """Check the result of `sql`, and return the number of different lists of fractions."""
    physical = site.physical(sql)
    assert not site.differs(sql)
    assert site.engine.sql(physical).types == site.oracle.sql(sql).types
    assert len(set(site.names(sql))) == 1
    return len(set(_LIST.findall(physical)))


@pytest.mark.parametrize(
    ("value", "fraction"),
    [("x", 0.5), ("x DESC", 0.55), ("y", 0.75), ("x", 0.95), ("few", 0.9), ("k * 0.01", 0.9999)],
)
def test_selected_rows_are_those_of_the_sorted_list(
    site: Site, value: str, fraction: float
) -> None:
    both = f"[{row(fraction, 'floor', value)}, {row(fraction, 'ceil', value)}]"
    filtered = row(0.99, "ceil", value, " FILTER (WHERE g > 2)")
    for rest in GROUPINGS:
        sql = f"SELECT {both} AS a, {filtered} AS b FROM events {rest}"
        assert lists(site, sql) == 2
        assert "list(" not in site.physical(sql)


@pytest.mark.parametrize("spelling", POSITIONS)
@pytest.mark.parametrize("rounding", ["floor", "ceil"])
@pytest.mark.parametrize("fraction", [0.5, 0.55, 0.6667, 0.75, 0.9, 0.95, 0.99, 0.999, 0.9999])
def test_groups_of_any_size_get_their_row(
    site: Site, fraction: float, rounding: str, spelling: str
) -> None:
    at = position(fraction, rounding, "count(x)", spelling)
    physical = site.physical(f"SELECT (list(x ORDER BY x))[{at}] AS a FROM events")
    (listed,) = _LIST.findall(physical)
    index = physical[physical.rindex(")[") + 2 : physical.index("] AS a")].replace("count(x)", "n")
    generator = random.Random(0)
    sizes = [MAX_ROWS, *(int(MAX_ROWS ** generator.random()) for _ in range(2000))]
    # The rows change at the sizes for which the position is a whole number.
    sizes += [max(1, n - n % 10_000 + more) for n in sizes[1:] for more in (0, 1, 2)]
    items = f"n, {at.replace('count(x)', 'n')}, CAST('[{listed}]' AS DOUBLE[])[{index}]"
    found = site.oracle.execute(f"SELECT {items} FROM unnest($1::BIGINT[]) AS sizes(n)", [sizes])
    for n, wanted, chosen in found.fetchall():
        for error in (-TOLERANCE, TOLERANCE / 16):
            assert max(1, math.ceil(n * (Fraction(chosen) + error))) == wanted, n


@pytest.mark.parametrize(("n", "wanted"), [(10, 5), (100, 7), (100, 55), (10**6, 10), (999, 998)])
def test_duckdb_rounds_a_fraction_within_the_tolerance(site: Site, n: int, wanted: int) -> None:
    exact = Fraction(wanted, n)
    fractions = [float(exact), float(exact + TOLERANCE * 7 / 8)]
    sql = f"SELECT quantile_disc(x, '{fractions}'::DOUBLE[]) FROM range(1, {n + 1}) r(x)"
    assert site.oracle.sql(sql).fetchall() == [([wanted, wanted + 1],)]


@pytest.mark.parametrize(
    "kind",
    [
        *["TINYINT", "INTEGER", "UINTEGER", "BIGINT", "FLOAT", "DOUBLE"],
        *["DECIMAL(4, 1)", "DECIMAL(9, 3)", "DECIMAL(18, 6)", "DECIMAL(30, 10)"],
    ],
)
def test_combined_percentiles_keep_their_values_and_types(site: Site, kind: str) -> None:
    value = f"CAST(y / 1300 AS {kind})"
    items = [
        f"median({value})",
        f"quantile_cont({value}, [0.95, 0, 0.07])",
        f"percentile_cont(0.333e0) WITHIN GROUP (ORDER BY {value})",
        f"quantile_cont({value}, [0.2, 1])[2]",
        f"quantile_disc({value}, 0.07)",
        f"quantile_disc({value}, [0.9, 0.28, 0.5000000000001, 1, 0])",
        row(0.9, "ceil", value),
        f"percentile_disc(0.55) WITHIN GROUP (ORDER BY {value} DESC)",
        f"percentile_disc([0, 0.14]) WITHIN GROUP (ORDER BY {value} DESC)",
        f"percentile_cont(0.1) WITHIN GROUP (ORDER BY {value} DESC)",
        f"percentile_cont(0) WITHIN GROUP (ORDER BY {value} DESC)",
        f"percentile_cont(1) WITHIN GROUP (ORDER BY {value} DESC)",
    ]
    listed = ", ".join(f"{item} AS c{n}" for n, item in enumerate(items))
    for rest in GROUPINGS:
        assert lists(site, f"SELECT {listed} FROM events {rest}") == 4


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMPTZ", "HUGEINT", "UBIGINT"])
def test_discrete_percentiles_of_other_types_are_combined(kind: str) -> None:
    value = "i * 7 % 40" if "INT" in kind else "DATE '2024-01-01' + (i * 7 % 40)::INT"
    with cut_site(f"SELECT i AS k, CAST({value} AS {kind}) AS v FROM range(40) r(i)") as site:
        sql = f"SELECT quantile(v, 0.3)::TEXT AS a, typeof({row(0.9, value='v')}) AS b FROM events"
        assert lists(site, sql) == 1


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT {row(0.9)} + g AS a FROM events GROUP BY g",
        f"SELECT max({row(0.9)}) OVER () AS a FROM events GROUP BY g",
        f"SELECT g FROM events GROUP BY g HAVING {row(0.9)} > 12900 ORDER BY {row(0.6)} LIMIT 2",
        f"SELECT DISTINCT {row(0.9)} AS a FROM events GROUP BY g ORDER BY {row(0.9)}",
        f"SELECT g, {row(0.9)} AS a FROM events GROUP BY ALL",
        f"SELECT 3 IN [{row(0.9, value='few')}, 3] AS a FROM events",
        "SELECT median(e.few) AS a, 6 IN quantile_cont(FEW, [0.1, 0.99]) AS b FROM events e",
    ],
)
def test_percentiles_are_combined_in_any_clause(site: Site, sql: str) -> None:
    assert lists(site, sql) == 1


@pytest.mark.parametrize(
    "items",
    [
        row(0.9),
        f"{row(0.9)} AS a FROM events UNION ALL SELECT 1 ORDER BY {row(0.9)} --",
        f"{row(0.4)} AS a",
        f"{row(1)} AS a",
        f"{row(0.9).replace('count(x)', 'count(*)')} AS a",
        f"{row(0.9).replace('count(x)', 'count(few)')} AS a",
        f"{row(0.9).replace('count(x)', 'count(DISTINCT x)')} AS a",
        f"{row(0.9).replace('count(x)', 'count(x) FILTER (g = 1)')} AS a",
        f"{row(0.9).replace('- 1', '- 2')} AS a",
        f"{row(0.9).replace('+ 1', '- 1')} AS a",
        f"{row(0.9).replace('floor', 'round')} AS a",
        "list(x ORDER BY x)[floor(count(x) * 0.9::DOUBLE + 1 - 0.9::DOUBLE)::BIGINT] AS a",
        "list(x ORDER BY x)[(ceil((count(x) - 1) * 0.9 + 1e-16) + 1)::BIGINT] AS a",
        "list(x ORDER BY x)[(0.9 * (count(x) - 1) + 1)::BIGINT] AS a",
        "list(x ORDER BY x)[(floor(0.9 * count(x)) + 0.1)::BIGINT] AS a",
        "list(x ORDER BY x)[(0.9 * floor(count(x) - 1) + 1)::BIGINT] AS a",
        "list(x ORDER BY x)[floor((0.9 * (count(x) - 1))::BIGINT + 1)::BIGINT] AS a",
        "list(x ORDER BY x)[floor((0.9 * (count(x) - 1))::FLOAT + 1)::BIGINT] AS a",
        "list(x ORDER BY x)[floor(1 + 0.9 * (1 - count(x)))::BIGINT] AS a",
        f"{row(0.9)} AS a, list(x ORDER BY x)[2] AS b",
        f"[{', '.join(row(0.6 + n / 20) for n in range(7))}] AS a",
        "median(x) AS a, median(x) + 1 AS b",
        "median(x) AS a, quantile_cont(y, 0.9) AS b",
        "median(x) AS a, quantile_disc(x, 0.9) AS b",
        "median(x) AS a, quantile_cont(x, 0.9) FILTER (g = 1) AS b",
        "median(x) AS a, quantile_cont(DISTINCT x, 0.9) AS b",
        "median(y) OVER (PARTITION BY k) AS a, quantile_cont(y, 0.9) OVER (PARTITION BY k) AS b",
        "quantile_disc(x, 0.9) AS a, quantile_disc(x, 0.12345678912345) AS b",
    ],
)
def test_other_percentiles_are_unchanged(site: Site, items: str) -> None:
    assert lists(site, f"SELECT {items} FROM events") == 0


def test_repeated_row_is_selected_once(site: Site) -> None:
    low, high = row(0.95), row(0.95, "ceil")
    item = f"if(count(x) > 9, {low} + ({high} - {low}) / count(DISTINCT few), {low})"
    for rest in GROUPINGS:
        sql = f"SELECT {item} AS a FROM events {rest}"
        assert lists(site, sql) == 1
        assert site.physical(sql).count("percentile_disc") == 2


def test_parameters_stay_in_their_places(site: Site) -> None:
    sql = "SELECT median(y + ?) AS a, quantile_cont(y + ?, 0.9) AS b FROM events"
    assert not site.differs(sql, (1, 2))


def test_exponent_of_a_fraction_is_not_expanded(site: Site) -> None:
    sql = "SELECT median(y) AS a, quantile_cont(y, 1e-20000000) AS b FROM events"
    start = time.thread_time()
    site.physical(sql)
    assert time.thread_time() - start < 2
    assert lists(site, sql) == 1


def test_percentiles_beside_unpacked_columns_are_unchanged(site: Site) -> None:
    items = "median(y) + greatest(*COLUMNS('^g$')) AS a, quantile_cont(y, 0.9) AS b"
    assert lists(site, f"SELECT {items} FROM events GROUP BY g") == 0


def test_lists_of_fractions_stay_within_the_text_limit_of_an_executor(site: Site) -> None:
    fractions = ([(100 * call + 3 * n + 1) / 10_000 for n in range(20)] for call in range(64))
    items = (f"quantile_disc(y, {listed}) AS c{n}" for n, listed in enumerate(fractions))
    assert len(site.physical(f"SELECT {', '.join(items)} FROM events")) <= MAX_TEXT


def test_translated_percentiles_share_one_aggregate() -> None:
    p50, p95, p99 = (f"percentile_cont(0.{n}) WITHIN GROUP (ORDER BY price)" for n in (5, 95, 99))
    listed = "percentile_cont(ARRAY[0.5, 0.9]) WITHIN GROUP (ORDER BY price)"
    with planning_gateway(1, {}) as gateway:
        for items in (
            p95,
            f"round({p95}::numeric, 1)",
            f"{p50}, {p95}, {p99}",
            f"{p95} FILTER (WHERE quantity > 3)",
            listed,
        ):
            sql = f"SELECT store, {items} FROM sales GROUP BY 1 ORDER BY 2 DESC"
            physical = gateway.plan(sql, "postgres").fragments[0].sql
            assert len(set(_LIST.findall(physical))) == 1
            assert "array_agg" not in physical
