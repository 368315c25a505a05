"""When a host that has started counts as caught up, so that a rolling upgrade may continue."""

from __future__ import annotations

import pytest
from simulated_world import World, make_dataset

from accel_dask.model.ids import WorkerId
from accel_dask.model.member import LEADER_PATH
from accel_dask.worker_plugin.readiness import ASSIGNMENT_SECONDS, why_behind

FLIGHTS = make_dataset(replicas=2)
SECOND_HOST = WorkerId("host-2")


def serving(hosts: int) -> World:
    world = World().begin(hosts=hosts)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a", "b"])
    world.settle()
    return world


@pytest.mark.parametrize("with_files", [False, True])
def test_restarted_host_is_behind_until_it_serves_its_shards(with_files: bool) -> None:
    world = serving(hosts=2)
    assert not why_behind(world.view, SECOND_HOST, 0)
    world.host_down(SECOND_HOST, with_files=with_files)
    world.settle()
    world.host_up(SECOND_HOST)
    reason = why_behind(world.view, SECOND_HOST, 3600)
    assert "2" in reason
    assert "acme" not in reason
    assert "flights" not in reason
    world.settle()
    assert not why_behind(world.view, SECOND_HOST, 0)
    world.publish(FLIGHTS, ["c"], sequence=2)
    assert not why_behind(world.view, SECOND_HOST, 0), "only serving epochs count"


def test_new_host_waits_for_the_assignment_of_missing_replicas() -> None:
    world = serving(hosts=1)
    world.host_up(SECOND_HOST)
    assert why_behind(world.view, SECOND_HOST, 0)
    assert not why_behind(world.view, SECOND_HOST, ASSIGNMENT_SECONDS)
    world.write(delete=[LEADER_PATH])
    assert why_behind(world.view, SECOND_HOST, ASSIGNMENT_SECONDS)


def test_spare_host_has_caught_up_immediately() -> None:
    world = serving(hosts=2)
    world.host_up("host-3")
    assert not why_behind(world.view, WorkerId("host-3"), 0)
