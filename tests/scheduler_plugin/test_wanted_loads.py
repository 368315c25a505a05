"""Which loads should run, in which order, and with which size limits."""

from __future__ import annotations

from daily_files import day_file, snapshot_of
from simulated_world import World, make_dataset, shard_task

from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.scheduler_plugin.placement.wanted import wanted_loads


def test_each_placed_shard_without_a_ready_replica_is_wanted_once() -> None:
    """A shard that two epochs share is loaded once."""
    one, two = make_dataset(name="one"), make_dataset(name="two")
    world = World().begin(hosts=1)
    world.declare(one, two)
    world.publish(one, ["a", "b"])
    world.publish(two, ["b", "c"])
    loads = wanted_loads(world.view)
    assert [load.shard_id for load in loads] == ["a", "b", "c"]
    assert [load.name for load in loads] == [
        "acme.one@1#0/host-1",
        "acme.one@1#1/host-1",
        "acme.two@1#1/host-1",
    ]
    world.load(WorkerId("host-1"), ShardId("b"))
    assert [load.shard_id for load in wanted_loads(world.view)] == ["a", "c"]


def test_loads_of_tenants_are_interleaved() -> None:
    world = World().begin(hosts=1, memory_bytes=4096 * MIB)
    world.write(Tenant(tenant=TenantId("globex"), quota=Quota()))
    large, small = make_dataset(name="large"), make_dataset(tenant="globex", name="small")
    world.declare(large, small)
    world.publish(large, [f"l{i}" for i in range(20)])
    world.publish(small, ["s0", "s1"])
    order = [load.shard_id for load in wanted_loads(world.view)]
    assert order[:4] == ["l0", "s0", "l1", "s1"]


def test_files_that_all_grow_to_their_limit_still_fit_the_budget() -> None:
    world = World().begin(hosts=1, memory_bytes_per_host=100 * MIB, executor_memory_bytes=20 * MIB)
    flights = make_dataset()
    world.declare(flights)
    world.publish(flights, [shard_task("a", 30 * MIB), shard_task("b", 10 * MIB)])
    limits = {load.shard_id: load.max_file_bytes for load in wanted_loads(world.view)}
    assert limits == {"a": 50 * MIB, "b": 30 * MIB}
    assert sum(limits.values()) == 80 * MIB
    world.load(WorkerId("host-1"), ShardId("a"), file_bytes=12 * MIB)
    (load,) = wanted_loads(world.view)
    assert load.max_file_bytes == 68 * MIB


def test_no_loads_for_lost_hosts_or_finished_epochs() -> None:
    flights = make_dataset()
    world = World().begin(hosts=1)
    world.declare(flights)
    world.publish(flights, ["a"])
    world.host_down("host-1")
    assert wanted_loads(world.view) == ()
    world.host_up("host-1")
    assert len(wanted_loads(world.view)) == 1
    world.write(delete=[flights.path])
    assert wanted_loads(world.view) == ()


def test_one_load_builds_several_buckets_of_the_same_files() -> None:
    world = World().begin(hosts=2, memory_bytes=8192 * MIB, memory_bytes_per_host=4096 * MIB)
    flights = make_dataset(distribute_by="n")
    world.declare(flights)
    (group,) = cut_shards(flights, snapshot_of([day_file(0, size_bytes=1024 * MIB)]))
    world.publish(flights, [group])
    loads = wanted_loads(world.view)
    assert [len(load.buckets) for load in loads] == [4] * 4
    assert sorted(bucket for load in loads for bucket in load.buckets) == list(range(16))
    own = [load.max_file_bytes for load in loads if load.worker == loads[0].worker]
    assert sum(own) == 4096 * MIB - Quota().executor_memory_bytes
    world.load(loads[0].worker, loads[0].shard_id)
    rest = [loads[0].buckets[1:], *(load.buckets for load in loads[1:])]
    assert [load.buckets for load in wanted_loads(world.view)] == rest
