"""Unchanged records cost no work. Work is measured in executed lines of Python, not in time."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest
from memory_store import MemoryStore
from resting_master import resting_master, store_at_rest
from simulated_world import SECOND, World, make_dataset
from simulator.population import SOURCE_VERSION, Shape, view_at_rest

from accel_dask.config import GatewaySettings
from accel_dask.metastore.base import MAX_REQUEST_BYTES
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.member import Gateway, Share
from accel_dask.model.serving.executor import Executor
from accel_dask.scheduler_plugin.epochs.poller import Poller
from flightsql_gateway.app import GatewayApp

FEW = Shape(hosts=4, tenants=4, datasets=2, shards=2, poll_seconds=3600)
MANY = replace(FEW, hosts=30, tenants=30, datasets=8)


def lines_run(work: Callable[[], object]) -> int:
    lines, before = 0, sys.gettrace()

    def count(*_: object) -> object:
        nonlocal lines
        lines += 1
        return count

    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(before)
    return lines


def noise(view: ClusterView, number: int) -> list[Record]:
    """Return the records that an idle cluster keeps writing."""
    executor = next(view.records(Executor))
    return [
        Gateway(gateway="other", address="", applied_revision=number),
        Share(tenant=executor.tenant, gateway="other", slots=number),
        replace(executor, resident_bytes=number),
    ]


def of_master(shape: Shape) -> int:
    with closing(MemoryStore()) as store:
        store_at_rest(store, shape)
        with resting_master(store) as master:
            counts = []
            for number in range(5):
                for record in noise(master.view, number):
                    master.receive(record)
                counts.append(lines_run(master.round))
    return min(counts)  # Periodic work may fall into one of the samples.


def of_gateway(shape: Shape) -> int:
    world, counts = World(view_at_rest(shape), check_each=False), []
    with closing(MemoryStore()) as store, closing(GatewayApp(GatewaySettings(), store)) as app:
        for number in range(5):
            dataset = replace(next(world.view.records(Dataset)), poll_seconds=number)
            world.write(dataset, *noise(world.view, number))
            counts.append(lines_run(partial(app.routing._apply, world.view)))
    return min(counts)


@pytest.mark.parametrize("work", [of_master, of_gateway])
def test_idle_work_is_independent_of_dataset_count(work: Callable[[Shape], int]) -> None:
    assert work(MANY) <= 1.1 * work(FEW)


def test_overdue_sources_are_polled_fairly() -> None:
    view, poller, asked = view_at_rest(FEW), Poller(), []
    for hour in range(1, 17):
        dataset = next(poller.due(view, hour * 3600 * SECOND))
        poller.is_new(view, dataset, SOURCE_VERSION, hour * 3600 * SECOND)
        poller.due(view, hour * 3600 * SECOND)
        asked.append(dataset)
    assert asked == 2 * [*view.records(Dataset)]


def test_the_report_of_ten_thousand_failing_polls_fits_the_store() -> None:
    dataset, poller = next(view_at_rest(FEW).records(Dataset)), Poller()
    for number in range(10_000):
        poller.record_failure(replace(dataset, name=f"table_{number}"), 10**18, "x" * 1000)
    report = poller.report(10**18)
    assert report.polls
    assert len(encode(report)) < MAX_REQUEST_BYTES


def test_retained_epoch_is_not_reevaluated_before_expiry() -> None:
    world, dataset = World().begin(), make_dataset(retain_seconds=100)
    world.declare(dataset)
    for sequence, shard in enumerate("ab", start=1):
        world.publish(dataset, [shard], sequence)
        world.settle()
    decided = world.followers.reconciler.decided
    for number in range(3):
        world.write(*noise(world.view, number))
        world.now_ns += 30 * SECOND
        assert not world.decisions()
    assert world.followers.reconciler.decided == decided
    world.now_ns += 30 * SECOND
    assert world.decisions()
