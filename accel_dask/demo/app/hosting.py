"""Registers the example application with a local cluster, and runs its backend."""

from __future__ import annotations

import json
import socket
import threading
import urllib.error
import urllib.request
from functools import partial
from typing import Any, Final

import uvicorn
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from accel_dask.admin.providers import create_provider
from accel_dask.demo.app.backend import ISSUER, TOKEN_SECONDS, Backend
from accel_dask.demo.lakehouse import Lakehouse, append_next_day
from accel_dask.errors import AccelError
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import TenantId

ROLE: Final = "airline"
POLICY: Final = "carrier = claim('carrier')"
_TIMEOUT_SECONDS: Final = 120


class AppServer:
    """Serves the backend on a free loopback port. The caller must close it.

    The port is opened early, in the constructor. The port number is part of `origins`, which the
    gateway needs at startup to allow requests from the application's page.
    """

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        port = self._listener.getsockname()[1]
        self.url: Final = f"http://127.0.0.1:{port}"
        self.origins: Final = (self.url, f"http://localhost:{port}")
        self._running: tuple[uvicorn.Server, threading.Thread] | None = None

    def start(self, backend: Backend) -> None:
        """Serve `backend` on another thread."""
        config = uvicorn.Config(
            backend.application(), log_config=None, lifespan="off", timeout_graceful_shutdown=2
        )
        server = uvicorn.Server(config)
        thread = threading.Thread(
            target=server.run, args=([self._listener],), name="example-app", daemon=True
        )
        thread.start()
        self._running = server, thread

    def close(self) -> None:
        """Stop serving, and close the port."""
        if self._running is not None:
            server, thread = self._running
            server.should_exit = True
            thread.join(10)
        self._listener.close()


def register(
    cluster: LocalAccelCluster, lakehouse: Lakehouse, tenant: str, admin_token: str
) -> Backend:
    """Create the application's role and identity provider, and return its backend.

    The tenant must have the datasets `flights` and `airports`.
    """
    key = Ed25519PrivateKey.generate()
    public_key = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    cluster.create_role(tenant, ROLE, Grant(table="flights", where=POLICY), Grant(table="airports"))
    provider = IdentityProvider(
        tenant=TenantId(tenant),
        name="portal",
        issuer=ISSUER,
        audience=tenant,
        public_keys=(public_key.decode(),),
        default_roles=(ROLE,),
        max_lifetime_seconds=TOKEN_SECONDS,
    )
    create_provider(cluster.store, provider)
    cluster.wait_routed()
    gateway_url = cluster.protocol_urls["http"]
    airlines = lakehouse.table("airlines").scan().to_arrow().sort_by("name").to_pylist()
    return Backend(
        gateway_url=gateway_url,
        audience=tenant,
        key=key,
        airlines={row["carrier"]: row["name"] for row in airlines},
        add_day=partial(_add_day, threading.Lock(), lakehouse, gateway_url, admin_token),
    )


def _add_day(lock: threading.Lock, lakehouse: Lakehouse, gateway_url: str, token: str) -> str:
    with lock:  # Two concurrent calls would append the same day.
        day = append_next_day(lakehouse)
        post(f"{gateway_url}/v1/datasets/flights/publish", {"wait_seconds": 60}, token)
    return day.isoformat()


def post(url: str, body: object, token: str = "") -> Any:
    """Send `body` as JSON to a local server, and return the decoded response.

    Raises:
        AccelError: If the request fails.
    """
    headers = {"content-type": "application/json"}
    if token:
        headers["authorization"] = f"Bearer {token}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)  # noqa: S310
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=_TIMEOUT_SECONDS) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            detail = error.read().decode(errors="replace")
        raise AccelError(f"POST {url} failed with status {error.code}: {detail}") from error
    except OSError as error:
        raise AccelError(f"POST {url} failed: {error}") from error
