"""Tests that a query's inputs are fetched completely or not at all, using in-process fake peers."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest
from executor_builders import make_input, make_source, make_ticket
from peer_doubles import ALL, WAIT, Peer, PeerWorld, batch
from waiting import LONG_MS, LONG_SECONDS, PROMPT_SECONDS

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    ExecutorUnavailable,
    GatherLimit,
    InvalidQuery,
    InvariantViolated,
    MemoryLimit,
    QueryCancelled,
    ResourceExhausted,
    RowLimit,
    StaleEpoch,
    Unauthenticated,
    UnsupportedQuery,
)
from accel_dask.executor.engine.threads import EngineThreads
from accel_dask.executor.parts.gathered import InputMemory
from accel_dask.executor.parts.part_types import types_to_cast, with_types
from accel_dask.model.codec import decode, encode
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.ticket import Input, Source, Ticket, check_inputs, sign
from accel_dask.model.tenant import MIB
from accel_dask.wire import ticket_calls

World = PeerWorld


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    built = PeerWorld(tmp_path)
    yield built
    built.close()


# Input contents


def test_input_concatenates_its_pieces(world: World) -> None:
    slow = world.peer(WAIT, batch(1), batch(2, 3))
    empty = world.peer()
    quick = world.peer(batch(4), batch(), slow.go_on.set, batch(5))
    rows = world.rows(slow.source(), empty.source(), quick.source())
    assert rows == [{"x": n} for n in (1, 2, 3, 4, 5)]


def test_an_input_without_rows_still_has_its_columns(world: World) -> None:
    assert world.rows(world.peer().source(), world.peer().source()) == []


def test_an_input_may_be_read_twice_in_one_statement(world: World) -> None:
    sql = 'SELECT count(*) AS n FROM "input_0" a JOIN input_0 b USING (x)'
    assert world.rows(world.peer(batch(1, 2, 3)).source(), sql=sql) == [{"n": 3}]


def test_a_query_may_have_several_inputs(world: World) -> None:
    one, two = world.peer(batch(1)), world.peer(batch(2), batch(3))
    inputs = (make_input(one.source()), make_input(two.source(), name="input_1"))
    sql = 'SELECT a.x + b.x AS x FROM "input_0" a, "input_1" b ORDER BY 1'
    assert world.table(make_ticket(sql, inputs=inputs)).to_pylist() == [{"x": 3}, {"x": 4}]


def test_fetched_rows_are_counted(world: World) -> None:
    one, two = world.peer(batch(1, 2)), world.peer(batch(3))
    query = world.engine.run(make_ticket(ALL, inputs=(make_input(one.source(), two.source()),)))
    assert list(query)
    assert query.input_stats is not None
    assert (query.input_stats.rows, query.input_stats.bytes, query.input_stats.peers) == (3, 24, 2)


def test_inputs_are_seen_by_their_own_query_only(world: World) -> None:
    inputs = [(make_input(world.peer(batch(n)).source()),) for n in range(2)]
    running = [world.engine.run(make_ticket(ALL, inputs=each)) for each in inputs]
    with pytest.raises(InvalidQuery):
        world.engine.run(make_ticket(ALL, is_part=True))
    assert [b.to_pylist() for query in running for b in query] == [[{"x": 0}], [{"x": 1}]]
    with pytest.raises(InvalidQuery):
        world.engine.run(make_ticket(ALL))


@pytest.mark.parametrize("sql", ["DELETE FROM input_0", "DROP VIEW input_0", "SELECT 1; SELECT 2"])
def test_a_statement_with_inputs_is_checked_like_any_other(world: World, sql: str) -> None:
    with pytest.raises(AccelError):
        world.rows(world.peer(batch(1)).source(), sql=sql)


def test_describe_fetches_only_the_first_schema(world: World) -> None:
    first, second = world.peer(batch(1), batch(2)), world.peer()
    sql = "SELECT sum(x) AS s, 'a' AS t FROM \"input_0\""
    ticket = make_ticket(
        sql, inputs=(make_input(first.source(), second.source()),), describe_only=True
    )
    assert world.table(ticket).schema.names == ["s", "t"]
    assert (first.asked, second.asked) == (1, 0)


# A LIMIT that needs only some of the pieces.


def enough(world: World, rows: int, *peers: Peer) -> list[int]:
    source = make_input(*(peer.source() for peer in peers), enough_rows=rows)
    return list(world.table(make_ticket(ALL, inputs=(source,)))["x"].to_pylist())


def test_enough_rows_cancel_the_unfinished_pieces(world: World) -> None:
    stalled = world.peer(batch(7), WAIT)
    first, second = world.peer(stalled.is_asked.wait, batch(1)), world.peer(batch(2, 3))
    assert enough(world, 3, stalled, first, second) == [1, 2, 3]
    assert stalled.is_cancelled.wait(30)


def test_too_few_rows_wait_for_the_remaining_pieces(world: World) -> None:
    slow = world.peer(WAIT, batch(1))
    assert enough(world, 5, slow, world.peer(batch(2), slow.go_on.set)) == [1, 2]


def test_failed_piece_is_ignored_if_the_others_have_enough_rows(world: World) -> None:
    slow = world.peer(WAIT, batch(1, 2))
    broken = world.peer(batch(7, 8), slow.go_on.set, ExecutorUnavailable("gone"))
    assert enough(world, 2, broken, slow) == [1, 2]


def test_failed_piece_never_makes_the_result_short(world: World) -> None:
    broken = world.peer(batch(7, 8), ExecutorUnavailable("gone"))
    with pytest.raises(ExecutorUnavailable):
        enough(world, 2, broken, world.peer(batch(1)))


# Failover

AWAY = [
    ExecutorUnavailable("gone"),
    StaleEpoch("old"),
    ResourceExhausted("full"),
    ValueError("odd"),
]


@pytest.mark.parametrize("failure", AWAY, ids=lambda e: type(e).__name__)
def test_failed_piece_is_refetched_from_another_executor(world: World, failure: Exception) -> None:
    broken = world.peer(batch(1), batch(2), failure)
    whole = world.peer(batch(1), batch(2), batch(3))
    assert world.rows((broken.source(), whole.source())) == [{"x": n} for n in (1, 2, 3)]
    assert (broken.asked, whole.asked) == (1, 1)


def test_fails_over_after_connection_refused(world: World) -> None:
    dead = world.peer()
    dead.shutdown()
    assert world.rows((dead.source(), world.peer(batch(7)).source())) == [{"x": 7}]


def test_invalid_address_counts_as_unavailable(world: World) -> None:
    odd = make_source("nonsense", "SELECT 1")
    assert world.rows((odd, world.peer(batch(7)).source())) == [{"x": 7}]
    with pytest.raises(ExecutorUnavailable):
        world.rows(odd)


@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (StaleEpoch("epoch 4 of acme.sales is not served here"), StaleEpoch),
        (ResourceExhausted("full"), ResourceExhausted),
        (ExecutorUnavailable("connect to 10.1.2.3:77 failed"), ExecutorUnavailable),
        (QueryCancelled("why?"), ExecutorUnavailable),
        (Unauthenticated("no"), ExecutorUnavailable),
        (ZeroDivisionError("a bug at /srv/x.py"), ExecutorUnavailable),
    ],
    ids=lambda e: e.__name__ if isinstance(e, type) else type(e).__name__,
)
def test_query_is_retryable_when_no_peer_has_a_piece(
    world: World, failure: Exception, expected: type[AccelError]
) -> None:
    with pytest.raises(expected) as caught:
        world.rows(
            world.peer(batch(1)).source(),
            (world.peer(batch(1), failure).source(), world.peer(failure).source()),
        )
    assert type(caught.value) is expected
    for inside in ("10.1.2.3", "127.0.0.1", "/srv", "bug"):
        assert inside not in str(caught.value)


@pytest.mark.parametrize(
    "failure",
    [InvalidQuery("not a number"), UnsupportedQuery("no"), RowLimit("rows"), MemoryLimit("memory")],
    ids=lambda e: type(e).__name__,
)
def test_query_error_is_not_retried_on_other_peers(world: World, failure: AccelError) -> None:
    other = world.peer(batch(1))
    endless = world.peer(WAIT)
    with pytest.raises(type(failure), match=str(failure)):
        world.rows((world.peer().refuse(failure).source(), other.source()), endless.source())
    assert other.asked == 0
    assert not endless.asked or endless.is_cancelled.wait(5)


@pytest.mark.parametrize("after", [0, 1], ids=["before the first batch", "in the middle"])
def test_fails_over_from_an_unresponsive_peer(
    world: World, monkeypatch: pytest.MonkeyPatch, after: int
) -> None:
    monkeypatch.setattr(ticket_calls, "PATIENCE_SECONDS", 0.1)
    monkeypatch.setattr(ticket_calls, "_REPING_SECONDS", LONG_SECONDS)
    monkeypatch.setattr("accel_dask.executor.parts.inputs.LOST_SECONDS", LONG_SECONDS)
    hung = world.peer(*[batch(9)] * after, WAIT, batch(9))
    hung.answers_pings = False
    other = world.peer(batch(1))
    started = time.monotonic()
    assert world.rows((hung.source(), other.source()), timeout_ms=LONG_MS) == [{"x": 1}]
    assert time.monotonic() - started < PROMPT_SECONDS
    assert hung.pings == 1
    assert world.rows((hung.source(), other.source())) == [{"x": 1}]
    assert (hung.asked, other.asked) == (1, 2), "for a while it is asked last"


def test_a_slow_peer_that_answers_pings_is_waited_for(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ticket_calls, "PATIENCE_SECONDS", 0.05)
    other = world.peer(batch(2))
    slow = world.peer(lambda: time.sleep(1.2), batch(1))
    assert world.rows((slow.source(), other.source())) == [{"x": 1}]
    assert slow.pings > 1
    assert other.asked == 0


# Stopping.


def test_deadline_cancels_the_fetch_and_its_parts(world: World) -> None:
    peer = world.peer()
    peer.first = peer.wait
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded, match=r" 200 ms.*deadline_ms"):
        world.rows(peer.source(), timeout_ms=200)
    assert time.monotonic() - started < PROMPT_SECONDS
    assert peer.is_cancelled.wait(PROMPT_SECONDS)


def test_a_stopped_query_cancels_its_parts_at_once(world: World) -> None:
    waiting, streaming = world.peer(), world.peer(batch(1), WAIT, batch(2))
    waiting.first = waiting.wait
    gone = threading.Event()
    inputs = (make_input(waiting.source(), streaming.source()),)
    failed: list[BaseException] = []

    def run() -> None:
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
    assert waiting.is_cancelled.wait(PROMPT_SECONDS)


def test_waiting_for_parts_uses_no_part_thread(world: World) -> None:
    gone = threading.Event()

    def run() -> None:
        peer = world.peer()
        peer.first = peer.wait
        inputs = (make_input(peer.source()),)
        with pytest.raises(QueryCancelled):
            world.engine.run(make_ticket(ALL, inputs=inputs), is_cancelled=gone.is_set)

    threads = [threading.Thread(target=run) for _ in range(2)]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + 10
    while len(world.engine.threads.slots.running) < 2:
        assert time.monotonic() < deadline
        time.sleep(0.005)
    part = world.engine.run(make_ticket("SELECT 1 AS x", is_part=True))
    assert [b.to_pylist() for b in part] == [[{"x": 1}]]
    with pytest.raises(ResourceExhausted):
        world.engine.run(make_ticket("SELECT 1", timeout_ms=50))
    gone.set()
    for thread in threads:
        thread.join()


# Limits.


def test_input_row_limit_is_enforced(world: World) -> None:
    endless = world.peer(*[batch(*range(100))] * 1000)
    with pytest.raises(GatherLimit, match=r"acme.* 5,000 .*max_gather_rows"):
        world.rows(world.peer(batch(1)).source(), endless.source(), max_rows=5_000)
    assert len(world.rows(world.peer(batch(1, 2)).source(), max_rows=2)) == 2


def test_input_byte_limit_is_enforced(world: World) -> None:
    with pytest.raises(GatherLimit, match=r"acme.* 50,000 .*max_gather_bytes"):
        world.rows(*[world.peer(*[batch(*range(1000))] * 4).source()] * 2, max_bytes=50_000)
    assert len(world.rows(world.peer(batch(1, 2)).source(), max_bytes=16)) == 2


@pytest.mark.parametrize("limits", [{"max_rows": 5}, {"max_bytes": 8 * 5}])
def test_the_limits_hold_for_all_inputs_of_a_query_together(
    world: World, limits: dict[str, int]
) -> None:
    def ticket(rows: int) -> Ticket:
        inputs = [
            make_input(world.peer(batch(*range(rows))).source(), name=f"input_{n}", **limits)
            for n in range(2)
        ]
        sql = 'SELECT a.x FROM "input_0" a JOIN "input_1" b USING (x)'
        return make_ticket(sql, inputs=tuple(inputs))

    assert world.table(ticket(2)).num_rows == 2
    with pytest.raises(GatherLimit):
        world.table(ticket(3))


def test_the_inputs_of_all_queries_share_one_bound(world: World) -> None:
    world.engine.peers.memory._max_bytes = 20_000
    held = world.engine.run(
        make_ticket(ALL, inputs=(make_input(world.peer(batch(*range(1000))).source()),))
    )
    assert world.engine.peers.memory.used_bytes == 0, "all of the answer is here"
    world.engine.peers.memory.reserve(15_000)
    with pytest.raises(MemoryLimit, match="executor_memory_bytes"):
        world.rows(world.peer(batch(*range(1000))).source())
    world.engine.peers.memory.release(15_000)
    assert len(world.rows(world.peer(batch(*range(1000))).source())) == 1000
    held.close()


def test_streaming_result_retains_its_inputs(world: World) -> None:
    sql = 'SELECT a.x FROM "input_0" a, "input_0" b'
    source = world.peer(batch(*range(2000))).source()
    query = world.engine.run(
        make_ticket(sql, inputs=(make_input(source),), max_result_rows=10_000_000)
    )
    next(query)
    assert world.engine.peers.memory.used_bytes == 16_000
    query.close()
    assert world.engine.peers.memory.used_bytes == 0


def test_allocation_failure_is_a_memory_limit_error(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(size: int) -> None:
        raise pa.ArrowMemoryError("malloc of size 5 failed")

    monkeypatch.setattr(world.engine.peers.memory, "reserve", full)
    other = world.peer(batch(1))
    with pytest.raises(MemoryLimit):
        world.rows((world.peer(batch(1)).source(), other.source()))
    assert other.asked == 0


# Invalid inputs


@pytest.mark.violates("different schemas")
def test_pieces_with_different_schemas_are_rejected(world: World) -> None:
    other = pa.schema({"x": pa.int32()})
    for peers in (
        [world.peer(batch(1)), world.peer(schema=other)],
        [world.peer(schema=other), world.peer(batch(1))],
    ):
        with pytest.raises(InvariantViolated, match=r"column x as int"):
            world.rows(*[peer.source() for peer in peers])
    renamed = world.peer(schema=pa.schema({"y": pa.int64()}))
    with pytest.raises(InvariantViolated, match=r"columns x and y|columns y and x"):
        world.rows(world.peer().source(), renamed.source())


@pytest.mark.violates("different schemas")
def test_schemas_differ_by_duckdb_type_metadata(world: World) -> None:
    schema = pa.schema({"x": pa.decimal128(38, 0)})
    plain, huge = (with_types(schema, [kind]) for kind in ("DECIMAL(38,0)", "HUGEINT"))
    with pytest.raises(InvariantViolated, match="schemas"):
        world.rows(world.peer(schema=plain).source(), world.peer(schema=huge).source())


@pytest.mark.parametrize(
    "source",
    [
        make_source("127.0.0.1:9", "SELECT 1", tenant=TenantId("rival")),
        make_source("127.0.0.1:9", "SELECT 1", is_part=False),
        Source(
            address="127.0.0.1:9",
            ticket=sign(encode(make_ticket("SELECT 1", is_part=True)), b"another key"),
        ),
        Source(address="127.0.0.1:9", ticket=b""),
        make_source(
            "127.0.0.1:9",
            "SELECT 1",
            inputs=(make_input(make_source("127.0.0.1:9", "SELECT 1")),),
        ),
    ],
    ids=["another tenant's", "no part", "another key", "empty", "a part with inputs"],
)
@pytest.mark.violates("invalid request for a partial result", "inputs of its own")
def test_invalid_part_ticket_is_never_sent(world: World, source: Source) -> None:
    with pytest.raises(InvariantViolated, match="tenant"):
        world.rows(source)
    assert world.engine.peers.connections._open == 0


def _input(**overrides: Any) -> Input:
    return make_input(make_source("127.0.0.1:9", "SELECT 1"), **overrides)


@pytest.mark.parametrize(
    "fields",
    [
        {"inputs": (_input(),), "is_part": True},
        {"inputs": (_input(), _input())},
        {"inputs": (_input(name="sales"),)},
        {"inputs": (_input(name='input_0" '),)},
        {"inputs": (_input(pieces=()),)},
        {"inputs": (make_input(()),)},
    ],
    ids=["part with inputs", "twice", "odd name", "quote", "no piece", "no alternative"],
)
@pytest.mark.violates("inputs of", "lists no executor")
def test_malformed_inputs_are_rejected(fields: dict[str, Any]) -> None:
    with pytest.raises(InvariantViolated):
        check_inputs(make_ticket("SELECT 1", **fields))


def test_a_ticket_of_an_earlier_version_has_no_inputs() -> None:
    ticket = make_ticket("SELECT 1")
    fields = msgspec.json.decode(encode(ticket))
    assert (fields.pop("inputs"), fields.pop("is_part")) == ([], False)
    assert decode(encode(fields), Ticket) == ticket
    with_inputs = make_ticket("SELECT 1", inputs=(_input(),))
    assert decode(encode(with_inputs), Ticket) == with_inputs


# Types.

TYPES = {
    "HUGEINT": "170141183460469231731687303715884105727::HUGEINT",
    "DECIMAL(38,0)": "1::DECIMAL(38,0)",
    "UUID": "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::UUID",
    "JSON": "'{\"a\": 1}'::JSON",
    "ENUM('HUGEINT', 'it''s')": "'it''s'::ENUM('HUGEINT', 'it''s')",
    "HUGEINT[]": "[1::HUGEINT, NULL]",
    'STRUCT(u UUID, "a b" VARCHAR)': "{'u': 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::UUID, "
    "'a b': 'x'}",
    "MAP(VARCHAR, HUGEINT)": "MAP {'a': 1::HUGEINT}",
    "UBIGINT": "18446744073709551615::UBIGINT",
    "DOUBLE": "'nan'::DOUBLE",
    "VARCHAR": "'a' || chr(0) || 'é'",
    "DATE": "'infinity'::DATE",
    "TIMESTAMP_NS": "'2024-01-01 01:02:03.123456789'::TIMESTAMP_NS",
    "TIMESTAMP_S": "'2024-01-01 01:02:03'::TIMESTAMP_S",
    "TIMESTAMP WITH TIME ZONE": "TIMESTAMPTZ '2024-01-01 01:02:03+02'",
    "INTERVAL": "INTERVAL '1 month 2 days 3 microseconds'",
    "BLOB": "'\\x00\\xFF'::BLOB",
    "BIGNUM": "'123456789012345678901234567890123456789012'::BIGNUM",
}


@pytest.mark.parametrize("kind", TYPES)
def test_part_values_keep_their_duckdb_types(world: World, kind: str) -> None:
    home = f"SELECT typeof(v) AS t, v::VARCHAR AS text FROM (SELECT {TYPES[kind]} AS v)"
    part = world.engine.run(make_ticket(f"SELECT {TYPES[kind]} AS v", is_part=True))
    peer = world.peer(*part, schema=part.schema)
    [found] = world.rows(
        peer.source(), sql="SELECT typeof(v) AS t, v::VARCHAR AS text FROM input_0"
    )
    [wanted] = world.table(make_ticket(home)).to_pylist()
    assert found == wanted
    assert found["t"] == kind


@pytest.mark.parametrize(
    "value", ["1::UHUGEINT", "'0101'::BIT", "['12:00:00+02'::TIMETZ]"], ids=lambda v: v
)
def test_lossy_part_type_is_rejected(world: World, value: str) -> None:
    with pytest.raises(UnsupportedQuery, match=r"olumn v "):
        world.engine.run(make_ticket(f"SELECT {value} AS v", is_part=True))


def test_type_name_inside_an_identifier_is_ignored() -> None:
    schema = pa.schema({"v": pa.struct({"BIT": pa.int32()})})
    assert with_types(schema, ['STRUCT("BIT" INTEGER, "UUID" INTEGER)']) is schema
    assert types_to_cast(schema) is None


# Thread pool and memory budget


def test_threads_are_assigned_in_arrival_order() -> None:
    class Query:
        user = "ann"
        deadline = time.monotonic() + 20

        def check_stopped(self) -> None:
            pass

    threads = EngineThreads("acme", "queries", 1, None)
    first = threads.acquire(Query())
    order: list[int] = []

    def wait(number: int) -> None:
        thread = threads.acquire(Query())
        order.append(number)
        threads.release(thread)

    waiting = []
    for number in range(8):
        waiting.append(threading.Thread(target=wait, args=(number,)))
        waiting[-1].start()
        while len(threads.slots.waiting) <= number:
            time.sleep(0.001)
    threads.release(first)
    for each in waiting:
        each.join(5)
    assert order == list(range(8))
    assert len(threads.free) == 1
    threads.close()


def test_leaving_the_queue_passes_the_thread_on() -> None:
    class Query:
        user = "ann"

        def __init__(self, seconds: float) -> None:
            self.deadline = time.monotonic() + seconds

        def check_stopped(self) -> None:
            pass

    threads = EngineThreads("acme", "queries", 1, 1)
    taken = threads.acquire(Query(1))
    with pytest.raises(ResourceExhausted, match="deadline"):
        threads.acquire(Query(0.03))
    assert len(threads.slots.waiting) == 0
    threads.release(taken)
    assert threads.acquire(Query(1)) is taken
    threads.release(taken)
    threads.close()


def test_released_input_memory_is_reusable() -> None:
    memory = InputMemory("acme", 2 * MIB)
    memory.reserve(2 * MIB)
    with pytest.raises(MemoryLimit, match="2 MiB"):
        memory.reserve(1)
    memory.release(2 * MIB)
    memory.reserve(1)
