"""Tests that an input is complete or its query fails, whatever bytes a peer sends."""

from __future__ import annotations

import itertools
import socket
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from executor_builders import make_input, make_source, make_ticket
from peer_doubles import ALL, SCHEMA, WAIT, FrameListener, PeerWorld, batch, schema_frame
from waiting import LONG_MS, LONG_SECONDS, PROMPT_SECONDS

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    ExecutorUnavailable,
    GatherLimit,
    InvalidQuery,
    MemoryLimit,
    QueryCancelled,
)
from accel_dask.model.serving.ticket import Source
from accel_dask.model.tenant import MIB
from accel_dask.wire.frames import FrameKind, end, end_frame, error_frame, frame
from accel_dask.wire.results import batch_frame
from accel_dask.wire.ticket_calls import Connections, TicketCall


def raw(*frames: Any) -> bytes:
    return b"".join(bytes(memoryview(part)) for one in frames for part in one)


WHOLE = raw(schema_frame(SCHEMA), batch_frame(batch(1, 2)), batch_frame(batch(3)), end_frame(b""))
ROWS = [{"x": 1}, {"x": 2}, {"x": 3}]


@pytest.fixture
def world(tmp_path: Path) -> Iterator[PeerWorld]:
    built = PeerWorld(tmp_path)
    yield built
    built.close()


class RawPeer:
    """A peer that responds to every part with fixed bytes, and then optionally disconnects."""

    def __init__(self, data: bytes, *, closes: bool = False) -> None:
        self._data = data
        self._closes = closes
        self.asked = 0
        self.frames = FrameListener(self._answer, on_ping=lambda _: None)

    def _answer(self, connection: socket.socket) -> None:
        self.asked += 1
        connection.sendall(self._data)
        if self._closes:
            end(connection)

    def source(self) -> Source:
        return make_source(self.frames.address, "SELECT 1")


@pytest.fixture
def raw_peers() -> Iterator[list[RawPeer]]:
    made: list[RawPeer] = []
    yield made
    for peer in made:
        peer.frames.close()


NONSENSE = {
    "another protocol": b"HTTP/1.1 400 Bad Request\r\n\r\n",
    "a kind that is none": struct.pack("<II", 99, 4) + b"1234",
    "a length that is none": struct.pack("<II", FrameKind.BATCH, 2**32 - 1),
    "a ticket": raw(frame(FrameKind.TICKET, b"x")),
    "a part": raw(frame(FrameKind.PART, b"x")),
    "rows before their form": raw(batch_frame(batch(9)), end_frame(b"")),
    "an end without a form": raw(end_frame(b"")),
    "two forms": raw(schema_frame(SCHEMA), schema_frame(SCHEMA), end_frame(b"")),
    "a form that is none": raw(frame(FrameKind.SCHEMA, b"x" * 64), end_frame(b"")),
    "rows that are none": raw(
        schema_frame(SCHEMA), frame(FrameKind.BATCH, b"x" * 64), end_frame(b"")
    ),
    "no rows": raw(schema_frame(SCHEMA), frame(FrameKind.BATCH, b""), end_frame(b"")),
    "half of the rows": raw(
        schema_frame(SCHEMA),
        frame(FrameKind.BATCH, raw(batch_frame(batch(*range(100))))[8:200]),
        end_frame(b""),
    ),
    "an error that is none": raw(frame(FrameKind.ERROR, b"[1, 2]  ")),
    "an error without text": raw(frame(FrameKind.ERROR, b"")),
}


BEGUN = raw(schema_frame(SCHEMA), batch_frame(batch(9)))
LATER = {
    f"later {what}": BEGUN + data
    for what, data in NONSENSE.items()
    if what not in ("rows before their form", "an end without a form")
}


@pytest.mark.parametrize("data", [*NONSENSE.values(), *LATER.values()], ids=[*NONSENSE, *LATER])
def test_malformed_response_fails_over_to_another_peer(
    world: PeerWorld, raw_peers: list[RawPeer], data: bytes
) -> None:
    odd = RawPeer(data)
    raw_peers.append(odd)
    assert world.rows((odd.source(), world.peer(batch(4)).source())) == [{"x": 4}]
    with pytest.raises(ExecutorUnavailable, match="tenant acme") as told:
        world.rows(odd.source())
    assert "127.0.0.1" not in str(told.value)
    assert len(odd.frames.open) == odd.asked == 2, "what is out of step is not used again"


