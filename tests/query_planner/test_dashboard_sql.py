"""Calendars, VALUES, COLUMNS(), pivots, samples, collations and SUMMARIZE return DuckDB's results
on every shard placement and respect the limits.
"""

from __future__ import annotations

import datetime as dt
import os
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

import duckdb
import pytest
from dashboard_sql import STATEMENTS
from hypothesis import given, settings
from hypothesis import strategies as st
from planner_spread_world import ACME, SpreadWorld, cooled, plain_database, spread_world

from accel_dask.errors import NotPortable, QueryError, ScanLimit
from accel_dask.executor.engine.statement import check_select
from accel_dask.model.ids import DatasetId
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.fallback.compile import compile_portable
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.frontends.duckdb.parse import parse

Worlds = tuple[SpreadWorld, ...]
EXAMPLES: Final = int(os.environ.get("ACCEL_DASHBOARD_EXAMPLES", "50"))
ROLLUPS: Final[dict[str, tuple[str, ...]]] = {
    "flights": ("carriers: carrier; count(*), sum(x)", "names: name; count(*), sum(x)")
}


@pytest.fixture(scope="module")
def worlds() -> Iterator[Worlds]:
    """Yield clusters of one and three executors with rollups, and a partly cold cluster."""
    with plain_database() as plain:
        one, three = (spread_world(3, plain, hosts=hosts, rollups=ROLLUPS) for hosts in (1, 3))
        cold = cooled(spread_world(5, plain, hosts=4), 13)
        assert three.plan("FROM flights").fragments[0].inputs
        assert cold.plan("FROM flights").datasets[0].cold_shards
        yield one, three, cold
        for world in (one, three, cold):
            world.sharded.close()


def check(world: SpreadWorld, plan: QueryPlan, values: list[object] | None = None) -> None:
    check_select(plan.fragments[0].sql)
    found, expected = world.run(plan, values), world.expected(plan.sql, values)
    assert (found.names, found.types) == (expected.names, expected.types), plan.sql
    assert sorted(found.rows) == sorted(expected.rows), plan.sql
    assert plan.verdict.result_rows is None or len(found.rows) <= plan.verdict.result_rows
    assert "of an error" not in str(plan.rollups)


def with_quota(world: SpreadWorld, quota: Quota) -> SpreadWorld:
    return replace(world, context=replace(world.context, quota=quota))


@pytest.mark.parametrize("sql", STATEMENTS)
def test_statement_matches_duckdb(
    worlds: Worlds, sql: str, caplog: pytest.LogCaptureFixture
) -> None:
    for world in worlds:
        check(world, world.plan(sql))
    assert not [
        record
        for record in caplog.records
        if record.name.startswith(("accel_dask.query_planner", "accel_dask.sql"))
    ]


STEPS: Final = (
    "SELECT x, carrier, name FROM {t} WHERE {c}",
    "SELECT COLUMNS('^(x|car.*|na.e)$') FROM {t} WHERE {c}",
    "SELECT 59 - COLUMNS('^x$'), carrier, name FROM {t} WHERE {c}",
    "SELECT x, carrier, name FROM {t} WHERE COLUMNS('^(x|car.*)$') > 1 AND {c}",
    "SELECT x, carrier, name COLLATE NOCASE AS name FROM {t} WHERE {c}",
    "SELECT sum(x) AS x, carrier, 'n1' AS name FROM {t} WHERE {c} GROUP BY carrier",
    "SELECT x, length(k) AS carrier, name FROM {t} UNPIVOT (x FOR k IN (x, carrier)) WHERE {c}",
    "FROM {t} PIVOT (sum(x) FOR carrier IN (1 AS x, 2 AS carrier) GROUP BY name) WHERE {c}",
    "PIVOT {t} ON carrier IN (1 AS x, 2 AS carrier) USING count(*) GROUP BY name",
    "SELECT x, carrier, name FROM range(0, 70, 3) r(x) {j} JOIN {t} USING (x) WHERE {c}",
    "SELECT i AS x, carrier, name FROM {t} {j} JOIN range(2 * 20) i ON i = x WHERE {c}",
    "FROM {t} {j} JOIN (VALUES (1), (9)) v(carrier) USING (carrier) SELECT x, carrier, name",
    "SELECT x, carrier, name FROM {t} WHERE {c} UNION ALL VALUES (99, 1, 'n9')",
    "SELECT x, carrier, name FROM {t} WHERE {c} USING SAMPLE 5000 ROWS",
    "SELECT x, carrier, name FROM {t} TABLESAMPLE bernoulli(100%) WHERE {c}",
    "SELECT x, carrier, name FROM {t} WHERE {c} ORDER BY 1, 2, 3 FETCH FIRST 9 ROWS ONLY",
)
"""Subqueries that each read and return the same three columns."""
CONDITIONS: Final = (
    "true", "x < 5", "x > 50", "x IS NULL", "carrier = 1", "name = 'N1'", "name !~ '[12]'",
    "name < 'N4' COLLATE NOCASE", "x IN (VALUES (1), (58))", "printf('%02d', x) LIKE '0%'",
    "list_max(list_transform([1, 2], lambda e: e * x)) > 70",
)  # fmt: skip


