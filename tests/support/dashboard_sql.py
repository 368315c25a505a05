"""Typical dashboard statements over the tables of `planner_spread_world`."""

# ruff: noqa: E501

from __future__ import annotations

from typing import Final

_STATEMENTS: Final = r"""
FROM range(3)
SELECT range.range, g FROM range(10, 0, -3), generate_series(1, 2) g
SELECT range, r FROM range(3) r
FROM range(5, 7) WITH ORDINALITY AS r(i, n), LATERAL generate_series(1, 2) g
SELECT d::DATE AS d, count(x) FROM generate_series(DATE '2012-12-30', DATE '2013-01-04', INTERVAL 1 DAY) c(d) LEFT JOIN flights ON day = d AND x > 40 GROUP BY 1
SELECT d, count(*), sum(x) FROM flights JOIN range(DATE '2013-01-01', DATE '2013-01-04', '1 day') d ON day = d WHERE x < 20 GROUP BY d
SELECT i, count(*) FROM flights JOIN range(3) r(i) ON carrier = i GROUP BY i
SELECT i, median(x) FROM flights JOIN range(2 * 2) i ON carrier = i GROUP BY i
SELECT x, name FROM flights FULL JOIN range(5 * 11, 65) r(x) USING (x) WHERE x > 57
SELECT * FROM flights NATURAL JOIN range(3) x ORDER BY carrier LIMIT 2
SELECT count(*) FROM flights WHERE EXISTS (FROM range(3) x WHERE x = 2)
SELECT count(*) FROM flights WHERE x IN (FROM range(2 * 3))
SELECT count(*) FROM generate_series(current_date - 6, current_date, INTERVAL 1 DAY) c(d) LEFT JOIN flights ON day = d
SELECT count(*) FROM range(date_trunc('hour', now()) - INTERVAL 1 DAY, date_trunc('hour', now()), INTERVAL '1 hour')
SELECT unnest(generate_series(DATE '2013-01-31', DATE '2013-06-01', INTERVAL 1 MONTH))
WITH c AS (SELECT unnest(range(today() - 3, today(), INTERVAL 1 DAY)) AS d) SELECT count(d) FROM c
SELECT i, count(*) FROM flights, unnest(range(1 * 2)) u(i) GROUP BY i
SELECT min(d) FROM generate_series('2013-01-01 12:00', today(), '1 year') d
SELECT typeof(min(d)) FROM generate_series('2013-01-01 12:00', date_trunc('hour', now()), '1 year'::INTERVAL) d
SELECT x, range(2), unnest(range(2)) FROM flights WHERE x < 3
VALUES (1, 'a'), (2, NULL)
VALUES (3, 1), (1, 2), (2, 3) ORDER BY 1 LIMIT 2
(VALUES (1), (2))
VALUES (1) UNION ALL SELECT max(x) FROM flights
VALUES ((SELECT max(x) FROM flights)), ((SELECT min(x) FROM hops))
WITH v(x) AS (VALUES (1), (59)) SELECT name FROM v JOIN flights USING (x)
WITH v AS (FROM flights) VALUES ((SELECT count(*) FROM v))
SELECT word, sum(x) FROM flights JOIN (VALUES (1, 'a'), (2, 'b'), (2, 'c')) v(carrier, word) USING (carrier) GROUP BY word
SELECT v.x, count(f.x) FROM (VALUES (1), (99)) v(x) LEFT JOIN flights f USING (x) GROUP BY 1
FROM (VALUES (1), (99)) v(x) LEFT JOIN flights f USING (x) SELECT x, name
SELECT name FROM ((VALUES (1)) v(k) JOIN flights ON x = k)
SELECT name, col0 FROM flights, (VALUES (1), (2)) WHERE x = col0
SELECT count(*) FROM flights WHERE x IN (VALUES (1), (59))
SELECT count(*) FROM flights WHERE (x, carrier) NOT IN (VALUES (1, 2))
SELECT count(*) FROM flights WHERE x = ANY (VALUES (1), (59))
SELECT k, sum(v) FROM flights, LATERAL (VALUES ('x', x), ('gap', gap)) t(k, v) WHERE v > 20 GROUP BY k
SELECT k, sum(v) FROM flights, (VALUES ('x', x), ('gap', gap)) t(k, v) WHERE v > 20 GROUP BY k
SELECT x, (SELECT sum(v.gap) FROM hops, (VALUES (gap)) v(gap)) AS n FROM flights
SELECT x FROM flights ORDER BY x OFFSET 3 ROWS FETCH FIRST 2 ROWS ONLY
SELECT COLUMNS('^(x|ga.)$') FROM flights WHERE x > 55
SELECT max(COLUMNS('^ca|^da')), count(COLUMNS(* EXCLUDE (s))) AS "n_\0" FROM flights WHERE x > 30
SELECT carrier, count(COLUMNS('ga.')) FROM flights GROUP BY carrier
SELECT x, name FROM flights WHERE COLUMNS('^(ga|sm)') > 3 ORDER BY x LIMIT 3
SELECT COLUMNS(lambda c: c LIKE 'n%') FROM flights ORDER BY x DESC LIMIT 3
SELECT greatest(*COLUMNS(['gap', 'x'])) AS most FROM flights
SELECT COLUMNS('^x') + (SELECT max(leg) FROM hops) FROM flights
FROM (SELECT 59 - COLUMNS('^x') FROM flights) WHERE x < 3
FROM (SELECT COLUMNS('^(ga|sm)') AS c, x FROM flights) t(a, b) WHERE b < 2
SELECT x FROM flights ORDER BY COLUMNS('^(ca|x)') LIMIT 3
SELECT DISTINCT COLUMNS('^ca') FROM flights ORDER BY 1 LIMIT 3
PIVOT flights ON carrier IN (1, 2) USING sum(x), count(*) GROUP BY name ORDER BY name LIMIT 3
PIVOT flights ON carrier IN (1, 2), flag IN (true) USING sum(x) AS total GROUP BY day
PIVOT hops ON leg IN (0, 1)
PIVOT flights ON year(day) IN (2013 AS y) USING sum(x) + 1 GROUP BY name UNION ALL SELECT 'all', 0
WITH g AS (SELECT name, carrier, sum(x) AS n FROM flights GROUP BY ALL) PIVOT g ON carrier IN (1) USING sum(n)
WITH p AS (PIVOT hops ON leg IN (0, 1) USING sum(x)) SELECT count(*) FROM p
SELECT count(*) FROM hops PIVOT (sum(x) FOR leg IN (0, 1))
FROM flights PIVOT (sum(x) FOR carrier IN (1 AS x, 2 AS y) GROUP BY name) WHERE x > 60
FROM (SELECT x, carrier FROM flights WHERE x < 0) PIVOT (count(x) FOR carrier IN (1))
SELECT label, n1 FROM flights f PIVOT (sum(x) FOR name IN ('n1') GROUP BY carrier) p JOIN airlines USING (carrier)
SELECT 12 IN (SELECT a FROM flights PIVOT (count(*) FOR carrier IN (1 AS a) GROUP BY carrier)) AS has
SELECT 4 IN (SELECT a FROM flights PIVOT (count(*) FOR carrier IN (1 AS a) GROUP BY flag)) AS has
FROM (flights JOIN airlines USING (carrier)) PIVOT (sum(x) FOR kind IN (0 AS x) GROUP BY name) WHERE x > 60
UNPIVOT hops ON x, leg INTO NAME what VALUE amount
UNPIVOT (SELECT sum(x) AS a, sum(gap) AS b FROM flights) ON COLUMNS(*)
SELECT k, x FROM flights UNPIVOT (x FOR k IN (x, gap)) WHERE x < 3
SELECT k, x FROM (UNPIVOT flights ON x, gap INTO NAME k VALUE x) WHERE x < 3
SELECT k, x FROM ((FROM flights) UNPIVOT (x FOR k IN (x, gap))) WHERE x < 3
SELECT carrier, count(*) FROM flights UNPIVOT INCLUDE NULLS (v FOR k IN (x, gap)) GROUP BY carrier
FROM (VALUES (1, 2)) v(a, b) UNPIVOT (n FOR k IN (a, b))
SELECT count(*), count(DISTINCT x) FROM flights USING SAMPLE 7
SELECT count(*) FROM flights f TABLESAMPLE reservoir(7 ROWS)
SELECT count(*) FROM flights TABLESAMPLE (7 ROWS), hops TABLESAMPLE 2
SELECT count(*) FROM flights JOIN airlines USING (carrier) USING SAMPLE 7 ROWS
SELECT count(*) FROM (FROM flights WHERE x > 40) USING SAMPLE 7
SELECT count(*) FROM (FROM flights) TABLESAMPLE 7
SELECT count(*) FROM flights USING SAMPLE reservoir(50%)
SELECT count(*) FROM (SELECT x, name FROM flights USING SAMPLE 7 ORDER BY x LIMIT 5)
SELECT x FROM flights WHERE x > 50 USING SAMPLE 100 PERCENT (bernoulli)
SELECT count(*) FROM flights TABLESAMPLE bernoulli(0%)
SELECT list_transform([1, 2], lambda i: i * x), list_filter(range(5), lambda i: i < carrier) FROM flights WHERE x > 55
SELECT carrier, list_transform([1, 2], lambda i: i * carrier) AS l2, count(*) FROM flights GROUP BY carrier
SELECT list_transform([1], lambda i: hops) AS r FROM hops
SELECT x, name FROM flights WHERE list_filter([1, 2], lambda X: x = gap) <> [] ORDER BY x LIMIT 3
SELECT format('{:>6.1f} {{}} {}', sum(delay), carrier), printf('%05d%%', count(*)) FROM flights GROUP BY carrier
SELECT lpad(carrier::VARCHAR, 2, '0'), rpad(name, 4, '.'), count(*) FROM flights GROUP BY 1, 2
SELECT count(*) FROM flights WHERE name COLLATE NOCASE = 'N1'
SELECT count(*) FROM flights WHERE name = 'N1' COLLATE NOCASE
SELECT count(*) FROM flights WHERE name = 'N1'::VARCHAR COLLATE NOCASE
SELECT count(*) FROM flights WHERE name IN ('N1', 'N2' COLLATE NOCASE)
SELECT count(*) FROM flights WHERE name BETWEEN 'N1' AND 'Ñ3' COLLATE NOCASE.NOACCENT
SELECT count(*) FROM (SELECT name COLLATE NOCASE AS name FROM flights) WHERE name = 'N1'
SELECT count(*) FROM (SELECT * REPLACE (name COLLATE NOCASE AS name) FROM flights) WHERE name = 'N1'
SELECT count(*) FROM (SELECT 'a' COLLATE NOCASE AS name UNION ALL SELECT name FROM flights) WHERE name = 'N1'
SELECT count(*) FROM flights JOIN (VALUES ('N1' COLLATE NOCASE)) v(name) USING (name)
SELECT count(*) FROM flights GROUP BY if(x < 30, name, upper(name)) COLLATE NOCASE
SELECT count(DISTINCT if(x < 30, name, upper(name)) COLLATE NOCASE) FROM flights
SELECT x FROM flights ORDER BY if(x < 30, name, upper(name)) COLLATE NOCASE, x LIMIT 6
SELECT count(*) FROM flights WHERE name !~ '[12]' AND name!~*'N3' AND name ~* 'N'
SELECT name !~ '1', count(*) FROM flights WHERE name !~~ 'n2%' AND name !~~* 'N3' GROUP BY 1
SELECT date("at"), count(*), sum(x) FROM flights WHERE DATE("at") >= date('2013-01-02') GROUP BY date("at")
SELECT x, date("at") + 1 FROM flights WHERE date(day) < '2013-01-03'
SUMMARIZE airlines
SUMMARIZE (SELECT name FROM flights) UNION ALL (SELECT label FROM hops)
SUMMARIZE acme.nothing
SUMMARIZE SELECT name, note, flag FROM flights WHERE x > 30
SUMMARIZE (SELECT name, max(note) FROM flights GROUP BY name)
SUMMARIZE WITH f AS (FROM flights) SELECT name FROM f ORDER BY x LIMIT 3
SELECT column_name, column_type, min, max, count, null_percentage FROM (SUMMARIZE hops) WHERE column_name <> 'leg'
"""
STATEMENTS: Final = tuple(_STATEMENTS.strip().splitlines())
"""Every statement has a deterministic result."""
