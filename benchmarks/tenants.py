"""Measure how many idle tenants fit on one host, their memory, and the time to resume one.

    python benchmarks/tenants.py [--tenants 1000] [--sources 10] [--rows 1000000] [--verbose]

Each tenant has the default quota and one dataset of 1,000 rows, and is queried once. Tenants that
read the same source share its shard file, which saves a second of loading for each. Set --sources
to the number of tenants to give each its own file. Before memory is measured, the tenants that are
still running get a `suspend_after_ms` of one second. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import http.client
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import psutil
import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask import admin
from accel_dask.admin.configuration import (
    Configuration,
    DeclaredUser,
    Policy,
    apply_plan,
    plan_changes,
)
from accel_dask.admin.tenants import new_token
from accel_dask.errors import LoadError
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB, Quota, Tenant, User

TARGET: Final = 2.0
SMALL_ROWS: Final = 1000
_PUBLISHES_AT_ONCE: Final = 25
_RESUMPTIONS: Final = 5
_WAIT_SECONDS: Final = 600.0
_SETTLE_SECONDS: Final = 5.0


class Source:
    """A directory with one Parquet file, whose sum differs from that of any other source."""

    def __init__(self, directory: Path, number: int, rows: int) -> None:
        self.path = directory / str(number)
        self.path.mkdir()
        amounts = range(number, number + rows)
        pq.write_table(pa.table({"amount": pa.array(amounts)}), self.path / "0.parquet")
        self.expected = [rows, sum(amounts)]


class Site:
    """A cluster whose tenants each have one user and one dataset."""

    def __init__(self, cluster: LocalAccelCluster) -> None:
        self.cluster = cluster
        self._tokens: dict[TenantId, str] = {}
        self._sources: dict[TenantId, Source] = {}
        self._queries = 0

    def create(self, sources: dict[TenantId, Source]) -> None:
        """Declare the tenants as `accel-dask apply` does."""
        self._sources |= sources
        self._tokens |= {name: new_token() for name in sources}
        users = (User.with_token(name, name, self._tokens[name]) for name in sources)
        specs = {
            name: SourceSpec(connector="parquet", options=(("path", str(source.path)),))
            for name, source in sources.items()
        }
        self._apply(
            Configuration(
                tenants=tuple(Tenant(tenant=name) for name in sources),
                users=tuple(DeclaredUser(record=user, roles=("admin",)) for user in users),
                datasets=tuple(Dataset(tenant=t, name="orders", source=specs[t]) for t in sources),
            )
        )

    def _apply(self, configuration: Configuration) -> None:
        store = self.cluster.store
        apply_plan(store, plan_changes(read_view(store), configuration, Policy()))

    def publish(self, tenants: Sequence[TenantId]) -> list[TenantId]:
        """Publish the tenants' datasets, and return the tenants whose publish succeeded."""
        published = []
        for first in range(0, len(tenants), _PUBLISHES_AT_ONCE):
            batch = tenants[first : first + _PUBLISHES_AT_ONCE]
            for request in [
                admin.publish(self.cluster.store, DatasetId(t, "orders")) for t in batch
            ]:
                try:
                    admin.wait_published(self.cluster.mirror, request, _WAIT_SECONDS)
                except LoadError as error:
                    print(error)
                else:
                    published.append(request.dataset.tenant)
        self.cluster.wait_routed(_WAIT_SECONDS)
        return published

    def is_right(self, tenant: TenantId) -> bool:
        """Run a query that is not in the result cache, and return whether its result is right."""
        self._queries += 1
        sql = f"SELECT count(*), sum(amount)::BIGINT FROM orders WHERE amount > -{self._queries}"
        headers = {
            "Authorization": f"Bearer {self._tokens[tenant]}",
            "Content-Type": "application/json",
        }
        address = urlsplit(self.cluster.protocol_urls["http"]).netloc
        with closing(http.client.HTTPConnection(address, timeout=_WAIT_SECONDS)) as connection:
            connection.request("POST", "/v1/query", json.dumps({"sql": sql}), headers)
            response = json.load(connection.getresponse())
        is_right = [list(map(int, row)) for row in response.get("rows", ())] == [
            self._sources[tenant].expected
        ]
        if not is_right:
            print(f"tenant {tenant}: {response}")
        return is_right

    def suspend_all(self, recent: Iterable[TenantId] = ()) -> None:
        """Shorten the idle time of the running tenants, and wait until they are suspended."""
        time.sleep(_SETTLE_SECONDS)  # The records of the executors lag behind them.
        running = {e.tenant for e in self.cluster.view.records(Executor) if not e.is_suspended}
        quota = Quota(suspend_after_ms=1000)
        tenants = tuple(Tenant(tenant=name, quota=quota) for name in running.union(recent))
        self._apply(Configuration(tenants=tenants))
        self.cluster.mirror.wait_for(
            lambda view: all(e.is_suspended for e in view.records(Executor)), _WAIT_SECONDS
        )


