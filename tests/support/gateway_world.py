"""An in-process gateway with an in-memory metastore and fake executors backed by DuckDB.

The fake executors verify tickets like real executors and support fault injection.
"""

from __future__ import annotations

import atexit
import hashlib
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

import duckdb
import pyarrow as pa
from adbc_driver_flightsql import dbapi
from memory_store import MemoryStore
from pyarrow import flight
from shipped_defaults import as_marked
from waiting import wait_until

from accel_dask.config import GatewaySettings, QueryLogSettings
from accel_dask.errors import ExecutorUnavailable, InvalidQuery
from accel_dask.executor.engine.batches import SentSchemas, plain_batch
from accel_dask.executor.engine.threads import EngineThreads
from accel_dask.executor.tickets.server import TicketServer
from accel_dask.metastore.records import delete_record, ensure_meta, put_record, read_view
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import Epoch, EpochEvent, EpochState, ShardSummary
from accel_dask.model.datasets.snapshot import Column, SnapshotId
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway, WireProtocol
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.serving.executor import Attachment, Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.ticket import (
    Ticket,
    fence,
    shard_database,
    tenant_key,
    verify,
    verify_begun,
)
from accel_dask.model.tenant import Quota, Tenant, User
from accel_dask.sql.lexer.placeholders import placeholders
from accel_dask.wire.frames import FrameKind
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.pipeline.execution.execute import Order
from flightsql_gateway.pipeline.requests.cancellation import CancelScope


@dataclass
class FakeResult:
    """The result that a `FakeExecutor` streams."""

    schema: pa.Schema
    batches: list[pa.RecordBatch]
    between: Callable[[int], None]
    is_complete: bool = False

    @property
    def deadline(self) -> float:
        return time.monotonic() + 60

    @property
    def schema_message(self) -> pa.Buffer:
        return self.schema.serialize()

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        for index, batch in enumerate(self.batches):
            self.between(index)
            yield batch

    def measured_text(self) -> bytes:
        return b""


class FakeExecutor:
    """One executor generation, with a table per shard in one DuckDB."""

    def __init__(self, tenant: str, key: bytes, shards: dict[ShardId, pa.Table]) -> None:
        self.tenant = tenant
        self.key = key
        self.attached: frozenset[Attachment] = frozenset()
        self.tickets: list[Ticket] = []
        self.samples: set[str] = set()
        """The IDs of the verifier's queries. They can arrive at any time, so they are not recorded
        in `tickets` and do not run the hooks.
        """
        self.is_gone: dict[str, Callable[[], bool]] = {}
        """A function per query ID that returns whether the gateway has abandoned the query."""
        self.before: Callable[[Ticket], None] = lambda ticket: None
        """A hook that runs before each query. It may raise or block."""
        self.between: Callable[[int], None] = lambda index: None
        """A hook that runs before each batch."""
        self.probe_reply = ProbeReply()
        self.has_left = False
        self.database = duckdb.connect()
        for shard, rows in shards.items():
            name = shard_database(shard)
            self.database.execute(f"ATTACH ':memory:' AS \"{name}\"")
            self.database.register("rows", rows)
            self.database.execute(f'CREATE TABLE "{name}".main.data AS FROM rows')
            self.database.unregister("rows")
        self.threads = EngineThreads(tenant, "queries", 4, None, Quota().reserve_concurrency)
        self.ticket_server = TicketServer(
            "127.0.0.1",
            self._answer,
            {FrameKind.TICKET: self.threads, FrameKind.PART: self.threads},
            lambda begun, size: verify_begun(begun, size, self.key),
            probe_reply=lambda: encode(self.probe_reply),
        )

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.ticket_server.port}"

    def _answer(
        self, signed: bytes, is_gone: Callable[[], bool], started_at: float
    ) -> tuple[FakeResult, Callable[[], None]]:
        order = decode(verify(signed, self.key), Ticket)
        fence(order, TenantId(self.tenant), self.attached)
        is_sample = order.query_id in self.samples
        if not is_sample:
            self.tickets.append(order)
            self.is_gone[order.query_id] = is_gone
            self.before(order)
        params = pa.ipc.open_stream(order.parameters).read_all() if order.parameters else None
        values = list(params.to_pylist()[0].values()) if params else None
        if order.describe_only and (marks := placeholders(order.sql)):
            values = [None] * len({mark.key for mark in marks})
        try:
            with self.database.cursor() as cursor:
                relation = cursor.sql(order.sql, params=values)
                wide = tuple(i for i, kind in enumerate(relation.types) if str(kind) == "HUGEINT")
                table = relation.to_arrow_table()
        except duckdb.Error as error:
            raise InvalidQuery(str(error).split("\n", maxsplit=1)[0]) from error
        schema = SentSchemas().of(table.schema, wide).schema
        found = [] if order.describe_only else table.to_batches(1000)
        batches = [plain_batch(batch, schema) for batch in found]
        return FakeResult(
            schema, batches, (lambda _: None) if is_sample else self.between
        ), lambda: None

    def break_off(self) -> NoReturn:
        """Close all connections, as if the process were killed during a query."""
        self.ticket_server.end_all()
        raise ExecutorUnavailable("The connection is closed, so this error is never read.")

    def leave(self) -> None:
        """Simulate process exit by closing the listener and all connections. This is idempotent."""
        if self.has_left:
            return
        self.has_left = True
        self.ticket_server.close()
        # A test may still be blocking a query.
        _close_in_background(self._end)

    def _end(self) -> None:
        self.threads.close()
        self.database.close()


