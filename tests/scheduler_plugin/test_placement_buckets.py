"""The placement, repair and movement of buckets, and the warnings about them."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import pairwise

import pytest
from simulated_world import SECOND, World, in_buckets, make_dataset, shard_task

from accel_dask.errors import CommitConflict
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.guarantees import promises_of
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.move import Drain, DrainCause, Move
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.epochs.opening import open_epoch
from accel_dask.scheduler_plugin.moves.mover import Rebalancer
from accel_dask.scheduler_plugin.status.buckets import check_buckets

BUCKETS = 6


def keyed(name: str) -> Dataset:
    return make_dataset(name=name, distribute_by="delay", buckets=BUCKETS)


def tasks_of(dataset: Dataset, groups: int) -> list[LoadTask]:
    return [in_buckets(shard_task(f"00{dataset.name}{n}"), dataset) for n in range(groups)]


ORDERS, ITEMS, RETURNS = keyed("orders"), keyed("items"), keyed("returns")


def serving(*datasets: Dataset, hosts: int = 3) -> World:
    world = World(check_from_scratch=False).begin(hosts=hosts)
    world.gateway_applies("gateway")
    for dataset in datasets:
        publish(world, dataset)
    return world


def publish(world: World, dataset: Dataset, groups: int = 1) -> None:
    world.declare(dataset)
    world.publish(dataset, tasks_of(dataset, groups), sequence=groups)
    world.settle()


def placement_of(world: World, dataset: Dataset) -> Placement:
    return world.view.placement(dataset.dataset_id, world.serving_number(dataset))


def hosts_of(world: World, dataset: Dataset) -> list[set[str]]:
    """Return the hosts of each bucket, after checking that they have all of its shards."""
    placement, found = placement_of(world, dataset), {}
    for shard in world.view.serving_epoch(dataset.dataset_id).shards:
        hosts = set(placement.workers_of(shard.shard_id))
        assert found.setdefault(shard.bucket, hosts) == hosts
    return [found[bucket] for bucket in sorted(found)]


def counts(world: World, dataset: Dataset) -> list[int]:
    """Return the numbers of buckets on the hosts, in ascending order."""
    return sorted(Counter(host for hosts in hosts_of(world, dataset) for host in hosts).values())


def is_nested(world: World, *datasets: Dataset) -> bool:
    """Return whether each dataset's hosts include those of the previous one, for every bucket."""
    by_bucket = zip(*(hosts_of(world, dataset) for dataset in datasets), strict=True)
    return all(a <= b for hosts in by_bucket for a, b in pairwise(hosts))


def rebalance(world: World) -> None:
    """Run the rebalancer, and check that it comes to rest."""
    rebalancer, idle = Rebalancer(), 0
    for _ in range(30):
        commits = rebalancer.commits(world.round())
        for commit in commits:
            world.apply(commit)
        world.settle(60)
        world.now_ns += round(world.settings.rebalance_seconds * SECOND) + SECOND
        if (idle := 0 if commits else idle + 1) == 3:
            return
    raise AssertionError(world.reasons[-10:])


def resize(world: World, host: str, free_bytes: int) -> None:
    """Leave only `free_bytes` of the host's memory unreserved."""
    size = promises_of(world.view, host).memory_bytes + free_bytes
    world.write(replace(world.view.workers[host].record, memory_bytes=size))


def test_datasets_and_refreshes_share_the_hosts_of_each_bucket() -> None:
    world = serving(ORDERS)
    before = hosts_of(world, ORDERS)
    world.host_up("host-4")
    publish(world, ITEMS, groups=2)
    publish(world, ORDERS, groups=3)
    assert world.serving_number(ORDERS) == 2
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS) == before
    assert counts(world, ORDERS) == [2, 2, 2]


def test_concurrent_first_publishes_cannot_both_choose_hosts() -> None:
    world = serving()
    world.declare(ORDERS, ITEMS)
    for dataset in (ORDERS, ITEMS):
        world.request(dataset)
    first, second = (
        open_epoch(world.round(), world.planned(one, tasks_of(one, 1), 1))
        for one in (ORDERS, ITEMS)
    )
    world.apply(first)
    with pytest.raises(CommitConflict):
        world.apply(second)
    world.answer(ITEMS, tasks_of(ITEMS, 1), 1)
    world.settle()
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS)


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (2, 0, 1)])
def test_fewer_replicas_use_a_subset_of_the_hosts_also_after_a_loss(order: tuple[int, ...]) -> None:
    datasets = (ORDERS, RETURNS, replace(ITEMS, replicas=2))
    world = serving(*(datasets[number] for number in order))
    assert is_nested(world, *datasets)
    assert counts(world, ORDERS) == [2, 2, 2]
    world.host_down("host-1", with_files=True)
    world.settle()
    assert is_nested(world, *datasets)
    assert [sum(counts(world, one)) for one in datasets] == [6, 6, 12]
    assert "host-1" not in set().union(*hosts_of(world, ITEMS))


