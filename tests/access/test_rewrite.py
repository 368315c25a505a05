"""A rewritten statement returns what the original returns on tables with only the visible data.

The oracle is DuckDB, on tables that were filtered and masked by hand-written SQL.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import duckdb
import pytest

from accel_dask.access.check import find_problems
from accel_dask.access.claims import claim_sql
from accel_dask.access.leakproof import PARAMETERS, literal_classes
from accel_dask.access.relations import parse_definition
from accel_dask.access.rewrite import rewrite
from accel_dask.access.schema import FullSchema, Schema
from accel_dask.errors import InvalidQuery, PermissionDenied, UnknownTable
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.lexer.fingerprint import DUCKDB

ACME = TenantId("acme")
TABLES = """
CREATE SCHEMA acme; USE acme;
CREATE TABLE orders AS SELECT
    i AS id, (i % 4)::INTEGER AS customer, ['EU', 'US', NULL][i % 3 + 1] AS region,
    CASE WHEN i % 3 = 0 THEN (i % 7)::VARCHAR ELSE 'hidden' END AS code,
    'user' || i AS "Email", (i * 1.5)::DECIMAL(10, 2) AS amount, DATE '2026-01-01' + i::INT AS day,
    (['a', 'b'][i % 2 + 1])::ENUM('a', 'b') AS kind, {'x': i % 5} AS s
