"""DuckDB's parser interprets every statement that passes the gate as the gate did.

Statements are mutated at random. Those that pass the gate are planned, and DuckDB's parse tree of
the physical SQL must refer only to attached shards, CTEs and allowed functions.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import re
from collections.abc import Iterator
from typing import Any

import duckdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from routes import executor_route
from sqlglot import exp

from accel_dask.errors import AccelError
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.sized_calls import SERIES
from accel_dask.sql.frontends.duckdb.source import Source
from accel_dask.sql.functions.table import FUNCTIONS, IMPLIED_WORDS, SIZED
from accel_dask.sql.lexer.keywords import (
    KEYWORDS,
    KEYWORDS_BEFORE_PARENTHESIS,
    TYPES_WITH_ARGUMENTS,
)
from accel_dask.sql.tree import names_function

ACME, EPOCH = TenantId("acme"), EpochNumber(1)
SHARDS = {"flights": ["a" * 32, "b" * 32], "airlines": ["c" * 32]}
# Functions that the grammar generates for lists, structs, operators, IN, EXTRACT and so on.
SYNTAX_NAMES = """
array_extract array_slice array_value ceil constant_or_null construct_array contains count_star
date_part ilike_escape json_extract json_extract_string like_escape list_extract list_slice
list_value map not_ilike_escape not_like_escape pg_typeof regexp_full_match row struct_concat
struct_extract struct_pack timezone to_centuries to_days to_decades to_hours to_microseconds
to_millennia to_milliseconds to_minutes to_months to_quarters to_seconds to_weeks to_years unnest
"""
WORDS_BEFORE_PARENTHESIS = TYPES_WITH_ARGUMENTS | KEYWORDS_BEFORE_PARENTHESIS
"""Names that are not DuckDB functions, as a test below verifies."""
SYNTAX = frozenset(SYNTAX_NAMES.split()) | WORDS_BEFORE_PARENTHESIS
_UNCHECKED = FUNCTIONS.keys() - SIZED
SHORT_LISTS = SERIES | {"list_value"}
OPERATORS = re.compile(r"[^a-z]+|~~~?\*?|!~~\*?|is distinct from|is not distinct from|xor")


def _context() -> PlanContext:
    executor = executor_route(
        Attachment(name, EPOCH, ShardId(shard)) for name, ids in SHARDS.items() for shard in ids
    )
    routes = {
        DatasetId(ACME, name): DatasetRoute(
            dataset_id=DatasetId(ACME, name),
            epoch=EPOCH,
            snapshot_id=None,
            columns=(Column(name="x", type="BIGINT"), Column(name="y", type="VARCHAR")),
            shards=tuple(
                ShardSummary(shard_id=ShardId(shard), rows=1, source_bytes=1) for shard in ids
            ),
            executors=(executor,),
        )
        for name, ids in SHARDS.items()
    }
    return PlanContext(tenant=ACME, routing=RoutingTable(1, routes, {}, {}, b""))


CONTEXT = _context()
ENGINE = duckdb.connect()


def engine_reads(sql: str) -> list[str]:
    """Return the forbidden operations in `sql`, or [] if there are none or it does not parse."""
    (text,) = ENGINE.execute("SELECT json_serialize_sql(?)", [sql]).fetchone()  # type: ignore[misc]
    parsed = json.loads(text)
    if parsed["error"]:
        return [] if parsed.get("error_type") in {"parser", "syntax"} else _not_a_select(sql)
    found: list[str] = []
    if len(parsed["statements"]) != 1:
        found.append(f"{len(parsed['statements'])} statements")
    for statement in parsed["statements"]:
        _walk(statement, frozenset(), found)
    return found


def _not_a_select(sql: str) -> list[str]:
    try:
        statements = duckdb.extract_statements(sql)
    except duckdb.Error:
        return []
    kinds = [statement.type.name for statement in statements]
    return [] if kinds == ["SELECT"] else [f"statement types {kinds}"]


def _walk(node: Any, ctes: frozenset[str], found: list[str]) -> None:
    if isinstance(node, list):
        for child in node:
            _walk(child, ctes, found)
    if not isinstance(node, dict):
        return
    for entry in (node.get("cte_map") or {}).get("map") or []:
        _walk(entry["value"], ctes, found)
        ctes |= {entry["key"].lower()}
    if node.get("type") == "RECURSIVE_CTE_NODE":
        ctes |= {node["cte_name"].lower()}
    _check_node(node, ctes, found)
    for key, child in node.items():
        if key != "cte_map":
            _walk(child, ctes, found)


def _check_node(node: dict[str, Any], ctes: frozenset[str], found: list[str]) -> None:
    kind = str(node.get("type"))
    if kind == "BASE_TABLE":
        _check_table(node, ctes, found)
    elif kind == "SHOW_REF":
        if node["show_type"] != "SUMMARY" or not node["query"]:
            found.append(f"{kind} {node['show_type']}")
    elif kind in {"TABLE_FUNCTION", "COLUMN_DATA"}:
        name = node.get("function", {}).get("function_name", kind)
        if name not in {"unnest", *SERIES}:
            found.append(f"{kind} {name}")
    if "function_name" in node:
        name = node["function_name"].lower()
        if name not in FUNCTIONS.keys() | SYNTAX | {"error"} and not OPERATORS.fullmatch(name):
            found.append(f"function {name}")
        _check_arguments(name, [one["expression"] for one in node.get("arguments", ())], found)


def _check_arguments(name: str, arguments: list[dict[str, Any]], found: list[str]) -> None:
    """Check that no column determines the size of the result."""
    sizes = arguments[:1] if name in {"format", "printf"} else arguments if name in SERIES else []
    found += [f"{column} sizes {name}" for column in _columns_in(sizes)]
    for node in arguments:
        if node["type"] == "LAMBDA" and arguments[0].get("function_name") not in SHORT_LISTS:
            others = {*_columns_in(node["expr"])} - {*_columns_in(node["lhs"])}
            found += [f"{column} in a lambda" for column in others]


def _columns_in(node: Any) -> list[str]:
    """Return the lowercase first part of each column name."""
    if isinstance(node, list):
        return [name for child in node for name in _columns_in(child)]
    if not isinstance(node, dict):
        return []
    if node.get("type") == "COLUMN_REF":
        return [node["column_names"][0].lower()]
    return _columns_in([*node.values()])


def _check_table(node: dict[str, Any], ctes: frozenset[str], found: list[str]) -> None:
    path = (node["catalog_name"], node["schema_name"], node["table_name"])
    shards = {f"s_{shard}" for ids in SHARDS.values() for shard in ids}
    if path[0] in shards and path[1:] == ("main", "data"):
        return
    if path[:2] == ("", "") and path[2].lower() in ctes:
        return
    found.append(f"table {'.'.join(path)}")


# ruff: noqa: ISC004, E501
SEEDS = [
    "SELECT x, count(*) FROM flights f JOIN airlines USING (x) WHERE y LIKE 'a%' GROUP BY x",
    "WITH a AS (SELECT * FROM flights), b AS (FROM a) SELECT (SELECT max(x) FROM b) FROM airlines",
    "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < 5) SELECT * FROM r",
    "FROM f: flights SELECT f.x, z: 1 ORDER BY 1 LIMIT 3",
    "SELECT * FROM (flights CROSS JOIN airlines) , LATERAL (SELECT x) q , unnest([1, 2]) AS u(v)",
    "SELECT CASE WHEN x IN (1, 2) THEN 'a' ELSE y END, x::VARCHAR(3), CAST(x AS DECIMAL(9,2)) "
    "FROM acme.flights WHERE EXISTS (SELECT 1 FROM accel.acme.airlines a WHERE a.x = flights.x)",
    "SELECT sum(x) FILTER (WHERE x > 1) OVER (PARTITION BY y ORDER BY x ROWS 1 PRECEDING), "
    "{'a': x}, [x, 1][1:2], y[1], x BETWEEN 1 AND 2, NOT x IS NULL, INTERVAL 1 DAY, "
    "DATE '2013-01-01', -x, x // 2, y || 'b' FROM flights f QUALIFY row_number() OVER () = 1",
    "SELECT x FROM flights UNION ALL BY NAME (FROM airlines)",
    "(SELECT x FROM flights UNION ALL BY NAME FROM airlines) EXCEPT SELECT 1 FROM flights AS t(a, b)",
    "SELECT * EXCLUDE (x) REPLACE (1 AS y), f.*, COUNT(DISTINCT x) FROM flights AS f SEMI JOIN "
    "airlines a ON f.x = a.x POSITIONAL JOIN airlines b ASOF JOIN flights c ON f.x >= c.x",
    "SELECT list_filter([x], lambda e: e > 1), list_transform([{'k': x}], lambda e, i: e.k + i), o "
    "FROM flights f, unnest([f.x]) WITH ORDINALITY AS u(v, o)",
    "SELECT printf('%3d', x), max(COLUMNS('x')) FROM flights TABLESAMPLE 5, range(2 * 3) r, "
    "(VALUES (1, 'a')) v(a, b) WHERE y COLLATE NOCASE !~ 'a' GROUP BY 1 USING SAMPLE 10%",
    "PIVOT (FROM flights UNPIVOT (v FOR k IN (x))) ON y IN ('a', 'b') USING sum(v) GROUP BY k",
    "SUMMARIZE SELECT * FROM (SUMMARIZE airlines)",
]
WORDS = """
SELECT FROM WHERE WITH AS JOIN ON USING , ( ) [ ] { } . ; : :: := -> => * - + / % = < > || ? $1
'x' 'f.csv' "q" "range" 1 1.5 .5 NULL TRUE x y f flights airlines acme accel main memory data
range repeat read_csv duckdb_tables information_schema pg_catalog query lambda COLUMNS VALUES TABLE
LATERAL UNNEST PIVOT UNPIVOT IN ANY ALL EXISTS NOT AND OR CASE WHEN THEN ELSE END CAST UNION EXCEPT
INTERSECT RECURSIVE MATERIALIZED ORDER BY GROUP LIMIT OFFSET WINDOW OVER PARTITION FILTER INTERVAL
DATE TIMESTAMP ARRAY MAP STRUCT ROW DESCRIBE SHOW SUMMARIZE EXPLAIN DELETE INSERT COPY ATTACH SET
SEMI ANTI ASOF POSITIONAL NATURAL CROSS LEFT FULL AT SAMPLE TABLESAMPLE ORDINALITY FOR ONLY
REPLACE EXCLUDE RENAME DISTINCT QUALIFY HAVING ESCAPE LIKE COLLATE BETWEEN IS INTO RETURNING
/**/ /*x*/ --c\n /* ' */ $$ e'\\'' x'00' \u00a0 \u2003 é
""".replace("\\n", "\n").split(" ")
TOKENS = re.compile(r"\w+|'[^']*'|\"[^\"]*\"|::|->>?|\|\||//|\s+|.", re.DOTALL)


def mangled(rng: random.Random) -> str:
    """Return a seed statement with parts dropped, doubled, swapped, spliced in or corrupted."""
    parts = TOKENS.findall(rng.choice(SEEDS))
    for _ in range(rng.randint(1, 6)):
        at = rng.randrange(len(parts))
        match rng.randrange(6):
            case 0:
                del parts[at]
            case 1:
                parts.insert(at, parts[at])
            case 2:
                other = rng.randrange(len(parts))
                parts[at], parts[other] = parts[other], parts[at]
            case 3:
                parts.insert(at, f" {rng.choice(WORDS)} ")
            case 4:
                parts[at] = rng.choice(WORDS)
            case _:
                donor = TOKENS.findall(rng.choice(SEEDS))
                start = rng.randrange(len(donor))
                parts[at:at] = [" ", *donor[start : start + rng.randint(1, 12)], " "]
        if not parts:
            break
    return "".join(parts)


def check(sql: str) -> bool:
    """Return whether the gate accepts `sql`, and fail if DuckDB interprets it differently."""
    try:
        plan = plan_query(sql, CONTEXT)
    except AccelError:
        return False
    physical = plan.fragments[0].sql
    assert engine_reads(physical) == [], f"{sql!r} became {physical!r}"
    return True


@pytest.mark.property
@settings(max_examples=int(os.environ.get("ACCEL_GATE_EXAMPLES", "300")), deadline=None)
@given(seed=st.integers(0, 2**32))
def test_duckdb_parses_accepted_statements_identically(seed: int) -> None:
    check(mangled(random.Random(seed)))


@pytest.mark.parametrize(
    "key", ["-x", "+x", "~x", "x + 1", "y || 'a'", "y COLLATE nocase", "x AT TIME ZONE 'UTC'"]
)
def test_pivot_key_with_an_operator_needs_parentheses(key: str) -> None:
    assert not check(f"PIVOT flights ON {key} IN (1, 2) USING count(*)")
    assert check(f"PIVOT flights ON ({key}) IN (1, 2) USING count(*)")


@pytest.mark.parametrize("sql", SEEDS)
def test_seed_statements_pass(sql: str) -> None:
    assert check(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM read_csv('x')",
        "SELECT repeat('x', 3)",
        "SELECT * FROM other",
        "WITH a AS (SELECT 1) SELECT * FROM b",
        "SELECT 1; SELECT 2",
        "SELECT list_transform(l, lambda x: x + y)",
        "SELECT range(x)",
        "SELECT printf(y, 1)",
        "FROM (DESCRIBE SELECT 1)",
        "SELECT list_reduce([1], lambda x, y: x + y)",
        "SELECT * FROM (SELECT * FROM duckdb_tables)",
        "SELECT (SELECT max(x) FROM main.flights)",
    ],
)
def test_oracle_detects_violations(sql: str) -> None:
    assert engine_reads(sql)


def unseen_reads(sql: str) -> list[str]:
    """Return the ways in which DuckDB reads columns that the accepted tree of `sql` does not show.

    A policy is merged into a statement only if the tree names no hidden column and has no star.
    """
    try:
        parsed = parse(sql, CONTEXT.tenant, CONTEXT.quota)
    except AccelError:
        return []
    (text,) = ENGINE.execute("SELECT json_serialize_sql(?)", [sql]).fetchone()  # type: ignore[misc]
    if parsed is None or (engine := json.loads(text))["error"]:
        return []
    harmless = (exp.Alias, exp.Table, exp.TableAlias)
    names = [x for x in parsed.find_all(exp.Identifier) if not isinstance(x.parent, harmless)]
    seen = {one.name.lower() for one in names if not names_function(one)} | parsed.omitted.operands
    stars = [
        x for x in parsed.find_all(exp.Star, exp.Columns) if not isinstance(x.parent, exp.Count)
    ]
    seen.update(["*"] if stars or parsed.find_all(exp.Pivot, exp.Summarize) else [])
    return sorted({"hidden", "*", *KEYWORDS}.intersection(_reads(engine)) - seen)


def _reads(node: Any) -> Iterator[str]:
    """Yield the column names in DuckDB's tree, and `*` for each star that reads a table."""
    if isinstance(node, dict):
        if node.get("from_table", {}).get("type") == "EXPRESSION_LIST":
            node["select_list"] = []  # DuckDB reads VALUES as a SELECT with a star.
        yield from (
            x.lower() for key in ("column_names", "using_columns") for x in node.get(key, ())
        )
        yield from ["*"] if node.get("class") == "STAR" else ()
        if node.get("function_name") == "count" or "modifiers" in node:
            # `count(t.*)` reads no column, and a query's ORDER BY ALL reads its result columns.
            skipped = [one["expression"] for one in node.get("arguments", ())]
            skipped += [
                x["expression"] for m in node.get("modifiers", ()) for x in m.get("orders", ())
            ]
            for one in skipped:
                one["class"] = one["class"].replace("STAR", "")
    if isinstance(node, dict | list):
        for child in node.values() if isinstance(node, dict) else node:
            yield from _reads(child)


