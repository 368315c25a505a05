"""The log's files, hash chains and retention, and the audit events of administrative changes."""

from __future__ import annotations

import datetime as dt
import re
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from memory_store import MemoryStore
from object_store import ObjectStore

from accel_dask import admin
from accel_dask.config import QueryLogSettings
from accel_dask.errors import ConfigError, Unauthenticated
from accel_dask.executor.catalog.selections import selections
from accel_dask.metastore import audit, publishing
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.metastore.records import ensure_meta, read_view
from accel_dask.model.audit import AdminEvent, record_change
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.system_tables import AUDIT, DAY_MS, HOUR_MS, QUERIES, Selection
from accel_dask.model.tenant import User
from accel_dask.object_stores.sinks import Sink, open_sink
from accel_dask.query_log.chain import verify
from accel_dask.query_log.files import Partition, day_of, list_files, start_of
from accel_dask.query_log.reader import audit_records, visible_rows
from accel_dask.query_log.retention import apply_retention
from accel_dask.query_log.writer import Writer
from flightsql_gateway.authentication.credentials import Password
from flightsql_gateway.observability.query_log.log import MAX_FAILURE_ROWS, QueryLog
from flightsql_gateway.observability.query_log.logins import LoginAudit
from flightsql_gateway.observability.query_log.rows import (
    LoginAttempt,
    login_row,
    query_row,
)
from flightsql_gateway.observability.receipts import Receipt

