"""The master's part in recovering lost shards, and what the status says about it."""

from __future__ import annotations

from dataclasses import replace

from simulated_world import World, make_dataset, shard_task, wanted_load

from accel_dask.errors import SourceUnavailable
from accel_dask.model.ids import EpochNumber, ShardId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.scheduler_plugin.direct_loads import Disconnections
from accel_dask.scheduler_plugin.status.health import problems

FLIGHTS = make_dataset()


def serving(hosts: int, *shards: str) -> World:
    world = World().begin(hosts=hosts)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, [shard_task(shard) for shard in shards])
    world.settle()
    return world


def host_of_flights(world: World) -> WorkerId:
    placement = world.view.placement(FLIGHTS.dataset_id, EpochNumber(1))
    assert placement is not None
    (host,) = placement.by_host
    return host


def test_repair_does_not_wait_for_the_dask_worker() -> None:
    world = serving(1, "a")
    assert Disconnections().observe(world.round(), (), [wanted_load("a")]) == {"host-1"}
    assert not Disconnections().observe(world.round(), {"host-1"}, [wanted_load("a")])
    assert not Disconnections().observe(world.round(), (), [wanted_load("b", epoch=2)])


def test_returning_host_is_preferred_to_an_empty_one() -> None:
    world = serving(1, "a")
    world.host_up("host-2")
    world.host_down("host-1")
    world.reconcile()
    assert host_of_flights(world) == "host-2"
    world.host_down("host-2")
    world.host_up("host-3", memory_bytes=2**34)
    world.host_up("host-1")
    world.reconcile()
    assert host_of_flights(world) == "host-1"


def test_failing_repair_is_the_root_cause_and_has_no_estimate() -> None:
    world = serving(1, "a", "b")
    world.host_down("host-1", with_files=True)
    world.host_up("host-2")
    world.reconcile()
    world.load(WorkerId("host-2"), ShardId("a"), load_ms=2000)
    world.fail_load("host-2", "b", retryable=True, code=SourceUnavailable.code)
    cause, lost = problems(world.view, world.now_ns)
    assert (cause.code, lost.code, lost.cause) == ("REPAIR_FAILING", "DATASET_LOST", cause.code)
    assert SourceUnavailable.code in cause.problem
    assert " left" not in lost.problem


def test_failing_store_is_one_warning_for_all_hosts() -> None:
    world = serving(2, "a")
    world.write(
        *(replace(w, shard_store_problem="It is full.") for w in world.view.records(Worker))
    )
    (problem,) = problems(world.view, world.now_ns)
    assert problem.code == "SHARD_STORE_FAILING"
    assert "It is full." in problem.problem