VARIED = [
    *SEEDS,
    "SELECT mode() WITHIN GROUP (ORDER BY x), string_agg(y, ',' ORDER BY x DESC), x.list(), "
    "first_value(x ORDER BY y) OVER w FROM flights WINDOW w AS (PARTITION BY x ORDER BY y)",
    "SELECT DISTINCT ON (x) ARRAY(SELECT x FROM airlines ORDER BY x), list((SELECT 1) ORDER BY y) "
    "FROM flights GROUP BY GROUPING SETS ((x), (y)) HAVING grouping(x) = 0 ORDER BY x LIMIT 1",
    "SELECT extract(year FROM x), trim(BOTH y FROM y), substring(y FROM x FOR x), position(y IN y), "
    "x AT TIME ZONE y, INTERVAL (x) DAY, y LIKE y ESCAPE '!', struct_pack(k := x) FROM flights",
    "(SELECT x FROM flights JOIN airlines USING (x, y)) ORDER BY x",
]
INSERTED = ["hidden", "'hidden'", "ALL", "ORDER BY ALL", "ORDER BY hidden", ", 'hidden'", ".hidden"]


def variations(sql: str) -> Iterator[str]:
    """Yield `sql` with each of `INSERTED` in place of each token, and after each token."""
    parts = [part for part in TOKENS.findall(sql) if part.strip()]
    for at, words, replaced in itertools.product(range(len(parts)), INSERTED, (0, 1)):
        yield " ".join([*parts[: at + 1 - replaced], words, *parts[at + 1 :]])


