"""Signs JSON Web Tokens, and serves their keys like an OIDC provider that can be made to fail."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.ids import TenantId


def pem_of(private_key: Any) -> str:
    public = private_key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return public.decode().strip()


class Signer:
    """A new key pair of the issuer `issuer`."""

    def __init__(self, issuer: str = "portal", key_id: str = "first") -> None:
        self.issuer, self.key_id = issuer, key_id
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.pem = pem_of(self.key)
        self.jwk = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        self.jwk["kid"] = key_id

    def claims(self, **changes: Any) -> dict[str, Any]:
        """Return valid claims with `changes`. None removes a claim."""
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": "accel", "sub": "ann", "iat": now, "exp": now + 1800}
        return {name: value for name, value in (claims | changes).items() if value is not None}

    def token(self, **changes: Any) -> str:
        payload = json.dumps(self.claims(**changes)).encode()
        return jwt.api_jws.encode(
            payload, jwt.Key.load(self.key, "ES256"), headers={"kid": self.key_id}
        )

    def provider(self, **changes: Any) -> IdentityProvider:
        """Return the record of an application with this key, whose users are readers of `acme`."""
        fields = {
            "tenant": TenantId("acme"),
            "name": "app",
            "issuer": self.issuer,
            "audience": "accel",
            "public_keys": (self.pem,),
            "default_roles": ("reader",),
        }
        return IdentityProvider(**fields | changes)


class StubIssuer(ThreadingHTTPServer):
    """Serves `documents` by path, and `responses` in order to POST requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.metadata = {
            "issuer": self.url,
            "jwks_uri": f"{self.url}/keys",
            "device_authorization_endpoint": f"{self.url}/device",
            "token_endpoint": f"{self.url}/token",
            "revocation_endpoint": f"{self.url}/revoke",
        }
        self.documents: dict[str, Any] = {"/.well-known/openid-configuration": self.metadata}
        self.responses: list[dict[str, Any]] = []
        self.forms: list[dict[str, str]] = []

    def publish(self, *signers: Signer) -> None:
        self.documents["/keys"] = {"keys": [signer.jwk for signer in signers]}


class _Handler(BaseHTTPRequestHandler):
    server: StubIssuer

    def do_GET(self) -> None:
        document = self.server.documents.get(self.path)
        self._send(503 if document is None else 200, document)

    def do_POST(self) -> None:
        form = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.forms.append(dict(parse_qsl(form)))
        response = self.server.responses.pop(0)
        self._send(400 if "error" in response else 200, response)

    def _send(self, status: int, document: Any) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def stub_issuer() -> Iterator[StubIssuer]:
    with StubIssuer() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
