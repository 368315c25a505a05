"""A claim matches rows only if it denotes exactly one value of the compared type."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import cache

import duckdb
import pytest

from accel_dask.access.check import find_problems
from accel_dask.access.claims import claim_sql
from accel_dask.access.relations import parse_definition
from accel_dask.access.rewrite import rewrite
from accel_dask.access.schema import FullSchema, Schema
from accel_dask.model.access.providers import user_claims
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal

ACME = TenantId("acme")
NEAR_42 = ("042", "41.6", "42.4", "42.0", "+42", " 42", "42\n", "4_2", "4.2e1", "0x2A", "٤٢", "")
UUID = "0000002a-0000-0000-0000-00000000002a"
NOON = "2026-03-01 12:00:00"
TYPES = {
    "TINYINT": ("42", "7", (*NEAR_42, "128", "-129", "-0")),
    "UBIGINT": (str(2**64 - 1), "7", (*NEAR_42, "-1", str(2**64))),
    "BIGINT": (str(-(2**63)), "7", (*NEAR_42, str(2**63))),
    "HUGEINT": (str(2**127 - 1), str(2**127 - 2), (*NEAR_42, str(2**127))),
    "DECIMAL(38,0)": ("9" * 38, "9" * 37 + "8", (*NEAR_42, "1" + "0" * 38)),
    "DECIMAL(4,2)": ("42.5", "42.51", ("42.499", "042.5", "42.5e0", "100", "42.", ".5")),
    "FLOAT": ("42.1", "16777215", ("42.099999", "16777217", "nan", "inf", "042.1", "1e40")),
    "DOUBLE": (str(2**53 - 1), "0.1", (str(2**53 + 1), "0.10000000000000001", "NaN", "1e400")),
    "BOOLEAN": ("true", "false", ("t", "1", "TRUE", "yes", "")),
    "UUID": (UUID.upper(), UUID[:-1] + "b", (UUID.replace("-", ""), f"{{{UUID}}}", "42")),
    "DATE": ("2026-03-01", "2026-03-02", (NOON, "2026-3-1", "2026/03/01", "2026-02-29", "epoch")),
    "TIME": ("12:00:00.5", "12:00:00", ("12:00:00.4999999", "12:00:00+02", "24:00:00", NOON)),
    "TIMESTAMP_MS": (f"{NOON}.001", NOON, (f"{NOON}.0006", f"{NOON}+02")),
    "TIMESTAMP": (NOON, "2026-03-01", (f"{NOON}.0000001", f"{NOON}+02", "infinity")),
    "TIMESTAMP_NS": (f"{NOON}.000000001", NOON, (f"{NOON}.0000000011", "2300-01-01")),
    "TIMESTAMP WITH TIME ZONE": (
        "2026-03-01T14:00:00+02:00", "2026-03-01", (f"{NOON}.0000001Z", f"{NOON} CET"),
    ),
    "ENUM('low', 'it''s')": ("it's", "low", ("LOW", "zzz", "", "1")),
    "VARCHAR": ("042", "42", ("\0", "\ud800")),
}  # fmt: skip
"""For each type: the values of rows 1 and 2, and strings that denote no single value."""
COLUMNS = {kind: f"c{number}" for number, kind in enumerate(TYPES)}
FIRST_ROW = (
    "x = claim('c')",
    "((claim('c'))) = (t.x)",
    "x IN (claim('c'))",
    "claim('c') IN (x, NULL)",
    "x BETWEEN claim('c') AND (claim('c'))",
    "claim('c') BETWEEN x AND x",
    "x >= claim('c') AND claim('c') >= x",
    "x IS NOT DISTINCT FROM claim('c')",
    "NOT x <> claim('c')",
    "x = claim('c')::BIGINT",
    "x = TRY_CAST(claim('c') AS DOUBLE)::INTEGER",
    "x = claim('c')::DECIMAL(9, 1)",
    "x = CAST(claim('c') AS VARCHAR)",
    "x + 0 = claim('c')",
    "abs(x)::DECIMAL(38, 0) = claim('c')",
    "coalesce(x, 0) IN (claim('c'), -1)",
    "s.field = claim('c')",
    "claim('c') IN xs",
    "claim('c') = ANY (xs)",
    "claim('c') = SOME (xs)",
    "claim('c') = ALL xs",
    "list_contains(xs, claim('c')::INTEGER)",
    "x - claim('c')::INTEGER = 0",
    "CASE WHEN x = claim('c') THEN true END",
    "id IN (SELECT m.id FROM m WHERE m.x = (claim('c')))",
    "claim('c') IN (SELECT m.x FROM m WHERE m.id = t.id)",
    "(SELECT max(m.x) FROM m WHERE m.id = t.id) = claim('c')",
    "id IN (SELECT d.id FROM (SELECT m.id, m.x AS y FROM m) d WHERE d.y = claim('c'))",
    "x::VARCHAR = claim('c')",
    "lower(name) = lower(claim('c'))",
    "'n' || name = 'n' || claim('c')",
    "name LIKE claim('c') || '%' AND claim('c') <> '' AND claim('c') IS NOT NULL",
    "list_contains(string_split(claim('c'), ','), name)",
    "claim('c') = '42' AND id = 1",
    "CASE claim('c') WHEN '42' THEN name END = '42'",
    "left(claim('c'), 9) = name",
    "claim('c') = 42 AND id = 1",
)
"""Policies that include only row 1 if the claim is 42."""
SECOND_ROW = (
    "x <> claim('c')",
    "x NOT IN (claim('c'))",
    "NOT (x = (claim('c')))",
    "claim('c') > x",
)


@cache
def connection() -> duckdb.DuckDBPyConnection:
    database = duckdb.connect()
    database.execute("CREATE SCHEMA acme; USE acme; SET TimeZone = 'UTC'")
    typed = ", ".join(f"if(id = 1, ?, ?)::{kind} AS {name}" for kind, name in COLUMNS.items())
    database.execute(
        f"CREATE TABLE t AS SELECT *, [x] AS xs, {{'field': x}} AS s, x::VARCHAR AS name, {typed}, "
        "name::BLOB AS bytes FROM (VALUES (1, 42), (2, 7)) v(id, x)",
        [value for first, second, _ in TYPES.values() for value in (first, second)],
    )
    database.execute("CREATE TABLE m AS SELECT id, x FROM t")
    return database


@pytest.fixture(scope="module", autouse=True)
def database() -> Iterator[None]:
    with closing(connection()):
        yield
    connection.cache_clear()


def definitions(grant: Grant) -> tuple[TenantAccess, dict[str, tuple[Column, ...]]]:
    described = {name: connection().execute(f"DESCRIBE {name}").fetchall() for name in "tm"}
    columns = {
        name: tuple(Column(name=row[0], type=row[1]) for row in rows)
        for name, rows in described.items()
    }
    view = SqlView(tenant=ACME, name="v", sql="SELECT id, x * 1::DECIMAL(20, 0) AS y FROM t")
    role = Role(tenant=ACME, name="r", grants=(grant,))
    return TenantAccess.of([role], [view] if grant.table == "v" else []), columns


@cache
def schema_of(grant: Grant) -> Schema:
    assert find_problems(ACME, *definitions(grant)) == []
    return FullSchema(ACME, *definitions(grant)).restricted_to(["r"])


def visible(grant: Grant, claim: object, column: str = "id") -> list[object]:
    """Return the values of `column` that a user sees whose token has `claim` as the claim `c`."""
    principal = Principal("ann", ACME, ("r",), user_claims({"c": claim}))
    relation = schema_of(grant).relation(grant.table)
    claims = {use: sql for use in relation.claims if (sql := claim_sql(use, principal))}
    parsed = parse_definition(f"SELECT {column} FROM {grant.table} ORDER BY id", ACME)
    sql = rewrite(parsed, [relation], relation.claims.difference(claims)).filled((), claims)
    return [value for (value,) in connection().execute(sql).fetchall()]


@pytest.mark.parametrize("kind", TYPES)
def test_claim_must_be_a_value_of_the_column_type(kind: str) -> None:
    first, second, invalid = TYPES[kind]
    member = Grant(table="t", where=f"{COLUMNS[kind]} IN (claim('c'))")
    other = Grant(table="t", where=f"(claim('c')) <> {COLUMNS[kind]}")
    assert [visible(member, claim) for claim in (first, second, [first, second])] == [
        [1], [2], [1, 2],
    ]  # fmt: skip
    assert visible(other, first) == [2]
    for claim in invalid:
        assert visible(member, [first, claim]) == visible(other, claim) == [], claim


@pytest.mark.parametrize(
    "grant",
    [
        *(Grant(table="t", where=where) for where in (*FIRST_ROW, *SECOND_ROW)),
        Grant(table="v", where="y = (claim('c'))"),
    ],
    ids=lambda grant: grant.where,
)
def test_claim_is_checked_however_the_policy_is_spelled(grant: Grant) -> None:
    expected = [2] if grant.where in SECOND_ROW else [1]
    assert visible(grant, "42") == visible(grant, 42) == expected
    for claim in (*NEAR_42, 41.6, 42.0, True, None, {"id": 42}, [], [[42]]):
        assert visible(grant, claim) == [], claim


@pytest.mark.parametrize("mask", ["if(x = (claim('c')), x, NULL)", "claim('c')"])
def test_claim_in_a_mask_is_checked(mask: str) -> None:
    grant = Grant(table="t", columns=("id", "x"), masks=(Mask(column="x", expression=mask),))
    assert visible(grant, "42", "x")[0] == 42
    assert [visible(grant, claim, "x") for claim in NEAR_42] == [[]] * len(NEAR_42)


@pytest.mark.parametrize("where", ["claim('c')", "id = 0 OR claim('c')", "(claim('c')) IS TRUE"])
def test_claim_as_a_condition_must_be_a_boolean(where: str) -> None:
    grant = Grant(table="t", where=where)
    assert [visible(grant, claim) for claim in (True, False, 1, "t", "yes")] == [[1, 2], *[[]] * 4]


@pytest.mark.parametrize(
    "where",
    [
        "x = trim(claim('c'))",
        "x = trim(claim('c'))::INTEGER",
        "x::VARCHAR = trim(claim('c'))::INTEGER::VARCHAR",
        "x = claim('c') || ''",
        "x = coalesce(claim('c'), 0)",
        "x = claim('c') + 0",
        "x = (SELECT claim('c'))",
        "x IN (SELECT unnest(string_split(claim('c'), ',')))",
        "x = ANY ([claim('c')])",
        "x = SOME ([claim('c')])",
        "x = ALL [claim('c')]",
        "(x, id) = (claim('c'), 1)",
        "list_contains(xs, claim('c'))",
        "nullif(x, claim('c')) IS NULL",
        "CASE x WHEN claim('c') THEN true END",
        "CASE claim('c') WHEN x THEN true END",
        "CASE claim('c') WHEN 1 THEN true END",
        "CASE 0 + 1 WHEN claim('c') THEN true END",
        "nullif(claim('c'), 1) IS NULL",
        "list_position([1], claim('c')) IS NOT NULL",
        "x = CASE WHEN true THEN claim('c') END",
        "length(name) = trim(claim('c'))",
        "left(name, claim('c')) = name",
        "name = claim('c')::INTEGER",
        "name IN (claim('c'), 5)",
        "claim('c') IN (name, x)",
        "claim('c') IN (SELECT m.x FROM m UNION SELECT m.id FROM m)",
        "bytes = claim('c')",
        "xs = claim('c')",
        "xs = claim('c')::INTEGER[]",
    ],
)
def test_use_of_a_claim_without_a_checked_type_is_rejected(where: str) -> None:
    (problem,) = find_problems(ACME, *definitions(Grant(table="t", where=where)))
    assert (problem.name, problem.table) == ("r", "t")
