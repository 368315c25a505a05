"""The certificate that a gateway presents to its clients."""

from __future__ import annotations

import ssl
from collections.abc import Callable

from accel_dask.config import GatewaySettings, TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import watch_tls


class GatewayCertificate:
    """Loads the gateway's TLS certificate and key, and watches their files for changes.

    Flight SQL can fail to switch to a new certificate even when the other protocols succeed. It
    therefore has its own watcher, and `status` shows which certificate is really in use.
    """

    def __init__(self, settings: GatewaySettings) -> None:
        """Load the certificate, if there is one. Raise `ConfigError` if it is invalid."""
        self.context: ssl.SSLContext | None = None
        """The context for new HTTP, PostgreSQL and MySQL connections, or None without TLS."""
        self.for_flight = Pem()
        """The certificate and key with which Flight SQL starts. Empty if TLS is not used."""
        self.use_in_flight: Callable[[Pem], None] | None = None
        """A function that switches the Flight SQL server to a new certificate.

        It is None until that server has started.
        """
        files = TlsFiles(cert_file=settings.tls_cert_file, key_file=settings.tls_key_file)
        if files.key_file and not files.cert_file:
            raise ConfigError("gateway.tls_key_file is set, so tls_cert_file must be set too.")
        self._watched = [watch_tls("flight_sql", files, self._use_in_flight, "gateway.tls_")]
        if settings.postgres or settings.mysql or settings.http:
            self._watched.append(watch_tls("gateway", files, self._use, "gateway.tls_"))

    def close(self) -> None:
        for watched in self._watched:
            watched.close()

    def _use(self, pem: Pem) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.num_tickets = 0
        self.context = pem.load_into(context)

    def _use_in_flight(self, pem: Pem) -> None:
        pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        if not self.for_flight.cert:
            self.for_flight = pem
        elif self.use_in_flight is not None:
            self.use_in_flight(pem)
        else:
            raise ConfigError(
                "The gateway is still starting. It will load the new certificate once it has "
                "started."
            )
