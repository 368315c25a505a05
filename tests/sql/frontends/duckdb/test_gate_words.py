"""Names that are SQL keywords need quotes exactly where DuckDB requires them."""

from __future__ import annotations

from collections.abc import Iterator

import duckdb
import pytest
from sqlglot import exp
from sqlglot.dialects.duckdb import DuckDB

from accel_dask.errors import InvalidQuery, QueryError
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.functions.table import CLOCK_WORDS, SESSION_WORDS

CONTEXT = PlanContext(tenant=TenantId("acme"), routing=build_routing(ClusterView(0, {})))
OTHERS = """
datetime2 datetime64 div dynamic enum excluded final fixedstring geometry inet int4 int8 list
lowcardinality minus money nested nullable object point range regexp ring rlike rownum serial
settings smallserial string super tinytext top uint uncache unknown variant vector xml xor year
"""
"""Keywords of other dialects, and type names that are not keywords."""
PLACES = """
SELECT {w} FROM t
SELECT x, {w}, x FROM t
SELECT {w} < 3, {w} <= 3, {w} = 3, {w} <> 3, {w} > 3, 3 < {w} FROM t
SELECT {w} + 1, {w} - 1, {w} * 2, {w} / 2, {w} % 2, -{w}, ({w}) FROM t
SELECT {w} IS NULL, {w} IN (1), {w}::VARCHAR, CAST({w} AS VARCHAR), {w} || 'a' FROM t
SELECT x FROM t WHERE {w} < 3 AND {w} BETWEEN 1 AND 9 ORDER BY {w}, x
SELECT {w} NOT IN (1), {w} NOT BETWEEN 1 AND 2 FROM t
SELECT sum({w}), count(DISTINCT {w}), coalesce({w}, 1) FROM t GROUP BY {w}, x
SELECT t.{w}, t.{w} < 3, s.{w} FROM t
SELECT x AS {w} FROM t
SELECT x {w} FROM t
SELECT {w}: x FROM t
SELECT {w}.x FROM t AS {w}
SELECT {w}.x FROM t {w}
SELECT a.x FROM t a JOIN t b USING ({w})
SELECT {w}[1] FROM lists
WITH {w} AS (SELECT x FROM t) SELECT x FROM {w}
SELECT {w} FROM (SELECT x FROM t) AS q({w})
SELECT * EXCLUDE ({w}) FROM t
"""
NEED_QUOTES = {"between", "div"}
"""Words that are keywords only in some positions."""


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": 1}) as plain:
        yield plain


def words() -> list[str]:
    found = duckdb.sql("SELECT DISTINCT keyword_name FROM duckdb_keywords()").fetchall()
    of_sqlglot = {word.lower() for word in DuckDB.Tokenizer.KEYWORDS if word.isidentifier()}
    return sorted({word for (word,) in found} | of_sqlglot | set(OTHERS.split()))


def is_accepted(sql: str) -> bool:
    try:
        parse(sql, CONTEXT.tenant, CONTEXT.quota)
    except QueryError:
        return False
    return True


@pytest.mark.property
@pytest.mark.parametrize("place", PLACES.strip().splitlines())
@pytest.mark.slow
def test_names_valid_in_duckdb_are_accepted(plain: duckdb.DuckDBPyConnection, place: str) -> None:
    refused = []
    for word in words():
        sql = place.format(w=word)
        if is_accepted(sql):
            continue
        columns = f"5 AS \"{word}\", 1 AS x, {{'{word}': 7}} AS s"
        plain.execute(f"CREATE OR REPLACE TABLE t AS SELECT {columns}")
        plain.execute(f'CREATE OR REPLACE TABLE lists AS SELECT [5] AS "{word}"')
        try:
            plain.sql(sql)
        except duckdb.Error:
            continue
        refused.append(word)
    assert set(refused) <= NEED_QUOTES | (CLOCK_WORDS if "USING" in place else set())


@pytest.mark.parametrize("place", ["{w}[1]", "t.{w}[1]", '"{w}"[1]', '{w} "a"', "x.{w}[1:2]"])
def test_accepted_name_is_a_column_in_the_tree(
    plain: duckdb.DuckDBPyConnection, place: str
) -> None:
    lost = []
    for word in words():
        if is_accepted(sql := f"SELECT {place.format(w=word)} FROM t"):
            tree = parse(sql, CONTEXT.tenant, CONTEXT.quota).tree
            ((theirs,),) = plain.execute("SELECT json_serialize_sql(?)", [sql]).fetchall()
            if f'"{word}"]' in theirs and all(x.name != word for x in tree.find_all(exp.Column)):
                lost.append(word)
    assert set(lost) <= CLOCK_WORDS | SESSION_WORDS


MORE_PLACES = """
SELECT max({w}) FROM t
SELECT x FROM t ORDER BY {w} DESC
SELECT x FROM t GROUP BY x, {w}
SELECT x FROM {w}
SELECT count(*) {w} FROM t
SELECT x FROM t JOIN b {w} ON true
SELECT x FROM (SELECT x FROM t) {w}
"""
STRUCTURE = """
all any as binary distinct except false fetch from in intersect join limit null over select true
union window
"""
"""Words that start other syntax in some positions, so that only DuckDB can reject them."""


