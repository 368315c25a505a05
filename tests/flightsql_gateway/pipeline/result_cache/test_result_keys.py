"""Queries whose results can differ never share an entry of the result cache."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from contextlib import closing
from dataclasses import fields, replace
from functools import partial

import duckdb
import psycopg
import pyarrow as pa
import pymysql
import pytest
from postgres_world import connect
from test_result_cache import ACME, QUOTA, TOTAL, Site, rows

from accel_dask.errors import AccelError, ScanLimit
from accel_dask.metastore.records import delete_record, put_record
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.datasets.snapshot import Column, SnapshotId
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.principal import Principal
from accel_dask.scheduler_plugin.epochs.sharding import shard_id_of
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.keys import statement_of

EVENTS = pa.table(
    {
        "x": [1, 2, 3, 4],
        "ts": pa.array(
            [dt.datetime(2025, 3, day, 23, tzinfo=dt.UTC) for day in (1, 2, 3, 4)],
            pa.timestamp("us", "UTC"),
        ),
        "event": ['{"userId": "upper", "userid": "lower"}'] * 4,
    }
)


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    found = Site(monkeypatch)
    with closing(found.world):
        yield found


@pytest.fixture(scope="module")
def events() -> Iterator[Site]:
    """Yield a gateway that serves `EVENTS` as the single shard of the dataset `t`."""
    with pytest.MonkeyPatch.context() as patch:
        found = Site(patch)
        with closing(found.world):
            found.publish(t=[EVENTS])
            yield found


@pytest.mark.parametrize(
    ("form", "variants"),
    [
        (
            "SELECT sum(x) FROM t WHERE ts >= '2025-03-0{}' AND ts < '2025-03-0{}'",
            ["1|3", "2|4", "1|4"],
        ),
        ("WITH c AS (SELECT {} AS n) SELECT sum(x) FROM t WHERE x > (FROM c)", ["1", "2"]),
        ("WITH c AS (SELECT {} AS n) SELECT max(x) + n FROM t, c GROUP BY n", ["1", "2"]),
        ("SELECT {} * max(x) + {} FROM t", ["1|23", "12|3"]),
        ("SELECT '{}' || max(x) || '{}' FROM t", ["ab|c", "a|bc", "a -- b|c", "a -- c|c"]),
        ("SELECT max(x) {}/* gap */{} 1 FROM t", ["-|-", "-|+"]),
        ("SELECT x FROM t ORDER BY x {}", ["LIMIT 1", "DESC LIMIT 2", "LIMIT 2", ""]),
        ("SELECT max((event::JSON).{})::TEXT AS v FROM t -- tile", ["userId", "userid"]),
        ("SELECT typeof({}) AS v FROM t LIMIT 1 -- tile", ["1 / 3.0 * 3", "1.0", "1.00", "1"]),
    ],
)
def test_similar_statements_have_their_own_results(
    events: Site, form: str, variants: list[str]
) -> None:
    statements = [form.format(*variant.split("|")) for variant in variants]
    with duckdb.connect(config={"threads": 1}) as plain:
        plain.execute("SET TimeZone = 'UTC'")
        plain.register("t", EVENTS)
        expected = [plain.sql(sql).to_arrow_table().column(0).to_pylist() for sql in statements]
    assert len(set(map(repr, expected))) == len(expected)
    for reuse in ("scan", "hit"):
        assert [events.outcome(sql) for sql in statements] == [(one, reuse) for one in expected]


def test_statement_and_parameters_do_not_run_into_each_other() -> None:
    principal = Principal("acme", ACME, roles=("admin",))
    first = Query(sql="SELECT 1", parameters=b"23", principal=principal)
    second = Query(sql="SELECT 12", parameters=b"3", principal=principal)
    assert statement_of(first) != statement_of(second)


def test_same_text_has_the_meaning_of_each_dialect(events: Site) -> None:
    sql = "SELECT concat(max(x) / 3, '') AS v FROM t"
    port = int(events.world.app.urls[WireProtocol.MYSQL].rpartition(":")[2])
    login = {"user": "acme", "password": "secret-of-acme", "ssl_disabled": True}
    with (
        connect(events.world) as postgres,
        pymysql.connect(host="127.0.0.1", port=port, autocommit=True, **login) as mysql,
    ):
        cursor = mysql.cursor()
        for _ in range(4):  # The later responses are stored as bytes.
            assert events.run(sql)[0] == [str(4 / 3)]
            assert postgres.execute(sql, prepare=False).fetchall() == [("1",)]
            cursor.execute(sql)
            assert cursor.fetchall() == (("1.3333",),)


def test_no_session_changes_the_settings_that_duckdbs_functions_follow(events: Site) -> None:
    """DuckDB marks these functions as CONSISTENT, although they depend on settings."""
    sql = "SELECT concat(max(ts), to_json(max(ts)), list_sort([2, 1])::TEXT) AS v FROM t"
    expected, _ = events.run(sql)
    for setting in ("TimeZone = 'Asia/Tokyo'", "default_order = 'DESC'"):
        with pytest.raises(AccelError):
            events.run(f"SET {setting}")
    assert events.outcome(sql) == (expected, "hit")
    with connect(events.world) as connection:
        sql = "SELECT concat(max(ts), '') FROM t"
        for _ in range(4):
            assert connection.execute(sql, prepare=False).fetchall() == [
                ("2025-03-04 23:00:00+00",)
            ]
        connection.execute("SET TimeZone = 'Asia/Tokyo'")
        with pytest.raises(psycopg.errors.FeatureNotSupported):
            connection.execute(sql, prepare=False)


def test_result_that_the_client_abandons_is_not_stored_in_part(site: Site) -> None:
    site.world.tenant("acme", replace(QUOTA, result_cache_bytes=16 * 10_000))
    site.publish(t=[rows(*range(5000))])
    query = Query(sql="SELECT x FROM t", principal=Principal("acme", ACME, roles=("admin",)))
    with site.pipeline.run(query, lambda: False) as result:
        assert next(iter(result.batches())).num_rows < 5000
    assert site.outcome(query.sql) == (list(range(5000)), "scan")


def test_scan_limit_of_the_caller_applies_to_a_hit(events: Site) -> None:
    assert [events.outcome(TOTAL)[1] for _ in range(2)] == ["scan", "hit"]
    with pytest.raises(ScanLimit):
        events.run(TOTAL, options=Options(limits=(("max_scan_rows", 3),)))


def test_as_of_has_the_result_of_its_epoch(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.publish(t=[rows(1)])
    # The new epoch is on another host, so that the first executor stays available.
    monkeypatch.setattr(site.world, "serve", partial(site.world.serve, worker="w2"))
    site.publish(t=[rows(5)])
    retained = replace(site.epoch("t", 1), state=EpochState.RETAINED, served_until=1)
    put_record(site.world.store, retained)
    site.world.wait_applied()
    with connect(site.world) as connection:
        for _ in range(4):
            for suffix, total in (("", 5), (" AS OF t@1", 1), (" AS OF t@2", 5)):
                assert connection.execute(TOTAL + suffix, prepare=False).fetchall() == [(total,)]
        assert site.executions == 2
        site.world.retire("acme", "t", 1)
        site.world.wait_applied()
        with pytest.raises(psycopg.errors.SerializationFailure):
            connection.execute(f"{TOTAL} AS OF t@1", prepare=False)


def test_recreated_dataset_has_no_old_results_even_under_the_same_epoch_number(site: Site) -> None:
    site.publish(t=[rows(1)])
    assert site.outcome(TOTAL) == ([1], "scan")
    old = site.epoch("t", 1)
    dataset = site.world.app.routing.view.dataset(DatasetId(ACME, "t"))
    assert dataset is not None
    for path in (("serving", ACME, "t"), old.path, dataset.path):
        delete_record(site.world.store, path)
    site.world.wait_applied()
    site.world.forget_executor("acme")
    site._epoch = 0
    site.publish(t=[rows(1), rows(5)])
    snapshot = SnapshotId(table_uuid="another", snapshot="1", schema_id="0")
    put_record(site.world.store, replace(site.epoch("t", 1), snapshot_id=snapshot))
    site.world.wait_applied()
    assert site.outcome(TOTAL) == ([6], "scan")


def test_new_epoch_of_the_same_snapshot_has_its_own_results(site: Site) -> None:
    """One snapshot has other rows in a dataset after the dataset's row filter has changed."""
    site.publish(t=[rows(1, 2)])
    site.run(TOTAL)
    site.publish(t=[rows(1)])
    snapshot = site.epoch("t", 1).snapshot_id
    put_record(site.world.store, replace(site.epoch("t", 2), snapshot_id=snapshot))
    site.world.wait_applied()
    assert site.outcome(TOTAL) == ([1], "scan")


