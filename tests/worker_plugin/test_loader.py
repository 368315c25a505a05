"""Tests of the loader: shard contents, rejected sources and cleanup."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import date
from pathlib import Path
from resource import RUSAGE_SELF, getrusage
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from waiting import wait_until

from accel_dask.errors import (
    LoaderCrashed,
    NotAcceleratable,
    QuotaExceeded,
    SchemaUnsupported,
    SnapshotGone,
    ValidationFailed,
)
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile, DeleteFile, Matching
from accel_dask.model.ids import EpochNumber, ShardId, TenantId
from accel_dask.readers import source_rows
from accel_dask.worker_plugin.loader import build_shard
from accel_dask.worker_plugin.loader.main import load_shard
from accel_dask.worker_plugin.loader.result import LoaderResult
from accel_dask.worker_plugin.loader.run import clean_spill, run_loader
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

SHARD = ShardId("5" * 32)
COLUMNS = (Column(name="n", type="BIGINT"), Column(name="s", type="VARCHAR"))


@pytest.fixture
def memory_dir() -> Iterator[Path]:
    """Provide a directory on the memory file system, as in production."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as found:
        yield Path(found)


def write(path: Path, columns: dict[str, Any], **changes: Any) -> DataFile:
    table = pa.table(columns)
    pq.write_table(table, path)
    found = DataFile(path=str(path), size_bytes=path.stat().st_size, record_count=table.num_rows)
    return replace(found, **changes)


def order_for(tmp_path: Path, *files: DataFile, **changes: Any) -> LoadOrder:
    task = LoadTask(
        shard_id=SHARD,
        columns=changes.pop("columns", COLUMNS),
        files=files,
        source_bytes=sum(file.size_bytes for file in files),
        **changes,
    )
    return LoadOrder(
        tenant=TenantId("acme"),
        dataset="trips",
        epoch=EpochNumber(7),
        task=task,
        shard_dir=str(tmp_path / "shards"),
        spill_dir=str(tmp_path / "spill"),
        memory_bytes=256 * 1024 * 1024,
        threads=2,
        max_file_bytes=64 * 1024 * 1024,
    )


def loaded(order: LoadOrder, query: str = "FROM data") -> list[tuple[Any, ...]]:
    file = ShardDir(Path(order.shard_dir)).shard_file(order.task.shard_id)
    with duckdb.connect(file, read_only=True) as engine:
        return engine.execute(query).fetchall()


def left_in(order: LoadOrder) -> list[str]:
    found: list[str] = []
    for directory in (order.shard_dir, order.spill_dir):
        if Path(directory).exists():
            found += sorted(file.name for file in Path(directory).iterdir())
    return found


def big_order(tmp_path: Path, rows: int = 2_000_000) -> LoadOrder:
    """Return an order for a slow load. Its source file is shared by all tests."""
    path = tmp_path.parent / f"{rows}.parquet"
    if not path.exists():
        select = f"SELECT range AS n, md5(range::VARCHAR) AS s FROM range({rows})"
        duckdb.execute(f"COPY ({select}) TO '{path}'")
    file = DataFile(path=str(path), size_bytes=path.stat().st_size, record_count=rows)
    return order_for(tmp_path, file, sort_by=("s",))


def temporaries(order: LoadOrder) -> list[Path]:
    return list(Path(order.shard_dir).glob("*.tmp.duckdb"))


# Shard contents