FROM range(60) t(i);
CREATE TABLE customers AS SELECT i::INTEGER AS customer, 'c' || i AS name FROM range(6) t(i);
CREATE TABLE members AS FROM (VALUES ('ann', 'EU'), ('bob', 'US')) t(login, region);
"""
VIEWS = {
    "wide": "SELECT * FROM orders WHERE id < 50",
    "renamed": (
        'SELECT id, customer, region, code, upper("Email") AS "Email", amount * 2 AS amount, '
        "day + 1 AS day, 'a' AS kind, s FROM wide o WHERE o.id > 3"
    ),
    "joined": (
        'SELECT id, o.customer, region, code, name AS "Email", amount, day, kind, s '
        "FROM orders o LEFT JOIN customers c ON o.customer = c.customer AND c.customer > 0"
    ),
    "latest": (
        "SELECT * EXCLUDE (n, rn) FROM (SELECT *, -id AS n, rank() OVER (PARTITION BY customer "
        "ORDER BY n) AS rn FROM orders QUALIFY rn < 9)"
    ),
    "limited": "SELECT * FROM orders ORDER BY id LIMIT 40",
}
EU = "region = 'EU'"
FUTURE = "day > current_date + 90000"
RANK = "rank() OVER (ORDER BY id)"
OWN = "login = claim('sub')"
NO_EMAIL = (Mask(column="email", expression="null"),)
SHORT_EMAIL = (Mask(column="Email", expression="left(email, 2) || s.x"),)
TEXT_KIND = "kind::VARCHAR AS kind"
NULL_EMAIL = 'NULL::VARCHAR AS "Email"'
ALL_BUT_EMAIL = ("id", "customer", "region", "code", "amount", "day", "kind", "s")


@dataclass(frozen=True)
class Case:
    grants: tuple[Grant, ...]
    """One grant for each role. They are all on the same table."""
    visible: str
    """What the user must see."""


def on_orders(**fields: Any) -> Grant:
    return Grant(table="orders", **fields)


def rows(where: str, *replaced: str, table: str = "orders") -> str:
    return f"SELECT * REPLACE ({', '.join((TEXT_KIND, *replaced))}) FROM {table} WHERE {where}"


CASES = {
    "policy": Case((on_orders(where=EU),), rows(EU)),
    "mask": Case((on_orders(masks=NO_EMAIL),), f"SELECT * REPLACE ({NULL_EMAIL}) FROM orders"),
    "policy on a masked column": Case(
        (on_orders(where="email LIKE 'user3%'", masks=SHORT_EMAIL),),
        rows("email LIKE 'user3%'", """'us' || s.x AS "Email\""""),
    ),
    "columns": Case(
        (on_orders(where=EU, columns=ALL_BUT_EMAIL),),
        f'SELECT * EXCLUDE ("Email") FROM ({rows(EU)})',
    ),
    "claims": Case(
        (on_orders(where="customer = claim('customer') AND region IN (claim('regions'))"),),
        rows("customer = 1 AND region IN ('EU', 'x''y')"),
    ),
    "missing claim": Case((on_orders(where="claim('other') IS NULL"),), rows("false")),
    "mapping": Case(
        (on_orders(where="region IN (SELECT m.region FROM members m WHERE login = claim('sub'))"),),
        rows(EU),
    ),
    "correlated mapping": Case(
        (on_orders(where=f"EXISTS (FROM members m WHERE {OWN} AND m.region = orders.region)"),),
        rows(EU),
    ),
    "qualified mapping": Case(
        (on_orders(where="region IN (SELECT acme.members.region FROM acme.members)"),),
        rows("region IS NOT NULL"),
    ),
    "unnamed subquery": Case(
        (on_orders(where="EXISTS (FROM (FROM members) WHERE region = orders.region)"),),
        rows("region IS NOT NULL"),
    ),
    "clock": Case((on_orders(where="day > current_date + 90000 OR id = 0"),), rows("id = 0")),
    "mask with a missing claim": Case(
        (on_orders(where=EU), on_orders(masks=(Mask(column="email", expression="claim('x')"),))),
        rows(EU),
    ),
    "failing policy": Case((on_orders(where="code::INTEGER >= 0"),), rows("code <> 'hidden'")),
    "quantifiers": Case(
        (on_orders(where="id <> ALL ([1]) AND id < SOME ([9])"),), rows("id <> 1 AND id < 9")
    ),
    "clear in some rows": Case(
        (on_orders(where=EU), on_orders(masks=NO_EMAIL)),
        f"""SELECT * REPLACE (if({EU}, "Email", NULL) AS "Email") FROM orders""",
    ),
    "two policies": Case(
        (on_orders(where=EU), on_orders(where="id < 9", columns=ALL_BUT_EMAIL)),
        rows(f"{EU} OR id < 9", f'if({EU}, "Email", NULL) AS "Email"'),
    ),
    **{name: Case((Grant(table=name),), rows("true", table=name)) for name in VIEWS},
    "policy on a view": Case(
        (Grant(table="joined", where="email = 'c1'", masks=NO_EMAIL),),
        rows("email = 'c1'", NULL_EMAIL, table="joined"),
    ),
}  # fmt: skip
STATEMENTS = [
    "SELECT * FROM t",
    "FROM t",
    "FROM t SELECT id, email",
    "SELECT count(*), sum(amount), max(email) FROM t",
    "SELECT EMAIL, kind, t.day FROM t WHERE id > 5 OR region = 'US'",
    "SELECT email, count(*) FROM t GROUP BY email HAVING count(*) > 0 ORDER BY email",
    "SELECT kind, sum(amount) AS amount FROM t GROUP BY 1 HAVING sum(amount) > 5 ORDER BY amount",
    "SELECT id FROM t WHERE email = 'user3'",
    "SELECT id FROM t WHERE day >= DATE '2026-01-20' - INTERVAL 3 DAY AND kind = 'a'",
    "SELECT id FROM t ORDER BY email NULLS FIRST, id LIMIT 3",
    "SELECT id FROM t ORDER BY id DESC LIMIT 5",
    "SELECT id AS email FROM t WHERE email IS NOT NULL",
    "SELECT id AS name FROM t WHERE name > 5",
    "SELECT upper(email), s.x, amount + 1 FROM t",
    "SELECT email.upper() AS shouted FROM t",
    "SELECT to_json(x) AS j FROM t x",
    "SELECT COLUMNS('.*l') FROM t",
    "SELECT acme.t.id FROM acme.t",
    "SELECT a, e FROM t AS x(a, b, c, d, e)",
    "SELECT name, count(id) FROM customers c LEFT JOIN t o ON o.customer = c.customer GROUP BY 1",
    "SELECT c.name, o.id FROM t o RIGHT JOIN customers c USING (customer)",
    "SELECT c.name, o.id FROM t o FULL JOIN customers c USING (customer)",
    "SELECT name, sum(amount) FROM t JOIN customers USING (customer) GROUP BY ALL",
    "SELECT name FROM customers c ANTI JOIN t ON t.customer = c.customer",
    "SELECT a.id, b.id FROM t a JOIN t b ON a.email = b.email",
    "SELECT name, (SELECT max(id) FROM t WHERE t.customer = c.customer) AS m FROM customers c",
    "SELECT (SELECT count(*) FROM t)",
    "SELECT name FROM customers WHERE customer IN (SELECT customer FROM t WHERE id < 7)",
    "SELECT (SELECT max(email) FROM t) AS m FROM (SELECT 'outer' AS email)",
    "SELECT m.id FROM t m",
    "WITH members AS (SELECT 'ann' AS login, 'US' AS region) SELECT count(*) FROM t, members",
    "WITH x AS (SELECT id, email AS e FROM t) SELECT e FROM x WHERE id < 9 UNION SELECT 'z'",
    "SELECT id FROM t QUALIFY row_number() OVER (PARTITION BY customer ORDER BY id) = 1",
    "SELECT count(*) FROM t WHERE id < 30 AND code::INTEGER > 2",
    "SELECT count(*) FROM (SELECT code::INTEGER AS n FROM t) WHERE n > 2",
    "SELECT id FROM t WHERE code <> 'hidden' AND code::INTEGER > 2",
    "SELECT id FROM t WHERE code ~ '[0-9]' AND id > 3 AND (code::INTEGER > 2 OR id = 9)",
    "SELECT id FROM t WHERE code ~ 'h.*' OR code::INTEGER > 2",
    "SELECT id FROM t WHERE(amount)AND(email || kind LIKE '%a')AND email > 'user2'",
    "SELECT id FROM t WHERE kind::ENUM('a', 'b') < 'b' AND id + 1 > 2",
    "SELECT (SELECT count(*) FROM acme.t WHERE acme.t.id % 2 = 0)",
    "SELECT id, name FROM t, customers c WHERE c.customer = t.customer AND id % 2 = 0",
    "SELECT count(*) FROM t USING SAMPLE 3 ROWS",
    "SELECT column_name, min, max, count FROM (SUMMARIZE t) WHERE column_name IN ('id', 'Email')",
    "PIVOT (SELECT region, id FROM t) ON region IN ('EU', 'US') USING count(id)",
    "SELECT emails FROM t",
    "SELECT id FROM t,",
    "SELECT array((SELECT id FROM t) ORDER BY email DESC, id LIMIT 1) AS a",
    "SELECT day::TIMESTAMP AT TIME ZONE email AS z FROM t WHERE id < 0",
    "(SELECT id FROM t) ORDER BY email DESC, id LIMIT 3",
    "SELECT id FROM t UNION SELECT 0 FROM t ORDER BY id LIMIT 3",
    "SELECT upper(email) FROM t UNION SELECT 'a' ORDER BY upper(email)",
    "SELECT id FROM x: t",
    "SELECT id FROM t AS login",
    "SELECT (EMAIL) FROM t",
    "SELECT id FROM t, (SELECT DATE '1000-01-01' AS \"current_date\")",
    "SELECT id, DATE '1000-01-01' AS \"current_date\" FROM t",
    "SELECT id FROM t AS unnamed_subquery",
    "SELECT id FROM (SELECT 1 AS rn, 1 AS n), t",
    "SELECT 1 AS rn, (SELECT count(*) FROM t) AS m",
    "SELECT email, kind, count(*) FROM t WHERE id < 0 GROUP BY ALL",
    "SELECT kind, count(*) FROM t GROUP BY ALL HAVING email <> ''",
    "SELECT email > '' OR NULL k, count(*) FROM t GROUP BY ALL HAVING email > '' OR NULL OR NULL",
    "SELECT email IS NOT NULL AS known, count(*) FROM t GROUP BY ALL HAVING NOT email IS NULL",
    "SELECT length(email)::INT AS n, count(*) FROM t GROUP BY ALL HAVING length(email)::INT4 > 0",
    "SELECT kind, 'a'::VARCHAR AS a FROM t GROUP BY CUBE (kind)",
    "SELECT (SELECT max(email || c.name) FROM t) AS m FROM customers c",
    "SELECT TRY(date_trunc(email, day)) AS d FROM t",
]
UNGROUPED = [
    "SELECT email, kind, count(*) FROM t",
    "SELECT email, count(*) FROM t GROUP BY id, s",
    "SELECT email, count(*) FROM t GROUP BY upper(email)",
    "SELECT 'a' AS k, kind, count(*) FROM t GROUP BY 1",
    "SELECT email FROM t ORDER BY count(*)",
    "SELECT email, sum(count(*)) OVER () FROM t",
    "SELECT DISTINCT ON (email) count(*) FROM t",
    "SELECT count(*) FROM t HAVING email IS NULL",
    "SELECT region, count(*) FROM t GROUP BY ALL ORDER BY upper(email)",
    "SELECT 1 FROM t GROUP BY () QUALIFY rank() OVER (ORDER BY email) = 1",
]
"""Statements that DuckDB rejects, but would accept with a constant in place of a column."""
ANN = Principal("ann", ACME, claims=(("customer", ("1",)), ("regions", ("EU", "x'y"))))


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with closing(duckdb.connect(config={"threads": 1})) as database:
        database.execute(TABLES)
        for name, sql in VIEWS.items():
            database.execute(f"CREATE TEMP VIEW {name} AS {sql}")
        yield database


