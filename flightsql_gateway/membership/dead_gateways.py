"""What a gateway that was killed leaves in the store: its record and its shares of the tenants'
concurrency, for as long as its lease lives. Meanwhile nobody else has these slots, and the next
gateway in its place would refuse queries for seconds."""

from __future__ import annotations

import logging

from accel_dask.metastore.base import MAX_TRANSACTION_OPS, DeleteOp, StateStore, Transaction
from accel_dask.metastore.keys import key_of
from accel_dask.model.cluster import ClusterView
from accel_dask.model.member import Gateway, Share
from accel_dask.system.liveness import has_ended

log = logging.getLogger(__name__)


def forget_dead_gateways(store: StateStore, view: ClusterView) -> None:
    """Delete what gateways have left that ran on this machine and have certainly ended.

    Raises:
        StoreError: it could not be deleted; it goes with its lease.
    """
    dead = {g.gateway: g for g in view.records(Gateway) if has_ended(g.gateway, g.life_sign_in)}
    if not dead:
        return
    log.info("%s ended without a word; their slots are free", ", ".join(dead))
    left = [share.path for share in view.records(Share) if share.gateway in dead]
    left += [gateway.path for gateway in dead.values()]
    for first in range(0, len(left), MAX_TRANSACTION_OPS):
        ops = tuple(DeleteOp(key_of(path)) for path in left[first : first + MAX_TRANSACTION_OPS])
        store.commit(Transaction(ops=ops, idempotent=True))
