"""Dataset staleness, its effect on load priority, and how it is reported."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from simulated_world import SECOND, World, make_dataset, shard_task

from accel_dask.admin import check_dataset
from accel_dask.cli.dataset.settings import change_settings
from accel_dask.errors import ConfigError, SourceUnavailable
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.freshness import urgency
from accel_dask.model.ids import EpochNumber
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.epochs.opening import open_epoch, refuse
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.status.metrics import AccelCollector
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status.tables import dataset_note

FLIGHTS = make_dataset(max_staleness_seconds=40.0, poll_seconds=1.0)


@pytest.fixture
def world() -> World:
    world = World().begin(hosts=1)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a"])
    world.settle()
    return world


def row(world: World) -> Any:
    return summarize(world.view, world.now_ns).datasets[0]


def fail_publish(world: World) -> None:
    request = world.request(FLIGHTS)
    world.apply(refuse(world.round(), request, SourceUnavailable("down")))


def order(epoch: int, shard: str) -> LoadOrder:
    return LoadOrder(
        tenant=FLIGHTS.tenant,
        dataset=FLIGHTS.name,
        epoch=EpochNumber(epoch),
        task=shard_task(shard),
        threads=1,
        max_file_bytes=1,
    )


def test_data_age_follows_commit_time_without_staleness(world: World) -> None:
    world.now_ns += 9000 * SECOND
    world.request(FLIGHTS)
    planned = world.planned(FLIGHTS, [shard_task("b")], 2)
    snapshot = replace(planned.snapshot, committed_ns=world.now_ns - 3600 * SECOND)
    world.apply(open_epoch(world.round(), replace(planned, snapshot=snapshot)))
    world.settle()
    assert row(world).data_seconds == pytest.approx(3600, abs=30)
    assert (row(world).stale_seconds, row(world).is_late) == (0, False)


def test_staleness_counts_from_the_first_notice_through_failures_until_ready(world: World) -> None:
    for _ in range(2):
        fail_publish(world)
        world.now_ns += 25 * SECOND
    world.publish(FLIGHTS, ["b"], sequence=2)
    state = summarize(world.view, world.now_ns)
    assert "50 s behind its source with a max_staleness of 40 s: epoch 4 LOADING" in state.headline
    assert dataset_note(row(world)).startswith("stale for 50 s of 40 s allowed; epoch 4")
    metrics = {s.name: s.value for m in AccelCollector(lambda: state).collect() for s in m.samples}
    assert metrics["accel_dataset_staleness_seconds"] == 50
    assert metrics["accel_dataset_max_staleness_seconds"] == 40
    world.settle()
    assert row(world).stale_seconds == 0


def test_failing_polls_count_as_staleness(world: World) -> None:
    poller = Poller()
    for _ in range(3):
        poller.record_failure(FLIGHTS, world.now_ns, "down")
        world.now_ns += 20 * SECOND
    report = poller.report(world.now_ns)
    assert report is not None
    world.write(report)
    assert (row(world).stale_seconds, row(world).is_late) == (60, True)


@pytest.mark.parametrize(
    ("clock", "loading", "expected"), [(0, 0, 0), (10, 1, 0.5), (999, 0, 1), (-999, 5, 0.25)]
)
def test_urgency_grows_with_age_even_on_a_host_whose_clock_is_behind(
    world: World, clock: int, loading: int, expected: float
) -> None:
    world.publish(FLIGHTS, ["b"], sequence=2)
    assert urgency(world.view, order(2, "b"), world.now_ns + clock * SECOND, loading) == expected


def test_missing_serving_shard_is_immediately_urgent(world: World) -> None:
    assert urgency(world.view, order(1, "a"), world.now_ns, 0) == 0
    world.write(delete=[replica.path for replica in world.view.records(Replica)])
    assert urgency(world.view, order(1, "a"), world.now_ns, 0) == 1


def test_a_shard_that_is_read_cold_meanwhile_is_never_urgent(world: World) -> None:
    placement, load = world.view.placement(FLIGHTS.dataset_id, EpochNumber(1)), order(1, "a")
    assert placement is not None
    replicas = [replica.path for replica in world.view.records(Replica)]
    world.write(replace(placement, warming=(load.task.shard_id,)), delete=replicas)
    assert urgency(world.view, load, world.now_ns, 999) is None


def test_failed_publish_is_retried_with_backoff(world: World) -> None:
    poller, tried = Poller(), []
    for second in range(200):
        if poller.is_new(world.view, FLIGHTS, "2", world.now_ns):
            tried.append(second)
            fail_publish(world)
        world.now_ns += SECOND
    assert tried == [0, 3, 7, 15, 31, 63, 124, 185]


@pytest.mark.parametrize("text", ["0", "-1", "nan", "inf", "soon", ""])
def test_max_staleness_must_be_a_time(world: World, text: str) -> None:
    with pytest.raises(ConfigError, match="max_staleness"):
        check_dataset(world.view, change_settings(FLIGHTS, [f"max_staleness={text}"]))
