"""The gateway's Flight SQL port. Its certificate can be replaced without a restart.

pyarrow accepts a certificate only when a server is created. For each new certificate, a new server
therefore takes over the listening socket. The previous server keeps serving its open connections.
"""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Final

import pyarrow as pa

from accel_dask.errors import ConfigError
from accel_dask.system.addresses import split_address
from accel_dask.system.pem import Pem
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.flight_sql.server import FlightSqlServer, ServerAddress
from flightsql_gateway.protocols.flight_sql.shared_port import TEMPORARY_HOST, hand_over

MAX_SERVERS: Final = 16
"""The maximum number of Flight servers that keep running after certificate changes.

Old servers keep running until this limit is reached, because pyarrow does not reveal whether they
still have connections. Another reason is that shutting down a server can cancel a call that is just
starting.
"""


class FlightEndpoint:
    """Serves Flight SQL from construction until `shutdown`."""

    def __init__(self, parts: GatewayParts) -> None:
        """Start the server, or raise `ConfigError` if the address cannot be bound."""
        self._parts = parts
        self._lock = threading.Lock()
        self._obstacle = ""
        """Why the certificate can no longer be replaced. Empty if replacing it is possible."""
        self._address = ServerAddress(
            host=parts.settings.host, port=parts.settings.port, is_shared=parts.siblings.share_ports
        )
        self._servers: list[FlightSqlServer] = []
        """All servers, oldest first."""
        self._stopping: list[threading.Thread] = []
        """The threads that are shutting down old servers. Each server has its own thread."""
        self.url: Final = self._start(self._address, parts.certificate.for_flight).url
        parts.certificate.use_in_flight = self._use_certificate

    def shutdown(self) -> None:
        """Stop accepting calls, and wait for the running calls. There is no timeout."""
        with self._lock:
            self._obstacle = "the gateway is shutting down"
            self._stop_all_but(0)
        for thread in self._stopping:
            thread.join()

    def shut_down_between_calls(self) -> None:
        """Shut down at a moment between calls, so that busy clients reconnect without errors."""
        self._servers[0].gate.shut_down(self.shutdown)

    def _use_certificate(self, pem: Pem) -> None:
        with self._lock:
            if not self._obstacle:
                temporary = replace(self._address, host=TEMPORARY_HOST, port=0, is_shared=False)
                try:
                    hand_over(split_address(self.url)[1], self._start(temporary, pem).port)
                except (ConfigError, OSError) as error:
                    self._obstacle = str(error)  # Each further attempt would leave a server behind.
                else:
                    self._stop_all_but(MAX_SERVERS)
                    return
        raise ConfigError(
            f"Flight SQL cannot switch to the new certificate: {self._obstacle}. Restart the "
            "gateway."
        )

    def _start(self, address: ServerAddress, pem: Pem) -> FlightSqlServer:
        address = replace(address, certificate=pem.cert, private_key=pem.key)
        try:
            server = FlightSqlServer(address, self._parts, next(iter(self._servers), None))
        except (OSError, pa.ArrowException) as error:
            raise ConfigError(
                f"Cannot listen on {address.location}: {error}. Check that the port is free and "
                "that the certificate, if any, is valid."
            ) from error
        self._servers.append(server)
        return server

    def _stop_all_but(self, newest: int) -> None:
        """Start a graceful shutdown of the old servers. `newest` is how many servers to keep."""
        for server in self._servers[len(self._stopping) : -newest or None]:
            thread = threading.Thread(target=server.shutdown, name="drain", daemon=True)
            thread.start()
            self._stopping.append(thread)
