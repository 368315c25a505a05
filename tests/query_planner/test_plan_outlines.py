"""Plans that are made from outlines equal uncached plans, across epochs, shards and rollups."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import datetime as dt
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import pytest
from routes import executor_route

from accel_dask.errors import AccelError, ScanLimit
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.rollup import parse_rollup, resolve_rollups, rollup_key, rollup_table
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.cache import known_form, plans
from accel_dask.query_planner.cache.plans import PlanCache
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from flightsql_gateway.pipeline.execution.tickets import COUNTED_ROWS, is_worth_counting

ACME: Final = TenantId("acme")
EVENTS: Final = DatasetId(ACME, "events")
FIRST: Final = dt.datetime.fromisoformat("2025-01-01")
SHARD_DAYS: Final = 10
TYPES: Final = {"ts": "TIMESTAMP", "d": "DATE", "kind": "INTEGER", "x": "INTEGER", "s": "VARCHAR"}
HOURS: Final = "a: date_trunc('hour', ts), kind, d; count(*), sum(x), count(x)"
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


def _context(
    epoch: int, shards: int, rollups: Sequence[str], hosts: int = 1, **types: str
) -> PlanContext:
    """Return a context that consists of new objects, as it does after a publish."""
    columns = tuple(Column(name=name, type=kind) for name, kind in (TYPES | types).items())
    declared = resolve_rollups(EVENTS, [*map(parse_rollup, rollups)], columns)
    keys = [rollup_key(rollup_table(EVENTS, rollup, columns)) for rollup in declared]
    summaries, attached = [], [list[Attachment]() for _ in range(hosts)]
    for number in range(shards):
        lower, upper = (str(FIRST + dt.timedelta(SHARD_DAYS * n)) for n in (number, number + 1))
        shard = ShardId(f"{epoch:016x}{number:016x}")
        stats = (ColumnStats(name="ts", lower=lower, upper=upper),)
        summaries.append(ShardSummary(shard_id=shard, rows=10**6, source_bytes=10**7, stats=stats))
        files = (shard, *(rollup_shard_id(shard, key) for key in keys))
        attached[number % hosts] += [Attachment("events", EpochNumber(epoch), f) for f in files]
    route = DatasetRoute(
        dataset_id=EVENTS,
        epoch=EpochNumber(epoch),
        snapshot_id=None,
        columns=columns,
        shards=tuple(summaries),
        executors=tuple(
            executor_route(own, worker=f"w{n}", generation=epoch) for n, own in enumerate(attached)
        ),
        rollups=tuple(declared),
        rollup_rows=(tuple(100_000 // 10**n for n in range(len(declared))),) * shards,
    )
    return PlanContext(tenant=ACME, routing=RoutingTable(epoch, {EVENTS: route}, {}, {}, b""))


def _statement(rng: random.Random, form: str, days: Sequence[int] = (0, 1, 9, 25)) -> str:
    step = rng.choice([86_400, 3600, 1, 1])
    start = FIRST + dt.timedelta(seconds=rng.randrange(30 * 86_400) // step * step)
    end = start + dt.timedelta(rng.choice(days), microseconds=rng.choice([0, 5]))
    return form.format(start, end, ", ".join(map(str, rng.sample(range(999), rng.randint(1, 3)))))


def _outcome(plan: Any, sql: str, context: PlanContext) -> QueryPlan | str:
    try:
        found: QueryPlan = plan(sql, context)
    except AccelError as error:
        return repr(error)
    return found


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count how often a plan cache parses a statement, and how often it runs all passes."""
    counts = Counter[str]()
    for module, name in (known_form, "drafted"), (plans, "parse_with_places"):
        original = getattr(module, name)

        def counted(*args: object, name: str = name, function: Any = original) -> Any:
            counts[name] += 1
            return function(*args)

        monkeypatch.setattr(module, name, counted)
    return counts


