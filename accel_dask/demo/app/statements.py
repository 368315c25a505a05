"""The dashboard's SQL. The backend sends these statements to the page, which runs them.

No statement mentions the airline. The gateway adds that condition from the token, so a user who
edits the SQL still sees only one airline's flights.

The user filters the charts by dragging across a histogram to select a range. `$brushed` identifies
that histogram. Each result is grouped by the bins of one chart, and also by the bins of that
histogram. The page can therefore redraw the chart for any selected range without another query.
"""

from __future__ import annotations

from typing import Any, Final

# Each condition compares a plain column with a parameter. Such conditions cannot fail, so the
# gateway needs no barrier between them and the row policy. A null parameter disables its filter.
_FLIGHTS: Final = """
WITH selected AS (
    SELECT origin, dest, dep_delay, distance,
        day - DATE '1970-01-01' AS day_bin,
        hour AS hour_bin,
        CASE WHEN dep_delay < -20 THEN 0 WHEN dep_delay >= 120 THEN 28
            ELSE (dep_delay + 20) // 5 END AS delay_bin,
        least(distance // 100, 27) AS distance_bin
    FROM flights
    WHERE ($day_from IS NULL OR day BETWEEN $day_from AND $day_to)
        AND ($hour_from IS NULL OR hour BETWEEN $hour_from AND $hour_to)
        AND ($delay_from IS NULL OR dep_delay BETWEEN $delay_from AND $delay_to)
        AND ($distance_from IS NULL OR distance BETWEEN $distance_from AND $distance_to)
        AND ($origin IS NULL OR origin = $origin)
        AND ($dest IS NULL OR dest = $dest)
)
SELECT CASE $brushed WHEN 'day' THEN day_bin WHEN 'hour' THEN hour_bin
        WHEN 'delay' THEN delay_bin WHEN 'distance' THEN distance_bin END AS brushed_bin,
"""

_TOTALS: Final = """
    count(*) AS flights,
    count(dep_delay) AS departed,
    count(*) FILTER (dep_delay < 15) AS on_time,
    coalesce(sum(dep_delay), 0) AS delay_minutes,
    sum(distance) AS miles
FROM selected GROUP BY ALL ORDER BY ALL
"""

_HISTOGRAM: Final = """
    CASE $chart WHEN 'day' THEN day_bin WHEN 'hour' THEN hour_bin
        WHEN 'delay' THEN delay_bin WHEN 'distance' THEN distance_bin END AS bin,
    count(*) AS flights
FROM selected GROUP BY ALL ORDER BY ALL
"""

_RANKING: Final = """
    CASE $chart WHEN 'origin' THEN origin WHEN 'dest' THEN dest END AS airport,
    count(*) AS flights
FROM selected GROUP BY ALL ORDER BY ALL
"""

STATEMENTS: Final = {
    "totals": _FLIGHTS + _TOTALS,
    "histogram": _FLIGHTS + _HISTOGRAM,
    "ranking": _FLIGHTS + _RANKING,
    "airports": "SELECT faa, name FROM airports ORDER BY faa",
}

_SAMPLE_FILTERS: Final = {
    "brushed": "hour",
    "day_from": "2013-06-01",
    "day_to": "2013-08-31",
    "hour_from": None,
    "hour_to": None,
    "delay_from": -10,
    "delay_to": 59,
    "distance_from": 200,
    "distance_to": 2499,
    "origin": "EWR",
    "dest": None,
}

SAMPLE_PARAMETERS: Final[dict[str, dict[str, Any]]] = {
    "totals": _SAMPLE_FILTERS,
    "histogram": _SAMPLE_FILTERS | {"chart": "distance"},
    "ranking": _SAMPLE_FILTERS | {"chart": "dest"},
    "airports": {},
}
"""Typical parameter values for each statement. The demo uses them to check the statements."""
