"""Verifies JSON Web Tokens (JWTs) that are issued by a tenant's identity provider.

A token's signature is verified once. Everything that can change later is checked at each use: the
expiry time, the provider's record and the provider's keys.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

import jwt

from accel_dask.errors import ConfigError
from accel_dask.model.access.providers import (
    MAX_JWT_CHARACTERS,
    NO_PROVIDERS,
    SEPARATOR,
    IdentityProvider,
    Providers,
    user_claims,
)
from accel_dask.model.principal import Claims, Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import hash_token
from accel_dask.sql.cache import BoundedCache, CacheBudget
from accel_dask.wire.public_keys import PublicKey, parse_pem
from flightsql_gateway.authentication.issuer_keys import IssuerKeys
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

CACHE_BUDGET: Final = CacheBudget(entries=20_000, bytes=40 * 1024 * 1024)
"""The capacity of the cache of verified tokens. An evicted token must be verified again."""
CLOCK_SKEW_SECONDS: Final = 60
"""A JWT's `nbf` and `iat` times can be up to this many seconds in the future. This tolerance does
not apply to `exp`.
"""
_MAX_SUBJECT_CHARACTERS: Final = 255
_NOT_TEXT: Final = re.compile("[\0\ud800-\udfff]")
"""Matches characters that are valid in JSON, but not in SQL strings or UTF-8."""
_CHECKS: Final[Any] = {
    "require": ["iss", "aud", "sub", "exp"],
    "verify_exp": False,
    "verify_nbf": False,
    "verify_iat": False,
}
"""PyJWT's options.

This module checks `exp`, `nbf` and `iat` itself, because PyJWT cannot give them different
tolerances.
"""


class _Rejected(Exception):
    """Raised for an invalid token. The reason is logged, but never sent to the client."""


@dataclass(slots=True, eq=False)
class VerifiedToken:
    """The contents of a token whose signature is valid."""

    key: PublicKey
    expires_at: float
    lifetime: float
    """The seconds from `iat` to `exp`, or infinity if the token has no `iat`."""
    latest: tuple[IdentityProvider, tuple[PublicKey, ...], Principal]
    """The state at the last successful check: the provider's record, the provider's keys and the
    principal.
    """


class WebTokens:
    """Verifies JWTs and returns the current principal for each. Thread-safe.

    Methods raise StoreUnavailable if the routing table is too old to be trusted.
    """

    def __init__(self, routing: RoutingCache, clock: Callable[[], float]) -> None:
        self._routing = routing
        self._clock = clock
        self._verified = BoundedCache[str, VerifiedToken](CACHE_BUDGET)
        self._issuers: dict[str, IssuerKeys] = {}
        self._providers = NO_PROVIDERS

    def verify(self, token: str) -> tuple[VerifiedToken, Principal] | None:
        """Return the token's contents and principal, or None if the token is not valid.

        This method can block while it waits for the provider's keys; see `IssuerKeys.find`.
        """
        digest = hash_token(token)
        verified = self._verified.get(digest)
        if verified is not None and (principal := self.principal_of(verified)) is not None:
            return verified, principal
        try:
            verified = self._decode(token)
            principal = self._check(verified, self._routing.current())
        except (_Rejected, jwt.PyJWTError, RecursionError) as error:
            log.info("Login rejected: the JWT is not valid: %.200r", str(error))
            return None
        self._verified.put(digest, verified, _size(principal.claims))
        return verified, principal

    def principal_of(self, token: VerifiedToken) -> Principal | None:
        """Return the token's current principal, or None if the token is invalid. Never blocks."""
        try:
            return self._check(token, self._routing.current())
        except _Rejected:
            return None

    def _check(self, token: VerifiedToken, table: RoutingTable) -> Principal:
        known, known_keys, principal = token.latest
        provider = table.providers.by_token.get((known.issuer, known.audience))
        if self._clock() >= token.expires_at:
            raise _Rejected("it has expired")
        if provider is None or (provider is not known and provider.path != known.path):
            raise _Rejected("its identity provider was dropped")
        if principal.user in table.users:
            raise _Rejected("its user name already belongs to a user created in accel-dask")
        keys = self._keys_of(provider)
        if provider is not known or keys is not known_keys:
            if token.key not in keys:
                raise _Rejected("the key that signed it was withdrawn")
            if 0 < provider.lifetime_limit < token.lifetime:
                raise _Rejected(
                    "it has no iat (issue time) claim, or its lifetime exceeds "
                    f"{provider.lifetime_limit:g} s"
                )
            principal = _principal(provider, principal.claims)
            token.latest = provider, keys, principal
        return principal

    def _decode(self, token: str) -> VerifiedToken:
        if len(token) > MAX_JWT_CHARACTERS:
            raise _Rejected(f"it has more than {MAX_JWT_CHARACTERS:,} characters")
        unverified = jwt.decode_complete(token, options={"verify_signature": False})
        providers = self._routing.current().providers
        if providers is not self._providers:
            self._forget_dropped(providers)
        provider = _provider_of(unverified["payload"], providers)
        key, payload = self._verify_signature(token, unverified["header"], provider)
        expires_at, now = _time(payload, "exp"), self._clock()
        starts = {name: _time(payload, name) for name in ("nbf", "iat") if name in payload}
        if any(start > now + CLOCK_SKEW_SECONDS for start in starts.values()):
            raise _Rejected("it is not valid yet")
        subject, claims = payload["sub"], user_claims(payload)
        if not (0 < len(subject) <= _MAX_SUBJECT_CHARACTERS and subject.isprintable()):
            raise _Rejected(
                f"its sub claim must have 1 to {_MAX_SUBJECT_CHARACTERS} printable characters"
            )
        if any(_NOT_TEXT.search(text) for name, values in claims for text in (name, *values)):
            raise _Rejected("a claim is not valid text")
        lifetime = expires_at - starts.get("iat", float("-inf"))
        # Key sets are compared by identity. The new tuple `(key,)` matches no existing set, so the
        # token's first use is checked in full.
        return VerifiedToken(
            key, expires_at, lifetime, (provider, (key,), _principal(provider, claims))
        )

    def _verify_signature(
        self, token: str, header: Mapping[str, Any], provider: IdentityProvider
    ) -> tuple[PublicKey, dict[str, Any]]:
        if provider.public_keys:
            keys = self._keys_of(provider)
        else:
            keys = self._issuer(provider.issuer).find(header.get("kid"))
        for key in keys:
            if header.get("alg") in key.algorithms:
                with suppress(jwt.InvalidSignatureError):
                    return key, jwt.decode(
                        token,
                        jwt.Key.load(key.key, header["alg"]),
                        options=_CHECKS,
                        issuer=provider.issuer,
                        audience=provider.audience,
                    )
        raise _Rejected(
            f"its signature matches no key of provider {provider.tenant}.{provider.name}"
        )

    def _keys_of(self, provider: IdentityProvider) -> tuple[PublicKey, ...]:
        if provider.public_keys:
            return _stored_keys(provider.public_keys)
        return self._issuer(provider.issuer).current()

    def _issuer(self, issuer: str) -> IssuerKeys:
        return self._issuers.get(issuer) or self._issuers.setdefault(issuer, IssuerKeys(issuer))

    def _forget_dropped(self, providers: Providers) -> None:
        self._providers = providers
        # A concurrent call may have a newer table, whose issuers must not be forgotten.
        known = set(self._issuers.copy())
        current = self._routing.current().providers
        for issuer in known - {issuer for issuer, _ in current.by_token}:
            self._issuers.pop(issuer, None)


