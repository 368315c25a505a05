"""Measure the cost of many datasets for a gateway and for the master, on a real etcd.

    python benchmarks/many_datasets.py [TENANTSxDATASETS ...] [--before OTHER_TREE]

Each dataset is polled and has 4 shards with statistics for 8 columns. The benchmark prints the CPU
time of the whole gateway process per metastore event (sent one at a time), the gateway's memory per
dataset, and the CPU time of an idle round of the master. A first cluster with one dataset gives the
fixed cost of receiving an event.

--before also measures the gateway of another checkout, which needs its own `.venv`, for up to 1,000
datasets. The exit status is 1 if a limit is missed. Run it on an idle machine.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))

from resting_master import resting_master, store_at_rest
from simulator.population import Shape
from simulator.simulation import Simulation
from store_support import etcd_members, fresh_settings

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.records import commit_records, put_record, read_view
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.commit import Commit, Put, path_of
from accel_dask.model.member import Gateway, Share
from accel_dask.model.serving.executor import Executor

HERE = Path(__file__).resolve().parents[1]
EVENTS = 60
IDLE_ROUND_MS = 2.0
DATASET_KIB = 20.0
OTHER = Gateway(gateway="other", address="grpc://other", applied_revision=2**62)


def event_limit_ms(datasets: int) -> float:
    return 0.5 if datasets <= 1000 else 1.0


def make_events(shape: Shape, view: ClusterView) -> dict[str, list[Commit]]:
    def puts(make: Callable[[int], Record]) -> list[Commit]:
        return [Commit(requirements=(), changes=(Put(make(n)),), because="") for n in range(EVENTS)]

    executor, steps = next(view.records(Executor)), []
    simulation = Simulation(shape, view=view)
    simulation.network.observers.append(lambda _, commit, __: steps.append(commit))
    for dataset in simulation.random.choices(simulation.datasets, k=5):
        simulation.publish(dataset)
        simulation.settle()
    return {
        "heartbeat": puts(lambda n: replace(OTHER, queries=n)),
        "memory report": puts(lambda n: replace(executor, resident_bytes=n)),
        "peer's quota share": puts(
            lambda n: Share(tenant=executor.tenant, gateway="other", slots=1, served_at=n)
        ),
        "refresh step": [
            replace(step, requirements=())
            for step in steps
            if path_of(step.changes[0])[0] != Gateway.KIND
        ],
    }


@contextmanager
def run_gateway(tree: Path, store: StoreSettings) -> Iterator[int]:
    python = sys.executable if tree == HERE else tree / ".venv" / "bin" / "python"
    environment = os.environ | {
        "PYTHONPATH": str(tree),
        "ACCEL_GATEWAY_HTTP": "false",
        "ACCEL_STORE_ENDPOINTS": ",".join(store.endpoints),
        "ACCEL_STORE_PREFIX": store.prefix,
    }
    command = [python, "-m", "flightsql_gateway", "--port", "0", "--log-level", "ERROR"]
    with subprocess.Popen(command, cwd=tree, env=environment, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline().startswith(b"READY")
            yield process.pid
        finally:
            process.terminate()


def cpu_when_idle(pid: int, seconds: float = 0.01) -> float:
    """Wait until a process has been nearly idle for `seconds`, and return its CPU seconds."""
    clock = ~pid << 3 | 2  # See clock_getcpuclockid(3).
    while True:
        before = time.clock_gettime(clock)
        time.sleep(seconds)
        if (now := time.clock_gettime(clock)) - before < seconds / 10:
            return now


def measure(tree: Path, shape: Shape) -> tuple[dict[str, float], int, float | None]:
    """Return the mean ms per kind of event, the resident bytes and the ms of an idle round."""
    with etcd_members() as etcd:
        settings = fresh_settings(*etcd.endpoints)
        with closing(open_store(settings)) as store:
            store_at_rest(store, shape)
            put_record(store, OTHER)
            events, ms = make_events(shape, read_view(store)), {}
            at_rest = idle_round_ms(store) if tree == HERE else None
            with run_gateway(tree, settings) as pid:
                cpu_when_idle(pid, 1.0)
                memory = psutil.Process(pid).memory_info().rss
                for kind, commits in events.items():
                    before = after = cpu_when_idle(pid)
                    for commit in commits:
                        commit_records(store, commit)
                        after = cpu_when_idle(pid)
                    ms[kind] = 1000 * (after - before) / len(commits)
    return ms, memory, at_rest


def idle_round_ms(store: StateStore) -> float:
    """Return the median ms of the control loop after a heartbeat, including reconcile."""
    taken = []
    with resting_master(store) as master:
        for _ in range(EVENTS):
            master.receive(OTHER)
            started = time.thread_time()
            master.round()
            taken.append(1000 * (time.thread_time() - started))
    return statistics.median(taken)


def check_limit(label: str, value: float, limit: float, before: float | None = None) -> bool:
    earlier = f", before {before:.2f} ({value / before:.3f} x)" if before else ""
    verdict = "" if value <= limit else "  MISSED"
    print(f"  {label:<32}{value:7.2f}  limit {limit:g}{earlier}{verdict}", flush=True)
    return value <= limit


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "sizes", nargs="*", default=["100x10", "1000x10"], metavar="TENANTSxDATASETS"
    )
    parser.add_argument("--before", type=lambda tree: Path(tree).resolve(), metavar="OTHER_TREE")
    parser.add_argument("--columns", type=int, default=8)
    options = parser.parse_args()
    smallest = Shape(
        hosts=20, tenants=1, datasets=1, shards=4, columns=options.columns, poll_seconds=3600
    )
    floor, base_memory, _ = measure(HERE, smallest)
    print("one dataset, ms:", ", ".join(f"{kind} {ms:.2f}" for kind, ms in floor.items()))
    verdicts = []
    for size in options.sizes:
        tenants, each = map(int, size.split("x"))
        shape, datasets = replace(smallest, tenants=tenants, datasets=each), tenants * each
        ms, memory, at_rest = measure(HERE, shape)
        before, kib_before = {}, None
        if options.before and datasets <= 1000:
            before, memory_before, _ = measure(options.before, shape)
            kib_before = (memory_before - measure(options.before, smallest)[1]) / 1024 / datasets
        print(f"{datasets:,} datasets, {each:,} per tenant")
        print("  ms above one dataset:", ", ".join(f"{ms[k] - floor[k]:.2f}" for k in ms))
        limit = event_limit_ms(datasets)
        verdicts += [
            check_limit(f"ms per {kind}", ms[kind], limit, before.get(kind)) for kind in ms
        ]
        kib = (memory - base_memory) / 1024 / datasets
        verdicts.append(check_limit("KiB per dataset", kib, DATASET_KIB, kib_before))
        verdicts.append(check_limit("ms per idle round", at_rest, IDLE_ROUND_MS))
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main())
