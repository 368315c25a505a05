"""Drains, rebalancing, zones and the number of hosts that a cluster needs."""

from __future__ import annotations

from dataclasses import replace

import pytest
from simulated_world import SECOND, World, change_quota, make_dataset, shard_task, spread_dataset

from accel_dask.errors import DiskFull, QuotaExceeded
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Rollup, Spread
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.member import Gateway, TenantLoad
from accel_dask.model.moves import drain_progress
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.executor import ExecutorState
from accel_dask.model.serving.move import Drain, DrainCause, Move, MoveState, drain_path
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.moves.dask_scaling import removable_hosts
from accel_dask.scheduler_plugin.moves.demand import Demand, hosts_for_memory
from accel_dask.scheduler_plugin.moves.drains import RETRY_SECONDS, is_leaving_full_host
from accel_dask.scheduler_plugin.moves.mover import Rebalancer
from accel_dask.scheduler_plugin.placement.hosts import place
from accel_dask.scheduler_plugin.placement.wanted import wanted_loads
from accel_dask.scheduler_plugin.status.health import problems

FLIGHTS, AIRPORTS = make_dataset(), make_dataset(name="airports")


def serving(*datasets: Dataset, hosts: int = 1, shards: int = 2, **quota: int) -> World:
    """Return a cluster of `hosts` hosts that serves `datasets` through one gateway."""
    world = World().begin(hosts=hosts, **quota)
    world.gateway_applies("gateway")
    publish(world, *datasets, shards=shards)
    return world


def publish(world: World, *datasets: Dataset, shards: int = 2, sequence: int = 1) -> None:
    for dataset in datasets:
        if world.view.tenant(dataset.tenant) is None:
            world.write(Tenant(tenant=dataset.tenant, quota=Quota(suspend_after_ms=0)))
        world.declare(dataset)
        names = [f"{dataset.dataset_id}-{sequence}-{n}" for n in range(shards)]
        world.publish(dataset, names, sequence)
        world.settle(60)


def drain(world: World, *hosts: str) -> None:
    world.write(*(Drain(worker=host, cause=DrainCause.OPERATOR) for host in hosts))


def resume(world: World, host: str) -> None:
    world.write(delete=[drain_path(host, DrainCause.OPERATOR)])


def hosts_of(world: World, dataset: Dataset) -> dict[str, int]:
    """Return the number of the serving epoch's shards on each host."""
    placement = world.view.placement(dataset.dataset_id, world.serving_number(dataset))
    return {worker: len(shards) for worker, shards in placement.by_host.items()}


def routed(world: World, dataset: Dataset) -> set[str]:
    return {e.worker for e in build_routing(world.view).datasets[dataset.dataset_id].executors}


def states(world: World) -> list[MoveState]:
    return [move.state for move in world.view.records(Move)]


def conditions(world: World) -> set[str]:
    codes = {problem.code for problem in problems(world.view, world.now_ns)}
    return codes & {"DRAIN_BLOCKED", "REPLICAS_IN_ONE_ZONE", "REPLICAS_MISSING"}


def decide(world: World) -> None:
    """Run only the master, until it has nothing to do."""
    while world.reconcile():
        pass


def add_hosts(world: World, **zones: str) -> None:
    for name, zone in zones.items():
        world.host_up(name)
        world.write(replace(world.view.workers[name].record, zone=zone))


def rebalance(world: World, intervals: int = 12) -> list[int]:
    """Let time pass, and return the intervals in which a move began."""
    rebalancer, began = Rebalancer(), []
    for number in range(intervals):
        for commit in rebalancer.commits(world.round()):
            world.apply(commit)
            began.append(number)
        world.settle(60)
        assert rebalancer.commits(world.round()) == (), "moves are not limited to one per interval"
        world.now_ns += round(world.settings.rebalance_seconds * SECOND)
    return began


# Full disks


