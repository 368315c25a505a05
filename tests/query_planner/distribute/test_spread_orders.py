"""Every form of ORDER BY and GROUP BY behaves on spread datasets as it does in DuckDB."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import SpreadWorld, plain_database, spread_world

from accel_dask.query_planner.pipeline import plan_query

pytestmark = pytest.mark.property

WORLDS = 5
ROLLUPS = {
    "flights": ("by_carrier: carrier; count(*), sum(x), max(x)",),
    "hops": ("by_leg: leg; count(*), sum(x), max(x)",),
}
"""The rollups of every second world."""


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    plain = plain_database()
    worlds = [
        spread_world(seed, plain, hosts=2 + seed % 2, rollups=ROLLUPS if seed % 2 else {})
        for seed in range(WORLDS)
    ]
    yield worlds
    for world in worlds:
        world.sharded.close()
    plain.close()


# One query per line. Each has a total order, or its row order is not compared.
# ruff: noqa: E501
FORMS = """
SELECT x FROM flights UNION ALL SELECT x FROM hops ORDER BY flights.x
SELECT x FROM flights UNION ALL SELECT x FROM hops ORDER BY x + 1
SELECT x FROM flights UNION ALL SELECT x FROM hops ORDER BY -x
SELECT x AS a FROM flights UNION SELECT x FROM hops ORDER BY a
SELECT x AS a FROM flights UNION SELECT x FROM hops ORDER BY x
SELECT x AS a FROM flights UNION ALL SELECT x FROM hops ORDER BY a % 3, a
SELECT x FROM flights f UNION ALL SELECT x FROM hops h ORDER BY f.x
SELECT x FROM flights f UNION ALL SELECT x FROM hops h ORDER BY h.x
SELECT x, carrier FROM flights UNION ALL SELECT x, leg FROM hops ORDER BY ALL
SELECT x, carrier FROM flights UNION ALL SELECT x, leg FROM hops ORDER BY 2, 1
SELECT x FROM flights EXCEPT SELECT x FROM hops ORDER BY x
SELECT x FROM flights INTERSECT SELECT x FROM hops ORDER BY flights.x DESC
SELECT x FROM flights UNION BY NAME SELECT x, leg FROM hops ORDER BY x, leg
SELECT count(*) AS n, carrier FROM flights GROUP BY carrier UNION ALL SELECT count(*), leg FROM hops GROUP BY leg ORDER BY n, carrier
SELECT carrier, count(*) FROM flights GROUP BY carrier UNION ALL SELECT leg, count(*) FROM hops GROUP BY leg ORDER BY count(*), carrier
SELECT carrier, count(*) FROM flights GROUP BY carrier UNION ALL SELECT leg, count(*) FROM hops GROUP BY leg ORDER BY flights.carrier, 2
(SELECT x FROM flights ORDER BY x LIMIT 3) UNION ALL (SELECT x FROM hops ORDER BY hops.x LIMIT 3) ORDER BY x
SELECT x, carrier FROM flights ORDER BY *
SELECT * FROM hops ORDER BY *
SELECT x FROM hops ORDER BY *
SELECT x FROM hops ORDER BY x, LIMIT 3
SELECT x FROM hops ORDER BY x DESC, OFFSET 3
SELECT x FROM hops, OFFSET 0
SELECT x FROM hops ORDER BY x, LIMIT NULL
SELECT x FROM hops ORDER BY x, OFFSET '2'
SELECT x FROM hops ORDER BY x, LIMIT CASE WHEN true THEN 3 END
SELECT carrier, count(*), FROM flights GROUP BY carrier, LIMIT 1000
SELECT carrier, max(x), rank() OVER w FROM flights GROUP BY carrier, WINDOW w AS (ORDER BY carrier)
SELECT carrier, sum(x) FROM flights GROUP BY carrier, ORDER BY 2 DESC, 1, LIMIT 2
SELECT count(*) FROM (SELECT leg FROM hops GROUP BY leg, LIMIT 2)
SELECT x FROM hops UNION ALL SELECT 1, LIMIT 1000
SELECT x, leg FROM hops ORDER BY * DESC
SELECT leg, count(*) FROM hops GROUP BY leg ORDER BY *
SELECT * EXCLUDE (label) FROM hops ORDER BY ALL
SELECT * REPLACE (x + 1 AS x) FROM hops ORDER BY x, leg, label
SELECT * EXCLUDE (label), leg + 1 AS l FROM hops ORDER BY ALL
SELECT hops.* FROM hops ORDER BY ALL
SELECT h.*, a.label AS l2 FROM hops h JOIN airlines a ON h.leg = a.carrier ORDER BY ALL
SELECT *, x + 1 AS y FROM hops ORDER BY y, leg, label
SELECT x AS y, y + 1 AS z FROM hops ORDER BY z, y
SELECT x AS y, y + 1 AS z FROM hops WHERE z > 5 ORDER BY z
SELECT x + 1 AS x, leg FROM hops ORDER BY x, leg
SELECT x + 1 AS x, leg FROM hops ORDER BY x + 1, leg
SELECT -x AS x, leg FROM hops ORDER BY hops.x, leg
SELECT -x AS x, leg FROM hops ORDER BY abs(x), leg
SELECT leg AS g, count(*) AS n FROM hops GROUP BY g ORDER BY n, g
SELECT leg AS g, count(*) AS n FROM hops GROUP BY g HAVING n > 1 ORDER BY -n, g
SELECT leg % 2 AS leg, count(*) FROM hops GROUP BY leg ORDER BY ALL
SELECT leg % 2 AS leg, count(*) FROM hops GROUP BY ALL ORDER BY leg
SELECT leg % 2 AS g, count(*) FROM hops GROUP BY leg % 2 ORDER BY leg % 2
SELECT leg, count(*) FROM hops GROUP BY ALL ORDER BY ALL DESC NULLS LAST
SELECT leg, count(*) FROM hops GROUP BY 1 ORDER BY count(*) DESC, leg
SELECT leg, count(*) FROM hops GROUP BY 1 ORDER BY max(x) DESC, leg
SELECT leg FROM hops GROUP BY leg ORDER BY sum(x) NULLS FIRST, 1
SELECT leg, sum(x) s FROM hops GROUP BY leg ORDER BY s / count(*), leg
SELECT leg FROM hops ORDER BY x, leg LIMIT 5
SELECT leg FROM hops ORDER BY x % 3, x, leg LIMIT 5
SELECT leg FROM hops ORDER BY x NULLS FIRST, leg NULLS LAST LIMIT 5 OFFSET 2
SELECT DISTINCT leg FROM hops ORDER BY leg DESC
SELECT DISTINCT leg, x FROM hops ORDER BY x, 1
SELECT DISTINCT leg + 1 AS l FROM hops ORDER BY l
SELECT DISTINCT leg + 1 FROM hops ORDER BY leg + 1
SELECT DISTINCT ON (leg) leg, x FROM hops ORDER BY leg, x
SELECT DISTINCT ON (leg) * FROM hops ORDER BY leg, x, label
SELECT x, carrier FROM flights JOIN hops USING (x) ORDER BY x, carrier
SELECT x, leg FROM flights JOIN hops USING (x) ORDER BY flights.x, leg
SELECT * FROM flights JOIN hops USING (x) ORDER BY x, leg, label LIMIT 3
SELECT carrier, label FROM flights JOIN airlines USING (carrier) ORDER BY carrier, flights.x
SELECT carrier, count(*) FROM flights LEFT JOIN airlines USING (carrier) GROUP BY carrier ORDER BY carrier
SELECT carrier, count(*) FROM flights FULL JOIN airlines USING (carrier) GROUP BY ALL ORDER BY ALL
SELECT carrier, count(*) FROM flights NATURAL JOIN airlines GROUP BY ALL ORDER BY 1
SELECT carrier FROM flights RIGHT JOIN airlines USING (carrier) ORDER BY airlines.carrier, x
SELECT f.carrier c, a.label FROM flights f JOIN airlines a USING (carrier) ORDER BY c, f.x
SELECT x, row_number() OVER (ORDER BY x, leg) AS r FROM hops ORDER BY r
SELECT x, row_number() OVER (ORDER BY x, leg) AS r FROM hops QUALIFY r < 3 ORDER BY ALL
SELECT x, rank() OVER w AS r FROM hops WINDOW w AS (PARTITION BY leg ORDER BY x) ORDER BY leg, r, x
SELECT leg, x FROM hops QUALIFY row_number() OVER (PARTITION BY leg ORDER BY x) = 1 ORDER BY hops.leg
SELECT s FROM flights ORDER BY s.y LIMIT 4
SELECT s.y AS q FROM flights ORDER BY s.y LIMIT 4
SELECT l[1] FROM flights ORDER BY l[1] LIMIT 4
SELECT acme.hops.x FROM acme.hops ORDER BY acme.hops.x, acme.hops.leg
SELECT hops.x FROM acme.hops ORDER BY hops.x, leg
SELECT acme.hops.leg, count(*) FROM acme.hops GROUP BY acme.hops.leg ORDER BY acme.hops.leg
FROM hops ORDER BY ALL LIMIT 3
FROM hops SELECT leg, x ORDER BY x, leg
SELECT x FROM (SELECT x FROM hops UNION ALL SELECT x FROM flights) ORDER BY x
SELECT q.x FROM (SELECT x FROM hops UNION ALL SELECT x FROM flights ORDER BY hops.x LIMIT 3) q ORDER BY q.x
WITH q AS (SELECT x, leg FROM hops) SELECT * FROM q ORDER BY q.leg, q.x
WITH q AS (SELECT x, leg FROM hops ORDER BY ALL LIMIT 5) SELECT leg, count(*) FROM q GROUP BY q.leg ORDER BY q.leg
WITH q AS (SELECT x FROM hops UNION ALL SELECT x FROM flights ORDER BY -x LIMIT 4) SELECT * FROM q ORDER BY 1
SELECT leg, x FROM hops ORDER BY (leg, x)
SELECT leg, x FROM hops ORDER BY leg = 1, x, leg
SELECT leg, x FROM hops ORDER BY CASE WHEN leg = 1 THEN 0 ELSE x END, leg, x
SELECT leg, x FROM hops ORDER BY (SELECT max(carrier) FROM airlines) - leg, x
SELECT leg l, max(x) FROM hops GROUP BY leg ORDER BY hops.leg
SELECT leg l, max(x) m FROM hops GROUP BY leg ORDER BY l + m, l
SELECT leg, x FROM hops ORDER BY "LEG", "X"
SELECT "Leg", "x" FROM hops ORDER BY lEg, X
SELECT leg AS "select", x FROM hops ORDER BY "select", x
SELECT leg AS "a b", count(*) FROM hops GROUP BY "a b" ORDER BY "a b"
SELECT leg, count(*) FROM hops GROUP BY (leg) ORDER BY (leg)
SELECT leg, x, count(*) FROM hops GROUP BY (leg, x) ORDER BY leg, x
SELECT leg, count(*) FROM hops GROUP BY hops.leg ORDER BY hops.leg LIMIT 2
SELECT leg, count(*) c FROM hops GROUP BY ROLLUP (leg) ORDER BY leg NULLS FIRST
SELECT leg, count(*) c FROM hops GROUP BY ROLLUP (leg) ORDER BY grouping(leg), hops.leg
SELECT leg, x FROM hops ORDER BY leg, x LIMIT 10%
SELECT leg, x FROM hops ORDER BY leg, x LIMIT (SELECT 3)
SELECT leg, x FROM hops ORDER BY leg, x LIMIT 1 + 2
SELECT leg, x FROM hops ORDER BY leg, x OFFSET 20
SELECT x AS leg, leg AS x FROM hops ORDER BY leg, x
SELECT x AS leg, leg AS x FROM hops ORDER BY hops.leg, hops.x
SELECT x AS leg, leg AS x FROM hops GROUP BY ALL ORDER BY leg, x
SELECT max(x) AS x FROM hops GROUP BY leg ORDER BY x
SELECT max(x) AS x FROM hops GROUP BY leg ORDER BY max(x)
SELECT max(x) AS x FROM hops GROUP BY leg HAVING x > 3 ORDER BY leg
SELECT leg FROM hops GROUP BY leg HAVING count(*) = 6 ORDER BY leg
SELECT list(x ORDER BY x) FROM hops GROUP BY leg ORDER BY leg
SELECT string_agg(label, ',' ORDER BY label) s FROM hops GROUP BY leg ORDER BY s
SELECT x FROM flights UNION ALL (SELECT x FROM hops ORDER BY x LIMIT 2) ORDER BY 1
SELECT 1 AS x UNION ALL SELECT x FROM hops ORDER BY x
SELECT NULL AS x UNION ALL SELECT x FROM hops ORDER BY hops.x
SELECT x FROM hops UNION ALL SELECT x FROM flights UNION ALL SELECT carrier FROM airlines ORDER BY x
SELECT x FROM hops UNION ALL SELECT x FROM flights UNION ALL SELECT carrier FROM airlines ORDER BY carrier
SELECT x FROM hops UNION ALL SELECT x FROM flights UNION ALL SELECT carrier FROM airlines ORDER BY hops.x, x
SELECT x y FROM hops UNION ALL SELECT x z FROM flights ORDER BY z
SELECT x y, leg FROM hops UNION ALL SELECT x z, carrier FROM flights ORDER BY y + leg, y
SELECT leg, x FROM hops GROUP BY leg, x ORDER BY leg, x LIMIT 4
SELECT leg FROM hops, airlines WHERE leg = carrier ORDER BY airlines.label, hops.x
SELECT a.x, b.x FROM hops a JOIN hops b ON a.x = b.x AND a.leg < b.leg ORDER BY a.x, b.leg, a.leg
SELECT a.x, b.x AS x2 FROM hops a, hops b WHERE a.x = b.x ORDER BY ALL
SELECT a.x, b.x FROM hops a, hops b WHERE a.x = b.x ORDER BY 1, 2
SELECT EXISTS (SELECT 1 FROM flights f WHERE f.x = h.x) AS e, h.x FROM hops h ORDER BY e, h.x, h.leg
SELECT x, count(*) OVER () FROM hops ORDER BY ALL
SELECT DISTINCT x, count(*) OVER (PARTITION BY leg) c FROM hops ORDER BY c, x
SELECT unnest([x, leg]) AS u FROM hops ORDER BY u
SELECT unnest(l) FROM flights ORDER BY 1 LIMIT 5
SELECT hops FROM hops ORDER BY hops
SELECT hops FROM hops ORDER BY hops.x, hops.leg
SELECT count(*) FROM hops ORDER BY 1
SELECT count(*) FROM hops ORDER BY count(*)
SELECT sum(x) FROM hops ORDER BY sum(x) + 1
SELECT leg, sum(x) FILTER (WHERE x > 3) f FROM hops GROUP BY 1 ORDER BY f, 1
SELECT date_trunc('month', day) AS day, count(*) FROM flights GROUP BY date_trunc('month', day) ORDER BY day
SELECT date_trunc('month', day) AS day, count(*) FROM flights GROUP BY day ORDER BY day LIMIT 4
SELECT date_trunc('month', day) AS day, count(*) FROM flights GROUP BY 1 ORDER BY 1
SELECT extract(month FROM day), count(*) FROM flights GROUP BY ALL ORDER BY ALL
SELECT x::VARCHAR FROM hops ORDER BY x::VARCHAR, leg
SELECT x::VARCHAR FROM hops GROUP BY x::VARCHAR ORDER BY x::VARCHAR
SELECT x::VARCHAR, count(*) FROM hops GROUP BY ALL ORDER BY ALL
SELECT CASE WHEN x > 4 THEN 'a' ELSE 'b' END, count(*) FROM hops GROUP BY ALL ORDER BY ALL
SELECT CASE WHEN x > 4 THEN 'a' ELSE 'b' END AS k, count(*) FROM hops GROUP BY k ORDER BY k
SELECT x > 4, count(*) FROM hops GROUP BY x > 4 ORDER BY x > 4
SELECT leg, x FROM hops ORDER BY random() * 0, leg, x
SELECT x AS "hops.x" FROM hops ORDER BY "hops.x"
SELECT x, x FROM hops ORDER BY x
SELECT (x) FROM hops ORDER BY (x)
SELECT hops.x, h2.x FROM hops JOIN hops h2 USING (leg) ORDER BY ALL
SELECT leg, hops.x FROM hops JOIN hops h2 USING (leg) ORDER BY leg, 2
SELECT leg FROM hops JOIN hops h2 USING (leg) GROUP BY leg ORDER BY leg
SELECT hops.leg, h2.leg FROM hops JOIN hops h2 USING (leg) GROUP BY ALL ORDER BY ALL
SELECT leg, count(*) FROM hops SEMI JOIN airlines ON leg = carrier GROUP BY leg ORDER BY leg
SELECT x FROM hops ORDER BY x LIMIT NULL
SELECT x FROM hops LIMIT ALL
SELECT x FROM hops ORDER BY ALL LIMIT ALL OFFSET 1
SELECT * FROM hops UNION ALL SELECT * FROM hops h ORDER BY hops.leg, hops.x, label
SELECT -x, leg FROM hops UNION ALL SELECT carrier, 1 FROM airlines ORDER BY -x, leg
SELECT leg, x FROM hops ORDER BY (2) DESC, (1) LIMIT 4
SELECT flag, f.*, x AS z FROM flights f ORDER BY 3 DESC, x DESC LIMIT 3
SELECT flag, s.*, x FROM flights ORDER BY 3, 4 DESC LIMIT 3
SELECT small, unnest(CASE WHEN small > 0 THEN [7] END) AS w FROM flights ORDER BY small LIMIT 3
SELECT DISTINCT name.upper() AS u FROM flights ORDER BY u LIMIT 3
SELECT carrier FROM flights GROUP BY carrier HAVING x.sum() > 350 ORDER BY carrier
SELECT leg % 2 AS g, count(*) FROM hops GROUP BY leg UNION ALL SELECT kind, 0 FROM airlines ORDER BY leg % 2, count(*), kind
SELECT carrier, unnest(max(s)) AS q FROM flights GROUP BY carrier ORDER BY carrier
SELECT carrier, unnest(s) AS q FROM flights QUALIFY row_number() OVER (PARTITION BY carrier ORDER BY x) = 1 ORDER BY carrier
SELECT (carrier) AS c, x FROM flights ORDER BY (c), (x)
SELECT -x AS x, leg FROM hops ORDER BY (x), leg LIMIT 4
SELECT x, leg FROM hops ORDER BY +1, x, leg
SELECT x, leg FROM hops ORDER BY (+2), x, leg
SELECT x, leg FROM hops ORDER BY - -2, -(-1) LIMIT 9
SELECT x, leg FROM hops ORDER BY +x, +leg
SELECT leg, count(*) FROM hops GROUP BY - -1 ORDER BY -(-(1))
SELECT 5 AS a, count(*) FROM hops GROUP BY +1
SELECT +leg, count(*) FROM hops GROUP BY +leg ORDER BY +leg
SELECT x, leg FROM hops UNION ALL SELECT x, carrier FROM flights ORDER BY +1, - -1, 2
SELECT x, leg FROM hops ORDER BY x, leg FETCH FIRST 2 ROWS ONLY
SELECT x, leg FROM hops ORDER BY x, leg FETCH NEXT ROW ONLY
SELECT x, leg FROM hops ORDER BY x, leg OFFSET 3 ROWS FETCH NEXT (2 + 3) ROWS ONLY
SELECT leg, count(*) FROM hops GROUP BY leg ORDER BY leg FETCH FIRST 3 ROWS ONLY OFFSET 1 ROW
SELECT carrier, count(*) FROM flights GROUP BY carrier UNION ALL SELECT x, 1 FROM hops ORDER BY count(*) DESC, carrier
SELECT carrier, sum(x) / count(*) FROM flights GROUP BY carrier UNION ALL SELECT x, 1 FROM hops ORDER BY sum(x) / count(*), carrier
SELECT sum(x), carrier FROM flights GROUP BY carrier UNION ALL BY NAME SELECT carrier, 3 AS z FROM airlines ORDER BY sum(x), carrier, z
SELECT * REPLACE (-x AS x) FROM hops ORDER BY x, leg LIMIT 7
SELECT * RENAME (x AS leg, leg AS x) FROM hops ORDER BY x, leg LIMIT 7
SELECT s.* FROM (SELECT {'x': -x} AS s, x FROM hops) ORDER BY x LIMIT 7
"""


@pytest.mark.parametrize("sql", FORMS.strip().splitlines())
def test_a_result_is_ordered_and_grouped_as_duckdb_does(
    worlds: list[SpreadWorld], sql: str
) -> None:
    expected = worlds[0].expected(sql)
    for world in worlds:
        plan = world.plan(sql)
        try:
            got = world.run(plan)
        except duckdb.Error as error:
            raise AssertionError(f"{error}\n{plan.fragments[0].sql}") from error
        assert (got.names, got.types) == (expected.names, expected.types)
        if " ORDER BY " in sql.rsplit(")", 1)[-1]:
            assert got.rows == expected.rows, plan.fragments[0].sql
        else:
            assert sorted(got.rows) == sorted(expected.rows), plan.fragments[0].sql


PAGED = """
select leg, label from hops order by leg
select leg, label from hops order by leg desc
select * from hops order by leg nulls first
select label, x from hops where x > 3 or leg = 1 order by 2 desc
select h.* from hops h order by leg
select gap, name, x from flights order by gap
select gap, name, x from flights order by gap desc nulls first
select odd, x from flights where x % 2 = 0 order by odd
select x as a, leg from hops where a > 3 order by a
select x from flights where s.y > 30 order by carrier
select x from flights where name.upper() = 'N1' order by carrier
select s, x from flights order by carrier
select l, x as carrier from flights order by carrier % 3
select f.name, a.label from flights f join airlines a using (carrier) order by a.kind
select carrier, count(*) from flights group by carrier order by count(*)
select name, count(*) as n from flights group by name order by n desc
select name, count(*) as n, from flights group by name, order by n desc,
select leg % 2 as g, max(label) from hops group by x, leg order by g
select distinct leg, x from hops order by leg
select x, rank() over (order by leg) as r from hops order by r
select leg from hops union all select carrier from airlines order by leg
select leg, label from (select * from hops order by leg limit 7) order by leg
select s.* from flights order by carrier
select s.*, carrier from flights order by carrier desc
select * exclude (x) from hops order by leg
select * rename (x as y) from hops order by leg
select * replace (x % 2 as x) from hops order by x
select f.* exclude (s), a.kind from flights f join airlines a using (carrier) order by a.kind
select * from hops join airlines on leg = carrier order by kind
select unnest(s) from flights order by carrier
select t.* from (select s as t, carrier from flights) order by carrier
select * like 'l%' from hops order by cost
select leg from hops union all by name select carrier as leg, x, name from flights order by leg
select * from hops union by name select * exclude (s, l) from flights order by x % 2 = 0
with q as (select * exclude (x) from hops) select * from q order by leg
"""


@pytest.mark.parametrize("sql", PAGED.strip().splitlines())
def test_tied_rows_appear_on_exactly_one_page(worlds: list[SpreadWorld], sql: str) -> None:
    """Also check that the pages are consistent when each comes from a different executor."""
    size, known = 23, None
    for number, world in enumerate(worlds[:3]):
        rows: list[str] = []
        for start in range(0, 70, size):
            context = replace(world.context, seed=f"{number} {start}")
            page = f"{sql} limit {size}" + f" offset {start}" * bool(start)
            found = world.run(plan_query(page, context)).rows
            rows += found
        if " limit " not in sql:
            assert sorted(rows) == sorted(worlds[0].expected(sql).rows)
        known = known or rows
        assert rows == known
