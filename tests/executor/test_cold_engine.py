"""Tests of the files that a cold executor may read, and of files that change while it runs."""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from cold_reading import cold_engine, query_engine, table_of
from executor_builders import make_ticket

from accel_dask.connectors.registry import open_source
from accel_dask.errors import (
    AccelError,
    ColdReadFailed,
    InvalidQuery,
    MemoryLimit,
    QueryCancelled,
    ReadOnly,
    UnsupportedQuery,
)
from accel_dask.executor.engine.cold_engine import ColdEngine
from accel_dask.executor.engine.read_failures import ReadFailures
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import EpochNumber, ShardId, TenantId
from accel_dask.model.serving.ticket import EpochToken
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

ROWS = 100_000


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create files whose names contain glob and SQL special characters."""
    root = tmp_path_factory.mktemp("files")
    for number, name in enumerate(["p=a/w*.parquet", "p=it's [b]/x?.parquet", "w1.parquet"]):
        file = root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        ids = pa.array(range(number * ROWS, (number + 1) * ROWS))
        pq.write_table(pa.table({"id": ids, "secret": ids}), file)
    return root


@pytest.fixture
def lake(files: Path, tmp_path: Path) -> Path:
    """Copy the files for one test, and add a file that belongs to no shard."""
    root = shutil.copytree(files, tmp_path / "lake")
    (tmp_path / "other.parquet").write_bytes((root / "w1.parquet").read_bytes())
    return root


def tasks_of(lake: Path) -> tuple[LoadTask, ...]:
    """Return one shard per file, each with one column and only the even rows."""
    dataset = Dataset(
        tenant=TenantId("acme"),
        name="sales",
        source=SourceSpec(connector="parquet", options=(("path", str(lake)),)),
        columns=("id",),
        row_filter="id % 2 = 0",
        shard_target_bytes=1,
    )
    return cut_shards(dataset, open_source(dataset).plan(None))


@pytest.fixture
def tasks(lake: Path) -> tuple[LoadTask, ...]:
    return tasks_of(lake)


@pytest.fixture
def engine(tasks: tuple[LoadTask, ...]) -> Iterator[ColdEngine]:
    with cold_engine(tasks) as made:
        yield made


def file_of(task: LoadTask) -> Path:
    return Path(task.files[0].path)


def count(engine: ColdEngine, *tasks: LoadTask) -> int:
    union = " UNION ALL ".join(f"SELECT * FROM {table_of(task)}" for task in tasks)
    answer = query_engine(engine, f"SELECT count(*) AS n FROM ({union})", *tasks)
    found: int = answer["n"][0].as_py()
    return found


def test_reads_files_with_special_names(
    engine: ColdEngine, tasks: tuple[LoadTask, ...], lake: Path
) -> None:
    sibling = lake / "p=a" / "w-.parquet"  # Matches its sibling's name as a glob.
    sibling.write_bytes((lake / "w1.parquet").read_bytes())
    assert [count(engine, task) for task in tasks] == [ROWS // 2] * 3
    assert count(engine, *tasks) == 3 * ROWS // 2


def attacks(lake: Path) -> dict[str, str]:
    held = str(lake / "w1.parquet")
    return {
        "a file of the shard, which has more columns and rows": f"SELECT * FROM '{held}'",
        "the same by its name in quotes": f'SELECT * FROM "{held}"',
        "the same by another path": f"SELECT * FROM '{lake}/../lake/./w1.parquet'",
        "the same by a URL": f"SELECT * FROM 'file://{held}'",
        "the same in a join": f"SELECT * FROM (SELECT 1) JOIN '{held}' ON true",
        "the same behind a comma": f"SELECT * FROM (SELECT 1), '{held}'",
        "the same behind a comment": f"SELECT * FROM /* x */ '{held}'",
        "the same behind a line's comment": f"SELECT * FROM --\n '{held}'",
        "the same behind a comment in two ways": f"SELECT $$'$$ FROM /* ' */ '{held}'",
        "the same as a table": f"TABLE '{held}'",
        "its columns": f"DESCRIBE '{held}'",
        "its values": f'SUMMARIZE "{held}"',
        "the same as a pattern": f"SELECT * FROM '{lake}/w[1].parquet'",
        "a pattern over it": f"SELECT * FROM '{lake}/*.parquet'",
        "a file of nobody": f"SELECT * FROM '{lake.parent}/other.parquet'",
        "read_parquet": f"SELECT * FROM read_parquet('{held}')",
        "its metadata": f"SELECT * FROM parquet_metadata('{held}')",
        "its bytes": f"SELECT * FROM read_blob('{held}')",
        "a text": "SELECT * FROM read_text('/etc/hostname')",
        "a directory": f"SELECT * FROM glob('{lake}/*')",
        "the views": "SELECT sql FROM duckdb_views()",
        "a copy over it": f"COPY (SELECT 1) TO '{held}' (FORMAT parquet, USE_TMP_FILE false)",
        "a new file": f"COPY (SELECT 1) TO '{lake}/new.parquet'",
        "a database": f"ATTACH '{lake}/new.duckdb'",
        "a setting": "SET allowed_paths = ['/']",
        "an extension": "LOAD httpfs",
    }


@pytest.mark.parametrize("attack", attacks(Path("x")))
def test_only_shard_files_are_accessible(
    engine: ColdEngine, tasks: tuple[LoadTask, ...], lake: Path, attack: str
) -> None:
    before = (lake / "w1.parquet").read_bytes()
    with pytest.raises((UnsupportedQuery, InvalidQuery, ReadOnly, ColdReadFailed)):
        query_engine(engine, attacks(lake)[attack], *tasks)
    assert (lake / "w1.parquet").read_bytes() == before
    assert count(engine, *tasks) == 3 * ROWS // 2


def test_duckdb_itself_denies_other_files(engine: ColdEngine, lake: Path) -> None:
    """DuckDB must deny access even without the executor's check of the SQL text."""
    (lake / "p=a" / "w0.parquet").write_bytes((lake / "w1.parquet").read_bytes())
    for sql in (
        f"FROM '{lake.parent}/other.parquet'",
        f"FROM read_parquet('{lake}/*.parquet')",
        f"FROM read_parquet('{lake}/p=a/w*.parquet')",
        f"FROM glob('{lake}/*')",
        "FROM read_text('/etc/hostname')",
        f"COPY (SELECT 1 AS x) TO '{lake}/new.parquet' (USE_TMP_FILE false)",
        f"ATTACH '{lake}/new.duckdb' AS y",
        "SET GLOBAL allowed_directories = ['/']",
        "SET GLOBAL enable_external_access = true",
    ):
        with engine.cursor() as cursor, pytest.raises(duckdb.Error):
            cursor.execute(sql).fetchall()


