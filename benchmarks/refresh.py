"""Measure the time until a 1% change of a table is READY, and the effect on another tenant.

    python benchmarks/refresh.py [PART ...] [--before OTHER_TREE] [--change append|rewrite]

    quiet    nothing else runs
    busy     eight closed-loop clients query the table and saturate all cores, while another
             tenant (the victim) runs 30 dashboard queries per second
    crowded  eight unrelated busy loops run per core

The table has 100 Parquet files. A change appends a file or rewrites the oldest file. Refreshes run
back to back, and the median is reported. --before repeats the measurements on a separate cluster of
another checkout, which needs its own `.venv`. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import pyarrow.parquet as pq
from busy_loops import busy_loops
from whole_cluster import run_query

from accel_dask.demo.drill.clients import Load, RunningLoad, Shape
from accel_dask.demo.drill.workload import DASHBOARD, HEAVY, write_facts
from accel_dask.demo.without_reuse import disable_reuse

HERE: Final = Path(__file__).resolve().parent.parent
FILES: Final = 100
MAX_TIME_RATIO: Final = {"quiet": 0.5, "busy": 0.1, "crowded": None}
"""The limit on the refresh time of each part, as a ratio to the --before version."""
MAX_VICTIM_RATIO: Final = 1.3

# This script runs in either version, so it imports from a module that both have.
SERVE: Final = """
import json, sys, time
from accel_dask.demo.drill.site import Dataset, DatasetId, Quota, SourceSpec, admin
from accel_dask.local import LocalAccelCluster

quota = Quota(memory_bytes_per_host=2 << 30, executor_memory_bytes=1 << 30, concurrency=8,
              queue_wait_ms=60_000, deadline_ms=60_000, max_cpu_ms=60_000)
with LocalAccelCluster() as cluster:
    connection = {"url": cluster.gateway_urls[0]}
    for tenant in ("owner", "victim"):
        connection[tenant] = cluster.create_tenant(tenant, quota)
        source = SourceSpec(connector="parquet", options=(("path", f"{sys.argv[1]}/{tenant}"),))
        cluster.create_dataset(
            Dataset(tenant=tenant, name="facts", source=source, sort_by=("day",)))
        cluster.publish(tenant, "facts", timeout_seconds=600)
    cluster.wait_routed()
    print(json.dumps(connection), flush=True)
    for _ in sys.stdin:
        started = time.time_ns()
        requested = admin.publish(cluster.store, DatasetId("owner", "facts"))
        published = admin.wait_published(cluster.mirror, requested, 1800)
        assert published.is_new
        opened, *_, loaded, _ = (line.at_ns for line in published.epoch.story)
        print(opened - started, loaded - opened, time.time_ns() - loaded, flush=True)
"""


@dataclass(frozen=True)
class Measurement:
    seconds: list[float]
    """The duration of each refresh."""
    p99_ms: tuple[float, float, float] | None = None
    """The victim's p99 when idle, with the clients, and with both clients and refreshes."""


class Site:
    """A cluster of one version and the source files of its table."""

    def __init__(self, process: subprocess.Popen[str], files: Path, options: Any) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._stdin, self._stdout = process.stdin, process.stdout
        self._connection = json.loads(self._stdout.readline())
        self._files = files
        self._options = options
        self.seconds: float = options.seconds
        self.steps: list[list[float]] = []
        """The seconds spent planning, loading and validating, for each refresh."""

    def refresh(self) -> float:
        """Change the table and return the seconds from publish until READY.

        The new file reuses the rows of an existing file, so that producing it costs little CPU.
        """
        oldest, *_, newest = sorted(self._files.iterdir())
        new = newest.with_stem(f"{int(newest.stem) + 1:05d}")
        if self._options.change == "rewrite":
            oldest.rename(new)
        else:
            new.write_bytes(newest.read_bytes())
        print(file=self._stdin, flush=True)
        self.steps.append([int(ns) / 1e9 for ns in self._stdout.readline().split()])
        return sum(self.steps[-1])

    def refreshes(self, seconds: float = 0.0, count: int = 1) -> list[float]:
        """Refresh for at least `seconds` and at least `count` times, and return the durations."""
        taken: list[float] = []
        while sum(taken) < seconds or len(taken) < count:
            taken.append(self.refresh())
        return taken

    def check(self) -> None:
        time.sleep(1)  # Let the gateway see the new epoch.
        rows = sum(pq.read_metadata(file).num_rows for file in self._files.iterdir())
        served = run_query(
            self._connection["url"],
            "owner",
            self._connection["owner"],
            "SELECT count(*) FROM facts",
        )
        assert served == [(rows,)], f"The gateway reports {served} rows, but the files have {rows}."

    @contextmanager
    def clients(self, tenant: str, seconds: float) -> Iterator[RunningLoad]:
        url, token = self._connection["url"], self._connection[tenant]
        load = Load(url=url, user=tenant, token=token, statements=HEAVY, seconds=seconds)
        if tenant == "victim":
            load = replace(
                load, statements=DASHBOARD, shape=Shape.OPEN, clients=24, has_high_priority=True
            )
        running = RunningLoad(load)
        try:
            time.sleep(1)  # Let the clients start.
            yield running
        finally:
            running.end()


