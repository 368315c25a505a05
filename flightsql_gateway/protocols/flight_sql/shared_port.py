"""Lets the Flight servers of several processes listen on the same port.

Sharing a port requires the socket option SO_REUSEPORT. Arrow turns this option off, and cannot use
an existing socket. The server therefore starts on a temporary port, and its listening socket is
then exchanged for a shared one. gRPC notices nothing, because the new socket gets the same file
descriptor and the same registration in gRPC's epoll instance.

In the same way, `hand_over` passes a listening socket between two servers in the same process.
"""

from __future__ import annotations

import ctypes
import os
import platform
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from accel_dask.system.syscall import LIBC

TEMPORARY_HOST: Final = "127.0.0.1"
_EPOLL_CTL_ADD: Final = 1
_EPOLL_CTL_DEL: Final = 2
_EVENT: Final = struct.Struct("=IQ" if platform.machine() == "x86_64" else "@IQ")
"""Linux's `struct epoll_event`, which has no padding on x86-64."""
_ENTRY: Final = re.compile(r"^tfd: *(\d+) events: *(\w+) data: *(\w+) .*\bino:(\w+)", re.MULTILINE)
"""Matches a line in the /proc/self/fdinfo file of an epoll instance; see proc_pid_fdinfo(5)."""


class _Registration(NamedTuple):
    epoll: int
    descriptor: int
    event: bytes


def share_port(temporary_port: int, host: str, port: int) -> None:
    """Move a gRPC server from `temporary_port` to the shared address `host:port`.

    Raises:
        OSError: If the address cannot be bound, or gRPC's socket cannot be found.
    """
    found = list(_registrations(temporary_port))
    if len(found) != 1:
        raise OSError(
            "this build of pyarrow or this kernel does not allow processes to share a Flight "
            "port; set gateway.processes to 1"
        )
    (registration,) = found
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server(
        (host, port), family=family, backlog=socket.SOMAXCONN, reuse_port=True
    ) as shared:
        shared.setblocking(False)
        shared.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Connections inherit this.
        os.dup2(shared.fileno(), registration.descriptor, inheritable=False)
    _control(_EPOLL_CTL_ADD, registration)


def hand_over(port: int, temporary_port: int) -> None:
    """Make a new gRPC server take over `port`. The new server is on `temporary_port`.

    The old server stops accepting connections. The socket itself stays open, so no connection is
    refused or lost.

    Raises:
        OSError: If gRPC's sockets cannot be found.
    """
    found = [list(_registrations(port, is_temporary=False)), list(_registrations(temporary_port))]
    if [len(one) for one in found] != [1, 1]:
        raise OSError(f"the gRPC socket that listens on port {port} could not be identified")
    (old,), (new,) = found
    with socket.fromfd(old.descriptor, socket.AF_INET6, socket.SOCK_STREAM) as listening:
        for registration in (old, new):
            _control(_EPOLL_CTL_DEL, registration)
        os.dup2(new.descriptor, old.descriptor, inheritable=False)
        os.dup2(listening.fileno(), new.descriptor, inheritable=False)
    _control(_EPOLL_CTL_ADD, new)


def _control(operation: int, registration: _Registration) -> None:
    epoll, descriptor, event = registration
    if LIBC.epoll_ctl(epoll, operation, descriptor, event) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _registrations(port: int, *, is_temporary: bool = True) -> Iterator[_Registration]:
    """Yield the epoll registration of each socket in this process that listens on `port`.

    If `is_temporary` is set, only sockets on `TEMPORARY_HOST` count.
    """
    for file in Path("/proc/self/fdinfo").iterdir():
        with suppress(OSError):  # Other threads open and close descriptors meanwhile.
            for descriptor, events, data, inode in _ENTRY.findall(file.read_text()):
                if _listens_on(int(descriptor), int(inode, 16), port, is_temporary):
                    event = _EVENT.pack(int(events, 16), int(data, 16))
                    yield _Registration(int(file.name), int(descriptor), event)


def _listens_on(descriptor: int, inode: int, port: int, is_temporary: bool) -> bool:
    with suppress(OSError):
        # The inode in an epoll entry identifies a socket, because sockets share one file system.
        if Path(f"/proc/self/fd/{descriptor}").readlink() == Path(f"socket:[{inode}]"):
            # The family is unknown here, but does not affect the calls below.
            with socket.fromfd(descriptor, socket.AF_INET6, socket.SOCK_STREAM) as copy:
                is_listening = copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
                address = copy.getsockname()
            is_local = address[:1] in {(TEMPORARY_HOST,), (f"::ffff:{TEMPORARY_HOST}",)}
            return bool(is_listening) and address[1:2] == (port,) and (is_local or not is_temporary)
    return False
