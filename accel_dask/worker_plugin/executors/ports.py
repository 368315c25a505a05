"""Opens a listening socket for each of a host's executors, within `host.executor_ports`."""

from __future__ import annotations

import errno
import secrets
import threading

from accel_dask.errors import ConfigError, ResourceExhausted
from accel_dask.system.reserved_port import ReservedPort
from accel_dask.wire.listening import listen


class Listener:
    """An executor's listening socket. The host owns it, and each process inherits a copy."""

    def __init__(self, host: str, ports: ExecutorPorts | None = None) -> None:
        """Listen on a port of `ports`, or on any free port if `ports` is None.

        Raises:
            ResourceExhausted: If every port of the range is in use.
            ConfigError: If this process cannot listen on the address.
        """
        self._reserved = ports.reserve(host) if ports else None
        try:
            self.socket = listen(host, self._reserved.port if self._reserved else 0)
        except OSError as error:
            if self._reserved is not None:
                self._reserved.close()
            raise ConfigError(
                f"An executor cannot listen on {host}: {error}. Check host.host, and the host's "
                "limit on open files."
            ) from error
        self.address = f"{f'[{host}]' if ':' in host else host}:{self.socket.getsockname()[1]}"

    def close(self) -> None:
        self.socket.close()
        if self._reserved is not None:
            self._reserved.close()


class ExecutorPorts:
    """The range of ports on which a host's executors listen. Thread-safe.

    Ports are assigned in rotation, so a port is reused as late as possible. Reusing a port is safe:
    an executor rejects tickets that were issued for other executors.
    """

    def __init__(self, ports: range) -> None:
        self._ports = ports
        self._lock = threading.Lock()
        # A random start keeps a restarted host from reusing the ports of its previous run first.
        self._next = secrets.randbelow(len(ports))

    def reserve(self, host: str) -> ReservedPort:
        """Reserve the next free port on the address `host`. The caller must close the reservation.

        Raises:
            ResourceExhausted: If every port of the range is in use.
            ConfigError: If this process cannot listen on the address.
        """
        ports = self._ports
        with self._lock:
            for _ in ports:
                port, self._next = ports[self._next], (self._next + 1) % len(ports)
                try:
                    return ReservedPort(port, host)
                except OSError as error:
                    if error.errno not in (None, errno.EADDRINUSE):
                        raise ConfigError(
                            f"An executor cannot listen on port {port} of {host}: {error}. Check "
                            "host.host and host.executor_ports."
                        ) from error
        raise ResourceExhausted(
            f"All {len(ports)} ports of host.executor_ports ({ports[0]}-{ports[-1]}) are in use on "
            f"{host}. Widen the range. Each tenant needs up to two ports, and more while its "
            "executors are being replaced."
        )