@pytest.mark.property
@pytest.mark.parametrize("sql", VARIED)
def test_syntax_tree_shows_every_column_that_duckdb_reads(sql: str) -> None:
    assert parse(sql, CONTEXT.tenant, CONTEXT.quota)
    assert [one for one in variations(sql) if unseen_reads(one)] == []


@pytest.mark.parametrize(
    "argument",
    [
        "{}", "x + {} - 1", "t.{}", "{} hidden", "x {} hidden", "(x) {} hidden", "x {} {}",
        "extract({} FROM x)", "(SELECT {} hidden)", "(SELECT {} {})", "(SELECT hidden {})",
        "(SELECT DISTINCT ON (x) {})", "(SELECT x {} BY hidden)", "{} sets", "(SELECT hidden {} x)",
        "x AT TIME ZONE {}",
        "sum(x) OVER (ORDER BY x {} hidden PRECEDING)", "(SELECT {} AND current row)",
        "sum(x) OVER (ORDER BY x ROWS BETWEEN 1 PRECEDING AND {} FOLLOWING)",
    ],
)  # fmt: skip
def test_every_column_would_be_an_omitted_operand(argument: str) -> None:
    """The operands must be complete for a tree from which sqlglot has dropped every name."""
    checked = 0
    for word in sorted(KEYWORDS):
        sql = f"SELECT {argument.replace('{}', word)}"
        ((text,),) = ENGINE.execute("SELECT json_serialize_sql(?)", [sql]).fetchall()
        if (engine := json.loads(text))["error"]:
            continue
        try:
            source = Source(sql)
        except AccelError:
            continue
        source._names.clear()
        assert {*_reads(engine)} <= source._omitted(0).operands, sql
        checked += 1
    assert checked


