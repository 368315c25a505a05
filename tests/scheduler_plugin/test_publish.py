"""Publish requests and the commits that resolve them."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
from simulated_world import World, change_quota, make_dataset, shard_task, spread_dataset

from accel_dask.errors import (
    CommitConflict,
    NotAcceleratable,
    QuotaExceeded,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.commit import apply_commit
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Hold
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.polls import Polls, Reading
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.epochs.opening import (
    can_start,
    is_current,
    load_plan,
    next_number,
    open_epoch,
    refuse,
    resolve_if_served,
)
from accel_dask.scheduler_plugin.placement.hosts import place
from accel_dask.scheduler_plugin.placement.tenant_budget import admit, is_memory_being_freed
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status.waiting import request_waits_for, waiting_for
from accel_dask.scheduler_plugin.status_records import (
    EpochRow,
)

FLIGHTS = make_dataset()


def world_with(hosts: int = 1, **quota: int) -> World:
    world = World().begin(hosts=hosts, **quota)
    world.declare(FLIGHTS)
    return world


def test_one_commit_opens_and_places_epoch_and_resolves_request() -> None:
    world = world_with()
    request = world.request(FLIGHTS, "nonce-1")
    commit = open_epoch(world.round(), world.planned(FLIGHTS, [shard_task("a")], 7))
    world.apply(commit)
    epoch = world.view.open_epoch(FLIGHTS.dataset_id)
    assert epoch is not None
    assert (epoch.publish_nonce, epoch.sequence, epoch.number) == ("nonce-1", 7, 1)
    assert world.view.publish_request(FLIGHTS.dataset_id) is None
    assert world.view.placement(FLIGHTS.dataset_id, EpochNumber(1)) is not None
    assert "1 shard, 10 rows" in epoch.reason
    assert not can_start(world.view, request), "one epoch at a time"


def test_replaced_request_is_not_resolved() -> None:
    world = world_with()
    world.request(FLIGHTS, "nonce-1")
    planned = world.planned(FLIGHTS, [shard_task("a")], 1)
    commit = open_epoch(world.round(), planned)
    world.request(FLIGHTS, "nonce-2")
    with pytest.raises(CommitConflict):
        apply_commit(world.view, commit)
    assert not is_current(world.view, planned)


@pytest.mark.parametrize("changed", ["dataset", "tenant"])
def test_changed_declaration_invalidates_plan(changed: str) -> None:
    world = world_with()
    world.request(FLIGHTS)
    planned = world.planned(FLIGHTS, [shard_task("a")], 1)
    commit = open_epoch(world.round(), planned)
    if changed == "dataset":
        world.write(replace(FLIGHTS, row_filter="delay > 0"))
        assert not is_current(world.view, planned)
    else:
        change_quota(world, threads=1)
    with pytest.raises(CommitConflict):
        apply_commit(world.view, commit)


def test_the_snapshot_that_is_served_makes_no_new_epoch() -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"], sequence=3)
    world.settle()
    world.request(FLIGHTS, "again")
    commit = open_epoch(world.round(), world.planned(FLIGHTS, [shard_task("a")], 3))
    world.apply(commit)
    assert "serves snapshot 3 (schema 0)" in commit.because
    assert world.states(FLIGHTS) == [(1, "READY")]
    assert world.view.publish_request(FLIGHTS.dataset_id) is None


def test_the_same_snapshot_under_another_declaration_is_a_new_epoch() -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"], sequence=3)
    world.settle()
    filtered = replace(FLIGHTS, row_filter="delay > 0")
    world.declare(filtered)
    world.publish(filtered, ["a-filtered"], sequence=3)
    world.settle()
    assert world.states(FLIGHTS) == [(2, "READY")]


def test_rolled_back_table_is_followed_and_noted() -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"], sequence=9)
    world.settle()
    world.request(FLIGHTS, "polled")
    world.apply(open_epoch(world.round(), world.planned(FLIGHTS, [shard_task("b")], 8)))
    assert world.states(FLIGHTS) == [(1, "READY"), (2, "LOADING")]
    assert (
        "older than the previously served 9" in world.view.epochs_of(FLIGHTS.dataset_id)[-1].reason
    )


def test_a_refused_request_leaves_a_failed_epoch_with_its_nonce_and_reason() -> None:
    world = world_with()
    request = world.request(FLIGHTS, "nonce-1")
    world.apply(refuse(world.round(), request, SourceUnavailable("the catalog is away")))
    (epoch,) = world.view.epochs_of(FLIGHTS.dataset_id)
    assert (epoch.state, epoch.publish_nonce) == ("FAILED", "nonce-1")
    assert epoch.reason == "SOURCE_UNAVAILABLE: the catalog is away"
    assert next_number(world.view, FLIGHTS.dataset_id) == 2


def test_a_snapshot_without_shards_cannot_be_opened() -> None:
    world = world_with()
    world.request(FLIGHTS)
    snapshot = world.planned(FLIGHTS, [shard_task("a")], 1).snapshot
    with pytest.raises(NotAcceleratable, match=r"acme\.flights"):
        load_plan(FLIGHTS, EpochNumber(1), snapshot, ())


def test_a_load_plan_keeps_its_tasks_in_the_epochs_order() -> None:
    world = world_with()
    world.request(FLIGHTS)
    planned = world.planned(FLIGHTS, [shard_task("b"), shard_task("a")], 1)
    world.apply(open_epoch(world.round(), planned))
    epoch = world.view.open_epoch(FLIGHTS.dataset_id)
    assert epoch is not None
    assert [s.shard_id for s in epoch.shards] == ["b", "a"]
    assert [t.shard_id for t in planned.plan.tasks] == ["b", "a"]


# -- Admission


def test_over_budget_error_has_sizes_and_remedies() -> None:
    world = world_with(memory_bytes_per_host=484 * MIB, executor_memory_bytes=384 * MIB)
    world.publish(FLIGHTS, [shard_task("a", 60 * MIB)])
    world.load_missing()
    world.settle()
    shards = world.planned_shards(FLIGHTS, [shard_task("b", 100 * MIB)])
    with pytest.raises(QuotaExceeded) as refused:
        admit(world.view, FLIGHTS, shards)
    message = str(refused.value)
    assert "acme.flights" in message
    needed, allowed, new, used = re.findall(r"([\d.]+) MiB", message)
    assert (needed, allowed, new, used) == ("101.0", "100.0", "100.0", "1.0")
    assert "Raise memory_bytes_per_host" in message


def test_shards_that_both_epochs_share_are_counted_once() -> None:
    world = world_with(memory_bytes_per_host=134 * MIB, executor_memory_bytes=34 * MIB)
    world.publish(FLIGHTS, [shard_task("a", 60 * MIB), shard_task("b", 30 * MIB)])
    shards = world.planned_shards(FLIGHTS, [shard_task("a", 60 * MIB), shard_task("c", 10 * MIB)])
    admit(world.view, FLIGHTS, shards)


def test_an_undeclared_tenant_has_no_budget() -> None:
    world = world_with()
    stranger = make_dataset(tenant="nobody")
    with pytest.raises(QuotaExceeded, match="not declared"):
        admit(world.view, stranger, ())


def test_a_spread_dataset_may_be_larger_than_one_hosts_budget() -> None:
    wide = spread_dataset()
    world = World().begin(hosts=3, memory_bytes_per_host=50 * MIB, executor_memory_bytes=MIB)
    world.declare(wide)
    tasks = [shard_task(f"s{i}", 20 * MIB) for i in range(6)]
    admit(world.view, wide, world.planned_shards(wide, tasks))
    with pytest.raises(QuotaExceeded, match=r"on 3 hosts"):
        admit(world.view, wide, world.planned_shards(wide, [*tasks, *map(more, range(3))]))


def test_a_tenant_is_bounded_on_all_hosts_together_with_every_replica_counted() -> None:
    wide = spread_dataset()
    world = World().begin(hosts=3, memory_bytes_on_all_hosts=130 * MIB)
    world.declare(wide)
    tasks = [shard_task(f"s{i}", 20 * MIB) for i in range(6)]
    place(world.view, wide, world.planned_shards(wide, tasks))
    with pytest.raises(QuotaExceeded, match=r"140.0 MiB .* 130.0 MiB .memory_bytes_on_all_hosts"):
        place(world.view, wide, world.planned_shards(wide, [*tasks, more(1)]))


def more(number: int) -> object:
    return shard_task(f"more{number}", 20 * MIB)


def test_publish_waits_for_memory_being_freed() -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"])
    world.settle()
    assert not is_memory_being_freed(world.view, FLIGHTS)
    world.gateway_applies("slow", revision=1)
    world.publish(FLIGHTS, ["b"], sequence=2)
    world.settle(gateways=False)
    assert world.states(FLIGHTS) == [(1, "RETIRING"), (2, "READY")]
    assert is_memory_being_freed(world.view, FLIGHTS)


# -- Status for operators


def test_request_waiting_reasons() -> None:
    world = world_with(hosts=0)
    request = world.request(FLIGHTS)
    assert request_waits_for(world.view, request) == "no host is alive"
    world.host_up("host-1")
    assert request_waits_for(world.view, request) == "its snapshot is being planned"
    reading = Reading(tenant=request.tenant, dataset=request.name, rows=12_000)
    world.write(Polls(readings=(reading,)))
    assert request_waits_for(world.view, request) == "its table is being read: 12,000 rows"
    world.answer(FLIGHTS, [shard_task("a")], 1)
    request = world.request(FLIGHTS, "next")
    assert request_waits_for(world.view, request).startswith("epoch 1 ")


def test_load_progress_has_estimate_and_blockers() -> None:
    world = world_with(hosts=1)
    world.publish(FLIGHTS, ["a", "b", "c", "d"])
    world.load(WorkerId("host-1"), ShardId("a"), load_ms=60_000)
    busy = "s3://lake answers 503 Slow Down, try 3"
    world.begin_load("host-1", "b", fetched_bytes=MIB // 2)
    world.begin_load("host-1", "c", fetched_bytes=MIB // 2)
    (epoch,) = world.view.records(Epoch)
    assert waiting_for(world.view, epoch) == (
        "1 of 4 replicas are READY (2.0 MiB of 4.0 MiB, about 1 min 0 s left); to load: 3 on host-1"
    )
    # A load that is waiting for its source has no predictable end.
    (replica,) = world.view.replicas_of(ShardId("b"))
    world.write(replace(replica, waits_for=busy))
    assert waiting_for(world.view, epoch) == (
        "1 of 4 replicas are READY (2.0 MiB of 4.0 MiB); "
        f"to load: 3 on host-1; host-1 is waiting: {busy}"
    )


def test_the_summary_follows_an_epoch_through_its_life() -> None:
    world = world_with(hosts=2)
    world.publish(FLIGHTS, ["a", "b"])

    def seen() -> EpochRow:
        (epoch,) = summarize(world.view, world.now_ns).epochs
        return epoch

    assert seen().state == "LOADING"
    assert seen().waiting_for == (
        "0 of 2 replicas are READY (0.0 MiB of 2.0 MiB); to load: 2 on host-1"
    )
    world.load_missing()
    world.reconcile()
    assert "is still starting" in str(seen().waiting_for)
    world.reconcile()
    assert "is starting" in str(seen().waiting_for)
    world.settle()
    assert (seen().state, seen().waiting_for) == ("READY", "")
    state = summarize(world.view, world.now_ns)
    assert state.datasets[0].epoch == 1
    assert state.executors[0].epochs == ("flights@1",)
    assert TenantId("acme") in {row.tenant for row in state.datasets}


def test_held_serving_snapshot_is_resolved_without_source() -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"], sequence=3)
    world.settle()
    request = world.request(FLIGHTS)
    assert resolve_if_served(world.round(), request) is None, "there may be a newer snapshot"
    held = replace(FLIGHTS, hold=Hold(snapshot="3", since_ns=1), poll_seconds=5)
    world.write(held)
    commit = resolve_if_served(world.round(), request)
    assert commit is not None
    world.apply(commit)
    assert world.view.publish_request(FLIGHTS.dataset_id) is None
    assert world.states(FLIGHTS) == [(1, "READY")]


@pytest.mark.parametrize(
    "changed", [{"row_filter": "delay > 0"}, {"sort_by": ("delay",)}, {"replicas": 2}]
)
def test_hold_does_not_hide_changed_settings(
    changed: dict[str, object],
) -> None:
    world = world_with()
    world.publish(FLIGHTS, ["a"], sequence=3)
    world.settle()
    held = Hold(snapshot="3", since_ns=1)
    world.write(replace(FLIGHTS, hold=held, **changed))  # type: ignore[arg-type]
    request = world.request(FLIGHTS)
    assert resolve_if_served(world.round(), request) is None
    world.apply(refuse(world.round(), request, SnapshotGone("the files are others by now")))
    failed = world.view.last_failure(FLIGHTS.dataset_id)
    assert failed is not None
    assert "acme.flights@1" in failed.reason
    assert "accel-dask dataset release acme.flights" in failed.reason
    declared = world.view.dataset(FLIGHTS.dataset_id)
    assert declared is not None
    assert declared.hold == held


def test_epoch_records_previously_served_snapshots() -> None:
    world = World().begin(hosts=1, cold_memory_bytes=64 * MIB)
    flights = make_dataset()

    def before(dataset: Dataset, sequence: int) -> tuple[int, str, str]:
        """Return the epoch's number, its previous snapshots, and the rollback target among them."""
        world.write(dataset)
        world.publish(dataset, [f"s{sequence}"], sequence=sequence)
        world.settle()
        epoch = world.view.serving_epoch(dataset.dataset_id)
        assert epoch is not None
        assert epoch.sequence == sequence
        served, earlier = (
            " ".join(one.snapshot_id.snapshot for one in snapshots)
            for snapshots in (epoch.served_before, epoch.earlier)
        )
        return epoch.number, served, earlier

    assert before(flights, 5) == (1, "", "")
    assert before(flights, 7) == (2, "5", "5"), "whatever snapshots the source made in between"
    cold = replace(flights, cold=ColdPolicy.ALLOW)
    assert before(cold, 7) == (3, "5", "5"), "the same snapshot, held in another way"
    back = replace(flights, hold=Hold(snapshot="5", since_ns=1))
    assert before(back, 5) == (4, "7", ""), "going back again does not lead forward"
    assert before(flights, 8) == (5, "5 7", "5 7")
    assert before(flights, 9) == (6, "8 5 7", "8 5 7")
    assert before(replace(flights, hold=Hold(snapshot="8", since_ns=1)), 8) == (7, "9 5 7", "5 7")


