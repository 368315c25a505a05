"""Drill 10: one host's clock is ahead of the gateway's, and another host's is behind."""

from __future__ import annotations

import base64
import json
from contextlib import closing

import pytest
from drill import Drill
from pyarrow import flight
from waiting import wait_until

from accel_dask.errors import StaleEpoch
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.tenant import Quota
from accel_dask.wire.ticket_calls import Connections

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

OFFSETS = (60, -60)
"""The offset of each host in seconds. It is much longer than the lifetime of a ticket."""
# libfaketime breaks Python's `time.sleep`, and time namespaces do not cover the wall clock. Other
# packages get the real time, because gRPC compares it with the clock of its native code.
SKEW = """
import sys, time
real = time.time_ns
def skewed():
    is_ours = sys._getframe(2).f_globals.get("__name__", "").startswith(("accel_dask", "__main__"))
    return real() + is_ours * {offset} * 10**9
time.time_ns = lambda: skewed()
time.time = lambda: skewed() / 1e9
"""


def test_tickets_work_and_expire_on_time(drill: Drill, monkeypatch: pytest.MonkeyPatch) -> None:
    start_worker = LocalAccelCluster.start_worker

    def start_skewed(cluster: LocalAccelCluster, index: int) -> None:
        (modules := drill.directory / f"clock-{index}").mkdir()
        (modules / "sitecustomize.py").write_text(SKEW.format(offset=OFFSETS[index]))
        with monkeypatch.context() as patched:
            patched.setenv("PYTHONPATH", str(modules))
            start_worker(cluster, index)

    monkeypatch.setattr(LocalAccelCluster, "start_worker", start_skewed)
    cluster = drill.start(LocalOptions(workers=2))
    drill.tokens["acme"] = cluster.create_tenant("acme", Quota(deadline_ms=10_000))
    orders = drill.source()
    row = orders.write(files=2)
    # Each host has one shard, so the coordinator forwards a ticket to the other host.
    cluster.create_dataset(orders.dataset(spread=Spread.SPREAD, shard_target_bytes=1))
    epoch = cluster.publish("acme", "orders").epoch
    client = drill.client(orders)
    client.wait_for(row)
    text = drill.expect_status("CLOCK_SKEW").text("CLOCK_SKEW")
    assert ["ahead" in line for line in text.splitlines()] == [True, False]

    with flight.connect(cluster.gateway_urls[0]) as gateway, closing(Connections()) as direct:
        login = gateway.authenticate_basic_token("acme", drill.tokens["acme"])
        options = flight.FlightCallOptions(headers=[login])

        def is_accepted(address: str, ticket: bytes) -> bool:
            try:
                return direct.read_all(address, ticket, 30).num_rows == 1
            except StaleEpoch:
                return False

        tickets = []
        for shard in epoch.shards:
            name = f"orders@{epoch.number}/{shard.shard_id}"
            body = json.dumps({"sql": "SELECT max(value) FROM orders", "shard": name}).encode()
            (result,) = gateway.do_action(("accel.ticket", body), options)
            issued = json.loads(result.body.to_pybytes())
            tickets.append((issued["executors"][0]["address"], base64.b64decode(issued["ticket"])))
            assert is_accepted(*tickets[-1])
        assert len(dict(tickets)) == len(OFFSETS)
        wait_until(lambda: not any(is_accepted(*ticket) for ticket in tickets), 30)
    assert client.errors == []
