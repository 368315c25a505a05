"""Tests of the frame protocol on real sockets, with complete, truncated and corrupt responses."""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from executor_results import query_executor
from hypothesis import given, settings
from hypothesis import strategies as st
from peer_doubles import schema_frame

from accel_dask.errors import (
    DeadlineExceeded,
    ExecutorUnavailable,
    MalformedData,
    ResourceExhausted,
    RowLimit,
    StaleEpoch,
    Unauthenticated,
)
from accel_dask.executor.engine.threads import EngineThreads
from accel_dask.executor.tickets import connection
from accel_dask.executor.tickets import server as tickets_server
from accel_dask.executor.tickets.server import TicketServer
from accel_dask.model.serving.ticket import HEAD_BYTES, MAX_SMALL_BYTES
from accel_dask.wire import ticket_calls
from accel_dask.wire.frames import (
    MAX_TICKET_BYTES,
    Frame,
    FrameKind,
    FrameReader,
    end_frame,
    error_frame,
    frame,
    read_error,
    send,
)
from accel_dask.wire.results import batch_frame, read_batch, read_schema
from accel_dask.wire.ticket_calls import Connections, TicketCall

DEADLINE = 10.0
ROWS = pa.record_batch(
    {
        "n": pa.array([1, None, 3], pa.int64()),
        "s": ["a", "", None],
        "d": pa.array([Decimal("1.50"), None, Decimal("-2.25")], pa.decimal128(38, 2)),
        "t": pa.array([datetime(2026, 1, 2, 3, tzinfo=UTC), None, None], pa.timestamp("us", "UTC")),
        "l": [[1, None], [], None],
        "m": [{"x": 1.5}, {"x": None}, None],
    }
)


@dataclass
class Answering:
    batches: list[pa.RecordBatch]
    is_complete: bool = True
    before: Callable[[int], None] = lambda _: None
    deadline: float = field(default_factory=lambda: time.monotonic() + DEADLINE)

    @property
    def schema_message(self) -> pa.Buffer:
        return self.batches[0].schema.serialize()

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        for index, batch in enumerate(self.batches):
            self.before(index)
            yield batch

    def measured_text(self) -> bytes:
        return b'{"rows": 3}'


@dataclass
class Site:
    """A server whose responses the test defines."""

    answer: Callable[[bytes], Answering]
    is_gone: list[Callable[[], bool]] = field(default_factory=list)
    asked: threading.Event = field(default_factory=threading.Event)
    closed: threading.Event = field(default_factory=threading.Event)
    """Signals that a response's resources were released."""
    threads: set[int] = field(default_factory=set)

    engine: EngineThreads = field(default_factory=lambda: EngineThreads("t", "queries", 2, None))

    def __post_init__(self) -> None:
        self.server = TicketServer(
            "127.0.0.1", self._answer, {FrameKind.TICKET: self.engine}, self._check
        )
        self.pool = Connections()
        self.address = f"127.0.0.1:{self.server.port}"

    def _answer(
        self, signed: bytes, is_gone: Callable[[], bool], started_at: float
    ) -> tuple[Answering, Callable[[], None]]:
        self.is_gone.append(is_gone)
        self.threads.add(threading.get_ident())
        self.asked.set()
        return self.answer(signed), self.closed.set

    def _check(self, begun: memoryview, size: int) -> None:
        if bytes(begun[:8]) == b"unsigned":
            raise Unauthenticated("not signed")

    def send(self, ticket: bytes = b"ticket") -> TicketCall:
        return self.pool.send(self.address, ticket)


@pytest.fixture(autouse=True)
def _time_alone_sends_no_stranger_away(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tickets_server, "AUTHENTICATION_SECONDS", 6 * DEADLINE)


@contextmanager
def site(answer: Callable[[bytes], Answering]) -> Iterator[Site]:
    found = Site(answer)
    try:
        yield found
    finally:
        found.pool.close()
        found.server.close()
        found.engine.close()


def frames(call: TicketCall) -> list[Frame]:
    found = [call.read()]
    while found[-1].kind not in (FrameKind.END, FrameKind.ERROR):
        found.append(call.read())
    return found


def rows_of(found: list[Frame]) -> pa.Table:
    assert found[0].kind is FrameKind.SCHEMA
    schema = read_schema(found[0].payload)
    return pa.Table.from_batches([read_batch(one.payload, schema) for one in found[1:-1]], schema)


