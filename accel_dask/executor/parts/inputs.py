"""Fetch a query's inputs from the tenant's other executors. Requests run in parallel.

An *input* is a table in the query's SQL whose rows come from other executors. Each of these
executors runs a partial query, called a *part*. The rows that one part returns are called a *piece*
of the input.

Inputs are fetched in *rounds*. The parts of a later round can read small tables that the query has
computed from the earlier rounds; see `rounds`.

Either an input is complete or the query fails. If a part's stream breaks, its rows are discarded
and the entire part is requested from another executor that has the same data.

A LIMIT without ORDER BY can return any rows. In that case, the input is complete as soon as the
finished parts have returned `enough_rows` rows, and the other parts are canceled. Rows of
unfinished parts are never used. They may be wrong, because an executor checks its source files for
changes only when a part finishes.

The query's own thread sends the tickets and polls all responses. Blocking operations, such as
connecting and pinging, run on helper threads that report back through a mailbox.
"""

from __future__ import annotations

import logging
import select
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ColdReadFailed,
    ExecutorUnavailable,
    GatherLimit,
    InvariantViolated,
    NotResident,
    QueryCancelled,
    ResourceExhausted,
    StaleEpoch,
)
from accel_dask.executor.mailbox import Mailbox
from accel_dask.executor.parts.gathered import InputMemory, InputStats, input_memory_bytes
from accel_dask.executor.parts.part_call import PartCall
from accel_dask.executor.parts.rounds import Tables, requested, with_tables
from accel_dask.model.serving.measured import MeasuredPart
from accel_dask.model.serving.ticket import Input, Piece, Source, Ticket
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.ticket_calls import LOST_SECONDS, Connections

log = logging.getLogger(__name__)

_TICK_SECONDS: Final = 0.1
_GRACE_SECONDS: Final = 0.02
"""How long to wait before canceling an unneeded request to another executor.

Canceling closes the connection. If the request finishes instead, the connection can be reused.
"""
_THREADS_PER_QUERY: Final = 16
_SPARE_THREADS: Final = 16
_FRAME_SPARE_BYTES: Final = MIB
"""An allowance for protocol overhead, in bytes. It is subtracted from a frame's size before the
size is compared with a memory limit.
"""

_RETRYABLE_ERRORS: Final = (
    ExecutorUnavailable,
    StaleEpoch,
    NotResident,
    ResourceExhausted,
    ColdReadFailed,
)
"""The errors after which a request is retried on another executor that has the same data."""


class Peers:
    """The connections, threads and memory budget for requests to other executors. Thread-safe."""

    def __init__(self, tenant: str, quota: Quota, keys: tuple[bytes, ...]) -> None:
        self.connections: Final = Connections()
        self.memory: Final = InputMemory(tenant, input_memory_bytes(quota))
        self.keys = keys
        """The tenant's keys for verifying tickets. They are replaced during a rotation."""
        # The threads are started on demand, and are used only for blocking calls to peers.
        self._threads = ThreadPoolExecutor(
            (quota.concurrency + quota.reserve_concurrency) * _THREADS_PER_QUERY + _SPARE_THREADS,
            "peer",
        )

    def submit(self, work: Callable[[], None]) -> None:
        """Run `work` on a helper thread.

        Raises:
            ExecutorUnavailable: If no thread can be started, or the executor is shutting down.
        """
        try:
            self._threads.submit(work)
        except RuntimeError as error:
            raise ExecutorUnavailable(
                "The executor could not start a thread to contact other executors. Retry the query."
            ) from error

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
        self.connections.close()


class _PieceFetch:
    """The progress of one partial result: the current request and the rows received so far."""

    def __init__(self, target: Input, piece: Piece, connections: Connections) -> None:
        self.target: Final = target
        self.is_own: Final = piece.is_own
        # Peers that recently failed a ping are tried last, because waiting for a hung peer takes
        # seconds.
        self.sources: Final = deque(
            sorted(piece.alternatives, key=lambda source: connections.was_silent(source.address))
        )
        self.batches: list[pa.RecordBatch] = []
        self.schema: pa.Schema | None = None
        self.call: PartCall | None = None
        """The request in progress, or None if there is none."""
        self.is_complete = False
        self.failure: AccelError | None = None
        self.requested_at = time.monotonic()
        self.attempts = 0
        """The number of executors that have been tried."""
        self.hung_up: Source | None = None
        """The executor that closed its connection without responding, or None.

        The request is retried once on that executor.
        """

    def measured(self, call: PartCall) -> MeasuredPart:
        """Return the row count, size and timings of `call`. The call must have finished."""
        measured = call.measured()
        return MeasuredPart(
            address=call.source.address,
            rows=sum(batch.num_rows for batch in self.batches),
            bytes=sum(batch.nbytes for batch in self.batches),
            ms=round((time.monotonic() - self.requested_at) * 1000 - call.resume_ms, 3),
            cpu_ms=measured.cpu_ms if measured else 0.0,
            scanned_rows=measured.scanned_rows if measured else None,
            alternatives=self.attempts - 1,
            round=self.target.round,
            resume_ms=call.resume_ms,
        )


