"""Budgets on a real cluster change while queries run, and contain a tenant that exceeds them."""

from __future__ import annotations

import os
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from executor_results import query_executor
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, querying, run_query

from accel_dask import admin
from accel_dask.client import BatchResult, connect
from accel_dask.demo.fault_injection import FAULT_HOOK, fault
from accel_dask.errors import ExecutorUnavailable, MemoryLimit, QuotaExceeded
from accel_dask.executor.spec import HOOK_VARIABLE
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.ticket import EpochToken, Ticket, sign, tenant_key
from accel_dask.model.tenant import MIB, Quota
from accel_dask.worker_plugin.enforcement.kernel_files import parse_own_groups

pytestmark = pytest.mark.cluster

TABLE = "facts"
SQL = CHECK.format(table=TABLE)
QUOTA = Quota(
    memory_bytes_per_host=512 * MIB, executor_memory_bytes=128 * MIB, threads=1, suspend_after_ms=0
)
"""The tenants are pinned, because only a pinned tenant has a reservation of its own."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(HOOK_VARIABLE, FAULT_HOOK)
        with LocalAccelCluster() as running:
            yield running


@pytest.fixture(scope="module")
def tokens(cluster: LocalAccelCluster, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    lakehouse = Lakehouse(tmp_path_factory.mktemp("budgets"))
    lakehouse.write(TABLE, 1)
    found = {}
    for tenant in ("calm", "wild"):
        found[tenant] = cluster.create_tenant(tenant, QUOTA)
        cluster.create_dataset(lakehouse.dataset(tenant, TABLE))
        cluster.publish(tenant, TABLE)
    cluster.wait_routed()
    return found


def find_executor(view: ClusterView, tenant: str) -> Executor | None:
    ready = (e for e in view.records(Executor) if e.state is ExecutorState.READY)
    return next((e for e in ready if e.tenant == tenant), None)


def executor_of(cluster: LocalAccelCluster, tenant: str) -> Executor:
    found = find_executor(cluster.view, tenant)
    assert found is not None
    return found


def group_files(cluster: LocalAccelCluster, executor: Executor) -> tuple[Path, Path]:
    """Return the cgroup v1 files for the tenant's CPU weight and the executor's memory limit."""
    (host,) = cluster.view.records(Worker)
    if not host.enforcement.startswith("cgroup v1"):
        pytest.skip(f"cannot create cgroup v1 groups: {host.enforcement}")
    own = parse_own_groups(Path(f"/proc/{executor.pid}/cgroup").read_text())
    root = Path("/sys/fs/cgroup")
    return (
        root / "cpu" / Path(own["cpu"].lstrip("/")).parent / "cpu.shares",
        root / "memory" / own["memory"].lstrip("/") / "memory.limit_in_bytes",
    )


def run_at(cluster: LocalAccelCluster, executor: Executor, sql: str) -> None:
    """Run `sql` directly on an executor, bypassing the gateway's checks."""
    meta = cluster.view.meta
    assert meta is not None
    plans = cluster.view.records(ExecutorPlan)
    plan = next(plan for plan in plans if plan.path[1:] == executor.path[1:])
    attached = plan.attachments[0]
    ticket = Ticket(
        version=1,
        query_id=uuid.uuid4().hex,
        tenant=executor.tenant,
        sql=sql,
        tokens=(
            EpochToken(dataset=attached.dataset, epoch=attached.epoch, shards=(attached.shard_id,)),
        ),
        expires_at_ms=int(time.time() * 1000) + 60_000,
        timeout_ms=20_000,
        max_result_rows=1_000,
    )
    key = tenant_key(bytes.fromhex(meta.ticket_key), executor.tenant)
    query_executor(executor.address, sign(encode(ticket), key))


def test_quota_change_applies_without_executor_restart(
    cluster: LocalAccelCluster, tokens: dict[str, str]
) -> None:
    executor = executor_of(cluster, "wild")
    shares, limit = group_files(cluster, executor)
    with querying(cluster, "wild", tokens["wild"], SQL) as load:
        load.wait_more()
        before = int(limit.read_text())
        admin.change_quota(cluster.store, "wild", cpu_weight=25, memory_bytes_per_host=600 * MIB)
        wait_until(lambda: int(limit.read_text()) > before)
        wait_until(lambda: int(shares.read_text()) < 2048)
        load.wait_more()
    assert load.errors == []
    assert executor_of(cluster, "wild").pid == executor.pid
    admin.change_quota(cluster.store, "wild", cpu_weight=100, memory_bytes_per_host=512 * MIB)


