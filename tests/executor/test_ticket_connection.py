"""Tests of serving tickets on query threads that stay parked on a connection."""

from __future__ import annotations

import random
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pyarrow as pa
import pytest
from store_support import eventually

from accel_dask.errors import AccelError, ExecutorUnavailable, QueryCancelled
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.executor.engine.threads import EngineThread, EngineThreads
from accel_dask.executor.tickets.connection import ClientDisconnected, TicketConnection
from accel_dask.wire.frames import FrameKind, FrameReader, end, frame, read_error, send
from accel_dask.wire.results import read_batch, read_schema

DEADLINE = 20.0
LARGE = pa.record_batch({"n": pa.array(range(4_000_000), pa.int64())})


def anybody(begun: memoryview, size: int) -> None:
    """Accept every ticket as signed."""


class Query:
    """A fake query that acquires a thread as `RunningQuery` does."""

    def __init__(self, threads: EngineThreads) -> None:
        self.deadline = time.monotonic() + DEADLINE
        self.user = "ann"
        self.is_complete = False
        self.on: set[int] = set()
        self._threads = threads
        self._thread: EngineThread | None = threads.acquire(self)

    def check_stopped(self) -> None:
        pass

    def compute(self, work: Callable[[], None]) -> None:
        assert self._thread is not None
        self._thread.call(lambda: self.on.add(threading.get_ident()))
        self._thread.call(work)

    def end(self) -> None:
        thread, self._thread = self._thread, None
        if thread is not None:
            self._threads.release(thread)


class Small:
    """A complete result that contains only the ticket's number."""

    is_complete = True

    def __init__(self, batch: pa.RecordBatch) -> None:
        self.deadline = time.monotonic() + DEADLINE
        self.schema_message = batch.schema.serialize()
        self._batch = batch

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        return iter([self._batch])

    def measured_text(self) -> bytes:
        return b"{}"


class Site:
    """A fake server with a few query threads and one thread per connection."""

    def __init__(self, count: int) -> None:
        self.threads = EngineThreads("acme", "queries", count, None)
        self.part_threads = EngineThreads("acme", "query parts", count, None)
        self.by_kind = {FrameKind.TICKET: self.threads, FrameKind.PART: self.part_threads}
        self.work: Callable[[bytes], None] = lambda signed: None
        """The work that is done for a ticket. It may raise or block."""
        self.batch: Callable[[bytes], pa.RecordBatch] = lambda signed: pa.record_batch(
            {"n": pa.array([int(signed)])}
        )
        self.known = 0
        self.served_on: list[int] = []
        self.own: list[threading.Thread] = []
        self.ends: list[BaseException] = []
        self._open: list[socket.socket] = []

    def _answer(
        self, signed: bytes, is_gone: Callable[[], bool], started_at: float
    ) -> tuple[RunningQuery, Callable[[], None]]:
        self.served_on.append(threading.get_ident())
        if signed == b"refused":
            raise QueryCancelled("not today")
        query = Query(self.part_threads if signed.startswith(b"-") else self.threads)
        try:
            query.compute(lambda: self.work(signed))
        finally:
            query.end()
        return Small(self.batch(signed)), query.end

    def try_mark_busy(self, connection: socket.socket, kind: FrameKind) -> bool:
        return True

    def wait_while_holding(self, connection: socket.socket) -> bool:
        return True

    def mark_idle(self, connection: socket.socket) -> None:
        pass

    def mark_authenticated(self, connection: socket.socket) -> None:
        self.known += 1

    def connect(self) -> Gateway:
        ours, theirs = socket.socketpair()
        self._open += [ours, theirs]

        def run() -> None:
            try:
                TicketConnection(theirs, self._answer, self.by_kind, self, anybody).run()
            except (AccelError, OSError, ClientDisconnected) as error:
                self.ends.append(error)

        self.own.append(threading.Thread(target=run, daemon=True))
        self.own[-1].start()
        return Gateway(ours)

    def close(self) -> None:
        for sock in self._open:
            end(sock)
        for thread in self.own:
            thread.join(DEADLINE)
            assert not thread.is_alive()
        self.threads.close()
        self.part_threads.close()
        for sock in self._open:
            sock.close()


class Gateway:
    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self._reader = FrameReader(sock)

    def send(self, ticket: bytes) -> None:
        """Send a number as a ticket. A negative number is sent as a part."""
        kind = FrameKind.PART if ticket.startswith(b"-") else FrameKind.TICKET
        send(self.socket, frame(kind, ticket))

    def read(self) -> pa.RecordBatch:
        """Return the response's only batch, or raise its error."""
        found = self._reader.read()
        if found.kind is FrameKind.ERROR:
            raise read_error(found.payload)
        schema = read_schema(found.payload)
        batch = read_batch(self._reader.read().payload, schema)
        assert self._reader.read().kind is FrameKind.END
        return batch

    def ask(self, number: int) -> int:
        self.send(b"%d" % number)
        return int(self.read().column(0)[0].as_py())


@pytest.fixture
def one() -> Iterator[Site]:
    """Provide a server with one query thread."""
    site = Site(1)
    yield site
    site.close()


def lingers(site: Site) -> bool:
    return any(thread.is_parked for thread in site.threads._by_ident.values())


def test_one_query_thread_serves_consecutive_tickets(one: Site) -> None:
    gateway = one.connect()
    assert [gateway.ask(number) for number in range(20)] == list(range(20))
    assert set(one.served_on) == {*one.threads._by_ident}


def test_large_ticket_is_authenticated_by_its_header(one: Site) -> None:
    gateway = one.connect()
    sent = b"".join(bytes(part) for part in frame(FrameKind.TICKET, b"7".rjust(200_000)))
    gateway.socket.sendall(sent[:100_000])
    eventually(lambda: one.known == 1)
    gateway.socket.sendall(sent[100_000:])
    assert gateway.read().column(0)[0].as_py() == 7


