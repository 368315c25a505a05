"""Tests that shards merged or trimmed on the host have the same rows as their source files."""

from __future__ import annotations

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

import duckdb
import pytest
from load_orders import load_order
from source_loads import dataset, plan

from accel_dask.errors import QuotaExceeded, SnapshotGone
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.load_plan import LoadTask, ShardManifest, ValueRange
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards, with_files
from accel_dask.scheduler_plugin.epochs.trim import trim
from accel_dask.worker_plugin.loader.main import load_shard
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

DAYS = 10
QUERIES = (
    "SELECT count(*) FROM data",
    "SELECT min(day), max(day), min(id), max(id) FROM data",
    "SELECT count(*) FROM data WHERE day >= DATE '2025-01-01'",
    "SELECT id FROM data ORDER BY id DESC LIMIT 3 OFFSET 2",
    "SELECT * FROM data",
)


@dataclass
class Host:
    directory: Path
    declared: Dataset
    whole: LoadTask

    @property
    def shards(self) -> ShardDir:
        return ShardDir(self.directory / "shards")

    def load(self, task: LoadTask) -> ShardManifest:
        return load_shard(load_order(self.declared, task, self.directory))

    def content(self, task: LoadTask) -> list[object]:
        """Build the shard, return its rows in stored order, and remove it."""
        made = self.load(task)
        with duckdb.connect(self.shards.shard_file(task.shard_id), read_only=True) as shard:
            tables = [f'FROM "{name}"' for (name,) in shard.sql("SHOW TABLES").fetchall()]
            answers = [shard.sql(sql).fetchall() for sql in (*QUERIES, *tables)]
        self.shards.remove(task.shard_id)
        return [made.row_checksum, made.stats, made.fields, *answers]

    def from_source(self, task: LoadTask) -> list[object]:
        return self.content(replace(task, made_of=(), without=()))

    def merged(self) -> LoadTask:
        parts = [with_files(self.whole, self.whole.files[first::2]) for first in (1, 0)]
        return replace(self.whole, made_of=tuple(self.load(part).shard_id for part in parts))

    def trimmed(self, *days: int) -> LoadTask:
        self.load(self.whole)
        kept = {file.path for day, file in enumerate(self.whole.files) if day not in days}
        rest = trim(self.whole, kept)
        assert rest is not None
        return rest

    def lose_source(self) -> None:
        shutil.rmtree(self.directory / "lake")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    duckdb.sql(
        f"COPY (SELECT i AS id, DATE '2025-01-01' + (i // 50)::INT AS day, nullif(i % 3, 0) AS "
        f"kind, {{'a': i, 'b': [i::TEXT]}} AS nested FROM range({50 * DAYS}) r(i)) "
        f"TO '{tmp_path}/lake' (FORMAT parquet, PARTITION_BY day)"
    )
    declared = replace(dataset(f"{tmp_path}/lake"), sort_by=("day", "id"))
    (whole,) = cut_shards(declared, plan(declared))
    return Host(tmp_path, declared, whole)


def test_a_merged_shard_is_sorted_and_needs_no_source(host: Host) -> None:
    task = host.merged()
    expected = host.from_source(task)
    host.lose_source()
    assert host.content(task) == expected


@pytest.mark.parametrize("days", [(0, DAYS - 1), (4,)])
def test_a_trimmed_shard_needs_no_source_and_leaves_its_original_alone(
    host: Host, days: tuple[int, ...]
) -> None:
    task = host.trimmed(*days)
    expected = host.from_source(task)
    host.lose_source()
    assert host.content(task) == expected
    assert host.shards.verify(host.whole.shard_id).rows == 50 * DAYS


def test_falls_back_to_the_source_if_a_part_is_unusable(host: Host) -> None:
    task = host.merged()
    expected = host.from_source(task)
    shutil.copyfile(*map(host.shards.shard_file, task.made_of))
    assert host.content(task) == expected
    host.shards.remove(task.made_of[0])
    assert host.content(task) == expected


def test_falls_back_to_the_source_if_statistics_are_wrong(host: Host) -> None:
    task = replace(host.trimmed(4), without=(ValueRange(column="id", lower="200", upper="248"),))
    assert host.content(task) == host.from_source(task)


def test_merged_shard_with_a_wrong_checksum_is_discarded(host: Host) -> None:
    task = host.merged()
    other = replace(host.shards.manifest(task.made_of[0]), row_checksum="1" * 32)
    host.shards.manifest_file(other.shard_id).write_bytes(encode(other))
    host.lose_source()
    with pytest.raises(SnapshotGone):
        host.load(task)


def test_a_merge_over_its_budget_leaves_nothing_behind(host: Host) -> None:
    order = load_order(host.declared, host.merged(), host.directory)
    before = set(host.shards.path.iterdir())
    with pytest.raises(QuotaExceeded):
        load_shard(replace(order, max_file_bytes=1000))
    assert set(host.shards.path.iterdir()) == before
