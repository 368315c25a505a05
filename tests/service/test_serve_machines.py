"""A cluster that is set up as the deployment guide says, with loopback addresses as machines."""

from __future__ import annotations

import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from waiting import wait_until
from whole_cluster import is_alive

from accel_dask.config import load_settings
from accel_dask.errors import StoreUnavailable
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.records import read_view
from accel_dask.model.member import Gateway, Worker
from accel_dask.system.launch import dying_with_parent

pytestmark = [pytest.mark.cluster, pytest.mark.chaos]
COMMAND = (sys.executable, "-m", "accel_dask.cli")


class Machines:
    """Runs `accel-dask` for the machines of one cluster and for its administrator."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        self.hosts = [f"{network}.{index}" for index in range(1, 5)]
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.admin = directory / "prod" / "admin" / "accel.toml"

    def run(self, *arguments: str) -> str:
        environ = {**os.environ, "ACCEL_CONFIG": str(self.admin), "COLUMNS": "200"}
        done = subprocess.run(
            (*COMMAND, *arguments), cwd=self.directory, env=environ, capture_output=True,
            text=True, timeout=150, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def serve(self, host: str, **environ: str) -> None:
        environ["ACCEL_HOST_SHARD_DIR"] = str(self.directory / "shards" / host)
        environ["ACCEL_GATEWAY_SHUTDOWN_DELAY_SECONDS"] = "0"
        environ["ACCEL_HOST_SHUTDOWN_SECONDS"] = "0"
        with (self.directory / f"{host}.log").open("ab") as log:
            self.running[host] = subprocess.Popen(
                dying_with_parent((*COMMAND, "serve", "--config", f"prod/{host}/accel.toml")),
                cwd=self.directory, env={**os.environ, **environ}, stdout=log, stderr=log,
            )  # fmt: skip

    def log(self, host: str) -> str:
        return (self.directory / f"{host}.log").read_text()

    def wait_for(self, *, workers: int, gateways: int) -> None:
        def counts() -> tuple[int, int]:
            view = read_view(store)
            return len(view.of(Worker)), len(view.of(Gateway))

        with open_store(load_settings(self.admin).store) as store:
            wait_until(lambda: _responds(counts) == (workers, gateways), 150)

    def stop(self, host: str) -> None:
        process = self.running[host]
        family = psutil.Process(process.pid).children(recursive=True)
        process.terminate()
        assert process.wait(150) == 0, self.log(host)
        wait_until(lambda: not any(map(is_alive, family)))


def _responds(call: Callable[[], object]) -> object:
    time.sleep(0.2)
    with suppress(StoreUnavailable):
        return call()
    return None


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    found = Machines(tmp_path)
    yield found
    for host, process in found.running.items():
        process.kill()
        process.wait()
        print(host, found.log(host)[-3000:], sep="\n")


def test_machines_start_in_any_order_and_stop_cleanly(machines: Machines) -> None:
    first, second, third, added = machines.hosts
    machines.run(
        *("cluster", "init", "prod", "--master", f"{first},{second},{third}"),
        *("--worker", first, "--gateway", first, "--data-dir", str(machines.directory / "data")),
    )
    machines.run("cluster", "add", "prod", "--worker", added)
    machines.serve(added)
    wait_until(lambda: "Connecting to etcd" in machines.log(added), 100)
    machines.running[added].send_signal(signal.SIGHUP)
    machines.serve(first, ACCEL_GATEWAY_PROCESSES="2")
    machines.serve(second)  # Two of three etcd members are a quorum.
    machines.wait_for(workers=2, gateways=2)

    (machines.directory / "orders").mkdir()
    pq.write_table(pa.table({"n": range(1000)}), machines.directory / "orders" / "0.parquet")
    token = re.search(r"token (\S+)", machines.run("tenant", "create", "acme"))
    assert token is not None
    machines.run("dataset", "create", "acme.orders", "--parquet", "orders", "--publish")
    query = ("query", "--user", "acme", "--token", token[1], "SELECT sum(n) FROM orders")
    assert "499500" in machines.run(*query).replace(",", "")

    processes = psutil.Process(machines.running[first].pid).children()
    machines.running[first].send_signal(signal.SIGHUP)
    assert "499500" in machines.run(*query).replace(",", "")
    assert [process for process in processes if not is_alive(process)] == []
    for host in (added, first, second):
        machines.stop(host)
