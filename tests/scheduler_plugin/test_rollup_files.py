"""Tests that rollup files follow their datasets, and never get in the way of a publish."""

from __future__ import annotations

import random
import string
from dataclasses import replace

import pytest
from simulated_world import SECOND, World, change_quota, make_dataset

from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Hold, Spread
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.rollup_files import are_rollups_settled, rollup_room
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.rollups import EpochRollups, MissingCause, RollupState, StoredRollup
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.benefit.survey import room_of
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.worker_plugin.desired import LocalFacts, ShardFileState, decide
from accel_dask.worker_plugin.rollup_builds import BuildRollups

DAILY = parse_rollup("daily: day; sum(delay)")
DELAYS = parse_rollup("delays: delay; count(*)")
HOST = WorkerId("host-1")
EXECUTOR = 128 * MIB


def served(dataset: Dataset, shards: str = "ab", hosts: int = 1, room: int = 100 * MIB) -> World:
    world = World().begin(
        hosts, executor_memory_bytes=EXECUTOR, memory_bytes_per_host=EXECUTOR + room
    )
    world.declare(dataset)
    world.publish(dataset, shards)
    world.settle()
    return world


def change(world: World, dataset: Dataset, **fields: object) -> Dataset:
    changed = replace(dataset, **fields)  # type: ignore[arg-type]
    world.declare(changed)
    world.settle()
    return changed


def wait(world: World, seconds: int) -> None:
    world.now_ns += seconds * SECOND
    world.settle()


def stored(world: World, dataset: Dataset) -> dict[str, StoredRollup]:
    route = build_routing(world.view).datasets[dataset.dataset_id]
    record = world.view.rollups(dataset.dataset_id, route.epoch)
    return {one.rollup.name: one for one in record.rollups} if record else {}


def readable(world: World, dataset: Dataset, name: str = "daily") -> str:
    """Return the base shards for which a gateway can read the rollup."""
    route = build_routing(world.view).datasets[dataset.dataset_id]
    rollup = stored(world, dataset).get(name)
    if rollup is None or rollup.rollup not in route.rollups:
        return ""
    attached = {
        a.shard_id for e in route.executors for a in e.attachments if a.epoch == route.epoch
    }
    return "".join(f.base for one, f in rollup.by_id.items() if f.ready and one in attached)


