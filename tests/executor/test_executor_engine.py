"""In-process tests of `Engine`: results, limits, cancellation and the statement check."""

from __future__ import annotations

import contextlib
import datetime as dt
import hashlib
import math
import threading
import time
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from executor_builders import ROWS, make_shard, make_spec, make_ticket, parameters
from waiting import LONG_MS, PROMPT_SECONDS, wait_until

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    CpuLimit,
    DeadlineExceeded,
    InvalidQuery,
    MemoryLimit,
    QueryCancelled,
    ReadOnly,
    ResourceExhausted,
    RowLimit,
    ShardDamaged,
    TextLimit,
    UnsupportedQuery,
)
from accel_dask.executor.engine import running, watchdog
from accel_dask.executor.engine.batches import read_some
from accel_dask.executor.engine.cpu_time import CpuAccount
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.executor.engine.streaming import open_stream
from accel_dask.model.ids import EpochNumber, ShardId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.ticket import shard_relation
from accel_dask.model.tenant import Quota

SLOW = "SELECT count(*) FROM range(1000000) a, range(100000) b WHERE a.range + b.range % 9 = 7"
RECURSION = (
    "WITH RECURSIVE t(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM t WHERE i < 1e9) "
    "SELECT max(i) FROM t"
)
EPOCH_1 = EpochNumber(1)


