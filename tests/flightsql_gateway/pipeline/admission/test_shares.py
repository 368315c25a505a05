"""Shares during a metastore outage: a gateway stops, or continues without a confirmed lease."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing

import pytest
from memory_store import MemoryStore

from accel_dask.errors import ResourceExhausted
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway, Share
from accel_dask.model.slot_shares import Holding, next_move
from accel_dask.model.tenant import Quota, Tenant
from flightsql_gateway.pipeline.admission.slot_shares import Shares
from flightsql_gateway.pipeline.admission.slots import AdmissionController, Slot
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor

ACME = TenantId("acme")


class FakeLease:
    lease_id = 0

    def __init__(self) -> None:
        self.until = time.monotonic() + 1000
        self.is_gone = False
        self.is_silent = False

    def valid_until(self) -> float:
        return self.until

    def is_lost(self) -> bool:
        return self.is_gone

    def is_unanswered(self) -> bool:
        return self.is_silent


@pytest.fixture
def lease() -> FakeLease:
    return FakeLease()


@pytest.fixture
def shares(lease: FakeLease) -> Iterator[Shares]:
    with MemoryStore() as store:
        put_record(store, Tenant(tenant=ACME, quota=Quota(concurrency=3)))
        gateway = GatewayId("g")
        put_record(store, Gateway(gateway=gateway, address="", applied_revision=Revision(0)))
        found = Shares(store)
        found.serve(gateway, AdmissionController(limit=found.limit))
        found.leased(lease)  # type: ignore[arg-type]
        found.applied(read_view(store))
        found.decide()
        yield found


def test_scarce_slot_moves_from_idle_holder_to_waiting_gateway() -> None:
    with MemoryStore() as store:
        put_record(store, Tenant(tenant=ACME, quota=Quota(concurrency=1)))
        for name, slots, wanted, served_at in (("a", 1, 3, 1), ("b", 0, 0, 2), ("c", 0, 0, 3)):
            gateway = GatewayId(name)
            put_record(store, Gateway(gateway=gateway, address="", applied_revision=Revision(0)))
            share = Share(
                tenant=ACME, gateway=gateway, slots=slots, wanted=wanted,
                served_at=Revision(served_at),
            )  # fmt: skip
            put_record(store, share)
        served: list[str] = []
        for _ in range(60):
            for name in "abc":
                view = read_view(store)
                shares = tuple(view.records(Share, ACME))
                own = next(share for share in shares if share.gateway == name)
                holding = Holding(
                    tenant=ACME, gateway=own.gateway, held=own.slots, running=0, wanted=3
                )
                move = next_move(view, holding, shares)
                if move.share is not None:
                    put_record(store, move.share)
                    if move.share.slots > own.slots:
                        served.append(name)
        turns = {name: served.count(name) for name in "abc"}
        assert min(turns.values()) >= 5
        assert max(turns.values()) - min(turns.values()) <= 2, turns


@pytest.mark.parametrize("concurrency", [1, 2, 4])
def test_user_who_fills_one_gateway_does_not_block_others_at_another(
    concurrency: int, lease: FakeLease
) -> None:
    quota = Quota(concurrency=concurrency, queue_wait_ms=0)
    with MemoryStore() as store, closing(CancelMonitor()) as monitor:
        put_record(store, Tenant(tenant=ACME, quota=quota))
        gateways: dict[str, tuple[Shares, AdmissionController]] = {}

        def add(name: str) -> None:
            gateway, shares = GatewayId(name), Shares(store)
            put_record(store, Gateway(gateway=gateway, address="", applied_revision=Revision(0)))
            admission = AdmissionController(
                limit=shares.limit, users_elsewhere=shares.users_elsewhere
            )
            shares.serve(gateway, admission)
            shares.leased(lease)  # type: ignore[arg-type]
            gateways[name] = shares, admission
            settle()

        def settle() -> None:
            for one, _ in [*gateways.values()] * 3:
                one.applied(read_view(store))
                one.decide()

        def admit(name: str, user: str) -> Slot:
            scope = monitor.open(lambda: False, time.monotonic() + 100, "")
            return gateways[name][1].admit(ACME, quota, scope, user)

        add("a")
        for _ in range(concurrency):
            admit("a", "flood")
        add("b")
        assert gateways["b"][0].limit(ACME, quota) == 0
        with pytest.raises(ResourceExhausted):
            admit("b", "flood")
        admit("b", "ann")
        settle()  # With one slot, the share of "a" is now 0, although its query still runs.
        assert gateways["a"][0].limit(ACME, quota) < concurrency
        admit("a", "ann").release()
        lease.is_gone = True
        for name in gateways:
            with pytest.raises(ResourceExhausted):
                admit(name, "ben")


def test_share_applies_while_lease_is_valid(shares: Shares, lease: FakeLease) -> None:
    assert shares.limit(ACME, Quota(concurrency=3)) == 3
    assert shares.limit(ACME, Quota(concurrency=2)) == 2, "a lower quota holds at once"
    assert not shares.store_unreachable()
    lease.until = time.monotonic() - 1
    assert shares.limit(ACME, Quota(concurrency=3)) == 0


def test_expired_lease_admits_queries_only_if_metastore_is_unreachable(
    shares: Shares, lease: FakeLease
) -> None:
    lease.until = time.monotonic() - 1
    lease.is_silent = True
    assert shares.limit(ACME, Quota(concurrency=3)) == 3
    assert shares.limit(TenantId("without"), Quota()) == 1, "it had none when the store went away"
    assert shares.store_unreachable()
    lease.is_gone = True
    assert shares.limit(ACME, Quota(concurrency=3)) == 0


def test_new_lease_starts_without_shares(shares: Shares) -> None:
    shares.leased(FakeLease())  # type: ignore[arg-type]
    assert shares.limit(ACME, Quota(concurrency=3)) == 0
