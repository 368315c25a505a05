"""Measure how quickly a publish reaches the subscribers of one dashboard.

    python benchmarks/subscriptions.py [--subscribers 1000] [--publishes 5]

The dashboard has 12 tiles, three for each of four regions. Each publish rewrites one region's file,
and so changes three tiles. There are two cases:

    one token   all subscribers are the same user
    subjects    each subscriber has its own JWT and a row policy, and all have the same claims

Each case reports the queries that reached executors, including those of the cache warmer, and the
time from READY until the last subscriber has its update. The exit status is 1 if a target is
missed.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import resource
import socket
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, Request, build_opener

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import pyarrow as pa
import pyarrow.parquet as pq
from prometheus_client.parser import text_string_to_metric_families
from web_tokens import Signer

from accel_dask.admin.providers import create_provider
from accel_dask.local import LocalAccelCluster
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

REGIONS: Final = 4
ROWS: Final = 100_000
"""The number of rows in each region."""
QUERIES: Final = (
    "SELECT sum(amount) FROM sales WHERE region = ?",
    "SELECT day, sum(amount) FROM sales WHERE region = ? GROUP BY day ORDER BY day",
    "SELECT id, amount FROM sales WHERE region = ? ORDER BY amount DESC, id LIMIT 10",
)
TILES: Final = {
    f"{region}-{number}": {"sql": sql, "parameters": [region]}
    for region in range(REGIONS)
    for number, sql in enumerate(QUERIES)
}
MAX_SECONDS: Final = 1.0
CONNECTING: Final = 50
"""How many subscribers connect at the same time."""


def write_region(directory: Path, region: int, revision: int) -> None:
    ids = range(ROWS)
    rows = {
        "id": ids,
        "shop": ["a"] * ROWS,
        "region": [region] * ROWS,
        "day": [one % 30 for one in ids],
        "amount": [one % 1000 + revision for one in ids],
    }
    for old in directory.glob(f"{region}-*"):
        old.unlink()
    pq.write_table(pa.table(rows), directory / f"{region}-{revision}.parquet")


def executor_queries(cluster: LocalAccelCluster, metrics_port: int) -> int:
    """Return how many queries the gateway has sent to executors."""
    token = Path(cluster.settings.web.token_file).read_text().strip()
    headers = {"authorization": f"Bearer {token}"}
    request = Request(f"http://127.0.0.1:{metrics_port}/metrics", headers=headers)
    with build_opener(ProxyHandler({})).open(request) as page:
        families = text_string_to_metric_families(page.read().decode())
    return sum(
        int(sample.value)
        for family in families
        for sample in family.samples
        if (sample.name == "accel_gateway_reuse_queries_total" and sample.labels["reuse"] != "hit")
        or (
            sample.name == "accel_gateway_warmed_results_total"
            and sample.labels["outcome"] == "recomputed"
        )
    )


class Client:
    """A subscriber on a raw socket. An HTTP library would use more CPU time than the gateway."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def subscribe(cls, url: str, token: str, connecting: asyncio.Semaphore) -> Client:
        address, body = urlsplit(url), json.dumps({"tiles": TILES})
        async with connecting:
            client = cls(*await asyncio.open_connection(address.hostname, address.port))
            client.writer.write(
                f"POST /v1/subscriptions HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n"
                f"content-length: {len(body)}\r\n\r\n{body}".encode()
            )
            status = await client.reader.readline()
            assert b" 200 " in status, status
            assert tiles_of((await client.update())[1]).keys() == TILES.keys()
        return client

    async def update(self) -> tuple[int, bytes]:
        """Return the time of the next update in Unix nanoseconds, and its text."""
        event = await self.reader.readuntil(b"}}\n\n")
        return time.time_ns(), event


def tiles_of(event: bytes) -> dict[str, Any]:
    tiles: dict[str, Any] = json.loads(event.partition(b"data: ")[2])["tiles"]
    assert all("rows" in tile for tile in tiles.values()), tiles
    return tiles


async def measure(
    cluster: LocalAccelCluster, files: Path, metrics_port: int, tokens: list[str], revisions: range
) -> tuple[list[int], list[float]]:
    """Return the executor queries and the seconds until the last update, for each publish."""
    url, connecting = cluster.protocol_urls["http"], asyncio.Semaphore(CONNECTING)
    clients = await asyncio.gather(*(Client.subscribe(url, one, connecting) for one in tokens))
    queries, seconds = [], []
    for revision in revisions:
        write_region(files, 0, revision)
        await asyncio.sleep(2)  # Let the gateway write the receipts of the previous update.
        before = executor_queries(cluster, metrics_port)
        updates = asyncio.gather(*(client.update() for client in clients))
        published = await asyncio.to_thread(cluster.publish, "acme", "sales")
        async with asyncio.timeout(60):
            arrivals = await updates
        ready_ns = next(one.at_ns for one in published.epoch.story if one.state is EpochState.READY)
        seconds.append((max(at_ns for at_ns, _ in arrivals) - ready_ns) / 1e9)
        assert all(tiles_of(event).keys() == {"0-0", "0-1", "0-2"} for _, event in arrivals)
        queries.append(executor_queries(cluster, metrics_port) - before)
    for client in clients:
        client.writer.close()
    return queries, seconds


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--subscribers", type=int, default=1000)
    parser.add_argument("--publishes", type=int, default=5)
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with socket.create_server(("127.0.0.1", 0)) as free:
        metrics_port = free.getsockname()[1]
    os.environ["ACCEL_GATEWAY_METRICS_PORT"] = str(metrics_port)
    os.environ["ACCEL_GATEWAY_VERIFY_CPU_PERCENT"] = "0"  # Its samples would not be counted.
    is_met, signer = True, Signer()
    with tempfile.TemporaryDirectory() as directory, LocalAccelCluster() as cluster:
        files = Path(directory)
        for region in range(REGIONS):
            write_region(files, region, 0)
        # At the default login rate, 1,000 distinct tokens would take 50 seconds to connect.
        token = cluster.create_tenant("acme", Quota(logins_per_second=10_000))
        source = SourceSpec(connector="parquet", options=(("path", directory),))
        cluster.create_dataset(
            Dataset(
                tenant=TenantId("acme"), name="sales", source=source, shard_target_bytes=1,
                merged_shard_bytes=0,
            )
        )  # fmt: skip
        cluster.publish("acme", "sales")
        cluster.create_role("acme", "shop", Grant(table="sales", where="shop = claim('shop')"))
        create_provider(cluster.store, signer.provider(default_roles=("shop",)))
        cluster.wait_routed()
        cases = {
            "one token": [token] * options.subscribers,
            "subjects": [signer.token(sub=f"u{n}", shop="a") for n in range(options.subscribers)],
        }
        for number, (name, tokens) in enumerate(cases.items()):
            first = 1 + number * options.publishes
            revisions = range(first, first + options.publishes)
            queries, seconds = asyncio.run(measure(cluster, files, metrics_port, tokens, revisions))
            is_met &= set(queries) == {len(QUERIES)} and max(seconds) <= MAX_SECONDS
            median = statistics.median(seconds)
            print(
                f"{name:<10} {len(tokens)} subscribers; queries per publish: {queries} (target "
                f"{len(QUERIES)}); last update after READY: median {median:.2f} "
                f"s, maximum {max(seconds):.2f} s (target {MAX_SECONDS:.0f} s)",
                flush=True,
            )
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