@contextmanager
def open_site(tree: Path, facts: Path, options: Any) -> Iterator[Site]:
    with tempfile.TemporaryDirectory() as directory:
        table, size = pq.read_table(facts), options.rows // FILES
        for tenant in ("owner", "victim"):
            Path(directory, tenant).mkdir()
            for n in range(FILES):
                pq.write_table(table.slice(n * size, size), f"{directory}/{tenant}/{n:05d}.parquet")
        python = sys.executable if tree == HERE else str(tree / ".venv/bin/python")
        with subprocess.Popen(
            [python, "-c", SERVE, directory],
            cwd=tree,
            env={**os.environ, "PYTHONPATH": str(tree)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            site = Site(process, Path(directory, "owner"), options)
            yield site
            site.check()


def victim_p99(victim: RunningLoad) -> float:
    result = victim.wait()
    assert not result.failures, result.failures
    return result.percentile(0.99)


def quiet(site: Site) -> Measurement:
    return Measurement(site.refreshes(count=5))


def busy(site: Site) -> Measurement:
    with site.clients("victim", 2) as victim:  # Warm-up.
        victim.wait()
    with site.clients("victim", site.seconds) as victim:
        idle = victim_p99(victim)
    with site.clients("owner", 86_400):
        with site.clients("victim", site.seconds) as victim:
            beside = victim_p99(victim)
        with site.clients("victim", site.seconds) as victim:
            return Measurement(site.refreshes(site.seconds), (idle, beside, victim_p99(victim)))


def crowded(site: Site) -> Measurement:
    with busy_loops(8 * len(os.sched_getaffinity(0))):
        return Measurement(site.refreshes(site.seconds))


PARTS: Final = {"quiet": quiet, "busy": busy, "crowded": crowded}


def measure(name: str, tree: Path, facts: Path, options: Any) -> dict[str, Measurement]:
    measured = {}
    with open_site(tree, facts, options) as site:
        for part in options.parts or PARTS:
            one = measured[part] = PARTS[part](site)
            print(
                f"{name}, {part}: READY after {statistics.median(one.seconds):.2f} s "
                f"({len(one.seconds)} refreshes, the slowest {max(one.seconds):.2f} s)",
                flush=True,
            )
            steps = map(statistics.median, zip(*site.steps[-len(one.seconds) :], strict=True))
            print("  planning {:.2f} s, loading {:.2f}, validating {:.2f}".format(*steps))
            if one.p99_ms:
                text = "  victim's p99: {:.1f} ms idle, {:.1f} with clients, {:.1f} with refreshes"
                print(text.format(*one.p99_ms), flush=True)
    return measured


def check_limit(label: str, ratio: float, limit: float | None) -> bool:
    passed = limit is None or ratio <= limit
    verdict = f"<= {limit}  {'ok' if passed else 'MISSED'}" if limit else ""
    print(f"{label:36} {ratio:5.2f}  {verdict}")
    return passed


def main() -> int:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--before", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    parser.add_argument("--change", choices=("append", "rewrite"), default="append")
    parser.add_argument("--rows", type=int, default=6_000_000)
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of each measurement")
    options = parser.parse_args()
    if set(options.parts) - set(PARTS):
        parser.error(f"PART must be one of: {', '.join(PARTS)}.")
    print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    with tempfile.TemporaryDirectory() as directory:
        facts = write_facts(Path(directory), options.rows, 0)
        this = measure("this", HERE, facts, options)
        before = measure("before", options.before, facts, options) if options.before else {}
    checks = []
    for part, one in this.items():
        if before:
            ratio = statistics.median(one.seconds) / statistics.median(before[part].seconds)
            checks.append(check_limit(f"{part}: time / --before", ratio, MAX_TIME_RATIO[part]))
        if one.p99_ms:
            ratio = one.p99_ms[2] / one.p99_ms[0]
            checks.append(check_limit(f"{part}: victim's p99 / idle", ratio, MAX_VICTIM_RATIO))
    return 0 if all(checks) else 1


if __name__ == "__main__":
    raise SystemExit(main())
