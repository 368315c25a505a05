"""Drill 8: a frozen process is reported as frozen, and is restarted."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from drill import Drill
from free_ports import free_port
from freezing import freeze, thaw
from waiting import PROMPT_SECONDS, wait_until
from whole_cluster import is_alive

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.member import Gateway
from accel_dask.system.launch import dying_with_parent

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

FROZEN_SECONDS = 2


def descendant(root: int, part: str) -> psutil.Process:
    """Return the oldest descendant of `root` whose command line contains `part`."""
    family = psutil.Process(root).children(recursive=True)
    return next(process for process in family if part in " ".join(process.cmdline()))


@pytest.mark.parametrize("processes", [1, 2])
def test_serve_restarts_a_frozen_gateway(drill: Drill, processes: int) -> None:
    cluster = drill.start()
    client, port = drill.client(drill.serve()), free_port()
    drill.configure(
        serve_frozen_seconds=FROZEN_SECONDS,
        gateway_lease_seconds=3,
        gateway_processes=processes,
        gateway_port=port,
        gateway_metrics_port=free_port(),
        gateway_http=False,
        gateway_shutdown_delay_seconds=0,
    )
    command = (sys.executable, "-m", "accel_dask.cli", "serve", "gateway")
    config = f"--config={cluster.directory / 'accel.toml'}"
    with subprocess.Popen(dying_with_parent((*command, config))) as serve:
        try:
            wait_until(lambda: len(cluster.view.of(KnownGateway)) == 1 + processes, 120)
            gateways = psutil.Process(serve.pid).children()
            with socket.create_connection(("127.0.0.1", port), PROMPT_SECONDS) as connected:
                freeze(serve.pid)  # The status must be checked before the restart.
                freeze(gateways[0].pid)
                assert str(port) in drill.expect_status("GATEWAY_FROZEN").text("GATEWAY_FROZEN")
                thaw(serve.pid)
                wait_until(lambda: not is_alive(gateways[0]))
                with suppress(ConnectionError):
                    while processes == 1 and connected.recv(4096):  # A timeout would be a hang.
                        pass
            wait_until(lambda: len(cluster.view.of(Gateway)) == 1 + processes, 120)
            drill.expect_status()
            assert all(map(is_alive, gateways[1:]))
            if processes == 1:  # The service manager must learn that a sole process has died.
                psutil.Process(serve.pid).children()[0].kill()
            else:
                serve.terminate()
            assert serve.wait(120) == (128 + signal.SIGKILL if processes == 1 else 0)
        finally:
            serve.kill()
    client.wait_for()
    assert client.errors == []


def test_every_other_frozen_process_is_replaced(drill: Drill) -> None:
    options = LocalOptions(frozen_seconds=FROZEN_SECONDS)
    cluster = drill.start(
        options, serve_frozen_seconds=FROZEN_SECONDS, host_lease_seconds=4, master_lease_seconds=3
    )
    orders = drill.serve()
    client, pids = drill.client(orders), cluster.pids()
    nanny = pids["worker-0"]

    victims = [descendant(nanny, "zygote"), descendant(nanny, "spawn_main")]
    victims.append(psutil.Process(cluster.etcd.pids()[0]))
    for victim in victims:
        os.kill(victim.pid, signal.SIGSTOP)
    wait_until(lambda: not any(map(is_alive, victims)), 60)
    row = orders.write()
    drill.expect_status()
    cluster.publish("acme", "orders")
    client.wait_for(row)
    assert cluster.pids() == pids, "the loss of etcd must not look like a freeze"

    victims = [psutil.Process(pids["scheduler"]), psutil.Process(nanny)]
    for victim in victims:
        os.kill(victim.pid, signal.SIGSTOP)
    wait_until(lambda: not any(map(is_alive, victims)), 60)
    row = orders.write()
    client.wait_for(seconds=180)
    drill.expect_status()
    cluster.publish("acme", "orders")
    client.wait_for(row)
