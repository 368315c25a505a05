"""Renews etcd leases, switching to another member when one fails."""

from __future__ import annotations

import logging
import time
from typing import Final

import grpc

from accel_dask.errors import LeaseLost
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.channel import EtcdChannel, Member
from accel_dask.metastore.etcd.failures import Meaning, describe, meaning_of

logger = logging.getLogger(__name__)

RENEWALS: Final = 3
"""How many times a lease is renewed during one time-to-live period."""


class Renewals:
    """Sends lease renewals. It is not thread-safe."""

    def __init__(self, channel: EtcdChannel) -> None:
        self._channel = channel
        self._member = 0

    def renew(self, lease_id: int, *, is_quiet: bool = False) -> float | None:
        """Renew a lease and return the monotonic time at which the renewal was sent.

        Return None if the current etcd member does not respond. The next call then tries another
        member. Unless `is_quiet` is True, the failure is also reported to the `EtcdChannel`, which
        chooses the member for other requests.

        Raises:
            LeaseLost: If the lease has expired.
        """
        members = self._channel.members
        member = members[self._member % len(members)]
        sent_at = time.monotonic()
        try:
            ttl = self._keep_alive(member, lease_id)
        except Exception as error:  # noqa: BLE001 - another member may succeed
            text = describe(error) if isinstance(error, grpc.RpcError) else error
            logger.info("Lease %x was not renewed by %s: %s", lease_id, member.address, text)
            if not is_quiet:
                self._channel.report_failure(member)
            self._member += 1
            return None
        if ttl <= 0:
            raise LeaseLost(f"Lease {lease_id:x} has expired.")
        return sent_at

    def _keep_alive(self, member: Member, lease_id: int) -> int:
        """Return the lease's new time to live in seconds, or 0 if it no longer exists."""
        token = self._channel.token
        try:
            response = member.call(
                "LeaseKeepAlive",
                pb.LeaseKeepAliveRequest(ID=lease_id),
                self._channel.read_attempt_seconds(),
                self._channel.metadata(),
            )
        except grpc.RpcError as error:
            if meaning_of(error) is Meaning.STALE_LOGIN:
                self._channel.renew_token(token)
            raise
        self._channel.guard.check_cluster(response.header, member.address)
        return int(response.TTL)
