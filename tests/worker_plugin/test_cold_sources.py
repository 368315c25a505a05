"""Tests of the shard sources that a host gives to cold executors, also during metastore outages."""

from __future__ import annotations

from dataclasses import replace

import pytest
from memory_store import MemoryStore
from simulated_world import World, make_dataset, shard_task

from accel_dask.errors import StoreError
from accel_dask.metastore.blobs import get_blob, put_blob
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.dataset import ColdPolicy, SourceSpec
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.datasets.snapshot import ColumnStats, DataFile
from accel_dask.model.serving.executor import ExecutorKind, ExecutorPlan
from accel_dask.scheduler_plugin.epochs.opening import open_epoch
from accel_dask.worker_plugin.agent.cold_sources import ColdSources

DATASET = make_dataset(cold=ColdPolicy.ALLOW, hot_shards=1)
STATS = (ColumnStats(name="delay", lower="1", upper="2"),)
TASKS = [
    replace(
        shard_task(name),
        files=(DataFile(path=f"/data/{name}.parquet", size_bytes=1, record_count=1, stats=STATS),),
        stats=STATS,
    )
    for name in ("a", "b", "c")
]


def world_with(store: MemoryStore) -> tuple[World, ExecutorPlan]:
    """Return a world with epoch 1 validating and shard c in memory, and a cold executor's plan."""
    world = World().begin(cold_memory_bytes=1)
    world.declare(DATASET)
    world.request(DATASET)
    planned = world.planned(DATASET, TASKS, 1)
    digest = put_blob(store, encode(planned.plan))
    world.apply(open_epoch(world.round(), replace(planned, plan_digest=digest)))
    world.load_missing()
    while not (plans := cold_plans(world)):
        assert world.reconcile()
    return world, plans[0]


def cold_plans(world: World) -> list[ExecutorPlan]:
    return [p for p in world.view.records(ExecutorPlan) if p.kind is ExecutorKind.COLD]


def test_lists_all_shards_and_requires_the_cold_ones() -> None:
    store = MemoryStore()
    world, plan = world_with(store)
    told = ColdSources(store).shards(world.view, plan)
    assert [(one.task.shard_id, one.is_needed) for one in told] == [
        ("a", True),
        ("b", True),
        ("c", False),
    ]
    assert told[0].task.files[0].path == "/data/a.parquet"
    assert told[0].task.stats == told[0].task.files[0].stats == ()


def test_served_epoch_requires_no_shard() -> None:
    store = MemoryStore()
    world, plan = world_with(store)
    world.settle()
    epoch = world.view.serving_epoch(DATASET.dataset_id)
    assert epoch is not None
    assert epoch.state is EpochState.READY
    assert not any(one.is_needed for one in ColdSources(store).shards(world.view, plan))


def test_cached_load_plan_survives_a_metastore_outage() -> None:
    store = MemoryStore()
    world, plan = world_with(store)
    sources = ColdSources(store)
    told = sources.shards(world.view, plan)
    store.close()
    assert sources.shards(world.view, plan) == told
    with pytest.raises(StoreError):
        ColdSources(store).shards(world.view, plan)


def test_replaced_load_plan_is_read_again() -> None:
    """This happens after the metastore is restored from a backup."""
    store = MemoryStore()
    world, plan = world_with(store)
    sources = ColdSources(store)
    sources.shards(world.view, plan)
    epoch = world.view.epochs_of(DATASET.dataset_id)[0]
    moved = tuple(replace(task, source_bytes=7) for task in TASKS)
    load_plan = decode(get_blob(store, epoch.plan_digest), LoadPlan)
    other = put_blob(store, encode(replace(load_plan, tasks=moved)))
    world.write(replace(epoch, plan_digest=other))
    assert {one.task.source_bytes for one in sources.shards(world.view, plan)} == {7}


def test_mounted_files_need_no_catalog_secret() -> None:
    """Only the master has the catalog's secrets, and local files must be readable without them."""
    store = MemoryStore()
    world, plan = world_with(store)
    secret = (("catalog.token_env", "ACCEL_SOURCE_ABSENT"), ("catalog_uri", "https://catalog"))
    world.write(replace(DATASET, source=SourceSpec(connector="iceberg", options=secret)))
    assert len(ColdSources(store).shards(world.view, plan)) == len(TASKS)
