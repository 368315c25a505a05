"""MySQL queries return the same results as on a real server, or are rejected with a remedy."""

from __future__ import annotations

from contextlib import closing

import pyarrow as pa
import pymysql
import pytest
from gateway_world import World
from mariadb_server import MariaDbServer
from mysql_cases import T, ask, cases, connect, differences, differences_in_section, load
from mysql_world import client, gateway

from accel_dask.metastore.records import put_record
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.member import WireProtocol

__all__ = ["client", "gateway"]
pytestmark = pytest.mark.conformance


@pytest.fixture(scope="module")
def mariadb():
    server = MariaDbServer()
    with closing(server), server.connect() as connection:
        load(connection, "utf8mb4_nopad_bin")
        yield connection


@pytest.mark.parametrize("subject", list(cases())[:-1])
def test_results_match_mariadb(client, mariadb, subject):
    assert "\n".join(differences_in_section(client, mariadb, subject)) == ""


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("s || 'x'", "CONCAT"),
        ("d = 2020", "'2026-01-31"),
        ("TIMEDIFF(ts, tz)", "TIMESTAMPDIFF"),
        ("REPEAT(s, id * 10)", "1000 repetitions"),
        ("REGEXP_REPLACE(s, 'a*', 'x')", "use +"),
        ("REGEXP_SUBSTR(s, 'a$')", "line break"),
        ("GROUP_CONCAT(DISTINCT s)", "LOWER"),
        ("s, COUNT(*)", "ANY_VALUE"),
        ("NULLIF(id > 0, 0), COUNT(*)", "ANY_VALUE"),
        ("(SELECT s FROM u EXCEPT ALL SELECT 'a')", "utf8mb4_bin"),
        (
            "(WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n FROM r) SELECT MAX(n) FROM r)",
            "1000",
        ),
        ("(WITH RECURSIVE r (n) AS (SELECT n FROM r) SELECT 1)", "UNION ALL"),
        ("d = '2020-02-30'", "'2020-02-30'"),
        ("d = s", "malformed"),
        ("s + INTERVAL 1 DAY", "malformed"),
        ("s + INTERVAL 1 MICROSECOND", "AS DATETIME"),
        ("YEAR(k)", "YYYYMMDD"),
        ("ts > d + 1", "AS DATETIME"),
        ("(SELECT MAX(a > 20240201) FROM (SELECT TIMESTAMP(ts) AS a FROM t) q)", "as a string"),
        ("CONCAT(IFNULL(f, 0))", "AS DECIMAL"),
        ("ST_Distance_Sphere(POINT(x, x), POINT(0, 0))", "spatial functions"),
        ("STR_TO_DATE('1.1.2020 3', '%d.%m.%Y %h')", "%H"),
        ("(SELECT k AS a, id AS a FROM u ORDER BY a)", "ambiguous"),
        ("s IN (d, 'a')", "AS DATETIME"),
        ("FROM_DAYS(k)", "out of range"),
        ("ANY_VALUE(k)", "without GROUP BY"),
        ("SUM(k) OVER (RANGE 1 PRECEDING)", "needs an ORDER BY"),
        ("SUM(k) OVER (RANGE BETWEEN UNBOUNDED FOLLOWING AND CURRENT ROW)", "bounds such as"),
        ("CONCAT(x)", "AS DECIMAL"),
        ("s COLLATE utf8mb4_turkish_ci = 'a'", "utf8mb4_bin"),
        ("CONVERT(s USING latin1)", "CHARACTER_SET"),
        (r"s REGEXP '\\b'", r"\b"),
        ("TRIM('aba' FROM s)", "REPLACE"),
        ("i = k < 2", "parentheses"),
        ("k BETWEEN 0 AND 3 IN (3)", "parentheses"),
        ("k NOT BETWEEN 0 AND 3 IN (3)", "parentheses"),
        ("d + INTERVAL '1 month' DAY", "INTERVAL 1 DAY"),
        ("s REGEXP '[:alpha:]'", "[:"),
        ("FIELD('1.0', '1', 5)", "both strings and numbers"),
        ("(SELECT 1 FROM (u a, u b RIGHT JOIN t ON 1))", "CROSS JOIN"),
        ("x DIV 2", "TRUNCATE"),
        ("ts + INTERVAL 1.5 SECOND", "an integer"),
        ("ts + INTERVAL '1:2' HOUR_MINUTE", "MINUTE, HOUR"),
        ("DATE_FORMAT(d, '%Q')", "%Q"),
        ("STR_TO_DATE('20-01-02', '%Y-%m-%d')", "malformed"),
        ("d + INTERVAL 9000 YEAR", "years 1 to 9999"),
        ("EXP(x)", "infinity"),
        ("i & 1", "DIV and MOD"),
        ("@total", "user variable"),
        ("SLEEP(1)", "the function SLEEP"),
        ("REGEXP_LIKE(s, 'a', 'c')", "number of arguments"),
        ("SQRT(RAND() - 0.5)", "subquery"),
        ("(SELECT 1 FROM u FOR UPDATE)", "LOCKS"),
        ("(SELECT 1 FROM u FULL JOIN t ON 1)", "UNION"),
        ("(SELECT id FROM u, t)", "ambiguous"),
        ("id / 7 IN (SELECT id / 7 FROM u)", "ROUND"),
        ("(SELECT AVG(id) FROM u UNION SELECT 'a' LIMIT 1)", "ROUND"),
        ("(WITH a AS (SELECT 1), a AS (SELECT 2) SELECT * FROM a)", "'a'"),
        ("idd", "did you mean 'id'"),
        ("GREATEST(1, " * 22 + "k" + ")" * 22, "TEXT_LIMIT"),
    ],
)
def test_unsupported_expression_is_rejected(client, expression, named):
    with pytest.raises(pymysql.Error) as refusal:
        ask(client, f"SELECT {expression} FROM t")
    assert named in refusal.value.args[1]


