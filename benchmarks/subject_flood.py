"""Measure one token subject's latency while other subjects of the same tenant flood it.

Run this with `python benchmarks/isolation.py --subjects`. All subjects have the same identity
provider, role and row policy, and the cluster has its default settings. The victim's requests
arrive at random times, in an open loop. Each is a scan with a new literal, so no result is cached.
Every fourth request is a subscription with one tile, and its latency ends at the first update.

Each flooding subject runs in its own process, with these kinds of load:

    slow     16 clients repeat queries that need several seconds of CPU time
    unread   2 clients per protocol start a large result and do not read it
    tiles    2 clients repeat subscriptions with 22 slow tiles
"""

from __future__ import annotations

import http.client
import json
import math
import multiprocessing
import random
import re
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import duckdb
import psycopg
import pymysql
from adbc_driver_flightsql import dbapi
from web_tokens import Signer

from accel_dask.admin.providers import create_provider
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

MAX_RATIO: Final = 5.0
"""The limit beside one flooding subject. Several subjects are entitled to more of the CPU."""
ROWS: Final = 1_800_000
_EXPECTED: Final = re.compile(
    "RESOURCE_EXHAUSTED|DEADLINE_EXCEEDED|CPU_LIMIT|retry after|deadline_ms"
)
_RETRY_SECONDS: Final = 0.1
_HOLD_SECONDS: Final = 3600.0


@dataclass(frozen=True)
class Plan:
    seconds: float = 12.0
    """The duration of each measurement."""
    rate: float = 6.0
    """The victim's requests per second."""
    concurrency: int = Quota().concurrency
    gateways: int = 1
    """With several gateways, the victim sends its queries to the last one over Flight SQL."""
    only: str = ""
    """Only the floods whose names contain this string are run."""


@dataclass(frozen=True)
class Client:
    """A subject's token, and the URLs of the gateway that the subject uses."""

    urls: dict[str, str]
    token: str

    @contextmanager
    def post(self, path: str, body: object) -> Iterator[http.client.HTTPResponse]:
        address = urlsplit(self.urls["http"]).netloc
        with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
            connection.request(
                "POST", path, json.dumps(body), {"authorization": f"Bearer {self.token}"}
            )
            response = connection.getresponse()
            if response.status != http.HTTPStatus.OK:
                raise RuntimeError(json.load(response)["code"])
            yield response

    def query(self, sql: str) -> None:
        with self.post("/v1/query", {"sql": sql}) as response:
            response.read()

    def subscribe(self, *statements: str) -> None:
        """Subscribe to `statements`, and wait for the first update."""
        tiles = {str(number): {"sql": sql} for number, sql in enumerate(statements)}
        with self.post("/v1/subscriptions", {"tiles": tiles}) as response:
            data = next(line for line in response if line.startswith(b"data: "))
        for tile in json.loads(data.removeprefix(b"data: "))["tiles"].values():
            if "rows" not in tile:
                raise RuntimeError(tile["error"]["code"])

    def flight(self) -> dbapi.Connection:
        login = {"username": "jwt", "password": self.token}
        return dbapi.connect(self.urls["flight"], db_kwargs=login, autocommit=True)


def cheap() -> str:
    return (
        "SELECT region, count(*), sum(amount) FROM sales "
        f"WHERE amount > {random.uniform(0, 100)} GROUP BY region"
    )


def slow() -> str:
    return (
        f"SELECT max(md5(sha256(sha256(sha256(note || '{random.random()}'))))) FROM sales "
        "WHERE amount >= 0"
    )


def large() -> str:
    return (
        f"SELECT *, concat(note, note, note) AS padding FROM sales WHERE amount > {random.random()}"
    )


def unread_http(client: Client) -> None:
    with client.post("/v1/query", {"sql": large()}):
        time.sleep(_HOLD_SECONDS)


def unread_flight(client: Client) -> None:
    with client.flight() as connection, connection.cursor() as cursor:
        cursor.execute(large())
        time.sleep(_HOLD_SECONDS)


def unread_postgres(client: Client) -> None:
    url = urlsplit(client.urls["postgres"])
    with (
        psycopg.connect(
            host=url.hostname, port=url.port, user="jwt", password=client.token, dbname="acme"
        ) as connection,
        closing(connection.cursor().stream(large())) as rows,
    ):
        next(rows)
        time.sleep(_HOLD_SECONDS)


def unread_mysql(client: Client) -> None:
    url = urlsplit(client.urls["mysql"])
    with pymysql.connect(
        host=url.hostname, port=url.port, user="jwt", password=client.token
    ) as connection:
        cursor = connection.cursor(pymysql.cursors.SSCursor)  # It reads the rows when it is freed.
        cursor.execute(large())
        time.sleep(_HOLD_SECONDS)


LOADS: Final[dict[str, Sequence[Callable[[Client], None]]]] = {
    "unread": [unread_http, unread_flight, unread_postgres, unread_mysql] * 2,
    "slow": [lambda client: client.query(slow())] * 16,
    "tiles": [lambda client: client.subscribe(*(slow() for _ in range(22)))] * 2,
}
PHASES: Final = (
    (1, ("slow",)),
    (1, ("unread",)),
    (1, ("tiles",)),
    (1, ("slow", "tiles", "unread")),
    (3, ("slow", "tiles", "unread")),
)
"""The number of flooding subjects and their kinds of load, for each measurement."""


