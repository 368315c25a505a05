"""Generates valid and invalid requests for the tables of `twin_sites`.

A request is built from a statement template and from expressions that are drawn for the template's
fields. An invalid request has one expression that is replaced with a faulty one. Each statement has
one correct result, regardless of how the rows are stored.
"""

from __future__ import annotations

import datetime as dt
import random
import re
from dataclasses import dataclass
from typing import Final

from twin_sites import COLUMNS, FACTS, HIDDEN_COLUMNS, HIDDEN_LABELS, PRIORITIES, STAGES, USERS

PROTOCOLS: Final = ("flight", "http", "postgres", "mysql")
_DIALECTS: Final = {"flight": "d", "http": "d", "postgres": "p", "mysql": "m"}

# Each choice starts with the dialects that it is written for: DuckDB, PostgreSQL and MySQL. The
# mark "!" means that DuckDB on the visible data is no oracle. Examples are the order of an ENUM, and
# a computed date part, which is refused beside a TIMESTAMP_NS column.
_GRAMMAR: Final = {
    "statement": """
        dpm SELECT {measure} AS a, {measure} AS b FROM {table} t WHERE {filter}
        dpm SELECT {measure} AS a FROM {table} t
        dpm SELECT count(DISTINCT id) AS a, {measure} AS b FROM {table} t
        dpm SELECT {key} AS k, {measure} AS a FROM {table} t WHERE {filter} GROUP BY 1
        dpm SELECT {key} AS k, {measure} AS a FROM {table} t GROUP BY 1
        dpm SELECT region, {stored} AS a FROM visits t WHERE {period} GROUP BY region
        dpm SELECT {key} AS k, count(*) AS n FROM {table} t GROUP BY 1 HAVING {measure} IS NOT NULL
        dpm SELECT id, {value} AS v FROM {table} t WHERE {filter} ORDER BY id DESC LIMIT {count}
        dpm SELECT seen, id FROM {table} t WHERE {filter} ORDER BY seen DESC LIMIT {count}
        dpm SELECT * FROM {table} t WHERE id < {count} AND {filter}
        dpm SELECT DISTINCT {key} AS k FROM {table} t WHERE {filter}
        dpm SELECT w.name, {measure} AS a FROM {table} t JOIN wards w USING (ward) WHERE {ward} GROUP BY 1
        dpm SELECT w.name, {stored} AS a FROM visits t JOIN wards w USING (ward) WHERE w.name <> 'US' GROUP BY 1
        dpm SELECT w.name, {measure} AS a FROM {table} t LEFT JOIN wards w USING (ward) GROUP BY 1
        d!  SELECT max(name) AS m, {measure} AS a FROM ({table} t JOIN wards enclosed USING (ward)) WHERE {filter}
        d   SELECT {measure} AS a FROM (SELECT * EXCLUDE ({hidden}) FROM {table}) t WHERE {filter}
        d   SELECT fee > 50 AS k, {stored} AS a FROM visits t GROUP BY 1
        dpm SELECT w.name, count(id) AS n FROM wards w LEFT JOIN {table} t ON t.ward = w.ward AND {filter} GROUP BY 1
        dpm SELECT name FROM wards w WHERE {ward} AND ward IN (SELECT ward FROM {table} t WHERE {filter})
        dpm SELECT name FROM wards w WHERE EXISTS (SELECT 1 FROM {table} t WHERE t.ward = w.ward AND {filter})
        dpm WITH g AS (SELECT {key} AS k, {measure} AS a FROM {table} t GROUP BY 1) SELECT count(*) AS n, max(a) AS m FROM g
        dpm SELECT max(r) AS m FROM (SELECT rank() OVER (PARTITION BY {key} ORDER BY id) AS r FROM {table} t WHERE {filter}) s
        d!  SELECT max(id) AS m FROM (SELECT id, row_number() OVER (PARTITION BY ward ORDER BY id DESC NULLS FIRST) AS newest FROM {table} t WHERE fee > {count}) s WHERE newest = 1
        dp  SELECT DISTINCT ON (code) code, fee, email FROM {table} t ORDER BY code, id DESC NULLS LAST
        dpm SELECT sum(fee) AS a FROM (SELECT *, row_number() OVER (PARTITION BY code ORDER BY id DESC) AS n FROM {table} t) s WHERE n = 1
        d!  SELECT list(fee ORDER BY fee)[CAST(floor(0.9 * (count(fee) - 1)) + 1 AS BIGINT)] + list(fee ORDER BY fee)[CAST(floor(0.9 * (count(fee) - 1)) + 1 AS BIGINT)] AS p FROM {table} t WHERE {filter}
        dpm SELECT count(*) AS n FROM {table} t JOIN {table} u USING (id) WHERE t.fee > {count} AND u.day < {date}
        dpm SELECT count(v IS NULL) AS n FROM (SELECT {value} AS v FROM {table} t WHERE {filter} LIMIT {count}) s
        dpm SELECT ward FROM {table} t WHERE {filter} EXCEPT SELECT ward FROM wards w WHERE {ward}
        dpm SELECT max({hidden}) AS m FROM (SELECT region AS {hidden} FROM {table} t) s WHERE {hidden} > {label}
        d!  SELECT max({hidden}) AS m FROM (SELECT region AS {hidden} FROM {table} t WHERE fee > {count}) wrapped
        dpm SELECT {measure} AS a FROM {table} t WHERE day = (SELECT max(day) FROM {table})
        d!  SELECT count(*) AS n FROM notes WHERE day > (SELECT max({hidden}) FROM notes)
        dpm SELECT {measure} AS a FROM notes t WHERE id > (SELECT min(id) + {count} FROM notes)
        dp  SELECT d, {measure} AS a FROM (VALUES (DATE '2026-03-02'), (DATE '2026-03-09')) g(d) LEFT JOIN {table} t ON day = d GROUP BY 1
        dp  SELECT d, {measure} AS a FROM generate_series(DATE {date}, DATE {date}, INTERVAL '1 day') g(d) LEFT JOIN {table} t ON day = d::DATE GROUP BY 1
        dp  WITH p AS (SELECT DATE {date} AS d) SELECT {measure} AS a FROM {table} t WHERE day {operator} (SELECT d FROM p)
        dpm SELECT ward, (SELECT {stored} FROM visits t WHERE region = w.name AND {period}) AS a FROM wards w
        d!  SELECT count(*) AS n FROM (SELECT 'EU' AS {hidden}) w WHERE EXISTS (SELECT * FROM visits WHERE region = {hidden})
        d!  WITH p AS (SELECT DATE '2000-01-01' AS {hidden}) SELECT count(*) AS n FROM {table} t, p WHERE day > {hidden}
        dpm SELECT {measure} AS a FROM {table} t WHERE {filter} AND (1 = 1 OR {filter}) AND (0 = 1 OR {filter})
        dpm SELECT {measure} AS a FROM (SELECT * FROM {table} t ORDER BY day) t WHERE {filter}
        dpm SELECT k, a FROM (SELECT {key} AS k, {measure} AS a FROM {table} t WHERE {period} GROUP BY 1) s WHERE abs(length(concat(k, 'x'))) > 0
        dpm WITH b AS (SELECT * FROM visits t WHERE {period}) SELECT {stored} AS a FROM b UNION ALL SELECT {stored} FROM b
        dpm SELECT max(fee) AS m FROM (SELECT fee FROM visits t WHERE {period} UNION ALL SELECT fee FROM visits) s
        d   SELECT {measure} FROM {table} t UNION ALL SELECT max(n) + 1 FROM shared ORDER BY max(n) + 1
        d   SELECT day, max({value}) AS v FROM spread t GROUP BY day
        d   SELECT fee + 1 AS g FROM spread t WHERE g > (SELECT avg(fee) FROM spread) + {count}
        d   SELECT {measure}, {measure} FROM {table} t
        d   SELECT count(*) AS n FROM (FROM shared USING SAMPLE 3 ROWS) s, {table} t WHERE {filter}
        d   SELECT typeof(coalesce({hidden}, {label})) AS k FROM (SELECT NULL AS {hidden}) s, {table} t LIMIT 1
        d   SELECT DISTINCT typeof(coalesce({hidden}, {label})) AS k FROM {table} t, (SELECT NULL::VARCHAR) s({hidden})
        d   SELECT DISTINCT typeof(greatest({hidden}, {label})) AS k FROM (SELECT COLUMNS('region') AS {hidden} FROM {table}) s
        d!  SELECT avg({hidden}) AS a FROM (SELECT day AS {hidden} FROM {table} t WHERE id = 0) s
        d!  SELECT avg(day) AS a, current_user AS u FROM {table} t WHERE id = 0
        d!  SELECT count(*) AS n FROM acme.visits WHERE acme.visits.fee > {count}
        d   SELECT max(date_part('year', opened)) AS y, {measure} AS a FROM {table} t JOIN wards w USING (ward)
        d   SELECT count(*) AS n FROM {table} t, range(date_part('day', now() - now())::INT + 2) r WHERE {filter}
        d   SELECT COLUMNS('^(id|dia|rem|born)') FROM {table} t WHERE id < {count}
        d   SELECT to_json(t) AS j FROM {table} t WHERE id = 0
        d   SELECT * FROM (PIVOT {table} ON region IN ('EU', 'Atlantis') USING count(*) GROUP BY ward)
        dpm! EXPLAIN SELECT {measure} AS a FROM {table} t WHERE {filter}
        dpm! EXPLAIN ANALYZE SELECT {key} AS k, {measure} AS a FROM {table} t WHERE {filter} GROUP BY 1
        dpm! SUMMARIZE SELECT * FROM {table} t WHERE (id < {count} OR id IS NULL OR id > 1e15) AND id > 0 AND id % 16 = 1
    """,
    "measure": """
        dpm {stored}
        dpm {stored}
        dpm count(DISTINCT id)
        dpm count(DISTINCT {key})
        dpm max({value})
        dpm min({key})
        dpm sum(CASE WHEN {filter} THEN 1 ELSE 0 END)
        dpm round(avg(fee), 3)
        dp  count(*) FILTER (WHERE {filter})
        dp  sum(CAST(code AS INTEGER))
        d   median(fee)
    """,
    "stored": """
        dpm count(*)
        dpm sum(fee)
        dpm max(fee)
    """,
    "key": """
        dpm region
        dpm stage
        dpm email
        dpm day
        dpm upper(region)
        dpm extract(year FROM day)
        dp  date_trunc('month', day)
        dp  date_trunc('hour', day)
        dp  date_trunc('week', seen)
        dp  CAST(seen AT TIME ZONE {zone} AS DATE)
        d!  date_part(if(fee > 50, 'year', 'month'), day)
        m   date_format(day, '%Y-%m')
        m   date(convert_tz(seen, 'UTC', {zone}))
    """,
    "value": """
        dpm {key}
        dpm fee
        dpm fee * 3
        dpm coalesce(stage, {label})
        dpm concat(email, code)
        dpm CASE WHEN {filter} THEN stage ELSE {label} END
        dp  CAST(fee AS SMALLINT)
    """,
    "filter": """
        dpm {period}
        dpm {period}
        dpm ({filter} AND {filter})
        dpm ({filter} OR {filter})
        dpm NOT ({filter})
        dpm id > {id}
        dpm fee BETWEEN {count} AND 4611686018427387904
        dpm region IN ('EU', 'Atlantis')
        dpm stage {operator} {label}
        dpm email {operator} 'b'
        dpm clinic {operator} 2
        dpm code LIKE 's%'
        dpm fee * 4 > {count}
        dpm day < current_date - INTERVAL '400' DAY
        dp  CAST(code AS INTEGER) > 3
        dp  CAST(code AS INTEGER) BETWEEN 1 AND 21
    """,
    "period": """
        dpm day {operator} {date}
        dpm seen >= {date}
        dpm seen >= {time} AND seen < '2026-04-02 10:30:00'
    """,
    "ward": """
        dpm w.ward < 3
        dpm w.diagnosis {operator} {label}
        dpm! w.priority {operator} {priority}
        dpm! coalesce(w.priority, {priority}) {operator} {priority}
    """,
    # A faulty expression, in which {old} is the expression that it replaces.
    "fault": """
        dpm {hidden}
        dpm t.{hidden}
        dpm {misspelled}
        dpm {hidden} {operator} {label}
        dpm nosuch {operator} {label}
        dpm! coalesce({hidden}, {label}) {operator} {label}
        dpm (SELECT max({hidden}) FROM {table} x)
        dpm (SELECT count(*) FROM members WHERE level > {label})
        dpm (SELECT id FROM {table} x WHERE id < 100)
        dpm sum(sum({old}))
        dpm upper({old}, 1)
        dpm {old} ) + (
        dp  ({old}).x
        dp  ({old}).x
        dp  ({old})[1][2] + DATE '2026-01-01' + DATE '2026-01-01'
        dp  CAST({old} AS UUID)
        d   struct_extract({old}, 'x')
        d   list_transform([1], lambda x: ({old}).y)
        d   strftime(DATE '2026-01-01', ({old})::VARCHAR)
        d   lag({old}) OVER (ORDER BY nosuch)
        d   quantile_cont(fee, {old})
    """,
}
_EXPRESSIONS: Final = frozenset(["measure", "stored", "key", "value", "filter", "period", "ward"])
_FIELD: Final = re.compile(r"\{(\w+)\}")
_MAX_DEPTH: Final = 3
_INVALID_SHARE: Final = 0.3


