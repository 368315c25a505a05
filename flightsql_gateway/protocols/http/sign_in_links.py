"""Links that sign a browser in to the console once. `accel-dask open` uses them.

A URL is visible in the browser's history and in the process list, so a link does not contain the
token. It contains a random code, which the console exchanges for the token. The codes are stored in
the memory of one gateway process.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Hashable
from typing import Final

from cachetools import TTLCache
from starlette.requests import Request
from starlette.responses import Response

from accel_dask.errors import PermissionDenied, Unauthenticated
from accel_dask.model.tenant import hash_token
from flightsql_gateway.protocols.http.calls import HttpCall, json_response
from flightsql_gateway.protocols.http.problems import problem_response

LINK_SECONDS: Final = 300
MAX_LINKS: Final = 8
"""The number of valid links of one user. A further link replaces that user's oldest one."""
_MAX_TOTAL_LINKS: Final = 20_000


class SignInLinks:
    """Issues and redeems the codes of sign-in links. Use this class only on the event loop."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._tokens = TTLCache[str, str](_MAX_TOTAL_LINKS, LINK_SECONDS, clock)
        self._issued = TTLCache[Hashable, list[str]](_MAX_TOTAL_LINKS, LINK_SECONDS, clock)
        """The hashes of each user's latest codes."""

    async def issue(self, call: HttpCall) -> Response:
        """Return a code that can be exchanged once for the caller's own token."""
        if call.principal.impersonator:
            raise PermissionDenied(
                "A sign-in link cannot be issued to an administrator who is acting as user "
                f"{call.principal.user}. Log in with that user's own token."
            )
        code = secrets.token_urlsafe(24)
        # If the header is repeated, the last one was authenticated.
        authorization = call.request.headers.getlist("authorization")[-1]
        hashed = hash_token(code)
        self._tokens[hashed] = authorization.partition(" ")[2].strip()
        issued = [*self._issued.get(call.principal.owner, ()), hashed]
        if len(issued) > MAX_LINKS:
            self._tokens.pop(issued.pop(0), None)
        self._issued[call.principal.owner] = issued
        return json_response({"code": code})

    async def redeem(self, request: Request) -> Response:
        """Return the token for the code in the header `x-sign-in-code`, and forget the code."""
        token = self._tokens.pop(hash_token(request.headers.get("x-sign-in-code", "")), None)
        if token is None:
            return problem_response(
                Unauthenticated(
                    f"The sign-in link was already used, or is older than {LINK_SECONDS // 60} "
                    "minutes. Run `accel-dask open` again, or enter the token that `accel-dask "
                    "token` prints."
                )
            )
        return json_response({"token": token})
