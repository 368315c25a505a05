"""Drill 1: etcd loses its quorum, for longer than `frozen_serving_seconds`."""

from __future__ import annotations

import re

import pytest
from drill import Drill
from http_requests import fetch
from waiting import wait_until

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.system.access import read_token

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

LIMIT_SECONDS = 35


def test_queries_run_until_the_limit_of_the_gateways(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(masters=3), gateway_frozen_serving_seconds=LIMIT_SECONDS)
    orders, idle = drill.serve(), drill.serve(tenant="idle")
    client = drill.client(orders)
    client.wait_for()
    (gateway,) = cluster.view.records(KnownGateway)

    def seconds_left() -> float:
        _, text = fetch(gateway.http_port, "/metrics", read_token(cluster.settings.web.token_file))
        return float(re.findall(r"\naccel_gateway_serving_seconds_left (.+)", text)[0])

    for member in (1, 2):
        cluster.etcd.pause(member)
    status = drill.expect_status("ETCD_NO_QUORUM")
    assert status.exit_code == 1
    assert 0 < int(re.findall(r"stop in (\d+) s", status.text("ETCD_NO_QUORUM"))[0]) < LIMIT_SECONDS

    wait_until(lambda: seconds_left() < 10, LIMIT_SECONDS)  # All leases have run out.
    assert drill.query(idle) == idle.results[-1]
    client.wait_for()
    assert fetch(gateway.http_port, "/readyz")[0] == 200
    assert client.errors == []

    assert "frozen_serving_seconds" in client.wait_for_error()
    assert seconds_left() == 0
    assert fetch(gateway.http_port, "/readyz")[0] == 503
    status = drill.expect_status("ETCD_NO_QUORUM", "NO_GATEWAY", "GATEWAY_UNREGISTERED")
    assert status.exit_code == 2
    assert "queries have stopped" in status.text("ETCD_NO_QUORUM")

    for member in (1, 2):
        cluster.etcd.resume(member)
    client.wait_for()
    drill.expect_status()
