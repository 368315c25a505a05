"""A statement with parameters, filled with other values, equals a parse of those values."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
from literal_mutations import mutated
from sqlglot import exp
from tpch_data import QUERIES

from accel_dask.errors import InvalidQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.parameters import parameterized, parse_fingerprint, rewritten
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import ParsedQuery, Values

ACME = TenantId("acme")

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


def statements() -> Iterator[str]:
    yield from STATEMENTS
    for file in QUERIES.values():
        yield file.read_text().strip().rstrip(";")


def parsed(sql: str) -> ParsedQuery:
    return parse_fingerprint(sql, DUCKDB.fingerprint(sql), ACME, Quota())


def fits(known: str, other: str) -> bool:
    """Return whether a compilation of `known` also serves `other`."""
    one, another = DUCKDB.fingerprint(known), DUCKDB.fingerprint(other)
    fixed = parsed(known).fixed
    return one.key == another.key and all(one.literals[n] == another.literals[n] for n in fixed)


def observed(query: ParsedQuery, values: Values = ()) -> list[object]:
    """Return the kind and the text of each node and table, with `values` filled in."""

    def filled(span: tuple[int, int] | None) -> str:
        text = SqlTemplate.parse(query.text[slice(*span)]).fill(values) if span else ""
        return " ".join(text.split())

    text = SplicedText(query)
    nodes = [node for node in query.nodes if not isinstance(node, exp.Literal | exp.Var)]
    return [
        filled((0, len(query.text))),
        [(type(node), node.arg_key, filled(text.span(node))) for node in nodes],
        [filled((table.start, table.end)) for table in query.tables],
    ]


@pytest.mark.parametrize("sql", list(statements()))
def test_filling_in_values_equals_parsing(sql: str) -> None:
    draw, compiled = random.Random(3), parameterized(parsed(sql))
    again = rewritten(compiled, (), ACME, Quota())
    assert again.tree == compiled.tree
    for statement in (sql, *(mutated(draw, DUCKDB, sql, 0.3) for _ in range(6))):
        if fits(sql, statement):
            values = DUCKDB.fingerprint(statement).literals
            assert observed(compiled, values) == observed(parsed(statement))


@pytest.mark.parametrize(
    ("condition", "is_parameter"),
    [
        ("CASE WHEN a IN ({}, 9) THEN false ELSE true END", True),
        ("b AND NOT TRY(a > {})", True),
        ("CASE WHEN a > {} THEN b END = c", False),  # A rollup can store this CASE.
        ("CASE a WHEN {} THEN true END", False),
        ("CASE WHEN b THEN {} END", False),
    ],
)
def test_values_inside_a_case_or_try_condition(condition: str, is_parameter: bool) -> None:
    sql = f"SELECT a FROM t WHERE {condition}"
    assert fits(sql.format(1), sql.format(2)) == is_parameter


def test_only_values_of_conditions_may_differ() -> None:
    sql = (
        "SELECT a + 1 FROM t WHERE d BETWEEN DATE '1994-01-01' AND DATE '1994-01-01' + 29 LIMIT 10"
    )
    for other, is_same in (
        (sql.replace("1994-01-01'", "1995-12-31'"), True),
        (sql.replace("+ 29", "+ 30"), True),
        (sql.replace("LIMIT 10", "LIMIT 20"), False),
        (sql.replace("a + 1", "a + 2"), False),
        (sql.replace("+ 29", "+ 300"), True),
        (sql.replace("'1994-01-01'", "'1994-1-01'", 1), True),
    ):
        assert fits(sql, other) == is_same, other


@pytest.mark.parametrize(
    ("clauses", "fixed"),
    [
        ("GROUP BY a HAVING sum(b) > 5 AND (n < 6 OR a IN (7, 8))", []),
        ("QUALIFY rank() OVER (ORDER BY a + 1) <= 3", ["1"]),
        ("GROUP BY a > 5 HAVING a > 5 AND sum(b + 6) > 7", ["5", "5", "6"]),
        ("WHERE icu_sort_key(s, 'de') IN (icu_sort_key('a', 'fr'))", ["'de'", "'fr'"]),
        ("ORDER BY icu_sort_key(s, 'cs') = icu_sort_key('b', 'cs')", ["'cs'", "'b'", "'cs'"]),
        ("GROUP BY a + 1 HAVING a + 1 > 3", ["1", "1"]),
        ("WHERE a + INTERVAL 1 DAY > now() - INTERVAL 2 DAY AND lpad('x', 3, 'y') = b", [
            "1", "'x'", "3", "'y'",
        ]),
    ],
)  # fmt: skip
def test_constant_operands_are_parameters(clauses: str, fixed: list[str]) -> None:
    sql = f"SELECT count(*) AS n FROM t {clauses}"
    assert [DUCKDB.fingerprint(sql).literals[number] for number in parsed(sql).fixed] == fixed


def test_client_cannot_write_a_marker() -> None:
    with pytest.raises(InvalidQuery, match="NUL"):
        parsed(f"SELECT a FROM t WHERE a = {marker(0)}")