ACME = Partition("acme", "test-1")
ADMIN = Principal("ann", TenantId("acme"), roles=("admin",))
KEY = b"k" * 32
LOGIN = LoginAttempt("login", "OK", "ann", "mysql", "127.0.0.1")
TOMORROW_MS = (int(time.time() * 1000) // DAY_MS + 2) * DAY_MS
"""A time whose hour cannot end during a test."""
TODAY = day_of(TOMORROW_MS)


def write_queries(sink: Sink, partition: Partition, *times_ms: int, sql: str = "SELECT 1") -> None:
    writer = Writer(sink, QUERIES, partition)
    for at_ms in times_ms:
        receipt = Receipt(
            query_id="q", tenant="", user="", sql="", outcome="OK", reason="", started_at_ms=at_ms
        )
        writer.add(query_row(ADMIN, receipt, sql, redacts=False), 1)
        writer.flush()


def write_logins(sink: Sink, *times_ms: int) -> None:
    writer = Writer(sink, AUDIT, ACME, KEY)
    for at_ms in times_ms:
        writer.add(login_row(LOGIN, at_ms), 1)
        writer.flush()


def read(sink: Sink, table: str) -> list[dict[str, object]]:
    parts = visible_rows(sink, ACME, ADMIN, "", Selection(table=table))
    return [row for part in parts for row in part.to_pylist()]


def check_round_trip(sink: Sink) -> None:
    write_queries(sink, ACME, *range(TOMORROW_MS, TOMORROW_MS + 5), sql="SELECT '\0\ud800é'")
    write_queries(sink, ACME, TOMORROW_MS)
    write_queries(sink, Partition("acme", "test-12"), TOMORROW_MS)
    assert len(list_files(sink, "queries", ACME)) == 2, "one file for each writer and hour"
    statements = sorted(str(row["query_text"]) for row in read(sink, "queries"))
    assert statements == [*["SELECT '??é'"] * 5, "SELECT 1"]
    assert [(row["day"], row["queries"]) for row in read(sink, "usage")] == [(TODAY, 6)]
    apply_retention(sink, QueryLogSettings(), TODAY + dt.timedelta(31))
    assert list_files(sink, "queries") == []
    assert sink.read("queries/missing") is None


def test_directory_stores_few_files(tmp_path: Path) -> None:
    check_round_trip(open_sink(str(tmp_path)))


def test_writer_holds_no_arrow_table_between_flushes(tmp_path: Path) -> None:
    """The rows also keep their order across row groups, and a full file is not extended."""
    sink = open_sink(str(tmp_path))
    writer = Writer(sink, QUERIES, ACME)
    receipt = Receipt(
        query_id="q", tenant="", user="", sql="", outcome="OK", reason="", started_at_ms=TOMORROW_MS
    )
    statements = [f"SELECT {number:01000}" for number in range(2100)]
    before, held = pa.total_allocated_bytes(), []
    for first in range(0, len(statements), 150):
        for sql in statements[first : first + 150]:
            writer.add(query_row(ADMIN, receipt, sql, redacts=False), 1)
        writer.flush()
        held.append(pa.total_allocated_bytes() - before)
    assert max(held) < 100_000
    files = [pq.ParquetFile(path) for path in (tmp_path / "queries").rglob("*.parquet")]
    files.sort(key=lambda file: -file.num_row_groups)
    assert [file.num_row_groups for file in files] == [6, 1]
    assert [sql for file in files for sql in file.read()["query_text"].to_pylist()] == statements
    assert [row["queries"] for row in read(sink, "usage")] == [len(statements)]


@pytest.mark.slow
def test_object_store_stores_few_files(
    object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in object_store.environment.items():
        monkeypatch.setenv(name, value)
    check_round_trip(open_sink("s3://lake/query-log/"))


def test_retention_deletes_by_age_and_by_each_tenants_size(tmp_path: Path) -> None:
    sink, rival = open_sink(str(tmp_path)), Partition("rival", "test-2")
    times = [TOMORROW_MS - days * DAY_MS for days in (31, 30, 2, 1, 0)]
    write_queries(sink, ACME, *times)
    write_queries(sink, rival, times[1])
    write_logins(sink, TOMORROW_MS - 401 * DAY_MS, *times)
    (unrelated := tmp_path / "queries" / "notes.txt").touch()

    def ages(table: str, partition: Partition = ACME) -> list[int]:
        return [(TODAY - file.day).days for file in list_files(sink, table, partition)]

    apply_retention(sink, QueryLogSettings(), TODAY)
    assert ages("queries") == [30, 2, 1, 0]
    limit = sum(file.size_bytes for file in list_files(sink, "queries", ACME)[-2:])
    apply_retention(sink, QueryLogSettings(max_bytes_per_tenant=limit), TODAY)
    assert (ages("queries"), ages("queries", rival)) == ([1, 0], [30])
    assert ages("audit") == ages("usage") == [31, 30, 2, 1, 0]
    assert verify(sink, KEY).problems == []
    assert unrelated.exists()


def with_other_user(rows: pa.Table) -> pa.Table:
    names = pa.array(["ann", "bob", "ann", "ann"])
    return rows.set_column(rows.column_names.index("user_name"), "user_name", names)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (with_other_user, "record 2 was modified"),
        (lambda rows: rows.take([1, 2, 3]), "record 1 is missing"),
        (lambda rows: rows.take([0, 1, 3]), "record 3 is missing"),
        (lambda rows: rows.take([0, 1, 1, 2, 3]), "record 2 occurs more than once"),
    ],
)
def test_verification_detects_changes(
    tmp_path: Path, change: Callable[[pa.Table], pa.Table], problem: str
) -> None:
    sink = open_sink(str(tmp_path))
    write_logins(sink, *[TOMORROW_MS] * 4)
    assert (verify(sink, KEY).records, verify(sink, KEY).problems) == (4, [])
    [file] = tmp_path.rglob("*.parquet")
    pq.write_table(change(pq.ParquetFile(file).read()), file)
    [found] = verify(sink, KEY).problems
    assert problem in found


def test_verification_detects_a_file_that_was_renamed_to_another_hour(tmp_path: Path) -> None:
    sink = open_sink(str(tmp_path))
    write_logins(sink, TOMORROW_MS)
    [file] = tmp_path.rglob("*.parquet")
    file.rename(file.with_name(f"99{file.name[2:]}"))
    [found] = verify(sink, KEY).problems
    assert "another hour" in found


def writer_with_a_late_event(sink: Sink) -> Writer:
    """Return a writer whose next flush adds record 2 to a new file and record 3 to an old one."""
    writer = Writer(sink, AUDIT, ACME, KEY)
    writer.add(login_row(LOGIN, TOMORROW_MS + HOUR_MS), 1)
    writer.flush()
    for at_ms in TOMORROW_MS, TOMORROW_MS + HOUR_MS:
        writer.add(login_row(LOGIN, at_ms), 1)
    return writer


def test_failure_between_two_files_leaves_no_gap_in_a_chain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sink = open_sink(str(tmp_path))
    writer, write = writer_with_a_late_event(sink), sink.write

    def write_once(name: str, content: bytes) -> None:
        write(name, content)
        raise OSError("The disk is full.")

    monkeypatch.setattr(sink, "write", write_once)
    with pytest.raises(OSError, match="full"):
        writer.flush()
    assert (verify(sink, KEY).records, verify(sink, KEY).problems) == (2, [])


