"""Tests that DuckDB connections are reused, and that no query state is reused with them."""

from __future__ import annotations

import contextlib
import gc
import weakref
from collections.abc import Iterator
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest
from executor_builders import make_input, make_ticket
from peer_doubles import ALL, PeerWorld, batch

from accel_dask.errors import InvalidQuery, InvariantViolated, QueryCancelled
from accel_dask.executor.engine import connections
from accel_dask.executor.engine.connections import ConnectionPool
from accel_dask.executor.engine.watchdog import StopReason
from accel_dask.executor.parts.part_types import with_types


@pytest.fixture
def world(tmp_path: Path) -> Iterator[PeerWorld]:
    built = PeerWorld(tmp_path)
    yield built
    built.close()


@pytest.fixture
def views() -> Iterator[ConnectionPool]:
    with duckdb.connect() as database:
        built = ConnectionPool(database.cursor)
        yield built
        built.close()


def kept(world: PeerWorld) -> int:
    return world.engine.connections._count


def rows(cursor: duckdb.DuckDBPyConnection, sql: str = ALL) -> list[tuple[object, ...]]:
    return cursor.sql(sql).fetchall()


def test_connection_is_reused_with_new_input_rows(
    world: PeerWorld,
) -> None:
    for number in range(5):
        found = world.rows(world.peer(batch(number), batch(-number)).source())
        assert found == [{"x": number}, {"x": -number}]
        assert kept(world) == 1
    assert world.rows(world.peer().source()) == []
    twice = "SELECT a.x FROM input_0 a JOIN input_0 b USING (x)"
    assert world.rows(world.peer(batch(3)).source(), sql=twice) == [{"x": 3}]
    assert kept(world) == 1
    with pytest.raises(InvalidQuery):
        world.engine.run(make_ticket(ALL))


def test_different_input_schemas_use_different_connections(views: ConnectionPool) -> None:
    number, text = pa.table({"x": [1]}), pa.table({"x": ["a"]})
    huge = pa.table(
        [pa.array([1], pa.decimal128(38, 0))],
        schema=with_types(pa.schema({"x": pa.decimal128(38, 0)}), ["HUGEINT"]),
    )
    plain = huge.replace_schema_metadata(None)
    cursors = set()
    for tables, kind in (
        ({"input_0": number}, "BIGINT"),
        ({"input_0": text}, "VARCHAR"),
        ({"input_0": huge}, "HUGEINT"),
        ({"input_0": plain}, "DECIMAL(38,0)"),
        ({"input_0": number, "input_1": number}, "BIGINT"),
    ):
        for _ in range(2):
            shown = views.acquire(tables)
            cursors.add(shown.cursor)
            assert rows(shown.cursor, "SELECT typeof(x) FROM input_0") == [(kind,)]
            if len(tables) == 1:
                with pytest.raises(duckdb.Error):
                    shown.cursor.sql("FROM input_1")
            views.release(shown)
    assert len(cursors) == 5


def test_concurrent_queries_use_separate_connections(views: ConnectionPool) -> None:
    shown = [views.acquire({"input_0": pa.table({"x": [n]})}) for n in range(4)]
    assert [rows(each.cursor) for each in shown] == [[(0,)], [(1,)], [(2,)], [(3,)]]
    for each in shown:
        views.release(each)
    again = [views.acquire({"input_0": pa.table({"x": [-n]})}) for n in range(4)]
    assert {id(each) for each in again} == {id(each) for each in shown}
    assert sorted(rows(each.cursor)[0] for each in again) == [(-3,), (-2,), (-1,), (0,)]


@pytest.mark.violates("not fetched")
def test_released_connection_drops_its_inputs(views: ConnectionPool) -> None:
    table = pa.table({"x": pa.array(range(100))})
    memory = weakref.ref(table)
    shown = views.acquire({"input_0": table})
    assert len(rows(shown.cursor)) == 100
    views.release(shown)
    del table
    gc.collect()
    assert memory() is None
    with pytest.raises((duckdb.Error, InvariantViolated)):  # Never an empty result.
        rows(shown.cursor)


