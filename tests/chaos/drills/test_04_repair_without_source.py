"""Drill 4: a host is lost, and another is drained, while the source is down."""

from __future__ import annotations

import pytest
from drill import Drill
from stored_copies import copies_in
from waiting import wait_until

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.serving.replica import Replica

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def origins(drill: Drill) -> dict[str, str]:
    """Map each host that has a ready replica to where its file came from."""
    view = drill.cluster.view
    return {one.worker: one.reason for one in view.records(Replica) if view.is_ready(one)}


def test_peers_repair_and_drain_while_the_source_and_the_store_are_down(drill: Drill) -> None:
    (store := drill.directory / "not-a-directory").touch()
    cluster = drill.start(
        LocalOptions(workers=3), host_lease_seconds=4, shard_store_store_dir=store
    )
    orders = drill.serve(replicas=2)
    client = drill.client(orders)
    assert str(store) in drill.expect_status("SHARD_STORE_FAILING").text("SHARD_STORE_FAILING")
    lost, survivor = sorted(origins(drill))
    (spare,) = set(cluster.view.workers) - {lost, survivor}
    with orders.down():
        drill.lose_host(lost)
        wait_until(lambda: origins(drill).get(spare) == f"copied from host {survivor}", 90)
        cluster.start_worker(int(lost[-1]))
        cluster.mirror.wait_for(lambda view: lost in view.workers, 90)
        drained = drill.command("worker", "drain", survivor)
        assert drained.exit_code == 0, drained.output
        assert origins(drill).keys() == {lost, spare}
        client.wait_for()
        assert not client.errors

        # Now nothing has the file.
        drill.lose_host(lost)
        drill.lose_host(spare)
        assert drill.command("worker", "resume", survivor).exit_code == 0
        wait_until(lambda: "REPAIR_FAILING" in drill.status().codes, 90)
        status = drill.status()
        assert status.codes[0] == "REPAIR_FAILING"
        assert str(orders.directory) in status.text("REPAIR_FAILING")
        assert "shard store" in status.text("REPAIR_FAILING")
        assert " left" not in status.text("DATASET_LOST")
    store.unlink()
    client.wait_for()
    wait_until(lambda: copies_in(store), 90)
    wait_until(lambda: drill.status().codes == ["REPLICAS_MISSING"], 120)
