"""Compare benefit-based residency with LRU, LFU, GDSF and an offline bound at equal memory.

    python benchmarks/residency.py [--days 2] [--seed 1] [--memory 0.2] [--trace NAME] [--alike]

Read traces are replayed in virtual time, so machine load does not matter. The score is the time
saved by reading from memory, as a fraction of the bound. The bound is a fractional knapsack that is
solved for each hour with full knowledge of that hour's reads and no cost for moving shards.

The policy "ours" is the master's code with default settings. It receives read statistics one
interval late and learns costs from noisy timings, and an admitted shard becomes available one
interval after its victims are evicted. The other policies have advantages: they act on every read
and load instantly, and GDSF knows the true costs. LFU retains the counts of shards that are not in
memory and never admits a shard with a lower count than its victims. GDSF ages on every miss, and
GDSF-2 only on eviction.

The column "net" subtracts the load time from the time saved. The limits apply to "saved". The exit
status is 1 if "ours" does not beat all other policies, is below 90% of the bound, or loads more in
any hour than its turnover limit allows.
"""

from __future__ import annotations

import argparse
import math
import random
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from accel_dask.config import MasterSettings
from accel_dask.model.heat import DatasetLedger, HeatReport, LedgerEntry, Scanned
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.benefit.heat import NO_HEAT
from accel_dask.scheduler_plugin.benefit.policy import Room, Shard, Turnover, decide
from accel_dask.scheduler_plugin.benefit.worth import with_reports, worths

MIN_FRACTION_OF_BOUND = 0.9
SETTINGS = MasterSettings()
STEPS_PER_HOUR = round(3600 / SETTINGS.residency_seconds)
READS_PER_HOUR = 3600
WARM_UP_HOURS = 2
SHARDS_PER_DATASET = 100
HOT_MS_PER_MIB, LOAD_MS_PER_MIB = 0.5, 30.0
DATASETS = ((2.0, 0.75), (3.0, 1.2), (6.0, 0.6), (12.0, 0.9))
"""The cold-read milliseconds per MiB and the memory bytes per source byte of each dataset.

The costs range from a local disk to a remote object store.
"""
HOST = WorkerId("host")

Steps = list[list[int]]
"""The items that are read in each interval."""


class Item(NamedTuple):
    dataset: int
    source_bytes: int
    size_bytes: int
    hot_ms: float
    cold_ms: float
    load_ms: float

    @property
    def saved_ms(self) -> float:
        return self.cold_ms - self.hot_ms


