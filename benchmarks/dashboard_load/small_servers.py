"""Minimal servers of PostgreSQL's simple query protocol, each run as a process.

    python -m dashboard_load.small_servers fixed PORT FILE
    python -m dashboard_load.small_servers duckdb PORT FILE
    python -m dashboard_load.small_servers clickhouse PORT DIRECTORY CACHE_SECONDS

The first responds to every query with the bytes in FILE. The second runs queries in plain DuckDB,
and the third in chdb, which is ClickHouse as a library.

ClickHouse's query cache cannot be enabled in chdb, so the third server has a cache with the same
rules: results expire, comments are ignored, statements with `now()` are not cached, and concurrent
equal misses all run. A hit costs less than in ClickHouse, which parses the statement.
"""

from __future__ import annotations

import asyncio
import queue
import socketserver
import struct
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import duckdb

from dashboard_load.client import READY, message
from dashboard_load.database import open_duckdb, preload

_WELCOME: Final = message(b"R", bytes(4)) + message(b"S", b"server_version\x0015.0\0") + READY
_SESSIONS: Final = 8
_NULL: Final = rb"\N"


async def serve_fixed(port: int, response: bytes) -> None:
    class Fixed(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.write = transport.write

        def data_received(self, data: bytes) -> None:
            if data[0] != ord("X"):
                self.write(response if data[0] == ord("Q") else _WELCOME)

    server = await asyncio.get_running_loop().create_server(Fixed, "127.0.0.1", port)
    await server.serve_forever()


def _data_row(values: Sequence[bytes]) -> bytes:
    fields = (b"\xff" * 4 if one == _NULL else struct.pack("!i", len(one)) + one for one in values)
    return message(b"D", struct.pack("!h", len(values)) + b"".join(fields))


def serve_duckdb(port: int, file: str) -> None:
    def query(cursor: Any, sql: str) -> Iterable[Sequence[bytes]]:
        rows = cursor.execute(sql).fetchall()
        return ([_NULL if one is None else str(one).encode() for one in row] for row in rows)

    preload(database := open_duckdb(file, read_only=True))
    _serve(port, database.cursor, query, 0)


def serve_clickhouse(port: int, directory: str, cache_seconds: str) -> None:
    import chdb

    def query(session: Any, sql: str) -> Iterable[Sequence[bytes]]:
        return (line.split(b"\t") for line in session.query(sql, "TSV").bytes().splitlines())

    # Reading all rows puts the files in the kernel's page cache.
    for [table] in query(first := chdb.connect(directory), "SHOW TABLES"):
        first.query(f"SELECT * FROM {table.decode()}", "Null")
    _serve(port, lambda: chdb.connect(directory), query, int(cache_seconds))


def _serve(
    port: int,
    connect: Callable[[], Any],
    query: Callable[[Any, str], Iterable[Sequence[bytes]]],
    cache_seconds: int,
) -> None:
    sessions: queue.SimpleQueue[Any] = queue.SimpleQueue()
    for _ in range(_SESSIONS):
        sessions.put(connect())
    results: dict[str, tuple[float, bytes]] = {}

    def execute(sql: str) -> bytes:
        session = sessions.get()
        try:
            return b"".join(map(_data_row, query(session, sql)))
        finally:
            sessions.put(session)

    def respond(sql: str) -> bytes:
        key = sql.rpartition("*/ ")[2]
        expires_at, response = results.get(key, (0, b""))
        if time.monotonic() > expires_at:
            try:
                response = execute(sql)
            except (RuntimeError, duckdb.Error) as error:
                return message(b"E", f"M{error}\0\0".encode())
            if cache_seconds and "now()" not in sql:
                results[key] = time.monotonic() + cache_seconds, response
        return response

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            self.read_body()
            self.wfile.write(_WELCOME)
            while self.rfile.read(1) == b"Q":
                self.wfile.write(respond(self.read_body()[:-1].decode()) + READY)

        def read_body(self) -> bytes:
            return self.rfile.read(int.from_bytes(self.rfile.read(4)) - 4)

    socketserver.ThreadingTCPServer(("127.0.0.1", port), Handler).serve_forever()


if __name__ == "__main__":
    if sys.argv[1] == "fixed":
        asyncio.run(serve_fixed(int(sys.argv[2]), Path(sys.argv[3]).read_bytes()))
    else:
        serve = serve_duckdb if sys.argv[1] == "duckdb" else serve_clickhouse
        serve(int(sys.argv[2]), *sys.argv[3:])