def test_responses_arrive_intact_on_a_reused_connection() -> None:
    with site(lambda signed: Answering([ROWS] * len(signed))) as here:
        for count in (1, 3, 1, 7):
            call = here.send(b"x" * count)
            found = frames(call)
            call.close()
            assert rows_of(found).equals(pa.Table.from_batches([ROWS] * count))
            assert bytes(found[-1].payload).rstrip() == b'{"rows": 3}'
        assert len(here.threads) == 1


def test_response_larger_than_the_buffers_arrives_intact() -> None:
    large = pa.record_batch({"n": pa.array(range(1_000_000), pa.int64())})
    with site(lambda _: Answering([large, large.slice(0, 5), large], is_complete=False)) as here:
        found = rows_of(frames(here.send()))
    assert found.equals(pa.Table.from_batches([large, large.slice(0, 5), large]))


def test_sliced_batches_and_batches_without_rows_arrive_as_they_are() -> None:
    sent = [ROWS.slice(1, 2), ROWS.slice(0, 0), ROWS.slice(2)]
    with site(lambda _: Answering(sent)) as here:
        assert rows_of(frames(here.send())).equals(pa.Table.from_batches(sent))


def test_error_frame_keeps_its_class_and_the_connection() -> None:
    def answer(signed: bytes) -> Answering:
        if signed == b"bad":
            raise RowLimit("die Grenze ist 5 Zeilen für »flights«")
        return Answering([ROWS])

    with site(answer) as here:
        call = here.send(b"bad")
        error = read_error(call.read().payload)
        call.close()
        assert isinstance(error, RowLimit)
        assert str(error) == "die Grenze ist 5 Zeilen für »flights«"
        call = here.send()
        assert rows_of(frames(call)).num_rows == 3
        assert len(here.threads) == 1


def test_unexpected_failure_reveals_no_internals() -> None:
    def answer(_: bytes) -> Answering:
        raise ZeroDivisionError("/secret/path")

    with site(answer) as here:
        text = str(read_error(here.send().read().payload))
    assert "secret" not in text
    assert "Internal error" in text


@pytest.mark.parametrize("batches", [0, 2])
def test_an_error_in_the_middle_comes_after_whole_batches(batches: int) -> None:
    def fail(index: int) -> None:
        if index == batches:
            raise StaleEpoch("in the middle")

    with site(lambda _: Answering([ROWS] * 5, is_complete=False, before=fail)) as here:
        found = frames(here.send())
        assert here.closed.wait(DEADLINE)
    kinds = [one.kind for one in found]
    whole = [FrameKind.SCHEMA, FrameKind.BATCH, FrameKind.BATCH] if batches else []
    assert kinds == [*whole, FrameKind.ERROR]


def test_a_call_that_is_cancelled_wakes_its_reader_and_is_noticed_by_the_executor() -> None:
    release = threading.Event()

    def wait(index: int) -> None:
        if index == 1:
            assert release.wait(DEADLINE)

    with site(lambda _: Answering([ROWS] * 3, is_complete=False, before=wait)) as here:
        call = here.send()
        assert [call.read().kind, call.read().kind] == [FrameKind.SCHEMA, FrameKind.BATCH]
        threading.Timer(0.05, call.cancel).start()
        with pytest.raises(ExecutorUnavailable):
            call.read()
        assert here.is_gone[0]()
        call.close()
        release.set()
        assert rows_of(frames(here.send())).num_rows == 9


def test_a_cancellation_that_comes_late_does_not_touch_the_next_query_on_the_connection() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        first = here.send()
        frames(first)
        first.close()
        second = here.send()
        assert second.fileno() > 0
        first.cancel()
        first.close()
        assert rows_of(frames(second)).num_rows == 3
        assert len(here.threads) == 1


def test_unread_response_does_not_leak_into_the_next_call() -> None:
    with site(lambda signed: Answering([ROWS] * len(signed))) as here:
        call = here.send(b"xxxxx")
        call.read()
        call.close()
        assert rows_of(frames(here.send(b"x"))).num_rows == 3


def test_restarted_executor_gets_a_new_connection() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        call = here.send()
        frames(call)
        call.close()
        here.server.end_all()
        deadline = time.monotonic() + DEADLINE
        while True:  # Wait for the disconnect to arrive.
            with suppress(ExecutorUnavailable):
                assert rows_of(frames(here.send())).num_rows == 3
                break
            assert time.monotonic() < deadline
        here.server.close()
        here.pool.forget(here.address)
        with pytest.raises(ExecutorUnavailable, match="Cannot connect"):
            here.send()


