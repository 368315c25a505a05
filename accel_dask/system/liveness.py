"""Detects whether another process on the same machine is still alive.

The process binds an abstract UNIX socket name (see unix(7)), which the kernel releases exactly when
the process exits, for whatever reason. Names are visible throughout a network namespace, so a
container that restarts within the same pod can also detect that its predecessor has exited.
"""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from typing import Final

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_NAMESPACE: Final = Path("/proc/self/ns/net")


def liveness_scope() -> str:
    """Return the ID of the scope in which this process's liveness markers are visible.

    Two processes have the same ID exactly when they can see each other's markers. The ID is empty
    if the system does not provide one.
    """
    try:
        return f"{_BOOT_ID.read_text(encoding='ascii').strip()}/{_NAMESPACE.stat().st_ino}"
    except OSError:
        return ""


class LivenessMarker:
    """A socket name that shows that this process is alive, until it calls `close` or exits."""

    def __init__(self, name: str) -> None:
        """Bind `name`, which must not be secret, because every user of the machine can read it."""
        self.seen_in = ""
        """The scope in which the marker is visible, or empty if no other process can check it."""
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
    """Return True only if the process that held `name` has certainly exited."""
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
