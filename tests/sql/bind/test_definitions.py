"""A column has only the values of the expressions to which the binder traces it.

Row policies and pruning rely on that. Every constant in these statements has another value.
"""

# ruff: noqa: E501 - one rule per line
from __future__ import annotations

import itertools
import os
import random
import re

import duckdb
import pytest
from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted
from accel_dask.model.tenant import Quota
from accel_dask.sql.bind.known_values import definitions_of
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.parse import parse

pytestmark = pytest.mark.property

COUNT = int(os.environ.get("ACCEL_DEFINITION_STATEMENTS", "2000"))
GRAMMAR = {
    "source": ("({query}) q{aliases}", "(SELECT * {change} FROM {tables}) q{aliases}"),
    "aliases": ("", "", "(y)", "(z, y, x)"),
    "query": ("{select}", "{select}", "{select} {union} {select}", "{row} {union} {row}"),
    "union": ("UNION ALL", "UNION ALL", "UNION ALL BY NAME"),
    "select": ("SELECT {item} FROM {tables}", "SELECT {item}, {item} FROM {tables}", "{row}"),
    "item": ("*", "b.*", "* {change}", "* {change}", "a.* {change}", "{column}", "{column} AS {name}", "COLUMNS('{name}')"),
    "change": (
        "EXCLUDE ({column})", "RENAME ({column} AS {name})", "REPLACE (# AS {name})",
        "RENAME (x AS y, y AS x)", "EXCLUDE ({name}) RENAME ({name} AS {name})",
        "REPLACE (# AS {name}) RENAME ({name} AS {name})", 'EXCLUDE ("0")', 'RENAME ("0" AS {name})',
    ),
    "tables": (
        "({row}) a, ({row}) b", "({row}) a, (VALUES (#, #), (#, #)) b({name}, {name})",
        "({row}) a {side} JOIN ({row}) b USING ({name})", "({row}) a NATURAL {side} JOIN ({row}) b",
        "({row}) a, LATERAL (SELECT {column} AS {name}, # AS {name}) b",
    ),
    "fields": ("unnest({struct})", "{struct}.unnest()", "main.unnest({struct})"),
    "struct": ("struct_pack(x := #, y := #)",),
    "side": ("LEFT", "RIGHT", "FULL", "ANTI"),
    "row": (
        "SELECT # AS x, # AS y", "SELECT # AS {name}, # AS {name}", "SELECT # AS {name}, # AS {name}",
        "SELECT 0, # AS {name}", "SELECT # AS {name}, unnest([#]) AS {name}", "SELECT # AS y, y AS x",
        "SELECT # AS x, # AS X, # AS x_1", "SELECT {fields} AS z, # AS x",
    ),
    "column": ("{name}", "a.{name}", "b.{name}"),
    "name": ("x", "x", "y", "Y", "z"),
}  # fmt: skip


def traced(node: exp.Expr, names: Names) -> set[int] | None:
    """Return the constants that `node` can be according to the binder, or None if it is unsure."""
    if node.is_int:
        return {int(node.name)}
    parts = [traced(one, names) for one in definitions_of(node, names)]
    return set[int]().union(*filter(None, parts)) if parts and all(parts) else None


def test_column_has_only_the_values_of_its_definitions() -> None:
    rng, numbers, checked, wrong = random.Random(0), itertools.count(1), 0, []
    with duckdb.connect(config={"threads": "1"}) as oracle:
        for _ in range(COUNT):
            sql = "FROM {source}"
            while "{" in sql:
                sql = re.sub(r"\{(\w+)\}", lambda found: rng.choice(GRAMMAR[found[1]]), sql)
            sql = re.sub("#", lambda _: str(next(numbers)), sql)
            try:
                result = oracle.sql(sql).to_arrow_table()
                sql = f"SELECT {', '.join(map(quoted, result.column_names))} {sql}"
                names = bound(parse(sql, TenantId("acme"), Quota()), [], has_definitions=False)
            except duckdb.Error, QueryError:
                continue
            for item, values in zip(names.parsed.tree.expressions, result.columns, strict=True):
                if possible := traced(item, names):
                    checked += 1
                    wrong += [] if {*values.drop_null().to_pylist()} <= possible else [sql]
    assert not wrong, "\n".join(sorted({*wrong}, key=len)[:12])
    assert checked > COUNT / 10