def processes() -> list[psutil.Process]:
    return psutil.Process().children(recursive=True)


def names_of(cluster: LocalAccelCluster) -> dict[int, str]:
    return {pid: name for name, pid in cluster.pids().items()}


def idle_mib(site: Site, label: str, *, is_verbose: bool) -> float:
    """Print and return the PSS of the cluster's processes once all tenants are suspended."""
    site.suspend_all()
    time.sleep(_SETTLE_SECONDS)
    sizes, names = {}, names_of(site.cluster)
    for process in processes():
        with suppress(psutil.Error):
            name = f"{names.get(process.pid, process.name())} ({process.pid})"
            sizes[name] = process.memory_full_info().pss / MIB, sum(process.cpu_times()[:2])
    total = sum(mib for mib, _ in sizes.values())
    print(f"idle PSS with {label}: {total:.0f} MiB in {len(sizes)} processes", flush=True)
    for name, (mib, seconds) in sizes.items() if is_verbose else ():
        print(f"  {name:<24}{mib:6.0f} MiB {seconds:7.1f} CPU seconds so far")
    return total


@contextmanager
def timed(label: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{label}: {time.monotonic() - started:.1f} s", flush=True)


def resumption_ratio(site: Site, tenant: TenantId) -> float:
    """Return the median time of a suspended tenant's query divided by that of starting DuckDB."""
    queries, starts = [], []
    for _ in range(_RESUMPTIONS):
        site.suspend_all([tenant])
        started = time.monotonic()
        if not site.is_right(tenant):
            raise SystemExit(1)
        queries.append(time.monotonic() - started)
        started = time.monotonic()
        subprocess.run([sys.executable, "-c", "import duckdb"], check=True)
        starts.append(time.monotonic() - started)
    query, start = statistics.median(queries), statistics.median(starts)
    print(f"first query of a suspended tenant: {1000 * query:.0f} ms")
    print(f"starting Python and importing DuckDB: {1000 * start:.0f} ms")
    return query / start


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--tenants", type=int, default=1000)
    parser.add_argument("--sources", type=int, default=10, help="number of distinct sources")
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of the resumed tenant")
    parser.add_argument("--verbose", action="store_true", help="list the processes")
    options = parser.parse_args()
    first, *others = (TenantId(f"tenant_{number:04d}") for number in range(options.tenants))
    with tempfile.TemporaryDirectory() as directory, LocalAccelCluster() as cluster:
        sources = [Source(Path(directory), n, SMALL_ROWS) for n in range(options.sources)]
        site = Site(cluster)
        site.create({first: sources[0]})
        right = sum(map(site.is_right, site.publish([first])))
        one_mib = idle_mib(site, "1 tenant", is_verbose=options.verbose)
        with timed(f"creating {len(others)} more tenants"):
            site.create({name: sources[n % len(sources)] for n, name in enumerate(others, 1)})
        with timed("publishing their datasets"):
            published = site.publish(others)
        with timed("querying each of them"):
            right += sum(map(site.is_right, published))
        all_mib = idle_mib(site, f"{right} tenants", is_verbose=options.verbose)
        large = TenantId("large")
        site.create({large: Source(Path(directory), len(sources), options.rows)})
        site.publish([large])
        resumption = resumption_ratio(site, large)
    print(f"tenants that fit: {right} (target: {options.tenants})")
    print(f"idle PSS / with one tenant: {all_mib / one_mib:.2f} (target: at most {TARGET:g})")
    print(f"first query / starting DuckDB: {resumption:.2f} (target: at most {TARGET:g})")
    return int(right < options.tenants or max(all_mib / one_mib, resumption) > TARGET)


if __name__ == "__main__":
    sys.exit(main())
