"""Which masters may lead, and how hosts without a Dask connection get their loads."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from dataclasses import replace
from itertools import accumulate

import pytest
from memory_store import MemoryStore
from simulated_world import SECOND, World, wanted_load
from store_support import eventually

from accel_dask.metastore.leadership import Campaign
from accel_dask.metastore.records import delete_record, ensure_meta, put_record, read_view
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import Leader, Master
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.scheduler_plugin.candidacy import Candidacy
from accel_dask.scheduler_plugin.direct_loads import (
    GRACE_SECONDS,
    Disconnections,
    direct_load_commits,
)
from accel_dask.worker_plugin.following import greeting_delay, scheduler_to_join

ONE, TWO = WorkerId("host-1"), WorkerId("host-2")


def master(name: str, *, is_reachable: bool = False) -> Master:
    return Master(
        master=name,
        address=f"tcp://{name}",
        version="1",
        protocol=1,
        dask_version="2026.1.0",
        is_reachable=is_reachable,
    )


@pytest.fixture
def store() -> Iterator[MemoryStore]:
    with MemoryStore() as opened:
        ensure_meta(opened)
        yield opened


def may_lead_at(candidacy: Candidacy, store: MemoryStore, now: float) -> bool:
    candidacy.update(read_view(store), now, lambda: True)
    return candidacy.may_lead()


def test_unreachable_master_yields_only_to_a_reachable_one(store: MemoryStore) -> None:
    candidacy = Candidacy(store, master("a"), 60)
    put_record(store, master("b"))
    assert may_lead_at(candidacy, store, 0)
    assert may_lead_at(candidacy, store, 100), "hosts reach no master, so resigning is useless"
    put_record(store, master("b", is_reachable=True))
    assert may_lead_at(candidacy, store, 101), "this master's greeting may be about to arrive"
    assert not may_lead_at(candidacy, store, 106)
    candidacy.greeted(107)
    assert may_lead_at(candidacy, store, 107)
    assert master("a", is_reachable=True) in read_view(store).records(Master)
    assert may_lead_at(candidacy, store, 114)
    assert master("a") in read_view(store).records(Master)
    assert not may_lead_at(candidacy, store, 119)
    delete_record(store, master("b").path)
    assert may_lead_at(candidacy, store, 120)


def test_master_of_a_large_cluster_is_greeted_continuously(
    store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(random, "random", random.Random(0).random)
    candidacy, hosts = Candidacy(store, master("a"), 60), 1000
    put_record(store, master("b", is_reachable=True))
    seconds = {
        int(at) for _ in range(hosts) for at in accumulate((greeting_delay(hosts),), initial=0.0)
    }
    for now in range(40):
        if now in seconds:
            candidacy.greeted(now)
        assert may_lead_at(candidacy, store, now)


def test_master_record_is_written_once_restored_if_deleted_and_removed_at_close(
    store: MemoryStore,
) -> None:
    candidacy = Candidacy(store, master("a"), 60)
    may_lead_at(candidacy, store, 0)
    revision = read_view(store).revision
    may_lead_at(candidacy, store, 1)
    assert read_view(store).revision == revision
    delete_record(store, master("a").path)
    may_lead_at(candidacy, store, 2)
    assert list(read_view(store).records(Master)) == [master("a")]
    candidacy.close()
    assert not read_view(store).of(Master)


def test_leader_that_may_not_lead_hands_over(store: MemoryStore) -> None:
    is_cut = threading.Event()

    def campaign(name: str, cut: threading.Event) -> Campaign:
        leader = Leader(master=name, address="", elected_at_ns=0)
        return Campaign(store, lambda: leader, 60, may_lead=lambda: not cut.is_set())

    with campaign("a", is_cut) as first:
        eventually(lambda: first.token() is not None)
        is_cut.set()
        eventually(lambda: read_view(store).leader is None)
        with campaign("b", threading.Event()) as second:
            eventually(lambda: second.token() is not None)
            assert first.token() is None


def test_dask_worker_joins_the_leader_if_the_dask_versions_match(store: MemoryStore) -> None:
    assert scheduler_to_join(read_view(store), "tcp://given", "2026.1.0") == "tcp://given"
    put_record(store, master("a"))
    put_record(store, Leader(master="a", address="tcp://a", elected_at_ns=0))
    assert scheduler_to_join(read_view(store), "tcp://given", "2026.1.0") == "tcp://a"
    assert scheduler_to_join(read_view(store), "tcp://a", "2026.2.0") is None


def test_disconnected_host_gets_direct_loads_until_it_reconnects() -> None:
    world, disconnections = World().begin(hosts=2), Disconnections()
    loads = [wanted_load("a", ONE), wanted_load("b", TWO)]

    def run_round(*connected: WorkerId) -> dict[WorkerId, list[str]]:
        round_ = world.round()
        hosts = disconnections.observe(round_, connected)
        for commit in direct_load_commits(round_, hosts, loads):
            world.apply(commit)
        return {r.worker: [x.shard_id for x in r.loads] for r in world.view.records(DirectLoads)}

    assert run_round(ONE) == {}
    world.now_ns += int((GRACE_SECONDS + 1) * SECOND)
    assert run_round(ONE) == {TWO: ["b"]}
    revision = world.view.revision
    run_round(ONE)
    assert world.view.revision == revision
    world.elect("master-2")
    disconnections = Disconnections()
    loads[1] = replace(loads[1], wanted=replace(loads[1].wanted, shard_id="c"))
    assert run_round() == {TWO: ["c"]}, "only the other host gets a grace period"
    assert run_round(ONE, TWO) == {}
