"""Suspended executors in a real cluster: queries, a publish and a lost metastore."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace

import psutil
import pytest
from drill import Drill, Source
from waiting import wait_until

from accel_dask.client.session import connect
from accel_dask.local.cluster import LocalOptions
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.serving.executor import Executor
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
