"""The result cache returns what an executor would return, and computes each result only once."""

from __future__ import annotations

import io
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from queue import Queue
from typing import Any

import gateway_world
import mysql.connector
import psycopg
import pyarrow as pa
import pymysql
import pytest
from certificates import Certificates
from gateway_world import FakeExecutor, World
from postgres_wire import SYNC, RawClient, extended
from postgres_world import connect
from waiting import wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, InvalidQuery, QueryCancelled
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.principal import Principal
from accel_dask.model.serving.ticket import Ticket
from accel_dask.model.tenant import MIB, Quota, User
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache import stage
from flightsql_gateway.protocols.postgres.messages import message
from flightsql_gateway.protocols.tcp.link import Link
from flightsql_gateway.protocols.tcp.listener import Listener

ACME = TenantId("acme")
QUOTA = Quota(logins_per_second=1000, concurrency=1, queue_length=1)
TOTAL = "SELECT sum(x) FROM t"
_SHARD_ID = gateway_world._shard_id


def rows(*values: int) -> pa.Table:
    return pa.table({"x": pa.array(values, pa.int64())})


def with_bounds(shard: ShardSummary, table: pa.Table) -> ShardSummary:
    values = table["x"].to_pylist()
    return replace(
        shard, stats=(ColumnStats(name="x", lower=str(min(values)), upper=str(max(values))),)
    )


class Site:
    """A gateway with a result cache. As in a cluster, a shard's ID is a hash of its rows."""

    def __init__(self, patch: pytest.MonkeyPatch, **settings: Any) -> None:
        self.world = World(
            settings=GatewaySettings(mysql=True, **settings),
            protocol=WireProtocol.POSTGRES,
        )
        self.pipeline = self.world.app.pipeline
        self._patch = patch
        self._epoch = 0
        self.world.tenant("acme", QUOTA)
        self.world.tenant("other", QUOTA)
        self.world.start()

    def publish(self, tenant: str = "acme", **datasets: list[pa.Table]) -> FakeExecutor:
        self._epoch += 1
        self._patch.setattr(
            gateway_world,
            "_shard_id",
            lambda _, name, __, index: _SHARD_ID("", str(datasets[name][index]), 0, 0),
        )
        epochs = {name: (self._epoch, shards) for name, shards in datasets.items()}
        executor = self.world.serve(tenant, epochs, generation=self._epoch)
        for name, parts in datasets.items():
            epoch = self.epoch(name, self._epoch, tenant)
            shards = tuple(map(with_bounds, epoch.shards, parts, strict=False))
            put_record(self.world.store, replace(epoch, shards=shards))
        self.world.wait_applied()
        return executor

    def epoch(self, name: str, number: int, tenant: str = "acme") -> Epoch:
        dataset = DatasetId(TenantId(tenant), name)
        epoch = read_view(self.world.store).epoch(dataset, EpochNumber(number))
        assert epoch is not None
        return epoch

    def run(
        self, sql: str, tenant: str = "acme", is_cancelled: Any = lambda: False, **fields: Any
    ) -> tuple[list[Any], Receipt]:
        """Return the values of the result's first column, and the receipt."""
        query = Query(
            sql=sql, principal=Principal(tenant, TenantId(tenant), roles=("admin",)), **fields
        )
        with self.pipeline.run(query, is_cancelled) as result:
            table = pa.Table.from_batches(list(result.batches()), result.schema)
        assert result.summary is not None
        return table.column(0).to_pylist(), result.summary

    def outcome(self, sql: str, tenant: str = "acme", **fields: Any) -> tuple[list[Any], str]:
        values, receipt = self.run(sql, tenant, **fields)
        return values, receipt.reuse

    @property
    def executions(self) -> int:
        return sum(len(executor.tickets) for executor in self.world.executors)

    @property
    def waiting(self) -> int:
        return self.pipeline.results._caches[ACME].computations.waiting


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    found = Site(monkeypatch)
    with closing(found.world):
        yield found