def fill(world: World, host: str, room_bytes: int = 0) -> None:
    problem = "" if room_bytes else f"other files have filled /dev/shm/{host}"
    record = world.view.workers[host].record
    world.write(replace(record, shard_dir_bytes=room_bytes, storage_problem=problem))


def fail_loads(world: World, host: str) -> None:
    """Let the host's first load run out of space, and let the master react."""
    load = next(load for load in wanted_loads(world.view) if load.worker == host)
    world.fail_load(host, load.shard_id, retryable=False, code=DiskFull.code)
    decide(world)


def begin_publish(world: World, dataset: Dataset) -> None:
    world.request(dataset)
    world.answer(dataset, [shard_task("new-1"), shard_task("new-2")], 2)


def loading_hosts(world: World) -> set[str]:
    return {load.worker for load in wanted_loads(world.view)}


@pytest.mark.parametrize("room_bytes", [0, MIB])
def test_placement_avoids_a_host_without_disk_space(room_bytes: int) -> None:
    world = serving()
    fill(world, "host-1", room_bytes)
    publish(world, FLIGHTS)
    assert "/dev/shm/host-1" in world.reasons[-1]
    world.host_up("host-2", 512 * MIB)
    publish(world, FLIGHTS, sequence=2)
    assert hosts_of(world, FLIGHTS) == {"host-2": 2}


def test_load_that_runs_out_of_space_tries_each_host_once() -> None:
    world = serving(FLIGHTS, hosts=3)
    begin_publish(world, FLIGHTS)
    tried = []
    while hosts := loading_hosts(world):
        tried += hosts
        fail_loads(world, tried[-1])
        world.remove_files(tried[-1])
    assert sorted(tried) == ["host-1", "host-2", "host-3"]
    assert DiskFull.code in world.view.last_failure(FLIGHTS.dataset_id).reason


def test_repair_that_runs_out_of_space_continues_on_another_host() -> None:
    world = serving(FLIGHTS, hosts=3)
    world.host_down(*hosts_of(world, FLIGHTS))
    decide(world)
    (full,) = loading_hosts(world)
    fail_loads(world, full)
    world.settle(60)
    assert routed(world, FLIGHTS) == world.view.workers.keys() - {full}


def test_colocated_datasets_leave_a_full_host_together_with_a_running_publish() -> None:
    world = serving(FLIGHTS, AIRPORTS)
    world.host_up("host-2")
    begin_publish(world, FLIGHTS)
    fill(world, "host-1")
    assert is_leaving_full_host(world.view, FLIGHTS.tenant)
    fail_loads(world, "host-1")
    world.settle(60)
    assert world.serving_number(FLIGHTS) == 2
    assert hosts_of(world, FLIGHTS) == hosts_of(world, AIRPORTS) == {"host-2": 2}
    assert [one.code for one in problems(world.view, world.now_ns)] == ["HOST_DISK_FULL"]


def test_publish_fails_with_the_disk_as_its_cause_if_no_other_host_has_room() -> None:
    world = serving(FLIGHTS)
    fill(world, "host-1")
    assert not is_leaving_full_host(world.view, FLIGHTS.tenant)
    publish(world, FLIGHTS, sequence=2)
    assert [(one.code, one.cause) for one in problems(world.view, world.now_ns)] == [
        ("HOST_DISK_FULL", ""),
        ("PUBLISH_FAILED", "HOST_DISK_FULL"),
        ("DRAIN_BLOCKED", "HOST_DISK_FULL"),
    ]


# Drains


def test_old_replica_stays_until_every_gateway_routes_to_the_new_one() -> None:
    world = serving(FLIGHTS, AIRPORTS)
    world.host_up("host-2")
    drain(world, "host-1")
    decide(world)
    assert {load.worker for load in wanted_loads(world.view)} == {"host-2"}
    assert conditions(world) == set()
    world.load_missing(limit=2)  # one of the two datasets
    decide(world)
    world.start_executors("host-2")
    decide(world)
    assert states(world) == [MoveState.COPYING]
    world.settle(gateways=False)
    assert states(world) == [MoveState.SWITCHING]
    assert routed(world, FLIGHTS) == routed(world, AIRPORTS) == {"host-1", "host-2"}
    assert not drain_progress(world.view, "host-1").is_done
    world.settle()
    assert routed(world, FLIGHTS) == routed(world, AIRPORTS) == {"host-2"}
    assert drain_progress(world.view, "host-1").is_done
    assert states(world) == []


