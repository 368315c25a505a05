"""A gateway that still serves queries but no longer applies metastore changes."""

from __future__ import annotations

import threading

import pytest
from memory_store import MemoryStore
from store_support import eventually

from accel_dask.config import GatewaySettings
from accel_dask.metastore.records import ensure_meta, put_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.tenant import Quota, Tenant
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.routing import cache


def test_gateway_with_hung_routing_does_not_retain_replaced_epochs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Replaced epochs are retained until all registered gateways acknowledge the switch."""
    monkeypatch.setattr(cache, "_HUNG_SECONDS", 0.5)
    may_go_on = threading.Event()
    follow = GatewayApp._forget_deleted

    def hang(app: GatewayApp, view: ClusterView) -> None:
        if view.tenant(TenantId("late")) is not None:
            may_go_on.wait(30)
        follow(app, view)

    monkeypatch.setattr(GatewayApp, "_forget_deleted", hang)
    with MemoryStore() as store:
        ensure_meta(store)
        app = GatewayApp(GatewaySettings(port=0, http=False, lease_seconds=1.0), store)
        app.start()
        try:

            def is_registered() -> bool:
                return any(read_view(store).records(Gateway))

            eventually(is_registered)
            put_record(store, Tenant(tenant=TenantId("late"), quota=Quota()))
            eventually(lambda: not is_registered())
            may_go_on.set()
            eventually(is_registered)
        finally:
            may_go_on.set()
            app.close()
