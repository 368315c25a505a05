"""The sessions that have begun a transaction. Flight has no connections to keep them with."""

from __future__ import annotations

from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql_text.cache import BoundedCache, CacheBudget
from flightsql_gateway.pipeline.service import QueryService
from flightsql_gateway.protocols.sessions.commands import Command
from flightsql_gateway.protocols.sessions.session import Session

MAX_PER_USER: Final = 1000
"""Nothing tells of a client that died; the session that was used longest ago makes room."""


class OpenSessions:
    """By user and session id. Safe to use from several threads."""

    def __init__(self, service: QueryService) -> None:
        self._service = service
        self._kept: dict[Principal, BoundedCache[str, Session]] = {}

    def find(self, principal: Principal, session_id: str) -> Session:
        """The session; a new one, which is not kept, if it never began a transaction."""
        kept = self._kept.get(principal)
        if kept is None or (session := kept.get(session_id)) is None:
            return Session(self._service, principal)
        return session

    def forget(self, tenant: TenantId) -> None:
        """The tenant was deleted."""
        for principal in self._kept.copy():
            if principal.tenant == tenant:
                del self._kept[principal]

    def apply(self, principal: Principal, session_id: str, command: Command) -> None:
        """Do what `command` says.

        Raises:
            InvalidQuery: COMMIT without a transaction.
        """
        session = self.find(principal, session_id)
        if command is Command.BEGIN:
            session.begin()
            self._kept.setdefault(principal, BoundedCache(CacheBudget(MAX_PER_USER))).put(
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
