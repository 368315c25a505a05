"""Drill 5: all hosts restart while the source is down, in a cluster without a shard store."""

from __future__ import annotations

import pytest
from drill import Drill

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.cluster import ClusterView
from accel_dask.model.serving.placement import Placement

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def hosts(view: ClusterView) -> list[str]:
    return [worker for placement in view.records(Placement) for worker in placement.by_host]


def test_returning_host_keeps_the_only_good_copy(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(workers=2), host_lease_seconds=4, shard_store_store_dir="")
    orders = drill.serve(replicas=1)
    client = drill.client(orders)
    (first,) = hosts(cluster.view)
    (second,) = set(cluster.view.workers) - {first}
    with orders.down():
        cluster.stop_process(first, kill=True)
        cluster.mirror.wait_for(lambda view: hosts(view) == [second], 90)
        cluster.stop_process(second, kill=True)
        cluster.mirror.wait_for(lambda view: not view.workers, 90)
        cluster.start_worker(int(first[-1]))
        cluster.mirror.wait_for(lambda view: hosts(view) == [first], 90)
        client.wait_for()

        # The host also returns to a cluster in which its replacement is alive, but has no file.
        cluster.start_worker(int(second[-1]))
        cluster.stop_process(first, kill=True)
        cluster.mirror.wait_for(lambda view: hosts(view) == [second], 90)
        client.wait_for_error()
        cluster.start_worker(int(first[-1]))
        cluster.mirror.wait_for(lambda view: first in view.workers, 180)
        client.wait_for()
        cluster.mirror.wait_for(lambda view: not view.ready_shards(first), 90)
        drill.expect_status()
