"""Tests with a fake Flight SQL engine that returns invalid, slow, oversized or truncated results.

The client must get an error, never a wrong result, and the circuit breaker must count the failure.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pyarrow as pa
import pytest
from gateway_world import World, flights
from pyarrow import flight

from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.errors import AccelError, EngineUnavailable
from accel_dask.metastore.records import put_record
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.wire.flight_errors import from_flight

pytestmark = pytest.mark.conformance

SQL = "select id, carrier from flights order by id limit 3"
RIGHT = pa.table({"c0": pa.array([0, 1, 2], pa.int64()), "c1": ["C0", "C1", "C2"]})
Batches = Callable[[], Iterator[pa.RecordBatch]]


class FakeEngine(flight.FlightServerBase):  # type: ignore[misc]
    """Returns the configured schema and batches for every query. Its table metadata is correct."""

    def __init__(self) -> None:
        super().__init__("grpc://127.0.0.1:0")
        self.queries = 0
        self.ended = threading.Event()
        """Set when the engine stops sending a result."""
        self.over = threading.Event()
        self.set_result(RIGHT)

    def set_result(self, table: pa.Table, batches: Batches | None = None) -> None:
        self.schema = table.schema
        self.batches = batches or (lambda: iter(table.to_batches()))

    def get_flight_info(self, context: Any, descriptor: Any) -> Any:
        if b"CommandGetSqlInfo" in descriptor.command:
            raise flight.FlightServerError("unimplemented")
        is_of_table = b"LIMIT 0" in descriptor.command
        self.queries += not is_of_table
        schema = flights().schema if is_of_table else self.schema
        ticket = flight.Ticket(b"table" if is_of_table else b"query")
        return flight.FlightInfo(schema, descriptor, [flight.FlightEndpoint(ticket, [])], -1, -1)

    def do_get(self, context: Any, ticket: Any) -> Any:
        if ticket.ticket == b"table":
            return flight.RecordBatchStream(flights().slice(0, 0))

        def stream() -> Iterator[pa.RecordBatch]:
            try:
                yield from self.batches()
            finally:
                self.ended.set()

        return flight.GeneratorStream(self.schema, stream())


class FakeEngineWorld(World):
    """A gateway whose dataset always falls back to the fake engine."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.engine = FakeEngine()

    def begin(self) -> None:
        self.tenant("acme", Quota(fallback_deadline_ms=2000, fallback_max_rows=1000))
        self.serve("acme", {"flights": (1, [flights()])})
        options = (("table", "flights"), ("uri", f"grpc://127.0.0.1:{self.engine.port}"))
        spec = FallbackSpec(engine="flightsql", policy=FallbackPolicy.ALWAYS, options=options)
        source = SourceSpec(connector="parquet")
        put_record(
            self.store,
            Dataset(tenant=TenantId("acme"), name="flights", source=source, fallback=spec),
        )
        self.start()

    def query(self, sql: str = SQL) -> list[dict[str, Any]]:
        with self.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
            cursor.execute(sql)
            rows: list[dict[str, Any]] = cursor.fetch_arrow_table().to_pylist()
            return rows

    def refusal(self, sql: str = SQL) -> AccelError:
        try:
            rows = self.query(sql)
        except Exception as error:  # noqa: BLE001 - whatever the driver makes of it
            return from_flight(error)
        raise AssertionError(f"it was answered: {rows}")


@pytest.fixture
def world() -> Iterator[FakeEngineWorld]:
    found = FakeEngineWorld()
    found.begin()
    yield found
    found.engine.over.set()
    found.close()
    threading.Thread(target=found.engine.shutdown, daemon=True).start()


def test_valid_result_is_accepted(world: FakeEngineWorld) -> None:
    expected = [{"id": n, "carrier": f"C{n}"} for n in range(3)]
    assert world.query() == expected


def batch(*ids: int) -> pa.RecordBatch:
    return pa.record_batch({"c0": pa.array(ids, pa.int64()), "c1": [f"C{n % 3}" for n in ids]})


