"""Measure the compile time, import time and group-by latency of the pandas-like client.

The group-by includes the conversion of its result to pandas. It is compared with pandas, Dask and,
if installed, Polars on the same 6 million rows. Set ACCEL_BENCH_SCALE=0.1 to use a tenth of the
rows. A second group-by compares hybrid execution with strict mode on a small dataset.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "tests" / "support"))

import numpy as np
import pandas as pd
from client_world import local_session
from query_results import publish_all
from tpch_data import tpch_datasets, tpch_directory, tpch_quota

from accel_dask.client import Session, connect
from accel_dask.client.options import Options
from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

COLUMNS = ["l_shipmode", "l_quantity", "l_extendedprice", "l_shipdate"]


def cpu_ms(work: Callable[[], object], rounds: int = 300) -> float:
    work()
    started = time.process_time()
    for _ in range(rounds):
        work()
    return (time.process_time() - started) * 1000 / rounds


def compile_cost() -> None:
    session, transport = local_session()
    columns = {f"c{i}": pd.Series([1.0]) for i in range(10)}
    import pyarrow as pa

    frame = pd.DataFrame({"k": pd.Series(["a"]), "day": pd.Timestamp("2024-01-01"), **columns})
    transport.put("wide", pa.Table.from_pandas(frame))
    df = session.table("wide")

    def one() -> str:
        out = df[(df.day >= "2024-01-01") & (df.c1 > 0)]
        out = out.groupby("k").agg(a=("c2", "sum"), b=("c3", "mean"), n=("c4", "count"))
        return out.sort_values("a", ascending=False).head(10).sql

    ours = cpu_ms(one)
    print(f"compile filter+groupby+sort+limit of 12 columns: {ours:.2f} ms CPU (limit 1)")
    try:
        import ibis
    except ImportError:
        print("Ibis is not installed; skipping the comparison.")
        return
    table = ibis.table(
        ibis.schema({"k": "string", "day": "timestamp"} | dict.fromkeys(columns, "float64")),
        name="wide",
    )

    def other() -> str:
        out = table.filter((table.day >= "2024-01-01") & (table.c1 > 0)).group_by("k")
        out = out.agg(a=table.c2.sum(), b=table.c3.mean(), n=table.c4.count())
        return str(ibis.to_sql(out.order_by(ibis.desc("a")).limit(10), dialect="duckdb"))

    theirs = cpu_ms(other, 50)
    print(
        f"same query in Ibis: {theirs:.2f} ms CPU, {theirs / ours:.1f} x the client (target >= 5)"
    )


def import_cost() -> None:
    code = (
        "import time; t = time.process_time(); from accel_dask.client import connect; "
        "print((time.process_time() - t) * 1000)"
    )
    costs = [
        float(
            subprocess.run(
                [sys.executable, "-c", code], check=True, capture_output=True, text=True
            ).stdout
        )
        for _ in range(5)
    ]
    print(f"from accel_dask.client import connect: {min(costs):.0f} ms CPU (limit 350)")


def group(df: Any) -> Any:
    out = df.groupby("l_shipmode").agg(
        quantity=("l_quantity", "sum"), price=("l_extendedprice", "mean")
    )
    return out.compute() if hasattr(out, "compute") else out


def end_to_end(scale: float) -> None:
    files = f"{tpch_directory(scale)}/lineitem"
    import pyarrow.dataset as ds

    table = ds.dataset(files, format="parquet").to_table(columns=COLUMNS)
    local = table.to_pandas()
    local = local.assign(
        l_quantity=local.l_quantity.astype(float),
        l_extendedprice=local.l_extendedprice.astype(float),
    )
    print(f"{len(local):,} rows of lineitem; groupby(l_shipmode): sum and mean; interleaved, ms")
    workloads: dict[str, Callable[[], object]] = {"pandas, in memory": lambda: group(local)}
    import dask.dataframe as dd

    parts = dd.from_pandas(local, npartitions=8)
    workloads["dask.dataframe, in memory"] = lambda: group(parts)
    try:
        import polars as pl
    except ImportError:
        print("Polars is not installed; skipping the comparison.")
    else:
        numbers = [pl.col(name).cast(pl.Float64) for name in ("l_quantity", "l_extendedprice")]
        frame = pl.from_arrow(table).with_columns(numbers)
        aggregates = [pl.col("l_quantity").sum(), pl.col("l_extendedprice").mean()]
        workloads["polars, in memory"] = lambda: frame.group_by("l_shipmode").agg(aggregates)
    with LocalAccelCluster(LocalOptions()) as cluster:
        token = cluster.create_tenant("tpch", tpch_quota(scale))
        publish_all(
            cluster, [one for one in tpch_datasets("tpch", scale) if one.name == "lineitem"]
        )
        with connect(cluster.gateway_urls[0], user="tpch", token=token, strict=True) as session:
            lineitem = session.table("lineitem")
            workloads["client, on the cluster"] = lambda: group(lineitem)
            run_interleaved(workloads, 20)


def at_the_limit() -> None:
    """Time a sum of floats by group on the largest dataset that hybrid execution fetches."""
    rng, rows = np.random.default_rng(0), Options().max_local_rows
    columns = {f"f{place}": rng.uniform(0, 100, rows).round(2) for place in range(10)}
    columns |= {f"s{place}": rng.integers(0, 20**place, rows).astype(str) for place in range(1, 6)}
    print(f"{rows:,} rows, {len(columns)} columns; groupby(s1): sum of floats; interleaved, ms")
    warnings.filterwarnings("ignore", "The step .* runs in pandas")
    with LocalAccelCluster(LocalOptions()) as cluster:
        token = cluster.create_tenant("acme")
        login = partial(connect, cluster.gateway_urls[0], user="acme", token=token)
        with login() as hybrid, login(strict=True) as strict, login() as forgetful:
            hybrid.publish("sales", pd.DataFrame(columns))

            def total(session: Session) -> object:
                return session.table("sales").groupby("s1").f0.sum().compute()

            def first_total() -> object:
                forgetful.refresh()  # This discards the fetched rows.
                return total(forgetful)

            workloads = {
                "strict mode": partial(total, strict),
                "default mode, first call": first_total,
                "default mode, later calls": partial(total, hybrid),
            }
            run_interleaved(workloads, 20)


def run_interleaved(workloads: dict[str, Callable[[], object]], rounds: int) -> None:
    """Time the workloads interleaved, so that all see the same machine load.

    Dask is slow, so it runs only in every fifth round.
    """
    times: dict[str, list[float]] = {}
    for number in range(rounds):
        for label, work in workloads.items():
            if number % 5 and "dask" in label:
                continue
            started = time.perf_counter()
            work()
            times.setdefault(label, []).append((time.perf_counter() - started) * 1000)
    for label, found in times.items():
        print(f"{label:28} best {min(found):8.1f} median {statistics.median(found):8.1f}")


if __name__ == "__main__":
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    disable_reuse()
    compile_cost()
    import_cost()
    at_the_limit()
    end_to_end(float(os.environ.get("ACCEL_BENCH_SCALE", "1")))
