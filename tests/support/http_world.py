"""Fixtures for the HTTP protocol: an in-process gateway with a result cache, and its clients."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import httpx
import pyarrow as pa
import pytest
from gateway_world import World, flights

from accel_dask.config import GatewaySettings, QueryLogSettings
from accel_dask.metastore.records import put_record
from accel_dask.model.access.roles import Grant, Role
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota, User


@contextmanager
def http_world(
    quota: Quota | None = None, query_log: QueryLogSettings | None = None, **settings: Any
) -> Iterator[World]:
    """Start a gateway for `acme` (flights in two shards, carriers) and `rival` (secrets)."""
    world = World(
        settings=GatewaySettings(port=0, **settings),
        protocol=WireProtocol.HTTP,
        query_log=query_log,
    )
    world.tenant("acme", quota)
    world.tenant("rival")
    carriers = pa.table({"carrier": ["C0", "C1", "C2"], "name": ["Ann", "Ben", "Cat"]})
    rows = flights()
    world.serve(
        "acme", {"flights": (1, [rows.slice(0, 60), rows.slice(60)]), "carriers": (1, [carriers])}
    )
    world.serve("rival", {"secrets": (1, [pa.table({"secret": [42]})])})
    world.start()
    try:
        yield world
    finally:
        world.close()


def add_user(world: World, name: str, *rights: str | Grant) -> str:
    """Create a user of `acme` with the given built-in roles and grants, and return the token."""
    tenant, token = TenantId("acme"), f"secret-of-{name}"
    roles = [one for one in rights if isinstance(one, str)]
    if grants := tuple(one for one in rights if isinstance(one, Grant)):
        roles.append(f"role_of_{name}")
        put_record(world.store, Role(tenant=tenant, name=roles[-1], grants=grants))
    user = User.with_token(name, tenant, token)
    put_record(world.store, replace(user, roles=tuple(sorted(roles))))
    world.wait_applied()
    return token


def client_of(url: str, token: str = "secret-of-acme") -> httpx.Client:
    """Return a client for a gateway without TLS. It sends `token` with every request."""
    headers = {"authorization": f"Bearer {token}"}
    # Loading the trust store would take longer than most tests.
    return httpx.Client(base_url=url, headers=headers, timeout=60, trust_env=False, verify=False)


@pytest.fixture
def world() -> Iterator[World]:
    with http_world() as made:
        yield made


@pytest.fixture
def client(world: World) -> Iterator[httpx.Client]:
    """Return a client of the user `acme`."""
    with client_of(world.url) as made:
        yield made