def test_tenant_with_equal_files_and_names_gets_no_hit(events: Site) -> None:
    sql = "SELECT min(x) FROM t"
    events.run(sql)
    events.publish("other", t=[EVENTS])
    routes = events.world.app.routing.current().datasets
    own, other = (routes[DatasetId(TenantId(name), "t")].shards for name in ("acme", "other"))
    assert own[0].shard_id == other[0].shard_id
    assert events.outcome(sql, "other") == ([1], "scan")


def test_shard_id_covers_every_property_of_a_column_that_an_executor_uses() -> None:
    """The cache key relies on this, because it does not include the columns."""
    column = Column(name="x", type="INTEGER")
    changes = {
        "name": "y", "type": "BIGINT", "nullable": False, "source_name": "y", "field_id": 1,
        "zone": "Asia/Tokyo", "default": "1", "is_padded": True, "parts": (column,),
    }  # fmt: skip
    # Only the client and the MySQL translator read these, and they write the effect into the SQL.
    assert {field.name for field in fields(Column)} - changes.keys() == {"has_na", "is_ordered"}
    changed = [replace(column, **{name: value}) for name, value in changes.items()]  # type: ignore[arg-type]
    ids = {
        shard_id_of(files=(), columns=(one,), row_filter=None, sort_by=())
        for one in (column, *changed)
    }
    assert len(ids) == 1 + len(changes)
