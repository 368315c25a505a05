"""An inferred type can be unknown, but must never differ from DuckDB's."""

from __future__ import annotations

import os
import random
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import permutations
from typing import Any

import duckdb
import pytest
from sqlglot import exp

from accel_dask.access.relations import dataset_relation, names_of, parse_definition
from accel_dask.errors import QueryError
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.types import INTEGERS, UNKNOWN, Kind, Type

pytestmark = pytest.mark.property

ACME = TenantId("acme")
ROUNDS = int(os.environ.get("ACCEL_TYPE_ROUNDS", "1"))
NUMBERS = {
    "i8": "TINYINT", "i16": "SMALLINT", "i32": "INTEGER", "i64": "BIGINT", "i128": "HUGEINT",
    "u8": "UTINYINT", "u32": "UINTEGER", "u64": "UBIGINT", "u128": "UHUGEINT", "f": "FLOAT",
    "d": "DOUBLE", "d4": "DECIMAL(4,1)", "d12": "DECIMAL(12,2)", "d18": "DECIMAL(18,17)",
    "d30": "DECIMAL(30,10)", "d38": "DECIMAL(38,0)",
}  # fmt: skip
COLUMNS = NUMBERS | {
    "b": "BOOLEAN", "s": "VARCHAR", "e": "ENUM('a', 'b')", "dt": "DATE", "ts": "TIMESTAMP",
    "ts_s": "TIMESTAMP_S", "ts_ns": "TIMESTAMP_NS", "tz": "TIMESTAMP WITH TIME ZONE", "tm": "TIME",
    "iv": "INTERVAL", "bl": "BLOB", "j": "JSON", "id": "UUID", "l": "INTEGER[]", "ls": "VARCHAR[]",
    "lf": "FLOAT[]", "le": "ENUM('a', 'b')[]", "ll": "DATE[][]", "a": "SMALLINT[2]",
    "st": 'STRUCT(a DECIMAL(5,1), "B c" DATE[])', "m": "MAP(VARCHAR, DATE)",
}  # fmt: skip
TABLE = dataset_relation(
    DatasetId(ACME, "t"), tuple(Column(name=name, type=kind) for name, kind in COLUMNS.items())
)
NUMBER_LITERALS = ["1", "2", "-1", "(3)", "+1", "300", "3000000000", "0.5", ".5", "1.25", "1e2"]
OPERANDS = [*COLUMNS, *NUMBER_LITERALS, "NULL", "'a'", "'day'", "'epoch'", "'2026-01-01'"]
MISLEADING_LITERALS = [
    "coalesce(1, 2, i8)", "coalesce(i8, 1, 2)", "coalesce(NULL, 1, i8)", "greatest(1, 2, i8)",
    "CASE WHEN b THEN 1 WHEN b THEN 2 ELSE i8 END", "CASE WHEN b THEN i8 WHEN b THEN 2 ELSE 1 END",
    "if(b, 1, i8)", "[1, 2, i8]", "i8 + +1", "u8 + -1", "d4 * .5", "-2147483648", "d12 + NULL",
    "coalesce(e, 'a')", "coalesce('1', i8)", "i8 + (SELECT 1)", "i8 + try(1)", "s || NULL::TEXT",
]  # fmt: skip
OPERATIONS = [
    *(f"({{}} {sign} {{}})" for sign in ["+", "-", "*", "/", "//", "%", "^", "||", "<", "&"]),
    "-({})", "coalesce({}, {})", "coalesce({}, {}, {})", "greatest({}, {})", "nullif({}, {})",
    "if(b, {}, {})", "CASE WHEN b THEN {} END", "CASE WHEN b THEN {} WHEN b THEN {} ELSE {} END",
    "[{}, {}]", "({})[{}]", "({})[1:2]", "({}).a", "({} AT TIME ZONE 'UTC')", "round({}, {})",
    "extract(year FROM {})", "extract(dow FROM {})", "extract(epoch FROM {})",
    "(SELECT {})", "(SELECT {} UNION SELECT {} UNION ALL SELECT {})",
    "(SELECT x + {} FROM (SELECT {} AS x))", "({}).abs()", "sum({}) OVER ()", "try({})",
    "(SELECT mode() WITHIN GROUP (ORDER BY x) FROM (SELECT {} AS x))",
    "(SELECT percentile_disc([0.5]) WITHIN GROUP (ORDER BY x) FROM (SELECT {} AS x))",
]  # fmt: skip


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with closing(duckdb.connect(config={"threads": 1})) as connection:
        columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
        connection.execute(f"CREATE TABLE t ({columns})")
        yield connection


def bound(sql: str) -> Names:
    parsed = parse_definition(sql, ACME)
    return names_of(parsed, [TABLE] * len(parsed.tables))


