"""Divides a tenant's `concurrency` among the live gateways.

A share is the number of a tenant's queries that one gateway may run concurrently. Each share is
stored as a record in the metastore, and only its own gateway writes that record. The record is
deleted when the gateway's lease expires. Two rules apply:

- A share grows only if the new total of all shares does not exceed `concurrency`. The commit fails
  if the tenant or any of its shares changed concurrently. The gateway uses the additional slots
  only after the metastore has confirmed the commit.
- A share shrinks only when the gateway's running queries fit in the smaller share.

The total of the shares therefore never exceeds `concurrency`. If `concurrency` was just lowered,
the total does not exceed its previous value. A gateway with a live lease exceeds its share only by
its reserve slots (see `fair_slots.py`).

Every gateway computes the target shares from the same metastore records (see `divide`), so the
gateways agree without communicating with each other.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put, Requirement, UnchangedUnder, unchanged
from accel_dask.model.ids import GatewayId, TenantId
from accel_dask.model.member import Gateway, Share
from accel_dask.model.tenant import tenant_path

_SERVED: Final = 2**62


@dataclass(frozen=True, slots=True, order=True)
class Claim:
    """The number of query slots that one gateway requests for a tenant."""

    gateway: GatewayId
    wanted: int
    turn: int
    """The gateway's priority when there are fewer slots than gateways. Lower values come first."""


@lru_cache(maxsize=4096)
def divide(concurrency: int, claims: tuple[Claim, ...]) -> dict[GatewayId, int]:
    """Divide a tenant's `concurrency` slots among the gateways in `claims`.

    Requested slots are assigned first, with max-min fairness. If there are fewer slots than
    gateways, the gateways that have waited longest come first. Spare slots are spread evenly, so
    that an idle gateway can start a query without first requesting a slot.

    The result is cached and must not be modified.
    """
    slots = {claim.gateway: 0 for claim in claims}
    remaining = concurrency
    for claim in sorted(claims, key=lambda claim: (claim.turn, claim.gateway)):
        if claim.wanted > 0 and remaining > 0:
            slots[claim.gateway] = 1
            remaining -= 1
    unsatisfied = sorted(claim for claim in claims if claim.wanted > 1)
    while remaining > 0 and unsatisfied:
        for claim in unsatisfied[:remaining]:
            slots[claim.gateway] += 1
        remaining -= min(remaining, len(unsatisfied))
        unsatisfied = [claim for claim in unsatisfied if claim.wanted > slots[claim.gateway]]
    for _ in range(remaining if slots else 0):
        smallest = min(slots, key=lambda gateway: (slots[gateway], gateway))
        slots[smallest] += 1
    return slots


@dataclass(frozen=True, slots=True, kw_only=True)
class Holding:
    """How many of a tenant's query slots one gateway has, uses and wants."""

    tenant: TenantId
    gateway: GatewayId
    held: int
    """The number of slots that the gateway currently has, as confirmed by the metastore."""
    running: int
    wanted: int
    """How many of the tenant's queries the gateway would run at once if there were no limit."""
    busiest_user: str = ""
    """The user to record as `Share.busiest_user`, or "" to leave the record as it is."""


@dataclass(frozen=True, slots=True)
class Move:
    """The next change to one gateway's share of a tenant's query slots."""

    target: int
    """The maximum number of concurrent queries from now on."""
    share: Share | None
    """The share to write, or None if no write is needed."""


def aim(view: ClusterView, holding: Holding, shares: Iterable[Share]) -> int:
    """Return the gateway's target number of slots, given all of the tenant's `shares`."""
    concurrency = concurrency_of(view, holding.tenant)
    own = replace(_own(shares, holding), wanted=holding.wanted)
    return divide(concurrency, _claims(view, concurrency, shares, own))[holding.gateway]


def next_move(view: ClusterView, holding: Holding, shares: tuple[Share, ...]) -> Move:
    """Return the next change to a gateway's share of a tenant's query slots.

    `shares` must be all of the tenant's shares in `view`. The gateway must first limit new queries
    to its current target number of slots (see `aim`). Only then can it count its running queries
    and pass the count in `holding.running`.
    """
    concurrency = concurrency_of(view, holding.tenant)
    stored = _own(shares, holding)
    user = holding.busiest_user or stored.busiest_user
    own = replace(stored, wanted=min(holding.wanted, concurrency), busiest_user=user)
    claims = _claims(view, concurrency, shares, own)
    division = divide(concurrency, claims)
    target = division[holding.gateway]
    free = max(concurrency - sum(share.slots for share in shares), 0)
    if stored.slots > target:
        slots = max(target, min(stored.slots, holding.running))
    else:
        slots = min(target, stored.slots + free)
    changes_division = division != divide(concurrency, _claims(view, concurrency, shares, stored))
    is_current = slots == stored.slots and user == stored.busiest_user
    if is_current and holding.held >= min(target, slots) and not changes_division:
        return Move(target, None)
    turn = view.revision if stored.slots == 0 and slots > 0 else stored.served_at
    return Move(target, replace(own, slots=slots, served_at=turn))


def share_commit(view: ClusterView, share: Share, lease_id: int) -> Commit:
    """Return the commit that writes `share`, with preconditions taken from `view`."""
    stored = view.find(Share, share.path)
    requirements: tuple[Requirement, ...] = (unchanged(view, share.path),)
    if share.slots > (stored.slots if stored is not None else 0):
        requirements = (
            unchanged(view, tenant_path(share.tenant)),
            UnchangedUnder((Share.KIND, share.tenant), view.revision),
        )
    return Commit(
        requirements=requirements,
        changes=(Put(share, lease_id),),
        because=f"gateway {share.gateway} has {share.slots} slots of tenant {share.tenant}",
    )


def concurrency_of(view: ClusterView, tenant: TenantId) -> int:
    """Return the tenant's concurrency limit, or 0 if the tenant does not exist."""
    declared = view.tenant(tenant)
    return declared.quota.concurrency if declared is not None else 0


def _own(shares: Iterable[Share], holding: Holding) -> Share:
    for share in shares:
        if share.gateway == holding.gateway:
            return share
    return Share(tenant=holding.tenant, gateway=holding.gateway, slots=0)


def _claims(
    view: ClusterView, concurrency: int, shares: Iterable[Share], own: Share
) -> tuple[Claim, ...]:
    """Return the slot request (`Claim`) of every live gateway.

    The calling gateway's claim is based on `own`. All other claims are based on the shares in the
    metastore.
    """
    claims = {gateway.gateway: Claim(gateway.gateway, 0, 0) for gateway in view.records(Gateway)}
    for share in (*shares, own):
        wanted = min(share.wanted, concurrency)
        # Priority matters only for gateways with demand.
        claims[share.gateway] = Claim(share.gateway, wanted, _turn_of(share) if wanted else 0)
    return tuple(claims[gateway] for gateway in sorted(claims))


def _turn_of(share: Share) -> int:
    """Return a gateway's priority for receiving a slot.

    Gateways without a slot come first, starting with the one that received a slot longest ago.
    Gateways with a slot follow, starting with the one that received a slot most recently.
    """
    return _SERVED - share.served_at if share.slots else share.served_at