LIES = (
    ("a text as a number", pa.table({"c0": [0], "c1": pa.array([1], pa.int64())})),
    ("a number as a text", pa.table({"c0": ["0"], "c1": ["C0"]})),
    ("a fraction", pa.table({"c0": [0.5], "c1": ["C0"]})),
    ("too few columns", pa.table({"c0": [0]})),
    ("too many columns", pa.table({"c0": [0], "c1": ["C0"], "c2": [1]})),
    ("more rows than the LIMIT", pa.Table.from_batches([batch(0, 1, 2, 3)])),
)


@pytest.mark.parametrize(("lie", "table"), LIES, ids=[name for name, _ in LIES])
def test_invalid_result_fails_and_opens_breaker(
    lie: str, table: pa.Table, world: FakeEngineWorld
) -> None:
    world.engine.set_result(table)
    for _ in range(5):
        assert world.refusal().code == "ENGINE_DISAGREES", lie
    refused = world.refusal()
    assert refused.code == "ENGINE_UNAVAILABLE"
    assert "circuit breaker is open; retry after" in str(refused)
    assert world.engine.queries == 5


def test_two_rows_for_one_aggregate_are_rejected(world: FakeEngineWorld) -> None:
    world.engine.set_result(pa.table({"c0": pa.array([1, 2], pa.int64())}))
    assert world.refusal("select count(*) as n from flights").code == "ENGINE_DISAGREES"


def test_endless_result_stops_at_tenant_limit(world: FakeEngineWorld) -> None:
    def endless() -> Iterator[pa.RecordBatch]:
        while not world.engine.over.is_set():
            yield batch(*range(100))

    world.engine.set_result(RIGHT, endless)
    assert world.refusal("select id, carrier from flights").code == "ROW_LIMIT"
    assert world.engine.ended.wait(10), "the engine goes on sending"


def test_truncated_result_is_an_error(world: FakeEngineWorld) -> None:
    def dying() -> Iterator[pa.RecordBatch]:
        yield batch(0, 1)
        raise flight.FlightServerError("out of memory")

    world.engine.set_result(RIGHT, dying)
    assert world.refusal().code in {"ENGINE_FAILED", "ENGINE_UNAVAILABLE"}


@pytest.mark.parametrize("before_dawdling", [0, 1])
def test_slow_engine_times_out_and_opens_breaker(
    before_dawdling: int, world: FakeEngineWorld
) -> None:
    def slow() -> Iterator[pa.RecordBatch]:
        yield from [batch(0)] * before_dawdling
        world.engine.over.wait(20)

    world.tenant("acme", Quota(fallback_deadline_ms=300))
    world.wait_applied()
    world.engine.set_result(RIGHT, slow)
    began, refused = time.monotonic(), ""
    while "circuit breaker is open" not in refused:
        error = world.refusal()
        refused = str(error)
        assert error.code in {"DEADLINE_EXCEEDED", "ENGINE_UNAVAILABLE"}
        assert time.monotonic() - began < 20, "the breaker stays closed"


def test_identical_queries_share_one_source_query(world: FakeEngineWorld) -> None:
    everybody = threading.Event()

    def late() -> Iterator[pa.RecordBatch]:
        everybody.wait(20)
        yield from RIGHT.to_batches()

    world.tenant("acme", Quota(fallback_deadline_ms=30_000))
    world.wait_applied()
    world.engine.set_result(RIGHT, late)
    under_way = world.app._fallback.of("acme")._running
    with ThreadPoolExecutor(100) as pool:
        queries = [pool.submit(world.query) for _ in range(100)]
        deadline = time.monotonic() + 25
        while sum(one._readers for one in tuple(under_way.values())) < 100:
            assert time.monotonic() < deadline
            time.sleep(0.02)
        everybody.set()
        results = [one.result(30) for one in queries]
    assert all(batches == results[0] for batches in results)
    assert len(results[0]) == 3
    assert world.engine.queries == 1


def test_broken_driver_error_includes_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    from adbc_driver_flightsql import dbapi

    def connect(*_: object, **__: object) -> None:
        raise RuntimeError("INTERNAL: the driver is in unknown state")

    monkeypatch.setattr(dbapi, "connect", connect)
    engine = open_engine(EngineSettings(kind="flightsql", uri="grpc://127.0.0.1:1"), "")
    with pytest.raises(EngineUnavailable, match="restart the gateway"):
        engine.ping()
