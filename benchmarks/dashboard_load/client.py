"""Send queries over PostgreSQL's protocol on a schedule, and check the responses afterwards.

The client shares the cores with the servers. While it measures, it therefore only writes prepared
bytes to sockets and stores the bytes that come back.
"""

from __future__ import annotations

import gc
import math
import os
import selectors
import socket
import struct
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cache, partial
from itertools import chain
from typing import Any, Final

from psycopg import pq

from dashboard_load.data import Source
from dashboard_load.workload import Dialect, Page, Period, Query, Statement

READY: Final = b"Z\0\0\0\5I"
"""The ReadyForQuery message, which ends every response."""
_TIMEOUT_SECONDS: Final = 60


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!i", len(body) + 4) + body


def connect(uri: str) -> socket.socket:
    """Log in with libpq, and return the connection's socket."""
    connection = pq.PGconn.connect(f"{uri}?sslmode=disable&gssencmode=disable".encode())
    if connection.status != pq.ConnStatus.OK:
        raise ConnectionError(connection.error_message.decode())
    own = socket.socket(fileno=os.dup(connection.socket))
    # libpq sends a Terminate message when it closes, which must not reach the server.
    with socket.socket() as unconnected:
        os.dup2(unconnected.fileno(), connection.socket)
    connection.finish()
    own.setblocking(True)
    return own


def fetch(connection: socket.socket, sql: str) -> bytes:
    """Run one statement and return the whole response."""
    connection.sendall(message(b"Q", sql.encode() + b"\0"))
    response = b""
    while not response.endswith(READY):
        response += _receive(connection)
    return response


def _receive(connection: socket.socket) -> bytes:
    if received := connection.recv(65536):
        return received
    raise ConnectionError("The server closed the connection.")


def _messages(response: bytes) -> Iterator[tuple[bytes, bytes]]:
    at = 0
    while at < len(response):
        end = at + 1 + int.from_bytes(response[at + 1 : at + 5])
        yield response[at : at + 1], response[at + 5 : end]
        at = end


def error_of(response: bytes) -> str:
    """Return the text of the error in a response, or an empty string."""
    for kind, body in _messages(response):
        if kind == b"E":
            return next(field[1:] for field in body.decode().split("\0") if field[0] == "M")
    return ""


def rows_of(response: bytes) -> list[list[str | None]]:
    rows = []
    for kind, body in _messages(response):
        if kind == b"D":
            at, row = 2, []
            while at < len(body):
                size = int.from_bytes(body[at : at + 4], signed=True)
                row.append(None if size < 0 else body[at + 4 : at + 4 + size].decode())
                at += 4 + max(size, 0)
            rows.append(row)
    return rows


def is_equal(response: bytes, expected: Sequence[Sequence[Any]]) -> bool:
    """Return whether the response has the expected rows in order. Only doubles may be inexact."""

    def is_same(text: str | None, value: Any) -> bool:
        if text is None or value is None:
            return text is value
        if isinstance(value, float):
            return math.isclose(float(text), value, rel_tol=1e-12)
        return Decimal(text) == value if isinstance(value, int | Decimal) else text == str(value)

    rows = rows_of(response)
    return len(rows) == len(expected) and all(
        len(row) == len(wanted) and all(map(is_same, row, wanted, strict=True))
        for row, wanted in zip(rows, expected, strict=True)
    )


@dataclass(slots=True)
class Request:
    """One query of a page, and its outcome. Times are Unix times."""

    page: Page
    query: Query | Statement
    data: bytes
    due_at: float = 0
    sent_at: float = math.inf
    received_at: float = math.inf
    response: bytes = b""


@dataclass(frozen=True)
class Run:
    """The outcome of a load. If the server fell too far behind, some requests were never sent."""

    started_at: float
    requests: list[Request]

    def errors(self) -> Counter[str]:
        responses = Counter(request.response for request in self.requests)
        errors = Counter[str]()
        for response, count in responses.items():
            if error := error_of(response):
                errors[error] += count
        return errors

    def latencies(self) -> list[float]:
        """Return the seconds from when each dashboard was due until its last tile arrived.

        The latency of a dashboard with a failed or unsent query is infinite.
        """
        failed, pages = cache(error_of), {}
        for request in self.requests:
            if request.page.is_dashboard:
                end = math.inf if failed(request.response) else request.received_at
                seconds = end - request.due_at
                pages[id(request.page)] = max(seconds, pages.get(id(request.page), 0))
        return list(pages.values())


