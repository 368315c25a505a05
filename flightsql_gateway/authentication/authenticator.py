"""Who is asking: user name and token, the token alone, or the session that they are exchanged for.

Used by the front ends. Every refusal reads the same, so that nobody learns which users, tenants
or datasets there are. Sessions are signed bearer tokens and hold no state here: any gateway takes
any of them, for as long as the user's token that they were opened with is accepted.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import logging
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

from accel_dask.errors import InvariantViolated, Unauthenticated
from accel_dask.model.codec import decode, encode
from accel_dask.model.principal import Principal
from accel_dask.model.serving.ticket import purpose_key, sign, verify
from accel_dask.model.tenant import User, hash_token
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

_NOBODY = hash_token("")
_MAX_HEADER = 4096
_MAX_NAMES = 1024
_HASH_DIGITS = 16
TEMPORARY_SECONDS = 12 * 3600
"""Lifetime of a temporary token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BearerToken:
    """What a session's bearer token says."""

    user: str
    token_hash: str
    """The start of the hash of the user's token that it was given for, and ends with."""
    expires_at: int
    """Unix seconds; 0: never by itself."""
    session_id: str = ""
    """Tells it from the user's other sessions."""
    is_temporary: bool = False
    """Whether it is never renewed, and cannot be exchanged for another token."""


@dataclass(frozen=True, slots=True)
class Admission:
    """An authenticated call, and the bearer token to hand back, if any."""

    principal: Principal
    bearer: str | None = None
    session_id: str = ""
    """Empty: the call came without a session's bearer token."""
    token_hash: str = field(default="", repr=False, compare=False)
    """Hash of the user's token behind the call; empty if it came with a temporary token."""


class Authenticator:
    """Checks `authorization` headers against the users of the current routing table. Safe to use
    from several threads."""

    def __init__(
        self,
        routing: RoutingCache,
        session_seconds: float,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`session_seconds`: see `GatewaySettings.token_seconds`. `clock`: Unix seconds."""
        self._routing = routing
        self._session_seconds = session_seconds
        self._clock = clock
        self._names: dict[str, str] = {}
        """By the hash of a token, the user who showed it without a name. Only ever a hint."""

    def authenticate(self, header: str | None) -> Admission:
        """Who sent `header`.

        Raises:
            Unauthenticated: nobody that is known. The reason is not told.
        """
        if not header:
            raise Unauthenticated("send a user name and token, or a bearer token")
        kind, _, value = header[:_MAX_HEADER].partition(" ")
        if kind.lower() == "basic":
            return self._basic(value.strip())
        if kind.lower() == "bearer":
            return self._bearer(value.strip())
        raise _refused()

    def temporary_token(self, admission: Admission) -> str:
        """Return a bearer token of the same user that expires after `TEMPORARY_SECONDS`, or
        earlier with the user's token.

        Raises:
            Unauthenticated: the call itself came with a temporary token.
        """
        if not admission.token_hash:
            raise Unauthenticated("a temporary token cannot be renewed; use the user's token")
        claims = BearerToken(
            user=admission.principal.user,
            token_hash=admission.token_hash[:_HASH_DIGITS],
            expires_at=int(self._clock() + TEMPORARY_SECONDS),
            session_id=secrets.token_hex(8),
            is_temporary=True,
        )
        return self._signed(claims)

    def _basic(self, value: str) -> Admission:
        try:
            # Some drivers leave the padding out.
            text = base64.b64decode(value + "=" * (-len(value) % 4), validate=True).decode()
        except (binascii.Error, ValueError) as error:
            raise _refused() from error
        name, _, token = text.partition(":")
        user = self._routing.current().users.get(name)
        # Compared in any case: an unknown user takes as long as a wrong token.
        expected = self._hashes(user) if user else (_NOBODY,)
        shown = hash_token(token)
        matches = [hmac.compare_digest(shown, known) for known in expected]
        if user is None or not any(matches) or not token:
            log.info("refused: user name and token do not match")
            raise _refused()
        return self._login(user, shown)

    def _bearer(self, value: str) -> Admission:
        try:
            claims = _claims(value, self._key())
        except (binascii.Error, ValueError, InvariantViolated, Unauthenticated):
            return self._user_token(value)
        user = self._routing.current().users.get(claims.user)
        token_hash = ""
        for known in self._hashes(user):
            if known.startswith(claims.token_hash):
                token_hash = known
        if user is None or not token_hash:
            log.info("refused: the session's user was deleted or has a new token")
            raise _refused()
        if not claims.expires_at:
            return Admission(_principal(user), None, claims.session_id, token_hash)
        left = claims.expires_at - self._clock()
        if left <= 0:
            raise Unauthenticated("the session has expired; log in again")
        if claims.is_temporary:
            return Admission(_principal(user), None, claims.session_id)
        # Clients take over any token that comes back, so sessions outlive a token's life.
        lasts = self._session_seconds
        is_old = not lasts or left < lasts / 2
        renewed = self._issue(user, token_hash, claims.session_id) if is_old else None
        return Admission(_principal(user), renewed, claims.session_id, token_hash)

    def _user_token(self, value: str) -> Admission:
        """A user's own token without a name, which is all that some clients can send."""
        shown = hash_token(value)
        users = self._routing.current().users
        user = users.get(self._names.get(shown, ""))
        if user is None or shown not in self._hashes(user):
            user = next((other for other in users.values() if shown in self._hashes(other)), None)
            if user is None or not value:
                log.info("refused: the bearer token is neither a session nor a user's token")
                raise _refused()
            if len(self._names) >= _MAX_NAMES:
                self._names.clear()
            self._names[shown] = user.name
        return self._login(user, shown)

    def _login(self, user: User, token_hash: str) -> Admission:
        bearer = self._issue(user, token_hash, secrets.token_hex(8))
        return Admission(_principal(user), bearer, token_hash=token_hash)

    def _hashes(self, user: User | None) -> tuple[str, ...]:
        return user.token_hashes(int(self._clock() * 1000)) if user else ()

    def _issue(self, user: User, token_hash: str, session_id: str) -> str:
        lasts = self._session_seconds
        claims = BearerToken(
            user=user.name,
            token_hash=token_hash[:_HASH_DIGITS],
            expires_at=int(self._clock() + lasts) if lasts else 0,
            session_id=session_id,
        )
        return f"Bearer {self._signed(claims)}"

    def _signed(self, claims: BearerToken) -> str:
        signed = sign(encode(claims), self._key())
        return base64.urlsafe_b64encode(signed).decode().rstrip("=")

    def _key(self) -> bytes:
        return purpose_key(self._routing.ticket_key(), "bearer")


@lru_cache(maxsize=1024)
def _claims(value: str, key: bytes) -> BearerToken:
    """What a token says that `key` has signed; sessions send the same one with every call."""
    signed = base64.urlsafe_b64decode(value + "=" * (-len(value) % 4))
    claims = decode(verify(signed, key), BearerToken)
    if len(claims.token_hash) != _HASH_DIGITS:
        raise InvariantViolated("a session of no token")
    return claims


def _principal(user: User) -> Principal:
    return Principal(user=user.name, tenant=user.tenant)


def _refused() -> Unauthenticated:
    return Unauthenticated("user name and token do not match")
