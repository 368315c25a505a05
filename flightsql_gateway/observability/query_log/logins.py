"""Records the logins of all protocols in the audit log."""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote

from accel_dask.errors import AccelError
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import User, user_path
from flightsql_gateway.observability.query_log.log import QueryLog
from flightsql_gateway.observability.query_log.rows import LoginAttempt

_MAX_CONNECTIONS: Final = 16_384


class LoginAudit:
    """Records the outcome of each login, if the gateway has a log. Thread-safe.

    The `peer` arguments hold the client's IP address. They are empty if the address is not known.
    """

    def __init__(self, log: QueryLog | None = None) -> None:
        self._log = log if log is not None and log.sink is not None else None
        self._connections: set[tuple[str, str, str]] = set()

    def succeeded(self, principal: Principal, protocol: str, peer: str) -> None:
        self._add("login", principal, protocol, peer)

    def failed(self, credential: object, protocol: str, peer: str, error: AccelError) -> None:
        """Record a failed login.

        The name `credential.user` is stored only if such a user exists. An unknown name could be a
        password that was typed into the wrong field.
        """
        if self._log is not None:
            user = getattr(credential, "user", "")
            known = self._log.view().find(User, user_path(user)) if user else None
            attempt = LoginAttempt("login", error.code, known.name if known else "", protocol, peer)
            self._log.add_login(known.tenant if known else None, attempt)

    def called(self, principal: Principal, grpc_peer: str) -> None:
        """Record a user's first Flight SQL call on a connection. `grpc_peer` is its address."""
        key = principal.tenant, principal.user, grpc_peer
        if self._log is not None and key not in self._connections:
            if len(self._connections) >= _MAX_CONNECTIONS:
                self._connections.clear()
            self._connections.add(key)
            address = grpc_address(grpc_peer)
            self._add("connect", principal, "flight_sql", address)

    def _add(self, event: str, principal: Principal, protocol: str, peer: str) -> None:
        if self._log is not None:
            attempt = LoginAttempt(event, "OK", principal.user, protocol, peer)
            self._log.add_login(principal.tenant, attempt)


def grpc_address(grpc_peer: str) -> str:
    """Return the IP address in gRPC's description of a client, such as `ipv4:10.0.0.1:4000`."""
    return unquote(grpc_peer).partition(":")[2].rpartition(":")[0].strip("[]")