def test_same_snapshot_with_new_schema_is_not_a_rollback_target() -> None:
    world = world_with()
    for sequence in (5, 7):
        world.publish(FLIGHTS, [f"s{sequence}"], sequence=sequence)
        world.settle()
    world.request(FLIGHTS)
    planned = world.planned(FLIGHTS, [shard_task("wider")], 8)
    wider = replace(planned.snapshot.snapshot_id, snapshot="7", schema_id="1")
    snapshot = replace(planned.snapshot, snapshot_id=wider)
    world.apply(open_epoch(world.round(), replace(planned, snapshot=snapshot)))
    world.settle()
    epoch = world.view.serving_epoch(FLIGHTS.dataset_id)
    assert epoch is not None
    assert epoch.snapshot_id == wider
    assert [one.snapshot_id.snapshot for one in epoch.served_before] == ["5"]


def test_empty_files_are_reported_until_gone() -> None:
    """The snapshot consists of the other files, so it does not change."""
    world = world_with()
    world.gateway_applies("g")

    def publish(incomplete: str) -> list[str]:
        world.request(FLIGHTS)
        planned = world.planned(FLIGHTS, [shard_task("a")], 5)
        notices = (incomplete,) if incomplete else ()
        snapshot = replace(planned.snapshot, incomplete=incomplete, notices=notices)
        world.apply(open_epoch(world.round(), replace(planned, snapshot=snapshot)))
        world.settle()
        epoch = world.view.serving_epoch(FLIGHTS.dataset_id)
        assert epoch is not None
        assert epoch.notices == notices
        return [str(one) for one in problems(world.view, world.now_ns)]

    (message,) = publish("day3.parquet without a single byte: not read")
    assert message.startswith("acme.flights ")
    assert message.endswith("day3.parquet without a single byte: not read")
    (message,) = publish("day4.parquet without a single byte: not read")
    assert "day4.parquet" in message
    assert publish("") == []
    assert world.states(FLIGHTS) == [(1, "READY")]