def block_first_query(executor: FakeExecutor) -> tuple[threading.Event, threading.Event]:
    """Return an event that is set when the first query arrives, and an event that releases it."""
    arrived, released = threading.Event(), threading.Event()

    def before(_: Ticket) -> None:
        if not arrived.is_set():
            arrived.set()
            assert released.wait(30)

    executor.before = before
    return arrived, released


def test_repeat_is_a_hit_that_needs_no_slot(site: Site) -> None:
    executor = site.publish(t=[rows(1, 2)])
    assert site.outcome(TOTAL) == ([3], "scan")
    arrived, released = block_first_query(executor)
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(site.run, "SELECT max(x) FROM t")
        assert arrived.wait(30)
        assert site.outcome(f"{TOTAL} -- tile 7") == ([3], "hit")
        assert site.outcome(TOTAL) == ([3], "hit")
        released.set()
        assert other.result()[0] == [2]


def test_refresh_keeps_only_the_hits_on_unchanged_shards(site: Site) -> None:
    old = "SELECT sum(x) FROM t WHERE x < 10"
    site.publish(t=[rows(1, 2), rows(10)])
    assert [site.outcome(sql) for sql in (old, TOTAL)] == [([3], "scan"), ([13], "scan")]
    site.publish(t=[rows(1, 2), rows(10), rows(20)])
    values, receipt = site.run(old)
    assert (values, receipt.reuse, receipt.datasets[0].epoch) == ([3], "hit", 2)
    assert site.outcome(TOTAL) == ([33], "scan")


def test_merge_loses_no_hits(site: Site) -> None:
    site.publish(t=[rows(1), rows(2)])
    site.run(TOTAL)
    site.publish(t=[rows(1, 2)])
    published, merged = site.epoch("t", 1), site.epoch("t", 2)
    merged = replace(merged, same_rows_as=published.number, snapshot_id=published.snapshot_id)
    put_record(site.world.store, merged)
    site.world.wait_applied()
    assert site.outcome(TOTAL) == ([3], "hit")
    site.publish(t=[rows(1, 2)])
    assert site.outcome(TOTAL) == ([3], "hit"), "the entry now knows the merged shard"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM t WHERE x IN (SELECT x FROM u)",
        "SELECT sum(x) FROM (FROM t UNION ALL FROM u)",
        "WITH w AS (SELECT max(x) AS m FROM u) SELECT count(*) FROM t, w WHERE x <= m",
    ],
)
def test_change_of_a_table_in_a_subquery_is_seen(site: Site, sql: str) -> None:
    site.publish(t=[rows(1, 2)], u=[rows(1)])
    before, _ = site.run(sql)
    site.publish(t=[rows(1, 2)], u=[rows(1), rows(2)])
    assert site.run(sql)[0] == site.run(sql, options=Options(use_cache=False))[0] != before


def test_change_of_columns_is_seen_even_if_pruning_rules_out_every_shard(site: Site) -> None:
    sql = "SELECT typeof(max(x)) FROM t WHERE x > 99"
    site.publish(t=[rows(1)])
    assert site.outcome(sql) == (["BIGINT"], "scan")
    site.publish(t=[pa.table({"x": pa.array([1], pa.int16())})])
    assert site.outcome(sql) == (["SMALLINT"], "scan")


def test_literals_and_parameter_types_are_part_of_the_key(site: Site) -> None:
    def parameters(value: object, kind: pa.DataType) -> dict[str, Any]:
        row, sink = pa.table({"p": pa.array([value], kind)}), pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, row.schema) as writer:
            writer.write_table(row)
        return {"parameters": sink.getvalue().to_pybytes(), "parameter_count": 1}

    site.publish(t=[rows(1, 2, 3)])
    assert [site.run(f"{TOTAL} WHERE x > {low}")[0] for low in (1, 2)] == [[5], [3]]
    sql = "SELECT CAST(? AS VARCHAR) FROM t LIMIT 1"
    assert site.outcome(sql, **parameters(1, pa.int64())) == (["1"], "scan")
    assert site.outcome(sql, **parameters(1, pa.float64())) == (["1.0"], "scan")
    assert site.outcome(sql, **parameters(1, pa.int64())) == (["1"], "hit")