@pytest.mark.parametrize("probed_revision", [1, 10**6])
def test_old_replica_stays_if_a_gateway_does_not_reach_the_new_one(probed_revision: int) -> None:
    world = serving(FLIGHTS)
    world.host_up("host-2")
    drain(world, "host-1")
    world.settle(gateways=False)
    (plan,) = world.plans("host-2")
    gateway = Gateway(gateway="gateway", address="", applied_revision=10**6)
    unreached = (plan.executor_id,) if probed_revision > 1 else ()
    world.write(replace(gateway, probed_revision=probed_revision, unreached=unreached))
    world.settle()
    assert states(world) == [MoveState.SWITCHING]
    world.now_ns += 61 * SECOND
    world.settle()
    assert states(world) == [MoveState.FAILED]
    assert routed(world, FLIGHTS) == {"host-1"}


def probed(world: World, **unreachable: tuple[str, ...]) -> None:
    """Register gateways that have probed everything, with the hosts that each cannot reach."""
    for name, hosts in unreachable.items():
        gateway = Gateway(gateway=name, address="", applied_revision=10**6, probed_revision=10**6)
        world.write(replace(gateway, unreachable=hosts))


@pytest.mark.parametrize(
    ("unreachable", "is_moved"),
    [
        ({"a": (), "b": ("host-1", "host-2")}, True),
        ({"a": (), "b": (), "c": ("host-2",)}, False),
        ({"a": ("host-1", "host-2")}, False),
    ],
    ids=["broken gateway", "gateway would lose the data", "no gateway reaches the target"],
)
def test_gateways_that_do_not_reach_the_target_of_a_move(
    unreachable: dict[str, tuple[str, ...]], is_moved: bool
) -> None:
    world = serving(FLIGHTS)
    world.host_up("host-2")
    drain(world, "host-1")
    decide(world)
    probed(world, **unreachable)
    world.settle()
    world.now_ns += 11 * SECOND
    world.settle()
    assert routed(world, FLIGHTS) == {"host-2" if is_moved else "host-1"}
    assert drain_progress(world.view, "host-1").is_stuck != is_moved


def test_gateway_that_reaches_no_host_does_not_block_a_drain() -> None:
    world = serving(FLIGHTS)
    world.host_up("host-2")
    probed(world, working=(), broken=("host-1", "host-2"))
    drain(world, "host-1")
    world.settle()
    assert drain_progress(world.view, "host-1").is_done


@pytest.mark.parametrize(
    "dataset",
    [make_dataset(spread=Spread.EVERYWHERE), make_dataset(cold=ColdPolicy.ALLOW, hot_shards=0)],
    ids=["everywhere", "cold"],
)
def test_drain_keeps_the_last_executor_that_gateways_reach(dataset: Dataset) -> None:
    world = serving(dataset, hosts=2)
    assert routed(world, dataset) == {"host-1", "host-2"}
    probed(world, a=("host-2",))
    drain(world, "host-1")
    world.settle()
    world.now_ns += 11 * SECOND
    world.settle()
    assert "host-1" in routed(world, dataset)
    assert drain_progress(world.view, "host-1").is_stuck
    probed(world, a=())
    world.now_ns += round(RETRY_SECONDS * SECOND)
    world.settle()
    assert drain_progress(world.view, "host-1").is_done


