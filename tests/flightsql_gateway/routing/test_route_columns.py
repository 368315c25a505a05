"""A publish keeps the objects for unchanged columns, which every statement compares."""

from __future__ import annotations

from contextlib import closing

from gateway_world import World, flights

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId

FLIGHTS = DatasetId(TenantId("acme"), "flights")


def test_new_epoch_shares_the_columns_only_if_they_are_equal() -> None:
    with closing(World()) as world:
        world.tenant("acme")
        world.serve("acme", {"flights": (1, [flights()])})
        world.start()
        routes = [world.app.pipeline.routing.current().datasets[FLIGHTS]]
        for epoch, retyped in ((2, ()), (3, (Column(name="id", type="DOUBLE"),))):
            world.serve(
                "acme", {"flights": (epoch, [flights()])}, generation=epoch, retyped=retyped
            )
            routes.append(world.app.pipeline.routing.current().datasets[FLIGHTS])
    assert [route.epoch for route in routes] == [1, 2, 3]
    assert routes[1].columns is routes[0].columns
    assert routes[2].columns[0].type == "DOUBLE"