def test_replaced_file_fails_before_and_after_first_use(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    assert count(engine, *tasks) == 3 * ROWS // 2
    for task in (tasks[0], tasks[1]):
        rewrite(file_of(task))
        with pytest.raises(ColdReadFailed, match=r"acme\.sales@3.*replaced"):
            count(engine, task)
    assert count(engine, tasks[2]) == ROWS // 2
    with cold_engine(tasks) as fresh, pytest.raises(ColdReadFailed, match="replaced"):
        count(fresh, tasks[0])


def test_missing_file_raises_error_that_falls_back(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    file_of(tasks[0]).unlink()
    with pytest.raises(ColdReadFailed, match="removed") as caught:
        count(engine, *tasks)
    assert caught.value.retryable
    assert caught.value.falls_back
    assert count(engine, tasks[1], tasks[2]) == ROWS


@pytest.mark.parametrize("is_replaced", [False, True])
def test_broken_file_is_reported_until_restored(
    engine: ColdEngine, tasks: tuple[LoadTask, ...], tmp_path: Path, is_replaced: bool
) -> None:
    failures, file = engine.read_failures, file_of(tasks[0])
    original = file.rename(tmp_path / "original")
    if is_replaced:
        pq.write_table(pa.table({"id": [1]}), file)
    with pytest.raises(ColdReadFailed):
        count(engine, *tasks)
    count(engine, tasks[1])
    for _ in range(2):
        failures.probe()
        assert list(failures.reasons()) == ["sales@3"]
    original.replace(file)
    failures.probe()
    assert failures.reasons() == {}


def test_next_executor_keeps_reporting_only_files_that_are_still_broken(
    tasks: tuple[LoadTask, ...],
) -> None:
    unread = (("sales@3", "gone"), ("sales@2", "gone"))
    for expected in ({}, {"sales@3": "gone"}):
        if expected:
            file_of(tasks[1]).unlink()
        with cold_engine(tasks, unread=unread) as engine:
            engine.read_failures.probe()
            engine.read_failures.probe()
            assert engine.read_failures.reasons() == expected


def test_failure_that_no_probe_confirms_ends_with_its_query_or_after_a_quiet_minute() -> None:
    now = 0.0
    failures = ReadFailures(lambda _: True, lambda: now)
    token = EpochToken(dataset="sales", epoch=EpochNumber(3), shards=(ShardId("a"), ShardId("b")))
    failures.failed(token, "sum", "damaged page")
    failures.succeeded(token, "count")
    failures.succeeded(replace(token, shards=token.shards[:1]), "sum")
    failures.probe()
    failures.probe()
    assert failures.reasons() == {"sales@3": "damaged page"}
    now = 61.0
    failures.probe()
    assert failures.reasons() == {}
    failures.failed(token, "sum", "damaged page")
    failures.succeeded(token, "sum")
    assert failures.reasons() == {}


def test_file_changed_during_read_fails_the_query(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    sql = f"SELECT id FROM {table_of(tasks[0])} ORDER BY id"
    query = engine.run(make_ticket(sql, tasks[0].shard_id, max_batch_bytes=64 * 1024))
    assert next(query).num_rows > 0
    rewrite(file_of(tasks[0]))
    with pytest.raises(ColdReadFailed, match="replaced"):
        for _ in query:
            pass
    quota = engine.spec.quota
    assert len(engine.threads.free) == quota.concurrency + quota.reserve_concurrency


def test_corrupt_file_content_is_an_error(engine: ColdEngine, tasks: tuple[LoadTask, ...]) -> None:
    """The size and modification time are unchanged, so only decoding reveals the damage."""
    file = file_of(tasks[0])
    found = file.stat()
    with file.open("r+b") as opened:
        opened.seek(0)
        opened.write(b"\xff" * 4096)
        opened.seek(-64, os.SEEK_END)
        opened.write(b"\xff" * 64)
    os.utime(file, ns=(found.st_atime_ns, found.st_mtime_ns))
    with pytest.raises(ColdReadFailed):
        count(engine, tasks[0])


def test_corrupt_page_is_not_blamed_on_the_query(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    assert count(engine, tasks[0]) == ROWS // 2
    file = file_of(tasks[0])
    found = file.stat()
    with file.open("r+b") as opened:
        opened.seek(4)  # The first page header follows the magic number.
        opened.write(b"\x0f" * 40)
    os.utime(file, ns=(found.st_atime_ns, found.st_mtime_ns))
    with pytest.raises(ColdReadFailed):
        query_engine(engine, f"SELECT sum(id) FROM {table_of(tasks[0])}", tasks[0])


@pytest.mark.parametrize(
    "select", ["CAST('x.parquet' AS INTEGER)", "parquet", "strptime('parquet', '%Y')", "parquet("]
)
def test_query_error_mentioning_parquet_is_not_a_file_error(
    engine: ColdEngine, tasks: tuple[LoadTask, ...], select: str
) -> None:
    """A file error would be retried on other executors and on the fallback engine."""
    with pytest.raises(InvalidQuery):
        query_engine(engine, f"SELECT {select} FROM {table_of(tasks[0])}", tasks[0])


def test_unreadable_required_shard_fails_startup(
    tasks: tuple[LoadTask, ...],
) -> None:
    file_of(tasks[1]).unlink()
    with cold_engine(tasks, needed=True) as engine, pytest.raises(ColdReadFailed):
        engine.rehearse()
    with cold_engine(tasks) as engine:
        assert engine.rehearse() == 0


def test_interrupted_view_creation_is_retried(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    gone = threading.Event()
    gone.set()
    ticket = make_ticket(f"SELECT count(*) FROM {table_of(tasks[0])}", tasks[0].shard_id)
    lock = engine._locks[tasks[0].shard_id]
    with lock, pytest.raises(QueryCancelled):
        engine.run(ticket, gone.is_set)
    assert count(engine, tasks[0]) == ROWS // 2


def test_concurrent_queries_create_each_view_once(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    counts: list[int] = []
    errors: list[AccelError] = []

    def ask() -> None:
        try:
            counts.append(count(engine, *tasks))
        except AccelError as error:
            errors.append(error)

    threads = [threading.Thread(target=ask) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert errors == []
    assert counts == [3 * ROWS // 2] * 4


def test_memory_error_names_the_cold_budget(
    engine: ColdEngine, tasks: tuple[LoadTask, ...]
) -> None:
    sql = f"SELECT list(id || repeat('x', 9000)) AS l FROM {table_of(tasks[0])}"
    with pytest.raises(MemoryLimit, match="cold_memory_bytes"):
        query_engine(engine, sql, tasks[0])
    assert count(engine, tasks[0]) == ROWS // 2


def test_a_shard_without_files_has_its_columns_and_no_rows(tasks: tuple[LoadTask, ...]) -> None:
    empty = replace(tasks[0], files=(), shard_id=tasks[1].shard_id)
    with cold_engine([empty]) as engine:
        answer = query_engine(engine, f"SELECT * FROM {table_of(empty)}", empty)
    assert answer.schema.names == ["id"]
    assert answer.num_rows == 0


def rewrite(file: Path) -> None:
    """Replace the file with another of the same size."""
    data = file.read_bytes()
    fresh = file.with_suffix(".new")
    fresh.write_bytes(data)
    fresh.replace(file)


def test_remounted_files_require_a_new_executor(
    tasks: tuple[LoadTask, ...],
) -> None:
    ended: list[str] = []
    refused = duckdb.IOException("IO Error: Cannot open file: Permission denied")
    with cold_engine(tasks, on_stuck=ended.append) as engine:
        assert type(engine.translate(refused)) is ColdReadFailed
        assert ended == []
        file = file_of(tasks[0])
        copy = file.with_suffix(".copy")
        copy.write_bytes(file.read_bytes())
        file.unlink()
        assert type(engine.translate(refused)) is ColdReadFailed
        assert ended == [], "what is gone is no reason to start again"
        copy.rename(file)
        engine.translate(refused)
    assert len(ended) == 1
    assert "inodes" in ended[0]
