"""Administrative changes are in effect on the gateways when the call that made them returns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from gateway_world import World
from memory_store import MemoryStore
from pyarrow import flight
from waiting import LONG_SECONDS, PROMPT_SECONDS, wait_until

from accel_dask import admin
from accel_dask.errors import ConfigError, WaitTimedOut
from accel_dask.metastore.propagation import propagated
from accel_dask.metastore.records import ensure_meta, put_record, read_view
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway
from flightsql_gateway.membership import registration

STALLED = Gateway(gateway=GatewayId("gateway-1"), address="", applied_revision=Revision(0))


@pytest.fixture
def stalled() -> Iterator[MemoryStore]:
    """Return a metastore whose only gateway never applies a change."""
    with MemoryStore() as store:
        ensure_meta(store)
        put_record(store, STALLED)
        yield store


def test_changes_are_confirmed_before_the_next_periodic_report(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registration, "_REFRESH_SECONDS", LONG_SECONDS)
    with closing(World()) as world, flight.FlightClient(world.start()) as client:
        wait_until(lambda: read_view(world.store).of(Gateway))
        with propagated(world.store, PROMPT_SECONDS) as store:
            admin.create_tenant(store, "acme")
            token = admin.create_user(store, "ann", "acme", roles=["admin"])
        client.authenticate_basic_token("ann", token)

        with propagated(world.store, PROMPT_SECONDS) as store:
            admin.delete_user(store, "ann")
        with pytest.raises(flight.FlightUnauthenticatedError):
            client.authenticate_basic_token("ann", token)


def test_timeout_names_the_gateway_and_keeps_the_change(stalled: MemoryStore) -> None:
    with pytest.raises(WaitTimedOut, match=STALLED.gateway), propagated(stalled, 0) as store:
        admin.create_tenant(store, "acme")
    assert read_view(stalled).tenant(TenantId("acme"))


def test_deletion_waits_for_the_gateways(stalled: MemoryStore) -> None:
    admin.create_tenant(stalled, "acme")
    with pytest.raises(WaitTimedOut), propagated(stalled, 0) as store:
        admin.delete_tenant(store, "acme")


def test_other_writes_do_not_wait(stalled: MemoryStore) -> None:
    with propagated(stalled, 0) as store:
        put_record(store, STALLED)


def test_error_in_the_block_is_not_replaced_by_a_timeout(stalled: MemoryStore) -> None:
    def fail_after_a_change() -> None:
        with propagated(stalled, 0) as store:
            admin.create_tenant(store, "acme")
            admin.delete_user(store, "missing")

    with pytest.raises(ConfigError):
        fail_after_a_change()