def test_move_waits_for_rollups() -> None:
    dataset = make_dataset(
        rollups=(Rollup(name="daily", dimensions=("day",), measures=("sum(delay)",)),)
    )
    world = serving(dataset)
    world.host_up("host-2")
    world.builds_rollups = False
    drain(world, "host-1")
    world.settle()
    assert states(world) == [MoveState.COPYING]
    world.builds_rollups = True
    world.settle()
    assert drain_progress(world.view, "host-1").is_done
    assert [len(plan.attachments) for plan in world.plans("host-2")] == [4]


def test_drain_moves_every_kind_of_dataset_and_retained_epochs() -> None:
    wide, small = spread_dataset(replicas=2), make_dataset(name="small", spread=Spread.EVERYWHERE)
    rollups = (Rollup(name="daily", dimensions=("day",), measures=("sum(delay)",)),)
    cold = make_dataset(name="cold", cold=ColdPolicy.ALLOW, hot_shards=1, rollups=rollups)
    kept = make_dataset(name="kept", retain_epochs=1, rollups=rollups)
    world = serving(wide, small, cold, kept, hosts=2, shards=4)
    publish(world, kept, sequence=2)
    (source,) = hosts_of(world, kept)
    world.host_up("host-3")
    drain(world, source)
    world.settle(60)
    assert drain_progress(world.view, source).is_done
    others = {"host-1", "host-2", "host-3"} - {source}
    assert hosts_of(world, wide) == hosts_of(world, small) == dict.fromkeys(others, 4)
    assert hosts_of(world, cold).keys() == hosts_of(world, kept).keys()
    assert [route.epoch for route in build_routing(world.view).retained(kept.dataset_id)] == [1]
    publish(world, wide, small, cold, kept, sequence=3)
    assert drain_progress(world.view, source).is_done
    assert conditions(world) == set()
    resume(world, source)
    world.settle()
    assert source in hosts_of(world, small)


def test_epoch_that_is_published_during_a_move_goes_to_both_hosts() -> None:
    world = serving(FLIGHTS, AIRPORTS)
    world.host_up("host-2")
    drain(world, "host-1")
    decide(world)
    world.publish(FLIGHTS, ["new"], 2)
    world.settle(gateways=False)
    assert hosts_of(world, FLIGHTS) == {"host-1": 1, "host-2": 1}
    world.settle()
    assert hosts_of(world, FLIGHTS) == {"host-2": 1}
    assert drain_progress(world.view, "host-1").is_done


def test_more_datasets_than_fit_in_one_transaction_move() -> None:
    world = World(check_each=False).begin()
    datasets = [make_dataset(name=f"d{n}") for n in range(60)]
    world.declare(*datasets)
    for dataset in datasets:
        world.publish(dataset, [dataset.name])
    world.settle()
    world.host_up("host-2")
    drain(world, "host-1")
    world.settle()
    assert drain_progress(world.view, "host-1").is_done
    assert all(hosts_of(world, dataset) == {"host-2": 1} for dataset in datasets)


@pytest.mark.parametrize("obstacle", ["no host", "small host", "quota", "replica", "unreachable"])
def test_blocked_drain_is_reported_and_continues_when_there_is_room(obstacle: str) -> None:
    dataset = make_dataset(replicas=2 if obstacle == "replica" else 1)
    world = serving(dataset, hosts=dataset.replicas)
    if obstacle != "no host" and obstacle != "replica":
        world.host_up("host-2", MIB if obstacle == "small host" else 1024 * MIB)
    if obstacle == "quota":
        change_quota(world, memory_bytes_on_all_hosts=3 * MIB)
    if obstacle == "unreachable":
        world.write(
            Gateway(gateway="g", address="", applied_revision=10**6, unreachable=("host-2",))
        )
    drain(world, "host-1")
    world.settle()
    assert drain_progress(world.view, "host-1").is_stuck
    assert states(world) == [MoveState.BLOCKED]
    assert conditions(world) == {"DRAIN_BLOCKED"}
    publish(world, dataset, shards=1, sequence=2)
    assert world.serving_number(dataset) == 2
    world.host_up("host-3")
    world.settle()
    assert drain_progress(world.view, "host-1").is_done
    # The smaller epoch has made room in the quota before host-3 started.
    assert ("host-2" if obstacle == "quota" else "host-3") in hosts_of(world, dataset)


