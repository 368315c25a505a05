"""Atomic switches of epoch sets, retention and rollback, and batching of publishes."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from string import ascii_lowercase

import pytest
from simulated_world import COLUMNS, SECOND, World, make_dataset, shard_task

from accel_dask.admin.datasets import check_dataset
from accel_dask.admin.rollback import rollback_commit
from accel_dask.errors import CommitConflict, ConfigError
from accel_dask.metastore.base import MAX_REQUEST_BYTES
from accel_dask.model.codec import encode
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Hold, SourceSpec, Spread
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.replica import Replica, replica_path
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.epochs import switch
from accel_dask.scheduler_plugin.epochs.opening import make_room
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.status.waiting import waiting_for
from flightsql_gateway.routing.pins import seen_by

ORDERS = make_dataset(name="orders", epoch_set="sales", watermark="delay", retain_epochs=2)
LINES = replace(ORDERS, name="lines", spread=Spread.SPREAD)
ALONE = make_dataset(retain_epochs=2)


def tasks_of(dataset: Dataset, day: int) -> list[LoadTask]:
    return [shard_task(f"{dataset.name}{day}")]


class Sales(World):
    """Checks after every commit that `orders` and `lines` serve the same day."""

    def apply(self, commit: Commit) -> None:
        super().apply(commit)
        assert len(self.days()) <= 1, commit.because

    def load(self, worker: WorkerId, shard_id: ShardId, *sizes: int) -> None:
        """Report the day in the shard's name as the greatest `delay`, and no value of `day`."""
        super().load(worker, shard_id, *sizes)
        day = shard_id.lstrip(ascii_lowercase)
        stats = (
            ColumnStats(name="delay", lower="0", upper=day, exact=True),
            ColumnStats(name="day"),
        )
        self.write(replace(self.view.find(Replica, replica_path(worker, shard_id)), stats=stats))

    def days(self) -> set[int]:
        served = (self.view.serving_epoch(one.dataset_id) for one in (ORDERS, LINES))
        return {epoch.sequence for epoch in served if epoch}

    def open(self, orders: int, lines: int | None = None) -> None:
        self.request(ORDERS)
        self.reconcile()
        self.answer(ORDERS, tasks_of(ORDERS, orders), orders)
        self.answer(LINES, tasks_of(LINES, lines or orders), lines or orders)

    def serve(self, *days: int) -> None:
        for day in days:
            self.open(day)
            self.settle()

    def failure(self, dataset: Dataset) -> str:
        return self.view.last_failure(dataset.dataset_id).reason


def back(world: World, dataset: Dataset, snapshot: str | None = None) -> Commit | None:
    return rollback_commit(world.view, dataset.dataset_id, snapshot, "", world.now_ns)


def sales(hosts: int = 1) -> Sales:
    world = Sales()
    world.begin(hosts=hosts).declare(ORDERS, LINES)
    world.serve(1)
    return world


def alone(days: int, dataset: Dataset = ALONE, **quota: int) -> World:
    world = World().begin(**quota)
    world.declare(dataset)
    for day in range(1, days + 1):
        world.publish(dataset, [f"s{day}"], day)
        world.settle()
    return world


def generations(world: World) -> int:
    return sum("starts generation" in reason for reason in world.reasons)


def test_a_loaded_member_waits_for_the_others_and_all_share_one_generation() -> None:
    world = sales()
    world.open(2)
    world.load("host-1", "orders2")
    assert not world.decisions()
    message = waiting_for(world.view, world.view.open_epoch(ORDERS.dataset_id))
    assert message == "loaded; set acme.sales is waiting for lines"
    world.settle()
    world.serve(3, 4, 5)
    assert (world.days(), generations(world)) == ({5}, 5)


def test_failed_member_fails_set_and_next_publish_succeeds() -> None:
    world = sales()
    world.lost_sources.add("lines2")
    world.serve(2)
    assert "acme.lines@2 failed: shard lines2" in world.failure(ORDERS)
    world.serve(3)
    assert world.days() == {3}


