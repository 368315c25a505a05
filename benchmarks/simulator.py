"""The master's decisions in a simulated cluster of 1,000 hosts, 1,000 tenants, 10,000 datasets and
1,000,000 shards, on virtual time.

    python benchmarks/simulator.py [--hosts 1000] [--storm-seconds 60] [--seed 0]

Prints CPU times of reconcile: from scratch, and round by round while datasets are refreshed, a host
and a rack are lost, and a storm loses, delays and doubles messages and pauses leaders. Invariants
are checked after every commit. Exit code 1 if a limit is missed. Takes about 3 GiB of memory.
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
def timed(what: str) -> Iterator[list[float]]:
    seconds, started = [], time.process_time()
    yield seconds
    seconds.append(time.process_time() - started)
    print(f"{what:<58}{seconds[0]:6.2f} s", flush=True)


def listed(shape: Shape) -> ClusterView:
    """Decoded in the order of a listing, so that records share no more than in a master."""
    stored = sorted((r.path, type(r), encode(r)) for r in records_at_rest(shape))
    with timed(f"decoding {len(stored):,} records into a view"):
        records = (decode(data, kind) for _, kind, data in stored)
        return ClusterView(2, {record.path: Versioned(record, 1, 1) for record in records})


def rounds(simulation: Simulation, what: str) -> float:
    """Settle, and print the rounds since the last call; the slowest in ms. A leader's first round
    is a full one, and is left out."""
    simulation.settle()
    ms = sorted(1000 * s for master in simulation.masters for s in master.reconcile_seconds[1:])
    for master in simulation.masters:
        del master.reconcile_seconds[1:]
    p99 = ms[len(ms) * 99 // 100]
    figures = "".join(f"{one:10.2f}" for one in (statistics.median(ms), p99, ms[-1], sum(ms)))
    print(f"{what:<24}{len(ms):8}{figures}", flush=True)
    return ms[-1]


def moved(before: ClusterView, after: ClusterView) -> list[str]:
    """The host of each replica that has left it."""
    return [
        worker
        for _, was, now in after.changes_since(before, Placement)
        for worker, shards in was.record.by_host.items()
        for _ in set(shards) - set(now.record.shards_on(worker))
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--hosts", type=int, default=1000, help="and as many tenants")
    parser.add_argument("--storm-seconds", type=float, default=60, help="of virtual time")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    shape = Shape(hosts=options.hosts, tenants=options.hosts)
    world = World(listed(shape), check_each=False)
    world.elect("master")
    with timed("a full reconcile, of records never looked at") as full:
        assert not reconcile(world.round())
    with timed("a full reconcile, again"):
        assert not reconcile(world.round())
    with timed("once in a process, for placing: indexes, hosts' promises"):
        world.view.replicas_of("")
        promises(world.view)
    simulation = Simulation(shape, options.seed, view=world.view)
    with timed("a full garbage collection, which may fall into any round"):
        gc.collect()
    limits = {f"a full reconcile in {FULL_SECONDS:g} s": full[0] <= FULL_SECONDS}
    print(f"{'reconcile, ms':<24}{'rounds':>8}{'median':>10}{'p99':>10}{'slowest':>10}{'all':>10}")
    slowest = {"at rest": rounds(simulation, "at rest")}
    for dataset in simulation.random.sample(simulation.datasets, 100):
        simulation.publish(dataset)
        simulation.clock.run(0.5)
    slowest["100 refreshes"] = rounds(simulation, "100 refreshes")
    opening = statistics.median(simulation.leader.opening_seconds)
    for what, hosts in (("a lost host", [shape.host(7)]), ("a lost rack", simulation.rack(1))):
        before, loads = simulation.view, simulation.network.counts["loads"]
        simulation.lose(hosts)
        slowest[what] = rounds(simulation, what)
        own = sum(len(before.wanted_shards[host]) for host in hosts)
        left, loads = moved(before, simulation.view), simulation.network.counts["loads"] - loads
        limits[f"{what} moves its own {own:,} replicas only"] = (
            set(left) == set(hosts) and len(left) == loads == own
        )
    simulation.storm(options.storm_seconds, Faults(lost=0.02, delayed=0.02, doubled=0.02))
    rounds(simulation, "a storm")
    print(f"placing a new epoch: {1000 * opening:.1f} ms; {len(simulation.masters)} leaders")
    print(", ".join(f"{count:,} {what}" for what, count in simulation.network.counts.items()))
    for what, ms in slowest.items():
        limits[f"{what}: every round in {INCREMENTAL_MS:g} ms"] = ms <= INCREMENTAL_MS
    for limit, holds in limits.items():
        print("holds " if holds else "MISSED", limit)
    return int(not all(limits.values()))


if __name__ == "__main__":
    sys.exit(main())