@cache
def dataset_columns() -> dict[str, tuple[Column, ...]]:
    with closing(duckdb.connect()) as database:
        database.execute(TABLES)
        return {
            name: tuple(
                Column(name=row[0], type=row[1]) for row in database.sql(f"DESC {name}").fetchall()
            )
            for name in ("orders", "customers", "members")
        }


def definitions(*grants: Grant, **views: str) -> TenantAccess:
    return TenantAccess.of(
        (Role(tenant=ACME, name=f"r{n}", grants=(grant,)) for n, grant in enumerate(grants)),
        (SqlView(tenant=ACME, name=name, sql=sql) for name, sql in views.items()),
    )


@cache
def schema_for(*grants: Grant) -> Schema:
    access = definitions(*grants, Grant(table="customers"), **VIEWS)
    assert not find_problems(ACME, access, dataset_columns())
    return FullSchema(ACME, access, dataset_columns()).restricted_to(access.roles)


def rewritten(sql: str, schema: Schema, principal: Principal = ANN, **more: Any) -> str:
    parsed = parse_definition(sql, ACME)
    relations = [schema.lookup(table) for table in parsed.tables]
    uses = {use for relation in relations for use in relation.claims}
    claims = {use: value for use in uses if (value := claim_sql(use, principal))}
    return rewrite(parsed, relations, uses - claims.keys(), **more).filled((), claims)


def has_barrier(sql: str) -> bool:
    return "OFFSET 0" in sql or "IS NOT TRUE THEN false WHEN" in sql


def outcome(database: duckdb.DuckDBPyConnection, sql: str) -> object:
    try:
        result = database.sql(sql)
        return result.columns, list(map(str, result.types)), sorted(map(repr, result.fetchall()))
    except duckdb.Error as error:
        return type(error)


