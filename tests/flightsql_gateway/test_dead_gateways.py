"""A gateway in the place of a killed one has its slots at once; those of others it leaves."""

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
    """What a gateway that has all of the tenant's slots has in the store."""
    gateway = GatewayId(name)
    record = Gateway(
        gateway=gateway, address="", applied_revision=Revision(0), life_sign_in=seen_in
    )
    put_record(world.store, record)
    put_record(world.store, Share(tenant=ACME, gateway=gateway, slots=4))


def test_a_killed_gateways_slots_are_free_for_the_next_one_at_its_start() -> None:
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
def test_a_gateway_that_may_live_keeps_its_slots(is_here: bool) -> None:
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
