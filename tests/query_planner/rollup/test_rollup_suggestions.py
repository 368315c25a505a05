"""Tests the derivation of shapes from queries, and of suggested rollups from shapes."""

# ruff: noqa: E501 - SQL, one a line
from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec import structs
from simulated_world import World, make_dataset, shard_task

from accel_dask.cli.suggest import QueryShape, Suggestion, collect_history, full_datasets, suggest
from accel_dask.errors import ConfigError
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.rollup import (
    MAX_ROLLUPS,
    describe_rollup,
    parse_rollup,
    read_rollups,
)
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.advisor.design import CONSTANT_MS
from accel_dask.sql.frontends.duckdb.shapes import shape_of
from flightsql_gateway.observability.history import History

ACME = TenantId("acme")
FLIGHTS = DatasetId(ACME, "flights")


@pytest.mark.parametrize(
    ("sql", "shape"),
    [
        (
            "SELECT  Carrier, sum(x)\nFROM t -- why\nWHERE id IN (1,2, 3) AND n > 1.5e3 GROUP BY 1",
            "select carrier, sum(x) from t where id in (0) and n > 0 group by 1",
        ),
        (
            "select a from t where s = 'it''s' and \"Odd 5\" like '%5%' order by 2 desc, 1 limit 1;",
            "select a from t where s = '' and \"Odd 5\" like '' order by 2 desc, 1 limit 0",
        ),
        (
            "select date_trunc('day', ts), strftime(ts, '%Y-%m'), n::decimal(12,2) + 3 from t",
            "select date_trunc('day', ts), strftime(ts, '%Y-%m'), n::decimal(12,2) + 0 from t",
        ),
        (
            (
                "select 1 from t where ts >= '2024-03-01' and ts < timestamp '2024-03-05 10:00' "
                "and d > date '2023-01-01' and d < current_date - interval '7' day"
            ),
            (
                "select 0 from t where ts >= '2000-02-01' and ts < timestamp '2000-01-01 01:00:00' "
                "and d > date '2000-01-01' and d < current_date - interval '7' day"
            ),
        ),
        ("select n from t group by n, 1 having count(*) > 7", None),
    ],
)
def test_a_shape_has_no_values_and_keeps_what_rollups_depend_on(
    sql: str, shape: str | None
) -> None:
    found = shape_of(sql)
    assert found == (shape or "select n from t group by n, 1 having count(*) > 0")
    assert shape_of(found) == found
    assert shape_of("select '" + "x" * 2000 + "'") is None


def test_the_history_adds_up_by_shape_and_tenant() -> None:
    history = History()
    for number in range(2000):
        history.add(ACME, f"select {number} from t", 2.0, is_rollup=number < 500)
        history.add(ACME, f"select c{number} from t", 0.001, is_rollup=False)
        history.add(TenantId("rival"), "select secret from t", 1.0, is_rollup=False)
    found = history.shapes(ACME)
    assert found[0].shape == "select 0 from t"
    assert found[0].queries == pytest.approx(2000, rel=0.02)
    assert found[0].total_ms == pytest.approx(2.0 * found[0].queries, abs=1)
    assert found[0].from_rollups == pytest.approx(500, rel=0.3)
    assert [(one.queries, one.total_ms) for one in history.shapes(TenantId("rival"))] == [
        (2000, 2000)
    ]
    assert len(found) <= 500
    assert "secret" not in str(found)
    assert history.shapes(TenantId("nobody")) == ()


def cluster(*rollups: str) -> ClusterView:
    """Return a cluster that serves 4,000 flights, in one shard for each of four months."""
    columns = [("ts", "TIMESTAMP", 1000), ("carrier", "VARCHAR", 16), ("origin", "VARCHAR", 3)]
    columns += [("delay", "DOUBLE", 500), ("price", "DECIMAL(12,2)", 990), ("day", "DATE", 28)]
    world, dataset = World(check_each=False).begin(), make_dataset()
    world.declare(dataset)
    world.publish(dataset, [shard_task(name, rows=1000) for name in "1234"])
    world.settle()
    epoch = world.view.serving_epoch(FLIGHTS)
    assert epoch is not None
    world.write(
        replace(dataset, rollups=tuple(map(parse_rollup, rollups))),
        replace(epoch, columns=tuple(Column(name=name, type=kind) for name, kind, _ in columns)),
    )
    for replica in tuple(world.view.records(Replica)):
        month = f"2024-0{replica.shard_id}"
        stats = ColumnStats(name="ts", lower=f"{month}-01 00:00:00", upper=f"{month}-28 00:00:00")
        counts = tuple(count for _, _, count in columns)
        world.write(replace(replica, rows=1000, stats=(stats,), distinct_values=counts))
    return world.view


def found_for(*queries: str, known: tuple[str, ...] = ()) -> tuple[Suggestion, ...]:
    shapes = [QueryShape(sql=sql, queries=10, total_ms=100.0 + n) for n, sql in enumerate(queries)]
    return suggest(shapes, ACME, cluster(*known))