def test_drained_host_receives_nothing_even_as_a_last_resort() -> None:
    world = World().begin()
    drain(world, "host-1")
    with pytest.raises(QuotaExceeded):
        place(world.view, FLIGHTS, ())


@pytest.mark.parametrize("event", ["resume", "target lost", "target drains"])
def test_canceled_move_leaves_the_replicas_where_they_were(event: str) -> None:
    world = serving(FLIGHTS)
    world.host_up("host-2")
    drain(world, "host-1")
    decide(world)
    assert hosts_of(world, FLIGHTS) == {"host-1": 2, "host-2": 2}
    if event == "resume":
        resume(world, "host-1")
    elif event == "target lost":
        world.host_down("host-2")
    else:
        drain(world, "host-2")
    world.settle()
    assert hosts_of(world, FLIGHTS) == {"host-1": 2}
    assert routed(world, FLIGHTS) == {"host-1"}


@pytest.mark.parametrize("failure", ["load", "executor", "rows", "idle"])
def test_failed_move_is_retried_on_another_host(failure: str) -> None:
    world = serving(FLIGHTS, shards=1)
    world.host_up("host-2", 2048 * MIB)
    world.host_up("host-3")
    drain(world, "host-1")
    decide(world)
    (load,) = wanted_loads(world.view)
    if failure == "load":
        world.fail_load("host-2", load.shard_id, retryable=False)
    elif failure == "idle":
        world.now_ns += 601 * SECOND
    else:
        world.load_missing()
        decide(world)
        if failure == "rows":
            replica = world.view.replicas_of(load.shard_id)[1]
            world.write(replace(replica, row_checksum="other"))
        state = ExecutorState.READY if failure == "rows" else ExecutorState.FAILED
        world.put_executor(world.plans("host-2")[0], state)
    decide(world)
    world.settle()
    assert states(world) == [MoveState.FAILED]
    assert drain_progress(world.view, "host-1").is_stuck
    assert routed(world, FLIGHTS) == {"host-1"}
    world.now_ns += round(RETRY_SECONDS * SECOND)
    world.settle()
    assert routed(world, FLIGHTS) == {"host-3"}


def test_retained_epoch_that_cannot_be_loaded_does_not_block_a_drain() -> None:
    kept = make_dataset(retain_epochs=1)
    world = serving(kept, shards=1)
    publish(world, kept, sequence=2)
    world.lost_sources.add("acme.flights-1-0")
    world.host_up("host-2")
    drain(world, "host-1")
    world.settle()
    assert world.states(kept) == [(2, EpochState.READY)]
    assert drain_progress(world.view, "host-1").is_done


# Rebalancing and zones


def test_new_hosts_receive_whole_tenants_one_at_a_time() -> None:
    world = World().begin(memory_bytes=4096 * MIB)
    pairs = [(make_dataset(t), make_dataset(t, "airports")) for t in ("a", "b", "c")]
    publish(world, *(dataset for pair in pairs for dataset in pair))
    world.host_up("host-2", 4096 * MIB)
    world.host_up("host-3", 4096 * MIB)
    assert rebalance(world) == [1, 2]
    assert all(hosts_of(world, one) == hosts_of(world, other) for one, other in pairs)
    assert len({host for one, _ in pairs for host in hosts_of(world, one)}) == 3


def test_spread_dataset_is_evened_out_and_a_single_tenant_stays() -> None:
    wide = spread_dataset()
    world = serving(wide, FLIGHTS, shards=9)
    world.host_up("host-2")
    world.host_up("host-3")
    assert rebalance(world) == [1, 2]
    assert hosts_of(world, wide) == {"host-1": 3, "host-2": 3, "host-3": 3}
    assert hosts_of(world, FLIGHTS) == {"host-1": 9}


