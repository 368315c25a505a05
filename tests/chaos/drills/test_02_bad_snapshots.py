"""Drill 2: a polled directory loses its rows, and a column becomes all NULL."""

from __future__ import annotations

import os
import signal

import pytest
from drill import Drill, Source
from waiting import wait_until

from accel_dask.errors import SnapshotRejected
from accel_dask.local.cluster import LocalOptions
from accel_dask.model.datasets.dataset import ColdPolicy, Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]


def newest(drill: Drill, source: Source) -> Epoch:
    return drill.cluster.view.epochs_of(source.dataset().dataset_id)[-1]


def wait_rejected(drill: Drill, source: Source, text: str) -> None:
    wait_until(lambda: (e := newest(drill, source)).is_rejected and text in e.reason, 90)
    assert text in drill.expect_status("SNAPSHOT_REJECTED").text("SNAPSHOT_REJECTED")


def test_bad_snapshots_are_not_served(drill: Drill) -> None:
    drill.start()
    orders = drill.serve(rows=10_000, poll_seconds=0.5)
    client, good = drill.client(orders), orders.results[0]
    for rows, null_values, text in (
        (1000, False, "1,000 rows"),
        (0, False, " 0 rows"),
        (10_000, True, "'value'"),
    ):
        orders.write(rows, null_values=null_values)
        wait_rejected(drill, orders, text)
    rejected = newest(drill, orders).number
    client.wait_for(good, count=20)  # This takes longer than the first retry of a failed publish.
    assert newest(drill, orders).number == rejected
    done = drill.command("publish", orders)
    assert isinstance(done.exception, SnapshotRejected)
    assert all(text in str(done.exception) for text in ("'value'", "10,000", "--force"))
    assert set(client.results) == {good}

    client.wait_for(orders.write(9000))
    drill.expect_status()

    small = orders.write(2000)
    wait_rejected(drill, orders, "2,000 rows")
    done = drill.command("publish", orders, "--force")
    assert done.exit_code == 0, done.output
    assert "9,000" in done.output
    client.wait_for(small)
    drill.expect_status()
    orders.write(10)
    wait_rejected(drill, orders, "10 rows")
    assert drill.query(orders) == small
    assert not client.errors


def test_declared_checks_on_two_hosts_with_cold_shards(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(workers=2, gateways=2))
    orders = drill.source()
    good = orders.write(3000, files=3)
    checks = ("unique(part)", "count(*) >= 0.9 * previous(count(*))", "count(value) = count(*)")
    cluster.create_dataset(
        orders.dataset(
            checks=checks,
            has_default_checks=False,
            spread=Spread.SPREAD,
            shard_target_bytes=1,
            cold=ColdPolicy.ALLOW,
            hot_shards=2,
        )
    )
    assert len(cluster.publish("acme", "orders").epoch.shards) == 3
    client = drill.client(orders, gateway=1)
    client.wait_for(good, count=1)

    orders.write(2400, files=3, null_values=True)
    (orders.directory / "3.parquet").write_bytes((orders.directory / "0.parquet").read_bytes())
    with pytest.raises(SnapshotRejected) as failed:
        cluster.publish("acme", "orders")
    assert "800 duplicate keys" in str(failed.value)
    assert "count(value) = 0, count(*) = 3200" in str(failed.value)
    orders.write(2400, files=3)
    with pytest.raises(SnapshotRejected) as failed:
        cluster.publish("acme", "orders")
    assert "count(*) = 2400, previous(count(*)) = 3000" in str(failed.value)
    client.wait_for_error()  # The file of the served epoch's cold shard has been overwritten.
    drill.expect_status("COLD_SHARDS_UNREADABLE", "SNAPSHOT_REJECTED")
    assert set(client.results) == {good}

    # Neither gateway can report, and then only one of them continues.
    client.close()
    grown = orders.write(3300, files=3)
    first, second = (cluster.pids()[f"gateway-{index}"] for index in range(2))
    os.kill(first, signal.SIGSTOP)
    os.kill(second, signal.SIGSTOP)
    try:
        drill.command("publish", orders, "--no-wait")
        wait_until(lambda: newest(drill, orders).state is EpochState.VALIDATING, 90)
        cluster.stop_process("gateway-0", kill=True)
    finally:
        os.kill(second, signal.SIGCONT)
    drill.client(orders, gateway=1).wait_for(grown)