def test_verification_tolerates_a_file_that_is_added_after_the_listing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sink = open_sink(str(tmp_path))
    writer, read_file = writer_with_a_late_event(sink), sink.read

    def read_after_flush(name: str) -> bytes | None:
        writer.flush()
        return read_file(name)

    monkeypatch.setattr(sink, "read", read_after_flush)
    result = verify(sink, KEY)
    assert (result.records, result.problems) == (3, [])


def test_chain_depends_on_its_key_and_directory(tmp_path: Path) -> None:
    sink = open_sink(str(tmp_path))
    write_logins(sink, TOMORROW_MS)
    assert verify(sink, b"").problems
    (tmp_path / "audit" / "tenant=acme").rename(tmp_path / "audit" / "tenant=rival")
    assert verify(sink, KEY).problems


DAY = start_of(dt.date(2026, 3, 10))
ALWAYS = (0, 2**53)


@pytest.mark.parametrize(
    ("sql", "period"),
    [
        ("FROM queries WHERE day = '2026-03-10' AND repeats > 1", (DAY, DAY + DAY_MS + 60_000)),
        ("FROM queries q WHERE DATE '2026-03-10' <= q.started_at", (DAY - 60_000, 2**53)),
        ("FROM queries WHERE day >= '2026-03-10 12:00'", (DAY, 2**53)),
        ("FROM queries WHERE started_at BETWEEN ? AND '2026-03-10'", (0, DAY + 60_000)),
        ("FROM queries WHERE day = '2026-03-10' OR repeats > 1", ALWAYS),
        ("FROM queries WHERE day NOT BETWEEN '2026-03-10' AND '2026-03-11'", ALWAYS),
        ("FROM queries WHERE day >= started_at - INTERVAL 1 DAY", ALWAYS),
        ("FROM queries WHERE day = 'not a day'", ALWAYS),
        ("FROM queries WHERE day <= '2026-03-10T00:00:00+02:00'", (0, DAY + DAY_MS + 60_000)),
        ("FROM queries WHERE day >= '2026-03-10T23:00:00-05:00'", (DAY, 2**53)),
        ("FROM queries WHERE started_at > now() - random() * INTERVAL 9 DAY", ALWAYS),
        ("FROM queries q(other, day) WHERE day = '2026-03-10'", ALWAYS),
        ("SELECT (SELECT count(*) FROM queries) FROM queries WHERE day = '2026-03-10'", ALWAYS),
        ("SELECT (FROM queries WHERE u.day = '2026-03-10') FROM usage u", ALWAYS),
        ("FROM usage LEFT JOIN queries ON true WHERE day = '2026-03-10'", ALWAYS),
        ("FROM query_table('queries')", ALWAYS),
        ("SUMMARIZE queries", ALWAYS),
    ],
)
def test_period_contains_all_rows_that_a_statement_needs(sql: str, period: tuple[int, int]) -> None:
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        [found] = selections(engine, sql, ["queries"])
    assert (found.first_ms, found.last_ms) == period


@pytest.mark.parametrize(
    ("sql", "columns"),
    [
        ("SELECT count(*), q.ROUTE.upper() FROM queries q ORDER BY cpu_ms", ("route", "cpu_ms")),
        ("SELECT q FROM queries q", None),
        ("SELECT #2 FROM queries", None),
        ("SELECT max(COLUMNS('ms')) FROM queries", None),
        ("SELECT b FROM queries q(a, b)", None),
        ("SELECT 1 FROM queries NATURAL JOIN usage", None),
        ("SELECT 1 FROM queries JOIN usage USING (user_name)", None),
        ("SELECT a FROM queries PIVOT (sum(repeats) FOR route IN ('a'))", None),
    ],
)
def test_columns_include_all_that_a_statement_needs(sql: str, columns: object) -> None:
    with duckdb.connect() as engine:
        assert selections(engine, sql, ["queries"])[0].columns == columns


def events(store: MemoryStore) -> list[AdminEvent]:
    return [decode(item.value, AdminEvent) for item in store.read(AUDIT_EVENTS).items]


