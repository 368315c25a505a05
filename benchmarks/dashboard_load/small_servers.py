"""Two minimal servers of PostgreSQL's simple query protocol, each run as a process.

    python -m dashboard_load.small_servers fixed PORT FILE
    python -m dashboard_load.small_servers clickhouse PORT DIRECTORY

The first responds to every query with the bytes in FILE. The second runs queries in chdb, which is
ClickHouse as a library, on the tables in DIRECTORY.

ClickHouse's query cache cannot be enabled in chdb, so the second server has a cache with the same
rules: results expire after 60 s, comments are ignored, statements with `now()` are not cached, and
concurrent equal misses all run. A hit costs less than in ClickHouse, which parses the statement.
"""

from __future__ import annotations

import asyncio
import queue
import socketserver
import struct
import sys
import time
from pathlib import Path
from typing import Any, Final

from dashboard_load.client import READY, message

_WELCOME: Final = message(b"R", bytes(4)) + message(b"S", b"server_version\x0015.0\0") + READY
_CLICKHOUSE_SESSIONS: Final = 8
_CLICKHOUSE_CACHE_SECONDS: Final = 60


async def serve_fixed(port: int, response: bytes) -> None:
    class Fixed(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.write = transport.write

        def data_received(self, data: bytes) -> None:
            if data[0] != ord("X"):
                self.write(response if data[0] == ord("Q") else _WELCOME)

    server = await asyncio.get_running_loop().create_server(Fixed, "127.0.0.1", port)
    await server.serve_forever()


def _data_row(line: bytes) -> bytes:
    values = line.split(b"\t")
    fields = (b"\xff" * 4 if one == rb"\N" else struct.pack("!i", len(one)) + one for one in values)
    return message(b"D", struct.pack("!h", len(values)) + b"".join(fields))


def serve_clickhouse(port: int, directory: Path) -> None:
    import chdb

    sessions: queue.SimpleQueue[Any] = queue.SimpleQueue()
    for _ in range(_CLICKHOUSE_SESSIONS):
        sessions.put(chdb.connect(str(directory / "clickhouse")))
    results: dict[str, tuple[float, bytes]] = {}

    def execute(sql: str) -> bytes:
        session = sessions.get()
        try:
            return b"".join(map(_data_row, session.query(sql, "TSV").bytes().splitlines()))
        finally:
            sessions.put(session)

    def respond(sql: str) -> bytes:
        key = sql.rpartition("*/ ")[2]
        expires_at, response = results.get(key, (0, b""))
        if time.monotonic() > expires_at:
            try:
                response = execute(sql)
            except RuntimeError as error:
                return message(b"E", f"M{error}\0\0".encode())
            if "now()" not in sql:
                results[key] = time.monotonic() + _CLICKHOUSE_CACHE_SECONDS, response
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
        serve_clickhouse(int(sys.argv[2]), Path(sys.argv[3]))
