"""Tests which queries an executor may run on one thread and without DuckDB's optimizer.

The periods of such queries are printed as literals.
"""

from __future__ import annotations

import itertools
from dataclasses import replace
from typing import Any

import duckdb
import pytest
from event_routes import EVENTS, HOURS, events_context

from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.ticket import decode_ticket, tenant_key, verify
from accel_dask.model.tenant import MIB
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.verdict import SMALL_ROWS
from accel_dask.sql.cache import CacheBudget, StatementCache
from flightsql_gateway.pipeline.execution.tickets import ticket_of

LOOKUP = "SELECT * FROM events WHERE kind = 1"


def context_of(hosts: int = 1, ts: str = "TIMESTAMP", **sizes: Any) -> PlanContext:
    """Return a context with one shard of the given size on each host, and without statistics."""
    context = events_context(1, hosts, (), hosts, ts=ts)
    route = context.routing.datasets[EVENTS]
    sizes = {"rows": 1000, "source_bytes": 1000, "stats": ()} | sizes
    route = replace(route, shards=tuple(replace(shard, **sizes) for shard in route.shards))
    return replace(context, routing=RoutingTable(1, {EVENTS: route}, {}, {}, b""))


def is_small(sql: str, context: PlanContext) -> bool:
    signed = ticket_of(plan_query(sql, context), b"key", 1, "q", "user")
    return decode_ticket(verify(signed, tenant_key(b"key", context.tenant))).is_small


@pytest.mark.parametrize(
    "sql",
    [
        LOOKUP,
        "SELECT x FROM events WHERE s IN ('a', 'b') AND ts < DATE '2025-01-09' + INTERVAL 1 DAY",
        "SELECT date_trunc('month', ts) AS m, round(avg(x), 2) AS a FROM events GROUP BY 1",
        "SELECT s, min(s), count(s) FROM events WHERE s IS NOT NULL GROUP BY s ORDER BY s",
        "SELECT kind, count(*) FILTER (x > 1) AS n FROM events GROUP BY ALL ORDER BY n LIMIT 3",
        "SELECT sum(CASE WHEN coalesce(s, '') = 'a' THEN x END) / nullif(count(*), 0) FROM events",
    ],
)
def test_cheap_select_is_small(sql: str) -> None:
    assert is_small(sql, context_of())


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM events JOIN events AS other USING (kind)",
        "SELECT count(*) FROM events, (VALUES (1)) AS v",
        "SELECT x FROM (SELECT x, kind FROM events) WHERE kind = 1",
        "SELECT x FROM events WHERE EXISTS (SELECT 1 WHERE x > 1)",
        "WITH c AS (FROM events) FROM c",
        "SELECT kind, sum(x) FROM events GROUP BY ROLLUP (kind)",
        "SELECT count(DISTINCT x) FROM events",
        "SELECT sum(x) OVER () FROM events",
        "SELECT sha256(s) FROM events LIMIT 1",
        "SELECT x FROM events WHERE regexp_matches(s, 'a+') AND kind = 1",
        "SELECT x FROM events WHERE s ILIKE '%a%' AND kind = 1",
        "SELECT x FROM events WHERE kind::VARCHAR LIKE '%1%1%'",
        "SELECT x FROM events WHERE lower(coalesce(s, '')) = 'a' AND kind = 1",
        "SELECT x FROM events WHERE s::JSON IS NULL AND kind = 1",
        "SELECT x FROM events WHERE s > coalesce(s, '') AND kind = 1",
        "SELECT s AS a FROM events WHERE upper(a) = 'A' AND kind = 1",
        "SELECT lower(max(s)) FROM events GROUP BY kind LIMIT 1",
        "SELECT x FROM events WHERE s = 'b' COLLATE noaccent",
        "SELECT x FROM events WHERE 'needle' IN s",
        "SELECT x FROM events WHERE s = 1",
        "SELECT x FROM events ORDER BY ts DESC LIMIT 5",
        "SELECT unnest([x, kind]) FROM events",
        "SELECT x FROM events WHERE random() < 0.5",
        "SELECT age(ts) FROM events",
        "SELECT x FROM events USING SAMPLE 5",
        "SELECT count(*) FROM range(5)",
    ],
)
def test_other_statement_is_not_small(sql: str) -> None:
    assert not is_small(sql, context_of())


@pytest.mark.parametrize(("condition", "expected"), [("s LIKE '%a%'", False), ("s = 'a'", True)])
def test_separately_compiled_filter_counts(condition: str, expected: bool) -> None:
    cache = StatementCache(CacheBudget(100, 2**24))
    plan = plan_query(f"{LOOKUP} AND {condition}", context_of(), cache)
    assert plan.filtered
    assert plan.verdict.is_small is expected


def test_grouping_by_a_sort_key_is_small_for_fewer_rows() -> None:
    key = "icu_sort_key(replace({}, 'a', 'b'), 'und')"
    grouped = f"SELECT min(s) FROM events GROUP BY kind, {key.format('s')}"
    assert is_small(f"{grouped} ORDER BY {key.format('min(s)')} LIMIT 5", context_of())
    assert not is_small(grouped, context_of(rows=SMALL_ROWS))
    assert not is_small(f"{grouped} HAVING kind = 1", context_of())
    assert not is_small(f"SELECT x FROM events WHERE {key.format('s')} = 'a'", context_of())


