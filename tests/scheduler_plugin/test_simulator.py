"""Masters, hosts and gateways in virtual time, with delayed views and a faulty network."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest
from simulator.network import Faults
from simulator.population import Shape
from simulator.simulation import Simulation

from accel_dask.errors import InvariantViolated
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.serving.placement import Placement

pytestmark = pytest.mark.property

SMALL = Shape(hosts=6, tenants=4, datasets=2, shards=4, rack_hosts=2)
TIGHT = replace(SMALL, host_mib=325)
FAULTS = Faults(lost=0.1, delayed=0.15, doubled=0.15)


def stormed(
    shape: Shape, seed: int, *, is_checked: bool = False, firewalls: bool = False
) -> Simulation:
    simulation = Simulation(shape, seed, is_checked=is_checked)
    simulation.storm(60, FAULTS, firewalls=firewalls)
    simulation.clock.run(45)  # Wait until all hosts have returned.
    simulation.settle()
    return simulation


def check_next_publishes(simulation: Simulation) -> None:
    for dataset in simulation.datasets:
        simulation.publish(dataset)
    simulation.settle()
    for dataset, newest in simulation.snapshots.items():
        assert simulation.view.serving_epoch(dataset).sequence == newest


@pytest.mark.parametrize("seed", range(2))
def test_cluster_recovers_after_fault_storm(seed: int) -> None:
    check_next_publishes(stormed(SMALL, seed, is_checked=seed == 0))


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_nearly_full_hosts_are_never_overcommitted(seed: int) -> None:
    stormed(TIGHT, seed, is_checked=seed == 0)


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(2, 2 + int(os.environ.get("ACCEL_CHAOS_STORMS", "50"))))
def test_many_storms(seed: int) -> None:
    check_next_publishes(stormed(SMALL, seed, is_checked=True))
    stormed(TIGHT, seed, is_checked=True)
    check_next_publishes(stormed(SMALL, seed, is_checked=True, firewalls=True))


@pytest.mark.slow
def test_cluster_recovers_after_a_storm_with_firewalls() -> None:
    check_next_publishes(stormed(SMALL, 0, is_checked=True, firewalls=True))


def test_one_seed_gives_one_history() -> None:
    first, second = stormed(SMALL, 1), stormed(SMALL, 1)
    assert first.view.under(()) == second.view.under(())
    for what in ("lost", "delayed", "doubled", "conflicts", "loads", "moves by benefit"):
        assert first.network.counts[what] > 0


@pytest.mark.chaos
@pytest.mark.parametrize(
    ("name", "broken", "message"),
    [
        ("round.fence_by", lambda *_: (), "its master leads no longer"),
        ("reconcile.gateways_behind", lambda *_: ([], 0), "ends while a gateway routes to it"),
        ("round.is_up", lambda *_: True, "serves before executors have all of it"),
        ("placement.budget.Ledger.shortage", lambda *_: "", "has promised"),
    ],
)
@pytest.mark.violates("no longer", "routes to it", "before executors have", "has promised")
def test_fault_storms_detect_removed_safeguard(
    name: str, broken: object, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"accel_dask.scheduler_plugin.{name}", broken)
    with pytest.raises(InvariantViolated, match=message):
        all(stormed(TIGHT, seed) for seed in range(40))


def test_a_lost_rack_moves_its_own_shards_only() -> None:
    simulation = Simulation(replace(SMALL, hosts=20, tenants=20, rack_hosts=4))
    before, rack = simulation.view, simulation.rack(0)
    simulation.lose(rack)
    simulation.settle()
    assert simulation.network.counts["loads"] == sum(len(before.wanted_shards[h]) for h in rack)
    assert not any(p.by_host.keys() & rack for p in simulation.view.records(Placement))


def test_clocks_that_step_and_differ_between_masters_fail_no_epoch() -> None:
    simulation = Simulation(SMALL)
    for dataset in simulation.datasets:
        simulation.publish(dataset)
        for step in range(100):
            simulation.clock.run(0.03)
            simulation.step_clock()
            if step == 10:
                simulation.pause_leader(6)
    simulation.settle()
    assert len(simulation.masters) > 2
    assert {(e.state, e.sequence) for e in simulation.view.records(Epoch)} == {
        (EpochState.READY, 1)
    }


def test_a_dataset_on_more_hosts_than_a_transaction_can_name_is_served() -> None:
    simulation = Simulation(Shape(hosts=110, tenants=1, datasets=1, shards=1))
    dataset = replace(simulation.datasets[0], spread=Spread.EVERYWHERE)
    simulation.network.write(dataset)
    simulation.publish(dataset)
    simulation.settle()
    assert len(simulation.gateways[0].table.datasets[dataset.dataset_id].executors) == 110
