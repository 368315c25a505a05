"""Helpers that run the 22 TPC-H queries on a new cluster and compare them with plain DuckDB."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

import duckdb
from query_results import (
    GatewayClient,
    Refused,
    difference,
    gateway_client,
    hosts_of,
    plain_result,
    publish_all,
)
from tpch_data import FACTS, QUERIES, PlainTpch, tpch_datasets, tpch_quota

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.tenant import MIB, Quota

ORDER_BY: Final[Mapping[str, tuple[int, ...]]] = MappingProxyType(
    {
        "q01": (0, 1),
        "q02": (0, 2, 1, 3),
        "q03": (1, 2),
        "q04": (0,),
        "q05": (1,),
        "q07": (0, 1, 2),
        "q08": (0,),
        "q09": (0, 1),
        "q10": (2,),
        "q11": (1,),
        "q12": (0,),
        "q13": (1, 0),
        "q15": (0,),
        "q16": (3, 0, 1, 2),
        "q18": (4, 3),
        "q20": (0,),
        "q21": (1, 0),
        "q22": (0,),
    }
)
"""The columns that each query sorts by. Rows that tie on them may come in any order."""


@dataclass(frozen=True, slots=True)
class TpchSite:
    """A cluster in which the tenant `tpch` has all tables."""

    hosts: int
    url: str
    token: str
    client: GatewayClient


@dataclass(frozen=True, slots=True)
class Outcome:
    query: str
    hosts: int
    seconds: float
    plain_seconds: float
    refused: str = ""
    wrong: str = ""


@contextmanager
def tpch_cluster(
    hosts: int,
    scale: float,
    quota: Quota | None = None,
    hot_shards: int | None = None,
    *,
    has_keys: bool = False,
) -> Iterator[TpchSite]:
    """Start a cluster with all tables.

    `quota` defaults to `tpch_quota`. If `hot_shards` is given, the remaining shards of the fact
    tables are cold. With `has_keys`, the fact tables are distributed by order key.
    """
    quota = quota or tpch_quota(scale)
    memory = quota.memory_bytes_per_host + 1024 * MIB if has_keys else 0
    with LocalAccelCluster(LocalOptions(workers=hosts, host_memory_bytes=memory)) as cluster:
        token = cluster.create_tenant("tpch", quota)
        publish_all(
            cluster,
            (
                replace(one, cold=ColdPolicy.ALLOW, hot_shards=hot_shards)
                if hot_shards is not None and one.name in FACTS
                else one
                for one in tpch_datasets("tpch", scale, has_keys=has_keys)
            ),
            timeout_seconds=120 * max(1, scale),
        )
        assert len(hosts_of(cluster, "tpch", "lineitem")) == hosts
        with gateway_client(cluster, "tpch", token) as client:
            yield TpchSite(hosts, cluster.gateway_urls[0], token, client)


def run(
    hosts: int,
    scale: float,
    rounds: int = 1,
    quota: Quota | None = None,
    hot_shards: int | None = None,
    *,
    has_keys: bool = False,
) -> list[Outcome]:
    """Run every query on a new cluster and return the best of `rounds` runs for each."""
    plain = PlainTpch.open(scale).engine
    try:
        with tpch_cluster(hosts, scale, quota, hot_shards, has_keys=has_keys) as site:
            return run_on(site, plain, rounds)
    finally:
        plain.close()


def run_on(site: TpchSite, plain: duckdb.DuckDBPyConnection, rounds: int = 1) -> list[Outcome]:
    """Run every query on `site` and `plain`, and return the best of `rounds` runs for each."""
    return [
        min((ask(query, site.hosts, plain, site.client) for _ in range(rounds)), key=_rank)
        for query in QUERIES
    ]


def ask(query: str, hosts: int, plain: duckdb.DuckDBPyConnection, client: GatewayClient) -> Outcome:
    """Run one query on the cluster and in plain DuckDB, and compare the results."""
    sql = QUERIES[query].read_text(encoding="utf-8")
    started = time.perf_counter()
    expected = plain_result(plain, sql)
    plain_seconds = time.perf_counter() - started
    refused = wrong = ""
    started = time.perf_counter()
    try:
        found = client.ask(sql)
        seconds = time.perf_counter() - started
        wrong = difference(expected, found, ORDER_BY.get(query))
    except Refused as refusal:
        seconds = time.perf_counter() - started
        refused = str(refusal)
        wrong = "" if refusal.is_by_design else refused
    return Outcome(query, hosts, seconds, plain_seconds, refused, wrong)


def _rank(outcome: Outcome) -> tuple[bool, float]:
    """Return a sort key that puts wrong results first, so that a fast run cannot hide them."""
    return not outcome.wrong, outcome.seconds


def show(outcomes: list[Outcome]) -> None:
    succeeded = sum(not one.refused for one in outcomes)
    print(f"\n{outcomes[0].hosts} host(s): {succeeded} of {len(outcomes)} queries succeeded")
    for one in outcomes:
        verdict = one.wrong or one.refused or "equal"
        print(
            f"  {one.query}  {one.seconds * 1000:8.1f} ms  plain {one.plain_seconds * 1000:8.1f} ms"
            f"  {verdict[:160]}"
        )