def test_publish_fails_if_the_host_of_a_bucket_is_full() -> None:
    world = serving(ORDERS)
    resize(world, "host-2", 0)
    publish(world, ITEMS)
    (epoch,) = world.view.epochs_of(ITEMS.dataset_id)
    assert epoch.state is EpochState.FAILED
    assert "QUOTA_EXCEEDED" in epoch.reason
    assert "host-2" in epoch.reason


def test_repair_prefers_a_host_with_room_for_the_whole_bucket() -> None:
    world = serving(ORDERS, ITEMS)
    resize(world, "host-2", MIB)
    world.host_down("host-1", with_files=True)
    world.settle()
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS)
    assert counts(world, ORDERS) == [2, 4]


def test_repair_separates_a_bucket_if_it_must_and_rebalancing_joins_it() -> None:
    world = serving(ORDERS, ITEMS)
    resize(world, "host-2", MIB)
    resize(world, "host-3", 3 * MIB)
    world.host_down("host-1", with_files=True)
    world.settle()
    assert not any(route.missing_because for route in build_routing(world.view).datasets.values())
    assert hosts_of(world, ORDERS) != hosts_of(world, ITEMS)
    assert {problem.code for problem in check_buckets(world.view)} == {"BUCKETS_NOT_COLOCATED"}
    resize(world, "host-2", 100 * MIB)
    rebalance(world)
    assert not list(check_buckets(world.view))
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS)


@pytest.mark.parametrize(
    "hosts", [("1", "2", "12"), ("12", "23", "13"), ("1", "2", "3"), ("3", "12", "12")]
)
def test_diverged_buckets_converge(hosts: tuple[str, ...]) -> None:
    datasets = [
        replace(one, replicas=len(on))
        for one, on in zip((ORDERS, RETURNS, ITEMS), hosts, strict=True)
    ]
    world = serving(*datasets)
    for dataset, numbers in zip(datasets, hosts, strict=True):
        placement = placement_of(world, dataset)
        (first, _), *rest = placement.hosts
        world.write(replace(placement, hosts=((first, tuple(f"host-{n}" for n in numbers)), *rest)))
    world.settle()
    assert not is_nested(world, *datasets)
    rebalance(world)
    assert is_nested(world, *datasets)
    assert [sum(counts(world, one)) for one in datasets] == [6 * len(on) for on in hosts]


def test_new_host_gets_whole_buckets() -> None:
    world = serving(ORDERS, hosts=2)
    publish(world, ITEMS, groups=2)
    world.host_up("host-3")
    rebalance(world)
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS)
    assert counts(world, ORDERS) == [2, 2, 2]


def test_drain_includes_shards_and_datasets_that_are_published_meanwhile() -> None:
    world = serving(ORDERS)
    world.write(Drain(worker="host-1", cause=DrainCause.OPERATOR))
    world.reconcile()
    assert list(world.view.records(Move))
    world.declare(ITEMS)
    world.publish(ITEMS, tasks_of(ITEMS, 1))
    world.publish(ORDERS, tasks_of(ORDERS, 2), sequence=2)
    world.settle(60)
    assert world.serving_number(ORDERS) == 2
    assert hosts_of(world, ORDERS) == hosts_of(world, ITEMS)
    assert counts(world, ORDERS) == [3, 3]
    assert not placement_of(world, ORDERS).shards_on("host-1")


def warnings(world: World, dataset: Dataset, *rows: int) -> dict[str, str]:
    """Give each bucket its number of `rows`, and return the text of each warning by its code."""
    epoch = world.view.serving_epoch(dataset.dataset_id)
    world.write(replace(epoch, shards=tuple(replace(s, rows=rows[s.bucket]) for s in epoch.shards)))
    return {one.code: f"{one} {one.advice}" for one in check_buckets(world.view)}


def test_skew_is_reported_for_large_datasets() -> None:
    world = serving(ORDERS)
    assert warnings(world, ORDERS, 30_000, 20_000, 20_000, 20_000, 20_000, 10_000) == {}
    assert warnings(world, ORDERS, 1, 1, 5000, 1, 1, 1) == {}
    found = warnings(world, ORDERS, 10_000, 10_000, 70_000, 10_000, 10_000, 10_000)
    for part in ("acme.orders", "70,000", "120,000", "bucket 2", "delay", "3.5", "distribute_by="):
        assert part in found["BUCKETS_SKEWED"]
    rows = [45_000 if "host-3" in hosts else 5000 for hosts in hosts_of(world, ORDERS)]
    for part in ("90,000", "host-3", "2.5"):
        assert part in warnings(world, ORDERS, *rows)["BUCKETS_SKEWED"]


def test_small_number_of_buckets_is_reported_but_unequal_numbers_are_not() -> None:
    world = serving(ORDERS, replace(ITEMS, buckets=2))
    found = warnings(world, ITEMS, 100_000, 100_000)
    assert found.keys() == {"TOO_FEW_BUCKETS"}
    assert "acme.items buckets=12" in found["TOO_FEW_BUCKETS"]
