"""One client's connection: bytes in and out, in the clear or, from any point on, by TLS.

asyncio's streams would not do: they keep 256 KiB for each idle TLS connection, and hand out what
they have read ahead of a handshake as if it had come encrypted.
"""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from accel_dask.errors import DeadlineExceeded
from flightsql_gateway.pipeline.requests.calls import ClientLimit

T = TypeVar("T")

_READ_BYTES: Final = 64 * 1024
_WRITE_BYTES: Final = 256 * 1024
_TLS_RECORD_BYTES: Final = 16 * 1024
"""OpenSSL's buffers never shrink, so they get no more than this at once."""
_DEFAULT_WRITE_LIMIT: Final = ClientLimit(60.0, "the client did not read the result for 60 s")
_STALL_SECONDS: Final = 3600.0
"""How long a stalled connection stays open, so that the client can still read its error."""


class Link:
    """Used by one task of the event loop, unless a method says otherwise.

    Whatever reads or writes raises OSError when the client is gone or too slow.
    """

    def __init__(
        self, connected: socket.socket, tls: ssl.SSLContext | None, threads: Executor
    ) -> None:
        self.write_limit = _DEFAULT_WRITE_LIMIT
        """How long a write may make no progress before the connection counts as stalled."""
        self._socket = connected
        self._context = tls
        self._threads = threads
        self._loop = asyncio.get_running_loop()
        self._unread = bytearray()
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._is_idle = False
        self._is_draining = False
        self._is_stalled = False
        self._write_settled = asyncio.Event()
        """Set when the write of `write_from_thread` has finished or stalled."""
        self._backlog: asyncio.Task[None] | None = None
        """The rest of a stalled write, which must be sent before anything else."""

    @property
    def needs_tls(self) -> bool:
        """Whether the gateway has a certificate and `start_tls` is still to come."""
        return self._context is not None and self._tls is None

    @property
    def unread(self) -> int:
        """Bytes that can be read without waiting."""
        return len(self._unread)

    async def start_tls(self) -> None:
        """Shake hands. What the client has sent ahead counts as part of the handshake."""
        assert self._context is not None
        tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._incoming.write(self._unread)
        self._unread.clear()
        await self._decrypt(tls.do_handshake)
        self._tls = tls

    async def read(self, size: int) -> bytes:
        """Exactly `size` bytes; the caller has bounded it."""
        while len(self._unread) < size:
            self._unread += await self._read_some()
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data

    async def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send all of `data`; nothing is buffered."""
        await self._finish_backlog()
        await self._write(data)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """The result of `work`, which may block: there is a thread for every connection."""
        return await self._loop.run_in_executor(self._threads, work)

    def write_from_thread(self, data: bytes | bytearray | memoryview) -> None:
        """Send `data` from the work of `in_thread`. The conversation must call `write` afterwards.

        Raises:
            DeadlineExceeded: the client stopped reading for `write_limit`. The rest of `data` is
                still sent when it resumes, so an error message can follow.
        """
        asyncio.run_coroutine_threadsafe(self._write_unless_stalled(data), self._loop).result()

    def is_gone(self) -> bool:
        """Whether either side has hung up. For any thread."""
        poll = select.poll()
        try:
            poll.register(self._socket, select.POLLRDHUP)
        except ValueError:  # closed
            return True
        return bool(poll.poll(0))

    def hang_up(self) -> None:
        """Make every read and write fail, also one that waits. For any thread."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def idle(self) -> Iterator[None]:
        """Around the wait for the next command: a gateway that drains hangs up here."""
        if self._is_draining:
            raise ConnectionAbortedError("the gateway shuts down")
        self._is_idle = True
        try:
            yield
        finally:
            self._is_idle = False

    def drain(self) -> None:
        """Hang up as soon as the connection is idle or stalled."""
        self._is_draining = True
        if self._is_idle or self._is_stalled:
            self.hang_up()

    async def _read_some(self) -> bytes:
        tls = self._tls
        if tls is None:
            return await self._receive(_READ_BYTES)
        data = await self._decrypt(lambda: tls.read(_TLS_RECORD_BYTES))
        if not data:
            raise ConnectionResetError("the client ended TLS")
        return data

    async def _decrypt(self, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                if self._outgoing.pending:
                    await self._send(self._outgoing.read())
            self._incoming.write(await self._receive(_TLS_RECORD_BYTES))

    async def _receive(self, most: int) -> bytes:
        await asyncio.sleep(0)  # a client that always has more to say must not keep the loop
        data = await self._loop.sock_recv(self._socket, most)
        if not data:
            raise ConnectionResetError("the client hung up")
        return data

    async def _finish_backlog(self) -> None:
        backlog, self._backlog = self._backlog, None
        if backlog is not None:
            await backlog

    async def _write_unless_stalled(self, data: bytes | bytearray | memoryview) -> None:
        await self._finish_backlog()
        self._write_settled = settled = asyncio.Event()
        self._backlog = asyncio.create_task(self._write(data))
        self._backlog.add_done_callback(lambda _: settled.set())
        await settled.wait()
        if not self._backlog.done():
            raise DeadlineExceeded(self.write_limit.message)
        await self._finish_backlog()

    async def _write(self, data: bytes | bytearray | memoryview) -> None:
        view, tls = memoryview(data), self._tls
        step = _WRITE_BYTES if tls is None else _TLS_RECORD_BYTES
        for start in range(0, len(view), step):
            if tls is None:
                await self._send(view[start : start + step])
            else:
                tls.write(view[start : start + step])
                await self._send(self._outgoing.read())

    async def _send(self, data: bytes | memoryview) -> None:
        timer = self._loop.call_later(self.write_limit.seconds, self._stall)
        try:
            async with asyncio.timeout(self.write_limit.seconds + _STALL_SECONDS):
                await self._loop.sock_sendall(self._socket, data)
        except TimeoutError:
            self.hang_up()  # nothing may follow half a message
            raise
        finally:
            timer.cancel()
            self._is_stalled = False

    def _stall(self) -> None:
        self._is_stalled = True
        self._write_settled.set()
        if self._is_draining:
            self.hang_up()