@dataclass
class Score:
    """The totals of one policy, by hour."""

    saved_ms: Counter[int] = field(default_factory=Counter)
    load_ms: Counter[int] = field(default_factory=Counter)
    loaded_bytes: Counter[int] = field(default_factory=Counter)

    def hit(self, step: int, item: Item) -> None:
        self.saved_ms[step // STEPS_PER_HOUR] += round(item.saved_ms)

    def load(self, step: int, item: Item) -> None:
        self.load_ms[step // STEPS_PER_HOUR] += round(item.load_ms)
        self.loaded_bytes[step // STEPS_PER_HOUR] += item.size_bytes


def make_items(rng: random.Random, *, alike: bool) -> list[Item]:
    items = []
    for dataset, costs in enumerate(DATASETS):
        cold, growth = DATASETS[1] if alike else costs
        for _ in range(SHARDS_PER_DATASET):
            mib = 64 * 2 ** rng.uniform(-2, 1)
            times = (mib * rate for rate in (HOT_MS_PER_MIB, cold, LOAD_MS_PER_MIB + cold))
            items.append(Item(dataset, int(mib * MIB), int(mib * growth * MIB), *times))
    return items


# Traces


def popularity(rng: random.Random, count: int) -> list[float]:
    return rng.sample([1 / rank**0.9 for rank in range(1, count + 1)], count)


def reads(rng: random.Random, weights: list[float], load: float = 1.0) -> list[int]:
    count = int(load * READS_PER_HOUR / STEPS_PER_HOUR + rng.random())
    return rng.choices(range(len(weights)), weights, k=count)


def zipf(rng: random.Random, count: int) -> Iterator[list[int]]:
    """Yield reads with a fixed Zipf popularity."""
    weights = popularity(rng, count)
    while True:
        yield reads(rng, weights)


def scans(rng: random.Random, count: int) -> Iterator[list[int]]:
    """Yield Zipf reads plus about ten full scans of a dataset per hour."""
    for step in zipf(rng, count):
        if rng.random() < 10 / STEPS_PER_HOUR:
            first = rng.randrange(0, count, SHARDS_PER_DATASET)
            step.extend(range(first, first + SHARDS_PER_DATASET))
        yield step


def shifting(rng: random.Random, count: int) -> Iterator[list[int]]:
    """Yield Zipf reads whose popularity is reshuffled every six hours."""
    while True:
        weights = popularity(rng, count)
        for _ in range(6 * STEPS_PER_HOUR):
            yield reads(rng, weights)


def daily(rng: random.Random, count: int) -> Iterator[list[int]]:
    """Yield interactive reads by day, and batch reads at a third of that rate by night.

    The two workloads have different popular items.
    """
    people, jobs = popularity(rng, count), popularity(rng, count)
    while True:
        for step in range(24 * STEPS_PER_HOUR):
            sun = -math.cos(2 * math.pi * step / (24 * STEPS_PER_HOUR))
            awake = min(1.0, max(0.0, 0.5 + 2 * sun))
            both = reads(rng, people, 1.5 * awake) + reads(rng, jobs, 0.5 * (1 - awake))
            yield rng.sample(both, len(both))


TRACES = {trace.__name__: trace for trace in (zipf, scans, shifting, daily)}


# Policies


def by_benefit(items: list[Item], steps: Steps, memory: int) -> Score:
    score, turnover, noise = Score(), Turnover(), random.Random(0)
    ledgers = [new_ledger(items, dataset) for dataset in range(len(DATASETS))]
    late: list[list[HeatReport]] = [[] for _ in ledgers]
    hot: set[int] = set()
    loading: set[int] = set()
    for step, read in enumerate(steps):
        for number in read:
            if number in hot:
                score.hit(step, items[number])
        now = (step + 1) * SETTINGS.residency_seconds
        ledgers = [with_reports(*pair, int(now * 1e9)) for pair in zip(ledgers, late, strict=True)]
        late = [[] for _ in ledgers]
        for number in read:
            item = items[number]
            ms = (item.hot_ms if number in hot else item.cold_ms) * noise.lognormvariate(0, 0.5)
            took = {"hot" if number in hot else "cold": Scanned(ms, item.source_bytes)}
            once = {ShardId(str(number)): 1}
            late[item.dataset].append(
                HeatReport(dataset_id=ledgers[item.dataset].dataset_id, reads=once, **took)
            )
        hot |= loading
        free = memory - sum(items[number].size_bytes for number in hot)
        assert free >= 0
        shards = [
            Shard(
                ledger.dataset_id.name,
                e.shard_id,
                worth,
                int(e.shard_id) in hot,
                (HOST,),
                1,
                e.source_bytes,
            )
            for ledger in ledgers
            for e, worth in zip(ledger.entries, worths(ledger), strict=True)
        ]
        room, per_hour = Room({HOST: free}, free), SETTINGS.turnover_per_hour
        moves, turnover = decide(shards, room, {}, turnover, per_hour=per_hour, now=now)
        hot -= {int(victim.shard_id) for move in moves for victim in move.evicted}
        loading = {int(move.admitted.shard_id) for move in moves if move.admitted}
        for number in loading:
            score.load(step, items[number])
    return score


def new_ledger(items: list[Item], dataset: int) -> DatasetLedger:
    own = {ShardId(str(n)): item for n, item in enumerate(items) if item.dataset == dataset}
    return DatasetLedger(
        dataset_id=DatasetId(TenantId("acme"), str(dataset)),
        entries=tuple(
            LedgerEntry(shard_id=name, source_bytes=item.source_bytes, file_bytes=item.size_bytes)
            for name, item in own.items()
        ),
        heat=(NO_HEAT,) * len(own),
        loaded=sum((Scanned(item.load_ms, item.source_bytes) for item in own.values()), Scanned()),
    )


def on_demand(kind: str) -> Callable[[list[Item], Steps, int], Score]:
    """Return a policy that evicts the lowest-priority items if the new item outranks them."""

    def run(items: list[Item], steps: Steps, memory: int) -> Score:
        score, free, inflation = Score(), memory, 0.0
        counts: Counter[int] = Counter()
        cached: dict[int, float] = {}
        every = ((step, number) for step, read in enumerate(steps) for number in read)
        for tick, (step, number) in enumerate(every):
            item = items[number]
            counts[number] = 1 + (counts[number] if number in cached or kind == "LFU" else 0)
            greedy = inflation + counts[number] * item.saved_ms / item.size_bytes
            priority = {
                "LRU": tick,
                "LFU": counts[number],
            }.get(kind, greedy)
            if number in cached:
                score.hit(step, item)
                cached[number] = priority
                continue
            victims, room = [], free
            for other in sorted(cached, key=cached.__getitem__):
                if room >= item.size_bytes or cached[other] >= priority:
                    break
                victims.append(other)
                room += items[other].size_bytes
            if room < item.size_bytes:
                if kind == "GDSF":  # The new item counts as evicted.
                    inflation = min(greedy, *cached.values())
                continue
            for victim in victims:
                inflation = cached.pop(victim)
            cached[number], free = priority, room - item.size_bytes
            score.load(step, item)
        return score

    return run


POLICIES = {"ours": by_benefit} | {
    kind: on_demand(kind) for kind in ("LRU", "LFU", "GDSF", "GDSF-2")
}


def bound_ms(items: list[Item], hour: Steps, memory: int) -> float:
    counts = Counter(number for read in hour for number in read)
    offers = [(count * items[n].saved_ms, items[n].size_bytes) for n, count in counts.items()]
    saved = 0.0
    for ms, size in sorted(offers, key=lambda offer: -offer[0] / offer[1]):
        saved += ms * min(size, memory) / size
        memory -= min(size, memory)
    return saved


def compare(name: str, options: argparse.Namespace) -> bool:
    """Print the scores for one trace and return whether the limits are met."""
    rng = random.Random(f"{name} {options.seed}")
    items = make_items(rng, alike=options.alike)
    memory = int(options.memory * sum(item.size_bytes for item in items))
    hours = range(WARM_UP_HOURS, WARM_UP_HOURS + round(24 * options.days))
    trace = TRACES[name](rng, len(items))
    steps = [next(trace) for _ in range(hours.stop * STEPS_PER_HOUR)]
    bound = sum(
        bound_ms(items, steps[hour * STEPS_PER_HOUR :][:STEPS_PER_HOUR], memory) for hour in hours
    )
    saved, peak = {}, {}
    for policy, run in POLICIES.items():
        score = run(items, steps, memory)
        saved[policy] = sum(score.saved_ms[hour] for hour in hours) / bound
        net = saved[policy] - sum(score.load_ms[hour] for hour in hours) / bound
        loaded = [score.loaded_bytes[hour] / memory for hour in hours]
        peak[policy] = max(loaded)
        print(
            f"{name:9} {policy:6} {saved[policy]:7.1%} {net:8.1%} "
            f"{sum(loaded) / len(loaded):12.2f} {peak[policy]:8.2f}"
        )
    ours = saved.pop("ours")
    limits = {
        "beats the others": ours > max(saved.values()),
        f"{MIN_FRACTION_OF_BOUND:.0%} of the bound": ours >= MIN_FRACTION_OF_BOUND,
        # The bucket may be full when an hour begins.
        "loads bounded": peak["ours"] <= 2 * SETTINGS.turnover_per_hour,
    }
    print("; ".join(f"{limit}: {'ok' if passed else 'MISSED'}" for limit, passed in limits.items()))
    return all(limits.values())


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--days", type=float, default=2)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--memory", type=float, default=0.2, help="memory as a fraction of all shards"
    )
    parser.add_argument("--trace", choices=TRACES, action="append")
    parser.add_argument("--alike", action="store_true", help="give all datasets the same costs")
    options = parser.parse_args()
    print("saved: fraction of the bound; loaded: multiples of the memory size")
    print(f"{'trace':9} {'policy':6} {'saved':>7} {'net':>8} {'loaded/hour':>12} {'peak':>8}")
    passed = [compare(name, options) for name in options.trace or TRACES]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
