"""The master's decisions about checks, in a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from simulated_world import SECOND, World, make_dataset, shard_task

from accel_dask.access.changes import delays_permissions
from accel_dask.metastore.records import new_publish_request
from accel_dask.model.access.roles import Grant, Role, SqlView
from accel_dask.model.checking import checking_gateway
from accel_dask.model.datasets.checks import CheckReport
from accel_dask.model.datasets.dataset import Dataset, Hold
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import GatewayId, Revision, ShardId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.replica import ReplicaState
from accel_dask.scheduler_plugin.epochs.checks import checks_for
from accel_dask.scheduler_plugin.epochs.opening import POLLER, open_epoch
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.status.health import problems

FLIGHTS = make_dataset(poll_seconds=1)
CHECKED = replace(FLIGHTS, checks=("count(delay) = count(*)",))


def load(world: World, dataset: Dataset, sequence: int, rows: int, values: int | None) -> None:
    """Answer the dataset's request with `rows` rows, of which `values` have a delay."""
    shard = f"{dataset.name}{sequence}"
    planned = world.planned(dataset, [shard_task(shard, rows=rows)], sequence)
    checks = checks_for(world.view, dataset, planned.request, planned.snapshot, delays_permissions)
    world.apply(open_epoch(world.round(), replace(planned, checks=checks)))
    if world.view.open_epoch(dataset.dataset_id):
        stats = (ColumnStats(name="delay", null_count=0 if values is None else rows - values),)
        world.files.setdefault(WorkerId("host-1"), set()).add(ShardId(shard))
        world._put_replica(
            WorkerId("host-1"), ShardId(shard), ReplicaState.READY, rows=rows, stats=stats
        )


def publish(
    world: World,
    dataset: Dataset,
    sequence: int,
    rows: int = 1000,
    values: int | None = None,
    *,
    by: str = "test",
    force: bool = False,
) -> Epoch:
    world.write(dataset, new_publish_request(dataset.dataset_id, by, force=force))
    load(world, dataset, sequence, rows, values)
    world.settle()
    return newest(world, dataset)


def publish_set(world: World, sequence: int, rows: dict[Dataset, int], force: bool = False) -> None:
    world.write(*rows, new_publish_request(next(iter(rows)).dataset_id, "test", force=force))
    world.reconcile()
    for dataset, count in rows.items():
        load(world, dataset, sequence, count, None)
    world.settle()


def newest(world: World, dataset: Dataset) -> Epoch:
    return world.view.epochs_of(dataset.dataset_id)[-1]


def report(world: World, epoch: Epoch, *failures: str, is_temporary: bool = False) -> None:
    found = CheckReport(
        dataset=epoch.dataset_id, epoch=epoch.number, failures=failures, is_temporary=is_temporary
    )
    world.write(gateway("g", check_reports=(found,)))
    world.settle()


def gateway(name: str, **fields: object) -> Gateway:
    record = Gateway(gateway=GatewayId(name), address="grpc://g", applied_revision=Revision(10**9))
    return replace(record, **fields)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("before", "after", "shown"),
    [
        ((10_000, None), (1000, None), ["1,000", "10,000"]),
        ((1000, None), (499, None), ["499", "1,000"]),
        ((1000, None), (0, None), ["0 rows"]),
        ((1000, None), (500, None), []),
        ((999, None), (0, None), []),
        ((50, 50), (60, 0), ["delay", "50", "60"]),
        ((1000, 100), (1000, 0), ["delay", "100"]),
        ((1000, 99), (1000, 0), []),
        ((9, 9), (9, 0), []),
        ((1000, 1000), (1000, 1), []),
    ],
)
def test_default_checks(
    before: tuple[int, int | None], after: tuple[int, int | None], shown: list[str]
) -> None:
    world = World().begin()
    publish(world, FLIGHTS, 1, *before)
    epoch = publish(world, FLIGHTS, 2, *after)
    assert (epoch.is_rejected, world.serving_number(FLIGHTS)) == (bool(shown), 1 if shown else 2)
    assert all(text in epoch.reason for text in shown)
    codes = [problem.code for problem in problems(world.view, world.now_ns)]
    assert ("SNAPSHOT_REJECTED" in codes) == bool(shown)


