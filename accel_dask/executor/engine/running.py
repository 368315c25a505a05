"""A query under way in the engine: its schema, then its batches, then nothing left behind."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol

import duckdb
import pyarrow as pa
from duckdb.sqltypes import HUGEINT

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    CpuLimit,
    DeadlineExceeded,
    QueryCancelled,
    RowLimit,
)
from accel_dask.executor.engine.batches import (
    READ_ELEMENTS,
    READ_ROWS,
    SentSchema,
    SentSchemas,
    read_some,
    slices,
)
from accel_dask.executor.engine.connections import ConnectionPool, PooledConnection
from accel_dask.executor.engine.counting import count_costs, counted_costs
from accel_dask.executor.engine.cpu_time import CpuAccount, CpuMeter
from accel_dask.executor.engine.errors import is_of_engine
from accel_dask.executor.engine.parameters import bind_values
from accel_dask.executor.engine.statement import check_select
from accel_dask.executor.engine.streaming import open_stream
from accel_dask.executor.engine.threads import EngineThread, EngineThreads
from accel_dask.executor.engine.watchdog import StopReason, Watchdog
from accel_dask.executor.parts.gathered import Inputs, InputStats
from accel_dask.executor.parts.inputs import Fetch, Peers
from accel_dask.executor.parts.part_types import with_types
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.codec import encode
from accel_dask.model.serving.measured import Measured
from accel_dask.model.serving.ticket import Ticket


class QueryEngine(Protocol):
    """The resources and callbacks that a running query uses. `Engine` documents the methods."""

    spec: ExecutorSpec
    threads: EngineThreads
    part_threads: EngineThreads
    connections: ConnectionPool
    sent_schemas: SentSchemas
    peers: Peers
    cpu: CpuMeter
    watchdog: Watchdog

    def prepare(
        self, ticket: Ticket, cursor: duckdb.DuckDBPyConnection, check_stopped: Callable[[], None]
    ) -> None: ...

    def verify(self, ticket: Ticket) -> None: ...

    def ended(self, ticket: Ticket, error: BaseException | None) -> None: ...

    def translate(self, error: BaseException) -> AccelError: ...


class RunningQuery:
    """Iterates over record batches. Read by one thread, stopped by the watchdog's."""

    def __init__(
        self,
        engine: QueryEngine,
        ticket: Ticket,
        started_at: float,
        is_cancelled: Callable[[], bool],
    ) -> None:
        """`started_at`: monotonic seconds at which the executor took the ticket."""
        self._engine: Final = engine
        self._ticket: Final = ticket
        self._is_cancelled: Final = is_cancelled
        self.deadline = started_at + ticket.timeout_ms / 1000
        """Monotonic seconds. While whoever asked has something to read it is his: the query's own
        time stands still."""
        self._seconds_left: float | None = None
        """What is left of the query's own time, while it stands still."""
        self.stopped_at: float | None = None
        self._stop_reason: StopReason | None = None
        self._cpu_ms_at_stop = 0.0
        self._lock = threading.Lock()
        """Held while the engine works for this query."""
        self._threads: Final = engine.part_threads if ticket.is_part else engine.threads
        self._thread: EngineThread | None = None
        self._fetch: Fetch | None = None
        self._inputs: Inputs | None = None
        self._connection: PooledConnection | None = None
        self._changes_connection = ticket.measure or ticket.describe_only
        self._reader: pa.RecordBatchReader | None = None
        self._pending: deque[pa.RecordBatch] = deque()
        self._rows = self._bytes = 0
        self._max_rows = _max_rows(ticket, engine.spec)
        self._max_bytes = _max_bytes(ticket, engine.spec)
        self._max_cpu_ms = _max_cpu_ms(ticket, engine.spec)
        self._cpu: Final = CpuAccount()
        self._started_at: Final = started_at
        self._queue_seconds = self._gather_seconds = self._engine_seconds = 0.0
        self._counted: tuple[int | None, int | None] = (None, None)
        self.input_stats: InputStats | None = None
        """What was fetched of other executors for it."""
        self._sent: SentSchema | None = None
        self.is_complete = False
        """All batches are here; the engine works on it no more."""

    def __str__(self) -> str:
        return f"query {self._ticket.query_id} of tenant {self._ticket.tenant}"

    # The watchdog's side.

    @property
    def is_computing(self) -> bool:
        return self._lock.locked()

    @property
    def cpu_seconds_since_stop(self) -> float:
        return (self._cpu.ms - self._cpu_ms_at_stop) / 1000

    def client_is_gone(self) -> bool:
        return self._is_cancelled()

    def is_over_cpu(self) -> bool:
        return self._cpu.ms > self._max_cpu_ms

    def stop(self, reason: StopReason) -> None:
        """Interrupt the engine, or take everything from a query that waits for its reader."""
        self._note_stop(reason)
        if (fetch := self._fetch) is not None:
            fetch.stop()
        if self._lock.acquire(blocking=False):
            # Closing a stream waits for the engine, which the watchdog must not. The query's own
            # thread cannot do it: that may be the one that waits for the client.
            if self._reader is None or not _start_thread(self._let_go):
                self._let_go()
        elif (connection := self._connection) is not None:
            with contextlib.suppress(duckdb.Error):  # closed in this moment
                connection.cursor.interrupt()

    def _note_stop(self, reason: StopReason) -> None:
        if self._stop_reason is None:
            self._stop_reason = reason
            self._cpu_ms_at_stop = self._cpu.ms
            self.stopped_at = time.monotonic()

    def _let_go(self) -> None:
        """Give back everything, and `_lock`, which was taken for this."""
        try:
            self._cpu_of(self._drop, None)
            self._give_back()
            self._engine.watchdog.remove(self)
        finally:
            self._lock.release()

    def check_stopped(self) -> None:
        """Raise what the watchdog stopped it for, if it did."""
        if self._stop_reason is not None:
            raise self._stopped_error()

    # The reader's side.

    @property
    def schema(self) -> pa.Schema:
        """Known once it has started."""
        assert self._sent is not None
        return self._sent.schema

    @property
    def schema_message(self) -> pa.Buffer:
        """`schema`, serialized."""
        assert self._sent is not None
        return self._sent.message

    def start(self) -> None:
        """Wait for a thread of the engine, fetch the inputs, bind, run, and compute the first
        batch.

        Raises:
            AccelError: as for `Engine.run`.
        """
        self._engine.watchdog.add(self)
        self._thread = self._threads.acquire(self)
        self._queue_seconds = time.monotonic() - self._started_at
        if self._ticket.inputs:
            self._gather_seconds = self._cpu_of(self._gather, None)
        self._work(self._begin)

    def measured(self) -> Measured:
        """What it has cost so far."""
        inputs = self.input_stats
        scanned_rows, peak_memory_bytes = self._counted
        return Measured(
            queue_ms=_ms(self._queue_seconds),
            gather_ms=_ms(self._gather_seconds),
            engine_ms=_ms(self._engine_seconds),
            cpu_ms=round(self._cpu.ms, 3),
            rows=self._rows,
            bytes=self._bytes,
            scanned_rows=scanned_rows,
            peak_memory_bytes=peak_memory_bytes,
            gathered_rows=inputs.rows if inputs else 0,
            gathered_bytes=inputs.bytes if inputs else 0,
            parts=inputs.parts if inputs else (),
        )

    def measured_text(self) -> bytes:
        """`measured` as JSON."""
        return encode(self.measured())

    def _cpu_of(self, work: Callable[[], None], clock: int | None) -> float:
        """Do `work` on this query's account; the seconds it took."""
        meter, started_at = self._engine.cpu, time.monotonic()
        meter.begin(self._cpu, clock)
        try:
            work()
        finally:
            meter.end(self._cpu)
        return time.monotonic() - started_at

    def _gather(self) -> None:
        """Fetch the inputs. The thread is taken before, so that there are never more inputs in
        memory than queries may run."""
        fetch = self._fetch = Fetch(self._engine.peers, self._ticket)
        try:
            self.check_stopped()  # before the watchdog could see `_fetch`
            inputs = fetch.run()
        except Exception as error:
            self.check_stopped()
            if is_of_engine(error):
                raise self._engine.translate(error) from error
            raise
        finally:
            self._fetch = None
            fetch.close()
        self.input_stats = inputs.stats
        with self._lock:
            self._inputs = inputs
            if self._thread is None:  # stopped in the very moment
                self._drop()

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        return self

    def __next__(self) -> pa.RecordBatch:
        while not self._pending:
            if self.is_complete:
                raise StopIteration
            self._work(self._compute)
        self._wait_for_reader()
        return self._pending.popleft()

    def _wait_for_reader(self) -> None:
        now = time.monotonic()
        if self._seconds_left is None:
            self._seconds_left = self.deadline - now
        self.deadline = now + self._ticket.client_idle_ms / 1000

    def _go_on(self) -> None:
        if self._seconds_left is not None:
            self.deadline = time.monotonic() + self._seconds_left
            self._seconds_left = None

    def close(self) -> None:
        """Give back everything. Safe to call twice and from any thread."""
        with self._lock:
            if self._thread is not None:
                self._note_stop(StopReason.CANCELLED)  # from now on it may be found stuck
                self._cpu_of(partial(self._thread.call, self._drop), self._thread.cpu_clock)
            self._give_back()
        self._engine.watchdog.remove(self)

    def _work(self, step: Callable[[], None]) -> None:
        """Do `step` on the engine's thread; let go of it when that was the last."""
        with self._lock:
            if self._thread is None:  # never an end that looks like a whole answer
                raise self._stopped_error()
            self._go_on()
            try:
                call = partial(self._thread.call, partial(self._attempt, step))
                self._engine_seconds += self._cpu_of(call, self._thread.cpu_clock)
                if not self.is_complete:
                    return
            except BaseException as error:
                self._engine.ended(self._ticket, error)
                self._pending.clear()
                self._give_back()
                self._engine.watchdog.remove(self)
                raise
            self._engine.ended(self._ticket, None)
            self._give_back()
        self._engine.watchdog.remove(self)

    def _give_back(self) -> None:
        thread, self._thread = self._thread, None
        if thread is not None:
            self._threads.release(thread)

    def _stopped_error(self) -> AccelError:
        if self._stop_reason is StopReason.DEADLINE and self._seconds_left is not None:
            return DeadlineExceeded(
                "the client read nothing more of the answer to the query of tenant "
                f"{self._ticket.tenant} for "
                f"{self._ticket.client_idle_ms} ms (client_idle_ms)"
            )
        if self._stop_reason is StopReason.DEADLINE:
            return DeadlineExceeded(
                f"the query of tenant {self._ticket.tenant} took longer than the "
                f"{self._ticket.timeout_ms} ms it had (deadline_ms)"
            )
        if self._stop_reason is StopReason.CPU:
            return CpuLimit(
                f"the query of tenant {self._ticket.tenant} used more than the "
                f"{self._max_cpu_ms:,} ms of CPU time it may use (max_cpu_ms); filter or aggregate "
                "more"
            )
        return QueryCancelled(f"the query of tenant {self._ticket.tenant} was cancelled")

    # On the engine's thread; `_lock` is held.

    def _attempt(self, step: Callable[[], None]) -> None:
        try:
            self.check_stopped()
            step()
            if self.is_complete:
                self._engine.verify(self._ticket)
        except BaseException as error:
            self._drop()
            if self._stop_reason is not None:
                raise self._stopped_error() from error
            if is_of_engine(error):
                self._engine.verify(self._ticket)
                raise self._engine.translate(error) from error
            raise
        if self.is_complete:
            self._drop(succeeded=True)

    def _begin(self) -> None:
        statement = check_select(self._ticket.sql)
        values = bind_values(self._ticket.parameters)
        self._changes_connection |= statement.changes_connection
        tables = {} if self._inputs is None else self._inputs.take()
        self._connection = self._engine.connections.acquire(tables)
        cursor = self._connection.cursor
        if self._ticket.measure:
            count_costs(cursor)
        self._engine.prepare(self._ticket, cursor, self.check_stopped)
        if self._ticket.describe_only:
            if values is None and statement.parameters:
                values = [None] * statement.parameters
            self._describe(cursor.sql(self._ticket.sql, params=values))
        else:
            self._execute(cursor, values)

    def _describe(self, relation: Any) -> None:
        with relation.limit(0).to_arrow_reader(1) as reader:
            schema = reader.schema
        # A sub-select renames the second of two columns of one name; the query itself does not.
        names = relation.columns
        fields = [field.with_name(name) for field, name in zip(schema, names, strict=True)]
        self._sent = self._sent_schema(pa.schema(fields), relation.types)
        self.is_complete = True

    def _execute(self, cursor: duckdb.DuckDBPyConnection, values: list[Any] | None) -> None:
        sql = self._ticket.sql
        rows = READ_ELEMENTS if "unnest" in sql.lower() else READ_ROWS
        self._reader, types = open_stream(cursor, sql, values, rows)
        self._sent = self._sent_schema(self._reader.schema, types)
        self._compute()

    def _sent_schema(self, schema: pa.Schema, types: Sequence[object]) -> SentSchema:
        """`types`: the engine's own."""
        if not self._ticket.is_part:
            wide = tuple(at for at, kind in enumerate(types) if kind == HUGEINT)
            return self._engine.sent_schemas.of(schema, wide)
        sent = self._engine.sent_schemas.of(schema)
        typed = with_types(sent.schema, types)
        return SentSchema(typed, typed.serialize(), sent.is_read, sent.intervals)

    def _compute(self) -> None:
        """Some more rows of the engine, in slices. It is let go of as soon as it has no more."""
        assert self._reader is not None
        assert self._sent is not None
        batch, size, is_last = read_some(self._reader, self._sent, self._ticket.max_batch_bytes)
        self.check_stopped()
        if batch is not None:
            self._count(batch.num_rows, size)
            if batch.num_rows and size <= self._ticket.max_batch_bytes:
                self._pending.append(batch)
            else:
                self._pending.extend(slices(batch, self._ticket.max_batch_bytes))
        if is_last and self._ticket.measure and self._connection is not None:
            self._counted = counted_costs(self._connection.cursor)
        self.is_complete = is_last

    def _count(self, rows: int, size: int) -> None:
        self._rows += rows
        self._bytes += size
        if self._rows > self._max_rows:
            raise RowLimit(
                f"the answer has more than {self._max_rows} rows, the limit of this query of "
                f"tenant {self._ticket.tenant} (max_result_rows); add a LIMIT, filter or aggregate"
            )
        if self._bytes > self._max_bytes:
            raise ByteLimit(
                f"the answer has more than {self._max_bytes:,} bytes, the limit of this query of "
                f"tenant {self._ticket.tenant} (max_result_bytes); add a LIMIT, select or "
                "aggregate less"
            )

    def _drop(self, *, succeeded: bool = False) -> None:
        """Free the result, the connection and the inputs."""
        reader, self._reader = self._reader, None
        connection, self._connection = self._connection, None
        if reader is not None:
            if connection is not None and not succeeded:
                # DuckDB's worker threads compute ahead of the reader, and closing waits for them.
                with contextlib.suppress(duckdb.Error):
                    connection.cursor.interrupt()
            with contextlib.suppress(pa.ArrowException, OSError):
                reader.close()
        if connection is not None:
            # `stop` sets the reason before it reads `_connection`. A connection that may still be
            # interrupted is therefore never passed on to another query.
            if succeeded and not self._changes_connection and self._stop_reason is None:
                self._engine.connections.release(connection)
            else:
                connection.close()
        if self._inputs is not None:
            self._inputs.release()


def _start_thread(work: Callable[[], None]) -> bool:
    """False: there is no memory for one."""
    try:
        threading.Thread(target=work, name="letting-go", daemon=True).start()
    except RuntimeError:
        return False
    return True


def _max_rows(ticket: Ticket, spec: ExecutorSpec) -> int:
    """The quota is about answers; what may be gathered for one is in the ticket alone."""
    if ticket.is_part:
        return ticket.max_result_rows
    return min(ticket.max_result_rows, spec.quota.max_result_rows)


def _max_bytes(ticket: Ticket, spec: ExecutorSpec) -> int:
    """The most bytes of the answer, as `_max_rows`. What parts send is bounded by whoever gathers
    it."""
    if ticket.is_part and ticket.max_result_bytes:
        return ticket.max_result_bytes
    return _lower(ticket.max_result_bytes, spec.quota.max_result_bytes)


def _max_cpu_ms(ticket: Ticket, spec: ExecutorSpec) -> int:
    return _lower(ticket.max_cpu_ms, spec.quota.max_cpu_ms)


def _lower(asked: int, limit: int) -> int:
    """0: nothing was asked for."""
    return min(asked, limit) if asked else limit


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)
