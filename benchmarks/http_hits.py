"""Cache hits per second over HTTP, relative to a constant response from the same server.

    python benchmarks/http_hits.py

One client process keeps 16 connections busy. The compared requests take turns, so changes in the
machine's speed affect them alike. The query log is on. The exit status is 1 if the target is
missed.
"""

from __future__ import annotations

import json
import re
import socket
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import duckdb

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

ACME: Final = TenantId("acme")
TARGET: Final = 0.5
CONNECTIONS: Final = 16
ROUNDS: Final = 10
ROUND_SECONDS: Final = 0.4
TABLE: Final = "SELECT i % 20 AS product, i * 1.25 AS amount FROM range(1000000) AS numbers(i)"
TILE: Final = "SELECT product, sum(amount) FROM sales GROUP BY product ORDER BY product"
_LENGTH: Final = re.compile(rb"content-length: (\d+)")


def query(token: str, *headers: str) -> bytes:
    body = json.dumps({"sql": TILE})
    lines = ["POST /v1/query HTTP/1.1", "Host: gateway", f"Authorization: Bearer {token}", *headers]
    return "\r\n".join([*lines, f"Content-Length: {len(body)}", "", body]).encode()


def response(link: socket.socket, status: bytes) -> bytes:
    data = link.recv(65536)
    while True:
        head, is_complete, body = data.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if is_complete and len(body) >= (int(length[1]) if length else 0):
            assert head[9:12] == status, data
            return data
        data += link.recv(65536)


def run_round(links: list[socket.socket], request: bytes, status: bytes) -> tuple[int, float]:
    """Send `request` repeatedly, and return the number of responses and the seconds taken."""
    count, started = 0, time.perf_counter()
    while (seconds := time.perf_counter() - started) < ROUND_SECONDS:
        for link in links:
            link.sendall(request)
        for link in links:
            response(link, status)
        count += len(links)
    return count, seconds


def main() -> int:
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="accel-benchmark-"))
        duckdb.sql(TABLE).write_parquet(str(source := Path(directory) / "sales.parquet"))
        cluster = stack.enter_context(LocalAccelCluster(LocalOptions(http_port=0)))
        token = cluster.create_tenant(ACME)
        spec = SourceSpec(connector="parquet", options=(("path", str(source)),))
        cluster.create_dataset(Dataset(tenant=ACME, name="sales", source=spec))
        cluster.publish(ACME, "sales")
        address = "127.0.0.1", urlsplit(cluster.protocol_urls["http"]).port
        links = [stack.enter_context(socket.create_connection(address)) for _ in range(CONNECTIONS)]
        links[0].sendall(query(token))
        etag = re.search(r"etag: (\S+)", response(links[0], b"200").decode())
        assert etag is not None
        cases = {
            "constant response": (b"GET /v1/version HTTP/1.1\r\nHost: gateway\r\n\r\n", b"200"),
            "cache hit": (query(token), b"200"),
            "304 Not Modified": (query(token, f"If-None-Match: {etag[1]}"), b"304"),
        }
        rounds = [[run_round(links, *case) for case in cases.values()] for _ in range(ROUNDS + 1)]
    rates = [
        sum(count for count, _ in results) / sum(seconds for _, seconds in results)
        for results in zip(*rounds[1:], strict=True)
    ]
    for name, rate in zip(cases, rates, strict=True):
        print(f"{name:20}{rate:10,.0f} per second{rate / rates[0]:7.2f} x")
    is_met = rates[1] / rates[0] >= TARGET
    print(f"The target of {TARGET} x for cache hits is {'met' if is_met else 'MISSED'}.")
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
