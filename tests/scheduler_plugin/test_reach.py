"""Publishes while firewalls separate gateways from executors, in the simulator."""

from __future__ import annotations

from dataclasses import replace

import pytest
from simulator.population import Shape
from simulator.simulation import SETTINGS, Simulation

from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.member import Gateway
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.scheduler_plugin.status.waiting import describe_publish

pytestmark = pytest.mark.property

SHAPE = Shape(hosts=2, tenants=3, datasets=2, shards=2)


@pytest.fixture
def simulation() -> Simulation:
    return Simulation(SHAPE)


def plain(simulation: Simulation, replicas: int = 1) -> Dataset:
    return next(d for d in simulation.datasets if d.replicas == replicas and not d.epoch_set)


def is_published(simulation: Simulation, dataset: Dataset) -> bool:
    epoch = simulation.view.serving_epoch(dataset.dataset_id)
    return epoch is not None and epoch.sequence == simulation.snapshots[dataset.dataset_id]


def seconds_validating(simulation: Simulation, dataset: Dataset) -> float:
    """Publish `dataset`, and return how long its epoch was VALIDATING."""
    simulation.publish(dataset)
    simulation.clock.run(15)
    assert is_published(simulation, dataset)
    times = {e.state: e.at_ns for e in simulation.view.serving_epoch(dataset.dataset_id).story}
    return (times[EpochState.READY] - times[EpochState.VALIDATING]) / 1e9


def keep_checking_routes(simulation: Simulation) -> None:
    """Require from now on that every served dataset has reachable executors on every gateway."""

    def check(*_: object) -> None:
        for gateway in simulation.gateways:
            for route in gateway.table.datasets.values():
                assert not route.missing_because
                assert not any(executor.is_unreachable for executor in route.executors)

    simulation.network.observers.append(check)


def test_blocked_ports_fail_the_epoch_and_the_old_epochs_keep_serving(
    simulation: Simulation,
) -> None:
    keep_checking_routes(simulation)
    simulation.block_new_executors(simulation.gateways)
    before, plans = simulation.gateways[0].table.datasets, {*simulation.view.records(ExecutorPlan)}
    for dataset in simulation.datasets:
        simulation.publish(dataset)
    simulation.clock.run(8)
    dataset = plain(simulation)
    assert "gateway-1" in describe_publish(simulation.view, dataset.dataset_id)
    simulation.settle()
    assert dict(simulation.gateways[0].table.datasets) == dict(before)
    assert {*simulation.view.records(ExecutorPlan)} == plans
    reason = simulation.view.last_failure(dataset.dataset_id).reason
    assert "gateway-1, gateway-2" in reason
    assert f"{before[dataset.dataset_id].executors[0].worker}:1" in reason

    simulation.block(simulation.gateways, lambda _: False)
    for dataset in simulation.datasets:
        simulation.publish(dataset)
    simulation.settle()
    assert all(is_published(simulation, dataset) for dataset in simulation.datasets)


def test_reachable_executor_outlives_a_blocked_replacement(simulation: Simulation) -> None:
    """A new quota replaces executors without a new epoch."""
    keep_checking_routes(simulation)
    simulation.block_new_executors(simulation.gateways)
    tenant = simulation.view.tenant(simulation.datasets[0].tenant)
    old = {plan for plan in simulation.view.records(ExecutorPlan) if plan.tenant == tenant.tenant}
    simulation.network.write(replace(tenant, quota=replace(tenant.quota, threads=7)))
    simulation.clock.run(60)
    assert old < {p for p in simulation.view.records(ExecutorPlan) if p.tenant == tenant.tenant}
    simulation.block(simulation.gateways, lambda _: False)
    simulation.settle()
    assert old.isdisjoint(simulation.view.records(ExecutorPlan))


def test_brief_block_only_delays_the_epoch(simulation: Simulation) -> None:
    simulation.block_new_executors(simulation.gateways)
    simulation.clock.after(8, lambda: simulation.block(simulation.gateways, lambda _: False))
    assert 4 < seconds_validating(simulation, plain(simulation)) < 10


@pytest.mark.parametrize("fault", ["none", "one blocked", "one hung", "no gateways"])
def test_publish_is_not_delayed(simulation: Simulation, fault: str) -> None:
    if fault == "one blocked":
        simulation.block(simulation.gateways[:1], lambda _: True)
    elif fault == "one hung":
        simulation.gateways[0].paused_until = 100
    elif fault == "no gateways":
        simulation.gateways.clear()
        simulation.network.write(delete=[g.path for g in simulation.view.records(Gateway)])
    assert seconds_validating(simulation, plain(simulation)) < 0.05


def test_silent_gateways_are_ignored_after_a_while(simulation: Simulation) -> None:
    for gateway in simulation.gateways:
        gateway.paused_until = 100
    assert 4 <= seconds_validating(simulation, plain(simulation)) < 6


def test_one_reachable_replica_is_enough(simulation: Simulation) -> None:
    dataset = plain(simulation, replicas=2)
    host = simulation.gateways[0].table.datasets[dataset.dataset_id].executors[0].worker
    simulation.block(simulation.gateways, lambda executor: executor.worker == host)
    for _ in range(3):
        assert seconds_validating(simulation, dataset) < 0.05
    assert len(simulation.view.plans_on(host, dataset.tenant)) == 1


def test_check_can_be_disabled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulator.simulation.SETTINGS", replace(SETTINGS, reach_seconds=0))
    simulation = Simulation(SHAPE)
    simulation.block_new_executors(simulation.gateways)
    assert seconds_validating(simulation, plain(simulation)) < 0.05