def test_rows_are_sorted_compressed_and_described(tmp_path: Path) -> None:
    first = write(tmp_path / "1.parquet", {"n": [3, 1, None], "s": ["c", "a", "x"]})
    second = write(tmp_path / "2.parquet", {"s": ["b", None], "n": [2, 0]})
    order = order_for(tmp_path, first, second, sort_by=("n",))
    manifest = load_shard(order)
    assert loaded(order) == [(0, None), (1, "a"), (2, "b"), (3, "c"), (None, "x")]
    assert manifest.rows == 5
    assert manifest.stats == (
        ColumnStats(name="n", null_count=1, lower="0", upper="3", exact=True, is_unique=True),
        ColumnStats(name="s", null_count=1, lower="a", upper="x", exact=True, is_unique=True),
    )
    assert manifest == ShardDir(Path(order.shard_dir)).verify(SHARD)
    assert left_in(order) == [f"{SHARD}.duckdb", f"{SHARD}.json"]
    assert manifest.file_bytes < 100_000
    # The loader runs in the test process here, whose earlier peak memory is arbitrary.
    assert 0 < manifest.peak_memory_bytes <= getrusage(RUSAGE_SELF).ru_maxrss * 1024


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ([None], None),
        (["2024-02-10", "2024-04-20"], None),
        (["2002-12-31", "2009-01-01", "2024-04-20"], ("2009-01-01", "2024-04-20", None)),
        (["1970-01-01"] * 500 + ["9999-12-31"] * 500, ("1970-01-01", "2024-03-31", "9999-12-31")),
        (["-infinity", "infinity"], ("0001-01-01", "2024-03-31", "9999-12-31")),
        (["2020-01-01"] * 10, None),
    ],
)
def test_outliers_of_a_time_column_are_measured(
    tmp_path: Path, others: list[str | None], expected: tuple[str, str, str | None] | None
) -> None:
    days, file = [f"2024-03-{day:02}" for day in range(1, 32)] + others, tmp_path / "1.parquet"
    duckdb.execute(f"COPY (SELECT unnest($1)::DATE AS x) TO '{file}'", [days])
    described = DataFile(path=str(file), size_bytes=file.stat().st_size, record_count=len(days))
    order = order_for(tmp_path, described, columns=(Column(name="x", type="DATE"),))
    load_shard(order)
    found = ShardDir(Path(order.shard_dir)).verify(SHARD).stats[0].outliers
    assert ((found.before, found.upper, found.after) if found else None) == expected
    assert not found or found.lower == "2024-03-01"


def test_unique_columns_are_found(tmp_path: Path) -> None:
    columns = {
        "id": ("i", True),
        "sparse": ("CASE WHEN i % 3 = 0 THEN i END", True),
        "name": ("md5(i::VARCHAR)", True),
        "late_repetition": ("i % 49999", False),
        "pairs": ("i // 2", False),
        "empty": ("NULL::BIGINT", False),
    }
    items = ", ".join(f"{sql} AS {name}" for name, (sql, _) in columns.items())
    duckdb.execute(f"COPY (SELECT {items} FROM range(50000) t(i)) TO '{tmp_path}/1.parquet'")
    file = tmp_path / "1.parquet"
    described = DataFile(path=str(file), size_bytes=file.stat().st_size, record_count=50000)
    declared = (Column(name=one, type="VARCHAR" if one == "name" else "BIGINT") for one in columns)
    order = order_for(tmp_path, described, columns=tuple(declared))
    load_shard(order)
    found = ShardDir(Path(order.shard_dir)).verify(SHARD).stats
    assert [bool(one.is_unique) for one in found] == [unique for _, unique in columns.values()]


def test_fields_of_structs_are_described_as_columns_are(tmp_path: Path) -> None:
    file = tmp_path / "1.parquet"
    rows = (
        "VALUES ({'N n': 3, 'q': {'s': 'b', 'l': [1]}}, 7), (NULL, 8), ({'N n': 1, 'q': NULL}, 9)"
    )
    duckdb.execute(f"COPY (FROM ({rows}) t(a, \"a.q\")) TO '{file}'")
    columns = (
        Column(name="a", type='STRUCT("N n" INTEGER, q STRUCT(s VARCHAR, l INTEGER[]))'),
        Column(name="a.q", type="INTEGER"),
    )
    described = DataFile(path=str(file), size_bytes=file.stat().st_size, record_count=3)
    assert load_shard(order_for(tmp_path, described, columns=columns)).fields == (
        ColumnStats(name="a\0n n", null_count=1, lower="1", upper="3", exact=True),
        ColumnStats(name="a\0q\0s", null_count=2, lower="b", upper="b", exact=True),
    )


