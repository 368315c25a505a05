"""Which shards are reused, trimmed, loaded and merged over long series of refreshes."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest
from daily_files import day_file, snapshot_of
from simulated_world import make_dataset

from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.dataset import ColdPolicy, Spread
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import ColumnStats, DataFile, DeletionVector, SourceBucket
from accel_dask.model.ids import EpochNumber
from accel_dask.model.tenant import MIB, Quota
from accel_dask.scheduler_plugin.epochs.opening import load_plan, shard_summaries
from accel_dask.scheduler_plugin.epochs.refresh import (
    MAX_SMALL_SHARDS,
    cut_refresh,
    merged_task,
    with_merged,
)
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.scheduler_plugin.merges.policy import choose_parts, merge_limits

ROOMY = Quota(memory_bytes_per_host=8192 * MIB)
DAYS = [day_file(day) for day in range(100)]


class History:
    """The shards of one dataset over a series of refreshes."""

    def __init__(self, files: Iterable[DataFile] = DAYS, **fields: Any) -> None:
        self.dataset = make_dataset(**fields)
        snapshot = snapshot_of(files)
        tasks = cut_shards(self.dataset, snapshot)
        self.plan, _ = load_plan(self.dataset, EpochNumber(1), snapshot, tasks)

    def refresh(self, files: list[DataFile], merged: LoadTask | None = None) -> set[DataFile]:
        """Refresh the dataset and return the files that were read from the source."""
        before = {task.shard_id for task in self.plan.tasks}
        tasks = cut_refresh(self.dataset, snapshot_of(files), self.plan, merged)
        assert Counter(file for task in tasks for file in task.files) == Counter(files)
        self.plan = replace(self.plan, tasks=tasks)
        return {f for t in tasks if t.shard_id not in before and not t.made_of for f in t.files}

    def merge(self, quota: Quota = ROOMY, *, is_at_rest: bool = False) -> LoadTask | None:
        shards = shard_summaries(self.plan.tasks)
        is_uncounted = any(task.rows is None for task in self.plan.tasks)
        limits = merge_limits(
            self.dataset, quota, shards, hosts=2, has_uncounted_shards=is_uncounted
        )
        parts = choose_parts(shards, limits, is_at_rest=is_at_rest)
        return merged_task(self.plan, [part.shard_id for part in parts]) if parts else None

    def rest(self, quota: Quota = ROOMY) -> list[int]:
        """Merge until nothing is left to merge, and return each shard's size in MiB."""
        while merged := self.merge(quota, is_at_rest=True):
            self.plan = replace(self.plan, tasks=with_merged(self.plan.tasks, merged))
        return [task.source_bytes // MIB for task in self.plan.tasks]


def test_a_refresh_reads_only_files_that_were_added_or_rewritten() -> None:
    history, added, rewritten = History(), day_file(100), day_file(50, "again")
    assert history.refresh([*DAYS, added]) == {added}
    assert history.refresh([*DAYS[:50], rewritten, *DAYS[51:], added]) == {rewritten}
    assert history.refresh([*DAYS[1:50], rewritten, *DAYS[51:], added]) == set()


@pytest.mark.parametrize(
    "change", [{"version": "later"}, {"deletion_vector": DeletionVector(record_count=1)}]
)
def test_a_file_that_changed_under_its_path_is_read_again(change: dict[str, Any]) -> None:
    changed = replace(DAYS[0], **change)
    assert History().refresh([changed, *DAYS[1:]]) == {changed}


def test_a_file_that_overlaps_a_removed_one_is_read_again() -> None:
    assert History([*DAYS, day_file(7, "twin")]).refresh(DAYS) == {DAYS[7]}


@pytest.mark.parametrize("nulls", [None, 1])
def test_a_shard_is_not_trimmed_by_a_column_that_may_have_nulls(nulls: int | None) -> None:
    removed = replace(DAYS[0], stats=(replace(DAYS[0].stats[0], null_count=nulls),))
    assert History([removed, *DAYS[1:]]).refresh(DAYS[1:]) == set(DAYS[1:])


def test_a_shard_whose_rows_cannot_be_counted_is_not_trimmed() -> None:
    assert History(row_filter="n > 0").refresh(DAYS[1:]) == set(DAYS[1:])


def test_shard_is_reloaded_after_losing_a_quarter() -> None:
    history = History()
    assert [first for first in range(1, 30) if history.refresh(DAYS[first:])] == [26]


@pytest.mark.parametrize(
    "change",
    [
        {"sort_by": ("n",)},
        {"row_filter": "n > 0"},
        {"shard_target_bytes": 8 * MIB},
        {"merged_shard_bytes": 0},
        {"cold": ColdPolicy.ALLOW},
    ],
)
def test_changed_settings_reshard_all_files(change: dict[str, Any]) -> None:
    history, files = History(), [*DAYS, day_file(100)]
    history.dataset = replace(history.dataset, **change)
    history.refresh(files)
    assert history.plan.tasks == cut_shards(history.dataset, snapshot_of(files))


def test_the_same_files_stay_in_the_same_shards_although_a_merged_one_waits() -> None:
    history = History(shard_target_bytes=MIB)
    before = history.plan
    history.refresh(DAYS, history.merge(is_at_rest=True))
    assert history.plan == before


def test_a_partition_of_a_spread_dataset_stays_in_one_shard() -> None:
    history, late = History(spread=Spread.SPREAD, shard_target_bytes=8 * MIB), day_file(50, "late")
    assert len(history.refresh([*DAYS, late])) < 25
    assert any({late, DAYS[50]} <= set(task.files) for task in history.plan.tasks)


def test_hundreds_of_refreshes_leave_a_handful_of_shards_and_merge_each_row_a_few_times() -> None:
    history, files, merged_bytes = History([]), [], 0
    for day in range(300):
        merged = history.merge()
        merged_bytes += merged.source_bytes if merged else 0
        files.append(day_file(day))
        assert history.refresh(files, merged) == {files[-1]}
        assert len(history.plan.tasks) <= 8
    assert merged_bytes <= 12 * 300 * MIB
    assert len(history.rest()) <= 4


def test_shards_do_not_pile_up_where_no_merge_is_ever_built() -> None:
    history = History([])
    for count in range(len(DAYS)):
        assert len(history.refresh(DAYS[:count])) <= 64
        assert len(history.plan.tasks) <= MAX_SMALL_SHARDS + 4


def test_merged_shards_stay_well_below_the_limits_of_their_tenant() -> None:
    def largest(quota: Quota, **fields: Any) -> int:
        return max(History(shard_target_bytes=1, **fields).rest(quota))

    assert largest(ROOMY) == 100
    assert largest(ROOMY, merged_shard_bytes=20 * MIB) == 20
    assert largest(ROOMY, spread=Spread.SPREAD) == 12
    assert largest(ROOMY, row_filter="n > 0") == 32
    assert largest(Quota()) == 80
    assert largest(replace(ROOMY, max_scan_bytes=80 * MIB)) == 10
    assert largest(replace(ROOMY, max_scan_rows=400)) == 5


@pytest.mark.parametrize("seed", range(10))
def test_in_any_history_a_shard_is_made_of_exactly_the_rows_of_its_files(seed: int) -> None:
    dice = random.Random(seed)
    values: dict[str, range] = {}

    def new_file() -> DataFile:
        first = dice.randrange(300)
        file = day_file(first // 10, str(len(values)), dice.choice([1000, MIB]))
        held = values[file.path] = range(first, first + dice.randint(1, 6))
        stats = ColumnStats(name="n", null_count=0, lower=str(first), upper=str(held[-1]))
        return replace(file, stats=(stats,))

    def rows(*tasks: LoadTask) -> list[tuple[str, int]]:
        return sorted((f.path, n) for task in tasks for f in task.files for n in values[f.path])

    files = [new_file() for _ in range(60)]
    history, merged, derived = History(files, shard_target_bytes=4 * MIB), None, 0
    for _ in range(50):
        before = {task.shard_id: task for task in history.plan.tasks}
        # Otherwise an outdated merge is offered.
        merged = history.merge() if dice.random() < 0.7 else merged
        files = [*(file for file in files if dice.random() > 0.015), new_file()]
        history.refresh(files, merged)
        for task in history.plan.tasks:
            if task.made_of:
                derived += 1
                gone = {n for r in task.without for n in range(int(r.lower), int(r.upper) + 1)}
                made = rows(*(before[part] for part in task.made_of))
                assert [row for row in made if row[1] not in gone] == rows(task)
    assert derived > 10


def test_refresh_with_a_key_reads_only_new_files_and_keeps_few_shards() -> None:
    history, files = History(distribute_by="n", buckets=2), [*DAYS]
    assert [shard.bucket for shard in history.plan.shards] == [0, 1]
    for day in range(100, 130):
        files.append(day_file(day))
        assert history.refresh(files, history.merge()) == {files[-1]}
        assert len(history.plan.shards) <= 2 * 8
    for day in range(130, 160):  # Merging has fallen behind.
        files.append(day_file(day))
        history.refresh(files)
        assert len(history.plan.shards) <= 2 * 11


def test_buckets_of_the_source_are_refreshed_and_merged_separately() -> None:
    def files(days: range) -> list[DataFile]:
        return [
            replace(day_file(day, str(n)), source_buckets=(SourceBucket("n", 8, n),))
            for day in days
            for n in range(8)
        ]

    history = History(files(range(3)), distribute_by="n", buckets=4)
    assert history.refresh(files(range(4))) == set(files(range(3, 4)))
    history.rest()
    found = [{f.source_buckets[0].number for f in shard.files} for shard in history.plan.shards]
    assert found == [{0, 4}, {1, 5}, {2, 6}, {3, 7}]
    assert [shard.bucket for shard in history.plan.shards] == [0, 1, 2, 3]


@pytest.mark.parametrize("change", [{"buckets": 4}, {"distribute_by": ""}])
def test_another_distribution_reuses_no_shard(change: dict[str, Any]) -> None:
    history = History(distribute_by="n")
    history.dataset = replace(history.dataset, **change)
    assert history.refresh(DAYS) == set(DAYS)


def test_a_file_that_is_listed_twice_is_rejected() -> None:
    files = [*DAYS, DAYS[3]]
    with pytest.raises(NotAcceleratable, match="2 times"):
        History(files)
    with pytest.raises(NotAcceleratable, match="2 times"):
        History().refresh(files)
