"""Verifiers, which let the server check a login without receiving the client's token."""

from __future__ import annotations

import hashlib
import hmac
from dataclasses import dataclass
from typing import Final

SCRAM_ITERATIONS: Final = 4096
"""The SCRAM iteration count. This is the lowest count that clients accept.

More iterations only protect guessable passwords, and tokens are random.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Verifiers:
    """The hashes that check a token in PostgreSQL and MySQL logins. All are in hexadecimal."""

    scram_stored_key: str
    """The SCRAM-SHA-256 stored key (RFC 5802, RFC 7677), salted with the user's `scram_salt`."""
    scram_server_key: str
    mysql_native: str
    """The double SHA-1 hash of the token, for `mysql_native_password`."""


def scram_salt(user: str) -> bytes:
    """Return the SCRAM salt for all tokens of `user`.

    The server sends the salt before it knows which token the client has, so all of a user's tokens
    must share one salt. The salt depends only on the name. An unknown user therefore gets a salt
    too, and a client cannot tell whether the user exists.
    """
    return hashlib.sha256(b"accel-dask scram " + user.encode()).digest()[:16]


def verifiers_of(user: str, token: str) -> Verifiers:
    """Return the verifiers for a user's `token`, which must be ASCII."""
    salted = hashlib.pbkdf2_hmac("sha256", token.encode(), scram_salt(user), SCRAM_ITERATIONS)
    once = hashlib.sha1(token.encode()).digest()  # noqa: S324 - required by the protocol
    return Verifiers(
        scram_stored_key=hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).hexdigest(),
        scram_server_key=hmac.digest(salted, b"Server Key", "sha256").hex(),
        mysql_native=hashlib.sha1(once).hexdigest(),  # noqa: S324
    )