def test_row_checksum_depends_on_content_but_not_order(tmp_path: Path) -> None:
    def checksum(columns: dict[str, Any], **changes: Any) -> str:
        order = order_for(tmp_path, write(tmp_path / "1.parquet", columns), **changes)
        ShardDir(Path(order.shard_dir)).create()
        ShardDir(Path(order.shard_dir)).remove(SHARD)
        return load_shard(order).row_checksum

    known = checksum({"n": [1, 2, 2], "s": ["a", "b", "b"]})
    assert checksum({"n": [2, 2, 1], "s": ["b", "b", "a"]}) == known
    assert checksum({"n": [1, 2, 2], "s": ["a", "b", "b"]}, sort_by=("s",)) == known
    for other in (
        {"n": [1], "s": ["a"]},
        {"n": [1, 3, 3], "s": ["a", "b", "b"]},
        {"n": [2, 1, 1], "s": ["a", "b", "b"]},
    ):
        assert checksum(other) != known


def test_nan_becomes_null_even_where_nulls_are_not_allowed(tmp_path: Path) -> None:
    nan = float("nan")
    file = write(
        tmp_path / "1.parquet",
        {"f": pa.array([1.5, nan, None], pa.float32()), "d": pa.array([nan, 2.5, nan])},
    )
    columns = (Column(name="f", type="FLOAT"), Column(name="d", type="DOUBLE", nullable=False))
    order = order_for(tmp_path, file, columns=columns)
    manifest = load_shard(order)
    assert loaded(order) == [(1.5, None), (None, 2.5), (None, None)]
    assert [stats.null_count for stats in manifest.stats] == [2, 2]


def test_required_columns_are_declared_and_enforced(tmp_path: Path) -> None:
    columns = (Column(name="n", type="BIGINT", nullable=False),)
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1, 2]}), columns=columns)
    load_shard(order)
    assert loaded(order, "SELECT \"notnull\" FROM pragma_table_info('data')") == [(True,)]
    ShardDir(Path(order.shard_dir)).remove(SHARD)
    order = order_for(tmp_path, write(tmp_path / "2.parquet", {"n": [1, None]}), columns=columns)
    with pytest.raises(ValidationFailed, match="required column"):
        load_shard(order)
    assert left_in(order) == []


def test_paths_are_not_globs_or_hive_partitions(tmp_path: Path) -> None:
    odd = tmp_path / "n=9" / "we*ird [1]?"
    odd.mkdir(parents=True)
    files = [write(odd / f"it's {i}*.parquet", {"n": [i], "s": ["a"]}) for i in range(2)]
    files[1] = replace(files[1], path="file://" + files[1].path)
    order = order_for(tmp_path, *files, sort_by=("n",))
    load_shard(order)
    assert loaded(order) == [(0, "a"), (1, "a")]


def test_row_filter_selects_matching_rows(tmp_path: Path) -> None:
    file = write(tmp_path / "1.parquet", {"n": [1, 2, None], "s": ["a", "b", "c"]})
    stats = (ColumnStats(name="n", null_count=1, lower="1", upper="2"),)
    order = order_for(tmp_path, file, row_filter="n > 1 OR s = 'a'", sort_by=("n",), stats=stats)
    assert load_shard(order).rows == 2
    bad = order_for(tmp_path, file, row_filter="no_such > 1")
    ShardDir(Path(order.shard_dir)).remove(SHARD)
    with pytest.raises(SchemaUnsupported, match=r"acme.trips@7.*no_such"):
        load_shard(bad)


def test_a_filter_on_truncated_dates_is_not_left_to_the_optimiser(tmp_path: Path) -> None:
    days = [date(2020, 2, 28), date(2020, 2, 29), None]
    file = write(tmp_path / "1.parquet", {"n": [1, 2, 3], "d": days})
    columns = (COLUMNS[0], Column(name="d", type="DATE"))
    row_filter = "date_trunc('hour', d) = DATE '2020-02-29'"
    order = order_for(tmp_path, file, columns=columns, row_filter=row_filter)
    assert load_shard(order).rows == 1
    assert loaded(order, "SELECT n FROM data") == [(2,)]