def test_connection_with_large_inputs_is_not_reused(
    views: ConnectionPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "SMALL_ROWS", 5)
    shown = views.acquire(
        {"input_0": pa.table({"x": range(4)}), "input_1": pa.table({"x": [1, 2]})}
    )
    assert len(rows(shown.cursor)) == 4
    views.release(shown)
    assert views._count == 0
    with pytest.raises(duckdb.Error):
        shown.cursor.execute("SELECT 1")


def test_idle_connections_are_bounded(
    views: ConnectionPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "_MAX_IDLE", 3)
    shown = [views.acquire({"input_0": pa.table({f"c{n}": [n]})}) for n in range(5)]
    for each in shown:
        views.release(each)
    assert views._count == 3
    for n, each in enumerate(shown):
        if n < 2:
            with pytest.raises(duckdb.Error):
                each.cursor.execute("SELECT 1")
        else:
            assert views.acquire({"input_0": pa.table({f"c{n}": [n]})}) is each
    assert views._count == 0


def test_failed_or_stopped_query_closes_its_connection(
    world: PeerWorld,
) -> None:
    with pytest.raises(InvalidQuery):
        world.rows(world.peer(batch(1)).source(), sql="SELECT (x || 'a')::INTEGER FROM input_0")
    assert kept(world) == 0
    many = 'SELECT a.x FROM "input_0" a, "input_0" b'
    inputs = (make_input(world.peer(batch(*range(2000))).source()),)
    query = world.engine.run(make_ticket(many, inputs=inputs, max_result_rows=10_000_000))
    next(query)
    query.stop(StopReason.CANCELLED)
    with pytest.raises(QueryCancelled):
        list(query)
    query.close()
    assert kept(world) == 0


def test_late_interrupt_cannot_reach_the_next_query(world: PeerWorld) -> None:
    """The watchdog can still hold a query's cursor when the query completes successfully."""
    ticket = make_ticket(ALL, inputs=(make_input(world.peer(batch(2)).source()),))
    engine = world.engine
    verify = engine.verify

    def stop(ticket: object) -> None:
        for watched in tuple(engine.watchdog._watched):
            watched.stop(StopReason.CANCELLED)

    engine.verify = stop  # type: ignore[method-assign]
    try:
        with contextlib.suppress(QueryCancelled):
            engine.run(ticket)
    finally:
        engine.verify = verify  # type: ignore[method-assign]
    assert kept(world) == 0


def test_profiled_and_described_queries_close_their_connection(world: PeerWorld) -> None:
    assert world.rows(world.peer(batch(1)).source(), measure=True) == [{"x": 1}]
    assert world.rows(world.peer(batch(1)).source(), describe_only=True) == []
    assert kept(world) == 0


def values(world: PeerWorld, sql: str) -> list[object]:
    return [v for rows in world.engine.run(make_ticket(sql)) for v in rows.column(0).to_pylist()]


def test_queries_without_inputs_share_a_connection_but_not_a_transaction(world: PeerWorld) -> None:
    sql = "SELECT current_connection_id() || '/' || current_transaction_id()"
    pairs = [str(values(world, sql)[0]).split("/") for _ in range(3)]
    assert len({connection for connection, _ in pairs}) == 1
    assert len({transaction for _, transaction in pairs}) == 3


def test_random_seed_does_not_reach_the_next_query(world: PeerWorld) -> None:
    drawn = []
    for _ in range(2):
        values(world, "SELECT SetSeed(0.5)")
        drawn += values(world, "SELECT random()")
    assert drawn[0] != drawn[1]


def test_idle_connection_retains_no_memory_of_its_query(world: PeerWorld) -> None:
    def used_bytes() -> list[tuple[object, ...]]:
        with world.engine.cursor() as cursor:
            return rows(cursor, "SELECT sum(memory_usage_bytes) FROM duckdb_memory()")

    before = used_bytes()
    values(world, "SELECT i % 50000, count(*) FROM range(100000) t(i) GROUP BY 1 ORDER BY 1")
    assert kept(world) == 1
    assert used_bytes() == before