@pytest.mark.parametrize("name", CASES)
def test_statements_see_exactly_the_visible_data(
    database: duckdb.DuckDBPyConnection, name: str
) -> None:
    case = CASES[name]
    table, schema = case.grants[0].table, schema_for(*case.grants)
    database.execute(f"CREATE OR REPLACE TABLE acme.t AS {case.visible}")
    described = [row[:2] for row in database.sql("DESC t").fetchall()]
    assert [(column.name, column.type) for column in schema.relations[table].columns] == described
    # The table is called `t` in both databases, because its name can be part of a result.
    renamed = Schema(ACME)
    renamed.names.update(t="t", customers="customers")
    renamed.relations.update(t=schema.relations[table], customers=schema.relations["customers"])
    for statement in (*STATEMENTS, *UNGROUPED):
        sql, expected = rewritten(statement, renamed), outcome(database, statement)
        parse_definition(sql, ACME)
        assert outcome(database, sql) == expected, (statement, sql)
        is_invalid = "emails " in statement or statement in UNGROUPED
        assert name != "policy" or isinstance(expected, tuple) != is_invalid, statement


def test_hidden_column_is_rejected_like_a_column_that_does_not_exist() -> None:
    schema, messages = schema_for(*CASES["columns"].grants), set()
    for name in ("email", "emails"):
        with pytest.raises(InvalidQuery) as error:
            rewritten(f"SELECT {name} FROM orders", schema, checks_columns=True)
        messages.add(str(error.value).replace(f'"{name}"', "NAME", 1).lower())
    assert len(messages) == 1
    assert "email" not in messages.pop()


def test_error_for_an_unknown_column_suggests_no_hidden_column(
    database: duckdb.DuckDBPyConnection,
) -> None:
    sql = rewritten("SELECT emails FROM orders", schema_for(*CASES["columns"].grants))
    with pytest.raises(duckdb.BinderException) as raised:
        database.sql(sql)
    assert "Email" not in str(raised.value).split("LINE")[0]


@pytest.mark.parametrize(
    "expression",
    [
        "extract(email, day)",
        "extract(orders, day)",
        "extract(emails, day)",
        "date_trunc(orders, day)",
        "date_trunc(emails, day)",
        "date_trunc('day', day, COLUMNS('Email'))",
        "date_trunc('day', day, (SELECT DISTINCT ON (1) email))",
        "decode('a'::BLOB, COLUMNS('Email'))",
        "decode('a'::BLOB, (SELECT DISTINCT ON (1) email))",
    ],
)
def test_column_that_the_parser_drops_is_not_read_from_the_source(expression: str) -> None:
    sql = rewritten(f"SELECT {expression} AS x FROM orders", schema_for(on_orders(masks=NO_EMAIL)))
    assert "policy_source" in sql


@pytest.mark.parametrize(
    "call",
    [
        "date_trunc({}, day)",
        "date_diff({}, day, day)",
        "decode('a'::BLOB, {} || '')",
        "date_trunc('day', day, {} || '')",
        "day AT TIME ZONE {}",
    ],
)
@pytest.mark.parametrize("column", ["email", '"Email"'])
def test_column_that_is_passed_as_a_unit_or_option_is_masked(call: str, column: str) -> None:
    statement = f"SELECT {call.format(column)} AS x FROM orders"
    sql = rewritten(statement, schema_for(on_orders(masks=NO_EMAIL)))
    assert call.format("CAST(NULL AS VARCHAR)") in sql


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT TIMESTAMP '2024-01-01' AT TIME ZONE email AS x FROM orders",
        "SELECT trim(BOTH email FROM 'UTC+') AS x FROM orders",
        "SELECT 'UTC' GLOB email || '*' AS x FROM orders",
        "SELECT '@' IN email AS x FROM orders",
        "SELECT count(*) OVER (ROWS id PRECEDING) AS x FROM orders ORDER BY x",
        "SELECT count(*) FROM orders,",
        "SELECT count(*) FROM orders CROSS JOIN (SELECT 1 FROM range(2)), ORDER BY 1",
    ],
)
def test_merged_statement_passes_the_gate(
    statement: str, database: duckdb.DuckDBPyConnection
) -> None:
    masks = (Mask(column="email", expression="'UTC'"), Mask(column="id", expression="1"))
    # With two grants, a value is a CASE expression in parentheses.
    grants = (on_orders(where=EU, masks=masks), on_orders(where="false"))
    sql = rewritten(statement, schema_for(*grants))
    parse_definition(sql, ACME)
    assert database.sql(sql).fetchall()