@st.composite
def _stacked(draw: st.DrawFn) -> str:
    table, ctes = "flights", []
    for level in range(draw(st.integers(1, 3))):
        query = draw(st.sampled_from(STEPS)).format(
            t=table,
            c=draw(st.sampled_from(CONDITIONS)),
            j=draw(st.sampled_from(["", "LEFT", "RIGHT", "FULL"])),
        )
        table = f"({query}) AS t{level}"
        if draw(st.booleans()):
            table = f"t{level}"
            ctes.append(f"{table} AS ({query})")
    head = f"WITH {', '.join(ctes)} " if ctes else ""
    return f"{head}SELECT * FROM {table} WHERE {draw(st.sampled_from(CONDITIONS))}"


@pytest.mark.property
@settings(max_examples=EXAMPLES, deadline=None, derandomize=True)
@given(sql=_stacked())
def test_nested_constructs_match_duckdb(worlds: Worlds, sql: str) -> None:
    for world in worlds:
        check(world, world.plan(sql))


_NUMBERS: Final = st.integers(-40, 40).filter(bool).map(str)
_DAYS: Final = st.dates(dt.date(2023, 1, 1), dt.date(2025, 1, 1)).map("DATE '{}'".format)
_INTERVALS: Final = st.builds(
    "INTERVAL {} {}".format,
    st.integers(1, 9),
    st.sampled_from(["HOURS", "DAY", "WEEK", "MONTH", "QUARTER", "YEAR"]),
)


@pytest.mark.property
@settings(max_examples=EXAMPLES, deadline=None, derandomize=True)
@given(
    name=st.sampled_from(["range", "generate_series"]),
    arguments=st.lists(_NUMBERS, min_size=1, max_size=3) | st.tuples(_DAYS, _DAYS, _INTERVALS),
)
def test_constant_series_has_tight_row_bound(
    worlds: Worlds, name: str, arguments: list[str]
) -> None:
    sql = f"SELECT count(*) FROM {name}({', '.join(arguments)})"
    ((rows,),) = worlds[0].plain.sql(sql).fetchall()
    counted = worlds[0].plan(sql).verdict.scan_rows
    assert counted is not None
    assert rows <= counted <= rows * 1.1 + 1


def test_series_count_toward_max_scan_rows(worlds: Worlds) -> None:
    world = with_quota(worlds[0], Quota(max_scan_rows=100))
    world.plan("FROM range(60), range(40) b")
    with pytest.raises(ScanLimit, match=r"101 rows.*series.*acme.* 100 .*max_scan_rows"):
        world.plan("FROM range(60), range(41) b")


