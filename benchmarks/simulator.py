"""Measure the master's reconcile time in a large simulated cluster that runs in virtual time.

    python benchmarks/simulator.py [--hosts 1000] [--storm-seconds 60] [--seed 0]

By default, the cluster has 1,000 hosts, 1,000 tenants, 10,000 datasets and 1,000,000 shards. The
benchmark prints the CPU time of a full reconcile and of incremental rounds during refreshes, the
loss of a host, the loss of a rack, and a fault storm that drops, delays and duplicates messages and
pauses leaders. Invariants are checked after every commit. The exit status is 1 if a limit is
missed. The run needs about 3 GiB of memory.
"""

from __future__ import annotations

import argparse
import gc
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))

from simulated_world import World
from simulator.network import Faults
from simulator.population import Shape, records_at_rest
from simulator.simulation import Simulation

from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.codec import decode, encode
from accel_dask.model.guarantees import promises
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.reconcile import reconcile

FULL_SECONDS = 2.0
INCREMENTAL_MS = 50.0


@contextmanager
def timed(label: str) -> Iterator[list[float]]:
    seconds, started = [], time.process_time()
    yield seconds
    seconds.append(time.process_time() - started)
    print(f"{label:<58}{seconds[0]:6.2f} s", flush=True)


def listed(shape: Shape) -> ClusterView:
    """Return a view decoded in listing order, so records share no more memory than in a master."""
    stored = sorted((r.path, type(r), encode(r)) for r in records_at_rest(shape))
    with timed(f"decoding {len(stored):,} records into a view"):
        records = (decode(data, kind) for _, kind, data in stored)
        return ClusterView(2, {record.path: Versioned(record, 1, 1) for record in records})


def rounds(simulation: Simulation, label: str) -> float:
    """Let the simulation settle, print the rounds since the last call and return the slowest in ms.

    A leader's first round is a full reconcile and is excluded.
    """
    simulation.settle()
    ms = sorted(1000 * s for master in simulation.masters for s in master.reconcile_seconds[1:])
    for master in simulation.masters:
        del master.reconcile_seconds[1:]
    p99 = ms[len(ms) * 99 // 100]
    columns = "".join(f"{one:10.2f}" for one in (statistics.median(ms), p99, ms[-1], sum(ms)))
    print(f"{label:<24}{len(ms):8}{columns}", flush=True)
    return ms[-1]


def moved(before: ClusterView, after: ClusterView) -> list[str]:
    """Return the former host of each replica that has moved."""
    return [
        worker
        for _, was, now in after.changes_since(before, Placement)
        for worker, shards in was.record.by_host.items()
        for _ in set(shards) - set(now.record.shards_on(worker))
    ]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--hosts", type=int, default=1000, help="number of hosts and of tenants")
    parser.add_argument(
        "--storm-seconds", type=float, default=60, help="storm duration in virtual time"
    )
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    shape = Shape(hosts=options.hosts, tenants=options.hosts)
    world = World(listed(shape), check_each=False)
    world.elect("master")
    with timed("full reconcile, cold") as full:
        assert not reconcile(world.round())
    with timed("full reconcile, warm"):
        assert not reconcile(world.round())
    with timed("placement indexes and reservations (once per process)"):
        world.view.replicas_of("")
        promises(world.view)
    simulation = Simulation(shape, options.seed, view=world.view)
    with timed("full garbage collection (can occur in any round)"):
        gc.collect()
    limits = {f"a full reconcile in {FULL_SECONDS:g} s": full[0] <= FULL_SECONDS}
    print(f"{'reconcile, ms':<24}{'rounds':>8}{'median':>10}{'p99':>10}{'slowest':>10}{'all':>10}")
    slowest = {"at rest": rounds(simulation, "at rest")}
    for dataset in simulation.random.sample(simulation.datasets, 100):
        simulation.publish(dataset)
        simulation.clock.run(0.5)
    slowest["100 refreshes"] = rounds(simulation, "100 refreshes")
    opening = statistics.median(simulation.leader.opening_seconds)
    for label, hosts in (("a lost host", [shape.host(7)]), ("a lost rack", simulation.rack(1))):
        before, loads = simulation.view, simulation.network.counts["loads"]
        simulation.lose(hosts)
        slowest[label] = rounds(simulation, label)
        own = sum(len(before.wanted_shards[host]) for host in hosts)
        left, loads = moved(before, simulation.view), simulation.network.counts["loads"] - loads
        limits[f"{label} moves only its own {own:,} replicas"] = (
            set(left) == set(hosts) and len(left) == loads == own
        )
    simulation.storm(options.storm_seconds, Faults(lost=0.02, delayed=0.02, doubled=0.02))
    rounds(simulation, "a storm")
    print(f"placing a new epoch: {1000 * opening:.1f} ms; {len(simulation.masters)} leaders")
    print(", ".join(f"{count:,} {label}" for label, count in simulation.network.counts.items()))
    for label, ms in slowest.items():
        limits[f"{label}: every round in {INCREMENTAL_MS:g} ms"] = ms <= INCREMENTAL_MS
    for limit, passed in limits.items():
        print("ok    " if passed else "MISSED", limit)
    return int(not all(limits.values()))


if __name__ == "__main__":
    sys.exit(main())
