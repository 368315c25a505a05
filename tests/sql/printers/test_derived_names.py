"""Checks derived column names and the planner's function lists against DuckDB."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from contextlib import suppress

import duckdb
import pytest

from accel_dask.errors import QueryError, UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.functions.table import AGGREGATES, FUNCTIONS
from accel_dask.sql.lexer.keywords import KEYWORDS, RESERVED
from accel_dask.sql.printers.names import derived_name

# One query per line.
EXPRESSIONS = """
X
f.x
"Y y"
f."Y y"
SUM(X)
sum("x")
count(*)
Count()
COUNT(DISTINCT x)
x+1
(x + x)*2
x - 1 - 2 * x % 3
x/2
date_trunc('month', t::date)
max("Y y")
sum(x)/count(*)
'a'
'it''s'
1.50
round(x, 2)
avg((x))
max(x) - min(x)
sum(day)
upper('a')
min(f.day)
any_value("select")
arg_max(f.x, day)
Mode(x)
quantile_cont(x, 0.5)
first(x)
sum(x) filter (where x > 3)
Count(*) FILTER(WHERE f.x <> day + 1)
max(x) filter (where day) / count(*)
extract(year FROM t)
EXTRACT('year' FROM f.t)
extract(Days from t) + 1
extract(epoch FROM t) / 2
extract(isoyear FROM date_trunc('hour', t))
coalesce(x, 0)
ifnull(x, 0)
pi()
-x
-1
- (1)
+x
1 - -1
-(x + 1)
x AND day
x > 3
x <> 3 or day == 2 and not x is null
(x = 1 or x = 2) or x = 3
x in (1, 2)
x not in (1, day)
x not between 1 and 3 and x is not null
'a' like 'b' or 'a' not ilike 'b'
sum(x) filter (where x > 1 and day)
true or null
(select max(x) from f)
(SELECT Count(*) n from main.f g where g.x > 3 or day in (1, 2))
1 + (select distinct x from f order by x desc, day nulls last limit 1 offset 2)
(select max(x) from f group by day having count(*) > 1 and max(x) > 2)
x in (select day from f)
x not in (select f.day from f)
not exists (select * from f where x > 100)
(select max(q.x) from (select x from f) as q)
(select max(a.x) from f a join f b on a.x = b.x, f c left outer join f d using (x, day))
coalesce((select avg(x) from f cross join (select 1)), 0)
x::int::Text || 'a' || x + 1 like 'b' || 'c'
-1::real
sum(x)::numeric(10,2)
try_cast(x as double precision)
cast(null as varchar(3)[])
case when x > 1 then 'a' end
case x when 1 then 2 when 3 then 4 else day end::bigint
max(t) > date '2024-01-01' or max(t) < timestamp '2024-01-01'
max(t) - INTERVAL '1 day' > TimestampTZ '2024-01-01'
percentile_cont(0.5) WITHIN GROUP (ORDER BY x)
Percentile_Disc(.5) within group (order by x + 1 desc nulls first) filter (x > 1)
percentile_cont(ARRAY[0.5, 0.9]) within group (order by x asc)
quantile_cont(x, [0.5, 9e-1])[1]
(list(distinct x order by x desc))[2]
string_agg(x::text, ',' order by t, x)
sum(x // 2 * 3) // 2.
2 * -sum(x) ^ 2 ** -.5
count(*) filter (where x is true or day is not false)
count(*) filter (where x is distinct from 1 and day is not distinct from x + 1)
time_bucket(interval 1 day, t + interval '2' HOURS - interval (x + 1) week)
t + interval 1 year + interval 2 quarters + interval 3 month + 2 * interval 4 minute
t + interval 1.5 second + interval 2 millisecond + interval 3 microseconds
t::timestamp with time zone at time zone 'UTC' + interval '1 day'
Date(t at time zone 'UTC' at time zone 'Europe/Paris'::text)
timestamp with time zone '2026-01-01' - t::timestamp without time zone
date '2026-01-01' + time '10:00'
substring(x::text from 1 for 2) || substring(x::text from 2) || substring(x::text, 1, 2)
trim(both 'a' from x::text) || trim(leading from x::text) || trim(trailing 'a' from x::text)
trim(x::text) || trim(x::text, 'a') || trim('a' from x::text)
position('a' || 'b' in x::text)
(x::text)[1:2] || (x::text)[:x] || (x::text)[-2:]
count(distinct (x, day))
x << 2 | ~day & 1
x::text collate nocase.noaccent not like 'a!%' escape '!'
x::text ~ 'a' or x::text not similar to 'b'
{'a': x, b: struct_pack(c := 1_000)}
list_transform([{'v': x}], lambda y: abs(y.v) + 1)
x = any([1, 2]) or x < any(select 1) or x in ((select 1))
x in [1, 2] or x not in [1, null]
strftime(Current_Date, '%Y-%m') || date_diff('Day', t, t)
(select text[1] from (select 'a' as text))
(select all x, from f)
(select max(extract("month" from t)) from f group by ())
(select max(x) from f group by all)
(select x from f group by all having count(*) > 1 order by all desc nulls first limit 1)
(select x from f qualify rank() over (order by x) = 1 order by x limit 1)
(select x from f group by *)
(select upper(hex(_1)) from (select 1 as _1))
"""

OPERATORS = """
+ #;- #;* #;// #;% #;^ #;|| #;-> #;->> #;& #;<< #;= #;< #;AND #;OR #;LIKE #;NOT LIKE # ESCAPE #
!~ #;IN #;NOT IN (#);IN [#];IN [1];BETWEEN # AND #;IS NULL;NOTNULL;IS NOT TRUE;IS DISTINCT FROM #
COLLATE nocase;AT TIME ZONE #;::INT;[1];= ANY(#);< ANY(SELECT #);@> #;^@ #;+ ~ #;* ~ #;* - #
= SOME #;<> ALL(#);> ALL [#];<= ALL(SELECT #)
""".replace("\n", ";").strip(";")
"""The operators that can follow an operand. Each `#` stands for another operand."""


def name_of(text: str) -> str | None:
    parsed = parse(f"SELECT {text} FROM f", TenantId("acme"), Quota())
    return derived_name(parsed.tree.expressions[0], parsed)


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "-", "~", "NOT"])
def test_operators_are_grouped_as_in_duckdb(prefix: str) -> None:
    """A name shows how its operators are grouped, so this test compares the two parsers."""
    operators, rng, compared = OPERATORS.split(";"), random.Random(prefix), 0
    longer = [rng.choices(operators, k=3) for _ in range(1500)]
    for chain in (*itertools.product(operators, repeat=2), *longer):
        text = " ".join([prefix, "#", *chain]).replace("#", "{}").format(*"abcdefg")
        with suppress(duckdb.Error, QueryError):
            assert duckdb.SQLExpression(text).get_name() == name_of(text), text
            compared += 1
    assert compared > 2000


@pytest.mark.parametrize(
    "text", ["x = ANY(l) || 'a'", "x > ALL([1]) = ANY([false])", "x > ALL(SELECT 1) || 'a'"]
)
def test_operator_that_duckdb_would_ignore_is_rejected(text: str) -> None:
    with pytest.raises(UnsupportedQuery, match="Put the comparison in parentheses"):
        name_of(text)


def test_cast_after_a_quantified_subquery_needs_parentheses() -> None:
    """Whether DuckDB casts the subquery or the comparison depends on the preceding operator."""
    with pytest.raises(UnsupportedQuery, match="is ambiguous"):
        name_of("x = ANY(SELECT l)::INT[]")
    for text in ("x = ANY((SELECT l)::INT[])", "(x = ANY(SELECT y))::INT"):
        assert name_of(text) == duckdb.SQLExpression(text).get_name()


@pytest.fixture(scope="module")
def engine() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as engine:
        engine.execute('CREATE TABLE f(x INT, "Y y" INT, day INT, "select" INT, t TIMESTAMP)')
        yield engine


@pytest.mark.parametrize("text", EXPRESSIONS.strip().splitlines())
def test_derived_name_matches_duckdb(engine: duckdb.DuckDBPyConnection, text: str) -> None:
    names = engine.sql(f"SELECT {text} FROM f GROUP BY ALL").columns
    # A plain column takes its name from the table; see `merge`.
    expected = {"x": "X"}.get(names[0], names[0]) if text == "X" else names[0]
    if text.startswith("f.") or text == '"Y y"':
        assert name_of(text) is not None
        return
    assert name_of(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "sum(x) / Sum(sum(x)) over ()",
        "count(*) filter (where x > 1) over (partition by x, day + 1 order by t desc nulls first)",
        "rank() over (order by x, day asc)",
        "Last(x) over (partition by day)",
        "mode(x) over ()",
        "sum(any_value(x)) over ()",
        "sum(x) over (order by x rows 1 preceding)",
        "avg(sum(x)) over (order by t rows between 6 preceding and current row)",
        "sum(x) over (rows between unbounded preceding and unbounded following)",
        "first(x order by t) over (partition by day)",
        "sum(x) over (order by x range 1 preceding)",
        "sum(x) over (order by x range unbounded preceding)",
        "sum(x) over (range between unbounded preceding and current row)",
        "sum(x) over (order by x range between unbounded preceding and unbounded following)",
        "sum(x) over (order by x range between current row and unbounded following)",
        "sum(x) over (order by t range between interval 6 day preceding and current row)",
        "sum(x) over (order by t range between interval '1 day' preceding and current row)",
        "sum(x) over (order by x groups between 1 preceding and 2 following)",
        "sum(x) over (order by x groups unbounded preceding)",
        "sum(x) over (order by x groups between unbounded preceding and unbounded following)",
        "sum(x) over (order by x groups current row)",
    ],
)
def test_derived_name_of_a_window_call_matches_duckdb(
    engine: duckdb.DuckDBPyConnection, text: str
) -> None:
    assert [name_of(text)] == engine.sql(f"SELECT {text} FROM f GROUP BY x, day, t").columns


@pytest.mark.parametrize(
    "text",
    [
        "sum(x) over (order by x rows 1 preceding exclude ties)",
        "mode() within group (order by x)",
        "t + interval '1' day to hour",
        "x::struct(a int)",
        "x::float(3)",
        "- -1",
        "(with a as (select 1) select * from a)",
        "(select x from f union select 1)",
        "(select x from f natural join g)",
        "array(select 1)",
        "(select 1 join f on x)",
        "l[1:-:2]",
        'x::"int"',
        pytest.param("case " * 4 + "x" + (" when 1 then 1" * 10 + " end") * 4, id="long name"),
        "s ~ any(l)",
    ],
)
def test_complex_expression_has_no_derived_name(text: str) -> None:
    assert name_of(text) is None


ARGUMENTS = """
x;s;t;l;d;st;m;x, x;s, s;s, x;t, x;s, s, s;s, x, x;l, x;l, l;x, l;'day', t;'day', t, t;x, x, x;
st, 'a';l, x, x;s, s, x;x > 1;m, x;x, 0.5;s, '%Y';bl
""".replace("\n", ";").strip(";")


@pytest.mark.slow
@pytest.mark.property
def test_every_function_is_named_as_duckdb_names_it() -> None:
    found = set()
    with duckdb.connect() as database:
        database.execute(
            """CREATE TABLE f AS SELECT 1 AS x, '1' AS s, TIMESTAMP '2020-01-01' AS t, [1] AS l,
            1.5::DOUBLE AS d, {'a': 1} AS st, MAP {1: 1} AS m, 'a'::BLOB AS bl"""
        )
        for function in sorted(FUNCTIONS):
            for arguments in ARGUMENTS.split(";"):
                text = f"{function}({arguments})"
                try:
                    (name,) = database.sql(f"SELECT {text} FROM f").columns
                except duckdb.Error, ValueError:
                    continue
                with suppress(QueryError):
                    assert name_of(text) == name or function == "unnest", text
                    found.add(function)
    assert len(found) > 0.9 * len(FUNCTIONS)


def test_every_type_is_named_as_duckdb_names_it() -> None:
    types = duckdb.sql("SELECT DISTINCT type_name FROM duckdb_types()").fetchall()
    for text in (f"x::{spell(name)}" for (name,) in types for spell in (str.lower, str.upper)):
        with suppress(duckdb.ParserException, QueryError):
            assert name_of(text) in {duckdb.SQLExpression(text).get_name(), None}


def test_reserved_words_match_duckdb() -> None:
    found = duckdb.sql(
        "SELECT keyword_name FROM duckdb_keywords() WHERE keyword_category = 'reserved'"
    ).fetchall()
    assert {name for (name,) in found} == RESERVED - {"interval"}


def test_keywords_match_duckdb() -> None:
    found = duckdb.sql("SELECT keyword_name FROM duckdb_keywords()").fetchall()
    assert {name for (name,) in found} == KEYWORDS


def test_allowed_aggregates_are_recognized() -> None:
    found = duckdb.sql(
        "SELECT DISTINCT function_name FROM duckdb_functions() WHERE function_type = 'aggregate'"
    ).fetchall()
    assert {name for (name,) in found} & FUNCTIONS.keys() <= AGGREGATES
