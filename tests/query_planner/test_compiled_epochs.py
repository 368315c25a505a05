"""A compilation gives the same plans as a fresh one, across epochs, shards and rollups."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import pytest
from event_routes import EVENTS, FIRST, HOURS, events_context

from accel_dask.errors import AccelError, ScanLimit
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from accel_dask.sql.cache import StatementCache
from flightsql_gateway.pipeline.execution.tickets import COUNTED_ROWS, is_worth_counting

ROLLUPS: Final = (
    (),
    (HOURS,),
    (HOURS, "b: date_trunc('day', ts), kind; count(*), sum(x)"),
    # These rollups have the name of another rollup, but a different definition.
    ("a: date_trunc('day', ts), kind, d; count(*), max(x)",),
    ("a: date_trunc('hour', ts), kind, d, x; count(*)",),
)
PERIOD: Final = "ts >= '{0}' AND ts < TIMESTAMP '{1}' AND kind IN ({2})"
FORMS: Final = (
    f"SELECT kind, sum(x) FROM events WHERE {PERIOD} GROUP BY 1 HAVING count(*) > 1 ORDER BY sum(x) LIMIT 3",
    f"SELECT date_trunc('month', d) AS m, avg(x) AS a, max(x) AS b FROM events WHERE {PERIOD} GROUP BY 1",
    f"SELECT date_trunc('day', d) AS m, avg(d) AS a, count(*) AS n FROM events WHERE {PERIOD} GROUP BY 1",
    f"SELECT x, s FROM events WHERE {PERIOD} ORDER BY ts DESC LIMIT 5",
    f"SELECT * FROM events WHERE {PERIOD} ORDER BY x LIMIT 5",
    f"SELECT count(*) FROM events WHERE {PERIOD} UNION ALL SELECT sum(x) FROM events WHERE ts < '{{0}}' ORDER BY count(*)",
    "SELECT count(*) AS n FROM events WHERE ts BETWEEN ? AND '{1}' AND kind IN ({2})",
    f"SELECT count(*) AS n FROM events, range(abs(3)) WHERE {PERIOD}",
)  # fmt: skip


def _statement(rng: random.Random, form: str, days: Sequence[int] = (0, 1, 9, 25)) -> str:
    step = rng.choice([86_400, 3600, 1, 1])
    start = FIRST + dt.timedelta(seconds=rng.randrange(30 * 86_400) // step * step)
    end = start + dt.timedelta(rng.choice(days), microseconds=rng.choice([0, 5]))
    return form.format(start, end, ", ".join(map(str, rng.sample(range(999), rng.randint(1, 3)))))


def _outcome(
    sql: str, context: PlanContext, cache: StatementCache | None = None
) -> QueryPlan | str:
    try:
        return plan_query(sql, context, cache)
    except AccelError as error:
        return repr(error)


@pytest.mark.parametrize("form", FORMS)
def test_plan_equals_uncached_plan_after_any_change(
    form: str, caplog: pytest.LogCaptureFixture
) -> None:
    rng, cache = random.Random(form), StatementCache()
    changes: list[dict[str, Any]] = [
        *({"rollups": rollups} for rollups in ROLLUPS),
        *({"rollups": rollups, "x": "DECIMAL(9,2)"} for rollups in ROLLUPS[:2]),
        *({"rollups": rollups, "d": "TIMESTAMP"} for rollups in ROLLUPS[:2]),
        {"rollups": ROLLUPS[0], "added": "INTEGER"},
        {"rollups": ROLLUPS[2], "hosts": 2},
    ]
    # Each change follows both kinds of plan, so that an outdated compilation is always available.
    steps = [step for change in changes for step in (changes[bool(change["rollups"])], change)]
    for epoch, change in enumerate(steps, 1):
        context = events_context(epoch, rng.randint(1, 5), **change)
        for _ in range(2):
            sql = _statement(rng, form, (0, 9, 9, 25, 25))
            assert _outcome(sql, context, cache) == _outcome(sql, context)
    assert not caplog.records


@pytest.mark.parametrize("form", FORMS[:5])
def test_new_epochs_shards_and_edges_need_no_compilation(form: str) -> None:
    rng, cache = random.Random(form), StatementCache()
    plan_query(form.format("2025-01-02", "2025-01-08", 1), events_context(1, 3, [HOURS]), cache)
    for epoch in range(2, 9):
        context = events_context(epoch, 3 + epoch, [HOURS])
        for _ in range(3):
            plan_query(_statement(rng, form, (1, 9, 25)), context, cache, pytest.fail)


def test_old_and_new_epoch_share_a_compilation() -> None:
    contexts, cache = (
        [events_context(1, 1, [HOURS]), events_context(2, 2, [HOURS])],
        StatementCache(),
    )
    plan_query(FORMS[0].format("2025-01-02", "2025-01-08", 9), contexts[0], cache)
    for kind, context in enumerate(contexts * 2):
        sql = FORMS[0].format("2025-01-02", "2025-01-08", kind)
        assert plan_query(sql, context, cache, pytest.fail) == plan_query(sql, context)


def test_cheapest_rollup_is_chosen_for_each_run() -> None:
    cache, context = StatementCache(), events_context(1, 1, ROLLUPS[2])
    route = context.routing.datasets[EVENTS]
    route = replace(route, rollup_rows=((400_000, 10),))
    context = replace(context, routing=RoutingTable(1, {EVENTS: route}, {}, {}, b""))
    for kind, (end, rollup) in enumerate([("03", "a"), ("03", "a"), ("10", "b")] * 2):
        sql = FORMS[0].format("2025-01-01 22:30:00", f"2025-01-{end} 01:30:00", kind)
        assert plan_query(sql, context, cache).datasets[0].rollup == rollup


def test_limits_apply_to_the_shards_of_each_statement() -> None:
    cache = StatementCache()
    context = replace(events_context(1, 4, []), quota=Quota(max_scan_rows=2 * 10**6))
    for kind in range(3):
        plan_query(FORMS[0].format("2025-01-02", "2025-01-08", kind), context, cache)
    with pytest.raises(ScanLimit):
        plan_query(FORMS[0].format("2025-01-02", "2025-02-08", 1), context, cache)


def test_rows_are_not_counted_for_a_rollup_with_large_edge_shards() -> None:
    sql = "SELECT count(*) FROM events WHERE ts >= ?"
    scan, rollup = (plan_query(sql, events_context(1, 6, rollups)) for rollups in ((), (HOURS,)))
    assert (rollup.verdict.scan_rows or 0) >= COUNTED_ROWS
    assert is_worth_counting(scan)
    assert not is_worth_counting(rollup)