_closing: list[threading.Thread] = []


def _close_in_background(close: Callable[[], None]) -> None:
    thread = threading.Thread(target=close, daemon=True)
    thread.start()
    _closing.append(thread)


@atexit.register
def _wait_until_closed() -> None:
    """Wait for the executors, because Python aborts if it exits while a thread is in DuckDB."""
    deadline = time.monotonic() + 5
    for thread in _closing:  # The list can grow during the loop.
        thread.join(max(deadline - time.monotonic(), 0))


@dataclass
class World:
    """A metastore, executors and one gateway."""

    store: MemoryStore = field(default_factory=MemoryStore)
    settings: GatewaySettings = field(default_factory=lambda: GatewaySettings(port=0))
    protocol: WireProtocol = WireProtocol.FLIGHT_SQL
    """The protocol that `url` and `port` refer to. The gateway also serves Flight SQL."""
    query_log: QueryLogSettings | None = None
    http: bool = False
    """Whether the gateway serves HTTP in addition to `protocol`."""

    def __post_init__(self) -> None:
        self.meta = ensure_meta(self.store, "test")
        self.key = bytes.fromhex(self.meta.ticket_key)
        self.executors: list[FakeExecutor] = []
        settings = replace(
            as_marked(self.settings),
            postgres_port=0,
            mysql_port=0,
            http=self.protocol is WireProtocol.HTTP or self.http,
            http_port=0,
        )
        if self.protocol is not WireProtocol.FLIGHT_SQL:
            settings = replace(settings, port=0, **{self.protocol.value: True})
        self.app = GatewayApp(settings, self.store, query_log=self.query_log)
        self.url = ""
        self._shards = 0
        self._samples: set[str] = set()
        self._start_query = self.app._execution.start
        self.app._execution.start = self._note_sample  # type: ignore[method-assign]

    def _note_sample(self, order: Order, scope: CancelScope) -> Any:
        if threading.current_thread() is self.app.pipeline.verifier._thread:
            self._samples.add(order.query_id)
        return self._start_query(order, scope)

    def start(self) -> str:
        self.app.start(10)
        self.url = self.app.urls[self.protocol]
        return self.url

    @property
    def port(self) -> int:
        return int(self.url.rpartition(":")[2])

    def close(self) -> None:
        self.app.close(5)
        for executor in self.executors:
            _close_in_background(executor.leave)
        self.store.close()

    def tenant(self, name: str, quota: Quota | None = None) -> str:
        """Create a tenant and a user of the same name, and return the user's token."""
        put_record(self.store, Tenant(tenant=TenantId(name), quota=quota or Quota()))
        token = f"secret-of-{name}"
        put_record(self.store, User.with_token(name, TenantId(name), token, ("admin",)))
        return token

    def declare(self, tenant: str, name: str) -> None:
        source = SourceSpec(connector="parquet")
        put_record(self.store, Dataset(tenant=TenantId(tenant), name=name, source=source))

    def fail(self, tenant: str, name: str, reason: str) -> None:
        """Record that the first publish of a declared dataset has failed."""
        epoch = _epoch(tenant, name, 1, [_shard_id(tenant, name, 1, 0)], [flights()])
        story = (EpochEvent(at_ns=0, state=EpochState.FAILED, because=reason),)
        put_record(self.store, replace(epoch, state=EpochState.FAILED, shards=(), story=story))
        self.wait_applied()

    def serve(
        self,
        tenant: str,
        epochs: dict[str, tuple[int, list[pa.Table]]],
        *,
        worker: str = "w1",
        generation: int = 1,
        retyped: tuple[Column, ...] = (),
    ) -> FakeExecutor:
        """Start an executor and route to it.

        `epochs` maps each dataset name to its epoch number and shards. `retyped` replaces columns
        in all tables, for types that Arrow does not have.
        """
        by_name = {column.name: column for column in retyped}
        attachments: list[Attachment] = []
        shards: dict[ShardId, pa.Table] = {}
        records = []
        for name, (number, parts) in epochs.items():
            self.declare(tenant, name)
            ids = []
            for index, part in enumerate(parts):
                shard = _shard_id(tenant, name, number, index)
                ids.append(shard)
                shards[shard] = part
                attachments.append(Attachment(name, EpochNumber(number), shard))
            epoch = _epoch(tenant, name, number, ids, parts)
            columns = tuple(by_name.get(column.name, column) for column in epoch.columns)
            records.append(replace(epoch, columns=columns))
        executor = FakeExecutor(tenant, tenant_key(self.key, TenantId(tenant)), shards)
        for shard in shards:
            for column in retyped:
                table = f"{shard_database(shard)}.main.data"
                executor.database.execute(
                    f"ALTER TABLE {table} ALTER {column.name} TYPE {column.type}"
                )
        executor.attached, executor.samples = frozenset(attachments), self._samples
        self.executors.append(executor)
        for epoch in records:
            put_record(self.store, epoch)
            put_record(self.store, _placement(epoch, worker))
        self.register(executor, worker, generation)
        for epoch in records:
            put_record(
                self.store,
                Serving(tenant=epoch.tenant, dataset=epoch.dataset, epoch=epoch.number, since_ns=0),
            )
        self.wait_applied()
        return executor

    def register(self, executor: FakeExecutor, worker: str = "w1", generation: int = 1) -> None:
        tenant = TenantId(executor.tenant)
        put_record(
            self.store,
            ExecutorPlan(
                worker=WorkerId(worker),
                tenant=tenant,
                generation=generation,
                attachments=tuple(sorted(executor.attached)),
                quota=Quota(),
            ),
        )
        put_record(
            self.store,
            Executor(
                worker=WorkerId(worker),
                tenant=tenant,
                generation=generation,
                incarnation=executor.address,
                state=ExecutorState.READY,
                address=executor.address,
            ),
        )

    def retire(self, tenant: str, name: str, number: int) -> None:
        """Move a replaced epoch to RETIRING."""
        epoch = read_view(self.store).epoch(DatasetId(TenantId(tenant), name), EpochNumber(number))
        assert epoch is not None
        put_record(self.store, replace(epoch, state=EpochState.RETIRING))

    def forget_executor(self, tenant: str, worker: str = "w1", generation: int = 1) -> None:
        delete_record(self.store, ("executor", worker, tenant, f"{generation:020d}"))

    def wait_applied(self, seconds: float = 10.0) -> None:
        """Wait until the gateway, if it is running, has applied the current metastore revision."""
        if not self.url:
            return
        revision = self.store.read().revision
        routing = self.app.routing
        wait_until(lambda: routing.view.revision >= revision and not routing.deferred(), seconds)

    def gateway_record(self) -> Gateway | None:
        return next(iter(read_view(self.store).records(Gateway)), None)

    @contextmanager
    def connect(self, user: str, token: str, **options: str) -> Iterator[Any]:
        kwargs = {"username": user, "password": token, **options}
        with dbapi.connect(self.url, db_kwargs=kwargs, autocommit=True) as connection:
            yield connection

    def client(self, user: str, token: str) -> tuple[flight.FlightClient, flight.FlightCallOptions]:
        client = flight.FlightClient(self.url)
        header = client.authenticate_basic_token(user, token)
        return client, flight.FlightCallOptions(headers=[header], timeout=20)