def test_error_that_the_translation_raises_arrives_without_duckdbs_words(client):
    with pytest.raises(pymysql.Error) as refusal:
        ask(client, "SELECT PERIOD_DIFF(k, 202001) FROM t")
    assert refusal.value.args[1] == "INVALID_QUERY: PERIOD_DIFF requires months in the form YYYYMM"


@pytest.mark.parametrize(
    "setting",
    [
        "time_zone = '+01:00'", "sql_mode = 'ANSI_QUOTES'", "NAMES latin1", "GLOBAL autocommit = 0",
        "NAMES utf8mb4 COLLATE utf8mb4_turkish_ci", "default_week_format = 3", "@x = 1",
    ],
)  # fmt: skip
def test_unsupported_setting_rejects_the_whole_set_statement(client, setting):
    with pytest.raises(pymysql.NotSupportedError):
        ask(client, f"SET sql_select_limit = 1, {setting}")
    assert len(ask(client, "SELECT id FROM u")) == 12


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT q * 100 FROM (SELECT id / (SELECT 7) q FROM t WHERE id = 1) s", "14.2900"),
        ("SELECT AVG(id) OVER () * 100 FROM t WHERE id IN (1, 2, 4) LIMIT 1", "233.3300"),
        ("SELECT COUNT(*) FROM (SELECT id / 7 q FROM t) s WHERE q = 0.1429", "0"),
        ("SELECT IFNULL(f, 0) FROM t WHERE id = 0", "0.1"),
        ("SELECT COUNT(*) FROM t a JOIN t b ON a.d = b.d + 1", "124"),
        ("SELECT LEFT(ts, 10) + INTERVAL 1 MONTH FROM t WHERE id = 0", "2024-02-29"),
        ("SELECT COUNT(*) FROM (SELECT SUM(id) / 7 q FROM t GROUP BY id) s WHERE q < 0.1429", "2"),
        (
            "SELECT COUNT(*) FROM u a WHERE id = (SELECT ANY_VALUE(a.id) FROM t GROUP BY id > -1)",
            "12",
        ),
    ],
)
def test_results_match_mysql_8_where_mariadb_differs(client, sql, expected):
    """The expected values come from MySQL 8.4.2."""
    assert [str(value) for (value,) in ask(client, sql)] == [expected]


