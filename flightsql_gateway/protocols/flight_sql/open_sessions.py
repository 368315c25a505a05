"""Stores the Flight sessions that have begun a transaction or changed a session option.

Other protocols attach the session to the connection. That is not possible here, because Flight does
not expose connections.
"""

from __future__ import annotations

import threading
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.principal import Principal
from accel_dask.sql.cache import BoundedCache, CacheBudget
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.protocols.flight_sql.token_zone import ZoneSetting
from flightsql_gateway.protocols.sessions.commands import Command
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.tenant_state import TenantLocal

MAX_PER_USER: Final = 1000
"""The maximum number of stored sessions per user.

Flight does not report disconnects, so sessions accumulate. At the limit, the least recently used
session is evicted.
"""
MAX_PER_TENANT: Final = 16_000
"""The maximum number of stored sessions for all users of one tenant together.

When the limit is exceeded, the sessions of the least recently active user are evicted.
"""


class FlightSession(Session):
    """A session with the options that SetSessionOptions can change."""

    use_cache = True
    use_rollups = True
    zone = ZoneSetting()
    """The time zone that the session last set on this gateway.

    The gateway compares it with the zone in each call, to detect clients that do not keep the zone.
    """
    awaits_token = False
    """Whether the response to `SET TimeZone` could not carry the token with the setting."""


class OpenSessions:
    """The open sessions, by user and session ID. Thread-safe."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._lock = threading.Lock()
        # The size of a user's entry is the number of the user's sessions.
        self._by_user = TenantLocal[BoundedCache[str, BoundedCache[str, FlightSession]]](
            pipeline.tenants, lambda _: BoundedCache(CacheBudget(MAX_PER_TENANT, MAX_PER_TENANT))
        )

    def find(self, principal: Principal, session_id: str) -> FlightSession:
        """Return the stored session, or a temporary session if none is stored.

        A session is stored once it begins a transaction or changes a session option.
        """
        sessions = self._by_user[principal.tenant].get(principal.user)
        if sessions is None or (session := sessions.get(session_id)) is None:
            return FlightSession(self._pipeline, principal)
        session.principal = principal
        return session

    def store(self, session_id: str, session: FlightSession) -> None:
        """Store `session`, so that `find` returns it when the client calls again."""
        tenant, user = session.principal.owner
        with self._lock:
            users = self._by_user[tenant]
            sessions = users.get(user) or BoundedCache(CacheBudget(MAX_PER_USER))
            sessions.put(session_id, session)
            users.put(user, sessions, len(sessions))

    def apply(self, principal: Principal, session_id: str, command: Command) -> None:
        """Apply a session command.

        Raises:
            InvalidQuery: If the command is COMMIT and no transaction is active.
        """
        session = self.find(principal, session_id)
        if command is Command.BEGIN:
            session.begin()
            self.store(session_id, session)
        elif command is Command.COMMIT and not session.in_transaction:
            # gRPC reconnects silently, so this error is the client's only sign of a lost session.
            raise InvalidQuery(
                "Cannot commit, because no transaction is active. If you began a transaction, "
                "it was lost when the gateway restarted or the client reconnected to another "
                "gateway. Its queries might have read different versions of the data. Retry the "
                "transaction."
            )
        elif command is not Command.NOTHING:
            session.end()
