"""The certificate that a gateway presents to its clients."""

from __future__ import annotations

import ssl
from collections.abc import Callable

from accel_dask.config import GatewaySettings, TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import watch_tls


class GatewayCertificate:
    """The files `gateway.tls_cert_file` and `tls_key_file`, which are watched until `close`.

    Flight SQL can fail to switch to files that the other protocols accept. Its certificate is
    therefore watched separately, so that `status` shows the one that is really in use.
    """

    def __init__(self, settings: GatewaySettings) -> None:
        """Load the certificate, if there is one. Raise `ConfigError` if it is invalid."""
        self.context: ssl.SSLContext | None = None
        """The context for new PostgreSQL and MySQL connections, or None if TLS is not used."""
        self.for_flight = Pem()
        """The first certificate and key for Flight SQL. They are empty if TLS is not used."""
        self.use_in_flight: Callable[[Pem], None] | None = None
        """Switches the Flight SQL server to a later certificate. It is set once it runs."""
        files = TlsFiles(cert_file=settings.tls_cert_file, key_file=settings.tls_key_file)
        if files.key_file and not files.cert_file:
            raise ConfigError("gateway.tls_key_file is set, so tls_cert_file must be set too.")
        self._watched = [watch_tls("flight_sql", files, self._use_in_flight, "gateway.tls_")]
        if settings.postgres or settings.mysql:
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
            raise ConfigError("The gateway is still starting, and will use the files afterward.")