def test_empty_shard_loads(tmp_path: Path) -> None:
    order = order_for(tmp_path, sort_by=("n",), rows=0)
    manifest = load_shard(order)
    assert (manifest.rows, loaded(order)) == (0, [])
    # The master regards a shard without statistics as not measured.
    assert [one.name for one in manifest.stats] == [one.name for one in order.task.columns]


# Position deletes


def delete_file(path: Path, rows: list[tuple[str, int]]) -> DeleteFile:
    columns = {"file_path": [file for file, _ in rows], "pos": [position for _, position in rows]}
    pq.write_table(pa.table(columns), path)
    return DeleteFile(path=str(path), size_bytes=path.stat().st_size, record_count=len(rows))


def test_position_deletes_reach_only_the_files_they_are_attached_to(tmp_path: Path) -> None:
    a = write(tmp_path / "a.parquet", {"n": [0, 1, 2, 3], "s": ["a"] * 4})
    b = write(tmp_path / "b.parquet", {"n": [10, 11], "s": ["b"] * 2})
    c = write(tmp_path / "c.parquet", {"n": [20], "s": ["c"]})
    # The deletes include a duplicate, a position past the end, another spelling of the path, an
    # unrelated file, and a row of the newer file c, to which the snapshot does not apply them.
    gone = delete_file(
        tmp_path / "d1.parquet",
        [(a.path, 1), (a.path, 1), (a.path, 99), (f"file://{b.path}", 0), ("/x", 0), (c.path, 0)],
    )
    more = delete_file(tmp_path / "d2.parquet", [(a.path, 3), (b.path, 1)])
    files = (replace(a, deletes=(gone, more)), replace(b, deletes=(gone,)), c)
    stats = (ColumnStats(name="n", null_count=0, lower="0", upper="20"),)
    order = order_for(tmp_path, *files, sort_by=("n",), stats=stats)
    load_shard(order)
    assert loaded(order, "SELECT n FROM data") == [(0,), (2,), (11,), (20,)]


def test_missing_or_corrupt_delete_file_fails_the_load(tmp_path: Path) -> None:
    a = write(tmp_path / "a.parquet", {"n": [0], "s": ["a"]})
    gone = delete_file(tmp_path / "d.parquet", [(a.path, 0)])
    order = order_for(tmp_path, replace(a, deletes=(gone,)))
    Path(gone.path).write_bytes(bytes(gone.size_bytes))
    with pytest.raises(ValidationFailed, match="delete file"):
        load_shard(order)
    Path(gone.path).unlink()
    with pytest.raises(SnapshotGone, match=r"d\.parquet"):
        load_shard(order)
    assert left_in(order) == []


# Rejected sources


def test_a_file_without_field_ids_is_never_read_as_nulls(tmp_path: Path) -> None:
    file = write(tmp_path / "a.parquet", {"n": [0], "s": ["a"]}, matching=Matching.FIELD_ID)
    columns = (Column(name="n", type="BIGINT", field_id=1),)
    with pytest.raises(NotAcceleratable, match="name-mapping"):
        load_shard(order_for(tmp_path, file, columns=columns))


def test_a_column_that_its_file_lacks_is_an_error_unless_the_plan_says_so(tmp_path: Path) -> None:
    file = write(tmp_path / "a.parquet", {"n": [0]})
    with pytest.raises(SchemaUnsupported, match="no column 's'"):
        load_shard(order_for(tmp_path, file))
    known = replace(file, names=(("n", "n"),), constants=(("s", "it's"),))
    order = order_for(tmp_path, known)
    load_shard(order)
    assert loaded(order) == [(0, "it's")]


