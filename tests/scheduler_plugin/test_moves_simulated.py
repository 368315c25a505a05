"""Drains and rebalancing in the simulator, whose invariants are checked after every commit."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest
from simulated_world import make_dataset
from simulator.checks import whole_buckets
from simulator.network import Faults
from simulator.population import Shape
from simulator.simulation import Simulation

from accel_dask.errors import InvariantViolated
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.member import Gateway
from accel_dask.model.moves import drain_progress
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import Quota, Tenant
from accel_dask.scheduler_plugin.moves import steps

pytestmark = pytest.mark.property

SMALL = Shape(hosts=6, tenants=4, datasets=2, shards=4, rack_hosts=2)
FAULTS = Faults(lost=0.1, delayed=0.15, doubled=0.15)


def storm(shape: Shape, seed: int, *, is_checked: bool, firewalls: bool = False) -> Simulation:
    simulation = Simulation(shape, seed, is_checked=is_checked, rebalance_seconds=3)
    simulation.storm(60, FAULTS, drains=True, firewalls=firewalls)
    simulation.clock.run(45)  # Wait until all hosts have returned and resumed.
    simulation.settle()
    return simulation


def check_storms(seed: int, *, is_checked: bool) -> None:
    storm(replace(SMALL, host_mib=325), seed, is_checked=is_checked)
    simulation = storm(SMALL, seed, is_checked=is_checked, firewalls=seed % 2 == 1)
    for placement in simulation.view.records(Placement):
        replicas = simulation.view.dataset(placement.dataset_id).replicas
        assert {len(hosts) for _, hosts in placement.hosts if hosts} <= {replicas}
    simulation.drain("host-0001")
    simulation.settle()
    assert drain_progress(simulation.view, "host-0001").is_done


def test_storm_with_drains_and_rebalancing() -> None:
    storm(SMALL, 0, is_checked=False)


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(int(os.environ.get("ACCEL_CHAOS_STORMS", "50")) // 5))
def test_many_storms_with_drains_and_rebalancing(seed: int) -> None:
    check_storms(seed, is_checked=True)


def drain_under_publishes(seed: int) -> None:
    simulation = Simulation(SMALL, seed)
    simulation.network.faults = FAULTS
    together = [d for d in simulation.datasets if d.tenant == "tenant_0000"]
    assert {dataset.spread for dataset in together} == {Spread.TOGETHER}

    def check_colocation(*_: object) -> None:
        for gateway in simulation.gateways:
            routes = (gateway.table.datasets[dataset.dataset_id] for dataset in together)
            assert set.intersection(*({e.worker for e in route.executors} for route in routes))

    simulation.network.observers.append(check_colocation)
    hosts = [SMALL.host(number) for number in range(4)]
    for host in hosts:
        simulation.drain(host)
    while not all(drain_progress(simulation.view, host).is_done for host in hosts):
        assert simulation.clock.now < 200
        simulation.publish(simulation.random.choice(simulation.datasets))
        simulation.clock.run(0.5)
    assert EpochState.FAILED not in {epoch.state for epoch in simulation.view.records(Epoch)}


def test_drain_finishes_under_constant_publishes_and_keeps_joins_local() -> None:
    drain_under_publishes(0)


@pytest.mark.chaos
@pytest.mark.violates("before gateways have another host")
def test_invariants_detect_a_move_that_ignores_gateways(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Gateway, "revision_for", lambda *_: 10**9)
    monkeypatch.setattr(steps, "why_irreplaceable", lambda *_: "")
    simulation = Simulation(SMALL)
    simulation.gateways[0].paused_until = 100
    simulation.drain("host-0000")
    with pytest.raises(InvariantViolated, match="before gateways have another host"):
        simulation.settle()


def test_rebalancing_fills_new_hosts_and_then_stops() -> None:
    simulation = Simulation(replace(SMALL, hosts=2, tenants=8), rebalance_seconds=2)
    for name in ("new-1", "new-2"):
        simulation.add_host(name)
    simulation.settle()
    view = simulation.view
    shards = sorted(len(view.wanted_shards.get(host, ())) for host in view.workers)
    assert 0 < shards[-1] <= 2 * shards[0]
    simulation.clock.run(30)
    assert simulation.view is view


KEYED = [
    make_dataset("keyed", name, distribute_by="delay", buckets=6, replicas=replicas)
    for name, replicas in {"orders": 1, "returns": 1, "items": 2}.items()
]


def with_keys(seed: int, *, is_checked: bool = False) -> Simulation:
    shape = replace(SMALL, hosts=5, tenants=3, datasets=1, shards=2)
    simulation = Simulation(shape, seed, is_checked=is_checked, rebalance_seconds=3)
    simulation.network.faults = FAULTS
    simulation.network.write(Tenant(tenant="keyed", quota=Quota()))
    simulation.declare(*KEYED)
    simulation.settle()
    return simulation


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 10))]
)
def test_buckets_are_whole_again_after_a_storm(seed: int) -> None:
    simulation = with_keys(seed, is_checked=seed > 0)
    simulation.storm(40, FAULTS, drains=True)
    simulation.clock.run(45)
    simulation.settle()  # It requires an executor for each whole bucket.
    assert len(whole_buckets(simulation.gateways[0].table, "keyed")) == 6


@pytest.mark.parametrize(
    "seed", [0, 9, *(pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 9))]
)
def test_buckets_stay_whole_while_they_move(seed: int) -> None:
    """With seed 9, an epoch switches just before a move ends, and one gateway lags behind."""
    simulation = with_keys(seed)

    def check_buckets(*_: object) -> None:
        for gateway in simulation.gateways:
            assert all(whole_buckets(gateway.table, "keyed").values())

    simulation.network.observers.append(check_buckets)
    simulation.add_host("new")
    hosts = [SMALL.host(number) for number in range(3)]
    for host in hosts:
        simulation.drain(host)
    while not all(drain_progress(simulation.view, host).is_done for host in hosts):
        assert simulation.clock.now < 300
        simulation.publish(KEYED[seed % 3])
        simulation.clock.run(2)
    simulation.settle()
    assert "new" in set().union(*whole_buckets(simulation.gateways[0].table, "keyed").values())