@pytest.mark.parametrize("lines", [1, 3])
def test_differing_watermarks_fail_before_executors_start(
    lines: int,
) -> None:
    world = sales()
    world.open(2, lines)
    world.settle()
    assert generations(world) == 1
    assert f"lines.delay is at {lines}, orders.delay is at 2" in world.failure(ORDERS)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"epoch_set": ""}, "members have changed"),
        ({"hold": Hold(snapshot="1", since_ns=0)}, "dataset release acme.lines"),
        ({"watermark": "dya"}, "no column 'dya'"),
        ({"watermark": "day"}, "lines.day has no greatest value"),
    ],
)
def test_set_that_cannot_switch_reports_reason(change: dict[str, object], why: str) -> None:
    world = sales()
    world.open(2)
    world.declare(replace(LINES, **change))
    world.settle()
    assert why in world.failure(ORDERS)
    assert world.days() == {1}


def test_oversized_switch_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    world = sales()
    monkeypatch.setattr(switch, "_MAX_BYTES", 1000)
    world.serve(2)
    assert "shard_target_bytes" in world.failure(LINES)


def test_a_set_that_is_deleted_in_its_publish_leaves_nothing() -> None:
    world = sales()
    world.serve(2)
    world.request(ORDERS)
    world.reconcile()
    world.write(delete=[ORDERS.path, LINES.path])
    world.settle()
    assert not [*world.view.records(SetSwitch), *world.view.records(Epoch), *world.plans("host-1")]


def test_rollback_is_one_commit_and_cancels_open_epoch() -> None:
    world = sales()
    world.serve(2, 3)
    world.open(4)
    for day in (2, 1):
        world.apply(back(world, LINES))
        assert not any(r.missing_because for r in build_routing(world.view).datasets.values())
        world.settle()
        assert world.days() == {day}
        assert world.view.dataset(ORDERS.dataset_id).hold.snapshot == str(day)
    assert back(world, LINES) is None


def test_rolled_back_epoch_gets_rollups_that_were_added_later() -> None:
    world = alone(2)
    world.declare(replace(ALONE, rollups=(parse_rollup("daily: day; count(*)"),)))
    world.settle()
    world.apply(back(world, ALONE))
    world.settle()
    route = build_routing(world.view).datasets[ALONE.dataset_id]
    assert (route.epoch, route.rollup_rows) == (1, ((2,),) * len(route.shards))


def test_rollback_does_not_revive_old_failure() -> None:
    world = sales()
    world.open(2, lines=1)
    world.settle()
    world.serve(2)
    world.apply(back(world, ORDERS))
    world.settle()
    assert world.view.last_failure(ORDERS.dataset_id) is None


def test_poll_after_release_republishes_canceled_snapshot() -> None:
    world = alone(2)
    world.publish(ALONE, ["s3"], 3)
    world.write(replace(world.view.open_epoch(ALONE.dataset_id), source_version="3"))
    world.apply(back(world, ALONE))
    world.settle()
    world.declare(ALONE)
    assert Poller().is_new(world.view, ALONE, "3", world.now_ns)


def test_a_poll_publishes_a_dataset_that_was_declared_again_while_its_last_epoch_retired() -> None:
    world = alone(1)
    world.write(replace(world.view.serving_epoch(ALONE.dataset_id), source_version="1"))
    world.write(delete=[ALONE.path])
    world.reconcile()
    world.declare(ALONE)
    assert Poller().is_new(world.view, ALONE, "1", world.now_ns)


def test_the_watermark_is_known_where_an_epoch_has_no_room_for_all_statistics() -> None:
    def wide(number: int) -> LoadTask:
        others = (ColumnStats(name=f"c{n:04}", lower=str(number), upper="9") for n in range(2000))
        return replace(shard_task(f"wide{number}"), stats=tuple(others))

    world = sales()
    world.request(ORDERS)
    world.reconcile()
    world.answer(ORDERS, [wide(1), wide(2)], 2)
    world.answer(LINES, tasks_of(LINES, 2), 2)
    world.settle()
    assert world.days() == {2}


