"""Limits the rate of each tenant's logins, and of failed logins, across all protocols.

A new connection costs the gateway as much as several queries, but query limits do not apply to it.
Without a separate limit, a tenant that reconnects for every query would slow down all other
tenants. Each connection counts as one login, whether it uses a handshake, sends credentials with
its first call, or reuses the session of another connection.

Logins above the rate are delayed rather than rejected, because a rejected client would retry
immediately. Failed logins are delayed in the same way. This limits the load from a client that
guesses tokens or keeps retrying with a revoked token.

The users of an identity provider do not trust each other. Each such user is called a *subject*, and
can use only a part of the tenant's login rate.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from accel_dask.errors import ResourceExhausted
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.cache import BoundedCache, CacheBudget
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

BURST_SECONDS: Final = 2.0
"""The size of a login burst, in seconds.

For example, at a limit of 10 logins per second, a value of 2 admits 20 logins without delay.
"""
MAX_WAIT_SECONDS: Final = 5.0
MAX_WAITING: Final = 128
"""Maximum number of delayed logins per tenant. Each delayed login occupies a thread."""
MAX_DEFERRED: Final = 5
"""The number of turns by which a delayed login can be deferred for other tenants' queries.

Deferring does not lower the rate, and at most doubles the delay.
"""
FAILED_PER_SECOND: Final = 20
"""The maximum number of failed logins per second, counted across all clients."""
SUBJECT_SHARE: Final = 0.25
"""The fraction of a tenant's login rate that is available to one single sign-on user."""
_SUBJECTS: Final = CacheBudget(entries=4096)
"""How many single sign-on users are remembered for each tenant.

The rate limit needs only the users who logged in during the last few seconds.
"""
_MAX_CONNECTIONS: Final = 20_000
"""The number of connections to remember for each tenant.

A call on a forgotten connection counts as a new login.
"""


@dataclass(slots=True)
class _Bucket:
    """The state of one rate limit."""

    used_until: float = 0.0
    """The monotonic time at which earlier logins stop counting against the rate limit.

    Each login adds `1 / rate` seconds to this time.
    """
    waiting: int = 0
    handshake_credits: int = 0
    """The number of connections that have completed a handshake but have not made a call yet.

    Each of these connections has already been counted as one login.
    """
    connections: dict[str, None] = field(default_factory=dict)
    """The client addresses of the admitted connections, oldest first."""


class LoginRateLimiter:
    """Delays logins that exceed a rate limit. Thread-safe.

    The `admit` methods and `throttle_failure` block until it is the caller's turn. They raise
    ResourceExhausted if the delay would exceed `MAX_WAIT_SECONDS`. They also raise it if
    `MAX_WAITING` logins are already waiting.
    """

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = time.sleep,
        tenants: TenantStates | None = None,
        pause: Callable[[TenantId], float] = lambda _: 0.0,
    ) -> None:
        """Create the limiter.

        `pause` waits briefly while tenants other than the given one run queries, and returns the
        seconds that it waited.
        """
        self._pause = pause
        self._clock = clock
        self._sleep = sleep
        self._lock = threading.Lock()
        self._buckets = TenantLocal(tenants, lambda _: _Bucket())
        self._subjects = TenantLocal(tenants, lambda _: BoundedCache[str, _Bucket](_SUBJECTS))
        self._failures = _Bucket()

    def admit(self, tenant: TenantId, quota: Quota, subject: str = "") -> None:
        """Count one login for `tenant`. If `subject` is given, also count it for that user."""
        if subject:
            subjects, rate = self._subjects[tenant], quota.logins_per_second * SUBJECT_SHARE
            with self._lock:
                subjects.put(subject, bucket := subjects.get(subject) or _Bucket())
            message = f"User {subject} exceeds {rate:g} logins per second. Reuse connections"
            self._acquire(bucket, rate, message)
        bucket, pause = self._buckets[tenant], partial(self._pause, tenant)
        self._acquire(bucket, quota.logins_per_second, _limit_message(tenant, quota), pause)

    def admit_handshake(self, tenant: TenantId, quota: Quota, subject: str = "") -> None:
        """Count a Flight handshake as one login of `tenant`.

        The next call of `admit_connection` is then not counted, so the connection counts only once.
        """
        bucket = self._buckets[tenant]
        self.admit(tenant, quota, subject)
        with self._lock:
            bucket.handshake_credits = min(bucket.handshake_credits + 1, _MAX_CONNECTIONS)

    def is_known(self, tenant: TenantId, peer: str) -> bool:
        """Return whether the connection from `peer` was already admitted for `tenant`."""
        return peer in self._buckets[tenant].connections

    def admit_connection(
        self, tenant: TenantId, quota: Quota, peer: str, subject: str = ""
    ) -> None:
        """Count a new connection as one login, unless its handshake was already counted."""
        bucket = self._buckets[tenant]
        with self._lock:
            has_credit = bucket.handshake_credits > 0
            bucket.handshake_credits -= has_credit
        if not has_credit:
            self.admit(tenant, quota, subject)
        with self._lock:
            while len(bucket.connections) >= _MAX_CONNECTIONS:
                del bucket.connections[next(iter(bucket.connections))]
            bucket.connections[peer] = None

    def throttle_failure(self) -> None:
        """Count one failed login. Call this before sending the error to the client."""
        message = "Too many logins have failed at this gateway. Check the token"
        self._acquire(self._failures, FAILED_PER_SECOND, message)

    def _acquire(
        self,
        bucket: _Bucket,
        per_second: float,
        message: str,
        pause: Callable[[], float] = lambda: 0.0,
    ) -> None:
        with self._lock:
            now = self._clock()
            used_until = max(bucket.used_until, now)
            wait = round(used_until - now - BURST_SECONDS, 3)
            if wait > MAX_WAIT_SECONDS or (wait > 0 and bucket.waiting >= MAX_WAITING):
                retry_ms = round(max(wait, 0.1) * 1000)
                raise ResourceExhausted(f"{message}, and retry after {retry_ms} ms.")
            bucket.used_until = used_until + 1 / per_second
            if wait <= 0:
                return
            bucket.waiting += 1
        try:
            self._sleep(wait)
            until = self._clock() + min(wait, MAX_DEFERRED / per_second)
            while self._clock() < until and pause():
                pass
        finally:
            with self._lock:
                bucket.waiting -= 1


def _limit_message(tenant: TenantId, quota: Quota) -> str:
    return (
        f"Tenant {tenant} exceeds its limit of {quota.logins_per_second} logins per second at this "
        "gateway (logins_per_second). Reuse connections"
    )
