"""The result columns that the planner derives match DuckDB's."""

from __future__ import annotations

from collections.abc import Iterator

import duckdb
import pytest
from routes import executor_route

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.sources import Output
from accel_dask.sql.frontends.duckdb.parse import parse

ACME = TenantId("acme")
TABLES = """
CREATE TABLE f(x INT, k INT, l INT[], s STRUCT(a INT, "b, c" VARCHAR), "É" INT);
CREATE TABLE d(k INT, label VARCHAR);
"""


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as plain:
        plain.execute(TABLES)
        yield plain


def known(plain: duckdb.DuckDBPyConnection, sql: str) -> Output:
    datasets = {}
    for name in ("f", "d"):
        found = plain.sql(f"FROM {name}")
        columns = zip(found.columns, found.types, strict=True)
        dataset = DatasetId(ACME, name)
        datasets[dataset] = DatasetRoute(
            dataset_id=dataset,
            epoch=EpochNumber(1),
            snapshot_id=None,
            columns=tuple(Column(name=column, type=str(kind)) for column, kind in columns),
            shards=(),
            executors=(executor_route(()),),
        )
    context = PlanContext(tenant=ACME, routing=RoutingTable(1, datasets, {}, {}, b""))
    parsed = parse(sql, ACME, context.quota)
    return bound(parsed, resolve(parsed, ACME, context.routing)).columns_of(parsed.tree)


# One query per line.
WHOLE = """
select * from f
from f
select x, count(*), k as "Y y" from f group by all
select * exclude (x, "É") from f
select * rename (x as y) from f
select * replace (k + 1 as k) from f
select *, * exclude x from f
select s.*, f.k from f
select f.s.a, g.* from f, d g
select x, t.* from (select s as t, x from f)
select * from f join d using (k)
select * exclude (k) from f left join d on f.k = d.k
select d.*, f.* exclude (l) from f full join d using (k)
select * from f natural join d
select * from f semi join d using (k)
select * from f positional join d
select * from (f join d using (k)) join d e using (k)
select * from (f join d on f.k = d.k) q
select f.* from (f join d using (k))
select * exclude (x) from (select x, x, k from f)
select * from (select count(*), k from f group by k)
select * from f q(a, b)
select * from f, unnest([1, 2]) u(e)
select * from f, lateral (select f.x + 1 as y)
select x, unnest(l), unnest([1, 2]) as u from f
select x from f union all select k from d
select x from f union all by name select k, k as x from d
select * from (select x, k from f union by name select * from d)
with q as (select * from f) select * from q
with q(a, b) as (from f), r as (select *, 1 as z from q) select r.*, q.a from r, q
with f as (select 1 as one) select * from f
with recursive r(n) as (select 1 union all select n + 1 from r where n < 3) select * from r
(select * from d) intersect (select * from d)
"""


@pytest.mark.parametrize("sql", WHOLE.strip().splitlines())
def test_all_columns_of_a_result_are_known(plain: duckdb.DuckDBPyConnection, sql: str) -> None:
    output = known(plain, sql)
    names, are_all = output.names, output.are_all
    expected = [folded(name) for name in plain.sql(sql).columns]
    assert are_all
    assert len(names) == len(expected)
    assert all(name in {"", given} for name, given in zip(names, expected, strict=True))


NUMBERED = """
select * from (select 1 as k, 2 as K, 3 as k_1, 4 as k) q
select * from (select 1 as k_1, 2 as k, 3 as k, 4 as k) q
select * from (select 1 as k, 2 as k, 3 as k_1, 4 as k_1) q
select * from (select 1 as k, 2 as k, 3 as x) q(x)
select * from (select 1 as "É", 2 as "é", 3 as "É") q
select x, * exclude (x_1) from (select x, x from f)
with q(a, a) as (select 1 as k, 2 as a, 3 as a) select * from q
with q as (select * from f, d) select k_1, s from q r(a, k)
select * from (f join d on f.k = d.k) q
"""


@pytest.mark.parametrize("sql", NUMBERED.strip().splitlines())
def test_duplicate_names_are_numbered_like_duckdb(
    plain: duckdb.DuckDBPyConnection, sql: str
) -> None:
    output = known(plain, sql)
    assert output.is_complete
    assert list(output.names) == [folded(name) for name in plain.sql(sql).columns]


PARTLY = """
select x, unnest(s), k from f
select k, * like 'l%' from f
select x, * exclude (f.k) from f join d using (k)
select k, unnest([{'a': 1}], recursive := true) from d
select k, count(*) from d group by k union all by name select count(*), 1 as k from d
"""


@pytest.mark.parametrize("sql", PARTLY.strip().splitlines())
def test_unknown_columns_are_not_guessed(plain: duckdb.DuckDBPyConnection, sql: str) -> None:
    output = known(plain, sql)
    names, are_all = output.names, output.are_all
    expected = [folded(name) for name in plain.sql(sql).columns]
    assert not are_all
    assert names[0] == expected[0]
    assert all(name in {"", given} for name, given in zip(names, expected, strict=False))
