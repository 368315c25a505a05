"""The single entry point through which every protocol authenticates its clients."""

from __future__ import annotations

import time
from collections.abc import Callable

from accel_dask.errors import Unauthenticated
from accel_dask.model.ids import TenantId
from flightsql_gateway.authentication.credentials import Credential, Login, UserDirectory
from flightsql_gateway.authentication.login_limits import LoginRateLimiter
from flightsql_gateway.authentication.session_tokens import SessionTokens
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.tenant_state import TenantStates


class Authenticator:
    """Verifies credentials, limits the rate of logins and detects revoked tokens. Thread-safe.

    Methods that apply a rate limit block while the caller waits for its turn, and raise
    ResourceExhausted if the wait would be too long. Methods that look up users raise
    StoreUnavailable if the routing table is too old to be trusted.
    """

    def __init__(
        self,
        routing: RoutingCache,
        session_seconds: float,
        clock: Callable[[], float] = time.time,
        tenants: TenantStates | None = None,
    ) -> None:
        """Create an authenticator for the users in `routing`.

        Args:
            routing: The source of users, quotas and the cluster's signing key.
            session_seconds: See `GatewaySettings.token_seconds`.
            clock: Returns the time in Unix seconds.
            tenants: The owner of each tenant's login rate limit.
        """
        self._routing = routing
        self._users = UserDirectory(routing, clock)
        self._sessions = SessionTokens(routing.accepted_keys, session_seconds, clock)
        self._limiter = LoginRateLimiter(tenants=tenants)

    def authenticate(self, credential: Credential) -> Login:
        """Verify `credential` and return the login.

        A successful login does not count against the tenant's login rate limit. Protocols that send
        a credential with every call use this method, and count each new connection with
        `admit_connection`. Failed logins are rate-limited.

        Raises:
            Unauthenticated: If the credential is not valid.
        """
        try:
            return credential.verify(self._users, self._sessions)
        except Unauthenticated:
            self._limiter.throttle_failure()
            raise

    def log_in(self, credential: Credential, *, is_handshake: bool = False) -> Login:
        """Verify `credential` and count one login against the tenant's rate limit.

        Set `is_handshake` if the caller will also call `admit_connection` for the same connection.
        The login is then counted only once.

        Raises:
            Unauthenticated: If the credential is not valid.
        """
        login = self.authenticate(credential)
        tenant = login.principal.tenant
        admit = self._limiter.admit_handshake if is_handshake else self._limiter.admit
        admit(tenant, self._routing.current().quota_of(tenant))
        return login

    def admit_connection(self, tenant: TenantId, peer: str) -> None:
        """Count a new connection as one login against the tenant's login rate limit.

        `peer` is the client's address. Each address is counted only the first time.
        """
        if not self._limiter.is_known(tenant, peer):
            self._limiter.admit_connection(tenant, self._routing.current().quota_of(tenant), peer)

    def check(self, login: Login) -> None:
        """Check that an earlier login is still valid. Never blocks.

        Raises:
            Unauthenticated: If the token was revoked or has expired, or the user was deleted.
        """
        user = self._users.get(login.principal.user)
        if (
            user is None
            or user.tenant != login.principal.tenant
            or login.token_hash not in self._users.token_hashes(user)
        ):
            raise Unauthenticated("The token of this connection is no longer valid. Log in again.")

    def temporary_token(self, login: Login) -> str:
        """Return a bearer token for the same user that expires after `TEMPORARY_SECONDS`.

        Raises:
            Unauthenticated: If `login` itself used a temporary token.
        """
        if login.is_temporary:
            raise Unauthenticated(
                "A temporary token cannot be used to obtain another temporary token. Log in "
                "with the user's own token."
            )
        return self._sessions.issue_temporary(login.principal.user, login.token_hash)
