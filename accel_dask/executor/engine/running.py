"""The life cycle of a running query: start it, stream its batches and release its resources."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType
from msgspec import structs

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    CpuLimit,
    DeadlineExceeded,
    GatherLimit,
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
    unsigned_paths,
)
from accel_dask.executor.engine.connections import ConnectionPool, PooledConnection
from accel_dask.executor.engine.counting import enable_profiling, read_profile
from accel_dask.executor.engine.cpu_time import CpuAccount, CpuMeter
from accel_dask.executor.engine.errors import is_duckdb_error
from accel_dask.executor.engine.generic_plans import GenericPlans
from accel_dask.executor.engine.parameters import bind_values
from accel_dask.executor.engine.statement import check_select
from accel_dask.executor.engine.streaming import open_stream
from accel_dask.executor.engine.threads import EngineThread, EngineThreads
from accel_dask.executor.engine.watchdog import StopReason, Watchdog
from accel_dask.executor.engine.workers import Workers
from accel_dask.executor.engine.zone_offsets import ZoneOffsets
from accel_dask.executor.parts.gathered import Inputs, InputStats
from accel_dask.executor.parts.inputs import Fetch, Peers
from accel_dask.executor.parts.part_types import with_types
from accel_dask.executor.parts.rounds import attached_tables, check_step
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.codec import encode
from accel_dask.model.serving.measured import Measured
from accel_dask.model.serving.ticket import Step, Ticket


class QueryEngine(Protocol):
    """The part of `Engine` that a running query uses. The methods are documented in `Engine`."""

    spec: ExecutorSpec
    threads: EngineThreads
    part_threads: EngineThreads
    connections: ConnectionPool
    generic_plans: GenericPlans
    workers: Workers
    zone_offsets: ZoneOffsets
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
    """An iterator over a query's record batches.

    Only one thread reads from the iterator. The watchdog can stop the query.
    """

    is_complete = False
    """Whether all batches have been computed."""
    stopped_at: float | None = None
    input_stats: InputStats | None = None
    """Statistics about the inputs that were fetched from other executors."""
    _seconds_left: float | None = None
    """The remaining time of the query's timeout, in seconds. It is set only while the query waits
    for the client to read a batch.
    """
    _stop_reason: StopReason | None = None
    _thread: EngineThread | None = None
    _fetch: Fetch | None = None
    _connection: PooledConnection | None = None
    _reader: pa.RecordBatchReader | None = None
    _sent: SentSchema | None = None
    _profile: tuple[int | None, int | None] = (None, None)
    _rows = _bytes = 0
    _cpu_ms_at_stop = _queue_seconds = _gather_seconds = _engine_seconds = 0.0

    def __init__(
        self,
        engine: QueryEngine,
        ticket: Ticket,
        started_at: float,
        is_cancelled: Callable[[], bool],
    ) -> None:
        """Create the query. `started_at` is the monotonic time at which its ticket arrived."""
        self._engine: Final = engine
        self._ticket: Final = ticket
        self.user = ticket.user
        self._is_cancelled: Final = is_cancelled
        self.deadline: float = started_at + ticket.timeout_ms / 1000
        """The monotonic time at which the query is stopped. Normally this is the end of the query's
        timeout. The timeout is paused while a batch waits for the client. During that wait, the
        value is the client's deadline for reading the batch.
        """
        self._lock = threading.Lock()
        """Held while DuckDB is working on this query."""
        self._threads: Final = engine.part_threads if ticket.is_part else engine.threads
        self._changes_connection = ticket.measure or ticket.describe_only
        self._read_rows = READ_ROWS
        self._is_small: Final = ticket.is_small and not ticket.measure and engine.spec.cold is None
        self._pending: deque[pa.RecordBatch] = deque()
        self._cpu: Final = CpuAccount()
        self._inputs: Final = Inputs(engine.peers.memory)
        self._started_at: Final = started_at
        # The tenant's quota applies to a final result. A partial result for another executor is
        # subject only to the limits in its ticket, if there are any.
        quota = engine.spec.quota
        self._max_rows = ticket.max_result_rows
        self._max_bytes = ticket.max_result_bytes or quota.max_result_bytes
        self._max_cpu_ms = min(ticket.max_cpu_ms or quota.max_cpu_ms, quota.max_cpu_ms)
        if not ticket.is_part:
            self._max_rows = min(self._max_rows, quota.max_result_rows)
            self._max_bytes = min(self._max_bytes, quota.max_result_bytes)

    def __str__(self) -> str:
        return f"query {self._ticket.query_id} of tenant {self._ticket.tenant}"

    # Methods called by the watchdog

    @property
    def is_computing(self) -> bool:
        return self._lock.locked()

    @property
    def cpu_ms(self) -> float:
        return self._cpu.ms

    @property
    def cpu_seconds_since_stop(self) -> float:
        return (self._cpu.ms - self._cpu_ms_at_stop) / 1000

    def is_client_disconnected(self) -> bool:
        return self._is_cancelled()

    def is_over_cpu(self) -> bool:
        return self._cpu.ms > self._max_cpu_ms

    def stop(self, reason: StopReason) -> None:
        """Stop the query.

        If DuckDB is running the query, it is interrupted. If the query is waiting for its client to
        read the result, the query's resources are released instead.
        """
        self._record_stop(reason)
        if (fetch := self._fetch) is not None:
            fetch.stop()
        if self._lock.acquire(blocking=False):
            # Close the stream on a new thread. Closing blocks on DuckDB, and the watchdog must
            # never block. The query's own thread is not an option, because it may be waiting for
            # the client.
            if self._reader is None or not _start_thread(self._release_and_unlock):
                self._release_and_unlock()
        elif (connection := self._connection) is not None:
            with contextlib.suppress(duckdb.Error):  # The connection may have just closed.
                connection.cursor.interrupt()

    def _record_stop(self, reason: StopReason) -> None:
        if self._stop_reason is None:
            self._stop_reason = reason
            self._cpu_ms_at_stop = self._cpu.ms
            self.stopped_at = time.monotonic()

    def _release_and_unlock(self) -> None:
        """Release the query's resources and then unlock `_lock`, which the caller must hold."""
        try:
            self._run_metered(self._free_result, None)
            self._release_thread()
            self._engine.watchdog.remove(self)
        finally:
            self._lock.release()

    def check_stopped(self) -> None:
        """Raise an error if the query was canceled or has exceeded its time or CPU limit."""
        if self._stop_reason is not None:
            raise self._stopped_error()

    # Methods called by the reader

    @property
    def schema(self) -> pa.Schema:
        """The schema of the result, available once the query has started."""
        assert self._sent is not None
        return self._sent.schema

    @property
    def schema_message(self) -> pa.Buffer:
        """The serialized schema."""
        assert self._sent is not None
        return self._sent.message

    def start(self) -> None:
        """Run the query until its first batch is ready.

        This first waits for a free query thread and fetches any partial results from other
        executors.

        Raises:
            AccelError: See `Engine.run`.
        """
        self._engine.watchdog.add(self)
        self._thread = self._threads.acquire(self)
        self._queue_seconds = time.monotonic() - self._started_at
        for round_ in range(max((one.round + 1 for one in self._ticket.inputs), default=0)):
            self._gather_seconds += self._run_metered(partial(self._gather, round_), None)
            for step in (step for step in self._ticket.steps if step.round == round_):
                self._run_step(partial(self._compute_table, step))
        self._run_step(self._begin)

    def measured(self) -> Measured:
        """Return the query's measurements so far."""
        inputs = self.input_stats
        scanned_rows, peak_memory_bytes = self._profile
        return Measured(
            queue_ms=round(self._queue_seconds * 1000, 3),
            gather_ms=round(self._gather_seconds * 1000, 3),
            engine_ms=round(self._engine_seconds * 1000, 3),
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
        """Return the query's measurements as JSON."""
        return encode(self.measured())

    def _run_metered(self, work: Callable[[], None], clock: int | None) -> float:
        """Run `work`, charge its CPU time to this query, and return the elapsed seconds."""
        meter, started_at = self._engine.cpu, time.monotonic()
        meter.begin(self._cpu, clock)
        try:
            work()
        finally:
            meter.end(self._cpu)
        return time.monotonic() - started_at

    def _gather(self, round_: int) -> None:
        """Fetch the partial results that one round of this query needs from other executors.

        The caller must already have acquired a query thread. This requirement limits how many
        queries can hold partial results in memory at once.
        """
        earlier = self.input_stats or InputStats()
        fetch = self._fetch = Fetch(self._engine.peers, self._ticket, round_, earlier)
        try:
            self.check_stopped()  # The query may have been stopped before `_fetch` was set.
            fetched = fetch.run(self._inputs.tables)
        except Exception as error:
            self.check_stopped()
            if is_duckdb_error(error):
                raise self._engine.translate(error) from error
            raise
        finally:
            self._fetch = None
            fetch.close()
        self.input_stats = fetched.stats
        with self._lock:
            self._inputs.add(fetched.tables, fetched.reserved)
            if self._thread is None:  # The query has just been stopped.
                self._free_result()

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        return self

    def __next__(self) -> pa.RecordBatch:
        while not self._pending:
            if self.is_complete:
                raise StopIteration
            self._run_step(self._compute)
        self._wait_for_reader()
        return self._pending.popleft()

    def _wait_for_reader(self) -> None:
        now = time.monotonic()
        if self._seconds_left is None:
            self._seconds_left = self.deadline - now
        self.deadline = now + self._ticket.client_idle_ms / 1000

    def _resume_timeout(self) -> None:
        if self._seconds_left is not None:
            self.deadline = time.monotonic() + self._seconds_left
            self._seconds_left = None

    def close(self) -> None:
        """Release all resources. It is safe to call this repeatedly and from any thread."""
        with self._lock:
            if self._thread is not None:
                # Marking the query as stopped lets the watchdog notice if closing it hangs.
                self._record_stop(StopReason.CANCELLED)
                self._run_metered(
                    partial(self._thread.call, self._free_result), self._thread.cpu_clock
                )
            self._release_thread()
        self._engine.watchdog.remove(self)

    def _run_step(self, step: Callable[[], None]) -> None:
        """Run `step` on the query thread, and release the thread if the query has finished."""
        with self._lock:
            if self._thread is None:  # A truncated result must never look complete.
                raise self._stopped_error()
            self._resume_timeout()
            try:
                call = partial(self._thread.call, partial(self._attempt, step))
                self._engine_seconds += self._run_metered(call, self._thread.cpu_clock)
                if not self.is_complete:
                    return
            except BaseException as error:
                self._engine.ended(self._ticket, error)
                self._pending.clear()
                self._release_thread()
                self._engine.watchdog.remove(self)
                raise
            self._engine.ended(self._ticket, None)
            self._release_thread()
        self._engine.watchdog.remove(self)

    def _release_thread(self) -> None:
        thread, self._thread = self._thread, None
        if thread is not None:
            self._threads.release(thread)

    def _stopped_error(self) -> AccelError:
        if self._stop_reason is StopReason.DEADLINE and self._seconds_left is not None:
            return DeadlineExceeded(
                f"The query of tenant {self._ticket.tenant} was stopped because its client did "
                f"not read the result for {self._ticket.client_idle_ms} ms. Read the result "
                "without long pauses, or raise client_idle_ms."
            )
        if self._stop_reason is StopReason.DEADLINE:
            return DeadlineExceeded(
                f"The query of tenant {self._ticket.tenant} exceeded its time limit of "
                f"{self._ticket.timeout_ms} ms (deadline_ms). Make the query more selective, or "
                "raise the limit."
            )
        if self._stop_reason is StopReason.CPU:
            return CpuLimit(
                f"The query of tenant {self._ticket.tenant} exceeded its limit of "
                f"{self._max_cpu_ms:,} ms of CPU time (max_cpu_ms). Make the query more "
                "selective, or raise the limit."
            )
        return QueryCancelled(f"The query of tenant {self._ticket.tenant} was canceled.")

    # Methods that run on the query thread while `_lock` is held

    def _attempt(self, step: Callable[[], None]) -> None:
        try:
            self.check_stopped()
            step()
            if self.is_complete:
                self._engine.verify(self._ticket)
        except BaseException as error:
            self._free_result()
            if self._stop_reason is not None:
                raise self._stopped_error() from error
            if is_duckdb_error(error):
                self._engine.verify(self._ticket)
                raise self._engine.translate(error) from error
            raise
        if self.is_complete:
            self._free_result(succeeded=True)

    def _connect(self, ticket: Ticket) -> tuple[duckdb.DuckDBPyConnection, list[Any] | None]:
        """Check the SQL of `ticket`, and return a connection for it and its parameters' values."""
        statement = check_select(ticket.sql)
        values = bind_values(ticket.parameters)
        if ticket.describe_only and values is None and statement.parameters:
            values = [None] * statement.parameters
        self._changes_connection |= statement.changes_connection
        self._read_rows = READ_ELEMENTS if statement.has_unnest else READ_ROWS
        self._connection = self._engine.connections.acquire(self._inputs.tables)
        self._engine.workers.begin(is_small=self._is_small)
        cursor = self._connection.cursor
        if ticket.measure:
            enable_profiling(cursor)
        self._engine.prepare(ticket, cursor, self.check_stopped)
        return cursor, values

    def _compute_table(self, step: Step) -> None:
        """Run the SQL of `step`, and add its result to the query's tables."""
        ticket = structs.replace(
            self._ticket, sql=step.sql, parameters=step.parameters, measure=False
        )
        cursor, values = self._connect(ticket)
        types: Sequence[DuckDBPyType]
        if ticket.describe_only:
            relation = cursor.sql(step.sql, params=values).limit(0)
            self._reader, types = relation.to_arrow_reader(1), relation.types
        else:
            sql = self._engine.zone_offsets.expand(step.sql)
            self._reader, types = open_stream(cursor, sql, values, self._read_rows)
        sent, batches = self._typed_schema(self._reader.schema, types), []
        rows = size = 0
        is_last = False
        while not is_last:
            batch, more, is_last = read_some(self._reader, sent, ticket.max_batch_bytes)
            self.check_stopped()
            if batch is not None:
                check_step(step, ticket, rows := rows + batch.num_rows, size := size + more)
                self._inputs.reserve(more)
                batches.append(batch)
        self._free_connection(succeeded=True)
        self._inputs.add({step.name: pa.Table.from_batches(batches, sent.schema)}, 0)

    def _begin(self) -> None:
        if self._ticket.tables:
            self._inputs.reserve(sum(map(len, self._ticket.tables.values())))
            self._inputs.add(attached_tables(self._ticket), 0)
        cursor, values = self._connect(self._ticket)
        if self._ticket.describe_only:
            self._describe(cursor.sql(self._ticket.sql, params=values))
        else:
            self._execute(cursor, values)

    def _describe(self, relation: Any) -> None:
        with relation.limit(0).to_arrow_reader(1) as reader:
            schema = reader.schema
        # A subquery renames duplicate column names, so take the names from the query itself.
        names = relation.columns
        fields = [field.with_name(name) for field, name in zip(schema, names, strict=True)]
        self._sent = self._sent_schema(pa.schema(fields), relation.types)
        self.is_complete = True

    def _execute(self, cursor: duckdb.DuckDBPyConnection, values: list[Any] | None) -> None:
        sql = self._engine.zone_offsets.expand(self._ticket.sql)
        if self._is_small and (result := self._engine.generic_plans.run(sql, cursor)):
            self._reader, types = result.rows.to_reader(), result.types
        else:
            self._reader, types = open_stream(cursor, sql, values, self._read_rows)
        self._sent = self._sent_schema(self._reader.schema, types)
        self._compute()

    def _sent_schema(self, schema: pa.Schema, types: Sequence[DuckDBPyType]) -> SentSchema:
        """Return the schema to send. `types` lists the DuckDB type of each column."""
        if not self._ticket.is_part:
            wide = tuple([at for at, kind in enumerate(types) if kind.id == "hugeint"])
            sent = self._engine.sent_schemas.of(schema, wide)
            unsigned = tuple(unsigned_paths(types))
            return replace(sent, unsigned=unsigned) if unsigned else sent
        return self._typed_schema(schema, types)

    def _typed_schema(self, schema: pa.Schema, types: Sequence[DuckDBPyType]) -> SentSchema:
        """Return the schema from which another query can restore the DuckDB `types`."""
        sent = self._engine.sent_schemas.of(schema)
        typed = with_types(sent.schema, types)
        return SentSchema(typed, typed.serialize(), sent.is_unchanged, sent.intervals)

    def _compute(self) -> None:
        """Compute the next rows of the result and queue them in batches of limited size."""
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
            self._profile = read_profile(self._connection.cursor)
        self.is_complete = is_last

    def _count(self, rows: int, size: int) -> None:
        self._rows += rows
        self._bytes += size
        if self._ticket.is_part and self._rows > self._max_rows:
            raise GatherLimit.of(self._ticket.tenant, "rows", self._max_rows, self._rows)
        if self._ticket.is_part and self._bytes > self._max_bytes:
            raise GatherLimit.of(self._ticket.tenant, "bytes", self._max_bytes, self._bytes)
        if self._rows > self._max_rows:
            raise RowLimit(
                f"The result exceeds the limit of {self._max_rows} rows for this query "
                f"(max_result_rows, tenant {self._ticket.tenant}). Add a LIMIT clause, a filter "
                "or an aggregation."
            )
        if self._bytes > self._max_bytes:
            raise ByteLimit(
                f"The result exceeds the limit of {self._max_bytes:,} bytes for this query "
                f"(max_result_bytes, tenant {self._ticket.tenant}). Add a LIMIT clause, select "
                "fewer columns, or aggregate the rows."
            )

    def _free_result(self, *, succeeded: bool = False) -> None:
        """Free the query's result, its DuckDB connection and any tables from other executors."""
        self._free_connection(succeeded=succeeded)
        self._inputs.release()

    def _free_connection(self, *, succeeded: bool) -> None:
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
            # Do not reuse the connection of a stopped query, because `stop` may be about to
            # interrupt the connection. There is no race here, because `stop` records its reason
            # before it reads `_connection`.
            if succeeded and not self._changes_connection and self._stop_reason is None:
                self._engine.connections.release(connection)
            else:
                connection.close()
            self._engine.workers.end()


def _start_thread(work: Callable[[], None]) -> bool:
    """Run `work` in a new thread. Return False if there is not enough memory to start one."""
    try:
        threading.Thread(target=work, name="letting-go", daemon=True).start()
    except RuntimeError:
        return False
    return True
