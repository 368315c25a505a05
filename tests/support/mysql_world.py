"""Fixtures that provide a MySQL gateway per module and a connection per test."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pymysql
import pytest
from gateway_world import World, flights
from mysql_cases import TABLES, connect

from accel_dask.model.member import WireProtocol

HIDDEN = "only_rival_knows"


@pytest.fixture(scope="module")
def gateway() -> Iterator[World]:
    """Start a gateway at which `acme` has `t`, `u` and `flights`, and `rival` has `secrets`."""
    world = World(protocol=WireProtocol.MYSQL)
    for tenant, tables in (
        ("acme", {**TABLES, "flights": flights(rows=3000)}),
        ("rival", {"secrets": pa.table({HIDDEN: [HIDDEN]})}),
    ):
        world.tenant(tenant)
        executor = world.serve(tenant, {name: (1, [rows]) for name, rows in tables.items()})
        executor.database.execute("SET GLOBAL TimeZone = 'UTC'")
    world.start()
    yield world
    world.close()


@pytest.fixture
def client(gateway: World) -> Iterator[pymysql.Connection]:
    with connect(gateway.port) as connection:
        yield connection