def flood(client: Client, loads: Sequence[str], has_started: Event, has_failed: Event) -> None:
    """Send the given kinds of load until the process is killed."""

    def repeat(request: Callable[[Client], None]) -> None:
        while True:
            try:
                request(client)
            except Exception as error:  # noqa: BLE001 - each driver has its own classes
                if not _EXPECTED.search(str(error)) and not has_failed.is_set():
                    has_failed.set()
                    print(f"#   The flood failed unexpectedly: {error!r}", flush=True)
            time.sleep(_RETRY_SECONDS)

    for load in loads:
        for request in LOADS[load]:
            threading.Thread(target=repeat, args=(request,)).start()
    has_started.set()
    time.sleep(_HOLD_SECONDS)


@contextmanager
def flooding(clients: Sequence[Client], loads: Sequence[str]) -> Iterator[Event]:
    """Run a flood during the block. Yield an event that is set if it fails unexpectedly."""
    context, processes = multiprocessing.get_context("spawn"), []
    has_failed = context.Event()
    try:
        for client in clients:
            has_started = context.Event()
            processes.append(
                context.Process(target=flood, args=(client, loads, has_started, has_failed))
            )
            processes[-1].start()
            has_started.wait(120)
        time.sleep(1.5)
        yield has_failed
    finally:
        for process in processes:
            process.kill()
            process.join()


def measure(victim: Client, plan: Plan) -> tuple[dict[str, float], Counter[str]]:
    """Return the victim's median latency in milliseconds by kind of request, and its errors."""
    latencies, errors = dict[str, list[float]](query=[], tile=[]), Counter[str]()

    def flight_query(sql: str) -> None:
        if not hasattr(local, "cursor"):
            local.connection = victim.flight()
            local.cursor = local.connection.cursor()
        local.cursor.execute(sql)
        local.cursor.fetch_arrow_table()

    def send(kind: str, due: float) -> None:
        try:
            requests[kind](cheap())
        except Exception as error:  # noqa: BLE001 - every failure is reported
            errors[str(error)[:200]] += 1
        latencies[kind].append((time.monotonic() - due) * 1000)

    local = threading.local()
    requests = {
        "query": flight_query if plan.gateways > 1 else victim.query,
        "tile": victim.subscribe,
    }
    due = time.monotonic()
    with ThreadPoolExecutor(32) as pool:
        for number in range(int(plan.seconds * plan.rate)):
            due += random.expovariate(plan.rate)
            time.sleep(max(due - time.monotonic(), 0))
            pool.submit(send, "query" if number % 4 else "tile", due)
    return {kind: statistics.median(values) for kind, values in latencies.items()}, errors


def create_tenant(cluster: LocalAccelCluster, directory: Path, quota: Quota) -> Signer:
    duckdb.execute(
        "COPY (SELECT i AS id, i % 2 AS shop, i % 7 AS region, hash(i) % 100000 / 100 AS amount, "
        f"md5((i % 5000)::VARCHAR) AS note FROM range({ROWS}) t(i)) TO '{directory}/sales.parquet'"
    )
    cluster.create_tenant("acme", quota)
    source = SourceSpec(connector="parquet", options=(("path", str(directory)),))
    cluster.create_dataset(Dataset(tenant=TenantId("acme"), name="sales", source=source))
    cluster.publish("acme", "sales")
    cluster.create_role("acme", "shop", Grant(table="sales", where="shop = claim('shop')"))
    signer = Signer()
    create_provider(cluster.store, signer.provider(default_roles=("shop",)))
    cluster.wait_routed()
    return signer


def run(plan: Plan) -> bool:
    """Print the measurements, and return whether all of them meet the target."""
    options = LocalOptions(gateways=plan.gateways, postgres=True, mysql=True)
    with tempfile.TemporaryDirectory() as directory, LocalAccelCluster(options) as cluster:
        signer = create_tenant(cluster, Path(directory), Quota(concurrency=plan.concurrency))
        urls = cluster.protocol_urls | {"flight": cluster.gateway_urls[0]}
        token = signer.token(sub="victim", shop=0)
        victim = Client(urls | {"flight": cluster.gateway_urls[-1]}, token)
        victim.query(cheap())
        alone, errors = measure(victim, plan)
        print(f"{'flood':34} {'query ms':>8} {'ratio':>6} {'tile ms':>8} {'ratio':>6} refused")
        is_met = report("none", alone, alone, errors, MAX_RATIO)
        for count, loads in PHASES:
            if plan.only not in (name := f"{count} x {', '.join(loads)}"):
                continue
            tokens = [signer.token(sub=f"flood{number}", shop=1) for number in range(count)]
            with flooding([Client(urls, token) for token in tokens], loads) as has_failed:
                medians, errors = measure(victim, plan)
                is_met &= not has_failed.is_set()
            is_met &= report(name, medians, alone, errors, MAX_RATIO if count == 1 else math.inf)
    status = "ok" if is_met else "MISSED"
    print(f"{status}: no request refused, and ratios of at most {MAX_RATIO:g} beside one subject")
    return is_met


def report(
    name: str,
    medians: dict[str, float],
    alone: dict[str, float],
    errors: Counter[str],
    limit: float,
) -> bool:
    cells = " ".join(f"{ms:8.1f} {ms / alone[kind]:6.2f}" for kind, ms in medians.items())
    print(f"{name:34} {cells} {errors.total():7}", flush=True)
    for text, count in errors.items():
        print(f"#   {count} x {text}")
    return not errors and all(ms <= limit * alone[kind] for kind, ms in medians.items())


if __name__ == "__main__":
    sys.exit(int(not run(Plan())))
