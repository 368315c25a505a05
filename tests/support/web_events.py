"""Generated page events, and the statements of a web analytics dashboard.

Both tables are meant to be distributed by `KEY`. Every result is unique, including its order.
"""

from __future__ import annotations

from typing import Final

KEY: Final = "visitor_id"
DAYS: Final = 28
_EVENTS_PER_VISITOR: Final = 10


def _fraction(of: str, salt: int) -> str:
    """Return an expression for a reproducible random number from 0 to 1."""
    return f"((hash({of} + {salt << 40}) >> 11)::DOUBLE / {2**53})"


def _visitor(number: str, *, is_string: bool) -> str:
    return f"'v' || hex(hash({number}))" if is_string else f"(hash({number}) >> 1)::BIGINT"


def events(rows: int, pages: int, days: range = range(DAYS), *, string_key: bool = False) -> str:
    """Return the query for some `days` of a table with `rows` events, in the order of time.

    A session has one to eight events. The most active visitors have thousands of times the average
    number of sessions, and the popularity of the `pages` follows Zipf's law.
    """
    first, end = (day * rows // DAYS for day in (days.start, days.stop))
    number = f"({rows // _EVENTS_PER_VISITOR} * {_fraction('session_id', 1)} ** 2)::BIGINT"
    return f"""
        SELECT {_visitor(number, is_string=string_key)} AS visitor_id, session_id,
            TIMESTAMP '2024-01-01' + to_microseconds(i * {DAYS * 86_400_000_000 // rows}) AS ts,
            '/page/' || floor({pages} ** {_fraction("i", 2)})::INT AS page,
            CASE WHEN step < 70 THEN 'view' WHEN step < 90 THEN 'click'
                WHEN step < 97 THEN 'cart' ELSE 'purchase' END AS event_type,
            (20 - 150 * ln(1 - {_fraction("i", 3)}))::INT AS latency_ms
        FROM (
            SELECT i, i // 8 * 2 + (i % 8 > hash(i // 8) % 8)::INT AS session_id,
                hash(i) % 100 AS step
            FROM range({first}, {end}) AS t(i)
        )"""


def visitors(rows: int, *, string_key: bool = False) -> str:
    """Return the query for the visitors of a table with `rows` events."""
    return f"""
        SELECT {_visitor("i", is_string=string_key)} AS visitor_id,
            'country ' || floor(60 ** {_fraction("i", 4)})::INT AS country,
            ['desktop', 'phone', 'tablet'][1 + (hash(i + 1) % 3)::INT] AS device
        FROM range({rows // _EVENTS_PER_VISITOR + 1}) AS t(i)"""


STATEMENTS: Final = {
    "visitors": """
        SELECT ts::DATE AS day, count(DISTINCT visitor_id) AS visitors, count(*) AS events
        FROM events GROUP BY day ORDER BY day""",
    "top pages": """
        SELECT page, count(*) AS views FROM events WHERE event_type = 'view'
        GROUP BY page ORDER BY views DESC, page LIMIT 10""",
    "funnel": """
        WITH steps AS (
            SELECT visitor_id, min(ts) FILTER (WHERE event_type = 'view') AS viewed,
                min(ts) FILTER (WHERE event_type = 'cart') AS added,
                max(ts) FILTER (WHERE event_type = 'purchase') AS bought
            FROM events GROUP BY visitor_id
        )
        SELECT count(viewed) AS viewed, count(*) FILTER (WHERE added > viewed) AS added,
            count(*) FILTER (WHERE added > viewed AND bought > added) AS bought
        FROM steps""",
    "retention": """
        WITH cohorts AS (
            SELECT visitor_id, date_trunc('week', min(ts)) AS cohort FROM events GROUP BY visitor_id
        )
        SELECT cohort, date_diff('day', cohort, ts) // 7 AS week,
            count(DISTINCT visitor_id) AS visitors
        FROM events JOIN cohorts USING (visitor_id) GROUP BY cohort, week ORDER BY cohort, week""",
    "95th percentile": """
        SELECT event_type, quantile_cont(latency_ms, 0.95) AS p95
        FROM events GROUP BY event_type ORDER BY event_type""",
    "bounces": """
        SELECT count(*) AS sessions, avg((events = 1)::INT) AS bounce_rate, avg(seconds) AS seconds
        FROM (
            SELECT count(*) AS events, date_diff('second', min(ts), max(ts)) AS seconds
            FROM events GROUP BY visitor_id, session_id
        )""",
    "entry pages": """
        SELECT page, count(*) AS entries
        FROM (
            SELECT page FROM events
            QUALIFY row_number() OVER (PARTITION BY visitor_id, session_id ORDER BY ts) = 1
        )
        GROUP BY page ORDER BY entries DESC, page LIMIT 10""",
    "visitors by page": """
        SELECT page, count(DISTINCT visitor_id) AS visitors, avg(latency_ms) AS latency_ms
        FROM events GROUP BY page ORDER BY visitors DESC, page LIMIT 10""",
    "visitors by country": """
        SELECT v.country, count(DISTINCT e.visitor_id) AS visitors, count(*) AS views
        FROM events AS e JOIN visitors AS v ON v.visitor_id = e.visitor_id
        WHERE e.event_type = 'view' GROUP BY v.country ORDER BY visitors DESC, v.country""",
    "transitions": """
        SELECT previous, event_type, count(*) AS events
        FROM (
            SELECT event_type,
                lag(event_type) OVER (PARTITION BY visitor_id ORDER BY ts) AS previous
            FROM events
        )
        GROUP BY ALL ORDER BY ALL""",
    "new visitors": """
        SELECT count(DISTINCT visitor_id) AS visitors FROM events
        WHERE ts >= TIMESTAMP '2024-01-22'
            AND visitor_id NOT IN (SELECT visitor_id FROM events WHERE ts < TIMESTAMP '2024-01-22')
        """,
    "approximate visitors": """
        SELECT event_type, approx_count_distinct(visitor_id) AS visitors,
            approx_count_distinct(session_id) AS sessions
        FROM events GROUP BY event_type ORDER BY event_type""",
}
