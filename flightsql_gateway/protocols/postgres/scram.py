"""The server side of SCRAM-SHA-256 (RFC 5802, RFC 7677), without channel binding.

No existing library is used, because they all check a proof against a single password. A user has
several valid tokens while a token is being rotated.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import secrets
from dataclasses import dataclass
from typing import Final

from accel_dask.model.verifiers import SCRAM_ITERATIONS, Verifiers, scram_salt
from accel_dask.sql.frontends.postgres.sqlstate import State

MECHANISM: Final = "SCRAM-SHA-256"
_FIRST: Final = re.compile(rb"([ny],,)(n=[^,]*,r=([!-+\--~]+))")
_FINAL: Final = re.compile(rb"(c=[^,]+,r=[^,]+),p=([A-Za-z0-9+/]{43}=)")


@dataclass(frozen=True, slots=True)
class Proof:
    """A client's SCRAM proof, and the authentication messages that the proof signs."""

    signed: bytes
    proof: bytes

    def matches(self, verifiers: Verifiers) -> bool:
        stored = bytes.fromhex(verifiers.scram_stored_key)
        signature = hmac.digest(stored, self.signed, "sha256")
        client_key = bytes(a ^ b for a, b in zip(self.proof, signature, strict=True))
        return hmac.compare_digest(hashlib.sha256(client_key).digest(), stored)

    def server_final(self, verifiers: Verifiers) -> bytes:
        key = bytes.fromhex(verifiers.scram_server_key)
        return b"v=" + base64.b64encode(hmac.digest(key, self.signed, "sha256"))


class Exchange:
    """The SCRAM messages of one login. An unexpected message raises InvalidQuery."""

    def __init__(self, user: str, client_first: bytes) -> None:
        found = _FIRST.fullmatch(client_first)
        if found is None:
            raise State.PROTOCOL_VIOLATION.error("malformed SCRAM message")
        header, self._client_first, nonce = found.groups()
        nonce += secrets.token_urlsafe(18).encode()
        salt = base64.b64encode(scram_salt(user))
        self.server_first: Final = b"r=%s,s=%s,i=%d" % (nonce, salt, SCRAM_ITERATIONS)
        self._expected = b"c=%s,r=%s" % (base64.b64encode(header), nonce)

    def proof(self, client_final: bytes) -> Proof:
        found = _FINAL.fullmatch(client_final)
        if found is None or found[1] != self._expected:
            raise State.PROTOCOL_VIOLATION.error("malformed SCRAM message")
        signed = b",".join((self._client_first, self.server_first, found[1]))
        return Proof(signed, base64.b64decode(found[2]))