@pytest.mark.parametrize(
    ("statement", "grant", "lists_labels"),
    [
        ("FROM orders WHERE kind > 'a'", on_orders(masks=NO_EMAIL), True),
        ("FROM orders WHERE kind = 'a'", on_orders(masks=NO_EMAIL), False),
        ("FROM orders", on_orders(where="kind > 'a'"), True),
        ("FROM orders", on_orders(where="kind = claim('kind')"), True),
        ("FROM orders", on_orders(where=EU), False),
        ("FROM ordered", Grant(table="ordered"), True),
    ],
)
def test_rewrite_reports_whether_it_depends_on_labels(
    statement: str, grant: Grant, lists_labels: bool
) -> None:
    access = definitions(grant, ordered="SELECT id FROM orders WHERE kind > 'a'")
    schema = FullSchema(ACME, access, dataset_columns()).restricted_to(access.roles)
    parsed = parse_definition(statement, ACME)
    assert rewrite(parsed, [schema.lookup(parsed.tables[0])]).lists_labels is lists_labels


def test_cte_cannot_read_a_column_of_the_select_that_uses_it(
    database: duckdb.DuckDBPyConnection,
) -> None:
    statement = "WITH c AS NOT MATERIALIZED (SELECT email AS e) SELECT e FROM orders, c"
    sql = rewritten(statement, schema_for(on_orders(masks=NO_EMAIL)))
    assert outcome(database, sql) is duckdb.BinderException


@pytest.mark.parametrize(
    "item",
    [
        'z.* RENAME (currentx AS "current_date")',
        'COLUMNS(z.* RENAME (currentx AS "current_date"))',
        "COLUMNS('(current)x') AS '\\1_date'",
    ],
)
def test_alias_in_a_star_cannot_replace_the_clock_of_a_policy(
    item: str, database: duckdb.DuckDBPyConnection
) -> None:
    schema = schema_for(Grant(table="members", where="current_date < DATE '2000-01-01'"))
    early = "SELECT DATE '1000-01-01' AS currentx"
    sql = rewritten(f"SELECT {item} FROM members, ({early}) AS z", schema)
    assert database.sql(sql).fetchall() == []


@pytest.mark.parametrize("join", ["SEMI", "ANTI"])
@pytest.mark.parametrize(
    "grants",
    [
        [on_orders(masks=(Mask(column="email", expression=f"if({FUTURE}, email, NULL)"),))],
        [on_orders(where=FUTURE), on_orders(columns=("id",))],
    ],
)
def test_filtering_join_cannot_replace_the_clock_of_a_mask(
    join: str, grants: list[Grant], database: duckdb.DuckDBPyConnection
) -> None:
    early = "SELECT DATE '1000-01-01' AS \"current_date\""
    sql = f"SELECT count(*) FROM orders {join} JOIN ({early}) AS z ON email = 'user1'"
    assert database.sql(rewritten(sql, schema_for(*grants))).fetchall() == [
        (0 if join == "SEMI" else 60,)
    ]


@pytest.mark.parametrize(
    "view",
    [
        f"SELECT id, {RANK} AS rn FROM (SELECT id, unnest([1, 2]) FROM orders) QUALIFY rn = 1",
        f"SELECT id, {RANK} AS rn FROM (orders JOIN customers USING (customer)) QUALIFY rn = 1",
        "SELECT -id AS g, rank() OVER w AS rn FROM orders WINDOW w AS (ORDER BY g) QUALIFY rn = 1",
        "SELECT -id AS id, rank() OVER (ORDER BY id) AS rn FROM orders QUALIFY rn + id = 1",
    ],
)
def test_view_has_the_same_rows_in_any_query(
    view: str, database: duckdb.DuckDBPyConnection
) -> None:
    schema = FullSchema(ACME, definitions(v=view), dataset_columns())
    sql = rewritten("SELECT v.* FROM (SELECT 1 AS rn, 1 AS g), v", schema)
    assert outcome(database, sql) == outcome(database, view)


def test_policy_cannot_hide_the_alias_of_its_table() -> None:
    grant = on_orders(where="EXISTS (FROM members policy_source WHERE region = orders.region)")
    access = TenantAccess.of([Role(tenant=ACME, name="r", grants=(grant,))], [])
    (problem,) = find_problems(ACME, access, dataset_columns())
    assert "policy_source is reserved" in problem.message


def test_table_named_like_a_column_of_the_mapping_is_not_merged() -> None:
    schema = schema_for(*CASES["correlated mapping"].grants)
    assert "policy_source" not in rewritten("SELECT id FROM orders AS o", schema)
    assert "policy_source" in rewritten("SELECT id FROM orders AS login", schema)


@pytest.mark.parametrize(
    ("grant", "statement", "expected"),
    [
        (
            on_orders(where=EU, columns=("id", "amount")),
            "SELECT sum(amount) FROM orders WHERE id > 5",
            (
                """SELECT sum(amount) FROM "acme"."orders" AS "orders" """
                """WHERE ("orders"."region" = 'EU') AND ( id > 5)"""
            ),
        ),
        (
            Grant(table="renamed"),
            "SELECT sum(amount) AS total FROM renamed r",
            (
                """SELECT sum(("r"."amount" * 2)) AS total FROM "acme"."orders" r """
                """WHERE (("r"."id" < 50) AND ( "r"."id" > 3))"""
            ),
        ),
    ],
)
def test_definition_is_merged_into_a_simple_statement(
    grant: Grant, statement: str, expected: str
) -> None:
    assert rewritten(statement, schema_for(grant)).strip() == expected


