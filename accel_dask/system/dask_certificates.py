"""Reloads the certificate of a running Dask scheduler, nanny or worker."""

from __future__ import annotations

import ssl
from typing import Any

from accel_dask.config import TlsFiles
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import reload_on_sighup, watch_tls


def reload_dask_certificates(server: Any, role: str) -> None:
    """Reload the certificate of the Dask `server` on SIGHUP and whenever its files change.

    Dask cannot replace its TLS contexts, so new files are loaded into the existing contexts.
    Loading can only add CAs, so a removed CA stays trusted until the process restarts.

    Args:
        server: The scheduler, nanny or worker.
        role: The server's role in Dask's configuration, `scheduler` or `worker`.

    Raises:
        ConfigError: If the files are invalid.
    """
    reload_on_sighup()
    found = server.security.get_tls_config_for_role(role)
    ca, cert, key = (str(found.get(name) or "") for name in ("ca_file", "cert", "key"))
    if not (ca and cert) or "\n" in ca + cert + key:  # Dask also accepts contents instead of paths.
        return
    is_first = True

    def load(pem: Pem) -> None:
        listeners = (getattr(listener, "server_args", {}) for listener in server.listeners)
        contexts = [arguments.get("ssl_options") for arguments in listeners]
        for context in filter(None, (*contexts, server.connection_args.get("ssl_context"))):
            pem.load_into(context)

    def apply(pem: Pem) -> None:
        nonlocal is_first
        # Test the files on a scratch context first, because a failed load would damage a context
        # that is in use.
        pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        if not is_first:
            server.loop.add_callback(load, pem)  # Dask's handshakes run on its event loop.
        is_first = False

    watch_tls("dask", TlsFiles(ca_file=ca, cert_file=cert, key_file=key), apply)
