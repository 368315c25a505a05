"""One gateway loses etcd while the rest of a real cluster keeps working."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest
from shipped_defaults import as_marked, executes_repeats
from store_support import FaultyProxy
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse

from accel_dask.config import GatewaySettings
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.records import delete_record
from accel_dask.model.member import Gateway, WireProtocol
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.tenant import User
from flightsql_gateway.app import GatewayApp

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(600)]

SETTINGS = GatewaySettings(port=0, postgres=True, postgres_port=0, http_port=0, lease_seconds=3)


@executes_repeats
def test_gateway_without_etcd_serves_until_something_changes(tmp_path: Path) -> None:
    lakehouse = Lakehouse(tmp_path)
    first = lakehouse.write("orders", 1)
    with LocalAccelCluster() as cluster:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(lakehouse.dataset("acme", "orders"))
        cluster.publish("acme", "orders")
        with (
            FaultyProxy(cluster.settings.store.endpoints[0]) as proxy,
            closing(
                open_store(replace(cluster.settings.store, endpoints=(proxy.address,)))
            ) as etcd,
            closing(GatewayApp(as_marked(SETTINGS), etcd)) as app,
        ):
            app.start()
            name = app._registration.gateway

            def query() -> tuple[int, ...]:
                url = app.urls[WireProtocol.POSTGRES]
                with psycopg.connect(url, user="acme", password=token) as connection:
                    return connection.execute(CHECK.format(table="orders")).fetchone()

            def cut_off() -> None:
                wait_until(lambda: name in cluster.view.names(Gateway), 120)
                wait_until(lambda: not app._shares.store_unreachable(), 120)
                proxy.refuse = True
                proxy.cut()
                wait_until(lambda: name not in cluster.view.names(Gateway), 120)

            def assert_refusal() -> None:
                wait_until(app.why_not_ready, 120)
                with pytest.raises(psycopg.OperationalError):
                    query()

            cut_off()
            assert (query(), app.why_not_ready()) == (first, "")
            second = lakehouse.write("orders", 2)
            cluster.publish("acme", "orders")
            assert_refusal()

            proxy.refuse = False
            at_rest = cluster.mirror.wait_for(lambda view: len(view.of(ExecutorPlan)) == 1, 120)
            wait_until(lambda: app.routing.view.revision >= at_rest.revision, 120)
            cut_off()
            assert (query(), app.why_not_ready()) == (second, "")
            delete_record(cluster.store, (User.KIND, "acme"))
            assert_refusal()