@pytest.mark.parametrize("series", ["range(?)", "unnest(range(?))", "(SELECT unnest(range(?)))"])
def test_parameterized_series_fails_when_over_allowance(worlds: Worlds, series: str) -> None:
    world = with_quota(worlds[0], Quota(max_scan_rows=100))
    plan = world.plan(f"SELECT count(*) FROM range(60), {series} b")
    check(world, plan, [40])
    with pytest.raises(duckdb.Error, match=r"\b40\b.*max_scan_rows"):
        world.run(plan, [41])


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
def test_calendar_with_several_parameters(worlds: Worlds, join: str) -> None:
    sql = (
        "SELECT d, count(x) + ? AS n FROM generate_series(?, ?, INTERVAL 1 DAY) c(d) "
        f"{join} flights ON day = d AND x > ? GROUP BY d"
    )
    for world in worlds:
        check(world, world.plan(sql), [100, dt.date(2012, 12, 30), dt.date(2013, 1, 3), 20])


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT d, count(x) FROM range(9) d LEFT JOIN flights ON carrier = d AND x = 1 GROUP BY d",
        "SELECT * FROM flights, (VALUES (1)) v(k) WHERE x = 1",
        "SELECT max(COLUMNS('^ga')) FROM flights WHERE x = 1 AND name COLLATE NOCASE = 'N1'",
        "PIVOT (FROM flights WHERE x = 1) ON carrier IN (1)",
        "FROM flights WHERE x = 1 USING SAMPLE 10%",
        "SUMMARIZE FROM flights WHERE x = 1",
    ],
)
def test_conditions_still_prune_shards(worlds: Worlds, sql: str) -> None:
    (used,) = worlds[0].plan(sql).datasets
    assert used.shards < used.total_shards


@pytest.mark.parametrize("source", ["range(3)", "(VALUES (1), (2))"])
def test_join_with_generated_rows_is_aggregated_on_executors(worlds: Worlds, source: str) -> None:
    plan = worlds[1].plan(
        f"SELECT k, sum(x) FROM flights JOIN {source} v(k) ON carrier = k GROUP BY k"
    )
    assert "partial results" in plan.fragments[0].inputs[0].because
    assert plan.datasets[0].rollup == "carriers"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT x FROM flights WHERE x < 10 USING SAMPLE 10",
        "SELECT x FROM flights TABLESAMPLE 10 WHERE x < 10",
        "SELECT x FROM (FROM flights USING SAMPLE 10) WHERE x < 10",
        "SELECT x FROM (FROM flights) TABLESAMPLE 10 WHERE x < 10",
        "SELECT x FROM flights a TABLESAMPLE 10 JOIN flights b TABLESAMPLE 10 USING (x)",
        "SELECT x FROM flights TABLESAMPLE bernoulli(2.8%)",
    ],
)
def test_sample_precedes_conditions(worlds: Worlds, sql: str) -> None:
    for world in worlds:
        plan = world.plan(sql)
        assert plan.datasets[0].shards == world.plan("FROM flights").datasets[0].shards
        # The expected count is 25. It falls outside these bounds less than once in a billion runs.
        assert 0 < sum(len(world.run(plan).rows) for _ in range(15)) < 70


def test_only_sampled_rows_are_gathered(worlds: Worlds) -> None:
    world = with_quota(worlds[1], Quota(max_gather_rows=6))
    (moved,) = world.plan("FROM flights USING SAMPLE 2").fragments[0].inputs
    assert all(len(world.sharded.sql(part.sql).fetchall()) <= 2 for part in moved.parts)


