"""A port of 127.0.0.1 that is kept for a server which another process is about to be.

A socket that is bound and does not listen keeps its port from all who want any, and lets others
listen there (SO_REUSEADDR, socket(7)), as servers commonly do. Who wants that very port finds a
name taken.
"""

from __future__ import annotations

import socket

from accel_dask.system.liveness import LifeSign


class HeldPort:
    """Kept until `close`, also while the server starts again."""

    def __init__(self, port: int = 0) -> None:
        """0: any that is free.

        Raises:
            OSError: somebody listens there, or keeps it.
        """
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._socket.bind(("127.0.0.1", port))
            self.port: int = self._socket.getsockname()[1]
            self._name = LifeSign(f"port-{self.port}")
            if self._name.is_taken:
                self._name.close()
                raise OSError(f"port {self.port} is kept by another process")
        except OSError:
            self._socket.close()
            raise

    def close(self) -> None:
        self._socket.close()
        self._name.close()
