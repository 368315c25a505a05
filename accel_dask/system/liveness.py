"""Whether another process lives, for those that share its machine: a name that it holds until its
end, however that comes.

The name is that of an abstract UNIX socket (unix(7)). The kernel frees it when the process has
ended, and gives it to nobody else before. It is known within one network namespace, so a container
that starts again where its pod goes on learns that its earlier life is over, too.
"""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from typing import Final

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_NAMESPACE: Final = Path("/proc/self/ns/net")


def neighbourhood() -> str:
    """Equal for all processes that can look for each other's life signs, and for no others. Empty:
    this system does not tell."""
    try:
        return f"{_BOOT_ID.read_text(encoding='ascii').strip()}/{_NAMESPACE.stat().st_ino}"
    except OSError:
        return ""


class LifeSign:
    """Held until it is closed or this process ends."""

    def __init__(self, name: str) -> None:
        """`name` is no secret: every user of the machine can read it."""
        self.seen_in = ""
        """The neighbourhood; empty: nobody can look for it."""
        self.is_taken = False
        """Another process holds the name, so this one does not."""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._socket.bind(_address(name))
            self.seen_in = neighbourhood()
        except OSError as error:
            self.is_taken = error.errno == errno.EADDRINUSE

    def close(self) -> None:
        self._socket.close()


def has_ended(name: str, seen_in: str) -> bool:
    """Whether the process that held `name` has certainly ended."""
    if not seen_in or seen_in != neighbourhood():
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.bind(_address(name))
        except OSError:
            return False
        return True


def _address(name: str) -> bytes:
    return f"\0accel-dask/{name}".encode()
