"""Detects whether another process on the same machine is still alive.

The monitored process binds an abstract UNIX socket name (see unix(7)). The kernel releases the name
as soon as the process exits, for any reason. The name is visible throughout its network namespace.
A restarted container can therefore check whether its predecessor in the same pod has exited.
"""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from typing import Final

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_NAMESPACE: Final = Path("/proc/self/ns/net")


def liveness_scope() -> str:
    """Return an ID that combines the machine's boot ID and this process's network namespace.

    Two processes can see each other's `LivenessMarker` exactly when they have the same ID. The ID
    is empty if the system does not provide one.
    """
    try:
        return f"{_BOOT_ID.read_text(encoding='ascii').strip()}/{_NAMESPACE.stat().st_ino}"
    except OSError:
        return ""


class LivenessMarker:
    """A bound socket name that shows other processes that this process is alive.

    The name is released when the process calls `close` or exits.
    """

    def __init__(self, name: str) -> None:
        """Bind a socket to `name`.

        Every user of the machine can read the name, so it must not contain secrets.
        """
        self.seen_in = ""
        """This process's `liveness_scope`, or "" if other processes cannot check the marker."""
        self.is_taken = False
        """Whether another process already holds the name."""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._socket.bind(_address(name))
            self.seen_in = liveness_scope()
        except OSError as error:
            self.is_taken = error.errno == errno.EADDRINUSE

    def close(self) -> None:
        self._socket.close()


def has_ended(name: str, seen_in: str) -> bool:
    """Return whether another process has exited, by checking its `LivenessMarker`.

    `name` is the name of the marker, and `seen_in` is the `liveness_scope` of the other process.
    Return False if the calling process cannot check the marker.
    """
    if not seen_in or seen_in != liveness_scope():
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.bind(_address(name))
        except OSError:
            return False
        return True


def _address(name: str) -> bytes:
    return f"\0accel-dask/{name}".encode()