def test_implied_words_are_all_names_that_macros_take_from_their_callers() -> None:
    macros = (
        ENGINE.cursor()
        .sql("""
        SELECT function_name, parameters, json_serialize_sql('SELECT ' || macro_definition)
        FROM duckdb_functions() WHERE function_type = 'macro'""")
        .fetchall()
    )
    found = {
        (name, word)
        for name, parameters, tree in macros
        for word in _reads(json.loads(tree))
        if name in FUNCTIONS and word not in map(str.lower, parameters)
    }
    assert found == {*IMPLIED_WORDS.items()}


def test_no_keyword_names_a_forbidden_function() -> None:
    functions = ENGINE.execute("SELECT DISTINCT lower(function_name) FROM duckdb_functions()")
    assert {name for (name,) in functions.fetchall()} & WORDS_BEFORE_PARENTHESIS <= _UNCHECKED


def test_syntax_tree_keeps_every_column_that_is_passed_to_a_function() -> None:
    """The planner would treat a column that is missing from the tree as unused or as a constant."""
    calls = ENGINE.sql("SELECT DISTINCT function_name, len(parameters) FROM duckdb_functions()")
    checked = 0
    for name, count in calls.fetchall():
        columns = [f"c{position}" for position in range(count)]
        sql = f"SELECT {name}({', '.join(columns)}) FROM flights"
        try:
            parsed = parse(sql, CONTEXT.tenant, CONTEXT.quota)
        except AccelError:
            continue
        assert parsed is not None
        assert {column.name for column in parsed.find_all(exp.Column)} >= set(columns), sql
        checked += 1
    assert checked > 400