@pytest.mark.parametrize(
    ("change", "retained"), [({"row_filter": "day > 1"}, 0), ({"columns": ("day",)}, 0), ({}, 2)]
)
def test_epoch_with_newly_hidden_data_is_not_retained(
    change: dict[str, object], retained: int
) -> None:
    world, dataset = alone(2), replace(ALONE, **change)
    world.declare(dataset)
    world.publish(dataset, [replace(shard_task("s3"), columns=COLUMNS[:1])], 3)
    world.settle()
    assert len(build_routing(world.view).retained(ALONE.dataset_id)) == retained


@pytest.mark.parametrize(
    ("change", "retained"),
    [({"query": "SELECT * FROM t WHERE is_public"}, 0), ({"table": "v"}, 0), ({"user": "new"}, 2)],
)
def test_epoch_of_changed_source_query_is_not_retained(
    change: dict[str, str], retained: int
) -> None:
    source = SourceSpec(connector="engine").with_options(query="SELECT * FROM t")
    world = alone(2, replace(ALONE, source=source))
    dataset = replace(ALONE, source=source.with_options(**change))
    world.declare(dataset)
    world.publish(dataset, ["s3"], 3)
    world.settle()
    assert len(build_routing(world.view).retained(ALONE.dataset_id)) == retained


def test_retained_epochs_retire_before_generation_is_too_large() -> None:
    world, dataset = World(check_each=False).begin(), make_dataset(name="d" * 60, retain_epochs=32)
    world.declare(dataset)
    for day in range(1, 12):
        world.publish(dataset, [f"{n:01500}" for n in range(100)], day)
        world.settle()
        assert all(len(encode(plan)) < MAX_REQUEST_BYTES for plan in world.plans("host-1"))
    assert world.states(dataset)[-2:] == [(10, "RETAINED"), (11, "READY")]


def test_numbers_continue_after_rollback_to_named_snapshot() -> None:
    world = alone(3)
    world.apply(back(world, ALONE, "1"))
    world.settle()
    world.declare(ALONE)
    world.publish(ALONE, ["s4"], 4)
    world.settle()
    assert world.states(ALONE) == [(1, "RETAINED"), (4, "READY")]


def test_rollback_after_source_rollback_does_not_move_forward() -> None:
    world, held = alone(3), replace(ALONE, hold=Hold(snapshot="1", since_ns=0))
    world.declare(held)
    world.publish(held, ["s1"], 1)
    world.settle()
    assert world.states(ALONE) == [(2, "RETAINED"), (3, "RETAINED"), (4, "READY")]
    assert back(world, ALONE) is None
    assert back(world, ALONE, "3") is not None, "who names it means it"


def test_unchanged_member_is_included_in_rollback_and_pin() -> None:
    world, shops = sales(), make_dataset(name="shops", epoch_set="sales")
    world.declare(shops)
    for day in (2, 3):
        world.open(day)
        world.answer(shops, [shard_task("shops")], 1)
        world.settle()
    table = build_routing(world.view)
    assert seen_by(table, "acme", (("orders", 2),), None)[1][shops.dataset_id] == 1
    assert "orders@1" in seen_by(table, "acme", (("orders", 1),), None)[1][shops.dataset_id]
    world.apply(back(world, shops))
    assert (world.days(), world.serving_number(shops)) == ({2}, 1)
    assert back(world, shops) is None


def test_epochs_are_retained_by_count_and_time() -> None:
    world = alone(5, replace(ALONE, retain_seconds=60))
    assert world.states(ALONE) == [(3, "RETAINED"), (4, "RETAINED"), (5, "READY")]
    world.now_ns += 61 * SECOND
    world.settle()
    assert (world.states(ALONE), world.files["host-1"]) == ([(5, "READY")], {"s5"})


def test_unrelated_settings_keep_declaration_hash_stable() -> None:
    assert alone(1).view.serving_epoch(ALONE.dataset_id).declaration.startswith("16ef9a1ec6e899bc")


def test_a_retained_epoch_is_not_loaded_again() -> None:
    world = alone(2)
    world.host_up("host-2")
    world.host_down("host-1")
    assert back(world, ALONE) is None
    world.settle()
    assert world.files["host-2"] == {"s2"}


