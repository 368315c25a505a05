"""Drill 6: all processes and all memory are lost while the source is down."""

from __future__ import annotations

import shutil

import pytest
from drill import Drill
from stored_copies import copies_in
from waiting import wait_until

from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.serving.replica import Replica, ReplicaState

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def test_shards_and_rollups_come_back_from_the_store(drill: Drill) -> None:
    cluster = drill.start()
    rollup = Rollup(name="by_version", dimensions=("version",), measures=("sum(value)",))
    orders = drill.serve(rollups=(rollup,))
    keyed = drill.serve("keyed", "rival", distribute_by="part", buckets=2)
    cluster.wait_for_rollups("acme", "orders")
    clients = [drill.client(orders), drill.client(keyed)]
    store = cluster.directory / "shard-store"
    files = {replica.shard_id for replica in cluster.view.records(Replica)}
    assert len(files) == 4
    wait_until(lambda: {copy.stem for copy in copies_in(store)} == files, 60)

    def origins() -> list[str]:
        view = cluster.view
        return [one.reason for one in view.records(Replica) if view.is_ready(one)]

    with orders.down(), keyed.down():
        drill.cut_power()
        drill.restore_power()
        for client in clients:
            client.wait_for()
        wait_until(lambda: origins() == ["copied from the shard store"] * 4, 60)
        drill.expect_status()

        # After `down` and a reboot, one tenant's copies have been replaced with another's.
        cluster.close()
        shutil.rmtree(drill.shard_dir(""))
        for copy in copies_in(store / "acme"):
            shutil.copyfile(copies_in(store / "rival")[0], copy)
        cluster.start()
        clients[1].wait_for()
        wait_until(lambda: "signature" in drill.status().text("REPAIR_FAILING"), 60)
        assert drill.status().codes[0] == "REPAIR_FAILING"
        assert any(one.state is not ReplicaState.READY for one in cluster.view.records(Replica))
    clients[0].wait_for()
    wait_until(lambda: len({copy.read_bytes() for copy in copies_in(store)}) == 4, 60)
    assert not [one for one in drill.status().codes if one != "SOME_QUERIES_FAILED"]
