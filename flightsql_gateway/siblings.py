"""Passes requests between the gateway processes that share the same ports.

The kernel gives each new connection to one of the processes, regardless of the client. A request
that concerns another connection, such as a cancellation, must therefore be passed on to the other
processes. Each process listens on an abstract UNIX socket (see unix(7)). Such a socket has no file
permissions. Each end therefore checks that the other process runs as the same user.
"""

from __future__ import annotations

import hashlib
import logging
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError

log = logging.getLogger(__name__)

_TIMEOUT_SECONDS: Final = 2.0
_CREDENTIALS: Final = struct.Struct("iII")
"""The process, user and group ID in Linux's `struct ucred`."""


class Siblings:
    """One gateway process's connection to the others. Thread-safe.

    Arguments and results must be serializable with MessagePack.
    """

    def __init__(self, settings: GatewaySettings, index: int | None) -> None:
        """Register this process among the processes that share the ports. `index` is its number.

        If `index` is None, the ports are not shared, and there are no other processes.

        Raises:
            ConfigError: If another process already has this index, or a port is 0.
        """
        self.index: Final = index or 0
        self._handlers: dict[str, Callable[..., Any]] = {}
        self._addresses: dict[int, str] = {}
        self._socket: socket.socket | None = None
        if index is not None and settings.processes > 1:
            self._claim(settings, index)

    def _claim(self, settings: GatewaySettings, index: int) -> None:
        optional = (
            (settings.postgres, settings.postgres_port),
            (settings.mysql, settings.mysql_port),
            (settings.http, settings.http_port),
        )
        if not settings.port or any(is_enabled and not port for is_enabled, port in optional):
            raise ConfigError(
                f"gateway.processes is {settings.processes}, but a port is 0, so each process "
                "would pick a different port. Set fixed ports."
            )
        group = hashlib.sha256(f"{settings.host} {settings.port}".encode()).hexdigest()[:16]
        names = {i: f"\0accel-dask/gateway/{group}/{i}" for i in range(settings.processes)}
        claimed = socket.socket(socket.AF_UNIX)
        try:  # Without this check, two gateways could share the ports by accident.
            claimed.bind(names.pop(index))
        except OSError as error:
            claimed.close()
            raise ConfigError(
                f"Another gateway is using port {settings.port} of {settings.host}. Stop it, or "
                "choose another port."
            ) from error
        self._socket, self._addresses = claimed, names

    @property
    def share_ports(self) -> bool:
        """Whether other processes listen on the same ports."""
        return bool(self._addresses)

    def handle(self, request: str, handler: Callable[..., Any]) -> None:
        """Register `handler` for requests named `request`. The handler must not call `ask`."""
        self._handlers[request] = handler

    def start(self) -> None:
        """Start responding to the other processes."""
        if self._socket is not None:
            self._socket.listen()
            threading.Thread(target=self._accept, name="siblings", daemon=True).start()

    def close(self) -> None:
        if self._socket is not None:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # Ends the call to `accept`.
            self._socket.close()

    def ask(self, request: str, *arguments: object) -> Iterator[tuple[int, Any]]:
        """Send a request to each of the other processes, and yield `(index, response)` pairs.

        A process that is not running is skipped. If a process fails or times out, its response is
        None.
        """
        message = msgspec.msgpack.encode((request, arguments))
        for index, address in self._addresses.items():
            with socket.socket(socket.AF_UNIX) as peer:
                peer.settimeout(_TIMEOUT_SECONDS)
                try:
                    peer.connect(address)
                    _check_user(peer)
                    peer.sendall(message)
                    peer.shutdown(socket.SHUT_WR)
                    response = _receive(peer)
                except ConnectionRefusedError:
                    continue
                except (OSError, msgspec.DecodeError) as error:
                    log.warning("Gateway process %d did not respond: %s", index, error)
                    response = None
            yield index, response

    def any_accepts(self, request: str, *arguments: object) -> bool:
        """Send a request to the other processes until one responds with True."""
        return any(response is True for _, response in self.ask(request, *arguments))

    def _accept(self) -> None:
        assert self._socket is not None
        while self._socket.fileno() >= 0:
            try:
                peer, _ = self._socket.accept()
                threading.Thread(target=self._respond, args=(peer,), daemon=True).start()
            except OSError, RuntimeError:  # Closed, or out of descriptors or threads.
                time.sleep(0.1)

    def _respond(self, peer: socket.socket) -> None:
        with peer:
            peer.settimeout(_TIMEOUT_SECONDS)
            try:
                _check_user(peer)
                request, arguments = _receive(peer)
                peer.sendall(msgspec.msgpack.encode(self._handlers[request](*arguments)))
            except (OSError, msgspec.DecodeError) as error:
                log.debug("A request from another process ended early: %s", error)
            except Exception:
                log.exception("A request from another gateway process failed.")


def _check_user(peer: socket.socket) -> None:
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    _, user, _ = _CREDENTIALS.unpack(credentials)
    if user != os.geteuid():
        raise PermissionError(f"the socket belongs to user {user}")


def _receive(peer: socket.socket) -> Any:
    with peer.makefile("rb") as stream:
        return msgspec.msgpack.decode(stream.read())
