"""`accel-dask status --check` and the health checks while a real cluster's processes lose etcd."""

from __future__ import annotations

import json
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from free_ports import free_port
from http_requests import fetch
from store_support import FaultyProxy
from typer.testing import CliRunner
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, run_query

from accel_dask.cli.main import app
from accel_dask.config import GatewaySettings
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.connect import open_store
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.serving.executor import Executor
from flightsql_gateway.app import GatewayApp

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(600)]


def expect(cluster: LocalAccelCluster, exit_code: int, *conditions: str) -> None:
    """Wait until the status has this exit code, and exactly these conditions."""
    config, seen = str(cluster.directory / "accel.toml"), []

    def is_expected() -> bool:
        time.sleep(0.3)  # Polling without a pause would compete with the cluster for the CPU.
        done = CliRunner().invoke(app, ["status", "--check", "--json", "--config", config])
        seen.append((done.exit_code, {one["code"] for one in json.loads(done.stdout)["problems"]}))
        return seen[-1] == (exit_code, set(conditions))

    try:
        wait_until(is_expected, 90)
    except AssertionError:
        pytest.fail(f"The status is {seen[-1]}, not {exit_code, conditions}.")


def test_status_agrees_with_the_queries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lakehouse, port = Lakehouse(tmp_path), free_port()
    rows = [lakehouse.write("orders", 1)]
    with LocalAccelCluster() as cluster, FaultyProxy(cluster.settings.store.endpoints[0]) as proxy:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(lakehouse.dataset("acme", "orders"))
        cluster.publish("acme", "orders")

        def query() -> object:
            return run_query(
                cluster.gateway_urls[0],
                "acme",
                token,
                CHECK.format(table="orders"),
                use_cache=False,
            )

        def cut_off() -> None:
            proxy.refuse = True
            proxy.cut()

        settings = GatewaySettings(port=0, http_port=0, metrics_port=free_port(), lease_seconds=3)
        with (
            closing(
                open_store(replace(cluster.settings.store, endpoints=(proxy.address,)))
            ) as etcd,
            closing(GatewayApp(settings, etcd)) as gateway,
        ):
            gateway.start()
            wait_until(lambda: len(cluster.view.of(KnownGateway)) == 2)
            expect(cluster, 0)
            cut_off()
            expect(cluster, 1, "GATEWAY_UNREGISTERED")
            assert fetch(settings.metrics_port, "/healthz")[0] == 200
            proxy.refuse = False
            expect(cluster, 0)
            wait_until(lambda: not gateway.routing.may_be_outdated())
        expect(cluster, 0)

        cluster.stop_process("worker-0", kill=True)
        expect(cluster, 2, "NO_HOST", "DATASET_LOST")
        with monkeypatch.context() as patched:
            patched.setenv("ACCEL_STORE_ENDPOINTS", proxy.address)
            patched.setenv("ACCEL_HOST_HTTP_PORT", str(port))
            cluster.start_worker(0)
        wait_until(lambda: cluster.view.workers, 120)
        wait_until(lambda: fetch(port, "/readyz")[0] == 200, 120)
        assert query() == rows
        expect(cluster, 0)

        cut_off()
        wait_until(lambda: not cluster.view.workers and not cluster.view.of(Executor), 120)
        expect(cluster, 1, "DATASET_IN_GRACE_PERIOD")
        assert query() == rows
        assert fetch(port, "/healthz")[0] == 200
        proxy.refuse = False
        expect(cluster, 0)
        wait_until(lambda: fetch(port, "/readyz")[0] == 200, 120)