def test_similar_queries_share_coarsest_rollup() -> None:
    (one,) = found_for(
        "select date_trunc('day', ts) d, origin, count(*) n from flights "
        "where ts >= '2024-01-05' and ts < '2024-02-01' group by all",
        "select origin, date_trunc('day', ts) d, avg(price) p from flights group by all",
    )
    assert describe_rollup(one.rollup) == (
        "by_day_ts_origin: date_trunc('day', ts), origin; count(*), count(price), sum(price)"
    )
    assert one.queries == 20
    assert one.total_ms == pytest.approx(201.0)


def test_finer_rollup_covers_coarser_queries() -> None:
    (one,) = found_for(
        "select year(ts), count(*) n from flights group by 1",
        "select date_trunc('month', ts) m, origin, sum(delay) from flights group by 1, 2",
    )
    assert (one.rollup.name, one.queries) == ("by_month_ts_origin", 20)


def test_unmatchable_and_covered_queries_are_omitted() -> None:
    assert not found_for("select * from flights", "select ts, delay from flights where delay > 5")
    assert not found_for("select mode(delay) from flights where carrier = 'x'")
    assert not found_for("select x from elsewhere", "not sql at all")
    known = ("known: carrier, origin; count(*), sum(price)",)
    query = "select carrier, sum(price) from flights group by 1"
    assert found_for(query)
    assert not found_for(query, known=known)


def test_the_gain_is_estimated_and_large_rollups_are_omitted() -> None:
    queries = [f"select {key}, count(*) from flights group by 1" for key in ("carrier", "price")]
    (one,) = found_for(*queries)
    assert (one.rows, one.rollup_rows) == (4000, 64)  # in each of four shards
    assert one.saved_ms == pytest.approx((100 - 10 * CONSTANT_MS) * (1 - 64 / 4000))
    assert one.command == ("accel-dask dataset rollup acme.flights 'by_carrier: carrier; count(*)'")
    (one,) = found_for(
        "select date_trunc('month', ts), carrier, count(*) from flights group by 1, 2"
    )
    assert 64 <= one.rollup_rows <= 128  # each shard covers one month
    shapes = [QueryShape(sql=queries[0], queries=10, total_ms=100.0)]
    assert suggest(shapes, ACME, cluster(), DatasetId(ACME, "others")) == ()


@pytest.mark.parametrize(
    "sql",
    [
        "select sum(case when ts >= '2024-03-01' then price else 0 end) as p from flights",
        (
            "select d, sum(price) from (values (date '2024-03-01')) t(d) "
            "left join flights on ts::date = d group by 1"
        ),
    ],
)
def test_compared_periods_and_filled_gaps_need_a_daily_rollup(sql: str) -> None:
    (one,) = found_for(sql)
    assert one.rollup.dimensions == ("date_trunc('day', ts)",)
    assert "sum(price)" in one.rollup.measures


def test_suggested_measure_has_the_constants_of_the_query() -> None:
    history = History()
    history.add(ACME, "select origin, sum(price * 7) from flights group by 1", 9.0, is_rollup=False)
    shapes = collect_history([map(structs.asdict, history.shapes(ACME))])
    (one,) = suggest(shapes, ACME, cluster())
    assert "7" in str(one.rollup.measures)


def test_no_more_rollups_are_proposed_than_a_dataset_can_have() -> None:
    keys = ("carrier, origin", "day, origin", "date_trunc('day', ts), origin")
    queries = [f"select {key}, count(*) from flights group by all" for key in keys]
    known = tuple(f"r{n}: date_trunc('hour', ts); count(*)" for n in range(MAX_ROLLUPS))
    assert [len(found_for(*queries, known=known[:n])) for n in (0, 6, 7, 8)] == [3, 2, 1, 0]
    assert full_datasets(cluster(*known[:7]), ACME) == ()
    assert full_datasets(cluster(*known), ACME) == (FLIGHTS,)


def test_the_history_of_all_gateways_is_added_up() -> None:
    one = {"shape": "select 0", "queries": 4, "total_ms": 40.0, "from_rollups": 1}
    other = {"shape": "select 0", "queries": 2, "total_ms": 10.0, "from_rollups": 0}
    none = {"shape": "select b", "queries": 2, "total_ms": 10.0, "from_rollups": 2}
    found = collect_history([[one], [other, none]])
    assert found == (QueryShape(sql="select 0", queries=5, total_ms=40.0),)


def test_rollups_are_read_from_toml() -> None:
    text = """
    [[rollup]]
    name = "daily"
    dimensions = ["date_trunc('day', ts)", "carrier"]
    measures = ["count(*)"]
    """
    assert read_rollups(text) == (parse_rollup("daily: date_trunc('day', ts), carrier; count(*)"),)
    for wrong in ("rollup = 3", "[[rollup]]\nname = 'x'", "[[rollup", "[[other]]",
                  "[[rollup]]\nname = 'x'\ndimensions = 'a'\nmeasures = ['count(*)']"):  # fmt: skip
        with pytest.raises(ConfigError, match=r"(?i)rollup"):
            read_rollups(wrong)