def agrees(inferred: Type, actual: Type) -> bool:
    if inferred.name:
        return inferred == actual
    if inferred.kind is Kind.NUMBER:
        return actual.is_number
    return inferred.kind in {Kind.UNKNOWN, actual.kind}


def compare(database: duckdb.DuckDBPyConnection, statements: Iterable[str]) -> dict[str, Type]:
    """Check the last result column of each valid statement, and return the inferred types."""
    found, wrong = {}, []
    for sql in statements:
        try:
            actual = [Type.of(str(kind)) for kind in database.sql(sql).types]
            names = bound(sql)
        except duckdb.Error, QueryError:
            continue
        found[sql] = names.types.of_result(names.parsed.tree, len(actual) - 1)
        if not agrees(found[sql], actual[-1]):
            wrong.append(f"{sql}: {found[sql].name or found[sql].kind}, not {actual[-1]}")
    assert not wrong, "\n".join(wrong)
    return found


def operands_for(parameter: str) -> list[str]:
    """Return the operands that probably suit a parameter of the type `parameter`."""
    if Type.of(parameter).is_number or parameter == "DECIMAL":
        return [
            *(name for name, kind in NUMBERS.items() if kind.startswith(parameter)),
            "1",
        ] * 8 + [*NUMBERS, *NUMBER_LITERALS]
    if parameter == "VARCHAR":
        return ["s", "e", "'a'", "'day'", "'epoch'", "'UTC'", "'%Y'"]
    if parameter.endswith("]"):
        return [name for name, kind in COLUMNS.items() if kind.endswith("]")]
    same = [name for name, kind in COLUMNS.items() if kind.startswith(parameter)]
    return same or OPERANDS


def test_every_function(database: duckdb.DuckDBPyConnection) -> None:
    draw = random.Random(ROUNDS)
    signatures: dict[str, list[Any]] = dict(
        database.sql(
            "SELECT lower(function_name), list(parameter_types) FROM duckdb_functions() "
            "WHERE function_type <> 'table' GROUP BY ALL"
        ).fetchall()
    )

    def calls() -> Iterator[str]:
        for name, row in FUNCTIONS.items():
            overloads = sorted(signatures.get(name, [[None]]), key=str)
            count = 0 if row.returns is UNKNOWN else 1 if isinstance(row.returns, Type) else 6
            for _ in range(count * ROUNDS):
                kinds = draw.choice(overloads)
                arguments = ", ".join(draw.choice(operands_for(kind or "ANY")) for kind in kinds)
                yield f"SELECT {name}({arguments}){' OVER ()' * row.is_window} FROM t"

    found = compare(database, dict.fromkeys(calls()))
    assert sum(bool(kind.name) for kind in found.values()) > 250


def test_random_expressions(database: duckdb.DuckDBPyConnection) -> None:
    draw = random.Random(ROUNDS)

    def expression(depth: int, operands: list[str]) -> str:
        if depth == 0:
            return draw.choice(operands)
        inner = [expression(draw.randrange(depth), operands) for _ in range(3)]
        return draw.choice(OPERATIONS).format(*inner)

    times = ["dt", "ts", "ts_s", "ts_ns", "tz", "tm", "iv", "1", "'2026-01-01'", "NULL"]
    pools = [[*NUMBERS, *NUMBER_LITERALS, "NULL", "NULL::INTEGER"], OPERANDS, times]
    drawn = (expression(draw.choice([1, 1, 2]), draw.choice(pools)) for _ in range(500 * ROUNDS))
    found = compare(database, (f"SELECT {one} FROM t" for one in drawn))
    assert sum(bool(kind.name) for kind in found.values()) > 120


def test_signed_with_unsigned_integers(database: duckdb.DuckDBPyConnection) -> None:
    pairs = permutations([name for name in NUMBERS if name[0] in "iu"], 2)
    forms = ["{} * {}", "{} // {}", "coalesce({}, {})"]
    found = compare(database, (f"SELECT {x.format(*pair)} FROM t" for pair in pairs for x in forms))
    assert found["SELECT u32 * i32 FROM t"].name == "BIGINT"
    assert found["SELECT i16 * u8 FROM t"].name == "SMALLINT"


def test_every_type_name_in_a_cast(database: duckdb.DuckDBPyConnection) -> None:
    listed = database.sql("SELECT DISTINCT type_name FROM duckdb_types()").fetchall()
    targets = [name for (name,) in listed] + [
        "DECIMAL(5)", "NUMERIC(5, 2)", "FLOAT(30)", "VARCHAR(3)", "INT[]", "INT[2]",
        "DOUBLE PRECISION", "ENUM('b', 'it''s')", "STRUCT(a INT)", "TIME WITH TIME ZONE",
        *(f"TIMESTAMP({digits})" for digits in range(10)),
    ]  # fmt: skip
    found = compare(database, (f"SELECT CAST(s AS {target}) FROM t" for target in targets))
    assert sum(map(bool, found.values())) > 50