@pytest.mark.property
@pytest.mark.parametrize("place", (PLACES + MORE_PLACES).strip().splitlines())
@pytest.mark.slow
def test_names_invalid_in_duckdb_are_rejected(place: str) -> None:
    passed = []
    for word in words():
        sql = place.format(w=word)
        if is_accepted(sql):
            try:
                duckdb.extract_statements(sql)
            except duckdb.Error:
                passed.append(word)
    assert set(passed) <= set(STRUCTURE.split())


@pytest.mark.parametrize(
    ("sql", "place", "remedy"),
    [
        ("SELECT kind, max(at) FROM events", "line 1, column 18", '"at"'),
        ("SELECT x,\n  group FROM t", "line 2, column 3", '"group"'),
        ("SELECT x FROM order", "line 1, column 15", '"order"'),
        ("SELECT count(*) year FROM t", "line 1, column 17", "AS year"),
    ],
)
def test_a_word_of_sql_as_a_name_is_told_with_its_place_and_the_remedy(
    sql: str, place: str, remedy: str
) -> None:
    with pytest.raises(InvalidQuery, match=f"{place}, .*{remedy}"):
        parse(sql, CONTEXT.tenant, CONTEXT.quota)


def test_unit_is_a_name_before_a_colon() -> None:
    assert is_accepted("SELECT month: month(d), day : 1 FROM t")
    assert not is_accepted("SELECT x month, [1][1:] FROM t")


def test_any_word_is_a_name_after_dot_or_as() -> None:
    assert is_accepted("SELECT t.at, x AS /* the */ group, t . order FROM t")


@pytest.mark.parametrize(
    ("sql", "word"),
    [
        ("SELECT x FROM t WHERE NOT between = 5", "between"),
        ("SELECT x between FROM t", "between"),
    ],
)
def test_syntax_error_suggests_quoting_keyword(sql: str, word: str) -> None:
    with pytest.raises(InvalidQuery, match=f'"{word}"'):
        parse(sql, CONTEXT.tenant, CONTEXT.quota)
    assert is_accepted(sql.replace(word, f'"{word}"'))


def test_name_that_uppercases_to_keyword_is_rejected() -> None:
    with pytest.raises(QueryError, match="quotes"):
        parse("SELECT x aſc FROM t", CONTEXT.tenant, CONTEXT.quota)
    assert is_accepted('SELECT x "aſc", É, größe FROM t')


@pytest.mark.parametrize("name", ["\u0661", "\uff12\uff10", "\u0967e1", "1\u0661"])
def test_digits_of_other_scripts_are_not_numbers(name: str) -> None:
    assert not is_accepted(f"SELECT {name} FROM t")
    assert is_accepted(f'SELECT "{name}", x{name} FROM t')


@pytest.mark.parametrize("order", ["ORDER BY x, y)", ") WITHIN GROUP (ORDER BY x, y)"])
@pytest.mark.parametrize("function", ["string_agg", "listagg", "group_concat"])
def test_argument_that_sqlglot_drops_before_an_order_is_rejected(function: str, order: str) -> None:
    assert is_accepted(f"SELECT {function}(y, ',' ORDER BY x, y) FROM t")
    assert is_accepted("SELECT arg_max(x, y ORDER BY x, y), max(x, 2 ORDER BY y) FROM t")
    with pytest.raises(InvalidQuery, match="too many arguments"):
        parse(f"SELECT {function}(y, ',', z {order} FROM t", CONTEXT.tenant, CONTEXT.quota)


@pytest.mark.parametrize(
    "frame",
    ["BETWEEN 1 PRECEDING AND CURRENT ROW", "UNBOUNDED PRECEDING", "CURRENT ROW",
     "BETWEEN (1 + 1) PRECEDING AND 1 FOLLOWING"],
)  # fmt: skip
def test_range_frame_is_not_a_column(frame: str) -> None:
    for order in ("x", "x ASC", "x DESC NULLS LAST", "abs(x)", "range"):
        assert is_accepted(f"SELECT sum(x) OVER (ORDER BY {order} RANGE {frame}) FROM t")


@pytest.mark.parametrize("unit", ["ROWS", "RANGE", "GROUPS"])
@pytest.mark.parametrize("window", ["({}) FROM t", "w FROM t WINDOW w AS ({})"])
def test_window_can_consist_of_only_a_frame(unit: str, window: str) -> None:
    for bounds in ("BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", "UNBOUNDED PRECEDING"):
        sql = "SELECT sum(x) OVER " + window.format(f"{unit} {bounds}")
        parsed = parse(sql, CONTEXT.tenant, CONTEXT.quota)
        assert parsed is not None
        assert [frame.text("kind") for frame in parsed.tree.find_all(exp.WindowSpec)] == [unit]


@pytest.mark.parametrize("word", ["range", "groups"])
def test_frame_unit_is_a_column_in_other_parentheses(word: str) -> None:
    assert is_accepted(f"SELECT sum(x) OVER (ORDER BY ({word} BETWEEN 1 AND 2)) FROM t")
