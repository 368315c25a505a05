"""etcd leases. Each lease is renewed by its own thread or by a helper process."""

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
from accel_dask.metastore.leases import LEASE_MARGIN, is_renewal_allowed, notify_listener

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
        """Obtain a lease from etcd and start renewing it.

        If `process` is given, that helper process sends the renewals. They are then on time even
        while the caller is busy.
        """
        self._channel = channel
        self._renewals = Renewals(channel)
        self._ttl = ttl_seconds
        self._may_renew = may_renew
        self._on_lost = on_lost
        self._closing = threading.Event()
        self._lost = False
        self._unanswered = 0
        self._renewed_at = time.monotonic()
        # If the response to a grant is lost, the orphaned lease is not renewed and expires.
        response, _ = channel.write(
            "LeaseGrant", pb.LeaseGrantRequest(TTL=math.ceil(ttl_seconds)), idempotent=True
        )
        if response.error:
            raise StoreUnavailable(f"etcd did not grant a lease: {response.error}")
        self._id = int(response.ID)
        self._delegated = process.keep(self._id, ttl_seconds) if process is not None else None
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
        delegated = (
            self._delegated
        )  # Copy the attribute, because `stop_renewing` may clear it on another thread.
        return self._lost or (delegated is not None and delegated.is_lost())

    def is_unanswered(self) -> bool:
        delegated = self._delegated
        return max(self._unanswered, delegated.unanswered if delegated is not None else 0) > 1

    def close(self) -> None:
        self.stop_renewing()
        self.revoke()

    def stop_renewing(self) -> None:
        self._closing.set()
        if self._thread is not threading.current_thread():
            self._thread.join(5)
        self._end_delegation()

    def _end_delegation(self) -> None:
        """Stop the helper process from renewing this lease."""
        delegated, self._delegated = self._delegated, None
        if delegated is not None:
            self._renewed_at = max(self._renewed_at, delegated.renewed_at)
            delegated.end()

    def revoke(self, *, send: bool = True) -> bool:
        """Revoke the lease if it is still alive.

        If `send` is False, no request is sent to etcd and the lease is left to expire. Return False
        if the metastore could not be reached or was not contacted.
        """
        if self._lost:
            return send
        self._lost = True
        if not send:
            return False
        try:
            request = pb.LeaseRevokeRequest(ID=self._id)
            self._channel.write("LeaseRevoke", request, idempotent=True, seconds=_REVOKE_SECONDS)
        except LeaseLost:
            logger.debug("Lease %x had already ended.", self._id)
        except AccelError as error:
            logger.warning("Lease %x could not be revoked and will expire: %s", self._id, error)
            return False
        return True

    def _run(self) -> None:
        pause = self._renewed_at + self._ttl / RENEWALS - time.monotonic()
        while not self._closing.wait(max(0.0, pause)):
            if not is_renewal_allowed(self._may_renew):
                if (delegated := self._delegated) is not None:
                    delegated.report_unhealthy()
                if time.monotonic() >= self._last_renewal() + self._ttl:
                    logger.warning(
                        "Revoking lease %x because its holder is making no progress.", self._id
                    )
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
        delegated = self._delegated
        return max(self._renewed_at, delegated.renewed_at if delegated is not None else 0.0)

    def _renew(self) -> bool:
        """Renew the lease, unless the helper process has renewed it recently.

        Return False if etcd did not respond to the renewal.

        Raises:
            LeaseLost: If the lease has expired.
        """
        if (delegated := self._delegated) is not None:
            is_helper_running = delegated.heartbeat()
            if delegated.is_lost():
                raise LeaseLost(f"Lease {self._id:x} has expired.")
            if is_helper_running and time.monotonic() < self._last_renewal() + self._ttl / 2:
                return True
            # The renewal process has exited or is still starting, so renew the lease here.
        sent_at = self._renewals.renew(self._id, is_quiet=self._closing.is_set())
        if sent_at is None:
            self._unanswered += 1
            return False
        self._renewed_at = sent_at
        self._unanswered = 0
        return True

    def _report_loss(self) -> None:
        self._lost = True
        self._end_delegation()  # Do this here, because the lease's owner may never call `close`.
        logger.warning("Lease %x was lost.", self._id)
        if not self._closing.is_set():
            notify_listener(self._on_lost)
