"""A plan reads every column of a sharded table that its query uses, and few others.

The difficult cases are whole-row references and ambiguous names.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from cut_site import Site, cut_site

EVENTS = """
SELECT i AS k, i % 5 AS g, i * 0.5 AS x, 'n' || i AS name, {'a': i, 'x': i % 3} AS s, i % 2 AS f,
    i AS "É", -i AS "é", i % 7 AS "_", i % 2 AS "order", i % 3 AS "a b", i AS "q""t",
    i % 4 AS "index", i AS "Name2"
FROM range(40) r(i)
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS) as site:
        site.oracle.execute("CREATE SCHEMA acme; CREATE VIEW acme.events AS FROM main.events")
        yield site


# One query per line.
# ruff: noqa: E501
QUERIES = """
select e.to_json() from events e
select e.x from events e
select e from events e
select row(e) from events e
select count(e) from events e
select e.s.a, s.x from events e
select e.s.x.abs() from events e
select k.abs() from events
select "É" from events where "é" < -3
select "_", "order", "a b", "q""t", "index", name2 from events
select count(*) from events
select count(*) from events e where exists (select * from events b where b.k = e.k and b.g = 2)
select x from (select * from events) q
select q.x from (events a join events b using (k)) q
select q.x from (select k, x from events order by k limit 3) q
select a.x from events a, lateral (select a.k + 1 as y) b where b.y > 30
select a.x, b.y from events a, (select a.k + 1 as y) b where b.y > 30
select k from events a natural join (select k, g from events) b
select k from events a natural join events b
select * from events a semi join events b on a.k = b.g
select a.k, (select max(b.x) from events b where b.g = a.g) as m from events a
select a.k, (select max(b.x) from events b where b.g = f) as m from events a
select k from events a where exists (select 1 from (select g as gg from events) b where gg = f)
select a.k from events a where exists (select 1 from (select k as kk from events) b where kk = k and x > 3)
select k, (select max(kk) from (select k as kk, g as gg from events) b where gg = g) as m from events
select k, g as k2, (select max(kk) from (select k as kk from events) b where kk < k2) as m from events
select k, "É" as f, (select max(kk) from (select k as kk from events) b where kk < f) as m from events
select k from events e where (select e.s.a from (select g as gg from events) b where gg = 1 and k = 3 limit 1) > 2
select k from events x where (select max(xx) from (select x as xx from events) b where xx = x.x) > 2
select a.k from events a, lateral (select max(b.x) as y from events b where b.g = a.f and a.index > 1) c where c.y > index
select a.k from events a left join events b on a.k = b.g and exists (select 1 from (select f as ff from events) c where ff = b."_")
select * exclude (s) from events
select events.* replace (k + 1 as k) from events
select t.c1 from events t(c0, c1)
with q as (select g, sum(x) as x from events group by g) select a.x, b.x from q a join q b using (g)
with q as (select k.abs() as y from events) select a.y from q a, q b where a.y = b.y and exists (select 1 from events where k = 3)
select g, count(*) from events group by all order by all
select a.k from events a where (select count(*) from events events where a.s.a = events.k) > 0
select a.k from events a where (select a) is not null
select a.k from events a where exists (select a from events b where b.k = 3)
select g as x, x as g from events order by x, g + 1, k
select unnest(s) from events
select date_part(name, date '2020-01-01') from (select 'year' as name from events) q
select name from events order by (select x)
select k from events union all by name select x, k from events
select sum(x) over w from events window w as (partition by g order by k)
select distinct on (g) g, "order" from events order by g, k
select acme.events.g from acme.events
"""


@pytest.mark.parametrize("sql", QUERIES.strip().splitlines())
def test_a_query_has_every_column_that_it_uses(site: Site, sql: str) -> None:
    assert site.differs(sql) == ""


FEW = {
    "select e.x from events e": {"x"},
    "select q.x from (select k, x from events) q": {"k", "x"},
    "select count(*) from events e where exists (select * from events b where b.k = e.k)": {"k"},
    'select k.abs(), "a b" from events': {"k", "a b"},
    "select b.f from events a join events b on a.k = b.k and b.g = 2": {"k", "g", "f"},
}


@pytest.mark.parametrize("sql", FEW)
def test_columns_that_a_query_does_not_use_are_not_read(site: Site, sql: str) -> None:
    physical = site.physical(sql)
    read = {column.name for column in site.route.columns if f'"{column.name}"' in physical}
    assert read == FEW[sql]