@pytest.mark.parametrize("form", FORMS)
def test_plan_equals_uncached_plan_after_any_change(
    form: str, caplog: pytest.LogCaptureFixture
) -> None:
    rng, cache = random.Random(form), PlanCache()
    changes: list[dict[str, Any]] = [
        *({"rollups": rollups} for rollups in ROLLUPS),
        *({"rollups": rollups, "x": "DECIMAL(9,2)"} for rollups in ROLLUPS[:2]),
        *({"rollups": rollups, "d": "TIMESTAMP"} for rollups in ROLLUPS[:2]),
        {"rollups": ROLLUPS[0], "added": "INTEGER"},
        {"rollups": ROLLUPS[2], "hosts": 2},
    ]
    # Each change follows both kinds of plan, so that an outdated outline is always available.
    steps = [step for change in changes for step in (changes[bool(change["rollups"])], change)]
    for epoch, change in enumerate(steps, 1):
        context = _context(epoch, rng.randint(1, 5), **change)
        for _ in range(2):
            sql = _statement(rng, form, (0, 9, 9, 25, 25))
            assert _outcome(cache.plan, sql, context) == _outcome(plan_query, sql, context)
    assert not caplog.records


@pytest.mark.parametrize("form", FORMS[:5])
def test_new_epochs_shards_and_edges_need_no_full_planning(form: str, calls: Counter[str]) -> None:
    rng, cache = random.Random(form), PlanCache()
    for epoch in range(1, 9):
        context = _context(epoch, 3 + epoch, [HOURS])
        for _ in range(3):
            cache.plan(_statement(rng, form, (1, 9, 25)), context)
    assert calls == {"parse_with_places": 1, "drafted": 2}


def test_draft_cache_shares_forms_and_keeps_the_current_templates(calls: Counter[str]) -> None:
    old, new, cache = _context(1, 1, [HOURS]), _context(2, 2, [HOURS]), PlanCache()
    statements = [FORMS[0].format("2025-01-02", "2025-01-08", kind) for kind in range(4)]
    for sql in statements[:2]:
        cache.plan(sql, old)
    calls.clear()
    assert cache.draft().plan(statements[2], new) == plan_query(statements[2], new)
    assert cache.plan(statements[3], old, pytest.fail) == plan_query(statements[3], old)
    assert not calls


def test_template_is_not_reused_if_another_rollup_is_cheaper() -> None:
    cache, context = PlanCache(), _context(1, 1, ROLLUPS[2])
    route = context.routing.datasets[EVENTS]
    route = replace(route, rollup_rows=((400_000, 10),))
    context = replace(context, routing=RoutingTable(1, {EVENTS: route}, {}, {}, b""))
    for kind, (end, rollup) in enumerate([("03", "a"), ("03", "a"), ("10", "b")] * 2):
        sql = FORMS[0].format("2025-01-01 22:30:00", f"2025-01-{end} 01:30:00", kind)
        assert cache.plan(sql, context).datasets[0].rollup == rollup


def test_limits_apply_to_the_shards_of_each_statement() -> None:
    cache = PlanCache()
    context = replace(_context(1, 4, []), quota=Quota(max_scan_rows=2 * 10**6))
    for kind in range(3):
        cache.plan(FORMS[0].format("2025-01-02", "2025-01-08", kind), context)
    with pytest.raises(ScanLimit):
        cache.plan(FORMS[0].format("2025-01-02", "2025-02-08", 1), context)


def test_rows_are_not_counted_for_a_rollup_with_large_edge_shards() -> None:
    sql = "SELECT count(*) FROM events WHERE ts >= ?"
    scan, rollup = (plan_query(sql, _context(1, 6, rollups)) for rollups in ((), (HOURS,)))
    assert (rollup.verdict.scan_rows or 0) >= COUNTED_ROWS
    assert is_worth_counting(scan)
    assert not is_worth_counting(rollup)