def test_table_must_be_small_and_on_one_host() -> None:
    assert is_small(LOOKUP, context_of(rows=SMALL_ROWS))
    assert not is_small(LOOKUP, context_of(rows=SMALL_ROWS + 1))
    assert not is_small(LOOKUP, context_of(rows=None))
    assert not is_small(LOOKUP, context_of(source_bytes=17 * MIB))
    assert not is_small(LOOKUP, context_of(hosts=2))


def test_small_rollup_counts_unless_it_has_edges() -> None:
    sql, context = "SELECT sum(x) FROM events WHERE ts >= '{}'", events_context(1, 1, [HOURS])
    assert is_small(sql.format("2025-01-02 10:00:00"), context)
    assert not is_small(sql.format("2025-01-02 10:30:00"), context)


LIMITS = [
    "'2025-01-02'", "'2025-01-02 10:30'", "'2025-01-02 01:00:00+02'", "'infinity'", "NULL",
    "DATE '2025-01-01' + 1", "DATE '2024-12-02' + INTERVAL '1 month'", "make_date(2025, 1, 3)",
    "TIMESTAMP '2025-01-02'", "TIMESTAMP '2025-01-01 23:59:59.999999'",
    "TIMESTAMPTZ '2025-01-02 01:00:00+02'", "date_trunc('day', TIMESTAMP '2025-01-03 10:30')",
    "TIMESTAMP '0001-01-01 00:00:01'", "TIMESTAMP '9999-12-31 12:00:00'",
]  # fmt: skip
TIMES = [
    "-infinity", "0001-01-01", "2025-01-01 23:00", "2025-01-01 23:59:59.999999", "2025-01-02",
    "2025-01-02 00:00:00.000001", "2025-01-02 10:30", "2025-01-03", "9999-12-31", "infinity", None,
]  # fmt: skip


def printed_condition(condition: str, context: PlanContext) -> str:
    plan = plan_query(f"SELECT count(*) FROM events WHERE {condition}", context)
    sql = plan.fragments[0].sql
    return sql.rpartition(" WHERE ")[2] if plan.datasets[0].shards else "false"


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE"])
def test_printed_limits_select_the_same_rows(kind: str) -> None:
    context, operators = context_of(ts=kind), ("<", "<=", ">", ">=")
    conditions = [
        *(f"ts {sign} {limit}" for sign in operators for limit in LIMITS),
        *(f"({limit}) {sign} (ts)" for sign in operators for limit in LIMITS),
        *(f"ts BETWEEN {low} AND {high}" for low, high in itertools.product(LIMITS, LIMITS[::2])),
        *(f"(kind < 3 OR kind > 4) AND ({limit} > ts AND NOT kind = 1)" for limit in LIMITS),
        *(f"ts <= {limit} AND kind > 2 AND ts > DATE '2025-01-01'" for limit in LIMITS),
        *(f"kind>2 AND({limit}<ts)AND(ts)BETWEEN'2025-01-01'AND'2025-01-03'" for limit in LIMITS),
        *(f"kind = 9 OR ts <= {limit} AND kind > 2" for limit in LIMITS),
    ]
    printed = [printed_condition(condition, context) for condition in conditions]
    assert sum(f"' AS {kind})" in one for one in printed) > len(conditions) / 3
    with duckdb.connect() as plain:
        plain.execute("SET TimeZone = 'UTC'")
        columns = f"unnest(?)::{kind} AS ts, unnest(range({len(TIMES)})) AS kind"
        plain.execute(f"CREATE TABLE events AS SELECT {columns}", [TIMES])
        for both in zip(conditions, printed, strict=True):
            expected, found = (
                plain.sql(f"SELECT kind FROM events WHERE {one}").fetchall() for one in both
            )
            assert found == expected, both


def test_only_a_small_table_gets_literals() -> None:
    condition = "ts <= DATE '2025-01-01' + INTERVAL '36 hours'"
    assert printed_condition(condition, context_of(ts="DATE")) == "ts < CAST('2025-01-03' AS DATE)"
    assert printed_condition(condition, context_of(ts="DATE", rows=10**6)) == condition


def test_period_of_a_large_table_keeps_the_casts_of_its_instants() -> None:
    printed = printed_condition("ts > TIMESTAMPTZ '2025-01-01'", context_of(ts="DATE", rows=10**6))
    assert printed == "ts > CAST(TIMESTAMPTZ '2025-01-01' AS TIMESTAMP)"


@pytest.mark.parametrize(
    "condition",
    [
        "ts >= DATE '2025-01-02' AND ts < DATE '2025-01-09' AND kind > 1",
        "ts BETWEEN '2025-01-02' AND '2025-01-08' AND kind > 1",
        "((DATE '2025-01-09' > (ts)) AND (DATE '2025-01-01' + 1 <= ts)) AND kind > 1",
        "ts > TIMESTAMP '2025-01-01 10:30' AND ts <= make_date(2025, 1, 8) AND kind > 1",
        "ts > TIMESTAMPTZ '2025-01-01 10:30Z' AND ts < (TIMESTAMPTZ '2025-01-09') AND kind > 1",
    ],
)
def test_spellings_of_a_period_are_printed_alike(condition: str) -> None:
    assert printed_condition(condition, context_of(ts="DATE")) == (
        "ts >= CAST('2025-01-02' AS DATE) AND ts < CAST('2025-01-09' AS DATE) AND kind > 1"
    )
