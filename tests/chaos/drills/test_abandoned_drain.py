"""The master dies while Dask is retiring a worker."""

from __future__ import annotations

import os
import signal

import pytest
from drill import Drill
from freezing import frozen

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.moves import draining_hosts
from accel_dask.model.serving.executor import Executor

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def test_drain_ends_with_the_master_that_began_it(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(workers=2), host_lease_seconds=60)
    orders = drill.serve()
    client = drill.client(orders)
    (retiring,) = {executor.worker for executor in cluster.view.records(Executor)}
    (other,) = cluster.view.workers.keys() - {retiring}
    incarnation = cluster.view.workers[retiring].create_revision
    # The other host cannot load the replicas, so the retirement keeps waiting.
    with frozen(cluster.pids()[other]), cluster.dask_client() as dask:
        dask.loop.add_callback(dask.scheduler.retire_workers, names=[retiring])
        cluster.mirror.wait_for(lambda view: retiring in draining_hosts(view), 30)
        os.kill(cluster.pids()["scheduler"], signal.SIGKILL)
        cluster.mirror.wait_for(lambda view: not draining_hosts(view), 30)
    assert cluster.view.workers[retiring].create_revision == incarnation
    row = orders.write()
    cluster.publish("acme", "orders")
    client.wait_for(row)
    drill.expect_status()
    assert client.errors == []
