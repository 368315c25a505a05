"""Merges in the master, which run alongside refreshes and have the lowest priority."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from threading import Semaphore

import pytest
from daily_files import day_file, snapshot_of
from memory_store import MemoryStore
from simulated_world import SECOND, World, change_quota, make_dataset, shard_task
from store_support import install_leader

from accel_dask.admin.rollback import rollback_commit
from accel_dask.metastore.blobs import put_blob
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.epoch import Epoch, StoredEpoch
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.epochs.opening import can_start, open_epoch
from accel_dask.scheduler_plugin.epochs.served_shards import cut_reusing_served
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.merges.merging import Merging

EXECUTOR_BYTES = Quota().executor_memory_bytes


class Site:
    """A world with a dataset of one shard of 1 MiB for each day."""

    def __init__(self, store: MemoryStore) -> None:
        self.world = World().begin()
        self.dataset = make_dataset(shard_target_bytes=1)
        install_leader(store, self.world.token)
        self._store = store
        self._done = Semaphore(0)
        self._jobs = Jobs(self._done.release)
        self._merging = Merging(store, self._jobs)

    @property
    def merge(self) -> Merge | None:
        return next(self.world.view.records(Merge), None)

    @property
    def serving(self) -> Epoch:
        epoch = self.world.view.serving_epoch(self.dataset.dataset_id)
        assert epoch is not None
        return epoch

    def refresh(self, days: int, first: int = 0) -> None:
        self.open(days, first)
        self.world.settle()
        assert self.serving.sequence == days

    def open(self, days: int, first: int = 0, stored: StoredEpoch | None = None) -> None:
        world = self.world
        world.declare(self.dataset)
        request = world.request(self.dataset)
        if not can_start(world.view, request):
            world.settle()
        snapshot = snapshot_of(map(day_file, range(first, days)))
        tasks = cut_reusing_served(self._store, world.view, self.dataset, snapshot)
        planned = world.planned(self.dataset, tasks, days)
        digest = put_blob(self._store, encode(planned.plan))
        world.apply(open_epoch(world.round(), replace(planned, plan_digest=digest, stored=stored)))

    def step(self, seconds: int = 0) -> None:
        """Advance the clock and let the master take one merge step."""
        self.world.now_ns += seconds * SECOND
        assert list(self._merging.commits(self.world.round())) == []
        if self._jobs.values():
            assert self._done.acquire(timeout=30)
            for commit in self._merging.commits(self.world.round()):
                self.world.apply(commit)

    def begin(self, days: int = 10) -> Merge:
        self.refresh(days)
        self.refresh(days + 1)
        self.step()
        assert self.merge is not None
        return self.merge

    def build(self, merge: Merge) -> None:
        for worker in merge.workers:
            for shard_id in merge.shards_on(worker):
                self.world.load(worker, shard_id, len(merge.parts) // len(merge.hosts) * MIB)
        self.world.settle()


@pytest.fixture
def site() -> Iterator[Site]:
    store = MemoryStore()
    yield Site(store)
    store.close()


def test_refresh_ignores_running_merge_and_adopts_finished_one(site: Site) -> None:
    merge = site.begin()
    site.refresh(12)
    assert (len(site.serving.shards), site.merge) == (12, merge)
    site.build(merge)
    site.step()
    site.refresh(13)
    assert (len(site.serving.shards), site.merge, site.serving.number) == (4, None, 4)
    assert len(site.world.files[WorkerId("host-1")]) == 4


def test_idle_dataset_gets_merged_epoch_with_same_snapshot_and_age(site: Site) -> None:
    site.refresh(10)
    published = site.serving
    site.step(299)
    assert not site.world.view.of(Merge)
    site.step(2)
    assert site.merge is not None
    site.build(site.merge)
    site.step()
    site.world.settle()
    merged = site.serving
    assert (merged.number, merged.same_rows_as, len(merged.shards)) == (2, 1, 1)
    assert (merged.snapshot_id, merged.story[0]) == (published.snapshot_id, published.story[0])


def test_merged_epoch_waits_for_the_rollup_of_its_shard(site: Site) -> None:
    site.dataset = replace(site.dataset, automatic_rollups=(parse_rollup("a: n; count(*)"),))
    site.build(site.begin())
    site.world.builds_rollups = False
    site.step(301)
    site.world.settle()
    assert site.serving.same_rows_as is None
    site.world.builds_rollups = True
    site.world.settle()
    route = build_routing(site.world.view).datasets[site.dataset.dataset_id]
    assert (route.same_rows_as, route.rollup_rows) == (2, ((2,), (2,)))


def test_a_merge_keeps_the_dictionary_and_builds_only_the_file_of_its_shard(site: Site) -> None:
    rollup = parse_rollup("a: ; bitstring_agg(n)")
    site.dataset = replace(site.dataset, automatic_rollups=(rollup,))
    site.build(merge := site.begin())
    site.world.rollup_builds.clear()
    site.step(301)
    site.world.settle()
    assert [build.base for build in site.world.rollup_builds] == [merge.shard_id]
    route = build_routing(site.world.view).datasets[site.dataset.dataset_id]
    assert (route.same_rows_as, route.rollup_rows) == (2, ((2,), (2,)))
    assert route.rollups[0].tables[0].shards == tuple(shard.shard_id for shard in route.shards)


def test_a_merge_below_the_limit_on_shards_gets_a_dictionary_only_once_it_serves(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("model.dimension_tables", "scheduler_plugin.rollup_files.commits"):
        monkeypatch.setattr(f"accel_dask.{module}.MAX_DICTIONARY_SHARDS", 4)
    site.dataset = replace(site.dataset, rollups=(parse_rollup("a: ; bitstring_agg(n)"),))
    site.build(site.begin())
    site.step(301)
    site.world.settle()
    rollups = [one.rollup for build in site.world.rollup_builds for one in build.rollups]
    assert [[len(table.shards) for table in one.tables] for one in rollups] == [[2], [2]]


def test_the_shards_of_a_merged_epoch_keep_the_digest_of_their_rows(site: Site) -> None:
    site.world.keep_epochs = 2
    site.build(site.begin())
    site.step(301)
    site.world.settle()
    merged = site.serving
    site.dataset = replace(site.dataset, replicas=2)
    site.refresh(11)
    assert site.serving.number > merged.number
    assert site.serving.rows_digest == merged.rows_digest
    site.refresh(12)
    (*_, stored) = site.world.view.stored_epochs(site.dataset.dataset_id)
    site.open(11, stored=stored)
    site.world.settle()
    assert site.serving.rows_digest == merged.rows_digest


def test_publish_preempts_merged_epoch_without_failure(site: Site) -> None:
    site.build(site.begin())
    site.step(301)
    key = site.dataset.dataset_id
    assert site.world.view.open_epoch(key) is not None
    site.world.request(site.dataset)
    site.world.reconcile()
    assert (site.world.view.open_epoch(key), site.world.view.last_failure(key)) == (None, None)
    site.refresh(12)


def test_set_publish_preempts_merged_epoch(site: Site) -> None:
    site.build(site.begin())
    site.step(301)
    other = make_dataset(name="other", epoch_set="daily")
    site.world.declare(other, replace(site.dataset, epoch_set="daily"))
    site.world.request(other)
    site.world.reconcile()
    assert site.world.states(site.dataset) == [(2, "READY"), (3, "FAILED")]


def test_a_merge_of_rows_that_are_gone_is_dropped(site: Site) -> None:
    site.build(site.begin())
    site.refresh(12, first=1)
    assert (len(site.serving.shards), site.merge) == (11, None)


def test_a_refresh_may_fill_the_quota_although_a_merged_shard_waits(site: Site) -> None:
    change_quota(site.world, memory_bytes_per_host=EXECUTOR_BYTES + 80 * MIB)
    site.build(site.begin())
    site.refresh(80)
    assert len(site.world.files[WorkerId("host-1")]) == 80
    site.step(301)
    assert site.merge is None


def test_another_tenant_may_fill_the_host_although_a_merged_shard_waits(site: Site) -> None:
    site.build(site.begin())
    other = make_dataset("other")
    site.world.write(Tenant(tenant=TenantId("other"), quota=Quota(suspend_after_ms=0)), other)
    site.world.publish(other, [shard_task("s", (1024 - 11) * MIB - 2 * EXECUTOR_BYTES)])
    site.world.reconcile()
    assert (site.world.states(other), site.merge) == ([(1, "LOADING")], None)


def test_failed_merge_is_retried_later(site: Site) -> None:
    merge = site.begin()
    site.world.fail_load("host-1", merge.shard_id, retryable=False)
    site.world.settle()
    site.step()
    assert (site.world.states(site.dataset), site.merge) == ([(2, "READY")], None)
    site.step(6)
    assert site.merge == merge


@pytest.mark.parametrize("lost", ["host", "dataset", "setting"])
def test_merge_ends_when_its_inputs_are_lost(site: Site, lost: str) -> None:
    site.begin()
    if lost == "host":
        site.world.host_down("host-1")
    elif lost == "dataset":
        site.world.write(delete=[site.dataset.path])
    else:
        site.world.declare(replace(site.dataset, merged_shard_bytes=0))
    site.world.settle()
    assert site.merge is None


def test_a_spread_dataset_stays_balanced_while_it_is_merged(site: Site) -> None:
    site.world.host_up("host-2")
    site.dataset = replace(site.dataset, spread=Spread.SPREAD)
    site.begin(40)
    for days in range(42, 50):
        merge = site.merge
        assert merge is not None
        site.build(merge)
        site.refresh(days)
        assert merge.shard_id in {shard.shard_id for shard in site.serving.shards}
        site.step()
    sizes = {shard.shard_id: shard.source_bytes // MIB for shard in site.serving.shards}
    one, other = (sum(sizes[shard] for shard in held) for held in site.world.files.values())
    assert abs(one - other) <= max(sizes.values())


@pytest.mark.parametrize("is_refreshed", [False, True])
def test_each_bucket_is_merged_on_its_own_hosts(site: Site, is_refreshed: bool) -> None:
    site.world.host_up("host-2")
    site.dataset = replace(site.dataset, distribute_by="n", buckets=3)

    def homes() -> set[tuple[int | None, tuple[WorkerId, ...]]]:
        placement = site.world.view.placement(site.dataset.dataset_id, site.serving.number)
        assert placement is not None
        return {(one.bucket, placement.workers_of(one.shard_id)) for one in site.serving.shards}

    merge = site.begin(6)
    before = homes()
    assert (len(merge.parts), set(merge.buckets), len(merge.workers)) == (18, before, 2)
    site.build(merge)
    if is_refreshed:
        site.refresh(8)
    else:
        site.step(301)
        site.world.settle()
    assert [one.bucket for one in site.serving.shards] == [0, 1, 2] * (2 + is_refreshed)
    assert [one.shard_id for one in site.serving.shards[:3]] == list(merge.hosts)
    assert (homes(), site.merge) == (before, None)


def test_merged_epoch_does_not_count_for_retention_or_rollback(site: Site) -> None:
    site.dataset = replace(site.dataset, retain_epochs=1)
    site.build(site.begin())
    site.step(301)
    site.world.settle()
    assert site.world.states(site.dataset) == [(1, "RETAINED"), (3, "READY")]
    commit = rollback_commit(site.world.view, site.dataset.dataset_id, None, "", 0)
    assert commit is not None
    site.world.apply(commit)
    site.world.settle()
    site.step(301)
    assert site.merge is not None
    site.build(site.merge)
    site.step()
    site.world.settle()
    assert (site.serving.number, site.serving.same_rows_as, site.serving.sequence) == (4, 1, 10)


@pytest.mark.parametrize("seed", range(6))
def test_epoch_serves_exactly_the_epochs_with_its_rows(site: Site, seed: int) -> None:
    draw, world, key = Random(seed), site.world, site.dataset.dataset_id
    world.host_up("host-2")
    site.dataset = replace(
        site.dataset,
        spread=list(Spread)[seed % 3],
        retain_epochs=2,
        merged_shard_bytes=5 * MIB,
    )
    site.refresh(20)
    coming, days_of = iter(range(21, 200)), {1: 20}

    def build() -> None:
        for worker in site.merge.workers if site.merge else ():
            world.load(worker, site.merge.shard_id)

    def roll_back() -> None:
        if commit := rollback_commit(world.view, key, None, "", world.now_ns):
            world.apply(commit)

    def restart() -> None:
        host = draw.choice(["host-1", "host-2"])
        world.host_down(host, with_files=draw.random() < 0.5)
        world.reconcile()
        world.host_up(host)
        world.verify_files(host)

    steps = {
        lambda: site.open(days := next(coming), days - 20): 1,
        lambda: site.step(301): 8,
        build: 5,
        world.settle: 5,
        world.reconcile: 2,
        roll_back: 0.5,
        restart: 0.4,
    }
    for step in draw.choices(list(steps), list(steps.values()), k=80):
        step()
        days_of[site.serving.number] = site.serving.sequence
        table = build_routing(world.view)
        for route in (*table.retained(key), table.datasets[key]):
            assert sum(shard.source_bytes for shard in route.shards) == 20 * MIB
            for number, days in days_of.items():
                assert route.has_rows_of(number) == (str(days) == route.snapshot_id.snapshot)
    site.refresh(201, 181)
    assert not build_routing(world.view).datasets[key].missing_because


@pytest.mark.parametrize("change", [{"replicas": 2}, {"spread": Spread.EVERYWHERE}])
def test_a_merged_shard_is_not_served_by_fewer_hosts_than_its_parts(
    site: Site, change: dict[str, object]
) -> None:
    site.world.host_up("host-2")
    site.build(site.begin())
    site.dataset = replace(site.dataset, **change)
    site.refresh(12)
    site.step(301)
    placements = site.world.view.records(Placement)
    assert {len(hosts) for placement in placements for _, hosts in placement.hosts} == {2}
    assert site.merge is not None
    assert len(site.merge.workers) == 2