def test_publish_retires_only_the_retained_epochs_it_needs() -> None:
    world = alone(3, memory_bytes_per_host=103 * MIB, executor_memory_bytes=100 * MIB)
    world.request(ALONE)
    freed = partial(make_room, could_evict=lambda *_: False)
    assert not freed(world.round(), world.planned(ALONE, [shard_task("huge", 9 * MIB)], 4))
    planned = world.planned(ALONE, [shard_task("s4")], 4)
    world.apply(freed(world.round(), planned))
    assert not freed(world.round(), planned)
    world.settle()
    world.answer(ALONE, [shard_task("s4")], 4)
    world.settle()
    assert world.states(ALONE) == [(2, "RETAINED"), (3, "RETAINED"), (4, "READY")]


@pytest.mark.parametrize(
    "change",
    [
        {"retain_epochs": 33},
        {"retain_seconds": -1},
        {"cold": ColdPolicy.ALLOW},
        {"epoch_set": "a b"},
    ],
)
def test_invalid_retention_settings_are_rejected(change: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match=r"retain|set name"):
        check_dataset(World().begin().view, replace(ALONE, **change))


def test_publishes_are_batched_and_stuck_load_delays_only_briefly() -> None:
    world = World(check_each=False).begin()
    datasets = [make_dataset(name=f"d{n:02}") for n in range(40)]
    world.declare(*datasets)
    for dataset in datasets:
        world.publish(dataset, [dataset.name])
    for dataset in datasets[:35] + [None] * 20:
        if dataset:
            world.load("host-1", dataset.name)
        world.now_ns += SECOND // 2
        while world.reconcile():
            world.start_executors("host-1")
    assert len(build_routing(world.view).datasets) == 35
    assert generations(world) <= 4


@pytest.mark.parametrize("seed", range(10))
def test_no_history_mixes_two_days_or_leaves_a_set_stuck(seed: int) -> None:
    draw, world = Random(seed), sales(hosts=2)
    written = {ORDERS: 1, LINES: 1}
    late: list[Commit | None] = []

    def answer(member: Dataset) -> None:
        hold = world.view.dataset(member.dataset_id).hold
        day = int(hold.snapshot) if hold else written[member]
        world.answer(member, tasks_of(member, day), day)

    def write(member: Dataset) -> None:
        written[member] = min(written.values()) + 1
        world.request(member)

    def restart(host: str) -> None:
        world.host_down(host, with_files=draw.random() < 0.5)
        world.reconcile()
        world.host_up(host)
        world.verify_files(host)

    def arrive() -> None:
        if late and (commit := late.pop(draw.randrange(len(late)))):
            with suppress(CommitConflict):
                world.apply(commit)

    steps = {
        lambda member, _: write(member): 3,
        lambda member, _: answer(member): 6,
        lambda _, host: world.host_acts(host): 5,
        lambda _, host: restart(host): 0.3,
        lambda _, host: world.crash_executors(host): 0.3,
        lambda *_: world.reconcile(): 8,
        lambda *_: world.settle(): 1,
        lambda member, _: late.append(back(world, member)): 0.7,
        lambda *_: arrive(): 2,
        lambda *_: world.declare(ORDERS, LINES): 1,
        lambda *_: world.elect("another"): 0.2,
    }
    for step in draw.choices(list(steps), list(steps.values()), k=250):
        step(draw.choice([ORDERS, LINES]), draw.choice(["host-1", "host-2"]))
        table = build_routing(world.view)
        for route in table.retained(ORDERS.dataset_id):
            seen, wanted = seen_by(table, "acme", (("orders", route.epoch),), None)
            if not isinstance(wanted[LINES.dataset_id], str):
                assert seen.datasets[LINES.dataset_id].snapshot_id == route.snapshot_id
    world.declare(ORDERS, LINES)
    for member in [ORDERS, LINES] * 3:
        answer(member)
        world.settle()
    assert not any(epoch.state in OPEN_STATES for epoch in world.view.records(Epoch))
    world.serve(1000)
    assert world.days() == {1000}