@pytest.mark.parametrize("cut", [*range(0, len(WHOLE), 41), len(WHOLE) - 1])
def test_truncated_response_is_an_error(
    world: PeerWorld, raw_peers: list[RawPeer], cut: int
) -> None:
    odd = RawPeer(WHOLE[:cut], closes=True)
    raw_peers.append(odd)
    assert world.rows((odd.source(), world.peer(batch(4)).source())) == [{"x": 4}]
    with pytest.raises(ExecutorUnavailable):
        world.rows(odd.source(), world.peer(batch(5)).source())


def test_incomplete_response_ends_at_the_deadline(
    world: PeerWorld, raw_peers: list[RawPeer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.executor.parts.inputs.LOST_SECONDS", LONG_SECONDS)
    raw_peers += [RawPeer(WHOLE[:cut]) for cut in (4, 30, len(WHOLE) - 20)]
    for odd in raw_peers:
        good = world.peer(batch(4))
        started = time.monotonic()
        with pytest.raises((DeadlineExceeded, ExecutorUnavailable)):
            world.rows(good.source(), odd.source(), timeout_ms=300)
        assert time.monotonic() - started < PROMPT_SECONDS


def test_peer_that_closes_silently_is_retried_once(world: PeerWorld) -> None:
    """The peer evicted the idle connection to make room for another."""
    peer, hang_ups = world.peer(batch(1), batch(2)), [1]

    def answer(connection: socket.socket) -> None:
        if hang_ups:
            hang_ups.pop()
            end(connection)
        else:
            peer.answer(connection)

    peer.frames.answer = answer
    query = world.engine.run(make_ticket(ALL, inputs=(make_input(peer.source()),)))
    assert [row for one in query for row in one.to_pylist()] == [{"x": 1}, {"x": 2}]
    assert query.input_stats is not None
    assert query.input_stats.parts[0].alternatives == 0
    hang_ups += [1, 2]
    assert world.rows((peer.source(), world.peer(batch(3)).source())) == [{"x": 3}]
    assert peer.asked == 1


def test_connection_is_reused_after_parts_and_errors(
    world: PeerWorld,
) -> None:
    peer = world.peer(batch(1))
    for _ in range(5):
        assert world.rows(peer.source()) == [{"x": 1}]
        peer.first = peer.refuse(InvalidQuery("no")).first
        with pytest.raises(InvalidQuery):
            world.rows(peer.source())
        peer.first = lambda: None
    assert len(peer.frames.open) == 1


@pytest.mark.parametrize("late", [False, True], ids=["with the end", "later"])
def test_trailing_bytes_do_not_leak_into_the_next_response(
    world: PeerWorld, raw_peers: list[RawPeer], late: bool
) -> None:
    extra = raw(schema_frame(SCHEMA), batch_frame(batch(666)), end_frame(b""))
    odd = RawPeer(WHOLE if late else WHOLE + extra)
    raw_peers.append(odd)
    for count in (1, 2, 3):
        assert world.rows(odd.source()) == ROWS
        assert len(odd.frames.open) == count
        if late:
            odd.frames.open[-1].sendall(extra)


def test_oversized_frame_is_rejected_before_allocation(
    world: PeerWorld, raw_peers: list[RawPeer]
) -> None:
    head = raw(schema_frame(SCHEMA)) + struct.pack("<II", FrameKind.BATCH, 2**31 - 8)
    odd = RawPeer(head + b"x" * 100_000)
    raw_peers.append(odd)
    other = world.peer(batch(1))
    with pytest.raises(GatherLimit, match=r"5,000,000 \(max_gather_bytes"):
        world.rows((odd.source(), other.source()), max_bytes=5_000_000)
    with pytest.raises(MemoryLimit, match="executor_memory_bytes"):
        world.rows((odd.source(), other.source()), max_bytes=2**40)
    assert other.asked == 0


def test_framing_overhead_does_not_count_against_the_limit(world: PeerWorld) -> None:
    many = batch(*range(200_000))
    found = world.rows(world.peer(many).source(), max_bytes=many.nbytes)
    assert len(found) == 200_000


def test_endless_empty_batches_end_at_the_deadline(world: PeerWorld) -> None:
    endless = world.peer()
    endless.steps = itertools.repeat(batch())  # type: ignore[assignment]
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded):
        world.rows(endless.source(), world.peer(WAIT).source(), timeout_ms=300)
    assert time.monotonic() - started < PROMPT_SECONDS


# Connecting and sending


def test_a_query_ends_while_it_connects_and_leaves_no_connection(
    world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = world.peer(batch(1))
    is_connecting, may_go_on = threading.Event(), threading.Event()
    made: list[TicketCall] = []
    connect = Connections.connect

    def slowly(pool: Connections, to: str) -> TicketCall:
        is_connecting.set()
        assert may_go_on.wait(LONG_SECONDS)
        made.append(connect(pool, to))
        return made[-1]

    monkeypatch.setattr(Connections, "connect", slowly)
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded):
        world.rows(peer.source(), world.peer(batch(2)).source(), timeout_ms=200)
    assert time.monotonic() - started < PROMPT_SECONDS
    assert is_connecting.is_set()
    may_go_on.set()
    deadline = time.monotonic() + 5
    while len(made) < 2 or any(call.fileno() >= 0 for call in made):
        assert time.monotonic() < deadline
        time.sleep(0.002)
    assert peer.asked == 0


def test_an_executor_that_cannot_be_reached_is_replaced(
    world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = socket.create_server(("127.0.0.1", 0))
    gone = make_source(f"127.0.0.1:{closed.getsockname()[1]}", "SELECT 1")
    closed.close()
    assert world.rows((gone, world.peer(batch(7)).source())) == [{"x": 7}]
    with pytest.raises(ExecutorUnavailable, match="tenant acme"):
        world.rows(gone)


class _Deaf:
    """A server that accepts connections but never reads."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def close(self) -> None:
        self._listener.close()


def test_peer_that_does_not_read_blocks_nothing(
    world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.wire.ticket_calls._SEND_SECONDS", LONG_SECONDS)
    deaf = _Deaf()
    large = "SELECT 1" + " " * (32 * MIB)
    source = make_source(deaf.address, large)
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded):
        world.rows(source, timeout_ms=300)
    assert world.rows((source, world.peer(batch(1)).source()), timeout_ms=LONG_MS) == [{"x": 1}]
    assert time.monotonic() - started < PROMPT_SECONDS
    deaf.close()


def test_stopped_query_ends_immediately_and_cancels_its_parts(
    world: PeerWorld,
) -> None:
    waiting, streaming = world.peer(), world.peer(batch(1), WAIT, batch(2))
    waiting.first = waiting.wait
    gone = threading.Event()
    failed: list[BaseException] = []

    def run() -> None:
        inputs = (make_input(waiting.source(), streaming.source()),)
        try:
            ticket = make_ticket(ALL, inputs=inputs, timeout_ms=LONG_MS)
            world.engine.run(ticket, is_cancelled=gone.is_set)
        except AccelError as error:
            failed.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    assert waiting.is_asked.wait(5)
    assert streaming.is_asked.wait(5)
    gone.set()
    thread.join(PROMPT_SECONDS)
    assert [type(error) for error in failed] == [QueryCancelled]
    for peer in (waiting, streaming):
        assert peer.is_cancelled.wait(PROMPT_SECONDS), "the end of the connection says it"


def test_malformed_measurements_and_errors_are_handled(
    world: PeerWorld, raw_peers: list[RawPeer]
) -> None:
    whole = raw(schema_frame(SCHEMA), batch_frame(batch(1)), end_frame(b"\xff{nonsense"))
    raw_peers.append(RawPeer(whole))
    query = world.engine.run(make_ticket(ALL, inputs=(make_input(raw_peers[0].source()),)))
    assert [one.to_pylist() for one in query] == [[{"x": 1}]]
    assert query.input_stats is not None
    assert query.input_stats.parts[0].cpu_ms == 0
    raw_peers.append(RawPeer(raw(error_frame(AccelError("of no class")))))
    with pytest.raises(ExecutorUnavailable):
        world.rows(raw_peers[1].source())