@lru_cache(maxsize=4096)
def _stored_keys(pems: tuple[str, ...]) -> tuple[PublicKey, ...]:
    keys = []
    for pem in pems:
        with suppress(ConfigError):  # A newer version may have stored another kind of key.
            keys.append(parse_pem(pem))
    return tuple(keys)


def _provider_of(payload: Mapping[str, Any], providers: Providers) -> IdentityProvider:
    issuer, audience = payload.get("iss"), payload.get("aud")
    audiences: list[Any] = audience if isinstance(audience, list) else [audience]
    if not isinstance(issuer, str) or not all(isinstance(one, str) for one in audiences):
        raise _Rejected("its iss or aud claim is missing or malformed")
    found = {(issuer, one) for one in audiences if (issuer, one) in providers.by_token}
    if len(found) != 1:
        raise _Rejected(
            f"{len(found)} providers have issuer {issuer} and audience {audience}, but exactly "
            "one must match"
        )
    return providers.by_token[found.pop()]


def _time(payload: Mapping[str, Any], name: str) -> float:
    value = payload[name]
    if type(value) not in (int, float) or not 0 <= value < 2**40:
        raise _Rejected(f"{name} is not a Unix time")
    return float(value)


def _principal(provider: IdentityProvider, claims: Claims) -> Principal:
    by_name = dict(claims)
    roles = provider.roles_of(by_name.get(provider.groups_claim, ()))
    return Principal(
        f"{provider.name}{SEPARATOR}{by_name['sub'][0]}", provider.tenant, roles, claims
    )


def _size(claims: Claims) -> int:
    """Estimate how many bytes of memory a cached token uses."""
    strings = (text for name, values in claims for text in (name, *values))
    return 1000 + 100 * len(claims) + sum(text.__sizeof__() + 8 for text in strings)
