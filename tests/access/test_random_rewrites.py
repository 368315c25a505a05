"""Random queries under random grants return what they return on tables with the visible data."""

from __future__ import annotations

import random
from contextlib import closing

import duckdb
import pytest
from random_queries import QueryWriter, SeededChoices, make_world

from accel_dask.access.relations import parse_definition
from accel_dask.access.rewrite import rewrite
from accel_dask.access.schema import FullSchema, Schema
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId

ACME = TenantId("acme")
TABLES = ("fact", "more", "dim", "none")
POLICIES = [None, "k < 4", "k % 2 = 0", "k IN (SELECT d.k FROM raw_dim d WHERE grp > 0)"]
MASKS = {"s": ["NULL", "'a'", "upper(s)"], "k": ["NULL", "3", "id % 3"], "d": ["d + k"]}
VIEWS = [
    "SELECT * FROM {0} WHERE id > 2",
    "SELECT * FROM {0} ORDER BY ALL LIMIT 30",
    "SELECT id + 1 AS id, k, m, 'a' AS s, d FROM {0} t WHERE s <> 'b'",
    "SELECT id, x.k, w AS m, label AS s, d FROM {0} x LEFT JOIN raw_dim y ON x.k = y.grp",
]


def restrict(database: duckdb.DuckDBPyConnection, draw: random.Random) -> Schema:
    """Define each table `w_x` on `raw_x`, and create `w_x` with the data that its user sees."""
    columns, views, grants = {}, [], []
    for table in TABLES:
        described = database.sql(f"DESC raw_{table}").fetchall()
        columns[f"raw_{table}"] = tuple(Column(name=row[0], type=row[1]) for row in described)
    for table in TABLES:
        name = source = f"raw_{table}"
        if table == "more" or (table == "fact" and draw.random() < 0.3):
            sql = draw.choice(VIEWS if table == "more" else VIEWS[:2]).format(name)
            name, source = f"view_{table}", f"({sql})"
            views.append(SqlView(tenant=ACME, name=name, sql=sql))
        masked = draw.sample(sorted(MASKS), draw.randint(0, 2)) if table != "dim" else []
        masks = tuple(Mask(column=one, expression=draw.choice(MASKS[one])) for one in masked)
        grants.append(Grant(table=name, where=draw.choice(POLICIES), masks=masks))
        values = [f"cast_to_type({m.expression}, {m.column}) AS {m.column}" for m in masks]
        items = f"* REPLACE ({', '.join(values)})" if values else "*"
        where = grants[-1].where or "true"
        database.execute(f"CREATE TABLE w_{table} AS SELECT {items} FROM {source} WHERE {where}")
    access = TenantAccess.of([Role(tenant=ACME, name="r", grants=tuple(grants))], views)
    granted, renamed = FullSchema(ACME, access, columns).restricted_to(["r"]), Schema(ACME)
    for table, grant in zip(TABLES, grants, strict=True):
        renamed.names[f"w_{table}"] = f"w_{table}"
        renamed.relations[f"w_{table}"] = granted.relation(grant.table)
    return renamed


def result(database: duckdb.DuckDBPyConnection, sql: str) -> object:
    try:
        rows = database.execute(sql).fetchall()
    except duckdb.BinderException as error:  # DuckDB rejects a few of the random queries.
        return str(error).splitlines()[0]
    # The sign of a zero and the last digits of an average depend on the order of the rows.
    rounded = ([round(v, 6) + 0.0 if isinstance(v, float) else v for v in row] for row in rows)
    return [column[:2] for column in database.description], sorted(map(repr, rounded))


@pytest.mark.parametrize("seed", range(3))
def test_random_queries_see_exactly_the_visible_data(seed: int) -> None:
    with closing(duckdb.connect(config={"threads": 1})) as database:
        database.execute("CREATE SCHEMA acme; USE acme")
        world = make_world(database, "w", seed)
        for table in TABLES:
            database.execute(f"ALTER TABLE w_{table} RENAME TO raw_{table}")
        schema = restrict(database, random.Random(seed))
        for number in range(25):
            statement = QueryWriter(SeededChoices(f"{seed}/{number}"), world).query().oracle
            parsed = parse_definition(statement, ACME)
            sql = rewrite(parsed, [schema.lookup(table) for table in parsed.tables]).sql
            parse_definition(sql, ACME)
            assert result(database, sql) == result(database, statement), (statement, sql)