def test_query_that_spans_a_publish_is_stored_under_the_epoch_that_it_read(site: Site) -> None:
    arrived, released = block_first_query(site.publish(t=[rows(1)]))
    site.world.tenant("acme", replace(QUOTA, concurrency=2))
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(site.run, TOTAL)
        assert arrived.wait(30)
        site.publish(t=[rows(5)])
        released.set()
        assert slow.result()[0] == [1]
    assert site.outcome(TOTAL) == ([5], "scan")


def test_retry_on_a_newer_epoch_is_not_stored_under_the_older_one(site: Site) -> None:
    executor = site.publish(t=[rows(1)])

    def replace_epoch(_: Ticket) -> None:
        site.publish(t=[rows(5)])
        executor.break_off()

    executor.before = replace_epoch
    assert site.run(TOTAL)[0] == [5]
    site.publish(t=[rows(1)])
    assert site.outcome(TOTAL) == ([1], "scan")


def test_errors_and_broken_streams_are_not_cached(site: Site) -> None:
    executor = site.publish(t=[rows(*range(2500))])

    def fail(index: int) -> None:
        if index:
            raise InvalidQuery("The second batch failed.")

    executor.between = fail
    with pytest.raises(InvalidQuery):
        site.run("SELECT x FROM t")
    executor.between = lambda _: None
    assert site.outcome("SELECT x FROM t") == (list(range(2500)), "scan")
    assert site.outcome("SELECT x FROM t") == (list(range(2500)), "hit")


def test_volatile_and_bypassing_queries_are_not_cached(site: Site) -> None:
    site.publish(t=[rows(1)])
    assert len({site.run("SELECT random() FROM t")[0][0] for _ in range(2)}) == 2
    site.run(TOTAL, options=Options(use_cache=False))
    assert site.outcome(TOTAL) == ([1], "scan")
    assert site.outcome(TOTAL, options=Options(use_cache=False)) == ([1], "scan")


@pytest.mark.parametrize("limit", ["max_result_rows", "max_result_bytes"])
def test_caller_with_lower_limits_gets_no_hit(site: Site, limit: str) -> None:
    executor = site.publish(t=[rows(1, 2, 3)])
    sql = "SELECT x FROM t WHERE x % 7 < 5"
    site.run(sql)
    _, receipt = site.run(sql, options=Options(limits=((limit, 2),)))
    assert receipt.reuse == "scan"
    assert getattr(executor.tickets[-1], limit) == 2, "the executor enforces the limit"
    assert site.outcome(sql)[1] == "hit"


@pytest.mark.parametrize("first_is_cancelled", [False, True])
def test_100_equal_misses_run_once(site: Site, first_is_cancelled: bool) -> None:
    arrived, released = block_first_query(site.publish(t=[rows(1, 2)]))
    cancelled = threading.Event()
    with ThreadPoolExecutor(100) as pool:
        first = pool.submit(site.run, TOTAL, is_cancelled=cancelled.is_set)
        assert arrived.wait(30)
        others = [pool.submit(site.run, TOTAL) for _ in range(99)]
        wait_until(lambda: site.waiting == 99, 30)
        if first_is_cancelled:
            cancelled.set()
            assert isinstance(first.exception(), QueryCancelled)
        released.set()
        assert [other.result()[0] for other in others] == [[3]] * 99
    assert site.executions == 1 + first_is_cancelled


def test_waiting_query_can_be_cancelled_and_times_out(site: Site) -> None:
    arrived, released = block_first_query(site.publish(t=[rows(1)]))
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(site.run, TOTAL)
        assert arrived.wait(30)
        with pytest.raises(QueryCancelled):
            site.run(TOTAL, is_cancelled=lambda: site.waiting == 1)
        with pytest.raises(AccelError) as caught:
            site.run(TOTAL, options=Options(limits=(("deadline_ms", 20),)))
        assert caught.value.code == "DEADLINE_EXCEEDED"
        released.set()
        assert first.result()[0] == [1]