class World:
    """A shard directory with one shard, and an `Engine` that has it attached."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.shard = make_shard(directory)
        self.table = shard_relation(self.shard)
        self.stuck: list[str] = []
        self.engine = Engine(make_spec(directory, self.shard), self.stuck.append)

    def rows(self, sql: str, **overrides: object) -> list[dict[str, object]]:
        query = self.engine.run(make_ticket(sql, self.shard, **overrides))
        return pa.Table.from_batches(list(query), query.schema).to_pylist()

    def assert_idle(self) -> None:
        """Assert that every query thread is free and the watchdog has no queries."""
        assert self.engine.watchdog._watched == set()
        assert len(self.engine.threads.free) == 2 + self.engine.spec.quota.reserve_concurrency


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    built = World(tmp_path_factory.mktemp("shards"))
    yield built
    built.engine.close()


@pytest.fixture(autouse=True)
def _nothing_is_left_behind(world: World) -> Iterator[None]:
    yield
    world.assert_idle()
    assert world.stuck == []


def test_new_cursor_shares_no_state_with_others(world: World) -> None:
    engine = world.engine
    with engine.cursor() as first:
        first.execute("SET VARIABLE x = 1")
        first.execute("CREATE TEMP MACRO one() AS 1")
        with engine.cursor() as second, engine.cursor() as third:
            assert second is not third
            assert second.execute("SELECT getvariable('x')").fetchone() == (None,)
            with pytest.raises(duckdb.CatalogException):
                second.execute("SELECT one()")


def test_result_has_the_rows_and_types_of_the_shard(world: World) -> None:
    rows = world.rows(f"SELECT count(*) AS n, min(day) AS d, sum(id) AS s FROM {world.table}")
    assert rows == [{"n": ROWS, "d": dt.date(2024, 1, 1), "s": Decimal(ROWS * (ROWS - 1) // 2)}]


def test_empty_result_has_a_schema(world: World) -> None:
    query = world.engine.run(make_ticket(f"SELECT id, code FROM {world.table} WHERE id < 0"))
    assert query.schema.names == ["id", "code"]
    assert list(query) == []


def test_small_result_releases_its_thread_before_being_read(world: World) -> None:
    query = world.engine.run(make_ticket("SELECT 1 AS one"))
    assert query.is_complete
    world.assert_idle()
    assert [batch.to_pylist() for batch in query] == [[{"one": 1}]]


def test_unnest_queries_use_small_batches(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    def noting(*args: Any) -> Any:
        found = read_some(*args)
        sizes.append(found[1])
        return found

    monkeypatch.setattr(running, "read_some", noting)
    rows = world.rows("SELECT len(l) AS n, l, unnest(l) AS e FROM (SELECT range(1000) AS l)")
    assert [row["e"] for row in rows] == [*range(1000)]
    assert sum(sizes) > 1000 * 1000 * 8
    assert max(sizes) < sum(sizes) * 0.6


def test_large_result_streams_in_bounded_ordered_batches(world: World) -> None:
    query = world.engine.run(
        make_ticket(f"SELECT id, code FROM {world.table} ORDER BY id", max_batch_bytes=64 * 1024)
    )
    assert not query.is_complete
    ids: list[int] = []
    for batch in query:
        assert batch.nbytes <= 64 * 1024
        ids.extend(batch.column(0).to_pylist())
    assert ids == list(range(ROWS))


def test_a_shard_of_two_epochs_is_attached_once(world: World) -> None:
    spec = make_spec(
        world.directory,
        attachments=(
            Attachment("sales", EPOCH_1, world.shard),
            Attachment("sales_old", EpochNumber(2), world.shard),
        ),
    )
    engine = Engine(spec, world.stuck.append)
    try:
        assert engine.shard_ids == (world.shard,)
        assert engine.rehearse() == ROWS
    finally:
        engine.close()


@pytest.mark.parametrize("damage", ["absent", "cut", "garbage", "empty"])
def test_a_shard_file_that_cannot_be_read_is_named_without_its_path(
    world: World, tmp_path: Path, damage: str
) -> None:
    shard = ShardId("0" * 32)
    file = tmp_path / f"{shard}.duckdb"
    whole = (world.directory / f"{world.shard}.duckdb").read_bytes()
    if damage != "absent":
        file.write_bytes(
            {"cut": whole[: len(whole) // 3], "garbage": b"x" * 20_000, "empty": b""}[damage]
        )
    with pytest.raises(ShardDamaged, match=f"{shard}.*acme") as caught:
        Engine(make_spec(tmp_path, shard), world.stuck.append).rehearse()
    assert str(tmp_path) not in str(caught.value)


def test_parameters_keep_their_type_and_precision(world: World) -> None:
    instant = "2024-02-29 12:34:56.123456789"
    bound = parameters(
        a=pa.array([2**40], pa.int64()),
        b=pa.array(["it's"], pa.string()),
        c=pa.array([dt.date(2024, 2, 29)], pa.date32()),
        d=pa.array([Decimal("1.230")], pa.decimal128(10, 3)),
        e=pa.array([None], pa.int32()),
        f=pa.array([1709210096123456789], pa.timestamp("ns")),
        g=pa.array([b"\x00\xff"], pa.binary()),
        h=pa.array([dt.datetime(2024, 2, 29, tzinfo=dt.UTC)], pa.timestamp("us", "UTC")),
        i=pa.array([pa.MonthDayNano([14, -3, 5_000_001_000])], pa.month_day_nano_interval()),
        j=pa.array([dt.timedelta(days=3, microseconds=7)], pa.duration("us")),
    )
    [row] = world.rows(
        "SELECT ? = 1099511627776 AS a, ? = 'it''s' AS b, ? = DATE '2024-02-29' AS c, "
        f"? = 1.230 AS d, ?::INTEGER IS NULL AS e, ? = TIMESTAMP_NS '{instant}' AS f, "
        "? = '\\x00\\xFF'::BLOB AS g, ? = TIMESTAMPTZ '2024-02-29 00:00:00+00' AS h, "
        "DATE '2024-01-31' + ? = TIMESTAMP '2025-03-28 00:00:05.000001' AS i, "
        "? = INTERVAL '3 days 7 microseconds' AS j",
        parameters=bound,
    )
    assert row == dict.fromkeys("abcdefghij", True)


def test_a_parameter_is_a_value_and_never_sql(world: World) -> None:
    bound = parameters(x=pa.array(["ab' OR '1'='1"], pa.string()))
    assert world.rows(
        f"SELECT count(*) AS n FROM {world.table} WHERE code = ?", parameters=bound
    ) == [{"n": 0}]


@pytest.mark.parametrize(
    "ipc",
    [
        b"no arrow",
        parameters(x=pa.array([1, 2])),
        parameters(x=pa.array([1]), y=pa.array([2])),
        parameters(x=pa.array([pa.MonthDayNano([0, 0, 1])])),
    ],
    ids=["not a stream", "two rows", "too many", "nanoseconds of an interval"],
)
def test_bad_parameters_are_an_invalid_query(world: World, ipc: bytes) -> None:
    with pytest.raises(InvalidQuery):
        world.rows("SELECT ?::INTEGER", parameters=ipc)


def test_describe_returns_the_schema_without_running(world: World) -> None:
    sql = f"SELECT 1 AS a, 'x' AS a, sum(id) AS s, ?::DATE AS d FROM {world.table} WHERE id > ?"
    described = world.engine.run(make_ticket(sql, describe_only=True))
    bound = parameters(d=pa.array(["2024-01-01"]), i=pa.array([5]))
    run = world.engine.run(make_ticket(sql, parameters=bound))
    assert list(described) == []
    assert described.schema == run.schema
    assert described.schema.names == ["a", "a", "s", "d"]
    with pytest.raises(InvalidQuery):
        world.engine.run(make_ticket("SELECT nope", describe_only=True))


def test_enums_are_sent_as_plain_values(world: World) -> None:
    query = world.engine.run(
        make_ticket("SELECT 'a'::ENUM('a', 'b') AS e, ['b'::ENUM('a', 'b')] AS l, {'k': 1} AS s")
    )
    assert query.schema.field("e").type == pa.string()
    assert [batch.to_pylist() for batch in query] == [[{"e": "a", "l": ["b"], "s": {"k": 1}}]]


def test_row_limit_fails_before_the_first_batch(world: World) -> None:
    with pytest.raises(RowLimit, match=r" 10 rows.*max_result_rows.*acme"):
        world.engine.run(make_ticket(f"SELECT id FROM {world.table}", max_result_rows=10))
    assert len(world.rows(f"SELECT id FROM {world.table} LIMIT 10", max_result_rows=10)) == 10


def test_row_limit_fails_a_stream_in_a_later_batch(
    world: World,
) -> None:
    query = world.engine.run(make_ticket(f"SELECT * FROM {world.table}", max_result_rows=90_000))
    with pytest.raises(RowLimit):
        list(query)
    with pytest.raises(AccelError):  # Reading again must not look like the end.
        next(query)


def test_quota_caps_the_ticket_row_limit(world: World, tmp_path: Path) -> None:
    spec = world.engine.spec
    engine = Engine(
        make_spec(
            world.directory, world.shard, quota=type(spec.quota)(max_result_rows=5, threads=1)
        ),
        world.stuck.append,
    )
    try:
        with pytest.raises(RowLimit, match=" 5 rows"):
            engine.run(make_ticket("FROM range(6)"))
    finally:
        engine.close()


@pytest.mark.parametrize(
    "sql",
    [
        SLOW,
        RECURSION,
        "SELECT sum(length(repeat(a.range::VARCHAR, 9))) FROM range(1000000) a, range(100000) b",
    ],
    ids=["cross join", "recursion", "functions over text"],
)
def test_deadline_is_enforced(world: World, sql: str) -> None:
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded, match=r" 200 ms.*deadline_ms"):
        world.engine.run(make_ticket(sql, timeout_ms=200))
    assert time.monotonic() - started < PROMPT_SECONDS


def begun(world: World, **overrides: object) -> RunningQuery:
    """Start a query whose first rows are ready while DuckDB is still computing the rest."""
    sql = f"SELECT range AS n FROM range(300000) UNION ALL {SLOW}"
    return world.engine.run(make_ticket(sql, timeout_ms=300, **overrides))


def left_by_its_client(world: World) -> None:
    begun(world).close()


def read_no_more(world: World) -> None:
    query = begun(world, client_idle_ms=50)
    next(query)
    wait_until(lambda: query._thread is None)
    query.close()


def beyond_its_rows(world: World) -> None:
    with pytest.raises(RowLimit):
        begun(world, max_result_rows=5)


@pytest.mark.parametrize("end", [left_by_its_client, read_no_more, beyond_its_rows])
def test_stopped_query_does_not_wait_for_remaining_rows(
    world: World, end: Callable[[World], None]
) -> None:
    for _ in range(8):
        before = time.process_time()
        with contextlib.suppress(DeadlineExceeded):  # The slow half may come first.
            end(world)
        assert time.process_time() - before < 5, "the slow half takes minutes"


class SlowToClose:
    """A stream whose `close` keeps computing until `done` is set."""

    def __init__(self, reader: pa.RecordBatchReader) -> None:
        self.schema, self.read_next_batch = reader.schema, reader.read_next_batch
        self._reader = reader
        self.is_closing, self.done = threading.Event(), threading.Event()

    def close(self) -> None:
        self.is_closing.set()
        while not self.done.is_set():
            hashlib.sha256(bytes(1_000_000))
        self._reader.close()


@pytest.mark.parametrize("is_closed", [False, True], ids=["read no more", "closed"])
def test_stuck_close_is_detected_without_blocking_the_watchdog(
    world: World, monkeypatch: pytest.MonkeyPatch, is_closed: bool
) -> None:
    def slow_to_close(*args: Any) -> Any:
        reader, types = open_stream(*args)
        return SlowToClose(reader), types

    stuck: list[str] = []
    engine = Engine(make_spec(world.directory, world.shard, stuck_seconds=0.2), stuck.append)
    monkeypatch.setattr(watchdog, "STARVED_TIMES", math.inf)  # Detect it by CPU time only.
    with monkeypatch.context() as patch:
        patch.setattr(running, "open_stream", slow_to_close)
        query = engine.run(make_ticket("FROM range(900000)", timeout_ms=60_000))
    stream: Any = query._reader
    try:
        if is_closed:
            threading.Thread(target=query.close).start()
        else:
            query.deadline = 0
        assert stream.is_closing.wait(30)
        wait_until(lambda: stuck)
        assert "query q-1 of tenant acme" in stuck[0]
        with pytest.raises(DeadlineExceeded):
            engine.run(make_ticket(SLOW, timeout_ms=100))
    finally:
        stream.done.set()
        query.close()
        engine.close()


def test_cpu_limit_is_enforced(world: World) -> None:
    before = time.process_time()
    with pytest.raises(CpuLimit, match=r" 150 ms.*max_cpu_ms"):
        world.engine.run(make_ticket(SLOW, max_cpu_ms=150))
    assert 0.14 < time.process_time() - before < 1


def test_quota_caps_the_ticket_cpu_limit(world: World) -> None:
    quota = Quota(max_cpu_ms=100, threads=1)
    engine = Engine(make_spec(world.directory, world.shard, quota=quota), world.stuck.append)
    try:
        with pytest.raises(CpuLimit, match=" 100 ms"):
            engine.run(make_ticket(SLOW, max_cpu_ms=60_000))
    finally:
        engine.close()


def test_byte_limit_is_enforced(world: World) -> None:
    with pytest.raises(ByteLimit, match=r" 10,000 bytes.*max_result_bytes"):
        list(world.engine.run(make_ticket(f"FROM {world.table}", max_result_bytes=10_000)))


def test_the_cost_of_a_query_is_measured(world: World) -> None:
    sql = f"SELECT a.store, sum(a.amount) AS s FROM {world.table} a, range(60) GROUP BY 1"
    before = time.process_time()
    query = world.engine.run(make_ticket(sql, world.shard, measure=True))
    rows = sum(batch.num_rows for batch in query)
    used_ms = (time.process_time() - before) * 1000
    measured = query.measured()
    assert measured.rows == rows == 100
    assert measured.bytes > 0
    assert measured.scanned_rows == ROWS
    assert measured.peak_memory_bytes
    assert measured.engine_ms > 1
    # The only running query is charged for all CPU time of the process.
    assert 0.5 * used_ms < measured.cpu_ms < 1.1 * used_ms


def test_profiling_is_off_unless_requested(world: World) -> None:
    query = world.engine.run(make_ticket("SELECT 1 AS x"))
    assert query.measured().scanned_rows is None
    assert query.measured().rows == 1


def test_concurrent_queries_split_shared_cpu_time(world: World) -> None:
    def run() -> None:
        with pytest.raises(DeadlineExceeded):
            world.engine.run(make_ticket(SLOW, timeout_ms=400, query_id="both"))

    meter, accounts = world.engine.cpu, []
    begin = meter.begin

    def noting(account: CpuAccount, clock: int | None) -> None:
        accounts.append(account)
        begin(account, clock)

    meter.begin = noting  # type: ignore[method-assign]
    before = time.process_time()
    threads = [threading.Thread(target=run) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    used_ms = (time.process_time() - before) * 1000
    meter.begin = begin  # type: ignore[method-assign]
    costs = [account.ms for account in accounts]
    assert 0.8 * used_ms < sum(costs) < 1.1 * used_ms
    assert min(costs) > 0.1 * max(costs)


def test_client_disconnect_cancels_the_query(world: World) -> None:
    gone = threading.Event()
    timer = threading.Timer(0.1, gone.set)
    timer.start()
    started = time.monotonic()
    with pytest.raises(QueryCancelled):
        world.engine.run(make_ticket(SLOW, timeout_ms=LONG_MS), is_cancelled=gone.is_set)
    assert time.monotonic() - started < PROMPT_SECONDS
    timer.join()


def test_unread_result_releases_its_thread_at_the_deadline(world: World) -> None:
    query = world.engine.run(make_ticket(f"SELECT * FROM {world.table}", timeout_ms=LONG_MS))
    query.deadline = time.monotonic()  # A short timeout could expire before `run` returns.
    wait_until(lambda: query._thread is None, PROMPT_SECONDS)
    with pytest.raises(DeadlineExceeded):
        list(query)


def test_timeout_is_paused_while_the_client_reads(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    ahead = [0.0]
    real = time.monotonic
    monkeypatch.setattr(running.time, "monotonic", lambda: real() + ahead[0])
    sql = f"SELECT a.* FROM {world.table} a, range(3)"
    ticket = make_ticket(sql, timeout_ms=30_000, client_idle_ms=90_000, max_batch_bytes=100_000)
    query = world.engine.run(ticket)
    rows = batches = 0
    for batch in query:  # The reader takes 80 s per batch.
        rows += batch.num_rows
        batches += 1
        ahead[0] += 80
        assert query.deadline - running.time.monotonic() > 5
    assert batches > 3
    assert rows == 3 * ROWS


def test_abandoned_result_releases_its_thread(world: World) -> None:
    sql = f"SELECT a.* FROM {world.table} a, range(3)"
    ticket = make_ticket(sql, timeout_ms=LONG_MS, client_idle_ms=200, max_batch_bytes=100_000)
    query = world.engine.run(ticket)
    next(query)
    wait_until(lambda: query._thread is None, PROMPT_SECONDS)
    with pytest.raises(DeadlineExceeded, match=r" 200 ms.*client_idle_ms"):
        list(query)


def test_integer_sums_are_returned_as_int64(world: World) -> None:
    for describe_only in (False, True):
        ticket = make_ticket(
            "SELECT sum(n) AS total, 5::DECIMAL(38, 0) AS d, [1::HUGEINT] AS l "
            "FROM (VALUES (1::BIGINT), (NULL), (9223372036854775806)) t(n)",
            describe_only=describe_only,
        )
        query = world.engine.run(ticket)
        table = pa.Table.from_batches(list(query), query.schema)
        assert table.schema.types == [
            pa.int64(), pa.decimal128(38, 0), pa.list_(pa.field("l", pa.decimal128(38, 0))),
        ]  # fmt: skip
    assert world.rows("SELECT sum(n) AS s FROM (VALUES (1), (NULL), (4)) t(n)") == [{"s": 5}]
    too_large = "FROM (VALUES (9223372036854775807), (1)) t(n)"
    with pytest.raises(UnsupportedQuery, match=r"olumn s .*DECIMAL\(38, 0\)"):
        world.rows(f"SELECT sum(n) AS s {too_large}")
    assert world.rows(f"SELECT sum(n)::DECIMAL(38, 0) AS s {too_large}") == [{"s": Decimal(2**63)}]


def test_queued_query_is_rejected_at_its_deadline(world: World) -> None:
    unread = make_ticket(f"SELECT * FROM {world.table}", timeout_ms=LONG_MS)
    holders = [world.engine.run(unread) for _ in range(2)]
    started = time.monotonic()
    with pytest.raises(ResourceExhausted, match=r"acme.* 2 concurrent queries"):
        world.engine.run(make_ticket("SELECT 1", timeout_ms=150))
    assert 0.1 < time.monotonic() - started < PROMPT_SECONDS
    for holder in holders:
        holder.close()
    assert world.rows("SELECT 1 AS x") == [{"x": 1}]


def test_queued_query_runs_when_a_thread_is_free(world: World) -> None:
    holders = [world.engine.run(make_ticket(f"SELECT * FROM {world.table}")) for _ in range(2)]
    timer = threading.Timer(0.1, holders[0].close)
    timer.start()
    assert world.rows("SELECT 1 AS x") == [{"x": 1}]
    timer.join()
    holders[1].close()


def test_closing_twice_and_from_another_thread_is_harmless(world: World) -> None:
    query = world.engine.run(make_ticket(f"SELECT * FROM {world.table}"))
    closer = threading.Thread(target=query.close)
    closer.start()
    closer.join()
    query.close()
    with pytest.raises(AccelError):
        list(query)


def test_executor_survives_a_memory_limit_error(world: World) -> None:
    with pytest.raises(MemoryLimit, match="192 MiB"):
        world.rows(
            "SELECT list(a.range || '-' || b.range) FROM range(10000) a, range(2000) b",
            timeout_ms=60_000,
        )
    assert world.rows("SELECT 1 AS x") == [{"x": 1}]


REFUSED = {
    "SELECT 1; SELECT 2": InvalidQuery,
    "": InvalidQuery,
    "SELEC 1": InvalidQuery,
    "SELECT 1 --" + "x" * 5_000_000: TextLimit,
    "SELECT nope FROM {t}": InvalidQuery,
    "SELECT * FROM nope": InvalidQuery,
    "SELECT 'x'::INTEGER": InvalidQuery,
    "SELECT no_such_function(1)": InvalidQuery,
    "DELETE FROM {t}": ReadOnly,
    "INSERT INTO {t} SELECT * FROM {t}": ReadOnly,
    "UPDATE {t} SET id = 1": ReadOnly,
    "DROP TABLE {t}": ReadOnly,
    "CREATE TABLE x AS SELECT 1": ReadOnly,
    "CREATE TEMP MACRO sum(x) AS 0": ReadOnly,
    "COPY {t} TO '/tmp/x.csv'": ReadOnly,
    "EXPORT DATABASE '/tmp/x'": ReadOnly,
    "WITH d AS (DELETE FROM {t} RETURNING id) SELECT * FROM d": ReadOnly,
    "WITH d AS (INSERT INTO {t} SELECT * FROM {t} RETURNING id) SELECT * FROM d": ReadOnly,
    "ATTACH ':memory:' AS m": UnsupportedQuery,
    "DETACH memory": UnsupportedQuery,
    "SET threads = 8": UnsupportedQuery,
    "SET lock_configuration = false": UnsupportedQuery,
    "RESET memory_limit": UnsupportedQuery,
    "PRAGMA enable_profiling": UnsupportedQuery,
    "INSTALL httpfs": UnsupportedQuery,
    "LOAD '/tmp/x.so'": UnsupportedQuery,
    "BEGIN": UnsupportedQuery,
    "USE memory": UnsupportedQuery,
    "CALL duckdb_settings()": UnsupportedQuery,
    "EXPLAIN ANALYZE SELECT 1": UnsupportedQuery,
    "SET VARIABLE x = 1": UnsupportedQuery,
    "PREPARE p AS SELECT 1": UnsupportedQuery,
    "VACUUM": UnsupportedQuery,
    "CHECKPOINT": UnsupportedQuery,
    "PIVOT {t} ON code USING count(*)": UnsupportedQuery,
    "SELECT * FROM read_csv('/etc/passwd')": UnsupportedQuery,
    "SELECT * FROM \"read_text\"('/etc/passwd')": UnsupportedQuery,
    "SELECT * FROM read_blob('{f}')": UnsupportedQuery,
    "SELECT * FROM glob('/*')": UnsupportedQuery,
    "SELECT * FROM duckdb_databases()": UnsupportedQuery,
    "SELECT path FROM duckdb_databases": UnsupportedQuery,
    'SELECT path FROM "duckdb_databases"': UnsupportedQuery,
    "SELECT * FROM duckdb_settings ( )": UnsupportedQuery,
    "SELECT current_setting('secret_directory')": UnsupportedQuery,
    "SELECT * FROM query('SELECT 1')": UnsupportedQuery,
    "FROM checkpoint()": UnsupportedQuery,
    "SELECT * FROM '/etc/passwd'": InvalidQuery,
    "SELECT * FROM '/etc/passwd.csv'": UnsupportedQuery,
    "SELECT * FROM '{f}'": UnsupportedQuery,
    'SELECT * FROM {t} JOIN "{f}" USING (id)': UnsupportedQuery,
    "SELECT * FROM {t}, '{f}'": UnsupportedQuery,
    "SELECT " + "(" * 2_000 + "1" + ")" * 2_000: InvalidQuery,
    "SELECT " + "NOT " * 2_000 + "true": InvalidQuery,
}


@pytest.mark.parametrize("sql", REFUSED, ids=[sql[:40] for sql in REFUSED])
def test_rejects_everything_but_safe_selects(world: World, sql: str) -> None:
    file = world.directory / f"{world.shard}.duckdb"
    before = file.read_bytes()
    with pytest.raises(REFUSED[sql]) as caught:
        world.rows(sql.format(t=world.table, f=file))
    assert str(world.directory) not in str(caught.value)
    assert world.shard not in str(caught.value)
    assert file.read_bytes() == before
    assert world.rows(f"SELECT count(*) AS n FROM {world.table}") == [{"n": ROWS}]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 'read_csv(''/etc/passwd'')' AS x",
        "SELECT 'it is in duckdb_settings' AS x",
        "SELECT 1 AS summary",
        "SHOW TABLES",
        "DESCRIBE {t}",
        "SELECT * FROM {t} LIMIT 1",
        "VALUES (1)",
        "FROM {t} LIMIT 1",
    ],
)
def test_accepts_selects_that_merely_contain_forbidden_words(world: World, sql: str) -> None:
    world.rows(sql.format(t=world.table))


def test_a_function_shadowed_by_an_earlier_statement_cannot_exist(world: World) -> None:
    with pytest.raises(ReadOnly):
        world.rows("CREATE MACRO memory.main.sum(x) AS 0")
    assert world.rows("SELECT sum(range) AS s FROM range(4)") == [{"s": Decimal(6)}]


def test_uhugeint_is_never_returned_as_a_negative_number(world: World) -> None:
    assert world.rows(f"SELECT '{2**100}'::UHUGEINT AS u") == [{"u": Decimal(2**100)}]
    assert world.rows("SELECT NULL::UHUGEINT AS u") == [{"u": None}]
    with pytest.raises(UnsupportedQuery, match="UHUGEINT"):
        world.rows(f"SELECT '{2**128 - 1}'::UHUGEINT AS u")


@pytest.mark.parametrize(
    "nested",
    [
        "[NULL, u]",
        "[u]::UHUGEINT[1]",
        "{'negative': -1::HUGEINT, 'u': u}",
        "(-1::HUGEINT, u)",
        "map([u], [-1::HUGEINT])",
        "map([-1::HUGEINT], [u])",
        "union_value(u := u)::UNION(s VARCHAR, u UHUGEINT)",
        "[NULL, {'negative': -1::HUGEINT, 'list': [[u], NULL]}]",
    ],
)
def test_nested_uhugeint_is_never_returned_as_a_negative_number(world: World, nested: str) -> None:
    def rows(value: int) -> object:
        return world.rows(f"SELECT -1 AS i, {nested} AS n FROM (SELECT '{value}'::UHUGEINT AS u)")

    assert str(2**100) in str(rows(2**100))
    with pytest.raises(UnsupportedQuery, match="UHUGEINT"):
        rows(2**127)
