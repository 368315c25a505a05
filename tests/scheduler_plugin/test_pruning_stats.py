"""The statistics that reach the planner, including partition values, within the record limit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from simulated_world import World, make_dataset, shard_task

from accel_dask.metastore.base import MAX_REQUEST_BYTES
from accel_dask.model.codec import encode
from accel_dask.model.datasets.bounds import shortened
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    SnapshotId,
    SourceSnapshot,
)
from accel_dask.model.ids import ShardId, TenantId
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.epochs.opening import open_epoch
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.scheduler_plugin.shard_stats import (
    MAX_FIELDS_BYTES,
    MAX_STATS_BYTES,
    summary_stats,
    with_measurements,
)


def task(index: int, stats: Sequence[ColumnStats], sort_by: tuple[str, ...] = ()) -> LoadTask:
    return LoadTask(
        shard_id=ShardId(f"{index:032d}"),
        columns=tuple(Column(name=one.name, type="VARCHAR") for one in stats),
        files=(),
        sort_by=sort_by,
        rows=10,
        source_bytes=1,
        stats=tuple(stats),
    )


def wide(index: int, columns: int) -> list[ColumnStats]:
    """Return statistics in which every second column differs between shards."""
    return [
        ColumnStats(
            name=f"some_column_{column}",
            null_count=0,
            lower=f"{index if column % 2 else 7:040d}",
            upper=f"{index + 1:040d}",
        )
        for column in range(columns)
    ]


def test_a_narrow_epoch_keeps_the_statistics_of_all_its_columns() -> None:
    tasks = [task(index, wide(index, 8)) for index in range(20)]
    assert summary_stats(tasks) == tuple(one.stats for one in tasks)


def test_source_bounds_do_not_count_as_values_that_occur() -> None:
    ((stats,),) = summary_stats(
        [task(0, [ColumnStats(name="a", lower="x", upper="x", exact=True)])]
    )
    assert (stats.upper, stats.exact) == ("x", False)


def test_a_wide_epoch_keeps_its_sort_columns_and_those_that_differ_most() -> None:
    tasks = [task(i, wide(i, 40), sort_by=("some_column_38", "gone")) for i in range(500)]
    kept = summary_stats(tasks)
    names = {stats.name for stats in kept[0]}
    assert "some_column_38" in names
    assert {name for name in names if int(name.rsplit("_", 1)[1]) % 2 == 0} == {"some_column_38"}
    assert len(names) >= 3
    assert all({stats.name for stats in shard} == names for shard in kept)
    assert len(encode(kept)) < MAX_STATS_BYTES * 1.1


def test_a_wide_epoch_of_many_shards_fits_into_one_transaction() -> None:
    dataset = make_dataset()
    for shards in (500, 4000):
        world = World().begin(hosts=1)
        world.declare(dataset)
        world.request(dataset, "nonce")
        tasks = [task(index, wide(index, 30)) for index in range(shards)]
        commit = open_epoch(world.round(), world.planned(dataset, tasks, 1))
        assert len(encode(commit.changes)) < MAX_REQUEST_BYTES, shards


def test_serving_epoch_stores_measured_field_statistics_that_fit() -> None:
    dataset, world = make_dataset(), World().begin(hosts=1)
    world.declare(dataset)
    world.publish(dataset, ["a", "b"])
    world.load_missing()
    measured = ColumnStats(name="s\0x", null_count=0, lower="1", upper="2", exact=True)
    loaded = next(one for one in world.view.records(Replica) if one.shard_id == "a")
    column = ColumnStats(name="delay", null_count=0, lower="1", upper="2", exact=True)
    loaded = replace(loaded, stats=(column,))
    world.write(replace(loaded, fields=(measured,)))  # The other replica is on an older host.
    world.settle()
    epoch = world.view.serving_epoch(dataset.dataset_id)
    assert epoch is not None
    assert {one.shard_id: one.stats for one in epoch.shards} == {"a": (column, measured), "b": ()}
    many = replace(epoch, shards=epoch.shards * 250)
    world.write(replace(loaded, fields=tuple(wide(1, 32))))
    (placement,) = world.view.records(Placement)
    full = with_measurements(world.view, many, placement)
    assert len(encode(many)) < len(encode(full)) < len(encode(many)) + MAX_FIELDS_BYTES * 1.1


def test_serving_epoch_stores_the_measured_count_of_an_uncounted_shard() -> None:
    """The scan limit and the choice of automatic rollups both depend on this count."""
    dataset, world = make_dataset(row_filter="delay > 0"), World().begin(hosts=1)
    world.declare(dataset)
    world.publish(dataset, [replace(shard_task("a"), rows=None)])
    world.load_missing()
    (loaded,) = world.view.records(Replica)
    world.write(replace(loaded, rows=123_456, stats=(ColumnStats(name="delay", null_count=0),)))
    world.settle()
    epoch = world.view.serving_epoch(dataset.dataset_id)
    assert epoch is not None
    assert [shard.rows for shard in epoch.shards] == [123_456]
    assert epoch.has_uncounted_shards


def test_truncated_bounds_are_still_valid() -> None:
    long = "x" * 500
    cases = [(long, long), ("a", "😀" * 200), ("a", "ab" + "😀" * 200), ("a", "b"), (None, long)]
    tasks = [
        task(i, [ColumnStats(name="s", null_count=0, lower=low, upper=high, exact=True)])
        for i, (low, high) in enumerate(cases)
    ]
    for (stats,), (low, high) in zip(summary_stats(tasks), cases, strict=True):
        assert stats.lower is None or (low is not None and stats.lower <= low)
        assert stats.upper is None or stats.upper >= high
        assert len(stats.lower or "") < 60
        assert len(stats.upper or "") < 60
    are_exact = [shortened(one.stats[0], 48).exact for one in tasks]
    assert are_exact == [case == ("a", "b") for case in cases]
    uppers = [stats.upper for (stats,) in summary_stats(tasks)]
    assert uppers == [
        "x" * 47 + "y",
        "😀" * 47 + "😁",
        "ab" + "😀" * 45 + "😁",
        "b",
        "x" * 47 + "y",
    ]


def test_columns_without_statistics_are_omitted() -> None:
    assert summary_stats([task(0, [ColumnStats(name="s")])]) == ((),)


def test_the_value_of_a_partition_is_the_bound_of_its_column() -> None:
    columns = (
        Column(name="day", type="VARCHAR"),
        Column(name="n", type="BIGINT"),
        Column(name="ratio", type="DOUBLE"),
    )
    known = ColumnStats(name="n", null_count=0, lower="1", upper="5")

    def file(day: str | None) -> DataFile:
        return DataFile(
            path=f"/day={day}/a.parquet",
            size_bytes=100,
            record_count=10,
            partition=f"day={day}",
            stats=(known,),
            constants=(("day", day), ("n", "3"), ("ratio", "nan")),
        )

    snapshot = SourceSnapshot(
        snapshot_id=SnapshotId(table_uuid="u", snapshot="1", schema_id="0"),
        sequence=1,
        columns=columns,
        files=(file("2013-01-01"), file("2013-01-02")),
    )
    dataset = Dataset(
        tenant=TenantId("acme"),
        name="trips",
        source=SourceSpec(connector="parquet"),
        shard_target_bytes=1_000,
    )
    (both,) = cut_shards(dataset, snapshot)
    assert both.stats == (
        ColumnStats(name="day", null_count=0, lower="2013-01-01", upper="2013-01-02", exact=True),
        known,
        ColumnStats(name="ratio", null_count=None),
    )
    (nulls,) = cut_shards(dataset, replace(snapshot, files=(file(None), file("2013-01-02"))))
    assert (nulls.stats[0].lower, nulls.stats[0].null_count) == (None, None)