def _shard_id(tenant: str, name: str, number: int, index: int) -> ShardId:
    return ShardId(hashlib.sha256(f"{tenant}.{name}.{number}.{index}".encode()).hexdigest()[:32])


def _epoch(tenant: str, name: str, number: int, ids: list[ShardId], parts: list[pa.Table]) -> Epoch:
    columns = duckdb.from_arrow(parts[0]).query("t", "DESCRIBE SELECT * FROM t").fetchall()
    return Epoch(
        tenant=TenantId(tenant),
        dataset=name,
        number=EpochNumber(number),
        snapshot_id=SnapshotId(table_uuid="u", snapshot=str(1000 + number), schema_id="0"),
        sequence=number,
        state=EpochState.READY,
        replicas=1,
        columns=tuple(Column(name=row[0], type=row[1]) for row in columns),
        shards=tuple(
            ShardSummary(shard_id=shard, rows=part.num_rows, source_bytes=0)
            for shard, part in zip(ids, parts, strict=True)
        ),
        story=(EpochEvent(at_ns=0, state=EpochState.READY, because="test"),),
    )


def _placement(epoch: Epoch, worker: str) -> Placement:
    return Placement(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        hosts=tuple((shard.shard_id, (WorkerId(worker),)) for shard in epoch.shards),
    )


def flights(version: int = 1, rows: int = 100) -> pa.Table:
    """Return a table in which every row contains `version`."""
    return pa.table(
        {
            "id": pa.array(range(rows), pa.int64()),
            "carrier": pa.array([f"C{i % 3}" for i in range(rows)]),
            "delay": pa.array([i / 2 for i in range(rows)], pa.float64()),
            "version": pa.array([version] * rows, pa.int32()),
        }
    )
