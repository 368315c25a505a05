"""Remove the records that a killed gateway leaves in the metastore.

A killed gateway stays registered until its lease expires, and it keeps its concurrency slots.
Without this cleanup, a replacement gateway would have no slots for several seconds, and would
reject queries.
"""

from __future__ import annotations

import logging

from accel_dask.metastore.base import MAX_TRANSACTION_OPS, DeleteOp, StateStore, Transaction
from accel_dask.metastore.keys import key_of
from accel_dask.model.cluster import ClusterView
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.member import Gateway, Share
from accel_dask.system.liveness import has_ended

log = logging.getLogger(__name__)


def forget_dead_gateways(store: StateStore, view: ClusterView) -> None:
    """Delete the metastore records of dead gateways.

    A gateway counts as dead only if it ran on this machine and is known to have exited.

    Raises:
        StoreError: If the deletion fails. The records then expire with their leases.
    """
    gateways: list[Gateway | KnownGateway] = [*view.records(Gateway), *view.records(KnownGateway)]
    records = [record for record in gateways if has_ended(record.gateway, record.life_sign_in)]
    dead = sorted({record.gateway for record in records})
    if not dead:
        return
    log.info("Freeing the slots of gateways that exited without deregistering: %s", ", ".join(dead))
    paths = [share.path for share in view.records(Share) if share.gateway in dead]
    paths += [record.path for record in records]
    for first in range(0, len(paths), MAX_TRANSACTION_OPS):
        ops = tuple(DeleteOp(key_of(path)) for path in paths[first : first + MAX_TRANSACTION_OPS])
        store.commit(Transaction(ops=ops, idempotent=True))
