"""The sessions that have begun a transaction. Flight has no connections to keep them with."""

from __future__ import annotations

from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.principal import Principal
from accel_dask.sql_text.cache import BoundedCache, CacheBudget
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.protocols.sessions.commands import Command
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.tenant_state import TenantLocal

MAX_PER_USER: Final = 1000
"""Nothing tells of a client that died; the session that was used longest ago makes room."""


class OpenSessions:
    """By user and session id. Safe to use from several threads."""

    def __init__(self, service: Pipeline) -> None:
        self._service = service
        self._by_user = TenantLocal[dict[str, BoundedCache[str, Session]]](
            service.tenants, lambda _: {}
        )

    def find(self, principal: Principal, session_id: str) -> Session:
        """The session; a new one, which is not kept, if it never began a transaction."""
        kept = self._by_user[principal.tenant].get(principal.user)
        if kept is None or (session := kept.get(session_id)) is None:
            return Session(self._service, principal)
        return session

    def apply(self, principal: Principal, session_id: str, command: Command) -> None:
        """Do what `command` says.

        Raises:
            InvalidQuery: COMMIT without a transaction.
        """
        session = self.find(principal, session_id)
        if command is Command.BEGIN:
            session.begin()
            empty = BoundedCache[str, Session](CacheBudget(MAX_PER_USER))
            self._by_user[principal.tenant].setdefault(principal.user, empty).put(
                session_id, session
            )
        elif command is Command.COMMIT and not session.in_transaction:
            # gRPC connects anew without a word, so that only this can tell the client.
            raise InvalidQuery(
                "cannot commit - no transaction is active. If you began one, its gateway was "
                "restarted or is another one now, and its reads may be of several epochs: repeat it"
            )
        elif command is not Command.NOTHING:
            session.end()
