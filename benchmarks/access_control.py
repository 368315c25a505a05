"""The cost of row policies, JSON Web Tokens and the query log.

    python benchmarks/access_control.py [--customers 10000]

1. The latency of a query under a row policy, relative to the same filter written by hand. Each
   query has new literals, so none is a cache hit.
2. The gateway's memory while each of many customers logs in with a token and runs a query.
3. Cache hits per second with tokens and the query log, relative to a cluster without either.

The compared clients take turns, so changes in the machine's speed affect them alike. The exit
status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import duckdb
import jwt
import psutil
import psycopg
from adbc_driver_flightsql import dbapi
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from accel_dask.admin.providers import create_provider
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.access.providers import JWT_USER, IdentityProvider
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Dataset, Rollup, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

ACME: Final = TenantId("acme")
ROWS: Final = 2_000_000
QUOTA: Final = Quota(result_cache_bytes=16 * MIB, logins_per_second=100_000)
POLICY_TARGET: Final = 1.1
HITS_TARGET: Final = 0.7
BLOCK: Final = 50
CONNECTIONS: Final = 16
KEY: Final = Ed25519PrivateKey.generate()

TABLE: Final = f"""
    SELECT i AS id, (i // 200)::INT AS customer, (i % 7)::INT AS product, 'r' || i % 2 AS region,
        (i % 1000 * 1.25)::DECIMAL(12, 2) AS amount
    FROM range({ROWS}) AS numbers(i)
"""
POLICY: Final = "region = 'r0'"
QUERIES: Final = {
    "lookup": "SELECT id, amount FROM sales WHERE {policy}id = {}",
    "rollup": "SELECT product, sum(amount) FROM sales WHERE {policy}customer > {} GROUP BY 1",
    "scan": "SELECT product, max(amount) FROM sales WHERE {policy}id > {} GROUP BY 1",
    "rollup with a barrier": (
        "SELECT product, sum(amount) FROM sales "
        "WHERE {policy}customer <> {} AND product % 2 = 0 GROUP BY 1"
    ),
    "scan with a barrier": (
        "SELECT product, max(amount) FROM sales WHERE {policy}id + 1 > {} GROUP BY 1"
    ),
}
TILE: Final = "SELECT product, sum(amount) FROM sales GROUP BY product ORDER BY product"


def start(source: Path, stack: ExitStack, *, has_log: bool) -> tuple[LocalAccelCluster, str]:
    """Start a cluster that serves `source`, and return it with an administrator's token."""
    with patch.dict(os.environ, {} if has_log else {"ACCEL_QUERY_LOG_LOG_DIR": ""}):
        cluster = stack.enter_context(LocalAccelCluster(LocalOptions(postgres=True)))
    token = cluster.create_tenant(ACME, QUOTA)
    rollup = Rollup(
        name="totals", dimensions=("customer", "region", "product"), measures=("sum(amount)",)
    )
    spec = SourceSpec(connector="parquet", options=(("path", str(source)),))
    cluster.create_dataset(Dataset(tenant=ACME, name="sales", source=spec, rollups=(rollup,)))
    cluster.publish(ACME, "sales")
    cluster.wait_for_rollups(ACME, "sales")
    return cluster, token


def add_customers(cluster: LocalAccelCluster) -> None:
    cluster.create_role(ACME, "customer", Grant(table="sales", where="customer = claim('id')"))
    key = KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    # The rate limit is checked for each statement, but is never reached.
    provider = IdentityProvider(
        tenant=ACME, name="portal", issuer="portal", audience=ACME, public_keys=(key,),
        default_roles=("customer",), statements_per_second=1_000_000,
    )  # fmt: skip
    create_provider(cluster.store, provider)
    cluster.wait_routed()


def token_of(customer: int) -> str:
    now = int(time.time())
    claims = {"iss": "portal", "aud": ACME, "sub": f"customer-{customer}", "id": customer}
    return jwt.encode(claims | {"iat": now, "exp": now + 3000}, jwt.Key.load(KEY, "EdDSA"))


def postgres(cluster: LocalAccelCluster, user: str, token: str) -> psycopg.Connection[Any]:
    return psycopg.connect(
        cluster.protocol_urls["postgres"], user=user, password=token, autocommit=True,
        prepare_threshold=None,
    )  # fmt: skip


def flight_sql(cluster: LocalAccelCluster, user: str, token: str) -> dbapi.Connection:
    login = {"username": user, "password": token}
    return dbapi.connect(cluster.gateway_urls[0], db_kwargs=login, autocommit=True)


def median_times(clients: list[Callable[[], object]], blocks: int) -> list[float]:
    """Return the median seconds of each client's calls, ignoring the first block."""
    times: list[list[float]] = [[] for _ in clients]
    for _ in range(blocks + 1):
        for client, taken in zip(clients, times, strict=True):
            for _ in range(BLOCK):
                started = time.perf_counter()
                client()
                taken.append(time.perf_counter() - started)
    return [statistics.median(taken[BLOCK:]) for taken in times]


def querying(cursor: Any, statements: Iterator[str]) -> Callable[[], object]:
    def run() -> object:
        cursor.execute(next(statements))
        return cursor.fetchall()

    return run


def compare_policy(cluster: LocalAccelCluster, token: str, stack: ExitStack) -> bool:
    cluster.create_role(ACME, "region", Grant(table="sales", where=POLICY))
    restricted = cluster.create_user(ACME, "regional", roles=["region"])
    logins = {"": ("regional", restricted), f"{POLICY} AND ": (ACME, token)}
    numbers, is_met = itertools.count(0, 2), True
    for name, template in QUERIES.items():
        clients = [
            querying(
                stack.enter_context(postgres(cluster, *login)).cursor(),
                map(template.replace("{policy}", policy).format, numbers),
            )
            for policy, login in logins.items()
        ]
        under_policy, by_hand = median_times(clients, 4 if "scan" in name else 30)
        ratio = under_policy / by_hand
        is_met &= ratio <= POLICY_TARGET or "barrier" in name
        print(f"{name:22}{under_policy * 1000:8.2f} ms /{by_hand * 1000:7.2f} ms = {ratio:.2f} x")
    return is_met


def serve_customers(cluster: LocalAccelCluster, token: str, customers: int) -> bool:
    gateway = psutil.Process(cluster.pids()["gateway-0"])
    before = gateway.memory_info().rss
    for customer in range(customers):
        with postgres(cluster, JWT_USER, token_of(customer)) as connection:
            assert len(connection.execute(TILE).fetchall()) == 7
        if (customer + 1) % (customers // 5) == 0:
            grown = gateway.memory_info().rss - before
            print(f"{customer + 1:,} customers: the gateway has grown by {grown / MIB:.0f} MiB")
    with flight_sql(cluster, ACME, token) as connection, connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*) FROM system.queries WHERE reuse = 'rollup' AND query_text = ?", [TILE]
        )
        (from_rollup,) = cursor.fetchall()[0]
    budget = QUOTA.result_cache_bytes + cluster.settings.gateway.cache_bytes_per_tenant
    print(f"budget {budget / MIB:.0f} MiB; {from_rollup:,} of {customers:,} read the one rollup")
    return grown <= budget and from_rollup == customers


