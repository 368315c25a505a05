"""Public keys for verifying JSON Web Tokens (JWTs), and the algorithms allowed for each key."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from accel_dask.errors import ConfigError

_MIN_RSA_BITS: Final = 2048
_RSA_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_BY_CURVE: Final = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}
_MAX_KEYS: Final = 100


@dataclass(frozen=True, slots=True)
class PublicKey:
    """A public key. It fixes the signature algorithm, so a token cannot select a weaker one."""

    key: Any = field(compare=False, repr=False)
    encoded: bytes = field(repr=False)
    algorithms: tuple[str, ...]
    key_id: str | None = field(default=None, compare=False)
    """The key's ID (`kid`) at the OIDC provider."""


def parse_pem(pem: str) -> PublicKey:
    """Return the public key in `pem`.

    Raises:
        ConfigError: If `pem` is not exactly one supported public key. The error message does not
            quote `pem`.
    """
    if pem.count("-----BEGIN") == 1:
        with suppress(ValueError, UnsupportedAlgorithm):
            return _public_key(serialization.load_pem_public_key(pem.encode()))
    raise ConfigError(
        "Expected one public key in PEM format. Extract it from the private key with "
        "`openssl pkey -in private.pem -pubout`."
    )


def parse_key_set(document: Mapping[str, Any]) -> tuple[PublicKey, ...]:
    """Return the supported signature keys in a JSON Web Key Set. Other keys are ignored."""
    keys = []
    for entry in document["keys"][:_MAX_KEYS]:
        with suppress(jwt.PyJWTError, ConfigError, ValueError, TypeError, KeyError):
            if isinstance(entry, dict) and entry.get("use", "sig") == "sig":
                key = _public_key(jwt.PyJWK(entry).key)
                allowed = tuple(one for one in key.algorithms if entry.get("alg", one) == one)
                keys.append(replace(key, algorithms=allowed, key_id=entry.get("kid")))
    return tuple(keys)


def _public_key(key: object) -> PublicKey:
    algorithms: tuple[str, ...]
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= _MIN_RSA_BITS:
        algorithms = _RSA_ALGORITHMS
    elif isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _BY_CURVE:
        algorithms = (_BY_CURVE[key.curve.name],)
    elif isinstance(key, ed25519.Ed25519PublicKey):
        algorithms = ("EdDSA",)
    else:
        raise ConfigError(
            "The public key is not supported. Use Ed25519, ECDSA with P-256, P-384 or P-521, or "
            f"RSA with at least {_MIN_RSA_BITS} bits."
        )
    encoded = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return PublicKey(key, encoded, algorithms)
