"""Tests that generic plans and stopped worker threads change no result, error or limit."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from executor_builders import make_shard, make_spec, make_ticket, parameters

from accel_dask.errors import DeadlineExceeded, InvalidQuery, MemoryLimit, RowLimit
from accel_dask.executor.engine import generic_plans
from accel_dask.executor.engine.constants import Parameterized, constants_of, split
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.generic_plans import (
    FIRST_TRIAL,
    PARSED_RUN,
    SmallResult,
    is_trial,
    wins,
)
from accel_dask.model.serving.ticket import shard_relation
from accel_dask.model.tenant import MIB, Quota

ROWS = """
    SELECT i AS id, (i % 7)::TINYINT AS tiny, i::UBIGINT AS unsigned,
        (i + 9007199254740990)::UHUGEINT AS wide, (i + 16777210)::FLOAT AS single,
        i / 4 AS amount, (i / 8)::DECIMAL(38, 30) AS exact, i % 2 = 0 AS flag,
        nullif('k' || i % 5, 'k4') AS code, (i % 9)::VARCHAR AS digit,
        ['b', 'a', 'c'][i % 3 + 1]::ENUM('b', 'a', 'c') AS label, md5(i::VARCHAR)::UUID AS uuid,
        DATE '2024-01-01' + i::INTEGER AS day,
        TIMESTAMP '2024-01-01' + to_hours(7 * i::INTEGER) AS ts, ts::TIMESTAMPTZ AS instant,
        ts::TIMESTAMP_NS AS nanos, to_days(i::INTEGER % 40) AS span
    FROM range(200) t(i)"""
TIMES = ["'2024-01-05'", "'2024-02-03 07:00:00'", "'2024-03-01 00:00:00.5+02'", "'infinity'", "'x'"]
NUMBERS = ["3", "0", "-1", "300", "16777217", "2147483647"]
LARGE = ["9007199254740993", "9007199254740992", "-9007199254740993", "2147483648"]
TYPED = [
    "{}", "DATE {}", "TIMESTAMP {}", "CAST({} AS TIMESTAMPTZ)", "{}::DATE",
    "TIMESTAMP WITH TIME ZONE {}", "(CAST({} AS DATE) + INTERVAL '1 month')",
]  # fmt: skip
CONSTANTS = {
    "id tiny unsigned wide single amount exact digit flag": [
        NUMBERS,
        LARGE,
        ["1.5", "0.5", "-2.5", "3.0", "9.9"],
        ["16777217.0", "16777216.5", "9007199254740993.0", "0.125", "007.50", f"1.{1:018}"],
        ["2.5e0", "1e2", "-1E-3", "16777217e0", "9007199254740993e0", "1e99"],
        ["3", "4.5", "'7'", "8e0", "16777217", "16777217.5", "9007199254740993", "1e17"],
        ["'3'", "'2.5'", "'true'", "''"],
        [f"CAST({n} AS DECIMAL(4,1))" for n in ("1.5", "2.25", "-3", "12345.6")],
    ],
    "code label": [["'k1'", "'a'", "'b'", "'it''s'", "'$1'", "'K1'"]],
    "uuid": [["'c4ca4238-a0b9-2382-0dcc-509a6f75849b'", "'C81E728D9D4C2F636F067F89CC14862C'"]],
    "day ts instant nanos": [[form.format(time) for time in TIMES] for form in TYPED],
    "span": [["INTERVAL '1 month'", "INTERVAL '30 days'", "INTERVAL '-1 hour'"]],
}
CONDITIONS = ["{0} = {1}", "{0} < {1}", "{0} NOT IN ({1}, {2})", "{0} BETWEEN {1} AND {2}"]
STATEMENTS = [
    "SELECT * FROM t WHERE id = {0} AND code <> 'k{1}'",
    "SELECT tiny = {0} AS hit, sum(amount) AS s FROM t GROUP BY tiny = {0} ORDER BY 1",
    "SELECT tiny > {0} AS hit, count(*) AS n FROM t GROUP BY tiny HAVING n > {1} ORDER BY tiny",
    "SELECT count(*) FILTER (WHERE tiny > {0}) AS n, max(ts) AS m FROM t WHERE id < {1}",
    "SELECT code, sum(exact) AS s FROM t WHERE id < {0} GROUP BY ALL ORDER BY 1",
    "SELECT min(code) AS c FROM t WHERE id < {0} GROUP BY icu_sort_key(code, 'und') ORDER BY 1",
    "SELECT id FROM t WHERE tiny >= {0} ORDER BY amount DESC LIMIT 3 OFFSET 2",
    "SELECT id FROM t WHERE id > {0} LIMIT 5",
    "SELECT round(exact, CAST({0} AS INTEGER)) AS r FROM t WHERE id = 1",
    "SELECT id FROM t ORDER BY CAST({0} AS INTEGER), id DESC LIMIT CAST({1} AS BIGINT)",
    # The planner prints these forms for several shards and for a shared scan.
    "SELECT sum(id) AS s FROM (FROM t UNION ALL FROM t) WHERE id < {0}",
    (
        "SELECT s, sum(n) AS n FROM (SELECT s, n FROM (SELECT count(*) AS n FROM t WHERE id < {0} "
        "GROUP BY tiny), range(2) r(s) UNION ALL BY NAME SELECT 0 AS s) GROUP BY 1 ORDER BY 1"
    ),
]


RUNS_TO_TRIAL = PARSED_RUN + FIRST_TRIAL - 1
_PARSER = duckdb.connect()


def parameterized(sql: str) -> Parameterized | None:
    pieces, literals = split(sql)
    with _PARSER.cursor() as cursor:
        constants = constants_of(pieces, cursor)
    return constants and constants.replaced(literals)


class Site:
    """An engine with one small shard, which statements name `t`."""

    def __init__(self, directory: Path, **quota: Any) -> None:
        self._shard = make_shard(directory, ROWS)
        spec = make_spec(directory, self._shard, quota=Quota(**quota))
        self.engine = Engine(spec, pytest.fail)
        self.reused = 0
        """The number of runs that a generic plan has served alone."""
        run = self.engine.generic_plans.run

        def counted(sql: str, cursor: duckdb.DuckDBPyConnection) -> SmallResult | None:
            result = run(sql, cursor)
            self.reused += result is not None and not self._was_trial(sql)
            return result

        self.engine.generic_plans.run = counted  # type: ignore[method-assign]

    def _was_trial(self, sql: str) -> bool:
        found = parameterized(sql)
        statement = found and self.engine.generic_plans._idle.get(found.sql)
        return bool(statement and is_trial(statement.runs))

    def start(self, sql: str, **overrides: Any) -> Any:
        sql = re.sub(r"\bt\b", shard_relation(self._shard), sql)
        return self.engine.run(make_ticket(sql, self._shard, **({"is_small": True} | overrides)))

    def rows(self, sql: str, **overrides: Any) -> pa.Table:
        query = self.start(sql, **overrides)
        return pa.Table.from_batches(list(query), query.schema)

    def outcome(self, sql: str, **overrides: Any) -> pa.Table | str:
        try:
            return self.rows(sql, **overrides)
        except InvalidQuery as error:
            return str(error)

    def repeat(self, sql: str) -> None:
        """Run `sql` until it has had its first trial."""
        for _ in range(RUNS_TO_TRIAL):
            self.rows(sql)

    @property
    def plans(self) -> int:
        return sum(one.connection is not None for one in self.engine.generic_plans._idle.values())

    @property
    def threads(self) -> int:
        with self.engine.cursor() as cursor:
            return int(cursor.execute("SELECT current_setting('threads')").fetchall()[0][0])


@pytest.fixture(autouse=True)
def _without_timing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generic_plans, "perf_counter", lambda: 0.0)
    monkeypatch.setattr(generic_plans, "_MAX_SECONDS", math.inf)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    built = Site(tmp_path)
    with closing(built.engine):
        yield built


@pytest.fixture
def unchecked(site: Site, monkeypatch: pytest.MonkeyPatch) -> Site:
    """Adopt every generic plan at once, so that no trial can hide a wrong result."""
    monkeypatch.setattr(generic_plans, "PARSED_RUN", 1)
    monkeypatch.setattr(generic_plans, "FIRST_TRIAL", 1)
    monkeypatch.setattr(generic_plans, "wins", lambda *_: True)
    return site


def assert_same_outcomes(site: Site, statements: list[str]) -> None:
    # The runs 1, 2, 4 and 8 are trials, so each statement also gets a run that is not.
    site.engine.generic_plans.clear()
    for sql in [*statements[:1] * 4, *statements, *statements[3:4]]:
        assert site.outcome(sql) == site.outcome(sql, is_small=False), sql


@pytest.mark.parametrize("columns", CONSTANTS)
def test_parameters_compare_as_their_constants_do(unchecked: Site, columns: str) -> None:
    cases = [*itertools.product(columns.split(), CONDITIONS, CONSTANTS[columns])]
    for column, condition, values in cases:
        pairs = itertools.pairwise([*values, values[0]])
        where = [condition.format(column, *pair) for pair in pairs]
        assert_same_outcomes(unchecked, [f"SELECT sum(id) AS n FROM t WHERE {w}" for w in where])
    assert unchecked.reused >= len(cases)


@pytest.mark.parametrize("template", STATEMENTS)
def test_plan_keeps_nothing_of_earlier_values(unchecked: Site, template: str) -> None:
    values = [(4, 1), (6, 2), (0, 3), (5, 1), (150, 2), (3, 0), (4, 1)]
    assert_same_outcomes(unchecked, [template.format(*pair) for pair in values])
    assert unchecked.reused


@pytest.mark.parametrize(
    ("sql", "expected", "arguments"),
    [
        ("x = 5 AND y IN ('a', 'a')", "x = CAST($1 AS INTEGER) AND y IN ( $2 , $2 )", "5|'a'"),
        ("x > -03.5", "x > CAST($1 AS DECIMAL(3,1))", "-03.5"),
        ("x > 2.5e0", "x > CAST($1 AS DOUBLE)", "2.5e0"),
        ("(x>-3000000000)", "(x> $1 )", "-3000000000"),
        ("d < date '2024-01-01' + 7", "d < CAST($1 AS date) + 7", "date '2024-01-01'"),
        ("f(CAST(1.5 AS DOUBLE))", "f( CAST($1 AS DOUBLE) )", "CAST(1.5 AS DOUBLE)"),
        ("f(4, 1::DECIMAL(9, 2))", "f(4, CAST($1 AS DECIMAL(9, 2)) )", "1::DECIMAL(9, 2)"),
        ("d - INTERVAL '1 day'", "d - CAST($1 AS INTERVAL)", "INTERVAL '1 day'"),
        ("\"é\" = ('é') OR é2=(-1)", '"é" = ( $1 ) OR é2=( CAST($2 AS INTEGER) )', "'é'|-1"),
    ],
)
def test_constants_become_parameters(sql: str, expected: str, arguments: str) -> None:
    found = parameterized(f"SELECT {sql}")
    assert found is not None
    assert (found.sql.split()[1:], found.arguments) == (expected.split(), arguments.split("|"))


@pytest.mark.parametrize(
    "sql",
    [
        "x, y GROUP BY 1 ORDER BY 2 LIMIT 3",
        "date_trunc('month', d)",
        "INTERVAL '5' MONTH, INTERVAL 5 DAY",
        "x = 5 + tiny",
        "x = 1. OR x = .5 OR x = 1e300 OR x = 1_000 OR x = 1.5 * y OR x = 1e+5 OR x = 0x11",
        "x = -(1) OR x = ('1')::UUID OR x = TRY_CAST(1 AS BIGINT) OR x IN (1, y) OR x = true",
        "x = 'a'\n'b' OR x = x'41' OR x = '[]'::DATE[] OR x = 1_1",
        "(j->'a') OR (j->>'b') OR (x << 2) OR f(a := 1, b => 2)",
        "\"x = 5)\" || 'x = 5) WITH $1 ''DATE 2024-01-01), '",
    ],
)
def test_other_literals_stay(sql: str) -> None:
    assert parameterized(f"SELECT {sql}") == (f"SELECT {sql}", [])


@pytest.mark.parametrize("sql", ["? = 1", "$1 = 1", "E'a' = 'a'", f"0 IN {(*range(33),)}"])
def test_statements_without_a_generic_plan(unchecked: Site, sql: str) -> None:
    values = parameters(a=pa.array([1])) if sql[0] in "?$" else b""
    assert unchecked.rows(f"SELECT {sql} AS x", parameters=values)
    assert unchecked.plans == 0


def test_trials_become_rare() -> None:
    assert [*filter(is_trial, range(1, 1100))] == [4, 8, 16, 32, 64, 128, 256, 512, 768, 1024]


def test_plan_must_be_faster_and_agree() -> None:
    custom = SmallResult(pa.table({"x": [1, 2]}), [duckdb.sqltype("BIGINT")], 1.0)
    generic = custom._replace(seconds=0.5)
    assert wins(generic, custom)
    assert not wins(generic._replace(seconds=1.1), custom)
    assert not wins(generic._replace(rows=pa.table({"x": [2, 1]})), custom)
    assert not wins(generic._replace(rows=pa.table({"y": [1, 2]})), custom)
    assert not wins(generic._replace(types=[duckdb.sqltype("HUGEINT")]), custom)
    assert not wins(*(one._replace(rows=one.rows[:0]) for one in (generic, custom)))


def test_recurring_statement_gets_a_plan(site: Site) -> None:
    for number in range(RUNS_TO_TRIAL + 3):
        assert site.rows(f"SELECT id FROM t WHERE id = {number}").to_pylist() == [{"id": number}]
    assert (site.plans, site.reused) == (1, 3)
    site.rows("SELECT id FROM t WHERE id = 1", is_small=False)
    assert site.rows("SELECT id FROM t WHERE id = 1", measure=True).num_rows == 1
    assert site.rows("SELECT id FROM t WHERE id = ?", parameters=parameters(a=pa.array([1])))
    assert site.reused == 3


def test_column_named_after_a_constant_gets_no_plan(site: Site) -> None:
    site.repeat("SELECT max(id = 5) FROM t")
    assert site.plans == 0


def test_error_of_a_generic_plan_is_not_reported(site: Site) -> None:
    sql = "SELECT count(*) AS n FROM (SELECT id, code::INT AS unused FROM t WHERE id < {})"
    site.repeat(sql.format(0))
    assert site.plans == 1
    assert site.rows(sql.format(9)).to_pylist() == [{"n": 9}]
    assert site.plans == 0


def test_error_that_quotes_part_of_a_character(site: Site) -> None:
    sql = "SELECT count(*) AS n FROM t WHERE if(id < 50, '1', 'é')::BIT IS NOT NULL AND id < {}"
    with pytest.raises(InvalidQuery, match="bit"):
        site.rows(sql.format(60))
    site.repeat(sql.format(5))


def test_limits_and_large_results(site: Site) -> None:
    sql = "SELECT a.id FROM t a, t b WHERE a.id < {} ORDER BY 1"
    site.repeat(sql.format(1))
    with pytest.raises(RowLimit):
        site.rows(sql.format(2), max_result_rows=300)
    assert (site.plans, site.reused) == (1, 1)
    assert site.rows(sql.format(100)).num_rows == 100 * 200
    assert site.plans == 0


def test_deadline_holds_for_a_statement_with_a_plan(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    tables = ", ".join(f"(FROM t WHERE id < {{0}}) {name}" for name in "abcde")
    sql = f"SELECT sum(hash(a.id, b.id, c.id, d.id, e.id) % 2) AS n FROM {tables}"
    site.repeat(sql.format(1))
    assert site.plans == 1
    monkeypatch.setattr(generic_plans, "_MAX_SECONDS", 0)
    with pytest.raises(DeadlineExceeded):
        site.rows(sql.format(200), timeout_ms=200)
    assert site.plans == 0


def test_plans_are_bounded_and_freed_under_memory_pressure(tmp_path: Path) -> None:
    site = Site(tmp_path, executor_memory_bytes=32 * MIB)
    with closing(site.engine):
        for number in range(12):
            site.repeat(f"SELECT id AS c{number} FROM t WHERE id = 1")
        assert site.plans == 8
        with pytest.raises(MemoryLimit):
            site.rows("SELECT len(list(range)) FROM range(50000000)", is_small=False)
        assert site.plans == 0


def test_concurrent_runs_get_their_own_values(site: Site) -> None:
    def run(number: int) -> int:
        sql = f"SELECT count(*) AS n FROM t WHERE id < {number % 200}"
        return int(site.rows(sql, is_small=number % 23 > 0)["n"][0].as_py())

    site.repeat("SELECT count(*) AS n FROM t WHERE id < 1")
    with ThreadPoolExecutor(4) as threads:
        assert [*threads.map(run, range(1000))] == [number % 200 for number in range(1000)]
    assert site.reused


def test_workers_stop_for_small_statements_and_restart(site: Site) -> None:
    found = []
    for is_small in True, True, True, False, True:
        site.rows("SELECT count(*) FROM t", is_small=is_small)
        found.append(site.threads)
    assert found == [2, 2, 1, 2, 2]


def test_workers_stay_for_an_open_statement(site: Site) -> None:
    with closing(site.start("FROM range(10000000)", is_small=False)):
        site.repeat("SELECT count(*) FROM t")
        assert site.threads == 2
    site.rows("SELECT count(*) FROM t")
    assert site.threads == 1
