"""Tests that the tree of composed SQL is the tree that the parser builds from the same text."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any, Final

import pytest
from assembled_trees import checked_assemble

from accel_dask.errors import QueryError, TextLimit, UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.compose import (
    Composed,
    Sql,
    excerpt,
    identifier,
    listed,
    number,
    plain,
    string,
    walk,
)
from accel_dask.sql.frontends.duckdb import patterns
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.source import Source
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, span_of

pytestmark = pytest.mark.property

TENANT: Final = TenantId("acme")
EXPRESSIONS: Final = """
({0}) | ({0}, {1}) | (SELECT {0}) | if({0}, 1, 2) | mod({0}, {1}) | pow({0}, {1}) | lower({0})
sum({0}) | sum({0}) FILTER (WHERE {1}) | {0} OVER (PARTITION BY {list} ORDER BY {keys}) | hex({0})
CAST({0} AS DECIMAL(9, 2)) | {0}::INT | {0}.lower() | ({0}).a | {0}[{1}] | [{list}] | DATE {0}
{{'a': {0}}} | CASE WHEN {0} THEN {1} ELSE {0} END | CASE {0} WHEN 1 THEN {1} END | -{0} | +{0}
INTERVAL {0} DAY | NOT {0} | ~{0} | {0} + {1} | {0} - {1} | {0} * {1} | {0} ** {1} | {0} || {1}
{0} & {1} | {0} < {1} | {0} = {1} | {0} OR {1} | {0} AND {1} | {0} IS NULL | {0} IS NOT {1}
{0} IS DISTINCT FROM {1} | {0} IN ({list}) | {0} NOT IN ({list}) | {0} IN ({query}) | {0} IN {1}
{0} NOT LIKE {1} | {0} LIKE {1} ESCAPE {0} | {0} BETWEEN {1} AND {0} | {0} AT TIME ZONE {1}
extract(day FROM {0}) | coalesce({list}) | date_trunc({0}, {1}) | EXISTS ({query}) | ({query})
count(DISTINCT {0}) | CAST({0} AS DATE) | strftime({0}, {1}) | ({0} ->> {1}) | {0} COLLATE nocase
list_transform({0}, lambda x: {1}) | string_agg({0}, {1} ORDER BY {keys}) | max({0}) | {0}{1}
list_sum({list}) | struct_pack({0}) | {0} = ANY ({query}) | greatest({0}, {1}) | {0} % {1}
""".strip().replace("\n", " | ").split(" | ")  # fmt: skip
QUERIES: Final = [
    "SELECT {items}",
    "SELECT {items} FROM {name} AS {name} WHERE {0} GROUP BY {list} ORDER BY {keys} LIMIT {1}",
    "SELECT DISTINCT {0}, {items} FROM {name}.{name} JOIN {name} ON {0} HAVING {1}",
    "SELECT DISTINCT ON ({list}) * FROM ({query}) AS {name}({name}), {0}",
    "WITH {name} AS ({query}) SELECT {items} FROM {name} QUALIFY {0}",
    "{query} UNION ALL {query} ORDER BY {keys}",
    "({query}) EXCEPT ({query})",
    "SELECT {0} FROM (VALUES ({list}), ({0}), {1}) AS t GROUP BY ROLLUP ({list}), {1}",
]


class _Generator:
    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def name(self) -> str:
        return identifier(self.rng.choice(["x", "Y", 'a"b', "month"]))

    def expression(self, depth: int) -> str:
        if depth > 0 and self.rng.random() < 0.8:
            return self._filled(self.rng.choice(EXPRESSIONS), depth - 1)
        return self.rng.choice([
            self.name(), Sql("t.{}", self.name()), "x", Sql("NULL"), Sql("count(*)"), Sql("$1"),
            number(self.rng.choice([0, 1, -2, "1.50"])), Sql("current_date"), Sql(".5"),
            string(self.rng.choice(["day", "it's", "%Y", "$.a", "3 days", ""])),
        ])  # fmt: skip

    def query(self, depth: int) -> Composed:
        return self._filled(self.rng.choice(QUERIES if depth > 0 else QUERIES[:2]), depth - 1)

    def _list(self, depth: int, *templates: str) -> str:
        count = self.rng.randint(1, 3)
        chosen = self.rng.choices(templates, k=count)
        return listed(Sql(one, self.expression(depth), self.name()) for one in chosen)

    def _filled(self, template: str, depth: int) -> Composed:
        makers = {
            "name": self.name,
            "query": lambda: self.query(depth),
            "list": lambda: self._list(depth, "{0}"),
            "items": lambda: self._list(depth, "{0}", "{0} AS {1}"),
            "keys": lambda: self._list(depth, "{0}", "{0} DESC", "{0} NULLS FIRST"),
        }
        named = {key: make() for key, make in makers.items() if f"{{{key}}}" in template}
        return Sql(template, self.expression(depth), self.expression(depth), **named)


def _is_valid(sql: str) -> bool:
    try:
        Source(plain(sql)).check()
    except QueryError:
        return False
    return True


def test_composed_statements_have_the_parsers_trees() -> None:
    generator, valid, assembled = _Generator(1), 0, 0
    for _ in range(400):
        sql = Sql("SELECT {}", generator.expression(2))
        sql = generator.query(2) if generator.rng.random() < 0.2 else sql
        valid += _is_valid(sql)
        with suppress(UnsupportedQuery):
            assembled += checked_assemble(sql) is not None  # This raises for an invalid statement.
    assert assembled > 0.95 * valid > 200


def test_rewritten_statements_have_the_parsers_trees() -> None:
    generator, assembled = _Generator(2), 0
    for _ in range(250):
        sql = Sql("SELECT {} FROM t WHERE {}", generator.expression(2), generator.expression(1))
        try:
            parsed = parse(plain(sql), TENANT, Quota())
        except QueryError:
            continue
        text, spans = SplicedText(parsed), list(filter(None, map(span_of, parsed.nodes)))
        start, end = generator.rng.choice(spans := spans or [(0, 0)])
        template = generator.rng.choice([one for one in EXPRESSIONS if one.count("{") == 2])
        kept = text.cut(*generator.rng.choice(spans))
        with suppress(KeyError):
            replacement = Sql(template, text.cut(start, end), kept)
            rewritten = SplicedText(parsed, [Edit(start=start, end=end, replacement=replacement)])
            composed = rewritten.all()
            assert isinstance(composed, Composed)
            assembled += checked_assemble(composed) is not None
    assert assembled > 60


def test_list_can_be_an_item_of_a_list() -> None:
    items = listed([listed(map(identifier, "ab")), identifier("c")])
    assert checked_assemble(Sql("SELECT {}", items))


def test_rewrite_keeps_ignore_nulls() -> None:
    parsed = parse("SELECT x + first(a + abs(b) IGNORE NULLS)", TENANT, Quota())
    for start in 7, 17:
        edit = Edit(start=start, end=start + 1, replacement=identifier("y"))
        sql = SplicedText(parsed, [edit]).all()
        assert parse(sql, TENANT, Quota()).tree == parse(plain(sql), TENANT, Quota()).tree


def test_table_is_a_dataset_after_its_cte_is_renamed() -> None:
    parsed = parse('WITH "t" AS (SELECT 1) SELECT (SELECT x FROM t)', TENANT, Quota())
    sql = SplicedText(parsed, [Edit(start=5, end=8, replacement=identifier("u"))]).all()
    assert [one.table for one in parse(sql, TENANT, Quota()).tables] == ["t"]


def test_excerpt_is_a_slice_with_replacements() -> None:
    generator = _Generator(3)
    for _ in range(500):
        sql, rng = generator.expression(2), generator.rng
        start, *inner, end = sorted(rng.choices(range(len(sql) + 1), k=2 + 2 * rng.randrange(4)))
        replacements = [(a, b, f"<{a}>") for a, b in zip(inner[::2], inner[1::2], strict=True)]
        expected, position = "", start
        for first, last, replacement in replacements:
            expected, position = f"{expected}{sql[position:first]}{replacement}", last
        found = excerpt(sql, start, end, replacements)
        assert found == expected + sql[position:end]
        assert all("".join(one.parts) == one for one in walk(found) if isinstance(one, Composed))


def test_new_names_and_literals_are_not_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    def statement(names: str) -> str:
        columns = [Sql("t.{}", identifier(name)) for name in names]
        items = listed(Sql("sum({}) AS {}", one, identifier(names)) for one in columns)
        test = Sql("({} IN ({}))", columns[0], listed(map(string, names)))
        return Sql("SELECT {} FROM {} AS t WHERE {}", items, identifier(names), test)

    def failing(*_: Any) -> None:
        raise AssertionError

    parse(statement("a"), TENANT, Quota())
    monkeypatch.setattr(Parser, "parse", failing)
    assert parse(statement("bcd"), TENANT, Quota()).tables[0].table == "bcd"


@pytest.mark.parametrize(
    ("operand", "error"),
    [
        (Sql("getenv({})", string("HOME")), UnsupportedQuery),
        (Sql("{}({})", identifier("getenv"), string("HOME")), UnsupportedQuery),
        (Sql("(SELECT 1 FROM {})", identifier("duckdb_settings")), UnsupportedQuery),
        (Sql("(SELECT 1 FROM {})", string("file.csv")), UnsupportedQuery),
        (Sql("lpad({}, {}, 'x')", string("a"), number(10**6)), TextLimit),
        (Sql("(" * 20 + "{}" + ")" * 20, Sql("(" * 20 + "1" + ")" * 20)), TextLimit),
        (string("x" * 70_000), TextLimit),
    ],
    ids=range(7),
)
def test_gate_checks_composed_statements(operand: str, error: type[QueryError]) -> None:
    with pytest.raises(error):
        parse(Sql("SELECT {}", operand), TENANT, Quota())


@pytest.fixture
def lengths(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the length of each pattern that is compiled or looked up."""
    lengths = []

    def compiled(position: patterns.Position, syntax: patterns.Syntax, length: int) -> object:
        lengths.append(length)
        return patterns.compiled(position, syntax, length)

    monkeypatch.setattr("accel_dask.sql.frontends.duckdb.assemble.compiled", compiled)
    return lengths


def test_long_chain_of_joins_is_compiled_in_linear_size(lengths: list[int]) -> None:
    sql = Sql("{}", identifier("t"))
    for at in range(100):
        sql = Sql("{} JOIN {} ON {} = 1", sql, identifier(f"t{at}"), identifier("a"))
    assert checked_assemble(Sql("SELECT 1 FROM {}", sql))
    assert sum(lengths) < 5 * len(sql)


def test_long_chain_of_operators_is_compiled_in_linear_size(lengths: list[int]) -> None:
    parsed = parse("SELECT x" + " OR column_name" * 200, TENANT, Quota())
    sql = SplicedText(parsed, [Edit(start=7, end=8, replacement=identifier("y"))]).all()
    assert parse(sql, TENANT, Quota()).tree == parse(plain(sql), TENANT, Quota()).tree
    assert sum(lengths) < 20 * len(sql)
