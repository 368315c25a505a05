"""No host is ever overcommitted by placements, quota changes, or both concurrently."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from invariants import broken_promises
from memory_store import MemoryStore
from simulated_world import World, make_dataset, shard_task
from store_support import etcd_members, fresh_settings

from accel_dask import admin
from accel_dask.errors import CommitConflict, ConfigError, QuotaExceeded
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.records import commit_records, put_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, Requirement, apply_commit, unchanged
from accel_dask.model.guarantees import (
    promises,
    quota_commit,
    quotas_unchanged,
)
from accel_dask.model.ids import EpochNumber, Revision, ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker, worker_path
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.moves.demand import hosts_for_memory
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.reconcile import Reconciler

pytestmark = pytest.mark.property

TENANTS = tuple(TenantId(f"t{n}") for n in range(4))
HOSTS = tuple(WorkerId(f"h{n}") for n in range(2))
SHARD_BYTES = 50 * MIB


def a_host(worker: WorkerId) -> Worker:
    return Worker(
        worker=worker,
        host="127.0.0.1",
        memory_bytes=1000 * MIB,
        cores=2,
        shard_dir=f"/dev/shm/{worker}",
        in_memory=True,
        enforcement="",
        version="0",
    )


def a_quota(executor_mib: int, cpu_percent: int, *, is_pinned: bool = True) -> Quota:
    return Quota(
        memory_bytes_per_host=executor_mib * MIB + 10 * SHARD_BYTES,
        executor_memory_bytes=executor_mib * MIB,
        cpu_guarantee_percent=cpu_percent,
        suspend_after_ms=0 if is_pinned else 1000,
    )


def start() -> ClusterView:
    """Return a view with two hosts and four tenants that have no shards yet."""
    records = (
        *(a_host(host) for host in HOSTS),
        *(Tenant(tenant=tenant, quota=a_quota(100, 20)) for tenant in TENANTS),
    )
    commit = Commit(requirements=(), changes=tuple(map(Put, records)), because="the start")
    return apply_commit(ClusterView(Revision(0), {}), commit)


def place(view: ClusterView, tenant: TenantId, host: WorkerId) -> Commit | None:
    """Place one shard of the tenant on the host if it fits, as the master would."""
    shard = ShardId(f"s-{tenant}-{host}")
    if Ledger(view, tenant).shortage(host, [shard]):
        return None
    placement = Placement(
        tenant=tenant, dataset=f"d{host}", epoch=EpochNumber(1), hosts=((shard, (host,)),)
    )
    requirements: tuple[Requirement, ...] = (
        unchanged(view, placement.path),
        quotas_unchanged(view),
    )
    return Commit(requirements=requirements, changes=(Put(placement),), because="placed")


def place_on(store: StateStore, tenant: TenantId, host: WorkerId) -> bool:
    """Place a shard, retrying after conflicts, and return whether it fit."""
    while (commit := place(read_view(store), tenant, host)) is not None:
        with suppress(CommitConflict):
            commit_records(store, commit)
            return True
    return False


QUOTAS = st.tuples(
    st.sampled_from(TENANTS),
    st.sampled_from((50, 300, 450, 900)),
    st.sampled_from((0, 60, 150)),
    st.booleans(),
).map(lambda t: ("quota", t[0], a_quota(t[1], t[2], is_pinned=t[3])))
PLACES = st.tuples(st.just("place"), st.sampled_from(TENANTS), st.sampled_from(HOSTS))


@settings(max_examples=300)
@given(steps=st.lists(st.tuples(QUOTAS | PLACES, st.integers(0, 3)), max_size=25))
def test_stale_decisions_never_overcommit_host(
    steps: list[tuple[tuple[str, TenantId, object], int]],
) -> None:
    history = [start()]
    for (kind, tenant, what), age in steps:
        seen, now = history[max(0, len(history) - 1 - age)], history[-1]
        commit: Commit | None
        if kind == "quota":
            assert isinstance(what, Quota)
            try:
                commit = quota_commit(seen, Tenant(tenant=tenant, quota=what))
            except QuotaExceeded:
                continue
        else:
            commit = place(seen, tenant, WorkerId(str(what)))
        if commit is None:
            continue
        # Only the master places shards, and fencing guarantees that it sees all placements.
        if kind == "place" and [*seen.records(Placement)] != [*now.records(Placement)]:
            continue
        try:
            after = apply_commit(now, commit)
        except CommitConflict:
            continue
        history.append(after)
        assert broken_promises(after) == ()
        assert_each_tenant_can_run(after)


def assert_each_tenant_can_run(view: ClusterView) -> None:
    """Check from the records alone that each tenant fits on its hosts beside the pinned ones."""
    for host in view.records(Worker):
        here = {p.tenant for p in view.records(Placement) if host.worker in p.by_host}
        quotas = {t.tenant: t.quota for t in view.records(Tenant) if t.tenant in here}
        for tenant in here:
            running = [q for name, q in quotas.items() if q.is_pinned or name == tenant]
            assert sum(quota.executor_memory_bytes for quota in running) <= host.memory_bytes
            assert sum(quota.cpu_guarantee_percent for quota in running) <= 100 * host.cores


def test_draining_generation_counts_until_gone() -> None:
    view = start()
    plan = ExecutorPlan(
        worker=HOSTS[0],
        tenant=TENANTS[0],
        generation=1,
        attachments=(),
        quota=a_quota(700, 20),
    )
    view = apply_commit(view, Commit(requirements=(), changes=(Put(plan),), because=""))
    assert promises(view)[HOSTS[0]].memory_bytes == 700 * MIB
    with pytest.raises(QuotaExceeded, match=r"t0: .*host h0 .* 1000.0 MiB"):
        quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(1001, 20)))
    # This tenant is not on the host.
    quota_commit(view, Tenant(tenant=TENANTS[1], quota=a_quota(1001, 20)))
    with pytest.raises(QuotaExceeded, match="cpu_guarantee_percent"):
        quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(100, 201)))


def test_quota_cannot_grow_while_host_is_down() -> None:
    view = start()
    placed = place(view, TENANTS[0], HOSTS[0])
    assert placed is not None
    view = apply_commit(view, placed)
    away = Commit(requirements=(), changes=(Delete(worker_path(HOSTS[0])),), because="it is lost")
    view = apply_commit(view, away)
    with pytest.raises(QuotaExceeded, match=r"t0: .*memory.*host h0 .* offline"):
        quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(101, 20)))
    with pytest.raises(QuotaExceeded, match=r"t0: .*cpu_guarantee_percent .* offline"):
        quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(100, 21)))
    quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(90, 10)))
    # This tenant is not on the host.
    quota_commit(view, Tenant(tenant=TENANTS[1], quota=a_quota(900, 150)))
    back = Commit(requirements=(), changes=(Put(a_host(HOSTS[0])),), because="it is back")
    quota_commit(apply_commit(view, back), Tenant(tenant=TENANTS[0], quota=a_quota(900, 150)))


def test_overcommitted_host_accepts_only_lower_quotas() -> None:
    plans = (
        ExecutorPlan(
            worker=HOSTS[0],
            tenant=tenant,
            generation=1,
            attachments=(),
            quota=a_quota(100, 20),
        )
        for tenant in TENANTS
    )
    smaller = replace(a_host(HOSTS[0]), memory_bytes=300 * MIB)
    commit = Commit(
        requirements=(),
        changes=(*map(Put, plans), Put(smaller)),
        because="it came back smaller",
    )
    view = apply_commit(start(), commit)
    assert broken_promises(view) == ("host h0 has promised 400.0 MiB and offers 300.0 MiB",)
    quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(50, 20)))
    with pytest.raises(QuotaExceeded):
        quota_commit(view, Tenant(tenant=TENANTS[0], quota=a_quota(101, 20)))


def crowded(*, has_shard_store: bool = False, hosts: int = 1) -> World:
    """Return a world whose hosts have 1,024 MiB, in which a default executor takes 384 MiB."""
    world = World(check_from_scratch=False).begin(hosts=hosts)
    for host in tuple(world.view.records(Worker)):
        world.write(replace(host, has_shard_store=has_shard_store))
    return world


def serve(world: World, tenant: str, mib: int = 1, shard: str = "", **quota: int) -> str:
    """Publish one shard for a new tenant. Return the reason for a failure, or an empty string."""
    dataset, shard_id = make_dataset(tenant), ShardId(shard or f"shard-of-{tenant}")
    world.write(Tenant(tenant=TenantId(tenant), quota=Quota(**quota)), dataset)
    world.publish(dataset, [shard_task(shard_id, mib * MIB)])
    for placement in world.view.records(Placement, tenant):
        world.load(placement.workers_of(shard_id)[0], shard_id, mib * MIB)
    world.settle()
    failure = world.view.last_failure(dataset.dataset_id)
    return failure.reason if failure else ""


def pin(world: World, tenant: str) -> None:
    pinned = Tenant(tenant=TenantId(tenant), quota=Quota(suspend_after_ms=0))
    world.apply(quota_commit(world.view, pinned))


def test_unpinned_tenants_share_the_room_of_the_largest() -> None:
    world = crowded()
    assert [serve(world, f"t{n}", cpu_guarantee_percent=90) for n in range(5)] == [""] * 5
    assert serve(world, "large", executor_memory_bytes=600 * MIB) == ""
    (promised,) = promises(world.view).values()
    assert (promised.memory_bytes, promised.cpu_percent) == (606 * MIB, 90)
    pin(world, "t0")
    with pytest.raises(QuotaExceeded, match=r"t1.*host-1.*990.0 MiB.*1374.0 MiB.*suspend_after_ms"):
        pin(world, "t1")


@pytest.mark.parametrize(
    ("quota", "advised"),
    [
        ({"memory_bytes_per_host": 400 * MIB}, {"memory_bytes_per_host"}),
        ({"memory_bytes_on_all_hosts": MIB}, {"memory_bytes_on_all_hosts"}),
        ({"cpu_guarantee_percent": 60}, {"cpu_guarantee_percent", "suspend_after_ms"}),
        ({"executor_memory_bytes": 600 * MIB}, {"executor_memory_bytes", "suspend_after_ms"}),
    ],
)
def test_refusal_advises_only_the_settings_that_help(
    quota: dict[str, int], advised: set[str]
) -> None:
    world = crowded()
    assert serve(world, "pinned", suspend_after_ms=0, cpu_guarantee_percent=150) == ""
    advice = serve(world, "new", 100, **quota).rpartition(". ")[2]
    assert {name for name in asdict(Quota()) if re.search(rf"\b{name}\b", advice)} == advised


def test_files_exceed_memory_only_with_a_shard_store() -> None:
    world = crowded()
    assert serve(world, "a", 300) == serve(world, "b", 300) == ""
    assert "store_dir" in serve(world, "c", 300)
    world = crowded(has_shard_store=True)
    assert [serve(world, name, 300) for name in "abcde"] == [""] * 5
    # While a file is loaded, the largest tenant must still be able to resume.
    assert "340.0 MiB" in serve(world, "f", 341)
    with pytest.raises(QuotaExceeded, match=r"684.0 MiB.*1368.0 MiB"):
        pin(world, "a")


def test_file_that_a_pinned_tenant_shares_is_not_releasable() -> None:
    world = crowded(has_shard_store=True)
    assert serve(world, "a", 100, "shared") == serve(world, "b", 50) == ""
    assert serve(world, "pinned", 100, "shared", suspend_after_ms=0) == ""
    assert promises(world.view)[WorkerId("host-1")].releasable == {"shard-of-b"}


def test_failing_shard_store_stops_further_overcommitment() -> None:
    world = crowded(has_shard_store=True)
    assert serve(world, "a", 300) == serve(world, "b", 300) == ""
    world.write(replace(next(world.view.records(Worker)), shard_store_problem="It is full."))
    assert "shard store" in serve(world, "c", 300)


def test_placement_and_autoscaling_follow_running_tenants() -> None:
    world = crowded(hosts=2)
    for name in "abcd":
        serve(world, name)
    assert hosts_for_memory(world.view, 1.0) == 2
    for host in ("host-1", "host-2"):
        for one in tuple(world.view.records(Executor)):
            world.write(replace(one, is_suspended=one.worker == host))
        serve(world, f"near-{host}")
        assert [p.by_host.keys() for p in world.view.records(Placement, f"near-{host}")] == [{host}]
    world.write(*(replace(one, is_suspended=True) for one in world.view.records(Executor)))
    assert hosts_for_memory(world.view, 1.0) == 1


def test_load_repeats_no_decision_about_other_tenants() -> None:
    def decisions_for_one_more(tenants: int) -> int:
        world, reconciler = crowded(), Reconciler()
        for number in range(tenants):
            serve(world, f"t{number}")
        reconciler.commits(world.round())
        before = reconciler.decided
        serve(world, "last")
        reconciler.commits(world.round())
        return reconciler.decided - before

    assert decisions_for_one_more(6) == decisions_for_one_more(1)


@pytest.fixture(scope="module")
def etcd() -> Iterator[EmbeddedEtcd]:
    with etcd_members() as running:
        yield running


@pytest.fixture(params=["memory", "etcd"])
def store(request: pytest.FixtureRequest) -> Iterator[StateStore]:
    if request.param == "memory":
        with MemoryStore() as opened:
            yield opened
    else:
        endpoints = request.getfixturevalue("etcd").endpoints
        with open_store(fresh_settings(*endpoints)) as opened:
            yield opened


def _wanted(step: int, seed: int) -> dict[str, int]:
    """Return a varying quota. Together, the tenants' quotas far exceed a host's capacity."""
    return {
        "executor_memory_bytes": (150 + 90 * ((step * 7 + seed * 3) % 9)) * MIB,
        "cpu_guarantee_percent": 10 + 20 * ((step + seed) % 7),
        "memory_bytes_per_host": 1000 * MIB,
    }


def test_racing_operators_and_master_keep_guarantees(store: StateStore) -> None:
    for host in HOSTS:
        put_record(store, a_host(host))
    for tenant in TENANTS:
        admin.create_tenant(store, tenant, a_quota(100, 20))
        # All tenants share a host from the start, so each operator eventually exceeds its capacity.
        assert place_on(store, tenant, HOSTS[0])
    changed: list[bool] = []
    placed: list[bool] = []
    gate = threading.Barrier(len(TENANTS) + 1)

    failures: list[BaseException] = []

    def operator(tenant: TenantId, seed: int) -> None:
        gate.wait()
        for step in range(8):
            with suppress(QuotaExceeded):
                admin.change_quota(store, tenant, **_wanted(step, seed))
                changed.append(True)
            assert broken_promises(read_view(store)) == ()

    def master() -> None:
        gate.wait()
        placed.extend(
            place_on(store, TENANTS[step % 4], HOSTS[step // 4 % 2]) for step in range(40)
        )

    def guarded(work: Callable[..., None], *arguments: object) -> None:
        try:
            work(*arguments)
        except BaseException as error:  # noqa: BLE001 - a thread's, for the test to see
            failures.append(error)

    threads = [
        threading.Thread(target=guarded, args=(operator, tenant, seed))
        for seed, tenant in enumerate(TENANTS)
    ]
    threads.append(threading.Thread(target=guarded, args=(master,)))
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert failures == []
    assert any(placed)
    assert 0 < len(changed) < 8 * len(TENANTS)
    assert broken_promises(read_view(store)) == ()


def test_concurrent_changes_to_different_fields_both_apply(store: StateStore) -> None:
    admin.create_tenant(store, "acme")
    fields = ("cpu_weight", "concurrency", "queue_length", "deadline_ms", "cpu_limit_percent")
    threads = [
        threading.Thread(target=admin.change_quota, args=(store, "acme"), kwargs={field: 77})
        for field in fields
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    found = read_view(store).tenant(TenantId("acme"))
    assert found is not None
    assert [getattr(found.quota, field) for field in fields] == [77] * len(fields)


def test_invalid_quota_changes_are_rejected(store: StateStore) -> None:
    admin.create_tenant(store, "acme")
    with pytest.raises(ConfigError, match="cpu_wait"):
        admin.change_quota(store, "acme", cpu_wait=1)
    with pytest.raises(ConfigError, match="cpu_weight must be at most 10000"):
        admin.change_quota(store, "acme", cpu_weight=10_001)
    with pytest.raises(ConfigError, match="nobody"):
        admin.change_quota(store, "nobody", cpu_weight=1)
