"""Reserves a port for a server that another process is about to start.

The reservation is a socket that is bound but not listening. The kernel does not hand out such a
port as a free port. A server can still listen on the port by setting SO_REUSEADDR (see socket(7)).
Another accel-dask process could still ask for the port by its number, so the reservation also holds
a `LivenessMarker` that makes such a request fail.
"""

from __future__ import annotations

import socket

from accel_dask.system.liveness import LivenessMarker


class ReservedPort:
    """A port that stays reserved until `close`, even while its server restarts."""

    def __init__(self, port: int = 0, host: str = "127.0.0.1") -> None:
        """Reserve `port` on the address `host`, or any free port if `port` is 0.

        Raises:
            OSError: If another process listens on the port or has reserved it.
        """
        self._socket = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._socket.bind((host, port))
            self.port: int = self._socket.getsockname()[1]
            self._name = LivenessMarker(f"port-{self.port}")
            if self._name.is_taken:
                self._name.close()
                raise OSError(
                    f"Port {self.port} is reserved by another process. Choose a different port."
                )
        except OSError:
            self._socket.close()
            raise

    def close(self) -> None:
        self._socket.close()
        self._name.close()