@dataclass(frozen=True, slots=True)
class _Sent:
    """A message from a helper thread that says whether a request was sent successfully."""

    piece_fetch: _PieceFetch
    call: PartCall
    failure: BaseException | None


@dataclass(frozen=True, slots=True)
class _Stop:
    pass


class Fetched(NamedTuple):
    """The inputs of one round."""

    tables: dict[str, pa.Table]
    reserved: int
    """The bytes of `Peers.memory` that the caller must release."""
    stats: InputStats
    """The totals of this round and the earlier ones."""


class Fetch:
    """Fetches the partial results that one round of a query needs from other executors.

    One thread calls `run`. Any thread may call `stop`.
    """

    def __init__(self, peers: Peers, ticket: Ticket, round_: int, earlier: InputStats) -> None:
        self._peers: Final = peers
        self._ticket: Final = ticket
        self._mail: Mailbox[_Sent | _Stop] = Mailbox()
        self._inputs: Final = [source for source in ticket.inputs if source.round == round_]
        self._rows, self._bytes = earlier.rows, earlier.bytes
        """The data from other executors. The limits apply to the total over all inputs."""
        self._reserved = self._ticket_bytes = 0
        """The memory that is reserved for the received rows, and for tickets that have tables."""
        self._pieces: list[_PieceFetch] = []
        self._streams: dict[int, tuple[_PieceFetch, PartCall]] = {}
        """The calls that are being read, by socket descriptor."""
        self._poll: select.poll | None = None
        """The poller for the current `_streams`, or None if it must be rebuilt."""
        self._checked_at = time.monotonic()
        self._measured = [*earlier.parts]

    def stop(self) -> None:
        """Make `run` raise `QueryCancelled`. This does not block and is thread-safe."""
        self._mail.put(_Stop())

    def run(self, tables: Tables) -> Fetched:
        """Fetch the round's inputs, given the `tables` of the earlier rounds.

        Raises:
            QueryCancelled: If `stop` was called.
            AccelError: If a part's query fails, no executor can provide a part, or a limit is
                exceeded.
        """
        try:
            for source in self._inputs:
                self._add_pieces(source, tables)
            for piece_fetch in self._pieces:
                self._request_next(piece_fetch)
            while any(self._is_awaited(source) for source in self._inputs):
                self._handle_next(_TICK_SECONDS)
            self._end_unneeded()
            return self._complete(tables)
        except BaseException:
            self._abandon()
            raise
        finally:
            self._peers.memory.release(self._ticket_bytes)

    def _add_pieces(self, source: Input, tables: Tables) -> None:
        # If the query needs only the schema, one partial result is enough.
        count = 1 if self._ticket.describe_only else None
        for number, attached in islice(requested(source, len(source.pieces), tables), count):
            piece = with_tables(source.pieces[number], attached, self._peers.keys)
            size = len(piece.alternatives[0].ticket) if attached else 0
            self._peers.memory.reserve(size)
            self._ticket_bytes += size
            self._pieces.append(_PieceFetch(source, piece, self._peers.connections))

    def close(self) -> None:
        """Release the message queue. Every `Fetch` must be closed, even if it was never run."""
        self._mail.close()

    def _is_awaited(self, source: Input) -> bool:
        """Return whether other executors still have to send rows for the table `source`.

        Raises:
            AccelError: If no executor could provide some of the required rows.
        """
        pieces = [piece_fetch for piece_fetch in self._pieces if piece_fetch.target is source]
        complete = [piece_fetch for piece_fetch in pieces if piece_fetch.is_complete]
        if complete and source.enough_rows is not None:
            rows = sum(batch.num_rows for piece_fetch in complete for batch in piece_fetch.batches)
            if rows >= source.enough_rows:
                return False
        if any(piece_fetch.call is not None for piece_fetch in pieces):
            return True
        for piece_fetch in pieces:
            if not piece_fetch.is_complete:
                assert piece_fetch.failure is not None
                raise piece_fetch.failure
        return False

    def _end_unneeded(self) -> None:
        """Wait briefly for the requests that are no longer needed, and then cancel them."""
        for piece_fetch in self._pieces:
            piece_fetch.sources.clear()
        until = time.monotonic() + _GRACE_SECONDS
        while (
            any(piece_fetch.call for piece_fetch in self._pieces)
            and (left := until - time.monotonic()) > 0
        ):
            self._handle_next(left)
        for piece_fetch in self._pieces:
            call, piece_fetch.call = piece_fetch.call, None
            if call is not None:
                self._close_call(call)
                self._discard(piece_fetch)

    def _request_next(self, piece_fetch: _PieceFetch) -> None:
        """Request a partial result from the next executor that has the data.

        Raises:
            AccelError: If all executors have failed and the query needs this result. The error of
                the last executor is raised.
        """
        while piece_fetch.sources:
            piece_fetch.attempts += 1
            try:
                self._request(piece_fetch, piece_fetch.sources.popleft())
            except ExecutorUnavailable as error:
                piece_fetch.call = None
                piece_fetch.failure = error
            else:
                return
        assert piece_fetch.failure is not None
        if piece_fetch.target.enough_rows is None:
            raise piece_fetch.failure

    def _request(self, piece_fetch: _PieceFetch, source: Source) -> None:
        peers = self._peers
        call = PartCall(peers.connections, source, self._ticket.tenant, peers.keys)
        piece_fetch.call = call
        if call.try_send():
            self._listen(piece_fetch, call)
        else:
            peers.submit(partial(self._send, piece_fetch, call))

    def _listen(self, piece_fetch: _PieceFetch, call: PartCall) -> None:
        call.admit_by(partial(self._admit, piece_fetch))
        self._streams[call.fileno()] = (piece_fetch, call)
        self._poll = None

    def _close_call(self, call: PartCall) -> None:
        """Stop reading from `call` and close it."""
        self._streams = {
            number: stream for number, stream in self._streams.items() if stream[1] is not call
        }
        self._poll = None
        call.close()

    def _handle_next(self, seconds: float) -> None:
        """Handle the next events, waiting at most `seconds` for them."""
        if self._poll is None:
            self._poll = select.poll()
            for descriptor in (self._mail.fileno(), *self._streams):
                self._poll.register(descriptor, select.POLLIN)
        is_more_here = any(call.has_more for _, call in self._streams.values())
        ready = {number for number, _ in self._poll.poll(0 if is_more_here else seconds * 1000)}
        if self._mail.fileno() in ready:
            while (message := self._mail.take()) is not None:
                self._handle(message)
        for number, (piece_fetch, call) in tuple(self._streams.items()):
            if (number in ready or call.has_more) and piece_fetch.call is call:
                call.last_activity = time.monotonic()
                self._advance(piece_fetch, call)
        if time.monotonic() - self._checked_at > _TICK_SECONDS:
            self._check_liveness()

    def _handle(self, message: _Sent | _Stop) -> None:
        if isinstance(message, _Stop):
            raise QueryCancelled("The query was canceled.")
        piece_fetch, call = message.piece_fetch, message.call
        if piece_fetch.call is not call:
            return  # The call has already been abandoned.
        if message.failure is not None:
            self._fail_over(piece_fetch, message.failure)
        else:
            self._listen(piece_fetch, call)

    def _advance(self, piece_fetch: _PieceFetch, call: PartCall) -> None:
        try:
            is_complete = call.advance(
                lambda schema: self._take_schema(piece_fetch, schema),
                lambda batch: self._take_batch(piece_fetch, batch),
            )
        except Exception as error:  # noqa: BLE001 - re-raised if no other replica responds
            self._close_call(call)
            has_hung_up = call.may_resend and isinstance(error, ExecutorUnavailable)
            if has_hung_up and piece_fetch.hung_up is not call.source:
                # A peer closes even new connections at its connection limit, so retry.
                piece_fetch.hung_up = call.source
                piece_fetch.sources.appendleft(call.source)
                piece_fetch.attempts -= 1
            self._fail_over(piece_fetch, error)
        else:
            if is_complete:
                self._close_call(call)
                self._complete_piece(piece_fetch, call)

    def _complete_piece(self, piece_fetch: _PieceFetch, call: PartCall) -> None:
        piece_fetch.call, piece_fetch.is_complete = None, True
        self._measured.append(piece_fetch.measured(call))

    def _fail_over(self, piece_fetch: _PieceFetch, failure: BaseException) -> None:
        piece_fetch.call = None
        self._discard(piece_fetch)
        if not isinstance(failure, _RETRYABLE_ERRORS):
            raise failure
        piece_fetch.failure = failure
        self._request_next(piece_fetch)

    def _check_liveness(self) -> None:
        self._checked_at = time.monotonic()
        for piece_fetch in self._pieces:
            call = piece_fetch.call
            if call is None:
                continue
            silent = self._peers.connections.silence(
                call.source.address, call.last_activity, call.tolerance
            )
            if silent > (0 if piece_fetch.sources else LOST_SECONDS * call.tolerance):
                self._close_call(call)
                self._fail_over(piece_fetch, call.unavailable())

    def _complete(self, earlier: Tables) -> Fetched:
        tables = {}
        for source in self._inputs:
            pieces = [
                piece_fetch
                for piece_fetch in self._pieces
                if piece_fetch.target is source and piece_fetch.is_complete
            ]
            schema = pieces[0].schema if pieces else earlier[source.like].schema
            batches = [batch for piece_fetch in pieces for batch in piece_fetch.batches]
            tables[source.name] = pa.Table.from_batches(batches, schema)
        stats = InputStats(self._rows, self._bytes, len(self._measured), tuple(self._measured))
        return Fetched(tables, self._reserved, stats)

    def _abandon(self) -> None:
        self._peers.memory.release(self._reserved)
        for piece_fetch in self._pieces:
            call, piece_fetch.call = piece_fetch.call, None
            piece_fetch.batches = []
            if call is not None:
                self._close_call(call)

    def _discard(self, piece_fetch: _PieceFetch) -> None:
        """Discard the rows received so far for one partial result, and free their memory."""
        batches, piece_fetch.batches, piece_fetch.schema = piece_fetch.batches, [], None
        size = sum(batch.nbytes for batch in batches)
        if not piece_fetch.is_own:
            self._rows -= sum(batch.num_rows for batch in batches)
            self._bytes -= size
        self._reserved -= size
        self._peers.memory.release(size)

    def _admit(self, piece_fetch: _PieceFetch, size: int) -> None:
        """Check the limits before a buffer is allocated for a frame of `size` bytes."""
        content = size - _FRAME_SPARE_BYTES
        if not piece_fetch.is_own:
            self._check_limits(piece_fetch.target, 0, self._bytes + content)
        self._peers.memory.check(content)

    def _take_schema(self, piece_fetch: _PieceFetch, schema: pa.Schema) -> bool:
        """Check that all partial results of one table have matching schemas.

        `schema` is the schema of the newly arrived partial result. Return True if the query needs
        the rows, and False if it needs only the schema.
        """
        piece_fetch.schema = schema
        others = [
            s.schema
            for s in self._pieces
            if s.target is piece_fetch.target and s.schema is not None
        ]
        if not all(schema.equals(other, check_metadata=True) for other in others):
            log.error(
                "The parts of %s of query %s have different schemas: %s",
                piece_fetch.target.name,
                self._ticket.query_id,
                others,
            )
            raise InvariantViolated(
                f"Query {self._ticket.query_id} failed because the executors of tenant "
                f"{self._ticket.tenant} returned partial results with different schemas "
                f"({_difference(others)}). This is a bug."
            )
        return not self._ticket.describe_only

    def _take_batch(self, piece_fetch: _PieceFetch, batch: pa.RecordBatch) -> None:
        source, rows, size = piece_fetch.target, batch.num_rows, batch.nbytes
        if not piece_fetch.is_own:
            self._check_limits(source, self._rows + rows, self._bytes + size)
        self._peers.memory.reserve(size)
        self._reserved += size
        if not piece_fetch.is_own:
            self._rows += rows
            self._bytes += size
        piece_fetch.batches.append(batch)

    def _check_limits(self, source: Input, rows: int, size: int) -> None:
        tenant = self._ticket.tenant
        if rows > source.max_rows:
            raise GatherLimit.of(tenant, "rows", source.max_rows, rows)
        if size > source.max_bytes:
            raise GatherLimit.of(tenant, "bytes", source.max_bytes, size)

    # Methods that run on helper threads

    def _send(self, piece_fetch: _PieceFetch, call: PartCall) -> None:
        failure: BaseException | None = None
        try:
            call.send()
        except BaseException as error:  # noqa: BLE001 - raised again by `run`
            failure = error
        self._mail.put(_Sent(piece_fetch, call, failure))


def _difference(schemas: list[pa.Schema]) -> str:
    first = schemas[0]
    for other in schemas[1:]:
        if first.names != other.names:
            return f"columns {', '.join(first.names)} and {', '.join(other.names)}"
        for mine, theirs in zip(first, other, strict=True):
            if not mine.equals(theirs, check_metadata=True):
                return f"column {mine.name} as {mine.type} and {theirs.type}"
    return "different types"