@pytest.mark.parametrize(
    ("values", "held"),
    [
        (pa.array([1.5]), "BIGINT"),
        (pa.array(["7.5"]), "BIGINT"),
        (pa.array([2**40]), "INTEGER"),
        (pa.array([b"\xff"]), "VARCHAR"),
        (pa.array(["\\xFF"]), "BLOB"),
        (pa.array([1], pa.timestamp("ns")), "TIMESTAMP"),
        (pa.array([b"1234"], pa.binary(4)), "UUID"),
        (pa.array([[1]]), "BIGINT"),
    ],
)
def test_a_lossy_cast_is_refused(tmp_path: Path, values: pa.Array, held: str) -> None:
    file = write(tmp_path / "a.parquet", {"c": values})
    order = order_for(tmp_path, file, columns=(Column(name="c", type=held),))
    with pytest.raises(SchemaUnsupported, match=r"olumn 'c' (is|has|of a Parquet file)"):
        load_shard(order)
    assert left_in(order) == []


def test_files_that_are_replaced_while_they_are_read_are_not_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file with the same size and row count replaces it after the footers were checked."""
    files = [write(tmp_path / f"{n}.parquet", {"n": [n], "s": ["a"]}) for n in (1, 2)]
    other = write(tmp_path / "other", {"n": [3], "s": ["a"]})
    assert other.size_bytes == files[1].size_bytes

    def replace_file(*arguments: Any, **named: Any) -> str:
        if Path(other.path).exists():
            Path(other.path).replace(files[1].path)
        return original(*arguments, **named)

    original = source_rows.select_rows
    monkeypatch.setattr(source_rows, "select_rows", replace_file)
    order = order_for(tmp_path, *files)
    with pytest.raises(SnapshotGone, match=r"2\.parquet was replaced"):
        load_shard(order)
    assert left_in(order) == []


@pytest.mark.parametrize(
    "stats",
    [
        ColumnStats(name="n", null_count=0),
        ColumnStats(name="n", null_count=3),
        ColumnStats(name="n", lower="2", upper="9"),
        ColumnStats(name="n", lower="0", upper="1"),
    ],
)
def test_rows_that_contradict_the_sources_statistics_are_loaded_and_reported(
    tmp_path: Path, stats: ColumnStats
) -> None:
    nothing = pa.array([None] * 3, pa.int64())
    file = write(tmp_path / "1.parquet", {"n": [1, None, 2], "m": nothing})
    columns = (Column(name="n", type="BIGINT"), Column(name="m", type="BIGINT"))
    order = order_for(tmp_path, file, columns=columns, stats=(stats,))
    manifest = load_shard(order)
    assert manifest.rows == 3
    assert [contradiction.column for contradiction in manifest.contradictions] == ["n"]


def test_a_load_that_loses_rows_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    original = source_rows.select_rows
    monkeypatch.setattr(
        source_rows, "select_rows", lambda *given, **named: f"{original(*given, **named)} LIMIT 1"
    )
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1, 2], "s": ["a", "b"]}))
    with pytest.raises(ValidationFailed, match=SHARD):
        load_shard(order)
    assert left_in(order) == []


def test_replaced_file_raises_snapshot_gone(tmp_path: Path) -> None:
    file = write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]})
    for wrong, way_out in (
        (replace(file, path=str(tmp_path / "2.parquet")), "newest snapshot"),
        (replace(file, version="123"), "newest snapshot"),
        (replace(file, size_bytes=file.size_bytes + 1), "Compact"),
    ):
        with pytest.raises(SnapshotGone, match=way_out):
            load_shard(order_for(tmp_path, wrong))


def test_a_shard_above_the_budget_is_not_kept(tmp_path: Path) -> None:
    order = replace(big_order(tmp_path, 100_000), max_file_bytes=1_000_000)
    with pytest.raises(QuotaExceeded, match=r"trips.*1,000,000.*acme.*memory_bytes_per_host"):
        load_shard(order)
    assert left_in(order) == []


def test_load_far_over_budget_is_interrupted(tmp_path: Path) -> None:
    order = replace(big_order(tmp_path), max_file_bytes=1_000)
    order = replace(order, task=replace(order.task, sort_by=()))
    with pytest.raises(QuotaExceeded, match="budget"):
        load_shard(order)
    assert left_in(order) == []


def test_too_little_memory_spills_and_far_too_little_is_an_error(tmp_path: Path) -> None:
    order = replace(big_order(tmp_path, 1_000_000), memory_bytes=56 * 1024 * 1024)
    assert load_shard(order).rows == 1_000_000
    ShardDir(Path(order.shard_dir)).remove(SHARD)
    with pytest.raises(QuotaExceeded, match="loader_memory_bytes"):
        load_shard(replace(order, memory_bytes=4 * 1024 * 1024))
    assert left_in(order) == []


@pytest.mark.parametrize("slices", [2, 5, 64])
def test_rows_loaded_in_slices_are_all_there_and_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slices: int
) -> None:
    numbers = [None if n % 11 == 0 else n * 7 % 40 for n in range(500)]
    texts = [f"{n * 13 % 500:03d}" for n in range(500)]
    file = write(tmp_path / "1.parquet", {"n": numbers, "s": texts})
    order = order_for(tmp_path, file, sort_by=("n", "s"), row_filter="s <> '007'")
    in_slices = (build_shard._Attempt(order.memory_bytes, slices),)
    monkeypatch.setattr(build_shard, "_attempts", lambda order: in_slices)
    assert load_shard(order).rows == 499
    expected = [row for row in zip(numbers, texts, strict=True) if row[1] != "007"]
    expected.sort(key=lambda row: (row[0] is None, row[0] or 0, row[1]))
    assert loaded(order) == expected


# Existing shards


def test_valid_shard_is_reused_without_its_source(tmp_path: Path) -> None:
    file = write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]})
    order = order_for(tmp_path, file)
    manifest = load_shard(order)
    Path(file.path).unlink()
    assert load_shard(order) == manifest


def test_a_damaged_shard_is_built_again(tmp_path: Path) -> None:
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]}))
    manifest = load_shard(order)
    shard = ShardDir(Path(order.shard_dir)).shard_file(SHARD)
    content = bytearray(shard.read_bytes())
    content[-100] ^= 1
    shard.write_bytes(content)
    again = load_shard(order)
    assert again.row_checksum == manifest.row_checksum
    assert ShardDir(Path(order.shard_dir)).verify(SHARD) == again
    assert loaded(order) == [(1, "a")]


# The loader process


def test_loader_process_returns_manifests_and_errors(tmp_path: Path) -> None:
    file = write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]})
    order = order_for(tmp_path, file)
    manifest = run_loader(order)
    assert manifest == ShardDir(Path(order.shard_dir)).verify(SHARD)
    made = {path.name: path.stat().st_mode & 0o777 for path in Path(order.shard_dir).iterdir()}
    assert made == {f"{SHARD}.duckdb": 0o600, f"{SHARD}.json": 0o600}
    assert Path(order.shard_dir).stat().st_mode & 0o777 == 0o700
    Path(file.path).unlink()
    ShardDir(Path(order.shard_dir)).remove(SHARD)
    with pytest.raises(SnapshotGone, match=r"1\.parquet"):
        run_loader(order)


def test_a_long_order_reaches_a_loader_that_is_slow_to_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.system.launch._POLL_SECONDS", 0.01)
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]}))
    long = replace(order, dataset="trips" * 60_000)  # Larger than a pipe buffer.
    gives_up_at = time.monotonic() + 30
    late = "it has not got its order"
    manifest = run_loader(long, abort_reason=lambda _: late * (time.monotonic() > gives_up_at))
    assert manifest.rows == 1


def test_a_loader_killed_mid_way_leaves_nothing(tmp_path: Path, memory_dir: Path) -> None:
    order = replace(big_order(tmp_path), shard_dir=str(memory_dir / "shards"))
    shards = ShardDir(Path(order.shard_dir))

    with ThreadPoolExecutor(1) as threads:
        load = threads.submit(run_loader, order)
        wait_until(lambda: any(file.stat().st_size > 100_000 for file in temporaries(order)), 90)
        assert shards.list_ids() == ()
        os.kill(int(temporaries(order)[0].name.split(".")[1]), signal.SIGKILL)
        with pytest.raises(LoaderCrashed, match=r"acme.trips@7.*killed by SIGKILL"):
            load.result()
    assert left_in(order) == []


def test_aborted_loader_is_killed_and_cleaned_up(tmp_path: Path) -> None:
    order = big_order(tmp_path)
    pids = set()

    def abort_reason(pid: int) -> str:
        pids.add(pid)
        return "nobody wants it" if temporaries(order) else ""

    with pytest.raises(LoaderCrashed, match=r"acme.trips@7: nobody wants it"):
        run_loader(order, abort_reason=abort_reason)
    (pid,) = pids
    assert not Path(f"/proc/{pid}").exists()
    assert left_in(order) == []


def test_file_without_a_manifest_is_removed_after_a_crash(tmp_path: Path) -> None:
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]}))
    shards = ShardDir(Path(order.shard_dir))
    shards.create()

    def crash_between_the_renames(_: int) -> str:
        shards.shard_file(order.task.shard_id).write_bytes(b"rows")
        return "killed"

    with pytest.raises(LoaderCrashed):
        run_loader(order, abort_reason=crash_between_the_renames)
    assert left_in(order) == []


def test_loader_does_not_start_without_its_limits(tmp_path: Path) -> None:
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]}))
    with pytest.raises(LoaderCrashed, match="/nonexistent"):
        run_loader(order, ("/nonexistent/cgroup.procs",))
    assert left_in(order) == []


_RUN_ORDER = """
import sys
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.worker_plugin.loader import build_shard as shard_build
from accel_dask.worker_plugin.loader.run import run_loader
run_loader(decode(sys.stdin.buffer.read(), LoadOrder))
"""


def test_a_loader_ends_with_its_parent(tmp_path: Path) -> None:
    order = big_order(tmp_path)
    parent = subprocess.Popen(
        [
            sys.executable,
            "-c",
            _RUN_ORDER,
        ],
        stdin=subprocess.PIPE,
    )
    assert parent.stdin is not None
    parent.stdin.write(encode(order))
    parent.stdin.close()
    wait_until(lambda: temporaries(order), 90)
    pid = int(temporaries(order)[0].name.split(".")[1])
    parent.kill()
    parent.wait()

    def is_gone() -> bool:
        with contextlib.suppress(OSError):
            return Path(f"/proc/{pid}/stat").read_text().split()[2] == "Z"
        return True

    wait_until(is_gone, 90)
    shards = ShardDir(Path(order.shard_dir))
    assert shards.list_ids() == ()
    shards.clean_temporary()
    clean_spill(Path(order.spill_dir))
    assert left_in(order) == []


def test_two_loaders_of_one_shard_agree(tmp_path: Path) -> None:
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["a"]}))

    with ThreadPoolExecutor(3) as threads:
        manifests = list(threads.map(run_loader, [order] * 3))
    assert len({manifest.file_digest for manifest in manifests}) == 1
    assert ShardDir(Path(order.shard_dir)).verify(SHARD) in manifests
    assert left_in(order) == [f"{SHARD}.duckdb", f"{SHARD}.json"]


def test_a_malformed_order_is_a_crash_with_its_reason() -> None:
    process = subprocess.run(
        [sys.executable, "-m", "accel_dask.worker_plugin.loader.main"],
        input=b'{"tenant": 1}',
        capture_output=True,
        check=False,
    )
    assert process.returncode != 0
    assert process.stdout == b""
    assert b"LoadOrder record" in process.stderr


def test_loader_output_is_one_decodable_line(tmp_path: Path) -> None:
    order = order_for(tmp_path, write(tmp_path / "1.parquet", {"n": [1], "s": ["é\n"]}))
    process = subprocess.run(
        [sys.executable, "-m", "accel_dask.worker_plugin.loader.main"],
        input=encode(order),
        capture_output=True,
        check=True,
    )
    assert process.stdout.count(b"\n") == 1
    result = decode(process.stdout, LoaderResult)
    assert result.ok is not None
    assert result.ok.stats[1].lower == "é\n"
    assert process.stderr == b""