def test_request_on_a_closed_connection_is_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller has already been told of the failure, and may have sent the request again."""
    with site(lambda _: Answering([ROWS])) as here:
        ended = threading.Event()
        monkeypatch.setattr(here.server, "mark_authenticated", lambda _: here.server.end_all())
        monkeypatch.setattr(here.server, "_ended", lambda _: ended.set())
        with pytest.raises(ExecutorUnavailable):
            frames(here.send())
        assert ended.wait(DEADLINE)
        assert not here.asked.is_set()


@pytest.mark.parametrize("cut", [1, 7, 9, 40, 200, 400, 1000])
def test_truncated_response_is_an_error(cut: int) -> None:
    whole = b"".join(
        bytes(part) for part in [*schema_frame(ROWS.schema), *batch_frame(ROWS), *batch_frame(ROWS)]
    )
    assert cut < len(whole)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(whole[:cut])
        theirs.close()
        reader = FrameReader(ours)
        with pytest.raises(ExecutorUnavailable):
            _ = [reader.read() for _ in range(4)]


@pytest.mark.property
@given(
    sizes=st.lists(st.integers(0, 200_000), min_size=1, max_size=6),
    pieces=st.lists(st.integers(1, 90_000), min_size=1, max_size=8),
    buffer_bytes=st.sampled_from([0, 1, 50, 8192]),
)
@settings(max_examples=100, deadline=None)
def test_frames_are_reassembled_from_any_split(
    sizes: list[int], pieces: list[int], buffer_bytes: int
) -> None:
    sent = [bytes([n % 251]) * size for n, size in enumerate(sizes)]
    data = b"".join(bytes(part) for one in sent for part in frame(FrameKind.BATCH, one)) + b"".join(
        bytes(part) for part in end_frame(b"{}")
    )
    ours, theirs = socket.socketpair()

    def write() -> None:
        offset = turn = 0
        while offset < len(data):
            step = pieces[turn % len(pieces)]
            theirs.sendall(data[offset : offset + step])
            offset, turn = offset + step, turn + 1

    with ours, theirs:
        writer = threading.Thread(target=write)
        writer.start()
        reader = FrameReader(ours, buffer_bytes=buffer_bytes)
        got = [bytes(reader.read().payload) for _ in sent]
        assert reader.read().kind is FrameKind.END
        assert reader.is_between_frames
        writer.join(DEADLINE)
    assert got == sent


@pytest.mark.parametrize("head", [(99, 4), (0, 4), (3, 2**32 - 1)])
def test_invalid_header_is_rejected_before_allocation(head: tuple[int, int]) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(struct.pack("<II", *head))
        with pytest.raises(MalformedData):
            FrameReader(ours, 2**31 - 1).read()


def test_garbage_closes_only_its_own_connection() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        for garbage in (b"GET / HTTP/1.1\r\n\r\n", struct.pack("<II", 1, 2**31 - 1) + b"x" * 99):
            with socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stranger:
                stranger.sendall(garbage)
                assert stranger.recv(100) == b""
        assert rows_of(frames(here.send())).num_rows == 3
        assert len(here.is_gone) == 1


def test_unsigned_large_ticket_allocates_nothing() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        for size in (MAX_SMALL_BYTES + 1, MAX_TICKET_BYTES):
            with socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stranger:
                # Only the header is sent. A server that allocated a buffer would wait for the rest.
                stranger.sendall(struct.pack("<II", 1, size) + b"unsigned".ljust(HEAD_BYTES))
                assert stranger.recv(100) == b""
        assert here.is_gone == []
        large = b"t" * (MAX_SMALL_BYTES + 1)
        assert rows_of(frames(here.send(large))).num_rows == 3


def test_unsigned_ticket_gets_an_error_and_a_disconnect() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        call = here.send(b"unsigned, small")
        assert type(read_error(call.read().payload)) is Unauthenticated
        with pytest.raises(ExecutorUnavailable):
            call.read()
        call.close()
        assert here.is_gone == []


def test_unauthenticated_connection_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tickets_server, "AUTHENTICATION_SECONDS", 0.2)
    with site(lambda _: Answering([ROWS])) as here:
        known = here.send()
        assert rows_of(frames(known)).num_rows == 3
        known.close()
        for begun in (b"", struct.pack("<II", 1, 100) + b"half of"):
            with socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stranger:
                stranger.sendall(begun)
                assert stranger.recv(100) == b""
        again = here.pool.idle(here.address)
        assert again is not None, "who has sent a ticket stays"
        assert again.send_now(FrameKind.TICKET, b"ticket")
        assert rows_of(frames(again)).num_rows == 3


def test_ping_needs_no_authentication() -> None:
    with site(lambda _: Answering([ROWS])) as here:
        with socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stranger:
            for sent in (b"", b"what are you doing?"):
                send(stranger, frame(FrameKind.PING, sent))
                assert stranger.recv(100) == struct.pack("<II", FrameKind.PING, 0)
        assert here.pool.is_responsive(here.address)
        assert rows_of(frames(here.send())).num_rows == 3, "on the same connection"
        assert here.pool.is_responsive(here.address)
        assert here.pool._open == 2


def test_pings_do_not_extend_the_authentication_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tickets_server, "AUTHENTICATION_SECONDS", 0.2)
    with (
        site(lambda _: Answering([ROWS])) as here,
        socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stranger,
    ):
        until = time.monotonic() + DEADLINE
        with suppress(OSError):
            while time.monotonic() < until:
                send(stranger, frame(FrameKind.PING, b""))
                if not stranger.recv(100):
                    break
        assert time.monotonic() < until


def test_supports_ipv6_addresses() -> None:
    engine = EngineThreads("t", "queries", 1, None)
    try:
        server = TicketServer(
            "::1", lambda *_: (Answering([ROWS]), lambda: None), {FrameKind.TICKET: engine},
            lambda *_: None,
        )  # fmt: skip
    except OSError:
        pytest.skip("this machine has no such addresses")
    assert query_executor(f"[::1]:{server.port}", b"ticket").num_rows == 3
    server.close()
    engine.close()


def test_full_executor_counts_as_alive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tickets_server, "MAX_CONNECTIONS", 1)
    answered = threading.Event()
    answering = Answering([ROWS], before=lambda _: answered.wait(DEADLINE) and None)
    with site(lambda _: answering) as here:
        call = here.send()
        assert here.asked.wait(DEADLINE)
        assert here.pool.is_responsive(here.address)
        answered.set()
        assert rows_of(frames(call)).num_rows == 3


def test_silent_executor_is_temporarily_tried_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ticket_calls, "PING_SECONDS", 0.05)
    connections = Connections()
    with socket.create_server(("127.0.0.1", 0)) as hung:  # The kernel accepts connections.
        address = f"127.0.0.1:{hung.getsockname()[1]}"
        assert not connections.is_responsive(address)
        assert connections.was_silent(address)
    with site(lambda _: Answering([ROWS])) as here:
        assert connections.is_responsive(here.address)
        assert not connections.was_silent(here.address)
    assert not connections.is_responsive(address), "nobody listens there any more"
    assert connections._open == 0


def test_a_process_has_a_bounded_number_of_connections_to_executors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ticket_calls, "MAX_OPEN", 2)
    with site(lambda _: Answering([ROWS])) as one, site(lambda _: Answering([ROWS])) as two:
        connections = Connections()
        for number in range(3):  # Idle connections are closed to make room.
            for here in (one, two):
                call = connections.send(here.address, b"ticket")
                assert rows_of(frames(call)).num_rows == 3, number
                call.close()
        in_use = [connections.connect(one.address) for _ in range(2)]
        with pytest.raises(ResourceExhausted, match="2 connections"):
            connections.connect(two.address)
        assert connections.is_responsive(two.address), "nothing speaks against it"
        in_use.pop().close()
        connections.connect(two.address).close()
        in_use.pop().close()
        assert connections._open == 0


def test_idle_connection_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    with site(lambda _: Answering([ROWS])) as one, site(lambda _: Answering([ROWS])) as two:
        call = one.send()
        frames(call)
        call.close()
        one.pool.connect(two.address).close()
        assert one.pool._open == 1, "it may be used again"
        monkeypatch.setattr(ticket_calls, "_IDLE_SECONDS", 0.0)
        one.pool.connect(two.address).close()
        assert one.pool._open == 0


def test_read_all_never_returns_a_partial_result() -> None:
    def answer(signed: bytes) -> Answering:
        if signed == b"bad":
            raise StaleEpoch("no more")
        return Answering([ROWS] * len(signed))

    with site(answer) as here:
        assert query_executor(here.address, b"12", DEADLINE).num_rows == 6
        with pytest.raises(StaleEpoch, match="no more"):
            query_executor(here.address, b"bad", DEADLINE)
        with pytest.raises(Unauthenticated):
            query_executor(here.address, b"unsigned", DEADLINE)
    with pytest.raises(ExecutorUnavailable):
        query_executor(here.address, b"12", DEADLINE)
    for nonsense in ("nowhere", "127.0.0.1:x", ""):
        with pytest.raises(ExecutorUnavailable):
            query_executor(nonsense, b"12", DEADLINE)
    with socket.create_server(("127.0.0.1", 0)) as hung, pytest.raises(DeadlineExceeded):
        query_executor(f"127.0.0.1:{hung.getsockname()[1]}", b"12", 0.05)


def test_unauthenticated_connections_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tickets_server, "MAX_UNAUTHENTICATED", 2)
    monkeypatch.setattr(tickets_server, "MAX_CONNECTIONS", 4)
    with site(lambda _: Answering([ROWS])) as here:
        known = here.send()
        assert rows_of(frames(known)).num_rows == 3
        known.close()
        port = here.server.port
        strangers = [socket.create_connection(("127.0.0.1", port), DEADLINE) for _ in range(9)]
        for stranger in strangers[:-2]:
            assert stranger.recv(100) == b""
        again = here.pool.idle(here.address)
        assert again is not None
        for stranger in strangers:
            stranger.close()


def test_rejects_connections_when_all_are_busy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tickets_server, "MAX_CONNECTIONS", 2)
    answered = threading.Event()
    answering = Answering([ROWS], before=lambda _: answered.wait(DEADLINE) and None)
    with site(lambda _: answering) as here:
        calls = []
        for _ in range(2):
            here.asked.clear()
            calls.append(here.send())
            assert here.asked.wait(DEADLINE)
        third = here.send()
        with pytest.raises(ExecutorUnavailable):
            third.read()
        third.close()
        answered.set()
        for call in calls:
            assert rows_of(frames(call)).num_rows == 3
            call.close()
        assert rows_of(frames(here.send())).num_rows == 3


def test_connections_to_executors_that_ended_are_closed() -> None:
    """Every refresh of a dataset replaces an executor."""
    connections = Connections()
    for _ in range(5):
        with site(lambda _: Answering([ROWS])) as here:
            call = connections.send(here.address, b"ticket")
            assert rows_of(frames(call)).num_rows == 3
            call.close()
            assert len(connections._idle) == 1
    connections.close()


def test_idle_connections_are_evicted_for_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tickets_server, "MAX_CONNECTIONS", 2)
    with site(lambda _: Answering([ROWS])) as here:
        strangers = [socket.create_connection(("127.0.0.1", here.server.port)) for _ in range(9)]
        for number in range(3):
            others = Connections()
            call = others.send(here.address, b"ticket")
            assert rows_of(frames(call)).num_rows == 3, number
            call.close()
        for stranger in strangers:
            stranger.close()


def test_stalled_gateway_is_disconnected_at_the_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "_SPARE_SECONDS", 0.05)
    large = pa.record_batch({"n": pa.array(range(4_000_000), pa.int64())})
    ended = threading.Event()

    def answer(
        signed: bytes, is_gone: Callable[[], bool], started_at: float
    ) -> tuple[Answering, Callable[[], None]]:
        return Answering([large], is_complete=True, deadline=started_at + 0.1), ended.set

    threads = EngineThreads("t", "queries", 2, None)
    server = TicketServer("127.0.0.1", answer, {FrameKind.TICKET: threads}, lambda *_: None)
    with socket.create_connection(("127.0.0.1", server.port), DEADLINE) as idle:
        send(idle, frame(FrameKind.TICKET, b"x"))
        assert ended.wait(DEADLINE)
    server.close()


def test_error_frames_keep_what_follows_aligned() -> None:
    for length in range(20):
        _, payload = error_frame(StaleEpoch("x" * length))
        assert len(payload) % 8 == 0
        assert str(read_error(memoryview(payload))) == "x" * length
