"""Leases on etcd, each with a thread that renews it, or has another process do so."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import AccelError, LeaseLost, StoreUnavailable
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.channel import EtcdChannel
from accel_dask.metastore.etcd.renewal import RENEWALS, Renewals
from accel_dask.metastore.etcd.renewal_client import LeaseProcess
from accel_dask.metastore.leases import LEASE_MARGIN, allows, tell

logger = logging.getLogger(__name__)

_REVOKE_SECONDS: Final = 2.0


class EtcdLease:
    """Implements `Lease`."""

    def __init__(
        self,
        channel: EtcdChannel,
        ttl_seconds: float,
        may_renew: Callable[[], bool] | None = None,
        on_lost: Callable[[], None] | None = None,
        process: LeaseProcess | None = None,
    ) -> None:
        """`process` renews it while this one has more to do than it can."""
        self._channel = channel
        self._renewals = Renewals(channel)
        self._ttl = ttl_seconds
        self._may_renew = may_renew
        self._on_lost = on_lost
        self._closing = threading.Event()
        self._lost = False
        self._unanswered = 0
        self._renewed_at = time.monotonic()
        # A grant whose answer is lost leaves a lease that nobody renews; it ends by itself.
        answer, _ = channel.write(
            "LeaseGrant", pb.LeaseGrantRequest(TTL=math.ceil(ttl_seconds)), idempotent=True
        )
        if answer.error:
            raise StoreUnavailable(f"etcd granted no lease: {answer.error}")
        self._id = int(answer.ID)
        self._kept = process.keep(self._id, ttl_seconds) if process is not None else None
        self._thread = threading.Thread(
            target=self._run, name=f"etcd-lease-{self._id:x}", daemon=True
        )
        self._thread.start()

    @property
    def lease_id(self) -> int:
        return self._id

    def valid_until(self) -> float:
        return self._last_renewal() + self._ttl * (1 - LEASE_MARGIN)

    def is_lost(self) -> bool:
        kept = self._kept  # looked at once, here and below: `stop_renewing` may take it away
        return self._lost or (kept is not None and kept.is_lost())

    def is_unanswered(self) -> bool:
        kept = self._kept
        return max(self._unanswered, kept.unanswered if kept is not None else 0) > 1

    def close(self) -> None:
        self.stop_renewing()
        self.revoke()

    def stop_renewing(self) -> None:
        self._closing.set()
        if self._thread is not threading.current_thread():
            self._thread.join(5)
        self._let_go()

    def _let_go(self) -> None:
        """The other process looks at the lease no more."""
        kept, self._kept = self._kept, None
        if kept is not None:
            self._renewed_at = max(self._renewed_at, kept.renewed_at)
            kept.end()

    def revoke(self, *, send: bool = True) -> bool:
        """End the lease, if it lives; without `send` let it expire. False if the store could
        not be reached, or was not asked."""
        if self._lost:
            return send
        self._lost = True
        if not send:
            return False
        try:
            request = pb.LeaseRevokeRequest(ID=self._id)
            self._channel.write("LeaseRevoke", request, idempotent=True, seconds=_REVOKE_SECONDS)
        except LeaseLost:
            logger.debug("lease %x had ended before", self._id)
        except AccelError as error:
            logger.warning("lease %x not revoked, it will expire: %s", self._id, error)
            return False
        return True

    def _run(self) -> None:
        pause = self._renewed_at + self._ttl / RENEWALS - time.monotonic()
        while not self._closing.wait(max(0.0, pause)):
            if not allows(self._may_renew):
                if (kept := self._kept) is not None:
                    kept.withhold()
                if time.monotonic() >= self._last_renewal() + self._ttl:
                    logger.warning("lease %x ends: its holder makes no progress", self._id)
                    self.revoke()
                    self._report_loss()
                    return
                pause = self._ttl / 10
                continue
            try:
                renewed = self._renew()
            except LeaseLost:
                self._report_loss()
                return
            pause = self._ttl / RENEWALS if renewed else min(0.1, self._ttl / 30)

    def _last_renewal(self) -> float:
        kept = self._kept
        return max(self._renewed_at, kept.renewed_at if kept is not None else 0.0)

    def _renew(self) -> bool:
        """Whether the lease is renewed, here or by the other process.

        Raises:
            LeaseLost: it has expired.
        """
        if (kept := self._kept) is not None:
            is_kept = kept.vouch()
            if kept.is_lost():
                raise LeaseLost(f"lease {self._id:x} has expired")
            if is_kept and time.monotonic() < self._last_renewal() + self._ttl / 2:
                return True
            # The other process has ended, or has just begun: this one does it meanwhile.
        sent_at = self._renewals.renew(self._id, is_quiet=self._closing.is_set())
        if sent_at is None:
            self._unanswered += 1
            return False
        self._renewed_at = sent_at
        self._unanswered = 0
        return True

    def _report_loss(self) -> None:
        self._lost = True
        self._let_go()  # not every holder closes what it has lost
        logger.warning("lease %x is lost", self._id)
        if not self._closing.is_set():
            tell(self._on_lost)