@pytest.mark.parametrize("hold", [None, Hold(snapshot="1", since_ns=0)])
def test_rollup_is_added_and_dropped_within_one_epoch(hold: Hold | None) -> None:
    dataset = make_dataset()
    world = served(dataset)
    world.lost_sources = {ShardId("a"), ShardId("b")}
    epochs, replicas = world.view.epochs_of(dataset.dataset_id), world.view.of(Replica)
    dataset = change(world, dataset, rollups=(DAILY,), hold=hold)
    assert readable(world, dataset) == "ab"
    daily = stored(world, dataset)["daily"]
    assert (daily.state, daily.rows, daily.file_bytes) == (RollupState.READY, 4, MIB // 8)
    assert not any(build.is_cold or build.is_awaited for build in world.rollup_builds)
    change(world, dataset, rollups=())
    assert not world.view.of(EpochRollups)
    assert world.view.of(Replica) == replicas
    assert world.view.epochs_of(dataset.dataset_id) == epochs


def test_executor_is_replaced_once_for_all_files() -> None:
    dataset = make_dataset()
    world = served(dataset, "abcd")
    world.builds_rollups = False
    dataset = change(world, dataset, rollups=(DAILY, DELAYS))
    plans = world.view.of(ExecutorPlan)
    for _ in range(4):
        assert world.view.of(ExecutorPlan) == plans
        (build,) = world.build_rollups(HOST)
        assert len(build.rollups) == 2
        world.settle()
    assert readable(world, dataset) == readable(world, dataset, "delays") == "abcd"


def test_rollups_of_released_shards_are_built() -> None:
    dataset = make_dataset()
    world = served(dataset, "a")
    world.builds_rollups = False
    change(world, dataset, rollups=(DAILY,))
    facts = LocalFacts(
        incarnation=world.view.workers[HOST].create_revision,
        is_view_fresh=True,
        files=((ShardId("a"), ShardFileState.RELEASED),),
        loads=frozenset(),
        executors=(),
    )
    builds = [one for one in decide(world.view, HOST, facts) if isinstance(one, BuildRollups)]
    assert [(build.base, build.is_cold) for build in builds] == [("a", False)]


def test_publish_builds_only_new_rollups_and_waits_for_them() -> None:
    dataset = make_dataset(automatic_rollups=(DAILY,))
    world = served(dataset)
    world.builds_rollups = False
    world.publish(dataset, "bc", 2)
    world.settle()
    assert world.serving_number(dataset) == 1
    assert [(b.base, b.is_awaited) for b in world.build_rollups(HOST)] == [("c", True)]
    while world.serving_number(dataset) == 1:
        assert readable(world, dataset) == "ab"
        assert world.reconcile()
        world.host_acts(HOST)
    assert readable(world, dataset) == "bc"


@pytest.mark.parametrize(("field", "seconds"), [("automatic_rollups", 10), ("rollups", 60)])
def test_slow_rollup_is_left_behind_and_catches_up(field: str, seconds: int) -> None:
    dataset = make_dataset(**{field: (DAILY,)})
    world = served(dataset)
    world.builds_rollups = False
    world.publish(dataset, "abc", 2)
    world.settle()
    wait(world, seconds - 1)
    assert world.serving_number(dataset) == 1
    wait(world, 1)
    assert (world.serving_number(dataset), readable(world, dataset)) == (2, "ab")
    world.builds_rollups = True
    world.settle()
    assert readable(world, dataset) == "abc"


def test_failed_file_is_left_out_and_retried() -> None:
    dataset = make_dataset(automatic_rollups=(DAILY,))
    world = served(dataset)
    world.builds_rollups = False
    world.publish(dataset, "abc", 2)
    world.settle()
    (missing,) = world.view.wanted_shards[HOST] - world.files[HOST]
    world.fail_load(HOST, missing, retryable=False)
    world.builds_rollups = True
    world.settle()
    assert (world.serving_number(dataset), readable(world, dataset)) == (2, "ab")
    assert stored(world, dataset)["daily"].cause is MissingCause.FAILED
    wait(world, 10)
    assert readable(world, dataset) == "abc"
    assert stored(world, dataset)["daily"].state is RollupState.READY


def test_unsuitable_automatic_rollups_are_left_out() -> None:
    dataset = make_dataset(rollups=(DELAYS,))
    world = served(dataset)
    world.rollup_rows = 6
    secret = parse_rollup("bad: secret; count(*)")
    dataset = change(world, dataset, automatic_rollups=(DAILY, secret))
    found = stored(world, dataset)
    causes = [one.cause for one in found.values()]
    assert causes == [None, MissingCause.NOT_SMALLER, MissingCause.INVALID]
    assert "secret" not in found["bad"].missing_because + "".join(world.reasons)
    world.rollup_builds.clear()
    world.publish(dataset, "abc", 2)
    world.settle()
    assert [o.rollup.name for b in world.rollup_builds for o in b.rollups] == ["delays"]
    assert len(world.files[HOST]) == 6


def test_publish_takes_the_memory_of_automatic_rollups_first() -> None:
    dataset = make_dataset(rollups=(DELAYS,), automatic_rollups=(DAILY,))
    world = served(dataset, room=3 * MIB + MIB // 5)
    assert readable(world, dataset) == "ab"
    world.publish(dataset, "abc", 2)
    world.settle()
    assert world.serving_number(dataset) == 2
    assert readable(world, dataset, "delays") == "abc"
    assert stored(world, dataset)["daily"].cause is MissingCause.MEMORY
    assert rollup_room(world.view, dataset.tenant)[HOST] >= 0
    change_quota(world, memory_bytes_per_host=EXECUTOR + 4 * MIB)
    wait(world, 10)
    assert readable(world, dataset) == "abc"


def test_number_of_files_is_limited_by_executor_memory() -> None:
    first, second = (
        make_dataset(automatic_rollups=(DAILY,)),
        make_dataset(name="z", rollups=(DAILY,)),
    )
    world = served(first)
    world.declare(second)
    world.publish(second, "cd")
    change_quota(world, executor_memory_bytes=MIB)  # enough for three files
    world.settle()
    assert (readable(world, first), readable(world, second)) == ("", "cd")
    assert stored(world, first)["daily"].cause is MissingCause.TOO_MANY_FILES
    change(world, second, rollups=())
    assert readable(world, first) == "ab"


def test_status_reports_missing_declared_rollup() -> None:
    dataset = make_dataset()
    world = served(dataset, room=2 * MIB)
    change(world, dataset, rollups=(DAILY,), automatic_rollups=(DELAYS,))
    found = [one.problem for one in problems(world.view, world.now_ns) if "rollup" in one.problem]
    assert len(found) == 1
    assert "daily" in found[0]


def test_cold_shards_make_room_for_rollups() -> None:
    dataset = make_dataset(cold=ColdPolicy.ALLOW)
    world = served(dataset, "abc", room=2 * MIB)
    assert room_of(world.view, dataset.tenant).by_host[HOST] == 0
    change(world, dataset, automatic_rollups=(DAILY,))
    assert room_of(world.view, dataset.tenant).by_host[HOST] < 0


@pytest.mark.parametrize("hot_shards", [0, 1])
def test_cold_shards_have_rollups(hot_shards: int) -> None:
    dataset = make_dataset(cold=ColdPolicy.ALLOW, hot_shards=hot_shards, rollups=(DAILY,))
    world = served(dataset, hosts=2)
    assert readable(world, dataset) == "ab"
    world.lost_sources = {ShardId("a"), ShardId("b")}
    world.publish(dataset, "abc", 2)
    for _ in range(12):
        world.reconcile()
        assert readable(world, dataset).startswith("ab")
        for worker in world.view.workers:
            world.host_acts(worker)
    assert (world.serving_number(dataset), readable(world, dataset)) == (2, "abc")


@pytest.mark.parametrize("seed", range(8))
def test_rollups_settle_after_random_events(seed: int) -> None:
    rng = random.Random(seed)
    cold = {"cold": ColdPolicy.ALLOW, "hot_shards": 2} if seed % 2 else {"retain_epochs": 1}
    dataset = make_dataset(spread=rng.choice(list(Spread)), replicas=rng.choice([1, 2]), **cold)
    world = served(dataset, hosts=3)
    for number in range(2, 14):
        host = WorkerId(f"host-{rng.randint(1, 3)}")
        match rng.choice(["rollups", "publish", "host"]):
            case "rollups":
                rollups = tuple(rng.sample([DAILY, DELAYS], rng.randint(0, 2)))
                dataset = replace(dataset, automatic_rollups=rollups)
                world.declare(dataset)
            case "publish":
                world.publish(dataset, sorted(rng.sample("abcdef", 4)), number)
            case _:
                world.host_down(host, with_files=rng.random() < 0.5)
                for _ in range(rng.randint(0, 2)):
                    world.reconcile()
                world.host_up(host)
                world.verify_files(host)
        for _ in range(rng.randint(0, 4)):
            world.reconcile()
            world.host_acts(WorkerId(f"host-{rng.randint(1, 3)}"))
    world.settle()
    wait(world, 60)
    assert are_rollups_settled(world.view, dataset.dataset_id)
    route = build_routing(world.view).datasets[dataset.dataset_id]
    for rollup in dataset.all_rollups:
        assert readable(world, dataset, rollup.name) == "".join(s.shard_id for s in route.shards)
    world.write(delete=[dataset.path])
    world.settle()
    wait(world, 60)
    assert not world.view.of(EpochRollups)
    assert not any(world.files.values())


JOINED = parse_rollup("daily: days[day = day].delay; count(*)")


def test_rollup_is_rebuilt_from_each_epoch_of_its_dimension_table() -> None:
    dataset, days = make_dataset(rollups=(JOINED,)), make_dataset(name="days")
    world = served(dataset)
    assert stored(world, dataset)["daily"].cause is MissingCause.INVALID
    world.declare(days)
    files: set[ShardId] = set()
    for sequence, shards in enumerate(["x", "xy"], 1):
        world.builds_rollups = False
        world.publish(days, shards, sequence)
        world.settle()
        assert (world.serving_number(days), readable(world, dataset)) == (sequence, "")
        world.builds_rollups = True
        world.settle()
        assert readable(world, dataset) == "ab"
        daily = stored(world, dataset)["daily"]
        assert [table.shards for table in daily.rollup.tables] == [tuple(shards)]
        assert files.isdisjoint(daily.by_id)
        assert files.isdisjoint(world.view.ready_shards(HOST))
        files.update(daily.by_id)
    assert world.serving_number(dataset) == 1


def test_changes_of_a_dimension_table_do_not_extend_the_wait_of_a_publish() -> None:
    dataset, days = make_dataset(rollups=(JOINED,)), make_dataset(name="days")
    world = served(days, "x")
    world.declare(dataset)
    world.builds_rollups = False
    world.publish(dataset, "ab")
    world.settle()
    for sequence, shards in enumerate("yz", 2):
        assert world.view.serving(dataset.dataset_id) is None
        wait(world, 40)
        world.publish(days, shards, sequence)
        world.settle()
    assert world.serving_number(dataset) == 1


def test_rollup_files_need_the_dimension_table_on_their_host() -> None:
    dataset, days = make_dataset(spread=Spread.SPREAD), make_dataset(name="days")
    world = served(dataset, "abcd", hosts=2)
    world.declare(days)
    world.publish(days, "x")
    dataset = change(world, dataset, rollups=(JOINED,))
    assert 0 < len(readable(world, dataset)) < 4
    assert "days" in stored(world, dataset)["daily"].missing_because
    days = change(world, days, spread=Spread.EVERYWHERE)
    world.publish(days, "x", 2)
    world.settle()
    wait(world, 60)
    assert readable(world, dataset) == "abcd"


def test_rollups_are_not_settled_until_they_follow_a_dimension_table() -> None:
    days = make_dataset(name="days")
    world = served(days, "x")
    dataset = make_dataset(rollups=(parse_rollup("joined: days[day = day].delay; count(*)"),))
    world.declare(dataset)
    world.publish(dataset, "ab")
    world.settle()
    (outdated,) = world.view.records(EpochRollups)
    world.publish(days, "y", 2)
    for _ in range(30):
        if world.serving_number(days) == 1:
            world.host_acts(HOST)
            for gateway in tuple(world.view.records(Gateway)):
                world.gateway_applies(gateway.gateway)
            world.reconcile()
    assert (world.serving_number(days), *world.view.records(EpochRollups)) == (2, outdated)
    assert not are_rollups_settled(world.view, dataset.dataset_id)
    world.settle()
    assert readable(world, dataset, "joined") == "ab"
    assert are_rollups_settled(world.view, dataset.dataset_id)


@pytest.mark.parametrize("shards", ["abc", string.ascii_letters], ids=["few", "more than 32"])
def test_a_dictionary_is_rebuilt_after_a_publish_that_does_not_wait_for_it(shards: str) -> None:
    dataset = make_dataset(rollups=(parse_rollup("daily: day; bitstring_agg(delay)"),))
    world = served(dataset, "ab")
    assert readable(world, dataset) == "ab"
    files = set(stored(world, dataset)["daily"].by_id)
    world.builds_rollups = False
    world.publish(dataset, shards, 2)
    world.settle()
    assert (world.serving_number(dataset), readable(world, dataset)) == (2, "")
    assert not are_rollups_settled(world.view, dataset.dataset_id)
    world.builds_rollups = True
    world.settle()
    assert readable(world, dataset) == shards
    assert are_rollups_settled(world.view, dataset.dataset_id)
    assert files.isdisjoint(world.view.ready_shards(HOST))
