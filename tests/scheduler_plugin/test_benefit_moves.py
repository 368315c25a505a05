"""Shard moves by benefit: the balancer and the reconciler, on simulated hosts and time."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any

import pytest
from invariants import broken_promises
from memory_store import MemoryStore
from simulated_world import COLUMNS, SECOND, World, change_quota, make_dataset, shard_task
from store_support import install_leader
from waiting import wait_until

from accel_dask import admin
from accel_dask.errors import ConfigError, SnapshotGone
from accel_dask.metastore.base import PutOp, Transaction
from accel_dask.metastore.heat import read_ledgers, send_reports
from accel_dask.metastore.keys import HEAT, LEDGERS
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.heat import HeatReport, Scanned
from accel_dask.model.ids import GatewayId, ShardId
from accel_dask.model.routing import build_routing
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.benefit.balancer import Balancer
from accel_dask.scheduler_plugin.benefit.explain import explain
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.status.health import missing_replicas
from accel_dask.scheduler_plugin.status_records import (
    to_json,
)

SALES = make_dataset(name="sales", cold=ColdPolicy.ALLOW)
OTHER = replace(SALES, name="other")


def days(names: str) -> list[LoadTask]:
    """Return one shard per letter. Both `a` and `A` cover the first day."""
    dates = {name: f"2025-01-{ord(name.lower()) - ord('a') + 1:02}" for name in names}
    return [
        replace(shard_task(name), stats=(ColumnStats(name="day", lower=day, upper=day),))
        for name, day in dates.items()
    ]


class Site:
    """A world in which two shards fit on each host. Its store has only reports and ledgers."""

    def __init__(self, store: MemoryStore) -> None:
        self.world = World().begin(
            memory_bytes_per_host=18 * MIB, executor_memory_bytes=16 * MIB, cold_memory_bytes=MIB
        )
        self.world.settings = replace(
            self.world.settings, residency_seconds=5, turnover_per_hour=100
        )
        self.store = store
        self.gone: set[str] = set()
        self.jobs = Jobs(lambda: None)
        install_leader(store, self.world.token)
        self.restart()

    def restart(self) -> None:
        self.balancer = Balancer(self.store, self.jobs, self.check)

    def check(self, _store: object, _served: object, shards: Collection[ShardId]) -> None:
        if self.gone.intersection(shards):
            raise SnapshotGone("a file is gone")

    def publish(self, dataset: Dataset, names: str, sequence: int = 1) -> None:
        world = self.world
        world.declare(dataset)
        tasks = days(names)
        shards = tuple(
            replace(shard, stats=task.stats)
            for shard, task in zip(world.planned_shards(dataset, tasks), tasks, strict=True)
        )
        while self.balancer.makes_room(world.round(), dataset, COLUMNS, shards):
            self.run(1)
        world.publish(dataset, tasks, sequence)
        world.settle()

    def read(self, dataset: Dataset, cold_ms: float = 10, **reads: int) -> None:
        counts = {ShardId(name): count for name, count in reads.items()}
        report = HeatReport(dataset_id=dataset.dataset_id, reads=counts, cold=Scanned(cold_ms, MIB))
        send_reports(self.store, GatewayId(dataset.name), [report], 0)

    def run(self, seconds: int = 20, *, hosts_act: bool = True) -> None:
        world = self.world
        for _ in range(seconds):
            world.now_ns += SECOND
            world.reconcile()
            if commit := next(self.balancer.commits(world.round()), None):
                world.apply(commit)
            wait_until(lambda: all(job.is_done for job in self.jobs.values()))
            for worker in world.view.workers if hosts_act else ():
                world.host_acts(worker)
            assert not broken_promises(world.view)
            assert not any(r.missing_because for r in build_routing(world.view).datasets.values())

    def hot(self) -> str:
        """Return the shards that queries read from memory."""
        routes = build_routing(self.world.view).datasets.values()
        executors = (e for route in routes for e in route.executors if not e.is_cold)
        return "".join(sorted({a.shard_id for e in executors for a in e.attachments}))

    def rows_by_name(self, more_bytes: int = MIB) -> dict[str, Any]:
        """Return the rows of the stored ledgers, keyed by shard or dataset name."""
        rows_by_name = to_json(explain(read_ledgers(self.store), self.world.now_ns, more_bytes))
        return {
            row.get("shard", row["dataset"]): row
            for row in rows_by_name["shards"] + rows_by_name["residency"]
        }


@pytest.fixture
def empty() -> Iterator[Site]:
    with MemoryStore() as store:
        yield Site(store)


@pytest.fixture
def site(empty: Site) -> Site:
    empty.publish(SALES, "abcd")
    empty.run(2)
    assert empty.hot() == "cd"
    return empty


def test_read_shard_displaces_unread_shard(site: Site) -> None:
    site.read(SALES, a=100, b=10, d=50)
    for _ in range(20):
        site.run(1)
        assert all(len(files) <= 2 for files in site.world.files.values())
    assert (site.hot(), site.world.states(SALES)) == ("ad", [(1, "READY")])
    rows_by_name = site.rows_by_name()
    assert rows_by_name["a"]["moved"].endswith("in place of 1 shard")
    assert rows_by_name["c"]["moved"].startswith("evicted at benefit 0 for sales/a")
    assert rows_by_name["b"]["why"].startswith("needs a benefit above")
    assert (
        rows_by_name["sales"]["more_seconds_per_hour"]
        == rows_by_name["b"]["saved_seconds_per_hour"]
        > 0
    )
    assert site.rows_by_name(MIB - 1)["sales"]["more_shards"] == 0


@pytest.mark.parametrize("spread", list(Spread))
def test_an_admitted_shard_gets_all_of_its_replicas(empty: Site, spread: Spread) -> None:
    empty.world.host_up("host-2")
    empty.world.host_up("host-3")
    empty.publish(replace(SALES, spread=spread, replicas=2), "abcdef")
    empty.read(SALES, a=100)
    empty.run()
    replicas = empty.world.view.ready_replicas(ShardId("a"))
    assert len(replicas) == (3 if spread is Spread.EVERYWHERE else 2)
    assert all(len(files) <= 2 for files in empty.world.files.values())


def test_slower_source_wins_among_equally_read_datasets(site: Site) -> None:
    site.publish(OTHER, "xy")
    site.read(SALES, cold_ms=10, c=100, d=100)
    site.read(OTHER, cold_ms=50, x=100, y=100)
    site.run()
    assert site.hot() == "xy"


def test_guarantee_readmits_and_keeps_best_shard(site: Site) -> None:
    site.publish(OTHER, "xy")
    site.read(SALES, b=1)
    site.read(OTHER, x=200, y=100)
    site.run()
    site.world.declare(replace(SALES, guaranteed_bytes=MIB))
    site.run()
    assert (site.hot(), site.rows_by_name()["b"]["why"]) == ("bx", "guaranteed")


def test_pinned_shard_is_hot_unread_and_across_refresh(site: Site) -> None:
    pinned = replace(SALES, pin_where="day < '2025-01-02'")
    site.read(SALES, c=50, d=100)
    site.run()
    site.world.declare(pinned)
    site.run()
    assert site.hot() == "ad"
    site.publish(pinned, "Abcd", 2)
    assert "A" in site.hot()


def test_pins_that_do_not_fit_are_reported(site: Site) -> None:
    site.world.declare(replace(SALES, pin_where="true"))
    site.run()
    assert (site.hot(), site.rows_by_name()["sales"]["pinned_cold"]) == ("cd", 2)


def test_heat_survives_failover_and_refresh(site: Site) -> None:
    site.read(SALES, a=100, b=50)
    site.run()
    site.restart()
    site.publish(SALES, "ABCDE", 2)
    site.run()
    assert site.hot() == "AB"


def test_refresh_preserves_residency(site: Site) -> None:
    site.read(SALES, a=100, b=50)
    site.run()
    change_quota(site.world, memory_bytes_per_host=19 * MIB)
    site.publish(SALES, "aBcde", 2)
    assert site.hot() == "Ba"


def test_reads_of_a_replaced_shard_count_for_its_successor(site: Site) -> None:
    site.publish(SALES, "Abcd", 2)
    site.run()
    site.read(SALES, a=100)
    site.run()
    assert site.hot() == "Ad"


def test_memory_follows_the_quota(site: Site) -> None:
    site.read(SALES, a=10, c=100, d=50)
    change_quota(site.world, memory_bytes_per_host=30 * MIB)
    site.run()
    assert site.hot() == "acd"
    change_quota(site.world, memory_bytes_per_host=17 * MIB)
    site.run()
    assert site.hot() == "c"


@pytest.mark.parametrize(("names", "hot"), [("x", "cx"), ("xyz", "cd")])
def test_shards_are_evicted_for_publish_only_if_it_then_fits(
    site: Site, names: str, hot: str
) -> None:
    site.read(SALES, c=100, d=50)
    site.run()
    site.publish(make_dataset(name="whole"), names)
    site.run()
    assert site.hot() == hot


def test_a_shard_whose_files_are_gone_is_not_evicted(site: Site) -> None:
    site.gone.add("c")
    site.read(SALES, a=100)
    site.run()
    assert site.hot() == "cd"
    assert "a file is gone" in site.rows_by_name()["sales"]["held_up"]


def test_failed_admission_is_retried_later(site: Site) -> None:
    site.world.lost_sources.add(ShardId("a"))
    site.read(SALES, a=100, b=100)
    site.run()
    assert site.hot() == "b"
    assert "its load failed: SNAPSHOT_GONE" in site.rows_by_name()["a"]["moved"]
    site.world.lost_sources.clear()
    site.run()
    assert site.hot() == "b"
    site.world.now_ns += 600 * SECOND
    site.run()
    assert site.hot() == "ab"


def test_underestimated_shard_gets_larger_estimate(site: Site) -> None:
    change_quota(site.world, memory_bytes_per_host=19 * MIB)
    site.read(SALES, a=100)
    site.run(hosts_act=False)
    epoch = site.world.view.serving_epoch(SALES.dataset_id)
    assert epoch is not None
    assert missing_replicas(site.world.view, epoch) == 0, "an admission is no fault"
    site.world.fail_load("host-1", "a", retryable=False, code="QUOTA_EXCEEDED")
    site.run()
    assert site.hot() == "ad"


@pytest.mark.parametrize("seconds", range(4, 11))
def test_new_master_completes_interrupted_move(site: Site, seconds: int) -> None:
    site.read(SALES, a=100, d=50)
    site.run(seconds)
    site.restart()
    for _ in range(20):
        site.run(1)
        assert all(len(files) <= 2 for files in site.world.files.values())
    assert site.hot() == "ad"


def test_no_writes_when_idle_and_ledger_deleted_with_dataset(site: Site) -> None:
    site.read(SALES, a=100)
    site.run()
    before = site.store.read().revision, site.world.view.revision
    site.run(120)
    assert (site.store.read().revision, site.world.view.revision) == before
    site.world.write(delete=[SALES.path])
    site.run()
    assert site.store.read(LEDGERS).items == site.store.read(HEAT).items == ()


def test_damaged_reports_and_ledgers_are_skipped(site: Site) -> None:
    site.store.commit(Transaction(ops=(PutOp(f"{HEAT}g", b"?"), PutOp(f"{LEDGERS}a/b", b"?"))))
    site.restart()
    site.read(SALES, a=100)
    site.run()
    assert site.hot() == "ad"


def test_hot_shards_setting_disables_moves(empty: Site) -> None:
    empty.publish(replace(SALES, hot_shards=1), "abcd")
    empty.read(SALES, a=100)
    empty.run()
    assert empty.hot() == "d"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"pin_where": "true", "hot_shards": 1}, "hot_shards"),
        ({"guaranteed_bytes": 1, "cold": ColdPolicy.REFUSE}, "cold=allow"),
        ({"guaranteed_bytes": 2 * MIB}, "memory_bytes_per_host.*2,097,152"),
        ({"pin_where": "day >"}, "pin_where.*day >'"),
        ({"pin_where": "true; DROP TABLE t"}, "pin_where.*DROP TABLE"),
        ({"pin_where": "day > current_date - 7"}, "pin_where.*current_date"),
        ({"pin_where": "dya > '2025-01-01'"}, "'dya'"),
    ],
)
def test_impossible_pins_and_guarantees_are_rejected(
    site: Site, fields: dict[str, Any], message: str
) -> None:
    site.world.declare(replace(OTHER, guaranteed_bytes=MIB))
    with pytest.raises(ConfigError, match=message):
        admin.check_dataset(site.world.view, replace(SALES, **fields))