@pytest.mark.parametrize(
    "changed",
    [
        replace(FLIGHTS, has_default_checks=False),
        replace(FLIGHTS, row_filter="delay > 60"),
        replace(FLIGHTS, source=FLIGHTS.source.with_options(path="/other")),
    ],
)
def test_an_intended_loss_passes(changed: Dataset) -> None:
    world = World().begin()
    publish(world, FLIGHTS, 1)
    assert publish(world, changed, 2, rows=1).state is EpochState.READY


@pytest.mark.parametrize(("snapshot", "is_rejected"), [(1, False), (2, False), (4, True)])
def test_only_an_earlier_snapshot_can_be_held_despite_the_default_checks(
    snapshot: int, is_rejected: bool
) -> None:
    world = World().begin()
    publish(world, FLIGHTS, 2, rows=10)
    publish(world, FLIGHTS, 3)
    held = replace(FLIGHTS, hold=Hold(snapshot=str(snapshot), since_ns=0))
    held = replace(held, checks=CHECKED.checks) if snapshot == 2 else held
    epoch = publish(world, held, snapshot, rows=10)
    assert epoch.state is (EpochState.FAILED if is_rejected else EpochState.READY)
    assert ("--snapshot 4 --force" in epoch.reason) == is_rejected


def test_force_accepts_one_snapshot_and_reports_what_it_overrode() -> None:
    world = World().begin()
    publish(world, FLIGHTS, 1, rows=10_000)
    forced = publish(world, CHECKED, 2, rows=2000, force=True)
    assert forced.state is EpochState.READY
    assert ["10,000" in notice for notice in forced.notices] == [True]
    assert publish(world, CHECKED, 3, rows=1).is_rejected


def test_forced_and_ordinary_requests_are_never_merged() -> None:
    pending = new_publish_request(FLIGHTS.dataset_id, "first")
    for force in (True, False, True, False):
        notice = new_publish_request(FLIGHTS.dataset_id, "later", force=force)
        pending = pending.joined_by(notice)
        queued = pending.queued_like(notice)
        assert queued is not None
        assert (queued.force, queued.turn) == (force, 1 if force else 2)
    assert pending.next is not None
    assert pending.next.next is not None
    assert (pending.force, pending.next.next.next) == (False, None)


def test_polling_retries_a_rejected_snapshot_only_with_other_settings() -> None:
    world, poller = World().begin(), Poller()
    publish(world, FLIGHTS, 1)
    assert poller.is_new(world.view, FLIGHTS, "v2", world.now_ns)
    first = publish(world, FLIGHTS, 2, rows=1, by=POLLER)
    later = world.now_ns + 3600 * SECOND
    assert not poller.is_new(world.view, FLIGHTS, "v2", later)
    assert poller.is_new(world.view, FLIGHTS, "v3", later)
    again = publish(world, FLIGHTS, 2, rows=1, by=POLLER)  # The rows have not changed.
    assert [event.state for event in again.story] == [EpochState.FAILED]
    assert (again.is_rejected, again.reason) == (True, first.reason)
    assert not poller.is_new(world.view, FLIGHTS, "v3", later)
    relaxed = replace(FLIGHTS, has_default_checks=False)
    world.write(relaxed)
    assert poller.is_new(world.view, relaxed, "v3", later)
    assert publish(world, relaxed, 2, rows=1, by=POLLER).state is EpochState.READY


POLICY = Grant(table="flights", where="day IN (SELECT day FROM allowed)")
VIEW = SqlView(tenant=FLIGHTS.tenant, name="v", sql="FROM allowed")


