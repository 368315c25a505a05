"""Run a cluster from any checkout of accel-dask.

The checkout's own interpreter runs this file as a script. It must therefore use only the
administration API, and import nothing from the benchmarks.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import psutil

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.tenant import Quota

RESTRICTED_USER: Final = "restricted"
_IDLE_PERCENT: Final = 20


class Checkout:
    """The client's side of a cluster that `serve` runs in another process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.urls: dict[str, str] = {}
        self.tokens: dict[str, str] = {}
        self._gateway_pids: list[int] = []

    def wait_until_ready(self) -> None:
        self.urls, self.tokens, pid = json.loads(self._process.stdout.readline())
        children = psutil.Process(pid).children(recursive=True)
        self._gateway_pids = [pid, *(child.pid for child in children)]

    def publish(self) -> None:
        """Publish the fact table of every tenant, and wait for its rollups."""
        print(file=self._process.stdin, flush=True)
        self.wait_until_ready()

    def postgres_uri(self, user: str) -> str:
        address = self.urls["postgres"].partition("//")[2]
        return f"postgresql://{user}:{self.tokens[user]}@{address}/accel"

    def gateway_cpu_seconds(self) -> float:
        # This is the clock ID that clock_getcpuclockid(3) returns. /proc counts only whole ticks.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self._gateway_pids)


def wait_until_idle(patience_seconds: float = 60) -> None:
    """Wait for background work, such as automatic rollups, that would slow down another cluster."""
    deadline = time.monotonic() + patience_seconds
    while psutil.cpu_percent(1) > _IDLE_PERCENT and time.monotonic() < deadline:
        pass


@contextmanager
def start(tree: Path, **arguments: Any) -> Iterator[Checkout]:
    """Start `serve` in the environment `.venv` of `tree`, without waiting until it is ready."""
    command = [str(tree / ".venv/bin/python"), "-P", __file__, json.dumps(arguments)]
    with subprocess.Popen(
        command, cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield Checkout(process)


def serve(
    directory: str,
    rows: int,
    tenants: list[str],
    fact: str,
    time_column: str,
    rollups: list[str],
    policy: str,
) -> None:
    """Serve each subdirectory as a table, and publish `fact` again for each line of input."""
    quota = Quota(
        memory_bytes_per_host=Quota().memory_bytes_per_host + 80 * rows, logins_per_second=1000
    )
    with LocalAccelCluster(LocalOptions(postgres=True, mysql=True)) as cluster:
        tokens = {tenant: cluster.create_tenant(tenant, quota) for tenant in tenants}
        for tenant in tenants:
            for path in Path(directory).iterdir():
                source = SourceSpec(connector="parquet", options=(("path", str(path)),))
                layout = {"sort_by": (time_column,), "rollups": tuple(map(parse_rollup, rollups))}
                options = layout if path.name == fact else {}
                cluster.create_dataset(
                    Dataset(tenant=tenant, name=path.name, source=source, **options)
                )
                cluster.publish(tenant, path.name, timeout_seconds=600)
        cluster.create_role(tenants[0], "viewer", Grant(table=fact, where=policy))
        tokens[RESTRICTED_USER] = cluster.create_user(tenants[0], RESTRICTED_USER, ["viewer"])
        urls = {"flight": cluster.gateway_urls[0], **cluster.protocol_urls}
        while True:
            for tenant in tenants:
                cluster.wait_for_rollups(tenant, fact, 600)
            print(json.dumps([urls, tokens, cluster.pids()["gateway-0"]]), flush=True)
            if not sys.stdin.readline():
                return
            for tenant in tenants:
                cluster.publish(tenant, fact, timeout_seconds=600)


if __name__ == "__main__":
    serve(**json.loads(sys.argv[1]))