def test_types_pass_through_queries(database: duckdb.DuckDBPyConnection) -> None:
    statements = [
        "SELECT coalesce(d12, 0) * (1 - d4) FROM t",
        "WITH c AS (SELECT length(s) AS n FROM t) SELECT max(n) FROM (SELECT * FROM c)",
        "SELECT y FROM (SELECT sum(d12) FROM t) AS q(y)",
        "SELECT x FROM (SELECT i8 AS x FROM t UNION ALL SELECT d12 FROM t UNION SELECT NULL AS x)",
        "SELECT i32 FROM t FULL JOIN t AS u USING (i32)",
        "SELECT (SELECT t.dt + 1) FROM t",
        'SELECT st."b C"[1] FROM t',
        "SELECT u.x FROM t, unnest(le) AS u(x)",
        "SELECT i8 + i64 AS x, x * d4 FROM t",
        "SELECT s AS i8, i8 FROM t",
        "SELECT s.upper() FROM t",
        *(f"SELECT round(i8::DECIMAL(3, 0), {places}) FROM t" for places in (0, -1, -3, -4)),
    ]
    found = compare(database, statements)
    assert [sql for sql in statements if not found[sql].name] == []


def test_sort_key_after_parentheses_ignores_outer_aliases() -> None:
    names = bound("SELECT dt AS a, ((SELECT tz AS a FROM t) ORDER BY hour(a) LIMIT 1) AS b FROM t")
    (key,) = (one for one in names.parsed.find_all(exp.Column) if one.name == "a")
    assert names.type_of(key) in {UNKNOWN, Type.of("TIMESTAMPTZ")}


def test_numbers_in_a_values_list(database: duckdb.DuckDBPyConnection) -> None:
    items = [*(f"2::{kind}" for kind in NUMBERS.values()), *NUMBER_LITERALS]
    draw = random.Random(ROUNDS)
    lists = ("), (".join(draw.choices(items, k=draw.randint(1, 3))) for _ in range(300 * ROUNDS))
    found = compare(database, (f"SELECT x FROM (VALUES ({rows})) v(x)" for rows in lists))
    assert sum(bool(kind.name) for kind in found.values()) > 120


def test_names_and_literals_that_can_mislead(database: duckdb.DuckDBPyConnection) -> None:
    statements = [
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT 2.5 FROM r WHERE false) FROM r",
        "SELECT x FROM (SELECT i8 AS x FROM t UNION ALL BY NAME SELECT s AS y, d AS x FROM t)",
        "SELECT i8 AS x FROM t UNION ALL BY NAME SELECT d AS x FROM t",
        "SELECT x FROM (SELECT i8 AS x FROM t) FULL JOIN (SELECT d AS x FROM t) USING (x)",
        "SELECT i8 FROM (SELECT * REPLACE (s AS i8) FROM t)",
        "SELECT 1 AS x, i8 + x FROM t",
        "SELECT t FROM t",
        'SELECT current_date FROM (SELECT d AS "current_date" FROM t)',
        *(f"SELECT {one} FROM t" for one in MISLEADING_LITERALS),
    ]
    assert list(compare(database, statements)) == statements


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT max(s) AS i8 FROM t HAVING i8 = 'a'",
        "SELECT s AS i8 FROM t QUALIFY i8 = 'a' AND row_number() OVER () = 1",
        "SELECT max(s) AS i8 FROM t HAVING (SELECT i8) = 'a'",
        "SELECT list_transform(['a'], lambda I8: i8) FROM t",
    ],
)
def test_column_that_may_be_shadowed_is_unknown(sql: str) -> None:
    names = bound(sql)
    columns = [node for node in names.parsed.find_all(exp.Column) if node.name == "i8"]
    assert [names.type_of(node) for node in columns] == [UNKNOWN]


def test_type_includes_another_if_duckdb_can_cast_its_extremes() -> None:
    sources = [*sorted(INTEGERS), *(f"DECIMAL({digits},0)" for digits in (2, 3, 9, 10, 19, 38))]
    targets = [*sources, "HUGEINT", "DECIMAL(18,3)", "DECIMAL(12,3)", "DECIMAL(13,3)"]
    with duckdb.connect() as connection:
        for source in map(Type.of, sources):
            values = source.integers or range(1 - 10**source.precision, 10**source.precision)
            for target in map(Type.of, targets):
                casts = (f"TRY_CAST('{values[at]}'::{source} AS {target})" for at in (0, -1))
                (row,) = connection.sql(f"SELECT {', '.join(casts)}").fetchall()
                assert target.includes(source) == (None not in row), (source, target)
    for name in ("FLOAT", "VARCHAR", "BOOLEAN", "DECIMAL(50,0)", ""):
        assert not Type.of(name).includes(Type.of("INTEGER"))
