"""A gateway immediately reclaims the slots of a killed predecessor, but not those of others."""

from __future__ import annotations

import pytest
from gateway_world import World, flights

from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway, Share
from accel_dask.model.tenant import Quota
from accel_dask.system.liveness import LivenessMarker, liveness_scope

ACME = TenantId("acme")


def leave(world: World, name: str, seen_in: str) -> None:
    """Write the metastore records of a gateway that holds all of the tenant's slots."""
    gateway = GatewayId(name)
    record = Gateway(
        gateway=gateway, address="", applied_revision=Revision(0), life_sign_in=seen_in
    )
    put_record(world.store, record)
    put_record(world.store, Share(tenant=ACME, gateway=gateway, slots=4))


def test_new_gateway_reclaims_slots_of_killed_gateway() -> None:
    world = World()
    token = world.tenant("acme", Quota(concurrency=4, queue_wait_ms=1))
    world.serve("acme", {"flights": (1, [flights()])})
    leave(world, "gateway-killed", liveness_scope())
    try:
        world.start()
        (gateway,) = read_view(world.store).records(Gateway)
        assert gateway.gateway != "gateway-killed"
        with world.connect("acme", token) as connection, connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM flights")
            assert cursor.fetchall() == [(100,)]
    finally:
        world.close()


@pytest.mark.parametrize("is_here", [True, False])
def test_possibly_live_gateway_keeps_its_slots(is_here: bool) -> None:
    world = World()
    world.tenant("acme", Quota(concurrency=4))
    sign = LivenessMarker("gateway-alive")
    leave(world, "gateway-alive", sign.seen_in if is_here else "another machine/1")
    if not is_here:
        sign.close()
    try:
        world.start()
        assert read_view(world.store).find(Share, ("share", ACME, "gateway-alive")) is not None
    finally:
        world.close()
        sign.close()