class Pools:
    """A pool of connections for each tenant, like that of a dashboard server.

    If `uris` is a single URI, the pages of all tenants share one pool.
    """

    def __init__(self, uris: Mapping[str, str] | str, dialect: Dialect, size: int = 32) -> None:
        uris = {"": uris} if isinstance(uris, str) else uris
        self._dialect = dialect
        self._idle = {tenant: [connect(uri) for _ in range(size)] for tenant, uri in uris.items()}

    def close(self) -> None:
        for connections in self._idle.values():
            for connection in connections:
                connection.close()

    def prepare(self, pages: Sequence[Page]) -> list[Request]:
        return [
            Request(page, one, message(b"Q", f"{one.sql(self._dialect, page.spelling)}\0".encode()))
            for page in sorted(pages, key=lambda page: page.due)
            for one in page.queries
        ]

    def run(
        self,
        requests: list[Request],
        patience: float = 2.0,
        until: Callable[[], bool] = lambda: False,
        concurrency: int = 0,
    ) -> Run:
        """Send each request when it is due, or as soon afterwards as a connection is free.

        The run ends early if a request has waited for a connection for `patience` seconds, or if
        `until` returns True. With a `concurrency`, the schedule determines only the order of the
        pages: a page is due as soon as fewer than `concurrency` pages are in progress.
        """
        gc.disable()
        try:
            with closing(selectors.DefaultSelector()) as selector:
                for connections in self._idle.values():
                    for connection in connections:
                        selector.register(connection, selectors.EVENT_READ)
                run = Run(time.time(), requests)
                patience = math.inf if concurrency else patience
                self._send_all(run, selector, patience, until, concurrency)
                return run
        finally:
            gc.enable()

    def _pool(self, request: Request) -> str:
        return "" if "" in self._idle else request.page.tenant

    def _send_all(
        self,
        run: Run,
        selector: selectors.BaseSelector,
        patience: float,
        until: Callable[[], bool],
        concurrency: int,
    ) -> None:
        future = deque(run.requests)
        waiting: dict[str, deque[Request]] = {tenant: deque() for tenant in self._idle}
        running: dict[Any, Request] = {}

        def is_due(page: Page) -> bool:
            has_room = id(page) in in_progress or len(in_progress) < concurrency
            return has_room if concurrency else run.started_at + page.due <= now

        while True:
            now = time.time()
            unfinished = chain(running.values(), *waiting.values()) if concurrency else ()
            in_progress = {id(request.page) for request in unfinished}
            while future and is_due(future[0].page):
                request = future.popleft()
                request.due_at = now if concurrency else run.started_at + request.page.due
                in_progress.add(id(request.page))
                waiting[self._pool(request)].append(request)
            if until():
                future.clear()
            if any(queue and now - queue[0].due_at > patience for queue in waiting.values()):
                future, waiting = deque(), {}
            for tenant, queue in waiting.items():
                while queue and self._idle[tenant]:
                    connection = self._idle[tenant].pop()
                    request = running[connection] = queue.popleft()
                    request.sent_at = time.time()
                    connection.sendall(request.data)
            if not future and not running:
                return
            is_scheduled = bool(future) and not concurrency
            due_in = run.started_at + future[0].page.due - now if is_scheduled else 0
            events = selector.select(min(due_in, 0.02) if is_scheduled else _TIMEOUT_SECONDS)
            if not events and not is_scheduled:
                raise TimeoutError(f"The server sent nothing for {_TIMEOUT_SECONDS} s.")
            for key, _ in events:
                request = running[key.fileobj]
                request.response += _receive(key.fileobj)
                if request.response.endswith(READY):
                    request.received_at = time.time()
                    self._idle[self._pool(request)].append(key.fileobj)
                    del running[key.fileobj]


def _readings(request: Request) -> Iterator[Query]:
    """Yield the request's query with each value that `now()` can have had.

    All rows are at whole seconds, so only the whole second matters.
    """
    query = request.query
    if not query.period.uses_now:
        yield query
        return
    for now in range(int(request.sent_at), math.ceil(request.received_at) + 1)[::-1]:
        start = now - (query.period.end - query.period.start)
        yield replace(query, period=Period(start, now))


def wrong_results(run: Run, source: Source) -> list[Request]:
    """Return the requests whose result differs from DuckDB's. Errors are not results.

    A result must match the version of the data that was served while its query ran. Only a query
    that overlapped a publish may match either version. Runs must be checked in order.
    """

    def expected(sql: str) -> list[Any]:
        return source.plain.execute(sql).fetchall()

    def matches(rows: Any, query: Query, response: bytes) -> bool:
        return is_equal(response, rows(query.sql()))

    left = [one for one in run.requests if one.response and not error_of(one.response)]
    while True:
        is_right = cache(partial(matches, cache(expected)))
        left = [
            one
            for one in left
            if source.applied not in source.versions(one.sent_at, one.received_at)
            or not any(is_right(query, one.response) for query in _readings(one))
        ]
        if source.applied == len(source.changes):
            return left
        source.advance()