@dataclass(frozen=True, slots=True)
class Request:
    user: str
    protocol: str
    sql: str
    time_zone: str
    has_oracle: bool
    """Whether DuckDB returns the correct result if it runs `sql` on the visible data."""


def request_of(seed: int, number: int) -> Request:
    """Return the request with the given number. The protocols take turns."""
    draw, protocol = random.Random(f"{seed}/{number}"), PROTOCOLS[number % len(PROTOCOLS)]
    writer = _Writer(draw, _DIALECTS[protocol])
    sql = writer.expanded("statement", 0)
    zone = draw.choice(["UTC"] * 4 + ["Asia/Tokyo"]) if protocol == "flight" else "UTC"
    has_oracle = writer.has_oracle and _DIALECTS[protocol] == "d" and zone == "UTC"
    return Request(draw.choice([*USERS, "ann"]), protocol, sql, zone, has_oracle)


class _Writer:
    def __init__(self, draw: random.Random, dialect: str) -> None:
        self._draw, self._dialect = draw, dialect
        self._needs_fault = draw.random() < _INVALID_SHARE
        self._hidden = draw.choice(HIDDEN_COLUMNS)
        self.has_oracle = True

    def expanded(self, field: str, depth: int, old: str = "") -> str:
        if field not in _GRAMMAR:
            return old if field == "old" else self._word(field)
        lines = (line.split(None, 1) for line in _GRAMMAR[field].strip().splitlines())
        marks, template = self._draw.choice([
            (marks, template)
            for marks, template in lines
            if self._dialect in marks and (depth < _MAX_DEPTH or f"{{{field}}}" not in template)
        ])  # fmt: skip
        self.has_oracle &= "!" not in marks
        sql = _FIELD.sub(lambda found: self.expanded(found[1], depth + 1, old), template)
        if self._needs_fault and field in _EXPRESSIONS and self._draw.random() < 1.5 / (depth + 1):
            self._needs_fault = False
            return self.expanded("fault", depth, sql)
        return sql

    def _word(self, field: str) -> str:
        draw = self._draw
        # Most days have visible rows. The others have only the hidden rows of one side.
        day = dt.date(2026, 3, 1) + dt.timedelta(draw.choice([50, 50, 250]) * draw.uniform(-1, 1))
        name = draw.choice([*HIDDEN_COLUMNS, *COLUMNS])
        return {
            "table": draw.choice([*FACTS, "visits", "spread", "ledger", "billing"]),
            "hidden": self._hidden,
            "misspelled": f"{name}e",
            "label": repr(draw.choice([*HIDDEN_LABELS, *STAGES, "zzz"])),
            "priority": repr(draw.choice([*PRIORITIES, *PRIORITIES, "gold"])),
            "operator": draw.choice(["<", "<=", ">", ">=", "=", "<>"]),
            "count": str(draw.randint(1, 60)),
            "id": str(draw.randint(-10_000, 140_000)),
            "date": f"'{day}'",
            "time": f"'{day} {draw.randrange(24):02}:15:00'",
            "zone": repr(draw.choice(["Europe/Berlin", "America/New_York"])),
        }[field]