def test_zero_date_is_before_all_dates(client):
    """MySQL 8 answers in this way only without the mode NO_ZERO_DATE."""
    tests = "d = '0000-00-00'", "d = ''", "ts <> '0000-00-00 00:00:00'", "tz > '0000-00-00'"
    counts = [ask(client, f"SELECT COUNT(*) FROM t WHERE {test}")[0][0] for test in tests]
    assert counts == [0, 0, 103, 120]


def test_cached_translation_follows_the_collation_of_the_session(client):
    def count(text):
        return ask(client, "SELECT COUNT(*) FROM t WHERE s = %s", text)[0][0]

    for _ in range(2):
        assert [count(text) for text in ("a", "A", "", " É😀", "STRAßE")] == [20, 20, 10, 9, 9]
        ask(client, "SET NAMES utf8mb4 COLLATE utf8mb4_bin")
        assert [count(text) for text in ("a", "A", "", " É😀", "STRAßE")] == [10, 10, 10, 0, 0]
        ask(client, "SET collation_connection = DEFAULT")


def test_any_value_returns_a_value_from_its_group(client):
    assert ask(client, "SELECT ANY_VALUE(id) % 3 FROM t WHERE NOT b GROUP BY b") == [(1,)]


def test_date_format_of_a_constant_is_folded_for_pruning(client):
    plan = ask(client, "EXPLAIN SELECT id FROM t WHERE d >= DATE_FORMAT('2024-03-09', '%Y-%m-01')")
    assert ">= CAST('2024-03-01' AS DATE)" in plan[-1][0]


def test_sql_select_limit_applies_to_queries_without_limit(client):
    ask(client, "SET SQL_SELECT_LIMIT = 2")
    assert len(ask(client, "SELECT id FROM u UNION SELECT id FROM t")) == 2
    assert len(ask(client, "SELECT id FROM u LIMIT 5")) == 5
    ask(client, "SET SQL_SELECT_LIMIT = DEFAULT")
    assert len(ask(client, "SELECT id FROM u")) == 12


@pytest.mark.parametrize(
    "selected", ["k, COUNT(*), MAX(d), SUM(n)", "k, SUM(id), AVG(x)", "k, AVG(id * 1e0)"]
)
def test_fallback_engine_runs_translated_query(gateway, mariadb, selected):
    options = {
        "dialect": "mariadb",
        "table": "accel.t",
        "uri": f"mysql://127.0.0.1:{mariadb.port}/accel",
        "user": "root",
    }
    spec = FallbackSpec(
        engine="mysql", policy=FallbackPolicy.ALWAYS, options=tuple(options.items())
    )
    gateway.tenant("behind")
    executor = gateway.serve("behind", {"t": (1, [T])})
    put_record(
        gateway.store,
        Dataset(tenant="behind", name="t", source=SourceSpec(connector="iceberg"), fallback=spec),
    )
    gateway.wait_applied()
    sql = f"SELECT {selected} FROM t WHERE d > '2016-01-01' GROUP BY k ORDER BY k"
    with connect(gateway.port, "behind") as behind:
        assert "\n".join(differences(behind, mariadb, [sql])) == ""
    assert not executor.tickets


def test_column_does_not_hide_a_generated_table_alias():
    with closing(World(protocol=WireProtocol.MYSQL)) as world:
        world.tenant("acme")
        rows = pa.table({"id": [1, 2], "t1": [{"id": 0}] * 2})
        world.serve("acme", {"readings": (1, [rows])})
        world.start()
        earlier = "SELECT count(*) FROM readings b WHERE b.id < a.id"
        with connect(world.port) as client:
            assert ask(client, f"SELECT ({earlier}) FROM readings a ORDER BY id") == [(0,), (1,)]