def test_client_that_does_not_read_delays_no_equal_query(site: Site) -> None:
    site.publish(t=[rows(*range(2500))])
    query = Query(sql="SELECT x FROM t", principal=Principal("acme", ACME, roles=("admin",)))
    with site.pipeline.run(query, lambda: False):
        assert site.outcome(query.sql) == (list(range(2500)), "hit")


def test_result_that_is_too_large_is_complete_but_not_cached(site: Site) -> None:
    site.world.tenant("acme", replace(QUOTA, result_cache_bytes=16 * 10_000))
    site.publish(t=[rows(*range(5000))])
    for _ in range(2):
        values, receipt = site.run("SELECT x FROM t")
        assert (values, receipt.reuse) == (list(range(5000)), "scan")
        assert "10,000 bytes" in receipt.not_reused


def test_tenants_share_neither_results_nor_budgets(site: Site) -> None:
    site.world.tenant("other", replace(QUOTA, result_cache_bytes=MIB // 8))
    site.publish(t=[rows(1, 2)])
    site.publish("other", t=[rows(1, 2)])
    site.run(TOTAL)
    assert site.outcome(TOTAL, "other") == ([3], "scan")
    for number in range(60):
        for _ in range(2):
            site.run(f"{TOTAL} WHERE x % 99 <> {number}", "other")
    usage = site.pipeline.results.usage(TenantId("other"))
    assert 0 < usage.bytes <= usage.budget == MIB // 8
    assert usage.entries < 60
    assert site.outcome(TOTAL) == ([3], "hit")
    site.world.tenant("other", replace(QUOTA, result_cache_bytes=0))
    site.world.wait_applied()
    assert site.outcome(TOTAL, "other") == ([3], "scan")
    assert site.pipeline.results.usage(TenantId("other")) == (0, 0, 0)


def test_disabled_entry_is_not_used_or_stored_again(site: Site) -> None:
    site.publish(t=[rows(1)])
    site.run(TOTAL)
    site.pipeline.results.disable(*site.pipeline.results.popular(ACME, 5))
    assert [site.outcome(TOTAL)[1] for _ in range(2)] == ["scan", "scan"]


class TestShortcuts:
    """Repeated PostgreSQL and MySQL queries, whose encoded responses are stored."""

    @staticmethod
    def repeated(connection: psycopg.Connection, sql: str, *values: Any, **how: bool) -> Any:
        """Run `sql` often enough to use a shortcut, and return the one value of all results."""
        how = {"prepare": False, **how}
        (value,) = {
            connection.execute(sql, values or None, **how).fetchall()[0][0] for _ in range(8)
        }
        return value

    def test_repeats_skip_the_pipeline_and_are_counted(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2)])
        with connect(site.world) as first, connect(site.world) as second:
            assert self.repeated(first, TOTAL) == 3
            site.publish("other", t=[rows(7)])
            monkeypatch.delattr(type(site.pipeline), "translate")
            assert self.repeated(second, TOTAL) == 3
        receipts = site.world.app._receipts.last(ACME, 100)
        assert sum(one.repeats for one in receipts if one.reuse == "hit") == 15
        assert {one.sql for one in receipts} == {TOTAL}

    def test_receipt_of_the_last_request_is_the_newest(self, site: Site) -> None:
        site.publish(t=[rows(1, 2)])
        other = f"-- other\n{TOTAL}"
        with connect(site.world) as connection:
            for first, second in [(TOTAL, other), (other, TOTAL)] * 3:
                for sql in (first, second, first):
                    self.repeated(connection, sql)
                assert site.world.app._receipts.last(ACME, 1)[0].sql == first

    def test_viewers_comments_share_a_response_but_not_a_receipt(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2)])
        texts = [f"/* viewer 1 */ {TOTAL}", f"-- viewer 2\n{TOTAL}", TOTAL]
        with connect(site.world) as connection:
            assert self.repeated(connection, texts[0]) == 3
            monkeypatch.delattr(type(site.pipeline), "translate")
            assert [self.repeated(connection, text) for text in texts[1:]] == [3, 3]
        receipts = site.world.app._receipts.last(ACME, 100)
        for text in texts:
            assert sum(one.repeats for one in receipts if one.sql == text) == 8
        assert not any("viewer" in one.translated_sql for one in receipts)

    @pytest.mark.parametrize("start", ["/* a /* b */ ", "/* a /*/ ", "-- a\rSELECT 5 AS x -- \n"])
    def test_text_that_is_not_a_whole_comment_is_not_ignored(self, site: Site, start: str) -> None:
        site.publish(t=[rows(1, 2)])
        with connect(site.world) as connection:
            assert self.repeated(connection, TOTAL) == 3
            with pytest.raises(psycopg.Error):
                connection.execute(start + TOTAL, prepare=False)

    def test_repeats_pause_the_bulk_work_of_other_tenants(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2)])
        turns, other = site.pipeline.compile_locks, TenantId("other")
        with connect(site.world) as connection:
            self.repeated(connection, TOTAL)
            later = time.monotonic() + 3600
            monkeypatch.setattr(turns, "_clock", lambda: later)
            monkeypatch.delattr(type(site.pipeline), "translate")
            assert not turns.others_are_active(other)
            self.repeated(connection, TOTAL)
            assert turns.others_are_active(other)

    @pytest.mark.parametrize("prepare", [False, True])
    def test_publish_settings_and_revocation_take_effect_at_once(
        self, site: Site, prepare: bool
    ) -> None:
        sql = "SELECT to_char(to_timestamp(max(x)), 'HH24:MI') FROM t"
        site.publish(t=[rows(0)])
        with connect(site.world) as connection:
            assert self.repeated(connection, sql, prepare=prepare) == "00:00"
            site.publish(t=[rows(60)])
            assert self.repeated(connection, sql, prepare=prepare) == "00:01"
            connection.execute("SET TimeZone = 'Asia/Kolkata'")
            assert self.repeated(connection, sql, prepare=prepare) == "05:31"
            site.world.tenant("acme", replace(QUOTA, result_cache_bytes=0))
            site.world.wait_applied()
            before = site.executions
            assert self.repeated(connection, sql, prepare=prepare) == "05:31"
            assert site.executions > before
            site.world.tenant("acme", QUOTA)
            site.world.wait_applied()
            assert self.repeated(connection, sql, prepare=prepare) == "05:31"
            put_record(site.world.store, User.with_token("acme", ACME, "another token", ("admin",)))
            site.world.wait_applied()
            with pytest.raises(psycopg.OperationalError):
                connection.execute(sql, prepare=prepare)

    @pytest.mark.parametrize("prepare", [False, True])
    def test_extended_protocol_has_a_response_for_each_parameter_and_format(
        self, site: Site, monkeypatch: pytest.MonkeyPatch, prepare: bool
    ) -> None:
        site.publish(t=[rows(1, 2, 4)])
        cases = [
            (f"SELECT {function}(x) FROM t WHERE x > %s", least, binary, expected)
            for function, least, expected in [("sum", 0, 7), ("sum", 1, 6), ("min", 1, 2)]
            for binary in (False, True)
        ]
        with connect(site.world) as first, connect(site.world) as second:
            # The sessions give the same names to different statements.
            for connection, ordered in (first, cases), (second, cases[::-1]):
                for sql, least, binary, expected in ordered:
                    found = self.repeated(connection, sql, least, prepare=prepare, binary=binary)
                    assert found == expected
            monkeypatch.delattr(type(site.pipeline), "translate")
            for sql, least, binary, expected in cases:
                assert self.repeated(first, sql, least, prepare=prepare, binary=binary) == expected

    def test_stored_response_leaves_the_same_statements_and_portals(self, site: Site) -> None:
        site.publish(t=[rows(1, 2)])
        parse, bind, _, run = extended(TOTAL)
        with closing(RawClient(site.world.port, "secret-of-acme")) as client:
            for _ in range(6):
                client.ask(*extended("SELECT 5"), SYNC)
                expected = client.ask(parse, bind, run, SYNC)
                assert client.ask(bind, run, SYNC) == expected[1:]
                assert client.kinds(run, SYNC) == b"EZ"
            for _ in range(4):
                client.ask(message(b"Q", TOTAL))
                assert client.kinds(bind, run, SYNC) == b"EZ"
                client.ask(message(b"Q", "DECLARE c CURSOR WITH HOLD FOR SELECT x FROM t"))
                fetches = [client.kinds(*extended("FETCH ALL c"), SYNC) for _ in range(2)]
                assert [kinds.count(b"D") for kinds in fetches] == [2, 0]
                client.ask(message(b"Q", "CLOSE c"))

    def test_statement_with_outdated_columns_gets_no_stored_response(self, site: Site) -> None:
        site.publish(t=[rows(1)])
        sql = "SELECT * FROM t"
        with connect(site.world) as early, connect(site.world) as late:
            assert self.repeated(early, sql, prepare=True) == 1
            site.publish(t=[rows(2).append_column("y", pa.array(["new"]))])
            assert self.repeated(late, sql, prepare=True) == 2
            with pytest.raises(psycopg.errors.FeatureNotSupported):
                early.execute(sql, prepare=True)

    def test_mysql_prepared_statements_have_a_response_for_each_value(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2, 3)])
        port = int(site.world.app.urls[WireProtocol.MYSQL].rpartition(":")[2])
        login = {"user": "acme", "password": "secret-of-acme", "ssl_disabled": True}
        sql = "SELECT count(*) FROM t WHERE x > ?"
        with mysql.connector.connect(
            host="127.0.0.1", port=port, autocommit=True, use_pure=True, **login
        ) as link:
            cursor = link.cursor(prepared=True)

            def count(least: Any) -> int:
                cursor.execute(sql, [least])
                return cursor.fetchall()[0][0]

            with monkeypatch.context() as patch:
                assert [count(least) for least in [0, 1] * 2] == [3, 2] * 2
                patch.delattr(type(site.pipeline), "translate")
                assert [count(least) for least in [0, 1] * 4] == [3, 2] * 4
            assert [count(io.BytesIO(text)) for text in [b"0", b"2"] * 3] == [3, 1] * 3
            site.publish(t=[rows(1)])
            assert count(0) == 1

    def test_gateway_that_is_cut_off_from_the_metastore_notices_a_retired_epoch(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site = Site(monkeypatch, retry_seconds=0.05)
        with closing(site.world), connect(site.world) as connection:
            executor = site.publish(t=[rows(1, 2)])
            table = site.world.app.routing.current()
            monkeypatch.setattr(site.world.app.routing, "current", lambda: table)
            assert self.repeated(connection, TOTAL) == 3
            monkeypatch.setattr(Mirror, "last_contact", time.monotonic() - 60)
            monkeypatch.setattr(stage, "_UNCONFIRMED_SECONDS", 30)
            site.pipeline.results.popular(ACME, 1)[0].stored_at -= 60
            assert (self.repeated(connection, TOTAL), site.executions) == (3, 2)
            site.pipeline.results.popular(ACME, 1)[0].stored_at -= 60
            executor.attached = frozenset()
            with pytest.raises(psycopg.Error):
                connection.execute(TOTAL, prepare=False)

    def test_transaction_keeps_its_epoch_and_its_status(self, site: Site) -> None:
        site.publish(t=[rows(1)])
        with connect(site.world) as reader, connect(site.world) as other:
            assert self.repeated(other, TOTAL) == 1
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            assert self.repeated(reader, TOTAL) == 1
            assert reader.info.transaction_status is psycopg.pq.TransactionStatus.INTRANS
            site.publish(t=[rows(5)])
            site.world.retire("acme", "t", 1)
            site.world.wait_applied()
            assert (self.repeated(other, TOTAL), self.repeated(reader, TOTAL)) == (5, 1)

    def test_values_of_one_session_are_not_replayed_to_another(self, site: Site) -> None:
        site.publish(t=[rows(1)])
        with connect(site.world) as first, connect(site.world) as second:
            for connection in (first, second):
                found = self.repeated(connection, "SELECT pg_backend_pid() FROM t")
                assert found == connection.info.backend_pid
            for _ in range(3):
                first.execute("RESET TimeZone")
                first.execute(f"SET TimeZone = 'Asia/Tokyo'; {TOTAL}")
                assert first.execute("SHOW TimeZone").fetchall() == [("Asia/Tokyo",)]

    def test_mysql_responses_follow_variables_transactions_and_publishes(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2)])
        port = int(site.world.app.urls[WireProtocol.MYSQL].rpartition(":")[2])
        login = {"user": "acme", "password": "secret-of-acme", "ssl_disabled": True}
        with pymysql.connect(host="127.0.0.1", port=port, autocommit=True, **login) as connection:
            cursor = connection.cursor()

            def counts() -> set[int]:
                return {cursor.execute("SELECT x FROM t") for _ in range(8)}

            with monkeypatch.context() as patch:
                assert counts() == {2}
                patch.delattr(type(site.pipeline), "translate")
                assert counts() == {2}
                assert cursor.execute("/* viewer 1 */ SELECT x FROM t") == 2
            site.publish(t=[rows(1, 2, 3)])
            assert counts() == {3}
            cursor.execute("SET sql_select_limit = 1")
            assert counts() == {1}
            cursor.execute("SET sql_select_limit = DEFAULT, autocommit = 0")
            cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert counts() == {3}
            site.publish(t=[rows(1)])
            site.world.retire("acme", "t", 2)
            site.world.wait_applied()
            assert counts() == {3}
            connection.commit()
            assert counts() == {1}

    def test_statements_without_stored_response_do_not_start_a_thread_each(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(1, 2)])
        threads, start_thread = [], Listener._start_thread

        def record(*arguments: Any) -> None:
            threads.append(arguments)
            start_thread(*arguments)

        with connect(site.world) as connection:
            assert self.repeated(connection, TOTAL) == 3
            monkeypatch.setattr(Listener, "_start_thread", record)
            for _ in range(20):
                connection.execute("SHOW TimeZone", prepare=True)
            for _ in range(20):
                connection.execute(TOTAL, prepare=True)
        assert len(threads) < 5

    def test_listener_sends_stored_responses_over_tls(
        self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
    ) -> None:
        Certificates(tmp_path)
        files = {"tls_cert_file": "server.pem", "tls_key_file": "server.key"}
        site = Site(monkeypatch, **{name: str(tmp_path / file) for name, file in files.items()})
        outcomes, respond_now = [], Link.respond_now

        def record(link: Link, stored: Any) -> bool:
            outcomes.append(respond_now(link, stored))
            return outcomes[-1]

        monkeypatch.setattr(Link, "respond_now", record)
        with closing(site.world), connect(site.world, sslmode="require") as connection:
            site.publish(t=[rows(1, 2)])
            wait_until(lambda: self.repeated(connection, TOTAL) == 3 and any(outcomes))
            assert self.repeated(connection, f"{TOTAL} WHERE '{'x' * 40_000}' <> ''") == 3

    def test_client_that_stops_reading_loses_no_response_and_blocks_no_other(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.publish(t=[rows(*range(3000))])
        request, outcomes, respond_now = (
            message(b"Q", "SELECT x FROM t"),
            Queue[bool](),
            Link.respond_now,
        )

        def record(link: Link, stored: Any) -> bool:
            outcomes.put(is_sent := respond_now(link, stored))
            return is_sent

        with closing(RawClient(site.world.port, "secret-of-acme")) as client:
            monkeypatch.setattr(Link, "respond_now", record)
            for _ in range(5):  # A miss, a hit, and three stored responses.
                expected = client.ask(request)
            unread, is_sent = 0, True
            while is_sent:  # Fill the socket's buffers.
                client.socket.sendall(request)
                unread, is_sent = unread + 1, outcomes.get(timeout=30)
            with connect(site.world) as other:
                assert self.repeated(other, TOTAL) == sum(range(3000))
            assert all(client.ask() == expected for _ in range(unread))
            assert client.ask(request) == expected
