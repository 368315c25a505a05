"""Measure the CPU time and memory of an idle local cluster, and compare it with another checkout.

    python benchmarks/idle.py [--baseline TREE] [--settle 30] [--seconds 60] [--verbose]

Each checkout runs `accel-dask up` with the defaults, publishes a small dataset for one tenant, and
runs one query. Both clusters are then measured during the same period, with exact CPU clocks. The
tenant's executor is still running unless --settle exceeds `suspend_after_ms`. TREE needs its own
`.venv`. The exit status is 1 if the ratio misses the target.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import psutil
import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.system.progress import cpu_clock

TARGET: Final = 0.3
_ROLES: Final = {
    "renewal_process": "lease renewal",
    "zygote": "zygote or executor",
    "flightsql_gateway": "gateway",
    "dask scheduler": "master",
    "dask worker": "nanny",
    "spawn_main": "Dask worker",
    "resource_tracker": "resource tracker",
    "accel_dask.cli": "up",
    "etcd": "etcd",
}


class Usage(NamedTuple):
    """The CPU seconds that a process has used, and the CPU seconds and wakeups of its threads."""

    seconds: float
    thread_seconds: Counter[int]
    wakeups: Counter[int]


@contextmanager
def idle_cluster(tree: Path) -> Iterator[list[psutil.Process]]:
    """Run a cluster from the checkout `tree`, and yield its processes."""
    with tempfile.TemporaryDirectory(prefix="accel-idle-") as home:

        def run(*arguments: str) -> None:
            subprocess.run(
                (tree / ".venv/bin/python", "-m", "accel_dask.cli", *arguments),
                cwd=tree,
                env={**os.environ, "ACCEL_HOME": home},
                stdout=subprocess.DEVNULL,
                check=True,
            )

        (data := Path(home) / "orders").mkdir()
        pq.write_table(pa.table({"amount": range(1000)}), data / "0.parquet")
        run("up", "--detach")
        try:
            run("tenant", "create", "acme")
            run("dataset", "create", "acme.orders", "--parquet", str(data), "--publish")
            run("query", "SELECT sum(amount) FROM orders")
            root = psutil.Process(json.loads((Path(home) / "current.json").read_text())["pid"])
            yield [root, *root.children(recursive=True)]
        finally:
            run("down", "--delete", "--yes")


def usage_of(pid: int) -> Usage:
    usage = Usage(cpu_clock(pid), Counter(), Counter())
    for task in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(OSError):  # The thread has exited.
            nanoseconds, _, wakeups = map(int, (task / "schedstat").read_text().split())
            usage.thread_seconds[int(task.name)] = nanoseconds / 1e9
            usage.wakeups[int(task.name)] = wakeups
    return usage


def role_of(process: psutil.Process) -> str:
    command = " ".join(process.cmdline())
    return next((role for part, role in _ROLES.items() if part in command), process.name())


def report(
    spans: dict[psutil.Process, tuple[Usage, Usage]], seconds: float, *, is_verbose: bool
) -> float:
    """Print the usage of one cluster, and return its CPU milliseconds per second."""
    total, total_mib = 0.0, 0.0
    for process, (first, last) in spans.items():
        rate = 1000 * (last.seconds - first.seconds) / seconds
        mib = process.memory_full_info().pss / 2**20
        total, total_mib = total + rate, total_mib + mib
        if not is_verbose:
            continue
        print(f"  {role_of(process):<20}{rate:7.2f} ms/s {mib:5.0f} MiB  (process {process.pid})")
        for thread, used in (last.thread_seconds - first.thread_seconds).most_common(5):
            wakeups = (last.wakeups[thread] - first.wakeups[thread]) / seconds
            thread_rate = 1000 * used / seconds
            print(f"    thread {thread:<11}{thread_rate:7.2f} ms/s {wakeups:5.1f} wakeups/s")
    print(f"  {len(spans)} processes, {total:.1f} CPU ms/s, {total_mib:.0f} MiB (PSS)")
    return total


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--baseline", type=Path, help="another checkout to compare with")
    parser.add_argument("--settle", type=float, default=30.0, help="seconds before the measurement")
    parser.add_argument("--seconds", type=float, default=60.0, help="length of the measurement")
    parser.add_argument("--verbose", action="store_true", help="list processes and threads")
    options = parser.parse_args()
    trees = [tree.resolve() for tree in (options.baseline, Path(__file__).parents[1]) if tree]
    rates = []
    with ExitStack() as stack:
        clusters = [stack.enter_context(idle_cluster(tree)) for tree in trees]
        time.sleep(options.settle)
        running = [process for cluster in clusters for process in cluster if process.is_running()]
        first = {process: usage_of(process.pid) for process in running}
        time.sleep(options.seconds)
        last = {process: usage_of(process.pid) for process in running if process.is_running()}
        for tree, cluster in zip(trees, clusters, strict=True):
            print(tree)
            spans = {one: (first[one], last[one]) for one in cluster if one in last}
            rates.append(report(spans, options.seconds, is_verbose=options.verbose))
    if not options.baseline:
        return 0
    print(f"ratio {rates[1] / rates[0]:.2f} (target: at most {TARGET})")
    return int(rates[1] / rates[0] > TARGET)


if __name__ == "__main__":
    sys.exit(main())
