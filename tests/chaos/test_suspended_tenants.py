"""Suspended executors in a real cluster: queries, a publish, a restart and a lost metastore."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace

import psutil
import pytest
from drill import Drill, Source
from waiting import wait_until

from accel_dask.admin.tenants import change_quota
from accel_dask.client.session import connect
from accel_dask.local.cluster import LocalOptions
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Spread
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan
from accel_dask.model.tenant import Quota

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def wait_suspended(drill: Drill) -> set[Executor]:
    """Wait until all executors are suspended, and return their records."""

    def is_suspended() -> bool:
        # A record can still describe the previous suspension, so check the processes too.
        family = psutil.Process().children(recursive=True)
        with suppress(psutil.NoSuchProcess):
            if not any(process.name().startswith("ad-") for process in family):
                return all(one.is_suspended for one in drill.cluster.view.records(Executor))
        time.sleep(0.3)
        return False

    wait_until(is_suspended, 90)
    return {one.without_process() for one in drill.cluster.view.records(Executor)}


def resume_ms(drill: Drill, source: Source, salt: int) -> float:
    """Run a query that no cache has seen, check its result, and return its `resume_ms`."""
    url, token = drill.cluster.gateway_urls[0], drill.tokens[source.tenant]
    with connect(url, user=source.tenant, token=token) as session:
        sql = f"SELECT count(value + part) + {salt} AS n FROM {source.name}"
        # With `session.sql`, the request for the result's schema would resume the executor.
        result = dict(session.batch({"n": sql}))["n"]
        assert result.to_pandas()["n"].tolist() == [1000 + salt]
        return result.provenance.resume_ms


def test_suspended_tenant_is_served_and_published(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(workers=1))
    drill.tokens["acme"] = cluster.create_tenant("acme", replace(Quota(), suspend_after_ms=500))
    orders = drill.serve(cold=ColdPolicy.ALLOW)
    before = wait_suspended(drill)
    status = drill.expect_status()
    assert {row["state"] for row in status.summary["executors"]} == {"SUSPENDED"}
    assert resume_ms(drill, orders, 1) > 0
    assert wait_suspended(drill) == before

    row = orders.write()
    cluster.publish("acme", "orders")
    assert drill.query(orders) == row
    wait_suspended(drill)
    cluster.etcd.pause(0)
    try:
        assert resume_ms(drill, orders, 2) > 0
    finally:
        cluster.etcd.resume(0)


def test_cold_distributed_and_restarted_executors_resume(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(workers=2), host_lease_seconds=4)
    drill.tokens["acme"] = cluster.create_tenant("acme", replace(Quota(), suspend_after_ms=500))
    spread = drill.source("orders")
    spread.write(files=4)
    fields = {"spread": Spread.SPREAD, "shard_target_bytes": 1, "checks": ("count(*) = 1000",)}
    cluster.create_dataset(spread.dataset(**fields))
    cluster.publish("acme", "orders")
    cold = drill.serve("history", cold=ColdPolicy.ALLOW, hot_shards=0)

    def pids(view: ClusterView, kind: ExecutorKind) -> dict[str, int]:
        plans = {plan.path[1:] for plan in view.records(ExecutorPlan) if plan.kind is kind}
        return {one.worker: one.pid for one in view.records(Executor) if one.path[1:] in plans}

    def resume(source: Source, kind: ExecutorKind, hosts: int, salt: int) -> None:
        """Check that a query gives new processes to the executors of `kind` on so many hosts."""
        records = wait_suspended(drill)
        before = pids(cluster.view, kind).items()
        assert resume_ms(drill, source, salt) > 0
        cluster.mirror.wait_for(lambda view: len(pids(view, kind).items() - before) >= hosts, 90)
        assert wait_suspended(drill) == records

    resume(spread, ExecutorKind.HOT, 2, 1)
    resume(cold, ExecutorKind.COLD, 1, 2)

    # Only one of these tenants fits on a host, so a restart leaves the other one suspended.
    replicated = [drill.serve("copies", tenant, replicas=2) for tenant in ("acme", "other")]
    percent = 100 * min(host.record.cores for host in cluster.view.workers.values())
    for tenant in drill.tokens:
        change_quota(cluster.store, tenant, suspend_after_ms=600_000, cpu_guarantee_percent=percent)
    old = {one.incarnation for one in cluster.view.records(Executor)}
    cluster.stop_process("worker-0", kill=True)
    cluster.start_worker(0)

    def never_started(view: ClusterView) -> list[Executor]:
        new = (one for one in view.records(Executor, "worker-0") if one.incarnation not in old)
        return [one for one in new if one.is_suspended and not one.pid]

    cluster.mirror.wait_for(never_started, 90)
    drill.expect_status()
    cluster.stop_process("worker-1", kill=True)
    cluster.mirror.wait_for(lambda view: list(view.workers) == ["worker-0"], 90)
    for source in (*replicated, cold, spread):
        drill.client(source).wait_for(source.results[-1], count=1)
