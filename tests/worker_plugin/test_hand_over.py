"""How long a host that is shutting down waits for its replicas to move."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from memory_store import MemoryStore
from simulated_world import World, make_dataset

from accel_dask.metastore.drains import mark_draining
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.member import LEADER_PATH
from accel_dask.model.moves import draining_hosts, tenants_on
from accel_dask.model.serving.move import Drain, DrainCause
from accel_dask.worker_plugin.agent import hand_over as module


def cluster(hosts: int, replicas: int) -> World:
    world, dataset = World().begin(hosts=replicas), make_dataset(replicas=replicas)
    world.declare(dataset)
    world.publish(dataset, ["s0"])
    world.settle()
    for number in range(replicas, hosts):
        world.host_up(f"host-{number + 1}")
    return world


def stop_host(
    world: World, patched: pytest.MonkeyPatch, step: Callable[[], object], seconds: float = 600
) -> None:
    """Shut down host-1, and call `step` whenever the host polls the cluster."""

    def mark(_: object, worker: str, cause: DrainCause) -> int:
        world.write(Drain(worker=worker, cause=cause))
        return world.view.revision

    def view() -> ClusterView:
        step()
        return world.view

    patched.setattr(module, "mark_draining", mark)
    patched.setattr(module, "_POLL_SECONDS", 0)
    module.hand_over(MemoryStore(), view, "host-1", seconds, lambda: True)


def test_host_waits_until_its_replicas_have_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster(hosts=2, replicas=1)
    stop_host(world, monkeypatch, lambda: (world.reconcile(), world.host_acts("host-2")))
    assert tenants_on(world.view, "host-1") == ()


@pytest.mark.parametrize("hosts", [1, 2])
def test_host_stops_if_no_other_host_can_take_them(
    hosts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = cluster(hosts, replicas=hosts)
    stop_host(world, monkeypatch, world.settle)
    assert tenants_on(world.view, "host-1") == ("acme",)


@pytest.mark.parametrize("has_leader", [True, False])
def test_host_stops_if_the_master_does_nothing(
    has_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = cluster(hosts=2, replicas=1)
    if not has_leader:
        world.write(delete=[LEADER_PATH])
    monkeypatch.setattr(module, "_ELECTION_SECONDS", 0.01)
    stop_host(world, monkeypatch, lambda: None, 0.01 if has_leader else 600)
    assert tenants_on(world.view, "host-1") == ("acme",)


def test_host_waits_for_a_restarted_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    world, polls = cluster(hosts=2, replicas=2), iter(range(1000))
    world.host_down("host-2", with_files=True)
    world.host_up("host-2")
    world.verify_files("host-2")
    stop_host(world, monkeypatch, lambda: world.settle() if next(polls) > 9 else world.reconcile())
    assert len(world.view.ready_replicas("s0")) == 2


def test_only_the_mark_of_an_operator_outlives_the_host() -> None:
    store, record = MemoryStore(), World().begin().view.workers["host-1"].record
    lease = store.lease(60, lambda: True, lambda: None)
    put_record(store, record, lease.lease_id)
    for cause in DrainCause:
        mark_draining(store, "host-1", cause)
    assert len(read_view(store).of(Drain)) == 3
    lease.close()
    assert mark_draining(store, "host-1", DrainCause.SHUTDOWN) == 0
    view = read_view(store)
    assert [drain.cause for drain in view.records(Drain)] == [DrainCause.OPERATOR]
    assert draining_hosts(view) == {"host-1"}
