"""No host is ever overcommitted by placements, quota changes, or both concurrently."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from invariants import broken_promises
from memory_store import MemoryStore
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
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.placement.budget import Ledger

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


def a_quota(executor_mib: int, cpu_percent: int) -> Quota:
    return Quota(
        memory_bytes_per_host=executor_mib * MIB + 10 * SHARD_BYTES,
        executor_memory_bytes=executor_mib * MIB,
        cpu_guarantee_percent=cpu_percent,
        suspend_after_ms=0,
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
    st.sampled_from(TENANTS), st.sampled_from((50, 300, 450, 900)), st.sampled_from((0, 60, 150))
).map(lambda t: ("quota", t[0], a_quota(t[1], t[2])))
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