def test_parts_use_their_own_pool_on_any_connection(one: Site) -> None:
    asker = one.connect()
    numbers = [1, 2, -1, -2, 3, -3, -4, 4, 5]
    assert [asker.ask(number) for number in numbers] == numbers
    idents = {kind: next(iter(threads._by_ident)) for kind, threads in one.by_kind.items()}
    assert one.served_on == [
        idents[FrameKind.TICKET if number > 0 else FrameKind.PART] for number in numbers
    ]
    query = Query(one.threads)
    assert one.connect().ask(-5) == -5, "a query that waits for its parts is in no part's way"
    query.end()
    assert (len(one.threads.free), len(one.part_threads.free)) == (1, 1)


def test_parked_thread_is_available_to_other_queries(one: Site) -> None:
    first, second = one.connect(), one.connect()
    for number in range(10):
        assert first.ask(number) == number
        eventually(lambda: lingers(one))
        assert len(one.threads.free) == 1
        assert second.ask(number) == number
    query = Query(one.threads)
    assert len(one.threads.free) == 0
    first.send(b"7")
    query.compute(lambda: None)
    query.end()
    assert first.read().column(0)[0].as_py() == 7


def test_tickets_wait_on_the_connection_thread_when_busy(one: Site) -> None:
    began, may_end = threading.Event(), threading.Event()

    def work(signed: bytes) -> None:
        if signed == b"1":
            began.set()
            assert may_end.wait(DEADLINE)

    one.work = work
    first, second = one.connect(), one.connect()
    first.send(b"1")
    assert began.wait(DEADLINE)
    second.send(b"2")
    eventually(lambda: len(one.threads.slots.waiting) == 1)
    assert one.served_on[-1] == one.own[1].ident
    may_end.set()
    assert first.read().column(0)[0].as_py() == 1
    assert second.read().column(0)[0].as_py() == 2
    assert second.ask(3) == 3


def test_slow_reader_does_not_block_a_query_thread(one: Site) -> None:
    one.batch = lambda signed: LARGE if signed == b"1" else pa.record_batch({"n": pa.array([2])})
    slow, other = one.connect(), one.connect()
    slow.send(b"1")  # The response is never read.
    assert [other.ask(2) for _ in range(5)] == [2] * 5
    assert slow.read().equals(LARGE)
    assert slow.ask(2) == 2


def test_refused_tickets_keep_no_thread(one: Site) -> None:
    gateway = one.connect()
    for number in range(5):
        gateway.send(b"refused")
        with pytest.raises(QueryCancelled, match="not today"):
            gateway.read()
        assert gateway.ask(number) == number
    eventually(lambda: len(one.threads.free) == 1)


def test_thread_survives_a_query_error(one: Site) -> None:
    def work(signed: bytes) -> None:
        if signed == b"1":
            raise RuntimeError("with something of the inside")

    one.work = work
    gateway = one.connect()
    gateway.send(b"1")
    with pytest.raises(AccelError, match="Internal error"):
        gateway.read()
    assert gateway.ask(2) == 2
    assert len(one.threads.free) == 1


def test_closed_connection_frees_its_parked_thread(one: Site) -> None:
    gateway = one.connect()
    assert gateway.ask(1) == 1
    eventually(lambda: lingers(one))
    end(gateway.socket)
    one.own[0].join(DEADLINE)
    assert isinstance(one.ends[0], ExecutorUnavailable)
    assert len(one.threads.free) == 1
    assert one.connect().ask(2) == 2


def test_partial_ticket_holds_no_thread(one: Site) -> None:
    first, second = one.connect(), one.connect()
    assert first.ask(1) == 1
    whole = b"".join(bytes(part) for part in frame(FrameKind.TICKET, b"12345"))
    first.socket.sendall(whole[:9])
    assert second.ask(2) == 2
    first.socket.sendall(whole[9:])
    assert first.read().column(0)[0].as_py() == 12345


def test_invalid_frame_closes_a_parked_connection(one: Site) -> None:
    gateway = one.connect()
    assert gateway.ask(1) == 1
    send(gateway.socket, frame(FrameKind.BATCH, b"x"))
    one.own[0].join(DEADLINE)
    assert "BATCH" in str(one.ends[0])
    assert len(one.threads.free) == 1


def test_closing_wakes_parked_threads() -> None:
    site = Site(3)
    gateways = [site.connect() for _ in range(3)]
    for gateway in gateways:
        assert gateway.ask(1) == 1
    ending = threading.Thread(target=site.threads.close, daemon=True)
    ending.start()
    ending.join(DEADLINE)
    assert not ending.is_alive()


def test_responses_match_tickets_under_thread_contention() -> None:
    site = Site(3)
    gateways = [site.connect() for _ in range(7)]
    wrong: list[tuple[int, int]] = []

    def hammer(gateway: Gateway, seed: int) -> None:
        chance = random.Random(seed)
        for turn in range(300):
            number = seed * 1000 + turn
            if (found := gateway.ask(number)) != number:
                wrong.append((number, found))
            if chance.random() < 0.1:
                time.sleep(0.002 * chance.random())

    clients = [
        threading.Thread(target=hammer, args=(gateway, seed), daemon=True)
        for seed, gateway in enumerate(gateways)
    ]
    for client in clients:
        client.start()
    for client in clients:
        client.join(3 * DEADLINE)
        assert not client.is_alive()
    assert wrong == []
    eventually(lambda: len(site.threads.free) == 3)
    assert sorted(t.ident for t in site.threads.free) == sorted(site.threads._by_ident)
    site.close()
