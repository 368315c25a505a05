"""Use lazy frames with `dask.compute`, `client.compute`, `dask.delayed` and Dask DataFrames.

Start `make demo` in another terminal, then run `python examples/dask_collections.py`.
"""

from __future__ import annotations

import dask
import pandas as pd

from accel_dask.client import connect
from accel_dask.local.current import dask_client


def main() -> None:
    session = connect(user="skyways")
    flights = session.table("flights")

    # Compute several frames concurrently. Each frame is one query.
    by_origin = flights.groupby("origin").agg(n=("flight", "count"), delay=("dep_delay", "mean"))
    worst = flights.nlargest(3, "dep_delay")[["day", "carrier", "flight", "dep_delay"]]
    origins, delayed = dask.compute(by_origin, worst)
    print(origins, delayed, sep="\n\n")

    # Pass the result of a frame to your own function.
    @dask.delayed
    def share(counts: pd.DataFrame, origin: str) -> str:
        return f"{origin}: {counts.n[origin] / counts.n.sum():.1%} of all flights"

    print(*dask.compute(*(share(by_origin, origin) for origin in ("EWR", "JFK", "LGA"))), sep="\n")

    # Run on the cluster's Dask workers, where results stay until they are fetched.
    with dask_client() as client:
        future = client.compute(flights.dep_delay.describe())
        print("\n", future.result().round(1), sep="")

        # For large results, get one partition per shard, each read on the shard's own host. The
        # filter and the column selection run in SQL, and Dask does the rest.
        late = flights[flights.dep_delay > 60][["day", "dest", "dep_delay", "arr_delay"]]
        partitions = late.set_index("day").to_dask_dataframe()
        print(f"\n{partitions.npartitions} partitions, from {partitions.divisions[0]:%d %B %Y}")
        made_up = (partitions.dep_delay - partitions.arr_delay).clip(lower=0)
        print(f"late flights made up {made_up.mean().compute():.1f} minutes in the air")
        weekdays = partitions.map_partitions(
            lambda rows: rows.groupby(rows.index.day_name()).dep_delay.agg(["count", "sum"]),
            meta={"count": "int64", "sum": "float64"},
        )
        totals = weekdays.compute().groupby(level=0).sum()
        print((totals["sum"] / totals["count"]).round(1).sort_values().to_string())


if __name__ == "__main__":
    main()