def test_raising_executor_memory_fails_no_query(
    cluster: LocalAccelCluster, tokens: dict[str, str]
) -> None:
    before = executor_of(cluster, "wild")
    with querying(cluster, "wild", tokens["wild"], SQL) as load:
        load.wait_more()
        admin.change_quota(cluster.store, "wild", executor_memory_bytes=160 * MIB)
        cluster.mirror.wait_for(
            lambda view: (
                before.path not in view.entries and find_executor(view, "wild") is not None
            ),
            60.0,
        )
        load.wait_more()
    assert load.errors == []


def test_quota_cannot_overcommit_host(cluster: LocalAccelCluster, tokens: dict[str, str]) -> None:
    (host,) = cluster.view.records(Worker)
    with pytest.raises(QuotaExceeded, match=rf"calm: .*host {host.worker}"):
        admin.change_quota(
            cluster.store,
            "calm",
            executor_memory_bytes=host.memory_bytes - 64 * MIB,
            memory_bytes_per_host=host.memory_bytes,
        )
    with pytest.raises(QuotaExceeded, match="cpu_guarantee_percent"):
        admin.change_quota(cluster.store, "calm", cpu_guarantee_percent=host.cores * 100)
    assert run_query(cluster.gateway_urls[0], "calm", tokens["calm"], SQL, use_cache=False)


@pytest.mark.parametrize("mib", [540, 10_000], ids=["the kernel's to stop", "never to be had"])
def test_exceeding_memory_budget_affects_no_other_tenant(
    cluster: LocalAccelCluster, tokens: dict[str, str], mib: int
) -> None:
    calm, wild = executor_of(cluster, "calm"), executor_of(cluster, "wild")
    with querying(cluster, "calm", tokens["calm"], SQL) as load:
        load.wait_more()
        with pytest.raises((MemoryLimit, ExecutorUnavailable)):
            run_at(cluster, wild, f"SELECT {fault('memory', mib)}")
        assert run_query(cluster.gateway_urls[0], "wild", tokens["wild"], SQL, use_cache=False)
        load.wait_more()
    assert load.errors == []
    assert executor_of(cluster, "calm").pid == calm.pid


@pytest.mark.parametrize(
    ("large", "is_shared"),
    [
        ("length(string_agg({long})) AS n {source}", False),
        ("length(max({long})) AS n {source} GROUP BY value ORDER BY n LIMIT 1", True),
    ],
    ids=["own scan", "shared scan"],
)
def test_tile_that_exhausts_memory_fails_alone(
    cluster: LocalAccelCluster, tmp_path: Path, large: str, is_shared: bool
) -> None:
    tenant = "sharing" if is_shared else "pages"
    lakehouse, token = Lakehouse(tmp_path), cluster.create_tenant(tenant, QUOTA)
    rows, total, _, _ = lakehouse.write(TABLE, 1, 10_000)
    cluster.create_dataset(lakehouse.dataset(tenant, TABLE))
    cluster.publish(tenant, TABLE)
    cluster.wait_routed()
    long = f"replace(rpad(value::VARCHAR, 1000, 'x'), 'x', '{'x' * 30}')"
    tiles = {
        "rows": "count(*) AS n {source}",
        "total": "sum(value) AS n {source}",
        "large": large,
        "version": "max(version) AS n {source}",
    }
    with connect(cluster.gateway_urls[0], user=tenant, token=token) as session:

        def show(end: int) -> tuple[dict[str, BatchResult], set[str]]:
            """Return the results of the page, and the tiles that a shared scan computed."""
            parts = {"long": long, "source": f"FROM {TABLE} WHERE value < {end}"}
            page = {name: f"SELECT {sql.format(**parts)}" for name, sql in tiles.items()}
            results = dict(session.batch(page))
            shared = {one["query_id"] for one in session.receipts(len(page)) if one["shared_by"]}
            return results, {x for x in page if results[x].provenance.query_id in shared}

        # The gateway learns the page. A pause of the machine can split it, so this is repeated.
        expected = {"total", "version", *["large"] * is_shared}
        for end in range(10, 20):
            results, shared = show(end)
            assert not any(one.error for one in results.values())
            if shared == expected:
                break
        assert shared == expected
        results, shared = show(20_000)
    assert not (is_shared and shared), "the shared scan did not fail"
    assert isinstance(results.pop("large").error, MemoryLimit)
    found = {name: one.to_arrow()["n"][0].as_py() for name, one in results.items()}
    assert found == {"rows": rows, "total": total, "version": 1}


def test_killed_executor_recovers(cluster: LocalAccelCluster, tokens: dict[str, str]) -> None:
    """The kernel kills a process that exceeds its memory limit."""
    wild = executor_of(cluster, "wild")
    os.kill(wild.pid, signal.SIGKILL)
    started = time.monotonic()
    assert run_query(cluster.gateway_urls[0], "wild", tokens["wild"], SQL, use_cache=False)
    assert time.monotonic() - started < 5
    cluster.mirror.wait_for(
        lambda view: getattr(find_executor(view, "wild"), "pid", wild.pid) != wild.pid, 30.0
    )
