"""Residency by benefit against LRU, LFU and GDSF at equal bytes, and against the offline bound.

    python benchmarks/residency.py [--days 2] [--seed 1] [--memory 0.2] [--trace NAME] [--alike]

Traces of reads are replayed on virtual time, so the machine's load does not matter. The figure is
the time that reads from memory saved, as a part of the bound: the fractional knapsack, solved anew
for every hour by one who knows that hour's reads and moves shards for nothing.

Ours is the master's code with its default settings. It hears of reads one interval late, learns
costs from noisy timings, and a shard that it admits serves one interval after its victims left.
The others have it easier: they act on every read, load in no time, and GDSF knows the true costs.
LFU remembers the counts of shards that are not in memory, and admits none below its victims.
GDSF ages at every miss, GDSF-2 only when it evicts.
"Net" takes the time of the loads off what was saved; the limits are on the figure before that.

Exit code 1 if ours does not beat all of them, stays below 90 % of the bound, or loads more in some
hour than its turnover allows.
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

OF_BOUND = 0.9
SETTINGS = MasterSettings()
STEPS_PER_HOUR = round(3600 / SETTINGS.residency_seconds)
READS_PER_HOUR = 3600
WARM_UP_HOURS = 2
SHARDS_PER_DATASET = 100
HOT_MS_PER_MIB, LOAD_MS_PER_MIB = 0.5, 30.0
DATASETS = ((2.0, 0.75), (3.0, 1.2), (6.0, 0.6), (12.0, 0.9))
"""Milliseconds for a MiB read cold, from a local disk to a far object store; and bytes in memory
for a byte of the source."""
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
    """By hour."""

    saved_ms: Counter[int] = field(default_factory=Counter)
    load_ms: Counter[int] = field(default_factory=Counter)
    loaded_bytes: Counter[int] = field(default_factory=Counter)

    def hit(self, step: int, item: Item) -> None:
        self.saved_ms[step // STEPS_PER_HOUR] += round(item.saved_ms)

    def load(self, step: int, item: Item) -> None:
        self.load_ms[step // STEPS_PER_HOUR] += round(item.load_ms)
        self.loaded_bytes[step // STEPS_PER_HOUR] += item.size_bytes


def make_items(draw: random.Random, *, alike: bool) -> list[Item]:
    items = []
    for dataset, costs in enumerate(DATASETS):
        cold, growth = DATASETS[1] if alike else costs
        for _ in range(SHARDS_PER_DATASET):
            mib = 64 * 2 ** draw.uniform(-2, 1)
            times = (mib * rate for rate in (HOT_MS_PER_MIB, cold, LOAD_MS_PER_MIB + cold))
            items.append(Item(dataset, int(mib * MIB), int(mib * growth * MIB), *times))
    return items


# -- traces


def popularity(draw: random.Random, count: int) -> list[float]:
    return draw.sample([1 / rank**0.9 for rank in range(1, count + 1)], count)


def reads(draw: random.Random, weights: list[float], load: float = 1.0) -> list[int]:
    count = int(load * READS_PER_HOUR / STEPS_PER_HOUR + draw.random())
    return draw.choices(range(len(weights)), weights, k=count)


def zipf(draw: random.Random, count: int) -> Iterator[list[int]]:
    """The same favourites for ever."""
    weights = popularity(draw, count)
    while True:
        yield reads(draw, weights)


def scans(draw: random.Random, count: int) -> Iterator[list[int]]:
    """Zipf, and about ten times an hour somebody reads all of a dataset."""
    for step in zipf(draw, count):
        if draw.random() < 10 / STEPS_PER_HOUR:
            first = draw.randrange(0, count, SHARDS_PER_DATASET)
            step.extend(range(first, first + SHARDS_PER_DATASET))
        yield step


def shifting(draw: random.Random, count: int) -> Iterator[list[int]]:
    """Wholly new favourites every six hours."""
    while True:
        weights = popularity(draw, count)
        for _ in range(6 * STEPS_PER_HOUR):
            yield reads(draw, weights)


def daily(draw: random.Random, count: int) -> Iterator[list[int]]:
    """People by day, and jobs with other favourites and a third of the reads by night."""
    people, jobs = popularity(draw, count), popularity(draw, count)
    while True:
        for step in range(24 * STEPS_PER_HOUR):
            sun = -math.cos(2 * math.pi * step / (24 * STEPS_PER_HOUR))
            awake = min(1.0, max(0.0, 0.5 + 2 * sun))
            both = reads(draw, people, 1.5 * awake) + reads(draw, jobs, 0.5 * (1 - awake))
            yield draw.sample(both, len(both))


TRACES = {trace.__name__: trace for trace in (zipf, scans, shifting, daily)}


# -- policies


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
    """A cache that evicts the items of least priority, unless the new one has less than they."""

    def run(items: list[Item], steps: Steps, memory: int) -> Score:
        score, free, inflation = Score(), memory, 0.0
        counts: Counter[int] = Counter()
        held: dict[int, float] = {}
        every = ((step, number) for step, read in enumerate(steps) for number in read)
        for tick, (step, number) in enumerate(every):
            item = items[number]
            counts[number] = 1 + (counts[number] if number in held or kind == "LFU" else 0)
            greedy = inflation + counts[number] * item.saved_ms / item.size_bytes
            priority = {
                "LRU": tick,
                "LFU": counts[number],
            }.get(kind, greedy)
            if number in held:
                score.hit(step, item)
                held[number] = priority
                continue
            victims, room = [], free
            for other in sorted(held, key=held.__getitem__):
                if room >= item.size_bytes or held[other] >= priority:
                    break
                victims.append(other)
                room += items[other].size_bytes
            if room < item.size_bytes:
                if kind == "GDSF":  # it is its own victim
                    inflation = min(greedy, *held.values())
                continue
            for victim in victims:
                inflation = held.pop(victim)
            held[number], free = priority, room - item.size_bytes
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
    """Print one trace's figures; whether the limits hold."""
    draw = random.Random(f"{name} {options.seed}")
    items = make_items(draw, alike=options.alike)
    memory = int(options.memory * sum(item.size_bytes for item in items))
    hours = range(WARM_UP_HOURS, WARM_UP_HOURS + round(24 * options.days))
    trace = TRACES[name](draw, len(items))
    steps = [next(trace) for _ in range(hours.stop * STEPS_PER_HOUR)]
    bound = sum(
        bound_ms(items, steps[hour * STEPS_PER_HOUR :][:STEPS_PER_HOUR], memory) for hour in hours
    )
    saved, most = {}, {}
    for policy, run in POLICIES.items():
        score = run(items, steps, memory)
        saved[policy] = sum(score.saved_ms[hour] for hour in hours) / bound
        net = saved[policy] - sum(score.load_ms[hour] for hour in hours) / bound
        loaded = [score.loaded_bytes[hour] / memory for hour in hours]
        most[policy] = max(loaded)
        print(
            f"{name:9} {policy:6} {saved[policy]:7.1%} {net:8.1%} "
            f"{sum(loaded) / len(loaded):12.2f} {most[policy]:8.2f}"
        )
    ours = saved.pop("ours")
    limits = {
        "beats the others": ours > max(saved.values()),
        f"{OF_BOUND:.0%} of the bound": ours >= OF_BOUND,
        # The bucket may be full when an hour begins.
        "loads bounded": most["ours"] <= 2 * SETTINGS.turnover_per_hour,
    }
    print("; ".join(f"{limit}: {'kept' if kept else 'MISSED'}" for limit, kept in limits.items()))
    return all(limits.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=float, default=2)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--memory", type=float, default=0.2, help="as a part of all shards")
    parser.add_argument("--trace", choices=TRACES, action="append")
    parser.add_argument("--alike", action="store_true", help="all datasets cost the same")
    options = parser.parse_args()
    print("saved: of the bound; loaded: times the memory")
    print(f"{'trace':9} {'policy':6} {'saved':>7} {'net':>8} {'loaded/hour':>12} {'at most':>8}")
    kept = [compare(name, options) for name in options.trace or TRACES]
    return 0 if all(kept) else 1


if __name__ == "__main__":
    sys.exit(main())