LEAKPROOF = [
    "id = 5 AND amount < 10.25 AND id IN (1, 2) AND NOT id BETWEEN -1 AND 3",
    "code = 'x' OR code LIKE 'a%' OR code NOT LIKE 'b%' OR lower(code) = 'x' OR code IS NOT NULL",
    "icu_sort_key(code, 'en') = icu_sort_key('x', 'en') OR strip_accents(lower(code)) LIKE 'a%'",
    "kind = 'unknown label'",
    "trim(code, ' ') = 'x' OR ltrim(code) = 'x' OR trim(TRAILING 'ab' FROM code) = 'x'",
    "day >= '2026-01-05' AND day < CAST('2026-01-09 10:00:00+00' AS TIMESTAMPTZ) - INTERVAL 7 DAY",
    "year(day) = 2026 AND date_trunc('month', day) = DATE '2026-01-01'",
    "id = customer AND 1 = 1 AND true",
    "customer IN (SELECT customer FROM customers WHERE name = 'c1')",
    "true GROUP BY region HAVING sum(code::INTEGER) > 5",
    "id = ?",
    "CAST(trunc(extract(year FROM day)) AS INTEGER) = 2026 AND strpos(lower(code), 'a') > 0",
    "code LIKE '%' || 'a' || '%' AND id::VARCHAR = concat('1', lower('A'))",
    "dayofweek(day) IN (1, 2) AND epoch(day) > 5 AND strftime(day, '%Y-%m') = '2026-01'",
    "day + INTERVAL 2 HOUR > (SELECT DATE '2026-01-01') AND CASE WHEN id = 1 THEN false END",
    "customer IN (SELECT customer FROM (SELECT *, lower(name) AS n FROM customers) WHERE n = 'a')",
    "CASE WHEN isfinite(day) THEN NULL ELSE TRY_CAST(day::VARCHAR AS DOUBLE) END > 0",
    "(year(day))::DECIMAL(9, 0) = 2026 AND octet_length((encode(code))) = strlen(code)",
    "extract(day FROM day) = 1 AND day::TIMESTAMP > DATE '2026-01-01' ORDER BY day DESC NULLS LAST",
]
MAY_FAIL = [
    "CAST(trunc(extract(epoch FROM day)) AS INTEGER) = 2026",
    "CAST(extract(year FROM day) AS SMALLINT) = 2026",
    "day + 1 + 1 > DATE '2026-01-01'",
    "day + 1000000 > DATE '2026-01-01'",
    "day > (SELECT DATE '2026-02-30')",
    "icu_sort_key(icu_sort_key(code, 'en'), 'en') = 'x'",
    "code::INTEGER = 5",
    "code = 5",
    "code IN ('a', 5)",
    "code = id",
    "code = ?",
    "id + 1 = 5",
    "coalesce(code, 5) = 5",
    "coalesce(code, id) IS NULL",
    "coalesce(id, 'x') = 5",
    "coalesce(id, 5::VARCHAR) = 5",
    "coalesce(id, 5::DOUBLE)::BIGINT = 5",
    "coalesce(day, 'x') IS NULL",
    "coalesce(code, 'x') = 5",
    "CASE WHEN code = 5 THEN 1 END = 1",
    "CASE code WHEN true THEN 1 END = 1",
    "CASE WHEN id = 5 THEN code ELSE 1 END = 1",
    "CASE WHEN isinf(date_trunc('decade', day)) THEN CAST(code AS DOUBLE) END = 1",
    "substring(code, 99999999999) = 'x'",
    "left(code, id) = 'x'",
    "trim(code, code::INTEGER::VARCHAR) = 'x'",
    "date(code) = day",
    "TRY_CAST(code::INTEGER AS DOUBLE) = 1",
    "year(day)::DECIMAL(4, 0) = 2026",
    "day = date('never')",
    "replace(code, 'a', 'aa') = 'x'",
    "CAST(id AS DECIMAL(18, 0)) = 1",
    r"code LIKE 'a\' ESCAPE '\'",
    r"code LIKE replace('\a', 'a', '') ESCAPE '\'",
    r"code LIKE region ESCAPE '\'",
    "day < to_timestamp(99999999999999999)",
    "timezone(code, day::TIMESTAMP) IS NULL",
    "CASE WHEN " * 20 + "code = 5" + " THEN 1 END = 1" * 20,
    "id = 'x'",
    "day = '2026-02-30'",
    "day < DATE '2026-01-01' + INTERVAL 99999999 YEAR",
    "day < timezone('No/Where', TIMESTAMP '2026-01-01 00:00:00')",
    "amount = 0.0000000000000000000000000000001",
    "CAST('x' AS INTEGER) = 1",
    "date_part('no such part', day) = 1",
    "date_part('day' || code, day) = 1",
    "date_trunc(day, day) = DATE '2026-01-01'",
    "EXISTS (SELECT code::INTEGER AS code)",
    "EXISTS (FROM (SELECT code, code::INTEGER AS n) AS s)",
    "EXISTS (WITH c AS (SELECT code::INTEGER AS code) FROM c)",
    "EXISTS (WITH c AS (SELECT orders.code::INTEGER AS n) FROM c UNION ALL SELECT 1)",
    "true INTERSECT SELECT code::INTEGER FROM orders",
    "true GROUP BY ALL HAVING x",
    "code LIKE 'a' ESCAPE 'too long'",
    "code IN (SELECT customer FROM customers)",
    "EXISTS (SELECT 1 FROM customers c WHERE c.customer = orders.customer)",
    "true GROUP BY code HAVING code::INTEGER > 5",
    "true GROUP BY code HAVING code::INTEGER BETWEEN 1 AND count(*)",
]


