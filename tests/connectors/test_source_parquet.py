"""The Parquet connector and the loader, compared with DuckDB's own reads."""

from __future__ import annotations

import os
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from cold_reading import assert_cold_reads_like_hot
from load_orders import load_order

from accel_dask.connectors.parquet import files as parquet_files
from accel_dask.connectors.parquet import source as parquet_source
from accel_dask.connectors.registry import open_source
from accel_dask.errors import (
    ConfigError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.main import load_shard

pytestmark = pytest.mark.contract


OPTIONS = ("hive", "hive_conflict", "ignore_table_format", "schema")


def dataset(path: Path | str, **changes: Any) -> Dataset:
    options = [("path", str(path))]
    options += [(name, changes.pop(name)) for name in OPTIONS if name in changes]
    return Dataset(
        tenant=TenantId("acme"),
        name="trips",
        source=SourceSpec(connector="parquet", options=tuple(sorted(options))),
        **changes,
    )


def plan(declared: Dataset, snapshot: str | None = None) -> SourceSnapshot:
    return open_source(declared).plan(snapshot)


def load(declared: Dataset, tmp_path: Path) -> list[tuple[Any, ...]]:
    rows: list[tuple[Any, ...]] = []
    for task in cut_shards(declared, plan(declared)):
        order = load_order(declared, task, tmp_path)
        load_shard(order)
        with duckdb.connect(tmp_path / "shards" / f"{task.shard_id}.duckdb", read_only=True) as e:
            e.execute("SET TimeZone = 'UTC'")
            rows += rows_of(e.sql("FROM data").to_arrow_table())
        assert_cold_reads_like_hot([task], tmp_path / "shards")
    return rows


def rows_of(table: pa.Table) -> list[tuple[Any, ...]]:
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


@pytest.fixture
def lake(tmp_path: Path) -> Path:
    """Write three files for two regions, in partition directories."""
    root = tmp_path / "lake"
    for number, (region, name) in enumerate([("eu", "a"), ("eu", "b"), ("us%2Fwest", "a")]):
        folder = root / f"region={region}"
        folder.mkdir(parents=True, exist_ok=True)
        columns = {"n": [number * 10, number * 10 + 1, None], "s": ["é", "a\\b", ""]}
        pq.write_table(pa.table(columns), folder / f"{name}.parquet")
    return root


def test_directory_is_read_completely(lake: Path, tmp_path: Path) -> None:
    found = load(dataset(lake, sort_by=("n", "s")), tmp_path)
    with duckdb.connect() as engine:
        expected = engine.execute(
            f"SELECT * FROM read_parquet('{lake}/**/*.parquet', hive_partitioning=true)"
        ).fetchall()
    assert sorted(found, key=repr) == sorted(expected, key=repr)


def test_directory_keys_become_columns_and_partitions(lake: Path, tmp_path: Path) -> None:
    assert [file.partition for file in plan(dataset(lake)).files] == [
        "region=eu",
        "region=eu",
        "region=us/west",
    ]
    declared = dataset(lake, columns=("region", "n"))
    assert plan(declared).sort_by == ("region",)
    expected = [("eu", n) for n in (0, 1, None, 10, 11, None)]
    expected += [("us/west", n) for n in (20, 21, None)]
    assert sorted(load(declared, tmp_path), key=repr) == sorted(expected, key=repr)
    assert [column.name for column in plan(dataset(lake, hive="false")).columns] == ["n", "s"]


def test_a_pattern_chooses_files(lake: Path, tmp_path: Path) -> None:
    assert len(load(dataset(f"{lake}/*/a.parquet"), tmp_path)) == 6
    assert len(load(dataset(lake / "region=eu" / "a.parquet"), tmp_path)) == 3


def test_temporary_files_are_ignored(lake: Path) -> None:
    for name in ("_temporary/x.parquet", "region=eu/.hidden.parquet", "region=eu/_x.parquet"):
        (lake / name).parent.mkdir(exist_ok=True)
        (lake / name).write_bytes(b"half a file")
    assert len(plan(dataset(lake)).files) == 3


def test_the_snapshot_is_the_list_of_files(lake: Path) -> None:
    source = open_source(dataset(lake))
    first = source.plan(None)
    assert source.current_version() == first.snapshot_id.snapshot
    assert source.plan(first.snapshot_id.snapshot) == first
    folder = lake / "region=eu"
    tick = 10**9  # file timestamps can have a coarse resolution
    changed = folder.stat().st_mtime_ns + tick
    pq.write_table(pa.table({"n": [7], "s": ["new"]}), folder / "c.parquet")
    os.utime(folder, ns=(changed, changed))
    second = source.plan(None)
    (folder / "c.parquet").unlink()
    os.utime(folder, ns=(changed + tick, changed + tick))
    third = source.plan(None)
    assert second.snapshot_id != first.snapshot_id
    assert third.files == first.files
    assert first.sequence < second.sequence < third.sequence
    with pytest.raises(SnapshotGone, match=r"acme.trips"):
        source.plan(second.snapshot_id.snapshot)


def test_a_file_rewritten_in_place_is_another_file_even_with_the_same_size(lake: Path) -> None:
    path = lake / "region=eu" / "a.parquet"
    before = cut_shards(dataset(lake), plan(dataset(lake)))
    content, then = path.read_bytes(), path.stat().st_mtime_ns
    path.write_bytes(content)
    os.utime(path, ns=(then + 1, then + 1))
    after = cut_shards(dataset(lake), plan(dataset(lake)))
    assert {task.shard_id for task in before}.isdisjoint(task.shard_id for task in after)


@pytest.mark.parametrize("few", [0, 99])
def test_plan_rereads_changed_footers(
    lake: Path, few: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds for a few files, which are read with the shared DuckDB instance."""
    monkeypatch.setattr(parquet_files, "_FEW_FILES", few)
    path = lake / "region=eu" / "a.parquet"
    then = path.stat().st_mtime_ns
    for low in (0, 7):
        pq.write_table(pa.table({"n": [low, low + 1, None], "s": ["é", "a\\b", ""]}), path)
        os.utime(path, ns=(then, then))
        found = {stats.name: stats for stats in plan(dataset(lake)).files[0].stats}
        assert (found["n"].lower, found["n"].upper) == (str(low), str(low + 1))


def test_reading_footers_leaves_nothing_in_the_shared_duckdb_instance(lake: Path) -> None:
    """DuckDB keeps an entry in its eviction queues for each buffer of a finished hash join."""
    sql = "SELECT sum(total_insertions) FROM duckdb_eviction_queues()"
    with parquet_files._shared_engine().cursor() as cursor:
        before = cursor.execute(sql).fetchall()
        plan(dataset(lake))
        assert cursor.execute(sql).fetchall() == before


def test_footer_is_evicted_when_file_is_removed(
    lake: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parquet_files, "_SETTLED_NS", -(10**18))  # cache even new files
    files = parquet_source.place_of(str(lake), {}).list().files
    plan(dataset(lake))
    assert len(parquet_files._KNOWN.find(files)) == len(files)
    Path(files[0].path).unlink()
    plan(dataset(lake))
    assert parquet_files._KNOWN.find(files).keys() == {file.path for file in files[1:]}


def test_files_that_change_while_they_are_planned_are_planned_again(
    lake: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A snapshot never includes footers from another snapshot."""
    newcomers = [lake / "region=eu" / f"new{number}.parquet" for number in range(9)]
    waiting = newcomers[:1]

    def read_facts(*arguments: Any) -> Any:
        found = parquet_files.read_facts(*arguments)
        if waiting:
            pq.write_table(pa.table({"n": [7], "s": ["new"]}), waiting.pop())
        return found

    monkeypatch.setattr(parquet_source, "read_facts", read_facts)
    planned = plan(dataset(lake))
    assert str(newcomers[0]) in {file.path for file in planned.files}
    assert planned.snapshot_id.snapshot == open_source(dataset(lake)).current_version()
    waiting = newcomers[1:]
    with pytest.raises(SourceUnavailable, match="footers"):
        plan(dataset(lake))


@pytest.mark.parametrize("few", [0, 99])
def test_footers_of_files_that_did_not_change_are_not_read_again(
    lake: Path, few: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parquet_files, "_FEW_FILES", few)
    monkeypatch.setattr(parquet_files, "_SETTLED_NS", -(10**18))  # cache even new files
    read: list[str] = []
    original = parquet_files._read

    def note(engine: Any, files: Any, opened: Any) -> Any:
        read.extend(file.path for file in files)
        return original(engine, files, opened)

    monkeypatch.setattr(parquet_files, "_read", note)
    first = plan(dataset(lake))
    assert len(read) == 3
    assert plan(dataset(lake)) == first
    assert len(read) == 3
    (lake / "region=eu" / "a.parquet").touch()
    plan(dataset(lake))
    assert read[3:] == [str(lake / "region=eu" / "a.parquet")]


def test_every_type_keeps_its_values(tmp_path: Path) -> None:
    root = tmp_path / "types"
    root.mkdir()
    with duckdb.connect() as engine:
        engine.execute(
            "COPY (SELECT i::TINYINT AS t, i::UBIGINT AS u, (i / 3)::FLOAT AS f, i / 7 AS d, "
            "(i * 1.01)::DECIMAL(12, 3) AS m, DATE '2024-02-28' + i::INTEGER AS day, "
            "TIMESTAMP '2024-03-31 01:30:00.000001' + INTERVAL (i) HOUR AS at, "
            "TIMESTAMPTZ '2024-03-31 01:30:00+02' + INTERVAL (i) HOUR AS instant, "
            "TIME '23:59:58' + INTERVAL (i) SECOND AS hour, uuid() AS id, i % 2 = 0 AS flag, "
            "('\\x00\\xFF' || i::VARCHAR)::BLOB AS raw, CASE WHEN i > 0 THEN 'x' || i END AS s "
            f"FROM range(3) r(i)) TO '{root}/1.parquet'"
        )
        engine.execute("SET TimeZone = 'UTC'")
        relation = engine.sql(f"FROM '{root}/1.parquet'")
        expected = rows_of(relation.to_arrow_table())
        types = [str(kind) for kind in relation.types]
    assert [column.type for column in plan(dataset(root)).columns] == types
    assert load(dataset(root, sort_by=("t",)), tmp_path) == expected


def test_statistics_come_from_the_footers(lake: Path) -> None:
    stats = {stats.name: stats for stats in plan(dataset(lake)).files[0].stats}
    assert (stats["n"].null_count, stats["n"].lower, stats["n"].upper) == (1, "0", "1")
    # A backslash may be DuckDB's escape character, so the bound is dropped.
    assert (stats["s"].null_count, stats["s"].upper) == (0, "é")


def test_null_count_accounts_for_nan(tmp_path: Path) -> None:
    root = tmp_path / "nan"
    root.mkdir()
    pq.write_table(pa.table({"f": [1.0, float("nan"), None]}), root / "1.parquet")
    assert load(dataset(root, sort_by=("f",)), tmp_path) == [(1.0,), (None,), (None,)]


def test_columns_in_another_order_are_the_same_columns(lake: Path, tmp_path: Path) -> None:
    pq.write_table(pa.table({"s": ["z"], "n": [99]}), lake / "region=eu" / "z.parquet")
    assert (99, "z", "eu") in load(dataset(lake), tmp_path)


def test_unsupported_nested_column_is_omitted(
    tmp_path: Path,
) -> None:
    root = tmp_path / "nested"
    root.mkdir()
    wide = pa.array([{"sum": 1}], pa.struct([("sum", pa.decimal256(50, 2))]))
    pq.write_table(pa.table({"a": [1], "deep": wide}), root / "1.parquet")
    assert load(dataset(root), tmp_path) == [(1,)]
    (notice,) = plan(dataset(root)).notices
    assert all(name in notice for name in ("'deep'", "'sum'", "DECIMAL(50,2)"))
    assert plan(dataset(root, columns=("a",))).notices == ()
    with pytest.raises(SchemaUnsupported, match=r"'deep'.*'sum'.*--columns"):
        plan(dataset(root, columns=("a", "deep")))


def test_bad_paths_options_and_files_are_named(lake: Path, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nowhere"):
        open_source(dataset(tmp_path / "nowhere"))
    with pytest.raises(ConfigError, match="'path'"):
        open_source(replace(dataset(lake), source=SourceSpec(connector="parquet")))
    with pytest.raises(ConfigError, match="'true' or 'false'"):
        open_source(dataset(lake, hive="yes"))
    with pytest.raises(SchemaUnsupported, match=r"'nn'.*'n'"):
        plan(dataset(lake, columns=("nn",)))
    empty = tmp_path / "empty"
    empty.mkdir()
    with pytest.raises(SchemaUnsupported, match="\\.parquet"):
        plan(dataset(empty))
    (lake / "region=eu" / "bad.parquet").write_bytes(b"not parquet at all")
    with pytest.raises(NotAcceleratable, match=r"acme.trips.*bad\.parquet"):
        plan(dataset(lake))


def test_keys_that_only_some_files_have_are_refused_as_columns(lake: Path) -> None:
    pq.write_table(pa.table({"n": [1], "s": ["x"]}), lake / "top.parquet")
    assert len(plan(dataset(lake)).files) == 4
    assert [column.name for column in plan(dataset(lake)).columns] == ["n", "s"]
    assert "partition keys" in plan(dataset(lake)).notices[0]
    with pytest.raises(SchemaUnsupported, match="hive=false"):
        plan(dataset(lake, hive="true"))


def test_a_decimal_and_its_bounds_are_exact(tmp_path: Path) -> None:
    root = tmp_path / "decimals"
    root.mkdir()
    values = pa.array([Decimal("-99999999999999999.99"), Decimal("0.01")], pa.decimal128(19, 2))
    pq.write_table(pa.table({"m": values}), root / "1.parquet")
    assert load(dataset(root, sort_by=("m",)), tmp_path) == [
        (Decimal("-99999999999999999.99"),),
        (Decimal("0.01"),),
    ]


def test_case_collision_is_ignored_if_unselected(tmp_path: Path) -> None:
    lake = tmp_path / "lake"
    lake.mkdir()
    pq.write_table(pa.table({"v": [1], "V": [2], "w": [3]}), lake / "a.parquet")
    with pytest.raises(SchemaUnsupported, match="--columns"):
        plan(dataset(lake))
    assert load(dataset(lake, columns=("w",)), tmp_path) == [(3,)]


def test_time_zone_is_reported_if_files_agree(tmp_path: Path) -> None:
    def written(name: str, *zones: str) -> None:
        columns = {f"t{i}": pa.array([0], pa.timestamp("us", zone)) for i, zone in enumerate(zones)}
        pq.write_table(pa.table(columns), tmp_path / f"{name}.parquet")

    written("1", "Europe/Berlin", "Europe/Berlin", "UTC")
    written("2", "Europe/Berlin", "Asia/Tokyo", "UTC")
    found = plan(dataset(tmp_path))
    assert [column.zone for column in found.columns] == ["Europe/Berlin", "", ""]
    assert {column.type for column in found.columns} == {"TIMESTAMP WITH TIME ZONE"}
    (notice,) = found.notices
    assert notice.startswith("t1: ")
    assert "Asia/Tokyo and Europe/Berlin" in notice


def test_nullable_type_is_reported_if_files_agree(tmp_path: Path) -> None:
    one = pd.DataFrame({"n": pd.array([1, None], "Int64"), "i": [1, 2], "s": pd.array(["a"] * 2)})
    one.astype({"s": "string"}).to_parquet(tmp_path / "1.parquet")
    one.astype({"s": "str"}).to_parquet(tmp_path / "2.parquet")
    # Files from other writers do not affect this.
    pq.write_table(pa.table({"n": [1], "i": [1], "s": ["a"]}), tmp_path / "3.parquet")
    found = plan(dataset(tmp_path))
    assert [column.name for column in found.columns if column.has_na] == ["n"]
    (notice,) = found.notices
    assert notice.startswith("s: ")
    assert "Int64" in notice


def test_a_directory_above_two_tables_is_noticed(tmp_path: Path) -> None:
    tables = {"a": {"n": [1], "s": ["x"]}, "b": {"m": [1]}, "c": {"n": [2], "later": [1.0]}}
    for name, columns in tables.items():
        pq.write_table(pa.table(columns), tmp_path / f"{name}.parquet")
    (notice,) = plan(dataset(tmp_path)).notices
    assert "b.parquet" in notice
    assert "c.parquet" in notice
    (tmp_path / "b.parquet").unlink()
    assert plan(dataset(tmp_path)).notices == ()
