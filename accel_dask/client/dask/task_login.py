"""Credentials for Dask tasks. A task gets a temporary token instead of the user's own token."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from accel_dask.client.transport import FlightTransport, GatewayLogin
from accel_dask.model.access.providers import is_jwt

_REUSE_SECONDS: Final = 3600
"""How long new task graphs keep using the same temporary token, in seconds.

Reusing the token lets workers keep their connections.
"""


@dataclass(frozen=True, slots=True)
class TaskLogin:
    """A gateway login for use in Dask tasks.

    When Dask serializes the login, the user's token is replaced by a temporary token.
    """

    where: GatewayLogin

    def __reduce__(self) -> tuple[Callable[..., TaskLogin], tuple[Any, ...]]:
        """Pickle the login with a temporary token instead of the user's own token.

        Obtaining a temporary token requires a blocking call to the gateway. A token that is already
        temporary, such as a JWT, is sent unchanged, without that call. So when the Dask scheduler
        pickles a task again to forward it, the scheduler does not block.
        """
        where = self.where
        token = where.token if isinstance(where.token, str) else where.token()
        if not (where.is_temporary or is_jwt(token)):
            token = _temporary_token(where, int(time.time() // _REUSE_SECONDS))
        return _received, (where.url, where.user, token, where.trusted)


def _received(url: str, user: str, token: str, trusted: bytes) -> TaskLogin:
    return TaskLogin(GatewayLogin(url, user, token, trusted, is_temporary=True))


@lru_cache(maxsize=8)
def _temporary_token(where: GatewayLogin, _period: int) -> str:
    return str(connected(where).action("accel.temporary_token", {}))


@lru_cache(maxsize=8)
def connected(where: GatewayLogin) -> FlightTransport:
    """Return this process's shared connection for the given login, opening it on first use."""
    return FlightTransport.later(*where)
