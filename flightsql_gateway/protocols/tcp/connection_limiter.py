"""Limits on the number of PostgreSQL and MySQL connections, before and after login."""

from __future__ import annotations

import threading
import time
from collections import Counter
from typing import Final

from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, PermissionDenied, ResourceExhausted, Unauthenticated
from accel_dask.model.fair_slots import has_room
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.authentication.credentials import Credential, Login
from flightsql_gateway.observability.query_log.logins import LoginAudit
from flightsql_gateway.protocols.tcp.link import NO_DEADLINE, Link

MAX_PENDING: Final = 512
"""The maximum number of connections that have not logged in yet.

At the limit, a new connection replaces the oldest one. Connections that never log in therefore
cannot lock out other clients.
"""


class ConnectionLimiter:
    """Tracks every open connection. Thread-safe."""

    def __init__(
        self, settings: GatewaySettings, authenticator: Authenticator, audit: LoginAudit
    ) -> None:
        self._audit = audit
        self._settings = settings
        self._authenticator = authenticator
        self._lock = threading.RLock()
        self._pending: dict[Link, None] = {}
        self._logins: dict[Link, Login] = {}
        self._counts: Counter[TenantId | tuple[TenantId, str]] = Counter()
        """The number of connections of each tenant and of each user."""

    def add(self, link: Link) -> None:
        """Track a new connection. It is closed if it does not log in within `login_seconds`."""
        link.read_deadline = time.monotonic() + self._settings.login_seconds
        with self._lock:
            if len(self._pending) >= MAX_PENDING:
                oldest = next(iter(self._pending))
                oldest.hang_up()
                self.remove(oldest)
            self._pending[link] = None

    def remove(self, link: Link) -> None:
        """Stop tracking a connection."""
        with self._lock:
            self._pending.pop(link, None)
            if login := self._logins.pop(link, None):
                for key in login.principal.tenant, login.principal.owner:
                    self._counts[key] -= 1
                    if not self._counts[key]:
                        del self._counts[key]

    def log_in(self, link: Link, credential: Credential) -> Login:
        """Authenticate a connection and count it against the connection limits.

        Raises:
            Unauthenticated: If the credential is not valid.
            ResourceExhausted: If a limit on logins or connections is exceeded.
            StoreUnavailable: If the routing table is too old to be trusted.
        """
        try:
            login = self._admit(link, credential)
        except AccelError as error:
            self._audit.failed(credential, link.protocol, link.peer, error)
            raise
        self._audit.succeeded(login.principal, link.protocol, link.peer)
        return login

    def _admit(self, link: Link, credential: Credential) -> Login:
        login = self._authenticator.log_in(credential)
        principal, limit = login.principal, self._authenticator.connection_limit(login)
        with self._lock:
            if limit is not None and self._counts[principal.owner] >= limit:
                raise ResourceExhausted(
                    f"User {principal.user} is at the limit of {limit} connections. Close "
                    "unused connections, or raise the `connections` setting of the user's "
                    "identity provider."
                )
            self._check_limits(principal)
            self.remove(link)
            self._logins[link] = login
            self._counts.update([principal.tenant, principal.owner])
        link.read_deadline = NO_DEADLINE
        return login

    def close_revoked(self) -> None:
        """Close each connection whose token is no longer valid, even if it is running a query."""
        for link, login in self._logins.copy().items():
            try:
                self._authenticator.check(login)
            except Unauthenticated, PermissionDenied:
                link.hang_up()
            except AccelError:  # The routing table is stale, so every command fails anyway.
                return

    def drain(self) -> None:
        """Close each connection as soon as it is idle."""
        with self._lock:
            for link in self._pending:
                link.hang_up()
            for link in self._logins:
                link.drain()

    def _check_limits(self, principal: Principal) -> None:
        settings, counts, tenant = self._settings, self._counts, principal.tenant
        if not has_room(settings.max_tenant_connections, counts[tenant], counts[principal.owner]):
            subject, setting = f"Tenant {tenant}", "max_tenant_connections"
        elif len(self._logins) >= settings.max_connections:
            subject, setting = "The gateway", "max_connections"
        else:
            return
        raise ResourceExhausted(
            f"{subject} is at its limit of {getattr(settings, setting)} connections. Close unused "
            f"connections or raise gateway.{setting}."
        )
