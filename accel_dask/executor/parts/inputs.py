"""The inputs of a query: parts that the tenant's other executors answer, fetched all at once.

All or nothing: an input is complete or the query fails. Nothing of a part whose stream broke is
used; it is asked for again, of another executor that can give the same part, as a whole.

An input under a LIMIT without ORDER BY is also complete once its finished parts have `enough_rows`;
the other parts are cancelled. Unfinished parts never count, because an executor verifies the files
that it read only at the end.

The query's own thread sends the tickets and waits for all answers together. What would block it
(connecting, pings) is done on others, and what comes of it is told by mail.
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
from typing import Final

import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ColdReadFailed,
    ExecutorUnavailable,
    InvariantViolated,
    MemoryLimit,
    NotResident,
    QueryCancelled,
    ResourceExhausted,
    RowLimit,
    StaleEpoch,
)
from accel_dask.executor.mailbox import Mailbox
from accel_dask.executor.parts.gathered import InputMemory, Inputs, InputStats, input_memory_bytes
from accel_dask.executor.parts.part_call import PartCall
from accel_dask.model.serving.measured import MeasuredPart
from accel_dask.model.serving.ticket import Input, Piece, Source, Ticket
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.ticket_calls import LOST_SECONDS, Connections

log = logging.getLogger(__name__)

_TICK_SECONDS: Final = 0.1
_GRACE_SECONDS: Final = 0.02
"""How long unneeded parts may still finish, because cancelling closes their connections."""
_THREADS_PER_QUERY: Final = 16
_SPARE_THREADS: Final = 16
_FRAME_SPARE_BYTES: Final = MIB
"""How much longer a frame may be than what is in it."""

_ELSEWHERE: Final = (
    ExecutorUnavailable,
    StaleEpoch,
    NotResident,
    ResourceExhausted,
    ColdReadFailed,
)
"""What another executor with the same data may do better."""


class Peers:
    """What an executor needs to ask its peers. Safe to use from several threads."""

    def __init__(self, tenant: str, quota: Quota, key: bytes) -> None:
        self.connections: Final = Connections()
        self.memory: Final = InputMemory(tenant, input_memory_bytes(quota))
        self.key: Final = key
        # Threads start with the first calls. They wait for peers and do nothing else.
        self._threads = ThreadPoolExecutor(
            quota.concurrency * _THREADS_PER_QUERY + _SPARE_THREADS, "peer"
        )

    def submit(self, work: Callable[[], None]) -> None:
        """Run `work` on a thread of the peers'.

        Raises:
            ExecutorUnavailable: there is no room for one more, or the executor ends.
        """
        try:
            self._threads.submit(work)
        except RuntimeError as error:
            raise ExecutorUnavailable("this executor has no thread left to ask others") from error

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
        self.connections.close()


class _Share:
    """One piece: who is asked for it now, and what has come of it."""

    def __init__(self, of: Input, piece: Piece, connections: Connections) -> None:
        self.of: Final = of
        # A peer that hangs costs seconds each time: until the others know, it comes last.
        self.sources: Final = deque(
            sorted(piece.alternatives, key=lambda source: connections.was_silent(source.address))
        )
        self.batches: list[pa.RecordBatch] = []
        self.schema: pa.Schema | None = None
        self.call: PartCall | None = None
        """None: not asked yet, or complete."""
        self.is_whole = False
        self.failure: AccelError | None = None
        self.asked_at = time.monotonic()
        self.asked = 0
        """Executors so far."""
        self.hung_up: Source | None = None
        """Who ended a connection without a word, and is asked once more."""

    def measured(self, call: PartCall) -> MeasuredPart:
        """Measurements of the call that gave the whole part."""
        told = call.measured()
        return MeasuredPart(
            address=call.source.address,
            rows=sum(batch.num_rows for batch in self.batches),
            bytes=sum(batch.nbytes for batch in self.batches),
            ms=round((time.monotonic() - self.asked_at) * 1000, 3),
            cpu_ms=told.cpu_ms if told else 0.0,
            scanned_rows=told.scanned_rows if told else None,
            alternatives=self.asked - 1,
        )


@dataclass(frozen=True, slots=True)
class _Sent:
    """The ticket is on its way; or it is not."""

    share: _Share
    call: PartCall
    failure: BaseException | None


@dataclass(frozen=True, slots=True)
class _Stop:
    pass


class Fetch:
    """Fetches the inputs of one query. `run` by one thread, stopped by any."""

    def __init__(self, peers: Peers, ticket: Ticket) -> None:
        self._peers: Final = peers
        self._ticket: Final = ticket
        self._mail: Mailbox[_Sent | _Stop] = Mailbox()
        self._rows: dict[str, int] = dict.fromkeys((source.name for source in ticket.inputs), 0)
        self._bytes: dict[str, int] = dict(self._rows)
        self._shares = [
            _Share(source, piece, peers.connections)
            for source in ticket.inputs
            for piece in _asked(source, ticket)
        ]
        self._streams: dict[int, tuple[_Share, PartCall]] = {}
        """Calls that frames are read of, by their sockets."""
        self._poll: select.poll | None = None
        """What waits for `_streams` as they are; None: to be made."""
        self._looked_at = time.monotonic()
        self._measured: list[MeasuredPart] = []

    def stop(self) -> None:
        """End it from another thread: `run` raises `QueryCancelled`. Does not block."""
        self._mail.put(_Stop())

    def run(self) -> Inputs:
        """All of all inputs.

        Raises:
            AccelError: a part's own, if its query is at fault or nobody can give it; a limit's;
                `QueryCancelled` when it was stopped.
        """
        try:
            for share in self._shares:
                self._ask_next(share)
            while any(self._is_awaited(source) for source in self._ticket.inputs):
                self._handle_next(_TICK_SECONDS)
            self._end_unneeded()
            return self._complete()
        except BaseException:
            self._abandon()
            raise

    def close(self) -> None:
        """Close the calls; whoever makes a `Fetch` closes it, also if it was never run."""
        self._mail.close()

    def _is_awaited(self, source: Input) -> bool:
        """Return whether `source` needs more of the parts that are still running.

        Raises:
            AccelError: it needs a part that no executor could give.
        """
        shares = [share for share in self._shares if share.of is source]
        whole = [share for share in shares if share.is_whole]
        if whole and source.enough_rows is not None:
            rows = sum(batch.num_rows for share in whole for batch in share.batches)
            if rows >= source.enough_rows:
                return False
        if any(share.call is not None for share in shares):
            return True
        for share in shares:
            if not share.is_whole:
                assert share.failure is not None
                raise share.failure
        return False

    def _end_unneeded(self) -> None:
        """Let the remaining parts finish briefly, then cancel them and discard their rows."""
        for share in self._shares:
            share.sources.clear()
        until = time.monotonic() + _GRACE_SECONDS
        while any(share.call for share in self._shares) and (left := until - time.monotonic()) > 0:
            self._handle_next(left)
        for share in self._shares:
            call, share.call = share.call, None
            if call is not None:
                self._let_go(call)
                self._discard(share)

    def _ask_next(self, share: _Share) -> None:
        """Ask the next executor that can give the piece.

        Raises:
            AccelError: there is none, and the input needs every piece; what the last one said.
        """
        while share.sources:
            share.asked += 1
            try:
                self._ask(share, share.sources.popleft())
            except ExecutorUnavailable as error:
                share.call = None
                share.failure = error
            else:
                return
        assert share.failure is not None
        if share.of.enough_rows is None:
            raise share.failure

    def _ask(self, share: _Share, source: Source) -> None:
        peers = self._peers
        call = PartCall(peers.connections, source, self._ticket.tenant, peers.key)
        share.call = call
        if call.ask_now():
            self._listen(share, call)
        else:
            peers.submit(partial(self._send, share, call))

    def _listen(self, share: _Share, call: PartCall) -> None:
        call.admit_by(partial(self._admit, share))
        self._streams[call.fileno()] = (share, call)
        self._poll = None

    def _let_go(self, call: PartCall) -> None:
        """Nothing more is wanted of it."""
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
        for number, (share, call) in tuple(self._streams.items()):
            if (number in ready or call.has_more) and share.call is call:
                call.last_sign = time.monotonic()
                self._advance(share, call)
        if time.monotonic() - self._looked_at > _TICK_SECONDS:
            self._look_for_silence()

    def _handle(self, message: _Sent | _Stop) -> None:
        if isinstance(message, _Stop):
            raise QueryCancelled("stopped")
        share, call = message.share, message.call
        if share.call is not call:
            return  # it was given up before
        if message.failure is not None:
            self._try_elsewhere(share, message.failure)
        else:
            self._listen(share, call)

    def _advance(self, share: _Share, call: PartCall) -> None:
        try:
            is_whole = call.advance(
                lambda schema: self._take_schema(share, schema),
                lambda batch: self._take_batch(share, batch),
            )
        except Exception as error:  # noqa: BLE001 - raised again if nobody else can give it
            self._let_go(call)
            has_hung_up = call.is_unheard and isinstance(error, ExecutorUnavailable)
            if has_hung_up and share.hung_up is not call.source:
                # It ends connections that nobody uses when it needs room for others.
                share.hung_up = call.source
                share.sources.appendleft(call.source)
                share.asked -= 1
            self._try_elsewhere(share, error)
        else:
            if is_whole:
                self._let_go(call)
                self._complete_share(share, call)

    def _complete_share(self, share: _Share, call: PartCall) -> None:
        share.call, share.is_whole = None, True
        self._measured.append(share.measured(call))

    def _try_elsewhere(self, share: _Share, failure: BaseException) -> None:
        share.call = None
        self._discard(share)
        if not isinstance(failure, _ELSEWHERE):
            raise failure
        share.failure = failure
        self._ask_next(share)

    def _look_for_silence(self) -> None:
        self._looked_at = time.monotonic()
        for share in self._shares:
            call = share.call
            if call is None:
                continue
            silent = self._peers.connections.silence(call.source.address, call.last_sign)
            if silent > (0 if share.sources else LOST_SECONDS):
                self._let_go(call)
                self._try_elsewhere(share, call.unavailable())

    def _complete(self) -> Inputs:
        tables = {}
        for source in self._ticket.inputs:
            shares = [share for share in self._shares if share.of is source and share.is_whole]
            schema = shares[0].schema
            batches = [batch for share in shares for batch in share.batches]
            tables[source.name] = pa.Table.from_batches(batches, schema)
        size = sum(self._bytes.values())
        stats = InputStats(
            sum(self._rows.values()), size, len(self._measured), tuple(self._measured)
        )
        return Inputs(tables, stats, lambda: self._peers.memory.give_back(size))

    def _abandon(self) -> None:
        self._peers.memory.give_back(sum(self._bytes.values()))
        for share in self._shares:
            call, share.call = share.call, None
            share.batches = []
            if call is not None:
                self._let_go(call)

    def _discard(self, share: _Share) -> None:
        """Nothing of what came of the piece so far counts."""
        batches, share.batches, share.schema = share.batches, [], None
        size = sum(batch.nbytes for batch in batches)
        self._rows[share.of.name] -= sum(batch.num_rows for batch in batches)
        self._bytes[share.of.name] -= size
        self._peers.memory.give_back(size)

    def _admit(self, share: _Share, size: int) -> None:
        """Before there is room made for a frame of `size` bytes."""
        content = size - _FRAME_SPARE_BYTES
        self._check_limits(share.of, 0, sum(self._bytes.values()) + content)
        self._peers.memory.check(content)

    def _take_schema(self, share: _Share, schema: pa.Schema) -> bool:
        """Whether rows are wanted."""
        share.schema = schema
        others = [s.schema for s in self._shares if s.of is share.of and s.schema is not None]
        if not all(schema.equals(other, check_metadata=True) for other in others):
            log.error("%s of query %s: %s", share.of.name, self._ticket.query_id, others)
            raise InvariantViolated(
                f"executors of tenant {self._ticket.tenant} gave parts of one query in different "
                f"forms ({_difference(others)}); query {self._ticket.query_id} was not answered"
            )
        return not self._ticket.describe_only

    def _take_batch(self, share: _Share, batch: pa.RecordBatch) -> None:
        source, rows, size = share.of, batch.num_rows, batch.nbytes
        # They bound the query: all of its inputs together.
        total_rows, total_bytes = sum(self._rows.values()), sum(self._bytes.values())
        self._check_limits(source, total_rows + rows, total_bytes + size)
        self._peers.memory.reserve(size)
        self._rows[source.name] += rows
        self._bytes[source.name] += size
        share.batches.append(batch)

    def _check_limits(self, source: Input, rows: int, size: int) -> None:
        tenant = self._ticket.tenant
        if rows > source.max_rows:
            raise RowLimit(
                f"the query gathers more than {source.max_rows} rows from several executors, the "
                f"limit of tenant {tenant}; filter or aggregate more"
            )
        if size > source.max_bytes:
            raise MemoryLimit(
                f"the query gathers more than {source.max_bytes} bytes from several executors, the "
                f"limit of tenant {tenant}; filter, aggregate or select less"
            )

    # On threads of the peers'.

    def _send(self, share: _Share, call: PartCall) -> None:
        failure: BaseException | None = None
        try:
            call.ask()
        except BaseException as error:  # noqa: BLE001 - raised again by `run`
            failure = error
        self._mail.put(_Sent(share, call, failure))


def _asked(source: Input, ticket: Ticket) -> tuple[Piece, ...]:
    """All pieces; for the form of an answer the first is enough."""
    return source.pieces[:1] if ticket.describe_only else source.pieces


def _difference(schemas: list[pa.Schema]) -> str:
    first = schemas[0]
    for other in schemas[1:]:
        if first.names != other.names:
            return f"columns {', '.join(first.names)} and {', '.join(other.names)}"
        for mine, theirs in zip(first, other, strict=True):
            if not mine.equals(theirs, check_metadata=True):
                return f"column {mine.name} as {mine.type} and {theirs.type}"
    return "of different types"