def test_rebalancing_respects_the_quota_and_can_be_disabled() -> None:
    world = serving(spread_dataset(), shards=4, memory_bytes_on_all_hosts=4 * MIB)
    world.host_up("host-2")
    assert rebalance(world, 3) == []
    change_quota(world, memory_bytes_on_all_hosts=5 * MIB)
    world.settings = replace(world.settings, rebalance_seconds=0)
    assert rebalance(world, 3) == []
    world.settings = replace(world.settings, rebalance_seconds=60)
    assert len(rebalance(world)) == 2, "the quota has room for one more shard at a time"


@pytest.mark.parametrize("spread", [Spread.TOGETHER, Spread.SPREAD])
def test_replicas_are_placed_and_moved_in_different_zones(spread: Spread) -> None:
    dataset = make_dataset(replicas=2, spread=spread)
    world = World().begin(hosts=0)

    def zones() -> set[str]:
        placement = world.view.placement(dataset.dataset_id, world.serving_number(dataset))
        return {"".join(sorted(host[0] for host in hosts)) for _, hosts in placement.hosts}

    add_hosts(world, a1="a", a2="a", a3="a")
    publish(world, dataset, shards=6)
    assert zones() == {"aa"}
    assert conditions(world) == {"REPLICAS_IN_ONE_ZONE"}
    add_hosts(world, b1="b")
    assert max(rebalance(world)) < 8
    assert zones() == {"ab"}
    assert conditions(world) == set()
    add_hosts(world, b2="b")
    drain(world, "b1")
    world.settle()
    assert zones() == {"ab"}
    dataset = make_dataset("other", replicas=2, spread=spread)
    publish(world, dataset, shards=6)
    assert zones() == {"ab"}


# Autoscaling


def running(world: World, queries: int) -> None:
    load = TenantLoad(tenant="acme", share=queries, in_use=queries, queued=50, shed=0)
    world.write(Gateway(gateway="gateway", address="", applied_revision=10**6, admission=(load,)))


def test_needed_hosts_follow_memory_but_not_hosts_or_moves() -> None:
    world = serving(FLIGHTS, hosts=2)
    assert hosts_for_memory(world.view, 0.7) == 1
    publish(world, make_dataset("other"))  # Each tenant's executor takes 384 of 1,024 MiB.
    assert hosts_for_memory(world.view, 0.7) == 2
    world.host_up("host-3")
    drain(world, "host-1")
    decide(world)
    assert states(world) == [MoveState.COPYING]
    assert hosts_for_memory(world.view, 0.7) == 2
    publish(world, make_dataset(name="triple", replicas=4))
    assert hosts_for_memory(world.view, 1) == 4


@pytest.mark.parametrize(("dataset", "busy"), [(spread_dataset(), 4), (FLIGHTS, 1)])
def test_needed_hosts_follow_queries_that_more_hosts_can_serve(dataset: Dataset, busy: int) -> None:
    world, demand = serving(dataset), Demand(utilization=1)

    def after(seconds: range) -> int:
        for now in seconds:
            demand.observe(world.view, now)
        return demand.hosts

    assert after(range(60)) == 1
    running(world, 8)  # Each host has two cores.
    assert after(range(60, 62)) == 1
    assert after(range(62, 120)) == busy
    running(world, 0)
    assert after(range(120, 400)) == busy
    assert after(range(400, 500)) == 1


def test_dask_may_remove_only_a_host_whose_replicas_fit_elsewhere() -> None:
    world = serving(FLIGHTS, make_dataset("other"), hosts=2)
    names = ["host-1", "host-2"]
    assert removable_hosts(world.view, names, needed=2) == set()
    assert len(removable_hosts(world.view, names, needed=1)) == 1
    publish(world, make_dataset("third"))
    assert removable_hosts(world.view, names, needed=1) == set()
