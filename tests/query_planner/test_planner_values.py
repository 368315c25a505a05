"""Statements that differ in values are parsed once, and planned as if each had been parsed."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator

import pytest
from literal_mutations import mutated
from sqlglot import exp
from tpch_data import QUERIES

from accel_dask.errors import AccelError
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.places import (
    fits,
    parse_with_places,
    values_of,
    with_values,
)
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import ParsedQuery

CONTEXT = PlanContext(tenant=TenantId("acme"), routing=build_routing(ClusterView(0, {})))

STATEMENTS = (
    "SELECT a FROM t WHERE d = DATE '1994-01-01'",
    "SELECT a, b + 17 FROM t WHERE d BETWEEN DATE '1994-01-01' AND DATE '1994-01-01' + 29 AND c=5",
    "SELECT 12, a AS x FROM t WHERE a IN (1, 22, 333) OR (b >= 10.50 AND NOT b < 7) LIMIT 10",
    "SELECT \"c1\" FROM t2 WHERE c1 > 5 AND \"n 77\" = 'it''s 12' AND s LIKE 'A1%' AND e <> 'x9'",
    "WITH a AS (SELECT x FROM t WHERE y=3 GROUP BY x HAVING max(x) > 4) SELECT * FROM a WHERE x<9",
    "SELECT a FROM (SELECT a FROM t WHERE b = 11) s JOIN u ON s.a = u.a AND u.k = 12 WHERE a > 13",
    "SELECT a FROM t WHERE d > TIMESTAMP '2020-01-01 10:11:12' + INTERVAL '3 days' ORDER BY 1",
    "SELECT a FROM t WHERE x = -5 AND l[1] = 2 AND CAST(y AS DECIMAL(10, 2)) > 3 AND z = .5 + 1e3",
    "SELECT sum(a) FILTER (WHERE b > 10) FROM t WHERE a = (SELECT max(a) FROM t WHERE b = 100)",
    "SELECT a FROM t WHERE a = 1 UNION ALL SELECT a FROM t WHERE a = 2",
    "SELECT CASE WHEN a = 1 THEN 2 ELSE 3 END FROM t WHERE CASE WHEN a = 4 THEN 5 END = 6",
    "select a from t where a=10 and b!=20 and c between 1.5 and 99",
)  # fmt: skip


def changed(sql: str, draw: random.Random) -> str:
    """Return `sql` with other digits in its literals."""
    form = DUCKDB.fingerprint(sql)
    for start, literal in zip(form.offsets, form.literals, strict=True):
        end = start + len(literal)
        digits = re.sub(r"\d", lambda _: str(draw.randrange(1, 10)), sql[start:end])
        sql = sql[:start] + digits + sql[end:]
    return sql


def parsed(sql: str) -> ParsedQuery:
    found = parse(QueryDraft(sql=sql), CONTEXT).parsed
    assert found is not None
    return found


def snapshot(query: ParsedQuery) -> list[object]:
    """Return everything that a later pass can observe."""
    nodes = [
        (
            type(node),
            node.arg_key,
            {} if isinstance(node.parent, exp.In) and isinstance(node, exp.Literal) else node.meta,
        )
        for node in query.tree.walk()
    ]
    tables = [(t.start, t.end, t.parts, t.has_alias, t.node.sql()) for t in query.tables]
    assert all(any(t.node is node for node in query.tree.walk()) for t in query.tables)
    return [
        query.text, repr(query.tree), hash(query.tree), nodes, tables, query.edits, query.marks,
        query.token_spans, query.token_starts,
    ]  # fmt: skip


def statements() -> Iterator[str]:
    yield from STATEMENTS
    for file in QUERIES.values():
        text = re.sub(r"--[^\n]*", "", file.read_text())
        yield text.strip().rstrip(";")


def filled(known: ParsedQuery, sql: str) -> ParsedQuery | None:
    """Return `sql` in the tree of `known`, or None if it does not fit."""
    form = DUCKDB.fingerprint(sql)
    return with_values(known, values_of(known, form)) if fits(known, form) else None


@pytest.mark.parametrize("sql", list(statements()))
def test_substituting_values_equals_parsing(sql: str) -> None:
    draw, known = random.Random(3), list[ParsedQuery]()
    count = 0
    for number in range(8):
        statement = changed(sql, draw) if number % 2 else sql
        try:
            expected = snapshot(parsed(statement))
        except AccelError:  # a month of 99 in an INTERVAL, or the like
            continue
        found = next((one for query in known if (one := filled(query, statement))), None)
        if found is None:
            known.append(parse_with_places(DUCKDB.fingerprint(statement), CONTEXT))
        else:
            count += bool(found.places)
            assert snapshot(found) == expected
    assert count or "UNION" in sql or "-5" in sql or "LIKE" in sql or sql not in STATEMENTS


def test_only_values_of_conditions_may_differ() -> None:
    sql = (
        "SELECT a + 1 FROM t WHERE d BETWEEN DATE '1994-01-01' AND DATE '1994-01-01' + 29 LIMIT 10"
    )
    known = parse_with_places(DUCKDB.fingerprint(sql), CONTEXT)
    for other, is_same in (
        (sql.replace("1994-01-01'", "1995-12-31'"), True),
        (sql.replace("+ 29", "+ 30"), True),
        (sql.replace("LIMIT 10", "LIMIT 20"), False),
        (sql.replace("a + 1", "a + 2"), False),
        (sql.replace("+ 29", "+ 300"), True),
        (sql.replace("'1994-01-01'", "'1994-1-01'", 1), True),
    ):
        assert (filled(known, other) is not None) == is_same, other


@pytest.mark.parametrize("sql", STATEMENTS)
def test_offsets_follow_values_of_other_lengths(sql: str) -> None:
    draw, known = random.Random(3), parse_with_places(DUCKDB.fingerprint(sql), CONTEXT)
    for _ in range(30):
        statement = mutated(draw, DUCKDB, sql, 0.3)
        if found := filled(known, statement):
            assert located(found) == located(parsed(statement))


def located(query: ParsedQuery) -> list[object]:
    """Return the text, the tree, and the position in the text of each node but the literals."""
    text = SplicedText(query, ())
    spans = [text.span(node) for node in query.tree.walk() if not isinstance(node, exp.Literal)]
    tables = [(table.start, table.end) for table in query.tables]
    return [query.text, repr(query.tree), spans, tables, query.edits, query.marks]