def test_changes_are_recorded_in_their_transaction_without_secrets() -> None:
    with MemoryStore() as store:
        meta = ensure_meta(store)
        admin.create_tenant(store, "acme")
        admin.change_quota(store, "acme", threads=7)
        admin.change_quota(store, "acme", threads=7)
        token = admin.create_user(store, "ann", "acme", roles=["admin"])
        [user] = read_view(store).records(User)
        with pytest.raises(ConfigError):
            admin.create_user(store, "ann", "acme", roles=["admin"], may_replace=False)
        admin.rotate_token(store, "ann", keep_old_seconds=60)
        admin.delete_user(store, "ann")
        last = store.read(AUDIT_EVENTS)
        assert max(item.create_revision for item in last.items) == last.revision
        admin.rotate_key(store, 60)
        recorded = sorted(store.read(AUDIT_EVENTS).items, key=lambda item: item.create_revision)
    changes = [one for item in recorded for one in decode(item.value, AdminEvent).changes]
    assert [(one.tenant, one.action, one.record) for one in changes] == [
        ("acme", "create", "tenant/acme"),
        ("acme", "update", "tenant/acme"),
        *[("acme", action, "user/ann") for action in ("create", "update", "delete")],
        *[("", "update", "meta")] * 3,
    ]
    assert changes[1].fields == {"quota.threads": (2, 7)}
    assert user.verifiers is not None
    for secret in (token, user.token_sha256, user.verifiers.mysql_native, meta.ticket_key):
        assert secret not in encode(changes).decode()


def test_options_and_logins_in_urls_are_hidden() -> None:
    source = SourceSpec(connector="iceberg", options=(("header.x", "private"),))
    dataset = Dataset(tenant=TenantId("acme"), name="orders", source=source)
    change = record_change(None, replace(dataset, row_filter="s3://a:private@b/c?d=private"))
    assert change is not None
    assert change.fields["source.options.header.x"] == (None, "***")
    assert "private" not in str(change)


def test_every_administrative_write_is_audited() -> None:
    writers = r"commit_records|put_record|create_record|delete_record"
    unaudited = re.compile(
        rf"metastore\.records import (\([^)]*|.*)\b({writers})\b|store\.commit\("
    )
    files = [*Path(admin.__file__).parent.glob("*.py"), Path(publishing.__file__)]
    assert [file.name for file in files if unaudited.search(file.read_text())] == []


def test_waiting_events_are_bounded_and_their_loss_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with MemoryStore() as store:
        ensure_meta(store)
        for number in range(7):
            if number == 4:  # Concurrent commands can also leave more events than the limit.
                monkeypatch.setattr(audit, "MAX_EVENTS", 2)
            admin.create_tenant(store, f"tenant{number}")
        assert len(events(store)) == 2
        log = QueryLog(QueryLogSettings(log_dir=str(tmp_path)), store, lambda: read_view(store))
        log.move_admin_events()
        assert events(store) == []
    records = list(audit_records(open_sink(str(tmp_path)), dt.date.min))
    assert sum(int(str(one["repeats"])) for one in records if one["event"] == "loss") == 5
    assert {one["tenant"] for one in records if one["event"] == "change"} == {"tenant5", "tenant6"}
    assert "lost 5" in log.problem()


def test_event_that_two_gateways_moved_is_shown_once(tmp_path: Path) -> None:
    sink, row = open_sink(str(tmp_path)), login_row(LOGIN, TOMORROW_MS)
    for writer in Writer(sink, AUDIT, ACME), Writer(sink, AUDIT, ACME):
        writer.add(row, 1)
        writer.flush()
    assert len(read(sink, "audit")) == len(list(audit_records(sink, TODAY))) == 1


def test_flood_of_failed_logins_is_counted_in_few_rows(tmp_path: Path) -> None:
    with MemoryStore() as store:
        view = read_view(store)
        log = QueryLog(QueryLogSettings(log_dir=str(tmp_path)), store, lambda: view)
        logins = LoginAudit(log)
        for number in range(1000):
            logins.failed(Password(f"typo{number}", ""), "mysql", str(number), Unauthenticated(""))
        log.flush()
    records = list(audit_records(open_sink(str(tmp_path)), dt.date.min))
    assert len(records) == MAX_FAILURE_ROWS + 1
    assert sum(int(str(one["repeats"])) for one in records) == 1000
    assert "typo" not in str(records)
