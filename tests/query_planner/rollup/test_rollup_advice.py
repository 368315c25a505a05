"""Tests the sentence in which EXPLAIN says why a statement reads no rollup."""

from __future__ import annotations

import shlex
from dataclasses import replace

import pytest
from event_routes import EVENTS, HOURS, events_context
from simulated_world import make_dataset

from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.rollup_workload import Decision, Demand, Rejection, RollupLedger
from accel_dask.model.serving.rollups import MissingCause, RollupFailure, StoredRollup
from accel_dask.query_planner.pipeline import explain, plan_query
from accel_dask.query_planner.rollup.advice import RollupStatus, why_no_rollup
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.sql.cache import StatementCache

SQL = "select s, sum(x) from events where kind = 3 and ts >= '2025-01-03' group by s"
UNKNOWN = RollupStatus()


def advice(sql: str, *rollups: str, status: RollupStatus = UNKNOWN, **types: str) -> str:
    plan = plan_query(sql, events_context(1, 3, rollups, 1, **types), StatementCache())
    sentence = why_no_rollup(plan, lambda _: status)
    assert explain(plan, sentence).count("\nrollup: ") == 1
    return sentence


@pytest.mark.parametrize("rollups", [(), (HOURS, "rollup_1: d; count(*)")])
@pytest.mark.parametrize(
    "sql",
    [SQL, "select s->>'$.a.b', avg(x * 2) from events where s->>'it''s' = 'x' group by 1"],
)
def test_the_suggested_command_makes_the_query_read_a_rollup(
    sql: str, rollups: tuple[str, ...]
) -> None:
    *command, dataset, declaration = shlex.split(advice(sql, *rollups).split("`")[1])
    assert (command, dataset) == (["accel-dask", "dataset", "rollup"], str(EVENTS))
    assert advice(sql, *rollups, declaration) == ""


@pytest.mark.parametrize(
    ("sql", "named"),
    [
        ("select x from events", "individual rows"),
        ("select max(x order by s) from events", "max"),
        ("select count(*) from events where d is null group by d", "d has the type BLOB"),
        ("select count(*) from events tablesample 5%", "sample"),
    ],
)
def test_no_declaration_is_suggested_if_none_would_help(sql: str, named: str) -> None:
    sentence = advice(sql, d="BLOB")
    assert named in sentence
    assert "accel-dask" not in sentence


def test_a_matching_rollup_that_is_not_read_is_named() -> None:
    sql = "select count(*) from events where ts between '2025-01-03 10:10' and '2025-01-03 10:20'"
    sentence = advice(sql, "other: s; count(*)", HOURS.replace("a:", "hours:"))
    assert "hours" in sentence
    assert "other" not in sentence


def test_the_decisions_of_the_master_are_reported_without_their_constants() -> None:
    rollup = parse_rollup("auto_7: date_trunc('day', ts), s, kind, x > 98765; sum(x)")
    (required,) = requirements_of(SQL, events_context(1, 3, ()))
    dataset = replace(make_dataset(), automatic_rollups=(rollup,))
    failure = RollupFailure(cause=MissingCause.FAILED, reason="no luck")
    ledger = RollupLedger(
        dataset_id=EVENTS,
        rejections=(Rejection(rollup=rollup, until_ns=1),),
        decisions=(Decision(at_ns=0, rollup="auto_7", because="dropped: no memory"),),
    )
    large = replace(ledger, demands=(Demand(required.requirement, 9, 9, is_too_large=True),))
    for status, named in (
        (RollupStatus(dataset), "auto_7"),
        (RollupStatus(dataset, [StoredRollup(rollup=rollup, failure=failure)]), "no luck"),
        (RollupStatus(ledger=ledger), "no memory"),
        (RollupStatus(ledger=large), "too large"),
    ):
        sentence = advice(SQL, status=status)
        assert named in sentence
        assert "98765" not in sentence
