"""The gateway converts times with DuckDB's rules, and copes without them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planning_gateway import ADMIN, PlanningGateway, planning_gateway

from accel_dask.errors import StaleEpoch
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.pipeline.translation.zone_rules import DuckDbZones, RulesUnavailable

LOCAL_DATE = "CAST(timezone('Asia/Tokyo', timezone('UTC', started)) AS DATE)"
SQL = f"SELECT count(*) AS n FROM requests WHERE {LOCAL_DATE} = DATE '2024-04-20'"


@pytest.fixture
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(
        1, {"requests": ["daily: date_trunc('day', started); count(*)"]}
    ) as found:
        yield found


@pytest.mark.parametrize("zone", ["America/Vancouver", "america/st_johns", "Africa/Casablanca"])
def test_rules_are_those_of_duckdb(zone: str) -> None:
    rules = DuckDbZones().for_statement()(zone)
    assert rules is not None
    changes = [at + step for at in rules.changes[1:-1] for step in (-1, 0)]
    instants = [*changes, *range(rules.changes[0], rules.changes[-1], 10**12)]
    sql = "SELECT epoch_us(timezone($1, make_timestamptz(unnest($2))))"
    expected = duckdb.execute(sql, [zone, instants]).fetchall()
    assert [(rules.local_time(at),) for at in instants] == expected


def test_only_a_few_known_zones_start_a_process() -> None:
    zones = DuckDbZones((sys.executable, "-c", "print('null')"))
    rules = zones.for_statement()
    for name in ("No/Where", "--help", "EST", "+05:00", "Asia/Tokyo", "Asia/Seoul", "Asia/Tokyo"):
        assert rules(name) is None
    with pytest.raises(RulesUnavailable):
        rules("Asia/Manila")
    assert zones.for_statement()("Asia/Manila") is None


def test_statement_is_planned_while_the_rules_are_unavailable(
    gateway: PlanningGateway, caplog: pytest.LogCaptureFixture
) -> None:
    stage = gateway.app.pipeline.translation
    stage.zones = DuckDbZones((sys.executable, "-c", "raise SystemExit(1)"))
    for _ in range(2):
        assert gateway.plan(SQL).sql == SQL
    assert caplog.text.count("Cannot read the rules of the time zone Asia/Tokyo") == 1
    stage.zones = DuckDbZones()
    assert "started >= CAST('2024-04-19 15:00:00' AS TIMESTAMP)" in gateway.plan(SQL).sql


def test_local_date_prunes_and_reads_a_rollup_in_utc(gateway: PlanningGateway) -> None:
    (used,) = gateway.plan(SQL.replace("= DATE '2024-04-20'", ">= DATE '2024-04-19'")).datasets
    assert (used.rollup, used.shards, used.total_shards) == ("daily", 3, 4)


@pytest.mark.parametrize(
    ("index", "kind"), [(0, "TIMESTAMP WITH TIME ZONE"), (1, "STRUCT(d DATE)")]
)
def test_changed_type_of_a_time_is_noticed(gateway: PlanningGateway, index: int, kind: str) -> None:
    plan, pipeline = gateway.plan(SQL), gateway.app.pipeline
    (route,) = plan.routes
    columns = list(route.columns)
    columns[index] = replace(columns[index], type=kind)
    changed = replace(route, columns=tuple(columns))
    with pipeline.prepared(Request(principal=ADMIN, dialect=DUCKDB, text=SQL), bool) as query:
        assert query.verify is not None
    query.verify(plan.routes)
    with pytest.raises(StaleEpoch):
        query.verify([changed])
