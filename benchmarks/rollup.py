"""Compare the same TPC-H dashboard with and without rollups.

    python benchmarks/rollup.py [--scale 1] [--rounds 30]

Two tenants on one host have the same tables, and one of them also has rollups. Each query runs
alternately for both tenants, with new dates each time. The results must be equal, and the receipts
must show that the rollup was read. The output shows P50 and P95, the plan's upper bound on scanned
rows, and the size of the shard files.
"""

from __future__ import annotations

import argparse
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import date, timedelta
from pathlib import Path
from typing import Final

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from gateway_actions import GatewayActions
from query_results import difference, flight_runner, publish_all, to_result
from tpch_data import FACTS, tpch_datasets, tpch_quota

from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.rollups import EpochRollups

PLAIN, ROLLED = "plain", "rolled"
ROLLUPS: Final = {
    "lineitem": (
        (
            "daily: l_shipdate, l_shipmode, l_returnflag, l_linestatus; count(*), sum(l_quantity), "
            "sum(l_extendedprice), avg(l_discount)"
        ),
    ),
    "orders": (
        "daily: o_orderdate, o_orderpriority; count(*), sum(o_totalprice), max(o_totalprice)",
    ),
}
QUERIES: Final = {
    "revenue_by_month": """
        SELECT date_trunc('month', l_shipdate) AS month, sum(l_extendedprice) AS revenue
        FROM lineitem WHERE l_shipdate >= DATE '{day}' GROUP BY month ORDER BY month""",
    "flags_of_a_quarter": """
        SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, avg(l_discount) AS discount
        FROM lineitem WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 90
        GROUP BY l_returnflag, l_linestatus ORDER BY l_returnflag, l_linestatus""",
    "ship_modes_of_a_year": """
        SELECT l_shipmode, count(*) AS lines, sum(l_quantity) AS quantity FROM lineitem
        WHERE l_shipdate BETWEEN DATE '{day}' AND DATE '{day}' + 364
        GROUP BY l_shipmode ORDER BY l_shipmode""",
    "priorities_of_a_month": """
        SELECT o_orderpriority, count(*) AS orders, sum(o_totalprice) AS total FROM orders
        WHERE o_orderdate BETWEEN DATE '{day}' AND DATE '{day}' + 29
        GROUP BY o_orderpriority ORDER BY o_orderpriority""",
    "orders_overview": """
        SELECT count(*) AS orders, sum(o_totalprice) AS total, min(o_orderdate) AS first,
            max(o_orderdate) AS last FROM orders WHERE o_orderdate <> DATE '{day}'""",
}


@contextmanager
def start_cluster(scale: float) -> Iterator[tuple[LocalAccelCluster, dict[str, str]]]:
    """Start a cluster with both tenants, and yield it with the tenants' tokens."""
    tokens = {}
    with LocalAccelCluster(LocalOptions(workers=1)) as cluster:
        for tenant in (PLAIN, ROLLED):
            datasets = [one for one in tpch_datasets(tenant, scale) if one.name in FACTS]
            if tenant == ROLLED:
                datasets = [
                    replace(one, rollups=tuple(map(parse_rollup, ROLLUPS[one.name])))
                    for one in datasets
                ]
            tokens[tenant] = cluster.create_tenant(tenant, tpch_quota(scale))
            started = time.perf_counter()
            publish_all(cluster, datasets)
            print(
                f"{tenant:7} {file_bytes(cluster, tenant) / 2**20:8.1f} MiB of shard files, "
                f"loaded in {time.perf_counter() - started:.1f} s"
            )
        yield cluster, tokens


def file_bytes(cluster: LocalAccelCluster, tenant: str) -> int:
    sizes = {one.shard_id: one.file_bytes for one in cluster.view.records(Replica)}
    epochs = [cluster.view.serving_epoch(DatasetId(TenantId(tenant), name)) for name in FACTS]
    records = cluster.view.records(EpochRollups, tenant)
    rollups = sum(stored.file_bytes for record in records for stored in record.rollups)
    return rollups + sum(sizes[s.shard_id] for epoch in epochs if epoch for s in epoch.shards)


def measure(
    name: str,
    runners: dict[str, Callable[[str], pa.Table]],
    sessions: dict[str, GatewayActions],
    rounds: int,
) -> None:
    rng = random.Random(name)
    taken: dict[str, list[float]] = {tenant: [] for tenant in runners}
    for number in range(rounds + 2):
        day = date(1992, 3, 1) + timedelta(days=rng.randrange(1800))
        sql = QUERIES[name].format(day=day)
        found = {}
        for tenant, run_query in runners.items():
            started = time.perf_counter()
            table = run_query(sql)
            if number >= 2:
                taken[tenant].append((time.perf_counter() - started) * 1000)
            found[tenant] = to_result(table)
        wrong = difference(found[PLAIN], found[ROLLED])
        assert not wrong, f"{wrong}\n{sql}"
    rows = {}
    for tenant, session in sessions.items():
        receipt = session.receipt()
        assert receipt is not None
        is_rolled = bool(receipt["datasets"][0]["rollup"])
        assert is_rolled == (tenant == ROLLED), receipt["reason"]
        rows[tenant] = receipt["verdict"].split("scans at most ")[1].split(" rows")[0]
    summary = "  ".join(
        f"{tenant} {statistics.median(times):7.2f} {statistics.quantiles(times, n=20)[-1]:7.2f} ms "
        f"({rows[tenant]} rows)"
        for tenant, times in taken.items()
    )
    ratio = statistics.median(taken[PLAIN]) / statistics.median(taken[ROLLED])
    print(f"{name:24} {summary}  {ratio:5.1f} times as fast")


def main() -> None:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=30)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        cluster, tokens = stack.enter_context(start_cluster(arguments.scale))
        url = cluster.gateway_urls[0]
        runners, sessions = {}, {}
        for tenant, token in tokens.items():
            runners[tenant] = stack.enter_context(flight_runner(cluster, tenant, token))
            sessions[tenant] = stack.enter_context(GatewayActions(url, tenant, token))
        print(f"scale {arguments.scale:g}, {arguments.rounds} rounds; P50 and P95")
        for name in QUERIES:
            measure(name, runners, sessions, arguments.rounds)


if __name__ == "__main__":
    main()