def pipelined(connections: list[psycopg.Connection[Any]]) -> Callable[[], None]:
    """Return a client that keeps all connections busy, so that the gateway limits the rate."""

    def run() -> None:
        for connection in connections:
            connection.pgconn.send_query(TILE.encode())
        for connection in connections:
            result = connection.pgconn.get_result()
            assert result is not None
            assert result.ntuples == 7
            assert connection.pgconn.get_result() is None

    return run


def compare_hits(logins: list[tuple[LocalAccelCluster, str, str]], stack: ExitStack) -> bool:
    sockets = [
        pipelined([stack.enter_context(postgres(*login)) for _ in range(CONNECTIONS)])
        for login in logins
    ]
    cursors = [
        stack.enter_context(stack.enter_context(flight_sql(*login)).cursor()) for login in logins
    ]
    flights = [querying(cursor, itertools.repeat(TILE)) for cursor in cursors]
    is_met = True
    for name, clients, hits, calls in (
        ("PostgreSQL", sockets, CONNECTIONS, 1000),
        ("Flight SQL", flights, 1, 200),
    ):
        # Totals are compared, not medians, so that the work of writing the log counts.
        seconds = [0.0, 0.0]
        for _, (index, client) in itertools.product(range(10), enumerate(clients)):
            started = time.perf_counter()
            for _ in range(calls):
                client()
            seconds[index] += time.perf_counter() - started
        both, neither = (10 * calls * hits / taken for taken in seconds)
        is_met &= both / neither >= HITS_TARGET
        print(f"{name} hits per second: {both:,.0f} / {neither:,.0f} = {both / neither:.2f} x")
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--customers", type=int, default=10_000, help="at most 10,000")
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="accel-benchmark-"))
        duckdb.sql(TABLE).write_parquet(str(source := Path(directory) / "sales.parquet"))
        cluster, token = start(source, stack, has_log=True)
        add_customers(cluster)
        results = [
            compare_policy(cluster, token, stack),
            serve_customers(cluster, token, options.customers),
        ]
        plain, plain_token = start(source, stack, has_log=False)
        logins = [(cluster, JWT_USER, token_of(0)), (plain, ACME, plain_token)]
        results.append(compare_hits(logins, stack))
        assert not (plain.directory / "query-log").exists()
    print("All targets are met." if all(results) else "A target is MISSED.")
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