@pytest.mark.parametrize("condition", [*LEAKPROOF, *MAY_FAIL])
def test_barrier_is_used_exactly_if_a_condition_may_fail(condition: str) -> None:
    statement, schema = f"SELECT 1 FROM orders WHERE {condition}", schema_for(on_orders(where=EU))
    sql = rewritten(statement, schema, parameters=[PARAMETERS["number"]])
    assert has_barrier(sql) is (condition in MAY_FAIL)


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT 1 FROM (SELECT code::INTEGER AS n FROM orders) WHERE n = 1",
        "FROM (SELECT icu_sort_key(code, 'en') AS k FROM orders) WHERE k = 'a'",
        "SELECT code::INTEGER AS n FROM orders WHERE n = 1",
        "SELECT 1 FROM orders JOIN customers ON code = customers.customer",
        "SELECT 1 FROM orders JOIN (SELECT customer AS code FROM customers) c USING (code)",
        "SELECT 1 FROM orders, unnest([code::INTEGER])",
        "SELECT 1 FROM renamed WHERE amount = 1",
        (
            "FROM (SELECT * RENAME (b.n AS x) FROM (SELECT id AS n FROM orders) a, "
            "(SELECT code::INTEGER AS n FROM orders) b) WHERE x IS NULL"
        ),
        (
            "FROM (SELECT * REPLACE (1 AS z) FROM (SELECT 1 AS z) a, "
            "(SELECT 2 AS z, id, code::INTEGER AS n FROM orders) b) q(z, id, x) WHERE x IS NULL"
        ),
        "FROM orders, (SELECT DATE '2026-02-30' AS d) p WHERE day = d",
        "FROM orders, (VALUES (DATE '2026-02-01'), ('x')) p(d) WHERE day = d",
        "FROM orders, (SELECT today() AS d UNION SELECT code::DATE FROM orders) p WHERE day = d",
        (
            "FROM (SELECT day, 1 AS n FROM orders UNION ALL (SELECT day, -1 FROM orders "
            "UNION ALL SELECT code::DATE, 1 FROM orders)) WHERE day = DATE '2026-02-01'"
        ),
        "FROM orders, range(today(), today() + 3, INTERVAL 1 DAY) p(d) WHERE code = d",
        "FROM orders WHERE day = (SELECT d FROM range(today(), today() + 3, INTERVAL 1 DAY) p(d))",
        "FROM orders WHERE day = (SELECT unnest(range(today(), today() + 3, INTERVAL 1 DAY)))",
        "FROM orders WHERE day = (SELECT d FROM (SELECT today() AS d, unnest([1, 2])) p)",
    ],
)
def test_barrier_is_used_if_a_failing_expression_could_be_moved(statement: str) -> None:
    schema = schema_for(on_orders(where=EU), Grant(table="renamed"))
    assert has_barrier(rewritten(statement, schema))


@pytest.mark.parametrize(
    ("inner", "is_grouped_first"),
    [
        ("SELECT code, count(*) AS n FROM orders WHERE id > 1 GROUP BY code ORDER BY n", True),
        ("SELECT code, count(*) AS n FROM orders GROUP BY code,", True),
        ("SELECT code, count(*) AS n FROM orders WHERE code::INT > 1 GROUP BY code", False),
        ("SELECT code, count(*) AS n FROM orders GROUP BY code HAVING code::INT > 1", False),
        ("SELECT code, count(*) AS n FROM orders JOIN c USING (customer) GROUP BY code", False),
    ],
)
def test_barrier_follows_a_leakproof_aggregation(inner: str, is_grouped_first: bool) -> None:
    sql = f"WITH c AS (FROM customers) FROM ({inner}) s WHERE code::INTEGER = 1"
    _, _, rest = rewritten(sql, schema_for(on_orders(where=EU))).partition("OFFSET 0")
    assert rest
    assert ("GROUP BY" not in rest) is is_grouped_first


