"""The advisor in the master's control loop: its reports, its stored ledgers and its commits."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from memory_store import MemoryStore
from simulated_world import SECOND, World, make_dataset, shard_task
from store_support import install_leader

from accel_dask import admin
from accel_dask.metastore.heat import read_rollup_ledgers, send_workload
from accel_dask.metastore.keys import WORKLOAD
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.datasets.dataset import Dataset, Rollup, SourceSpec
from accel_dask.model.datasets.rollup import Dimension, parse_rollup
from accel_dask.model.ids import GatewayId
from accel_dask.model.rollup_workload import RequirementCount, RollupRequirement, WorkloadReport
from accel_dask.model.serving.replica import Replica
from accel_dask.model.tenant import Tenant
from accel_dask.scheduler_plugin.advisor.advisor import Advisor

FLIGHTS = make_dataset()
BY_DAY = RollupRequirement(frozenset({Dimension("day")}), frozenset({"count(*)", "sum(delay)"}))
ROWS = 1_000_000


class Site:
    """A simulated cluster with one dataset. The store has only reports and ledgers."""

    def __init__(self, store: MemoryStore) -> None:
        self.world, self.store = World().begin(), store
        install_leader(store, self.world.token)
        self.advisor = Advisor(store)
        self.world.declare(FLIGHTS)
        self.world.publish(FLIGHTS, [shard_task("a", rows=ROWS)])
        self.world.settle()
        replica = next(self.world.view.records(Replica))
        self.world.write(replace(replica, rows=ROWS, distinct_values=(365, 1000)))

    @property
    def dataset(self) -> Dataset:
        return next(self.world.view.records(Dataset))

    @property
    def revision(self) -> int:
        return self.store.read(WORKLOAD).revision

    def report(self) -> None:
        counts = (RequirementCount(BY_DAY, 100, 100, 2000),)
        reports = [WorkloadReport(dataset_id=FLIGHTS.dataset_id, counts=counts)]
        send_workload(self.store, GatewayId("g"), reports, 0)

    def run(self, steps: int = 5, seconds: int = 2) -> tuple[Rollup, ...]:
        for _ in range(steps):
            self.world.now_ns += seconds * SECOND
            if commit := next(self.advisor.commits(self.world.round()), None):
                assert "delay" not in commit.because
                self.world.apply(commit)
            self.world.settle()
        dataset = self.world.view.dataset(FLIGHTS.dataset_id)
        return dataset.automatic_rollups if dataset else ()


@pytest.fixture
def site() -> Iterator[Site]:
    with MemoryStore() as store:
        yield Site(store)


def test_idle_cluster_and_new_leader_write_nothing(site: Site) -> None:
    before = site.revision
    assert (site.run(), site.revision) == ((), before)
    site.report()
    (rollup,) = site.run()
    (ledger,) = read_rollup_ledgers(site.store)
    assert [one.is_built for one in ledger.chosen] == [True]
    before, records = site.revision, site.world.view.revision
    site.run(seconds=100)
    site.advisor = Advisor(site.store)
    assert site.run(seconds=100) == (rollup,)
    assert (site.revision, site.world.view.revision) == (before, records)


def test_decision_waits_for_planning_and_survives_a_failover(site: Site) -> None:
    request = site.world.request(FLIGHTS, nonce="planning")
    site.report()
    assert site.run() == ()
    site.advisor = Advisor(site.store)
    site.world.write(delete=[request.path])
    assert len(site.run()) == 1


@pytest.mark.parametrize("is_for_cluster", [False, True])
def test_turning_off_drops_the_rollups(site: Site, is_for_cluster: bool) -> None:
    site.report()
    assert site.run()
    if is_for_cluster:
        site.world.settings = replace(site.world.settings, automatic_rollups=False)
        site.advisor = Advisor(site.store)
    else:
        site.world.declare(replace(site.dataset, allows_automatic_rollups=False))
    site.report()
    assert site.run() == ()


def test_recreated_dataset_inherits_nothing(site: Site) -> None:
    site.report()
    assert site.run()
    site.world.write(delete=[FLIGHTS.path])
    site.world.declare(FLIGHTS)
    assert site.run() == ()
    site.world.write(delete=[FLIGHTS.path])
    site.run()
    assert read_rollup_ledgers(site.store) == []


def test_new_declaration_keeps_automatic_rollups(tmp_path: Path) -> None:
    source = SourceSpec(connector="parquet", options=(("location", str(tmp_path)),))
    declared = replace(FLIGHTS, source=source)
    first, second = (parse_rollup(f"auto_{n}: day; count(*)") for n in (1, 2))
    with MemoryStore() as store:
        put_record(store, Tenant(tenant=FLIGHTS.tenant))
        put_record(store, replace(declared, automatic_rollups=(first, second)))
        admin.create_dataset(store, replace(declared, replicas=2))
        assert next(read_view(store).records(Dataset)).all_rollups == (first, second)
        own = parse_rollup("AUTO_1: delay; count(*)")
        assert admin.change_rollups(store, FLIGHTS.dataset_id, [own]).all_rollups == (own, second)