@pytest.mark.parametrize(
    ("grants", "exempt"),
    [
        ((POLICY,), {"allowed"}),
        ((Grant(table="v"),), {"allowed"}),
        ((Grant(table="v"), Grant(table="allowed")), set()),
        ((Grant(table="flights", where="delay > 0"),), set()),
    ],
)
def test_a_permissions_table_can_shrink(grants: tuple[Grant, ...], exempt: set[str]) -> None:
    world, datasets = World().begin(), (FLIGHTS, make_dataset(name="allowed"))
    for dataset in datasets:
        publish(world, dataset, 1)
    world.write(VIEW, Role(tenant=FLIGHTS.tenant, name="r", grants=grants))
    assert {d.name for d in datasets if not publish(world, d, 2, rows=0).is_rejected} == exempt


@pytest.mark.parametrize("way", ["rejected", "forced", "permissions"])
def test_one_member_decides_for_its_epoch_set(way: str) -> None:
    world = World().begin()
    other, flights = make_dataset(name="allowed", epoch_set="s"), replace(FLIGHTS, epoch_set="s")
    publish_set(world, 1, {other: 1000, flights: 1000})
    if way == "permissions":
        world.write(Role(tenant=FLIGHTS.tenant, name="r", grants=(POLICY,)))
    poller = Poller()
    poller.is_new(world.view, other, "v2", world.now_ns)
    publish_set(world, 2, {other: 1000, flights: 1}, force=way == "forced")
    expected = 1 if way == "rejected" else 2
    assert (world.serving_number(other), world.serving_number(flights)) == (expected, expected)
    assert not poller.is_new(world.view, other, "v2", world.now_ns + 3600 * SECOND)


def test_a_set_waits_for_the_declared_checks_of_every_member() -> None:
    world = World().begin()
    other, flights = make_dataset(name="a", epoch_set="s"), replace(CHECKED, epoch_set="s")
    publish_set(world, 1, {other: 10, flights: 10})
    assert world.states(other) == world.states(flights) == [(1, "VALIDATING")]
    world.elect("master-2")
    report(world, newest(world, flights))
    assert world.states(other) == world.states(flights) == [(1, "READY")]
    assert newest(world, flights).checks is None, "a merge would copy them"


@pytest.mark.parametrize("is_temporary", [False, True])
def test_a_reported_failure_fails_the_epoch(is_temporary: bool) -> None:
    world = World().begin()
    report(world, publish(world, CHECKED, 1), "count(delay) = 4711", is_temporary=is_temporary)
    epoch = newest(world, CHECKED)
    assert (epoch.state, epoch.is_rejected) == (EpochState.FAILED, not is_temporary)
    assert "4711" in epoch.reason
    assert is_temporary or "4711" not in build_routing(world.view).failures[CHECKED.dataset_id]


def test_queries_of_other_set_members_do_not_show_the_values_of_a_rejection() -> None:
    world = World().begin()
    other, flights = make_dataset(name="a", epoch_set="s"), replace(CHECKED, epoch_set="s")
    publish_set(world, 1, {other: 10, flights: 10})
    report(world, newest(world, flights), "max(delay) = 4711")
    assert "4711" in newest(world, other).reason
    assert "4711" not in build_routing(world.view).failures[other.dataset_id]


@pytest.mark.parametrize("has_gateway", [False, True])
def test_checks_without_a_report_time_out(has_gateway: bool) -> None:
    world = World().begin()
    if has_gateway:
        world.write(gateway("g"))
    publish(world, CHECKED, 1)
    seconds = world.settings.check_seconds if has_gateway else world.settings.validate_seconds
    for step, state in ((seconds - 1, "VALIDATING"), (2, "FAILED")):
        world.now_ns += int(step * SECOND)
        world.settle()
        assert world.states(CHECKED) == [(1, state)]
    assert not newest(world, CHECKED).is_rejected


def test_the_oldest_gateway_that_reaches_the_hosts_checks() -> None:
    world = World().begin()
    for record, chosen in (
        (gateway("z"), "z"),
        (gateway("a"), "z"),
        (gateway("z", unreachable=("host-1",)), "a"),
    ):
        world.write(record)
        assert checking_gateway(world.view) == chosen