@pytest.mark.parametrize(
    "form",
    [
        "SELECT count(*) FROM flights JOIN range({0}) r ON r = x WHERE x > {1}",
        "SELECT count(*) FROM flights WHERE x IN (FROM range(2 * {0})) AND x > {1}",
        "SELECT x FROM flights WHERE x IN (VALUES ({0})) OR x = {1}",
        "SELECT count(*) FROM (FROM flights WHERE x > {1}) USING SAMPLE {0}",
        "FROM (SELECT x FROM flights WHERE x > {1}) PIVOT (count(*) FOR x IN ({0}))",
        "SELECT x FROM flights UNPIVOT (x FOR k IN (x, gap)) WHERE x IN ({0}, {1})",
        "SUMMARIZE SELECT printf('%{0}d', x) FROM flights WHERE x > {1}",
    ],
)
def test_cached_plan_uses_current_literals(worlds: Worlds, form: str) -> None:
    cache, world = StatementCache(), worlds[2]
    for literals in [(20, 10), (20, 11), (20, 12), (20, 13), (20, 55), (57, 13), (57, 55)]:
        check(world, plan_query(form.format(*literals), world.context, cache))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT x FROM hops, range(2) r",
        "SELECT x FROM hops, (VALUES (1)) v",
        "SELECT x FROM hops WHERE x IN (VALUES (1))",
        "SELECT max(COLUMNS('x')) AS m FROM hops",
        "SELECT count(COLUMNS(*)) AS m FROM hops",
        "PIVOT hops ON leg IN (1)",
        "UNPIVOT (FROM hops) ON leg",
        "FROM ((FROM hops) UNPIVOT (v FOR k IN (leg))) u",
        "WITH h AS (FROM hops) FROM h TABLESAMPLE 2",
        "FROM (FROM hops) h TABLESAMPLE 2",
        "FROM hops USING SAMPLE 2",
        "FROM hops UNION ALL FROM hops USING SAMPLE 2",
        "FROM hops WHERE label = 'H1' COLLATE NOCASE",
        "FROM hops ORDER BY label COLLATE NOCASE",
        "FROM hops WHERE label !~ 'h'",
        "SELECT printf('%d', x) AS p FROM hops",
        "SUMMARIZE hops",
    ],
)
def test_constructs_are_not_portable(worlds: Worlds, sql: str) -> None:
    context, hops = worlds[0].context, DatasetId(ACME, "hops")
    parsed = parse(sql, context.tenant, context.quota)
    assert parsed is not None
    table = Table(hops, context.routing.datasets[hops].columns)
    with pytest.raises(NotPortable):
        compile_portable(parsed, {id(named.node): table for named in parsed.tables})


_FORTY: Final = ", ".join(map(str, range(40)))


@pytest.mark.parametrize(
    ("sql", "pattern"),
    [
        ("FROM hops, range(x)", "WHERE d BETWEEN"),
        ("FROM range((SELECT max(x) FROM hops))", "WHERE d BETWEEN"),
        ("FROM range((random() * 9)::INT)", "current_date"),
        ("SELECT list_transform([1], lambda i: range(i))", "lambda"),
        ("SELECT range(1001)", "1,001.*1,000.*FROM range"),
        ("SELECT range(?)", "FROM range"),
        ("SELECT unnest(range(100001))", "100,001.*100,000.*FROM range"),
        ("SELECT x.range(3) FROM hops", r"range\(x, "),
        ("SELECT label.printf('a') FROM hops", r"printf\(x, "),
        ("SELECT printf(label, 1) FROM hops", "literal format"),
        ("SELECT printf('%*d', 2, 1)", "literal format"),
        ("SELECT format('{:{}}', 1, 2)", "literal format"),
        ("SELECT format('{:600} {:.401f}', 1, 2.0)", "1,001.*1,000"),
        ("SELECT printf('%%%1001d', 1)", "1,001.*1,000"),
        ("SELECT format('{:t}.1001f}', 1.0)", "1,001.*1,000"),
        ("SELECT lpad('a', x, ' ') FROM hops", "literal width"),
        ("SELECT rpad('a', 1001, ' ')", "1,001.*1,000"),
        ("SELECT list_transform(l, lambda i: i + x) FROM flights", r"unnest\(t.items\)"),
        ("PIVOT hops ON leg USING sum(x)", r"ON year IN \(2025, 2026\)"),
        ("PIVOT hops ON leg IN (SELECT 1)", r"ON year IN \(2025, 2026\)"),
        (f"PIVOT hops ON leg IN ({_FORTY}), x IN ({_FORTY})", "1,000.*GROUP BY"),
        (f"FROM hops PIVOT (count(*) FOR leg IN ({_FORTY}) x IN ({_FORTY}))", "1,000.*GROUP BY"),
        ("FROM hops CROSS JOIN airlines PIVOT (sum(x) FOR kind IN (1))", r"FROM \(SELECT"),
        ("FROM hops USING SAMPLE 10% (bernoulli, 0)", r"hash\(id\)"),
        ("FROM hops TABLESAMPLE reservoir(3 ROWS) REPEATABLE (1)", r"hash\(id\)"),
        ("SELECT label COLLATE de FROM hops", "COLLATE NOCASE"),
    ],
    ids=lambda text: text[:50],
)
def test_rejection_names_the_alternative(worlds: Worlds, sql: str, pattern: str) -> None:
    with pytest.raises(QueryError, match=pattern):
        worlds[0].plan(sql)