def test_deep_or_repetitive_condition_is_classified() -> None:
    schema = schema_for(on_orders(where=EU))
    deep = f"FROM orders WHERE code::INTEGER = 1 AND day > DATE '2026-01-01'{' + 1' * 560}"
    assert "OFFSET 0" in rewritten(deep, schema)
    doubled = ", ".join(f"a{n} + a{n} AS a{n + 1}" for n in range(60))
    statement = f"SELECT count(*) AS a0, {doubled} FROM orders HAVING a60 > 0"
    assert not has_barrier(rewritten(statement, schema))


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT id FROM orders WHERE email = 'x'",
        'SELECT "Email".upper() AS e FROM orders',
        "SELECT to_json(o) AS j FROM orders o",
        "(SELECT id FROM orders) ORDER BY email",
    ],
)
def test_tokens_alone_prevent_a_merge_that_exposes_a_masked_column(
    statement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    schema = schema_for(on_orders(masks=NO_EMAIL))
    monkeypatch.setattr("accel_dask.access.merging._values", lambda *_: [])
    assert "policy_source" in rewritten(statement, schema)
    assert "policy_source" not in rewritten("SELECT o.id AS email FROM orders o", schema)


def test_clock_keyword_cannot_name_a_hidden_column_below_the_barrier() -> None:
    statement = "SELECT 1 FROM orders WHERE day < current_date - 1 AND code::INTEGER = 1"
    below = rewritten(statement, schema_for(on_orders(where=EU)), has_long_list=True)
    below = below[: below.index("OFFSET 0")]
    assert "today() - 1" in below


def test_leakproof_conditions_are_copied_below_the_barrier() -> None:
    statement = "SELECT 1 FROM orders WHERE id < 9 AND code::INTEGER = 1"
    below = rewritten(statement, schema_for(on_orders(where=EU)), has_long_list=True)
    below = below[: below.index("OFFSET 0")]
    assert below.endswith("""= 'EU') AND (policy_source."id" < 9) """)


@pytest.mark.parametrize(
    ("one", "other"),
    [("'2026-01-01'", "'2026-02-30'"), ("5", "5.5"), ("5", "50000"), ("5", "1" * 30)],
)
def test_literals_that_affect_the_barrier_have_different_classes(one: str, other: str) -> None:
    classes = [
        literal_classes(DUCKDB.fingerprint(f"WHERE x IN ({one}, {v})")) for v in (one, other)
    ]
    assert classes[0] != classes[1]


@pytest.mark.parametrize(
    "value", [("01",), ("1.4",), ("1 OR true",), ("1", "2"), (), ("1\n",), ("\0",)]
)
def test_claim_that_does_not_fit_an_integer_column_gives_no_rows(
    database: duckdb.DuckDBPyConnection, value: tuple[str, ...]
) -> None:
    schema = schema_for(on_orders(where="customer = claim('customer') OR id = 0"))
    principal = replace(ANN, claims=(("customer", value),))
    assert database.sql(rewritten("FROM orders", schema, principal)).fetchall() == []


def test_table_without_a_grant_is_unknown_and_is_not_suggested() -> None:
    with pytest.raises(UnknownTable) as raised:
        rewritten("FROM order_", schema_for())
    assert "orders" not in str(raised.value)


def test_grant_that_no_longer_fits_the_columns_denies_access() -> None:
    columns = dataset_columns() | {"orders": dataset_columns()["orders"][:2]}
    access = definitions(on_orders(where=EU))
    with pytest.raises(PermissionDenied):
        rewritten("FROM orders", FullSchema(ACME, access, columns).restricted_to(access.roles))


@pytest.mark.parametrize(
    "access",
    [
        *(
            definitions(on_orders(where=where), v="FROM members")
            for where in (
                "", "no_such = 1", "true) OR (true", "true) GROUP BY (1", "id = ?", "count(*) > 0",
                "claim(region) = 'x'", "random() < 0.5", "current_user = 'ann'",
                "id IN (FROM nowhere)", "region IN (SELECT region FROM v)", "day + day > 1",
            )
        ),
        definitions(Grant(table="nowhere")),
        definitions(on_orders(columns=("no_such",))),
        definitions(on_orders(columns=("id",), masks=NO_EMAIL)),
        definitions(on_orders(masks=(Mask(column="id", expression="(SELECT 1)"),))),
        definitions(v="FROM v"),
        definitions(v="FROM orders WHERE id IN (SELECT id FROM members)"),
        definitions(v="SELECT no_such FROM orders"),
        definitions(v="SELECT id FROM orders WHERE rowid < 5"),
        definitions(v="SELECT rank() OVER (ORDER BY id) AS r FROM orders QUALIFY alias.r = 1"),
        definitions(v="SELECT rank() OVER (ORDER BY id) AS r FROM orders QUALIFY (SELECT r) = 1"),
        definitions(v=f"SELECT random() AS r FROM orders QUALIFY {RANK} > r"),
        definitions(
            v=f"SELECT -id AS n FROM orders QUALIFY [{RANK}] = list_transform([1], lambda id: n)"
        ),
        definitions(v="SELECT unnamed_subquery.id FROM (FROM orders)"),
        definitions(v="SELECT id, id FROM orders"),
        definitions(v="SELECT ? FROM orders"),
        definitions(v="FROM read_csv('file.csv')"),
    ],
)  # fmt: skip
def test_invalid_definition_is_a_problem(access: TenantAccess) -> None:
    assert len(find_problems(ACME, access, dataset_columns())) == 1


def test_definition_on_an_unpublished_dataset_needs_only_valid_syntax_and_tables() -> None:
    valid = definitions(on_orders(where="x = 1"), Grant(table="v"), v="SELECT y FROM orders")
    assert not find_problems(ACME, valid, {"orders": None})
    invalid = definitions(on_orders(where="x = = 1"), v="FROM orders, nowhere")
    assert len(find_problems(ACME, invalid, {"orders": None})) == 2
